// SPDX-License-Identifier: Apache-2.0
//! The overflow queues of a shard: QoS 0 messages that wait behind a connection's full output buffer.
//!
//! The queues hold references, not encoded packets. Readers of one burst therefore share its memory, a queue can be cut, and
//! a PINGRESP does not wait behind it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use corqtt_codec::Message;
use corqtt_port::ConnectionKey;
use corqtt_session::{Grant, SHARED_PAYLOAD_BYTES_MIN};

use crate::slot::ConnectionSlot;

/// A reader makes progress if its socket takes `PROGRESS_BYTES` for each period of `PROGRESS_MS`. TCP opens a full window in
/// steps of 100 KB to 2 MB, so a surplus counts for later periods, and the manual promises this only from 16 KiB/s on.
const PROGRESS_BYTES: u64 = 64 << 10;
const PROGRESS_MS: u64 = 10_000;
const SURPLUS_BYTES_MAX: u64 = 18 * PROGRESS_BYTES;
/// The memory of a message beside its topic, properties and payload, and of one queue's entry for it (bytes).
const MESSAGE_BYTES: usize = 224;
const ENTRY_BYTES: usize = 2 * size_of::<Entry>();
/// Every second message that leaves a queue makes room for a retained message, up to this many.
const RETAINED_ROOM_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Entry {
    /// The `Rc` counts the entries of this shard, so that the message's memory counts once.
    #[expect(
        clippy::redundant_allocation,
        reason = "other threads hold the `Arc` too"
    )]
    message: Rc<Arc<Message>>,
    ids: Box<[u32]>,
    retain: bool,
    /// The sequence number of the last QoS 1 or 2 message that the session got before this one.
    last_seq: u64,
}

/// A message that has left its queue.
#[derive(Debug)]
pub(crate) struct Popped {
    pub(crate) message: Arc<Message>,
    pub(crate) ids: Box<[u32]>,
    pub(crate) retain: bool,
}

#[derive(Debug, Default)]
struct Queue {
    entries: VecDeque<Entry>,
    /// The sizes of the messages.
    bytes: usize,
    /// The bytes that the socket had taken when the current period began.
    sent_before: u64,
    /// What the socket has taken beyond `PROGRESS_BYTES` for each past period.
    surplus_bytes: u64,
    /// The reader had made too little progress when the last period ended.
    is_slow: bool,
    /// In halves of a message; see `RETAINED_ROOM_MAX`.
    retained_room: usize,
}

impl Queue {
    /// The memory that the queue would take if it shared no message.
    fn weight(&self) -> usize {
        self.bytes + self.entries.len() * (MESSAGE_BYTES + ENTRY_BYTES)
    }
}

/// What the end of a period shows about a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    CaughtUp,
    Progresses,
    Slow,
}

/// A connection has a queue from its first overflow until a period ends with nothing waiting, or the connection ends.
#[derive(Debug, Default)]
pub(crate) struct Overflows {
    queues: BTreeMap<ConnectionSlot, Queue>,
    /// (weight, slot) of the queues that are not empty.
    by_weight: BTreeSet<(usize, ConnectionSlot)>,
    /// The end of each queue's period (monotonic ms), ascending. An entry may outlive its connection.
    periods: VecDeque<(u64, ConnectionKey)>,
    /// Queues that were given up. They are freed in steps, because one may have millions of entries.
    discarded: Vec<VecDeque<Entry>>,
    last_pushed: Weak<Arc<Message>>,
    /// The memory of all entries and messages, and the part of it that is in large payloads.
    bytes: usize,
    large_bytes: usize,
    /// A timer or a job will look after the queues.
    is_tended: bool,
}

impl Overflows {
    /// Whether the connection's reader may have more messages. `sent` is what its socket has taken so far, and
    /// `kernel_bytes` how much of that it takes although the client reads nothing.
    pub(crate) fn admits(
        &mut self,
        key: ConnectionKey,
        sent: u64,
        kernel_bytes: impl FnOnce() -> u64,
        now_ms: u64,
    ) -> bool {
        let queue = self.queues.entry(ConnectionSlot::of(key));
        let queue = queue.or_insert_with(|| {
            self.periods.push_back((now_ms + PROGRESS_MS, key));
            Queue {
                sent_before: sent,
                surplus_bytes: sent
                    .saturating_sub(kernel_bytes())
                    .clamp(PROGRESS_BYTES / 2, SURPLUS_BYTES_MAX),
                ..Queue::default()
            }
        });
        !queue.is_slow
    }

    /// Appends a message to the queue of a connection that [`Self::admits`] it.
    pub(crate) fn push(
        &mut self,
        slot: ConnectionSlot,
        message: Arc<Message>,
        grant: &Grant<'_>,
        last_seq: u64,
    ) {
        let size = message.size();
        let known = self.last_pushed.upgrade();
        let known = known.filter(|known| Arc::ptr_eq(known, &message));
        let message = known.unwrap_or_else(|| {
            self.bytes += MESSAGE_BYTES + size;
            self.large_bytes += large_bytes(&message);
            Rc::new(message)
        });
        self.last_pushed = Rc::downgrade(&message);
        self.bytes += ENTRY_BYTES + size_of_val(grant.ids);
        let entry = Entry {
            message,
            ids: grant.ids.into(),
            retain: grant.retain,
            last_seq,
        };
        self.change(slot, |queue| {
            queue.bytes += size;
            queue.entries.push_back(entry);
        });
    }

    /// Takes the oldest message of a connection's queue.
    pub(crate) fn pop(&mut self, slot: ConnectionSlot) -> Option<Popped> {
        let entry = self.change(slot, |queue| {
            let entry = queue.entries.pop_front()?;
            queue.bytes -= entry.message.size();
            queue.retained_room = (queue.retained_room + 1).min(2 * RETAINED_ROOM_MAX);
            if queue.entries.len() < queue.entries.capacity() / 4 {
                queue.entries.shrink_to(2 * queue.entries.len());
            }
            Some(entry)
        })??;
        Some(self.release(entry))
    }

    /// Gives up the messages of a connection's queue, and returns their number.
    pub(crate) fn discard(&mut self, slot: ConnectionSlot) -> usize {
        let entries = self.change(slot, |queue| {
            queue.bytes = 0;
            std::mem::take(&mut queue.entries)
        });
        let count = entries.as_ref().map_or(0, VecDeque::len);
        self.discarded.extend(entries.filter(|_| count > 0));
        count
    }

    /// As [`Self::discard`], for a connection that ends.
    pub(crate) fn remove(&mut self, slot: ConnectionSlot) -> usize {
        let count = self.discard(slot);
        self.queues.remove(&slot);
        count
    }

    /// Frees one discarded entry. Returns false if there is none.
    pub(crate) fn free_one(&mut self) -> bool {
        let Some(entry) = self.discarded.last_mut().and_then(VecDeque::pop_back) else {
            return false;
        };
        self.discarded.pop_if(|entries| entries.is_empty());
        self.release(entry);
        true
    }

    /// Takes a connection whose period has ended. If it still has a queue, [`Self::judge`] must follow.
    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<ConnectionKey> {
        let due = self.periods.pop_front_if(|(at_ms, _)| *at_ms <= now_ms);
        due.map(|(_, key)| key)
    }

    /// Ends a connection's period, and begins the next unless the reader has caught up.
    pub(crate) fn judge(
        &mut self,
        key: ConnectionKey,
        sent: u64,
        has_output: bool,
        now_ms: u64,
    ) -> Pace {
        let slot = ConnectionSlot::of(key);
        let queue = self.queues.get_mut(&slot);
        let Some(queue) = queue.filter(|queue| has_output || !queue.entries.is_empty()) else {
            self.queues.remove(&slot);
            return Pace::CaughtUp;
        };
        let taken = queue.surplus_bytes + sent - std::mem::replace(&mut queue.sent_before, sent);
        queue.is_slow = taken < PROGRESS_BYTES;
        queue.surplus_bytes = taken.saturating_sub(PROGRESS_BYTES).min(SURPLUS_BYTES_MAX);
        self.periods.push_back((now_ms + PROGRESS_MS, key));
        if queue.is_slow {
            Pace::Slow
        } else {
            Pace::Progresses
        }
    }

    /// Whether a new subscription's retained message may join the queue. They join more slowly than the queue drains, so
    /// they neither fill it nor wait for ever behind a stream of live messages.
    pub(crate) fn has_retained_room(&self, slot: ConnectionSlot) -> bool {
        let queue = self.queues.get(&slot);
        queue.is_some_and(|queue| queue.retained_room >= 2)
    }

    pub(crate) fn take_retained_room(&mut self, slot: ConnectionSlot) {
        if let Some(queue) = self.queues.get_mut(&slot) {
            queue.retained_room = queue.retained_room.saturating_sub(2);
        }
    }

    /// The number of messages in a connection's queue, and their bytes.
    pub(crate) fn size(&self, slot: ConnectionSlot) -> (usize, usize) {
        let queue = self.queues.get(&slot);
        queue.map_or((0, 0), |queue| (queue.entries.len(), queue.bytes))
    }

    /// The `last_seq` of the oldest message in a connection's queue.
    pub(crate) fn first_seq(&self, slot: ConnectionSlot) -> Option<u64> {
        Some(self.queues.get(&slot)?.entries.front()?.last_seq)
    }

    /// (weight, slot) of the largest queue.
    pub(crate) fn largest(&self) -> Option<(usize, ConnectionSlot)> {
        self.by_weight.last().copied()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory without large payloads, which count against `memory-max` by themselves.
    #[inline]
    pub(crate) const fn held_bytes(&self) -> usize {
        self.bytes - self.large_bytes
    }

    /// Returns true if nothing looks after the queues yet. The caller must then set the timer.
    pub(crate) const fn begin_tending(&mut self) -> bool {
        !std::mem::replace(&mut self.is_tended, true)
    }

    /// Returns whether the queues still have to be looked after.
    pub(crate) fn continue_tending(&mut self) -> bool {
        self.is_tended = !self.periods.is_empty() || !self.discarded.is_empty();
        self.is_tended
    }

    fn change<T>(
        &mut self,
        slot: ConnectionSlot,
        change: impl FnOnce(&mut Queue) -> T,
    ) -> Option<T> {
        let queue = self.queues.get_mut(&slot)?;
        self.by_weight.remove(&(queue.weight(), slot));
        let result = change(queue);
        if !queue.entries.is_empty() {
            self.by_weight.insert((queue.weight(), slot));
        }
        Some(result)
    }

    fn release(&mut self, entry: Entry) -> Popped {
        self.bytes -= ENTRY_BYTES + size_of_val(&*entry.ids);
        if Rc::strong_count(&entry.message) == 1 {
            self.bytes -= MESSAGE_BYTES + entry.message.size();
            self.large_bytes -= large_bytes(&entry.message);
        }
        Popped {
            message: Rc::unwrap_or_clone(entry.message),
            ids: entry.ids,
            retain: entry.retain,
        }
    }

    pub(crate) fn assert_invariants(&self) {
        let filled = self
            .queues
            .values()
            .filter(|queue| !queue.entries.is_empty());
        assert_eq!(filled.count(), self.by_weight.len());
        assert_eq!(
            self.bytes == 0,
            self.by_weight.is_empty() && self.discarded.is_empty()
        );
        assert!(self.is_tended || self.queues.is_empty());
    }
}

fn large_bytes(message: &Message) -> usize {
    let bytes = message.payload.len();
    if bytes >= SHARED_PAYLOAD_BYTES_MIN {
        bytes
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use corqtt_codec::QoS;

    use super::*;

    const GRANT: Grant<'static> = Grant {
        qos: QoS::AtMostOnce,
        retain: false,
        ids: &[],
        group: None,
    };

    fn message(bytes: usize) -> Arc<Message> {
        Arc::new(Message {
            topic: "t".into(),
            qos: QoS::AtMostOnce,
            retain: false,
            properties: [].as_slice().into(),
            expires_at_ms: None,
            payload: vec![0; bytes].into(),
        })
    }

    fn readers<const N: usize>() -> (Overflows, [ConnectionSlot; N]) {
        let (mut overflows, slots) = (
            Overflows::default(),
            std::array::from_fn(ConnectionSlot::new),
        );
        for slot in slots {
            assert!(overflows.admits(slot.key(0), 0, || 0, 0));
        }
        assert!(overflows.begin_tending());
        (overflows, slots)
    }

    #[test]
    fn a_message_counts_once_until_its_last_reader_has_it() {
        let (mut overflows, [first, second]) = readers();
        let shared = message(10_000);
        overflows.push(first, shared.clone(), &GRANT, 0);
        overflows.push(second, shared, &GRANT, 0);
        assert!((10_000..11_000).contains(&overflows.bytes()));
        assert!(overflows.held_bytes() < 1000);
        assert!(overflows.pop(first).is_some());
        assert!(overflows.bytes() > 10_000);
        assert_eq!(overflows.remove(second), 1);
        assert!(overflows.free_one() && !overflows.free_one());
        assert_eq!(overflows.bytes(), 0);
        overflows.assert_invariants();
    }

    #[test]
    fn the_largest_queue_is_known_while_queues_grow_and_shrink() {
        let (mut overflows, [first, second]) = readers();
        overflows.push(first, message(5000), &GRANT, 0);
        overflows.push(first, message(10), &GRANT, 0);
        overflows.push(second, message(4000), &GRANT, 0);
        assert_eq!(overflows.largest().map(|(_, slot)| slot), Some(first));
        overflows.pop(first);
        assert_eq!(overflows.largest().map(|(_, slot)| slot), Some(second));
        overflows.assert_invariants();
    }

    #[test]
    fn a_surplus_covers_later_periods_and_a_slow_reader_can_recover() {
        let (mut overflows, [slot]) = readers();
        let key = slot.key(0);
        assert_eq!(overflows.pop_due(PROGRESS_MS - 1), None);
        let periods = [
            (0, Pace::Slow),
            (2 * PROGRESS_BYTES, Pace::Progresses),
            (2 * PROGRESS_BYTES, Pace::Progresses),
            (3 * PROGRESS_BYTES - 1, Pace::Slow),
        ];
        for (period, (sent, pace)) in (1..).zip(periods) {
            let now_ms = period * PROGRESS_MS;
            assert_eq!(overflows.pop_due(now_ms), Some(key));
            assert_eq!(overflows.judge(key, sent, true, now_ms), pace);
            assert_eq!(
                overflows.admits(key, sent, || 0, now_ms),
                pace != Pace::Slow
            );
        }
        assert_eq!(overflows.pop_due(u64::MAX), Some(key));
        assert_eq!(overflows.judge(key, 0, false, 0), Pace::CaughtUp);
        assert!(!overflows.continue_tending());
    }
}
