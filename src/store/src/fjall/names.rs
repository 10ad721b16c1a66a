// SPDX-License-Identifier: Apache-2.0
//! The names of the files in a fjall database.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::engine::Table;

pub(crate) const DIRECTORY: &str = "fjall";
pub(super) const KEYSPACES: &str = "keyspaces";
pub(super) const TABLES: &str = "tables";
pub(super) const BLOBS: &str = "blobs";

/// Every release has created the tables in their order. Keyspace 0 is fjall's own.
pub(super) const fn keyspace_id(table: Table) -> u64 {
    table as u64 + 1
}

/// The files of a directory that are named by a number and `suffix`, in the order of those numbers.
pub(super) fn numbered(directory: &Path, suffix: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let number = name.and_then(|name| name.strip_suffix(suffix)?.parse().ok());
        found.extend(number.map(|number| (number, path)));
    }
    found.sort_unstable();
    Ok(found)
}
