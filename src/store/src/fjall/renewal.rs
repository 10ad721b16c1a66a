// SPDX-License-Identifier: Apache-2.0
//! Decides when an engine without load begins a new journal.
//!
//! fjall keeps all that was written in its journal and its memtables until those are full, even if every row has been deleted
//! since. Reopening the database with an empty journal frees both. It is also the only way to empty the cache, which keeps
//! the blocks of table files that compactions have deleted.

use std::time::{Duration, Instant};

use corqtt_fjall::journal::ITEM_BYTES;

use super::JOURNALS_BYTES_MAX;
use crate::engine::{Row, Table};
use crate::idle::{self, Idleness};
use crate::row_scope::is_tombstone;

/// An engine is at rest once it has written nothing but heartbeats for this long. Obsolete tombstones are deleted once a
/// second, so a shorter pause shows that the last of them has gone.
const REST: Duration = Duration::from_secs(10);
const REST_AFTER_TOMBSTONES: Duration = Duration::from_secs(3);
/// At rest, so many bytes beside heartbeats are worth a new journal. An engine that is only idle waits for
/// [`idle::GARBAGE_BYTES_MIN`], because its clients notice each pause.
const RESTING_BYTES_MIN: u64 = 256 << 10;
/// At rest, the cache is emptied once the tables have shrunk by so much.
const SHRUNK_BYTES_MIN: u64 = 4 << 20;
/// What is freed must have this part of the tables' size, since all tables are compacted afterwards.
const TABLES_PART: u64 = 8;

/// What was written since the journal was last renewed.
pub(super) struct Renewal {
    idleness: Idleness,
    rests_from: Instant,
    /// The pause that the rows of the current commit call for.
    pause: Duration,
    journal_bytes: u64,
    /// The part of `journal_bytes` that is not heartbeats.
    traffic_bytes: u64,
    /// The tables' size at the last renewal.
    table_bytes: u64,
}

impl Renewal {
    pub(super) fn new() -> Self {
        Self {
            idleness: Idleness::new(),
            rests_from: Instant::now(),
            pause: Duration::ZERO,
            journal_bytes: 0,
            traffic_bytes: 0,
            table_bytes: 0,
        }
    }

    pub(super) fn count(&mut self, (table, key, value): Row<'_>) {
        let bytes = (ITEM_BYTES + key.len() + value.map_or(0, <[u8]>::len)) as u64;
        self.idleness.count((table, key, value));
        self.journal_bytes += bytes;
        let pause = match table {
            Table::Meta if is_tombstone(table, key) => REST_AFTER_TOMBSTONES,
            Table::Meta => return,
            _ => REST,
        };
        self.pause = self.pause.max(pause);
        self.traffic_bytes += bytes;
    }

    pub(super) fn handle_commit(&mut self) {
        let pause = std::mem::take(&mut self.pause);
        if !pause.is_zero() {
            self.rests_from = self.rests_from.max(Instant::now() + pause);
        }
    }

    pub(super) const fn handle_renewed(&mut self, table_bytes: u64) {
        (self.journal_bytes, self.traffic_bytes) = (0, 0);
        self.table_bytes = table_bytes;
    }

    pub(super) fn is_due(&self, table_bytes: u64) -> bool {
        let shrunk_bytes = self.table_bytes.saturating_sub(table_bytes);
        let has_leftovers =
            self.traffic_bytes >= RESTING_BYTES_MIN || shrunk_bytes >= SHRUNK_BYTES_MIN;
        let is_time = has_leftovers && self.rests_from <= Instant::now()
            || self.journal_bytes >= idle::GARBAGE_BYTES_MIN && self.idleness.is_idle();
        let freed_bytes = (self.journal_bytes + shrunk_bytes).min(JOURNALS_BYTES_MAX);
        is_time && freed_bytes >= table_bytes / TABLES_PART
    }
}
