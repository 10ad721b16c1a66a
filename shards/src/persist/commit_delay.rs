// SPDX-License-Identifier: Apache-2.0
//! How long the batch that gathers is not handed over, because acknowledgements of subscribers may empty it first.
//!
//! ```text
//!   looked at        looked at again: the first message is still there
//!      │ message, message, message … │
//!      ├──────── INTERVAL ───────────┤──► handed over; who had not acknowledged is slow for a while
//! ```
//!
//! A message is there for one to two intervals at most, unless many are late and the broker itself is behind. What a slow client
//! is sent is handed over at once. An acknowledgement of what the store has already is not what anybody waits for:
//! it has more time, and goes without the messages of that moment.

use hashbrown::{HashMap, HashSet};

use crate::persist::in_flight::InFlight;
use crate::slot::SessionSlot;

/// Between two looks at the messages of a batch (ms): clients that are near acknowledge in less, and a commit takes up to as
/// long on an ordinary disk.
const INTERVAL_MS: u64 = 16;
/// With so many messages in flight for each millisecond, the interval is longer. Writing them takes about half of it, so a
/// busy shard that shares its core with the store still catches up.
const IN_FLIGHT_PER_MS: usize = 100;
const INTERVAL_MAX_MS: u64 = 250;
/// How long a client is taken for slow after it did not acknowledge in time (ms).
const SLOW_MS: u64 = 1000;
/// With more messages that are late, several of each client, it is not their clients that are slow, but the broker or the machine:
/// if all of them were handed over it would never catch up, so the batch lasts longer.
const LATE_MAX: usize = 64;
const LATE_PER_CLIENT: usize = 4;
/// So many of them are looked at for that.
const LOOKED_AT: usize = 1024;
/// Acknowledgements go after so long (ms); late messages so much later while the broker catches up.
const LASTS_MS: u64 = 200;
/// A peer's whole stream may wait for the batch, so the sum stays well below `link-stall`.
const CATCHES_UP_MS: u64 = 200;

#[derive(Debug, Default)]
pub(crate) struct CommitDelay {
    /// The batch goes as soon as it can.
    is_over: bool,
    /// When the messages in it are looked at next (monotonic ms); 0: it is new.
    looks_at_ms: u64,
    /// When it goes in any case, unless the broker is behind.
    ends_ms: u64,
    /// Places that were there at the last look, and how many messages in them are still to be acknowledged.
    old: usize,
    old_left: usize,
    /// Session slots of slow clients, and until when.
    slow: HashMap<SessionSlot, u64, foldhash::fast::RandomState>,
}

impl CommitDelay {
    /// Somebody waits for the batch, or something in it is not taken away by an acknowledgement.
    pub(crate) const fn end(&mut self) {
        self.is_over = true;
    }

    pub(crate) const fn is_over(&self) -> bool {
        self.is_over
    }

    /// Another batch gathers.
    pub(crate) const fn begin(&mut self) {
        self.is_over = false;
        self.looks_at_ms = 0;
        (self.old, self.old_left) = (0, 0);
    }

    /// The message at a place of the batch was acknowledged before it was handed over, so its client is not slow.
    #[inline]
    pub(crate) fn removed(&mut self, session: SessionSlot, place: usize) {
        if place < self.old {
            self.old_left -= 1;
        }
        if !self.slow.is_empty() {
            self.slow.remove(&session);
        }
    }

    /// When to look at the batch next, whether or not there are messages in it.
    pub(crate) fn looks_at_ms(&self, is_idle: bool) -> Option<u64> {
        let at_ms = if is_idle {
            self.ends_ms
        } else {
            self.looks_at_ms
        };
        (!self.is_over && self.looks_at_ms > 0).then_some(at_ms)
    }

    /// Looks at a batch with so many places, if it is time to. True: no message is late, but the rest of the batch is due.
    pub(super) fn look(&mut self, now_ms: u64, places: usize, in_flight: &InFlight) -> bool {
        if self.is_over {
            return false;
        }
        if self.looks_at_ms == 0 {
            self.ends_ms = now_ms + LASTS_MS;
        }
        let is_due = now_ms >= self.ends_ms;
        if is_due && in_flight.is_empty() {
            self.is_over = true;
        }
        if self.is_over || now_ms < self.looks_at_ms {
            return false;
        }
        let has_late = self.old_left > 0;
        let late = || in_flight.sessions_below(self.old);
        if has_late && !(self.old_left > LATE_MAX && has_several_of_each(late())) {
            self.is_over = true;
            self.slow.retain(|_, until_ms| *until_ms > now_ms);
            self.slow
                .extend(late().map(|session| (session, now_ms + SLOW_MS)));
        } else if has_late && now_ms >= self.ends_ms + CATCHES_UP_MS {
            self.is_over = true;
        } else {
            let interval_ms = (in_flight.len() / IN_FLIGHT_PER_MS) as u64;
            self.looks_at_ms = now_ms + interval_ms.clamp(INTERVAL_MS, INTERVAL_MAX_MS);
            (self.old, self.old_left) = (places, in_flight.len());
        }
        is_due && !has_late
    }

    /// The client of a session did not acknowledge in time a while ago.
    pub(crate) fn is_slow(&self, session: SessionSlot, now_ms: u64) -> bool {
        !self.slow.is_empty() && self.slow.get(&session).is_some_and(|until| *until > now_ms)
    }
}

/// On average.
fn has_several_of_each(late: impl Iterator<Item = SessionSlot>) -> bool {
    let mut count = 0;
    let looked_at = late.take(LOOKED_AT).inspect(|_| count += 1);
    let clients: HashSet<SessionSlot, foldhash::fast::RandomState> = looked_at.collect();
    count >= LATE_PER_CLIENT * clients.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn slot(index: usize) -> SessionSlot {
        SessionSlot::new(index)
    }

    /// Messages as (session, place).
    fn in_flight(messages: impl IntoIterator<Item = (usize, usize)>) -> InFlight {
        let mut in_flight = InFlight::default();
        for (session, place) in messages {
            in_flight.insert(slot(session), place as u64, place as u32);
        }
        in_flight
    }

    #[test]
    fn acknowledgements_are_due_without_the_messages_that_are_not_late() {
        let mut delay = CommitDelay::default();
        let (mut now_ms, mut place) = (100, 0);
        while !delay.look(now_ms, place + 1, &in_flight([(7, place)])) {
            delay.removed(slot(7), place);
            now_ms = delay.looks_at_ms(false).expect("it is not over");
            place += 1;
        }
        assert!((LASTS_MS..LASTS_MS + INTERVAL_MS).contains(&(now_ms - 100)));
        assert!(!delay.is_over());
    }

    #[test]
    fn messages_have_more_time_the_longer_it_takes_to_write_them() {
        for (count, interval_ms) in [
            (1_000, INTERVAL_MS),
            (10_000, 100),
            (80_000, INTERVAL_MAX_MS),
        ] {
            let mut delay = CommitDelay::default();
            delay.look(1, count, &in_flight((0..count).map(|place| (0, place))));
            assert_eq!(delay.looks_at_ms(false), Some(1 + interval_ms));
        }
    }

    #[test]
    fn a_batch_waits_for_the_oldest_acknowledgement_and_no_longer() {
        let mut delay = CommitDelay::default();
        delay.look(100, 2, &in_flight([(7, 0), (8, 1)]));
        assert_eq!(delay.looks_at_ms(false), Some(100 + INTERVAL_MS));
        // both are acknowledged, and another one has come
        delay.removed(slot(7), 0);
        delay.removed(slot(8), 1);
        delay.look(100 + INTERVAL_MS, 3, &in_flight([(9, 2)]));
        assert!(!delay.is_over());
        // before its time nothing is looked at
        let now_ms = 100 + 2 * INTERVAL_MS;
        delay.look(now_ms - 1, 4, &in_flight([(9, 2), (7, 3)]));
        assert!(!delay.is_over());
        delay.look(now_ms, 4, &in_flight([(9, 2), (7, 3)]));
        assert!(delay.is_over());
        assert_eq!(delay.looks_at_ms(false), None);
        assert!(delay.is_slow(slot(9), now_ms) && !delay.is_slow(slot(7), now_ms));
        assert!(!delay.is_slow(slot(9), now_ms + SLOW_MS));
        delay.begin();
        assert!(!delay.is_over());
        delay.removed(slot(9), 0);
        assert!(!delay.is_slow(slot(9), now_ms));
    }

    #[test]
    fn nobody_is_slow_where_the_broker_is_behind() {
        for (count, clients, is_slow) in [
            (LATE_MAX + 4, (LATE_MAX + 4) / LATE_PER_CLIENT, false),
            (LATE_MAX + 4, (LATE_MAX + 4) / LATE_PER_CLIENT + 1, true),
            (LATE_MAX, 1, true),
        ] {
            let mut delay = CommitDelay::default();
            let late = in_flight((0..count).map(|place| (place % clients, place)));
            let mut now_ms = 100;
            delay.look(now_ms, count, &late);
            while !delay.is_over() {
                now_ms = delay.looks_at_ms(false).expect("it looks again");
                delay.look(now_ms, count, &late);
            }
            assert_eq!(delay.is_slow(slot(0), now_ms), is_slow);
            let waits_ms = if is_slow {
                INTERVAL_MS
            } else {
                LASTS_MS + CATCHES_UP_MS
            };
            assert!((waits_ms..waits_ms + INTERVAL_MS).contains(&(now_ms - 100)));
        }
    }

    #[test]
    fn a_batch_without_messages_goes_some_time() {
        let mut delay = CommitDelay::default();
        let mut now_ms = 5;
        while !delay.is_over() {
            delay.look(now_ms, 1, &InFlight::default());
            now_ms = delay.looks_at_ms(true).unwrap_or(now_ms);
        }
        assert!((LASTS_MS..2 * LASTS_MS).contains(&now_ms));
    }

    #[test]
    fn whoever_waits_ends_it() {
        let mut delay = CommitDelay::default();
        delay.look(1, 1, &InFlight::default());
        delay.end();
        assert!(delay.is_over());
        assert_eq!(delay.looks_at_ms(false), None);
    }
}
