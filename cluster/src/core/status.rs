// SPDX-License-Identifier: Apache-2.0
//! The cluster as this node sees it: members, leader, lease and metrics.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::time::Duration;

use corqtt_port::kernel::boottime_ns;
use corqtt_port::locks::lock;

use super::metrics::{CoreMetrics, PeerMetrics};
use super::not_ready::{
    AWAITS_PEERS, ELECTING, FOUNDING, HUNG_DISK, NO_CLUSTER, NO_LINKS, NO_MAJORITY,
    NO_PEER_ANSWERS, NO_SEED_ANSWERS, WRONG_SECRET,
};
use super::settings::Bootstrap;
use super::shared::Shared;
use crate::entry::NodeId;
use crate::gossip::Tags;
use crate::machine::NodeRow;

/// A member, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub row: NodeRow,
    /// The member is a Raft voter.
    pub votes: bool,
    /// The member's gossip address, while gossip shows it alive.
    pub gossip: Option<SocketAddr>,
    /// The address at which the member accepts links, while gossip shows it alive.
    pub links: Option<SocketAddr>,
    /// This node has a link to the member.
    pub is_linked: bool,
    /// The operator's labels for the member, while gossip shows it alive.
    pub tags: Tags,
}

/// The cluster, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreStatus {
    /// This node's Raft id.
    pub node: NodeId,
    /// The cluster id, once this node knows it.
    pub cluster: Option<NonZeroU64>,
    /// The leader, as far as this node knows. `None` also while this node has no lease and reaches no majority.
    pub leader: Option<NodeId>,
    pub members: Vec<MemberStatus>,
    /// The index of the last entry that this node has applied.
    pub applied: u64,
    /// The end of this node's lease (ns of `CLOCK_BOOTTIME`).
    pub lease_until_ns: Option<u64>,
    pub has_hung_disk: bool,
}

impl MemberStatus {
    /// The state of the member's last incarnation: `alive`, `dead` or `joining`.
    #[must_use]
    pub const fn state(&self) -> &'static str {
        match (self.row.is_dead, self.row.is_live) {
            (true, _) => "dead",
            (false, true) => "alive",
            // the member has not announced all its rows yet
            (false, false) => "joining",
        }
    }
}

impl CoreStatus {
    /// The leader's node name.
    #[must_use]
    pub fn leader_name(&self) -> Option<&str> {
        let leader = self.leader?;
        let mut members = self.members.iter();
        let found = members.find(|member| member.row.node == leader)?;
        Some(&found.row.name)
    }

    /// A member's role in Raft: `leader`, `follower` or `learner`.
    #[must_use]
    pub fn role_of(&self, member: &MemberStatus) -> &'static str {
        if self.leader == Some(member.row.node) {
            "leader"
        } else if member.votes {
            "follower"
        } else {
            "learner"
        }
    }

    /// How many voters this node reaches, including itself, and how many voters there are. A majority is more than half.
    #[must_use]
    pub fn voters_reached(&self) -> (usize, usize) {
        let voters = self.members.iter().filter(|member| member.votes);
        let is_reached = |member: &&MemberStatus| member.is_linked || member.row.node == self.node;
        (voters.clone().filter(is_reached).count(), voters.count())
    }

    #[must_use]
    pub fn has_majority(&self) -> bool {
        let (reached, voters) = self.voters_reached();
        reached > voters / 2
    }

    /// Whether this node holds a lease now. Reads the clock.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let now_ns = boottime_ns();
        self.lease_until_ns
            .is_some_and(|until_ns| until_ns > now_ns)
    }
}

impl Shared {
    /// The leader, unless nothing suggests that it has a majority. openraft's leader never steps down by itself, and its
    /// remaining followers and learners go on naming it.
    pub(super) fn working_leader(&self) -> Option<NodeId> {
        let leader = self.raft.leader()?;
        let has_lease = lock(&self.lease).until_ns() > Some(boottime_ns());
        // a node that is still joining has no lease
        (has_lease || self.reaches_majority(|_| true)).then_some(leader)
    }

    /// Whether this node and those of its linked peers that it `hears` are most of the voters.
    pub(super) fn reaches_majority(&self, hears: impl Fn(NodeId) -> bool) -> bool {
        let (voters, _) = self.raft.members();
        let is_reached = |node: &&NodeId| {
            **node == self.me || self.peers.link(**node).is_some() && hears(**node)
        };
        2 * voters.iter().filter(is_reached).count() > voters.len()
    }

    pub(super) fn status(&self) -> CoreStatus {
        let (leader, has_hung_disk) = (self.working_leader(), self.has_hung_disk(self.me));
        let (voters, _) = self.raft.members();
        let (cluster, applied, rows) = self.raft.look(|tables| {
            let rows: Vec<NodeRow> = tables.nodes().collect();
            (tables.cluster(), tables.applied(), rows)
        });
        let seen = lock(&self.seen);
        let members = rows.into_iter().map(|row| {
            let alive = seen.get(&row.node).filter(|seen| seen.is_alive);
            let settings = (row.node == self.me).then_some(&self.settings);
            let own_gossip = settings.map(|own| own.gossip_advertise.unwrap_or(own.gossip));
            let own_links = settings.map(|own| own.links_advertise.unwrap_or(own.links));
            let own_tags = settings.map(|own| own.tags.clone());
            let tags = own_tags.or_else(|| alive.map(|seen| seen.metadata.tags.clone()));
            MemberStatus {
                votes: voters.contains(&row.node),
                gossip: own_gossip.or_else(|| alive.map(|seen| seen.gossip)),
                links: own_links.or_else(|| alive.map(|seen| seen.metadata.links)),
                is_linked: self.peers.link(row.node).is_some(),
                tags: tags.unwrap_or_default(),
                row,
            }
        });
        CoreStatus {
            node: self.me,
            cluster,
            leader,
            members: members.collect(),
            applied,
            lease_until_ns: lock(&self.lease).until_ns(),
            has_hung_disk,
        }
    }

    pub(super) fn not_ready_reason(&self) -> Option<&'static str> {
        if self.has_hung_disk(self.me) {
            return Some(HUNG_DISK);
        }
        if self.working_leader().is_some() {
            return None;
        }
        Some(if !self.with_other_secret().is_empty() {
            WRONG_SECRET
        } else if !self.broken_links.unlinked().is_empty() {
            NO_LINKS
        } else if self.hears_nobody() {
            match self.is_new() {
                true => NO_SEED_ANSWERS,
                false => NO_PEER_ANSWERS,
            }
        } else if self.reaches_majority(|_| true) {
            ELECTING
        } else if !self.is_new() || self.sees_cluster() {
            NO_MAJORITY
        } else if self.settings.bootstrap != Bootstrap::No
            || !self.alive(|peer| peer.founds).is_empty()
        {
            FOUNDING
        } else if self.settings.join_policy.replaces_dead {
            AWAITS_PEERS
        } else {
            NO_CLUSTER
        })
    }

    /// The names of the nodes that have another secret, or the addresses of those that gossip has never shown.
    pub(super) fn with_other_secret(&self) -> BTreeSet<String> {
        let failures = lock(&self.join_failures);
        let targets = Vec::from_iter(failures.with_other_secret().map(str::to_owned));
        drop(failures);
        let seen = lock(&self.seen);
        let name = |target: String| {
            let found = seen.values().find(|peer| peer.gossip.to_string() == target);
            found.map_or(target, |peer| peer.name.to_string())
        };
        targets.into_iter().map(name).collect()
    }

    pub(super) fn metrics(&self) -> CoreMetrics {
        let (mut metrics, rows) = self.raft.look(|tables| {
            let metrics = CoreMetrics {
                routes: tables.route_metrics(),
                clients: tables.client_metrics(),
                wills: tables.will_metrics(),
                ..CoreMetrics::default()
            };
            (metrics, tables.nodes().collect::<Vec<NodeRow>>())
        });
        metrics.raft = self.raft.metrics();
        let leader = self.working_leader();
        metrics.raft.knows_leader = leader.is_some();
        metrics.raft.leads = leader == Some(self.me);
        let until_ns = lock(&self.lease).until_ns().unwrap_or(0);
        metrics.lease = Duration::from_nanos(until_ns.saturating_sub(boottime_ns()));
        for row in rows {
            let members = &mut metrics.gossip;
            match lock(&self.seen).get(&row.node) {
                _ if row.node == self.me => members.alive += 1,
                Some(seen) if seen.is_alive => members.alive += 1,
                Some(seen) if seen.metadata.leaves => members.left += 1,
                _ => members.dead += 1,
            }
            if row.node != self.me {
                metrics.peers.push(PeerMetrics {
                    name: row.name,
                    streams: self
                        .carrier
                        .upgrade()
                        .map(|carrier| carrier.numbers(row.node))
                        .unwrap_or_default(),
                    ..self.totals.of(row.node)
                });
            }
        }
        metrics
    }
}
