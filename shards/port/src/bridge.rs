// SPDX-License-Identifier: Apache-2.0
//! A shard's interface to the Kafka bridge and the events thread: batches of entries go out, confirmations come back.
//!
//! * A shard hands over at most one [`Batch`] per turn, and asks [`Backlog::has_room`] before it adds an entry.
//! * The bridge takes every entry that it is handed, so a shard decides alone whether a publish is refused.

mod backlog;
mod dispatch;
mod entry;
mod event;
mod rules;

use std::fmt::Debug;
use std::sync::Arc;

pub use backlog::Backlog;
pub use dispatch::{Audience, Dispatch};
pub use entry::{Action, Entry, Publish};
pub use event::{Event, Kind};
pub use rules::Rules;

/// Bridge to shard. Nobody retries: a mailbox drops a message only when its shard has ended.
#[derive(Debug)]
pub enum FromBridge {
    /// Sent once, before the shard starts. From then on the shard's events go to the bridge.
    Attach(Box<Port>),
    /// The entries of the shard's batches up to this number are on disk or in Kafka, unless a full buffer has dropped them.
    Durable(u64),
}

/// What a shard needs to feed the bridge.
#[derive(Debug)]
pub struct Port {
    /// Selects, by topic, the publishes that go to Kafka.
    pub topics: Rules,
    /// Which filters appear in subscribe and unsubscribe entries.
    pub filters: Rules,
    /// PUBACK and PUBREC wait for [`FromBridge::Durable`].
    pub acks_wait: bool,
    /// Shared by the bridge and all shards.
    pub backlog: Arc<Backlog>,
    /// Takes the batches.
    pub sink: Box<dyn Sink>,
}

/// The bridge's end of a [`Port`].
pub trait Sink: Debug + Send {
    /// Hands over a batch without waiting.
    fn push(&self, batch: Batch);

    /// Whether the Kafka destination of an entry takes `bytes` more. Asked after the [`Backlog`] has found room. `topic` is
    /// the topic of a publish, or `None` for any other entry.
    fn admits(&self, _topic: Option<&str>, _bytes: usize) -> bool {
        true
    }
}

/// Shard to bridge: the entries of one turn, in order.
#[derive(Debug)]
pub struct Batch {
    /// Numbers the shard's batches from 1.
    pub number: u64,
    /// The shard waits for [`FromBridge::Durable`] with this number or a higher one.
    pub is_awaited: bool,
    /// The entries, concatenated as [`Entry::encode`] writes them.
    pub entries: Vec<u8>,
}
