// SPDX-License-Identifier: Apache-2.0
//! Asks the shards to read and change their spools.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::{Message, PacketId};
use corqtt_port::mailbox::Sender;
use corqtt_shards::outputs::{Lane, Output, Outputs, Spool};
use corqtt_shards::{Outcome, Probe, ReplyTo, SpoolRequest};
use futures_util::future::join_all;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

/// The pause while a spool is moving, or its shard has not read it from the store yet.
pub(crate) const RETRY: Duration = Duration::from_millis(50);

/// A message that was read from a spool.
#[derive(Debug)]
pub(crate) struct Value {
    /// Its sequence number.
    pub(crate) id: u64,
    pub(crate) message: Arc<Message>,
    pub(crate) spool: Arc<Spool>,
}

impl Value {
    pub(crate) fn bytes(&self) -> &bytes::Bytes {
        &self.message.payload
    }
}

/// The store has no room, or the shard has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NotStored;

/// QoS 2 messages that a bridge's session has in flight.
#[derive(Debug)]
pub struct InFlight {
    pub shard: usize,
    pub client_id: Arc<str>,
    /// For each dead letter; `None` if its message has another QoS.
    pub packet_ids: Vec<Option<PacketId>>,
}

/// What the main thread tells the readers of the spools.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Orders {
    /// Clients may connect, so the shards have restored their spools, and no other node has those.
    pub(crate) is_open: bool,
    /// The spools are being handed over.
    pub(crate) is_paused: bool,
    pub(crate) is_stopping: bool,
}

#[derive(Debug)]
pub struct Spools {
    probes: Vec<Sender<Probe>>,
    outputs: Arc<Outputs>,
    pub(crate) orders: watch::Sender<Orders>,
}

impl Spools {
    pub fn new(node: &str, probes: Vec<Sender<Probe>>) -> Arc<Self> {
        Arc::new(Self {
            probes,
            outputs: Arc::new(Outputs::new(node)),
            orders: watch::Sender::default(),
        })
    }

    pub const fn outputs(&self) -> &Arc<Outputs> {
        &self.outputs
    }

    pub(crate) fn probes(&self) -> &[Sender<Probe>] {
        &self.probes
    }

    /// Returns when the messages are durable. See [`SpoolRequest::Append`], and for `in_flight` [`SpoolRequest::TakeOver`].
    pub(crate) async fn append(
        &self,
        output: &Arc<Output>,
        lane: Lane,
        messages: Vec<(u64, Message)>,
        in_flight: Option<&InFlight>,
    ) -> Result<(), NotStored> {
        let Some(in_flight) = in_flight else {
            let shard = xxh3_64(lane.name.as_bytes()) as usize % self.probes.len();
            let append = |to| SpoolRequest::Append(output.clone(), lane, messages, to);
            return self.store(shard, append).await;
        };
        let claim = |to| SpoolRequest::Append(output.clone(), lane.clone(), Vec::new(), to);
        self.store(in_flight.shard, claim).await?;
        let packet_ids = in_flight.packet_ids.iter().take(messages.len());
        let packet_ids = packet_ids.flatten().copied().collect();
        let take_over = |reply_to| SpoolRequest::TakeOver {
            output: output.clone(),
            lane,
            messages,
            client_id: in_flight.client_id.clone(),
            packet_ids,
            reply_to,
        };
        self.store(in_flight.shard, take_over).await
    }

    async fn store(
        &self,
        shard: usize,
        request: impl FnOnce(ReplyTo<Outcome>) -> SpoolRequest,
    ) -> Result<(), NotStored> {
        match self.ask(shard, |to| Probe::Spool(request(to))).await {
            Some(Outcome::Done) => Ok(()),
            _ => Err(NotStored),
        }
    }

    /// Some messages from the sequence number `from` on, and the number at which the next ones begin. `None`: not now.
    /// Without `reads_store`, only what the shard has paged in is read, which waits for no commit.
    pub(crate) async fn read(
        &self,
        spool: &Arc<Spool>,
        from: u64,
        reads_store: bool,
    ) -> Option<(Vec<Value>, u64)> {
        let read = |reply_to| {
            Probe::Spool(SpoolRequest::Read {
                id: spool.id.clone(),
                from,
                reads_store,
                reply_to,
            })
        };
        let page = self.ask(spool.shard, read).await??;
        let values = page.messages.into_iter().filter_map(|queued| {
            Some(Value {
                id: queued.seq,
                message: queued.message?,
                spool: spool.clone(),
            })
        });
        Some((values.collect(), page.next.unwrap_or(spool.last_seq + 1)))
    }

    /// Returns when the values are out of their spools, or those are gone. The values of a spool ascend.
    pub(crate) async fn remove(&self, values: Vec<Value>) {
        let mut by_spool = BTreeMap::<_, Vec<_>>::new();
        for Value { id, message, spool } in &values {
            let messages = by_spool.entry((spool.shard, &spool.id)).or_default();
            messages.push((*id, message.size()));
        }
        let mut removals = Vec::new();
        for ((shard, id), messages) in by_spool {
            removals.push(async move {
                let remove =
                    |to| Probe::Spool(SpoolRequest::Remove(id.clone(), messages.clone(), to));
                while self.ask(shard, remove).await == Some(false) {
                    tokio::time::sleep(RETRY).await;
                }
            });
        }
        join_all(removals).await;
    }

    /// Drops what waits on this node for an output that the settings lack. Returns the count, and whether that was all: a
    /// queue that is moving stays, and so does every queue of a node without a lease.
    pub async fn purge(&self, output: &Arc<Output>) -> (u64, bool) {
        let (mut count, mut is_all) = (0, true);
        for shard in 0..self.probes.len() {
            let purge = |to| Probe::Spool(SpoolRequest::Purge(output.clone(), to));
            let purged = self.ask(shard, purge).await.flatten();
            count += purged.unwrap_or(0);
            is_all &= purged.is_some();
        }
        (count, self.commit().await && is_all)
    }

    /// Returns when all shards' changes so far are durable, or false.
    pub(crate) async fn commit(&self) -> bool {
        let commits = (0..self.probes.len()).map(|shard| self.ask(shard, Probe::Commit));
        let outcomes = join_all(commits).await;
        outcomes
            .iter()
            .all(|outcome| matches!(outcome, Some(Outcome::Done)))
    }

    /// `None` if the shard has ended.
    pub(crate) async fn ask<T>(
        &self,
        shard: usize,
        probe: impl FnOnce(ReplyTo<T>) -> Probe,
    ) -> Option<T> {
        let (reply_to, answer) = futures_channel::oneshot::channel();
        self.probes[shard].push(probe(reply_to));
        answer.await.ok()
    }
}
