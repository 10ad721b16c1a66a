// SPDX-License-Identifier: Apache-2.0
//! The bridge's counters and gauges.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use corqtt_port::bridge::Backlog;
use corqtt_port::kernel::wall_ms;

/// Why an attempt to deliver or store records failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Cause {
    /// No connection, or no answer in time.
    Connection,
    Authentication,
    Authorization,
    MissingTopic,
    /// Kafka answered with an error that may pass.
    Kafka,
    /// Kafka held the next request back.
    Quota,
    Disk,
}

/// The labels of [`Cause`], in its order.
const CAUSES: [&str; 7] = [
    "connection",
    "authentication",
    "authorization",
    "missing_topic",
    "kafka",
    "quota",
    "disk",
];

/// Written by the bridge's threads, read for `/metrics`.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(super) backlog: Arc<Backlog>,
    /// The brokers and the default topic.
    place: String,
    pub(super) sent: AtomicU64,
    pub(super) retried: AtomicU64,
    pub(super) rejected: AtomicU64,
    pub(super) disk_bytes: AtomicU64,
    /// The time of the oldest record in the buffer (ms since 1970); 0: it is empty.
    pub(super) oldest_ms: AtomicU64,
    pub(super) is_up: AtomicBool,
    errors: [AtomicU64; CAUSES.len()],
}

impl Metrics {
    pub(super) fn new(backlog: Arc<Backlog>, place: String) -> Self {
        Self {
            backlog,
            place,
            ..Self::default()
        }
    }

    pub(super) fn count_error(&self, cause: Cause) {
        self.errors[cause as usize].fetch_add(1, Relaxed);
    }

    pub(crate) fn place(&self) -> &str {
        &self.place
    }

    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.backlog.total_bytes()
    }

    /// Records since start, by outcome.
    pub(crate) fn records(&self) -> [(&'static str, u64); 5] {
        [
            ("sent", self.sent.load(Relaxed)),
            ("retried", self.retried.load(Relaxed)),
            ("dropped_full", self.backlog.dropped()),
            ("refused_full", self.backlog.refused()),
            ("rejected", self.rejected.load(Relaxed)),
        ]
    }

    /// Failed attempts since start, by cause.
    pub(crate) fn errors(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.errors.iter().map(|count| count.load(Relaxed));
        CAUSES.into_iter().zip(counts)
    }

    /// Name, help text and value of each gauge.
    #[rustfmt::skip]
    pub(crate) fn gauges(&self) -> [(&'static str, &'static str, u64); 4] {
        let age_ms = match self.oldest_ms.load(Relaxed) {
            0 => 0,
            oldest_ms => wall_ms().saturating_sub(oldest_ms),
        };
        [
            ("corqtt_bridge_up", "1 while Kafka takes records for all topics of the bridge", self.is_up.load(Relaxed).into()),
            ("corqtt_bridge_buffer_bytes", "bytes of records that wait for Kafka", self.waiting_bytes()),
            ("corqtt_bridge_buffer_disk_bytes", "the part of these bytes that is on disk", self.disk_bytes.load(Relaxed)),
            ("corqtt_bridge_buffer_age_seconds", "age of the oldest record that waits for Kafka", age_ms / 1000),
        ]
    }

    /// Whether Kafka takes records for all topics of the bridge.
    pub(crate) fn is_up(&self) -> bool {
        self.is_up.load(Relaxed)
    }
}
