// SPDX-License-Identifier: Apache-2.0
//! The interface between the links, which the core keeps up, and the exchange, whose streams they carry.

use std::pin::Pin;
use std::sync::Arc;

use corqtt_port::outbox::Backlog;
use corqtt_quic::{Mark, Opening, Stream};
use tokio::time::Instant;

use crate::entry::NodeId;

/// What the links carry beside raft: the ordered streams of this node's shards, and those of its peers'.
pub trait Carrier: Send + Sync + 'static {
    /// A link from node `me`, this one, to a peer is up: the streams that it is to carry, each with its header as of now.
    fn streams(&self, me: NodeId, peer: NodeId) -> Vec<(Arc<Stream>, Vec<u8>)>;

    /// A peer has marked entries of one of them, by its place in what [`Self::streams`] gave for that peer. Must not wait.
    fn marked(&self, peer: NodeId, stream: usize, mark: &Mark);

    /// The link to a peer is gone.
    fn lost(&self, peer: NodeId);

    /// Only these peers are members, or may become some.
    fn retain(&self, is_there: &dyn Fn(NodeId) -> bool);

    /// It is there; told every half second.
    fn watch(&self, peer: NodeId, now: Instant);

    /// Whether it did not get something that is retained, though it is there, since this was asked last.
    fn has_missed(&self, peer: NodeId) -> bool;

    /// The last entry of each stream to a peer.
    fn sent(&self, peer: NodeId) -> Vec<u64>;

    /// What is counted of the streams to a peer; from any thread.
    fn numbers(&self, peer: NodeId) -> StreamNumbers;

    /// Over when all entries of a peer's streams are kept here, up to what [`Self::sent`] said there.
    fn received(&self, peer: NodeId, sent: Vec<u64>) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Sums over what this node retains, for [`Self::compare`] of a peer; and the newest stamp before.
    fn sums(&self) -> (u64, Vec<u8>);

    /// Where this node retains something else than who sent those sums; `None`: they cannot be read.
    fn compare(&self, sums: &[u8]) -> Option<Vec<u8>>;

    /// What a peer said to the sums of this node, which were taken when the newest stamp was `at`. `members` are the others
    /// of the cluster. Whether it has been found to retain the same.
    fn compared(&self, peer: NodeId, at: u64, answer: &[u8], members: &[NodeId]) -> bool;

    /// A peer begins to send a stream; over when its link is.
    fn receive(&self, peer: NodeId, opening: Opening) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// The ordered streams of this node's shards to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamNumbers {
    /// Entries for it so far.
    pub entries: u64,
    /// Of those, what it has not marked as handled,
    pub unhandled: u64,
    /// and what it has not marked as kept.
    pub unkept: u64,
    /// Bytes of the latter.
    pub unkept_bytes: u64,
    /// What is stored for it.
    pub outbox: Backlog,
}
