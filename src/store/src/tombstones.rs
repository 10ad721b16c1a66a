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

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use corqtt_codec::{Message, QoS};
use corqtt_port::store::Op;
use corqtt_topics::Stamp;

use super::engine::KEY_BYTES_MAX;
#[cfg(doc)]
use super::engine::Table;

/// What the key of each tombstone begins with.
pub(super) const PREFIX: &[u8] = b"removed/";
const TOMBSTONES_MAX: usize = 1 << 17;
/// The limit for the keys of all tombstones together.
const BYTES_MAX: usize = 16 << 20;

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

/// The committed tombstones.
#[derive(Debug, Default)]
pub(super) struct Tombstones {
    times: HashMap<Arc<[u8]>, u64>,
    by_age: BTreeSet<(u64, Arc<[u8]>)>,
    bytes: usize,
}

impl Tombstones {
    /// Records a committed change: the tombstone `key` now has this `time`, or is removed.
    pub(super) fn set(&mut self, key: &[u8], time: Option<u64>) {
        if let Some((key, before)) = self.times.remove_entry(key) {
            self.bytes -= key.len();
            self.by_age.remove(&(before, key));
        }
        if let Some(time) = time {
            let key: Arc<[u8]> = key.into();
            self.bytes += key.len();
            self.times.insert(key.clone(), time);
            self.by_age.insert((time, key));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.times.len()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.times.contains_key(key)
    }

    /// The keys of the oldest tombstones that have to go for the rest to be within the limits.
    pub(super) fn excess(&self) -> impl Iterator<Item = &[u8]> {
        let (mut count, mut bytes) = (self.times.len(), self.bytes);
        self.by_age.iter().map_while(move |(_, key)| {
            let is_excess = count > TOMBSTONES_MAX || bytes > BYTES_MAX;
            (count, bytes) = (count - 1, bytes - key.len());
            is_excess.then_some(&**key)
        })
    }

    /// The tombstones as operations for a restore, oldest first.
    pub(super) fn removals(&self) -> impl Iterator<Item = Op> {
        self.by_age.iter().filter_map(|(time, key)| {
            let message = Arc::new(Message {
                topic: std::str::from_utf8(&key[PREFIX.len()..]).ok()?.into(),
                qos: QoS::AtLeastOnce,
                retain: true,
                ..Message::placeholder()
            });
            let stamp = stamp(*time);
            Some(Op::Retained { message, stamp })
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
                tombstones.set(&key(number), Some(number as u64));
            }
            // a second removal of a topic replaces its tombstone
            tombstones.set(&key(0), Some(u64::MAX));
            assert_eq!(tombstones.excess().count(), 0);
            tombstones.set(&key(count), Some(u64::MAX));
            assert_eq!(tombstones.excess().collect::<Vec<_>>(), [key(1)]);
            tombstones.set(&key(1), None);
            assert_eq!(tombstones.excess().count(), 0);
        }
    }
}
