// SPDX-License-Identifier: Apache-2.0
//! Tells an operator which port, address or lost disk keeps this node from its peers.
//!
//! A link is dialled in each direction, and gossip has a port of its own. Which of the three work tells the causes apart.

use std::net::SocketAddr;

use corqtt_port::locks::lock;
use tokio::time::Instant;

use super::handle::Proposer;
use super::not_ready::JoinFailure;
use super::shared::Shared;
use crate::entry::NodeId;

/// With fewer members, a cluster cannot lose a node.
const MEMBERS_MIN: usize = 3;

/// What keeps this node from another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkFault {
    /// The peer that has no link because of it.
    pub unlinked: Option<NodeId>,
    /// Such as `the peer-port of c03`.
    pub subject: String,
    /// Follows the subject.
    pub symptom: String,
    pub step: &'static str,
    /// False if the cluster works all the same.
    pub is_harmful: bool,
}

impl Proposer {
    /// What keeps this node from running peers and from its seeds. A port must have failed for about ten seconds.
    #[must_use]
    pub fn network_faults(&self) -> Vec<NetworkFault> {
        let shared = &self.shared;
        let unlinked = shared.broken_links.unlinked().into_iter();
        let mut faults = Vec::from_iter(unlinked.filter_map(|peer| shared.link_fault(peer)));
        let others = shared.others().into_iter();
        faults.extend(others.filter_map(|member| shared.disk_fault(member)));
        let refused = shared.callers.refusals();
        let failures = lock(&shared.join_failures).lasting(Instant::now());
        for failure in &failures {
            let is_it = |address: &SocketAddr| address.to_string() == failure.target;
            if !refused.iter().map(|(address, ..)| address).any(is_it) {
                faults.extend(shared.gossip_fault(failure));
            }
        }
        for (address, name, cause) in refused {
            faults.push(NetworkFault {
                unlinked: None,
                subject: format!("the node {name} at {address}"),
                symptom: "is refused".to_owned(),
                step: cause,
                is_harmful: true,
            });
        }
        faults
    }
}

impl Shared {
    /// Whether gossip shows no other node, and every attempt to join one has been timing out.
    pub(super) fn hears_nobody(&self) -> bool {
        let failures = lock(&self.join_failures).lasting(Instant::now());
        !failures.is_empty()
            && failures.iter().all(JoinFailure::is_silent)
            && self.alive(|peer| peer.node != self.me).is_empty()
    }

    /// A member has no link, and a node of its name runs without a cluster. A node that loses its disk gets a new Raft id.
    fn disk_fault(&self, member: NodeId) -> Option<NetworkFault> {
        if self.peers.link(member).is_some() {
            return None;
        }
        let name = self.name_of(member);
        let mut new_nodes = self.alive(|peer| peer.cluster.is_none()).into_iter();
        new_nodes.find(|node| *node != member && self.name_of(*node) == name)?;
        Some(NetworkFault {
            unlinked: Some(member),
            subject: format!("the node {name}"),
            symptom: "has come back with an empty disk".to_owned(),
            step: match self.working_leader() {
                Some(_) => "it rejoins by itself if it has cluster.replace-dead",
                None => {
                    "it can rejoin only while most voters are up with their data; start them, or else use corqtt cluster recover"
                }
            },
            is_harmful: true,
        })
    }

    /// Why a peer that runs has no link.
    fn link_fault(&self, peer: NodeId) -> Option<NetworkFault> {
        if self.peers.link(peer).is_some() {
            return None;
        }
        let incoming = self.callers.link(peer);
        let incoming = incoming.map(|link| (link.name, link.advertised, Some(link.from)));
        let (name, address, from) = incoming.or_else(|| {
            let seen = lock(&self.seen);
            let seen = seen.get(&peer)?;
            Some((seen.name.clone(), seen.metadata.links, None))
        })?;
        let (although, step) = match from {
            Some(from) if from != address.ip() => (
                format!("that node calls from {from}"),
                "correct cluster.advertise-addr on that node, or forward that port to it",
            ),
            Some(_) => (
                "that node reaches this one".to_owned(),
                "open that UDP port in its firewall",
            ),
            None => (
                "gossip reaches that node".to_owned(),
                "open the UDP peer-port in the firewalls of both nodes, and check that the path has an MTU of 1280 or more",
            ),
        };
        Some(NetworkFault {
            unlinked: Some(peer),
            subject: format!("the peer-port of {name}"),
            symptom: format!("cannot be reached at UDP {address}, although {although}"),
            step,
            is_harmful: true,
        })
    }

    fn gossip_fault(&self, failure: &JoinFailure) -> Option<NetworkFault> {
        let JoinFailure { target, cause, .. } = failure;
        let is_there = |gossip: SocketAddr| gossip.to_string() == *target;
        let known = (lock(&self.seen).iter())
            .find(|(_, peer)| is_there(peer.gossip))
            .map(|(node, _)| *node);
        // a machine on which no node runs refuses a connection at once
        let is_unlinked =
            |node: &NodeId| self.peers.link(*node).is_none() && self.others().contains(node);
        let silent = known.filter(|node| failure.is_silent() && is_unlinked(node));
        let is_blocked =
            silent.is_some_and(|node| self.is_starting(node, self.timeouts().dead_node));
        let is_alone = self.working_leader().is_none();
        // a seed that was reached before is a node that has stopped or left, and a roster says which nodes there should be
        let is_missing = !failure.was_reached && known.is_none() && self.settings.roster.is_none();
        if silent.is_none() && !is_alone && !is_missing {
            return None;
        }
        let subject = match known {
            Some(node) => format!("the gossip port of {}", self.name_of(node)),
            None => "the gossip port of a seed".to_owned(),
        };
        let step = match is_blocked {
            true => "that node runs, so open that port in its firewall, for TCP and UDP",
            false => {
                "start that node, open that port for TCP and UDP in the firewalls of both nodes, or correct cluster.members"
            }
        };
        Some(NetworkFault {
            unlinked: silent,
            subject,
            symptom: format!("cannot be reached at {target} ({cause})"),
            step,
            is_harmful: is_blocked || is_alone || self.others().len() + 1 < MEMBERS_MIN,
        })
    }
}
