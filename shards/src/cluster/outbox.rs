// SPDX-License-Identifier: Apache-2.0
//! In a cluster with a store, a message that a peer must make durable stays in this shard's outbox until the peer has done
//! so.
//!
//! ```text
//!  post ─► in memory ─► stream ─► the peer's durable ack ────► removed; its publisher is acknowledged
//!              └─ peer down or lagging, or `link-stall` ─► spilled to the store ─► its publisher is acknowledged
//! ```
//!
//! * A peer's entries are sent in the order in which they were posted, so the *serials* that this shard assigns ascend.
//!   The peer recognizes a repeated message by its serial.
//! * A message that nobody would send again after a crash is stored at once, if the store has room. With QoS 2 it is sent
//!   only after that commit, or the peer could get it under two serials.
//! * If the store pages, an outbox is a stored queue. Spilled entries beyond a window leave memory, and form its [`Gap`].

mod spill;
mod stored;

use std::collections::{BTreeMap, VecDeque};

use corqtt_codec::{MessageId, QoS};
use corqtt_port::outbox::{Backlog, OutboxEntry, page};
use corqtt_port::paging::{Page, QueueName, QueueOp, Read, StoredRange};
use corqtt_port::replica::ReplicaState;
use corqtt_port::routes::{CumulativeAck, Serial};
use corqtt_port::store::{Op, Token};
use corqtt_session::{Counted, DropReason, Drops, SHARED_PAYLOAD_BYTES_MIN};
use corqtt_topics::{ShardId, StreamSet};

use crate::cluster::outbox_gap::Gap;
use crate::config::Limits;
use crate::persist::pager::Reader;
use crate::persist::persistence::Persistence;
use crate::route::stream::Stream;
use crate::waiter::Waiter;

/// An outbox sends no more while this many entries, or bytes, are sent and unacknowledged. A backlog thus leaves most of the
/// stream to other messages.
const WINDOW_ENTRIES: usize = 16 * 1024;
const WINDOW_BYTES: u64 = 8 << 20;
/// For a lagging peer, 1/`LAGGING_PART` of `outbox-bytes` bounds the window, because `drop-oldest` cannot take back what is sent.
/// Publishers are held from there on too, because backpressure lets some of them exceed a limit.
pub(crate) const LAGGING_PART: u64 = 4;
/// The limit per outbox and call of `advance` on each of: entries sent, entries written to the store, and entries dropped.
const STEP_ENTRIES: usize = 1024;
/// An entry's memory beside its topic, properties and payload (bytes).
const ENTRY_BYTES: usize = 320;
/// A warning is logged when the backlogs of all shards for one peer together reach these percentages of `outbox-bytes`.
const WARNED_AT: [u64; 2] = [50, 80];

/// The outboxes of a shard.
#[derive(Debug)]
pub(crate) struct Outboxes {
    /// The random stream id in the serials that this shard assigns until the process ends.
    stream: u64,
    /// By the peer's Raft id.
    peers: BTreeMap<u64, Outbox>,
    /// The streams whose peers lag. It says nothing about a peer that is not linked.
    lagging: StreamSet,
    /// The last turn stopped at [`STEP_ENTRIES`] with work left.
    has_more: bool,
}

/// The other parts of the shard that the outboxes work with.
pub(crate) struct OutboxContext<'a> {
    pub(crate) limits: &'a Limits,
    /// An entry may be for an output that never loses what was acknowledged, so `outbox-bytes` drops none.
    pub(crate) keeps_accepted: bool,
    pub(crate) replica: &'a ReplicaState,
    pub(crate) persistence: &'a mut Persistence,
    pub(crate) drops: &'a mut Drops,
}

/// The messages for one peer, oldest first. Neither `sent` nor `spilled` exceeds `entries.len()`.
#[derive(Debug, Default)]
struct Outbox {
    /// The entries in memory.
    entries: VecDeque<Entry>,
    gap: Gap,
    /// How many of the entries lie before the gap, if there is one. All of them are spilled.
    gap_at: usize,
    /// The sequence number up to which the gap is being read; 0 while the read has not begun.
    reading: Option<u64>,
    /// The memory of the page that was read last.
    page_bytes: usize,
    /// The oldest entries were to be dropped for `outbox-bytes`, but were in the gap.
    is_over_limit: bool,
    /// The sequence number of the last entry in this shard's stored queue.
    last_seq: u64,
    /// How many of the first entries are on the stream.
    sent: usize,
    /// How many of the first entries are spilled: written to the store, whose commit acknowledges their publishers.
    spilled: usize,
    /// How many of the sent entries have a [`Doubt`], and how many of those are refused. No further entry is sent meanwhile, so
    /// that none overtakes them.
    doubts: usize,
    /// The spilled entries whose publishers still wait for the peer.
    withheld: BTreeMap<MessageId, Withheld>,
    /// The size of all entries, including those in the gap.
    bytes: u64,
    sent_bytes: u64,
    /// The client id hashes of the publishers of the unsent entries.
    unsent: Tally,
    /// The Raft indexes at which the entries were matched.
    indexes: Tally,
    /// The backlog that was last reported to the other shards, and the bytes of their outboxes for this peer as last seen.
    reported: Backlog,
    others_bytes: u64,
    /// How many levels of [`WARNED_AT`] have been logged.
    warned: usize,
    /// The peer is no longer a member of the cluster.
    is_removed: bool,
    /// The peer's store is full, so the peer is treated as down.
    is_paused: bool,
}

#[derive(Debug)]
pub(crate) struct Entry {
    record: OutboxEntry,
    _counted: Counted,
    /// The entry's item number on the stream, once it is sent.
    item: u64,
    /// The entry is not sent before the batch with this token is durable.
    after: Token,
    place: Place,
    /// The message can no longer be refused to its publisher.
    pub(crate) is_accepted: bool,
    doubt: Option<Doubt>,
    waiter: Option<Waiter>,
}

/// An entry was spilled after it was sent, and the peer may still refuse it for a queue or a quota. Unless the entry is
/// [`Withheld`], its publisher is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doubt {
    Sent,
    Refused,
    /// As accepted, which no queue or quota refuses.
    SentAgain,
}

/// An entry that was spilled before `link-stall`, and for which the store cannot stand in: its PUBACK promises that every linked
/// peer has retained it, or a refusal after its PUBREC would double it. It is spilled only so that later entries can be.
#[derive(Debug)]
struct Withheld {
    at_ms: u64,
    waiter: Option<Waiter>,
}

/// Where the store has an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Nowhere,
    /// In a row of its own, which a start reads into memory.
    Row,
    /// In that shard's stored queue.
    Queue {
        shard: u8,
        seq: u64,
    },
}

/// A multiset of numbers.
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

impl Outboxes {
    /// `stream` is a random id for the serials.
    pub(crate) const fn new(stream: u64) -> Self {
        Self {
            stream,
            peers: BTreeMap::new(),
            lagging: StreamSet::EMPTY,
            has_more: false,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.peers.values().all(Outbox::is_empty)
    }

    /// The streams whose peers, if linked, are silent or have stopped acknowledging.
    pub(crate) const fn lagging(&self) -> StreamSet {
        self.lagging
    }

    pub(crate) const fn set_lagging(&mut self, stream: ShardId, is_lagging: bool) {
        if is_lagging {
            self.lagging.insert(stream);
        } else {
            self.lagging.remove(stream);
        }
    }

    /// The bytes of a lagging peer's entries, as long as they are below [`LAGGING_PART`] and the store has room; else 0.
    pub(crate) fn absorbed_bytes(
        &self,
        peer: u64,
        limits: &Limits,
        persistence: &Persistence,
    ) -> u64 {
        let limit = bytes_max(limits, persistence) / LAGGING_PART;
        let has_room = |outbox: &&Outbox| {
            !outbox.is_paused
                && !persistence.is_full()
                && outbox.bytes + outbox.others_bytes < limit
        };
        self.peers
            .get(&peer)
            .filter(has_room)
            .map_or(0, |outbox| outbox.bytes)
    }

    /// The lowest Raft index at which an entry for that peer was matched.
    pub(crate) fn lowest_matched_index(&self, peer: u64) -> Option<u64> {
        let outbox = self.peers.get(&peer)?;
        let in_memory = outbox.indexes.0.keys().next().copied();
        in_memory.into_iter().chain(outbox.gap.floor()).min()
    }

    /// Bytes of that peer's unsent entries, with `ENTRY_BYTES` for each. 0 while the peer's store is full.
    pub(crate) fn unsent_bytes(&self, peer: u64) -> u64 {
        let outbox = self.peers.get(&peer).filter(|outbox| !outbox.is_paused);
        outbox.map_or(0, |outbox| outbox.bytes - outbox.sent_bytes)
    }

    /// Whether that peer's store has room, and its unsent entries have fewer than `bytes`.
    pub(crate) fn takes_more(&self, peer: u64, bytes: u64) -> bool {
        let outbox = self.peers.get(&peer);
        outbox.is_none_or(|outbox| !outbox.is_paused && outbox.bytes - outbox.sent_bytes < bytes)
    }

    /// Whether that peer may have yet to acknowledge an entry that was posted before `id` was assigned.
    pub(crate) fn may_have_before(&self, peer: u64, id: MessageId) -> bool {
        self.peers.get(&peer).is_some_and(|outbox| {
            let begins_with_gap = outbox.gap_at == 0 && !outbox.gap.is_empty();
            begins_with_gap
                || outbox
                    .entries
                    .front()
                    .is_some_and(|first| first.record.id < id)
        })
    }

    /// Whether some entry is neither sent nor spilled to the store.
    pub(crate) fn holds_back(&self) -> bool {
        let mut all = self.peers.values();
        all.any(|outbox| outbox.sent.max(outbox.spilled) < outbox.entries.len())
    }

    /// Adds an entry that the store has restored.
    pub(crate) fn restore(&mut self, record: OutboxEntry) {
        let outbox = self.peers.entry(record.peer).or_default();
        outbox.push(Entry {
            place: Place::Row,
            is_accepted: true,
            ..Entry::new(record)
        });
        outbox.spilled += 1;
    }

    /// Adds the stored queue of `shard`, after all calls of [`Self::restore`].
    pub(crate) fn restore_range(&mut self, peer: u64, shard: u8, me: ShardId, range: StoredRange) {
        let outbox = self.peers.entry(peer).or_default();
        outbox.gap.restore(shard, shard == me.0, range);
        outbox.gap_at = outbox.entries.len();
        outbox.bytes += range.bytes + range.messages * ENTRY_BYTES as u64;
        if shard == me.0 {
            outbox.last_seq = range.last;
        }
        self.has_more = true;
    }

    /// Begins the read that an outbox has asked for.
    pub(crate) fn read(&mut self, peer: u64, persistence: &mut Persistence) {
        let Some(outbox) = self.peers.get_mut(&peer) else {
            return;
        };
        let Some((shard, range)) = outbox.gap.ranges().next() else {
            outbox.reading = None;
            return;
        };
        let committed = outbox.gap.committed_upto();
        let upto = *outbox.reading.insert(committed.unwrap_or(range.last));
        // a peer that takes nothing gets a small page, for expiry and `outbox-bytes`
        let bytes_max = persistence.pager().page_bytes(outbox.wanted_bytes());
        let queue = QueueName::Outbox { peer, shard };
        let read = Read::new(queue, range.first, upto, bytes_max);
        let usual_bytes = range.mean_bytes();
        persistence.read(Reader::Outbox(peer), read, usual_bytes, committed.is_none());
    }

    /// Puts the first page of an outbox's gap before the gap.
    pub(crate) fn page_in(
        &mut self,
        peer: u64,
        me: ShardId,
        page: Page,
        context: OutboxContext<'_>,
    ) {
        let Some(outbox) = self.peers.get_mut(&peer) else {
            return;
        };
        let (Some(asked_upto), Some((shard, _))) =
            (outbox.reading.take(), outbox.gap.ranges().next())
        else {
            return;
        };
        for seq in page.damaged {
            let queue = QueueName::Outbox { peer, shard };
            context
                .persistence
                .push_queue_op(QueueOp::Remove { queue, seq });
        }
        outbox.bytes -= outbox.gap_bytes();
        let missing = outbox.gap.pop(me.0, (page.upto, asked_upto), &page.entries);
        outbox.bytes += outbox.gap_bytes();
        if missing > 0 {
            log::error!(node:% = format_args!("{peer:016x}"), messages = missing; "the store has lost messages of the outbox for this node");
        }
        let mut behind = outbox.entries.split_off(outbox.gap_at);
        outbox.gap_at += page.entries.len();
        outbox.spilled += page.entries.len();
        outbox.page_bytes = 0;
        for (seq, record) in page.entries {
            outbox.page_bytes += ENTRY_BYTES + record.message.size();
            outbox.push(Entry {
                place: Place::Queue { shard, seq },
                is_accepted: true,
                ..Entry::new(record)
            });
        }
        outbox.entries.append(&mut behind);
        let bytes_max = bytes_max(context.limits, context.persistence);
        while std::mem::take(&mut outbox.is_over_limit)
            && !context.keeps_accepted
            && outbox.bytes + outbox.others_bytes > bytes_max
        {
            let has_dropped = outbox.drop_oldest(context.persistence, context.drops);
            outbox.is_over_limit = has_dropped || !outbox.gap.is_empty();
            if !has_dropped {
                break;
            }
        }
    }

    /// Drops the outboxes of peers that are not `members`, over the next turns, and pauses those of peers whose stores are
    /// `full`.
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
                let (node, messages) = (format!("{peer:016x}"), outbox.len());
                log::warn!(node = node.as_str(), messages = messages, bytes = outbox.bytes; "dropping the outbox of a node that is no longer a member of this cluster");
            }
        }
        self.peers.retain(|_, outbox| {
            !outbox.is_removed
                || outbox.bytes + outbox.reported.bytes > 0
                || !outbox.withheld.is_empty()
        });
    }

    /// Whether the last turn left work for the next one.
    pub(crate) const fn has_more(&self) -> bool {
        self.has_more
    }

    /// The serial by which a peer recognizes a repeat of that message.
    pub(crate) const fn serial(&self, id: MessageId) -> Serial {
        Serial {
            stream: self.stream,
            number: id.number,
        }
    }

    /// Whether a message of that publisher waits to be sent, which later ones must not overtake.
    pub(crate) fn has_unsent_of(&self, peer: u64, publisher: u64) -> bool {
        self.peers.get(&peer).is_some_and(|outbox| {
            outbox.unsent.0.contains_key(&publisher) || outbox.gap.may_have(publisher)
        })
    }

    /// Makes room for one more entry, which may then exceed `outbox-bytes`, or returns why there is none. A message that can
    /// no longer be refused (`is_accepted`) has twice that limit, or none with [`OutboxContext::keeps_accepted`]. Other
    /// messages have no limit while the peer is linked and its store is not full.
    pub(crate) fn make_room(
        &mut self,
        peer: u64,
        is_linked: bool,
        is_accepted: bool,
        context: OutboxContext<'_>,
    ) -> Result<(), DropReason> {
        let OutboxContext {
            limits,
            keeps_accepted,
            replica,
            persistence,
            drops,
        } = context;
        if is_accepted && keeps_accepted {
            return Ok(());
        }
        let bytes_max = bytes_max(limits, persistence).saturating_mul(1 + u64::from(is_accepted));
        let outbox = self.peers.entry(peer).or_default();
        if is_linked && !outbox.is_paused && !is_accepted {
            // backpressure bounds what clients add for a live peer
            return Ok(());
        }
        if persistence.is_full() && !is_accepted {
            return Err(DropReason::StoreFull);
        }
        if !is_linked && outbox.is_empty() {
            outbox.others_bytes = replica.backlogs().of(peer).bytes;
        } else if is_linked && !outbox.has_spilled() {
            outbox.others_bytes = 0;
        }
        let drops_oldest = limits.outbox_drops_oldest && !keeps_accepted;
        while outbox.bytes + outbox.others_bytes >= bytes_max {
            if !drops_oldest || outbox.bytes >= bytes_max && !outbox.has_spilled() {
                return Err(DropReason::OutboxFull);
            }
            if !outbox.drop_oldest(persistence, drops) {
                // the oldest entries are in the gap, or in other shards' outboxes
                outbox.is_over_limit = !outbox.gap.is_empty();
                break;
            }
        }
        Ok(())
    }

    /// Adds an entry, and writes it to the store if it `is_stored` at once. With a `stream` to the peer, also sends the next entry if that may go.
    pub(crate) fn push(
        &mut self,
        entry: Entry,
        is_stored: bool,
        me: ShardId,
        stream: Option<&mut Stream>,
        persistence: &mut Persistence,
    ) {
        let outbox = self.peers.entry(entry.record.peer).or_default();
        outbox.push(entry);
        if is_stored {
            let last = outbox.entries.len() - 1;
            outbox.store(last, me, persistence);
            if outbox.entries[last].record.message.qos == QoS::ExactlyOnce {
                outbox.entries[last].after = persistence.batch().last_token();
            }
        }
        if let Some(stream) = stream.filter(|_| !outbox.is_paused) {
            outbox.send_next(me, stream, WINDOW_BYTES, persistence);
        }
    }

    /// Resolves `waiter` when the newest entry is durable at the peer or in the store. Returns false if there is no entry,
    /// or it has a waiter already.
    pub(crate) fn await_last(&mut self, peer: u64, waiter: Waiter) -> bool {
        let last = self
            .peers
            .get_mut(&peer)
            .and_then(|outbox| outbox.entries.back_mut());
        last.filter(|last| last.waiter.is_none())
            .map(|last| last.waiter = Some(waiter))
            .is_some()
    }

    /// Removes the entries that a peer has made durable or refused. Their waiters go to `resolved`.
    pub(crate) fn handle_ack(
        &mut self,
        peer: u64,
        ack: &CumulativeAck,
        resolved: &mut Vec<(Waiter, bool)>,
        context: OutboxContext<'_>,
    ) {
        let Some(outbox) = self.peers.get_mut(&peer) else {
            return;
        };
        let mut at = 0;
        while at < outbox.sent {
            let entry = &mut outbox.entries[at];
            let is_refused = ack.refused.binary_search(&entry.item).is_ok();
            match entry.doubt {
                None | Some(Doubt::Sent) if entry.item > ack.kept => break,
                Some(Doubt::Sent)
                    if is_refused && !outbox.withheld.contains_key(&entry.record.id) =>
                {
                    (entry.doubt, entry.item) = (Some(Doubt::Refused), u64::MAX);
                }
                _ => {}
            }
            if entry.item > ack.kept {
                at += 1;
                continue;
            }
            let Some(entry) = outbox.remove(at, context.persistence) else {
                break;
            };
            let withheld = outbox.withheld.remove(&entry.record.id);
            match withheld.map_or(entry.waiter, |withheld| withheld.waiter) {
                Some(waiter) => resolved.push((waiter, is_refused)),
                None if is_refused => context.drops.count(DropReason::OutboxRefused),
                None => {}
            }
            corqtt_session::recycle(entry.record.message);
        }
    }

    /// Returns the next entries that were matched below the Raft index `below`, for the adopter of a dead peer. Entries up
    /// to `adopted_upto` have reached the adopter and are removed. `None`: an entry still waits for its commit, or its page.
    pub(crate) fn collect(
        &mut self,
        peer: u64,
        adopted_upto: Option<MessageId>,
        below: u64,
        persistence: &mut Persistence,
    ) -> Option<Vec<OutboxEntry>> {
        let outbox = self.peers.entry(peer).or_default();
        // by position, because the ids of several shards' stored queues do not ascend
        let mut entries = outbox.entries.iter().take(STEP_ENTRIES);
        let last = entries.position(|entry| Some(entry.record.id) == adopted_upto);
        for _ in 0..last.map_or(0, |last| last + 1) {
            if let Some(waiter) = outbox.remove(0, persistence).and_then(|entry| entry.waiter) {
                persistence.wait(waiter);
            }
        }
        if !outbox.gap.is_empty() && outbox.gap_at == 0 {
            return None;
        }
        let mut fits = page();
        let next = outbox
            .entries
            .iter()
            .take(outbox.head_len())
            .take_while(|entry| entry.record.index < below && fits(&entry.record));
        next.map(|entry| {
            persistence
                .store()
                .is_durable(entry.after)
                .then(|| entry.record.clone())
        })
        .collect()
    }

    pub(crate) fn assert_invariants(&self) {
        for outbox in self.peers.values() {
            assert!(outbox.sent <= outbox.entries.len());
            assert!(outbox.spilled <= outbox.entries.len());
            assert!(outbox.sent_bytes <= outbox.bytes);
            let in_memory: u64 = outbox.entries.iter().map(Entry::bytes).sum();
            assert_eq!(outbox.bytes, in_memory + outbox.gap_bytes());
            assert!(outbox.sent <= outbox.head_len());
            assert!(outbox.gap.is_empty() || outbox.gap_at <= outbox.spilled);
            assert_eq!(
                outbox.unsent.0.is_empty(),
                outbox.sent == outbox.entries.len()
            );
        }
    }
}

impl Entry {
    pub(crate) fn new(record: OutboxEntry) -> Self {
        let payload = record.message.payload.len();
        let counted_apart = if payload >= SHARED_PAYLOAD_BYTES_MIN {
            payload
        } else {
            0
        };
        Self {
            _counted: Counted::new(ENTRY_BYTES + record.message.size() - counted_apart),
            record,
            item: 0,
            after: Token(0),
            place: Place::Nowhere,
            is_accepted: false,
            doubt: None,
            waiter: None,
        }
    }

    fn bytes(&self) -> u64 {
        (ENTRY_BYTES + self.record.message.size()) as u64
    }
}

impl Outbox {
    fn push(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.indexes.add(entry.record.index);
        self.unsent.add(entry.record.publisher);
        self.entries.push_back(entry);
    }

    fn remove(&mut self, at: usize, persistence: &mut Persistence) -> Option<Entry> {
        let entry = self.entries.remove(at)?;
        self.bytes -= entry.bytes();
        self.indexes.remove(entry.record.index);
        self.spilled -= usize::from(at < self.spilled);
        self.gap_at -= usize::from(at < self.gap_at);
        self.doubts -= usize::from(entry.doubt.is_some());
        if at < self.sent {
            self.sent -= 1;
            self.sent_bytes -= entry.bytes();
        } else {
            self.unsent.remove(entry.record.publisher);
        }
        let (peer, id) = (entry.record.peer, entry.record.id);
        match entry.place {
            Place::Nowhere => {}
            Place::Row => persistence.push(Op::Unposted { peer, id }),
            Place::Queue { shard, seq } => {
                let queue = QueueName::Outbox { peer, shard };
                persistence.push_queue_op(QueueOp::Remove { queue, seq });
            }
        }
        Some(entry)
    }

    /// Sends the next entry. Returns false if none may go.
    fn send_next(
        &mut self,
        me: ShardId,
        stream: &mut Stream,
        window_bytes: u64,
        persistence: &Persistence,
    ) -> bool {
        if self.doubts > 0 {
            self.send_refused(me, stream);
            return false;
        }
        let has_room = self.sent < WINDOW_ENTRIES
            && self.sent_bytes < window_bytes
            && self.sent < self.head_len();
        let next = self.entries.get_mut(self.sent);
        let Some(entry) =
            next.filter(|entry| has_room && persistence.store().is_durable(entry.after))
        else {
            return false;
        };
        entry.item = stream.push_outbox_entry(me, &entry.record, entry.is_accepted);
        self.sent += 1;
        self.sent_bytes += entry.bytes();
        self.unsent.remove(entry.record.publisher);
        true
    }

    #[cold]
    fn send_refused(&mut self, me: ShardId, stream: &mut Stream) {
        let sent = self.entries.range_mut(..self.sent);
        for entry in sent.filter(|entry| entry.doubt == Some(Doubt::Refused)) {
            // the peer would take its serial for a repeat
            let record = OutboxEntry {
                serial: None,
                ..entry.record.clone()
            };
            (entry.item, entry.doubt) = (
                stream.push_outbox_entry(me, &record, true),
                Some(Doubt::SentAgain),
            );
        }
    }

    /// Drops the oldest entry if it is spilled to the store and has expired `[MQTT5-3.3.2-5]`.
    fn expire_next(
        &mut self,
        now_ms: u64,
        persistence: &mut Persistence,
        drops: &mut Drops,
    ) -> bool {
        let oldest = self
            .entries
            .front()
            .filter(|_| self.spilled.min(self.head_len()) > 0);
        let expires_at_ms = oldest.and_then(|entry| entry.record.message.expires_at_ms);
        let has_expired = expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        if has_expired {
            self.remove(0, persistence);
            drops.count(DropReason::Expired);
        }
        has_expired
    }

    fn backlog(&self, now_ms: u64) -> Backlog {
        if !self.has_spilled() {
            return Backlog::default();
        }
        let oldest = self.entries.front().filter(|_| self.head_len() > 0);
        let age_secs = |oldest: &Entry| now_ms.saturating_sub(oldest.record.at_ms) / 1000;
        Backlog {
            messages: self.len(),
            bytes: self.bytes,
            age_secs: oldest.map_or(self.reported.age_secs, age_secs),
        }
    }

    fn warn(&mut self, peer: u64, bytes_max: u64) {
        let percent = (self.reported.bytes + self.others_bytes) * 100 / bytes_max.max(1);
        let reached = WARNED_AT.iter().filter(|at| percent >= **at).count();
        if self.reported.messages == 0 {
            self.warned = 0;
        } else if reached > self.warned {
            self.warned = reached;
            log::warn!(node:% = format_args!("{peer:016x}"), percent = percent, outbox_bytes = bytes_max; "an outbox fills up: bring its node back or remove it; GET /api/v1/cluster/held says which");
        }
    }
}

/// `outbox-bytes`. Memory lowers it only if the store does not page.
fn bytes_max(limits: &Limits, persistence: &Persistence) -> u64 {
    if persistence.pager().is_on() {
        limits.outbox_bytes_max
    } else {
        limits.outbox_bytes()
    }
}

/// Repeats `step` until it returns false, at most [`STEP_ENTRIES`] times. Returns whether the limit ended it.
fn steps(mut step: impl FnMut() -> bool) -> bool {
    (0..STEP_ENTRIES).all(|_| step())
}
