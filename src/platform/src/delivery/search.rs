// SPDX-License-Identifier: Apache-2.0
//! Finds the messages at fault in a batch whose order does not matter.
//!
//! A refused message becomes a *suspect*, and the search goes on behind it. Once a later message is accepted, the suspect is
//! sent alone, and set aside if it is refused again. After many refusals in a row, only a sample of the rest is tried.

mod rounds;

use std::collections::{HashSet, VecDeque};

pub use self::rounds::Rounds;
use super::{Answer, Verdict, judge};

/// After a refusal, the next request has at least so many messages. Beginning one costs about as much as these.
const STEP_MIN: usize = 256;
/// The size of each half of the sample.
const SAMPLE: usize = 32;

/// Messages are named by their positions in the batch.
#[derive(Debug)]
pub struct Search {
    /// The messages that are neither decided nor suspects, in order.
    rest: VecDeque<usize>,
    /// In order, each with whether it was refused alone.
    suspects: VecDeque<(usize, bool)>,
    /// The sizes of the next requests, the nearest last.
    planned: Vec<usize>,
    step: usize,
    latest_accepted: Option<usize>,
    kinds: Vec<u64>,
    attempt: usize,
    /// What is left of the sample, the nearest last.
    sample: Option<Vec<usize>>,
    sent: Vec<usize>,
    is_suspect_sent: bool,
}

impl Search {
    /// So many refusals in a row look like the receiver's fault.
    pub const REFUSALS_MAX: usize = 16;

    /// `kinds` has a hash for each message, such as of its topic; alike messages tend to share their fate. Each `attempt` samples
    /// other messages.
    #[must_use]
    pub fn new(kinds: Vec<u64>, attempt: usize) -> Self {
        Self {
            rest: (0..kinds.len()).collect(),
            suspects: VecDeque::new(),
            planned: Vec::new(),
            step: kinds.len(),
            latest_accepted: None,
            kinds,
            attempt,
            sample: None,
            sent: Vec::new(),
            is_suspect_sent: false,
        }
    }

    /// Keeps messages that are likely to be refused out of the others' requests, unless they are most of the batch.
    pub fn suspect(&mut self, is_likely: impl Fn(usize) -> bool) {
        let (likely, others): (VecDeque<_>, VecDeque<_>) =
            self.rest.iter().partition(|at| is_likely(**at));
        if likely.len() <= others.len() {
            self.rest = others;
            self.suspects = likely.into_iter().map(|at| (at, false)).collect();
        }
    }

    /// The messages to send next. [`Self::accepted`], [`Self::ignored`] or [`Self::refused`] has to follow.
    pub fn next_request(&mut self) -> Option<&[usize]> {
        self.sent.clear();
        let is_proven = |at: &usize| Some(*at) < self.latest_accepted;
        let mut suspect = self.suspects.front().map(|(at, _)| *at).filter(is_proven);
        if suspect.is_none() && self.rest.is_empty() {
            let mut latest = self.suspects.iter().rev().take(SAMPLE);
            let untried = latest.find(|(_, was_refused_alone)| !was_refused_alone);
            suspect = Some(untried?.0);
        }
        self.is_suspect_sent = suspect.is_some();
        if let Some(at) = suspect {
            self.sent.push(at);
        } else if self.refusal_count() < Self::REFUSALS_MAX {
            let count = self.planned.pop().unwrap_or(self.step);
            self.sent.extend(self.rest.iter().take(count));
        } else {
            let mut sample = self.sample.take().unwrap_or_else(|| self.draw_sample());
            self.sent.push(sample.pop()?);
            self.sample = Some(sample);
        }
        Some(&self.sent)
    }

    pub fn accepted(&mut self) {
        self.latest_accepted = self.latest_accepted.max(self.sent.last().copied());
        self.forget_sent();
        if self.is_suspect_sent || self.sample.take().is_some() {
            self.acquit_suspects();
        } else if self.planned.is_empty() {
            self.step = self.kinds.len().min(2 * self.step);
        }
    }

    /// The receiver has taken the request, but stored none of it, which says nothing about the others.
    pub fn ignored(&mut self) {
        self.forget_sent();
    }

    /// `culprit` is the index in the request that the answer names, as a hint. Returns the message that is to be set aside.
    pub fn refused(&mut self, culprit: Option<usize>) -> Option<usize> {
        let (first, count) = (self.sent[0], self.sent.len());
        match judge(Answer::Refused, count, Some(first) < self.latest_accepted) {
            Verdict::SetAside => {
                self.forget_sent();
                return Some(first);
            }
            Verdict::Wait => {
                self.forget_sent();
                self.add_suspect(first, true);
            }
            Verdict::Split => match culprit.filter(|index| *index < count) {
                Some(index) => {
                    self.rest.remove(index);
                    self.add_suspect(self.sent[index], false);
                    self.planned.clear();
                    self.step = STEP_MIN.max(index);
                }
                None => self.planned.extend([count - count / 2, count / 2]),
            },
        }
        None
    }

    /// The messages that have to wait, in order.
    #[must_use]
    pub fn into_waiting(self) -> Vec<usize> {
        let suspects = self.suspects.into_iter().map(|(at, _)| at);
        let mut waiting: Vec<_> = suspects.chain(self.rest).collect();
        waiting.sort_unstable();
        waiting
    }

    /// The suspects before the rest. Nothing later has been accepted, or they would have been decided.
    fn refusal_count(&self) -> usize {
        let next = self.rest.front().copied();
        self.suspects.partition_point(|(at, _)| Some(*at) < next)
    }

    /// The newest message of each kind that was not refused, and messages spread over the whole rest.
    fn draw_sample(&self) -> Vec<usize> {
        let suspects = self.suspects.iter().filter(|(_, is_refused)| *is_refused);
        let mut seen: HashSet<_> = suspects.map(|(at, _)| self.kinds[*at]).collect();
        let newest = self.rest.iter().rev();
        let newest = newest.filter(|at| seen.insert(self.kinds[**at]));
        let stride = self.rest.len().div_ceil(SAMPLE);
        let spread = self.rest.iter().skip(self.attempt % stride).step_by(stride);
        let all = newest.take(SAMPLE).chain(spread).chain(self.rest.back());
        let mut sample: Vec<_> = all.copied().collect();
        sample.sort_unstable();
        sample.dedup();
        sample
    }

    /// The receiver has changed, or the suspicion was wrong, so the suspects may pass together.
    fn acquit_suspects(&mut self) {
        self.rest.extend(self.suspects.drain(..).map(|(at, _)| at));
        self.rest.make_contiguous().sort_unstable();
        (self.step, self.sample) = (STEP_MIN, None);
        self.planned.clear();
    }

    fn add_suspect(&mut self, at: usize, is_refused_alone: bool) {
        let index = self.suspects.partition_point(|(other, _)| *other < at);
        self.suspects.insert(index, (at, is_refused_alone));
    }

    /// A request is one suspect, or neighbours in the rest.
    fn forget_sent(&mut self) {
        let first = self.sent[0];
        if self.is_suspect_sent {
            let index = self.suspects.partition_point(|(at, _)| *at < first);
            self.suspects.remove(index);
        } else {
            let index = self.rest.partition_point(|at| *at < first);
            self.rest.drain(index..index + self.sent.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq)]
    pub(super) struct Outcome {
        pub(super) accepted: Vec<usize>,
        pub(super) set_aside: Vec<usize>,
        pub(super) waiting: Vec<usize>,
        pub(super) requests: usize,
    }

    fn play(mut search: Search, has_hints: bool, is_bad: impl Fn(usize) -> bool) -> Outcome {
        let mut outcome = Outcome::default();
        while let Some(request) = search.next_request() {
            outcome.requests += 1;
            if let Some(index) = request.iter().position(|at| is_bad(*at)) {
                outcome
                    .set_aside
                    .extend(search.refused(has_hints.then_some(index)));
            } else {
                outcome.accepted.extend(request);
                search.accepted();
            }
        }
        outcome.accepted.sort_unstable();
        outcome.set_aside.sort_unstable();
        outcome.waiting = search.into_waiting();
        outcome
    }

    fn draw(seed: u64, at: usize) -> usize {
        let mixed = (seed << 32 | at as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40) as usize
    }

    #[test]
    fn only_a_bad_message_before_an_accepted_one_is_set_aside() {
        check_verdicts(|search, has_hints, is_bad| play(search, has_hints, is_bad));
    }

    pub(super) fn check_verdicts(play: impl Fn(Search, bool, &dyn Fn(usize) -> bool) -> Outcome) {
        for seed in 0..600 {
            let (count, share) = (
                1 + draw(seed, 0) % 400,
                [0, 1, 10, 50, 97, 100][seed as usize % 6],
            );
            let is_bad = |at: usize| draw(seed, at + 1) % 100 < share;
            let mut search = Search::new(vec![0; count], seed as usize);
            search.suspect(|at| seed % 5 == 0 && at % 7 == 0);
            let outcome = play(search, seed % 4 < 2, &is_bad);
            let end = outcome.accepted.last().map_or(0, |latest| latest + 1);
            let (bad, good): (Vec<_>, Vec<_>) = (0..end).partition(|at| is_bad(*at));
            assert_eq!(
                (&outcome.accepted, &outcome.set_aside),
                (&good, &bad),
                "{seed}"
            );
            assert_eq!(outcome.waiting, Vec::from_iter(end..count), "{seed}");
            let mut first = outcome.waiting.iter().take(Search::REFUSALS_MAX / 2);
            assert!(first.all(|at| is_bad(*at)), "{seed}");
        }
    }

    #[test]
    fn a_receiver_that_refuses_everything_gets_few_requests() {
        for has_hints in [false, true] {
            let outcome = play(Search::new((0..8000).collect(), 0), has_hints, |_| true);
            assert_eq!(outcome.waiting.len(), 8000);
            assert!(outcome.requests < 130, "{}", outcome.requests);
        }
    }

    #[test]
    fn one_good_message_in_a_flood_is_found_by_its_kind_or_in_a_later_round() {
        let kinds = |kind| (0..1000).map(|at| u64::from(at == 700) * kind).collect();
        let found = |kind, attempt| play(Search::new(kinds(kind), attempt), true, |at| at != 700);
        assert_eq!(found(1, 0).set_aside.len(), 700);
        assert!((0..32).any(|attempt| found(0, attempt).accepted == [700]));
    }
}
