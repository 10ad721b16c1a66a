// SPDX-License-Identifier: Apache-2.0
//! The state of the exchange, and the table that gives each peer a slot. A slot is a number that selects the peer's stream on
//! every shard.
//!
//! A slot goes to another peer only when no shard has anything left for the removed one. The item numbers of the slot's
//! streams continue without a gap across that change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use corqtt_port::calendar::Calendar;
use corqtt_port::locks::lock;
use corqtt_port::replica::ReplicaState;
use corqtt_port::routes::CumulativeAck;
use corqtt_quic::Stream;
use corqtt_topics::{Parts, ShardId};
use tokio::sync::Notify;

use super::groups::{GroupRoutes, LinkState};
use super::held_acks::HeldAcks;
use super::intake::Intake;
use super::merge::Merge;
use super::peer_syncs::PeerSyncs;
use super::progress::Progress;
use super::shards::Shards;
use super::source::Source;
use crate::core::Proposer;
use crate::entry::NodeId;
use crate::own::OwnRoutes;

/// The streams to a peer need no byte limit of their own, because each shard already bounds its unacknowledged items.
const STREAM_BYTES_MAX: usize = usize::MAX;

/// The source of items in the stream from a peer to a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Tables,
    /// One of the peer's streams, by its index in [`State::sources`].
    Stream(usize),
    /// The peer is dead, and its adopter delivers its outbox.
    Adopter,
    /// Group messages that were sent to the peer and that it did not acknowledge.
    Rerouted,
}

/// The merged stream from one peer to one shard of this node.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    pub(super) merge: Merge<Origin>,
    /// How many items from the tables (route changes and barriers) the stream has carried.
    pub(super) of_tables: u64,
    /// Batches from the tables that the shard has not handled: (`of_tables` after the batch, log index), ascending.
    pub(super) applying: VecDeque<(u64, u64)>,
    pub(super) held_acks: HeldAcks,
}

#[derive(Debug)]
pub(super) struct Node {
    /// The outgoing stream of each shard of this node.
    pub(super) streams: Vec<Arc<Stream>>,
    pub(super) inbound: Vec<Inbound>,
    /// The number of each shard's last item for this slot.
    pub(super) last: Vec<u64>,
    /// The number of each shard's last item for the slot's previous peer. The streams to this peer count from 1, so this is
    /// their offset.
    pub(super) before: Vec<u64>,
    /// The id of the streams to this peer, by which the peer resumes them on a new link.
    pub(super) number: u64,
    /// The peer was removed from the cluster, or is a silent node that is no member. Items for it are acknowledged at once,
    /// so that nothing waits for ever.
    pub(super) is_removed: bool,
    pub(super) link: LinkState,
}

impl Node {
    /// Whether the slot can go to another peer: this one was removed, and no shard has anything more for it.
    fn is_free(&self) -> bool {
        // a shard acknowledges the removal of the peer's routes only after it has sent its last items for the peer
        self.is_removed && self.inbound.iter().all(|stream| stream.applying.is_empty())
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) slots: BTreeMap<NodeId, u8>,
    /// How many times a slot has been assigned. A peer that returns after its removal counts again.
    pub(super) slots_assigned: u64,
    pub(super) nodes: Vec<Option<Node>>,
    pub(super) sources: Vec<Arc<Source>>,
    /// For each shard of each peer, the source that was created last.
    pub(super) newest_sources: BTreeMap<(NodeId, u8), Arc<Source>>,
    pub(super) own: OwnRoutes,
    pub(super) groups: GroupRoutes,
    /// For each shard, its batches of interest that are not settled yet: (last item, `ticket` after the batch), ascending.
    pub(super) settling: Vec<VecDeque<(u64, u64)>>,
    pub(super) ticket: u64,
    /// The deltas up to this ticket are settled.
    pub(super) settled: u64,
    /// For each log index, how many batches from the tables (route changes or a barrier) the shards have not handled.
    pub(super) applying: BTreeMap<u64, u32>,
    /// The index of the last applied entry.
    pub(super) index: u64,
    /// For each peer, the timestamp up to which its retained messages are known to equal this node's.
    pub(super) equal_at: BTreeMap<NodeId, u64>,
    pub(super) syncs: PeerSyncs,
    /// For each peer that is not in sync: the newest timestamp before the first differing comparison, and the buckets that
    /// have differed in every comparison since. One comparison alone may never find all buckets equal, because messages are
    /// always in transit.
    pub(super) differing: BTreeMap<NodeId, (u64, Parts)>,
    /// The buckets of retained messages that the shards are sending to each peer. The reference dies when all have finished.
    pub(super) lacking: BTreeMap<NodeId, Weak<Parts>>,
    /// The peers that have been sent the tombstones (deletions of retained messages) on their current link.
    pub(super) sent_tombstones: BTreeSet<NodeId>,
    /// For each peer whose link is up.
    pub(super) progress: BTreeMap<NodeId, Progress>,
}

impl State {
    pub(super) fn node(&self, peer: NodeId) -> Option<&Node> {
        self.nodes[usize::from(*self.slots.get(&peer)?)].as_ref()
    }

    /// The peer's slot, and what is in it.
    pub(super) fn slot_mut(&mut self, peer: NodeId) -> Option<(u8, &mut Node)> {
        let slot = *self.slots.get(&peer)?;
        Some((slot, self.nodes[usize::from(slot)].as_mut()?))
    }

    pub(super) fn set_link(&mut self, peer: NodeId, link: LinkState) {
        if let Some((_, node)) = self.slot_mut(peer) {
            node.link = link;
        }
    }
}

/// Passes routes, publishes and acks between this node's shards and the cluster.
#[derive(derive_more::Debug)]
#[debug("Exchange {{ shards: {shards:?}, nodes: {nodes:?}, .. }}")]
pub struct Exchange {
    pub(super) shards: u8,
    /// The number of slots for peers.
    pub(super) nodes: u8,
    /// A random id of this process, which distinguishes its streams from all others.
    pub(super) store: u64,
    pub(super) replica: Arc<ReplicaState>,
    pub(super) calendar: Calendar,
    /// A peer whose streams hold entries and do not advance for this long counts as stalled, and is not waited for.
    pub(super) link_stall: Duration,
    pub(super) to: Box<dyn Shards>,
    pub(super) state: Mutex<State>,
    pub(super) intake: Intake,
    /// Unset until the cluster thread has started.
    pub(super) tables: OnceLock<Proposer>,
    /// Notified when a shard has acknowledged items from a peer, and when a peer's stream is accepted on a link.
    pub(super) acked: Notify,
    /// Notified when a peer is found in sync, or is no longer linked.
    pub(super) compared: Notify,
}

impl Exchange {
    #[must_use]
    pub fn new(
        shards: u8,
        nodes: u8,
        store: u64,
        replica: Arc<ReplicaState>,
        calendar: Calendar,
        link_stall: Duration,
        to: Box<dyn Shards>,
    ) -> Arc<Self> {
        let state = State {
            nodes: (0..nodes).map(|_| None).collect(),
            settling: (0..shards).map(|_| VecDeque::new()).collect(),
            ..State::default()
        };
        Arc::new(Self {
            shards,
            nodes,
            store,
            replica,
            calendar,
            link_stall,
            to,
            state: Mutex::new(state),
            intake: Intake::default(),
            tables: OnceLock::new(),
            acked: Notify::new(),
            compared: Notify::new(),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The checks that all messages from other nodes pass.
    #[must_use]
    pub const fn intake(&self) -> &Intake {
        &self.intake
    }

    /// Whether this is the shards' stream to the tables. The streams with higher ids go to peers.
    #[must_use]
    pub const fn is_of_tables(&self, stream_id: ShardId) -> bool {
        stream_id.0 == self.shards
    }

    pub(super) const fn stream_id(&self, node: u8) -> ShardId {
        ShardId(self.shards + 1 + node)
    }

    /// Returns the peer's slot, and assigns one if it has none. `None` if all slots are taken.
    pub(super) fn assign_slot(&self, state: &mut State, node: NodeId) -> Option<u8> {
        if let Some(slot) = state.slots.get(&node)
            && let Some(Some(known)) = state.nodes.get(usize::from(*slot))
            && !known.is_removed
        {
            return Some(*slot);
        }
        let is_free = |slot: &Option<Node>| slot.as_ref().is_none_or(Node::is_free);
        let free = state.nodes.iter().position(is_free)?;
        let of_shards = || 0..self.shards;
        // a reused slot keeps its counters, because the shards number a stream's items without gaps
        let (inbound, last) = match state.nodes[free].take() {
            Some(former) => (former.inbound, former.last),
            None => {
                let inbound = of_shards().map(|_| Inbound::default());
                (inbound.collect(), vec![0; usize::from(self.shards)])
            }
        };
        state.slots.retain(|_, slot| usize::from(*slot) != free);
        self.replica.set_linked(self.stream_id(free as u8), false);
        let nodes = self.replica.nodes();
        nodes.set_behind(self.stream_id(free as u8), node.0.get());
        state.slots_assigned += 1;
        state.nodes[free] = Some(Node {
            streams: of_shards()
                .map(|_| Arc::new(Stream::new(STREAM_BYTES_MAX)))
                .collect(),
            inbound,
            before: last.clone(),
            number: self.store.wrapping_add(state.slots_assigned),
            last,
            is_removed: false,
            link: LinkState::Lost,
        });
        state.slots.insert(node, free as u8);
        Some(free as u8)
    }

    /// Marks a peer as removed: acknowledges everything that the shards have sent it, and lets its slot be reused.
    pub(super) fn remove(&self, state: &mut State, peer: NodeId) {
        let Some((slot, node)) = state.slot_mut(peer) else {
            return;
        };
        if !std::mem::replace(&mut node.is_removed, true) {
            for inbound in &mut node.inbound {
                inbound.held_acks = HeldAcks::default();
            }
            for (shard, last) in (0..).zip(&node.last).filter(|(_, last)| **last > 0) {
                let ack = all_done(self.stream_id(slot), *last);
                self.to.mark(ShardId(shard), ack);
            }
        }
    }

    /// Keeps the shards from waiting for `peer` to found the home of an ordered group, until it has a new link.
    pub(crate) fn handle_peer_leaving(&self, peer: NodeId) {
        if let Some(slot) = self.state().slots.get(&peer) {
            self.replica.set_peer_leaving(self.stream_id(*slot), true);
        }
    }

    /// Sets whether a peer counts as linked. The shards send retained messages and outbox entries only to linked peers.
    pub(super) fn set_linked(&self, stream_id: ShardId, is_linked: bool) {
        let was_linked = self.replica.is_linked(stream_id);
        self.replica.set_linked(stream_id, is_linked);
        if was_linked && !is_linked {
            for shard in 0..self.shards {
                self.to.unlinked(ShardId(shard), stream_id);
            }
            self.compared.notify_waiters();
        }
    }
}

/// Waits until `holds` is true, and checks it again at each notification of `changed`.
pub(super) async fn wait_until(changed: &Notify, holds: impl Fn() -> bool) {
    loop {
        let notified = changed.notified();
        if holds() {
            return;
        }
        notified.await;
    }
}

/// A cumulative ack that reports a stream's items up to `upto` as handled and durable.
pub(super) const fn all_done(stream_id: ShardId, upto: u64) -> CumulativeAck {
    CumulativeAck {
        from: stream_id,
        upto,
        kept: upto,
        refused: Vec::new(),
    }
}

/// The log index up to which all shards have applied every route change.
pub(super) fn applied(state: &State) -> u64 {
    let first = state.applying.keys().next();
    first.map_or(state.index, |first| first - 1)
}
