// SPDX-License-Identifier: Apache-2.0
//! A shard's end of its channel to the owner of an ordered group: the loans for its members, and what it has yet to tell.
//!
//! A member gets a loan only directly after the one that it follows. Whatever has interrupted a bucket's jobs here thus sends the
//! later ones back too.

use std::collections::{BTreeMap, VecDeque};

use corqtt_session::Receipt;
use foldhash::HashMap;

use super::job::JobRecord;
use super::segments::Lent;
use super::signal::{Batch, Loan, Mark, Place, Poll, Pull, Standing, Status};

#[derive(Debug, Default)]
pub(crate) struct Borrower {
    owner: Place,
    poll: Poll,
    next_batch: u64,
    /// By member: the loans that it has yet to get.
    pub(crate) queues: BTreeMap<u64, VecDeque<Loan>>,
    /// By loan: the jobs that have moved here. Their segments keep their rows.
    pub(crate) moved: BTreeMap<u64, Lent>,
    /// By bucket: the last loan that a member has got, unless one has gone back since.
    last: HashMap<u16, u64>,
    /// By ticket.
    held: HashMap<u32, HeldLoan>,
    /// By member and bucket: how many of `held`.
    held_counts: HashMap<u64, HashMap<u16, usize>>,
    held_moved: usize,
    last_ticket: u32,
    pub(crate) pull: Option<Pull>,
    /// What the next status says, and what it waits for.
    next: Status,
    mark: Option<Mark>,
    is_polled: bool,
    told: Standing,
    /// The members' messages in flight have to be compared with `held`.
    pub(crate) is_scan_due: bool,
    pub(crate) foreign: Vec<u16>,
    unsent: VecDeque<(Option<Mark>, Status)>,
}

/// A loan whose job a member has.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HeldLoan {
    pub(crate) number: u64,
    pub(crate) member: u64,
    pub(crate) bucket: u16,
    pub(crate) record: JobRecord,
    /// Counts the PUBACK for a copy; `None` for a job that has moved.
    pub(crate) receipt: Option<Receipt>,
    /// The job has moved, and has been sent to the member at QoS 2.
    pub(crate) is_bound: bool,
    /// The member's session has begun to move to another node.
    pub(crate) is_leaving: bool,
    /// When a scan has first missed the job (monotonic ms).
    pub(crate) missed_ms: Option<u64>,
}

impl Borrower {
    /// `channel` is random.
    pub(crate) fn new(channel: u64, owner: Place, poll: Poll, shards: u8) -> Self {
        Self {
            owner,
            poll,
            // members may have tickets of earlier channels
            last_ticket: channel as u32,
            next: Status {
                owner: poll.owner,
                channel,
                shards,
                ..Status::default()
            },
            ..Self::default()
        }
    }

    pub(crate) const fn channel(&self) -> u64 {
        self.next.channel
    }

    pub(crate) const fn owner(&self) -> Place {
        self.owner
    }

    /// The first poll of its owner.
    pub(crate) const fn poll(&self) -> Poll {
        self.poll
    }

    /// The answer to a new round waits for `mark`.
    pub(crate) fn handle_poll(&mut self, poll: Poll, mark: Mark) {
        // a status that waits for its mark answers too
        self.is_polled |= self.unsent.is_empty();
        self.is_scan_due = true;
        if poll.round > self.next.round {
            (self.next.round, self.mark, self.is_polled) = (poll.round, Some(mark), true);
        }
    }

    /// Returns false if a batch is missing.
    pub(crate) fn handle_batch(&mut self, batch: Batch) -> bool {
        if batch.number != self.next_batch {
            return false;
        }
        self.next_batch += 1;
        self.pull = batch.pull.or_else(|| self.pull.take());
        for loan in batch.loans {
            self.queues.entry(loan.member).or_default().push_back(loan);
        }
        true
    }

    /// The owner learns of the pull once the jobs before `mark` have arrived. Without one, the segment is no longer here.
    pub(crate) fn handle_pulled(&mut self, mark: Option<Mark>) {
        (self.pull, self.next.pulled) = (None, Some(mark.is_some()));
        if let Some(mut mark) = mark {
            mark.streams |= self.mark.map_or(mark.streams, |earlier| earlier.streams);
            self.mark = Some(mark);
        }
    }

    pub(crate) fn is_next(&self, loan: &Loan) -> bool {
        loan.after == 0 || self.last.get(&loan.bucket) == Some(&loan.after)
    }

    /// Never 0.
    pub(crate) fn next_ticket(&mut self) -> u32 {
        self.last_ticket = self.last_ticket.wrapping_add(1).max(1);
        self.last_ticket
    }

    pub(crate) fn handle_given(&mut self, ticket: u32, loan: HeldLoan) {
        self.last.insert(loan.bucket, loan.number);
        self.held_moved += usize::from(loan.receipt.is_none());
        let counts = self.held_counts.entry(loan.member).or_default();
        *counts.entry(loan.bucket).or_default() += 1;
        self.held.insert(ticket, loan);
    }

    /// How many jobs of the loan's bucket its member holds, and of how many buckets it holds any.
    pub(crate) fn count_held(&self, loan: &Loan) -> (usize, usize) {
        self.held_counts.get(&loan.member).map_or((0, 0), |counts| {
            (counts.get(&loan.bucket).copied().unwrap_or(0), counts.len())
        })
    }

    /// A loan's job no longer exists, for example because it has expired.
    pub(crate) fn handle_void(&mut self, loan: &Loan) {
        self.last.insert(loan.bucket, loan.number);
        self.next.done.push(loan.number);
    }

    pub(crate) fn give_back(&mut self, number: u64, bucket: u16, record: JobRecord) {
        self.last.remove(&bucket);
        self.next.returned.push((number, record));
    }

    /// Ends a loan that a member had: as done, or else with the record of its job, which goes back.
    pub(crate) fn end(&mut self, ticket: u32, returned: Option<JobRecord>) -> Option<HeldLoan> {
        let loan = self.held.remove(&ticket)?;
        self.held_moved -= usize::from(loan.receipt.is_none());
        if let Some(counts) = self.held_counts.get_mut(&loan.member) {
            match counts.get_mut(&loan.bucket) {
                Some(count @ 2..) => *count -= 1,
                _ => _ = counts.remove(&loan.bucket),
            }
            if counts.is_empty() {
                self.held_counts.remove(&loan.member);
            }
        }
        match returned {
            Some(record) => self.give_back(loan.number, loan.bucket, record),
            None => self.next.done.push(loan.number),
        }
        Some(loan)
    }

    pub(crate) fn handle_bound(&mut self, ticket: u32) {
        if let Some(loan) = self.held.get_mut(&ticket)
            && !std::mem::replace(&mut loan.is_bound, true)
        {
            self.next.bound.push(loan.number);
        }
    }

    pub(crate) fn handle_leaving(&mut self, ticket: u32) {
        if let Some(loan) = self.held.get_mut(&ticket) {
            loan.is_leaving = true;
        }
    }

    pub(crate) fn missed_since_ms(&mut self, ticket: u32, now_ms: u64) -> u64 {
        let loan = self.held.get_mut(&ticket);
        loan.map_or(now_ms, |loan| *loan.missed_ms.get_or_insert(now_ms))
    }

    pub(crate) const fn held(&self) -> &HashMap<u32, HeldLoan> {
        &self.held
    }

    /// Whether some job is with a member whose acknowledgement nothing reports.
    pub(crate) fn holds_unwatched(&self) -> bool {
        self.held_moved > 0 || !self.foreign.is_empty()
    }

    pub(crate) fn has_loans(&self) -> bool {
        !self.queues.is_empty()
            || !self.moved.is_empty()
            || !self.held.is_empty()
            || !self.foreign.is_empty()
            || self.pull.is_some()
    }

    /// Ends the next status, if it has anything to say.
    pub(crate) fn report(&mut self, standing: Standing, is_last: bool) {
        let next = &mut self.next;
        let has_news = !next.done.is_empty()
            || !next.bound.is_empty()
            || !next.returned.is_empty()
            || next.pulled.is_some();
        if !(std::mem::take(&mut self.is_polled) || has_news || is_last || standing != self.told) {
            return;
        }
        self.told.clone_from(&standing);
        let status = Status {
            standing,
            done: std::mem::take(&mut next.done),
            bound: std::mem::take(&mut next.bound),
            returned: std::mem::take(&mut next.returned),
            pulled: next.pulled.take(),
            is_last,
            ..*next
        };
        next.number += 1;
        self.unsent.push_back((self.mark.take(), status));
    }

    /// The mark that the first unsent status waits for.
    pub(crate) fn awaited_mark(&self) -> Option<Mark> {
        self.unsent.front().and_then(|(mark, _)| *mark)
    }

    /// Whether the next status could leave at once.
    pub(crate) fn is_unhindered(&self, has_arrived: impl Fn(&Mark) -> bool) -> bool {
        self.unsent.is_empty() && self.mark.as_ref().is_none_or(has_arrived)
    }

    /// The next status that may leave.
    pub(crate) fn pop_status(&mut self, has_arrived: impl Fn(&Mark) -> bool) -> Option<Status> {
        let may_leave =
            |(mark, _): &mut (Option<Mark>, Status)| mark.as_ref().is_none_or(&has_arrived);
        Some(self.unsent.pop_front_if(may_leave)?.1)
    }
}
