// SPDX-License-Identifier: Apache-2.0
//! Rebuilds the tables of a stopped node from its Raft directory.

use std::io;
use std::path::Path;

use openraft::storage::{RaftLogReader, RaftStateMachine};

use super::{LogStore, StateMachine};
use crate::entry::NodeId;
use crate::machine::Machine;

/// Applies the snapshot and the whole log after it. Without the other members it is unknown which of the last entries were
/// committed, so all are applied.
pub(crate) async fn replay(me: NodeId, directory: &Path) -> io::Result<Machine> {
    let mut log = LogStore::open(directory).map_err(io::Error::other)?;
    let mut state = StateMachine::open(me, directory, Box::new(drop))?;
    let (last, _) = state.applied_state().await.map_err(io::Error::other)?;
    let next = last.map_or(0, |last| last.index + 1);
    let entries = log.try_get_log_entries(next..).await;
    let entries = entries.map_err(io::Error::other)?;
    state.apply(entries).await.map_err(io::Error::other)?;
    Ok(state.tables().look(Machine::clone))
}
