// SPDX-License-Identifier: Apache-2.0
//! The kinds of request that one node sends another over a link, beside Raft's own.
//!
//! The numbers are part of the wire format. `accept.rs` answers the requests.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::entry::NodeId;

/// The time limit for a join request, and for several other requests to a peer.
pub(super) const JOIN_MAX: Duration = Duration::from_secs(5);

/// Asks a member to propose the sender's `Joined` entry.
pub(super) const JOIN: u8 = 16;
/// Asks for an answer once all of the peer's shards have applied a log index.
pub(super) const APPLIED: u8 = 17;

/// Asks for a step of a hand-over.
pub(crate) const HAND_OVER: u8 = 21;
/// Asks whether the sender is still a member, in the tables or in Raft.
pub(super) const MEMBER: u8 = 18;
/// Sends digests of retained messages, and asks in which buckets the peer differs.
pub(super) const COMPARE: u8 = 19;
/// As [`COMPARE`], with only a hash of the digests.
pub(super) const COMPARE_HASH: u8 = 22;
/// Asks for a node's statistics.
pub(super) const STATISTICS: u8 = 20;
/// Asks for a node's `server-reference`, which it gives only while it accepts clients.
pub(super) const REFERENCE: u8 = 32;
/// Drains or undrains a node.
pub(super) const DRAIN: u8 = 33;
/// Asks a member to remove the dead member of a name.
pub(super) const REPLACE: u8 = 37;
/// Asks whether a node is not shutting down.
pub(super) const IS_RUNNING: u8 = 38;
/// Asks the leader to do without the vote of a node that stops.
pub(super) const RELEASE: u8 = 39;
/// Carries a request to the replica of a store.
pub(super) const REPLICA: u8 = 40;
/// Asks for a tunnel to a node, which may be the asked one.
pub(super) const TUNNEL: u8 = 44;
/// Carries a request of the admin API.
pub(super) const ADMIN: u8 = 48;
/// Asks whether a node leaves its cluster for good.
pub(super) const IS_LEAVING: u8 = 49;
/// Asks how many of the clients that were connected to a node wait for their sessions.
pub(super) const WAITING: u8 = 50;
/// Says that the sender's disk hangs, and asks whether its incarnation has ended.
pub(super) const HUNG_DISK: u8 = 51;

/// Answers [`HAND_OVER`] requests, whose contents the core does not know.
pub(crate) trait HandOverService: Send + Sync {
    /// The encoded response to a peer's request. `None`: the request cannot be decoded.
    fn respond(self: Arc<Self>, peer: NodeId, request: &[u8]) -> BoxFuture<'_, Option<Vec<u8>>>;

    /// How many of the clients that were connected to `holder` wait at this node for their sessions.
    fn clients_waiting_for(&self, holder: NodeId) -> usize;

    /// Whether a shard has yet to answer the periodic request, which needs no store and no other node.
    fn awaits_shards(&self) -> bool;

    /// See [`super::Proposer::unadopted_for_room`].
    fn unadopted_for_room(&self) -> Vec<String>;

    /// See [`super::Proposer::await_bridge_order`].
    fn hold_bridge(self: Arc<Self>) -> BoxFuture<'static, ()>;
}
