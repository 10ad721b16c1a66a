// SPDX-License-Identifier: Apache-2.0
//! Carries changes of users and rules to all nodes, through the cluster's records.
//!
//! With a users file, a key's record holds its whole entry, and each node writes that to its own file. With a server, a
//! record only names a key for the nodes to drop from their caches. Each node also has a record with the highest version
//! that it has put in force. A node that was down continues from there.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corqtt_cluster::{NodeId, Proposer, RecordError};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::Admin;
use crate::auth::edit::{Edit, EditError};
use crate::auth::passwd::edit::{self as file, Entry};
use crate::blocking::blocking;

const CHANGE: &str = "auth/change/";
/// Records that name changed keys of a server. Keys share them, so that their number is bounded.
const SLOTS: u64 = 4096;
/// How long a change waits for the other nodes.
const SPREAD_MAX: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(500);
/// Attempts while other nodes change the same record.
const TRIES: usize = 8;

/// The value of a record, as JSON.
#[derive(Serialize, Deserialize)]
enum Change {
    File(String, Entry),
    Server(String),
}

impl Change {
    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has no map")
    }
}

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

fn version_of(cluster: &Proposer, key: &str) -> u64 {
    cluster.record(key).map_or(0, |record| record.version)
}

/// Replicates the entry that `key` has after `edit`, and returns the record's version.
pub(super) async fn edit_file(
    cluster: &Proposer,
    path: PathBuf,
    key: String,
    edit: Edit,
) -> Result<u64, EditError> {
    let record = format!("{CHANGE}file/{key}");
    for _ in 0..TRIES {
        cluster.catch_up().await?;
        let replaces = version_of(cluster, &record);
        await_nodes(cluster, replaces, |node| node == cluster.me()).await?;
        let (path, of, edit) = (path.clone(), key.clone(), edit.clone());
        let entry = blocking(move || {
            file::check_writable(&path).and_then(|()| file::edited(&path, &of, edit))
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
    await_nodes(cluster, version, |_| true).await
}

async fn await_nodes(
    cluster: &Proposer,
    version: u64,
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
    timeout(SPREAD_MAX, all_have_it).await.map_err(|_| {
        let nodes = behind().join(", ");
        EditError::Failed(format!(
            "a stored change of this user is not in force on {nodes} yet; see the log there"
        ))
    })
}

impl Admin {
    /// Puts the changes of all nodes in force on this one, until the runtime ends.
    pub(crate) async fn follow(self: Arc<Self>, cluster: Proposer) {
        let (mut records, mut is_failing) = (cluster.watch_records(), false);
        while records.changed().await.is_ok() {
            while let Err(error) = self.apply_changes(&cluster).await {
                if !std::mem::replace(&mut is_failing, true) {
                    log::warn!(
                        "a change of users is not in force on this node yet, retrying: {error}"
                    );
                }
                sleep(RETRY).await;
            }
            is_failing = false;
        }
    }

    async fn apply_changes(&self, cluster: &Proposer) -> Result<(), EditError> {
        let pending = || cluster.records_after(CHANGE, progress(cluster, cluster.me()));
        if pending().is_empty() {
            return Ok(());
        }
        // after a restart, raft replays changes that this node has long had
        while cluster.catch_up().await.is_err() {
            sleep(RETRY).await;
        }
        let (mut entries, mut keys, mut latest) = (Vec::new(), Vec::new(), None);
        for (_, record) in pending() {
            match serde_json::from_slice(&record.value) {
                Ok(Change::File(key, entry)) => entries.push((key, entry)),
                Ok(Change::Server(key)) => keys.push(key),
                Err(_) => {
                    return Err(EditError::Failed(
                        "it comes from a later release".to_owned(),
                    ));
                }
            }
            latest = latest.max(Some(record.version));
        }
        if !entries.is_empty() {
            self.write_file(entries).await?;
        }
        if !keys.is_empty() {
            self.forget(keys).await;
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
