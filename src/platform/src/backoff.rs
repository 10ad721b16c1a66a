// SPDX-License-Identifier: Apache-2.0
//! Exponential backoff between attempts to reach a remote.

use std::time::Duration;

/// Pauses that double from `min` to `max`. The caller counts its failures, since it knows what ends a series.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pub min: Duration,
    pub max: Duration,
}

impl Backoff {
    /// The pause after a failure that has followed `earlier` ones.
    #[must_use]
    pub fn pause(self, earlier: u32) -> Duration {
        let factor = 2_u32.saturating_pow(earlier);
        self.min.saturating_mul(factor).min(self.max)
    }

    /// As [`Self::pause`], spread over half its length so that many callers do not return together. Never below `min`.
    #[must_use]
    pub fn jittered(self, earlier: u32, random: u64) -> Duration {
        let half = self.pause(earlier) / 2;
        let spread_ms = (half.as_millis() as u64).max(1);
        half.max(self.min) + Duration::from_millis(random % spread_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff {
        min: Duration::from_secs(1),
        max: Duration::from_secs(30),
    };

    #[test]
    fn pauses_double_up_to_the_maximum() {
        let secs = [0, 1, 2, 4, 5, u32::MAX].map(|earlier| BACKOFF.pause(earlier).as_secs());
        assert_eq!(secs, [1, 2, 4, 16, 30, 30]);
    }

    #[test]
    fn jitter_stays_within_the_bounds() {
        let ms = |earlier, random| BACKOFF.jittered(earlier, random).as_millis();
        assert_eq!([ms(0, 0), ms(0, 499), ms(0, 500)], [1000, 1499, 1000]);
        assert_eq!([ms(9, 0), ms(9, 14_999)], [15_000, 29_999]);
    }
}
