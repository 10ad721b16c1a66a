// SPDX-License-Identifier: Apache-2.0
//! Encodes rows for a log entry or a page of a snapshot.
//!
//! ```text
//!   rows = VERSION, row ...
//!   row  = table u8, key bytes u16, value bytes + 1 or 0 for a removal u32, key, value     (integers are little endian)
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;
use corqtt_cluster::SnapshotPage;

use crate::store::engine::{EngineError, Reader, Result, Row, Table};
use crate::store::tombstones;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 7;
/// A page ends with the row that takes it to this size.
const PAGE_BYTES: usize = 1 << 20;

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

pub(super) fn size(&(_, key, value): &Row<'_>) -> usize {
    HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}

fn put(bytes: &mut Vec<u8>, (table, key, value): Row<'_>) {
    bytes.push(table as u8);
    bytes.extend((key.len() as u16).to_le_bytes());
    bytes.extend(
        value
            .map_or(0, |value| value.len() as u32 + 1)
            .to_le_bytes(),
    );
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value.unwrap_or_default());
}

pub(super) fn encode(rows: &[Row<'_>]) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + rows.iter().map(size).sum::<usize>());
    bytes.push(VERSION);
    rows.iter().for_each(|row| put(&mut bytes, *row));
    bytes.into()
}

fn take<'a>(bytes: &mut &'a [u8]) -> Option<Row<'a>> {
    let &[table, key_0, key_1, ref value_bytes @ ..] = bytes
        .split_off(..HEADER_BYTES)?
        .first_chunk::<HEADER_BYTES>()?;
    let key = bytes.split_off(..usize::from(u16::from_le_bytes([key_0, key_1])))?;
    let value = match u32::from_le_bytes(*value_bytes).checked_sub(1) {
        Some(length) => Some(bytes.split_off(..length as usize)?),
        None => None,
    };
    Some((*Table::ALL.get(usize::from(table))?, key, value))
}

/// Appends the rows of an entry or page to `rows`. Raft's own entries are empty.
pub(super) fn decode<'a>(mut bytes: &'a [u8], rows: &mut Vec<Row<'a>>) -> Result<()> {
    let unreadable = || {
        EngineError::Broken(
            "a log entry has another format: use the release that wrote it".to_owned(),
        )
    };
    if bytes
        .split_off_first()
        .is_some_and(|version| *version != VERSION)
    {
        return Err(unreadable());
    }
    while !bytes.is_empty() {
        rows.push(take(&mut bytes).ok_or_else(unreadable)?);
    }
    Ok(())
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
            if page.len() >= PAGE_BYTES {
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
