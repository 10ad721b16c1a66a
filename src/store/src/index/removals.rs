// SPDX-License-Identifier: Apache-2.0
//! The stamps of recent removals of retained messages, by topic hash.
//!
//! The intent record of an older message can reach the store after the removal, in the next batch of its publisher's
//! shard. That record must not retain the message again.

use std::collections::HashMap;

use corqtt_topics::Stamp;

/// A generation ends at this many topics, or after this many seconds in which the store has taken batches. A removal stays
/// for the rest of its generation, and for the next.
const GENERATION_TOPICS: usize = 1 << 16;
const GENERATION_SECONDS: u32 = 60;

#[derive(Debug, Default)]
pub(super) struct RecentRemovals {
    newer: HashMap<u64, Stamp>,
    older: HashMap<u64, Stamp>,
    seconds: u32,
}

impl RecentRemovals {
    pub(super) fn record_removal(&mut self, topic: u64, stamp: Stamp) {
        if self.newer.len() >= GENERATION_TOPICS {
            self.begin_generation();
        }
        let newest = self.newer.entry(topic).or_default();
        *newest = stamp.max(*newest);
    }

    pub(super) fn advance_one_second(&mut self) {
        self.seconds += 1;
        if self.seconds >= GENERATION_SECONDS {
            self.begin_generation();
        }
    }

    pub(super) fn last(&self, topic: u64) -> Option<Stamp> {
        let (newer, older) = (self.newer.get(&topic), self.older.get(&topic));
        newer.max(older).copied()
    }

    fn begin_generation(&mut self) {
        (self.older, self.seconds) = (std::mem::take(&mut self.newer), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_stays_for_a_whole_generation_and_then_takes_no_memory() {
        let (mut removals, stamp) = (RecentRemovals::default(), Stamp::default());
        (1..GENERATION_SECONDS).for_each(|_| removals.advance_one_second());
        removals.record_removal(7, stamp);
        (0..GENERATION_SECONDS).for_each(|_| removals.advance_one_second());
        assert_eq!(removals.last(7), Some(stamp));
        removals.advance_one_second();
        assert_eq!(removals.newer.capacity() + removals.older.capacity(), 0);
    }
}
