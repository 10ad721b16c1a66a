// SPDX-License-Identifier: Apache-2.0
//! One shared copy of equal values: a fleet with the same rules holds them once.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;

/// The values that are in use.
pub(super) struct Interner<T>(HashSet<Arc<T>, foldhash::fast::RandomState>);

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Self(HashSet::default())
    }
}

impl<T: Eq + Hash> Interner<T> {
    /// The shared copy of `value`.
    pub(super) fn intern(&mut self, value: impl Into<Arc<T>>) -> Arc<T> {
        let value = value.into();
        if let Some(shared) = self.0.get(&value) {
            return shared.clone();
        }
        self.0.insert(value.clone());
        value
    }

    /// Forgets the values that nobody else holds.
    pub(super) fn sweep(&mut self) {
        self.0.retain(|value| Arc::strong_count(value) > 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_values_share_one_copy_until_nobody_holds_it() {
        let mut interner = Interner::<u32>::default();
        let held = interner.intern(1);
        let dropped = Arc::downgrade(&interner.intern(2));
        interner.sweep();
        assert!(Arc::ptr_eq(&held, &interner.intern(1)));
        assert!(dropped.upgrade().is_none());
    }
}
