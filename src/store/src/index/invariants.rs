// SPDX-License-Identifier: Apache-2.0
//! Asserts, in builds with debug assertions, that the index agrees with the committed rows.
//!
//! A reference count that is too low deletes a message body that a queue still needs. One that is too high only leaves
//! a body behind until the next start, and is legal: a batch may be applied twice if the outcome of its commit was
//! unknown.

use std::collections::BTreeSet;
use std::hash::BuildHasher;

use super::{StoreIndex, WriteBatch};
use crate::engine::{Engine, Result, Table, read_all};
use crate::queues::QueueTotals;
use crate::rows::{self, IntentRow, RetainedRow, decode};
use crate::tombstones;

impl StoreIndex {
    /// Checks a committed write batch against the index from before that commit. Reads only the batch.
    ///
    /// The check cannot precede the commit. If Redis has lost commits, a batch is built from stale reads, and only its
    /// refused commit reveals that.
    pub(super) fn assert_commit(&self, writes: &WriteBatch) {
        assert!(
            writes.totals.is_some() || writes.queues.len() == 0,
            "the queues' changes were not sealed"
        );
        for (table, _, value) in writes.rows() {
            if let (Table::Retained, Some(row)) = (table, value) {
                let row: RetainedRow<'_> = decode(row).expect("this process encoded the row");
                // otherwise a message after the next start could get an older stamp, and lose against this one
                assert!(
                    row.stamp().time <= self.newest_stamp.max(writes.newest_stamp),
                    "a retained message is newer than the store's newest stamp"
                );
            }
        }
    }

    /// Checks the index against whole tables, so only a small store can afford it.
    ///
    /// No other process may write to the store. A failed read ends the check, and is left for the next commit to report.
    pub(crate) fn assert_matches(&self, engine: &dyn Engine) {
        let _ = self
            .assert_totals(engine)
            .and_then(|()| self.assert_retain_intents(engine))
            .and_then(|()| self.assert_tombstones(engine));
    }

    fn assert_totals(&self, engine: &dyn Engine) -> Result<()> {
        assert_eq!(self.queues, QueueTotals::read(engine)?);
        Ok(())
    }

    /// An intent record that the index lacks would escape a removal, and bring the retained message back at the next start.
    fn assert_retain_intents(&self, engine: &dyn Engine) -> Result<()> {
        let mut stored = BTreeSet::new();
        read_all(engine, Table::Intents, &[], |key, value| {
            let (id, row): (_, IntentRow<'_>) = (rows::message_id(key)?, decode(value)?);
            if let Some(stamp) = row.retained() {
                let record = (self.hasher.hash_one(row.topic()), stamp, id);
                let is_indexed = self.retain_intents.records.contains(&record);
                assert!(
                    is_indexed,
                    "the intent record of {id:?} is not in the index"
                );
            }
            stored.insert(id);
            Result::Ok(())
        })?;
        for id in self.retain_intents.by_id.keys() {
            assert!(stored.contains(id), "{id:?} has no intent record any more");
        }
        Ok(())
    }

    fn assert_tombstones(&self, engine: &dyn Engine) -> Result<()> {
        let Some(known) = &self.tombstones else {
            return Ok(());
        };
        let mut stored = 0;
        read_all(engine, Table::Meta, tombstones::PREFIX, |key, _| {
            assert!(known.contains(key), "a tombstone is not in the index");
            stored += 1;
            Result::Ok(())
        })?;
        assert_eq!(known.len(), stored, "the index has tombstones without rows");
        Ok(())
    }
}
