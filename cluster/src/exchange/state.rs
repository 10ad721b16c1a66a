// SPDX-License-Identifier: Apache-2.0
//! The state of the exchange, and the table that gives each peer a lane.
//!
//! A lane goes to another peer only when no shard has anything left for the removed one. The numbers of a lane's items
//! continue without a gap across that change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use corqtt_port::calendar::Calendar;
use corqtt_port::copies::Copies;
use corqtt_port::routes::Mark;
use corqtt_quic::Stream;
use corqtt_topics::{Parts, ShardId};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::groups::{GroupRoutes, LinkState};
use super::held_acks::HeldAcks;
use super::intake::Intake;
use super::merge::Merge;
use super::shards::Shards;
use super::source::Source;
use crate::core::Proposer;
use crate::entry::NodeId;
use crate::own::OwnRoutes;
use crate::threads::lock;

/// What a stream keeps for a peer at most (bytes): whatever its lane lets through, which bounds what a node has not kept.
const STREAM_BYTES_MAX: usize = usize::MAX;

/// Where items of a node's lane come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Tables,
    /// A stream, by its place.
    Stream(usize),
    /// The node is dead, and its heir brings what it had.
    Heir,
    /// Group messages that were sent to the node, and that it did not acknowledge.
    Rerouted,
}

/// The order of what one node has for one of the shards.
#[derive(Debug)]
pub(super) struct Inbound {
    pub(super) merge: Merge<Origin>,
    /// Items of the tables so far.
    pub(super) of_tables: u64,
    /// (number among them, index of the entry) that are not done, ascending.
    pub(super) applying: VecDeque<(u64, u64)>,
    pub(super) held_acks: HeldAcks,
}

#[derive(Debug)]
pub(super) struct Node {
    /// Per shard of this node.
    pub(super) streams: Vec<Arc<Stream>>,
    pub(super) inbound: Vec<Inbound>,
    /// The last item of each shard for it,
    pub(super) last: Vec<u64>,
    /// and the last one for the node that had this lane before: a stream counts from 1.
    pub(super) before: Vec<u64>,
    /// Names its streams: a peer goes on with those that it knows.
    pub(super) number: u64,
    /// It is no member any more: what is for it is done, so that nobody waits for ever.
    pub(super) is_removed: bool,
    pub(super) link: LinkState,
}

impl Node {
    /// The lane can be another one's: no shard has anything more for this one.
    fn is_free(&self) -> bool {
        // the marks came behind what there was for it
        self.is_removed && self.inbound.iter().all(|of| of.applying.is_empty())
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) lanes: BTreeMap<NodeId, u8>,
    /// Nodes that got a lane so far.
    pub(super) placed: u64,
    pub(super) nodes: Vec<Option<Node>>,
    pub(super) sources: Vec<Arc<Source>>,
    pub(super) own: OwnRoutes,
    pub(super) groups: GroupRoutes,
    /// Per shard: (last item, ticket) that are not settled, ascending.
    pub(super) settling: Vec<VecDeque<(u64, u64)>>,
    pub(super) ticket: u64,
    /// What was pushed up to this ticket is settled.
    pub(super) settled: u64,
    /// Batches that are not done, by index of their entry.
    pub(super) applying: BTreeMap<u64, u32>,
    /// The last entry.
    pub(super) index: u64,
    /// What each peer retains was the same as here when the newest stamp had this time.
    pub(super) equal_at: BTreeMap<NodeId, u64>,
    /// Where a peer retained others at each comparison since it was last equal, and the newest stamp before the first of them:
    /// messages that are on their way make some part differ at any moment.
    pub(super) differing: BTreeMap<NodeId, (u64, Parts)>,
    /// What a peer may lack, while shards send it.
    pub(super) lacking: BTreeMap<NodeId, Weak<Parts>>,
    /// Peers that were told of all removals since their links are up.
    pub(super) told_removals: BTreeSet<NodeId>,
    /// How far each peer is with what it was sent, and since when.
    pub(super) progress: BTreeMap<NodeId, (u64, Instant)>,
}

impl State {
    pub(super) fn set_link(&mut self, peer: NodeId, link: LinkState) {
        let place = self.lanes.get(&peer).copied().map(usize::from);
        if let Some(node) = place.and_then(|place| self.nodes[place].as_mut()) {
            node.link = link;
        }
    }
}

/// Between the shards and the cluster.
pub struct Exchange {
    pub(super) shards: u8,
    /// Lanes that there are for nodes.
    pub(super) nodes: u8,
    /// Drawn for this process: its streams are nobody else's.
    pub(super) store: u64,
    pub(super) copies: Arc<Copies>,
    pub(super) calendar: Calendar,
    /// A peer that keeps nothing for so long is not waited for.
    pub(super) link_stall: Duration,
    pub(super) to: Box<dyn Shards>,
    pub(super) state: Mutex<State>,
    pub(super) intake: Intake,
    /// Not there until the cluster thread has started.
    pub(super) tables: OnceLock<Proposer>,
    /// A shard has marked something.
    pub(super) marked: Notify,
    /// A peer was compared with, or is gone.
    pub(super) compared: Notify,
}

impl fmt::Debug for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exchange")
            .field("shards", &self.shards)
            .field("nodes", &self.nodes)
            .finish_non_exhaustive()
    }
}

impl Exchange {
    #[must_use]
    pub fn new(
        shards: u8,
        nodes: u8,
        store: u64,
        copies: Arc<Copies>,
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
            copies,
            calendar,
            link_stall,
            to,
            state: Mutex::new(state),
            intake: Intake::default(),
            tables: OnceLock::new(),
            marked: Notify::new(),
            compared: Notify::new(),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// What all that comes from other nodes passes.
    #[must_use]
    pub const fn intake(&self) -> &Intake {
        &self.intake
    }

    /// It is the lane to the tables; those behind it are nodes'.
    #[must_use]
    pub const fn is_of_tables(&self, lane: ShardId) -> bool {
        lane.0 == self.shards
    }

    pub(super) const fn lane(&self, node: u8) -> ShardId {
        ShardId(self.shards + 1 + node)
    }

    /// The place of a node among the lanes; it gets one. `None`: there are no more.
    pub(super) fn place(&self, state: &mut State, node: NodeId) -> Option<u8> {
        if let Some(place) = state.lanes.get(&node)
            && let Some(Some(known)) = state.nodes.get(usize::from(*place))
            && !known.is_removed
        {
            return Some(*place);
        }
        let is_free = |of: &Option<Node>| of.as_ref().is_none_or(Node::is_free);
        let free = state.nodes.iter().position(is_free)?;
        let of_shards = || 0..self.shards;
        // shards number what they have for a lane, and get from it, without a gap
        let (inbound, last) = match state.nodes[free].take() {
            Some(former) => (former.inbound, former.last),
            None => {
                let inbound = of_shards().map(|_| Inbound {
                    merge: Merge::new(),
                    of_tables: 0,
                    applying: VecDeque::new(),
                    held_acks: HeldAcks::default(),
                });
                (inbound.collect(), vec![0; usize::from(self.shards)])
            }
        };
        state.lanes.retain(|_, place| usize::from(*place) != free);
        self.copies.set_linked(self.lane(free as u8), false);
        let nodes = self.copies.nodes();
        nodes.set_behind(self.lane(free as u8), node.0.get());
        state.placed += 1;
        state.nodes[free] = Some(Node {
            streams: of_shards()
                .map(|_| Arc::new(Stream::new(STREAM_BYTES_MAX)))
                .collect(),
            inbound,
            before: last.clone(),
            number: self.store.wrapping_add(state.placed),
            last,
            is_removed: false,
            link: LinkState::Lost,
        });
        state.lanes.insert(node, free as u8);
        Some(free as u8)
    }

    /// Nobody waits for a node that does not come back, and its lane can be another one's.
    pub(super) fn remove(&self, state: &mut State, peer: NodeId) {
        let Some(place) = state.lanes.get(&peer).copied() else {
            return;
        };
        let Some(node) = &mut state.nodes[usize::from(place)] else {
            return;
        };
        if !std::mem::replace(&mut node.is_removed, true) {
            for inbound in &mut node.inbound {
                inbound.held_acks = HeldAcks::default();
            }
            for (shard, last) in (0..).zip(&node.last).filter(|(_, last)| **last > 0) {
                let mark = all_done(self.lane(place), *last);
                self.to.mark(ShardId(shard), mark);
            }
        }
    }

    /// A peer gets copies of what is retained, and is waited for, or not any more.
    pub(super) fn set_linked(&self, lane: ShardId, is_linked: bool) {
        let was_linked = self.copies.linked() & lane.bit() != 0;
        self.copies.set_linked(lane, is_linked);
        if was_linked && !is_linked {
            for shard in 0..self.shards {
                self.to.unlinked(ShardId(shard), lane);
            }
            self.compared.notify_waiters();
        }
    }
}

/// The mark of a lane whose items up to one need nothing more.
pub(super) const fn all_done(lane: ShardId, upto: u64) -> Mark {
    Mark {
        from: lane,
        upto,
        kept: upto,
        refused: Vec::new(),
    }
}

/// Up to which index all shards have applied all.
pub(super) fn applied(state: &State) -> u64 {
    let first = state.applying.keys().next();
    first.map_or(state.index, |first| first - 1)
}
