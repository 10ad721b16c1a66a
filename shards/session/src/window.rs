// SPDX-License-Identifier: Apache-2.0
//! How many messages of a shared group one member may hold.
//!
//! The window is what the member has acknowledged in the last two seconds. That doubles with each round trip of a fast
//! member, and stays small for a slow one. A member that collects messages and acknowledges them together would be starved by
//! that rule, so a *burst* of acknowledgements multiplies the window. Only acknowledgements enlarge it.
//!
//! Some clients do one job after the other and still send their acknowledgements together, as paho does at QoS 2. Such a *serial*
//! member takes as much longer as its window is larger, and is then held to two seconds of its pace.

/// The window before the first acknowledgement, and the least one afterwards: one message in work, and the next one at hand.
const FIRST_MESSAGES: u32 = 4;
const MESSAGES_MIN: u32 = 2;
/// Acknowledgements are counted in so many periods of this length.
const PERIODS: usize = 4;
const PERIOD_MS: u64 = 500;
const HELD_MS: u64 = PERIODS as u64 * PERIOD_MS;
const BURST_GROWTH: u32 = 8;
/// The growth for a serial member. It shows whether that member still is one.
const SERIAL_GROWTH: u32 = 2;
/// A burst lasts this part of the silence before it, and at most `BURST_MS_MAX`.
const SILENCE_PER_BURST: u64 = 8;
const BURST_MS_MAX: u64 = 1000;
/// After a burst that followed this much silence, the window stays until the next acknowledgement.
const BATCH_SILENCE_MS: u64 = 1000;

/// One member's window in one group. Times are monotonic milliseconds, unless they say otherwise.
#[derive(Debug)]
pub struct Window {
    held: u32,
    done: u64,
    /// Calendar time.
    since_ms: u64,
    /// The acknowledgements of each period, newest first, and their sum.
    recent: [u32; PERIODS],
    recent_sum: u32,
    period_ends_ms: u64,
    /// The last acknowledgement, or the last time that the member held nothing.
    silent_since_ms: u64,
    burst: Burst,
    /// The last burst that acknowledged all that the member held.
    last_whole: Burst,
}

#[derive(Clone, Copy, Debug, Default)]
struct Burst {
    silence_ms: u64,
    is_serial: bool,
    /// The largest window while this burst counts.
    ceiling: u32,
    ends_ms: u64,
    /// What the member held when the burst began, and how much it has acknowledged since.
    held: u32,
    acknowledged: u32,
    /// Until when the burst counts.
    lapses_ms: u64,
}

impl Burst {
    /// Three quarters count as all, since a few messages may have come after the member had closed its batch.
    #[inline]
    const fn is_whole(&self) -> bool {
        self.acknowledged >= MESSAGES_MIN && self.acknowledged >= self.held - self.held / 4
    }

    /// Whether a message took about as long as in `other`.
    fn has_pace_of(&self, other: &Self) -> bool {
        let own = self.silence_ms * u64::from(other.held);
        let others = other.silence_ms * u64::from(self.held);
        other.held > 0 && 2 * own.max(others) <= 3 * own.min(others)
    }

    /// Sets the ceiling by comparison with the whole burst `before`.
    #[cold]
    fn update_ceiling(&mut self, before: &Self) {
        let is_resized = self.held.max(before.held) >= 2 * self.held.min(before.held);
        self.is_serial = self.has_pace_of(before) && (is_resized || before.is_serial);
        if self.is_serial && is_resized {
            self.ceiling = (u64::from(self.held) * HELD_MS / self.silence_ms) as u32;
        } else if before.is_serial {
            self.ceiling = self.held * SERIAL_GROWTH;
        }
    }
}

impl Window {
    pub(crate) fn new() -> Self {
        Self {
            held: 0,
            done: 0,
            since_ms: 0,
            recent: [0; PERIODS],
            recent_sum: 0,
            period_ends_ms: 0,
            silent_since_ms: 0,
            burst: Burst::default(),
            last_whole: Burst::default(),
        }
    }

    /// The unacknowledged messages.
    #[inline]
    #[must_use]
    pub const fn held(&self) -> u32 {
        self.held
    }

    /// The messages that the member has acknowledged on this connection.
    #[must_use]
    pub const fn done(&self) -> u64 {
        self.done
    }

    /// The calendar time at which this connection was first considered for a message.
    #[must_use]
    pub const fn since_ms(&self) -> u64 {
        self.since_ms
    }

    /// About what the member has acknowledged in the last two seconds.
    #[must_use]
    pub fn recent(&self, now_ms: u64) -> u32 {
        let passed = self.passed_periods(now_ms);
        self.recent[..PERIODS - passed].iter().sum()
    }

    /// The acknowledgements per second, over the periods that have ended among the last two seconds.
    #[must_use]
    pub fn done_per_sec(&self, now_ms: u64) -> f64 {
        let is_current = now_ms < self.period_ends_ms;
        let unfinished = if is_current { self.recent[0] } else { 0 };
        let span_ms = (PERIODS as u32 - 1) * PERIOD_MS as u32;
        f64::from(self.recent(now_ms) - unfinished) * 1000.0 / f64::from(span_ms)
    }

    /// How many messages the member may hold.
    #[inline(always)]
    #[must_use]
    pub fn size(&self, now_ms: u64) -> u32 {
        let recent = match now_ms < self.period_ends_ms {
            true => self.recent_sum,
            false => self.recent(now_ms),
        };
        let burst = &self.burst;
        let size = match (now_ms < burst.lapses_ms, burst.is_whole()) {
            (true, true) => recent
                .max(burst.acknowledged.saturating_mul(BURST_GROWTH))
                .min(burst.ceiling),
            (true, false) => recent.min(burst.ceiling),
            (false, _) => recent,
        };
        let least = match self.done {
            0 => FIRST_MESSAGES,
            _ => MESSAGES_MIN,
        };
        size.max(least)
    }

    fn passed_periods(&self, now_ms: u64) -> usize {
        let late_ms = now_ms.checked_sub(self.period_ends_ms);
        late_ms.map_or(0, |ms| (ms / PERIOD_MS + 1).min(PERIODS as u64) as usize)
    }

    /// Notes that the member may get a message now.
    #[inline]
    pub(crate) const fn note_eligible(&mut self, now: crate::Now) {
        if self.held == 0 || self.since_ms == 0 {
            self.silent_since_ms = now.mono_ms;
            if self.since_ms == 0 {
                self.since_ms = now.wall_ms;
            }
        }
    }

    #[inline]
    pub(crate) const fn handle_sent(&mut self) {
        self.held += 1;
    }

    /// A message has left the member without an acknowledgement.
    pub(crate) const fn handle_removed(&mut self) {
        self.held = self.held.saturating_sub(1);
    }

    #[inline]
    pub(crate) fn handle_acknowledged(&mut self, now_ms: u64) {
        if now_ms >= self.period_ends_ms {
            self.begin_period(now_ms);
        }
        if now_ms > self.burst.ends_ms {
            self.begin_burst(now_ms);
        }
        self.burst.acknowledged = self.burst.acknowledged.saturating_add(1);
        self.recent[0] += 1;
        self.recent_sum += 1;
        self.silent_since_ms = now_ms;
        self.done += 1;
        self.handle_removed();
    }

    #[cold]
    fn begin_period(&mut self, now_ms: u64) {
        let passed = self.passed_periods(now_ms);
        self.recent.rotate_right(passed % PERIODS);
        self.recent[..passed].fill(0);
        self.recent_sum = self.recent.iter().sum();
        self.period_ends_ms = (now_ms / PERIOD_MS + 1) * PERIOD_MS;
    }

    fn begin_burst(&mut self, now_ms: u64) {
        let silence_ms = now_ms.saturating_sub(self.silent_since_ms);
        if self.burst.is_whole() {
            self.last_whole = self.burst;
        }
        self.burst = Burst {
            silence_ms,
            is_serial: false,
            ceiling: u32::MAX,
            ends_ms: now_ms + (silence_ms / SILENCE_PER_BURST).min(BURST_MS_MAX),
            held: self.held,
            acknowledged: 0,
            lapses_ms: match silence_ms {
                BATCH_SILENCE_MS.. => u64::MAX,
                _ => now_ms + HELD_MS,
            },
        };
        if silence_ms >= BATCH_SILENCE_MS {
            self.burst.update_ceiling(&self.last_whole);
        }
    }

    /// Forgets all that the last connection has shown.
    pub(crate) fn restart(&mut self) {
        *self = Self {
            held: self.held,
            ..Self::new()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Now;

    const START_MS: u64 = 1_000_000;

    fn fill(window: &mut Window, mono_ms: u64) {
        let wall_ms = mono_ms;
        window.note_eligible(Now { mono_ms, wall_ms });
        while window.held() < window.size(mono_ms).min(8192) {
            window.handle_sent();
        }
    }

    /// What a member with a backlog holds after each of its rounds, in which it waits and then acknowledges up to `batch`.
    fn holdings(wait_ms: u64, batch: u32, rounds: u64) -> Vec<u32> {
        let mut window = Window::new();
        fill(&mut window, START_MS);
        let round = |number| {
            let now_ms = START_MS + number * wait_ms;
            for _ in 0..window.held().min(batch) {
                window.handle_acknowledged(now_ms);
                fill(&mut window, now_ms);
            }
            window.held()
        };
        (1..=rounds).map(round).collect()
    }

    #[test]
    fn a_worker_that_does_one_job_after_the_other_holds_two_seconds_of_them() {
        for (job_ms, least, most) in [(10, 150, 200), (500, 3, 4), (10_000, 2, 3)] {
            let held = holdings(job_ms, 1, 1000);
            assert!(held.iter().all(|held| *held <= most), "{job_ms}: {held:?}");
            assert!(held[999] >= least, "{job_ms}: {held:?}");
        }
    }

    #[test]
    fn a_member_that_acknowledges_batches_gets_a_full_one_after_three() {
        let held = holdings(10_000, 1000, 20);
        assert_eq!(held[..2], [32, 256]);
        assert!(held[2..].iter().all(|held| *held >= 1000), "{held:?}");
    }

    /// As `holdings`, for a member that acknowledges all at once, after as long as `wait_ms` says for a round and a holding.
    fn batches(wait_ms: impl Fn(u32, u64) -> u64) -> Vec<u32> {
        let (mut window, mut now_ms) = (Window::new(), START_MS);
        fill(&mut window, now_ms);
        let round = |number| {
            now_ms += wait_ms(number, window.held().into());
            for _ in 0..window.held() {
                window.handle_acknowledged(now_ms);
                fill(&mut window, now_ms);
            }
            window.held()
        };
        (0..30).map(round).collect()
    }

    #[test]
    fn a_serial_worker_that_acknowledges_together_holds_four_seconds_of_jobs_at_most() {
        for (job_ms, least, most) in [(10, 200, 400), (50, 40, 80), (200, 10, 20), (5000, 2, 4)] {
            let held = batches(|_, held| held * job_ms);
            let is_right = |held| (least..=most).contains(held);
            assert!(held[2..].iter().all(is_right), "{job_ms}: {held:?}");
        }
    }

    #[test]
    fn a_member_with_a_timer_that_was_taken_for_serial_gets_a_full_batch() {
        let held = batches(|round, _| if round == 0 { 1250 } else { 10_000 });
        assert_eq!(held[..6], [32, 6, 12, 96, 768, 6144]);
        let held = batches(|round, held| if round < 9 { held * 5000 } else { 10_000 });
        assert!(held[15] >= 1000, "{held:?}");
    }

    #[test]
    fn a_distant_member_fills_its_link_within_a_second() {
        assert_eq!(holdings(100, u32::MAX, 10)[9], 8192);
    }

    #[test]
    fn silence_only_shrinks_a_window() {
        let mut window = Window::new();
        fill(&mut window, START_MS);
        assert_eq!(window.size(START_MS + 3_600_000), FIRST_MESSAGES);
        for now_ms in START_MS..START_MS + 1000 {
            window.handle_acknowledged(now_ms);
            fill(&mut window, now_ms);
        }
        assert_eq!(window.size(START_MS + 1000), 1000);
        assert_eq!(window.size(START_MS + 4000), MESSAGES_MIN);
    }
}
