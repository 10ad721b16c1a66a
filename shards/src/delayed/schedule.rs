// SPDX-License-Identifier: Apache-2.0
//! The way of a delayed message through queues with fixed delays.
//!
//! A queue of level `n` holds each message for 2^`n` ticks, so it is in order of time. A message passes one level for each set
//! bit of its delay, from the highest down.

use super::delay::Delay;

/// Delays are rounded up to this.
const TICK_MS: u64 = 125;
/// Clocks are read in whole milliseconds, also when a queue moves to another calendar. That must not make a message early.
const MARGIN_MS: u64 = 10;

/// The clock by which a message is due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Clock {
    /// The broker's calendar, which nobody can set.
    #[default]
    Calendar,
    /// The machine's clock.
    Unix,
}

/// When a message is due, and how long it waits for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub(crate) clock: Clock,
    pub due_ms: u64,
    /// The whole delay; at least 1.
    pub(super) ticks: u32,
}

impl Schedule {
    /// For a message that arrives at the calendar time `now_ms`, when the machine's clock shows `unix_ms`.
    pub(crate) fn new(delay: Delay, now_ms: u64, unix_ms: u64) -> Self {
        let tick_after = |ms: u64| (now_ms + MARGIN_MS + ms).div_ceil(TICK_MS);
        let ticks = match delay {
            Delay::Secs(secs) => secs * 1000 / TICK_MS,
            Delay::UntilUnixSecs(secs) => {
                tick_after((secs * 1000).saturating_sub(unix_ms)) - tick_after(0)
            }
        };
        let ticks = u32::try_from(ticks).unwrap_or(u32::MAX).max(1);
        Self {
            clock: Clock::Calendar,
            due_ms: (tick_after(0) + u64::from(ticks)) * TICK_MS,
            ticks,
        }
    }

    /// As [`Self::new`], but by the machine's clock, so that a correction of that clock leaves the due time as it is.
    pub(crate) fn by_unix_time(delay: Delay, unix_ms: u64) -> Self {
        Self {
            clock: Clock::Unix,
            ..Self::new(delay, unix_ms, unix_ms)
        }
    }

    pub(crate) const fn first_level(self) -> u8 {
        self.ticks.ilog2() as u8
    }

    /// `None`: the message is due when it leaves `level`.
    pub(crate) fn level_after(self, level: u8) -> Option<u8> {
        let next = self.ticks_after(level).checked_ilog2();
        next.map(|level| level as u8)
    }

    /// When the message leaves a queue of this level. No later message of that queue is due before.
    #[must_use]
    pub fn leaves_ms(self, level: u8) -> u64 {
        let rest_ms = u64::from(self.ticks_after(level)) * TICK_MS;
        self.due_ms.saturating_sub(rest_ms)
    }

    fn ticks_after(self, level: u8) -> u32 {
        let span = 1_u32.checked_shl(level.into());
        span.map_or(self.ticks, |span| self.ticks % span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIX_MS: u64 = 1_800_000_000_321;

    #[test]
    fn a_message_is_never_early_and_spends_a_fixed_time_at_each_level() {
        for (now_ms, secs) in (7000..7130).zip([0, 1, 2, 7, 30, 3600, 42_949_669].repeat(20)) {
            let at_secs = UNIX_MS / 1000 + secs;
            for (delay, wait_ms) in [
                (Delay::Secs(secs), secs * 1000),
                (
                    Delay::UntilUnixSecs(at_secs),
                    (at_secs * 1000).saturating_sub(UNIX_MS),
                ),
            ] {
                let schedule = Schedule::new(delay, now_ms, UNIX_MS);
                let late_ms = schedule.due_ms - (now_ms + wait_ms);
                assert!((MARGIN_MS..2 * TICK_MS + MARGIN_MS).contains(&late_ms));
                let mut at_ms = (now_ms + MARGIN_MS).next_multiple_of(TICK_MS);
                let mut next = Some(schedule.first_level());
                while let Some(level) = next {
                    at_ms += TICK_MS << level;
                    assert_eq!(schedule.leaves_ms(level), at_ms);
                    next = schedule.level_after(level);
                }
                assert_eq!(at_ms, schedule.due_ms);
            }
        }
    }
}
