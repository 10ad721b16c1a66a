// SPDX-License-Identifier: Apache-2.0
//! Tombstones in their order of arrival, with a look-up by topic. Shards and the store both keep theirs in this form.
//!
//! No tombstone has an allocation of its own. Such blocks would lie scattered among those of the deleted messages, and keep
//! the allocator from returning about four times their size.

use std::collections::VecDeque;
use std::hash::BuildHasher;

use hashbrown::HashTable;

use super::Stamp;

/// Topics are stored in blocks of this size. A longer topic gets a block for itself.
const BLOCK_BYTES: usize = 16 << 10;
/// The queue grows by at least so many entries, and does not shrink below a few times as many.
const GROWTH_MIN: usize = 256;

/// A topic is identified by a 64-bit hash, so colliding topics would share one tombstone.
#[derive(Debug, Default)]
pub struct TombstoneQueue {
    /// Also has the entries that were replaced or cancelled.
    entries: VecDeque<Entry>,
    /// The number of the first entry.
    first: u64,
    /// The low bits of the number of each topic's current entry.
    current: HashTable<u32>,
    hasher: foldhash::fast::RandomState,
    blocks: VecDeque<String>,
    first_block: u32,
    /// Topics are only hashed, and read as empty.
    omits_topics: bool,
}

#[derive(Debug)]
struct Entry {
    hash: u64,
    stamp: Stamp,
    epoch: u32,
    /// Where the topic lies.
    block: u32,
    start: u32,
    end: u32,
}

/// One entry of a [`TombstoneQueue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tombstone<'a> {
    /// Counts the entries since the queue's creation.
    pub number: u64,
    pub topic: &'a str,
    pub stamp: Stamp,
    pub epoch: u32,
}

impl TombstoneQueue {
    /// For tombstones that are only looked up.
    #[must_use]
    pub fn without_topics() -> Self {
        Self {
            omits_topics: true,
            ..Self::default()
        }
    }

    /// The number of entries, current or not.
    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.entries.len()
    }

    /// The number of topics that have a current entry.
    #[must_use]
    pub fn topic_count(&self) -> usize {
        self.current.len()
    }

    /// The stamp of the topic's current entry.
    #[must_use]
    pub fn stamp(&self, topic: &str) -> Option<Stamp> {
        let hash = self.hasher.hash_one(topic);
        let entry = |number: &u32| entry_of(&self.entries, self.first, *number);
        let found = self.current.find(hash, |number| entry(number).hash == hash);
        found.map(|number| entry(number).stamp)
    }

    /// The entries from `number` on, current or not.
    pub fn iter_from(&self, number: u64) -> impl Iterator<Item = Tombstone<'_>> {
        let skipped = (number.saturating_sub(self.first) as usize).min(self.entries.len());
        let numbered = (self.first + skipped as u64..).zip(self.entries.range(skipped..));
        numbered.map(|(number, entry)| {
            let block = &self.blocks[entry.block.wrapping_sub(self.first_block) as usize];
            Tombstone {
                number,
                topic: &block[entry.start as usize..entry.end as usize],
                stamp: entry.stamp,
                epoch: entry.epoch,
            }
        })
    }

    /// The oldest entry, current or not.
    #[must_use]
    pub fn front(&self) -> Option<Tombstone<'_>> {
        self.iter_from(0).next()
    }

    /// Whether an entry of this queue was neither replaced nor cancelled.
    #[must_use]
    pub fn is_current(&self, tombstone: Tombstone<'_>) -> bool {
        let number = tombstone.number as u32;
        let hash = entry_of(&self.entries, self.first, number).hash;
        self.current.find(hash, |other| *other == number).is_some()
    }

    /// Appends an entry, which replaces the topic's current one.
    pub fn push(&mut self, topic: &str, stamp: Stamp, epoch: u32) {
        let hash = self.hasher.hash_one(topic);
        self.cancel_hash(hash);
        let (block, start, end) = self.store_topic(if self.omits_topics { "" } else { topic });
        let count = self.entries.len();
        if count == self.entries.capacity() {
            // a queue that doubled just above its owner's limit would go round in twice the memory
            self.entries.reserve_exact(GROWTH_MIN.max(count / 4));
        }
        self.entries.push_back(Entry {
            hash,
            stamp,
            epoch,
            block,
            start,
            end,
        });
        let hash_of = |number: &u32| entry_of(&self.entries, self.first, *number).hash;
        let number = (self.first + count as u64) as u32;
        self.current.insert_unique(hash, number, hash_of);
    }

    /// Leaves the topic without a current entry. Returns whether it had one.
    pub fn cancel(&mut self, topic: &str) -> bool {
        self.cancel_hash(self.hasher.hash_one(topic))
    }

    /// Drops the oldest entry, and frees the memory that a much longer queue has left.
    pub fn pop_front(&mut self) {
        let Some(entry) = self.entries.pop_front() else {
            return;
        };
        let number = self.first as u32;
        if let Ok(found) = (self.current).find_entry(entry.hash, |other| *other == number) {
            found.remove();
        }
        self.first += 1;
        let needed = self.entries.front().map_or(entry.block, |next| next.block);
        while self.first_block != needed {
            self.blocks.pop_front();
            self.first_block = self.first_block.wrapping_add(1);
        }
        if self.entries.capacity() > 4 * self.entries.len().max(GROWTH_MIN) {
            self.entries.shrink_to_fit();
            let hash_of = |number: &u32| entry_of(&self.entries, self.first, *number).hash;
            self.current.shrink_to_fit(hash_of);
        }
    }

    fn cancel_hash(&mut self, hash: u64) -> bool {
        let is_same = |number: &u32| entry_of(&self.entries, self.first, *number).hash == hash;
        let found = self.current.find_entry(hash, is_same);
        found.map(|found| found.remove()).is_ok()
    }

    /// Returns the topic's block, start and end.
    fn store_topic(&mut self, topic: &str) -> (u32, u32, u32) {
        let has_room = |block: &String| block.capacity() - block.len() >= topic.len();
        if !self.blocks.back().is_some_and(has_room) {
            (self.blocks).push_back(String::with_capacity(BLOCK_BYTES.max(topic.len())));
        }
        let last = self.blocks.len() - 1;
        let block = &mut self.blocks[last];
        let start = block.len() as u32;
        block.push_str(topic);
        let number = self.first_block.wrapping_add(last as u32);
        (number, start, block.len() as u32)
    }
}

/// The entry whose number has these low bits.
fn entry_of(entries: &VecDeque<Entry>, first: u64, number: u32) -> &Entry {
    &entries[number.wrapping_sub(first as u32) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(time: u64) -> Stamp {
        Stamp { time, origin: 0 }
    }

    #[test]
    fn only_the_last_entry_of_a_topic_is_current_also_when_numbers_wrap() {
        let mut queue = TombstoneQueue {
            first: u64::from(u32::MAX) - 1,
            first_block: u32::MAX,
            ..TombstoneQueue::default()
        };
        let long = "x".repeat(BLOCK_BYTES + 1);
        for (time, topic) in (1..).zip(["again", &long, "cancelled", "again"]) {
            queue.push(topic, at(time), 0);
        }
        assert!(queue.cancel("cancelled"));
        assert!(!queue.cancel("cancelled"));
        let current = queue.iter_from(0).filter(|entry| queue.is_current(*entry));
        assert!(current.map(|entry| entry.topic).eq([&*long, "again"]));
        queue.pop_front();
        assert_eq!(queue.stamp("again"), Some(at(4)));
        queue.pop_front();
        assert_eq!(queue.stamp(&long), None);
        assert_eq!(queue.front().map(|entry| entry.topic), Some("cancelled"));
        assert_eq!((queue.entry_count(), queue.topic_count()), (2, 1));
    }

    #[test]
    fn a_queue_that_was_long_gives_its_memory_back() {
        let mut queue = TombstoneQueue::default();
        for number in 0..50_000 {
            queue.push(&number.to_string(), at(number), 0);
        }
        (1..50_000).for_each(|_| queue.pop_front());
        assert_eq!(queue.stamp("49999"), Some(at(49_999)));
        assert!(queue.entries.capacity() + queue.current.capacity() <= 12 * GROWTH_MIN);
        assert_eq!(queue.blocks.len(), 1);
    }
}
