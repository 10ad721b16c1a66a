// SPDX-License-Identifier: Apache-2.0
//! Finds out that a leader lacks entries which this node has applied.
//!
//! Raft rules that out unless a majority has lost its latest entries, as after a restore from disk images of different age.
//! openraft therefore takes every committed index for a match, and would let this node follow with the wrong tables.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use corqtt_port::integrity::DamageFlag;
use corqtt_port::locks::lock;

use super::state::Tables;
use super::wire::{AppendRequest, Cause, Rejection, SnapshotChunk};
use super::{Id, LogEntry, Raft, Vote};

/// What one request shows of its leader's log.
pub(crate) struct LeaderLog<'a> {
    vote: Vote,
    previous: Option<Id>,
    entries: &'a [LogEntry],
    committed: Option<Id>,
}

impl<'a> LeaderLog<'a> {
    pub(crate) fn of_entries(request: &'a AppendRequest) -> Self {
        Self {
            vote: request.vote,
            previous: request.previous,
            entries: &request.entries,
            committed: request.committed,
        }
    }

    pub(super) const fn of_snapshot(chunk: &SnapshotChunk) -> Self {
        Self {
            vote: chunk.vote,
            previous: None,
            entries: &[],
            committed: chunk.head.last,
        }
    }

    /// Whether this log provably lacks the committed entry `own`. Within one log, terms never fall as indexes rise.
    pub(crate) fn lacks(&self, own: Id) -> bool {
        let is_out_of_order = |id: Id| {
            id.index <= own.index && id.leader_id > own.leader_id
                || id.index >= own.index && id.leader_id < own.leader_id
        };
        let entries = self.entries.iter().map(|entry| entry.log_id);
        let mut ids = entries.chain(self.previous).chain(self.committed);
        // a leader from before that entry is merely deposed, which Raft tells it
        self.vote.leader_id >= own.leader_id && ids.any(is_out_of_order)
    }

    /// Whether a majority has accepted an entry of this leader, and so has its history.
    fn is_established(&self) -> bool {
        self.committed
            .is_some_and(|id| id.leader_id == self.vote.leader_id)
    }
}

/// Keeps the main Raft from following a leader with another history.
#[derive(Debug)]
pub(super) struct HistoryGuard {
    directory: PathBuf,
    tables: Tables,
    /// The last leader with another history. Its heartbeats are refused too, so that this node can elect another.
    refused: Mutex<Option<Vote>>,
}

impl HistoryGuard {
    pub(super) fn new(directory: &Path, tables: Tables) -> Self {
        Self {
            directory: directory.to_owned(),
            tables,
            refused: Mutex::default(),
        }
    }

    /// Refuses the request of a leader with another history. If a majority follows that leader, this node's Raft directory
    /// counts as damaged, and its Raft ends.
    pub(super) async fn admit(&self, raft: &Raft, log: LeaderLog<'_>) -> Result<(), Rejection> {
        if *lock(&self.refused) != Some(log.vote) {
            if !self.tables.last_applied().is_some_and(|own| log.lacks(own)) {
                return Ok(());
            }
            *lock(&self.refused) = Some(log.vote);
            log::warn!(
                "the raft leader lacks entries that this node has applied, so this node does not follow it; if the nodes were restored from disk images, start all of them"
            );
        }
        if log.is_established() {
            DamageFlag::of(&self.directory).set(&format!(
                "{} has a history that its cluster does not have, as after a restore from disk images of different age",
                self.directory.display()
            ));
            // openraft never returns an error here
            drop(raft.shutdown().await);
        }
        Err(Rejection::Ended(Cause::Stopped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Term, Types};

    #[test]
    fn a_log_lacks_an_entry_if_their_terms_and_indexes_are_out_of_order() {
        let id = |term, index| openraft::testing::log_id::<Types>(term, 7, index);
        let lacks = |leader, previous| {
            let log = LeaderLog {
                vote: Vote::new_committed(Term(leader), 7),
                previous: Some(previous),
                entries: &[],
                committed: None,
            };
            log.lacks(id(3, 10))
        };
        for same in [id(2, 9), id(3, 9), id(3, 10), id(3, 11), id(4, 11)] {
            assert!(!lacks(4, same), "{same}");
        }
        for other in [id(4, 9), id(4, 10), id(2, 10), id(2, 11)] {
            assert!(lacks(4, other), "{other}");
        }
        assert!(!lacks(2, id(2, 11)), "a deposed leader");
    }
}
