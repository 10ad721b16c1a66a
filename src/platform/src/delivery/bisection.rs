// SPDX-License-Identifier: Apache-2.0
//! Sizes the requests of a sequence of messages: a refused batch is halved until the message at fault is alone.

/// Each request takes the first messages that are neither accepted nor set aside.
#[derive(Debug)]
pub struct Bisection {
    count_max: usize,
    /// The next so many messages include one that the receiver has refused.
    suspects: usize,
    /// The messages accepted since the last one was set aside. A run of bad messages thus costs one request for each.
    streak: usize,
}

impl Default for Bisection {
    fn default() -> Self {
        Self {
            count_max: usize::MAX,
            suspects: 0,
            streak: usize::MAX,
        }
    }
}

impl Bisection {
    /// The most messages in the next request; at least 1.
    #[must_use]
    pub const fn count_max(&self) -> usize {
        self.count_max
    }

    pub fn handle_acceptance(&mut self, count: usize) {
        self.streak = self.streak.saturating_add(count);
        self.suspects = self.suspects.saturating_sub(count);
        self.count_max = match self.suspects {
            0 => self.streak.saturating_mul(2).max(1),
            suspects => suspects,
        };
    }

    /// Returns whether the request had one message, which is then to be set aside. `culprit` is the index that the answer names;
    /// a wrong one only costs requests.
    #[must_use]
    pub fn handle_refusal(&mut self, count: usize, culprit: Option<usize>) -> bool {
        let is_alone = count == 1;
        (self.suspects, self.count_max) = match culprit.filter(|index| *index < count) {
            _ if is_alone => (0, std::mem::take(&mut self.streak).saturating_mul(2).max(1)),
            Some(index) => (index + 1, index.max(1)),
            None => (count, count / 2),
        };
        is_alone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COUNT: usize = 10_000;

    /// Checks that exactly the bad messages are set aside, and returns the number of requests.
    fn requests(is_bad: fn(&usize) -> bool, hint: fn(usize) -> Option<usize>) -> usize {
        let (mut bisection, mut next, mut requests) = (Bisection::default(), 0, 0);
        let mut set_aside = Vec::new();
        while next < COUNT {
            let count = bisection.count_max().min(COUNT - next);
            requests += 1;
            match (next..next + count).position(|at| is_bad(&at)) {
                None => {
                    bisection.handle_acceptance(count);
                    next += count;
                }
                Some(index) if bisection.handle_refusal(count, hint(index)) => {
                    set_aside.push(next);
                    next += 1;
                }
                Some(_) => {}
            }
        }
        assert_eq!(set_aside, Vec::from_iter((0..COUNT).filter(is_bad)));
        requests
    }

    #[test]
    fn a_run_of_bad_messages_costs_one_request_for_each() {
        assert!(requests(|at| (10..9000).contains(at), |_| None) < 9050);
    }

    #[test]
    fn a_hint_finds_a_scattered_message_with_three_requests() {
        assert!(requests(|at| at % 100 == 50, Some) <= 301);
        assert!(requests(|at| at % 100 == 50, |_| None) < 1600);
    }

    #[test]
    fn a_wrong_hint_blames_no_good_message() {
        for hint in [|_| Some(0), |index| Some(index + 3), |_| Some(usize::MAX)] {
            requests(|at| at % 7 == 3 || at % 100 < 5, hint);
        }
    }
}
