// SPDX-License-Identifier: Apache-2.0
//! Tells a node's shards and its store which tombstones of retained messages no member needs any more.
//!
//! Tombstones are dated by a counter, since their stamps come from other nodes' clocks and may be old when they arrive.

use std::sync::atomic::{AtomicU32, Ordering};

/// The cluster thread writes this. The shards and the store note the current epoch with each tombstone that they get.
#[derive(Debug, Default)]
pub struct TombstoneEpochs {
    current: AtomicU32,
    obsolete_below: AtomicU32,
}

impl TombstoneEpochs {
    #[must_use]
    pub fn current(&self) -> u32 {
        self.current.load(Ordering::Relaxed)
    }

    /// Begins the next epoch, and returns it.
    pub fn advance(&self) -> u32 {
        self.current.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// No member has a message that a tombstone of an earlier epoch has deleted.
    #[must_use]
    pub fn obsolete_below(&self) -> u32 {
        self.obsolete_below.load(Ordering::Relaxed)
    }

    pub fn set_obsolete_below(&self, epoch: u32) {
        self.obsolete_below.store(epoch, Ordering::Relaxed);
    }
}
