// SPDX-License-Identifier: Apache-2.0
//! The wills that a node must not deliver any more, because their clients have connected again.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, PoisonError};

use crate::routes::WILLS_MARKED_MAX;

/// The ids of the last [`WILLS_MARKED_MAX`] such wills, shared by a node's shards. Only wills and reconnects take its lock.
#[derive(Debug, Default)]
pub struct SupersededWills(Mutex<Names>);

#[derive(Debug, Default)]
struct Names {
    all: BTreeSet<u64>,
    oldest_first: VecDeque<u64>,
}

impl SupersededWills {
    /// No shard delivers that will from now on.
    pub fn insert(&self, name: u64) {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if names.all.insert(name) {
            names.oldest_first.push_back(name);
        }
        if names.oldest_first.len() > WILLS_MARKED_MAX
            && let Some(oldest) = names.oldest_first.pop_front()
        {
            names.all.remove(&oldest);
        }
    }

    /// Whether a will is among them.
    #[must_use]
    pub fn contains(&self, name: u64) -> bool {
        let names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        names.all.contains(&name)
    }
}
