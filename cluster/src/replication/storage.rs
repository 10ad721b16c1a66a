// SPDX-License-Identifier: Apache-2.0
//! What replication needs from the node's storage engines, and the names of the replicas' directories.

use std::ffi::OsStr;
use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use corqtt_port::files::{Open, files};
use corqtt_port::integrity::{DamageFlag, Scan};
use corqtt_port::orphan::OrphanedStore;

use super::log::{self, ReplicaLog};
use super::writer::LogWriter;
use crate::machine::ReplicaId;

/// A file in the directory of a replica that is to replace the node's own store at the next start.
const RETURNED: &str = "RETURNED";

/// What [`crate::Replication`] needs to know of its node.
#[derive(Debug, Default)]
pub struct ReplicationSettings {
    /// Holds a directory for each replica on this node.
    pub directory: PathBuf,
    /// `cluster.replicas`, if it is set.
    pub replicas: Option<u8>,
    /// `cluster.zone`.
    pub zone: Option<String>,
    /// The node's own store was replicated when it last ran, even if its log is missing now.
    pub was_replicated: bool,
    /// Set if the node's own store is damaged, and must not serve until a copy has replaced it: what the operator can do if none
    /// is left.
    pub last_resort: Option<String>,
}

/// Encoded rows, and the cursor of the next page if there is one.
pub type SnapshotPage = (Bytes, Option<Vec<u8>>);

/// An engine that a new replica can be filled from.
pub trait SnapshotSource: Send + Sync {
    /// The index up to which the log's entries are synced in the engine; 0 if the engine is new. Must not block.
    fn synced(&self) -> u64;

    /// The rows from `cursor` on, as they are now. The first page has the empty cursor.
    ///
    /// # Errors
    /// When the engine cannot be read now.
    fn read_page(&self, cursor: &[u8]) -> io::Result<SnapshotPage>;
}

/// The engine of a follower. Its calls block.
///
/// # Errors
/// A call that fails with [`io::ErrorKind::StorageFull`] may be repeated. After any other failure to write, the replica is
/// given up.
pub trait ReplicaEngine: SnapshotSource {
    /// Writes and syncs a page of the snapshot at `index`, which [`SnapshotSource::synced`] returns from then on.
    fn write_page(&self, index: u64, page: &[u8]) -> io::Result<()>;

    /// Applies a bounded part of the entries up to `upto`, and returns the index reached. While an adopter has the engine,
    /// this does nothing and returns `upto`.
    fn apply(&self, log: &ReplicaLog, upto: u64) -> io::Result<u64>;

    /// Applies the whole log, and opens the store of the dead `node` for its adoption.
    fn adopt(&self, writer: LogWriter, node: &str) -> io::Result<Box<dyn OrphanedStore>>;

    /// Why the engine is damaged. It then applies nothing, and its replica only votes until it can be spared. Must not block.
    fn damage(&self) -> Option<String> {
        None
    }

    /// Reads all of the engine's files. What it finds shows in [`Self::damage`].
    fn verify(&self, _scan: &mut Scan) -> io::Result<()> {
        Ok(())
    }
}

/// The node's own store, and the engines of its followers. The calls block.
pub trait LocalStores: SnapshotSource {
    /// The writer of the node's own store, if that store has a log. Must not block.
    fn writer(&self) -> Option<LogWriter>;

    /// Syncs the node's own store, and has its further commits go through `writer`, or through no log.
    ///
    /// # Errors
    /// When the store cannot be written now. It then goes on as before.
    fn set_writer(&self, writer: Option<LogWriter>) -> io::Result<()>;

    /// Creates a follower's engine in `directory`, of the same kind as the node's own.
    ///
    /// # Errors
    /// When the directory cannot be written.
    fn create(&self, directory: &Path) -> io::Result<()>;

    /// Opens a follower's engine.
    ///
    /// # Errors
    /// When the directory has no engine that can be used.
    fn open(&self, directory: &Path) -> io::Result<Arc<dyn ReplicaEngine>>;

    /// Restarts the process, whose start is to call [`find_returned`].
    fn restart(&self);

    /// Restarts the process with an empty store, because a recovery has taken over the one that it had in `cluster`.
    ///
    /// # Errors
    /// When the empty store cannot be created.
    fn give_up(&self, _cluster: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Records that this node's copy of the store of `node` is damaged.
    fn report_damage(&self, _node: &str, _damage: &str) {}
}

/// A replica's directory is `CLUSTER-REPLICA-OWNER`.
pub(super) fn directory_name(cluster: NonZeroU64, id: ReplicaId, owner: &str) -> String {
    let is_plain = |letter: &char| letter.is_ascii_alphanumeric() || "-_.".contains(*letter);
    let owner: String = owner.chars().filter(is_plain).take(64).collect();
    format!("{cluster:016x}-{id:016x}-{owner}")
}

/// Why the log or the engine in a replica's directory is damaged, if that has been found.
#[must_use]
pub fn replica_damage(directory: &Path) -> Option<String> {
    let flags =
        [directory.join(log::DIRECTORY), directory.to_owned()].map(|path| DamageFlag::of(&path));
    flags.iter().find_map(DamageFlag::reason).map(Into::into)
}

pub(super) fn create_directory(
    parent: &Path,
    cluster: NonZeroU64,
    id: ReplicaId,
    owner: &str,
) -> io::Result<PathBuf> {
    let path = parent.join(directory_name(cluster, id, owner));
    match files().remove_dir_all(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // the replicas hold clients' messages, so only their owner may read them
    files().create_private_dirs(&path)?;
    files().sync_directory(parent)?;
    files().sync_directory(&parent.join(".."))?;
    Ok(path)
}

/// The cluster id, replica id and path of each replica below `parent`.
pub(super) fn list(parent: &Path) -> impl Iterator<Item = (u64, ReplicaId, PathBuf)> + use<> {
    let (names, parent) = (files().list(parent).unwrap_or_default(), parent.to_owned());
    names.into_iter().filter_map(move |name| {
        let (cluster, id) = parse(&name)?;
        Some((cluster, id, parent.join(name)))
    })
}

fn parse(name: &OsStr) -> Option<(u64, ReplicaId)> {
    let mut ids = name
        .to_str()?
        .split('-')
        .map(|id| u64::from_str_radix(id, 16).ok());
    Some((ids.next()??, ids.next()??))
}

/// The directory of a replica below [`ReplicationSettings::directory`].
#[must_use]
pub fn find_replica(parent: &Path, id: u64) -> Option<PathBuf> {
    list(parent)
        .find(|(_, found, _)| *found == id)
        .map(|(.., path)| path)
}

/// Whether a replica's directory is gone. A failure to look does not count.
pub(super) fn is_missing(parent: &Path, id: ReplicaId) -> bool {
    match files().list(parent) {
        Ok(names) => names
            .iter()
            .filter_map(|name| parse(name))
            .all(|(_, other)| other != id),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// The id and directory of a replica whose engine is to replace the node's own, and the file to delete when it has.
#[must_use]
pub fn find_returned(parent: &Path) -> Option<(u64, PathBuf, PathBuf)> {
    let mut all = list(parent).map(|(_, id, path)| (id, path.clone(), path.join(RETURNED)));
    all.find(|(.., note)| files().is_file(note))
}

pub(super) fn note_returned(directory: &Path) -> io::Result<()> {
    files().open(&directory.join(RETURNED), Open::Truncate)?;
    files().sync_directory(directory)
}
