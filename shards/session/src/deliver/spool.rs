// SPDX-License-Identifier: Apache-2.0
//! A session without a client as a spool. Its reader is on another thread, and names the messages that it is done with.

use corqtt_codec::QoS;

use super::{Grant, Queued};
use crate::Session;
use crate::outgoing::Outgoing;

impl Session {
    /// Queues a message whatever the limits are, under the sequence number `seq` or the next free one.
    pub fn append(&mut self, outgoing: &mut Outgoing<'_>, seq: u64, ids: &[u32]) {
        let grant = Grant {
            qos: QoS::AtLeastOnce,
            retain: false,
            ids,
            group: None,
        };
        self.next_seq = self.next_seq.max(seq);
        self.push_queue(outgoing, &grant, grant.qos);
    }

    /// Removes a queued message of `bytes`. The stored range cannot tell whether it has the message, so the caller must have
    /// read it, and must not have removed it before. `is_oldest`: no earlier message is left.
    pub fn remove(&mut self, seq: u64, bytes: usize, is_oldest: bool) {
        let Some(queue) = self.queue.if_used() else {
            return;
        };
        let bytes = match queue.head.binary_search_by_key(&seq, |queued| queued.seq) {
            Ok(at) => queue.head.remove(at).as_ref().map(Queued::size),
            Err(_) => (queue.paged.as_mut()).and_then(|paged| paged.remove(seq, bytes, is_oldest)),
        };
        if let Some(bytes) = bytes {
            self.queue_bytes -= bytes;
            self.note_dequeued(seq);
            self.note_gap();
            self.end_used_range();
        }
    }
}
