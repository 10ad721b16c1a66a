// SPDX-License-Identifier: Apache-2.0
//! What the cluster thread tells the broker, and this node's rows for the replicated tables, which the broker supplies.

use compact_str::CompactString;
use corqtt_port::departure::Directions;
use corqtt_port::handover::Fate;

use crate::entry::{Delta, Incarnation};
use crate::raft::Applied;

/// All rows of this node at one moment.
#[derive(Clone, Debug, Default)]
pub struct OwnRows {
    /// The persistent sessions that this node holds: client id, login key and expiry interval (s).
    pub sessions: Vec<(CompactString, Option<CompactString>, u32)>,
    /// Routes, wills, and the clients that connected before the node had joined and are still connected.
    pub deltas: Vec<Delta>,
}

/// An event for the broker. The callback runs on the cluster thread and must not block.
#[derive(Debug)]
pub enum CoreEvent {
    /// The tables changed.
    Applied(Applied),
    /// The tables may be trusted until this time (ns of `CLOCK_BOOTTIME`), or until the incarnation ends. Never sent before
    /// all rows are announced.
    Lease(u64),
    /// An incarnation of this node begins. Its rows are collected and announced next.
    Begun {
        /// The new incarnation.
        boot: Incarnation,
        /// The sessions that this node must delete from its store: client id, index of the entry that ended the session, and
        /// why.
        ended: Vec<(CompactString, u64, Fate)>,
    },
    /// This incarnation has announced all its rows, and the shards have applied them.
    Said(Incarnation),
    /// A peer says that this incarnation has been declared dead. A hung disk keeps this node from applying that entry.
    DeclaredDead(Incarnation),
    /// The deltas up to this ticket are committed, or a new incarnation's rows have replaced them.
    Committed(u64),
    /// The deltas up to this ticket (see [`crate::Proposer::push`]) are in the tables of every member that holds a lease, or
    /// a new incarnation's rows have replaced them.
    Settled(u64),
    /// This node cannot take part in the cluster, for this reason: for example it was removed, or its Raft has failed.
    Out(String),
    /// This node was removed, but its [`crate::Roster`] (the intended members) lists it; or its Raft directory is damaged.
    /// The process is to restart, and to call [`crate::forget_if_removed`] and [`crate::verify_raft_directory`].
    Rejoin,
    /// Whether the shards are to redirect their clients, and to which servers.
    Directions(Directions),
}

pub(super) type OnEvent = Box<dyn FnMut(CoreEvent) + Send>;
pub(super) type Provide = Box<dyn FnMut() -> OwnRows + Send>;
