// SPDX-License-Identifier: Apache-2.0
//! Whose a client id is, in a cluster: what a shard asks and says of its clients, and what it is told.
//!
//! ```text
//!  CONNECT ─ Said::Claim ─► cluster ─ Told::Verdict ─► CONNACK          end ─ Said::Disconnected, Said::Ended ─► cluster
//!                           cluster ─ Told::Taken, Told::Ended ─► the client is connected elsewhere, or its session is over
//!  CONNECT, will sent ─ Said::Will ─► cluster ─ (the node dies) ─ Told::Will ─► a shard of another node ─ Said::WillSent ─►
//! ```
//!
//! A connection that was let in has a number, greater than those before it on its node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corqtt_topics::ShardId;

use crate::ConnectionKey;
pub use crate::compat::{ClaimsLease as Lease, Said, Told};
use crate::handover::{Ask, Fate, Reply};
use crate::kernel::boottime_ns;
use crate::routes::Serial;
use crate::store::Will;

/// Until when a node may trust its copy of the cluster's tables. Written by the cluster's thread, read by the shards.
#[derive(Debug, Default)]
pub struct LeaseGrant {
    until_ns: AtomicU64,
    applied: AtomicU64,
}

impl LeaseGrant {
    /// Until that time of `CLOCK_BOOTTIME` (ns).
    pub fn extend(&self, until_ns: u64) {
        self.until_ns.fetch_max(until_ns, Ordering::Release);
    }

    /// All shards have applied the entries up to that index.
    pub fn set_applied(&self, index: u64) {
        self.applied.fetch_max(index, Ordering::AcqRel);
    }

    /// Up to which they have.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// When it ends or ended (ns of `CLOCK_BOOTTIME`); 0: there has been none, or it is revoked.
    #[must_use]
    pub fn until_ns(&self) -> u64 {
        self.until_ns.load(Ordering::Acquire)
    }

    /// From now on not at all.
    pub fn revoke(&self) {
        self.until_ns.store(0, Ordering::Release);
    }

    /// Now; reads the clock.
    #[must_use]
    pub fn is_current(&self) -> bool {
        boottime_ns() < self.until_ns.load(Ordering::Acquire)
    }
}

/// A CONNECT whose client id is to be its own before it is answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// Whom to tell,
    pub shard: ShardId,
    /// and for whom.
    pub connection: ConnectionKey,
    /// Client identifier, after assignment.
    pub client_id: Arc<str>,
    /// Its login key, if it has one.
    pub username: Option<Arc<str>>,
    /// Ends a session that there is.
    pub clean_start: bool,
    /// How long its session stays without it (s); 0: not.
    pub expiry_secs: u32,
}

/// Shard to cluster, in order. Claims are bounded: one per connection, which is not read meanwhile; the others by what
/// happens to connections. If a claim were dropped, its CONNECT would end at `connect-timeout`; if another one were, a row
/// would stay as it is until the client comes again.
#[derive(Clone, Debug, PartialEq)]
pub enum ToCluster {
    /// May it?
    Claim(Claim),
    /// A connection that was let in is over.
    Disconnected {
        /// Whose.
        client_id: Arc<str>,
        /// Its number.
        number: u64,
    },
    /// The store has given a session back at a start.
    Held {
        /// Whose.
        client_id: Arc<str>,
        /// Its login key, if it has one.
        username: Option<Arc<str>>,
        /// How long it stays without a connection (s).
        expiry_secs: u32,
    },
    /// The store has the effects of a peer's stream up to this message, at a start; or the shard has published this will.
    Marked(Serial),
    /// To the [`FromCluster::Ask`] with that ticket.
    Reply(u64, Reply),
    /// A session that stays without a connection has ended by itself, or by its client.
    Ended {
        /// Whose.
        client_id: Arc<str>,
        /// Number of its last connection; 0: none since the start.
        number: u64,
    },
    /// What [`FromCluster::Ended`] was about is in no store any more.
    Dropped {
        /// Whose.
        client_id: Arc<str>,
        /// As told.
        epoch: u64,
    },
    /// What is to be published for a client if this node dies; `None`: nothing any more.
    Will {
        /// Whose.
        client_id: Arc<str>,
        /// As whom it is published: the text of an [`Owner`](crate::auth::Owner).
        username: Option<Arc<str>>,
        /// What, and how long after the connection's end.
        will: Option<Will>,
    },
    /// A client is sent away, and the will that was said last is not the shard's any more: it is published only if the client stays
    /// away from all nodes.
    WillDeferred {
        /// Whose.
        client_id: Arc<str>,
        /// Of the connection that ends.
        number: u64,
    },
    /// The store has what came of a will, and what was said just before takes its row away.
    WillKept {
        /// At which it was matched.
        index: u64,
    },
    /// What [`FromCluster::Will`] was about is published.
    WillSent {
        /// As told.
        number: u64,
    },
    /// An operator bans a client id, or lets it in again; [`FromCluster::Ban`] follows.
    Ban {
        /// Which.
        client_id: Arc<str>,
        /// Whether.
        banned: bool,
    },
    /// As [`ToCluster::Claim`], of a CONNECT with a will.
    ClaimWithWill(Claim),
    /// A connection has its CONNACK, so the wills of [`FromCluster::EarlierWills`] are never to be published any more.
    WillsSuperseded {
        /// The client.
        client_id: Arc<str>,
        /// The wills' ids.
        names: Vec<u64>,
    },
    /// A will is published and its results are committed. Comes before anything that takes the will's row away.
    WillPublished {
        /// The client.
        client_id: Arc<str>,
        /// The will's id.
        name: u64,
        /// See [`Publish::index`](crate::routes::Publish::index); it may be lower.
        index: u64,
    },
}

/// The answer to a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The client id is its own.
    Granted {
        /// Its connection's.
        number: u64,
        /// Ended a session that there was.
        clean_start: bool,
    },
    /// Another node holds its session, and does not hand it over now.
    HeldElsewhere,
    /// Its session has moved meanwhile, or it had to wait: the claim is made again, if its client still waits.
    Again,
    /// The client id belongs to another user.
    OtherUser,
    /// The cluster did not agree in time.
    Unknown,
    /// Too much waits to be said to the cluster.
    Behind,
}

/// Cluster to shard, through its inbox. Verdicts have the room that their claims reserved. If another one were dropped, two
/// connections could have one client id.
#[derive(Clone, Debug, PartialEq)]
pub enum FromCluster {
    /// To a claim; once more if it is granted after [`Verdict::Unknown`]. Of a connection that is gone or refused,
    /// [`ToCluster::Disconnected`] follows, and [`ToCluster::Ended`] unless there is a session.
    Verdict {
        /// For whom.
        connection: ConnectionKey,
        /// Whose.
        client_id: Arc<str>,
        /// What.
        verdict: Verdict,
    },
    /// The client is connected elsewhere: its connections up to this number are over.
    Taken {
        /// Who.
        client_id: Arc<str>,
        /// Up to which.
        number: u64,
    },
    /// A session that this node holds was ended elsewhere; [`ToCluster::Dropped`] follows when it is gone here.
    Ended {
        /// Whose.
        client_id: Arc<str>,
        /// By which entry.
        epoch: u64,
        /// Why.
        fate: Fate,
    },
    /// A session begins anew here because its holder is down. That one hands on what was matched below this index.
    Fresh {
        /// Whose.
        client_id: Arc<str>,
        /// Of its claim.
        epoch: u64,
    },
    /// [`ToCluster::Reply`] follows, with that ticket.
    Ask(u64, Ask),
    /// The cluster took this node for dead: all connections up to this number are over. Wills that the cluster had are other
    /// nodes' to send; it may not have had those of clients that came last.
    Over {
        /// Up to which.
        number: u64,
        /// Whose wills it had.
        wills: Vec<Arc<str>>,
    },
    /// A client's node is dead, or has sent it away, and this one publishes its will, now; [`ToCluster::WillSent`] follows.
    Will {
        /// Whose.
        client_id: Arc<str>,
        /// As whom it is published: the text of an [`Owner`](crate::auth::Owner).
        username: Option<Arc<str>>,
        /// What.
        will: Will,
        /// Stands for it.
        number: u64,
        /// Its own node sent it here before it died: it is for the other nodes only.
        is_known: bool,
    },
    /// A client id is banned on every node, or is not; also when somebody has asked for the opposite, and the cluster did
    /// not agree.
    Ban {
        /// Which.
        client_id: Arc<str>,
        /// Whether.
        banned: bool,
    },
    /// Comes before a granted claim's verdict: wills of the client's earlier connections that may not have arrived everywhere.
    EarlierWills {
        /// The connection of the claim.
        connection: ConnectionKey,
        /// The wills' ids.
        names: Vec<u64>,
    },
    /// Comes before [`FromCluster::Taken`] if the client's new connection may have published already: the will is dropped.
    WillTooLate {
        /// The client.
        client_id: Arc<str>,
        /// Up to which connection.
        number: u64,
    },
    /// Superseded wills were kept from a dead node's sessions. The shard only counts them.
    WillsDropped {
        /// How many.
        count: usize,
    },
}
