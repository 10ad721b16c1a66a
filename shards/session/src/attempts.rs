// SPDX-License-Identifier: Apache-2.0
//! How often a shared group's job has come back from its members, and whether that is the job's own fault.

/// A job that has come back this often is given out alone.
const SUSPECT_COUNT: u16 = 2;
const EVIDENCE_BIT: u32 = 1 << u16::BITS;

/// The failed attempts at a job. Stores and peers get its words, which are part of their formats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempts {
    count: u16,
    has_evidence: bool,
    /// The calendar time of the first failure (ms), in two halves, so that a message in flight needs no padding.
    first_ms: [u32; 2],
}

impl Attempts {
    /// The lowest `max-attempts` that can be kept: two attempts among other jobs, one alone, one that finds evidence, and the last.
    pub const LIMIT_MIN: u16 = SUSPECT_COUNT + 3;

    #[inline]
    #[must_use]
    pub const fn count(self) -> u16 {
        self.count
    }

    #[inline]
    #[must_use]
    pub const fn is_none(self) -> bool {
        self.count == 0
    }

    /// Whether the job is given out alone.
    #[inline]
    #[must_use]
    pub const fn is_suspect(self) -> bool {
        self.count >= SUSPECT_COUNT
    }

    #[must_use]
    pub const fn has_evidence(self) -> bool {
        self.has_evidence
    }

    /// Whether the job has failed alone, and no other is known to have succeeded. An outage looks the same.
    #[must_use]
    pub const fn lacks_evidence(self) -> bool {
        self.count > SUSPECT_COUNT && !self.has_evidence
    }

    /// Whether the job becomes a dead letter if its next attempt fails. `count_max` is `max-attempts`, where 0 is no limit.
    #[must_use]
    pub const fn is_last(self, count_max: u16) -> bool {
        self.is_suspect() && self.has_evidence && count_max > 0 && self.count >= count_max - 1
    }

    /// Whether only evidence is missing for the next attempt to be the last. A later job then has to go first, to provide that.
    #[must_use]
    pub const fn needs_probe(self, count_max: u16) -> bool {
        self.lacks_evidence() && count_max > 0 && self.count >= count_max - 1
    }

    pub const fn handle_failed(&mut self, wall_ms: u64) {
        if self.count == 0 {
            self.first_ms = [(wall_ms >> u32::BITS) as u32, wall_ms as u32];
        }
        self.count = self.count.saturating_add(1);
    }

    /// Notes that a job of the group has succeeded which was given out at the calendar time `given_ms`, or later. That is
    /// evidence only after this job's first failure, since an outage lets the jobs that began before it end well.
    pub const fn handle_success(&mut self, given_ms: u64) {
        let first_ms = (self.first_ms[0] as u64) << u32::BITS | self.first_ms[1] as u64;
        self.has_evidence |= self.count > 0 && given_ms >= first_ms;
    }

    #[must_use]
    pub const fn to_words(self) -> [u32; 3] {
        let flag = if self.has_evidence { EVIDENCE_BIT } else { 0 };
        [self.count as u32 | flag, self.first_ms[0], self.first_ms[1]]
    }

    #[must_use]
    pub const fn from_words([first, high, low]: [u32; 3]) -> Self {
        Self {
            count: first as u16,
            has_evidence: first & EVIDENCE_BIT != 0,
            first_ms: [high, low],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_MS: u64 = 1_800_000_000_000;

    fn failed(count: u64) -> Attempts {
        let mut attempts = Attempts::default();
        (0..count).for_each(|later_ms| attempts.handle_failed(FIRST_MS + later_ms));
        attempts
    }

    #[test]
    fn only_a_job_that_began_after_the_first_failure_is_evidence() {
        let mut attempts = failed(100);
        attempts.handle_success(FIRST_MS - 1);
        assert!(attempts.lacks_evidence() && !attempts.is_last(20));
        attempts.handle_success(FIRST_MS);
        assert!(attempts.is_last(20) && !attempts.is_last(0));
    }

    #[test]
    fn the_last_attempt_is_that_of_the_limit_and_never_one_among_neighbours() {
        for (count, count_max, is_last) in [(18, 20, false), (19, 20, true), (1, 1, false)] {
            let mut attempts = failed(count);
            attempts.handle_success(FIRST_MS);
            assert_eq!(attempts.is_last(count_max), is_last, "{count}");
        }
    }

    #[test]
    fn the_words_keep_their_format() {
        let mut attempts = failed(3);
        attempts.handle_success(FIRST_MS);
        assert_eq!(attempts.to_words(), [0x1_0003, 0x1a3, 0x185c_5000]);
        assert_eq!(Attempts::from_words(attempts.to_words()), attempts);
    }
}
