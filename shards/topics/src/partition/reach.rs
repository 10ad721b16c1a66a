// SPDX-License-Identifier: Apache-2.0
//! Where a message would go, found without choosing members of shared groups.

use corqtt_codec::TopicName;

use super::Partition;
use crate::remotes;
use crate::slab::NONE;

/// Where a message to a topic may go.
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
    /// Where a message to `topic` may go. Unlike [`Self::matches`], this does not advance the rotation of shared groups, so
    /// it can be called before a message is accepted.
    pub fn reach(&mut self, topic: TopicName<'_>) -> Reach {
        self.find(topic);
        let mut reach = Reach::default();
        for &found in &self.look_up.found {
            let entry = self.filters.entry(found);
            if entry.remotes != remotes::EMPTY {
                let set = self.remotes.set(entry.remotes);
                reach.lanes |= set.shards;
                reach.persistent |= set.persistent;
            }
            reach.subscriptions += self.filters.subscribers(found).len();
            if self.persistent(found) {
                reach.persistent |= self.own.bit();
            }
            let mut next = entry.groups;
            while next != NONE {
                let group = self.groups.group(next);
                group.extend_reach(self.own, &mut reach);
                next = group.next;
            }
        }
        reach
    }
}
