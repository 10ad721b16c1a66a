// SPDX-License-Identifier: Apache-2.0
//! What the cluster asks of a shard when a session changes its node.
//!
//! ```text
//!  old holder    Freeze ─► filters                    Copy(cut) ─► session
//!  new holder                 └─► Shadow ─ (routes known, the cut)    └─► Adopt(cut) ─ (the entry that moves it)
//! ```
//!
//! From the shadow on both nodes get every message. Those matched below the *cut*, an index of the cluster's log, are the old
//! holder's and come with the copy; the others are the new one's.

use std::ops::Range;
use std::sync::Arc;

use corqtt_codec::{Message, MessageId, PacketId, QoS, SHARE_PREFIX};
pub use corqtt_session::{Delivery, TransferredMessage};
use corqtt_topics::Subscription;

pub use crate::compat::{Carried, Tenure};
use crate::outbox::OutboxEntry;
use crate::store::{Terms, Will};

/// Cluster to shard, with a ticket; each has one [`Reply`]. Bounded by the hand-overs that may run at once. If one were dropped,
/// its hand-over would be void after a while, and the client try again.
#[derive(Clone, Debug, PartialEq)]
pub enum Ask {
    /// A step of a hand-over.
    Step {
        /// Whose.
        client_id: Arc<str>,
        /// Names the hand-over: the index of its first entry.
        began: u64,
        /// Which.
        step: Step,
    },
    /// The lowest index at which anything was matched, or will be, that has not arrived: [`Reply::Floor`].
    Floor {
        /// At the node with this raft id; `None`: at the shards of this one.
        peer: Option<u64>,
    },
    /// For the heir of a dead node, a page of the outbox for that node: [`Reply::Parcels`].
    Parcels {
        /// The dead one's raft id.
        peer: u64,
        /// Those up to this one are in its store, and leave the outbox.
        kept: Option<MessageId>,
        /// Only what was matched below this index.
        below: u64,
    },
    /// Forget what nobody needs any more: [`Reply::Left`].
    Tidy {
        /// Raft ids of all members: outboxes for others go.
        members: Vec<u64>,
        /// Those of them whose stores have no room: what is for them stays in its outbox.
        full: Vec<u64>,
        /// Those whose stores an heir has emptied, each with the index of its death. What one has matched before is refused from now
        /// on: it can only come from a process that stood still, was never acknowledged, and no tenure waits for it.
        wound_up: Vec<(u64, u64)>,
        /// Nothing will come any more that was matched at these indexes.
        arrived: Range<u64>,
        /// The last entry that this node has applied: what names a later one is of a former cluster.
        applied: u64,
    },
    /// [`Reply::Done`] when the wills that this shard has published for a client have reached their subscribers' shards, or
    /// have had their time for that.
    Wills {
        /// The client.
        client_id: Arc<str>,
    },
}

/// What a shard does for a hand-over.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// The old holder closes the connection; the session goes on queueing: [`Reply::Filters`].
    Freeze,
    /// The new holder queues what these filters match, in memory. [`Reply::Done`] when every node knows of them.
    Shadow(Vec<Filter>),
    /// The old holder's part: [`Reply::Copy`], when its store has all that is in it.
    Copy {
        /// Where that part ends.
        cut: u64,
        /// All that was matched below it has come; otherwise the rest is relayed when it does.
        is_whole: bool,
    },
    /// The new holder joins the copy and its own part. [`Reply::Done`] when its store has the session.
    Adopt {
        /// Where its own part begins.
        cut: u64,
        /// The old holder's.
        copy: Box<SessionCopy>,
    },
    /// The hand-over has ended: a session that is still here is this node's.
    Thaw,
}

/// Shard to cluster, in the room that its [`Ask`] reserved.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// As asked.
    Done,
    /// Something of the session is under way: ask again.
    NotYet,
    /// There is no such session, or it is in no such hand-over.
    Missing,
    /// The store or the memory has no room for another session, or the broker goes down.
    Refused,
    /// The session's subscriptions.
    Filters(Vec<Filter>),
    /// The rest of it.
    Copy(Box<SessionCopy>),
    /// In order; none: there are no more.
    Parcels(Vec<OutboxEntry>),
    /// An index.
    Floor(u64),
    /// To [`Ask::Tidy`].
    Left(Left),
}

/// What a shard, or all of a node, still has to do with other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Left {
    /// The highest [`ForwardingRecord::until`]; 0: there is none.
    pub until: u64,
    /// There is something in its outboxes, or clients may still publish.
    pub may_send: bool,
    /// Its store has no room.
    pub is_full: bool,
}

/// A subscription of a session that moves.
#[derive(Clone, Debug, PartialEq)]
pub struct Filter {
    /// In full, with `$share/GROUP/`.
    pub filter: Box<str>,
    /// As granted.
    pub subscription: Subscription,
    /// Its client has not got all that is retained for it.
    pub wants_retained: bool,
}

/// A session without its subscriptions.
#[derive(Clone, Debug, PartialEq)]
pub struct SessionCopy {
    /// What it was made with.
    pub terms: Terms,
    /// Since the end of its connection (ms).
    pub left_ago_ms: u64,
    /// One that waits for its delay.
    pub will: Option<Will>,
    /// In the order in which its client gets them.
    pub messages: Vec<TransferredMessage>,
    /// Packet ids of the client's QoS 2 messages that wait for PUBREL.
    pub received: Vec<PacketId>,
}

/// Why a node's session is over there, and so what becomes of its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// By a Clean Start: they are dropped.
    Ended,
    /// Another node has them, and the will.
    Copied {
        /// But not those of shared groups above this sequence number, which go to another member.
        shared_upto: u64,
    },
    /// Its client began anew while this node was down: they are handed on.
    Stranded,
}

/// A span of the log that is over for a client on this node. No session of that client here takes what was matched below
/// `until`: it has that from another node. What was matched from `since` on was this node's to take, and is relayed.
#[derive(Clone, Debug, PartialEq)]
pub struct ForwardingRecord {
    /// Whose.
    pub client_id: Arc<str>,
    /// Its first index.
    pub since: u64,
    /// The first one behind it.
    pub until: u64,
    /// What the session wanted with QoS above 0, without shared groups; none where it was not here.
    pub filters: Vec<Box<str>>,
    /// What a start found owed to it, and is still to be relayed.
    pub late: Vec<Arc<Message>>,
}

impl ForwardingRecord {
    /// Of a session with these subscriptions.
    pub fn new<'a>(
        client_id: Arc<str>,
        span: Range<u64>,
        subscriptions: impl Iterator<Item = (&'a str, Subscription)>,
    ) -> Self {
        let wanted = subscriptions
            .filter(|(filter, sub)| sub.qos > QoS::AtMostOnce && !filter.starts_with(SHARE_PREFIX));
        Self {
            client_id,
            since: span.start,
            until: span.end,
            filters: wanted.map(|(filter, _)| filter.into()).collect(),
            late: Vec::new(),
        }
    }
}
