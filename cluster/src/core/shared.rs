// SPDX-License-Identifier: Apache-2.0
//! The state that all tasks of the cluster thread share, and look-ups in that state.
//!
//! The broker reads it from other threads through a [`crate::Proposer`]. No blocking lock is held across an await.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::departure::Departure;
use corqtt_port::locks::lock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::admin::Admin;
use super::broken_links::BrokenLinks;
use super::callers::Callers;
use super::detector::Detector;
use super::event::{CoreEvent, OnEvent};
use super::hello::Hello;
use super::metrics::{LinkTotals, Statistics};
use super::not_ready::JoinFailures;
use super::requests::HandOverService;
use super::settings::CoreSettings;
use super::starts::Starts;
use super::strangers::Strangers;
use crate::carrier::Carrier;
use crate::entry::{Entry, NodeId, Timeouts};
use crate::gossip::NodeMetadata;
use crate::lease::Lease;
use crate::machine::Machine;
use crate::raft::{Agreed, Batcher, Peers, RaftNode};

/// The usual time limit for one attempt to commit an entry or to confirm the commit index.
pub(super) const TRY_MAX: Duration = Duration::from_secs(5);
pub(super) const RETRY: Duration = Duration::from_millis(100);

/// A node that gossip has shown.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) name: CompactString,
    pub(super) metadata: NodeMetadata,
    pub(super) gossip: SocketAddr,
    pub(super) is_alive: bool,
}

/// A committed entry with this node's rows that not every member may have applied yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct ToSettle {
    pub(super) index: u64,
    /// The ticket (the number from `Proposer::push`) of the last delta that the entries up to `index` cover.
    pub(super) ticket: u64,
    pub(super) agreed_at: Instant,
}

pub(super) struct Shared {
    pub(super) settings: CoreSettings,
    pub(super) me: NodeId,
    pub(super) raft: RaftNode,
    pub(super) batcher: Batcher,
    pub(super) peers: Arc<Peers>,
    /// What this node says on a new link. The cluster id is filled in once it is known.
    pub(super) hello: Mutex<Hello>,
    /// When each peer last showed a sign of life.
    pub(super) heard: Mutex<BTreeMap<NodeId, Instant>>,
    pub(super) detector: Mutex<Detector>,
    /// Sent when the periodic checks are due, with whether the cluster is [calm](super::calm).
    pub(super) checks: watch::Sender<bool>,
    pub(super) starts: Mutex<Starts>,
    pub(super) totals: LinkTotals,
    pub(super) broken_links: BrokenLinks,
    pub(super) callers: Callers,
    pub(super) statistics: Statistics,
    pub(super) admin: Admin,
    pub(super) strangers: Strangers,
    /// The service that answers the peers' hand-over requests.
    pub(super) hand_overs: OnceLock<Weak<dyn HandOverService>>,
    pub(super) reception: watch::Sender<Reception>,
    pub(super) seen: Mutex<BTreeMap<NodeId, Seen>>,
    pub(super) join_failures: Mutex<JoinFailures>,
    pub(super) lease: Arc<Mutex<Lease>>,
    pub(super) on_event: Arc<Mutex<OnEvent>>,
    /// The running node owns it, since it may hold a [`Proposer`](super::Proposer), and so this.
    pub(super) carrier: Weak<dyn Carrier>,
    /// This node is leaving for good, so as leader it must not keep its own vote.
    pub(super) leaves: AtomicBool,
    /// Set before the stop of a node with a roster.
    pub(super) step_down: Mutex<Option<StepDown>>,
    /// Held by the leader from looking at Raft's members until it has changed them.
    pub(super) changing_members: tokio::sync::Mutex<()>,
    /// Whether this node may send its stored retained messages to peers. With a roster it first has to know that it is still
    /// a member: the others do not remember deletions for a removed node, so it could bring deleted messages back.
    pub(super) may_repair: watch::Sender<bool>,
    /// The index up to which Raft has applied the log to the tables.
    pub(super) applied: watch::Receiver<u64>,
    /// The index up to which all shards have applied the log.
    pub(super) shards_applied: watch::Sender<u64>,
    /// The last committed entry with this node's rows.
    pub(super) announced: watch::Sender<Option<ToSettle>>,
    /// The estimated memory of the deltas (changes of this node's rows) that wait in the announcer's queue.
    pub(super) queued_bytes: AtomicUsize,
    /// How many deltas have been pushed, which is the last delta's ticket.
    pub(super) tickets: Mutex<u64>,
}

/// How a node with a roster ends its incarnation.
#[derive(Clone, Copy, Debug)]
pub(super) struct StepDown {
    /// The node's store has no session and no message for a peer.
    pub(super) is_empty: bool,
    pub(super) deadline: Instant,
}

/// Whether this node accepts clients.
#[derive(Debug, Default)]
pub(super) struct Reception {
    /// This node's `server-reference`, once it is listening.
    pub(super) reference: Option<String>,
    pub(super) departure: Option<Departure>,
    /// `cluster.drain-delay`.
    pub(super) drain_delay: Duration,
    /// Since when the health check fails because of a drain or a stop. `departure` follows after `drain_delay`.
    pub(super) unready_since: Option<Instant>,
    pub(super) is_about_to_stop: bool,
}

impl Shared {
    pub(super) fn carrier(&self) -> Arc<dyn Carrier> {
        self.carrier
            .upgrade()
            .expect("only the tasks of a running node ask")
    }

    pub(super) fn emit(&self, event: CoreEvent) {
        lock(&self.on_event)(event);
    }

    pub(super) fn sessions_held_by(&self, node: NodeId) -> usize {
        self.raft.look(|tables| tables.sessions_held_by(node))
    }

    pub(super) fn clients_held_by(&self, node: NodeId) -> usize {
        self.raft.look(|tables| tables.clients_held_by(node))
    }

    pub(super) fn hello(&self) -> Hello {
        lock(&self.hello).clone()
    }

    pub(super) fn note_heard(&self, node: NodeId) {
        lock(&self.heard).insert(node, Instant::now());
    }

    /// Waits until the tables have applied `index`. False if Raft ends first.
    pub(super) async fn await_applied(&self, index: u64) -> bool {
        let mut applied = self.applied.clone();
        applied.wait_for(|applied| *applied >= index).await.is_ok()
    }

    /// Waits until all shards have applied `index`.
    pub(super) async fn await_shards(&self, index: u64) {
        let mut applied = self.shards_applied.subscribe();
        // the wait cannot fail: `self` has the sender
        let _ = applied.wait_for(|applied| *applied >= index).await;
    }

    /// Repeats a proposal until it is committed.
    pub(super) async fn propose_until_committed(&self, entry: &Entry) -> Agreed {
        loop {
            match self.raft.propose(entry, TRY_MAX).await {
                Ok(agreed) => return agreed,
                Err(_) => sleep(RETRY).await,
            }
        }
    }

    /// The cluster's timeouts, or this node's settings until the tables have them.
    pub(super) fn timeouts(&self) -> Timeouts {
        let timeouts = self.raft.look(Machine::timeouts);
        timeouts.unwrap_or(self.settings.timeouts)
    }

    /// The members other than this node.
    pub(super) fn others(&self) -> Vec<NodeId> {
        self.raft.look(|tables| {
            let all = tables.nodes().map(|row| row.node);
            all.filter(|node| *node != self.me).collect()
        })
    }

    /// The nodes that gossip shows alive, and whose metadata `is_wanted`.
    pub(super) fn alive(&self, is_wanted: impl Fn(&NodeMetadata) -> bool) -> Vec<NodeId> {
        let seen = lock(&self.seen);
        let alive = seen
            .iter()
            .filter(|(_, peer)| peer.is_alive && is_wanted(&peer.metadata));
        alive.map(|(node, _)| *node).collect()
    }

    pub(super) fn is_stopping(&self) -> bool {
        let departure = self.reception.borrow().departure;
        matches!(departure, Some(Departure::Stopping | Departure::Leaving))
    }

    /// Whether this node is stopping, or only waits for `drain-delay` before it does.
    pub(super) fn is_shutting_down(&self) -> bool {
        self.is_stopping() || self.reception.borrow().is_about_to_stop
    }

    pub(super) fn is_member(&self) -> bool {
        self.raft.look(|tables| tables.node(self.me).is_some())
    }

    /// Waits until `look` finds something in the tables. Returns `None` if Raft stops first.
    pub(super) async fn await_tables<T>(&self, look: impl Fn(&Machine) -> Option<T>) -> Option<T> {
        let mut applied = self.applied.clone();
        loop {
            if let Some(found) = self.raft.look(&look) {
                return Some(found);
            }
            applied.changed().await.ok()?;
        }
    }

    /// The ids of all members. `None` if the tables lack this node, which means that they may be incomplete.
    pub(super) fn members(&self) -> Option<BTreeSet<NodeId>> {
        let rows = |tables: &Machine| tables.nodes().map(|row| row.node).collect();
        let members: BTreeSet<NodeId> = self.raft.look(rows);
        Some(members).filter(|members| members.contains(&self.me))
    }

    /// Whether this node's Raft directory belongs to no cluster yet.
    pub(super) fn is_new(&self) -> bool {
        let (voters, learners) = self.raft.members();
        voters.is_empty() && learners.is_empty()
    }

    /// Whether gossip shows a live node that belongs to a cluster.
    pub(super) fn sees_cluster(&self) -> bool {
        !self.seen_in_cluster().is_empty()
    }

    /// The nodes that gossip shows alive and with a cluster id.
    pub(super) fn seen_in_cluster(&self) -> Vec<NodeId> {
        self.alive(|metadata| metadata.cluster.is_some())
    }

    pub(super) fn name_of(&self, node: NodeId) -> CompactString {
        match self.raft.look(|tables| tables.node(node)) {
            Some(row) => row.name,
            None if node == self.me => self.settings.name.clone(),
            None => lock(&self.seen)
                .get(&node)
                .map(|seen| seen.name.clone())
                .unwrap_or_default(),
        }
    }

    pub(super) fn is_in_gossip(&self, node: NodeId) -> bool {
        let seen = lock(&self.seen);
        seen.get(&node).is_some_and(|seen| seen.is_alive)
    }

    /// Whether gossip shows the node alive, or the link to it is up.
    pub(super) fn is_heard(&self, node: NodeId) -> bool {
        self.is_in_gossip(node) || self.peers.link(node).is_some()
    }

    /// How long the node has been silent on both its link and gossip, counted from `since` at the earliest.
    pub(super) fn silent_for(&self, node: NodeId, since: Instant, now: Instant) -> Duration {
        if self.is_heard(node) {
            return Duration::ZERO;
        }
        let last = lock(&self.heard)
            .get(&node)
            .map_or(since, |at| since.max(*at));
        now.saturating_duration_since(last)
    }
}
