// SPDX-License-Identifier: Apache-2.0
//! Deprecated items of release 0.2.0. Nothing else in the workspace uses them. Their `u64` sets cover the streams below 64.

use corqtt_codec::TopicName;

use crate::{Choice, ClientKey, Matches, Partition, Publisher, StreamSet};

/// Where a message to a topic may go. [`Destinations`](crate::Destinations) replaces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// One bit for each stream to another shard or node that has a subscriber or a member of a shared group.
    pub lanes: u64,
    /// One bit for each shard or node, this shard included, where such a subscriber is a persistent session with QoS 1 or 2.
    pub persistent: u64,
    /// Matching subscriptions on this shard; a shared group counts as one.
    pub subscriptions: usize,
}

impl Partition {
    #[deprecated(note = "use `online_streams`")]
    #[must_use]
    pub fn online_lanes(&self, full_filter: &str) -> u64 {
        self.online_streams(full_filter).low_bits()
    }

    #[deprecated(note = "use `destinations`")]
    pub fn reach(&mut self, topic: TopicName<'_>) -> Reach {
        let destinations = self.destinations(topic);
        Reach {
            lanes: destinations.streams.low_bits(),
            persistent: destinations.persistent.low_bits(),
            subscriptions: destinations.subscriptions,
        }
    }

    #[deprecated(note = "use `matches_plain_among`")]
    pub fn matches_plain(
        &mut self,
        topic: TopicName<'_>,
        publisher: Publisher,
        among: u64,
        out: &mut Matches,
    ) {
        self.matches_plain_among(topic, publisher, StreamSet::from_bits(among), out);
    }

    #[deprecated(note = "use `choose_member_among`")]
    pub fn choose_member(
        &mut self,
        full_filter: &str,
        publisher: Publisher,
        topic: TopicName<'_>,
        except: &[ClientKey],
        among: u64,
    ) -> Option<Choice> {
        let among = StreamSet::from_bits(among);
        self.choose_member_among(full_filter, publisher, topic, except, among)
    }

    #[deprecated(note = "use `choose_shard_among`")]
    pub fn choose_shard(
        &mut self,
        full_filter: &str,
        publisher: Publisher,
        topic: TopicName<'_>,
        among: u64,
    ) -> Option<Choice> {
        self.choose_shard_among(full_filter, publisher, topic, StreamSet::from_bits(among))
    }
}

#[cfg(test)]
#[expect(deprecated, reason = "tests of the deprecated methods")]
mod tests {
    use super::*;
    use crate::{Interest, ShardId, Strategy, Want};

    #[test]
    fn the_released_bit_sets_keep_their_meaning() {
        let mut partition = Partition::new(ShardId(0), 64, 7, Strategy::RoundRobin);
        let (topic, publisher) = (TopicName::trusted("a"), Publisher::default());
        let (plain, member) = (ShardId(63), ShardId(5));
        let mut wants = |from, filter: &str, want| {
            let filter = filter.into();
            partition.apply_interest(from, &Interest { filter, want });
        };
        let (any, persistent) = (true, true);
        wants(plain, "a", Want::Plain { any, persistent });
        let group = Want::Group {
            online: 1,
            offline: 0,
            persistent: false,
        };
        wants(member, "$share/g/a", group);
        let reach = partition.reach(topic);
        assert_eq!(reach.lanes, plain.bit() | member.bit());
        assert_eq!(reach.persistent, plain.bit());
        assert_eq!(partition.online_lanes("$share/g/a"), member.bit());
        let mut matches = Matches::new();
        for among in [0, plain.bit()] {
            partition.matches_plain(topic, publisher, among, &mut matches);
            assert_eq!((matches.shards, matches.shards_persistent), (among, among));
        }
        for (among, is_chosen) in [(plain.bit(), false), (u64::MAX, true)] {
            let shard = partition.choose_shard("$share/g/a", publisher, topic, among);
            let any = partition.choose_member("$share/g/a", publisher, topic, &[], among);
            assert_eq!((shard.is_some(), any.is_some()), (is_chosen, is_chosen));
        }
    }
}
