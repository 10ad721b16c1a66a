// SPDX-License-Identifier: Apache-2.0
//! Adapts a replica's log to openraft. The calls block the replica's own thread; openraft waits for each of them anyway.
//!
//! openraft's state machine is empty here. The engine reads committed entries from the log by itself, so a slow or full disk
//! neither piles entries up in memory nor stops Raft.

use std::fmt;
use std::io::{self, Cursor};
use std::ops::RangeBounds;
use std::sync::MutexGuard;

use openraft::storage::{
    LogFlushed, LogState, RaftLogReader, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine,
    Snapshot,
};
use openraft::{
    AnyError, EmptyNode, Entry, EntryPayload, StorageError, StorageIOError, StoredMembership, Vote,
};

use super::log::{Id, Log, Meta, index_of};
use super::writer::LogWriter;
use crate::machine::ReplicaId;
use crate::raft::{Reply, Types};

/// The most bytes in one request to a follower, unless a single entry is larger.
const REQUEST_BYTES_MAX: u64 = 4 << 20;

type Outcome<T> = Result<T, StorageError<ReplicaId>>;

fn failed(error: io::Error) -> StorageError<ReplicaId> {
    StorageIOError::write_logs(AnyError::new(&error)).into()
}

pub(super) fn snapshot(meta: Meta) -> Snapshot<Types> {
    Snapshot {
        meta,
        snapshot: Box::default(),
    }
}

#[derive(Clone, Debug)]
pub(super) struct RaftStorage(pub(super) LogWriter);

impl RaftStorage {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.log().lock()
    }
}

impl RaftLogReader<Types> for RaftStorage {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + fmt::Debug + Send>(
        &mut self,
        range: R,
    ) -> Outcome<Vec<Entry<Types>>> {
        Ok(self
            .log()
            .entries_without_rows(crate::raft::indexes(&range)))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Outcome<Vec<Entry<Types>>> {
        // the task for a replica that has just been removed may ask for purged entries
        if start <= index_of(self.log().purged()) {
            return Ok(Vec::new());
        }
        let rows = self
            .0
            .log()
            .read(start..end, REQUEST_BYTES_MAX)
            .map_err(failed)?;
        let mut entries = self
            .log()
            .entries_without_rows(start..start + rows.len() as u64);
        for (entry, rows) in entries.iter_mut().zip(rows) {
            if let EntryPayload::Normal(proposal) = &mut entry.payload {
                proposal.0 = rows;
            }
        }
        Ok(entries)
    }
}

impl RaftLogStorage<Types> for RaftStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Outcome<LogState<Types>> {
        let log = self.log();
        Ok(LogState {
            last_purged_log_id: log.purged(),
            last_log_id: log.last(),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<ReplicaId>) -> Outcome<()> {
        let mut log = self.log();
        log.save_vote(*vote).map_err(failed)?;
        assert!(log.is_synced(), "rule 3: a vote is synced before it counts");
        Ok(())
    }

    /// Returns the vote as uncommitted, so that a restarted leader has to win an election.
    async fn read_vote(&mut self) -> Outcome<Option<Vote<ReplicaId>>> {
        Ok(self.log().vote().map(|vote| Vote {
            committed: false,
            ..vote
        }))
    }

    async fn save_committed(&mut self, committed: Option<Id>) -> Outcome<()> {
        let index = index_of(committed);
        self.log().set_committed(index);
        self.0.update(|progress| progress.committed = index);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<Types>) -> Outcome<()>
    where
        I: IntoIterator<Item = Entry<Types>, IntoIter: Send> + Send,
    {
        let mut log = self.log();
        let appended = log.append(entries);
        assert!(
            appended.is_err() || log.is_synced(),
            "rule 3: an entry is synced before it counts"
        );
        drop(log);
        flushed.log_io_completed(appended);
        Ok(())
    }

    async fn truncate(&mut self, from: Id) -> Outcome<()> {
        self.log().truncate(from.index).map_err(failed)
    }

    async fn purge(&mut self, upto: Id) -> Outcome<()> {
        self.log().purge(upto).map_err(failed)
    }
}

impl RaftSnapshotBuilder<Types> for RaftStorage {
    async fn build_snapshot(&mut self) -> Outcome<Snapshot<Types>> {
        Ok(snapshot(self.log().snapshot.clone()))
    }
}

impl RaftStateMachine<Types> for RaftStorage {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Outcome<(Option<Id>, StoredMembership<ReplicaId, EmptyNode>)> {
        let log = self.log();
        let meta = log.meta_at(log.committed());
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<I>(&mut self, entries: I) -> Outcome<Vec<Reply>>
    where
        I: IntoIterator<Item = Entry<Types>, IntoIter: Send> + Send,
    {
        Ok(entries.into_iter().map(|_| None).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Outcome<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    /// The engine has the snapshot's pages already.
    async fn install_snapshot(&mut self, _: &Meta, _: Box<Cursor<Vec<u8>>>) -> Outcome<()> {
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Outcome<Option<Snapshot<Types>>> {
        let meta = self.log().snapshot.clone();
        Ok(meta.last_log_id.is_some().then(|| snapshot(meta)))
    }
}
