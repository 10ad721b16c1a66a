// SPDX-License-Identifier: Apache-2.0
//! Gives an ordered group's loans to the members on this shard, and tells the owner what becomes of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use corqtt_codec::QoS;
use corqtt_session::{Held, Receipt, Window};
use corqtt_topics::StreamSet;

use super::dispatch::Pass;
use super::suspects::Readiness;
use crate::groups::borrower::{Borrower, HeldLoan};
use crate::groups::buckets::{BucketSet, Candidate, has_keys, known_bucket};
use crate::groups::group::{Group, Member};
use crate::groups::home::Job;
use crate::groups::job::JobRecord;
use crate::groups::segments::{Kind, Lent};
use crate::groups::signal::{Loan, Offer, Place, Poll, Signal, Standing};
use crate::groups::transfer::DECLINES_MAX;
use crate::routed::FormerCopy;
use crate::shard::Shard;
use crate::waiter::Waiter;

/// The most loans that wait for one member.
const AHEAD_MAX: u32 = 1024;
/// A copy that has left its member without an outcome for this long is lent again. Its bucket waits meanwhile.
const MISSED_MS: u64 = 3000;
/// A job that its member takes to another node, where it is sent again, holds its bucket until that node is likely to name it.
const LEAVING_MS: u64 = 1000;

/// What becomes of the next loan of a bucket.
enum Verdict {
    Give(Member),
    GiveBack(JobRecord),
    PassOver,
    /// The member gets nothing now.
    Wait,
}

impl Shard {
    pub(super) fn handle_poll(&mut self, group: &mut Group, from: Place, poll: Poll) {
        match group.order.borrower.as_ref().map(|known| known.poll()) {
            Some(known) if known.owner == poll.owner => {}
            Some(known) if known.term > poll.term => return,
            _ => {
                self.close_channel(group);
                let (channel, shards) = (self.router.random(), self.config.shards);
                self.groups.open_channel(channel, group.filter.clone());
                group.order.borrower = Some(Box::new(Borrower::new(channel, from, poll, shards)));
            }
        }
        let mark = self.mark(self.streams_of(group) | StreamSet::of(from.stream));
        if let Some(borrower) = &mut group.order.borrower {
            borrower.handle_poll(poll, mark);
        }
    }

    /// The members finish what they hold. The next channel names those buckets as foreign.
    pub(super) fn close_channel(&mut self, group: &mut Group) {
        let Some(mut borrower) = group.order.borrower.take() else {
            return;
        };
        self.groups.close_channel(borrower.channel());
        for lent in std::mem::take(&mut borrower.moved).into_values() {
            self.settle(lent, true);
        }
        for receipt in borrower.held().values().filter_map(|loan| loan.receipt) {
            self.persistence.receipts_mut().close(receipt);
        }
    }

    /// Keeps a job out of its segment until its loan comes. Without that channel it stays there, and the owner pulls it.
    pub(super) fn keep_moved(
        &mut self,
        group: &mut Group,
        (channel, number): (u64, u64),
        lent: Lent,
    ) {
        self.groups.handle_lent(lent.segment);
        match &mut group.order.borrower {
            Some(borrower) if borrower.channel() == channel => {
                _ = borrower.moved.insert(number, lent)
            }
            _ => self.settle(lent, true),
        }
    }

    /// A member has left the job that it had with this record.
    pub(super) fn end_loan(&mut self, group: &mut Group, record: JobRecord) {
        let returned = record.without_loan();
        let borrower = group.order.borrower.as_mut();
        let loan = borrower.and_then(|borrower| borrower.end(record.ticket, Some(returned)));
        if let Some(receipt) = loan.and_then(|loan| loan.receipt) {
            self.persistence.receipts_mut().close(receipt);
        }
    }

    pub(super) fn serve_borrower(&mut self, group: &mut Group) -> Pass {
        let Some(mut borrower) = group.order.borrower.take() else {
            return Pass::Complete;
        };
        let stays = !self.lifecycle.is_draining() && !self.cluster.redirects().is_leaving();
        let takers = self.takers_of(group).into_iter().filter(|_| stays);
        let takers =
            BTreeMap::from_iter(takers.map(|each| (self.sessions[each.session].publisher, each)));
        self.collect_acknowledged(&mut borrower);
        if std::mem::take(&mut borrower.is_scan_due) || borrower.holds_unwatched() {
            self.scan_flights(group, &mut borrower);
        }
        let is_moving = |_: &u64, lent: &mut Lent| self.hand_overs.is_moving(lent.segment);
        for (_, lent) in Vec::from_iter(borrower.moved.extract_if(.., is_moving)) {
            self.settle(lent, true);
        }
        let mut pass = Pass::Complete;
        for (id, mut queue) in std::mem::take(&mut borrower.queues) {
            if !self.give_loans(group, &mut borrower, takers.get(&id).copied(), &mut queue) {
                pass = Pass::Interrupted;
            }
            if !queue.is_empty() {
                borrower.queues.insert(id, queue);
            }
        }
        self.collect_acknowledged(&mut borrower);
        self.answer_pull(group, &mut borrower);
        let is_last = group.members.holders().next().is_none()
            && group.segments.all().is_empty()
            && !borrower.has_loans()
            && borrower.is_unhindered(|mark| self.has_arrived(mark));
        let standing = self.standing_of(group, &borrower, &takers);
        borrower.report(standing, is_last);
        let to = (
            StreamSet::of(borrower.owner().stream),
            Some(borrower.owner().shard),
        );
        while let Some(status) = borrower.pop_status(|mark| self.has_arrived(mark)) {
            self.send_signal(group, to, Signal::Status(Box::new(status)));
        }
        group.order.borrower = Some(borrower);
        if is_last {
            self.close_channel(group);
        }
        pass
    }

    fn collect_acknowledged(&mut self, borrower: &mut Borrower) {
        for ticket in self.groups.take_acknowledged(borrower.channel()) {
            borrower.end(ticket, None);
        }
    }

    /// Ends the loans that no member has any more, and finds those that are bound, and the buckets that members hold without a loan.
    fn scan_flights(&mut self, group: &Group, borrower: &mut Borrower) {
        let (mut tickets, mut foreign) = (BTreeSet::new(), BTreeSet::new());
        for session in group.members.holders() {
            for (ids, topic, may_return) in self.sessions[session].session.flights_of(&group.filter)
            {
                let record = JobRecord::of_copy(ids).unwrap_or_default();
                if borrower.held().contains_key(&record.ticket) {
                    tickets.insert(record.ticket);
                    if !may_return {
                        borrower.handle_bound(record.ticket);
                    }
                } else if let Some(topic) = topic {
                    foreign.insert(known_bucket(group.members.strategy, topic, record.bucket));
                }
            }
        }
        self.budget.spend(tickets.len() as i64 / 16);
        borrower.foreign = Vec::from_iter(foreign);
        let gone = borrower
            .held()
            .iter()
            .filter(|(ticket, _)| !tickets.contains(*ticket));
        let mut gone = Vec::from_iter(gone.map(|(ticket, loan)| (*ticket, *loan)));
        gone.sort_unstable_by_key(|(_, loan)| loan.number);
        for (ticket, loan) in gone {
            // a job that has moved is complete, or stays with a member that is gone
            let Some(receipt) = loan.receipt else {
                let now_ms = self.now.mono_ms;
                if !loan.is_leaving
                    || borrower.missed_since_ms(ticket, now_ms) + LEAVING_MS <= now_ms
                {
                    borrower.end(ticket, None);
                }
                continue;
            };
            // a copy that is gone without its PUBACK may be a dead letter that waits for its commit, or was dropped
            if borrower.missed_since_ms(ticket, self.now.mono_ms) + MISSED_MS <= self.now.mono_ms {
                self.persistence.receipts_mut().close(receipt);
                borrower.end(ticket, Some(loan.record));
            }
        }
    }

    /// Gives a member its loans, or sends them back if it is gone. Returns false if the turn's budget is spent.
    fn give_loans(
        &mut self,
        group: &mut Group,
        borrower: &mut Borrower,
        member: Option<Member>,
        queue: &mut VecDeque<Loan>,
    ) -> bool {
        let (mut position, mut passed_over) = (0, BucketSet::EMPTY);
        while let Some(loan) = queue.get(position) {
            if self.budget.is_spent() {
                return false;
            }
            let verdict = match member {
                _ if passed_over.contains(loan.bucket) => Verdict::PassOver,
                Some(member)
                    if loan.record.has_failed_alone()
                        && borrower.is_next(loan)
                        && self.yields_turn(member, &group.filter, loan, queue) =>
                {
                    Verdict::PassOver
                }
                Some(member) if borrower.is_next(loan) => {
                    self.judge_loan(group, borrower, member, loan)
                }
                _ => Verdict::GiveBack(loan.record),
            };
            match verdict {
                Verdict::Wait => break,
                Verdict::PassOver => {
                    passed_over.insert(loan.bucket);
                    position += 1;
                    continue;
                }
                Verdict::GiveBack(record) => self.refuse_loan(group, borrower, loan, record),
                Verdict::Give(member) => self.give_loan(group, borrower, member, loan),
            }
            queue.remove(position);
        }
        true
    }

    fn judge_loan(
        &mut self,
        group: &Group,
        borrower: &Borrower,
        member: Member,
        loan: &Loan,
    ) -> Verdict {
        let moved = borrower
            .moved
            .get(&loan.number)
            .map(|lent| &lent.message.message);
        let job = loan
            .copy
            .as_ref()
            .or(moved)
            .map(|held| Job::of_entry(held.as_ref(), &[]));
        // a copy at QoS 2 could reach two members
        let is_unfit = |job: &Job<'_>| {
            job.message.qos.min(member.subscription.qos) == QoS::ExactlyOnce && !loan.is_moved
        };
        if job.as_ref().is_some_and(is_unfit) {
            return Verdict::GiveBack(loan.record);
        }
        if job.is_some_and(|job| !self.may_get(member, &job.message)) {
            let declines = loan.record.declines.saturating_add(1).min(DECLINES_MAX);
            return Verdict::GiveBack(JobRecord {
                declines,
                ..loan.record
            });
        }
        let (filter, has_keys) = (&group.filter, has_keys(group.members.strategy));
        let (of_bucket, buckets) = borrower.count_held(loan);
        // a window that adapts may have shrunk below what a few buckets hold, so it limits only the number of buckets then
        let size = self
            .window_of(member.session, filter)
            .map_or(0, |window| window.size(self.now.mono_ms));
        let lifted = (has_keys && buckets < size as usize).then_some(u16::MAX);
        let fixed = self.config.mqtt.groups.window(filter).or(lifted);
        if self.backlog_room_within(member, filter, fixed) == 0
            || loan.is_moved && !self.may_change_backlog()
        {
            return Verdict::Wait;
        }
        if has_keys && of_bucket > 0 && of_bucket >= self.room_of(member, filter) {
            return Verdict::PassOver;
        }
        if !loan.record.is_suspect() {
            return Verdict::Give(member);
        }
        match self.readiness(member, &group.filter) {
            Readiness::Ready => Verdict::Give(member),
            Readiness::Draining => Verdict::Wait,
            Readiness::Unfit => Verdict::PassOver,
        }
    }

    /// A job that has moved here goes into the head segment, from where the owner pulls it.
    fn refuse_loan(
        &mut self,
        group: &mut Group,
        borrower: &mut Borrower,
        loan: &Loan,
        record: JobRecord,
    ) {
        borrower.give_back(loan.number, loan.bucket, record);
        self.budget.spend(1);
        match borrower.moved.remove(&loan.number) {
            Some(lent) if record == loan.record => self.settle(lent, true),
            Some(lent) => {
                self.groups.handle_settled(lent.segment, false);
                let at = self.segment_for(group, (Kind::Head, true));
                self.move_within_shard(group, at, &lent, record);
            }
            None => {}
        }
    }

    fn give_loan(&mut self, group: &Group, borrower: &mut Borrower, member: Member, loan: &Loan) {
        let ticket = borrower.next_ticket();
        let record = JobRecord {
            ticket,
            is_copy: !loan.is_moved,
            ..loan.record
        };
        let mut held = HeldLoan {
            number: loan.number,
            member: loan.member,
            bucket: loan.bucket,
            record: loan.record,
            ..HeldLoan::default()
        };
        if let Some(copy) = &loan.copy {
            let channel = borrower.channel();
            let receipts = self.persistence.receipts_mut();
            let receipt = receipts.open_for_move(Waiter::Borrowed { channel, ticket });
            held.receipt = Some(receipt);
            self.give_copy_of_job(group, member, (copy, record), receipt);
        } else if let Some(lent) = borrower.moved.remove(&loan.number) {
            self.groups.handle_settled(lent.segment, false);
            if self
                .sessions
                .find_mut(lent.segment, lent.generation)
                .is_some()
            {
                self.move_to_member(&group.filter, lent, member, Some(record));
            }
        } else {
            return borrower.handle_void(loan);
        }
        borrower.handle_given(ticket, held);
    }

    /// The owner keeps the job until the member's PUBACK, so a persistent member does not store it.
    fn give_copy_of_job(
        &mut self,
        group: &Group,
        member: Member,
        (copy, record): (&Held, JobRecord),
        receipt: Receipt,
    ) {
        let mut frame = self.router.take_frame();
        let mut outgoing = self.outgoing_of(copy, &mut frame);
        outgoing.set_id(None);
        let mut routed = self.routed_as_transfer();
        routed.former_copy = FormerCopy::by(receipt);
        self.hand_to_member(
            member,
            &group.filter,
            Some(record),
            &mut outgoing,
            &mut routed,
        );
        self.receipt_done(receipt);
        self.router.put_frame(frame);
    }

    fn standing_of(
        &mut self,
        group: &Group,
        borrower: &Borrower,
        takers: &BTreeMap<u64, Member>,
    ) -> Standing {
        let mut offers = Vec::with_capacity(takers.len());
        for (&id, &member) in takers {
            let room = self.room_of(member, &group.filter) as u32;
            let window = self.window_of(member.session, &group.filter);
            offers.push(Offer {
                candidate: Candidate {
                    id,
                    since_ms: window.map_or(u64::MAX, Window::since_ms),
                },
                is_exactly_once: member.subscription.qos == QoS::ExactlyOnce,
                // with one loan in wait, the group is served when the member has room again
                now: (window.map_or(0, Window::held) + room).max(1),
                ahead: self.prefetch_of(member, &group.filter).min(AHEAD_MAX),
            });
        }
        self.budget.spend(takers.len() as i64 / 4);
        // the owner serves the segments of its own shard in their places
        let earliest = group.segments.all().iter().find(|segment| {
            borrower.owner().stream != self.me
                && segment.kind < Kind::Home
                && self.sessions[segment.session].session.queue_len() > 0
        });
        Standing {
            online: group.members.online.len() as u32,
            offers,
            foreign: borrower.foreign.clone(),
            earliest: earliest.map(|segment| (segment.kind, segment.client_id.to_string())),
            stamp: group.segments.stamp(),
        }
    }

    /// Whether jobs may move here. The store then needs a head segment for those whose move a crash interrupts, and the routes
    /// need it to make an inquiry wait for this node.
    pub(super) fn needs_head(&self, group: &Group) -> bool {
        let mut online = group.members.online.iter();
        group.order.borrower.is_some()
            && group.segments.home().is_none()
            && self.persistence.has_store()
            && online.any(|member| member.subscription.qos == QoS::ExactlyOnce)
    }
}
