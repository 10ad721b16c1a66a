// SPDX-License-Identifier: Apache-2.0
//! Tombstones: the stored removals of retained messages, which keep a returning peer from undoing a removal. Only a
//! cluster node creates them.
//!
//! A tombstone is a row of [`Table::Meta`]: the key is [`PREFIX`] and the topic, the value is the time of the removal.
//! Every value in that table is a number, so releases without tombstones can still read the store.
//!
//! * A tombstone is committed together with its removal, and is deleted when its topic gets a new retained message.
//! * The oldest tombstones are deleted when there are too many, or their keys are too large in total. The limits can be
//!   exceeded by one commit's removals.
//! * Tombstones that no member needs any more are deleted too, except for the newest few.

use std::sync::Arc;

use corqtt_codec::{Message, QoS};
use corqtt_port::store::Op;
use corqtt_topics::{Stamp, Tombstone, TombstoneQueue};

use super::engine::KEY_BYTES_MAX;
#[cfg(doc)]
use super::engine::Table;

/// What the key of each tombstone begins with.
pub(super) const PREFIX: &[u8] = b"removed/";
const _: () = assert!(PREFIX.len() == corqtt_topics::TOMBSTONE_PREFIX_BYTES);
const TOMBSTONES_MAX: usize = corqtt_topics::STORED_TOMBSTONES_MAX;
/// The limit for the keys of all tombstones together.
const BYTES_MAX: usize = corqtt_topics::STORED_TOMBSTONE_BYTES_MAX;
/// So many obsolete tombstones stay. They cost little, and cover a member that returns with an old copy of its disk.
const OBSOLETE_KEPT: usize = 4096;

/// The key of a topic's tombstone. `None`: the topic is too long to have one.
pub(super) fn key(topic: &str) -> Option<Vec<u8>> {
    (PREFIX.len() + topic.len() <= KEY_BYTES_MAX).then(|| [PREFIX, topic.as_bytes()].concat())
}

/// The stamp of a tombstone. Its origin is not stored: that only orders stamps of equal time, and the highest lets the removal
/// win.
pub(super) const fn stamp(time: u64) -> Stamp {
    Stamp {
        time,
        origin: u64::MAX,
    }
}

/// The committed tombstones, oldest first.
#[derive(Debug, Default)]
pub(super) struct Tombstones {
    /// Has keys for its topics. Its first entry is always a current one.
    queue: TombstoneQueue,
    /// The size of the current entries' keys, and of the other entries' keys.
    bytes: usize,
    stale_bytes: usize,
    /// The epoch that new tombstones get. Epochs are not stored, so those that are loaded count as new.
    epoch: u32,
}

impl Tombstones {
    pub(super) const fn epoch(&self) -> u32 {
        self.epoch
    }

    pub(super) const fn set_epoch(&mut self, epoch: u32) {
        self.epoch = epoch;
    }

    /// Records a committed change: the tombstone `key` now has this `time`, or is removed.
    pub(super) fn record_change(&mut self, key: &[u8], time: Option<u64>) {
        // only damage makes a key that is no topic
        let Ok(key) = str::from_utf8(key) else {
            return;
        };
        if self.queue.cancel(key) {
            self.bytes -= key.len();
            self.stale_bytes += key.len();
        }
        if let Some(time) = time {
            self.bytes += key.len();
            self.queue.push(key, stamp(time), self.epoch);
        }
        self.drop_stale();
    }

    /// Drops the entries that are not current from the front, and all of them once they take more than the others.
    fn drop_stale(&mut self) {
        while let Some(first) = self.queue.front()
            && !self.queue.is_current(first)
        {
            self.stale_bytes -= first.topic.len();
            self.queue.pop_front();
        }
        if self.queue.entry_count() > 2 * self.len() || self.stale_bytes > self.bytes {
            let mut queue = TombstoneQueue::default();
            for entry in self.iter() {
                queue.push(entry.topic, entry.stamp, entry.epoch);
            }
            (self.queue, self.stale_bytes) = (queue, 0);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.queue.topic_count()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        str::from_utf8(key).is_ok_and(|key| self.queue.stamp(key).is_some())
    }

    fn iter(&self) -> impl Iterator<Item = Tombstone<'_>> {
        let entries = self.queue.iter_from(0);
        entries.filter(|entry| self.queue.is_current(*entry))
    }

    /// The keys of the oldest tombstones that have to go for the rest to be within the limits.
    pub(super) fn excess(&self) -> impl Iterator<Item = &[u8]> {
        let (mut count, mut bytes) = (self.len(), self.bytes);
        self.iter().map_while(move |Tombstone { topic: key, .. }| {
            let is_excess = count > TOMBSTONES_MAX || bytes > BYTES_MAX;
            (count, bytes) = (count - 1, bytes - key.len());
            is_excess.then_some(key.as_bytes())
        })
    }

    /// The keys of the tombstones from the epochs below `epoch` that are to go, oldest first.
    pub(super) fn obsolete(&self, epoch: u32) -> impl Iterator<Item = &[u8]> {
        let oldest = self.iter().take(self.len().saturating_sub(OBSOLETE_KEPT));
        oldest.map_while(move |entry| (entry.epoch < epoch).then_some(entry.topic.as_bytes()))
    }

    /// The tombstones as operations for a restore, oldest first.
    pub(super) fn removals(&self) -> impl Iterator<Item = Op> {
        self.iter().map(|Tombstone { topic, stamp, .. }| {
            let message = Arc::new(Message {
                topic: topic[PREFIX.len()..].into(),
                qos: QoS::AtLeastOnce,
                retain: true,
                ..Message::placeholder()
            });
            Op::Retained { message, stamp }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_tombstones_are_the_excess_by_number_and_by_bytes() {
        for (count, width) in [(TOMBSTONES_MAX, 8), (BYTES_MAX / 1024, 1024 - PREFIX.len())] {
            let key = |number: usize| key(&format!("{number:0width$}")).expect("it fits");
            let mut tombstones = Tombstones::default();
            for number in 0..count {
                tombstones.record_change(&key(number), Some(number as u64));
            }
            // a second removal of a topic replaces its tombstone
            tombstones.record_change(&key(0), Some(u64::MAX));
            assert_eq!(tombstones.excess().count(), 0);
            tombstones.record_change(&key(count), Some(u64::MAX));
            assert_eq!(tombstones.excess().collect::<Vec<_>>(), [key(1)]);
            tombstones.record_change(&key(1), None);
            assert_eq!(tombstones.excess().count(), 0);
        }
    }

    #[test]
    fn tombstones_are_obsolete_by_their_arrival_whatever_their_stamps() {
        let mut tombstones = Tombstones::default();
        tombstones.record_change(b"early", Some(u64::MAX));
        tombstones.record_change(b"again", Some(1));
        tombstones.set_epoch(1);
        tombstones.record_change(b"again", Some(2));
        assert_eq!(tombstones.obsolete(2).count(), 0, "a few stay");
        for number in 0..OBSOLETE_KEPT {
            tombstones.record_change(number.to_string().as_bytes(), Some(3));
        }
        assert_eq!(tombstones.obsolete(0).count(), 0);
        assert!(tombstones.obsolete(1).eq([b"early"]));
        assert!(tombstones.obsolete(2).eq([b"early", b"again"]));
    }

    #[test]
    fn a_topic_that_is_cleared_again_and_again_displaces_no_other() {
        let mut tombstones = Tombstones::default();
        tombstones.record_change(b"once", Some(0));
        for time in 0..=TOMBSTONES_MAX as u64 {
            tombstones.record_change(b"often", Some(time));
            assert!(tombstones.queue.entry_count() <= 4);
        }
        assert_eq!((tombstones.len(), tombstones.excess().count()), (2, 0));
        assert!(tombstones.contains(b"once"));
    }
}
