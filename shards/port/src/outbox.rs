// SPDX-License-Identifier: Apache-2.0
//! Outbox entries, which a node holds for a peer until the peer has them, and the sizes of the outboxes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corqtt_codec::{Message, MessageId};
use corqtt_topics::{ShardId, Stamp};

use crate::locks::lock;
use crate::routes::{Batch, Item, Label, Publish, Serial};

/// A peer that answers requests *lags* only when a stream to it has not advanced for at least this long.
pub const LAG_MIN: Duration = Duration::from_millis(1100);

/// A message in the outbox for a peer.
#[derive(Clone, Debug, PartialEq)]
pub struct OutboxEntry {
    /// The peer's Raft id.
    pub peer: u64,
    /// The message's id on this node. The ids from one shard ascend.
    pub id: MessageId,
    /// Lets the peer recognise a repeat; `None` if the message is not deduplicated.
    pub serial: Option<Serial>,
    pub message: Arc<Message>,
    /// Hash of the publisher's client id; 0 if there is no publisher, as for a will or a forwarded late message.
    pub publisher: u64,
    /// Whether the message is for the peer's non-shared subscriptions.
    pub plain: bool,
    /// Full filters of the shared groups that the peer was chosen for.
    pub groups: Vec<Box<str>>,
    /// See [`Publish::passed_on`].
    pub passed_on: u8,
    /// The timestamp with which the peer is to retain the message; `None` if the peer is not to retain the message.
    pub retained: Option<Stamp>,
    /// See [`Publish::index`].
    pub index: u64,
    /// See [`Label::only`].
    pub only: Option<Arc<str>>,
    /// Calendar time at which the entry was added to the outbox.
    pub at_ms: u64,
}

impl OutboxEntry {
    /// Copies the entry's bytes into `batch`, and returns the item that the caller must push next. For `is_accepted`, see
    /// [`Label::is_accepted`].
    #[inline]
    pub fn put(&self, batch: &mut Batch, is_accepted: bool) -> Item {
        batch.is_awaited = true;
        let label = Label {
            serial: self.serial,
            only: self.only.clone(),
            is_accepted,
            ..Label::default()
        };
        let groups = self.groups.iter().map(|group| &**group);
        Item::Publish(Publish {
            passed_on: self.passed_on,
            retained: self.retained.map(Box::new),
            index: self.index,
            label: (label != Label::default()).then(|| Arc::new(label)),
            ..batch.put_publish(
                &(*self.message).as_ref(),
                self.publisher,
                self.plain,
                groups,
            )
        })
    }
}

/// Returns a predicate that accepts consecutive outbox entries until a page is full: at 1,024 entries, or after the entry
/// that reaches 1 MiB.
pub fn page() -> impl FnMut(&OutboxEntry) -> bool {
    let (mut entries, mut bytes) = (0, 0);
    move |entry| {
        let fits = entries < 1024 && bytes < 1 << 20;
        (entries, bytes) = (entries + 1, bytes + entry.message.size());
        fits
    }
}

/// The size of the outbox for a peer that is down, lags or has stalled, or whose store is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    pub messages: u64,
    /// The bytes that count against `outbox-bytes`.
    pub bytes: u64,
    /// The age of the oldest message.
    pub age_secs: u64,
}

/// The backlogs of all shards of a node, by peer and shard. A shard takes the lock when its backlog changes, and when it
/// begins an outbox for a peer that is down.
#[derive(Debug, Default)]
pub struct Backlogs(Mutex<BTreeMap<(u64, u8), Backlog>>);

impl Backlogs {
    /// Records `shard`'s current backlog for the peer with Raft id `peer`.
    pub fn set(&self, peer: u64, shard: ShardId, backlog: Backlog) {
        let mut all = lock(&self.0);
        if backlog.messages == 0 {
            all.remove(&(peer, shard.0));
        } else {
            all.insert((peer, shard.0), backlog);
        }
    }

    /// The total backlog of all shards for the peer with Raft id `peer`.
    #[must_use]
    pub fn of(&self, peer: u64) -> Backlog {
        let all = lock(&self.0);
        let parts = all.range((peer, 0)..=(peer, u8::MAX));
        parts.fold(Backlog::default(), |sum, (_, part)| Backlog {
            messages: sum.messages + part.messages,
            bytes: sum.bytes + part.bytes,
            age_secs: sum.age_secs.max(part.age_secs),
        })
    }
}
