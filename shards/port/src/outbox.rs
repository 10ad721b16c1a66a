// SPDX-License-Identifier: Apache-2.0
//! What a node keeps for its peers until they have it, and how much that is.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use corqtt_codec::{Message, MessageId};
use corqtt_topics::{ShardId, Stamp};

pub use crate::compat::Parcel;
use crate::routes::{Batch, Item, Label, Publish, Serial};

/// A message in the outbox for a peer.
#[derive(Clone, Debug, PartialEq)]
pub struct OutboxEntry {
    /// The peer's raft id.
    pub peer: u64,
    /// Its name on this node; those of one shard ascend.
    pub id: MessageId,
    /// By which the peer knows a repeat.
    pub serial: Option<Serial>,
    /// What.
    pub message: Arc<Message>,
    /// Hash of the publisher's client id; 0 for the broker itself.
    pub publisher: u64,
    /// The peer's plain subscribers want it.
    pub plain: bool,
    /// Full filters of the shared groups that the peer was chosen for.
    pub groups: Vec<Box<str>>,
    /// Nodes that passed it on.
    pub passed_on: u8,
    /// What the peer is to retain it as.
    pub retained: Option<Stamp>,
    /// See [`Publish::index`].
    pub index: u64,
    /// See [`Label::only`].
    pub only: Option<Arc<str>>,
    /// When it came into the outbox (by the calendar, ms).
    pub at_ms: u64,
}

impl OutboxEntry {
    /// Appends what it holds to a batch; the item that is to follow. See [`Label::is_accepted`].
    pub fn put(&self, batch: &mut Batch, is_accepted: bool) -> Item {
        batch.is_awaited = true;
        let label = Label {
            serial: self.serial,
            only: self.only.clone(),
            is_accepted,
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

/// Says of one parcel after the other whether it is still part of a page: a thousand, or a megabyte and the one that ends it.
pub fn page() -> impl FnMut(&OutboxEntry) -> bool {
    let (mut entries, mut bytes) = (0, 0);
    move |entry| {
        let fits = entries < 1024 && bytes < 1 << 20;
        (entries, bytes) = (entries + 1, bytes + entry.message.size());
        fits
    }
}

/// What waits for a peer that is down or stalls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Messages.
    pub messages: u64,
    /// What they count against `outbox-bytes`.
    pub bytes: u64,
    /// Of the oldest one (s).
    pub age_secs: u64,
}

/// The backlogs of all shards of a node. A shard comes here once a turn at most, and only while it has one.
#[derive(Debug, Default)]
pub struct Backlogs(Mutex<BTreeMap<(u64, u8), Backlog>>);

impl Backlogs {
    /// What a shard has for the peer with that raft id now.
    pub fn set(&self, peer: u64, shard: ShardId, backlog: Backlog) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if backlog.messages == 0 {
            all.remove(&(peer, shard.0));
        } else {
            all.insert((peer, shard.0), backlog);
        }
    }

    /// What all shards have for it.
    #[must_use]
    pub fn of(&self, peer: u64) -> Backlog {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let parts = all.range((peer, 0)..=(peer, u8::MAX));
        parts.fold(Backlog::default(), |sum, (_, part)| Backlog {
            messages: sum.messages + part.messages,
            bytes: sum.bytes + part.bytes,
            age_secs: sum.age_secs.max(part.age_secs),
        })
    }
}
