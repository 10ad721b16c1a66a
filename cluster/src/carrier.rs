// SPDX-License-Identifier: Apache-2.0
//! The interface between the links to peers, which `core` keeps up, and `exchange`, whose streams those links carry.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::outbox::Backlog;
use corqtt_quic::{CumulativeAck, Opening, Stream};
use tokio::time::Instant;

use crate::entry::NodeId;

/// The traffic that links carry beside Raft: the ordered streams between the shards of two nodes, and the comparison of
/// retained messages.
pub trait Carrier: Send + Sync + 'static {
    /// Called when the link from this node, `me`, to `peer` is up. Returns the streams to send on it, each with a fresh
    /// header.
    fn streams(&self, me: NodeId, peer: NodeId) -> Vec<(Arc<Stream>, Vec<u8>)>;

    /// Handles a peer's cumulative ack. `stream` is an index into the result of [`Self::streams`]. Must not block.
    fn marked(&self, peer: NodeId, stream: usize, ack: &CumulativeAck);

    /// Called when the link to a peer has ended.
    fn lost(&self, peer: NodeId);

    /// Forgets the peers for which `is_there` is false: those that are not members and have been silent for
    /// `dead-node-timeout`.
    fn retain(&self, is_there: &dyn Fn(NodeId) -> bool);

    /// Called at each tick while the link to a peer is up, to detect a stall, and the streams that lag because they have not
    /// advanced for `patience`. Returns whether any stream waits for an ack.
    fn watch(&self, peer: NodeId, now: Instant, patience: Duration) -> bool;

    /// Whether a linked peer may have missed a retained message since this last returned true.
    fn has_missed(&self, peer: NodeId) -> bool;

    /// The number of the last entry of each stream to a peer.
    fn sent(&self, peer: NodeId) -> Vec<u64>;

    /// The metrics of the streams to a peer. May be called from any thread.
    fn numbers(&self, peer: NodeId) -> StreamMetrics;

    /// Completes when a peer's entries are durable on this node up to `sent`, which is the result of that peer's
    /// [`Self::sent`].
    fn received(&self, peer: NodeId, sent: Vec<u64>) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// The newest retained-message timestamp, and the digest of each bucket (group of topics) for a peer's
    /// [`Self::compare`]. The timestamp is read first.
    fn sums(&self) -> (u64, Vec<u8>);

    /// Encodes the buckets in which this node's retained messages differ from a peer's `sums`. `None` if `sums` is
    /// malformed, or this node keeps no digests.
    fn compare(&self, sums: &[u8]) -> Option<Vec<u8>>;

    /// Handles a peer's answer to this node's digests, which were taken at the timestamp `at`. `members` are all other
    /// members. Returns whether the peer is now in sync.
    fn compared(&self, peer: NodeId, at: u64, answer: &[u8], members: &[NodeId]) -> bool;

    /// Receives a stream that a peer has opened, for as long as this link carries it.
    fn receive(&self, peer: NodeId, opening: Opening) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// Metrics of the streams from this node's shards to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamMetrics {
    /// Entries added to the streams so far.
    pub entries: u64,
    /// Entries that the peer has not acknowledged as handled.
    pub unhandled: u64,
    /// Entries that are still buffered, because the peer has not acknowledged their whole frame as durable.
    pub unkept: u64,
    /// The bytes of the buffered frames.
    pub unkept_bytes: u64,
    /// The stored outbox entries for the peer.
    pub outbox: Backlog,
}
