// SPDX-License-Identifier: Apache-2.0
//! Decides whether a node with `raft-bootstrap` and an empty Raft directory founds a cluster.
//!
//! Silence proves nothing: the seeds of a node that lost its disk may be down or slow. A seed counts only while this node has
//! a link on which that seed said that it has no cluster. If those seeds and this node are a majority, the others are too few
//! to be the majority of another cluster of the same nodes. One sign of a cluster, from any node, outweighs all answers.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use corqtt_port::locks::lock;
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

use super::hello::cluster_of;
use super::shared::{Seen, Shared};
use crate::entry::NodeId;

const POLL_PERIOD: Duration = Duration::from_millis(500);

impl Shared {
    /// Returns true once a majority of this node and its seeds has had no cluster for `steady`, and no would-be founder with
    /// a lower id was seen meanwhile. The wait lets slower seeds, and members that look for this node, report a cluster.
    /// Returns false if there is a cluster to join.
    pub(super) async fn await_majority_without_cluster(&self, steady: Duration) -> bool {
        let seeds = match self.settings.join_policy.needs_majority {
            true => BTreeSet::from_iter(self.settings.seeds.iter().map(String::as_str)),
            false => BTreeSet::new(),
        };
        let (mut majority_since, mut logged) = (None, None);
        loop {
            // resolve names first: a look-up may take seconds, and the seeds' answers must be fresh
            let addresses = join_all(seeds.iter().copied().map(resolve)).await;
            if self.knows_of_cluster() {
                return false;
            }
            // two names of one node are one answer
            let (mut nodes, mut silent) = (BTreeSet::from([self.me]), 0);
            for (seed, addresses) in seeds.iter().zip(&addresses) {
                match self.answered_none(addresses) {
                    Some(node) => nodes.extend([node]),
                    None => silent += usize::from(!self.is_alias(seed, addresses)),
                }
            }
            let (answered, needed) = (nodes.len(), nodes.len().midpoint(silent) + 1);
            if logged.replace(answered) != Some(answered) && answered < needed {
                log::info!(answered = answered, needed = needed; "waiting for a majority of the seeds before founding a cluster");
            }
            if answered < needed || self.sees_earlier_founder() {
                majority_since = None;
            } else if majority_since.get_or_insert_with(Instant::now).elapsed() >= steady {
                return true;
            }
            sleep(POLL_PERIOD).await;
        }
    }

    /// Whether a live node with a lower id would also found a cluster if it finds none. That node goes first.
    fn sees_earlier_founder(&self) -> bool {
        let founders = self.alive(|peer| peer.founds && peer.node < self.me);
        !founders.is_empty()
    }

    /// Whether this node, any node that gossip has shown, or any linked node has a cluster id. Members dial a node that is back
    /// within seconds long before they gossip with it again, since it still answers their probes.
    fn knows_of_cluster(&self) -> bool {
        let has_cluster = |seen: &Seen| seen.metadata.cluster.is_some();
        let is_gossiped = lock(&self.seen).values().any(has_cluster);
        let heard = Vec::from_iter(lock(&self.heard).keys().copied());
        let names_one = |node| matches!(cluster_of(&self.peers, node), Some(Some(_)));
        self.hello().cluster.is_some() || is_gossiped || heard.into_iter().any(names_one)
    }

    /// Whether a seed answers gossip at an address that no node advertises, as through NAT. It may be a node that counts
    /// already, such as this one, so it counts neither for a majority nor against it.
    fn is_alias(&self, seed: &str, addresses: &[SocketAddr]) -> bool {
        let is_there = |seen: &Seen| addresses.contains(&seen.gossip);
        let is_advertised = lock(&self.seen).values().any(is_there);
        !is_advertised && lock(&self.join_failures).is_answering(seed)
    }

    /// The node at one of a seed's addresses, if that is this node, or is alive and has answered that it has no cluster.
    fn answered_none(&self, addresses: &[SocketAddr]) -> Option<NodeId> {
        let settings = &self.settings;
        let own = settings.gossip_advertise.unwrap_or(settings.gossip);
        if addresses.contains(&own) {
            return Some(self.me);
        }
        let is_there = |seen: &&Seen| seen.is_alive && addresses.contains(&seen.gossip);
        let node = lock(&self.seen).values().find(is_there)?.metadata.node;
        (cluster_of(&self.peers, node) == Some(None)).then_some(node)
    }
}

/// Resolves a seed's name. Failures are ignored here, because gossip logs them.
async fn resolve(seed: &str) -> Vec<SocketAddr> {
    let addresses = lookup_host(seed).await;
    addresses.map(Iterator::collect).unwrap_or_default()
}
