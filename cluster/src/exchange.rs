// SPDX-License-Identifier: Apache-2.0
//! Between this node's shards and the cluster: what shards send to a lane goes to the tables or to a node, what comes
//! from there goes to the shards, and marks go back on the same way.
//!
//! ```text
//!  shard ─ interest ─► OwnRoutes ─► deltas ─► tables            settled ─► mark
//!  shard ─ publish ──► wire ─► Stream (per node and shard) ─►   Mark ────► mark
//!  tables ─ Route ───► interest ─┐
//!  node ── Stream ─► wire ───────┴► Merge (per node and shard) ─► batch    mark ─► applied index, or the stream's mark
//! ```
//!
//! Lanes are numbered as shards number them: the shards of this node, the tables, the other nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use corqtt_port::calendar::Calendar;
use corqtt_port::copies::{Copies, Difference};
use corqtt_port::routes::{Batch, Item, Mark};
use corqtt_quic::{Frame, Incoming, MarkSender, OWN_BODY_BYTES_MIN, Opening, OutOfOrder, Stream};
use corqtt_topics::{Interest, Parts, ShardId, Want as ShardWant};
use corqtt_wire::{
    InvalidWire, KEPT_IN_PLACE_BYTES_MIN, StreamHeader, decode_publishes, decode_words,
    encode_publishes, encode_words,
};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::core::{Carrier, StreamNumbers};
use crate::entry::{Delta, NodeId, Want};
use crate::intake::Intake;
use crate::machine::Output;
use crate::merge::Merge;
use crate::own::OwnRoutes;
use crate::threads::lock;

/// What a stream keeps for a peer at most (bytes): whatever its lane lets through, which bounds what a node has not kept.
const STREAM_BYTES_MAX: usize = usize::MAX;
/// Items of one node that a shard has not kept; its streams are not read beyond.
const OUTSTANDING_MAX: u64 = 64 * 1024;
/// The shard that gives a stamp, or that of its topic, has counted the message by then (ns).
const UNCOUNTED_MAX: u64 = 10 * 1_000_000_000;
/// How often a stream that waits for this node to catch up looks whether it has.
const INTAKE_PERIOD: Duration = Duration::from_millis(10);
/// The verdict of an entry that was refused.
const REFUSED: u8 = 1;
// who keeps a payload in place keeps no frame but its own
const _: () = assert!(KEPT_IN_PLACE_BYTES_MIN >= OWN_BODY_BYTES_MIN);

/// The shards of this node, as seen from here. Must not wait.
pub trait Shards: Send + Sync + 'static {
    /// For a shard, from the lane that the batch names.
    fn batch(&self, shard: ShardId, batch: Batch);
    /// To a shard, from the lane that the mark names.
    fn mark(&self, shard: ShardId, mark: Mark);
    /// To a shard.
    fn difference(&self, shard: ShardId, difference: Difference);
    /// To a shard: there is no link to the node of a lane, or the node keeps nothing.
    fn unlinked(&self, shard: ShardId, lane: ShardId);
}

/// Where items of a node's lane come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Tables,
    /// A stream, by its place.
    Stream(usize),
    /// The node is dead, and its heir brings what it had.
    Heir,
}

/// A stream of a peer's shard; it outlives the links that carry it.
#[derive(Debug)]
struct Source {
    peer: NodeId,
    /// As its sender names it.
    stream: u64,
    of_shard: u8,
    state: Mutex<Arriving>,
}

#[derive(Debug, Default)]
struct Arriving {
    incoming: Incoming,
    /// Which link carries it: what still comes over an earlier one is not for it.
    link: u64,
    marks: Option<MarkSender>,
    done: u64,
    kept: u64,
}

/// Why a frame does not count as received.
#[derive(Debug, PartialEq, Eq)]
enum NotReceived {
    Gap(OutOfOrder),
    Unreadable(InvalidWire),
    /// Not before this node knows what became of its sessions up to that index.
    Early(u64),
}

impl Arriving {
    /// The messages of a frame that did not come before, if there are any. They are read first: what counts as received is
    /// acknowledged with what comes behind it, and never sent again.
    fn receive(
        &mut self,
        frame: &Frame,
        ahead_ms: i64,
        intake: &Intake,
    ) -> Result<Option<Batch>, NotReceived> {
        let known = self.incoming.known(frame).map_err(NotReceived::Gap)?;
        let (count, first) = (frame.count, frame.first);
        let read = || decode_publishes(&frame.body, count, first, known, ShardId(0), ahead_ms);
        let batch = (known < count).then(read).transpose();
        let mut batch = batch.map_err(NotReceived::Unreadable)?;
        if let Some(batch) = &mut batch {
            intake.confine_repeats(batch, frame.applied);
        }
        if let Some(index) = batch.as_ref().and_then(|batch| intake.holds(batch)) {
            return Err(NotReceived::Early(index));
        }
        self.incoming
            .handle_frame(frame)
            .map_err(NotReceived::Gap)?;
        Ok(batch)
    }
}

/// The order of what one node has for one of the shards.
#[derive(Debug)]
struct Inbound {
    merge: Merge<Origin>,
    /// Items of the tables so far.
    of_tables: u64,
    /// (number among them, index of the entry) that are not done, ascending.
    applying: VecDeque<(u64, u64)>,
}

#[derive(Debug)]
struct Node {
    /// Per shard of this node.
    streams: Vec<Arc<Stream>>,
    inbound: Vec<Inbound>,
    /// The last item of each shard for it,
    last: Vec<u64>,
    /// and the last one for the node that had this lane before: a stream counts from 1.
    before: Vec<u64>,
    /// Names its streams: a peer goes on with those that it knows.
    number: u64,
    /// It is no member any more: what is for it is done, so that nobody waits for ever.
    is_removed: bool,
}

impl Node {
    /// The lane can be another one's: no shard has anything more for this one.
    fn is_free(&self) -> bool {
        // the marks came behind what there was for it
        self.is_removed && self.inbound.iter().all(|of| of.applying.is_empty())
    }
}

#[derive(Debug, Default)]
struct State {
    lanes: BTreeMap<NodeId, u8>,
    /// Nodes that got a lane so far.
    placed: u64,
    nodes: Vec<Option<Node>>,
    sources: Vec<Arc<Source>>,
    own: OwnRoutes,
    /// Per shard: (last item, ticket) that are not settled, ascending.
    settling: Vec<VecDeque<(u64, u64)>>,
    ticket: u64,
    /// What was pushed up to this ticket is settled.
    settled: u64,
    /// Batches that are not done, by index of their entry.
    applying: BTreeMap<u64, u32>,
    /// The last entry.
    index: u64,
    /// What each peer retains was the same as here when the newest stamp had this time.
    equal_at: BTreeMap<NodeId, u64>,
    /// Where a peer retained others at each comparison since it was last equal, and the newest stamp before the first of them:
    /// messages that are on their way make some part differ at any moment.
    differing: BTreeMap<NodeId, (u64, Parts)>,
    /// What a peer may lack, while shards send it.
    lacking: BTreeMap<NodeId, Weak<Parts>>,
    /// Peers that were told of all removals since their links are up.
    told_removals: BTreeSet<NodeId>,
    /// How far each peer is with what it was sent, and since when.
    progress: BTreeMap<NodeId, (u64, Instant)>,
}

/// Between the shards and the cluster.
pub struct Exchange {
    shards: u8,
    /// Lanes that there are for nodes.
    nodes: u8,
    /// Drawn for this process: its streams are nobody else's.
    store: u64,
    copies: Arc<Copies>,
    calendar: Calendar,
    /// A peer that keeps nothing for so long is not waited for.
    link_stall: Duration,
    to: Box<dyn Shards>,
    state: Mutex<State>,
    intake: Intake,
    /// A shard has marked something.
    marked: Notify,
    /// A peer was compared with, or is gone.
    compared: Notify,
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
    /// Of a node with so many shards, and lanes for so many other nodes. `store` is drawn for this process.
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
            marked: Notify::new(),
            compared: Notify::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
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

    const fn lane(&self, node: u8) -> ShardId {
        ShardId(self.shards + 1 + node)
    }

    /// The place of a node among the lanes; it gets one. `None`: there are no more.
    fn place(&self, state: &mut State, node: NodeId) -> Option<u8> {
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
        });
        state.lanes.insert(node, free as u8);
        Some(free as u8)
    }

    /// A shard tells the tables' lane what it wants: what the node says of it, with `push`, which gives the ticket of the
    /// last one (see [`crate::Proposer::push`]). It is called under a lock, so that tickets are in order.
    pub fn interest(&self, batch: &Batch, push: impl FnOnce(Vec<Delta>) -> u64) {
        let mut state = self.state();
        let shard = batch.from.0;
        let deltas: Vec<Delta> = batch
            .items
            .iter()
            .filter_map(|item| match item {
                Item::Interest(interest) => {
                    let want = node_want(interest.want);
                    state.own.set(shard, &interest.filter, want)
                }
                Item::Publish(_) | Item::Retain(..) => None,
            })
            .collect();
        if !deltas.is_empty() {
            state.ticket = push(deltas);
        }
        let last = batch.first + batch.items.len() as u64 - 1;
        let (ticket, settled) = (state.ticket, state.settled);
        state.settling[usize::from(shard)].push_back((last, ticket));
        drop(state);
        // where nothing changed it may be settled already
        if ticket <= settled {
            self.settled(settled);
        }
    }

    /// All of this node's routes.
    #[must_use]
    pub fn routes(&self) -> Vec<Delta> {
        self.state().own.all().collect()
    }

    /// The tables' lane is done with what was pushed up to this ticket.
    pub fn settled(&self, ticket: u64) {
        let mut marks = Vec::new();
        let mut state = self.state();
        state.settled = state.settled.max(ticket);
        for (shard, settling) in (0..).zip(&mut state.settling) {
            let mut upto = None;
            while let Some((item, _)) = settling.front().filter(|(_, of)| *of <= ticket) {
                upto = Some(*item);
                settling.pop_front();
            }
            marks.extend(upto.map(|upto| (ShardId(shard), upto)));
        }
        drop(state);
        for (shard, upto) in marks {
            self.to.mark(shard, all_done(ShardId(self.shards), upto));
        }
    }

    /// A shard has messages for the node of a lane. False: there is no node there.
    pub fn publish(&self, lane: ShardId, batch: &Batch, applied: u64) -> bool {
        let shard = usize::from(batch.from.0);
        let stream = {
            let mut state = self.state();
            let node = lane.0.checked_sub(self.shards + 1).map(usize::from);
            let node = node.and_then(|node| state.nodes.get_mut(node)?.as_mut());
            let Some(node) = node else { return false };
            node.last[shard] = batch.first + batch.items.len() as u64 - 1;
            if node.is_removed {
                self.to.mark(batch.from, all_done(lane, node.last[shard]));
                return true;
            }
            node.streams[shard].clone()
        };
        for body in encode_publishes(batch) {
            let pushed = stream.push(body.count, applied, body.bytes);
            pushed.expect("a stream takes what its lane lets through");
        }
        true
    }

    /// An entry was applied: the shards are told what other nodes want. Up to which index all shards have applied all.
    pub fn apply(&self, index: u64, outputs: &[Output]) -> u64 {
        let mut state = self.state();
        state.index = index;
        let mut interests: BTreeMap<u8, Vec<Interest>> = BTreeMap::new();
        for output in outputs {
            if let Output::Route { node, filter, want } = output {
                let Some(place) = self.place(&mut state, *node) else {
                    log::error!(nodes = self.nodes; "there are more nodes than lanes for them: what another one wants is not known here");
                    continue;
                };
                let filter = filter.clone();
                let want = shard_want(&filter, *want);
                interests
                    .entry(place)
                    .or_default()
                    .push(Interest { filter, want });
            }
        }
        for (place, interests) in interests {
            for shard in 0..self.shards {
                let lane = self.lane(place);
                let Some(node) = &mut state.nodes[usize::from(place)] else {
                    continue;
                };
                let inbound = &mut node.inbound[usize::from(shard)];
                let count = interests.len() as u32;
                let of_source = inbound.of_tables + 1;
                let first = inbound.merge.push(Origin::Tables, of_source, count);
                inbound.of_tables += u64::from(count);
                inbound.applying.push_back((inbound.of_tables, index));
                *state.applying.entry(index).or_default() += 1;
                let batch = Batch {
                    items: interests.iter().cloned().map(Item::Interest).collect(),
                    is_awaited: true,
                    ..Batch::new(lane, first)
                };
                self.to.batch(ShardId(shard), batch);
            }
        }
        for output in outputs {
            if let Output::Removed { node } = output {
                self.remove(&mut state, *node);
            }
        }
        applied(&state)
    }

    /// Nobody waits for a node that does not come back, and its lane can be another one's.
    fn remove(&self, state: &mut State, peer: NodeId) {
        let Some(place) = state.lanes.get(&peer).copied() else {
            return;
        };
        let Some(node) = &mut state.nodes[usize::from(place)] else {
            return;
        };
        if !std::mem::replace(&mut node.is_removed, true) {
            for (shard, last) in (0..).zip(&node.last).filter(|(_, last)| **last > 0) {
                let mark = all_done(self.lane(place), *last);
                self.to.mark(ShardId(shard), mark);
            }
        }
    }

    /// A shard has marked items of a node's lane. Up to which index all shards have applied all.
    pub fn marked_by_shard(&self, lane: ShardId, mark: &Mark) -> u64 {
        let mut state = self.state();
        let place = lane.0.checked_sub(self.shards + 1).map(usize::from);
        let shard = usize::from(mark.from.0);
        let State {
            nodes,
            sources,
            applying,
            ..
        } = &mut *state;
        let node = place.and_then(|place| nodes.get_mut(place)?.as_mut());
        if let Some(inbound) = node.and_then(|node| node.inbound.get_mut(shard)) {
            for marked in inbound
                .merge
                .handle_mark(mark.upto, mark.kept, &mark.refused)
            {
                match marked.source {
                    Origin::Tables => {
                        while let Some((_, index)) = inbound
                            .applying
                            .front()
                            .copied()
                            .filter(|(number, _)| *number <= marked.done)
                        {
                            inbound.applying.pop_front();
                            if let Some(left) = applying.get_mut(&index) {
                                *left -= 1;
                                if *left == 0 {
                                    applying.remove(&index);
                                }
                            }
                        }
                    }
                    Origin::Heir => {}
                    Origin::Stream(at) => {
                        sources[at].marked(marked.done, marked.kept, &marked.refused);
                    }
                }
            }
        }
        self.marked.notify_waiters();
        applied(&state)
    }

    /// Where what a peer retains was not the same: it is sent what is here. `at`: the newest stamp before the comparison.
    /// Whether it is the same by now.
    fn differs(&self, peer: NodeId, at: u64, parts: Parts, members: &[NodeId]) -> bool {
        let mut state = self.state();
        // it may have forgotten them with its last process, while a third one is away that needs them
        let mut tells_removals = !state.told_removals.contains(&peer);
        let (since, left) = (state.differing)
            .entry(peer)
            .or_insert_with(|| (at, parts.clone()));
        left.intersect(&parts);
        let (since, is_equal) = (*since, left.is_empty());
        if is_equal {
            state.differing.remove(&peer);
            // a shard may have given a stamp that it had not counted yet
            let equal_at = since.saturating_sub(UNCOUNTED_MAX);
            state.equal_at.insert(peer, equal_at);
            let equal_at = |node| state.equal_at.get(node).copied().unwrap_or(0);
            let passed = members.iter().map(equal_at).min();
            // the tables may not be there yet
            self.copies.set_passed(passed.unwrap_or(0));
            self.compared.notify_waiters();
        }
        if parts.is_empty() && !tells_removals {
            return is_equal;
        }
        let is_sent = |parts: &Weak<Parts>| parts.strong_count() == 0;
        if !state.lacking.get(&peer).is_none_or(is_sent) {
            return is_equal;
        }
        let Some(place) = state.lanes.get(&peer).copied() else {
            return is_equal;
        };
        tells_removals &= state.told_removals.insert(peer);
        let parts = Arc::new(parts);
        state.lacking.insert(peer, Arc::downgrade(&parts));
        for shard in 0..self.shards {
            let difference = Difference {
                lane: self.lane(place),
                parts: parts.clone(),
                tells_removals,
            };
            self.to.difference(ShardId(shard), difference);
        }
        is_equal
    }

    /// Over when this node has what all peers retain whose links are up.
    pub async fn has_retained(&self) {
        loop {
            let compared = self.compared.notified();
            let linked = self.copies.linked();
            let has_all = {
                let state = self.state();
                let mut peers = state.lanes.iter();
                peers.all(|(peer, place)| {
                    linked & self.lane(*place).bit() == 0 || state.equal_at.contains_key(peer)
                })
            };
            if has_all {
                return;
            }
            compared.await;
        }
    }

    /// A peer gets copies of what is retained, and is waited for, or not any more.
    fn set_linked(&self, lane: ShardId, is_linked: bool) {
        let was_linked = self.copies.linked() & lane.bit() != 0;
        self.copies.set_linked(lane, is_linked);
        if was_linked && !is_linked {
            for shard in 0..self.shards {
                self.to.unlinked(ShardId(shard), lane);
            }
            self.compared.notify_waiters();
        }
    }

    /// What a peer's streams had brought to this node when they had sent so much.
    async fn has_received(self: Arc<Self>, peer: NodeId, sent: Vec<u64>) {
        let is_kept = |(of_shard, last): (u8, &u64)| {
            let state = self.state();
            let is_it = |source: &&Arc<Source>| source.peer == peer && source.of_shard == of_shard;
            // the last one is of its present process
            let source = state.sources.iter().rfind(is_it);
            *last == 0 || source.is_some_and(|source| source.state().kept >= *last)
        };
        loop {
            let marked = self.marked.notified();
            if (0..).zip(&sent).all(is_kept) {
                return;
            }
            marked.await;
        }
    }

    /// The receiving end of a peer's stream; a new one unless it goes on.
    fn source(&self, peer: NodeId, header: &StreamHeader) -> Option<(usize, Arc<Source>)> {
        let mut state = self.state();
        self.place(&mut state, peer)?;
        let is_known = |source: &Arc<Source>| {
            source.peer == peer && source.stream == header.stream && source.of_shard == header.shard
        };
        if let Some(at) = state.sources.iter().position(is_known) {
            return Some((at, state.sources[at].clone()));
        }
        let source = Arc::new(Source {
            peer,
            stream: header.stream,
            of_shard: header.shard,
            state: Mutex::default(),
        });
        state.sources.push(source.clone());
        Some((state.sources.len() - 1, source))
    }

    async fn arrive(self: Arc<Self>, peer: NodeId, opening: Opening) {
        let header = match StreamHeader::decode(opening.header()) {
            Ok(header) => header,
            Err(error) => {
                log::warn!(error:% = error; "a peer's stream is refused");
                return hold(opening).await;
            }
        };
        let ahead_ms = i64::try_from(header.now_ms).unwrap_or(0) - self.calendar.now_ms() as i64;
        let Some((at, source)) = self.source(peer, &header) else {
            return hold(opening).await;
        };
        let (link, mut incoming) = {
            let mut state = source.state();
            state.link += 1;
            (state.link, state.incoming.clone())
        };
        let Ok(mut accepted) = opening.accept(&mut incoming).await else {
            return;
        };
        {
            let mut state = source.state();
            if state.link != link {
                return;
            }
            // what the first link does not bring any more an earlier process of this node had kept
            if accepted.missing > 0 && state.marks.is_some() {
                log::error!(entries = accepted.missing; "a peer does not have messages any more that never came");
            }
            let known = incoming.mark();
            state.done = state.done.max(known.done);
            state.kept = state.kept.max(known.kept);
            state.incoming = incoming;
            state.marks = Some(accepted.marks.clone());
        }
        self.marked.notify_waiters();
        let shard = ShardId(header.shard % self.shards);
        let reading = async {
            let mut early = None;
            loop {
                let next = match early.take() {
                    Some(frame) => Ok(frame),
                    None => accepted.frames.next().await,
                };
                let Ok(frame) = next else { break };
                // before it counts as received: this ends where it waits when the link does
                if !self.has_room(peer, shard).await {
                    break;
                }
                let received = {
                    let mut state = source.state();
                    if state.link != link {
                        break;
                    }
                    state.receive(&frame, ahead_ms, &self.intake)
                };
                match received {
                    Ok(None) => {}
                    Ok(Some(batch)) => _ = self.arrived(peer, Origin::Stream(at), shard, batch),
                    Err(NotReceived::Early(index)) => {
                        while !self.intake.admits(index) {
                            tokio::time::sleep(INTAKE_PERIOD).await;
                        }
                        early = Some(frame);
                    }
                    Err(NotReceived::Gap(error)) => {
                        log::warn!(error:% = error; "a peer's stream is not in order");
                        break;
                    }
                    Err(NotReceived::Unreadable(error)) => {
                        log::error!(error:% = error; "a peer's messages cannot be read");
                        // the link stays: the next one would bring the same again
                        return std::future::pending().await;
                    }
                }
            }
        };
        tokio::select! {
            () = reading => {}
            _ = accepted.writer.run() => {}
        }
    }

    /// Over when a shard has not too many messages of a node. False: that node has no lane.
    async fn has_room(&self, peer: NodeId, shard: ShardId) -> bool {
        loop {
            // before it is looked at, or a mark in between would not be heard
            let marked = self.marked.notified();
            let outstanding = {
                let state = self.state();
                let place = state.lanes.get(&peer).copied();
                let node = place.and_then(|place| state.nodes[usize::from(place)].as_ref());
                node.map(|node| node.inbound[usize::from(shard.0)].merge.outstanding())
            };
            match outstanding {
                None => return false,
                Some(outstanding) if outstanding < OUTSTANDING_MAX => return true,
                Some(_) => marked.await,
            }
        }
    }

    /// Messages of a node go to their shard: the place of its lane, and the number of the last one there.
    fn arrived(
        &self,
        peer: NodeId,
        origin: Origin,
        shard: ShardId,
        mut batch: Batch,
    ) -> Option<(u8, u64)> {
        let mut state = self.state();
        let place = *state.lanes.get(&peer)?;
        let node = state.nodes[usize::from(place)].as_mut()?;
        let merge = &mut node.inbound[usize::from(shard.0)].merge;
        self.intake.blank_repeats(&mut batch);
        batch.from = self.lane(place);
        let count = batch.items.len() as u32;
        batch.first = merge.push(origin, batch.first, count);
        let last = batch.first + u64::from(count) - 1;
        // under the lock: what is numbered first is first there
        self.to.batch(shard, batch);
        Some((place, last))
    }

    /// Messages of a dead node come as if it had sent them; over when they are kept. False: this node cannot take them now.
    pub(crate) async fn take_from_heir(&self, dead: NodeId, batch: Batch) -> bool {
        if self.intake.holds(&batch).is_some() || self.place(&mut self.state(), dead).is_none() {
            return false;
        }
        let Some((place, last)) = self.arrived(dead, Origin::Heir, ShardId(0), batch) else {
            return false;
        };
        let is_kept = |node: &Node| node.inbound[0].merge.kept() >= last;
        loop {
            let marked = self.marked.notified();
            if self.state().nodes[usize::from(place)]
                .as_ref()
                .is_some_and(is_kept)
            {
                return true;
            }
            marked.await;
        }
    }
}

/// A stream that is refused stays as it is until its link ends: if it ended, its peer would close the link and dial again.
async fn hold(_opening: Opening) {
    std::future::pending().await
}

impl Source {
    fn state(&self) -> MutexGuard<'_, Arriving> {
        lock(&self.state)
    }

    fn marked(&self, done: u64, kept: u64, refused: &[u64]) {
        let mut state = self.state();
        state.done = state.done.max(done);
        state.kept = state.kept.max(kept);
        let verdicts: Vec<(u64, u8)> = refused.iter().map(|entry| (*entry, REFUSED)).collect();
        let (done, kept) = (state.done, state.kept);
        state.incoming.finish(done, kept, &verdicts);
        if let Some(marks) = &state.marks {
            marks.mark(done, kept, &verdicts);
        }
    }
}

/// The mark of a lane whose items up to one need nothing more.
const fn all_done(lane: ShardId, upto: u64) -> Mark {
    Mark {
        from: lane,
        upto,
        kept: upto,
        refused: Vec::new(),
    }
}

/// Up to which index all shards have applied all.
fn applied(state: &State) -> u64 {
    let first = state.applying.keys().next();
    first.map_or(state.index, |first| first - 1)
}

/// What the cluster is told of what a shard wants.
fn node_want(want: ShardWant) -> Option<Want> {
    match want {
        ShardWant::Plain { any, persistent } => any.then_some(Want::Plain { persistent }),
        ShardWant::Group {
            online,
            offline,
            persistent,
        } => (online > 0 || offline > 0).then_some(Want::Group {
            clean: if persistent { 0 } else { online },
            kept: if persistent { online } else { 0 },
            offline,
            persistent,
        }),
    }
}

/// What a shard is told of what another node wants.
fn shard_want(filter: &str, want: Option<Want>) -> ShardWant {
    match want {
        Some(Want::Plain { persistent }) => ShardWant::Plain {
            any: true,
            persistent,
        },
        Some(Want::Group {
            clean,
            kept,
            offline,
            persistent,
        }) => ShardWant::Group {
            online: clean.saturating_add(kept),
            offline,
            persistent,
        },
        None if filter.starts_with(corqtt_codec::SHARE_PREFIX) => ShardWant::Group {
            online: 0,
            offline: 0,
            persistent: false,
        },
        None => ShardWant::Plain {
            any: false,
            persistent: false,
        },
    }
}

/// An exchange as the links see it.
#[derive(Clone, Debug)]
pub struct Carried(pub Arc<Exchange>);

impl Carrier for Carried {
    fn streams(&self, me: NodeId, peer: NodeId) -> Vec<(Arc<Stream>, Vec<u8>)> {
        let exchange = &self.0;
        let mut state = exchange.state();
        let Some(place) = exchange.place(&mut state, peer) else {
            return Vec::new();
        };
        exchange.copies.nodes().set_own(me.0.get());
        // from now on; what was retained before is found by comparing
        exchange.set_linked(exchange.lane(place), true);
        let node = state.nodes[usize::from(place)].as_ref();
        let streams = node.map(|node| node.streams.clone()).unwrap_or_default();
        let number = node.map_or(exchange.store, |node| node.number);
        (0..)
            .zip(streams)
            .map(|(shard, stream)| {
                let header = StreamHeader {
                    node: me.0.get(),
                    store: exchange.store,
                    // a restart begins others
                    stream: number,
                    shard,
                    shards: exchange.shards,
                    now_ms: exchange.calendar.now_ms(),
                };
                (stream, header.encode())
            })
            .collect()
    }

    fn marked(&self, peer: NodeId, stream: usize, mark: &corqtt_quic::Mark) {
        let exchange = &self.0;
        let state = exchange.state();
        let Some(place) = state.lanes.get(&peer).copied() else {
            return;
        };
        let node = state.nodes[usize::from(place)].as_ref();
        let before = node.map_or(0, |node| node.before[stream]);
        drop(state);
        let refused = mark.verdicts.iter().map(|(entry, _)| before + *entry);
        let mark = Mark {
            from: exchange.lane(place),
            upto: before + mark.done,
            kept: before + mark.kept,
            refused: refused.collect(),
        };
        exchange.to.mark(ShardId(stream as u8), mark);
    }

    fn lost(&self, peer: NodeId) {
        let exchange = &self.0;
        let mut state = exchange.state();
        state.told_removals.remove(&peer);
        state.differing.remove(&peer);
        state.progress.remove(&peer);
        let place = state.lanes.get(&peer).copied();
        drop(state);
        if let Some(place) = place {
            exchange.set_linked(exchange.lane(place), false);
        }
    }

    fn retain(&self, is_there: &dyn Fn(NodeId) -> bool) {
        let exchange = &self.0;
        let mut state = exchange.state();
        let peers = state.lanes.keys().copied();
        let gone: Vec<NodeId> = peers.filter(|peer| !is_there(*peer)).collect();
        for peer in gone {
            exchange.remove(&mut state, peer);
        }
    }

    fn watch(&self, peer: NodeId, now: Instant) {
        let exchange = &self.0;
        let mut state = exchange.state();
        let Some(place) = state.lanes.get(&peer).copied() else {
            return;
        };
        let (mut kept, mut waits) = (0, false);
        let node = state.nodes[usize::from(place)].as_ref();
        for stream in node.iter().flat_map(|node| &node.streams) {
            let outgoing = stream.outgoing();
            kept += outgoing.progress();
            waits |= outgoing.bytes() > 0;
        }
        let progress = state.progress.entry(peer).or_insert((kept, now));
        if !waits || progress.0 != kept {
            *progress = (kept, now);
        }
        let stalls = now.saturating_duration_since(progress.1) >= exchange.link_stall;
        drop(state);
        let lane = exchange.lane(place);
        if stalls {
            exchange.copies.missed(lane);
        }
        exchange.set_linked(lane, !stalls);
    }

    fn has_missed(&self, peer: NodeId) -> bool {
        let exchange = &self.0;
        let place = exchange.state().lanes.get(&peer).copied();
        place.is_some_and(|place| {
            let lane = exchange.lane(place);
            // one that stalls is compared with when it goes on
            exchange.copies.linked() & lane.bit() != 0 && exchange.copies.take_missed(lane)
        })
    }

    fn sent(&self, peer: NodeId) -> Vec<u64> {
        let state = self.0.state();
        let place = state.lanes.get(&peer).copied().map(usize::from);
        let node = place.and_then(|place| state.nodes[place].as_ref());
        let streams = node.iter().flat_map(|node| &node.streams);
        streams.map(|stream| stream.outgoing().last()).collect()
    }

    fn numbers(&self, peer: NodeId) -> StreamNumbers {
        let streams = {
            let state = self.0.state();
            let place = state.lanes.get(&peer).copied().map(usize::from);
            let node = place.and_then(|place| state.nodes[place].as_ref());
            node.map(|node| node.streams.clone()).unwrap_or_default()
        };
        let mut numbers = StreamNumbers {
            outbox: self.0.copies.backlogs().of(peer.0.get()),
            ..StreamNumbers::default()
        };
        for stream in streams {
            let outgoing = stream.outgoing();
            numbers.entries += outgoing.last();
            numbers.unhandled += outgoing.outstanding();
            numbers.unkept += outgoing.last() - outgoing.floor();
            numbers.unkept_bytes += outgoing.bytes() as u64;
        }
        numbers
    }

    fn received(&self, peer: NodeId, sent: Vec<u64>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(self.0.clone().has_received(peer, sent))
    }

    fn sums(&self) -> (u64, Vec<u8>) {
        let copies = &self.0.copies;
        let newest = copies.newest();
        let sums = copies.digests().map(|digests| digests.sums());
        (newest, encode_words(&sums.unwrap_or_default()))
    }

    fn compare(&self, sums: &[u8]) -> Option<Vec<u8>> {
        let sums = decode_words(sums).ok()?;
        let parts = self.0.copies.digests()?.differing(&sums)?;
        Some(encode_words(parts.words()))
    }

    fn compared(&self, peer: NodeId, at: u64, answer: &[u8], members: &[NodeId]) -> bool {
        let Ok(Some(parts)) = decode_words(answer).map(Parts::from_words) else {
            log::warn!("a peer's answer to what is retained here cannot be read");
            return false;
        };
        self.0.differs(peer, at, parts, members)
    }

    fn receive(&self, peer: NodeId, opening: Opening) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(self.0.clone().arrive(peer, opening))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn messages_that_cannot_be_read_are_not_received() {
        let mut arriving = Arriving::default();
        let frame = Frame {
            first: 1,
            count: 1,
            applied: 0,
            kept: 0,
            body: Bytes::from_static(b"?"),
        };
        let received = arriving.receive(&frame, 0, &Intake::default()).map(|_| ());
        assert_eq!(received, Err(NotReceived::Unreadable(InvalidWire::Count)));
        assert_eq!(arriving.incoming.received(), 0);
    }
}
