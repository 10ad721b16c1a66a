// SPDX-License-Identifier: Apache-2.0
//! The counters and gauges that all buffers and their exporters have.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use corqtt_port::bridge::Backlog;
use corqtt_port::kernel::wall_ms;

/// Written by the buffer's threads, read for `/metrics` and the API.
#[derive(Debug, Default)]
pub struct Metrics {
    pub backlog: Arc<Backlog>,
    pub sent: AtomicU64,
    pub(crate) retried: AtomicU64,
    pub(crate) rejected: AtomicU64,
    pub is_up: AtomicBool,
    pub disk_bytes: AtomicU64,
    pub(crate) disk_errors: AtomicU64,
    /// Bytes of entries that a damaged file has lost.
    pub lost_bytes: AtomicU64,
    /// The time of the oldest entry in the buffer (ms since 1970); 0: it is empty.
    pub(crate) oldest_ms: AtomicU64,
    /// The node stops, and another one has taken entries.
    pub(crate) has_handed_over: AtomicBool,
}

impl Metrics {
    /// Entries since start, by outcome.
    pub fn outcomes(&self) -> [(&'static str, u64); 5] {
        [
            ("sent", self.sent.load(Relaxed)),
            ("retried", self.retried.load(Relaxed)),
            ("dropped_full", self.backlog.dropped()),
            ("refused_full", self.backlog.refused()),
            ("rejected", self.rejected.load(Relaxed)),
        ]
    }

    /// The age of the oldest entry; 0 without one.
    pub fn age_secs(&self) -> u64 {
        match self.oldest_ms.load(Relaxed) {
            0 => 0,
            oldest_ms => wall_ms().saturating_sub(oldest_ms) / 1000,
        }
    }
}
