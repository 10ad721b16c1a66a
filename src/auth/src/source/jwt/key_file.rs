// SPDX-License-Identifier: Apache-2.0
//! The last good key set of a provider on the node's disk, for a start during that provider's outage.

use std::path::Path;
use std::{fs, io};

use corqtt_port::atomic_file::{self, Durability, Ownership};
use corqtt_settings::side_file::read_bytes;
use reqwest::Url;
use serde_json::{Value, json};

const VERSION: u64 = 1;

/// `None` unless the file holds a set that came from `url`.
pub(super) fn read(path: &Path, url: &Url) -> Option<Value> {
    let read = read_bytes(path).and_then(|bytes| Ok(serde_json::from_slice::<Value>(&bytes)?));
    let error = match read {
        Ok(file) if file["version"] == VERSION => {
            return (file["url"] == url.as_str()).then(|| file["set"].clone());
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Ok(_) => io::Error::other("its format is unknown"),
        Err(error) => error,
    };
    log::warn!(file:% = path.display(), error:% = error; "the stored key set cannot be read, so tokens are refused until the identity provider answers");
    None
}

/// # Errors
/// The file cannot be written. The old one is removed if possible, since it may hold a key that was withdrawn.
pub(super) fn write(path: &Path, url: &Url, set: &Value) -> io::Result<()> {
    let text = json!({"version": VERSION, "url": url.as_str(), "set": set}).to_string();
    let folder = path.parent().map_or(Ok(()), fs::create_dir_all);
    let replace = |()| {
        let contents = [text.as_bytes()];
        atomic_file::replace(path, &contents, Ownership::Process, Durability::Synced)
    };
    folder.and_then(replace).inspect_err(|_| remove(path))
}

pub(super) fn remove(path: &Path) {
    // there usually is none
    let _ = fs::remove_file(path);
}
