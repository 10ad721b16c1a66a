// SPDX-License-Identifier: Apache-2.0
//! Applies a log's entries to an engine.
//!
//! The log is what makes a commit durable, so the engine syncs only at a checkpoint, which also stores the index reached.
//! After a crash the entries above that index are applied again. Each sets or removes whole rows, so a repeat is harmless.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use corqtt_cluster::{ReplicaLog, SnapshotPage};
use corqtt_port::locks::lock;
use corqtt_port::simulation::{reached, scaled};

use super::format;
use crate::engine::{Each, Engine, EngineError, Reader, Result, Row, Rows, Span, SpanRows, Table};
use crate::row_list;
use crate::row_scope::{APPLIED, REPLICA, is_replicated, is_retained};
use crate::stored_number;

/// A checkpoint is due after this many bytes or entries. What is applied again must fit into the store's reserve.
const CHECKPOINT_BYTES: u64 = 8 << 20;
const CHECKPOINT_ENTRIES: u64 = 4096;
/// How much of the log is read at a time, and how much of that goes into one commit.
const READ_BYTES: u64 = 4 << 20;
const COMMIT_BYTES: u64 = 2 << 20;

#[derive(Debug, Default)]
struct Progress {
    /// The index of the last checkpoint.
    synced: AtomicU64,
    /// A commit has failed, and the engine may show older rows until it has caught up.
    is_behind: AtomicBool,
}

pub(super) struct Applier {
    pub(super) engine: Box<dyn Engine>,
    /// The replica's id, if this is a node's own engine.
    own: Option<u64>,
    applied: u64,
    unsynced_bytes: usize,
    progress: Arc<Progress>,
}

impl Applier {
    pub(super) fn new(engine: Box<dyn Engine>) -> Result<Self> {
        let applied = stored_number(&*engine, APPLIED)?.unwrap_or(0);
        let progress = Arc::new(Progress {
            synced: applied.into(),
            ..Progress::default()
        });
        Ok(Self {
            own: stored_number(&*engine, REPLICA)?,
            engine,
            applied,
            unsynced_bytes: 0,
            progress,
        })
    }

    pub(super) const fn own_replica(&self) -> Option<u64> {
        self.own
    }

    pub(super) const fn applied(&self) -> u64 {
        self.applied
    }

    fn synced(&self) -> u64 {
        self.progress.synced.load(Ordering::Relaxed)
    }

    pub(super) fn is_behind(&self) -> bool {
        self.progress.is_behind.load(Ordering::Relaxed)
    }

    fn write(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, durable: bool) -> Result<()> {
        self.engine.commit(rows, durable).inspect_err(|_| {
            reached("a replicated engine's commit fails");
            self.return_to_checkpoint();
        })
    }

    pub(super) fn reclaim_space(&mut self) -> Result<()> {
        let outcome = self.engine.reclaim_space();
        self.after_reclaiming(outcome)
    }

    pub(super) fn make_room(&mut self) -> Result<()> {
        let outcome = self.engine.make_room();
        self.after_reclaiming(outcome)
    }

    /// Reclaiming flushes the engine, which closes it if the disk is full.
    fn after_reclaiming(&mut self, outcome: Result<()>) -> Result<()> {
        outcome.inspect_err(|error| {
            if matches!(error, EngineError::Broken(_) | EngineError::Full(_)) {
                self.return_to_checkpoint();
            }
        })
    }

    /// After an error that may have closed the engine. The next step opens it, and applies the unsynced entries again.
    fn return_to_checkpoint(&mut self) {
        // an engine without a log has nothing to catch up with
        self.progress
            .is_behind
            .store(self.applied > 0, Ordering::Relaxed);
        self.applied = self.synced();
    }

    /// Commits rows, and records that the engine has the log of the replica `own` up to `index`; with 0, that it has no log.
    pub(super) fn checkpoint(
        &mut self,
        rows: &[Row<'_>],
        own: Option<u64>,
        index: u64,
    ) -> Result<()> {
        let [id, applied] = [own, (index > 0).then_some(index)].map(|n| n.map(u64::to_be_bytes));
        let position = [(APPLIED, &applied), (REPLICA, &id)];
        let position =
            position.map(|(key, value)| (Table::Meta, key, value.as_ref().map(|bytes| &bytes[..])));
        self.write(&mut rows.iter().copied().chain(position), true)?;
        (self.own, self.applied, self.unsynced_bytes) = (own, index, 0);
        self.progress.synced.store(index, Ordering::Relaxed);
        Ok(())
    }

    /// Commits the rows that take the engine to `index`.
    pub(super) fn commit(&mut self, rows: &[Row<'_>], index: u64) -> Result<()> {
        self.unsynced_bytes += rows.iter().map(row_list::size).sum::<usize>();
        let is_due = self.unsynced_bytes as u64 >= scaled(CHECKPOINT_BYTES)
            || index >= self.synced() + CHECKPOINT_ENTRIES;
        if is_due && index > self.applied || self.engine.always_syncs() {
            return self.checkpoint(rows, self.own, index);
        }
        self.write(&mut rows.iter().copied(), false)?;
        self.applied = index;
        Ok(())
    }

    /// Applies the next entries up to `upto`, as many as are read at a time. Only the last change of each row is written.
    pub(super) fn apply_next_entries(&mut self, log: &ReplicaLog, upto: u64) -> Result<()> {
        if self.is_behind() {
            self.engine.ready()?;
        }
        if self.applied < upto {
            let entries = log.read(self.applied + 1..upto + 1, scaled(READ_BYTES))?;
            let mut rows = Vec::new();
            for entry in entries.iter().rev() {
                row_list::decode(entry, &mut rows)?;
            }
            rows.retain(|(table, key, _)| self.own.is_some() || !is_retained(*table, key));
            rows.sort_by_key(|(table, key, _)| (*table, *key));
            rows.dedup_by_key(|(table, key, _)| (*table, *key));
            let (mut from, mut bytes) = (0, 0);
            for (at, row) in rows.iter().enumerate() {
                if bytes as u64 >= scaled(COMMIT_BYTES) {
                    self.commit(&rows[from..at], self.applied)?;
                    (from, bytes) = (at, 0);
                }
                bytes += row_list::size(row);
            }
            self.commit(&rows[from..], self.applied + entries.len() as u64)?;
        }
        if self.applied >= upto {
            self.progress.is_behind.store(false, Ordering::Release);
        }
        Ok(())
    }

    /// Makes a checkpoint if a segment of the log waits for one. At rest the next regular checkpoint may never come.
    pub(super) fn release_log(&mut self, log: &ReplicaLog) -> Result<()> {
        match !self.is_behind() && log.has_segment_end(self.synced(), self.applied) {
            true => self.checkpoint(&[], self.own, self.applied),
            false => Ok(()),
        }
    }

    /// Applies all entries up to `upto`, and syncs.
    pub(super) fn catch_up(&mut self, log: &ReplicaLog, upto: u64) -> Result<()> {
        while self.applied < upto || self.is_behind() {
            self.apply_next_entries(log, upto)?;
        }
        self.checkpoint(&[], self.own, self.applied)
    }

    pub(super) fn reader(&self) -> Result<Box<dyn Reader>> {
        Ok(Box::new(CurrentReader(
            self.engine.reader()?,
            self.progress.clone(),
        )))
    }

    pub(super) fn source(&self) -> Result<Source> {
        Ok(Source(Mutex::new(self.reader()?), self.progress.clone()))
    }
}

/// A reader that fails while the engine catches up.
struct CurrentReader(Box<dyn Reader>, Arc<Progress>);

impl CurrentReader {
    fn current(&self) -> Result<&dyn Reader> {
        match self.1.is_behind.load(Ordering::Acquire) {
            true => Err(EngineError::Full(
                "the store has yet to apply its log".to_owned(),
            )),
            false => Ok(&*self.0),
        }
    }
}

impl Rows for CurrentReader {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.current()?.get(table, key)
    }

    fn get_all(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>> {
        self.current()?.get_all(table, keys)
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        self.current()?.spans(table, spans)
    }
}

impl Reader for CurrentReader {
    fn scan_from(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        self.current()?.scan_from(table, from, each)
    }
}

/// What other threads read of an engine for snapshots.
pub(super) struct Source(Mutex<Box<dyn Reader>>, Arc<Progress>);

impl Source {
    pub(super) fn synced(&self) -> u64 {
        self.1.synced.load(Ordering::Relaxed)
    }

    pub(super) fn read_page(&self, cursor: &[u8]) -> io::Result<SnapshotPage> {
        let reader = lock(&self.0);
        let tables: Vec<_> = Table::ALL
            .into_iter()
            .filter(|table| *table != Table::Retained)
            .collect();
        Ok(format::read_page(
            &**reader,
            cursor,
            &tables,
            is_replicated,
        )?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::FakeEngine;

    #[test]
    fn unsynced_entries_are_applied_again_after_reclaiming_has_closed_the_engine() {
        let engine = FakeEngine::default();
        let mut applier = Applier::new(Box::new(engine.clone())).expect("it is open");
        applier.checkpoint(&[], Some(1), 1).expect("there is room");
        applier.commit(&[], 2).expect("there is room");
        applier.reclaim_space().expect("there is room");
        assert_eq!((applier.applied(), applier.is_behind()), (2, false));

        engine.fail_next_reclaim();
        assert!(applier.reclaim_space().is_err());
        assert_eq!((applier.applied(), applier.is_behind()), (1, true));
    }
}
