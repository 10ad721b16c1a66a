// SPDX-License-Identifier: Apache-2.0
//! Learns which subscribers acknowledge so quickly that holding a batch for them is worth the publishers' wait.
//!
//! One message at a time is timed for each client that is not known to be quick. A reused slot inherits what is known of its
//! former session, which the next message corrects.

use crate::slot::SessionSlot;

/// A client that acknowledges within this time is quick (ms). It is about the time of a commit on a fast disk.
pub(super) const QUICK_MS: u64 = 2;
/// A timed message that has no acknowledgement after this time is forgotten, and the next one is timed (ms).
const TIMED_MAX_MS: u64 = 1000;

/// How long a batch may be held for a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    /// Until the message is late.
    Full,
    /// For [`QUICK_MS`]: it is the first message of its client.
    Trial,
    None,
}

#[derive(Clone, Copy, Debug, Default)]
enum Speed {
    #[default]
    Unknown,
    Quick,
    Slow,
    /// A message is being timed. Only the low bits of its numbers are kept, because every session has such an entry.
    Timed {
        is_first: bool,
        seq: u16,
        sent_ms: u32,
    },
}

#[derive(Debug, Default)]
pub(super) struct AckSpeeds {
    /// By session slot.
    speeds: Vec<Speed>,
    /// The last client that was tried was slow. The next probably is too, so no batch is held for its first message.
    are_newcomers_slow: bool,
}

impl AckSpeeds {
    /// A QoS 1 message goes to the session's client. `limit_ms` is the longest time that counts as quick now.
    #[inline]
    pub(super) fn handle_sent(
        &mut self,
        session: SessionSlot,
        seq: u64,
        now_ms: u64,
        limit_ms: u64,
    ) -> Patience {
        match self.speeds.get(session.index()) {
            Some(Speed::Quick) => Patience::Full,
            _ => self.time(session, seq, now_ms, limit_ms),
        }
    }

    fn time(&mut self, session: SessionSlot, seq: u64, now_ms: u64, limit_ms: u64) -> Patience {
        if self.speeds.len() <= session.index() {
            self.speeds.resize(session.index() + 1, Speed::Unknown);
        }
        let speed = &mut self.speeds[session.index()];
        if let Speed::Timed {
            is_first, sent_ms, ..
        } = *speed
            && let age_ms @ ..=TIMED_MAX_MS = age_ms(sent_ms, now_ms)
        {
            // the trial of the first message covers those that follow at once
            let is_on_trial = is_first && age_ms <= limit_ms;
            return if is_on_trial {
                Patience::Full
            } else {
                Patience::None
            };
        }
        let is_first = matches!(speed, Speed::Unknown);
        *speed = Speed::Timed {
            is_first,
            seq: seq as u16,
            sent_ms: now_ms as u32,
        };
        if is_first && !self.are_newcomers_slow {
            Patience::Trial
        } else {
            Patience::None
        }
    }

    /// The message `seq` has left the session's queue, usually through an acknowledgement.
    #[inline]
    pub(super) fn handle_acknowledged(
        &mut self,
        session: SessionSlot,
        acknowledged: u64,
        now_ms: u64,
        limit_ms: u64,
    ) {
        if let Some(speed) = self.speeds.get_mut(session.index())
            && let Speed::Timed {
                is_first,
                seq,
                sent_ms,
            } = *speed
            && seq == acknowledged as u16
        {
            let is_quick = age_ms(sent_ms, now_ms) <= limit_ms;
            *speed = if is_quick { Speed::Quick } else { Speed::Slow };
            if is_first {
                self.are_newcomers_slow = !is_quick;
            }
        }
    }

    /// The session has had a message.
    #[inline]
    pub(super) fn mark_quick(&mut self, session: SessionSlot) {
        self.speeds[session.index()] = Speed::Quick;
    }

    /// The session has had a message.
    pub(super) fn mark_slow(&mut self, session: SessionSlot) {
        self.speeds[session.index()] = Speed::Slow;
    }

    /// A batch was held in vain. A distant client's acknowledgement would say so only many messages later.
    pub(super) const fn handle_failed_trial(&mut self) {
        self.are_newcomers_slow = true;
    }

    /// Whether the session's first message has had no acknowledgement yet.
    pub(super) fn is_on_trial(&self, session: SessionSlot) -> bool {
        matches!(
            self.speeds[session.index()],
            Speed::Timed { is_first: true, .. }
        )
    }
}

const fn age_ms(sent_ms: u32, now_ms: u64) -> u64 {
    (now_ms as u32).wrapping_sub(sent_ms) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a message at `now_ms`, and acknowledges it after `delay_ms`.
    fn exchange(speeds: &mut AckSpeeds, session: usize, now_ms: u64, delay_ms: u64) -> Patience {
        let (session, seq) = (SessionSlot::new(session), now_ms);
        let patience = speeds.handle_sent(session, seq, now_ms, QUICK_MS);
        speeds.handle_acknowledged(session, seq, now_ms + delay_ms, QUICK_MS);
        patience
    }

    #[test]
    fn a_distant_client_stays_slow_until_it_acknowledges_quickly() {
        let mut speeds = AckSpeeds::default();
        let day_ms = 86_400_000;
        let patience = [(0, 10), (1, 30), (60, 0), (61, 0)]
            .map(|(day, delay_ms)| exchange(&mut speeds, 3, day * day_ms, delay_ms));
        use Patience::{Full, None, Trial};
        assert_eq!(patience, [Trial, None, None, Full]);
    }

    #[test]
    fn a_newcomer_gets_a_trial_only_if_the_last_one_was_quick() {
        let mut speeds = AckSpeeds::default();
        let patience = [(0, 30), (1, 30), (2, 0), (3, 0)]
            .map(|(session, delay_ms)| exchange(&mut speeds, session, 100, delay_ms));
        use Patience::{None, Trial};
        assert_eq!(patience, [Trial, None, None, Trial]);
    }

    #[test]
    fn a_message_that_is_never_acknowledged_does_not_keep_its_client_slow() {
        let (mut speeds, session) = (AckSpeeds::default(), SessionSlot::new(0));
        speeds.handle_sent(session, 1, 5, QUICK_MS);
        // another message's acknowledgement says nothing of the timed one
        assert_eq!(exchange(&mut speeds, 0, 50, 0), Patience::None);
        assert_eq!(exchange(&mut speeds, 0, 2000, 0), Patience::None);
        assert_eq!(exchange(&mut speeds, 0, 2001, 0), Patience::Full);
    }
}
