// SPDX-License-Identifier: Apache-2.0
//! Turns a stopped node whose cluster has lost its majority into a new cluster of one.
//!
//! Everything happens inside the Raft directory, which may be a mount point or contain the store:
//!
//! ```text
//!  1  before-CLUSTER/   a backup of the Raft files, which is kept
//!  2  recovering/       the new cluster is founded here; a start ignores this directory
//!  3  recovered/        the same directory, renamed: from now on the node belongs to the new cluster
//!  4  its files are copied over the old ones, and it is deleted; after a crash the next start repeats this step
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::handover::Fate;
use corqtt_port::kernel::wall_ms;
use corqtt_port::store;
use corqtt_wire::{date_will, encode_will};
use futures_util::future::try_join_all;
use redb::StorageBackend;
use redb::backends::FileBackend;

use super::announce::series;
use super::event::OwnRows;
use super::local_node::{self, LocalNode};
use crate::entry::{Delta, Entry, NodeId, Timeouts, Will};
use crate::level::ProtocolLevel;
use crate::machine::{Answer, Machine, MemberRowCounts, Replica, Role};
use crate::raft::{JOURNAL_FILE, LOG_FILE as LOG, RaftNode, RaftTiming, replay};

const NODE: &str = "node";
/// The files of the Raft directory that hold a node's cluster state.
pub(super) const FILES: [&str; 6] = [
    local_node::COPY,
    NODE,
    LOG,
    JOURNAL_FILE,
    "snapshot",
    "members",
];
const DRAFT: &str = "recovering";
const DECIDED: &str = "recovered";
/// How many entries are proposed together, and how long writing them may take.
const ENTRIES_AT_ONCE: usize = 256;
const WRITE_MAX: Duration = Duration::from_secs(60);

/// A replica that a placement lists on this node.
#[derive(Clone, Debug)]
pub struct StoreCopy {
    pub owner: NodeId,
    /// The owner's name.
    pub name: CompactString,
    /// For [`crate::find_replica`].
    pub replica: u64,
    pub state: CopyState,
}

/// What a placement says of a replica's rows, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CopyState {
    /// It may have only a part of its snapshot, or of the entries that make the snapshot consistent.
    Learner,
    /// It lacks the entries that the other voters have committed without it, if there are any.
    MayLag,
    /// It has every committed entry.
    Complete,
}

/// The cluster state of a stopped node. This value locks the Raft log, so the node cannot start while it exists.
#[derive(Debug)]
pub struct Recovery {
    directory: PathBuf,
    node: NodeId,
    cluster: NonZeroU64,
    tables: Machine,
    _lock: File,
}

impl Recovery {
    /// Reads a Raft directory, after finishing an interrupted recovery in it.
    ///
    /// # Errors
    /// The directory is not a member's, cannot be read or written, or its node is running.
    pub fn read(directory: &Path) -> io::Result<Self> {
        resume(directory)?;
        let (node, cluster) = local_node::member_of(directory)?;
        // try the lock first for a helpful error: opening the log takes the same lock, but fails with a vague message
        drop(lock(directory)?);
        let tables = run(replay(node, directory))?;
        Ok(Self {
            directory: directory.to_owned(),
            node,
            cluster,
            tables,
            _lock: lock(directory)?,
        })
    }

    /// The id of the cluster that a Raft directory belongs to, after finishing an interrupted recovery in it.
    ///
    /// # Errors
    /// The directory exists, and cannot be read or written.
    pub fn cluster_in(directory: &Path) -> io::Result<Option<NonZeroU64>> {
        resume(directory)?;
        match local_node::member_of(directory) {
            Ok((_, cluster)) => Ok(Some(cluster)),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Other) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// This node's Raft id.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// The id of the old cluster.
    #[must_use]
    pub const fn cluster(&self) -> NonZeroU64 {
        self.cluster
    }

    /// The members of the old cluster, including this node.
    #[must_use]
    pub fn members(&self) -> Vec<MemberRowCounts> {
        self.tables.row_counts()
    }

    /// Whether this node's store has replicas.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        !self.tables.placement(self.node).0.replicas.is_empty()
    }

    /// The replicas on this node, including those of its own store. They are ordered by name, and a store's best comes first.
    #[must_use]
    pub fn copies(&self) -> Vec<StoreCopy> {
        let mut copies = Vec::new();
        for owner in self.tables.nodes() {
            let (placement, _) = self.tables.placement(owner.node);
            for (&replica, &Replica { node, role }) in &placement.replicas {
                let state = match role {
                    Role::New | Role::Learner => CopyState::Learner,
                    _ if placement.may_lead_alone(replica, |_| true) => CopyState::Complete,
                    _ => CopyState::MayLag,
                };
                copies.extend((node == self.node).then(|| StoreCopy {
                    owner: owner.node,
                    name: owner.name.clone(),
                    replica,
                    state,
                }));
            }
        }
        copies.sort_by_key(|copy| (copy.name.clone(), Reverse(copy.state)));
        copies
    }

    /// The member that holds a client's persistent session.
    #[must_use]
    pub fn holder_of(&self, client_id: &str) -> Option<NodeId> {
        self.tables.holder_of(client_id)
    }

    /// The sessions that a member has yet to delete from its store, each with the log index and the reason of its end there.
    /// Running hand-overs count as aborted.
    #[must_use]
    pub fn ended_of(&self, node: NodeId) -> BTreeMap<CompactString, (u64, Fate)> {
        let ended = self.tables.ended_of(node).into_iter();
        let ended = ended.chain(self.tables.copies_moving_to(node));
        ended.map(|(id, epoch, fate)| (id, (epoch, fate))).collect()
    }

    /// The list of bans, which also has the records of tenants and withdrawals.
    pub fn bans(&self) -> impl Iterator<Item = &str> {
        self.tables.bans().map(CompactString::as_str)
    }

    /// How many retained wills the new cluster publishes.
    #[must_use]
    pub fn retained_wills(&self) -> usize {
        self.tables.retained_wills().len()
    }

    /// The directory that receives the backup of the old files.
    #[must_use]
    pub fn aside(&self) -> PathBuf {
        self.directory.join(format!("before-{:016x}", self.cluster))
    }

    /// Founds a cluster of this node alone, with the old cluster's bans, retained wills and number of replicas. Returns the
    /// new cluster id. `merged` names the other members whose stores this node has taken over from its copies.
    ///
    /// # Errors
    /// For example, the directory cannot be written, or `dead-node-timeout` is shorter than three leases. The node then
    /// belongs entirely to the old cluster or entirely to the new one.
    pub fn carry_out(
        &self,
        name: &str,
        timeouts: Timeouts,
        merged: &[&str],
    ) -> io::Result<NonZeroU64> {
        let cluster = self.decide(name, timeouts, merged)?;
        install(&self.directory)?;
        Ok(cluster)
    }

    /// Backs up the old files, founds the new cluster in a draft directory, and commits to it by a rename.
    fn decide(&self, name: &str, timeouts: Timeouts, merged: &[&str]) -> io::Result<NonZeroU64> {
        let (directory, draft) = (&self.directory, self.directory.join(DRAFT));
        fs::create_dir_all(self.aside())?;
        mirror(directory, &self.aside())?;
        sync(directory)?;

        if draft.try_exists()? {
            fs::remove_dir_all(&draft)?;
        }
        fs::create_dir(&draft)?;
        // the node keeps its Raft id and its incarnation counter
        fs::copy(directory.join(NODE), draft.join(NODE))?;
        let replicas = self.tables.replicas();
        let (bans, records) = (self.bans(), self.tables.merge_records(self.cluster, merged));
        let wills = self.tables.retained_wills().into_iter();
        let cluster = write_cluster(&draft, name, timeouts, replicas, bans, records, wills)?;

        fs::rename(&draft, directory.join(DECIDED))?;
        sync(directory)?;
        Ok(cluster)
    }
}

/// Makes an empty Raft directory that of a new cluster's only member, for a restore. `records` has the keys and values
/// of its first records. `wills` has the retained wills to publish, each with its client id and encoded user. Returns the
/// cluster id.
///
/// # Errors
/// The directory is a node's or cannot be written, or `dead-node-timeout` is shorter than three leases.
pub fn found_offline(
    directory: &Path,
    name: &str,
    timeouts: Timeouts,
    replicas: u8,
    bans: &[String],
    records: Vec<(String, Vec<u8>)>,
    wills: impl Iterator<Item = (String, Option<Box<str>>, store::Will)>,
) -> io::Result<NonZeroU64> {
    if directory.join(NODE).try_exists()? {
        let text = format!("{} belongs to a node", directory.display());
        return Err(io::Error::new(ErrorKind::AlreadyExists, text));
    }
    let bans = bans.iter().map(String::as_str);
    let first_id = local_node::draw()?.get();
    let wills = wills.zip(0..).map(|((client_id, user, mut will), number)| {
        will.name = first_id.wrapping_add(number).max(1);
        let mut message = encode_will(&will, user.as_deref());
        date_will(&mut message, wall_ms());
        let delay_secs = will.delay_secs;
        (
            client_id.into(),
            Will {
                delay_secs,
                message,
            },
        )
    });
    write_cluster(directory, name, timeouts, replicas, bans, records, wills)
}

/// Founds a cluster of one in a directory without a log. Returns the cluster id.
///
/// The `wills` become rows of an incarnation that never runs, so the node's start makes them due as after a crash.
fn write_cluster<'a>(
    directory: &Path,
    name: &str,
    timeouts: Timeouts,
    replicas: u8,
    bans: impl Iterator<Item = &'a str>,
    records: Vec<(String, Vec<u8>)>,
    wills: impl Iterator<Item = (CompactString, Will)>,
) -> io::Result<NonZeroU64> {
    let (mut local_node, cluster) = (LocalNode::begin(directory)?, local_node::draw()?);
    local_node.set_cluster(cluster)?;
    let (node, name) = (local_node.node, name.into());
    let mut entries = vec![
        Entry::ProtocolLevel(ProtocolLevel::SUPPORTED),
        Entry::Founded { cluster, timeouts },
        Entry::Joined { node, name },
    ];
    entries.extend(bans.map(|ban| Entry::Ban {
        client_id: ban.into(),
        is_banned: true,
    }));
    entries.extend(records.into_iter().map(|(key, value)| Entry::SetRecord {
        key: key.into(),
        value,
        replaces: 0,
    }));
    entries.extend((replicas > 1).then(|| Machine::new(node).replicas_entry(replicas)));
    let row = |(client_id, will)| Delta::Will {
        client_id,
        will: Some(will),
    };
    let own = OwnRows {
        sessions: Vec::new(),
        deltas: wills.map(row).collect(),
    };
    let parts = if own.deltas.is_empty() {
        Vec::new()
    } else {
        series(own)
    };
    let boot = local_node.incarnation;
    let parts = parts
        .into_iter()
        .map(|rows| Entry::Rows { node, boot, rows });
    run(found(node, directory, &entries, &Vec::from_iter(parts)))?;
    Ok(cluster)
}

/// Finishes an interrupted recovery, if there is one. Call this before anything else reads the directory.
pub(super) fn resume(directory: &Path) -> io::Result<()> {
    if !directory.join(DECIDED).is_dir() {
        return Ok(());
    }
    let installed = lock(directory).and_then(|_lock| install(directory));
    installed.map_err(|error| {
        let path = directory.display();
        io::Error::other(format!(
            "the recovery in {path} cannot be finished: {error}"
        ))
    })
}

/// Copies the new cluster's files over the old ones, and removes the directory that they came from.
fn install(directory: &Path) -> io::Result<()> {
    let (decided, draft) = (directory.join(DECIDED), directory.join(DRAFT));
    // this fails if another process has finished the recovery meanwhile
    sync(&decided)?;
    mirror(&decided, directory)?;
    // rename before deleting, so that a half-deleted directory is never taken for a finished recovery
    fs::rename(&decided, &draft)?;
    sync(directory)?;
    fs::remove_dir_all(&draft)
}

/// Writes the log of a cluster of one: `entries`, whose order does not matter, and then the `ordered` ones.
async fn found(
    node: NodeId,
    directory: &Path,
    entries: &[Entry],
    ordered: &[Entry],
) -> io::Result<()> {
    let raft = RaftNode::start(
        node,
        directory,
        RaftTiming::default(),
        Arc::default(),
        Box::new(drop),
    )
    .await;
    let raft = raft.map_err(io::Error::other)?;
    raft.found().await.map_err(io::Error::other)?;
    for some in entries.chunks(ENTRIES_AT_ONCE).chain(ordered.chunks(1)) {
        let proposing = some.iter().map(|entry| raft.propose(entry, WRITE_MAX));
        for agreed in try_join_all(proposing).await.map_err(io::Error::other)? {
            if let Answer::Refused(refusal) = agreed.answer {
                let cause = format!("the new cluster cannot be founded: {refusal:?}");
                return Err(io::Error::other(cause));
            }
        }
    }
    raft.stop().await;
    Ok(())
}

/// Makes the Raft files in `to` equal to those in `from`. The files are overwritten in place, so they keep their owner and
/// their lock.
fn mirror(from: &Path, to: &Path) -> io::Result<()> {
    for name in FILES {
        let (from, to) = (from.join(name), to.join(name));
        if from.try_exists()? {
            fs::copy(&from, &to)?;
            sync(&to)?;
        } else if to.try_exists()? {
            fs::remove_file(&to)?;
        }
    }
    sync(to)
}

/// Deletes the files that hold a node's cluster state.
pub(super) fn clear(directory: &Path) -> io::Result<()> {
    for path in FILES.map(|name| directory.join(name)) {
        if path.try_exists()? {
            fs::remove_file(path)?;
        }
    }
    sync(directory)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Takes the file lock that a running node holds on its Raft log.
pub(super) fn lock(directory: &Path) -> io::Result<File> {
    let file = File::options().write(true).open(directory.join(LOG))?;
    // redb respects a lock of the whole file, but locks only ranges itself
    let ranges = FileBackend::new(file.try_clone()?);
    match file.try_lock() {
        Ok(()) if !ranges.query_lock_range(Unbounded, Unbounded)? => Ok(file),
        Ok(()) | Err(TryLockError::WouldBlock) => Err(io::Error::new(
            ErrorKind::ResourceBusy,
            "another process uses it; stop the node first",
        )),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Runs `task` on a temporary runtime. Dropping that runtime ends Raft's tasks and closes their files.
fn run<T>(task: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().build()?.block_on(task)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bans_stay_and_other_members_go_also_after_a_crash() -> io::Result<()> {
        let directory = crate::testing::Directory::new();
        let path = directory.path();
        let timeouts = Timeouts {
            dead_node: Duration::from_secs(10),
            lease: Duration::from_secs(2),
        };
        let (mut local_node, cluster) = (LocalNode::begin(path)?, local_node::draw()?);
        local_node.set_cluster(cluster)?;
        let entries = [
            Entry::Founded { cluster, timeouts },
            Entry::Joined {
                node: NodeId(local_node::draw()?),
                name: "lost".into(),
            },
            Entry::Ban {
                client_id: "bad".into(),
                is_banned: true,
            },
        ];
        run(found(local_node.node, path, &entries, &[]))?;
        let new = Recovery::read(path)?.decide("own", timeouts, &["lost"])?;
        fs::write(path.join(LOG), "half of a copy")?;

        let after = Recovery::read(path)?;
        assert_eq!((after.cluster(), after.tables.cluster()), (new, Some(new)));
        assert!(
            after
                .tables
                .nodes()
                .map(|row| row.node)
                .eq([local_node.node])
        );
        assert!(after.tables.is_banned("bad"));
        let record = after.tables.record("merged/lost").map(|row| &row.value);
        assert_eq!(
            record,
            Some(&[&[1][..], &cluster.get().to_be_bytes()].concat())
        );

        after.carry_out("own", timeouts, &[])?;
        drop(after);
        let again = Recovery::read(path)?.tables;
        assert_eq!(again.merged_from("lost"), Some(cluster.get()));
        assert_eq!(again.merged_from("own"), None);
        Ok(())
    }
}
