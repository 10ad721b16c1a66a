// SPDX-License-Identifier: Apache-2.0
//! Who is behind the lanes to other nodes: lanes have other numbers on every node, and some choices must be the same on all.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::interest::ShardId;

/// The ids by which all nodes know each other, one table for all shards of a node.
#[derive(Debug)]
pub struct Nodes {
    own: AtomicU64,
    /// By lane; 0: a shard of this node.
    others: [AtomicU64; 64],
}

impl Default for Nodes {
    fn default() -> Self {
        Self {
            own: AtomicU64::new(0),
            others: [const { AtomicU64::new(0) }; 64],
        }
    }
}

impl Nodes {
    /// This node's id; 0 while it is not known.
    #[must_use]
    pub fn own(&self) -> u64 {
        self.own.load(Ordering::Relaxed)
    }

    /// As above.
    pub fn set_own(&self, id: u64) {
        self.own.store(id, Ordering::Relaxed);
    }

    /// The id of the node behind a lane; `None`: it is a shard of this one.
    #[must_use]
    pub fn behind(&self, stream: ShardId) -> Option<u64> {
        let id = self.others[usize::from(stream.0)].load(Ordering::Relaxed);
        (id != 0).then_some(id)
    }

    /// A lane is that node's from now on. Shards are told before they hear what it wants.
    pub fn set_behind(&self, stream: ShardId, id: u64) {
        self.others[usize::from(stream.0)].store(id, Ordering::Relaxed);
    }
}
