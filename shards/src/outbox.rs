// SPDX-License-Identifier: Apache-2.0
//! In a cluster with a store: what another node has to get stays with this shard until that node has kept it.
//!
//! ```text
//!  post ─► in memory ─► lane ─► the peer's mark ─────────────► gone; its publisher is acknowledged
//!              └─ peer down, or `link-stall` ─► spilled to the store ─► its publisher is acknowledged
//! ```
//!
//! * Parcels for a peer are sent in the order in which they were posted, so their serials ascend.
//! * What nobody would send again after a crash is stored at once. With QoS 2 it is sent only after that commit, or the peer
//!   could get it under two serials.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use corqtt_codec::{MessageId, MessageRef, QoS};
use corqtt_port::outbox::{Backlog, Parcel, page};
use corqtt_port::routes::{Mark, Serial};
use corqtt_port::store::{Op, Token};
use corqtt_session::{Counted, DropReason, Drops, SHARED_PAYLOAD_BYTES_MIN};
use corqtt_topics::{Publisher, ShardId, Stamp};

use crate::keeping::{Keeping, bits};
use crate::lanes::{Lane, Waiter};
use crate::router::Routed;
use crate::shard::Shard;

/// Parcels on their way to a peer, and their bytes: a backlog leaves most of the lane to others.
const WINDOW_PARCELS: usize = 16 * 1024;
const WINDOW_BYTES: u64 = 8 << 20;
/// Parcels of one outbox that a turn sends, spills or drops.
const STEP_PARCELS: usize = 1024;
/// What a parcel takes beside its topic, properties and payload (bytes).
const PARCEL_BYTES: usize = 320;
/// The log tells when an outbox is so full (per cent).
const WARNED_AT: [u64; 2] = [50, 80];

/// The outboxes of a shard.
#[derive(Debug)]
pub(crate) struct Outboxes {
    /// Of the serials that this process gives.
    stream: u64,
    /// By raft id.
    peers: BTreeMap<u64, Outbox>,
    /// The last turn left something that the next one can do.
    pub(crate) has_more: bool,
}

/// `sent <= entries.len()`, `spilled <= entries.len()`.
#[derive(Debug, Default)]
struct Outbox {
    entries: VecDeque<Entry>,
    /// So many of the first are on the lane,
    sent: usize,
    /// and so many are the store's to answer for.
    spilled: usize,
    bytes: u64,
    sent_bytes: u64,
    /// The publishers of those that are not sent.
    unsent: Tally,
    /// The indexes at which they were matched.
    indexes: Tally,
    /// What the other shards were told last, and the bytes that they had then.
    told: Backlog,
    others_bytes: u64,
    /// How many of [`WARNED_AT`] it has reached.
    warned: usize,
    /// Its node is no member any more.
    is_removed: bool,
    /// Its node's store has no room: it counts as down.
    is_paused: bool,
}

#[derive(Debug)]
struct Entry {
    parcel: Parcel,
    _counted: Counted,
    /// Its number on the lane, once it is sent.
    item: u64,
    /// It is not sent before this batch is kept.
    after: Token,
    is_stored: bool,
    /// Nobody can be told any more that it is refused.
    is_accepted: bool,
    waiter: Option<Waiter>,
}

/// How often each number is there.
#[derive(Debug, Default)]
struct Tally(BTreeMap<u64, usize>);

impl Tally {
    fn add(&mut self, number: u64) {
        *self.0.entry(number).or_default() += 1;
    }

    fn remove(&mut self, number: u64) {
        match self.0.get_mut(&number) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.0.remove(&number)),
        }
    }
}

/// A message, and whom it is for on another shard or node.
#[derive(Clone, Copy)]
pub(crate) struct Away<'a> {
    pub(crate) lane: ShardId,
    pub(crate) message: &'a MessageRef<'a>,
    pub(crate) publisher: Publisher,
    pub(crate) plain: bool,
    pub(crate) groups: &'a [&'a str],
    /// Its publisher is to wait until it is kept there.
    pub(crate) waits: bool,
    pub(crate) retained: Option<Stamp>,
}

impl Outboxes {
    /// None; `stream` is drawn.
    pub(crate) const fn new(stream: u64) -> Self {
        Self {
            stream,
            peers: BTreeMap::new(),
            has_more: false,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.peers.values().all(|outbox| outbox.entries.is_empty())
    }

    /// The lowest index at which a parcel for that peer was matched.
    pub(crate) fn floor(&self, peer: u64) -> Option<u64> {
        self.peers.get(&peer)?.indexes.0.keys().next().copied()
    }

    /// Bytes that wait for room on that peer's lane. Nothing does while the peer's store is full.
    pub(crate) fn unsent_bytes(&self, peer: u64) -> u64 {
        let outbox = self.peers.get(&peer).filter(|outbox| !outbox.is_paused);
        outbox.map_or(0, |outbox| outbox.bytes - outbox.sent_bytes)
    }

    /// Some parcel is neither on its lane nor spilled.
    pub(crate) fn holds_back(&self) -> bool {
        let mut all = self.peers.values();
        all.any(|outbox| outbox.sent.max(outbox.spilled) < outbox.entries.len())
    }

    /// The store gives a parcel back.
    pub(crate) fn restore(&mut self, parcel: Parcel) {
        let outbox = self.peers.entry(parcel.peer).or_default();
        outbox.push(Entry {
            is_stored: true,
            is_accepted: true,
            ..Entry::new(parcel)
        });
        outbox.spilled += 1;
    }

    /// What is for others than these members is dropped, over the next turns; what is for those that are `full` waits.
    pub(crate) fn set_members(&mut self, members: &[u64], full: &[u64]) {
        for peer in full {
            self.peers.entry(*peer).or_default();
        }
        for (peer, outbox) in &mut self.peers {
            outbox.is_paused = full.contains(peer);
            if !members.contains(peer)
                && !std::mem::replace(&mut outbox.is_removed, true)
                && outbox.bytes > 0
            {
                let (node, messages) = (format!("{peer:016x}"), outbox.entries.len());
                log::warn!(node = node.as_str(), messages = messages, bytes = outbox.bytes; "an outbox is dropped: its node is no member of this cluster");
            }
        }
        self.peers
            .retain(|_, outbox| !outbox.is_removed || outbox.bytes + outbox.told.bytes > 0);
    }
}

impl Entry {
    fn new(parcel: Parcel) -> Self {
        let payload = parcel.message.payload.len();
        let counted_apart = if payload >= SHARED_PAYLOAD_BYTES_MIN {
            payload
        } else {
            0
        };
        Self {
            _counted: Counted::new(PARCEL_BYTES + parcel.message.size() - counted_apart),
            parcel,
            item: 0,
            after: Token(0),
            is_stored: false,
            is_accepted: false,
            waiter: None,
        }
    }

    fn bytes(&self) -> u64 {
        (PARCEL_BYTES + self.parcel.message.size()) as u64
    }

    fn store(&mut self, keeping: &mut Keeping) {
        if !std::mem::replace(&mut self.is_stored, true) {
            keeping.push(Op::Posted(Box::new(self.parcel.clone())));
        }
    }
}

impl Outbox {
    fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.indexes.add(entry.parcel.index);
        self.unsent.add(entry.parcel.publisher);
        self.entries.push_back(entry);
    }

    fn remove(&mut self, at: usize, keeping: &mut Keeping) -> Option<Entry> {
        let entry = self.entries.remove(at)?;
        self.bytes -= entry.bytes();
        self.indexes.remove(entry.parcel.index);
        self.spilled -= usize::from(at < self.spilled);
        if at < self.sent {
            self.sent -= 1;
            self.sent_bytes -= entry.bytes();
        } else {
            self.unsent.remove(entry.parcel.publisher);
        }
        if entry.is_stored {
            let (peer, id) = (entry.parcel.peer, entry.parcel.id);
            keeping.push(Op::Unposted { peer, id });
        }
        Some(entry)
    }

    /// Sends the next parcel; false if none may go.
    fn send_next(&mut self, me: ShardId, lane: &mut Lane, keeping: &Keeping) -> bool {
        let has_room = self.sent < WINDOW_PARCELS && self.sent_bytes < WINDOW_BYTES;
        let next = self.entries.get_mut(self.sent);
        let Some(entry) = next.filter(|entry| has_room && keeping.is_kept(entry.after)) else {
            return false;
        };
        entry.item = lane.push_parcel(me, &entry.parcel, entry.is_accepted);
        self.sent += 1;
        self.sent_bytes += entry.bytes();
        self.unsent.remove(entry.parcel.publisher);
        true
    }

    /// The publisher of the next parcel waits for the store instead of the peer; false if none was posted up to that time.
    fn spill_next(&mut self, upto_ms: u64, keeping: &mut Keeping) -> bool {
        let next = self.entries.get_mut(self.spilled);
        let Some(entry) = next.filter(|entry| entry.parcel.at_ms <= upto_ms && !keeping.is_full)
        else {
            return false;
        };
        entry.store(keeping);
        entry.is_accepted = true;
        if let Some(waiter) = entry.waiter.take() {
            keeping.wait(waiter);
        }
        self.spilled += 1;
        true
    }

    /// Drops the oldest parcel if it has expired and nobody waits for it `[MQTT5-3.3.2-5]`.
    fn expire_next(&mut self, now_ms: u64, keeping: &mut Keeping, drops: &mut Drops) -> bool {
        let oldest = self.entries.front().filter(|_| self.spilled > 0);
        let expires_at_ms = oldest.and_then(|entry| entry.parcel.message.expires_at_ms);
        let has_expired = expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        if has_expired {
            self.remove(0, keeping);
            drops.count(DropReason::Expired);
        }
        has_expired
    }

    fn backlog(&self, now_ms: u64) -> Backlog {
        let oldest = self.entries.front().filter(|_| self.spilled > 0);
        oldest.map_or_else(Backlog::default, |oldest| Backlog {
            messages: self.entries.len() as u64,
            bytes: self.bytes,
            age_secs: now_ms.saturating_sub(oldest.parcel.at_ms) / 1000,
        })
    }

    fn warn(&mut self, peer: u64, bytes_max: u64) {
        let percent = (self.told.bytes + self.others_bytes) * 100 / bytes_max.max(1);
        let reached = WARNED_AT.iter().filter(|at| percent >= **at).count();
        if self.told.messages == 0 {
            self.warned = 0;
        } else if reached > self.warned {
            self.warned = reached;
            log::warn!(node:% = format_args!("{peer:016x}"), percent = percent, outbox_bytes = bytes_max; "an outbox fills up: bring its node back or remove it; GET /api/v1/cluster/held says which");
        }
    }
}

/// Does a step as long as there is one, and the turn has room for it; whether there may be more.
fn steps(mut step: impl FnMut() -> bool) -> bool {
    (0..STEP_PARCELS).all(|_| step())
}

impl Shard {
    /// A message with QoS above 0 for another node goes into its outbox, or is refused there. False: it needs none.
    pub(crate) fn post(&mut self, away: &Away<'_>, routed: &mut Routed) -> bool {
        let Away {
            lane,
            message,
            publisher,
            ..
        } = *away;
        let is_wanted = away.plain || !away.groups.is_empty();
        let Some(peer) = self.copies.nodes().behind(lane).filter(|_| is_wanted) else {
            return false;
        };
        let is_there = self.copies.linked() & lane.bit() != 0;
        let is_exactly_once = message.qos == QoS::ExactlyOnce;
        // it only changes its place: whoever had it before gives it up
        let is_accepted = routed.moves || routed.passed_on > 0;
        let is_recorded = is_accepted || is_exactly_once && self.is_kept(publisher);
        let outbox = self.outboxes.peers.entry(peer).or_default();
        let is_kept_there = away.waits && routed.copies & lane.bit() == 0;
        let follows = || outbox.unsent.0.contains_key(&publisher.client_id_hash);
        if !(is_kept_there || is_there && is_exactly_once && is_recorded || follows()) {
            return false;
        }
        routed.copies &= !lane.bit();
        // it takes the room that it had in a queue, or in the outbox of another node
        let is_relayed = routed.only().is_some();
        if !is_relayed && let Err(reason) = self.make_outbox_room(peer, is_there, is_accepted) {
            self.drops.count(reason);
            routed.refused |= is_kept_there || is_there;
            return true;
        }
        let Some(id) = self.keeping.name(self.me) else {
            return false;
        };
        let (stream, number) = (self.outboxes.stream, id.number);
        let serial = is_exactly_once.then_some(Serial { stream, number });
        let mut entry = Entry::new(Parcel {
            peer,
            id,
            serial: routed
                .will_serial(away.plain || serial.is_none())
                .or(serial),
            message: Arc::new(message.to_message()),
            publisher: publisher.client_id_hash,
            plain: away.plain,
            groups: away.groups.iter().map(|group| (*group).into()).collect(),
            passed_on: routed.passed_on,
            retained: away.retained,
            index: routed.index,
            only: routed.only().cloned(),
            at_ms: self.now.wall_ms,
        });
        entry.is_accepted = is_accepted;
        if is_recorded && (!self.keeping.is_full || is_relayed || routed.is_let_in) {
            entry.store(&mut self.keeping);
            (routed.stored, routed.strict) = (true, true);
            if is_exactly_once {
                entry.after = self.keeping.last_token();
            }
        }
        if away.waits && !is_accepted {
            routed.posted |= lane.bit();
        }
        let outbox = self.outboxes.peers.entry(peer).or_default();
        outbox.push(entry);
        if is_there && !outbox.is_paused {
            outbox.send_next(self.me, &mut self.lanes[usize::from(lane.0)], &self.keeping);
        }
        true
    }

    /// Whether the outboxes of these lanes take a client's message. Asked before anybody gets it: before 5.0 a publisher that is
    /// refused sends it again and again.
    pub(crate) fn outboxes_have_room(&mut self, lanes: u64) -> bool {
        let room = bits(lanes).map(ShardId).try_for_each(|lane| {
            let is_there = self.copies.linked() & lane.bit() != 0;
            let peer = self.copies.nodes().behind(lane);
            peer.map_or(Ok(()), |peer| self.make_outbox_room(peer, is_there, false))
        });
        room.map_err(|reason| self.drops.count(reason)).is_ok()
    }

    /// Before one more parcel, which may take an outbox beyond its limit. What nobody can be refused has twice the room.
    fn make_outbox_room(
        &mut self,
        peer: u64,
        is_there: bool,
        is_accepted: bool,
    ) -> Result<(), DropReason> {
        if self.keeping.is_full && !is_there && !is_accepted {
            return Err(DropReason::StoreFull);
        }
        let limits = &self.config.limits;
        let bytes_max = limits
            .outbox_bytes()
            .saturating_mul(1 + u64::from(is_accepted));
        let outbox = self.outboxes.peers.entry(peer).or_default();
        if is_there && !outbox.is_paused && !is_accepted {
            // backpressure bounds what clients add for a live peer
            return Ok(());
        }
        if !is_there && outbox.entries.is_empty() {
            outbox.others_bytes = self.copies.backlogs().of(peer).bytes;
        } else if is_there && outbox.spilled == 0 {
            outbox.others_bytes = 0;
        }
        while outbox.bytes + outbox.others_bytes >= bytes_max {
            if !limits.outbox_drops_oldest || outbox.bytes >= bytes_max && outbox.spilled == 0 {
                return Err(DropReason::OutboxFull);
            }
            if outbox.spilled == 0 {
                // the oldest ones are other shards'
                break;
            }
            // what is on the lane arrives all the same, unless this process ends
            let oldest = if outbox.sent < outbox.spilled {
                outbox.sent
            } else {
                0
            };
            outbox.remove(oldest, &mut self.keeping);
            self.drops.count(DropReason::OutboxFull);
        }
        Ok(())
    }

    /// `waiter` is told once for each of these lanes: when what was just posted for it is kept by its node or by the store.
    pub(crate) fn await_posted(&mut self, lanes: u64, waiter: Waiter) {
        for lane in bits(lanes) {
            let peer = self.copies.nodes().behind(ShardId(lane));
            let outbox = peer.and_then(|peer| self.outboxes.peers.get_mut(&peer));
            match outbox.and_then(|outbox| outbox.entries.back_mut()) {
                Some(last) if last.waiter.is_none() => last.waiter = Some(waiter),
                // its node was removed just now, and the lane is another one's
                _ => self.keeping.wait(waiter),
            }
        }
    }

    /// A node has kept parcels, or refused them: who waited for them goes to `resolved`.
    pub(crate) fn parcels_are_marked(&mut self, mark: &Mark, resolved: &mut Vec<(Waiter, bool)>) {
        let peer = self.copies.nodes().behind(mark.from);
        let Some(outbox) = peer.and_then(|peer| self.outboxes.peers.get_mut(&peer)) else {
            return;
        };
        while outbox.sent > 0
            && outbox.entries[0].item <= mark.kept
            && let Some(entry) = outbox.remove(0, &mut self.keeping)
        {
            let is_refused = mark.refused.binary_search(&entry.item).is_ok();
            match entry.waiter {
                Some(waiter) => resolved.push((waiter, is_refused)),
                None if is_refused => self.drops.count(DropReason::OutboxRefused),
                None => {}
            }
        }
    }

    /// For the heir of a dead peer, who has those up to `kept`: the next parcels that were matched below an index. `None`: there
    /// may be some that cannot go yet.
    pub(crate) fn collect_parcels(
        &mut self,
        peer: u64,
        kept: Option<MessageId>,
        below: u64,
    ) -> Option<Vec<Parcel>> {
        if self.applied() < below {
            return None;
        }
        let outbox = self.outboxes.peers.entry(peer).or_default();
        while outbox
            .entries
            .front()
            .is_some_and(|first| Some(first.parcel.id) <= kept)
        {
            if let Some(waiter) = outbox
                .remove(0, &mut self.keeping)
                .and_then(|entry| entry.waiter)
            {
                self.keeping.wait(waiter);
            }
        }
        let mut fits = page();
        let next = outbox
            .entries
            .iter()
            .take_while(|entry| entry.parcel.index < below && fits(&entry.parcel));
        next.map(|entry| {
            self.keeping
                .is_kept(entry.after)
                .then(|| entry.parcel.clone())
        })
        .collect()
    }

    /// Once a turn: sends what may go, and spills what has waited long enough.
    pub(crate) fn tend_outboxes(&mut self) {
        let (now_ms, limits, keeping) = (self.now.wall_ms, &self.config.limits, &mut self.keeping);
        let mut has_more = false;
        for (&peer, outbox) in &mut self.outboxes.peers {
            let mut linked = bits(self.copies.linked()).map(ShardId);
            if outbox.is_removed {
                has_more |= steps(|| {
                    let Some(entry) = outbox.remove(0, keeping) else {
                        return false;
                    };
                    self.drops.count(DropReason::NodeRemoved);
                    if let Some(waiter) = entry.waiter {
                        keeping.wait(waiter);
                    }
                    true
                });
            } else if !outbox.is_paused
                && let Some(lane) =
                    linked.find(|lane| self.copies.nodes().behind(*lane) == Some(peer))
            {
                let lane = &mut self.lanes[usize::from(lane.0)];
                has_more |= steps(|| outbox.send_next(self.me, lane, keeping));
                let stalled_ms = now_ms.saturating_sub(limits.link_stall.as_millis() as u64);
                has_more |= steps(|| outbox.spill_next(stalled_ms, keeping));
            } else {
                has_more |= steps(|| outbox.spill_next(u64::MAX, keeping));
                has_more |= steps(|| outbox.expire_next(now_ms, keeping, &mut self.drops));
            }
            let backlog = outbox.backlog(now_ms);
            if std::mem::replace(&mut outbox.told, backlog) != backlog {
                let backlogs = self.copies.backlogs();
                backlogs.set(peer, self.me, backlog);
                outbox.others_bytes = backlogs.of(peer).bytes - backlog.bytes;
                outbox.warn(peer, limits.outbox_bytes());
            }
        }
        self.outboxes.has_more = has_more;
    }
}
