// SPDX-License-Identifier: Apache-2.0
//! A webhook's state, last error and counters. The log gets at most one line a minute about failures, and one at their end.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use corqtt_port::kernel::wall_ms;

use super::endpoint::Failure;
use crate::buffer::{Metrics, Throttle};

/// Written by the webhook's sink, read by the API.
#[derive(Debug)]
pub struct Health {
    name: String,
    metrics: Arc<Metrics>,
    failures: Mutex<Failures>,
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
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            metrics: Arc::new(Metrics {
                is_up: true.into(),
                ..Metrics::default()
            }),
            failures: Mutex::default(),
        }
    }

    pub const fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// False if the last request has failed.
    pub fn is_up(&self) -> bool {
        self.metrics.is_up.load(Relaxed)
    }

    /// Its time (ms since 1970), and its cause with the next step.
    pub fn last_error(&self) -> Option<(u64, String)> {
        self.failures().last.clone()
    }

    /// Failed attempts since start, by cause.
    pub fn errors(&self) -> [(&'static str, u64); 4] {
        let Failures {
            connection,
            timeout,
            status,
            ..
        } = *self.failures();
        [
            ("connection", connection),
            ("timeout", timeout),
            ("status", status),
            ("disk", self.metrics.disk_errors.load(Relaxed)),
        ]
    }

    pub(super) fn sent(&self, events: usize) {
        self.metrics.sent.fetch_add(events as u64, Relaxed);
        if !self.metrics.is_up.swap(true, Relaxed) && std::mem::take(&mut self.failures().is_logged)
        {
            log::info!(webhook = self.name; "the webhook works again");
        }
    }

    pub(super) fn failed(&self, failure: &Failure) {
        let mut failures = self.record(failure);
        if failures.warnings.is_due() {
            failures.is_logged = true;
            log::warn!(webhook = self.name, error:% = failure; "a webhook fails, retrying; its events wait in its buffer");
        }
    }

    pub(super) fn rejected(&self, failure: &Failure) {
        let total = self.metrics.rejected.fetch_add(1, Relaxed) + 1;
        if self.record(failure).rejections.is_due() {
            log::error!(webhook = self.name, error:% = failure, total = total; "a webhook's receiver rejects events, and they are dropped");
        }
    }

    fn record(&self, failure: &Failure) -> MutexGuard<'_, Failures> {
        let mut failures = self.failures();
        match failure {
            Failure::Connection(_) => failures.connection += 1,
            Failure::Timeout => failures.timeout += 1,
            Failure::Status { .. } => failures.status += 1,
        }
        failures.last = Some((wall_ms(), failure.to_string()));
        self.metrics.is_up.store(false, Relaxed);
        failures
    }

    fn failures(&self) -> MutexGuard<'_, Failures> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
