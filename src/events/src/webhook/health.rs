// SPDX-License-Identifier: Apache-2.0
//! A webhook's state, last error and counters. The log gets at most one line a minute about failures, and one at their end.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use corqtt_port::kernel::wall_ms;
use corqtt_port::locks::lock;
use corqtt_shards::outputs::Trials;
use tokio::time::Instant;

use super::endpoint::Failure;
use crate::delivery::Metrics;
use crate::throttle::Throttle;

/// Written by the webhook's exporter, read by the API.
#[derive(Debug)]
pub struct Health {
    name: String,
    metrics: Arc<Metrics>,
    failures: Mutex<Failures>,
    is_paused: AtomicBool,
    /// Events of the current loan have failed, and wait to be sent again.
    is_held_up: AtomicBool,
    /// The end of a `Retry-After`, or of a pause.
    not_before: Mutex<Instant>,
}

#[derive(Debug, Default)]
struct Failures {
    connection: u64,
    timeout: u64,
    status: u64,
    last: Option<(u64, String)>,
    /// A failure is in the log, and its end is not.
    is_logged: bool,
    warnings: Throttle,
    rejections: Throttle,
}

impl Health {
    pub(super) fn new(name: &str, metrics: Arc<Metrics>) -> Self {
        Self {
            name: name.to_owned(),
            metrics,
            failures: Mutex::default(),
            is_paused: false.into(),
            is_held_up: false.into(),
            not_before: Instant::now().into(),
        }
    }

    pub const fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    pub(super) fn trials(&self) -> &Trials {
        self.metrics.output().trials()
    }

    /// False if the last request has failed, or an earlier one has yet to succeed.
    pub(crate) fn is_up(&self) -> bool {
        self.metrics.is_up.load(Relaxed)
            && !self.is_held_up.load(Relaxed)
            && *self.not_before() <= Instant::now()
    }

    pub(super) fn not_before(&self) -> MutexGuard<'_, Instant> {
        lock(&self.not_before)
    }

    pub(super) fn set_held_up(&self, is_held_up: bool) {
        self.is_held_up.store(is_held_up, Relaxed);
    }

    /// The receiver has answered 410.
    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        if !self.is_paused.swap(is_paused, Relaxed) && is_paused {
            log::error!(webhook = self.name; "a webhook is paused, since its receiver answers 410 Gone; its events wait until SIGHUP or a successful test");
        }
    }

    /// Its time (ms since 1970), and its cause with the next step.
    pub fn last_error(&self) -> Option<(u64, String)> {
        lock(&self.failures).last.clone()
    }

    /// Failed attempts since start, by cause.
    pub fn errors(&self) -> [(&'static str, u64); 4] {
        let failures = lock(&self.failures);
        [
            ("connection", failures.connection),
            ("timeout", failures.timeout),
            ("status", failures.status),
            ("disk", self.metrics.disk_errors.load(Relaxed)),
        ]
    }

    pub(super) fn sent(&self, events: usize) {
        self.trials().handle_done(events as u64);
        self.metrics.sent.fetch_add(events as u64, Relaxed);
        if !self.metrics.is_up.swap(true, Relaxed)
            && std::mem::take(&mut lock(&self.failures).is_logged)
        {
            log::info!(webhook = self.name; "the webhook works again");
        }
    }

    pub(super) fn failed(&self, failure: &Failure) {
        let mut failures = lock(&self.failures);
        match failure {
            Failure::Connection(_) | Failure::Closed => failures.connection += 1,
            Failure::Timeout => failures.timeout += 1,
            Failure::Status { .. } => failures.status += 1,
        }
        failures.last = Some((wall_ms(), failure.to_string()));
        self.metrics.is_up.store(false, Relaxed);
        if failures.warnings.is_due() {
            failures.is_logged = true;
            log::warn!(webhook = self.name, error:% = failure; "a webhook fails, retrying; its events wait in its queue");
        }
    }

    pub(super) fn rejected(&self, events: usize, reason: &str) {
        self.trials().handle_done(events as u64);
        let total = self.metrics.rejected.fetch_add(events as u64, Relaxed) + events as u64;
        self.metrics.is_up.store(true, Relaxed);
        if lock(&self.failures).rejections.is_due() {
            log::error!(webhook = self.name, error = reason, total = total; "a webhook's receiver rejects some events, and they become dead letters");
        }
    }
}
