// SPDX-License-Identifier: Apache-2.0
//! Gives the messages that a member leaves back to its group's backlog.

use corqtt_session::{DropReason, Unsent};

use super::admit::may_wait;
use crate::event_loop::job::FormerOwner;
use crate::groups::buckets::is_ordered;
use crate::groups::group::Group;
use crate::groups::job::JobRecord;
use crate::groups::segments::Kind;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// A member that is back within this time gets its messages again itself.
const AWAY_MS: u64 = 3000;

impl Shard {
    /// Returns the messages of members that have been away for long enough, if another member is connected. Returns whether
    /// that has to be done again.
    pub(super) fn return_from_absent(&mut self, group: &mut Group) -> bool {
        if group.members.absent.is_empty() || group.members.online_total() == 0 {
            return false;
        }
        let is_persistent = self.is_group_persistent(&group.filter);
        let may_return = self.may_change_backlog() && self.keeps_backlog(is_persistent);
        let mut absent = std::mem::take(&mut group.members.absent);
        absent.retain(|session| {
            if !self.holds_messages(*session, &group.filter) {
                return false;
            }
            let state = &mut self.sessions[*session].session;
            if state.is_connected()
                || state.away_ms(self.now) < AWAY_MS
                || !may_return
                || self.hand_overs.is_moving(*session)
            {
                return true;
            }
            self.return_inflight_to_group(*session, group);
            false
        });
        group.members.absent = absent;
        !group.members.absent.is_empty()
    }

    /// Ends the loans of ordered groups that a member or a segment has a part in, before that session moves.
    pub(crate) fn return_from_moving(&mut self, session: SessionSlot) {
        if let Some(filter) = self.groups.filter_of(session).cloned() {
            let mut group = self.groups.take(&filter);
            self.update_ownership(&mut group, false);
            return self.groups.put(group);
        }
        for filter in Vec::from_iter(self.sessions[session].session.groups().cloned()) {
            if self.is_ordered_group(&filter) && !self.sessions[session].session.is_connected() {
                let mut group = self.groups.take(&filter);
                self.return_inflight_to_group(session, &mut group);
                if let Some(borrower) = &mut group.order.borrower {
                    let flights = self.sessions[session].session.flights_of(&filter);
                    for record in flights.filter_map(|(ids, ..)| JobRecord::of_copy(ids)) {
                        borrower.handle_leaving(record.ticket);
                    }
                }
                self.groups.put(group);
            }
        }
    }

    /// At shutdown, closes the clean members that hold messages of a segment which has to move. The segment waits for those
    /// messages, and a long job would outlast the drain.
    pub(crate) fn close_borrowers(&mut self, segment: SessionSlot) {
        let has_lent = self.lifecycle.is_draining() && self.groups.lent_count(segment) > 0;
        let filter = self.groups.filter_of(segment).filter(|_| has_lent);
        let Some(group) = filter.and_then(|filter| self.groups.get(filter)) else {
            return;
        };
        let borrowers = group.members.holders().filter(|session| {
            self.holds_messages(*session, &group.filter)
                && !self.sessions[*session].session.is_durable()
        });
        for session in Vec::from_iter(borrowers) {
            let slot = self.sessions[session].connection;
            if self.connections.get(slot).is_some_and(|open| !open.closing) {
                let close = self.departure_close(slot);
                self.connections.close_soon(slot, close);
            }
        }
    }

    fn return_inflight_to_group(&mut self, session: SessionSlot, group: &mut Group) {
        let state = &mut self.sessions[session].session;
        let before = state.inflight_len();
        let messages = state.return_flights(|filter| *filter == *group.filter);
        self.metrics.inflight_changed(before, state.inflight_len());
        // the head segment's copies keep the removals from being written without them
        self.record_changes(session);
        let is_persistent = self.is_group_persistent(&group.filter);
        self.return_jobs(group, messages, is_persistent);
    }

    /// Takes the messages in flight that go back to their groups out of a session that ends.
    pub(crate) fn take_returning(&mut self, session: SessionSlot) -> Vec<Unsent> {
        let is_stored = self.sessions[session].session.is_durable();
        if !self.sessions[session].session.has_windows() {
            return Vec::new();
        }
        let (keeps, settings) = (self.keeps_backlog(is_stored), &self.config.mqtt.groups);
        let state = &mut self.sessions[session].session;
        let before = state.inflight_len();
        // only its owner may give the job of an ordered group to another member
        let messages =
            state.return_flights(|filter| keeps || is_ordered(settings.strategy_of(filter)));
        self.metrics.inflight_changed(before, state.inflight_len());
        messages
    }

    /// Returns the messages of [`Self::take_returning`], once their session has left its groups. Those of a session that
    /// `was_persistent` outlast their group's last member.
    pub(crate) fn return_from_ended(&mut self, mut messages: Vec<Unsent>, was_persistent: bool) {
        messages.sort_by(|one, other| one.group.cmp(&other.group));
        while let Some(filter) = messages.last().map(|last| last.group.clone()) {
            let first = messages.partition_point(|message| message.group < filter);
            let of_group = messages.split_off(first);
            let has_route = |filter: &str| self.router.topics().group(filter).is_some();
            if let Some(filter) = filter.filter(|filter| was_persistent || has_route(filter)) {
                let is_persistent = self.is_group_persistent(&filter) || !has_route(&filter);
                let mut group = self.groups.take(&filter);
                self.return_jobs(&mut group, of_group, is_persistent);
                self.groups.put(group);
                continue;
            }
            for message in of_group {
                self.metrics.count_drop(DropReason::GroupDeserted);
                self.receipt_done(message.receipt);
            }
        }
    }

    /// Puts jobs that a member has left ahead of all that wait, in their order.
    pub(super) fn return_jobs(
        &mut self,
        group: &mut Group,
        jobs: Vec<Unsent>,
        is_persistent: bool,
    ) {
        let is_ordered = self.is_ordered_group(&group.filter);
        let mut position = 0;
        for job in jobs {
            let mut record = self.record_of_copy(&job);
            if record.ticket > 0 {
                self.end_loan(group, record);
            }
            if record.is_copy {
                continue;
            }
            record.ticket = 0;
            // a job that crashes its worker must not hold up the others
            let kind = match !is_ordered && record.has_failed_alone() {
                true => Kind::Main,
                false => Kind::Head,
            };
            let at = self.segment_for(group, (kind, is_persistent || is_ordered));
            let segment = self.append_moved(group, at, &job.message, record);
            // an ordered group needs the same order in memory and in the store
            if let Some(head) = segment.filter(|_| kind == Kind::Head && !is_ordered) {
                self.sessions[head].session.move_last_to(position);
                position += 1;
            }
            self.receipt_done(job.receipt);
        }
    }

    pub(super) fn record_of_copy(&self, job: &Unsent) -> JobRecord {
        JobRecord::of_copy(job.ids()).unwrap_or_else(|| JobRecord {
            bucket: None,
            ..JobRecord::new(self.now)
        })
    }

    /// Moves the groups' messages out of a member's own queue, where an earlier release or a node that stopped has put them.
    pub(crate) fn inherit_queue(&mut self, session: SessionSlot) {
        if self.router.topics().is_member(session.key())
            && self.keeps_backlog(false)
            && self.may_change_backlog()
            && !self.groups.is_segment(session)
            && self.sessions[session].session.has_shared_queued()
            && !self.jobs.is_redispatching(self.former_owner(session))
        {
            self.pass_queue_on(session);
        }
    }

    /// Adds a message from the queue of `from` to its group's backlog. Returns false if this shard keeps none for the message.
    pub(crate) fn add_unsent_to_backlog(&mut self, unsent: &Unsent, from: FormerOwner) -> bool {
        let Some(filter) = &unsent.group else {
            return false;
        };
        let is_persistent = self.is_group_persistent(filter);
        let message = unsent.message.as_ref();
        let stays_here = may_wait(&message) && self.keeps_backlog(is_persistent);
        if !stays_here || self.router.topics().group(filter).is_none() {
            return false;
        }
        let record = self.record_of_copy(unsent).without_loan();
        let mut group = self.groups.take(filter);
        let at = self.segment_for(&mut group, (Kind::Inherited, is_persistent));
        self.append_moved(&mut group, at, &unsent.message, record);
        self.groups.put(group);
        if let FormerOwner::Member {
            session,
            generation,
        } = from
        {
            self.commit_group_move(session, generation, unsent.seq);
        }
        self.receipt_done(unsent.receipt);
        true
    }
}
