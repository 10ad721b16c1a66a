// SPDX-License-Identifier: Apache-2.0
//! A bounded map that forgets its oldest entries.

use foldhash::HashMap;

/// The map holds at least this many of the newest entries, and at most twice as many.
const GENERATION_ENTRIES: usize = 1792;

#[derive(Debug)]
pub(crate) struct Recent<T> {
    newer: HashMap<u64, T>,
    older: HashMap<u64, T>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self {
            newer: HashMap::default(),
            older: HashMap::default(),
        }
    }
}

impl<T> Recent<T> {
    pub(crate) fn insert(&mut self, key: u64, value: T) {
        if self.newer.len() == GENERATION_ENTRIES {
            std::mem::swap(&mut self.newer, &mut self.older);
            self.newer.clear();
        }
        self.newer.insert(key, value);
    }

    pub(crate) fn get(&self, key: u64) -> Option<&T> {
        self.newer.get(&key).or_else(|| self.older.get(&key))
    }

    pub(crate) fn remove(&mut self, key: u64) -> Option<T> {
        let older = self.older.remove(&key);
        self.newer.remove(&key).or(older)
    }
}
