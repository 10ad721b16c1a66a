// SPDX-License-Identifier: Apache-2.0
//! A node's users file as it was when the cluster last knew all its edits. It is stored, so that an edit of a stopped node is found.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use corqtt_port::integrity::{matches_checksum, with_checksum};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::records::Recorded;
use crate::passwd::document::Document;
use crate::passwd::edit::Entry;
use crate::passwd::{has_text, replace};

/// In the Raft directory, because the versions mean nothing in another cluster.
pub(super) const FILE_NAME: &str = "users-seen.json";
const FORMAT: u32 = 1;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Baseline {
    users: BTreeMap<String, Seen>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seen {
    /// What the file had.
    pub(super) entry: Entry,
    /// The version of the user's record that was in force; 0 without a record.
    pub(super) version: u64,
}

impl Baseline {
    /// For a file that has no edit which these records do not account for.
    pub(super) fn of(file: &Document, recorded: &BTreeMap<String, Recorded>) -> Self {
        let mut baseline = Self {
            users: BTreeMap::new(),
        };
        for (name, user) in file.users() {
            baseline.seen(name).entry = Some(user);
        }
        for (name, record) in recorded {
            baseline.seen(name).version = record.version;
        }
        baseline
    }

    /// Takes one user's entry and version, as [`Self::of`] does.
    pub(super) fn update(&mut self, name: &str, entry: Entry, record: Option<&Recorded>) {
        let version = record.map_or(0, |it| it.version);
        if entry.is_none() && record.is_none() {
            self.users.remove(name);
        } else {
            *self.seen(name) = Seen { entry, version };
        }
    }

    /// For a node that has stored none. The file of a new node holds no edit. A release without baselines wrote the records up
    /// to `progress` into the file, so any difference from those is one.
    pub(super) fn first(
        file: &Document,
        recorded: &BTreeMap<String, Recorded>,
        progress: u64,
    ) -> Self {
        let mut baseline = Self::of(file, recorded);
        for (name, record) in recorded {
            if record.version <= progress {
                baseline.seen(name).entry.clone_from(&record.entry);
            }
        }
        baseline
    }

    pub(super) fn read(path: &Path) -> Result<Option<Self>, String> {
        read_stored(path, FORMAT)
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), String> {
        write_stored(path, FORMAT, self)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    pub(super) fn entry(&self, name: &str) -> &Entry {
        self.users.get(name).map_or(&None, |seen| &seen.entry)
    }

    pub(super) fn seen(&mut self, name: &str) -> &mut Seen {
        self.users.entry(name.to_owned()).or_default()
    }
}

/// A baseline as its file has it.
#[derive(Serialize)]
struct Stored<'a, T> {
    format: u32,
    #[serde(flatten)]
    baseline: &'a T,
}

#[derive(Deserialize)]
struct Format {
    format: u32,
}

pub(super) fn read_stored<T: DeserializeOwned>(
    path: &Path,
    format: u32,
) -> Result<Option<T>, String> {
    let unusable = |why: &dyn std::fmt::Display| {
        let path = path.display();
        format!("cannot read {path}: {why}; bring the users file up to date, and remove that file")
    };
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| unusable(&error))?,
    };
    let is_known = serde_json::from_slice::<Format>(&bytes).is_ok_and(|it| it.format == format);
    match serde_json::from_slice(&bytes) {
        Ok(baseline) if is_known && matches_checksum(&bytes) => Ok(Some(baseline)),
        // the parser's error could quote a password
        _ => Err(unusable(&"it is damaged, or of a later release")),
    }
}

pub(super) fn write_stored<T: Serialize>(
    path: &Path,
    format: u32,
    baseline: &T,
) -> Result<(), String> {
    let text = serde_json::to_string(&Stored { format, baseline }).expect("its keys are strings");
    let text = with_checksum(&text);
    if has_text(path, &text) {
        return Ok(());
    }
    replace(path, &text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = r##"{"format":1,"users":{"ann":{"entry":{"password":"a","allow":null,"acl":[["a/#",3]]},"version":7},"bob":{"entry":null,"version":9}}}"##;

    #[test]
    fn format_1_stays_readable_and_a_later_one_is_refused() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, FORMAT_1).expect("written");
        let mut baseline = Baseline::read(file.path())
            .expect("format 1")
            .expect("a baseline");
        let ann = baseline.seen("ann");
        let password = ann.entry.as_ref().and_then(|user| user.password.as_deref());
        assert_eq!((password, ann.version), (Some("a"), 7));
        baseline.write(file.path()).expect("written");
        assert_eq!(
            std::fs::read_to_string(file.path()).expect("read"),
            with_checksum(FORMAT_1)
        );
        std::fs::write(&file, with_checksum(FORMAT_1).replace(":7", ":6")).expect("written");
        assert!(Baseline::read(file.path()).is_err());

        std::fs::write(&file, FORMAT_1.replace("\"format\":1", "\"format\":2")).expect("written");
        assert!(Baseline::read(file.path()).is_err());
    }
}
