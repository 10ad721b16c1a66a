// SPDX-License-Identifier: Apache-2.0
//! Which rows are replicated, and the pages of a replica's snapshot.

use std::ops::ControlFlow;

use corqtt_cluster::SnapshotPage;
use corqtt_port::simulation::scaled;

use crate::engine::{Reader, Result, Table};
use crate::row_list::{VERSION, put};
use crate::tombstones;

/// A page ends with the row that takes it to this size.
const PAGE_BYTES: u64 = 1 << 20;

/// Keys in [`Table::Meta`]: the id of the replica whose log belongs to a node's own engine, and the index up to which a log
/// is synced in an engine.
pub(super) const REPLICA: &[u8] = b"replica";
pub(super) const APPLIED: &[u8] = b"applied";

/// Whether a row describes one engine, and so is neither replicated nor dumped.
pub(crate) fn is_log_position(table: Table, key: &[u8]) -> bool {
    table == Table::Meta && [REPLICA, APPLIED].contains(&key)
}

/// Whether a row is a retained message or its tombstone. Followers skip those, because every node has its own.
pub(super) fn is_retained(table: Table, key: &[u8]) -> bool {
    table == Table::Retained || table == Table::Meta && key.starts_with(tombstones::PREFIX)
}

/// Whether all copies of a store have this row.
pub(crate) fn is_replicated(table: Table, key: &[u8]) -> bool {
    !is_retained(table, key) && !is_log_position(table, key)
}

/// Reads a page of the rows of `tables` that are wanted. A cursor is a table's number and a key.
pub(super) fn read_page(
    reader: &dyn Reader,
    cursor: &[u8],
    tables: &[Table],
    is_wanted: impl Fn(Table, &[u8]) -> bool,
) -> Result<SnapshotPage> {
    let (first, key) = cursor.split_first().unwrap_or((&0, &[]));
    let (mut page, mut next) = (vec![VERSION], None);
    for &table in tables.iter().filter(|table| **table as u8 >= *first) {
        let from = if table as u8 == *first { key } else { &[] };
        reader.scan_from(table, from, &mut |key, value| {
            if page.len() as u64 >= scaled(PAGE_BYTES) {
                next = Some([&[table as u8], key].concat());
                return ControlFlow::Break(());
            } else if is_wanted(table, key) {
                put(&mut page, (table, key, Some(value)));
            }
            ControlFlow::Continue(())
        })?;
        if next.is_some() {
            break;
        }
    }
    Ok((page.into(), next))
}
