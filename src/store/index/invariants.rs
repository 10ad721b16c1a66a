// SPDX-License-Identifier: Apache-2.0
//! Asserts, in builds with debug assertions, that the index agrees with the committed rows.
//!
//! A reference count that is too low deletes a message body that a queue still needs. One that is too high only leaves
//! a body behind until the next start, and is legal: a batch may be applied twice if the outcome of its commit was
//! unknown.

use std::collections::BTreeSet;
use std::hash::BuildHasher;

use corqtt_codec::MessageId;

use super::{ByMessage, StoreIndex, WriteBatch, read_all};
use crate::store::engine::{Engine, Result, Table};
use crate::store::rows::{self, IntentRow, RetainedRow, body_of, decode};
use crate::store::tombstones;

impl StoreIndex {
    /// Checks a committed write batch against the index from before that commit. Reads only the batch.
    ///
    /// The check cannot precede the commit. If Redis has lost commits, a batch is built from stale reads, and only its
    /// refused commit reveals that.
    pub(super) fn assert_commit(&self, writes: &WriteBatch) {
        let references_after = |id: MessageId| {
            let changed = writes.references.get(&id).copied();
            changed.unwrap_or_else(|| self.references(id))
        };
        for (&id, &references) in &writes.references {
            let is_written = matches!(writes.get(Table::Bodies, &id.to_bytes()), Some(Some(_)));
            assert!(
                is_written || references == 0 || self.references(id) > 0,
                "{id:?} is queued for the first time, but its body is not written"
            );
        }
        let mut queued = ByMessage::<u32>::default();
        for (table, key, value) in writes.rows() {
            match (table, value) {
                (Table::Bodies, _) => {
                    let id = rows::message_id(key).expect("this process encoded the key");
                    let references = references_after(id);
                    assert!(
                        value.is_some() == (references > 0),
                        "the body of {id:?} is {} with {references} references",
                        value.map_or("removed", |_| "written")
                    );
                }
                (Table::Queue, Some(row)) => {
                    if let Some(id) = body_of(row).expect("this process encoded the row") {
                        *queued.entry(id).or_default() += 1;
                    }
                }
                (Table::Retained, Some(row)) => {
                    let row: RetainedRow<'_> = decode(row).expect("this process encoded the row");
                    // otherwise a message after the next start could get an older stamp, and lose against this one
                    assert!(
                        row.stamp().time <= self.newest_stamp.max(writes.newest_stamp),
                        "a retained message is newer than the store's newest stamp"
                    );
                }
                _ => {}
            }
        }
        for (id, rows) in queued {
            assert_counted(id, rows, references_after(id));
        }
    }

    /// Checks the index against whole tables, so only a small store can afford it.
    ///
    /// The store must have been restored, because only a restore removes the queue rows whose body a damaged store has
    /// lost. No other process may write to it. A failed read ends the check, and is left for the next commit to report.
    pub(crate) fn assert_matches(&self, engine: &dyn Engine) {
        let _ = self
            .assert_bodies(engine)
            .and_then(|()| self.assert_retain_intents(engine))
            .and_then(|()| self.assert_tombstones(engine));
    }

    fn assert_bodies(&self, engine: &dyn Engine) -> Result<()> {
        let mut queued = ByMessage::<u32>::default();
        read_all(engine, Table::Queue, &[], |_, row| {
            if let Some(id) = body_of(row)? {
                *queued.entry(id).or_default() += 1;
            }
            Result::Ok(())
        })?;
        for (id, rows) in queued {
            assert_counted(id, rows, self.references(id));
        }
        let mut bodies = BTreeSet::new();
        read_all(engine, Table::Bodies, &[], |key, _| {
            bodies.insert(rows::message_id(key)?);
            Result::Ok(())
        })?;
        // `Edit::enqueue` writes no body for a message that has references
        for (id, references) in &self.references {
            assert!(*references > 0, "{id:?} is in the index without references");
            assert!(bodies.contains(id), "{id:?} has references but no body");
        }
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

fn assert_counted(id: MessageId, rows: u32, references: u32) {
    assert!(
        rows <= references,
        "{rows} queue rows refer to {id:?}, but the index counts {references}"
    );
}
