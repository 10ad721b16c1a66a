// SPDX-License-Identifier: Apache-2.0
//! Whether the source works: when to log that it fails, and when to spare it a renewal.

use std::time::{Duration, Instant};

/// A source that fails for some users only is named in the log at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// After so many failures in a row the source is down, not only bad for one user.
const DOWN_AFTER: u32 = 16;
/// While it is down, renewals try it this often. Every connected client retries each second or two.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Health {
    failures_in_a_row: u32,
    tried_at: Option<Instant>,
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

    /// Whether a renewal may ask the source now.
    pub(super) fn admits_renewal(&mut self, now: Instant) -> bool {
        self.failures_in_a_row < DOWN_AFTER || is_due(&mut self.tried_at, RETRY_INTERVAL, now)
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
    fn renewals_only_probe_a_source_that_is_down() {
        let (mut health, now) = (Health::default(), Instant::now());
        for _ in 0..DOWN_AFTER {
            assert!(health.admits_renewal(now));
            health.handle_failure(now);
        }
        let later = now + RETRY_INTERVAL;
        assert_eq!(
            [now, now, later, later].map(|at| health.admits_renewal(at)),
            [true, false, true, false]
        );
        health.handle_answer();
        assert!(health.admits_renewal(later));
    }
}
