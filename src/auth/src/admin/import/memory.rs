// SPDX-License-Identifier: Apache-2.0
//! Refuses an import that would take the process beyond `memory-max`, before it takes that memory.
//!
//! The amounts are measured peaks with a margin; `test_user_import.py` holds the largest import that they admit to the limit.

use corqtt_platform::memory;

use crate::passwd::document::Document;
use crate::user_table::{ROWS_MAX, Row};

/// While the table is read: for each row, and for each byte of its text.
const ROW_BYTES: usize = 400;
const TABLE_COPIES: usize = 5;
/// While the users file is written and read again: for each user, each line or role, and each byte of its text.
const USER_BYTES: usize = 1000;
const VALUE_BYTES: usize = 400;
const FILE_COPIES: usize = 6;
/// A new user's lines, without its name and roles.
const ENTRY_LINES: usize = 3;
const ENTRY_BYTES: usize = 170;
/// A cluster also has the users in its records, its log and its baseline.
const CLUSTER_FACTOR: usize = 2;

pub(super) fn check_table(table: &[u8]) -> Result<(), String> {
    let lines = table.split(|byte| b"\r\n".contains(byte));
    let rows = lines.filter(|line| !line.is_empty()).take(ROWS_MAX).count();
    check(rows * ROW_BYTES + table.len() * TABLE_COPIES)
}

/// The whole file is read again, so its present users count too.
pub(super) fn check_file<'a>(
    document: &Document,
    new: impl Iterator<Item = &'a Row>,
    is_clustered: bool,
) -> Result<(), String> {
    let need =
        |users, values, bytes| users * USER_BYTES + values * VALUE_BYTES + bytes * FILE_COPIES;
    let of_row = |row: &Row| {
        let bytes = row.name.len() + row.roles().map(str::len).sum::<usize>();
        need(1, ENTRY_LINES + row.roles().count(), ENTRY_BYTES + bytes)
    };
    let text = document.text();
    let present = need(document.names().count(), text.lines().count(), text.len());
    match new.map(of_row).sum::<usize>() {
        0 => Ok(()),
        more if is_clustered => check((present + more) * CLUSTER_FACTOR),
        more => check(present + more),
    }
}

fn check(bytes: usize) -> Result<(), String> {
    let too_little = || memory::room().filter(|room| *room < bytes as u64);
    if too_little().is_some() {
        // what an earlier import has freed still counts as taken
        memory::trim();
    }
    match too_little() {
        Some(room) => Err(format!(
            "the import does not fit into the {} MiB that mqtt.limits.memory-max leaves; raise that by 4 KiB for each old and new user, or 8 KiB in a cluster, or keep so many users in Redis or an SQL database",
            room >> 20
        )),
        None => Ok(()),
    }
}
