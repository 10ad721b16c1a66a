// SPDX-License-Identifier: Apache-2.0
//! Decides how long the open batch is held, because subscribers' acknowledgements may empty it first.
//!
//! ```text
//!   poll                      next poll
//!    │ message, message, message … │
//!    ├───────── interval ──────────┤──► a message from before the first poll is still there: it is late, so flush
//! ```
//!
//! A message for a [quick](AckSpeeds) client is held for up to two intervals, or longer if so many are late that the broker
//! itself must be behind. Unless the broker is behind, a client with a late message counts as slow, and its messages are not
//! held. The acknowledgement of a message that is stored already has no waiter. It is held longer, and then flushed without
//! the messages in flight.

use std::time::Duration;

use hashbrown::HashSet;

use crate::persist::ack_speed::{AckSpeeds, Patience, QUICK_MS};
use crate::persist::in_flight::InFlight;
use crate::slot::SessionSlot;

/// The shortest interval between two checks for late messages (ms). Nearby clients acknowledge sooner, and a commit on an
/// ordinary disk can take this long too.
const INTERVAL_MS: u64 = 16;
/// Within its bounds, the interval is 1 ms per this many messages in flight. Writing the messages takes about half an
/// interval, so a busy shard that shares its core with the store still catches up.
const IN_FLIGHT_PER_MS: usize = 100;
const INTERVAL_MAX_MS: u64 = 250;
/// With this many operations in this batch or the last, the shard is busy. Its own queues then delay the acknowledgements,
/// so a whole interval counts as quick.
const BUSY_POSITIONS: usize = 128;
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
// the hold alone must not make a peer write its outboxes
const _: () = assert!(COMMIT_HOLD_MAX.as_millis() < corqtt_port::outbox::LAG_MIN.as_millis());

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
    /// When the batch's first message for a new client has had its time (monotonic ms).
    trial_ends_ms: Option<u64>,
    /// The operations of the previous batch, including cancelled ones.
    last_positions: usize,
    speeds: AckSpeeds,
}

impl CommitDelay {
    /// Starts over for the next batch. The last one had so many operations, including cancelled ones.
    pub(crate) const fn begin(&mut self, last_positions: usize) {
        self.is_over = false;
        self.last_positions = last_positions;
        self.trial_ends_ms = None;
        self.interval_ends_ms = 0;
        (self.old_positions, self.old_in_flight) = (0, 0);
    }

    /// Ends the hold, for example because something waits for the commit or a message is late.
    pub(crate) const fn end(&mut self) {
        self.is_over = true;
    }

    pub(crate) const fn is_over(&self) -> bool {
        self.is_over
    }

    const fn is_busy(&self, positions: usize) -> bool {
        positions >= BUSY_POSITIONS || self.last_positions >= BUSY_POSITIONS
    }

    const fn quick_ms(&self, positions: usize) -> u64 {
        if self.is_busy(positions) {
            INTERVAL_MS
        } else {
            QUICK_MS
        }
    }

    /// The message at `position` is in flight. The hold ends unless its client may be quick.
    #[inline]
    pub(super) fn handle_sent(
        &mut self,
        session: SessionSlot,
        seq: u64,
        position: usize,
        now_ms: u64,
    ) {
        let limit_ms = self.quick_ms(position);
        match self.speeds.handle_sent(session, seq, now_ms, limit_ms) {
            Patience::Full => {}
            Patience::Trial => _ = self.trial_ends_ms.get_or_insert(now_ms + QUICK_MS),
            Patience::None => self.end(),
        }
    }

    /// A message was acknowledged. `cancelled` is its position, if it was still in the batch of so many `positions`.
    #[inline]
    pub(super) fn handle_acknowledged(
        &mut self,
        session: SessionSlot,
        seq: u64,
        cancelled: Option<usize>,
        positions: usize,
        now_ms: u64,
    ) {
        if cancelled.is_some_and(|position| position < self.old_positions) {
            self.old_in_flight -= 1;
        }
        if cancelled.is_some() && self.is_busy(positions) {
            // the client has outrun the store
            self.speeds.mark_quick(session);
        } else {
            let limit_ms = self.quick_ms(positions);
            self.speeds
                .handle_acknowledged(session, seq, now_ms, limit_ms);
        }
    }

    /// When to poll next (monotonic ms). `has_only_acks`: the batch has no message in flight.
    pub(super) fn deadline_ms(&self, has_only_acks: bool) -> Option<u64> {
        let at_ms = if has_only_acks {
            self.acks_due_ms
        } else {
            self.interval_ends_ms
                .min(self.trial_ends_ms.unwrap_or(u64::MAX))
        };
        (!self.is_over && self.interval_ends_ms > 0).then_some(at_ms)
    }

    /// Decides whether to hold or flush the open batch. `positions` counts its operations, including cancelled ones.
    pub(crate) fn poll(&mut self, now_ms: u64, positions: usize, in_flight: &InFlight) -> Decision {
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
        if self.trial_ends_ms.take_if(|ends| now_ms >= *ends).is_some() && !self.is_busy(positions)
        {
            let mut sessions = in_flight.sessions_below(positions);
            if sessions.any(|session| self.speeds.is_on_trial(session)) {
                self.speeds.handle_failed_trial();
                return self.flush();
            }
        }
        if now_ms < self.interval_ends_ms {
            return Decision::Hold;
        }
        let has_late = self.old_in_flight > 0;
        if has_late {
            let late = || in_flight.sessions_below(self.old_positions);
            let is_broker_behind = self.old_in_flight > LATE_MAX && has_several_per_client(late());
            if !is_broker_behind {
                late().for_each(|session| self.speeds.mark_slow(session));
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

    /// A delay that knows the first sessions as quick.
    fn with_quick_clients() -> CommitDelay {
        let mut delay = CommitDelay::default();
        for session in (0..LATE_MAX).map(slot) {
            delay.handle_sent(session, 0, 0, 1);
            cancel(&mut delay, session, 0);
        }
        delay.begin(0);
        delay
    }

    fn cancel(delay: &mut CommitDelay, session: SessionSlot, position: usize) {
        delay.handle_acknowledged(session, 0, Some(position), position + 1, 1);
    }

    #[test]
    fn after_a_trial_in_vain_no_batch_is_held_for_the_next_newcomer() {
        let mut delay = CommitDelay::default();
        delay.handle_sent(slot(0), 0, 0, 1);
        assert_eq!(delay.poll(1, 1, &in_flight([(0, 0)])), Hold);
        assert_eq!(delay.poll(1 + QUICK_MS, 1, &in_flight([(0, 0)])), Flush);
        assert!(is_slow(&mut delay, slot(1), 2 + QUICK_MS));
    }

    /// Whether a message for the session ends the hold of the next batch.
    fn is_slow(delay: &mut CommitDelay, session: SessionSlot, now_ms: u64) -> bool {
        delay.begin(0);
        delay.handle_sent(session, 1, 0, now_ms);
        delay.is_over()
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
        let mut delay = with_quick_clients();
        let (mut now_ms, mut position) = (100, 0);
        let decision = loop {
            match delay.poll(now_ms, position + 1, &in_flight([(7, position)])) {
                Hold => cancel(&mut delay, slot(7), position),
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
            let mut delay = with_quick_clients();
            let messages = in_flight((0..count).map(|position| (0, position)));
            assert_eq!(delay.poll(1, count, &messages), Hold);
            assert_eq!(delay.deadline_ms(false), Some(1 + interval_ms));
        }
    }

    #[test]
    fn a_batch_waits_for_the_oldest_acknowledgement_and_no_longer() {
        let mut delay = with_quick_clients();
        assert_eq!(delay.poll(100, 2, &in_flight([(7, 0), (8, 1)])), Hold);
        assert_eq!(delay.deadline_ms(false), Some(100 + INTERVAL_MS));
        // both messages are acknowledged, and a third arrives
        cancel(&mut delay, slot(7), 0);
        cancel(&mut delay, slot(8), 1);
        assert_eq!(delay.poll(100 + INTERVAL_MS, 3, &in_flight([(9, 2)])), Hold);
        // the third message is late only when the interval ends
        let (now_ms, messages) = (100 + 2 * INTERVAL_MS, in_flight([(9, 2), (7, 3)]));
        assert_eq!(delay.poll(now_ms - 1, 4, &messages), Hold);
        assert_eq!(delay.poll(now_ms, 4, &messages), Flush);
        assert_eq!(delay.deadline_ms(false), None);

        assert!(!is_slow(&mut delay, slot(7), now_ms));
        assert!(is_slow(&mut delay, slot(9), now_ms + 60_000));
    }

    #[test]
    fn a_new_client_holds_a_batch_only_briefly_unless_the_shard_is_busy() {
        for (count, held_ms) in [(1, QUICK_MS), (BUSY_POSITIONS, INTERVAL_MS)] {
            let mut delay = CommitDelay::default();
            (0..count).for_each(|at| delay.handle_sent(slot(at), 0, at, 100));
            let messages = in_flight((0..count).map(|at| (at, at)));
            assert_eq!(flushed_at(&mut delay, 100, &messages), 100 + held_ms);
        }
    }

    #[test]
    fn a_slow_client_that_outruns_the_store_is_quick_only_if_the_shard_is_busy() {
        for (positions, stays_slow) in [(1, true), (BUSY_POSITIONS, false)] {
            let mut delay = with_quick_clients();
            let now_ms = flushed_at(&mut delay, 100, &in_flight([(0, 0)]));
            assert!(is_slow(&mut delay, slot(0), now_ms));
            delay.handle_acknowledged(slot(0), 1, Some(0), positions, now_ms + 30);
            assert_eq!(is_slow(&mut delay, slot(0), now_ms + 30), stays_slow);
        }
    }

    #[test]
    fn nobody_is_slow_where_the_broker_is_behind() {
        for (count, clients, are_slow) in [
            (LATE_MAX + 4, (LATE_MAX + 4) / LATE_PER_CLIENT, false),
            (LATE_MAX + 4, (LATE_MAX + 4) / LATE_PER_CLIENT + 1, true),
            (LATE_MAX, 1, true),
        ] {
            let mut delay = with_quick_clients();
            let late = in_flight((0..count).map(|position| (position % clients, position)));
            let now_ms = flushed_at(&mut delay, 100, &late);
            assert_eq!(is_slow(&mut delay, slot(0), now_ms), are_slow);
            let held_ms = if are_slow {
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
            let mut delay = with_quick_clients();
            assert_eq!(delay.poll(1, count, &messages), Hold);
            (0..count).for_each(|position| cancel(&mut delay, slot(0), position));
            let split_ms = delay
                .deadline_ms(false)
                .expect("a held batch has a deadline");
            assert_eq!(delay.poll(split_ms, 2 * count, &messages), FlushAcks);
            delay.begin(0);
            let held = Duration::from_millis(flushed_at(&mut delay, split_ms, &messages) - 1);
            assert!(held <= COMMIT_HOLD_MAX, "{count} messages: {held:?}");
        }
    }

    #[test]
    fn a_batch_of_acknowledgements_alone_is_flushed_when_they_are_due() {
        let now_ms = flushed_at(&mut with_quick_clients(), 5, &InFlight::default());
        assert_eq!(now_ms, 5 + ACKS_HOLD_MS);
    }

    #[test]
    fn an_ended_hold_flushes_at_once() {
        let mut delay = with_quick_clients();
        assert_eq!(delay.poll(1, 1, &InFlight::default()), Hold);
        delay.end();
        assert_eq!(delay.poll(1, 1, &InFlight::default()), Flush);
        assert_eq!(delay.deadline_ms(false), None);
    }
}
