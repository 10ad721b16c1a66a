// SPDX-License-Identifier: Apache-2.0
//! What authentication counts, for `/metrics`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use corqtt_codec::ReasonCode;
use corqtt_port::auth::Verdict;
use corqtt_port::histogram::Histogram;
use corqtt_port::locks::lock;
use corqtt_settings::sources::SOURCES_MAX;

/// A key set whose latest fetch has failed.
#[derive(Clone, Debug)]
pub struct StaleKeys {
    pub url: String,
    pub cause: String,
    /// No fetch has ever succeeded, so no token is admitted.
    pub is_empty: bool,
}

/// Counters since start, and gauges.
#[derive(Debug, Default)]
pub struct Metrics {
    accepted: AtomicU64,
    refused: AtomicU64,
    unavailable: AtomicU64,
    busy: AtomicU64,
    /// The weight of the logins that wait for their verdict; the ports bound it.
    pub(super) pending: AtomicUsize,
    pub(super) cache_hits: AtomicU64,
    pub(super) cache_misses: AtomicU64,
    /// By source.
    pub(super) cache_entries: [AtomicUsize; SOURCES_MAX],
    source_failures: AtomicU64,
    /// By source: the latest lookup failed.
    pub(super) source_is_down: [AtomicBool; SOURCES_MAX],
    /// By source: its place, and the cause of its latest failure.
    last_failures: Mutex<[String; SOURCES_MAX]>,
    source_latency: Mutex<Histogram>,
    /// By source.
    stale_keys: Mutex<[Option<StaleKeys>; SOURCES_MAX]>,
    pub(super) awaits_keys: AtomicBool,
}

impl Metrics {
    /// Logins by result.
    pub fn logins(&self) -> [(&'static str, u64); 4] {
        [
            ("accepted", self.accepted.load(Relaxed)),
            ("refused", self.refused.load(Relaxed)),
            ("unavailable", self.unavailable.load(Relaxed)),
            ("busy", self.busy.load(Relaxed)),
        ]
    }

    pub fn cache_lookups(&self) -> [(&'static str, u64); 2] {
        [
            ("hit", self.cache_hits.load(Relaxed)),
            ("miss", self.cache_misses.load(Relaxed)),
        ]
    }

    pub fn source_failures(&self) -> u64 {
        self.source_failures.load(Relaxed)
    }

    /// Name, help and value.
    #[rustfmt::skip]
    pub fn gauges(&self) -> [(&'static str, &'static str, usize); 4] {
        [
            ("corqtt_auth_pending_logins", "logins that wait for their verdict; a large one counts as several",
                self.pending.load(Relaxed)),
            ("corqtt_auth_cache_entries", "keys in the cache", self.cache_entries.iter().map(|entries| entries.load(Relaxed)).sum()),
            ("corqtt_auth_source_up", "0 if the latest lookup in the source failed, else 1",
                usize::from(!self.is_source_down())),
            ("corqtt_auth_stale_key_sets", "token sources whose latest fetch of their keys failed", self.stale_keys().len()),
        ]
    }

    pub(super) fn set_last_failure(&self, source: usize, text: String) {
        lock(&self.last_failures)[source] = text;
    }

    /// The place and the cause, for each source whose latest lookup failed.
    pub fn failing_sources(&self) -> Vec<String> {
        let texts = lock(&self.last_failures);
        let all = texts.iter().zip(&self.source_is_down);
        let down = all.filter(|(_, is_down)| is_down.load(Relaxed));
        down.map(|(text, _)| text.clone()).collect()
    }

    /// Whether the latest lookup in some source failed.
    pub fn is_source_down(&self) -> bool {
        self.source_is_down
            .iter()
            .any(|is_down| is_down.load(Relaxed))
    }

    /// Whether every login needs a token, and the node has no key for any.
    pub fn awaits_keys(&self) -> bool {
        self.awaits_keys.load(Relaxed)
    }

    pub fn stale_keys(&self) -> Vec<StaleKeys> {
        lock(&self.stale_keys).iter().flatten().cloned().collect()
    }

    pub(super) fn set_stale_keys(&self, source: usize, stale: Option<StaleKeys>) {
        lock(&self.stale_keys)[source] = stale;
    }

    /// The durations of all lookups, failed ones included.
    pub fn source_latency(&self) -> MutexGuard<'_, Histogram> {
        lock(&self.source_latency)
    }

    pub(super) fn count_login(&self, verdict: &Verdict) {
        let counter = match verdict {
            Verdict::Grant(_) => &self.accepted,
            Verdict::Refuse { reason, .. } => match *reason {
                ReasonCode::SERVER_UNAVAILABLE => &self.unavailable,
                ReasonCode::SERVER_BUSY => &self.busy,
                _ => &self.refused,
            },
            // a step of an exchange
            _ => return,
        };
        counter.fetch_add(1, Relaxed);
    }

    pub(super) fn count_lookup(&self, source: usize, took: Duration, has_failed: bool) {
        let took_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.source_latency().record(took_ns);
        self.source_failures.fetch_add(has_failed.into(), Relaxed);
        self.source_is_down[source].store(has_failed, Relaxed);
    }
}
