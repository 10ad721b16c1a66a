// SPDX-License-Identifier: Apache-2.0
//! Which filters a topic matches: at once for nearly all topics, in several steps where thousands of filters overlap.

use corqtt_codec::{TopicFilter, TopicName};

use super::Partition;
use crate::trie::Walk;

/// Nodes of the trie that a step visits: 100 to 300 microseconds where none of them is in a cache.
const LOOK_UP_NODES: usize = if cfg!(test) { 5 } else { 4096 };

/// Look-ups of [patient](Asker::is_patient) askers that go on over several steps at a time.
const LONG_MAX: usize = 16;

/// Who looks a topic up.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    /// A number of the caller's choice, the same for each step of a look-up.
    pub id: u64,
    /// There are many of its kind: it may have to wait until others are done.
    pub is_patient: bool,
}

/// How far a look-up is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// [`Partition::matches`] and [`Partition::matches_plain`] answer without a walk, if that is asked next.
    Last,
    /// The same asker has to ask again.
    More {
        /// Nodes of the trie that this step has visited.
        nodes: usize,
    },
}

/// The last look-up, and those that are not over.
#[derive(Debug, Default)]
pub(super) struct LookUp {
    /// The entries that `topic` matches. Publishers send many messages in a row to one topic, so it is looked up again only
    /// when another one comes or an entry came or went.
    pub(super) found: Vec<u32>,
    /// The topic last looked up; empty, as no topic is: none.
    topic: String,
    /// How many nodes were visited for it and are not told yet.
    visited: usize,
    walk: Walk,
    long: Vec<Long>,
    /// Somebody patient was turned away since one of them found a place: whoever comes first does not take it.
    is_crowded: bool,
    /// How many entries came or went.
    pub(super) changes: u64,
}

/// A look-up that takes several steps.
#[derive(Debug)]
struct Long {
    asker: Asker,
    topic: String,
    found: Vec<u32>,
    walk: Walk,
    /// Entries that match and came since it began: the walk may pass them or not.
    late: Vec<u32>,
    /// The changes before it began.
    since: u64,
}

impl Partition {
    /// Takes a step towards who gets a message published to `topic`, visiting some thousands of nodes of the trie.
    ///
    /// Until the last step the same asker asks again and again (`goes_on`), or [gives up](Self::give_up). What is found in
    /// the end is what matches then.
    pub fn look_up(&mut self, topic: TopicName<'_>, asker: Asker, goes_on: bool) -> Step {
        let topic = topic.as_str();
        let state = &self.look_up;
        let is_known = state.topic == topic;
        if !state.long.is_empty() {
            let begun = state.long.iter().position(|long| long.asker.id == asker.id);
            match begun {
                Some(at) if !is_known && state.long[at].topic == topic => return self.go_on(at),
                Some(_) => self.give_up(asker.id),
                // what a first step finds would be lost again
                None if goes_on && !is_known && !self.has_slot(asker) => {
                    self.look_up.is_crowded = true;
                    return Step::More { nodes: 0 };
                }
                None => {}
            }
        }
        if is_known {
            return Step::Last;
        }
        if self.start(topic, LOOK_UP_NODES) {
            return Step::Last;
        }
        let has_slot = self.has_slot(asker);
        let state = &mut self.look_up;
        let nodes = state.visited;
        if has_slot && (goes_on || !asker.is_patient || !state.is_crowded) {
            state.is_crowded &= !goes_on;
            state.long.push(Long {
                asker,
                topic: topic.into(),
                found: std::mem::take(&mut state.found),
                walk: std::mem::take(&mut state.walk),
                late: Vec::new(),
                since: state.changes,
            });
        }
        Step::More { nodes }
    }

    fn has_slot(&self, asker: Asker) -> bool {
        let long = self.look_up.long.iter();
        !asker.is_patient || long.filter(|long| long.asker.is_patient).count() < LONG_MAX
    }

    /// The asker with that number does not ask again.
    pub fn give_up(&mut self, asker: u64) {
        self.look_up.long.retain(|long| long.asker.id != asker);
        self.reuse_slots();
    }

    /// Takes a step of a long look-up.
    fn go_on(&mut self, at: usize) -> Step {
        let state = &mut self.look_up;
        let Long {
            topic, found, walk, ..
        } = &mut state.long[at];
        let visited = self.trie.walk(topic, walk, found, LOOK_UP_NODES);
        if !walk.is_over() {
            return Step::More { nodes: visited };
        }
        let mut long = state.long.swap_remove(at);
        if !long.late.is_empty() {
            long.late.sort_unstable();
            let is_late = |entry: &u32| long.late.binary_search(entry).is_ok();
            long.found.retain(|entry| !is_late(entry));
            long.found.append(&mut long.late);
        }
        if long.since != state.changes {
            // the places of those that went are somebody else's soon
            long.found.retain(|entry| !self.filters.is_free(*entry));
        }
        state.topic = long.topic;
        state.found = long.found;
        state.walk = long.walk;
        state.visited = visited;
        self.reuse_slots();
        Step::Last
    }

    /// Finds the entries that match; returns how much was looked at.
    pub(super) fn find(&mut self, topic: TopicName<'_>) -> usize {
        // [MQTT-4.7.3-4] [MQTT5-4.7.3-4] the bytes as they are
        let topic = topic.as_str();
        if self.look_up.topic != topic {
            self.start(topic, usize::MAX);
        }
        let state = &mut self.look_up;
        std::mem::take(&mut state.visited) + state.found.len()
    }

    /// Looks a topic up anew; false if that takes more nodes.
    fn start(&mut self, topic: &str, nodes_max: usize) -> bool {
        let LookUp {
            found,
            topic: known,
            visited,
            walk,
            ..
        } = &mut self.look_up;
        known.clear();
        found.clear();
        found.extend(self.filters.find(topic));
        self.trie.start(topic, walk, found);
        *visited = self.trie.walk(topic, walk, found, nodes_max);
        if walk.is_over() {
            known.push_str(topic);
        }
        walk.is_over()
    }

    /// A filter without subscribers came.
    pub(super) fn filter_came(&mut self, filter: TopicFilter<'_>, entry: u32) {
        let state = &mut self.look_up;
        state.topic.clear();
        state.changes += 1;
        for long in &mut state.long {
            if filter.matches(TopicName::trusted(&long.topic)) {
                long.late.push(entry);
            }
        }
    }

    /// A filter went.
    pub(super) fn filter_went(&mut self) {
        self.look_up.topic.clear();
        self.look_up.changes += 1;
        self.reuse_slots();
    }

    /// A look-up that is not over may know the numbers of entries and nodes that have gone since it began, and so may groups
    /// that are still to choose.
    pub(super) fn reuse_slots(&mut self) {
        let long = self.look_up.long.iter().map(|long| long.since);
        let walks = self.walks.under_way.iter().map(|walk| walk.since);
        let moment = long.chain(walks).min().unwrap_or(u64::MAX);
        self.filters.release_before(moment);
        self.trie.release_before(moment);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use corqtt_codec::QoS;

    use super::*;
    use crate::groups::Strategy;
    use crate::hash::mix;
    use crate::interest::ShardId;
    use crate::matches::{Matches, Publisher};
    use crate::subscription::{ClientKey, Subscription};

    /// One of many.
    fn patient(id: u64) -> Asker {
        Asker {
            id,
            is_patient: true,
        }
    }

    /// A partition whose client 0 keeps its filters while those of client 1 come and go.
    struct Busy {
        partition: Partition,
        stable: BTreeSet<String>,
        others: BTreeSet<String>,
        random: u64,
    }

    fn parsed(text: &str) -> TopicFilter<'_> {
        TopicFilter::parse(text).expect("a filter")
    }

    impl Busy {
        fn new(seed: u64) -> Self {
            let mut busy = Self {
                partition: Partition::new(ShardId(0), 1, seed, Strategy::RoundRobin),
                stable: BTreeSet::new(),
                others: BTreeSet::new(),
                random: seed,
            };
            for client in [0, 1] {
                busy.partition
                    .client_changed(ClientKey(client), false, true, &mut Vec::new());
            }
            for _ in 0..40 {
                let filter = busy.text(&["a", "b", "+", "+"]);
                busy.subscribe(0, &filter);
                busy.stable.insert(filter);
            }
            busy
        }

        fn draw(&mut self, below: usize) -> usize {
            self.random = mix(self.random.wrapping_add(1));
            (self.random % below as u64) as usize
        }

        fn text(&mut self, levels: &[&str]) -> String {
            let count = 3 + self.draw(3);
            let levels: Vec<_> = (0..count)
                .map(|_| levels[self.draw(levels.len())])
                .collect();
            levels.join("/")
        }

        /// Whether that step was the last.
        fn step(&mut self, topic: &str, asker: Asker, goes_on: bool) -> bool {
            let topic = TopicName::trusted(topic);
            self.partition.look_up(topic, asker, goes_on) == Step::Last
        }

        fn subscribe(&mut self, client: u32, filter: &str) {
            let sub = Subscription::new(QoS::AtMostOnce);
            self.partition
                .subscribe(ClientKey(client), parsed(filter), sub, &mut Vec::new());
        }

        /// A filter of client 1 comes or goes.
        fn churn(&mut self) {
            let filter = self.text(&["a", "b", "+", "+"]);
            if self.others.remove(&filter) {
                self.partition
                    .unsubscribe(ClientKey(1), parsed(&filter), &mut Vec::new());
            } else {
                self.subscribe(1, &filter);
                self.others.insert(filter);
            }
        }

        fn clients(&mut self, topic: TopicName<'_>) -> Vec<u32> {
            let mut matches = Matches::new();
            self.partition
                .matches(topic, Publisher::default(), &mut matches);
            let mut clients: Vec<_> = matches.hits.iter().map(|hit| hit.client.0).collect();
            clients.sort_unstable();
            clients
        }
    }

    fn any_matches(filters: &BTreeSet<String>, topic: TopicName<'_>) -> bool {
        filters.iter().any(|filter| parsed(filter).matches(topic))
    }

    #[test]
    fn long_look_ups_find_what_matches_in_the_end() {
        let mut cut = 0;
        for seed in 0..300 {
            let mut busy = Busy::new(seed);
            let mut asking: Vec<(u64, String)> = Vec::new();
            for asker in 0..60 {
                let name = busy.text(&["a", "b"]);
                asking.push((asker, name));
                let at = busy.draw(asking.len());
                let (asker, name) = asking[at].clone();
                let topic = TopicName::trusted(&name);
                let goes_on = busy.draw(2) == 0;
                if busy.step(&name, patient(asker), goes_on) {
                    asking.swap_remove(at);
                    let mut found = busy.partition.look_up.found.clone();
                    found.sort_unstable();
                    assert!(
                        found.is_sorted_by(|a, b| a < b),
                        "seed {seed} {name}: twice"
                    );
                    let clients = busy.clients(topic);
                    for (client, filters) in [(0, &busy.stable), (1, &busy.others)] {
                        let wanted = any_matches(filters, topic);
                        assert_eq!(clients.contains(&client), wanted, "seed {seed} {name}");
                    }
                } else {
                    cut += 1;
                }
                for _ in 0..busy.draw(4) {
                    busy.churn();
                }
            }
            for (asker, ..) in asking {
                busy.partition.give_up(asker);
            }
            assert!(busy.partition.look_up.long.is_empty());
        }
        assert!(cut > 1000, "{cut}");
    }

    #[test]
    fn so_many_take_their_time_at_once() {
        let mut busy = Busy::new(1);
        let topic = "a/a/a/a";
        let askers = LONG_MAX as u64 + 1;
        for asker in 0..askers {
            assert!(!busy.step(topic, patient(asker), false));
        }
        // the last one waits until there is room
        for _ in 0..100 {
            assert!(!busy.step(topic, patient(askers - 1), true));
        }
        // others of its kind do not wait
        let other = Asker {
            id: askers,
            is_patient: false,
        };
        assert!(!busy.step("b/b/b/b", other, false));
        let steps = (0..100).position(|_| busy.step("b/b/b/b", other, true));
        assert!(steps.is_some_and(|steps| steps > 1), "{steps:?}");
        busy.partition.give_up(0);
        // nor is its place taken by who comes first
        assert!(!busy.step(topic, patient(askers + 1), false));
        assert_eq!(busy.partition.look_up.long.len(), LONG_MAX - 1);
        let steps = (0..100).position(|_| busy.step(topic, patient(askers - 1), true));
        assert!(steps.is_some_and(|steps| steps > 1), "{steps:?}");
        // it is known now
        assert!(busy.step(topic, patient(1), true));
        assert_eq!(busy.partition.look_up.long.len(), LONG_MAX - 2);
    }

    #[test]
    fn what_went_meanwhile_is_not_found() {
        const LEVELS: usize = 12;
        let mut busy = Busy::new(1);
        // so many that their places are given back
        for bits in 0..1 << LEVELS {
            let levels = (0..LEVELS).map(|level| if bits >> level & 1 == 0 { "a" } else { "+" });
            busy.subscribe(1, &levels.collect::<Vec<_>>().join("/"));
        }
        let topic = ["a"; LEVELS].join("/");
        assert!(!busy.step(&topic, patient(1), false));
        assert!(!busy.step(&topic, patient(2), false));
        while busy.partition.look_up.long[0].found.len() < 2000 {
            assert!(!busy.step(&topic, patient(1), true));
        }
        busy.partition.remove_client(ClientKey(1), &mut Vec::new());
        while !busy.step(&topic, patient(1), true) {}
        // with which the last of them is over, and the places with it
        assert!(busy.step(&topic, patient(2), true));
        assert_eq!(busy.clients(TopicName::trusted(&topic)), []);
    }
}
