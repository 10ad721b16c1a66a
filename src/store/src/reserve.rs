// SPDX-License-Identifier: Apache-2.0
//! Disk space that an embedded store sets aside and releases when the disk is full. Batches in flight and small changes
//! can then still be committed while new publishes are refused.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corqtt_port::files::{File, Kind, Open, files};
use xxhash_rust::xxh3::xxh3_64;

use super::engine::EngineError;

const FILE: &str = "RESERVE";
const FILL_BYTES: usize = 1 << 20;

/// The size of the reserve: normally more than the uncommitted batches of all shards.
pub(crate) const RESERVE_BYTES: u64 = 32 << 20;
/// On a small disk the reserve is this part of the room, which is the free space and the store's own size.
const ROOM_PART: u64 = 4;
/// The start warns of less room than this, which is what a file system leaves of 32 MB.
const ROOM_BYTES_MIN: u64 = 26_000_000;

/// The garbage that is worth freeing: `usual_bytes`, or less on a disk with little free space.
pub(crate) fn garbage_bytes_min(directory: &Path, usual_bytes: u64) -> u64 {
    let free = files().free_bytes(directory).unwrap_or(u64::MAX);
    (free / ROOM_PART).clamp(2 << 20, usual_bytes)
}

/// A preallocated file without content in the store's directory.
#[derive(Debug)]
pub(crate) struct Reserve {
    path: PathBuf,
    bytes: u64,
}

impl Reserve {
    pub(crate) fn new(directory: &Path, bytes: u64) -> Self {
        Self {
            path: directory.join(FILE),
            bytes,
        }
    }

    /// The reserve for a store of `store_bytes`. An earlier reserve must have been released.
    pub(crate) fn of_store(directory: &Path, store_bytes: u64) -> Self {
        let free = files().free_bytes(directory);
        let room = free.map_or(u64::MAX, |free| free.saturating_add(store_bytes));
        if room < ROOM_BYTES_MIN {
            log::warn!(store:% = directory.display(), bytes = room; "the store has less disk space than the minimum of 32 MB, and may soon be full; free some, or use --storage-way=memory");
        }
        let mebibytes = (room / ROOM_PART) >> 20;
        Self::new(directory, (mebibytes.max(1) << 20).min(RESERVE_BYTES))
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The least free space that must remain on the disk after the reserve is allocated.
    pub(crate) const fn headroom_bytes(&self) -> u64 {
        self.bytes / 8
    }

    /// Allocates the reserve unless it exists. Returns false if the disk has no space for it plus `headroom` bytes.
    pub(crate) fn allocate(&self, headroom: u64) -> bool {
        if self.is_allocated() {
            return true;
        }
        // a failing fallocate would fill the disk for a moment, for other processes too
        if self.does_not_fit(headroom, 0) {
            return false;
        }
        let allocated = files().open(&self.path, Open::Truncate).and_then(|file| {
            match file.allocate(0, self.bytes, false) {
                Err(error) if error.kind() != io::ErrorKind::Unsupported => Err(error),
                Ok(()) if !self.is_sparse() => Ok(()),
                _ => self.fill(&*file),
            }
        });
        if allocated.is_err() {
            self.release();
        }
        // other errors must not keep the store full
        !allocated.is_err_and(|error| matches!(EngineError::of_io(&error), EngineError::Full(_)))
    }

    /// Whether fallocate has reserved less than was asked for, as on ZFS.
    fn is_sparse(&self) -> bool {
        std::fs::metadata(&self.path).is_ok_and(|file| file.blocks() * 512 < self.bytes)
    }

    /// Writes bytes that a file system can neither compress nor share between blocks.
    fn fill(&self, file: &dyn File) -> io::Result<()> {
        let mut page = Vec::new();
        for start in (0..self.bytes).step_by(FILL_BYTES) {
            let words = (start..self.bytes.min(start + FILL_BYTES as u64)).step_by(8);
            page.clear();
            page.extend(words.flat_map(|at| xxh3_64(&at.to_le_bytes()).to_le_bytes()));
            file.write_all_at(&page, start)?;
        }
        file.sync()
    }

    /// Logs that the store in `place` runs without a reserve.
    pub(crate) fn warn_of_none(&self, place: &str) {
        log::warn!(store = place, bytes = self.bytes; "the disk has no room for a reserve: once the disk is full, clients may wait until space is freed");
    }

    /// Whether the disk lacks space for the reserve plus `headroom` bytes. `own` bytes of free space in the store's
    /// files count as free.
    pub(crate) fn does_not_fit(&self, headroom: u64, own: u64) -> bool {
        self.disk_lacks(self.bytes.saturating_add(headroom).saturating_sub(own))
    }

    pub(crate) fn is_allocated(&self) -> bool {
        files()
            .kind(&self.path)
            .is_ok_and(|kind| kind == Kind::File { bytes: self.bytes })
    }

    /// Whether the disk has fewer than `bytes` free, not counting the reserve file. False if the file system reports no
    /// size.
    pub(crate) fn disk_lacks(&self, bytes: u64) -> bool {
        self.free_bytes().is_some_and(|free| free < bytes)
    }

    /// The disk's free space; `None` if the file system does not say.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        files().free_bytes(self.path.parent()?)
    }

    pub(crate) fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// The disk's free space and its size; `None` if the file system does not say.
    pub(crate) fn disk(&self) -> Option<(u64, u64)> {
        let disk = rustix::fs::statvfs(self.directory()).ok()?;
        Some((
            self.free_bytes()?,
            disk.f_blocks.saturating_mul(disk.f_frsize),
        ))
    }

    /// Deletes the reserve file. Returns false if there was none, or it could not be deleted.
    pub(crate) fn release(&self) -> bool {
        files().remove_file(&self.path).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_allocated_once_and_only_if_it_fits() {
        let directory = std::env::temp_dir().join(format!("corqtt-reserve-{}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("a directory");
        let reserve = Reserve::new(&directory, 1 << 20);
        assert!(!reserve.release());
        assert!(!reserve.allocate(1 << 62) && !reserve.is_allocated());
        assert!(reserve.allocate(0) && reserve.allocate(1 << 62) && reserve.is_allocated());
        assert!(reserve.release() && !reserve.release());
        let endless = Reserve::new(&directory, 1 << 62);
        assert!(endless.disk_lacks(1 << 62) && !endless.disk_lacks(1));
        assert!(!endless.allocate(0));
        assert!(!endless.release(), "nothing is left of it");
        std::fs::remove_dir(&directory).expect("it is empty");
    }
}
