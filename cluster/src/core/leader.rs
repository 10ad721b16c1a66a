// SPDX-License-Identifier: Apache-2.0
//! Tracks the leader, and does the leader's work beside Raft, such as choosing voters and removing dead members.
//!
//! The leader makes one change at a time, and begins one only with tables that are up to date.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use corqtt_port::locks::lock;
use tokio::time::{Instant, timeout};

use super::deaths::{self, Deaths};
use super::not_ready::Leaderless;
use super::shared::{Shared, TRY_MAX};
use super::voters::{self, Member};
use crate::entry::{Entry, NodeId, Timeouts};
use crate::lease::LEASES_TO_SETTLE;
use crate::machine::NodeRow;
use crate::raft::RaftFailure;

/// A learner that lacks no more entries than this has caught up.
const BEHIND_MAX: u64 = 1000;

/// What the leader judges the members by.
struct View<'a> {
    rows: &'a [NodeRow],
    timeouts: Timeouts,
    now: Instant,
}

impl Shared {
    /// Logs each new leader, and what this node waits for while it has none.
    pub(super) async fn log_leaders(self: Arc<Self>) {
        let mut led_by = None;
        let mut leaderless = Leaderless::new(Instant::now());
        loop {
            if let Some(reason) =
                leaderless.poll_reason_to_log(self.not_ready_reason(), Instant::now())
            {
                log::warn!(cause = reason; "this node waits for its cluster");
            }
            let leader = self.raft.leader();
            if leader != led_by
                && let Some(leader) = leader
            {
                let name = self.name_of(leader);
                log::info!(leader = name.as_str(); "found raft leader");
            }
            led_by = leader;
            self.next_check().await;
        }
    }

    /// Tracks dead members, and while this node leads makes at most one change of the membership per check.
    pub(super) async fn lead(self: Arc<Self>) {
        let began = Instant::now();
        let mut deaths = Deaths::default();
        let mut reported = BTreeSet::new();
        loop {
            let now = Instant::now();
            deaths.handle_dead(self.dead(began, now), now);
            self.forget_starts();
            if self.raft.leader() == Some(self.me)
                && let Err(cause) = self.lead_once(&deaths, &mut reported).await
            {
                log::debug!(cause:% = cause; "a membership change failed, retrying");
            }
            self.next_check().await;
        }
    }

    /// The other members that neither gossip nor a link reaches, and whose last incarnation has ended. A member that never
    /// announced any rows counts after `dead-node-timeout` of silence, and one whose store has replicas after its adoption.
    fn dead(&self, began: Instant, now: Instant) -> Vec<deaths::DeadNode> {
        let rows: Vec<NodeRow> = self.raft.look(|tables| tables.nodes().collect());
        let dead_node = self.timeouts().dead_node;
        let is_dead = |row: &NodeRow| match row.boot {
            // a node that is heard again is not dead, although its row says so until it has caught up
            Some(_) => {
                row.is_dead
                    && row.node != self.me
                    && !self.silent_for(row.node, began, now).is_zero()
            }
            None => row.node != self.me && self.silent_for(row.node, began, now) >= dead_node,
        };
        let dead = rows.iter().filter(|row| {
            is_dead(row) && !self.raft.look(|tables| tables.awaits_adoption(row.node))
        });
        dead.map(|row| (row.node, row.boot)).collect()
    }

    async fn lead_once(
        &self,
        deaths: &Deaths,
        reported: &mut BTreeSet<NodeId>,
    ) -> Result<(), RaftFailure> {
        let _turn = self.changing_members.lock().await;
        // finish a voter change that a leader left in its joint phase, or every commit would need two majorities for ever
        if let Some(voters) = self.raft.half_changed() {
            return self.raft.set_voters(&voters, true).await;
        }
        // stale tables would make new members look removed; `Announcer::catch_up` raises the level
        let confirming = timeout(TRY_MAX, self.raft.confirm_together());
        let index = confirming.await.map_err(|_| RaftFailure::NoLeader)??;
        if *self.applied.borrow() < index || !self.has_minimum_level() {
            return Ok(());
        }
        let rows: Vec<NodeRow> = self.raft.look(|tables| tables.nodes().collect());
        let timeouts = self.timeouts();
        let (voters, learners) = self.raft.members();
        let is_row = |node: &NodeId| rows.iter().any(|row| row.node == *node);
        for row in &rows {
            let is_known = voters.contains(&row.node) || learners.contains(&row.node);
            if !is_known && self.can_follow(row.node) {
                log::info!(node = row.name.as_str(); "raft joining");
                return self.raft.add_learner(row.node).await;
            }
        }
        let mut gone = learners;
        gone.retain(|node| !is_row(node));
        if !gone.is_empty() {
            return self.raft.remove_learners(&gone).await;
        }
        // unless it is leaving, this node keeps its vote without a member row, because a founder votes before it has one
        let is_own = |node: &NodeId| *node == self.me && !self.leaves.load(Ordering::Relaxed);
        let mut staying = voters.clone();
        staying.retain(|node| is_row(node) || is_own(node));
        if staying.len() < voters.len() {
            return self.raft.set_voters(&staying, false).await;
        }
        if self.follow_roster(&rows, reported).await? {
            return Ok(());
        }
        let view = View {
            rows: &rows,
            timeouts,
            now: Instant::now(),
        };
        let entry = (self.next_holder_change(&view)).or_else(|| self.next_removal(&view, deaths));
        if let Some(entry) = entry {
            return self.raft.propose_as_leader(&entry, TRY_MAX).await.map(drop);
        }
        if let Some(voters) = voters::next_voters(self.me, &self.candidates(&view, &voters)) {
            let names: Vec<_> = voters.iter().map(|node| self.name_of(*node)).collect();
            log::info!(voters = names.join(", ").as_str(); "raft joined");
            let voters: Vec<NodeId> = voters.into_iter().collect();
            return self.raft.set_voters(&voters, true).await;
        }
        self.raise_protocol_level(&rows).await?;
        self.apply_replicas().await
    }

    /// See [`super::detector::Detector::absence`]. Zero until the detector knows that this node leads.
    fn absence(&self, node: NodeId, view: &View<'_>) -> Duration {
        let (term, is_in_gossip) = (self.raft.term(), self.is_in_gossip(node));
        let detector = lock(&self.detector);
        match detector.leads(term, view.now) {
            true => detector.absence(node, is_in_gossip, view.now),
            false => Duration::ZERO,
        }
    }

    /// Declares a member down that has been absent for `holder-timeout`, or takes that back.
    fn next_holder_change(&self, view: &View<'_>) -> Option<Entry> {
        // longer than a lease, so that the silent node has lost its lease before its clients get new sessions elsewhere
        let lease_bound = view.timeouts.lease.mul_f64(LEASES_TO_SETTLE);
        let holder_timeout = self.settings.holder_timeout.max(lease_bound);
        for row in view.rows {
            let (node, was_down) = (row.node, self.raft.look(|tables| tables.is_down(row.node)));
            let is_down = node != self.me
                && self.peers.link(node).is_none()
                && !self.is_adoptable(node, view.rows)
                && (was_down
                    || self.absence(node, view) >= holder_timeout
                        && !self.is_starting(node, holder_timeout));
            if let Some(incarnation) = row.boot
                && is_down != was_down
            {
                if is_down {
                    log::warn!(node = row.name.as_str(); "a node has been silent for holder-timeout: clients of its sessions begin new ones, unless another node adopts those sessions");
                }
                return Some(Entry::HolderDown {
                    node,
                    boot: incarnation,
                    is_down,
                });
            }
        }
        None
    }

    /// Removes a member that has been dead for `node-forget-timeout`.
    fn next_removal(&self, view: &View<'_>, deaths: &Deaths) -> Option<Entry> {
        let (node, incarnation) = deaths.longer_than(self.settings.forget_node?, view.now)?;
        if !view.rows.iter().any(|row| row.node == node) {
            return None;
        }
        let (name, sessions) = (self.name_of(node), self.clients_held_by(node));
        log::warn!(node = name.as_str(), sessions = sessions; "a node is removed from the cluster: it has been dead for node-forget-timeout");
        Some(Entry::removal(node, incarnation))
    }

    /// The members, as [`voters::next_voters`] needs them.
    fn candidates(&self, view: &View<'_>, voters: &[NodeId]) -> Vec<Member> {
        let (matched, last) = self.raft.progress();
        let has_caught_up = |node: NodeId| {
            let is_close = |matched: &u64| matched + BEHIND_MAX >= last;
            node == self.me
                || self.peers.link(node).is_some() && matched.get(&node).is_some_and(is_close)
        };
        let member = |row: &NodeRow| Member {
            node: row.node,
            votes: voters.contains(&row.node),
            // judged by absence, so a member that has not announced its rows yet counts as live
            is_live: row.node == self.me || self.absence(row.node, view) < view.timeouts.dead_node,
            // a stopping node that gives up its vote declares itself dead while still linked, and must not get the vote back
            has_caught_up: !row.is_dead && has_caught_up(row.node),
        };
        view.rows.iter().map(member).collect()
    }

    /// Whether the members that this node hears can adopt the store of `node`, so that its clients are to wait for that.
    fn is_adoptable(&self, node: NodeId, rows: &[NodeRow]) -> bool {
        let mut heard = BTreeSet::from_iter(rows.iter().map(|row| row.node));
        heard.retain(|node| *node == self.me || self.is_heard(*node));
        self.raft
            .look(|tables| tables.is_adoptable(node, |other| heard.contains(&other)))
    }
}
