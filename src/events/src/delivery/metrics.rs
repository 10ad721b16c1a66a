// SPDX-License-Identifier: Apache-2.0
//! The counters and gauges that all exporters have.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use corqtt_port::kernel::wall_ms;
use corqtt_shards::outputs::{Layout, Output, Size, Spool};

/// Written by the exporters' thread, read for `/metrics` and the API.
#[derive(Debug)]
pub struct Metrics {
    output: Arc<Output>,
    pub sent: AtomicU64,
    pub(crate) retried: AtomicU64,
    pub(crate) rejected: AtomicU64,
    pub is_up: AtomicBool,
    /// Failures of the file that a release before 0.7.0 has left, and damaged entries.
    pub(crate) disk_errors: AtomicU64,
    /// Bytes of entries that damage has cost.
    pub lost_bytes: AtomicU64,
    /// Bytes of entries that are still in that file.
    pub(crate) file_bytes: AtomicU64,
    /// How many readers have lent entries.
    pub(super) loans: AtomicU64,
    /// The receiver has failed after the broker began to stop.
    pub(super) has_given_up: AtomicBool,
}

impl Metrics {
    pub(crate) fn new(output: Arc<Output>, is_up: bool) -> Arc<Self> {
        Arc::new(Self {
            output,
            sent: 0.into(),
            retried: 0.into(),
            rejected: 0.into(),
            is_up: is_up.into(),
            disk_errors: 0.into(),
            lost_bytes: 0.into(),
            file_bytes: 0.into(),
            loans: 0.into(),
            has_given_up: false.into(),
        })
    }

    pub const fn output(&self) -> &Arc<Output> {
        &self.output
    }

    /// Entries since start, by outcome.
    pub fn outcomes(&self) -> [(&'static str, u64); 5] {
        [
            ("sent", self.sent.load(Relaxed)),
            ("retried", self.retried.load(Relaxed)),
            ("dropped_full", self.output.dropped()),
            ("refused_full", self.output.refused()),
            ("rejected", self.rejected.load(Relaxed)),
        ]
    }

    /// The bytes of the entries that wait, apart from those of a webhook's failing clients.
    pub fn waiting_bytes(&self) -> u64 {
        self.logged().bytes + self.file_bytes.load(Relaxed)
    }

    /// The part of those bytes that outlasts the process.
    pub fn stored_bytes(&self) -> u64 {
        let stored = self.of_logs(|spool| spool.is_stored.then_some(spool.size.bytes));
        stored.iter().sum::<u64>() + self.file_bytes.load(Relaxed)
    }

    /// The age of the oldest entry; 0 without one.
    pub fn age_secs(&self) -> u64 {
        let oldest_ms = self.of_logs(|spool| spool.oldest_ms).into_iter().min();
        oldest_ms.map_or(0, |oldest_ms| wall_ms().saturating_sub(oldest_ms) / 1000)
    }

    pub(super) fn logged(&self) -> Size {
        self.of_logs(|spool| Some(spool.size)).into_iter().sum()
    }

    pub(crate) fn count_retried(&self, entries: usize) {
        self.retried.fetch_add(entries as u64, Relaxed);
    }

    pub(crate) fn count_damaged(&self, bytes: u64) {
        if bytes > 0 {
            self.disk_errors.fetch_add(1, Relaxed);
            self.lost_bytes.fetch_add(bytes, Relaxed);
            log::error!(output = &**self.output.name(), bytes = bytes; "a queue has lost events to damage; check the disk");
        }
    }

    fn of_logs<T>(&self, read: impl Fn(&Spool) -> Option<T>) -> Vec<T> {
        (self.output).with_lanes(Layout::Log, |lanes| {
            lanes
                .flat_map(|(_, spools)| spools)
                .filter_map(read)
                .collect()
        })
    }
}
