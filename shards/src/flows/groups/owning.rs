// SPDX-License-Identifier: Apache-2.0
//! The shard with an ordered group's home lends the jobs to the members of their buckets.

use std::ops::ControlFlow;

use corqtt_session::LOOK_AHEAD_MESSAGES;
use corqtt_topics::{Strategy, StreamSet};

use super::dispatch::Pass;
use super::lend::Waiting;
use crate::groups::buckets::{ANY_BUCKET, BucketSet, is_ordered, known_bucket};
use crate::groups::declined::Verdict;
use crate::groups::group::Group;
use crate::groups::home;
use crate::groups::job::JobRecord;
use crate::groups::owner::{Owner, Returned, Seat};
use crate::groups::segments::{Kind, Lent};
use crate::groups::signal::{Place, Signal, Status};
use crate::groups::transfer::Address;
use crate::shard::Shard;
use crate::slot::SessionSlot;

const POLL_MS: u64 = 1000;
/// New keys wait this long for members that the routes have and no status names. That keeps keys from moving twice, and
/// decides no order.
const PATIENCE_MS: u64 = 1000;

impl Shard {
    /// Begins the ownership of a home that is here to stay, and ends that of any other.
    pub(super) fn update_ownership(&mut self, group: &mut Group, has_changed: bool) {
        let is_leaving = |session: SessionSlot, kind: Kind| {
            self.hand_overs.is_moving(session)
                && (kind == Kind::Home || self.groups.lent_count(session) > 0)
        };
        let (mut segments, strategy) = (group.segments.all().iter(), group.members.strategy);
        let stays = group.segments.home().is_some()
            && !segments.any(|each| is_leaving(each.session, each.kind));
        // after a change of the strategy, the members first finish their loans
        let owner = group.order.owner.as_ref();
        if !stays || owner.is_some_and(|it| it.strategy() != strategy && !it.has_loans()) {
            self.end_ownership(group);
        }
        if let Some(owner) = &mut group.order.owner {
            owner.polled_ms = owner.polled_ms.filter(|_| !has_changed);
        } else if stays && is_ordered(strategy) && self.may_change_backlog() {
            let owner = Owner::new(self.router.random(), self.fence.applied(), strategy);
            group.order.owner = Some(Box::new(owner));
        }
    }

    /// Puts the lent jobs back, so that the next owner lends them again.
    pub(super) fn end_ownership(&mut self, group: &mut Group) {
        if let Some(owner) = group.order.owner.take() {
            owner.into_kept().for_each(|lent| self.settle(lent, true));
        }
    }

    pub(super) fn has_work_as_owner(&self, group: &Group, owner: &Owner) -> bool {
        let has_jobs = owner.earliest_elsewhere().is_some()
            || self.count_waiting(group, |kind| kind <= Kind::Home) > 0;
        owner.is_inquiring() || owner.has_loans() || has_jobs && group.members.online_total() > 0
    }

    pub(super) fn handle_status(&mut self, group: &mut Group, from: Place, status: Status) {
        let (channel, is_peer) = (status.channel, self.config.is_node(from.stream));
        let owner = group.order.owner.as_mut();
        let Some(done) = owner.and_then(|owner| owner.handle_status(from, is_peer, status)) else {
            self.budget.spend(1);
            let to = (StreamSet::of(from.stream), Some(from.shard));
            return self.send_signal(group, to, Signal::Close(channel));
        };
        self.budget.spend(1 + done.len() as i64 / 4);
        for lent in done {
            let publisher = lent.publisher;
            self.settle(lent, false);
            self.receipt_done(publisher);
        }
    }

    pub(super) fn serve_owner(&mut self, group: &mut Group) -> Pass {
        let Some(mut owner) = group.order.owner.take() else {
            return Pass::Complete;
        };
        let (routed, reachable, now_ms) =
            (self.streams_of(group), self.reachable(), self.now.mono_ms);
        let mut pass = Pass::Complete;
        // without a lease, the routes may be stale and the home may be another node's
        if self.may_change_backlog() && !self.lifecycle.is_draining() {
            let online = self.router.topics().online_streams(&group.filter);
            owner.close_lost(|stream| !(reachable | online).contains(stream));
            owner.continue_inquiry(routed | reachable);
            if !owner.is_inquiring() && !self.persistence.batch().is_overfull() {
                self.put_in_front(group, &mut owner);
                if owner.strategy() == group.members.strategy {
                    pass = self.lend_jobs(group, &mut owner);
                }
            }
            let is_due = |at_ms| at_ms + POLL_MS <= now_ms && self.has_work_as_owner(group, &owner);
            if owner.polled_ms.is_none_or(is_due) {
                owner.polled_ms = Some(now_ms);
                let (poll, streams) = owner.poll();
                let to = ((streams | routed) & reachable, None);
                self.send_signal(group, to, Signal::Poll(poll));
            }
        }
        while let Some((to, batch)) = owner.pop_batch(|mark| self.has_arrived(mark)) {
            let to = (StreamSet::of(to.stream), Some(to.shard));
            self.send_signal(group, to, Signal::Batch(batch));
        }
        group.order.owner = Some(owner);
        pass
    }

    /// The front segment of this ownership, which goes before those of all earlier ones.
    pub(super) fn front_of(&mut self, group: &mut Group, owner: &mut Owner) -> usize {
        let mut segments = group.segments.all().iter();
        let own =
            segments.position(|each| each.kind == Kind::Front && Some(each.session) == owner.front);
        let own = own.filter(|at| !self.hand_overs.is_moving(group.segments.all()[*at].session));
        let at = own.unwrap_or_else(|| {
            let stamp = owner.stamp().max(group.segments.stamp()) + 1;
            self.create_segment(group, (Kind::Front, true), stamp)
        });
        let front = &mut group.segments.all_mut()[at];
        (owner.front, front.used_ms) = (Some(front.session), self.now.mono_ms);
        at
    }

    /// Stores the jobs that are back with their new records, ahead of the others of their buckets. A segment keeps its order
    /// only by appending, so those others are appended again behind them.
    fn put_in_front(&mut self, group: &mut Group, owner: &mut Owner) {
        let returned = owner.take_cleared();
        if returned.is_empty() {
            return;
        }
        let at = self.front_of(group, owner);
        let (mut buckets, mut later) = (BucketSet::EMPTY, Vec::new());
        returned.iter().for_each(|job| buckets.insert(job.bucket));
        for segment in Vec::from_iter(group.segments.all()[..=at].iter().map(|each| each.session)) {
            let mut position = 0;
            while !self.hand_overs.is_moving(segment)
                && let Some(waiting) = self.peek_dropping_stale(segment, position)
            {
                let bucket = self.bucket_of_waiting(owner.strategy(), waiting);
                match buckets.contains(bucket) || buckets.contains(ANY_BUCKET) {
                    true => later.extend(
                        self.take_waiting(waiting)
                            .map(|lent| (lent, waiting.record)),
                    ),
                    false => position += 1,
                }
            }
        }
        for Returned { lent, record, .. } in returned {
            self.append_to_front(group, at, &lent, record);
            self.groups.handle_settled(lent.segment, false);
        }
        for (lent, record) in later {
            self.append_to_front(group, at, &lent, record);
        }
    }

    fn append_to_front(&mut self, group: &mut Group, at: usize, lent: &Lent, record: JobRecord) {
        // its segment may have ended with its tenant or its group
        let segment = self.sessions.find_mut(lent.segment, lent.generation);
        if segment.is_some() {
            self.move_within_shard(group, at, lent, record);
        }
    }

    fn lend_jobs(&mut self, group: &mut Group, owner: &mut Owner) -> Pass {
        owner.declined.forget_old(self.now.mono_ms);
        if let Some(home) = group.segments.home() {
            let state = &self.sessions[home].session;
            let (first, range) = (state.peek(0).map(|job| job.seq), state.stored_range());
            owner.look_ahead.handle_home(first, range, self.now.mono_ms);
        }
        if self.count_waiting(group, |kind| kind <= Kind::Home) == 0
            && owner.earliest_elsewhere().is_none()
        {
            group.times.unnamed_ms = None;
            return Pass::Complete;
        }
        owner.arrange_seats(self.reachable());
        if !self.knows_seats(group, owner) || !owner.has_free_seat() {
            return Pass::Complete;
        }
        let mut passed_over = BucketSet::EMPTY;
        let segments = group
            .segments
            .all()
            .iter()
            .filter(|each| each.kind <= Kind::Home);
        for (session, kind, id) in
            Vec::from_iter(segments.map(|it| (it.session, it.kind, it.client_id.clone())))
        {
            let elsewhere = owner.earliest_elsewhere().filter(|_| kind != Kind::Head);
            if self.sessions[session].session.queue_len() == 0 {
                continue;
            } else if elsewhere.is_some_and(|rank| (rank.0, &*rank.1) < (kind, &*id)) {
                break;
            } else if self.hand_overs.is_moving(session) {
                return Pass::Complete;
            }
            if let ControlFlow::Break(pass) =
                self.lend_from(group, owner, session, &mut passed_over)
            {
                return pass;
            }
        }
        self.pull_earliest(group, owner);
        Pass::Complete
    }

    /// Whether the statuses name the connected members on all reachable shards, or have failed to for too long.
    fn knows_seats(&self, group: &mut Group, owner: &Owner) -> bool {
        let (members, reachable) = (&group.members, self.reachable());
        let own = (self.me, members.online.len() as u32, 0);
        let is_named = |(stream, online, _): &(_, u32, u32)| {
            !reachable.contains(*stream) || owner.online_behind(*stream) == *online
        };
        if is_named(&own) && members.remotes.iter().all(is_named) {
            group.times.unnamed_ms = None;
            return true;
        }
        *group.times.unnamed_ms.get_or_insert(self.now.mono_ms) + PATIENCE_MS <= self.now.mono_ms
    }

    /// Breaks unless the next segment may follow.
    fn lend_from(
        &mut self,
        group: &mut Group,
        owner: &mut Owner,
        segment: SessionSlot,
        passed_over: &mut BucketSet,
    ) -> ControlFlow<Pass> {
        let (strategy, mut position) = (owner.strategy(), 0);
        while owner.has_free_seat()
            && position < LOOK_AHEAD_MESSAGES
            && let Some(peeked) = self.sessions[segment].session.peek(position)
        {
            let (seq, bucket) = (peeked.seq, home::bucket_of(strategy, &peeked.message));
            if bucket.is_some_and(|bucket| passed_over.contains(bucket)) {
                position += 1;
                continue;
            }
            let Some(waiting) = self.peek_dropping_stale(segment, position) else {
                break;
            };
            let peeked = self.sessions[segment].session.peek(position);
            let bucket = (bucket.filter(|_| peeked.is_some_and(|job| job.seq == seq)))
                .unwrap_or_else(|| self.bucket_of_waiting(strategy, waiting));
            let is_next = match bucket {
                ANY_BUCKET => passed_over.is_empty(),
                _ => !passed_over.contains(bucket),
            };
            if is_next && self.budget.is_spent() {
                return ControlFlow::Break(Pass::Interrupted);
            }
            if is_next && self.offer_job(group, owner, (waiting, bucket)) {
                continue;
            }
            if bucket == ANY_BUCKET || strategy == Strategy::Sticky {
                return ControlFlow::Break(Pass::Complete);
            }
            passed_over.insert(bucket);
            position += 1;
        }
        if position >= self.sessions[segment].session.queue_len() {
            return ControlFlow::Continue(());
        }
        // a later segment could overtake what was not looked at
        let looks_on = owner.has_free_seat()
            && (1..LOOK_AHEAD_MESSAGES).contains(&position)
            && Some(segment) == group.segments.home();
        ControlFlow::Break(match looks_on {
            true => self.lend_from_store(group, owner, (segment, position), passed_over),
            false => Pass::Complete,
        })
    }

    /// Lends the first job of a bucket, or sets it aside. Returns false if it has to wait.
    fn offer_job(
        &mut self,
        group: &mut Group,
        owner: &mut Owner,
        (mut waiting, bucket): (Waiting, u16),
    ) -> bool {
        let mut seat = owner.seat_for(bucket, waiting.record.declines);
        let is_declined = seat.is_none();
        if is_declined {
            let patience_ms = self.config.mqtt.groups.decline_timeout_ms(&group.filter);
            match owner.declined.judge(bucket, patience_ms, self.now.mono_ms) {
                Verdict::Retry => (seat, waiting.record.declines) = (owner.seat_for(bucket, 0), 0),
                Verdict::SetAside => return self.set_declined_aside(&group.filter, waiting),
                Verdict::Wait => {}
            }
        }
        let is_lent =
            seat.is_some_and(|seat| self.lend_to_seat(group, owner, &seat, (waiting, bucket)));
        if is_lent && is_declined {
            owner.declined.handle_retried(bucket);
        }
        is_lent
    }

    fn bucket_of_waiting(&self, strategy: Strategy, waiting: Waiting) -> u16 {
        let message = self.message_of(waiting);
        let topic = message.map_or("", |message| message.topic.as_str());
        known_bucket(strategy, topic, waiting.record.bucket)
    }

    /// Returns false if the job has to wait.
    pub(super) fn lend_to_seat(
        &mut self,
        group: &mut Group,
        owner: &mut Owner,
        seat: &Seat,
        (waiting, bucket): (Waiting, u16),
    ) -> bool {
        let peeked = self.sessions[waiting.segment]
            .session
            .peek(waiting.position);
        let (moves, bytes) = peeked.map_or((false, 0), |job| {
            (seat.moves(job.message.qos), job.message.size())
        });
        let may_lend = owner.may_lend(seat, bucket, moves);
        let Some(lent) = may_lend.then(|| self.take_waiting(waiting)).flatten() else {
            return false;
        };
        self.budget.spend(1);
        let record = waiting.record;
        let (number, Place { stream, shard }) = (owner.next_loan(), seat.place);
        let (mut kept, mut mark) = (None, None);
        if !moves {
            self.groups.handle_lent(lent.segment);
            kept = Some(lent);
        } else if stream == self.me {
            self.keep_moved(group, (seat.channel, number), lent);
        } else {
            let sender = seat.channel;
            let label = Address { shard, sender }.label(Some(record), None);
            self.transfer(&group.filter, lent, (stream, label), (number, record));
            mark = Some(self.mark(StreamSet::of(stream)));
        }
        owner.lend(seat, (bucket, record, bytes), kept, mark);
        true
    }
}
