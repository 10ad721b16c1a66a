// SPDX-License-Identifier: Apache-2.0
//! Sends one request to every shard and waits for all answers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use corqtt_port::mailbox::{Receiver, Sender};
use corqtt_port::{mailbox, threads};
use corqtt_shards::ToShard;
use corqtt_topics::ShardId;

/// How often a wait looks whether the shards of an embedded broker can still answer.
const BROKEN_POLL: Duration = Duration::from_millis(100);

/// A request that every shard has been sent.
pub(super) struct Asked {
    replies: Receiver<ShardId>,
    left: BTreeSet<usize>,
}

impl Asked {
    pub(super) fn new<T>(inboxes: &[Sender<T>], ask: impl Fn(Sender<ShardId>) -> T) -> Self {
        let (reply, replies) = mailbox::blocking();
        for inbox in inboxes {
            inbox.push(ask(reply.clone()));
        }
        Self {
            replies,
            left: (0..inboxes.len()).collect(),
        }
    }

    /// Waits for the remaining answers; false if the deadline passed first.
    pub(super) fn wait(&mut self, deadline: Option<Instant>) -> bool {
        let mut batch = Vec::new();
        while !self.left.is_empty() {
            let time = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            if time.is_some_and(|time| time.is_zero()) || threads::is_broken() {
                return false;
            }
            self.replies.wait(
                &mut batch,
                Some(time.unwrap_or(BROKEN_POLL).min(BROKEN_POLL)),
            );
            for shard in batch.drain(..) {
                self.left.remove(&usize::from(shard.0));
            }
        }
        true
    }
}

/// Waits until every shard knows the subscriptions of all others.
pub(super) fn await_restore(inboxes: &[Sender<ToShard>]) {
    Asked::new(inboxes, ToShard::Restored).wait(None);
}

/// Makes the shards accept clients. It must follow [`await_restore`].
pub(super) fn open_to_clients(inboxes: &[Sender<ToShard>]) {
    Asked::new(inboxes, ToShard::Listen).wait(None);
}
