// SPDX-License-Identifier: Apache-2.0
//! Encodes rows for a replica's log entry, or for a page of a snapshot or backup.
//!
//! ```text
//!   rows = VERSION, row ...
//!   row  = table u8, key bytes u16, value bytes + 1 or 0 for a removal u32, key, value     (integers are little endian)
//! ```

use bytes::Bytes;

use super::engine::{EngineError, Result, Row, Table};

pub(super) const VERSION: u8 = 1;
const HEADER_BYTES: usize = 7;

pub(super) fn size(&(_, key, value): &Row<'_>) -> usize {
    HEADER_BYTES + key.len() + value.map_or(0, <[u8]>::len)
}

pub(super) fn put(bytes: &mut Vec<u8>, (table, key, value): Row<'_>) {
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
            "a log entry or page has another format: use the release that wrote it".to_owned(),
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
