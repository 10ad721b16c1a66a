// SPDX-License-Identifier: Apache-2.0
//! What applying an entry yields: an answer for its proposer, and outputs for this node.

use compact_str::CompactString;
use corqtt_port::handover;
use serde::{Deserialize, Serialize};

use crate::entry::{Incarnation, NodeId, Want, Will, WillId};

/// The state machine's answer to the proposer of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The entry was applied, or had nothing to change, such as a repeat.
    Done,
    /// The verdict on a claim, also in answer to its withdrawal.
    Claim(Verdict),
    /// The entry was not applied.
    Refused(Refusal),
    /// The answers to the entries of a batch, in their order.
    Batch(Vec<Self>),
}

/// The outcome of a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The claiming connection now owns the client id.
    Granted {
        /// The log index of the claim.
        epoch: u64,
    },
    /// The given node holds the session and must hand it over first, or is already handing it over.
    HeldBy(NodeId),
    /// The client id belongs to another user.
    OtherUser,
    /// The claim was withdrawn before it was applied.
    Void,
}

/// Why an entry had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The entry's node is not a member.
    NoMember,
    /// The entry does not name the node's running incarnation, or it is a claim of a node that has not announced all its
    /// rows yet.
    OtherBoot {
        /// The node's incarnation according to the tables.
        current: Option<Incarnation>,
    },
    /// Earlier deltas, or earlier parts of the series, are missing.
    Gap {
        /// The number of the next expected delta or part; 0 for deltas that come before the series is complete.
        next: u64,
    },
    /// Another member has that name.
    NameTaken(NodeId),
    /// There are [`crate::ProtocolLevel::members_max`] members.
    Full,
    /// The cluster is founded already.
    Founded,
    /// The dead-node timeout is too short for the lease.
    Timeouts,
    /// The claim or its withdrawal is an old repeat: its node has already confirmed that it has the verdict.
    Answered,
    /// The hand-over has ended or cannot begin, or an adoption is outdated or has left sessions behind.
    NoHandOver,
    /// The record has changed since its proposer read it.
    OtherVersion,
}

/// What this node has to do because of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Another node's route for a filter has changed, or was loaded from a snapshot.
    Route {
        node: NodeId,
        /// The whole filter, `$share/GROUP/` included.
        filter: CompactString,
        /// `None`: the route was removed.
        want: Option<Want>,
    },
    /// A client of this node has connected to another node. Close the given connection and the client's earlier ones.
    Taken {
        client_id: CompactString,
        /// The incarnation of this node that had the connection.
        boot: Incarnation,
        /// The number that this node gave the connection.
        connection: u64,
    },
    /// This node must delete a session from its store. Repeated after each start until the node announces `Delta::Ended`
    /// with this epoch, or holds a newer session of the client.
    Ended {
        client_id: CompactString,
        /// The index of the entry that ended the session on this node, or of the first entry of an aborted hand-over.
        epoch: u64,
        /// What to do with the session's queued messages.
        fate: handover::Fate,
    },
    /// A client begins a new session on this node, because the holder of its old session is down.
    Fresh {
        client_id: CompactString,
        /// The log index of the claim that stranded the old session.
        epoch: u64,
    },
    /// This node must publish a will after its delay, unless [`Self::WillVoid`] comes first, and then announce
    /// `Delta::WillSent`. The will of a redirected client is also given up if that client returns. Repeated when the delay
    /// changes. Act on this output only with a lease: a node that lags may have been declared dead, and the will reassigned.
    WillDue {
        /// The incarnation of this node that has the task. If that incarnation ends, the will is assigned anew.
        boot: Incarnation,
        id: WillId,
        client_id: CompactString,
        will: Will,
    },
    /// This node must no longer publish a will that was due, for example because the client has connected again, or because
    /// the will was reassigned or has been published.
    WillVoid { id: WillId },
    /// Another node was removed from the cluster, so nothing may wait for that node any more.
    Removed { node: NodeId },
    /// An incarnation of this node was declared dead. If that is the current incarnation, the node must close its
    /// connections and begin a new one.
    Died {
        /// The incarnation that has ended.
        boot: Incarnation,
    },
    /// A client id was banned, or its ban was lifted.
    Ban {
        client_id: CompactString,
        /// False: the ban was lifted.
        is_banned: bool,
    },
    /// The members may have changed: one has joined, announced all its rows, died or been removed, or a snapshot was loaded.
    Members,
    /// Drop the will of a connection that is about to be [`Output::Taken`]: the client was admitted on another node without
    /// waiting for that will.
    WillTooLate {
        client_id: CompactString,
        /// The number that this node gave the connection.
        connection: u64,
    },
    /// The clients of these wills have connected again: copies that still come are dropped.
    WillsSuperseded {
        /// The ids that the copies carry.
        names: Vec<u64>,
    },
    /// Hand-overs went on without waiting for this node's messages, because this node was silent.
    Bypassed {
        /// The old holder, which forwards this node's late messages.
        holder: NodeId,
    },
}
