// SPDX-License-Identifier: Apache-2.0
//! The users of a users file in a cluster: the latest change of a user wins, whether the API or an editor made it.
//!
//! A user who was ever changed has a record in the cluster, which counts instead of the file's entry. A node finds the edits of
//! its file by comparing it with its [`Baseline`], and turns them into records. A stored password that was replaced or deleted is
//! *retired*, and is not taken from a file again. A copy of a file that `init` or a node has written earlier holds no edit.
//!
//! No node writes a read-only file, so each change of it is the operator's, even one that goes back to an earlier version.
//!
//! The roles and common rules follow the same rules; see [`definitions`].

mod baseline;
mod changeovers;
pub(super) mod definitions;
pub(super) mod imports;
mod latest;
mod merge;
mod records;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use corqtt_cluster::Proposer;

use super::passwd::document::Document;
use super::passwd::edit::{Changes, Entry};
use super::passwd::is_read_only;

use baseline::{Baseline, Seen};
use definitions::{Circumstances, SharedDefinitions, Versioned};
use latest::Latest;
use merge::{Ignored, Sides};
use records::{PasswordDigest, Recorded, Retired};

pub(super) use records::{
    CHANGE, Change, DEFINITIONS, Proposal, all_retired, retired_key, user_key,
};

/// Edits of one user, or of the definitions, that are remembered while the cluster has yet to learn of them.
const EDITS_MAX: usize = 16;

/// One node's part in sharing the users.
pub(super) struct SharedUsers {
    cluster: Proposer,
    baseline_path: PathBuf,
    /// `None` until the first merge of a node that has stored none.
    baseline: Option<Baseline>,
    latest: Latest,
    definitions: SharedDefinitions,
    /// `None`: the next merge looks at every user.
    settled: Option<Settled>,
    /// The highest version that this node had put in force before this start.
    progress: u64,
    /// Each user's edits since the baseline, the latest last: the file's entry, and the entry to record. A record that equals one
    /// of them is older than the file, whichever node has set it.
    edits: BTreeMap<String, VecDeque<(Entry, Entry)>>,
    /// Passwords that the cluster has yet to retire.
    retiring: BTreeMap<String, BTreeSet<PasswordDigest>>,
    has_warned_of_file: bool,
}

/// The file that last became the baseline. A merge need not look at a user in whom it, the present file and the cluster agree.
struct Settled {
    file: Document,
    /// The users in whom they have differed since.
    unsettled: BTreeSet<String>,
}

/// The outcome of comparing the file with the baseline and the records.
#[derive(Default)]
pub(super) struct Merged {
    /// What counts instead of the file's contents.
    pub(super) overrides: Changes,
    /// Why some of the file's roles and common rules do not count.
    pub(super) ignored_definitions: Option<String>,
    /// Of their record, if there is one.
    definitions_version: Option<u64>,
    /// The file is an old copy, whose differences from the baseline do not count.
    pub(super) is_old: bool,
    /// The users that the file adds, and those that it deletes.
    pub(super) added: Vec<String>,
    pub(super) deleted: Vec<String>,
    outstanding: Outstanding,
    outstanding_definitions: Option<Proposal>,
    ignored: Vec<(String, Ignored)>,
}

/// Records that are to be set.
#[derive(Default)]
pub(super) struct Outstanding {
    retirements: Vec<Proposal>,
    changes: Vec<Proposal>,
    additions: Vec<Proposal>,
}

impl SharedUsers {
    /// # Errors
    /// The baseline in `raft_dir` cannot be read.
    pub(super) fn open(cluster: Proposer, raft_dir: &Path, progress: u64) -> Result<Self, String> {
        let baseline_path = raft_dir.join(baseline::FILE_NAME);
        Ok(Self {
            baseline: Baseline::read(&baseline_path)?,
            baseline_path,
            latest: Latest::default(),
            definitions: SharedDefinitions::open(raft_dir)?,
            settled: None,
            cluster,
            progress,
            edits: BTreeMap::new(),
            retiring: BTreeMap::new(),
            has_warned_of_file: false,
        })
    }

    /// Compares `file`, the users file at `path`, with the baseline and the records.
    pub(super) fn merge(&mut self, path: &Path, file: &Document) -> Result<Merged, String> {
        self.settled.take_if(|_| file.text().is_empty());
        let definitions = self.read_records()?;
        let recorded = self.latest.users();
        let is_read_only = is_read_only(path);
        let written_up_to = if is_read_only { 0 } else { self.progress };
        let baseline = self
            .baseline
            .get_or_insert_with(|| Baseline::first(file, recorded, written_up_to));
        let names: BTreeSet<String> = match &mut self.settled {
            Some(settled) => {
                let edited = settled.file.changes_to(file).into_keys();
                settled.unsettled.extend(edited);
                settled.unsettled.clone()
            }
            None => {
                let names = file.names().chain(recorded.keys().map(String::as_str));
                names.chain(baseline.names()).map(Into::into).collect()
            }
        };
        let differs = |name: &String| !merge::is_same(&file.user(name), baseline.entry(name));
        let is_outdated = |record| self.definitions.is_outdated(file, record);
        let mut merged = Merged {
            is_old: !is_read_only
                && (names.iter().any(differs) || definitions.as_ref().is_some_and(is_outdated))
                && is_copy(file, baseline, recorded, &self.cluster),
            ..Merged::default()
        };
        for name in names {
            let (written, record) = (file.user(&name), recorded.get(&name));
            let (seen, version) = (baseline.seen(&name), record.map_or(0, |it| it.version));
            if let Some(record) = record.filter(|_| version != seen.version)
                && let Some(edits) = self.edits.get(&name)
                && let Some((edited, _)) = edits
                    .iter()
                    .rfind(|(_, to)| merge::is_same(to, &record.entry))
            {
                let entry = edited.clone();
                *seen = Seen { entry, version };
            }
            // a file that is missing (`users-optional`) has deleted nobody
            if file.text().is_empty() {
                seen.entry = None;
            }
            let in_file = match merged.is_old {
                true => seen.entry.clone(),
                false => written.clone(),
            };
            let sides = Sides {
                file: &in_file,
                seen,
                record,
                is_read_only,
            };
            let is_retired = |password: &str| {
                !file.restores_users() && Retired::of(&self.cluster, &name).has(password)
            };
            let outcome = merge::merge(&sides, is_retired);
            for password in &outcome.replaced_passwords {
                let retiring = self.retiring.entry(name.clone()).or_default();
                retiring.insert(PasswordDigest::of(password));
            }
            if !outcome.is_edited {
                // from now on an edit is later than this record
                seen.version = version;
            }
            if !merge::is_same(&outcome.entry, &written) {
                merged
                    .overrides
                    .users
                    .insert(name.clone(), outcome.entry.clone());
            }
            merged
                .ignored
                .extend(outcome.ignored.map(|why| (name.clone(), why)));
            if outcome.is_new {
                if merge::is_same(&outcome.entry, &None) {
                    merged.deleted.push(name.clone());
                } else if merge::is_same(&seen.entry, &None) {
                    merged.added.push(name.clone());
                }
                let proposals = match merge::is_same(&seen.entry, &None) {
                    true => &mut merged.outstanding.additions,
                    false => &mut merged.outstanding.changes,
                };
                proposals.push(Proposal {
                    key: user_key(&name),
                    value: Change::File(name.clone(), outcome.entry.clone()).encode(),
                    replaces: record.map_or(0, |it| it.own_version),
                });
            }
            if outcome.is_edited && outcome.ignored != Some(Ignored::Conflict) {
                let (edits, edit) = (
                    self.edits.entry(name).or_default(),
                    (in_file, outcome.entry),
                );
                edits.retain(|earlier| *earlier != edit);
                if edits.len() == EDITS_MAX {
                    edits.pop_front();
                }
                edits.push_back(edit);
            }
        }
        if let Some(record) = definitions {
            self.merge_definitions(file, record, is_read_only, &mut merged);
        }
        Ok(merged)
    }

    /// Updates the copy of the cluster's users, and returns the definitions of the same moment, which have those users' roles.
    fn read_records(&mut self) -> Result<Option<Versioned>, String> {
        loop {
            let before = definitions::recorded(&self.cluster)?;
            match (self.latest.update(&self.cluster)?, &mut self.settled) {
                (Some(news), Some(settled)) => settled.unsettled.extend(news),
                _ => self.settled = None,
            }
            let version = self.cluster.record(DEFINITIONS).map(|it| it.version);
            if version == before.as_ref().map(|it| it.version) {
                return Ok(before);
            }
        }
    }

    fn merge_definitions(
        &mut self,
        file: &Document,
        record: Versioned,
        is_read_only: bool,
        merged: &mut Merged,
    ) {
        let how = Circumstances {
            is_old_copy: merged.is_old,
            is_read_only,
            has_outstanding_users: !merged.outstanding.is_empty(),
        };
        let overrides = &merged.overrides.users;
        let is_used = |role: &str| {
            let slots = file.slots().iter();
            let of_file = slots.filter(|slot| !overrides.contains_key(&slot.name));
            let mut users = (of_file.map(|slot| &slot.user)).chain(overrides.values().flatten());
            users.any(|user| user.roles.iter().any(|own| own == role))
        };
        let outcome = self.definitions.merge(file, record, how, is_used);
        let Versioned {
            definitions,
            version,
        } = outcome.merged;
        merged.overrides.definitions = Some(definitions).filter(|it| it != file.definitions());
        merged.definitions_version = Some(version);
        merged.ignored_definitions = outcome.ignored;
        merged.outstanding_definitions = outcome.proposal;
    }

    /// The records that `merged` calls for.
    pub(super) fn outstanding(&mut self, merged: &mut Merged) -> Outstanding {
        // no user is recorded before its role is
        if let Some(definitions) = merged.outstanding_definitions.take() {
            return Outstanding {
                changes: vec![definitions],
                ..Outstanding::default()
            };
        }
        let mut outstanding = std::mem::take(&mut merged.outstanding);
        self.retiring.retain(|name, passwords| {
            let proposal = Retired::of(&self.cluster, name).with(passwords);
            let is_missing = proposal.is_some();
            outstanding.retirements.extend(proposal);
            is_missing
        });
        outstanding
    }

    /// Makes `file` the baseline. `merged` must have left nothing outstanding.
    pub(super) fn set_baseline(
        &mut self,
        file: &Document,
        merged: &Merged,
        is_up_to_date: bool,
    ) -> Result<(), String> {
        if let Some((first, why)) = merged.ignored.first() {
            log::warn!(user = first.as_str(), users = merged.ignored.len(); "an edit of the users file is ignored: {why}");
        }
        self.edits.clear();
        // an old copy that cannot be rewritten does not become the baseline, since it may lack users that have no record
        if let Some(baseline) = &self.baseline
            && merged.is_old
            && !is_up_to_date
        {
            return baseline.write(&self.baseline_path);
        }
        if let Some(version) = merged.definitions_version {
            self.definitions.set_baseline(file, version)?;
        }
        let recorded = self.latest.users();
        match (self.settled.take(), &mut self.baseline) {
            (Some(settled), _) if settled.unsettled.is_empty() => {}
            (Some(settled), Some(baseline)) => {
                for name in &settled.unsettled {
                    baseline.update(name, file.user(name), recorded.get(name));
                }
                baseline.write(&self.baseline_path)?;
            }
            (_, baseline) => {
                let baseline = baseline.insert(Baseline::of(file, recorded));
                baseline.write(&self.baseline_path)?;
            }
        }
        let overridden = merged.overrides.users.keys().filter(|_| !is_up_to_date);
        self.settled = Some(Settled {
            file: file.clone(),
            unsettled: overridden.cloned().collect(),
        });
        Ok(())
    }

    pub(super) fn warn_of_outdated_file(&mut self, overrides: &Changes, error: &anyhow::Error) {
        if !std::mem::replace(&mut self.has_warned_of_file, true) {
            log::warn!(users = overrides.users.len(); "the users file lacks changes from other nodes, which are in force all the same: {error:#}");
        }
    }
}

impl Outstanding {
    pub(super) const fn is_empty(&self) -> bool {
        self.retirements.is_empty() && self.changes.is_empty() && self.additions.is_empty()
    }

    /// In the order in which they must be set. No password is replaced before it is retired, and a node that admits an edit's
    /// new users also has that edit's deletions and changed rules.
    pub(super) fn into_steps(self) -> [Vec<Proposal>; 3] {
        [self.retirements, self.changes, self.additions]
    }
}

/// The users that have a record and no entry.
pub(super) fn deleted(cluster: &Proposer) -> Result<Vec<String>, String> {
    let mut users = imports::users(cluster)?;
    users.retain(|_, record| merge::is_same(&record.entry, &None));
    Ok(users.into_keys().collect())
}

/// Whether a node has had the cluster's users in force, with this Raft directory.
pub(super) fn has_baseline(raft_dir: &Path) -> bool {
    raft_dir.join(baseline::FILE_NAME).exists()
}

/// Whether the users of `file` are as `init` or a node has written them. A file of another cluster, none of whose passwords is
/// known here, is no copy.
fn is_copy(
    file: &Document,
    baseline: &Baseline,
    recorded: &BTreeMap<String, Recorded>,
    cluster: &Proposer,
) -> bool {
    let mut passwords = file
        .users()
        .filter_map(|(name, user)| Some((name, user.password?)))
        .peekable();
    let is_known = |(name, stored): (&str, String)| {
        let current = recorded.get(name).map_or(&None, |record| &record.entry);
        [current, baseline.entry(name)]
            .map(merge::password)
            .contains(&Some(stored.as_str()))
            || Retired::of(cluster, name).has(&stored)
    };
    file.is_unedited() && (passwords.peek().is_none() || passwords.any(is_known))
}
