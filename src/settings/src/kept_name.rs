// SPDX-License-Identifier: Apache-2.0
//! The name of the folder in `data/` that a broker has been using, which outlasts a change of the host name.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::{fs, io};

use corqtt_port::atomic_file::{self, Durability, Ownership};

use super::unusable::is_member_directory;
use super::value::is_node_name;
use super::{Settings, StorageWay};

const DATA: &str = "data";
/// No node name begins with a dot.
const FILE: &str = "data/.node-name";
/// What a redb and a fjall store have in their `storage-path`.
pub(super) const REDB_FILE: &str = "corqtt.redb";
const FJALL_DIRECTORY: &str = "fjall";

/// The noted name, if its folder still exists.
pub(super) fn read() -> Option<String> {
    let name = fs::read_to_string(FILE).ok()?.trim().to_owned();
    (is_node_name(&name) && Path::new(DATA).join(&name).is_dir()).then_some(name)
}

/// Whose data a folder in `data/` has to hold.
#[derive(Clone, Copy, Debug)]
pub(super) enum Holder<'a> {
    SingleBroker,
    /// A cluster's member, with its `raft-dir` if that is set. A node that has not joined takes its host name, since its disk
    /// may be a clone.
    Member {
        raft_dir: Option<&'a Path>,
    },
}

impl Holder<'_> {
    pub(super) fn has_data_in(self, name: &str) -> bool {
        let folder = Path::new(DATA).join(name);
        let is_member = is_member_directory(&folder.join("raft"));
        match self {
            Self::SingleBroker => has_store(&folder) && !is_member,
            Self::Member { raft_dir: None } => is_member,
            Self::Member {
                raft_dir: Some(path),
            } => has_store(&folder) && is_member_directory(path),
        }
    }

    /// The folder of another host name that has this broker's data, for a start without a noted name. `None` if the folder of
    /// `host_name` has data, or no folder has. A folder that is in use is chosen only if there is no other, and its lock then
    /// stops the start.
    ///
    /// # Errors
    /// Several folders are possible. The text names them.
    pub(super) fn find_folder(self, host_name: &str) -> Result<Option<String>, String> {
        if self.has_data_in(host_name) || Self::SingleBroker.has_data_in(host_name) {
            return Ok(None);
        }
        let entries = fs::read_dir(DATA).into_iter().flatten().flatten();
        let mut names: Vec<String> = entries
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|name| is_node_name(name) && self.has_data_in(name))
            .collect();
        names.sort_unstable();
        let is_unused = |name: &&String| {
            let folder = Path::new(DATA).join(name);
            !is_in_use(&folder) && !is_in_use(&folder.join("raft"))
        };
        let unused: Vec<&String> = names.iter().filter(is_unused).collect();
        match (&unused[..], &names[..]) {
            (_, []) => Ok(None),
            (&[name], _) | (_, [name]) => Ok(Some(name.clone())),
            _ => Err(format!(
                "{DATA}/ has the data of several brokers ({}), and none of this host ({host_name}); choose one with --node-name=NAME, \
                 or begin an empty store with --node-name={host_name}",
                names.join(", ")
            )),
        }
    }
}

/// Whether a process has locked a file in the directory, as a store and the Raft log do.
#[must_use]
pub fn is_in_use(directory: &Path) -> bool {
    let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()))
        .any(|entry| File::open(entry.path()).is_ok_and(is_locked))
}

pub(super) fn has_store(folder: &Path) -> bool {
    [REDB_FILE, FJALL_DIRECTORY]
        .iter()
        .any(|store| folder.join(store).exists())
}

/// Notes the folder of a broker that has started, unless a setting has chosen it. A node with a `storage-path` may share its
/// working directory with others, and is noted only if it `owns_directory`.
///
/// # Errors
/// The file cannot be written.
pub fn write_kept_name(settings: &Settings, owns_directory: bool) -> io::Result<()> {
    let has_path = settings.names("storage-path");
    let is_embedded = matches!(settings.storage.way, StorageWay::Redb | StorageWay::Fjall);
    let folder = match settings.cluster {
        _ if settings.names("cluster.node-name") || has_path && !owns_directory => None,
        Some(_) if !settings.names("cluster.raft-dir") => settings.raft_dir.parent(),
        _ => (is_embedded && !has_path).then_some(&*settings.storage.path),
    };
    let name = folder.and_then(|folder| folder.file_name()?.to_str());
    match name.filter(|name| read().as_deref() != Some(name)) {
        Some(name) => atomic_file::replace(
            Path::new(FILE),
            &[name.as_bytes(), b"\n"],
            Ownership::Process,
            Durability::Synced,
        ),
        None => Ok(()),
    }
}
