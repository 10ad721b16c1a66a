// SPDX-License-Identifier: Apache-2.0
//! The file system below the stores and their replicas: the kernel's, or a simulated one.

use std::any::Any;
use std::cell::Cell;
use std::ffi::OsString;
use std::fmt::Debug;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::path::Path;

use rustix::fs::{FallocateFlags, FlockOperation, fallocate, flock, statvfs};

thread_local! {
    static SIMULATED: Cell<Option<&'static dyn FileSystem>> = const { Cell::new(None) };
}

#[cfg(feature = "doubles")]
pub(crate) fn simulate(files: Option<&'static dyn FileSystem>) {
    SIMULATED.set(files);
}

/// The file system of the calling thread's process.
#[must_use]
pub fn files() -> &'static dyn FileSystem {
    SIMULATED.get().unwrap_or(&Kernel)
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    Read,
    /// For reading and writing, as are the following.
    Write,
    /// Creates the file if it is missing.
    Create,
    /// Creates the file, or empties it.
    Truncate,
}

/// What a path names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File { bytes: u64 },
}

/// Each call does and fails as its namesake in [`std::fs`]. A new, renamed or removed name may not survive a power cut until
/// its directory is synced.
pub trait FileSystem {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn File>>;

    fn kind(&self, path: &Path) -> io::Result<Kind>;

    /// The names in a directory, in any order.
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>>;

    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory and its missing ancestors, for this user alone.
    fn create_private_dirs(&self, path: &Path) -> io::Result<()>;

    /// Keeps other users out of a file or directory.
    fn make_private(&self, path: &Path) -> io::Result<()>;

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove_file(&self, path: &Path) -> io::Result<()>;

    fn remove_dir(&self, path: &Path) -> io::Result<()>;

    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// The free space of the disk that has `path`; `None` if the file system does not say.
    fn free_bytes(&self, path: &Path) -> Option<u64>;

    fn exists(&self, path: &Path) -> bool {
        self.kind(path).is_ok()
    }

    fn is_dir(&self, path: &Path) -> bool {
        matches!(self.kind(path), Ok(Kind::Directory))
    }

    fn is_file(&self, path: &Path) -> bool {
        matches!(self.kind(path), Ok(Kind::File { .. }))
    }
}

/// An open file. What is written may not survive a power cut until it is synced.
pub trait File: Any + Debug + Send + Sync {
    fn bytes(&self) -> io::Result<u64>;

    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()>;

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Reserves disk space, as fallocate(2). The file grows to cover it, unless it `keeps_size`.
    fn allocate(&self, offset: u64, bytes: u64, keeps_size: bool) -> io::Result<()>;

    fn sync(&self) -> io::Result<()>;

    /// Takes the file's exclusive lock, or fails with [`io::ErrorKind::WouldBlock`].
    fn try_lock(&self) -> io::Result<()>;

    fn unlock(&self) -> io::Result<()>;
}

struct Kernel;

impl FileSystem for Kernel {
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn File>> {
        let file = fs::File::options()
            .read(true)
            .write(how != Open::Read)
            .create(matches!(how, Open::Create | Open::Truncate))
            .truncate(how == Open::Truncate)
            .open(path)?;
        Ok(Box::new(file))
    }

    fn kind(&self, path: &Path) -> io::Result<Kind> {
        let found = fs::metadata(path)?;
        Ok(match found.is_dir() {
            true => Kind::Directory,
            false => Kind::File { bytes: found.len() },
        })
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        let entries = fs::read_dir(directory)?;
        entries.map(|entry| Ok(entry?.file_name())).collect()
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        fs::create_dir(path)
    }

    fn create_private_dirs(&self, path: &Path) -> io::Result<()> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)
    }

    fn make_private(&self, path: &Path) -> io::Result<()> {
        let mode = if path.is_dir() { 0o700 } else { 0o600 };
        fs::set_permissions(path, Permissions::from_mode(mode))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        fs::File::open(path)?.sync_all()
    }

    fn free_bytes(&self, path: &Path) -> Option<u64> {
        let disk = statvfs(path).ok().filter(|disk| disk.f_blocks > 0)?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

impl File for fs::File {
    fn bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(self, into, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(self, bytes, offset)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        Self::set_len(self, bytes)
    }

    fn allocate(&self, offset: u64, bytes: u64, keeps_size: bool) -> io::Result<()> {
        let mut flags = FallocateFlags::empty();
        flags.set(FallocateFlags::KEEP_SIZE, keeps_size);
        Ok(fallocate(self, flags, offset, bytes)?)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn try_lock(&self) -> io::Result<()> {
        Ok(flock(self, FlockOperation::NonBlockingLockExclusive)?)
    }

    fn unlock(&self) -> io::Result<()> {
        Ok(flock(self, FlockOperation::Unlock)?)
    }
}
