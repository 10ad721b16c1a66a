// SPDX-License-Identifier: Apache-2.0
//! Replaces a node's store when the node goes from a cluster that has lost its majority to the recovered one.
//!
//! ```text
//!   RECOVERY/NEW/       the new engine is built here
//!   RECOVERY/CLUSTER/   the same directory once it is complete, named after the old cluster
//!   before-CLUSTER/     the old engine and the old cluster's replicas, which stay for the operator
//! ```
//!
//! The Raft directory decides: the new engine counts once that belongs to another cluster. Until then the old files stay in
//! place. After a crash, the next start or command finishes the replacement or discards it.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use corqtt_cluster::Recovery;
use corqtt_port::files::files;
use corqtt_port::integrity::DamageFlag;
use corqtt_settings::StorageWay;

use crate::damage::aside::ASIDE;
use crate::{NEW, REPLICAS, create, name, sync_names};

const RECOVERY: &str = "RECOVERY";

/// Where the files of the store in `path` go when it leaves `cluster`.
pub(crate) fn former(path: &Path, cluster: u64) -> PathBuf {
    path.join(format!("before-{cluster:016x}"))
}

/// Whether [`finish`] has anything to do.
pub(crate) fn is_pending(path: &Path) -> bool {
    files().exists(&path.join(RECOVERY))
}

/// Creates the engine that replaces the locked store in `path` once its node has left `cluster`. `fill` gets the engine's
/// directory, which also takes temporary files.
pub(crate) fn prepare<T>(
    way: StorageWay,
    path: &Path,
    cluster: u64,
    fill: impl FnOnce(&Path) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let parent = path.join(RECOVERY);
    let new = parent.join(NEW);
    let build = || {
        files().create_private_dirs(&new)?;
        create(way, &new)?;
        let filled = fill(&new)?;
        sync_names(std::slice::from_ref(&new))?;
        files().rename(&new, &parent.join(format!("{cluster:016x}")))?;
        sync_names(&[parent.clone(), path.to_owned()])?;
        anyhow::Ok(filled)
    };
    // the unfinished engine may be what has filled the disk
    build().inspect_err(|_| drop(files().remove_dir_all(&parent)))
}

/// Puts a prepared engine in place of the locked store in `path`, or deletes it if the node has not changed its cluster.
pub(crate) fn finish(path: &Path, raft_dir: &Path) -> anyhow::Result<()> {
    if !is_pending(path) {
        return Ok(());
    }
    let parent = path.join(RECOVERY);
    let finish = || {
        let current = Recovery::cluster_in(raft_dir)?;
        for entry in files().list(&parent)? {
            if let Ok(old) = u64::from_str_radix(&entry.to_string_lossy(), 16)
                && current.is_some_and(|current| current.get() != old)
            {
                install(&parent.join(entry), path, old)?;
            }
        }
        files().remove_dir_all(&parent)?;
        sync_names(&[path.to_owned()])
    };
    finish().with_context(|| format!("the recovery in {} cannot be finished", path.display()))
}

/// The new engine moves last, so any engine in `path` is the old one until then.
fn install(prepared: &Path, path: &Path, cluster: u64) -> anyhow::Result<()> {
    let mut engines = [StorageWay::Fjall, StorageWay::Redb]
        .into_iter()
        .filter_map(name);
    let Some(engine) = engines.find(|engine| files().exists(&prepared.join(engine))) else {
        return Ok(());
    };
    let former = former(path, cluster);
    let (replicas, former_replicas) = (path.join(REPLICAS), former.join(REPLICAS));
    files().create_private_dirs(&former_replicas)?;
    sync_names(&[former.clone(), path.to_owned()])?;
    let prefix = format!("{cluster:016x}-");
    if files().exists(&replicas) {
        // a node that has joined the new cluster may have replicas of that one already
        for replica in files().list(&replicas)? {
            if replica.to_string_lossy().starts_with(&prefix) {
                move_entry(replica, &replicas, &former_replicas)?;
            }
        }
        sync_names(&[former_replicas, replicas])?;
    }
    move_entry(ASIDE, path, &former)?;
    move_entry(engine, path, &former)?;
    sync_names(&[former])?;
    DamageFlag::clear(path)?;
    move_entry(engine, prepared, path)?;
    sync_names(&[path.to_owned(), prepared.to_owned()])
}

/// Moves an entry from one directory to another, if it is still there.
fn move_entry(entry: impl AsRef<Path>, from: &Path, to: &Path) -> io::Result<()> {
    match files().rename(&from.join(&entry), &to.join(&entry)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        moved => moved,
    }
}
