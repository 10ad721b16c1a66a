// SPDX-License-Identifier: Apache-2.0
//! Carries changes of users and rules to all nodes, through the cluster's records.
//!
//! With a users file, a key's record holds its whole entry (see [`crate::shared_users`]). With a server, a
//! record only names a key for the nodes to drop from their caches. Each node also has a record with the highest version
//! that it has put in force. A node that was down continues from there.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corqtt_cluster::{NodeId, Proposer, RecordError};
use corqtt_platform::blocking::blocking;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::Admin;
use crate::edit::{Edit, EditError};
use crate::loader::Loader;
use crate::passwd::edit::{self as file, Entries};
use crate::shared_users::{
    CHANGE, Change, DEFINITIONS, Proposal, SharedUsers, has_baseline, imports, user_key,
};

/// Records that name changed keys of a server. Keys share them, so that their number is bounded.
const SLOTS: u64 = 4096;
/// How long a change waits for the other nodes.
const SPREAD_MAX: Duration = Duration::from_secs(10);
/// An import waits this much longer for each of its users, whom every node has to merge and write.
const SPREAD_PER_USER: Duration = Duration::from_micros(200);
pub(super) const RETRY: Duration = Duration::from_millis(500);
/// Attempts while other nodes change the same record.
pub(super) const TRIES: usize = 8;
/// Records that are proposed at a time, when a file has many edits.
const PROPOSING_MAX: usize = 64;
/// Between two looks at whether a starting node has its lease. Logins wait meanwhile.
const LEASE_POLL: Duration = Duration::from_millis(20);
/// With `minority-start`, a node without a lease takes clients after this time.
const CUT_OFF_AFTER: Duration = Duration::from_secs(10);

impl From<RecordError> for EditError {
    fn from(error: RecordError) -> Self {
        Self::Failed(error.to_string())
    }
}

fn progress_key(node: NodeId) -> String {
    format!("auth/applied/{:016x}", node.0)
}

/// The highest version that `node` has put in force.
fn progress(cluster: &Proposer, node: NodeId) -> u64 {
    let record = cluster.record(&progress_key(node));
    record
        .and_then(|record| record.value.try_into().ok())
        .map_or(0, u64::from_be_bytes)
}

pub(super) fn version_of(cluster: &Proposer, key: &str) -> u64 {
    cluster.record(key).map_or(0, |record| record.version)
}

/// Replicates the entry that `key` has after `edit`, and returns the record's version.
pub(super) async fn edit_file(
    cluster: &Proposer,
    loader: &Arc<Loader>,
    path: PathBuf,
    key: String,
    edit: Edit,
) -> Result<u64, EditError> {
    let record = user_key(&key);
    for _ in 0..TRIES {
        cluster.catch_up().await?;
        let replaces = version_of(cluster, &record);
        let others = [imports::LIST, DEFINITIONS].map(|key| version_of(cluster, key));
        let latest = others.into_iter().fold(replaces, u64::max);
        await_nodes(cluster, latest, SPREAD_MAX, |node| node == cluster.me()).await?;
        let (loader, path, name, edit) = (loader.clone(), path.clone(), key.clone(), edit.clone());
        let entry = blocking(move || {
            let document = file::read_writable(&path, loader.document())?;
            file::edited(&document, &name, edit, loader.entries(&name))
        })
        .await?;
        let value = Change::File(key.clone(), entry).encode();
        if let Some(version) = cluster.set_record(&record, value, replaces).await? {
            return Ok(version);
        }
    }
    Err(EditError::Failed(
        "other nodes keep changing this user; try again".to_owned(),
    ))
}

/// Puts every change so far in force on this node, and returns the version up to which it has them.
pub(super) async fn begin_import(cluster: &Proposer) -> Result<u64, EditError> {
    await_all_changes(cluster).await?;
    Ok(progress(cluster, cluster.me()))
}

/// Replicates new users in one change, unless another node has changed one of them or imported others since `basis`. Returns
/// the version of that change.
pub(super) async fn import(
    cluster: &Proposer,
    basis: u64,
    entries: Entries,
) -> Result<u64, EditError> {
    let (replaces, reader) = (version_of(cluster, imports::LIST), cluster.clone());
    let prepare = move || (imports::needed(&reader), imports::split(&entries), entries);
    let (listed, parts, entries) = blocking(prepare).await;
    let mut listed = listed.map_err(EditError::Failed)?;
    for (key, value) in parts {
        cluster.set_record(&key, value, 0).await?;
        listed.push(key);
    }
    let changes = cluster.records_after(CHANGE, basis);
    let is_overtaken = changes
        .iter()
        .any(|(_, record)| match Change::decode(&record.value) {
            Ok(Change::File(name, _)) => entries.contains_key(&name),
            other => matches!(other, Ok(Change::Imports(_))),
        });
    let version = match is_overtaken {
        true => None,
        false => {
            cluster
                .set_record(imports::LIST, Change::Imports(listed).encode(), replaces)
                .await?
        }
    };
    let why = "no user was added, since another node has added users meanwhile; try again";
    let version = version.ok_or_else(|| EditError::Unsupported(why.to_owned()))?;
    for (key, replaces) in imports::abandoned(cluster).unwrap_or_default() {
        // the next import tries again
        if cluster
            .set_record(&key, Vec::new(), replaces)
            .await
            .is_err()
        {
            break;
        }
    }
    Ok(version)
}

/// Tells the other nodes that a server's `key` has changed. If that fails, their `cache.ttl` applies.
pub(super) async fn announce(cluster: &Proposer, key: String) -> Option<u64> {
    let record = format!("{CHANGE}slot/{}", xxh3_64(key.as_bytes()) % SLOTS);
    let value = Change::Server(key).encode();
    for _ in 0..TRIES {
        match cluster
            .set_record(&record, value.clone(), version_of(cluster, &record))
            .await
        {
            Ok(None) => {}
            Ok(version) => return version,
            Err(error) => {
                log::warn!("other nodes see this change of a user only within cache.ttl: {error}");
                break;
            }
        }
    }
    None
}

/// Waits until every node that is up has put `version` in force.
pub(super) async fn await_members(cluster: &Proposer, version: u64) -> Result<(), EditError> {
    await_nodes(cluster, version, SPREAD_MAX, |_| true).await
}

/// As [`await_members`], for an import of so many users.
pub(super) async fn await_import(
    cluster: &Proposer,
    version: u64,
    users: usize,
) -> Result<(), EditError> {
    let limit = SPREAD_MAX + SPREAD_PER_USER * users as u32;
    await_nodes(cluster, version, limit, |_| true).await
}

/// Waits until this node has put every change so far in force.
pub(super) async fn await_all_changes(cluster: &Proposer) -> Result<(), EditError> {
    cluster.catch_up().await?;
    let pending = cluster.records_after(CHANGE, progress(cluster, cluster.me()));
    let latest = pending.iter().map(|(_, record)| record.version).max();
    await_nodes(cluster, latest.unwrap_or(0), SPREAD_MAX, |node| {
        node == cluster.me()
    })
    .await
}

async fn await_nodes(
    cluster: &Proposer,
    version: u64,
    limit: Duration,
    counts: impl Fn(NodeId) -> bool,
) -> Result<(), EditError> {
    let behind = || -> Vec<String> {
        let members = cluster.status().members.into_iter();
        let up = members.filter(|member| {
            member.row.node == cluster.me() || (member.is_linked && !member.row.is_dead)
        });
        let behind = up.filter(|member| {
            counts(member.row.node) && progress(cluster, member.row.node) < version
        });
        behind.map(|member| member.row.name.to_string()).collect()
    };
    let mut records = cluster.watch_records();
    let all_have_it = async {
        while !behind().is_empty() {
            // a node that goes down changes no record
            if let Ok(Err(_)) = timeout(RETRY, records.changed()).await {
                sleep(RETRY).await;
            }
        }
    };
    timeout(limit, all_have_it).await.map_err(|_| {
        let nodes = behind().join(", ");
        EditError::Failed(format!(
            "a stored change of users or roles is not in force on {nodes} yet; see the log there"
        ))
    })
}

/// Sets records. One that another node has changed meanwhile is left to the next merge.
async fn propose(cluster: &Proposer, proposals: Vec<Proposal>) -> Result<(), RecordError> {
    let set = |it: Proposal| async move {
        cluster
            .set_record(&it.key, it.value, it.replaces)
            .await
            .map(drop)
    };
    let setting = stream::iter(proposals).map(set);
    setting.buffer_unordered(PROPOSING_MAX).try_collect().await
}

impl Admin {
    /// Puts the changes of all nodes in force on this one, and tells them of its file's edits, until the runtime ends.
    pub async fn follow(self: Arc<Self>, cluster: Proposer) {
        let _ = self.cluster.set(cluster.clone());
        self.await_lease(&cluster).await;
        let mut records = cluster.watch_records();
        retry(|| self.share_users(&cluster)).await;
        let (admin, agreeing) = (self.clone(), cluster.clone());
        tokio::spawn(async move { admin.agree_on_definitions(&agreeing).await });
        loop {
            retry(|| self.apply_changes(&cluster)).await;
            let has_changes = async {
                while records.changed().await.is_ok() {
                    let applied = progress(&cluster, cluster.me());
                    if !cluster.records_after(CHANGE, applied).is_empty() {
                        return;
                    }
                }
                std::future::pending().await
            };
            tokio::select! {
                () = has_changes => {}
                () = self.loader.reloaded() => {}
            }
        }
    }

    /// After a start, Raft replays records that are long outdated.
    async fn await_lease(&self, cluster: &Proposer) {
        let began = Instant::now();
        // the file of a new or replaced node may lack a whole fleet, which it would refuse for good
        let may_trust_file = self.minority_start && has_baseline(&self.raft_dir);
        while !cluster.status().is_current() {
            if may_trust_file && began.elapsed() >= CUT_OFF_AFTER {
                self.loader.trust_file();
            }
            sleep(LEASE_POLL).await;
        }
    }

    async fn share_users(&self, cluster: &Proposer) -> Result<(), EditError> {
        let (loader, raft_dir) = (self.loader.clone(), self.raft_dir.clone());
        let (applied, cluster) = (progress(cluster, cluster.me()), cluster.clone());
        let share =
            move || SharedUsers::open(cluster, &raft_dir, applied).map(|it| loader.share(it));
        blocking(share).await.map_err(EditError::Failed)
    }

    async fn apply_changes(&self, cluster: &Proposer) -> Result<(), EditError> {
        let (mut keys, mut latest) = (Vec::new(), None);
        for (_, record) in cluster.records_after(CHANGE, progress(cluster, cluster.me())) {
            if let Change::Server(key) = Change::decode(&record.value).map_err(EditError::Failed)? {
                keys.push(key);
            }
            latest = latest.max(Some(record.version));
        }
        if !keys.is_empty() {
            self.forget(keys).await;
        }
        loop {
            let loader = self.loader.clone();
            let outstanding = blocking(move || loader.merge()).await;
            let outstanding = outstanding.map_err(EditError::Failed)?;
            if outstanding.is_empty() {
                break;
            }
            for step in outstanding.into_steps() {
                propose(cluster, step).await?;
            }
        }
        if let Some(latest) = latest {
            let own = progress_key(cluster.me());
            cluster
                .set_record(&own, latest.to_be_bytes().into(), version_of(cluster, &own))
                .await?;
        }
        Ok(())
    }
}

async fn retry<F: Future<Output = Result<(), EditError>>>(attempt: impl Fn() -> F) {
    let mut is_logged = false;
    while let Err(error) = attempt().await {
        if !std::mem::replace(&mut is_logged, true) {
            log::warn!("a change of users is not in force on all nodes yet, retrying: {error}");
        }
        sleep(RETRY).await;
    }
}
