// SPDX-License-Identifier: Apache-2.0
//! How fast a bridge sends and retries.

const BACKOFF_MIN_MS: u64 = 1000;
const BACKOFF_MAX_MS: u64 = 30_000;
/// A late timer may make up for this much time.
const CATCH_UP_MS: u64 = 20;
const NS_PER_MS: u64 = 1_000_000;

/// Pauses that double from 1 to 30 s.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    last_ms: u64,
}

impl Backoff {
    pub(super) fn next_ms(&mut self) -> u64 {
        self.last_ms = (2 * self.last_ms).clamp(BACKOFF_MIN_MS, BACKOFF_MAX_MS);
        self.last_ms
    }

    /// As [`Self::next_ms`], spread out so that the sites of a fleet do not return together.
    pub(super) fn jittered_ms(&mut self, random: u64) -> u64 {
        let half_ms = self.next_ms() / 2;
        half_ms.max(BACKOFF_MIN_MS) + random % half_ms
    }
}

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
