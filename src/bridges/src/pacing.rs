// SPDX-License-Identifier: Apache-2.0
//! How fast a bridge sends and retries.

use std::time::Duration;

use corqtt_platform::backoff::Backoff;

/// Between attempts to connect, and between repeats of a message that the receiver has no room for.
pub(super) const BACKOFF: Backoff = Backoff {
    min: Duration::from_secs(1),
    max: Duration::from_secs(30),
};
/// A late timer may make up for this much time.
const CATCH_UP_MS: u64 = 20;
const NS_PER_MS: u64 = 1_000_000;

/// Spaces messages evenly. The default has no limit.
#[derive(Debug, Default)]
pub(super) struct Rate {
    interval_ns: u64,
    next_ns: u64,
}

impl Rate {
    pub(super) fn new(per_sec: Option<u64>) -> Self {
        Self {
            interval_ns: per_sec.map_or(0, |per_sec| (1000 * NS_PER_MS).div_ceil(per_sec)),
            next_ns: 0,
        }
    }

    pub(super) const fn next_ms(&self) -> u64 {
        self.next_ns / NS_PER_MS
    }

    pub(super) const fn take(&mut self, now_ms: u64) {
        if self.next_ms() + CATCH_UP_MS < now_ms {
            self.next_ns = now_ms * NS_PER_MS;
        }
        self.next_ns += self.interval_ns;
    }
}
