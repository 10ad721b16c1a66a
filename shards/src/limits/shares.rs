// SPDX-License-Identifier: Apache-2.0
//! What each shard holds, for limits that are the whole node's.
//!
//! Each shard writes its own share, and reads all shares only when it is about to hold more. A limit thus costs nothing
//! while nothing grows, and may be exceeded by what other shards take in at the same moment.
//!
//! A share also says whether its shard has ever retained anything outside `$SYS`, so that subscribers skip the shards that
//! have not. The flag is set before the message's publisher is acknowledged.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// What the shards hold, a share each.
#[derive(Debug)]
pub(crate) struct Shares {
    shares: Box<[Share]>,
    /// The process's excess over the shards' counts. Written by whichever shard has measured last.
    uncounted_bytes: AtomicU64,
}

/// One shard's share, in cache lines of its own. Only that shard writes it, except for `retains`.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Share {
    retained_messages: AtomicU64,
    retained_bytes: AtomicU64,
    retained_memory_bytes: AtomicU64,
    memory_bytes: AtomicU64,
    /// Set by the first shard that gives this one a message to retain.
    retains: AtomicBool,
}

/// Retained messages and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedTotals {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// An estimate of their memory, including overhead.
    pub(crate) memory_bytes: u64,
}

impl Shares {
    pub(crate) fn new(shards: u8) -> Self {
        Self {
            shares: (0..shards).map(|_| Share::default()).collect(),
            uncounted_bytes: AtomicU64::new(0),
        }
    }

    pub(crate) fn set_retained(&self, shard: usize, holds: RetainedTotals) {
        let share = &self.shares[shard];
        share
            .retained_messages
            .store(holds.messages, Ordering::Relaxed);
        share.retained_bytes.store(holds.bytes, Ordering::Relaxed);
        share
            .retained_memory_bytes
            .store(holds.memory_bytes, Ordering::Relaxed);
    }

    /// Notes that a message to retain is on its way to `shard`.
    pub(crate) fn will_retain(&self, shard: usize) {
        if !self.retains(shard) {
            self.shares[shard].retains.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a shard was ever given a message outside `$SYS` to retain.
    pub(crate) fn retains(&self, shard: usize) -> bool {
        self.shares[shard].retains.load(Ordering::Relaxed)
    }

    pub(crate) fn set_memory(&self, shard: usize, bytes: u64) {
        self.shares[shard]
            .memory_bytes
            .store(bytes, Ordering::Relaxed);
    }

    /// What counts against memory-max.
    pub(crate) fn memory(&self) -> u64 {
        self.counted() + self.uncounted_bytes.load(Ordering::Relaxed)
    }

    /// The sum of the shards' own counts.
    pub(crate) fn counted(&self) -> u64 {
        self.sum(|share| &share.memory_bytes)
    }

    pub(crate) fn set_uncounted(&self, bytes: u64) {
        self.uncounted_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn retained(&self) -> RetainedTotals {
        RetainedTotals {
            messages: self.sum(|share| &share.retained_messages),
            bytes: self.sum(|share| &share.retained_bytes),
            memory_bytes: self.sum(|share| &share.retained_memory_bytes),
        }
    }

    fn sum(&self, of: fn(&Share) -> &AtomicU64) -> u64 {
        let loads = self
            .shares
            .iter()
            .map(|share| of(share).load(Ordering::Relaxed));
        loads.sum()
    }
}
