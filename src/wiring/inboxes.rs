// SPDX-License-Identifier: Apache-2.0
//! Sends one request to every shard and waits for all answers.

use std::collections::BTreeSet;
use std::time::Instant;

use corqtt_port::mailbox;
use corqtt_port::mailbox::Sender;
use corqtt_shards::ToShard;
use corqtt_topics::ShardId;

/// Asks every shard and waits for all answers; false if the deadline passed first.
pub(super) fn ask_all(
    inboxes: &[Sender<ToShard>],
    deadline: Option<Instant>,
    ask: impl Fn(Sender<ShardId>) -> ToShard,
) -> bool {
    let (reply, replies) = mailbox::blocking();
    for inbox in inboxes {
        inbox.push(ask(reply.clone()));
    }
    let mut done = BTreeSet::new();
    let mut batch = Vec::new();
    while done.len() < inboxes.len() {
        let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        if left.is_some_and(|left| left.is_zero()) {
            return false;
        }
        replies.wait(&mut batch, left);
        done.extend(batch.drain(..).map(|shard: ShardId| shard.0));
    }
    true
}

/// Waits until every shard knows the subscriptions of all others, and then makes the shards accept clients.
pub(super) fn open_to_clients(inboxes: &[Sender<ToShard>]) {
    ask_all(inboxes, None, ToShard::Restored);
    ask_all(inboxes, None, ToShard::Listen);
}
