// SPDX-License-Identifier: Apache-2.0
//! A bounded map that forgets its oldest entries.

use foldhash::HashMap;

/// Holds at least the newest `KEPT` entries, and at most twice as many.
#[derive(Debug)]
pub(crate) struct Recent<T, const KEPT: usize = 1792> {
    newer: HashMap<u64, T>,
    older: HashMap<u64, T>,
}

impl<T, const KEPT: usize> Default for Recent<T, KEPT> {
    fn default() -> Self {
        Self {
            newer: HashMap::default(),
            older: HashMap::default(),
        }
    }
}

impl<T, const KEPT: usize> Recent<T, KEPT> {
    pub(crate) fn insert(&mut self, key: u64, value: T) {
        self.make_room();
        self.newer.insert(key, value);
    }

    /// The entry counts as new again.
    pub(crate) fn get_or_default(&mut self, key: u64) -> &mut T
    where
        T: Default,
    {
        let mut older = None;
        if !self.newer.contains_key(&key) {
            older = self.older.remove(&key);
            self.make_room();
        }
        let entry = self.newer.entry(key);
        entry.or_insert_with(|| older.unwrap_or_default())
    }

    fn make_room(&mut self) {
        if self.newer.len() == KEPT {
            std::mem::swap(&mut self.newer, &mut self.older);
            self.newer.clear();
        }
    }

    pub(crate) fn get(&self, key: u64) -> Option<&T> {
        self.newer.get(&key).or_else(|| self.older.get(&key))
    }

    pub(crate) fn remove(&mut self, key: u64) -> Option<T> {
        let older = self.older.remove(&key);
        self.newer.remove(&key).or(older)
    }
}
