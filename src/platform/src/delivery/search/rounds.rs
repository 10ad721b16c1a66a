// SPDX-License-Identifier: Apache-2.0
//! A [`Search`] that sends several requests at a time, for a receiver that names no culprit and is slow to accept.
//!
//! Halving costs one accepted request for each halving and each bad message. Here they overlap, and the verdicts stay the same.

use std::collections::VecDeque;
use std::mem::take;

use super::super::{Answer, Verdict, judge};
use super::Search;

/// The most requests in one round.
const REQUESTS_MAX: usize = 32;
/// A refused request is split into at least so many.
const PARTS_MIN: usize = 4;

/// Messages are named by their positions in the batch.
#[derive(Debug)]
pub struct Rounds {
    search: Search,
    /// Refused requests of several messages, in order. They stand before the rest of `search`.
    refused: VecDeque<Vec<usize>>,
    sent: Vec<Vec<usize>>,
    origin: Origin,
}

/// Where the requests of a round come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Parts,
    Suspects,
    Search,
}

impl Rounds {
    #[must_use]
    pub const fn new(search: Search) -> Self {
        Self {
            search,
            refused: VecDeque::new(),
            sent: Vec::new(),
            origin: Origin::Search,
        }
    }

    /// The requests to send together. [`Self::answered`] has to follow.
    pub fn next_round(&mut self) -> Option<&[Vec<usize>]> {
        if self.is_all_refused() {
            let messages = self.refused.drain(..).flatten();
            self.search.rest = messages.chain(take(&mut self.search.rest)).collect();
        }
        let proven = self.proven_suspect_count().min(REQUESTS_MAX);
        (self.origin, self.sent) = if !self.refused.is_empty() {
            (Origin::Parts, self.split())
        } else if proven > 0 {
            let suspects = self.search.suspects.drain(..proven);
            (Origin::Suspects, suspects.map(|(at, _)| vec![at]).collect())
        } else {
            (Origin::Search, vec![self.search.next_request()?.to_vec()])
        };
        Some(&self.sent)
    }

    /// Takes whether each request of the round was accepted. Returns, for each, the message that is to be set aside.
    pub fn answered(&mut self, accepted: &[bool]) -> Vec<Option<usize>> {
        let (search, mut sent) = (&mut self.search, take(&mut self.sent));
        if self.origin == Origin::Search {
            match (accepted, sent.pop()) {
                ([true], _) => search.accepted(),
                (_, Some(request)) if request.len() > 1 => {
                    search.forget_sent();
                    self.refused.push_back(request);
                }
                _ => return vec![search.refused(None)],
            }
            return vec![None];
        }
        // an acceptance in this round may have come after the refusal, so it proves nothing yet
        let evidence = search.latest_accepted;
        let mut verdicts = vec![None; sent.len()];
        for (index, request) in sent.into_iter().enumerate().rev() {
            if accepted[index] {
                search.latest_accepted = search.latest_accepted.max(request.last().copied());
                continue;
            }
            match judge(Answer::Refused, request.len(), Some(request[0]) < evidence) {
                Verdict::Split => self.refused.push_front(request),
                Verdict::SetAside => verdicts[index] = Some(request[0]),
                Verdict::Wait => search.add_suspect(request[0], true),
            }
        }
        if self.origin == Origin::Suspects && !accepted.contains(&false) {
            search.acquit_suspects();
        }
        verdicts
    }

    /// The messages that have to wait, in order.
    #[must_use]
    pub fn into_waiting(self) -> Vec<usize> {
        self.search.into_waiting()
    }

    /// The number of suspects before the latest accepted message.
    fn proven_suspect_count(&self) -> usize {
        let search = &self.search;
        (search.suspects).partition_point(|(at, _)| Some(*at) < search.latest_accepted)
    }

    /// Whether so many were refused in a row that only a sample of the others is to be tried.
    fn is_all_refused(&self) -> bool {
        let next = self.refused.front().map(|request| request[0]);
        let before = (self.search.suspects).partition_point(|(at, _)| Some(*at) < next);
        before >= self.proven_suspect_count() + Search::REFUSALS_MAX
    }

    /// Splits the first refused requests.
    fn split(&mut self) -> Vec<Vec<usize>> {
        let ways = PARTS_MIN.max(REQUESTS_MAX / self.refused.len());
        let mut parts = Vec::new();
        while parts.len() + ways <= REQUESTS_MAX
            && let Some(request) = self.refused.pop_front()
        {
            let chunks = request.chunks(request.len().div_ceil(ways));
            parts.extend(chunks.map(<[usize]>::to_vec));
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Outcome, check_verdicts};
    use super::*;

    /// With the number of rounds.
    fn play(search: Search, is_bad: impl Fn(usize) -> bool) -> (Outcome, usize) {
        let (mut rounds, mut outcome, mut count) = (Rounds::new(search), Outcome::default(), 0);
        while let Some(requests) = rounds.next_round() {
            assert!((1..=REQUESTS_MAX).contains(&requests.len()));
            count += 1;
            outcome.requests += requests.len();
            let is_good = |request: &Vec<usize>| !request.iter().any(|at| is_bad(*at));
            let good = requests.iter().filter(|request| is_good(request));
            outcome.accepted.extend(good.flatten());
            let accepted = Vec::from_iter(requests.iter().map(is_good));
            let verdicts = rounds.answered(&accepted);
            outcome.set_aside.extend(verdicts.into_iter().flatten());
        }
        outcome.accepted.sort_unstable();
        outcome.set_aside.sort_unstable();
        outcome.waiting = rounds.into_waiting();
        (outcome, count)
    }

    #[test]
    fn only_a_bad_message_before_an_accepted_one_is_set_aside() {
        check_verdicts(|search, _, is_bad| play(search, is_bad).0);
    }

    #[test]
    fn one_bad_message_in_a_hundred_costs_less_than_a_round() {
        for (count, rounds_max) in [(400, 6), (4000, 20)] {
            let (outcome, rounds) = play(Search::new(vec![0; count], 0), |at| at % 100 == 50);
            assert_eq!(outcome.set_aside.len(), count / 100);
            assert!(rounds <= rounds_max, "{rounds} for {count}");
        }
    }

    #[test]
    fn a_receiver_that_refuses_everything_gets_few_requests() {
        let (outcome, _) = play(Search::new((0..8000).collect(), 0), |_| true);
        assert_eq!(outcome.waiting.len(), 8000);
        assert!(outcome.requests < 250, "{}", outcome.requests);
    }
}
