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
//! is sent is handed over at once. An acknowledgement of what the store has already is not what anybody waits for,
//! and brings the messages of that moment with it: it has more time.

use hashbrown::{HashMap, HashSet};

use crate::slot::SessionSlot;

/// Between two looks at the messages of a batch (ms): clients that are near acknowledge in less, and a commit takes up to as
/// long on an ordinary disk.
const INTERVAL_MS: u64 = 16;
/// How long a client is taken for slow after it did not acknowledge in time (ms).
const SLOW_MS: u64 = 1000;
/// With more messages that are late, several of each client, it is not their clients that are slow, but the broker or the machine:
/// if all of them were handed over it would never catch up, so the batch lasts longer.
const LATE_MAX: usize = 64;
const LATE_PER_CLIENT: usize = 4;
/// So many of them are looked at for that.
const LOOKED_AT: usize = 1024;
/// A batch goes after so long, whatever is in it (ms); so much later while the broker catches up.
const LASTS_MS: u64 = 200;
const CATCHES_UP_MS: u64 = 1800;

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

    /// The message at a place of the batch has gone.
    pub(crate) const fn removed(&mut self, place: usize) {
        if place < self.old {
            self.old_left -= 1;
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

    /// Looks at the batch, if it is time to: at so many places, and at the sessions whose acknowledgements it waits for, with the
    /// places of their messages.
    pub(crate) fn look(
        &mut self,
        now_ms: u64,
        places: usize,
        recent: impl ExactSizeIterator<Item = (SessionSlot, usize)> + Clone,
    ) {
        if self.is_over || now_ms < self.looks_at_ms {
            return;
        }
        if self.looks_at_ms == 0 {
            self.ends_ms = now_ms + LASTS_MS;
        }
        let late = recent.clone().filter(|(_, place)| *place < self.old);
        let is_behind = self.old_left > LATE_MAX
            && has_several_of_each(late.clone().map(|(session, _)| session));
        let more_ms = if is_behind { CATCHES_UP_MS } else { 0 };
        if self.old_left > 0 && !is_behind || now_ms >= self.ends_ms + more_ms {
            self.is_over = true;
            self.slow.retain(|_, until_ms| *until_ms > now_ms);
            if !is_behind {
                self.slow
                    .extend(late.map(|(session, _)| (session, now_ms + SLOW_MS)));
            }
        } else {
            self.looks_at_ms = now_ms + INTERVAL_MS;
            (self.old, self.old_left) = (places, recent.len());
        }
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

    #[test]
    fn a_batch_waits_for_the_oldest_acknowledgement_and_no_longer() {
        let mut delay = CommitDelay::default();
        delay.look(100, 2, [(slot(7), 0), (slot(8), 1)].into_iter());
        assert_eq!(delay.looks_at_ms(false), Some(100 + INTERVAL_MS));
        // both are acknowledged, and another one has come
        delay.removed(0);
        delay.removed(1);
        delay.look(100 + INTERVAL_MS, 3, [(slot(9), 2)].into_iter());
        assert!(!delay.is_over());
        // before its time nothing is looked at
        let now_ms = 100 + 2 * INTERVAL_MS;
        delay.look(now_ms - 1, 4, [(slot(9), 2), (slot(7), 3)].into_iter());
        assert!(!delay.is_over());
        delay.look(now_ms, 4, [(slot(9), 2), (slot(7), 3)].into_iter());
        assert!(delay.is_over());
        assert_eq!(delay.looks_at_ms(false), None);
        assert!(delay.is_slow(slot(9), now_ms) && !delay.is_slow(slot(7), now_ms));
        assert!(!delay.is_slow(slot(9), now_ms + SLOW_MS));
        delay.begin();
        assert!(!delay.is_over());
    }

    #[test]
    fn nobody_is_slow_where_the_broker_is_behind() {
        for (count, clients, is_slow) in [
            (LATE_MAX + 4, (LATE_MAX + 4) / LATE_PER_CLIENT, false),
            (LATE_MAX + 4, (LATE_MAX + 4) / LATE_PER_CLIENT + 1, true),
            (LATE_MAX, 1, true),
        ] {
            let mut delay = CommitDelay::default();
            let late = || (0..count).map(|place| (slot(place % clients), place));
            let mut now_ms = 100;
            delay.look(now_ms, count, late());
            while !delay.is_over() {
                now_ms = delay.looks_at_ms(false).expect("it looks again");
                delay.look(now_ms, count, late());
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
            delay.look(now_ms, 1, std::iter::empty());
            now_ms = delay.looks_at_ms(true).unwrap_or(now_ms);
        }
        assert!((LASTS_MS..2 * LASTS_MS).contains(&now_ms));
    }

    #[test]
    fn whoever_waits_ends_it() {
        let mut delay = CommitDelay::default();
        delay.look(1, 1, std::iter::empty());
        delay.end();
        assert!(delay.is_over());
        assert_eq!(delay.looks_at_ms(false), None);
    }
}
