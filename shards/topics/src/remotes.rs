// SPDX-License-Identifier: Apache-2.0
//! Interned sets of other shards: each distinct set is stored once, however many filters use it.

use hashbrown::HashTable;

use crate::hash::mix;
use crate::slab::Slab;
use crate::stream_set::StreamSet;

/// The index of the empty set.
pub(crate) const EMPTY: u32 = 0;

/// The other shards and nodes that subscribe to a filter, and the subset with a persistent subscriber of QoS above 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardSet {
    pub(crate) shards: StreamSet,
    pub(crate) persistent: StreamSet,
}

#[derive(Debug, Default)]
struct Counted {
    set: ShardSet,
    filters: u32,
}

#[derive(Debug)]
pub(crate) struct ShardSets {
    sets: Slab<Counted>,
    index: HashTable<u32>,
}

fn hash(set: ShardSet) -> u64 {
    let fold = |set: StreamSet| set.low_bits() ^ mix(set.high_bits());
    mix(fold(set.shards) ^ mix(fold(set.persistent)))
}

impl ShardSets {
    pub(crate) fn new() -> Self {
        let mut sets = Slab::default();
        let empty = sets.insert(Counted::default());
        debug_assert_eq!(empty, EMPTY);
        Self {
            sets,
            index: HashTable::new(),
        }
    }

    /// Whether no filter has a set other than the empty one.
    pub(crate) fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    #[inline]
    pub(crate) fn shards_at(&self, at: u32) -> ShardSet {
        self.sets[at].set
    }

    /// Changes one filter's set from the one at index `at` to `set`, and returns the index of `set`.
    pub(crate) fn replace(&mut self, at: u32, set: ShardSet) -> u32 {
        if self.sets[at].set == set {
            return at;
        }
        let new = self.acquire(set);
        self.release(at);
        new
    }

    fn acquire(&mut self, set: ShardSet) -> u32 {
        if set == ShardSet::default() {
            return EMPTY;
        }
        let hash_of = hash(set);
        if let Some(at) = self.index.find(hash_of, |at| self.sets[*at].set == set) {
            self.sets[*at].filters += 1;
            return *at;
        }
        let at = self.sets.insert(Counted { set, filters: 1 });
        self.index
            .insert_unique(hash_of, at, |at| hash(self.sets[*at].set));
        at
    }

    fn release(&mut self, at: u32) {
        if at == EMPTY {
            return;
        }
        self.sets[at].filters -= 1;
        if self.sets[at].filters == 0 {
            let set = self.sets.remove(at).set;
            if let Ok(entry) = self.index.find_entry(hash(set), |other| *other == at) {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_sets_are_kept_once_and_freed_with_their_last_filter() {
        let mut sets = ShardSets::new();
        let set = ShardSet {
            shards: StreamSet::from_bits(0b110),
            persistent: StreamSet::from_bits(0b100),
        };
        let first = sets.replace(EMPTY, set);
        let second = sets.replace(EMPTY, set);
        assert_eq!(first, second);
        assert_eq!(sets.shards_at(first), set);
        assert_eq!(sets.replace(first, ShardSet::default()), EMPTY);
        assert_eq!(sets.sets.len(), 2);
        assert_eq!(sets.replace(second, ShardSet::default()), EMPTY);
        assert_eq!(sets.sets.len(), 1);
        assert_eq!(sets.index.len(), 0);
    }
}
