// SPDX-License-Identifier: Apache-2.0
//! The way of a users file's users into a backup, and out of it. The names of the fields are part of the format.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use corqtt_settings::side_file;
use corqtt_settings::{AuthSource, Settings};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::last_users::LastUsers;
use super::passwd::document::Document;
use super::passwd::edit::Entries;
use super::passwd::{self, replace};
use super::shared_users::{Change, retired_key, user_key};

const FORMAT: u32 = 1;

/// Not `Debug`, because it has password hashes.
#[derive(Serialize, Deserialize)]
struct Backup {
    format: u32,
    /// The text of the users file.
    file: String,
    /// The entries that count instead of the file's, and those of the users that a cluster has deleted.
    changes: Entries,
    /// The digests of each user's retired passwords, in hex.
    retired: BTreeMap<String, String>,
}

/// The part of a backup that holds the users file.
pub(crate) fn to_json(file: String, changes: Entries, retired: BTreeMap<String, String>) -> Value {
    let format = FORMAT;
    serde_json::json!(Backup {
        format,
        file,
        changes,
        retired
    })
}

/// The users of a backup, before they are written.
pub struct Restoration {
    path: PathBuf,
    /// The file as it is, if it exists.
    former: Option<Document>,
    restored: Document,
    /// What the operator should know of the keys beside `users`.
    keys_note: Option<&'static str>,
    last_users: LastUsers,
    records: Vec<(String, Vec<u8>)>,
}

impl Restoration {
    /// Changes nothing yet.
    ///
    /// # Errors
    /// Why the users are left out.
    pub fn prepare(settings: &Settings, backup: &Value) -> anyhow::Result<Self> {
        ensure!(
            !backup.is_null(),
            "the backup has none, since its broker had no users file or was older than 0.5.0"
        );
        // serde's own message may quote a hash
        let backup = Backup::deserialize(backup).ok();
        let backup = backup.filter(|parsed| parsed.format == FORMAT);
        let backup = backup.context("they are in the format of a later release")?;
        let source = settings.sources.sources.get(settings.sources.primary);
        let source = source.filter(|(_, config)| config.source == AuthSource::File);
        let path = source.and_then(|(_, config)| config.source_file.clone());
        let path = path.context("these settings name no users file")?;
        let name = path.display().to_string();

        let saved = Document::parse("the backup's users file", backup.file)?;
        let mut users: Entries = saved.entries().collect();
        users.extend(backup.changes);
        let former = match side_file::read_yaml(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            read => Some(read.with_context(|| format!("cannot read {name}"))?),
        };
        let former = former
            .map(|text| Document::parse(&name, text))
            .transpose()?;
        let present = former
            .as_ref()
            .filter(|document| !document.text().trim().is_empty());
        let present = present.unwrap_or(&saved);
        let has_other_keys = present.keys_checksum() != saved.keys_checksum();
        // a file as `init` has written it holds no choice of the operator
        let takes_keys =
            has_other_keys && present.is_unedited() && present.keys_checksum().is_none();
        let base = if takes_keys { &saved } else { present };
        for user in present.names() {
            users.entry(user.to_owned()).or_default();
        }
        let mut changes = users.clone();
        changes.retain(|user, entry| base.user(user) != *entry);
        let restored = match changes.is_empty() {
            true if !takes_keys => base.clone(),
            true => present.marked_as_edited(base.clone()),
            false => present.marked_as_edited(base.with_users(&changes)?),
        };
        if former
            .as_ref()
            .is_none_or(|document| document.text() != restored.text())
        {
            passwd::check_folder(&path)?;
        }
        let of_user =
            |(user, entry): (String, _)| (user_key(&user), Change::File(user, entry).encode());
        let of_retired = |(user, digests): (String, String)| {
            Some((retired_key(&user), hex::decode(digests).ok()?))
        };
        let records = users.into_iter().map(of_user);
        Ok(Self {
            keys_note: match takes_keys {
                true => settings
                    .cluster
                    .as_ref()
                    .map(|_| "are restored on this node only; copy the file to the other nodes"),
                false => has_other_keys
                    .then_some("differ from those at the backup, and stay as they are"),
            },
            last_users: LastUsers::new(settings),
            records: records
                .chain(backup.retired.into_iter().filter_map(of_retired))
                .collect(),
            restored,
            path,
            former,
        })
    }

    /// The first records of a new cluster. They outweigh the files with which the other nodes join.
    pub fn take_records(&mut self) -> Vec<(String, Vec<u8>)> {
        std::mem::take(&mut self.records)
    }

    /// Writes the users file. Returns the number of users, and what else the operator should know.
    pub fn write(self) -> anyhow::Result<(usize, Vec<String>)> {
        let (path, mut notes) = (self.path.display(), Vec::new());
        let write = |to: &Path, document: &Document| {
            let written = replace(to, document.text());
            written.with_context(|| format!("cannot write {}", to.display()))
        };
        match &self.former {
            Some(former) if former.text() == self.restored.text() => {}
            Some(former) => {
                // an earlier restore may have kept the only copy of some users
                let mut copy = self.path.with_added_extension("before-restore");
                for number in 2_u32.. {
                    if !copy.exists() {
                        break;
                    }
                    copy.set_extension(format!("before-restore-{number}"));
                }
                write(&copy, former)?;
                write(&self.path, &self.restored)?;
                notes.push(format!("the former users are in {}", copy.display()));
            }
            None => {
                write(&self.path, &self.restored)?;
                notes.extend(passwd::make_readable(&self.path, true));
            }
        }
        self.last_users.remember(&self.restored);
        if let Some(note) = self.keys_note {
            notes.push(format!(
                "the keys beside users in {path}, such as acl and password-hash, {note}"
            ));
        }
        let users = self.restored.users().filter(|(_, user)| !user.is_empty());
        Ok((users.count(), notes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_restored_into_a_file_that_has_other_users() {
        const FORMAT_1: &str = r##"{"format":1,"file":"users:\n  ann:\n    password: a\n  old:\n    password: o\n","changes":{"bob":{"password":"b","allow":null,"acl":[["b/#",3]]},"old":null},"retired":{"old":"000102030405060708090a0b0c0d0e0f"}}"##;
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("users.yml");
        std::fs::write(&path, "users:\n  app:\n    password: x\n").expect("written");
        let flags = [
            "--auth-way=1",
            "--auth-ds=file",
            &format!("--auth-path={}", path.display()),
            &format!("--storage-path={}", folder.path().display()),
        ];
        let args = corqtt_settings::args::parse(flags.map(Into::into)).expect("flags");
        let settings = Settings::load(&args, []).expect("settings");
        let backup = serde_json::from_str(FORMAT_1).expect("JSON");

        let mut restoration = Restoration::prepare(&settings, &backup).expect("prepared");
        let keys = Vec::from_iter(restoration.take_records().into_iter().map(|(key, _)| key));
        let users = ["ann", "app", "bob", "old"].map(user_key);
        assert_eq!(keys, [&users[..], &[retired_key("old")]].concat());
        assert_eq!(restoration.write().expect("written").0, 2);
        assert_eq!(
            std::fs::read_to_string(&path).expect("read"),
            "users:\n  \"ann\":\n    password: \"a\"\n  \"bob\":\n    password: \"b\"\n    acl:\n      \"b/#\": 3\n"
        );
    }
}
