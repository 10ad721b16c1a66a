// SPDX-License-Identifier: Apache-2.0
//! A shard's interface to the events thread, which serves webhooks and presence topics.

use std::fmt::Debug;

use super::Batch;

/// Who has room for an entry, and wants it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Audience {
    /// The Kafka bridge. The shard adds the entry to the bridge's [`Backlog`](super::Backlog).
    pub bridge: bool,
    /// The events thread, which chooses the sinks.
    pub events: bool,
}

impl Audience {
    pub const NOBODY: Self = Self {
        bridge: false,
        events: false,
    };
    pub const BRIDGE: Self = Self {
        bridge: true,
        events: false,
    };
    pub const EVENTS: Self = Self {
        bridge: false,
        events: true,
    };
}

/// What the events thread wants from the shards. A shard that has one sends the bridge's entries this way too, so that
/// they keep their order with the others. No method blocks.
pub trait Dispatch: Debug + Send + Sync {
    /// Whether connects and disconnects are wanted. They need no room.
    fn takes_presence(&self) -> bool;

    /// Whether the bridge gets its connects and disconnects from the events thread, instead of the shard.
    fn numbers_bridge(&self) -> bool;

    fn takes_subscriptions(&self) -> bool;

    fn takes_topic(&self, topic: &str) -> bool;

    /// Whether a full sink refuses a QoS 1 or 2 publish, which is then counted. `bytes` includes the shard's open batch.
    fn refuses(&self, topic: &str, bytes: usize) -> bool;

    /// Whether there is room for an entry beside the shard's open batch. If not, the entry is counted as dropped.
    fn admits(&self, unsent_bytes: usize) -> bool;

    /// An even number above all earlier ones of this node.
    fn next_sequence(&self) -> u64;

    /// Hands over a batch of encoded [`Event`](super::Event)s, with the audience of each.
    fn push(&self, shard: usize, batch: Batch, audiences: Vec<Audience>);
}
