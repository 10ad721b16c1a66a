// SPDX-License-Identifier: Apache-2.0
//! Makes Raft's writes wait on a full disk. openraft ends at any failed write, but survives a slow one: the node loses its
//! lease, may be adopted, and returns by itself when there is room.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use corqtt_port::locks::lock;

const RETRY: Duration = Duration::from_millis(200);

/// The paths whose writes are waiting. A process may have several nodes.
static WAITING: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

pub(crate) fn waits_for_room(directory: &Path) -> bool {
    lock(&WAITING)
        .iter()
        .any(|path| path.starts_with(directory))
}

/// Repeats a `write` to `path` while the disk is full and it `may_wait`. Blocks.
pub(crate) fn with_room(
    path: &Path,
    may_wait: impl Fn() -> bool,
    mut write: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    let mut has_waited = false;
    let outcome = loop {
        match write() {
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) && may_wait() => {
                if !std::mem::replace(&mut has_waited, true) {
                    lock(&WAITING).push(path.to_owned());
                    log::error!(path:% = path.display(); "the disk has no room for raft: this node drops out of its cluster until space is freed");
                }
                std::thread::sleep(RETRY);
            }
            Ok(()) if has_waited => {
                log::info!(path:% = path.display(); "raft has room again");
                break Ok(());
            }
            outcome => break outcome,
        }
    };
    if has_waited {
        lock(&WAITING).retain(|other| other != path);
    }
    outcome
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
