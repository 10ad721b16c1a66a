// SPDX-License-Identifier: Apache-2.0
//! Reads the queue of a bridge or a sink beyond the messages in flight, and leaves it as it is.

use std::sync::Arc;

use corqtt_port::mailbox::Sender;
use corqtt_shards::{Probe, QueuePage};
use futures_channel::oneshot;

use super::host::Host;

#[derive(Clone)]
pub(super) struct QueueReader {
    shard: Sender<Probe>,
    client_id: Arc<str>,
    next_seq: u64,
}

impl QueueReader {
    pub(super) fn new(host: &Host, client_id: Arc<str>) -> Self {
        Self {
            shard: host.probes[(host.owner)(&client_id)].clone(),
            client_id,
            next_seq: 0,
        }
    }

    /// Goes back to the oldest message.
    pub(super) const fn rewind(&mut self) {
        self.next_seq = 0;
    }

    /// `None` at the present end of the queue. A cancelled call skips nothing.
    pub(super) async fn next_page(&mut self) -> Option<QueuePage> {
        let (reply_to, page) = oneshot::channel();
        let request = Probe::ReadQueue(self.client_id.clone(), self.next_seq, reply_to);
        self.shard.push(request);
        let page = page.await.ok()??;
        self.next_seq = page.next?;
        Some(page)
    }
}
