// SPDX-License-Identifier: Apache-2.0
//! Whether the source works: when to log that it fails, and when to spare it a renewal.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use xxhash_rust::xxh3::xxh3_64;

/// A source that fails for some users only is named in the log at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// After so many failures in a row the source is down, not only bad for one user.
const DOWN_AFTER: u32 = 16;
/// While it is down, renewals try it this often. Every connected client retries each second or two.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The failing tenants share those attempts, but each has one this often.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Stands for a tenant, or for the clients without one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct TenantKey(u64);

impl TenantKey {
    pub(super) fn of(name: Option<&str>) -> Self {
        Self(xxh3_64(name.unwrap_or_default().as_bytes()))
    }
}

#[derive(Default)]
pub(super) struct Health {
    failures_in_a_row: u32,
    /// For each tenant whose last renewal has failed: how many in a row, and when one was last let through.
    failing: HashMap<TenantKey, (u32, Option<Instant>)>,
    /// The log's last word on the source is that it fails.
    is_logged_as_failing: bool,
    logged_at: Option<Instant>,
    rule_logged_at: Option<Instant>,
}

impl Health {
    /// Notes an answer. True: log that the source works again.
    pub(super) fn handle_answer(&mut self) -> bool {
        self.failures_in_a_row = 0;
        std::mem::take(&mut self.is_logged_as_failing)
    }

    /// Notes a failure. True: log it.
    pub(super) fn handle_failure(&mut self, now: Instant) -> bool {
        self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
        let is_news = !self.is_logged_as_failing && is_due(&mut self.logged_at, LOG_INTERVAL, now);
        self.is_logged_as_failing |= is_news;
        is_news
    }

    /// Notes a rule that is no topic filter. True: log it.
    pub(super) fn handle_malformed_rule(&mut self, now: Instant) -> bool {
        is_due(&mut self.rule_logged_at, LOG_INTERVAL, now)
    }

    /// Notes the outcome of a renewal's lookup.
    pub(super) fn handle_renewal(&mut self, tenant: TenantKey, has_failed: bool) {
        if has_failed {
            let (failures, _) = self.failing.entry(tenant).or_default();
            *failures = failures.saturating_add(1);
        } else {
            self.failing.remove(&tenant);
        }
    }

    /// Whether a renewal may ask the source now. Only its own tenant's failures make it wait.
    pub(super) fn admits_renewal(&mut self, tenant: TenantKey, now: Instant) -> bool {
        let tenants = u32::try_from(self.failing.len()).unwrap_or(u32::MAX);
        let Some((failures, tried_at)) = self.failing.get_mut(&tenant) else {
            return true;
        };
        if self.failures_in_a_row >= DOWN_AFTER {
            is_due(
                tried_at,
                (RETRY_INTERVAL * tenants).min(RETRY_INTERVAL_MAX),
                now,
            )
        } else {
            *failures < DOWN_AFTER || is_due(tried_at, RETRY_INTERVAL, now)
        }
    }
}

/// True at most once per `interval`.
fn is_due(last: &mut Option<Instant>, interval: Duration, now: Instant) -> bool {
    let is_due = last.is_none_or(|last| now.duration_since(last) >= interval);
    if is_due {
        *last = Some(now);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_that_flaps_does_not_flood_the_log() {
        let (mut health, now) = (Health::default(), Instant::now());
        let mut flap = |at| {
            [
                health.handle_failure(at),
                health.handle_failure(at),
                health.handle_answer(),
            ]
        };
        assert_eq!(flap(now), [true, false, true]);
        assert_eq!(flap(now), [false, false, false]);
        assert_eq!(flap(now + LOG_INTERVAL), [true, false, true]);
    }

    #[test]
    fn renewals_only_probe_a_source_that_is_down_for_their_tenant() {
        let (mut health, now) = (Health::default(), Instant::now());
        let [acme, bolt] = [Some("acme"), Some("bolt")].map(TenantKey::of);
        for _ in 0..DOWN_AFTER {
            assert!(health.admits_renewal(acme, now));
            health.handle_failure(now);
            health.handle_renewal(acme, true);
        }
        let later = now + RETRY_INTERVAL;
        assert_eq!(
            [now, now, later, later].map(|at| health.admits_renewal(acme, at)),
            [true, false, true, false]
        );
        assert!(health.admits_renewal(bolt, later));
        health.handle_answer();
        assert!(!health.admits_renewal(acme, later));
        health.handle_renewal(acme, false);
        assert!(health.admits_renewal(acme, later));
    }
}
