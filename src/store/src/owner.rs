// SPDX-License-Identifier: Apache-2.0
//! Finds a store's files that belong to another user, as after the broker was run once as root.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::bail;
use nix::unistd::{Uid, User};
use rustix::fs::{Access, access};
use rustix::io::Errno;

/// Fails at the first file or directory below `path` that this process may not write. An engine would name neither the file
/// nor its owner, and might meet it only at a later compaction.
pub(crate) fn check(store: &Path, path: &Path) -> anyhow::Result<()> {
    let Ok(found) = std::fs::metadata(path) else {
        return Ok(());
    };
    let (owner, own) = (Uid::from_raw(found.uid()), Uid::effective());
    if owner != own && access(path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS) {
        let (owner, own) = (name(owner), name(own));
        bail!(
            "{} belongs to the user {owner}, and this process runs as {own}; run: chown -R {own} {}",
            path.display(),
            store.display()
        );
    }
    let mut entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    entries.try_for_each(|entry| check(store, &entry.path()))
}

fn name(id: Uid) -> String {
    let user = User::from_uid(id).ok().flatten();
    user.map_or_else(|| id.to_string(), |user| user.name)
}
