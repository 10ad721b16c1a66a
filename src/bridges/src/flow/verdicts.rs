// SPDX-License-Identifier: Apache-2.0
//! Tells a target that does not take one message from a target that takes none. Only the first sets a message aside.
//!
//! * After a refusal, a pass sends the oldest messages back to back, and then those that differ from them. A refused
//!   message is set aside if a later one is accepted with it, or before its next refusal. Otherwise all wait for the next pass.
//! * A message at which the target closes, or which it ignores, is sent alone, and then becomes a *suspect*. A pass sends the
//!   suspect, and on the next connection another message. If that is accepted, the suspect's next failure sets it aside.

use corqtt_codec::{Message, ReasonCode};
use corqtt_platform::delivery::{Answer, Verdict, judge};

use super::topics::{Forbidden, Tried};
use super::{Entry, Flow, Step};
use crate::handshake::describe;
use crate::pacing::BACKOFF;
use crate::status::{Skip, shown};

/// A target that closes so soon after a PUBLISH may have closed because of it. The other message of a pass follows as soon.
const BLAME_MS: u64 = 5000;
const CLOSES_ALONE: u8 = 2;
const CLOSES_SUSPECT: u8 = 3;
/// How many of the oldest messages the first pass sends. Each of the next seven doubles that, and then they begin again.
const PASS_OLDEST: usize = 8;
const PASS_CYCLE: u32 = 8;
/// Ends each half of a pass that a rate or a window slows, so that the settings are seldom corrected amid one.
const HALF_PASS_MS: u64 = 250;
/// Messages that were sent within this time have met the same settings.
const TOGETHER_MS: u64 = 5;
const PASS_MAX: usize = 2048;
/// The pause after a pass that had no different message, once one has come.
const SHORT_PAUSE_MS: u64 = 500;

/// Which messages in flight may have caused the end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blame {
    Nobody,
    /// The target has closed.
    Recent,
    /// The target has not answered.
    Oldest,
}

#[derive(Debug, Default)]
pub(super) struct Verdicts {
    /// The latest message in the queue that the target has accepted.
    accepted_seq: u64,
    /// The entries in [`Step::Refused`].
    refused: usize,
    /// The message in flight stays the only one.
    is_alone: bool,
    passes: Passes,
    forbidden: Forbidden,
}

/// Since the target last accepted a message.
#[derive(Debug, Default)]
struct Passes {
    count: u32,
    /// Of the last pass that ended in refusals.
    refusal: Option<ReasonCode>,
    ended_ms: u64,
    resumes_ms: u64,
    /// Until then, another message goes before the suspect.
    other_until_ms: u64,
    has_tried_other: bool,
    /// When the running pass, or its search for different messages, began.
    began_ms: Option<u64>,
    is_searching: bool,
    /// The search has found no further message.
    is_exhausted: bool,
    tried: Tried,
    /// No earlier message differs from those tried.
    searched_seq: u64,
}

impl Passes {
    fn begin(&mut self, now_ms: u64) {
        self.began_ms = Some(now_ms);
        // the remote may have come to allow what was tried
        if self.is_exhausted && self.count.is_multiple_of(2) {
            (self.tried, self.searched_seq, self.is_exhausted) = (Tried::default(), 0, false);
        }
    }

    fn end(&mut self, now_ms: u64) {
        (self.ended_ms, self.began_ms, self.is_searching) = (now_ms, None, false);
        self.resumes_ms = now_ms + BACKOFF.pause(self.count).as_millis() as u64;
        self.count = self.count.saturating_add(1);
    }
}

impl Verdicts {
    #[inline]
    fn is_open(&self) -> bool {
        !self.passes.tried.is_empty() || self.refused > 0
    }
}

impl Flow {
    /// Whether the flow should get more messages than usual, to find one that differs.
    pub(crate) fn looks_ahead(&self) -> bool {
        self.verdicts.passes.count > 0
    }

    /// Why the messages wait, if the target fails at the oldest.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let first = self.begun.iter().find(|entry| entry.is_open())?;
        let (topic, bytes) = (shown(&first.message.topic), first.message.size());
        if first.closes >= CLOSES_SUSPECT {
            return Some(format!(
                "the remote keeps closing at a message of {bytes} bytes to {topic:?}, or ignores it; set max-packet-size, or check the remote's access rules and queues"
            ));
        }
        let reason = describe(self.verdicts.passes.refusal?, None);
        Some(format!(
            "the remote refuses every message with {reason}, the first to {topic:?}, so they wait; check its access rules and the prefixes"
        ))
    }

    pub(super) fn judge_arrival(&mut self, message: &Message) {
        let passes = &mut self.verdicts.passes;
        if passes.count > 0
            && !passes.has_tried_other
            && (self.begun.len() + self.waiting.len() < PASS_OLDEST
                || passes.tried.differs(message))
        {
            passes.resumes_ms = passes.resumes_ms.min(passes.ended_ms + SHORT_PAUSE_MS);
        }
    }

    /// Chooses the message to send. `next` is the oldest that is due.
    #[inline]
    pub(super) fn choose(&mut self, next: Option<usize>, now_ms: u64) -> Option<usize> {
        if self.inflight > 0
            && (self.verdicts.is_alone || next.is_some_and(|at| self.goes_alone(at)))
        {
            return None;
        }
        if !self.verdicts.is_open() {
            return next;
        }
        let chosen = next.and_then(|next| self.choose_in_pass(next, now_ms));
        if chosen.is_none() && self.inflight == 0 && self.verdicts.refused > 0 {
            self.verdicts.passes.refusal = self.repeat_refused();
            self.verdicts.passes.end(now_ms);
        }
        chosen
    }

    /// Precedes sending. Returns false if the message was set aside instead.
    #[inline]
    pub(super) fn judge_attempt(&mut self, at: usize, now_ms: u64) -> bool {
        if self
            .verdicts
            .forbidden
            .is_held(&self.begun[at].message, now_ms)
        {
            self.set_aside(at, Skip::Undeliverable, None);
            return false;
        }
        let is_other = at != self.cursor;
        self.verdicts.is_alone = self.goes_alone(at) || is_other && self.goes_alone(self.cursor);
        if self.verdicts.is_open() && self.begun[at].ack.is_some() {
            let (passes, message) = (&mut self.verdicts.passes, &self.begun[at].message);
            if !is_other && passes.began_ms.is_none() {
                passes.begin(now_ms);
            }
            passes.has_tried_other =
                is_other && (passes.has_tried_other || passes.tried.differs(message));
            passes.other_until_ms = 0;
            passes.tried.record_size(message);
        }
        true
    }

    pub(super) fn judge_refusal(&mut self, at: usize, reason: ReasonCode) {
        let (verdicts, entry) = (&mut self.verdicts, &mut self.begun[at]);
        let answer = match self.trusts_refusals || verdicts.forbidden.has(&entry.message) {
            true => Answer::Invalid,
            false => Answer::Refused,
        };
        if judge(answer, 1, entry.seq < verdicts.accepted_seq) == Verdict::SetAside {
            return self.set_aside(at, Skip::Refused, Some(reason));
        }
        (entry.step, entry.dup) = (Step::Refused(reason), false);
        verdicts.refused += 1;
        verdicts.passes.tried.record_size(&entry.message);
    }

    #[inline]
    pub(super) fn judge_acceptance(&mut self, at: usize) {
        self.verdicts.accepted_seq = self.verdicts.accepted_seq.max(self.begun[at].seq);
        if self.verdicts.is_open() {
            self.verdicts.passes = Passes::default();
            for earlier in 0..at {
                let (entry, accepted) = (&self.begun[earlier], &self.begun[at]);
                let Step::Refused(reason) = entry.step else {
                    continue;
                };
                self.verdicts.refused -= 1;
                // a repeat would reorder the topic
                let is_together = accepted.sent_ms <= entry.sent_ms + TOGETHER_MS
                    || accepted.message.topic == entry.message.topic;
                if judge(Answer::Refused, 1, is_together) == Verdict::SetAside {
                    self.verdicts.forbidden.note_refusal(&entry.message);
                    self.set_aside(earlier, Skip::Refused, Some(reason));
                } else {
                    (self.begun[earlier].step, self.cursor) = (Step::Due, 0);
                }
            }
        }
        self.verdicts
            .forbidden
            .note_acceptance(&self.begun[at].message);
    }

    /// The target has accepted a message that is behind all of the flow's, so their next refusal counts.
    pub(crate) fn judge_later_acceptance(&mut self) {
        self.repeat_refused();
        let verdicts = &mut self.verdicts;
        verdicts.accepted_seq = self.arrivals + 1;
        let passes = std::mem::take(&mut verdicts.passes);
        // more of the same may lie between, which then need no further proof
        let open = self.begun.iter().filter(|entry| entry.is_open());
        for entry in
            open.filter(|entry| passes.refusal.is_some() && !passes.tried.differs(&entry.message))
        {
            verdicts.forbidden.note_refusal(&entry.message);
        }
    }

    /// Precedes the return of the messages in flight. Returns whether the end was a step of a pass, which has its own pauses.
    pub(super) fn judge_loss(&mut self, blame: Blame, now_ms: u64) -> bool {
        self.repeat_refused();
        (
            self.verdicts.passes.began_ms,
            self.verdicts.passes.is_searching,
        ) = (None, false);
        let in_flight = self
            .begun
            .iter()
            .enumerate()
            .filter(|(_, entry)| entry.is_in_flight());
        let blamed: Vec<_> = match blame {
            Blame::Nobody => return false,
            Blame::Recent => in_flight
                .filter(|(_, entry)| now_ms < entry.sent_ms + BLAME_MS)
                .map(|(at, _)| at)
                .collect(),
            Blame::Oldest => in_flight.take(1).map(|(at, _)| at).collect(),
        };
        let first = self.begun.iter().position(Entry::is_open);
        if blamed.len() == 1
            && first != Some(blamed[0])
            && first.is_some_and(|at| self.begun[at].closes >= CLOSES_SUSPECT)
        {
            return true;
        }
        for at in &blamed {
            self.begun[*at].closes = self.begun[*at].closes.saturating_add(1);
        }
        let [at] = blamed[..] else {
            return false;
        };
        let (verdicts, entry) = (&mut self.verdicts, &self.begun[at]);
        let is_suspect = entry.closes >= CLOSES_SUSPECT;
        let answer = match is_suspect {
            _ if verdicts.forbidden.causes_close(&entry.message) => Answer::Invalid,
            true => Answer::Refused,
            false => Answer::NotNow,
        };
        if judge(answer, 1, entry.seq < verdicts.accepted_seq) == Verdict::SetAside {
            verdicts.forbidden.note_close(&entry.message, now_ms);
            verdicts.passes = Passes::default();
            self.set_aside(at, Skip::Undeliverable, None);
            // the others were only in flight beside it
            self.begun.iter_mut().for_each(|entry| entry.closes = 0);
            return true;
        }
        if is_suspect {
            verdicts.passes.tried.record_size(&entry.message);
            verdicts.passes.other_until_ms = now_ms + BLAME_MS;
            verdicts.passes.end(now_ms);
        }
        is_suspect
    }

    fn goes_alone(&self, at: usize) -> bool {
        let entry = &self.begun[at];
        entry.closes >= CLOSES_ALONE || self.verdicts.forbidden.causes_close(&entry.message)
    }

    #[cold]
    fn choose_in_pass(&mut self, next: usize, now_ms: u64) -> Option<usize> {
        let (sent, passes) = (
            self.verdicts.refused + self.inflight,
            &mut self.verdicts.passes,
        );
        let (is_paused, cycle) = (now_ms < passes.resumes_ms, passes.count % PASS_CYCLE);
        if self.begun[next].closes >= CLOSES_SUSPECT && now_ms < passes.other_until_ms {
            let other = self.find_different().or_else(|| {
                let later =
                    (next + 1..self.begun.len()).filter(|at| self.begun[*at].awaits_trial());
                // those right behind the suspect may have its fault
                later.take(cycle.max(1) as usize).last()
            });
            return other.or_else(|| (!is_paused).then_some(next));
        }
        let is_late = passes
            .began_ms
            .is_some_and(|at_ms| now_ms > at_ms + HALF_PASS_MS)
            && cycle + 1 < PASS_CYCLE;
        if is_paused || sent >= PASS_MAX || passes.is_searching && is_late && passes.has_tried_other
        {
            return None;
        }
        if !passes.is_searching {
            if sent < 2 || sent < PASS_OLDEST << cycle && !is_late {
                return Some(next);
            } else if self.inflight > 0 {
                return None;
            }
            (passes.is_searching, passes.began_ms) = (true, Some(now_ms));
        }
        self.find_different()
    }

    fn find_different(&mut self) -> Option<usize> {
        self.begun.append(&mut self.waiting);
        let passes = &mut self.verdicts.passes;
        let from = self
            .begun
            .partition_point(|entry| entry.seq < passes.searched_seq);
        let found = (from..self.begun.len()).find(|at| {
            let entry = &self.begun[*at];
            passes.searched_seq = entry.seq;
            entry.awaits_trial() && passes.tried.differs(&entry.message)
        });
        passes.is_exhausted = found.is_none();
        found
    }

    /// Makes the refused messages due, and returns the reason for the first.
    fn repeat_refused(&mut self) -> Option<ReasonCode> {
        let mut first = None;
        for entry in &mut self.begun {
            if let Step::Refused(reason) = entry.step {
                (entry.step, first) = (Step::Due, first.or(Some(reason)));
            }
        }
        (self.verdicts.refused, self.cursor) = (0, 0);
        first
    }
}
