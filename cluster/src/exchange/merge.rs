// SPDX-License-Identifier: Apache-2.0
//! Merges several sources into one numbered stream for a shard, and translates the shard's acks back for each source.
//!
//! A shard has one inbound stream per peer, with items numbered from 1 without gaps. The sources have their own numbers: they
//! are the streams of that peer's shards, the changes of its routes in the tables, its outbox after its death, and the group
//! messages that were rerouted away from it.

use std::collections::VecDeque;

/// A shard's cumulative ack for one source, in that source's own numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceAck<S> {
    pub source: S,
    /// The shard has handled all items up to this one; 0 if that has not advanced.
    pub done: u64,
    /// All items up to this one are durable or refused; 0 if that has not advanced.
    pub kept: u64,
    /// The newly refused items, ascending.
    pub refused: Vec<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Part<S> {
    first: u64,
    count: u32,
    source: S,
    /// The source's number for the part's first item.
    of_source: u64,
}

impl<S> Part<S> {
    const fn last(&self) -> u64 {
        self.first + self.count as u64 - 1
    }

    /// The source's number of an item of this part.
    const fn number(&self, item: u64) -> u64 {
        self.of_source + (item - self.first)
    }
}

/// The merged stream. It remembers the source of each item until the shard reports the item as durable.
#[derive(Clone, Debug)]
pub struct Merge<S> {
    last: u64,
    done: u64,
    durable: u64,
    parts: VecDeque<Part<S>>,
}

impl<S> Default for Merge<S> {
    fn default() -> Self {
        Self {
            last: 0,
            done: 0,
            durable: 0,
            parts: VecDeque::new(),
        }
    }
}

impl<S: Copy + PartialEq> Merge<S> {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends `count` items, at least one, that `source` numbers from `of_source`. Returns the first item's number in the
    /// merged stream.
    pub fn push(&mut self, source: S, of_source: u64, count: u32) -> u64 {
        debug_assert!(count > 0, "a part has items");
        let first = self.last + 1;
        self.last += u64::from(count);
        self.parts.push_back(Part {
            first,
            count,
            source,
            of_source,
        });
        first
    }

    /// The last item that the shard has reported as durable.
    #[must_use]
    pub const fn durable(&self) -> u64 {
        self.durable
    }

    /// How many items the shard has not reported as durable.
    #[must_use]
    pub const fn outstanding(&self) -> u64 {
        self.last - self.durable
    }

    /// Handles a shard's ack: items up to `done` are handled, and items up to `durable` are stored or refused. `refused` is
    /// ascending, with no item above `durable`. Returns an ack for each source that has advanced, in the order of their
    /// items.
    pub fn handle_ack(&mut self, done: u64, durable: u64, refused: &[u64]) -> Vec<SourceAck<S>> {
        let done = done.min(self.last).max(self.done);
        let durable = durable.min(done).max(self.durable);
        let mut all: Vec<SourceAck<S>> = Vec::new();
        for part in &self.parts {
            if part.first > done {
                break;
            }
            let upto = |ack: u64, before: u64| {
                let item = ack.min(part.last());
                let is_new = item > before && item >= part.first;
                if is_new { part.number(item) } else { 0 }
            };
            let (newly_done, newly_durable) = (upto(done, self.done), upto(durable, self.durable));
            if newly_done == 0 && newly_durable == 0 {
                continue;
            }
            let from = refused.partition_point(|item| *item < part.first);
            let to = refused.partition_point(|item| *item <= part.last().min(durable));
            let refused = refused[from..to.max(from)].iter();
            let refused = refused
                .filter(|item| **item > self.durable)
                .map(|item| part.number(*item));
            match all.iter_mut().find(|known| known.source == part.source) {
                Some(known) => {
                    known.done = known.done.max(newly_done);
                    known.kept = known.kept.max(newly_durable);
                    known.refused.extend(refused);
                }
                None => all.push(SourceAck {
                    source: part.source,
                    done: newly_done,
                    kept: newly_durable,
                    refused: refused.collect(),
                }),
            }
        }
        (self.done, self.durable) = (done, durable);
        let is_durable = |part: &mut Part<S>| part.last() <= durable;
        while self.parts.pop_front_if(is_durable).is_some() {}
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acked(source: char, done: u64, durable: u64, refused: &[u64]) -> SourceAck<char> {
        SourceAck {
            source,
            done,
            kept: durable,
            refused: refused.to_vec(),
        }
    }

    #[test]
    fn acks_go_back_in_the_numbers_of_each_source() {
        let mut merge = Merge::new();
        assert_eq!(merge.push('a', 10, 3), 1);
        assert_eq!(merge.push('b', 1, 2), 4);
        assert_eq!(merge.push('a', 13, 1), 6);
        // an ack that ends in the middle of a part
        assert_eq!(merge.handle_ack(2, 0, &[]), [acked('a', 11, 0, &[])]);
        assert_eq!(
            merge.handle_ack(5, 2, &[2]),
            [acked('a', 12, 11, &[11]), acked('b', 2, 0, &[])]
        );
        assert_eq!(merge.outstanding(), 4);
        // a repeated ack yields nothing
        assert_eq!(merge.handle_ack(5, 2, &[]), []);
        assert_eq!(
            merge.handle_ack(6, 6, &[3, 5]),
            [acked('a', 13, 13, &[12]), acked('b', 0, 2, &[2])]
        );
        assert_eq!(merge.outstanding(), 0);
        assert_eq!(merge.push('c', 1, 1), 7);
        assert_eq!(merge.handle_ack(7, 7, &[]), [acked('c', 1, 1, &[])]);
    }

    #[test]
    fn an_ack_that_goes_too_far_or_backwards_is_clamped() {
        let mut merge = Merge::new();
        merge.push('a', 1, 2);
        assert_eq!(merge.handle_ack(9, 9, &[]), [acked('a', 2, 2, &[])]);
        merge.push('a', 3, 2);
        assert_eq!(merge.handle_ack(1, 1, &[]), []);
        assert_eq!(merge.handle_ack(3, 4, &[]), [acked('a', 3, 3, &[])]);
    }

    /// Compares random operations with a model that remembers each item.
    #[test]
    fn it_agrees_with_a_model() {
        let mut seed = 7_u64;
        let mut dice = |sides: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % sides
        };
        for _ in 0..200 {
            let mut merge = Merge::new();
            let (mut items, mut next) = (Vec::new(), [1; 3]);
            let (mut done, mut durable) = (0, 0);
            let (mut dones, mut durables, mut refusals) = ([0; 3], [0; 3], Vec::new());
            let (mut acked_dones, mut acked_durables, mut acked_refusals) =
                ([0; 3], [0; 3], Vec::new());
            for _ in 0..50 {
                if dice(2) == 0 {
                    let (source, count) = (dice(3) as usize, dice(4) + 1);
                    merge.push(source, next[source], count as u32);
                    for _ in 0..count {
                        items.push((source, next[source]));
                        next[source] += 1;
                    }
                    continue;
                }
                let before = durable;
                done += dice(items.len() as u64 - done + 1);
                durable += dice(done - durable + 1);
                let mut refused = Vec::new();
                for item in before + 1..=durable {
                    let (source, number) = items[item as usize - 1];
                    durables[source] = number;
                    if dice(4) == 0 {
                        refused.push(item);
                        refusals.push((source, number));
                    }
                }
                for (source, number) in &items[..done as usize] {
                    dones[*source] = *number;
                }
                for acked in merge.handle_ack(done, durable, &refused) {
                    let source = acked.source;
                    acked_dones[source] = acked.done.max(acked_dones[source]);
                    acked_durables[source] = acked.kept.max(acked_durables[source]);
                    acked_refusals.extend(acked.refused.iter().map(|number| (source, *number)));
                }
                assert_eq!((acked_dones, acked_durables), (dones, durables));
                refusals.sort_unstable();
                acked_refusals.sort_unstable();
                assert_eq!(acked_refusals, refusals);
                assert_eq!(merge.outstanding(), items.len() as u64 - durable);
            }
        }
    }
}
