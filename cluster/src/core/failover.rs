// SPDX-License-Identifier: Apache-2.0
//! Drives the [failure detector](super::detector): grants leases, gathers evidence, and declares members dead.

use std::sync::Arc;
use std::time::Duration;

use corqtt_port::kernel::boottime_ns;
use corqtt_port::locks::lock;
use corqtt_port::simulation::reached;
use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::detector::{Candidate, Failure};
use super::requests::WAITING;
use super::shared::{Shared, TRY_MAX};
use crate::entry::{Entry, Incarnation, NodeId};
use crate::level::ProtocolLevel;
use crate::machine::{Machine, NodeRow};
use crate::raft::RaftFailure;
use crate::tick::{TICK, next_tick};

/// How often the leader judges the members while an early death is possible.
const SUSPICION_PERIOD: Duration = Duration::from_millis(40);

impl Shared {
    /// The leader's answer to a request for a lease, also to its own. Any request for the commit index may be one.
    pub(super) async fn grant(&self, node: NodeId) -> Result<u64, RaftFailure> {
        let term = self.raft.term();
        let is_linked = node == self.me || self.peers.link(node).is_some();
        if !lock(&self.detector).handle_request(node, term, is_linked, Instant::now()) {
            reached("a failed node is refused a lease");
            return Err(RaftFailure::NoLeader);
        }
        let index = self.raft.confirm_together().await?;
        if self.raft.term() == term {
            lock(&self.detector).handle_confirmed(term, &lock(&self.heard), Instant::now());
        }
        Ok(index)
    }

    /// While this node leads, declares the members dead that have failed.
    pub(super) async fn detect_failures(self: Arc<Self>) {
        let mut polling = JoinSet::new();
        loop {
            let members = self.judged_members();
            let suspects = members.iter().filter(|member| member.adopter.is_some());
            let suspects = Vec::from_iter(suspects.map(|member| member.node));
            while polling.try_join_next().is_some() {}
            if polling.is_empty() {
                for &suspect in &suspects {
                    polling.spawn(self.clone().poll_waiting(suspect));
                }
            }
            let (term, now) = (self.raft.term(), Instant::now());
            let failed = members
                .into_iter()
                .find_map(|member| Some((member, lock(&self.detector).judge(member, term, now)?)));
            if let Some((member, failure)) = failed {
                self.declare_failed(member, failure).await;
            }
            if !suspects.is_empty() {
                next_tick(SUSPICION_PERIOD).await;
            } else if self.raft.leader() == Some(self.me) {
                next_tick(TICK).await;
            } else {
                self.next_check().await;
            }
        }
    }

    /// The running members, if this node is to judge them.
    fn judged_members(&self) -> Vec<Candidate> {
        let rows: Vec<NodeRow> = self.raft.look(|tables| tables.nodes().collect());
        let row = |node| rows.iter().find(|row| row.node == node);
        let running = |node| row(node).filter(|row| !row.is_dead)?.boot;
        let timeouts = self.timeouts();
        {
            let mut detector = lock(&self.detector);
            detector.set_timeouts(timeouts);
            detector.retain(|node| row(node).is_some(), running, Instant::now());
        }
        if self.raft.leader() != Some(self.me) || !self.has_minimum_level() {
            return Vec::new();
        }
        let candidate = |row: &NodeRow| {
            Some(Candidate {
                node: row.node,
                boot: running(row.node)?,
                is_in_gossip: self.is_in_gossip(row.node),
                adopter: self.early_adopter(row.node),
            })
        };
        rows.iter().filter_map(candidate).collect()
    }

    /// For a member that may have failed: the node that could adopt its store now.
    fn early_adopter(&self, node: NodeId) -> Option<NodeId> {
        let is_starting = self.is_starting(node, self.timeouts().dead_node);
        let (detector, now) = (lock(&self.detector), Instant::now());
        if is_starting || !detector.is_overdue(node, now) && !detector.has_hung_disk(node, now) {
            return None;
        }
        self.raft.look(|tables| {
            (tables.protocol_level() >= ProtocolLevel::EARLY_DEATHS)
                .then(|| tables.early_adopter(node, |other| detector.is_fit(other, now)))?
        })
    }

    /// Finds out how many of the clients that were connected to `suspect` wait at the other members.
    async fn poll_waiting(self: Arc<Self>, suspect: NodeId) {
        let limit = self.raft.timing.timeout();
        let others = self.others().into_iter().filter(|node| *node != suspect);
        let asking = others.map(|node| self.peers.ask::<usize>(node, WAITING, &suspect, limit));
        let elsewhere: usize = join_all(asking).await.into_iter().flatten().sum();
        let waiting = elsewhere + self.clients_waiting_for(suspect);
        let connected = || {
            self.raft
                .look(|tables| tables.persistent_clients_at(suspect))
        };
        lock(&self.detector).handle_waiting(suspect, waiting, connected);
    }

    /// How many of the clients that were connected to `holder` wait here for their sessions.
    pub(super) fn clients_waiting_for(&self, holder: NodeId) -> usize {
        let hand_overs = self.hand_overs.get().and_then(std::sync::Weak::upgrade);
        hand_overs.map_or(0, |hand_overs| hand_overs.clients_waiting_for(holder))
    }

    async fn declare_failed(&self, member: Candidate, failure: Failure) {
        let Candidate { node, boot, .. } = member;
        let name = self.name_of(node);
        let name = name.as_str();
        let entry = match failure {
            Failure::Silent if member.is_in_gossip => {
                log::warn!(node = name; "a node is dead: gossip hears it, but it has no link to the leader; check the network between the two, and the UDP peer-port");
                Entry::death(node, boot)
            }
            Failure::Silent => {
                let is_starting = self.is_starting(node, self.timeouts().dead_node);
                log::warn!(node = name, is_starting = is_starting; "a node is dead: nothing was heard of it");
                Entry::death(node, boot)
            }
            Failure::HungDisk(adopter) => {
                reached("a node with a hung disk is declared dead");
                log::warn!(node = name; "a node is dead: its disk hangs or is full, or a shard is stuck");
                failed(node, boot, adopter)
            }
            Failure::ClientsWait(adopter) => {
                reached("a node is declared dead for its waiting clients");
                log::warn!(node = name; "a node is dead: it is silent, and its clients wait at other nodes");
                failed(node, boot, adopter)
            }
        };
        // the detector repeats its verdict
        if let Err(cause) = self.raft.propose_as_leader(&entry, TRY_MAX).await {
            log::debug!(cause:% = cause; "a death was not committed, retrying");
        }
    }

    /// Closes the link to each node whose store is taken from it. Requests would wait on that link for seconds, or for as long
    /// as the node's disk hangs.
    pub(super) async fn close_links_to_failed(self: Arc<Self>) {
        let mut known = 0;
        while let Some(death) = self
            .await_tables(|tables| Some(tables.last_death()).filter(|death| *death != known))
            .await
        {
            let has_failed = |node: &NodeId| {
                let has_failed = |tables: &Machine| {
                    tables.died_at(*node) > Some(known) && tables.is_led_elsewhere(*node)
                };
                self.raft.look(has_failed)
            };
            // without a lease, the tables may be replaying an old death
            if lock(&self.lease).until_ns() > Some(boottime_ns()) {
                let failed = self.others().into_iter().filter(has_failed);
                for link in failed.filter_map(|node| self.peers.link(node)) {
                    link.close("the cluster has declared the peer dead");
                }
            }
            known = death;
        }
    }
}

const fn failed(node: NodeId, boot: Incarnation, adopter: NodeId) -> Entry {
    Entry::NodeFailed {
        node,
        boot,
        adopter,
    }
}
