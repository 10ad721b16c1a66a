// SPDX-License-Identifier: Apache-2.0
//! Raft for this cluster: the log storage, state machine and network that openraft is given, and the interface for
//! proposals.

mod batcher;
mod compaction;
mod confirmations;
mod consensus;
pub(crate) mod full_disk;
pub(crate) mod history;
mod incoming_snapshot;
mod journal;
mod log;
mod log_files;
pub(crate) mod network;
mod node;
mod outcome;
mod replay;
mod state;
mod synced;
mod term;
mod timing;
pub(crate) mod wire;

#[cfg(test)]
mod tests;

use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use batcher::BatchError;
pub(crate) use batcher::Batcher;
pub use consensus::{Consensus, Deciding, RaftStatus};
pub use network::{AskError, InvalidQuestion, Peers};
pub use node::{RaftMetrics, RaftNode};
pub use outcome::{Agreed, RaftFailure, StartError};
pub(crate) use replay::{replay, verify_files};
pub use state::Applied;
pub(crate) use term::Term;
pub use timing::RaftTiming;

use log::LogStore;
use state::StateMachine;

use crate::machine::Answer;

pub(crate) const LOG_FILE: &str = "log.redb";
pub(crate) const JOURNAL_FILE: &str = "log.journal";

openraft::declare_raft_types!(
    /// The types of the main Raft, and of the stores' groups.
    pub(crate) Types:
        D = Proposal,
        R = Reply,
        NodeId = u64,
        Node = openraft::EmptyNode,
        Term = Term,
);

pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<Term, u64>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Id = openraft::LogId<LeaderId>;
pub(crate) type Members = openraft::Membership<u64, openraft::EmptyNode>;
pub(crate) type StoredMembers = openraft::StoredMembership<LeaderId, Members>;
pub(crate) type Meta = openraft::SnapshotMeta<LeaderId, Members>;
pub(crate) type LogEntry = openraft::Entry<LeaderId, openraft::EntryPayload<Proposal, Members>>;
type Raft = openraft::Raft<Types, StateMachine>;

/// A log entry's payload: what [`crate::encode_entry`] has encoded, or a store's rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{} bytes", _0.len())]
pub(crate) struct Proposal(#[serde(with = "crate::bytes_at_once")] pub(crate) Bytes);

/// The state machine's answer to an entry; `None` for Raft's own entries.
pub(crate) type Reply = Option<Answer>;

/// The log indexes of a range that openraft asks for.
pub(crate) fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}
