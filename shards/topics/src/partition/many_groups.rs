// SPDX-License-Identifier: Apache-2.0
//! Chooses members in several steps when a message matches thousands of shared groups.

use corqtt_codec::TopicName;

use super::Partition;
use crate::matches::{GROUP_BYTES_AT_ONCE, GroupHit, GroupsLeft, Matches, Publisher};
use crate::slab::NONE;

/// The unfinished walks over groups, one for each message that has groups left.
#[derive(Debug, Default)]
pub(super) struct Walks {
    pub(super) under_way: Vec<Walk>,
    /// How many walks have begun; the source of new handles.
    begun: u64,
}

#[derive(Debug)]
pub(super) struct Walk {
    name: GroupsLeft,
    /// The next group to choose, followed by the rest of its filter's list; `NONE` at the end of a list.
    next: u32,
    /// The remaining filter entries, whose groups follow.
    entries: Vec<u32>,
    /// How many filters had been added or removed when the walk began. Entries that were removed since are not reused until
    /// the walk ends.
    pub(super) since: u64,
}

impl Partition {
    /// Continues with the groups that [`Self::matches`] or the previous step has left. `out` gets only this step's choices.
    /// Call it until `out.groups_left` is `None`.
    ///
    /// A group that was added meanwhile may or may not choose; a removed group does not.
    pub fn choose_more(
        &mut self,
        left: GroupsLeft,
        topic: TopicName<'_>,
        publisher: Publisher,
        out: &mut Matches,
    ) {
        out.clear();
        let mut walks = self.walks.under_way.iter();
        let Some(at) = walks.position(|walk| walk.name == left) else {
            return;
        };
        let mut walk = self.walks.under_way.swap_remove(at);
        for _ in 0..out.groups_at_once() {
            if out.group_bytes >= GROUP_BYTES_AT_ONCE {
                break;
            }
            if walk.next != NONE {
                walk.next = self.choose(walk.next, topic, publisher, out);
            } else if let Some(entry) = walk.entries.pop() {
                walk.next = self.filters.entry(entry).groups;
            } else {
                return self.reuse_slots();
            }
        }
        self.walks.under_way.push(walk);
        out.groups_left = Some(left);
    }

    /// Lets one group choose, and returns the next group of the same filter.
    #[inline]
    pub(super) fn choose(
        &mut self,
        group: u32,
        topic: TopicName<'_>,
        publisher: Publisher,
        out: &mut Matches,
    ) -> u32 {
        let choice = self.groups.choose(group, publisher, topic.as_str());
        let group = self.groups.group(group);
        if let Some(choice) = choice {
            let filter = group.full.clone();
            out.group_bytes += filter.len();
            out.has_persistent_group |= group.is_persistent();
            out.groups.push(GroupHit { choice, filter });
        }
        group.next
    }

    /// Starts a walk for later steps: `group`, the rest of its list, and the groups of the matched filters from index
    /// `found` on.
    #[cold]
    pub(super) fn leave_groups(&mut self, group: u32, found: usize) -> GroupsLeft {
        self.walks.begun += 1;
        let name = GroupsLeft(self.walks.begun);
        self.walks.under_way.push(Walk {
            name,
            next: group,
            entries: self.look_up.found[found..].to_vec(),
            since: self.look_up.changes,
        });
        name
    }

    /// Moves the walks that were about to visit the removed `group` on to its successor `next`.
    pub(super) fn group_went(&mut self, group: u32, next: u32) {
        for walk in &mut self.walks.under_way {
            if walk.next == group {
                walk.next = next;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use corqtt_codec::{QoS, TopicFilter};

    use super::*;
    use crate::groups::Strategy;
    use crate::interest::ShardId;
    use crate::matches::GROUPS_AT_ONCE;
    use crate::subscription::{ClientKey, Subscription};

    const CLIENT: ClientKey = ClientKey(0);

    fn partition() -> Partition {
        let mut partition = Partition::new(ShardId(0), 1, 7, Strategy::RoundRobin);
        partition.client_changed(CLIENT, false, true, &mut Vec::new());
        partition
    }

    fn parsed(text: &str) -> TopicFilter<'_> {
        TopicFilter::parse(text).expect("a filter")
    }

    fn subscribe(partition: &mut Partition, filter: &str) {
        let sub = Subscription::new(QoS::AtMostOnce);
        partition.subscribe(CLIENT, parsed(filter), sub, &mut Vec::new());
    }

    fn unsubscribe(partition: &mut Partition, filter: &str) {
        assert!(partition.unsubscribe(CLIENT, parsed(filter), &mut Vec::new()));
    }

    /// The groups that choose for the topic `a` in each step. `between` runs after the first step.
    fn steps(partition: &mut Partition, between: impl FnOnce(&mut Partition)) -> Vec<Vec<String>> {
        steps_of(0, partition, between)
    }

    fn steps_of(
        groups_max: usize,
        partition: &mut Partition,
        between: impl FnOnce(&mut Partition),
    ) -> Vec<Vec<String>> {
        let (topic, publisher) = (TopicName::trusted("a"), Publisher::default());
        let mut matches = Matches::new();
        matches.groups_max = groups_max;
        partition.matches(topic, publisher, &mut matches);
        between(partition);
        let mut steps = Vec::new();
        loop {
            let groups = matches.groups.iter();
            steps.push(groups.map(|group| group.filter.to_string()).collect());
            let Some(left) = matches.groups_left else {
                assert!(partition.walks.under_way.is_empty());
                return steps;
            };
            partition.choose_more(left, topic, publisher, &mut matches);
        }
    }

    #[test]
    fn each_of_thousands_of_groups_chooses_once() {
        let mut partition = partition();
        let mut filters = BTreeSet::new();
        for number in 0..3 * GROUPS_AT_ONCE {
            let filter = ["a", "+", "#"][number % 3];
            let filter = format!("$share/{number}/{filter}");
            subscribe(&mut partition, &filter);
            filters.insert(filter);
        }
        let steps = steps(&mut partition, |_| {});
        assert!(steps.iter().all(|step| step.len() <= GROUPS_AT_ONCE));
        let chosen: Vec<_> = steps.concat();
        assert_eq!(chosen.len(), filters.len());
        assert_eq!(chosen.into_iter().collect::<BTreeSet<_>>(), filters);
    }

    #[test]
    fn fewer_choose_at_once_for_a_large_message() {
        let mut partition = partition();
        for number in 0..10 {
            subscribe(&mut partition, &format!("$share/{number}/a"));
        }
        let steps = steps_of(2, &mut partition, |_| {});
        assert!(steps.iter().all(|step| step.len() <= 2), "{steps:?}");
        assert_eq!(steps.concat().len(), 10);
    }

    #[test]
    fn fewer_choose_at_once_where_their_filters_are_long() {
        let mut partition = partition();
        let long = "x".repeat(GROUP_BYTES_AT_ONCE / 4);
        for number in 0..10 {
            subscribe(&mut partition, &format!("$share/{number}{long}/a"));
        }
        let steps = steps(&mut partition, |_| {});
        let lengths: Vec<_> = steps.iter().map(Vec::len).collect();
        assert_eq!(lengths, [4, 4, 2]);
    }

    #[test]
    fn groups_that_went_meanwhile_do_not_choose_nor_who_took_their_places() {
        let mut partition = partition();
        for number in 0..GROUPS_AT_ONCE {
            subscribe(&mut partition, &format!("$share/{number}/a"));
        }
        for number in 0..10 {
            subscribe(&mut partition, &format!("$share/{number}/+"));
            subscribe(&mut partition, &format!("$share/{number}/#"));
        }
        let steps = steps(&mut partition, |partition| {
            for number in (0..10).filter(|number| ![3, 7].contains(number)) {
                unsubscribe(partition, &format!("$share/{number}/+"));
            }
            for number in 0..10 {
                unsubscribe(partition, &format!("$share/{number}/#"));
            }
            for number in 0..30 {
                subscribe(partition, &format!("$share/{number}/other/{number}"));
            }
        });
        assert_eq!(steps.len(), 2);
        assert_eq!(steps[0].len(), GROUPS_AT_ONCE);
        let mut rest = steps[1].clone();
        rest.sort_unstable();
        assert_eq!(rest, ["$share/3/+", "$share/7/+"]);
    }
}
