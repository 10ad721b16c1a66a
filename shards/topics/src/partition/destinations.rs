// SPDX-License-Identifier: Apache-2.0
//! Where a message would go, found without choosing members of shared groups.

use corqtt_codec::TopicName;

use super::Partition;
use crate::matches::Destinations;
use crate::remotes;
use crate::slab::NONE;

impl Partition {
    /// Where a message to `topic` may go. Unlike [`Self::matches`], this does not advance the rotation of shared groups, so
    /// it can be called before a message is accepted. Interest that only the route index holds is not found.
    pub fn destinations(&mut self, topic: TopicName<'_>) -> Destinations {
        self.find(topic);
        let mut to = Destinations::default();
        for &found in &self.look_up.found {
            let entry = self.filters.entry(found);
            if entry.remotes != remotes::EMPTY {
                let set = self.remotes.shards_at(entry.remotes);
                to.streams |= set.shards;
                to.persistent |= set.persistent;
            }
            to.subscriptions += self.filters.subscribers(found).len();
            if self.persistent(found) {
                to.persistent.insert(self.own);
            }
            let mut next = entry.groups;
            while next != NONE {
                let group = self.groups.group(next);
                group.add_destinations(self.own, &mut to);
                next = group.next;
            }
        }
        to
    }
}
