// SPDX-License-Identifier: Apache-2.0
//! The three-way merge of the roles and common rules. Each role is one entry, and the common rules together are another.
//!
//! All are in the one record [`DEFINITIONS`], so a cluster either shares them or does not. Until that record exists, each node
//! uses its own file.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use corqtt_cluster::Proposer;
use serde::{Deserialize, Serialize};

use super::EDITS_MAX;
use super::baseline::{read_stored, write_stored};
use super::records::{Change, DEFINITIONS, Proposal};
use crate::passwd::definitions::Definitions;
use crate::passwd::document::Document;

const FILE_NAME: &str = "definitions-seen.json";
const FORMAT: u32 = 1;

const REPLACED: &str = "the cluster has other ones";
const CONFLICT: &str =
    "another node has changed them meanwhile; repeat the edit if it should count";

/// Definitions, and a version of the cluster's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versioned {
    pub(crate) definitions: Definitions,
    pub(crate) version: u64,
}

/// The cluster's definitions, if it shares them.
pub(crate) fn recorded(cluster: &Proposer) -> Result<Option<Versioned>, String> {
    let Some(record) = cluster.record(DEFINITIONS) else {
        return Ok(None);
    };
    Ok(match Change::decode(&record.value)? {
        Change::Definitions(definitions) => Some(Versioned {
            definitions,
            version: record.version,
        }),
        _ => None,
    })
}

/// One node's part in sharing the definitions.
pub(super) struct SharedDefinitions {
    path: PathBuf,
    /// What the file had when the cluster last knew all its edits. Without one, the file holds no edit.
    baseline: Option<Versioned>,
    /// Since then: each version of the file, and the record that it called for. Such a record is older than the present file.
    edits: VecDeque<(Definitions, Definitions)>,
    /// Why a part of those edits does not count. A merge no longer sees that once the cluster has the other parts.
    ignored: Option<String>,
}

/// How to take the users file.
#[derive(Clone, Copy, Default)]
pub(super) struct Circumstances {
    pub(super) is_old_copy: bool,
    pub(super) is_read_only: bool,
    /// The cluster has yet to learn of edited users, and so may have some with a role that the file has dropped.
    pub(super) has_outstanding_users: bool,
}

pub(super) struct Outcome {
    /// The definitions that count, and the version of the record that they were merged with.
    pub(super) merged: Versioned,
    pub(super) proposal: Option<Proposal>,
    /// Why some of the file's definitions do not count.
    pub(super) ignored: Option<String>,
}

impl SharedDefinitions {
    pub(super) fn open(raft_dir: &Path) -> Result<Self, String> {
        let path = raft_dir.join(FILE_NAME);
        Ok(Self {
            baseline: read_stored(&path, FORMAT)?,
            path,
            edits: VecDeque::new(),
            ignored: None,
        })
    }

    /// Whether `file` would take back a change of the definitions, although nobody has edited them in it.
    pub(super) fn is_outdated(&self, file: &Document, record: &Versioned) -> bool {
        let differs = |other: &Versioned| other.definitions != *file.definitions();
        self.baseline.as_ref().is_some_and(differs) && differs(record) && file.has_unedited_keys()
    }

    /// `is_used` says whether a user has a role, once the file's edits of users count.
    pub(super) fn merge(
        &mut self,
        file: &Document,
        record: Versioned,
        how: Circumstances,
        is_used: impl Fn(&str) -> bool,
    ) -> Outcome {
        let (written, current) = (file.definitions(), &record.definitions);
        let Some(baseline) = &mut self.baseline else {
            return Outcome {
                ignored: (written.or(current) != *current).then(|| REPLACED.to_owned()),
                proposal: None,
                merged: record,
            };
        };
        if record.version != baseline.version
            && let Some((edited, _)) = self.edits.iter().rfind(|(_, to)| to == current)
        {
            (baseline.definitions, baseline.version) = (edited.clone(), record.version);
        }
        let seen = &baseline.definitions;
        let mut in_file = match how.is_old_copy {
            // a file that is missing (`users-optional`) has deleted nothing
            _ if file.text().is_empty() => seen.clone(),
            true if file.has_unedited_keys() => seen.clone(),
            true => written.or(seen),
            false => written.clone(),
        };
        let mut picker = Picker {
            has_new_version: record.version != baseline.version,
            is_read_only: how.is_read_only,
            has_conflict: false,
        };
        let mut definitions = picker.merge([&in_file, seen, current]);
        let mut ignored = picker.has_conflict.then(|| CONFLICT.to_owned());
        // one slip in one file must not lock a fleet out of all nodes
        for (name, role) in &current.roles {
            if !definitions.roles.contains_key(name) && is_used(name) {
                definitions.roles.insert(name.clone(), role.clone());
                ignored = Some(format!(
                    "users have the role {name:?}; take it from them before you delete it"
                ));
            }
        }
        if definitions != *current
            && let Err(why) = definitions.check_shareable()
        {
            (definitions, ignored) = (current.clone(), Some(why.to_string()));
        }
        let mut to_record = definitions.clone();
        if how.has_outstanding_users {
            let mut dropped = current.roles.clone();
            dropped.retain(|name, _| !definitions.roles.contains_key(name));
            in_file.roles.extend(dropped.clone());
            to_record.roles.extend(dropped);
        }
        let proposal = (to_record != *current).then(|| Proposal {
            key: DEFINITIONS.to_owned(),
            value: Change::Definitions(to_record.clone()).encode(),
            replaces: record.version,
        });
        let edit = (in_file, to_record);
        if edit.0 != *seen && !self.edits.contains(&edit) {
            if self.edits.len() == EDITS_MAX {
                self.edits.pop_front();
            }
            self.edits.push_back(edit);
        }
        self.ignored = ignored.or_else(|| self.ignored.take());
        Outcome {
            merged: Versioned {
                definitions,
                ..record
            },
            proposal,
            ignored: self.ignored.clone(),
        }
    }

    /// Makes `file` the baseline, once the record at `version` has all its edits.
    pub(super) fn set_baseline(&mut self, file: &Document, version: u64) -> Result<(), String> {
        self.edits.clear();
        self.ignored = None;
        let definitions = file.definitions().clone();
        let baseline = self.baseline.insert(Versioned {
            definitions,
            version,
        });
        write_stored(&self.path, FORMAT, baseline)
    }
}

/// Chooses between the file's entry and the cluster's.
struct Picker {
    has_new_version: bool,
    is_read_only: bool,
    has_conflict: bool,
}

impl Picker {
    /// `sides` are the file, the baseline and the record.
    fn merge(&mut self, sides: [&Definitions; 3]) -> Definitions {
        let names = BTreeSet::from_iter(sides.iter().flat_map(|side| side.roles.keys()));
        let role = |name: &String| {
            let role = self.pick(sides.map(|side| side.roles.get(name)))?;
            Some((name.clone(), role.clone()))
        };
        Definitions {
            roles: names.into_iter().filter_map(role).collect(),
            acl: self.pick(sides.map(|side| &side.acl)).clone(),
        }
    }

    fn pick<T: PartialEq>(&mut self, [file, seen, current]: [T; 3]) -> T {
        if file == seen || file == current {
            return current;
        }
        // a read-only file may have a version that the cluster has taken back since
        let is_conflict = self.has_new_version && (self.is_read_only || current != seen);
        self.has_conflict |= is_conflict;
        if is_conflict { current } else { file }
    }
}

#[cfg(test)]
mod tests {
    use corqtt_port::integrity::with_checksum;

    use super::*;

    /// Each word is a role's name and its rate, such as `a1`.
    fn file(roles: &str) -> Document {
        let role = |word: &str| format!("{}: {{publish-rate: {}}}", &word[..1], &word[1..]);
        let roles = Vec::from_iter(roles.split_whitespace().map(role)).join(", ");
        Document::parse("users.yml", format!("roles: {{{roles}}}")).expect("a valid file")
    }

    fn at(roles: &str, version: u64) -> Versioned {
        let definitions = file(roles).definitions().clone();
        Versioned {
            definitions,
            version,
        }
    }

    fn node(baseline: Option<&str>) -> SharedDefinitions {
        SharedDefinitions {
            path: PathBuf::new(),
            baseline: baseline.map(|roles| at(roles, 1)),
            edits: VecDeque::new(),
            ignored: None,
        }
    }

    fn proposed(outcome: Outcome) -> Option<Definitions> {
        match Change::decode(&outcome.proposal?.value) {
            Ok(Change::Definitions(definitions)) => Some(definitions),
            _ => panic!("no definitions"),
        }
    }

    #[test]
    fn each_role_has_its_latest_change() {
        let plain = Circumstances::default();
        let (mut old_copy, mut read_only) = (plain, plain);
        (old_copy.is_old_copy, read_only.is_read_only) = (true, true);
        #[rustfmt::skip]
        let cases = [
            // file, baseline at version 1, record => in force, something is ignored
            (plain, "", None, ("a1", 1), "a1", false),
            (plain, "a2 b1", None, ("a1", 1), "a1", true),
            (plain, "a1", Some("a1"), ("b1", 2), "b1", false),
            (plain, "a2", Some("a1 c1"), ("a1 b1 c1", 2), "a2 b1", false),
            (plain, "a2 b1", Some("a1"), ("a3", 2), "a3 b1", true),
            (plain, "a2", Some("a1"), ("a3", 1), "a2", false),
            // users have the role u
            (plain, "a2", Some("a1 u1"), ("a1 u1", 1), "a2 u1", true),
            (old_copy, "a2", Some("a1 b1"), ("a1 b1", 1), "a2 b1", false),
            (read_only, "a2", Some("a1 b1"), ("a1 b1", 1), "a2", false),
            (read_only, "a2", Some("a1"), ("a1", 3), "a1", true),
        ];
        for (number, (how, written, seen, (recorded, version), counts, is_ignored)) in
            cases.into_iter().enumerate()
        {
            let outcome = node(seen).merge(&file(written), at(recorded, version), how, |role| {
                role == "u"
            });
            assert_eq!(outcome.merged, at(counts, version), "case {number}");
            assert_eq!(outcome.ignored.is_some(), is_ignored, "case {number}");
            let is_new = counts != recorded;
            assert_eq!(proposed(outcome), is_new.then(|| at(counts, 0).definitions));
        }
    }

    #[test]
    fn a_renamed_role_is_recorded_before_its_users_and_the_old_one_goes_after_them() {
        let mut node = node(Some("a1"));
        let mut step = |record, has_outstanding_users| {
            let how = Circumstances {
                is_read_only: true,
                has_outstanding_users,
                ..Circumstances::default()
            };
            proposed(node.merge(&file("b1"), record, how, |_| false))
        };
        assert_eq!(step(at("a1", 1), true), Some(at("a1 b1", 0).definitions));
        assert_eq!(step(at("a1 b1", 2), true), None);
        assert_eq!(step(at("a1 b1", 2), false), Some(at("b1", 0).definitions));
    }

    #[test]
    fn an_edit_is_later_than_the_record_of_the_edit_before_it() {
        let (mut node, how) = (node(Some("a1")), Circumstances::default());
        node.merge(&file("a2"), at("a1", 1), how, |_| false);
        assert_eq!(
            node.merge(&file("a1"), at("a2", 2), how, |_| false).merged,
            at("a1", 2)
        );
    }

    #[test]
    fn format_1_stays_readable_and_a_later_one_is_refused() {
        const VALUE: &str = r##"{"roles":{"pump":{"acl":{"a/#":2},"username_as_client_id":true,"publish_rate":5}},"acl":{"key":0}}"##;
        let text = "acl: {key: deny}\nroles:\n  pump: {acl: {a/#: write}, username-as-client-id: true, publish-rate: 5}";
        let file = Document::parse("users.yml", text.to_owned()).expect("a valid file");
        let record = format!(r#"{{"Definitions":{VALUE}}}"#).into_bytes();
        assert!(
            matches!(Change::decode(&record), Ok(Change::Definitions(read)) if read == *file.definitions())
        );
        assert_eq!(
            Change::Definitions(file.definitions().clone()).encode(),
            record
        );

        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join(FILE_NAME);
        let stored = format!(r#"{{"format":1,"definitions":{VALUE},"version":7}}"#);
        let mut written = SharedDefinitions::open(folder.path()).expect("no baseline");
        written.set_baseline(&file, 7).expect("written");
        assert_eq!(
            std::fs::read_to_string(&path).expect("read"),
            with_checksum(&stored)
        );
        let read = SharedDefinitions::open(folder.path()).expect("format 1");
        assert_eq!(read.baseline, written.baseline);
        std::fs::write(&path, with_checksum(&stored.replace(":1,", ":2,"))).expect("written");
        assert!(SharedDefinitions::open(folder.path()).is_err());
    }
}
