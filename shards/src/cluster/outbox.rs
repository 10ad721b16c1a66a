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

use corqtt_port::outbox::{Backlog, Parcel};
use corqtt_port::store::{Op, Token};
use corqtt_session::{Counted, DropReason, Drops, SHARED_PAYLOAD_BYTES_MIN};
use corqtt_topics::ShardId;

use crate::persist::persistence::Persistence;
use crate::route::stream::Stream;
use crate::route::waiter::Waiter;

/// Parcels on their way to a peer, and their bytes: a backlog leaves most of the lane to others.
const WINDOW_ENTRIES: usize = 16 * 1024;
const WINDOW_BYTES: u64 = 8 << 20;
/// Parcels of one outbox that a turn sends, spills or drops.
const STEP_ENTRIES: usize = 1024;
/// What a parcel takes beside its topic, properties and payload (bytes).
const ENTRY_BYTES: usize = 320;
/// The log tells when an outbox is so full (per cent).
const WARNED_AT: [u64; 2] = [50, 80];

/// The outboxes of a shard.
#[derive(Debug)]
pub(crate) struct Outboxes {
    /// Of the serials that this process gives.
    pub(super) stream: u64,
    /// By raft id.
    pub(super) peers: BTreeMap<u64, Outbox>,
    /// The last turn left something that the next one can do.
    pub(crate) has_more: bool,
}

/// `sent <= entries.len()`, `spilled <= entries.len()`.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) entries: VecDeque<Entry>,
    /// So many of the first are on the lane,
    pub(super) sent: usize,
    /// and so many are the store's to answer for.
    pub(super) spilled: usize,
    pub(super) bytes: u64,
    sent_bytes: u64,
    /// The publishers of those that are not sent.
    pub(super) unsent: Tally,
    /// The indexes at which they were matched.
    indexes: Tally,
    /// What the other shards were told last, and the bytes that they had then.
    pub(super) told: Backlog,
    pub(super) others_bytes: u64,
    /// How many of [`WARNED_AT`] it has reached.
    warned: usize,
    /// Its node is no member any more.
    pub(super) is_removed: bool,
    /// Its node's store has no room: it counts as down.
    pub(super) is_paused: bool,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) parcel: Parcel,
    _counted: Counted,
    /// Its number on the lane, once it is sent.
    pub(super) item: u64,
    /// It is not sent before this batch is kept.
    pub(super) after: Token,
    is_stored: bool,
    /// Nobody can be told any more that it is refused.
    pub(super) is_accepted: bool,
    pub(super) waiter: Option<Waiter>,
}

/// How often each number is there.
#[derive(Debug, Default)]
pub(super) struct Tally(pub(super) BTreeMap<u64, usize>);

impl Tally {
    fn add(&mut self, number: u64) {
        *self.0.entry(number).or_default() += 1;
    }

    pub(super) fn remove(&mut self, number: u64) {
        match self.0.get_mut(&number) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.0.remove(&number)),
        }
    }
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
    pub(super) fn new(parcel: Parcel) -> Self {
        let payload = parcel.message.payload.len();
        let counted_apart = if payload >= SHARED_PAYLOAD_BYTES_MIN {
            payload
        } else {
            0
        };
        Self {
            _counted: Counted::new(ENTRY_BYTES + parcel.message.size() - counted_apart),
            parcel,
            item: 0,
            after: Token(0),
            is_stored: false,
            is_accepted: false,
            waiter: None,
        }
    }

    fn bytes(&self) -> u64 {
        (ENTRY_BYTES + self.parcel.message.size()) as u64
    }

    pub(super) fn store(&mut self, persistence: &mut Persistence) {
        if !std::mem::replace(&mut self.is_stored, true) {
            persistence.push(Op::Posted(Box::new(self.parcel.clone())));
        }
    }
}

impl Outbox {
    pub(super) fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.indexes.add(entry.parcel.index);
        self.unsent.add(entry.parcel.publisher);
        self.entries.push_back(entry);
    }

    pub(super) fn remove(&mut self, at: usize, persistence: &mut Persistence) -> Option<Entry> {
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
            persistence.push(Op::Unposted { peer, id });
        }
        Some(entry)
    }

    /// Sends the next parcel; false if none may go.
    pub(super) fn send_next(
        &mut self,
        me: ShardId,
        lane: &mut Stream,
        persistence: &Persistence,
    ) -> bool {
        let has_room = self.sent < WINDOW_ENTRIES && self.sent_bytes < WINDOW_BYTES;
        let next = self.entries.get_mut(self.sent);
        let Some(entry) = next.filter(|entry| has_room && persistence.is_durable(entry.after))
        else {
            return false;
        };
        entry.item = lane.push_outbox_entry(me, &entry.parcel, entry.is_accepted);
        self.sent += 1;
        self.sent_bytes += entry.bytes();
        self.unsent.remove(entry.parcel.publisher);
        true
    }

    /// The publisher of the next parcel waits for the store instead of the peer; false if none was posted up to that time.
    pub(super) fn spill_next(&mut self, upto_ms: u64, persistence: &mut Persistence) -> bool {
        let next = self.entries.get_mut(self.spilled);
        let Some(entry) =
            next.filter(|entry| entry.parcel.at_ms <= upto_ms && !persistence.is_full)
        else {
            return false;
        };
        entry.store(persistence);
        entry.is_accepted = true;
        if let Some(waiter) = entry.waiter.take() {
            persistence.wait(waiter);
        }
        self.spilled += 1;
        true
    }

    /// Drops the oldest parcel if it has expired and nobody waits for it `[MQTT5-3.3.2-5]`.
    pub(super) fn expire_next(
        &mut self,
        now_ms: u64,
        persistence: &mut Persistence,
        drops: &mut Drops,
    ) -> bool {
        let oldest = self.entries.front().filter(|_| self.spilled > 0);
        let expires_at_ms = oldest.and_then(|entry| entry.parcel.message.expires_at_ms);
        let has_expired = expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        if has_expired {
            self.remove(0, persistence);
            drops.count(DropReason::Expired);
        }
        has_expired
    }

    pub(super) fn backlog(&self, now_ms: u64) -> Backlog {
        let oldest = self.entries.front().filter(|_| self.spilled > 0);
        oldest.map_or_else(Backlog::default, |oldest| Backlog {
            messages: self.entries.len() as u64,
            bytes: self.bytes,
            age_secs: now_ms.saturating_sub(oldest.parcel.at_ms) / 1000,
        })
    }

    pub(super) fn warn(&mut self, peer: u64, bytes_max: u64) {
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
pub(super) fn steps(mut step: impl FnMut() -> bool) -> bool {
    (0..STEP_ENTRIES).all(|_| step())
}
