// SPDX-License-Identifier: Apache-2.0
//! A cache of table pages for the restore. A restore reads one client after another in key order, so one page answers
//! thousands of reads.

use std::sync::Arc;

use crate::engine::Table;

/// A key and its value.
pub(super) type Entry = (Vec<u8>, Vec<u8>);

/// The memory that the allocator and the vector spend on a row.
const ROW_OVERHEAD_BYTES: usize = 96;

/// Consecutive rows of a table.
pub(super) struct Page {
    /// The key at which the page's range begins. There need not be a row with this key.
    pub(super) from: Vec<u8>,
    pub(super) rows: Vec<Entry>,
    /// The table has no rows after this page.
    pub(super) is_last: bool,
}

impl Page {
    /// The rows from `key` on.
    pub(super) fn rows_from(&self, key: &[u8]) -> &[Entry] {
        &self.rows[self.rows.partition_point(|(row, _)| row.as_slice() < key)..]
    }

    pub(super) fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        let (found, value) = self.rows_from(key).first()?;
        (found == key).then(|| value.clone())
    }

    fn covers(&self, key: &[u8]) -> bool {
        let reaches = |(last, _): &Entry| key <= last.as_slice();
        self.from.as_slice() <= key && (self.is_last || self.rows.last().is_some_and(reaches))
    }

    fn memory_bytes(&self) -> usize {
        let bytes = |(key, value): &Entry| key.len() + value.len() + ROW_OVERHEAD_BYTES;
        self.rows.iter().map(bytes).sum()
    }
}

/// Holds pages up to `bytes_max`, and the newest page of each table in any case.
pub(super) struct PageCache {
    /// The pages of each table with their sizes, oldest first.
    tables: [Vec<(Arc<Page>, usize)>; Table::ALL.len()],
    bytes_max: usize,
}

impl PageCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            tables: Default::default(),
            bytes_max,
        }
    }

    /// The cached page whose range covers `key`.
    pub(super) fn find(&self, table: Table, key: &[u8]) -> Option<Arc<Page>> {
        let pages = self.tables[table as usize].iter().rev();
        let mut pages = pages.map(|(page, _)| page);
        pages.find(|page| page.covers(key)).cloned()
    }

    pub(super) fn insert(&mut self, table: Table, page: Arc<Page>) {
        let bytes = page.memory_bytes();
        self.tables[table as usize].push((page, bytes));
        let total: usize = self.tables.iter().flatten().map(|(_, bytes)| bytes).sum();
        if total > self.bytes_max {
            for pages in &mut self.tables {
                pages.drain(..pages.len().saturating_sub(1));
            }
        }
    }

    /// Drops the pages of a table that has changed.
    pub(super) fn forget(&mut self, table: Table) {
        self.tables[table as usize].clear();
    }
}
