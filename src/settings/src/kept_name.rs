// SPDX-License-Identifier: Apache-2.0
//! The name of the folder in `data/` that a service has been using, which outlasts a change of the host name.

use std::path::Path;
use std::{fs, io};

use corqtt_port::atomic_file::{self, Durability, Ownership};

use super::unusable::is_member_directory;
use super::value::is_node_name;
use super::{Settings, StorageWay};

const DATA: &str = "data";
/// No node name begins with a dot.
const FILE: &str = "data/.node-name";

/// The noted name, if its folder still exists.
pub(super) fn read() -> Option<String> {
    let name = fs::read_to_string(FILE).ok()?.trim().to_owned();
    (is_node_name(&name) && Path::new(DATA).join(&name).is_dir()).then_some(name)
}

/// The noted name, if a cluster knows this node by it. Any other node takes its host name, since its disk may be a clone.
pub(super) fn of_member() -> Option<String> {
    read().filter(|name| is_member_directory(&Path::new(DATA).join(name).join("raft")))
}

/// Notes the folder of a broker that has started, if the host name has chosen it. The working directory must belong to this
/// broker alone, because each other one that starts there would take the same folder.
///
/// # Errors
/// The file cannot be written.
pub fn write_kept_name(settings: &Settings) -> io::Result<()> {
    let is_named = |key: &str| settings.named.iter().any(|named| named.name == key);
    let is_embedded = matches!(settings.storage.way, StorageWay::Redb | StorageWay::Fjall);
    let folder = match settings.cluster {
        Some(_) if !is_named("cluster.raft-dir") => settings.raft_dir.parent(),
        None if is_embedded && !is_named("storage-path") => Some(&*settings.storage.path),
        _ => None,
    };
    let name = folder.and_then(|folder| folder.file_name()?.to_str());
    match name.filter(|name| !is_named("cluster.node-name") && read().as_deref() != Some(name)) {
        Some(name) => atomic_file::replace(
            Path::new(FILE),
            &[name.as_bytes(), b"\n"],
            Ownership::Process,
            Durability::Synced,
        ),
        None => Ok(()),
    }
}
