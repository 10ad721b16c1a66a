// SPDX-License-Identifier: Apache-2.0
//! A failed write, and the kernel's page cache after it.

use std::fs::File;
use std::path::Path;

use rustix::fs::{Advice, fadvise};

/// Drops a file, or all files in a directory, from the page cache, so that later reads see what is on disk.
///
/// After a failed write or sync, the kernel marks the unwritten pages clean: reads still return them, and no later sync
/// writes them. The files must not be open.
pub fn forget_unwritten(path: &Path) -> std::io::Result<()> {
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            forget_unwritten(&entry?.path())?;
        }
        return Ok(());
    }
    let file = File::open(path)?;
    // write the dirty pages first, so that only the failed ones are lost
    file.sync_data()?;
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}

/// Whether a write has failed since the file system is read-only, broken or immutable, rather than full or someone else's.
#[must_use]
pub fn has_disk_failed(error: &std::io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EROFS | libc::EIO | libc::EPERM)
    )
}
