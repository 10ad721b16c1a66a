// SPDX-License-Identifier: Apache-2.0
//! Decides how long the open batch is held, because subscribers' acknowledgements may empty it first.
//!
//! ```text
//!   poll                      next poll
//!    │ message, message, message … │
//!    ├───────── interval ──────────┤──► a message from before the first poll is still there: it is late, so flush
//! ```
//!
//! A message is held for up to two intervals, or longer if so many are late that the broker itself must be behind. Unless
//! the broker is behind, a client with a late message counts as slow for a while, and its messages are not held. The
//! acknowledgement of a message that is stored already has no waiter. It is held longer, and then flushed without the
//! messages in flight.

use std::time::Duration;

use hashbrown::{HashMap, HashSet};

use crate::persist::in_flight::InFlight;
use crate::slot::SessionSlot;

/// The shortest interval between two checks for late messages (ms). Nearby clients acknowledge sooner, and a commit on an
/// ordinary disk can take this long too.
const INTERVAL_MS: u64 = 16;
/// Within its bounds, the interval is 1 ms per this many messages in flight. Writing the messages takes about half an
/// interval, so a busy shard that shares its core with the store still catches up.
const IN_FLIGHT_PER_MS: usize = 100;
const INTERVAL_MAX_MS: u64 = 250;
/// How long a client counts as slow after a late message, at most (ms).
const SLOW_MS: u64 = 1000;
/// With more late messages than this, and at least `LATE_PER_CLIENT` per client on average, the broker is behind and not its
/// clients. Writing all those messages would keep the broker from catching up, so the batch is held longer.
const LATE_MAX: usize = 64;
const LATE_PER_CLIENT: usize = 4;
/// Late messages that are sampled for the average per client.
const LATE_SAMPLE: usize = 1024;
/// How long after a batch's first poll its acknowledgements of stored messages are due (ms).
const ACKS_HOLD_MS: u64 = 200;
/// How much longer than `ACKS_HOLD_MS` late messages are held while the broker is behind (ms).
const CATCH_UP_MS: u64 = 200;

/// The longest time for which a shard holds a QoS 1 message back from its store, in the hope that the subscriber
/// acknowledges it first.
///
/// A peer's stream may wait for that message. With a shorter [`Limits::link_stall`](crate::Limits::link_stall), the peer
/// could take a healthy node for stalled.
// the sum: one interval before a `FlushAcks` restarts the clock, both holds, and one interval until the next poll
pub const COMMIT_HOLD_MAX: Duration =
    Duration::from_millis(INTERVAL_MAX_MS + ACKS_HOLD_MS + CATCH_UP_MS + INTERVAL_MAX_MS);

/// What to do with the open batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Keep the batch until [`CommitDelay::deadline_ms`].
    Hold,
    /// Commit the whole batch.
    Flush,
    /// Commit the acknowledgements of stored messages, and keep the messages in flight.
    FlushAcks,
}

#[derive(Debug, Default)]
pub(super) struct CommitDelay {
    /// The decision is `Flush` until the next batch begins.
    is_over: bool,
    /// When the current interval ends (monotonic ms); 0 before the batch's first poll.
    interval_ends_ms: u64,
    /// When the acknowledgements in the batch are due (monotonic ms).
    acks_due_ms: u64,
    /// The batch's next position when the current interval began. Messages below this position are late at the interval's
    /// end.
    old_positions: usize,
    /// How many messages below `old_positions` are still in flight.
    old_in_flight: usize,
    /// The sessions of slow clients, and until when each counts as slow (monotonic ms).
    slow: HashMap<SessionSlot, u64, foldhash::fast::RandomState>,
}

impl CommitDelay {
    /// Starts over for the next batch.
    pub(super) const fn begin(&mut self) {
        self.is_over = false;
        self.interval_ends_ms = 0;
        (self.old_positions, self.old_in_flight) = (0, 0);
    }

    /// Ends the hold, for example because something waits for the commit or a message is late.
    pub(super) const fn end(&mut self) {
        self.is_over = true;
    }

    pub(super) const fn is_over(&self) -> bool {
        self.is_over
    }

    /// The message at `position` was acknowledged while the batch was open, so its client is not slow.
    #[inline]
    pub(super) fn handle_cancelled(&mut self, session: SessionSlot, position: usize) {
        if position < self.old_positions {
            self.old_in_flight -= 1;
        }
        if !self.slow.is_empty() {
            self.slow.remove(&session);
        }
    }

    /// Whether the session's client has recently had a late message, and has since acknowledged no message of an open batch.
    pub(super) fn is_slow(&self, session: SessionSlot, now_ms: u64) -> bool {
        !self.slow.is_empty() && self.slow.get(&session).is_some_and(|until| *until > now_ms)
    }

    /// When to poll next (monotonic ms). `has_only_acks`: the batch has no message in flight.
    pub(super) fn deadline_ms(&self, has_only_acks: bool) -> Option<u64> {
        let at_ms = if has_only_acks {
            self.acks_due_ms
        } else {
            self.interval_ends_ms
        };
        (!self.is_over && self.interval_ends_ms > 0).then_some(at_ms)
    }

    /// Decides whether to hold or flush the open batch. `positions` counts its operations, including cancelled ones.
    pub(super) fn poll(&mut self, now_ms: u64, positions: usize, in_flight: &InFlight) -> Decision {
        if self.is_over {
            return Decision::Flush;
        }
        if self.interval_ends_ms == 0 {
            self.acks_due_ms = now_ms + ACKS_HOLD_MS;
        }
        let acks_are_due = now_ms >= self.acks_due_ms;
        if acks_are_due && in_flight.is_empty() {
            return self.flush();
        }
        if now_ms < self.interval_ends_ms {
            return Decision::Hold;
        }
        let has_late = self.old_in_flight > 0;
        if has_late {
            let late = || in_flight.sessions_below(self.old_positions);
            let is_broker_behind = self.old_in_flight > LATE_MAX && has_several_per_client(late());
            if !is_broker_behind {
                self.slow.retain(|_, until_ms| *until_ms > now_ms);
                self.slow
                    .extend(late().map(|session| (session, now_ms + SLOW_MS)));
                return self.flush();
            }
            if now_ms >= self.acks_due_ms + CATCH_UP_MS {
                return self.flush();
            }
        }
        let interval_ms = (in_flight.len() / IN_FLIGHT_PER_MS) as u64;
        self.interval_ends_ms = now_ms + interval_ms.clamp(INTERVAL_MS, INTERVAL_MAX_MS);
        (self.old_positions, self.old_in_flight) = (positions, in_flight.len());
        if acks_are_due && !has_late {
            Decision::FlushAcks
        } else {
            Decision::Hold
        }
    }

    const fn flush(&mut self) -> Decision {
        self.end();
        Decision::Flush
    }
}

/// Whether a sample of the late messages has `LATE_PER_CLIENT` of them for each client, on average.
fn has_several_per_client(late: impl Iterator<Item = SessionSlot>) -> bool {
    let mut count = 0;
    let sample = late.take(LATE_SAMPLE).inspect(|_| count += 1);
    let clients: HashSet<SessionSlot, foldhash::fast::RandomState> = sample.collect();
    count >= LATE_PER_CLIENT * clients.len()
}

#[cfg(test)]
mod tests {
    use super::Decision::{Flush, FlushAcks, Hold};
    use super::*;

    const fn slot(index: usize) -> SessionSlot {
        SessionSlot::new(index)
    }

    /// Messages as (session, position).
    fn in_flight(messages: impl IntoIterator<Item = (usize, usize)>) -> InFlight {
        let mut in_flight = InFlight::default();
        for (session, position) in messages {
            in_flight.insert(slot(session), position as u64, position as u32);
        }
        in_flight
    }

    /// Polls at each deadline while the batch is held. Returns the time of the flush.
    fn flushed_at(delay: &mut CommitDelay, mut now_ms: u64, messages: &InFlight) -> u64 {
        while delay.poll(now_ms, messages.len().max(1), messages) == Hold {
            now_ms = delay
                .deadline_ms(messages.is_empty())
                .expect("a held batch has a deadline");
        }
        assert!(delay.is_over());
        now_ms
    }

    #[test]
    fn acknowledgements_are_due_without_the_messages_that_are_not_late() {
        let mut delay = CommitDelay::default();
        let (mut now_ms, mut position) = (100, 0);
        let decision = loop {
            match delay.poll(now_ms, position + 1, &in_flight([(7, position)])) {
                Hold => delay.handle_cancelled(slot(7), position),
                decision => break decision,
            }
            now_ms = delay
                .deadline_ms(false)
                .expect("a held batch has a deadline");
            position += 1;
        };
        assert_eq!(decision, FlushAcks);
        assert!((ACKS_HOLD_MS..ACKS_HOLD_MS + INTERVAL_MS).contains(&(now_ms - 100)));
    }

    #[test]
    fn messages_have_more_time_the_longer_it_takes_to_write_them() {
        for (count, interval_ms) in [
            (1_000, INTERVAL_MS),
            (10_000, 100),
            (80_000, INTERVAL_MAX_MS),
        ] {
            let mut delay = CommitDelay::default();
            let messages = in_flight((0..count).map(|position| (0, position)));
            assert_eq!(delay.poll(1, count, &messages), Hold);
            assert_eq!(delay.deadline_ms(false), Some(1 + interval_ms));
        }
    }

    #[test]
    fn a_batch_waits_for_the_oldest_acknowledgement_and_no_longer() {
        let mut delay = CommitDelay::default();
        assert_eq!(delay.poll(100, 2, &in_flight([(7, 0), (8, 1)])), Hold);
        assert_eq!(delay.deadline_ms(false), Some(100 + INTERVAL_MS));
        // both messages are acknowledged, and a third arrives
        delay.handle_cancelled(slot(7), 0);
        delay.handle_cancelled(slot(8), 1);
        assert_eq!(delay.poll(100 + INTERVAL_MS, 3, &in_flight([(9, 2)])), Hold);
        // the third message is late only when the interval ends
        let (now_ms, messages) = (100 + 2 * INTERVAL_MS, in_flight([(9, 2), (7, 3)]));
        assert_eq!(delay.poll(now_ms - 1, 4, &messages), Hold);
        assert_eq!(delay.poll(now_ms, 4, &messages), Flush);
        assert_eq!(delay.deadline_ms(false), None);

        assert!(delay.is_slow(slot(9), now_ms) && !delay.is_slow(slot(7), now_ms));
        assert!(!delay.is_slow(slot(9), now_ms + SLOW_MS));
        delay.begin();
        assert!(!delay.is_over());
        delay.handle_cancelled(slot(9), 0);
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
            let late = in_flight((0..count).map(|position| (position % clients, position)));
            let now_ms = flushed_at(&mut delay, 100, &late);
            assert_eq!(delay.is_slow(slot(0), now_ms), is_slow);
            let held_ms = if is_slow {
                INTERVAL_MS
            } else {
                ACKS_HOLD_MS + CATCH_UP_MS
            };
            assert!((held_ms..held_ms + INTERVAL_MS).contains(&(now_ms - 100)));
        }
    }

    #[test]
    fn no_message_is_held_longer_than_the_published_maximum() {
        for count in [20_000, 25_000, 40_000] {
            let messages = in_flight((0..count).map(|position| (0, position)));
            // `count` earlier messages are acknowledged within the first interval, and `count` more arrive right after the
            // first poll
            let mut delay = CommitDelay::default();
            assert_eq!(delay.poll(1, count, &messages), Hold);
            (0..count).for_each(|position| delay.handle_cancelled(slot(0), position));
            let split_ms = delay
                .deadline_ms(false)
                .expect("a held batch has a deadline");
            assert_eq!(delay.poll(split_ms, 2 * count, &messages), FlushAcks);
            delay.begin();
            let held = Duration::from_millis(flushed_at(&mut delay, split_ms, &messages) - 1);
            assert!(held <= COMMIT_HOLD_MAX, "{count} messages: {held:?}");
        }
    }

    #[test]
    fn a_batch_of_acknowledgements_alone_is_flushed_when_they_are_due() {
        let now_ms = flushed_at(&mut CommitDelay::default(), 5, &InFlight::default());
        assert_eq!(now_ms, 5 + ACKS_HOLD_MS);
    }

    #[test]
    fn an_ended_hold_flushes_at_once() {
        let mut delay = CommitDelay::default();
        assert_eq!(delay.poll(1, 1, &InFlight::default()), Hold);
        delay.end();
        assert_eq!(delay.poll(1, 1, &InFlight::default()), Flush);
        assert_eq!(delay.deadline_ms(false), None);
    }
}
