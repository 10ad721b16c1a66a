// SPDX-License-Identifier: Apache-2.0
//! The results and errors of starting Raft and of proposals.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::entry::NodeId;
use crate::machine::Answer;

/// Raft cannot start.
#[derive(Debug)]
pub struct StartError(pub(super) String);

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for StartError {}

/// The result of a committed proposal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreed {
    /// The entry's index.
    pub index: u64,
    /// The machine's answer.
    pub answer: Answer,
}

/// Why a request to Raft failed, such as a proposal or a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RaftFailure {
    /// No leader is known or reachable, the leader got no answer from a quorum, or the request timed out.
    NoLeader,
    /// The node that was asked does not lead. Holds the probable leader.
    NotLeader(Option<NodeId>),
    /// Another membership change is under way, or this change is invalid.
    Members(String),
    /// The cluster has been founded already.
    Founded,
    /// The leader cannot decode the entry, for this reason, and keeps it out of the log.
    Entry(String),
    /// Raft has ended, for this reason.
    Ended(String),
}

impl fmt::Display for RaftFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader => f.write_str("the cluster has no leader that can be reached"),
            Self::NotLeader(_) => f.write_str("this node does not lead the cluster"),
            Self::Members(cause) => write!(f, "the members cannot be changed: {cause}"),
            Self::Founded => f.write_str("the cluster has been founded already"),
            Self::Entry(cause) => write!(f, "the leader refuses {cause}"),
            Self::Ended(cause) => write!(f, "raft has ended: {cause}"),
        }
    }
}

impl std::error::Error for RaftFailure {}

impl RaftFailure {
    /// The same proposal may succeed at the next leader.
    pub(super) const fn is_transient(&self) -> bool {
        matches!(self, Self::NoLeader | Self::NotLeader(_))
    }
}
