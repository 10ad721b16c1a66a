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
use super::passwd::definitions::Definitions;
use super::passwd::document::Document;
use super::passwd::edit::{Changes, Entries};
use super::passwd::{self, replace};
use super::shared_users::{Change, DEFINITIONS, retired_key, user_key};

/// Format 2 adds `definitions`. A backup without them has format 1.
const FORMAT: u32 = 2;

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
    /// The roles and common rules that count instead of the file's.
    #[serde(skip_serializing_if = "Option::is_none")]
    definitions: Option<Definitions>,
}

/// The part of a backup that holds the users file.
pub(crate) fn to_json(file: String, changes: Changes, retired: BTreeMap<String, String>) -> Value {
    serde_json::json!(Backup {
        format: changes.definitions.as_ref().map_or(1, |_| FORMAT),
        file,
        changes: changes.users,
        retired,
        definitions: changes.definitions,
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
        let backup = backup.filter(|parsed| (1..=FORMAT).contains(&parsed.format));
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
        let backed_up = backup
            .definitions
            .as_ref()
            .unwrap_or_else(|| saved.definitions());
        let definitions = restored_definitions(base.definitions(), saved.definitions(), backed_up);
        let changes = Changes {
            users: users.clone(),
            definitions: Some(definitions.clone()),
        };
        let changes = changes.beyond(base);
        let restored = match changes.is_empty() {
            true if !takes_keys => base.clone(),
            true => present.marked_as_edited(base.clone()),
            false => present.marked_as_edited(base.with(&changes)?),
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
        let is_shareable = definitions.check_shareable().is_ok();
        let of_definitions = (
            DEFINITIONS.to_owned(),
            Change::Definitions(definitions).encode(),
        );
        let records = users.into_iter().map(of_user);
        let records = records.chain(is_shareable.then_some(of_definitions));
        Ok(Self {
            keys_note: match takes_keys {
                true => settings.cluster.as_ref().map(|_| {
                    "are restored; all but roles and acl only on this node, so give the other nodes the same"
                }),
                false => has_other_keys.then_some(
                    "differ from those at the backup, and stay as they are; roles that the file lacks are added",
                ),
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

/// The definitions `present` in the file stay if they are an operator's change of the `saved` file. The users need their roles.
fn restored_definitions(
    present: &Definitions,
    saved: &Definitions,
    backed_up: &Definitions,
) -> Definitions {
    match present == saved {
        true => backed_up.clone(),
        false => Definitions {
            acl: present.acl.clone(),
            ..present.or(backed_up)
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys of the records, the number of users, and the text that a restore gives a file with `present`.
    fn restore(backup: &str, present: &str) -> (Vec<String>, usize, String) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("users.yml");
        std::fs::write(&path, present).expect("written");
        let flags = [
            "--auth-way=1",
            "--auth-ds=file",
            &format!("--auth-path={}", path.display()),
            &format!("--storage-path={}", folder.path().display()),
        ];
        let args = corqtt_settings::args::parse(flags.map(Into::into)).expect("flags");
        let settings = Settings::load(&args, []).expect("settings");
        let backup = serde_json::from_str(backup).expect("JSON");

        let mut restoration = Restoration::prepare(&settings, &backup).expect("prepared");
        let keys = Vec::from_iter(restoration.take_records().into_iter().map(|(key, _)| key));
        let (count, _) = restoration.write().expect("written");
        (keys, count, std::fs::read_to_string(&path).expect("read"))
    }

    #[test]
    fn format_1_is_restored_into_a_file_that_has_other_users() {
        const FORMAT_1: &str = r##"{"format":1,"file":"users:\n  ann:\n    password: a\n  old:\n    password: o\n","changes":{"bob":{"password":"b","allow":null,"acl":[["b/#",3]]},"old":null},"retired":{"old":"000102030405060708090a0b0c0d0e0f"}}"##;
        let (keys, count, text) = restore(FORMAT_1, "users:\n  app:\n    password: x\n");
        let users = ["ann", "app", "bob", "old"].map(user_key);
        assert_eq!(
            keys,
            [&users[..], &[DEFINITIONS.to_owned(), retired_key("old")]].concat()
        );
        assert_eq!(count, 2);
        assert_eq!(
            text,
            "users:\n  \"ann\":\n    password: \"a\"\n  \"bob\":\n    password: \"b\"\n    acl:\n      \"b/#\": 3\n"
        );
    }

    #[test]
    fn format_2_brings_back_definitions_and_leaves_an_operators_own() {
        const FORMAT_2: &str = r#"{"format":2,"file":"users:\n","changes":{},"retired":{},"definitions":{"roles":{"a":{"acl":{},"username_as_client_id":false,"publish_rate":1},"b":{"acl":{},"username_as_client_id":false,"publish_rate":null}},"acl":{"key":0}}}"#;
        assert_eq!(
            restore(FORMAT_2, "users:\n").2,
            "users:\nroles:\n  \"a\":\n    publish-rate: 1\n  \"b\":\nacl:\n  \"key\": 0\n"
        );
        assert_eq!(
            restore(FORMAT_2, "roles:\n  a:\n").2,
            "roles:\n  a:\n  \"b\":\n"
        );
    }
}
