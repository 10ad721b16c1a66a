// SPDX-License-Identifier: Apache-2.0
//! Helpers for both the unit tests and the integration tests.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// A temporary directory that is deleted on drop.
pub(crate) struct Directory(PathBuf);

impl Directory {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("corqtt-cluster-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir(&path).expect("a directory");
        Self(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// A copy of `original` with all that is below it.
    pub(crate) fn copy_of(original: &Path) -> Self {
        let copy = Self::new();
        copy_tree(original, &copy.0).expect("a disk");
        copy
    }

    /// Replaces `original` by this copy.
    pub(crate) fn restore(self, original: &Path) {
        std::fs::remove_dir_all(original).expect("a directory");
        std::fs::rename(&self.0, original).expect("one file system");
    }
}

fn copy_tree(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)?.flatten() {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        match from.is_dir() {
            true => copy_tree(&from, &to)?,
            false => _ = std::fs::copy(from, to)?,
        }
    }
    Ok(())
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Runs a test on a single-threaded Tokio runtime with I/O and time.
pub(crate) fn run<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(test)
}
