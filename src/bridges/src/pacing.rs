// SPDX-License-Identifier: Apache-2.0
//! How fast a bridge sends and retries.

use std::time::{Duration, Instant};

use corqtt_platform::backoff::Backoff;

/// Between attempts to connect, and between repeats of a message that the receiver has no room for.
pub(super) const BACKOFF: Backoff = Backoff {
    min: Duration::from_secs(1),
    max: Duration::from_secs(30),
};
/// A late timer may make up for this much time.
const CATCH_UP_MS: u64 = 20;
/// Events that lie further apart are no [`Streak`].
const STREAK_SPAN: Duration = Duration::from_secs(60);
const NS_PER_MS: u64 = 1_000_000;

/// Spaces messages evenly, by their number and their size. The default has no limit.
#[derive(Debug, Default)]
pub(super) struct Rate {
    message_ns: u64,
    byte_ns: u64,
    next_ns: u64,
}

impl Rate {
    pub(super) fn new(messages_per_sec: Option<u64>, bytes_per_sec: Option<u64>) -> Self {
        let interval_ns = |per_sec: u64| (1000 * NS_PER_MS).div_ceil(per_sec);
        Self {
            message_ns: messages_per_sec.map_or(0, interval_ns),
            byte_ns: bytes_per_sec.map_or(0, interval_ns),
            next_ns: 0,
        }
    }

    pub(super) const fn next_ms(&self) -> u64 {
        self.next_ns / NS_PER_MS
    }

    pub(super) fn take(&mut self, bytes: usize, now_ms: u64) {
        if self.next_ms() + CATCH_UP_MS < now_ms {
            self.next_ns = now_ms * NS_PER_MS;
        }
        self.next_ns += self.message_ns.max(bytes as u64 * self.byte_ns);
    }
}

/// Counts events that follow each other closely.
#[derive(Debug, Default)]
pub(super) struct Streak {
    count: u32,
    last: Option<Instant>,
}

impl Streak {
    pub(super) fn count(&self) -> u32 {
        let is_recent = self.last.is_some_and(|at| at.elapsed() < STREAK_SPAN);
        if is_recent { self.count } else { 0 }
    }

    pub(super) fn extend(&mut self) {
        (self.count, self.last) = (self.count().saturating_add(1), Some(Instant::now()));
    }
}
