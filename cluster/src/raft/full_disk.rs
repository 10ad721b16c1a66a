// SPDX-License-Identifier: Apache-2.0
//! Makes Raft's writes wait on a full disk. openraft ends at any failed write, but survives a slow one: the node loses its
//! lease, and returns by itself when there is room.

use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

const RETRY: Duration = Duration::from_millis(200);

/// Repeats a `write` to `path` while the disk is full and it `may_wait`. Blocks.
pub(super) fn with_room(
    path: &Path,
    may_wait: impl Fn() -> bool,
    mut write: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    let mut has_waited = false;
    loop {
        match write() {
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) && may_wait() => {
                if !std::mem::replace(&mut has_waited, true) {
                    log::error!(path:% = path.display(); "the disk has no room for raft: this node drops out of its cluster until space is freed");
                }
                std::thread::sleep(RETRY);
            }
            Ok(()) if has_waited => {
                log::info!(path:% = path.display(); "raft has room again");
                return Ok(());
            }
            outcome => return outcome,
        }
    }
}

/// The file of the Raft log. redb never sees that a write had to wait; after an error it would have to be opened again.
#[derive(Debug)]
pub(super) struct WaitingFile {
    file: FileBackend,
    path: PathBuf,
    /// Ends the waits.
    is_closing: Arc<AtomicBool>,
}

impl WaitingFile {
    pub(super) fn open(path: &Path, is_closing: Arc<AtomicBool>) -> Result<Self, redb::Error> {
        let mut options = std::fs::File::options();
        let file = options.read(true).write(true).create(true).open(path)?;
        Ok(Self {
            file: FileBackend::new(file)?,
            path: path.to_owned(),
            is_closing,
        })
    }

    fn with_room(&self, write: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        let may_wait = || !self.is_closing.load(Ordering::Relaxed);
        with_room(&self.path, may_wait, write)
    }
}

type Locked<T> = Result<T, BackendError>;

impl StorageBackend for WaitingFile {
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with_room(|| self.file.set_len(len))
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.with_room(|| self.file.write(offset, data))
    }

    /// Not repeated: the kernel may have dropped the pages that it could not write.
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, out)
    }

    fn close(&self) -> io::Result<()> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Locked<bool> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Locked<bool> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Locked<()> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Locked<()> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Locked<()> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Locked<bool> {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_disk_is_waited_for_and_only_while_that_is_allowed() {
        let outcome = |first: io::ErrorKind, may_wait: bool| {
            let mut error = Some(first);
            let write = || error.take().map_or(Ok(()), |kind| Err(kind.into()));
            with_room(Path::new("log"), || may_wait, write).is_ok()
        };
        assert!(outcome(io::ErrorKind::StorageFull, true));
        assert!(!outcome(io::ErrorKind::StorageFull, false));
        assert!(!outcome(io::ErrorKind::PermissionDenied, true));
    }
}
