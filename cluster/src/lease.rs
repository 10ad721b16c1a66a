// SPDX-License-Identifier: Apache-2.0
//! The lease: how long a node may trust its tables, that is, its copy of the cluster state.
//!
//! A node asks the leader for its commit index. The leader answers after a quorum has confirmed that it still leads. Every
//! entry that was committed before the request is at or below that index. Once the node has applied the index, it may trust
//! its tables until one lease after it asked. So before other nodes rely on a change, they wait until this node has
//! confirmed the change or its lease must have expired.
//!
//! No node waits for a node that has not announced its rows (routes, clients and wills) since it started or was declared
//! dead. Such a node therefore has no lease, whatever the leader answers.
//!
//! Times are in nanoseconds of `CLOCK_BOOTTIME`, which keeps running while the machine is suspended.

use std::collections::VecDeque;
use std::time::Duration;

/// A node asks this many times per lease, so that one lost request does not end the lease.
const QUESTIONS_PER_LEASE: u64 = 5;
/// How long others wait for a lease to end, in leases: one, plus a margin for the drift between two clocks.
pub(crate) const LEASES_TO_SETTLE: f64 = 1.1;

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Computes this node's lease from the leader's answers and the applied index.
#[derive(Clone, Debug)]
pub struct Lease {
    lease_ns: u64,
    /// The latest unanswered requests as (number, time), oldest first.
    asked: VecDeque<(u64, u64)>,
    next_question: u64,
    /// Answers whose index is not applied yet, as (index, time of the request). At most [`QUESTIONS_PER_LEASE`].
    granted: Vec<(u64, u64)>,
    applied: u64,
    /// The latest time at which the applied tables are known to have been current.
    current_at_ns: Option<u64>,
    /// This node's rows are in the tables, so other nodes wait for it to apply their changes.
    is_awaited: bool,
}

impl Lease {
    /// Starts without a lease. `lease` is the length of future leases.
    #[must_use]
    pub fn new(lease: Duration) -> Self {
        Self {
            lease_ns: nanos(lease),
            asked: VecDeque::new(),
            next_question: 1,
            granted: Vec::new(),
            applied: 0,
            current_at_ns: None,
            is_awaited: false,
        }
    }

    /// Sets the length of a lease. Called with the cluster's value, once the tables have it.
    pub fn set_length(&mut self, lease: Duration) {
        self.lease_ns = nanos(lease);
    }

    /// Notes that this incarnation has announced all its rows, and that all shards have applied them.
    pub const fn handle_announced(&mut self) {
        self.is_awaited = true;
    }

    /// Notes that the incarnation has ended, which ends the lease.
    pub const fn handle_over(&mut self) {
        self.is_awaited = false;
    }

    /// The time between two requests.
    pub(crate) const fn period(&self) -> Duration {
        Duration::from_nanos(self.lease_ns / QUESTIONS_PER_LEASE)
    }

    /// Records a request to the leader, and returns its number.
    pub(crate) fn ask(&mut self, now_ns: u64) -> u64 {
        let number = self.next_question;
        self.next_question += 1;
        self.asked.push_back((number, now_ns));
        // an answer to the oldest request would grant a lease that has already expired
        if self.asked.len() as u64 > QUESTIONS_PER_LEASE {
            self.asked.pop_front();
        }
        number
    }

    /// Handles the leader's answer to request `number`. `index` is the leader's commit index.
    pub fn handle_answer(&mut self, number: u64, index: u64) {
        let position = self.asked.iter().position(|(asked, _)| *asked == number);
        if let Some((_, asked_ns)) = position.and_then(|position| self.asked.remove(position)) {
            self.granted.push((index, asked_ns));
            // drop the earliest answer: it is usually too old to grant a lease, and dropping one is always safe
            if self.granted.len() as u64 > QUESTIONS_PER_LEASE {
                self.granted.remove(0);
            }
            self.settle();
        }
    }

    /// Notes that all shards have applied the entries up to `index`.
    pub fn handle_applied(&mut self, index: u64) {
        self.applied = self.applied.max(index);
        self.settle();
    }

    fn settle(&mut self) {
        let is_applied = |(index, _): &mut (u64, u64)| *index <= self.applied;
        for (_, asked_ns) in self.granted.extract_if(.., is_applied) {
            self.current_at_ns = self.current_at_ns.max(Some(asked_ns));
        }
    }

    /// The end of the last lease, which may have passed. `None` before the first lease, and while this node's rows are not
    /// in the tables.
    #[must_use]
    pub fn until_ns(&self) -> Option<u64> {
        self.current_at_ns
            .filter(|_| self.is_awaited)
            .map(|at_ns| at_ns.saturating_add(self.lease_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(2);
    const SECOND: u64 = 1_000_000_000;

    /// The lease of a node whose rows are in the tables.
    fn begun() -> Lease {
        let mut lease = Lease::new(LEASE);
        lease.handle_announced();
        lease
    }

    #[test]
    fn a_lease_counts_from_the_question_and_begins_when_its_index_is_applied() {
        let mut lease = begun();
        let question = lease.ask(10 * SECOND);
        assert_eq!(lease.until_ns(), None);
        lease.handle_answer(question, 7);
        assert_eq!(lease.until_ns(), None);
        lease.handle_applied(6);
        assert_eq!(lease.until_ns(), None);
        lease.handle_applied(7);
        assert_eq!(lease.until_ns(), Some(12 * SECOND));
        // the next answer extends the lease, but only once its index is applied
        let question = lease.ask(11 * SECOND);
        lease.handle_answer(question, 9);
        assert_eq!(lease.until_ns(), Some(12 * SECOND));
        lease.handle_applied(9);
        assert_eq!(lease.until_ns(), Some(13 * SECOND));
    }

    #[test]
    fn each_answer_counts_from_its_own_question_and_once() {
        let mut lease = begun();
        let first = lease.ask(SECOND);
        let second = lease.ask(2 * SECOND);
        lease.handle_answer(second, 0);
        assert_eq!(lease.until_ns(), Some(4 * SECOND));
        // a late answer does not shorten the lease
        lease.handle_answer(first, 0);
        assert_eq!(lease.until_ns(), Some(4 * SECOND));
        lease.handle_answer(second, 0);
        lease.handle_answer(99, 0);
        assert_eq!(lease.until_ns(), Some(4 * SECOND));
    }

    #[test]
    fn an_answer_that_takes_longer_than_a_lease_is_void() {
        let mut lease = begun();
        let first = lease.ask(0);
        for number in 1..=QUESTIONS_PER_LEASE {
            lease.ask(number * SECOND);
        }
        lease.handle_answer(first, 0);
        assert_eq!(lease.until_ns(), None);
    }

    #[test]
    fn questions_come_several_times_per_lease() {
        assert_eq!(Lease::new(LEASE).period(), LEASE / 5);
    }

    #[test]
    fn a_node_that_nobody_waits_for_has_no_lease() {
        let mut lease = Lease::new(LEASE);
        let question = lease.ask(SECOND);
        lease.handle_answer(question, 0);
        assert_eq!(lease.until_ns(), None);
        lease.handle_announced();
        assert_eq!(lease.until_ns(), Some(3 * SECOND));
        lease.handle_over();
        let question = lease.ask(2 * SECOND);
        lease.handle_answer(question, 0);
        assert_eq!(lease.until_ns(), None);
    }
}
