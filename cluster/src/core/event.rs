// SPDX-License-Identifier: Apache-2.0
//! What the cluster thread tells the broker, and the rows that it asks the broker for.

use compact_str::CompactString;
use corqtt_port::departure::Directions;
use corqtt_port::handover::Fate;

use crate::entry::{Boot, Delta};
use crate::raft::Applied;

/// All rows of this node at one moment.
#[derive(Clone, Debug, Default)]
pub struct OwnRows {
    /// Persistent sessions that it holds, with their users and expiry intervals (s).
    pub sessions: Vec<(CompactString, Option<CompactString>, u32)>,
    /// Routes, wills, and clients that connected before the node had joined.
    pub deltas: Vec<Delta>,
}

/// What the broker is told; on the cluster's thread, so it must not wait.
#[derive(Debug)]
#[non_exhaustive]
pub enum CoreEvent {
    /// The tables changed.
    Applied(Applied),
    /// The tables may be trusted until then (ns of `CLOCK_BOOTTIME`), or until this start is over. Not before all rows are said.
    Lease(u64),
    /// A start of this node begins, and its rows are said.
    Begun {
        /// Which.
        boot: Boot,
        /// Sessions that its store may have and that are over here: by which entry, and why.
        ended: Vec<(CompactString, u64, Fate)>,
    },
    /// All of its rows are in the tables.
    Said(Boot),
    /// What was pushed up to this ticket is in the tables of every member that may trust its own, or was superseded.
    Settled(u64),
    /// This node is none of the cluster any more, or never will be; why.
    Out(String),
    /// This node was removed, and its roster lists it. The process is to restart, and to call [`crate::forget_if_removed`].
    Rejoin,
    /// Whether clients are sent away, and where to.
    Directions(Directions),
}

pub(super) type OnEvent = Box<dyn FnMut(CoreEvent) + Send>;
pub(super) type Provide = Box<dyn FnMut() -> OwnRows + Send>;
