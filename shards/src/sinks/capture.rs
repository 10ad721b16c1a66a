// SPDX-License-Identifier: Apache-2.0
//! Which messages each sink selects, and the ids and times of their stamps.

use std::sync::Arc;

use corqtt_codec::{FilterSet, TopicName};
use smallvec::SmallVec;

use super::queue_topic;
use super::replays::Replays;
use super::stamp::Id;

/// A stamp's time is unique in the cluster, because its lowest bits are the node's rank and the shard.
const SHARD_BITS: u32 = 6;
const TICK_BITS: u32 = 5 + SHARD_BITS;
/// A clock that has been set back by more than this is followed (ticks; about a second).
const AHEAD_MAX: u64 = 1 << 19;

/// What one sink selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capture {
    topic: Arc<str>,
    filters: Arc<FilterSet>,
    reads_username: bool,
}

impl Capture {
    /// `filters` are valid, and qualified where they are a tenant's. `None`: the client id is not a sink's. Stamps have the
    /// publisher's user name only while a sink reads it.
    #[must_use]
    pub fn new(client_id: &str, filters: &[String], reads_username: bool) -> Option<Self> {
        Some(Self {
            topic: queue_topic(client_id)?.into(),
            filters: FilterSet::new(filters).into(),
            reads_username,
        })
    }

    fn selects(&self, topic: TopicName<'_>) -> bool {
        self.filters.matches(topic)
    }
}

/// The sinks, as one shard knows them.
#[derive(Debug, Default)]
pub(crate) struct Captures {
    /// Each with the id of its last copy.
    sinks: Vec<(Capture, Id)>,
    last_tick: u64,
    pub(crate) replays: Replays,
}

impl Captures {
    /// A sink that stays goes on with its ids.
    pub(crate) fn replace(&mut self, wanted: &[Capture], mut random: impl FnMut() -> u64) {
        let numbered = wanted.iter().map(|sink| {
            let known = self
                .sinks
                .iter()
                .find(|(known, _)| known.topic == sink.topic);
            let first = || Id {
                origin: random(),
                number: 0,
            };
            (sink.clone(), known.map_or_else(first, |(_, last)| *last))
        });
        self.sinks = numbered.collect();
    }

    pub(crate) fn select(&self, topic: TopicName<'_>) -> bool {
        self.sinks.iter().any(|(sink, _)| sink.selects(topic))
    }

    pub(crate) fn read_username(&self) -> bool {
        self.sinks.iter().any(|(sink, _)| sink.reads_username)
    }

    /// The topics of the copies that a message would have.
    pub(crate) fn topics_for(&self, topic: TopicName<'_>) -> SmallVec<Arc<str>, 2> {
        let selecting = self.sinks.iter().filter(|(sink, _)| sink.selects(topic));
        selecting.map(|(sink, _)| sink.topic.clone()).collect()
    }

    pub(crate) fn next_id(&mut self, topic: &str) -> Option<Id> {
        let mut sinks = self.sinks.iter_mut();
        let (_, last) = sinks.find(|(sink, _)| *sink.topic == *topic)?;
        last.number += 1;
        Some(*last)
    }

    pub(crate) fn next_time_ns(&mut self, now_ns: u64, node_rank: u8, shard: u8) -> u64 {
        let tick = now_ns >> TICK_BITS;
        let is_taken = (tick..tick + AHEAD_MAX).contains(&self.last_tick);
        self.last_tick = if is_taken { self.last_tick + 1 } else { tick };
        self.last_tick << TICK_BITS | u64::from(node_rank) << SHARD_BITS | u64::from(shard)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const NOW_NS: u64 = 1_800_000_000_000_000_000;

    #[test]
    fn all_shards_of_all_nodes_stamp_one_moment_with_different_times() {
        let mut times = BTreeSet::new();
        for (node_rank, shard) in (0..32).flat_map(|node| (0..64).map(move |shard| (node, shard))) {
            let mut captures = Captures::default();
            times.extend((0..5).map(|_| captures.next_time_ns(NOW_NS, node_rank, shard)));
        }
        assert_eq!(times.len(), 32 * 64 * 5);
        assert!(times.iter().all(|time| time.abs_diff(NOW_NS) < 20_000));
    }

    #[test]
    fn a_clock_that_is_set_back_far_is_followed() {
        let mut captures = Captures::default();
        let first = captures.next_time_ns(NOW_NS, 0, 0);
        assert!(captures.next_time_ns(NOW_NS - 1_000_000, 0, 0) > first);
        assert!(captures.next_time_ns(NOW_NS - 5_000_000_000, 0, 0) < first);
    }
}
