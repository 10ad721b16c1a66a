// SPDX-License-Identifier: Apache-2.0
//! The names of the files in a fjall database.

use std::path::{Path, PathBuf};
use std::{fs, io};

pub(super) const KEYSPACES: &str = "keyspaces";
pub(super) const TABLES: &str = "tables";
pub(super) const BLOBS: &str = "blobs";

/// The id of the keyspace at `position` among the `count` that were created in order, behind fjall's own. A crash meanwhile
/// leaves a gap in the ids.
pub fn keyspace_id(database: &Path, position: usize, count: usize) -> io::Result<u64> {
    let (found, at) = (numbered(&database.join(KEYSPACES), "")?, position + 1);
    Ok(match found.len() == count + 1 {
        true => found[at].0,
        false => at as u64,
    })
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
