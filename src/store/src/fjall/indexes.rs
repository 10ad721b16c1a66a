// SPDX-License-Identifier: Apache-2.0
//! Decides when a table is compacted to free the memory of its index.
//!
//! fjall keeps the index of each table file in memory, and the index has a whole key of each block. A long key fills a block,
//! so its row and its tombstone each hold a copy until a compaction drops them. fjall never merges files whose keys do not
//! overlap, as with numbered topics.

use fjall::{AbstractTree, Keyspace};

use crate::engine::{Row, Table};

/// The removed keys must have this part of the index's size, so that a compaction's cost is in proportion to them.
const INDEX_PART: u64 = 4;

/// The size of the keys that were removed from each table since it was last due.
#[derive(Debug, Default)]
pub(super) struct RemovedKeys([u64; Table::ALL.len()]);

impl RemovedKeys {
    pub(super) const fn count(&mut self, (table, key, value): Row<'_>) {
        if value.is_none() {
            self.0[table as usize] += key.len() as u64;
        }
    }

    /// A table whose index may hold `bytes_min` of removed keys. Its count begins anew.
    pub(super) fn take_due(&mut self, keyspaces: &[Keyspace], bytes_min: u64) -> Option<Table> {
        let table = Table::ALL.into_iter().find(|table| {
            let removed_bytes = self.0[*table as usize];
            let index_bytes = || keyspaces[*table as usize].tree.pinned_block_index_size() as u64;
            removed_bytes >= bytes_min
                && (bytes_min..=removed_bytes * INDEX_PART).contains(&index_bytes())
        })?;
        self.0[table as usize] = 0;
        Some(table)
    }
}
