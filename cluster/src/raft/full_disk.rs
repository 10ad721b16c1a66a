// SPDX-License-Identifier: Apache-2.0
//! Makes Raft's writes wait on a full disk. openraft ends at any failed write, but survives a slow one: the node loses its
//! lease, and returns by itself when there is room.

use std::io;
use std::path::Path;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(200);

/// Repeats a `write` to `path` while the disk is full and it `may_wait`. Blocks.
pub(crate) fn with_room(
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
