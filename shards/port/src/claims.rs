// SPDX-License-Identifier: Apache-2.0
//! The messages between a shard and the cluster thread about client ids, wills and bans.
//!
//! ```text
//!  event                        shard to cluster thread    cluster thread to shard
//!  CONNECT                      Claim                      Verdict
//!  connection or session ends   Disconnected, Ended
//!  client connects elsewhere                               Taken, Ended
//!  will is set or withdrawn     Will
//!  CONNACK needs its will's row AwaitWill                  WillCommitted
//!  a client's node dies         WillSent, in answer        Will
//! ```
//!
//! Each admitted connection has a *connection number*, which is greater than all earlier ones on its node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corqtt_codec::Message;
use corqtt_topics::ShardId;

use crate::ConnectionKey;
use crate::handover::{Ask, Fate, Reply};
use crate::kernel::boottime_ns;
use crate::routes::Serial;
use crate::store::Will;

/// The end of the node's lease, until which the node may trust its copy of the cluster state. Written by the cluster thread,
/// read by the shards.
#[derive(Debug, Default)]
pub struct LeaseGrant {
    until_ns: AtomicU64,
    applied: AtomicU64,
}

impl LeaseGrant {
    /// Extends the lease to `until_ns` of `CLOCK_BOOTTIME`. Never shortens the lease.
    pub fn extend(&self, until_ns: u64) {
        self.until_ns.fetch_max(until_ns, Ordering::Release);
    }

    /// Records that all shards have applied the Raft log up to `index`.
    pub fn set_applied(&self, index: u64) {
        self.applied.fetch_max(index, Ordering::AcqRel);
    }

    /// The Raft log index up to which all shards have applied the log.
    #[inline]
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// When the lease ends or ended (ns of `CLOCK_BOOTTIME`); 0 if there has been no lease, or the lease is revoked.
    #[inline]
    #[must_use]
    pub fn until_ns(&self) -> u64 {
        self.until_ns.load(Ordering::Acquire)
    }

    /// Ends the lease at once.
    pub fn revoke(&self) {
        self.until_ns.store(0, Ordering::Release);
    }

    /// Whether the lease is valid now. Reads the clock.
    #[inline]
    #[must_use]
    pub fn is_current(&self) -> bool {
        boottime_ns() < self.until_ns.load(Ordering::Acquire)
    }
}

/// Whether a will with this message is small enough for a row in the cluster state. `bytes_max` is `will-row-max`.
#[must_use]
pub fn fits_row(message: &Message, bytes_max: usize) -> bool {
    message.topic.len() + message.properties.len() + message.payload.len() <= bytes_max
}

/// A request to own a client id in the cluster. The CONNECT is answered only after the claim's [`Verdict`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The shard that receives the verdict.
    pub shard: ShardId,
    /// The connection that waits for the verdict.
    pub connection: ConnectionKey,
    /// The client id of CONNECT, or the id that the broker assigned.
    pub client_id: Arc<str>,
    /// The name that the client logged in with ([`LoginKey`](crate::auth::LoginKey)), if any. A claim that ends a deleted
    /// user's session has that user's name.
    pub username: Option<Arc<str>>,
    /// The client id is reserved for another user, so the claim needs a session or a connection of `username` under it.
    pub is_reserved: bool,
    /// Clean Start: an existing session of the client id ends.
    pub clean_start: bool,
    /// Session Expiry Interval; 0: the session ends with its connection.
    pub expiry_secs: u32,
}

/// Shard to cluster thread, in order. Claims are bounded: one per connection, which is not read until the verdict. Most
/// other messages are bounded by connection events. If a claim were dropped, its CONNECT would end at `connect-timeout`. If
/// another message were dropped, the client's row in the cluster state could be stale until the client connects again.
#[derive(Clone, Debug, PartialEq)]
pub enum ToCluster {
    /// Claims a client id; [`FromCluster::Verdict`] answers.
    Claim(Claim),
    /// An admitted connection has ended.
    Disconnected {
        client_id: Arc<str>,
        /// The number of the connection that ended.
        number: u64,
    },
    /// This node holds a session that it has restored from its store at start, or received from another node.
    Held {
        client_id: Arc<str>,
        /// The name that the client logged in with ([`LoginKey`](crate::auth::LoginKey)), if any.
        username: Option<Arc<str>>,
        /// Session Expiry Interval; 0: the session ends with its connection.
        expiry_secs: u32,
    },
    /// Reports messages that this node already has, so that a second copy is recognized. At start, the serial comes from the
    /// store, and covers a will, or a peer's stream up to that message. Later, the serial identifies a will that the shard
    /// has published.
    Marked(Serial),
    /// Answers the [`FromCluster::Ask`] with the same ticket.
    Reply(u64, Reply),
    /// A session has ended on this node, for example by expiry or with its connection. Also sent when a granted claim leaves
    /// no session.
    Ended {
        client_id: Arc<str>,
        /// The number of the session's last connection; 0 if it has had none since it was restored or moved here.
        number: u64,
    },
    /// The session that a [`FromCluster::Ended`] named is gone from this node, including its store.
    Dropped {
        client_id: Arc<str>,
        /// The `epoch` of that [`FromCluster::Ended`].
        epoch: u64,
    },
    /// Sets or withdraws the will that another node publishes for the client if this node dies.
    Will {
        client_id: Arc<str>,
        /// The user that the will is published as, encoded by [`Owner`](crate::auth::Owner).
        username: Option<Arc<str>>,
        /// `None` withdraws the will.
        will: Option<Will>,
    },
    /// The node redirects a client, and leaves the client's last announced will to the cluster. The will is published only
    /// if the client connects to no node within `drain-timeout`.
    WillDeferred {
        client_id: Arc<str>,
        /// The number of the connection that ended.
        number: u64,
    },
    /// The store has committed what publishing a will wrote. Comes after the messages that the shard held back until that
    /// commit, such as the one that withdraws the will from the cluster state.
    WillKept {
        /// The Raft log index at which the will was matched with subscriptions. If the report covers several wills of one
        /// client, the index of the first.
        index: u64,
    },
    /// The shard has published, refused or dropped the will of a [`FromCluster::Will`].
    WillSent {
        /// The `number` of that [`FromCluster::Will`].
        number: u64,
    },
    /// An operator bans a client id or lifts the ban; [`FromCluster::Ban`] answers.
    Ban { client_id: Arc<str>, banned: bool },
    /// As [`ToCluster::Claim`], for a CONNECT with a will.
    ClaimWithWill(Claim),
    /// A connection has its CONNACK, so the wills listed by [`FromCluster::EarlierWills`] must never be published.
    WillsSuperseded {
        client_id: Arc<str>,
        /// The wills' ids.
        names: Vec<u64>,
    },
    /// A will is published, and its results are durable unless the store was full. Comes before any message that withdraws
    /// the will from the cluster state.
    WillPublished {
        client_id: Arc<str>,
        /// The will's id.
        name: u64,
        /// The [`Publish::index`](crate::routes::Publish::index) at which the will was matched with subscriptions, or a
        /// lower one; 0 for a will with QoS 0.
        index: u64,
    },
    /// Follows the [`ToCluster::Will`] of a CONNECT with a will; [`FromCluster::WillCommitted`] answers.
    AwaitWill {
        shard: ShardId,
        /// The connection whose CONNACK waits.
        connection: ConnectionKey,
    },
}

/// The answer to a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The connection now owns the client id.
    Granted {
        /// The connection number that the cluster thread assigned.
        number: u64,
        /// Whether an existing session ends, as after Clean Start.
        clean_start: bool,
    },
    /// Another node holds the client's session and cannot hand it over now, or has the client's later connection.
    HeldElsewhere,
    /// The claim has to be repeated, because the client's session has just moved here, or because the claim had to wait, for
    /// example for a lease. The shard repeats the claim if the client still waits and its deadline leaves enough time.
    Again,
    /// The client id belongs to another user.
    OtherUser,
    /// See [`Claim::is_reserved`].
    Reserved,
    /// The cluster has not granted the claim, for example because it did not agree in time or has no leader.
    Unknown,
    /// The claim was refused because too many of this node's changes wait to be proposed to Raft.
    Behind,
}

/// Cluster thread to shard, through the shard's mailbox. Verdicts are bounded by the open claims. If a message such as
/// `Taken` were dropped, two connections could have the same client id.
#[derive(Clone, Debug, PartialEq)]
pub enum FromCluster {
    /// Answers a claim. A second verdict follows if the claim is granted after [`Verdict::Unknown`]. If the granted
    /// connection is already gone or refused, the shard sends [`ToCluster::Disconnected`], preceded by [`ToCluster::Ended`]
    /// if the client has no session on the shard.
    Verdict {
        /// The connection that made the claim.
        connection: ConnectionKey,
        client_id: Arc<str>,
        verdict: Verdict,
    },
    /// The client has connected to another node, so its connections on this node end.
    Taken {
        client_id: Arc<str>,
        /// Only connections with a number up to this one end.
        number: u64,
    },
    /// The cluster has ended this node's copy of a session. The shard answers [`ToCluster::Dropped`] when the copy is gone.
    Ended {
        client_id: Arc<str>,
        /// The index of the Raft entry that ended the session.
        epoch: u64,
        fate: Fate,
    },
    /// A session starts anew on this node because the node that stores it is down. When that node returns, it forwards the
    /// messages that were matched below `epoch`.
    Fresh {
        client_id: Arc<str>,
        /// The Raft log index of the client's claim.
        epoch: u64,
    },
    /// A request with a ticket. The shard answers [`ToCluster::Reply`] with the same ticket.
    Ask(u64, Ask),
    /// The cluster has declared this node dead, so its connections end. Other nodes publish the wills that the cluster knew
    /// of. The wills of the latest clients may not be among those.
    Over {
        /// Only connections with a number up to this one end.
        number: u64,
        /// The client ids whose wills the cluster knew of, and which this node must not publish.
        wills: Vec<Arc<str>>,
    },
    /// The shard is to publish a will now, for example because the client's node is dead or has redirected the client. The
    /// shard answers [`ToCluster::WillSent`].
    Will {
        client_id: Arc<str>,
        /// The user that the will is published as, encoded by [`Owner`](crate::auth::Owner).
        username: Option<Arc<str>>,
        will: Will,
        /// Identifies this request in [`ToCluster::WillSent`].
        number: u64,
        /// This node's subscribers outside shared groups already got the will, and must not get it again.
        is_known: bool,
        /// A retained will yields to the connections that began after this time (ms of the wall clock).
        held_since_ms: Option<u64>,
    },
    /// Whether a client id is banned on every node. Also sent, with the unchanged state, when the cluster did not agree to a
    /// [`ToCluster::Ban`].
    Ban { client_id: Arc<str>, banned: bool },
    /// Comes before a granted claim's verdict: wills of the client's earlier connections that may not have arrived everywhere.
    EarlierWills {
        /// The connection of the claim.
        connection: ConnectionKey,
        /// The wills' ids.
        names: Vec<u64>,
    },
    /// Comes before [`FromCluster::Taken`] if the client's new connection may have published already. The shard drops the
    /// old connection's will.
    WillTooLate {
        client_id: Arc<str>,
        /// Only the wills of connections with a number up to this one are dropped.
        number: u64,
    },
    /// While it filled the queues of a dead node's sessions, this node dropped `count` wills whose clients had connected
    /// again. The shard only adds `count` to its metric of dropped messages.
    WillsDropped { count: usize },
    /// Answers [`ToCluster::AwaitWill`]: a majority has the will, so it is published even if this node dies now.
    WillCommitted(ConnectionKey),
}
