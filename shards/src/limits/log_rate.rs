// SPDX-License-Identifier: Apache-2.0
//! Bounds the rate of log lines about limits and refusals, over all shards.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::limits::limited::Limited;

/// A line about a limit is followed by the next one not sooner than this (ms).
const LINE_MS: u64 = 1000;
/// So many refused connections, and as many disconnected clients, have a line of their own within `LINE_MS`.
const REFUSED_LINES_MAX: u64 = 10;

/// Lines about limits and refusals, over all shards: refusals come by the thousand, and an operator needs one line and a number.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    limits: [Line; Limited::REASONS.len()],
    /// About PUBLISH packets that were refused, and filters.
    pub(super) publishes: Line,
    pub(super) subscriptions: Line,
    pub(super) wills: Line,
    pub(super) connections: FewLines,
    pub(super) disconnects: FewLines,
}

#[derive(Debug, Default)]
pub(super) struct Line {
    /// Not in any line yet.
    untold: AtomicU64,
    /// Monotonic ms of the last line.
    told_at_ms: AtomicU64,
}

impl Lines {
    pub(crate) fn count(&self, reason: Limited) {
        self.limits[reason as usize].count();
    }

    pub(crate) fn due(&self, reason: Limited, now_ms: u64) -> Option<u64> {
        self.limits[reason as usize].due(now_ms)
    }
}

impl Line {
    pub(super) fn count(&self) {
        self.untold.fetch_add(1, Ordering::Relaxed);
    }

    /// How many the next line is about, if one is due and there is something to tell.
    pub(super) fn due(&self, now_ms: u64) -> Option<u64> {
        let told_at_ms = self.told_at_ms.load(Ordering::Relaxed);
        if self.untold.load(Ordering::Relaxed) == 0
            || (told_at_ms != 0 && now_ms < told_at_ms + LINE_MS)
        {
            return None;
        }
        // one shard tells it
        let mine = self.told_at_ms.compare_exchange(
            told_at_ms,
            now_ms,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        mine.ok()?;
        Some(self.untold.swap(0, Ordering::Relaxed))
    }
}

/// Lines that each tell their own case, as long as there are few of them.
#[derive(Debug, Default)]
pub(super) struct FewLines {
    /// Monotonic ms of the first of them.
    since_ms: AtomicU64,
    told: AtomicU64,
    pub(super) left_out: Line,
}

impl FewLines {
    /// Whether the case at hand has a line of its own; else it is counted.
    pub(super) fn may_tell(&self, now_ms: u64) -> bool {
        let since_ms = self.since_ms.load(Ordering::Relaxed);
        if now_ms >= since_ms + LINE_MS {
            // one shard begins anew
            let begun = self.since_ms.compare_exchange(
                since_ms,
                now_ms,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
            if begun.is_ok() {
                self.told.store(0, Ordering::Relaxed);
            }
        }
        let is_told = self.told.fetch_add(1, Ordering::Relaxed) < REFUSED_LINES_MAX;
        if !is_told {
            self.left_out.count();
        }
        is_told
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_stand_at_their_own_places() {
        for (index, (reason, _)) in Limited::REASONS.iter().enumerate() {
            assert_eq!(*reason as usize, index);
        }
    }

    #[test]
    fn a_line_per_second_and_reason_tells_all() {
        let lines = Lines::default();
        let (rate, levels) = (Limited::ConnectRate, Limited::TopicLevels);
        assert_eq!(lines.due(rate, 5000), None);
        lines.count(rate);
        assert_eq!(lines.due(rate, 5000), Some(1));
        for _ in 0..1000 {
            lines.count(rate);
            assert_eq!(lines.due(rate, 5999), None);
        }
        lines.count(levels);
        assert_eq!(lines.due(levels, 5999), Some(1));
        assert_eq!(lines.due(rate, 6000), Some(1000));
        assert_eq!(lines.due(rate, 7000), None);
    }

    #[test]
    fn few_refused_connections_have_lines_and_the_others_are_counted() {
        let lines = FewLines::default();
        let told = |now_ms| (0..1000).filter(|_| lines.may_tell(now_ms)).count() as u64;
        assert_eq!(told(5000), REFUSED_LINES_MAX);
        assert_eq!(told(5999), 0);
        assert_eq!(lines.left_out.due(5999), Some(2000 - REFUSED_LINES_MAX));
        assert!(lines.may_tell(6000));
        assert_eq!(lines.left_out.due(7000), None);
    }
}
