// SPDX-License-Identifier: Apache-2.0
//! Finds the other nodes through gossip, seeds and the peer cache, and has each of them dialled.
//!
//! A member is dialled however long it is silent, unless it has stopped on purpose or a new node has taken its name.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::locks::lock;
use corqtt_quic::Endpoint;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::accept::Called;
use super::dial::Dialling;
use super::dialler::Dialler;
use super::event::CoreEvent;
use super::local_node::LocalNode;
use super::peer_cache::PeerCache;
use super::shared::{Seen, Shared};
use super::strangers::{Door, Strangers};
use super::surroundings::Presence;
use crate::entry::NodeId;
use crate::gossip::{Event, NodeMetadata};
use crate::machine::Machine;
use crate::threads::run_blocking;
use crate::tick::next_tick;

/// How often gossip rejoins the seeds and the members that are not seen alive, and silent non-members are forgotten.
const TEND_PERIOD: Duration = Duration::from_secs(2);
/// For this long after a restart, and whenever it knows no leader, this node also rejoins the peers that are seen alive.
/// Those peers may know only this node's previous address.
const BACK_WITHIN: Duration = Duration::from_secs(30);

impl Shared {
    /// Dials every node that gossip shows, and every node that dials this one. The latter is needed because gossip accepts a
    /// node's new address only some time after declaring the old address dead. Until then a leader that has moved could be
    /// unreachable.
    pub(super) async fn dial_discovered_nodes(
        self: Arc<Self>,
        mut events: mpsc::Receiver<Event>,
        mut called: mpsc::Receiver<Called>,
        endpoint: Arc<Endpoint>,
    ) {
        let mut dialling = Dialling::new(Dialler {
            endpoint,
            shared: self.clone(),
            carrier: self.carrier(),
        });
        let began = Instant::now();
        let mut look = pin!(next_tick(TEND_PERIOD));
        // separate from the record of failed handshakes, so that a node that was logged for a wrong secret is logged again
        // for a wrong cluster
        let refused = Strangers::default();
        loop {
            let event = tokio::select! {
                event = events.recv() => event,
                Some((node, links)) = called.recv() => {
                    self.note_heard(node);
                    dialling.handle_incoming_link(node, links);
                    continue;
                }
                () = &mut look => {
                    look.set(next_tick(TEND_PERIOD));
                    if let Some(members) = self.members() {
                        let (now, dead_node) = (Instant::now(), self.settings.timeouts.dead_node);
                        let is_there = |node: NodeId| {
                            members.contains(&node) || self.silent_for(node, began, now) < dead_node
                        };
                        dialling.retain(is_there);
                        self.carrier().retain(&is_there);
                    }
                    continue;
                }
            };
            let Some(event) = event else { return };
            match event {
                Event::Seen {
                    name,
                    address,
                    card: metadata,
                } => {
                    let (node, links) = (metadata.node, metadata.links);
                    let seen = Seen {
                        name: name.clone(),
                        metadata,
                        gossip: address,
                        is_alive: true,
                    };
                    for node in self.replaced(&name, node) {
                        dialling.forget(node);
                    }
                    let before = lock(&self.seen).insert(node, seen);
                    if !before.is_some_and(|before| before.is_alive) {
                        log::info!(node = name.as_str(), address:% = address; "notify join");
                    }
                    self.note_heard(node);
                    dialling.dial(node, links);
                }
                // unless the node has stopped on purpose, its link stays: perhaps only gossip fails to reach it
                Event::Gone {
                    name,
                    card: metadata,
                } => {
                    log::info!(node = name.as_str(), on_purpose = metadata.leaves; "notify leave");
                    if let Some(seen) = lock(&self.seen).get_mut(&metadata.node) {
                        seen.is_alive = false;
                    }
                    if metadata.leaves {
                        dialling.forget(metadata.node);
                    }
                }
                Event::Namesake { name, known, other } => {
                    log::warn!(node = name.as_str(), address:% = known, other:% = other; "two nodes have one name");
                    // only a node without a cluster gives up: a member that has moved conflicts with its old address for a
                    // while, and a node with `replace-dead` waits for the member of its name to die
                    if name == self.settings.name
                        && self.is_new()
                        && !self.settings.join_policy.replaces_dead
                    {
                        self.emit(CoreEvent::Out(format!(
                            "another node is named {name}, at {other}; give this one another --node-name"
                        )));
                    }
                }
                Event::Refused {
                    name,
                    address,
                    cause,
                } => {
                    if refused.should_log(address, Door::Gossip, Instant::now()) {
                        log::warn!(node = name.as_str(), address:% = address, cause = cause; "gossip refused a node");
                    }
                    self.callers.add_refusal(address, name, cause);
                }
            }
        }
    }

    /// Marks other live Raft ids with this name as not alive, and returns them. A node gets a new id when its Raft directory
    /// is lost.
    fn replaced(&self, name: &CompactString, node: NodeId) -> Vec<NodeId> {
        let mut seen = lock(&self.seen);
        let former = seen.iter_mut();
        former
            .filter(|(id, seen)| **id != node && seen.name == *name && seen.is_alive)
            .map(|(id, seen)| {
                seen.is_alive = false;
                *id
            })
            .collect()
    }

    pub(super) async fn keep_joining_gossip(self: Arc<Self>, gossip: Arc<dyn Presence>) {
        let back_until = (!self.is_new()).then(|| Instant::now() + BACK_WITHIN);
        let cache = PeerCache::read(&self.settings.directory);
        let mut orders = self.admin.joins.open();
        loop {
            let is_back = self.raft.leader().is_none() || Some(Instant::now()) < back_until;
            let seeds = self.settings.seeds.iter().cloned();
            let known = self.last_known_addresses(&cache, is_back);
            // a set, because most seeds are in `known` too, and a join costs a TLS handshake and an exchange of all members
            let wanted: BTreeSet<String> = seeds.chain(known).collect();
            let not_joined = gossip.join(Vec::from_iter(wanted), is_back).await;
            let news = {
                let mut failures = lock(&self.join_failures);
                let news = failures.record_attempt(not_joined, Instant::now());
                failures.set_reached(&self.settings.seeds);
                news
            };
            for (target, cause) in news {
                log::warn!(address = target.as_str(), cause = cause.as_str(); "cannot reach seed, retrying");
            }
            if let Ok(Some((address, done))) = timeout(TEND_PERIOD, orders.recv()).await {
                // The operator may have stopped waiting.
                let _ = done.send(gossip.join(vec![address], true).await);
            }
        }
    }

    /// Keeps the peer cache up to date, so that the next start finds the members without a seed.
    pub(super) async fn remember(self: Arc<Self>) {
        let mut cache = PeerCache::read(&self.settings.directory);
        loop {
            if self.raft.leader().is_some() && self.has_moved(&mut cache) {
                let cache = cache.clone();
                if let Err(error) = run_blocking(move || cache.write()).await {
                    log::warn!(error:% = error; "the raft directory cannot be written: the next start needs a seed");
                }
            }
            self.next_check().await;
        }
    }

    /// Updates the cache from gossip. Returns whether the cache has changed.
    fn has_moved(&self, cache: &mut PeerCache) -> bool {
        let members = BTreeSet::from_iter(self.others());
        let seen = lock(&self.seen);
        let alive = seen.iter().filter(|(_, seen)| seen.is_alive);
        let alive = alive.map(|(node, peer)| (*node, peer.gossip, peer.metadata.links));
        cache.handle_seen(alive, &members)
    }

    /// The last known gossip addresses of the members that are not seen alive and have not left on purpose. With `all`, also
    /// those of the nodes that are seen alive. While the tables lack this node, every node counts as a member.
    fn last_known_addresses(&self, cache: &PeerCache, all: bool) -> Vec<String> {
        let members = self.members();
        let is_member = |node: &NodeId| members.as_ref().is_none_or(|all| all.contains(node));
        let seen = lock(&self.seen);
        let silent = seen.iter().filter(|(node, seen)| {
            all && seen.is_alive || !seen.is_alive && !seen.metadata.leaves && is_member(node)
        });
        let unseen = cache.iter();
        let unseen = unseen.filter(|(node, _)| !seen.contains_key(node) && is_member(node));
        let all = silent.map(|(_, seen)| seen.gossip);
        let all = all.chain(unseen.map(|(_, address)| address));
        all.map(|address| address.to_string()).collect()
    }

    /// Waits for the cluster id, and then adds it to this node's hello, identity file and gossip metadata.
    pub(super) async fn publish_cluster_id(
        self: Arc<Self>,
        gossip: Arc<dyn Presence>,
        local_node: Arc<Mutex<LocalNode>>,
    ) {
        let Some(cluster) = self.await_tables(Machine::cluster).await else {
            return;
        };
        lock(&self.hello).cluster = Some(cluster);
        if let Err(error) = run_blocking(move || lock(&local_node).set_cluster(cluster)).await {
            log::error!(error:% = error; "the raft directory cannot be written: the next start does not know its cluster");
        }
        let change = Box::new(move |metadata: &mut NodeMetadata| metadata.cluster = Some(cluster));
        gossip.change_card(change).await;
    }
}
