// SPDX-License-Identifier: Apache-2.0
//! The state that the tasks of one replica share.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use corqtt_port::locks::lock;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;

use super::log::Log;
use super::machine::Raft;
use super::protocol::{Answer, Request, Response};
use super::storage::{LocalStores, ReplicaEngine, SnapshotSource};
use super::view::{MainRaft, View};
use super::writer::LogWriter;
use crate::entry::NodeId;
use crate::machine::ReplicaId;
use crate::raft::Term;

/// What all replicas of a node use.
#[derive(Clone)]
pub(super) struct Host {
    pub(super) main: Arc<dyn MainRaft>,
    pub(super) stores: Arc<dyn LocalStores>,
    pub(super) views: watch::Receiver<Arc<View>>,
}

impl Host {
    pub(super) fn view(&self) -> Arc<View> {
        self.views.borrow().clone()
    }
}

/// What a leader knows of another replica.
#[derive(Clone, Debug, Default)]
pub(super) struct Follower {
    /// The replica has synced the log up to this index.
    pub(super) matched: u64,
    pub(super) answered_at: Option<Instant>,
    pub(super) is_full: bool,
    /// The replica has lost entries that it had synced.
    pub(super) has_reverted: bool,
    pub(super) transfer: Transfer,
    /// The bytes of log that the replica lacks.
    pub(super) lag_bytes: u64,
    /// The replica answers, and has what the leader had a moment ago.
    pub(super) is_current: bool,
}

impl Follower {
    pub(super) fn has_answered_within(&self, time: Duration) -> bool {
        self.answered_at.is_some_and(|at| at.elapsed() < time)
    }
}

/// The progress of a snapshot. It outlasts openraft's attempts, which each failed request ends.
#[derive(Clone, Debug, Default)]
pub(super) struct Transfer {
    pub(super) cursor: Vec<u8>,
    pub(super) bytes: u64,
    /// The leader's last index after the last page. The pages may have rows of entries up to it.
    pub(super) ended_at: Option<u64>,
}

/// What a follower knows of its leader, and of its own engine.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Following {
    pub(super) leader_purged: u64,
    pub(super) applied: u64,
    /// The engine has no room for the next entries.
    pub(super) is_full: bool,
    /// When the log last had all that the leader had committed.
    pub(super) current_at: Option<Instant>,
}

pub(super) struct LocalReplica {
    pub(super) host: Host,
    pub(super) owner: NodeId,
    pub(super) directory: PathBuf,
    pub(super) writer: LogWriter,
    /// `None` for the primary, whose engine belongs to the store thread.
    pub(super) engine: Option<Arc<dyn ReplicaEngine>>,
    /// Locked while Raft starts or stops.
    pub(super) raft: tokio::sync::Mutex<Option<Raft>>,
    followers: Mutex<BTreeMap<ReplicaId, Follower>>,
    following: Mutex<Following>,
    /// The term of the last vote that an earlier process has cast.
    opened_term: Term,
}

impl LocalReplica {
    pub(super) fn new(
        host: Host,
        owner: NodeId,
        directory: PathBuf,
        writer: LogWriter,
        engine: Option<Arc<dyn ReplicaEngine>>,
    ) -> Self {
        let vote = writer.log().lock().vote();
        Self {
            opened_term: vote.map_or_default(|vote| vote.leader_id.term),
            host,
            owner,
            directory,
            writer,
            engine,
            raft: tokio::sync::Mutex::default(),
            followers: Mutex::default(),
            following: Mutex::default(),
        }
    }

    pub(super) const fn id(&self) -> ReplicaId {
        self.writer.id()
    }

    pub(super) fn log(&self) -> MutexGuard<'_, Log> {
        self.writer.log().lock()
    }

    pub(super) fn source(&self) -> Arc<dyn SnapshotSource> {
        match &self.engine {
            Some(engine) => engine.clone(),
            None => self.host.stores.clone(),
        }
    }

    pub(super) fn followers(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, Follower>> {
        lock(&self.followers)
    }

    pub(super) fn follower<T>(&self, id: ReplicaId, with: impl FnOnce(&mut Follower) -> T) -> T {
        with(self.followers().entry(id).or_default())
    }

    pub(super) fn following(&self) -> MutexGuard<'_, Following> {
        lock(&self.following)
    }

    /// Whether rows may be proposed.
    pub(super) fn leads(&self) -> bool {
        self.writer.progress().borrow().leader.is_some()
    }

    pub(super) fn set_leader(&self, raft: Option<&Raft>) {
        if raft.is_some() != self.leads() {
            if let Some(raft) = raft {
                let term = raft.metrics().borrow_watched().current_term;
                assert!(
                    term > self.opened_term,
                    "rule 4: a restarted leader wins a new election"
                );
            }
            self.writer
                .update(|progress| progress.leader = raft.cloned());
        }
    }

    /// Whether this replica leads, and is linked to most voters.
    pub(super) fn reaches_majority(&self) -> bool {
        let view = self.host.view();
        let owner = view.nodes.get(&self.owner);
        let replicas = || {
            owner
                .iter()
                .flat_map(|node| node.placement.replicas.values())
        };
        let reached = replicas().filter(|copy| copy.votes() && view.is_linked(copy.node));
        self.leads() && 2 * reached.count() > replicas().filter(|copy| copy.is_counted()).count()
    }

    /// Whether this leader and the voters other than `follower` are a majority that has the log up to `index`.
    pub(super) fn has_majority_without(&self, follower: ReplicaId, index: u64) -> bool {
        let (view, followers) = (self.host.view(), self.followers());
        let has_it =
            |id| id == self.id() || followers.get(&id).is_some_and(|peer| peer.matched >= index);
        view.nodes.get(&self.owner).is_some_and(|owner| {
            let replicas = || owner.placement.replicas.iter();
            let others =
                replicas().filter(|(id, copy)| copy.votes() && **id != follower && has_it(**id));
            2 * others.count() > replicas().filter(|(_, copy)| copy.is_counted()).count()
        })
    }

    /// Ends the replica. A follower is then replaced, and a primary ends its process.
    pub(super) fn fail(&self, why: impl Display) {
        self.writer
            .update(|progress| _ = progress.failure.get_or_insert_with(|| why.to_string()));
    }

    pub(super) fn failure(&self) -> Option<String> {
        let failure = self.writer.progress().borrow().failure.clone();
        self.writer.log().damage().or(failure)
    }

    /// Why the engine is damaged. The log can still vote, and bring another replica up to date.
    pub(super) fn engine_damage(&self) -> Option<String> {
        self.engine.as_ref()?.damage()
    }

    /// The node of another replica of this store, if there is a link to it.
    pub(super) fn linked_node(&self, id: ReplicaId) -> Option<NodeId> {
        let view = self.host.view();
        let placement = &view.nodes.get(&self.owner)?.placement;
        let node = placement.replicas.get(&id)?.node;
        view.is_linked(node).then_some(node)
    }

    /// Sends a request to another replica of this store. `None`: it was refused, or has failed.
    pub(super) async fn ask(
        &self,
        to: ReplicaId,
        request: Request,
        rows: Vec<Bytes>,
    ) -> Option<Answer> {
        let is_background = matches!(request, Request::Page(_));
        let request = request.encode(self.id(), to, rows);
        let response = self
            .host
            .main
            .ask(self.linked_node(to)?, request, is_background)
            .await?;
        let Response { is_full, answer } = postcard::from_bytes(&response).ok()?;
        self.follower(to, |follower| follower.is_full = is_full);
        answer
    }
}
