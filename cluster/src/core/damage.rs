// SPDX-License-Identifier: Apache-2.0
//! Finds damage in a Raft directory, and sets its files aside. The node then joins under a new id, so it never casts a vote that
//! rests on a damaged log.

use std::path::{Path, PathBuf};
use std::{fs, io};

use corqtt_port::integrity::{DamageFlag, damaged};
use corqtt_port::kernel::wall_ms;

use super::{local_node, recovery};
use crate::raft;

const ASIDE: &str = "damaged-";

/// Verifies the files of a Raft directory. It opens the log, unless this process has it open.
///
/// # Errors
/// Of the kind [`io::ErrorKind::InvalidData`] if a file is damaged, or was found to be so earlier.
pub fn verify_raft_directory(directory: &Path) -> io::Result<()> {
    // a recovery replaces all files
    recovery::resume(directory)?;
    let flag = DamageFlag::of(directory);
    flag.check()?;
    let verify = || {
        let log = directory.join(raft::LOG_FILE);
        let has_log = fs::metadata(&log).is_ok_and(|file| file.len() > 0);
        match (local_node::verify(directory)?, has_log) {
            (None, true) => Err(damaged(&directory.join("node"), "it is missing")),
            (Some(true), false) => Err(damaged(&log, "it is missing or empty")),
            (_, true) => raft::verify_files(directory),
            (_, false) => Ok(()),
        }
    };
    flag.note(verify())
}

/// Moves the Raft files into a folder of their directory, which it returns. The addresses of the members stay.
///
/// # Errors
/// When the directory cannot be written. Another call goes on.
pub fn set_raft_files_aside(directory: &Path) -> io::Result<PathBuf> {
    let aside = directory.join(format!("{ASIDE}{}", wall_ms() / 1000));
    fs::create_dir_all(&aside)?;
    for name in recovery::FILES
        .into_iter()
        .filter(|name| *name != "members")
    {
        if directory.join(name).try_exists()? {
            fs::rename(directory.join(name), aside.join(name))?;
        }
    }
    fs::File::open(directory)?.sync_all()?;
    DamageFlag::clear(directory).map(|()| aside)
}

/// Whether the node has had a cluster before, which it must join instead of founding another.
pub(super) fn has_files_aside(directory: &Path) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with(ASIDE))
}
