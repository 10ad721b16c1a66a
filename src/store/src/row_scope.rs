// SPDX-License-Identifier: Apache-2.0
//! Which rows all copies of a store have, and which belong to one engine or node.

use crate::calendar::{ALIVE, ALIVE_WALL};
use crate::engine::Table;
use crate::index::STAMP;
use crate::tombstones;

/// Keys in [`Table::Meta`]: the id of the replica whose log belongs to a node's own engine, and the index up to which a log
/// is synced in an engine.
pub(crate) const REPLICA: &[u8] = b"replica";
pub(crate) const APPLIED: &[u8] = b"applied";

/// Whether a row describes one engine, and so is neither replicated nor dumped.
pub(crate) fn is_log_position(table: Table, key: &[u8]) -> bool {
    table == Table::Meta && [REPLICA, APPLIED].contains(&key)
}

/// Whether a row is a retained message or its tombstone. Followers skip those, because every node has its own.
pub(crate) fn is_retained(table: Table, key: &[u8]) -> bool {
    table == Table::Retained || is_tombstone(table, key)
}

pub(crate) fn is_tombstone(table: Table, key: &[u8]) -> bool {
    table == Table::Meta && key.starts_with(tombstones::PREFIX)
}

/// Whether a row only notes the time of a commit, so that a copy can do with that of a moment before.
pub(crate) fn is_clock(table: Table, key: &[u8]) -> bool {
    table == Table::Meta && [ALIVE, ALIVE_WALL, STAMP].contains(&key)
}

/// Whether all copies of a store have this row.
pub(crate) fn is_replicated(table: Table, key: &[u8]) -> bool {
    !is_retained(table, key) && !is_log_position(table, key)
}
