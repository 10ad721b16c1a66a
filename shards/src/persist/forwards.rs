// SPDX-License-Identifier: Apache-2.0
//! Messages for other shards that wait for a commit, usually the one with their intent records.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_port::routes::{Label, Serial};
use corqtt_port::store::{IntentRecord, Token};
use corqtt_topics::{Stamp, StreamSet};

use crate::persist::open_batch::Awaited;
use crate::waiter::Waiter;

#[derive(Debug)]
pub(crate) struct Forward {
    pub(crate) intent: IntentRecord,
    /// The PUBREC or peer's item that waits for the ack of each shard with subscribers. `None` for a message that this shard
    /// sends on its own account, such as a will or one that moves to another group member.
    pub(crate) waiter: Option<Waiter>,
    /// `intent` is written to the store, so each shard in `intent.shards` has to take itself off the record.
    pub(crate) recorded: bool,
    /// The message's timestamp, if it is retained.
    pub(crate) retained: Option<Stamp>,
    /// Attributes that travel with the message, such as its dedup serial.
    pub(crate) label: Option<Arc<Label>>,
    /// How many nodes have received the message from a peer.
    pub(crate) passed_on: u8,
}

#[derive(Debug)]
pub(crate) struct Forwards {
    /// Each with the token of the commit that it waits for, ascending.
    queue: VecDeque<(Token, Forward)>,
    /// For each shard, how many messages in `queue` are for its subscribers. Those that it only retains do not count.
    by_shard: Vec<u32>,
    /// Messages from before a crash. They wait for the lease: a will's client may have connected again, and a shared group's
    /// members may be on other nodes.
    restored: Vec<Forward>,
}

impl Forwards {
    pub(crate) fn new(streams: usize) -> Self {
        Self {
            queue: VecDeque::new(),
            by_shard: vec![0; streams],
            restored: Vec::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn has_any_for(&self, shard: u8) -> bool {
        self.by_shard[usize::from(shard)] > 0
    }

    /// Whether some message is from before a crash, or waits for a commit up to `token`.
    pub(crate) fn has_any_upto(&self, token: Token) -> bool {
        !self.restored.is_empty() || self.has_due(token)
    }

    /// The indexes of the Raft log at which the messages were matched.
    pub(crate) fn indexes(&self) -> impl Iterator<Item = u64> {
        let queued = self.queue.iter().map(|(_, forward)| forward);
        queued
            .chain(&self.restored)
            .map(|forward| forward.intent.index)
    }

    /// Takes an intent record that the restore has left.
    pub(crate) fn restore(&mut self, mut intent: IntentRecord) {
        let label = Label {
            serial: intent.take_will_id().map(Serial::of_will),
            only: intent.only.clone(),
            is_accepted: true,
            ..Label::default()
        };
        self.restored.push(Forward {
            waiter: None,
            recorded: true,
            retained: intent.retained,
            label: Some(Arc::new(label)),
            passed_on: 0,
            intent,
        });
    }

    pub(super) fn take_restored(&mut self) -> Vec<Forward> {
        std::mem::take(&mut self.restored)
    }

    pub(super) fn push(&mut self, commit: Awaited, forward: Forward) {
        for shard in StreamSet::from_bits(forward.intent.receivers()) {
            self.by_shard[usize::from(shard.0)] += 1;
        }
        self.queue.push_back((commit.token(), forward));
    }

    pub(crate) fn has_due(&self, durable: Token) -> bool {
        self.queue
            .front()
            .is_some_and(|(token, _)| *token <= durable)
    }

    pub(crate) fn pop(&mut self, durable: Token) -> Option<Forward> {
        let (_, forward) = self.queue.pop_front_if(|(token, _)| *token <= durable)?;
        for shard in StreamSet::from_bits(forward.intent.receivers()) {
            self.by_shard[usize::from(shard.0)] -= 1;
        }
        Some(forward)
    }

    pub(super) fn assert_invariants(&self) {
        assert!(!self.is_empty() || self.by_shard.iter().all(|count| *count == 0));
    }
}
