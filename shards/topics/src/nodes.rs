// SPDX-License-Identifier: Apache-2.0
//! Maps streams to the nodes behind them. Stream numbers differ from node to node, but a shared group that chooses by hash
//! must pick the same node everywhere, so it uses node ids.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::interest::ShardId;
use crate::stream_set::StreamSet;

/// The cluster-wide ids of this node and of the node behind each stream. All shards of a node share one table.
#[derive(Debug)]
pub struct Nodes {
    own: AtomicU64,
    /// Indexed by stream; 0 if no node is assigned, as for a stream to a shard of this node.
    others: [AtomicU64; StreamSet::CAPACITY as usize],
}

impl Default for Nodes {
    fn default() -> Self {
        Self {
            own: AtomicU64::new(0),
            others: [const { AtomicU64::new(0) }; StreamSet::CAPACITY as usize],
        }
    }
}

impl Nodes {
    /// This node's id; 0 until it is known.
    #[must_use]
    pub fn own(&self) -> u64 {
        self.own.load(Ordering::Relaxed)
    }

    /// Sets this node's id.
    pub fn set_own(&self, id: u64) {
        self.own.store(id, Ordering::Relaxed);
    }

    /// The id of the node behind a stream; `None` if no node is assigned, as for a stream to a shard of this node.
    #[inline]
    #[must_use]
    pub fn behind(&self, stream: ShardId) -> Option<u64> {
        let id = self.others[usize::from(stream.0)].load(Ordering::Relaxed);
        (id != 0).then_some(id)
    }

    /// Assigns a stream to a node. Must be called before the shards get that node's interest.
    pub fn set_behind(&self, stream: ShardId, id: u64) {
        self.others[usize::from(stream.0)].store(id, Ordering::Relaxed);
    }
}
