// SPDX-License-Identifier: Apache-2.0
//! The timeout that a broker has turned out to need.

use std::time::Duration;

/// A timeout grows to at most this many times `write-timeout`.
const TIMEOUT_FACTOR_MAX: u32 = 32;

/// The timeout of Produce. Kafka may store a request that timed out, so each further timeout is a further copy.
#[derive(Debug)]
pub(super) struct Timeout {
    configured: Duration,
    factor: u32,
    /// The size of the last request that timed out.
    slow_bytes: usize,
}

impl Timeout {
    pub(super) const fn new(configured: Duration) -> Self {
        Self {
            configured,
            factor: 1,
            slow_bytes: 0,
        }
    }

    pub(super) fn current(&self) -> Duration {
        self.configured * self.factor
    }

    pub(super) fn expired(&mut self, bytes: usize) {
        self.factor = (self.factor * 2).min(TIMEOUT_FACTOR_MAX);
        self.slow_bytes = bytes;
    }

    /// Returns to `write-timeout` if, at this pace, the request that timed out would have had time to spare.
    pub(super) fn answered(&mut self, bytes: usize, took: Duration) {
        let times = u32::try_from(self.slow_bytes / bytes.max(1)).unwrap_or(u32::MAX);
        if took.saturating_mul(times.max(1)) < self.configured / 2 {
            self.factor = 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_timeout_grows_within_its_bound_until_an_answer_is_quick_for_its_size() {
        let mut timeout = Timeout::new(SECOND);
        for _ in 0..10 {
            timeout.expired(100_000);
        }
        timeout.answered(100_000, 3 * SECOND);
        timeout.answered(100, SECOND / 100);
        assert_eq!(timeout.current(), 32 * SECOND);
        timeout.answered(50_000, SECOND / 100);
        assert_eq!(timeout.current(), SECOND);
    }
}
