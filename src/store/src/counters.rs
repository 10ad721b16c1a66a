// SPDX-License-Identifier: Apache-2.0
//! The counters of `$SYS` that outlive a restart.

use std::sync::atomic::{AtomicU64, Ordering};

/// The row names of the counters that the store persists across restarts. The first is a maximum; the others are sums.
pub const PERSISTENT_COUNTERS: [&str; 9] = [
    "clients-maximum",
    "bytes-received",
    "bytes-sent",
    "packets-received",
    "packets-sent",
    "messages-received",
    "messages-sent",
    "messages-dropped",
    "inflight-dropped",
];

/// The latest values of [`PERSISTENT_COUNTERS`]. The admin thread writes them, and the store thread reads them.
#[derive(Debug, Default)]
pub struct PersistentCounters([AtomicU64; PERSISTENT_COUNTERS.len()]);

impl PersistentCounters {
    pub fn new(values: [u64; PERSISTENT_COUNTERS.len()]) -> Self {
        Self(values.map(AtomicU64::new))
    }

    pub fn values(&self) -> [u64; PERSISTENT_COUNTERS.len()] {
        std::array::from_fn(|at| self.0[at].load(Ordering::Relaxed))
    }

    pub fn set(&self, values: [u64; PERSISTENT_COUNTERS.len()]) {
        for (counter, value) in self.0.iter().zip(values) {
            counter.store(value, Ordering::Relaxed);
        }
    }
}
