// SPDX-License-Identifier: Apache-2.0
//! Tombstones of recently deleted retained messages. An older message of the same topic may still come from another shard,
//! or from a node that was away, and must not be retained again.

use super::{Stamp, TombstoneQueue};

/// The most tombstones that a shard keeps outside a cluster, at about 50 bytes each. A busy shard can make that many in
/// about thirty passes of its event loop.
const REMOVED_MAX: usize = 16 * 1024;
/// The most tombstones that a shard keeps in a cluster, where absent members need them too, and the limit on their topics'
/// bytes. A node's only shard keeps as many as the store.
const SHARED_MAX: usize = 64 * 1024;
const SHARED_BYTES_MAX: usize = 8 << 20;
/// The most tombstones that a node's store keeps, and the limit on their keys' bytes.
pub const STORED_TOMBSTONES_MAX: usize = 128 * 1024;
pub const STORED_TOMBSTONE_BYTES_MAX: usize = 16 << 20;
/// How much longer the key of a stored tombstone is than its topic.
pub const TOMBSTONE_PREFIX_BYTES: usize = 8;
/// So many obsolete tombstones stay. They cost little, and cover a member that returns with an old copy of its disk.
const OBSOLETE_KEPT: usize = 1024;
/// The longest time that a message is assumed to be in transit (ns, like the time of a [`Stamp`]).
const ON_ITS_WAY_MAX: u64 = 60 * 1_000_000_000;

/// The recent tombstones, bounded in number and age. Age is measured against the stamp of the tombstone being added.
#[derive(Debug)]
pub(super) struct Removed {
    /// Has the topics only in a cluster, which needs them to send tombstones to peers.
    queue: TombstoneQueue,
    /// The total length of the topics in `queue`.
    bytes: usize,
    /// Every member of the cluster has the tombstones up to this time; `None` outside a cluster.
    pub(super) passed: Option<u64>,
    /// The time of the newest tombstone that was evicted before all members had it. `newest` is that of the newest
    /// tombstone.
    floor: u64,
    newest: u64,
    /// The epoch that new tombstones get, see [`super::Retained::drop_tombstones`].
    pub(super) epoch: u32,
    /// This shard's part of what the store keeps; nothing outside a cluster.
    share: TombstoneRoom,
}

/// Room for tombstones.
#[derive(Clone, Copy, Debug, Default)]
pub struct TombstoneRoom {
    count: usize,
    key_bytes: usize,
}

impl TombstoneRoom {
    /// Takes the room for the tombstone of `topic`. Returns false if there is none.
    pub const fn reserve(&mut self, topic: &str) -> bool {
        let key_bytes = TOMBSTONE_PREFIX_BYTES + topic.len();
        let fits = self.count > 0 && self.key_bytes >= key_bytes;
        if fits {
            self.count -= 1;
            self.key_bytes -= key_bytes;
        }
        fits
    }
}

impl Default for Removed {
    fn default() -> Self {
        Self {
            queue: TombstoneQueue::without_topics(),
            bytes: 0,
            passed: None,
            floor: 0,
            newest: 0,
            epoch: 0,
            share: TombstoneRoom::default(),
        }
    }
}

impl Removed {
    /// For a node in a cluster.
    pub(super) fn shared() -> Self {
        Self {
            queue: TombstoneQueue::default(),
            passed: Some(0),
            ..Self::default()
        }
    }

    /// Makes this one of a node's `shards`, which together keep at least as many tombstones as the store.
    pub(super) const fn share_among(&mut self, shards: usize) {
        self.share = TombstoneRoom {
            count: STORED_TOMBSTONES_MAX / shards,
            key_bytes: STORED_TOMBSTONE_BYTES_MAX / shards,
        };
    }

    /// What can be added without evicting a tombstone of the epochs from `obsolete_below` on, here or in the store.
    pub(super) fn room(&self, obsolete_below: u32) -> TombstoneRoom {
        let (mut count, mut bytes) = (self.queue.entry_count(), self.bytes);
        // `drop_below` soon leaves no more obsolete ones than that
        let oldest = self.queue.iter_from(0).take(OBSOLETE_KEPT);
        for obsolete in oldest.take_while(|entry| entry.epoch < obsolete_below) {
            (count, bytes) = (count - 1, bytes - obsolete.topic.len());
        }
        let key_bytes = bytes + count * TOMBSTONE_PREFIX_BYTES;
        TombstoneRoom {
            count: self.share.count.saturating_sub(count),
            key_bytes: self.share.key_bytes.saturating_sub(key_bytes),
        }
    }

    /// Adds a tombstone for `topic`, after evicting those that are obsolete or exceed the limits.
    pub(super) fn add_tombstone(&mut self, topic: &str, stamp: Stamp) {
        while let Some(first) = self.queue.front()
            && (self.is_full() || self.is_over(first.stamp, stamp))
        {
            if self.passed.is_some_and(|passed| first.stamp.time > passed) {
                self.floor = self.floor.max(first.stamp.time);
            }
            self.drop_first();
        }
        self.newest = self.newest.max(stamp.time);
        self.bytes += self.passed.map_or(0, |_| topic.len());
        self.queue.push(topic, stamp, self.epoch);
    }

    /// Drops up to `count_max` tombstones of the epochs below `epoch`. Returns whether it has left none that could go.
    pub(super) fn drop_below(&mut self, epoch: u32, count_max: usize) -> bool {
        let can_go = |queue: &TombstoneQueue| {
            queue.entry_count() > OBSOLETE_KEPT
                && queue.front().is_some_and(|first| first.epoch < epoch)
        };
        for _ in 0..count_max {
            if !can_go(&self.queue) {
                break;
            }
            self.drop_first();
        }
        !can_go(&self.queue)
    }

    fn drop_first(&mut self) {
        self.bytes -= self.queue.front().map_or(0, |first| first.topic.len());
        self.queue.pop_front();
    }

    fn is_full(&self) -> bool {
        let max = match self.passed {
            Some(_) => SHARED_MAX.max(self.share.count),
            None => REMOVED_MAX,
        };
        self.queue.entry_count() >= max || self.bytes > SHARED_BYTES_MAX.max(self.share.key_bytes)
    }

    /// Whether the tombstone `removed` can go at `now`: no older message of its topic can still arrive, and a cluster's node has
    /// enough newer ones.
    fn is_over(&self, removed: Stamp, now: Stamp) -> bool {
        removed.time + ON_ITS_WAY_MAX < now.time
            && (self.passed.is_none()
                || self.is_passed(removed) && self.queue.entry_count() >= OBSOLETE_KEPT)
    }

    /// Whether every member of the cluster has, or had, the deletion or message with this stamp.
    pub(super) fn is_passed(&self, stamp: Stamp) -> bool {
        self.passed.is_some_and(|passed| stamp.time <= passed)
    }

    /// Whether a message with this stamp, which this shard lacks, must have been deleted and its tombstone evicted. All
    /// members once had a message this old, so its absence means a deletion that the sender missed.
    pub(super) fn is_forgotten(&self, stamp: Stamp) -> bool {
        stamp.time <= self.floor
            && self.is_passed(stamp)
            && stamp.time + ON_ITS_WAY_MAX < self.newest
    }

    /// Whether the topic has a tombstone that is at least as new as `stamp`.
    pub(super) fn is_after(&self, topic: &str, stamp: Stamp) -> bool {
        self.queue.topic_count() > 0 && self.stamp(topic).is_some_and(|removed| stamp <= removed)
    }

    /// The stamp of the topic's tombstone.
    pub(super) fn stamp(&self, topic: &str) -> Option<Stamp> {
        self.queue.stamp(topic)
    }

    /// The tombstones from `number` on, each with its number, topic and stamp.
    pub(super) fn from(&self, number: u64) -> impl Iterator<Item = (u64, &str, Stamp)> {
        (self.queue.iter_from(number)).map(|entry| (entry.number, entry.topic, entry.stamp))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(time: u64) -> Stamp {
        Stamp { time, origin: 0 }
    }

    #[test]
    fn removals_are_forgotten_by_number_and_by_time() {
        let mut removed = Removed::default();
        removed.add_tombstone("first", at(2));
        for _ in 1..REMOVED_MAX {
            removed.add_tombstone("again", at(3));
        }
        assert!(removed.is_after("first", at(1)));
        removed.add_tombstone("again", at(4));
        assert!(!removed.is_after("first", at(1)));
        assert!(removed.is_after("again", at(4)));
        assert!(!removed.is_after("again", at(5)));
        removed.add_tombstone("late", at(5 + ON_ITS_WAY_MAX));
        assert_eq!(
            (removed.queue.topic_count(), removed.queue.entry_count()),
            (1, 1)
        );
    }

    #[test]
    fn obsolete_tombstones_go_in_steps_except_for_a_few() {
        let mut removed = Removed::shared();
        for number in 0..30_000 {
            removed.epoch = number / 10_000;
            removed.add_tombstone(&number.to_string(), at(2));
        }
        assert!(removed.drop_below(0, 6_000));
        assert_eq!(removed.queue.entry_count(), 30_000);
        assert!(!removed.drop_below(1, 6_000));
        assert!(removed.drop_below(1, 6_000));
        assert!(!removed.is_after("9999", at(1)));
        assert!(removed.is_after("10000", at(1)));
        assert!(removed.drop_below(3, usize::MAX));
        assert_eq!(removed.queue.topic_count(), OBSOLETE_KEPT);
    }

    #[test]
    fn nothing_is_evicted_while_there_is_room() {
        for (shards, width) in [(1, 8), (1, 1000), (32, 8)] {
            let mut removed = Removed::shared();
            removed.share_among(shards);
            let topic = |number: usize| format!("{number:0width$}");
            let mut room = removed.room(0);
            for topic in (0..).map(topic).take_while(|topic| room.reserve(topic)) {
                removed.add_tombstone(&topic, at(2));
            }
            let fitting = STORED_TOMBSTONE_BYTES_MAX / (TOMBSTONE_PREFIX_BYTES + width);
            let count = STORED_TOMBSTONES_MAX.min(fitting) / shards;
            assert_eq!(removed.queue.topic_count(), count);
            assert!(removed.is_after(&topic(0), at(1)));
            assert!(!removed.room(0).reserve(&topic(count)));
            assert!(
                removed.room(1).reserve(&topic(count)),
                "obsolete ones may go"
            );
        }
    }

    #[test]
    fn in_a_cluster_they_stay_until_every_member_has_them() {
        let mut removed = Removed::shared();
        removed.add_tombstone("first", at(2));
        removed.add_tombstone("second", at(3));
        let later = at(4 + ON_ITS_WAY_MAX);
        removed.add_tombstone("later", later);
        let all: Vec<_> = removed.from(0).collect();
        assert_eq!(
            all,
            [
                (0, "first", at(2)),
                (1, "second", at(3)),
                (2, "later", later)
            ]
        );
        removed.passed = Some(2);
        for _ in 3..OBSOLETE_KEPT {
            removed.add_tombstone("later", later);
        }
        assert!(removed.is_after("first", at(1)), "an old disk may need it");
        removed.add_tombstone("later", later);
        removed.add_tombstone("later", later);
        assert_eq!(removed.from(0).next(), Some((1, "second", at(3))));
        assert_eq!(removed.from(OBSOLETE_KEPT as u64 + 1).count(), 1);
        for _ in 0..SHARED_MAX {
            removed.add_tombstone("more", later);
        }
        assert!(
            !removed.is_after("second", at(1)),
            "there is no end to them"
        );
        // a message that every member had, and whose tombstone was evicted
        assert!(removed.is_forgotten(at(2)));
        assert!(!removed.is_forgotten(at(3)), "it may never have been here");
        assert!(!removed.is_forgotten(at(4)), "it may still be on its way");
        assert!(!removed.is_forgotten(later));
    }
}
