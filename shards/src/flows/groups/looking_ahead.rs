// SPDX-License-Identifier: Apache-2.0
//! Lends the jobs of an ordered group that only the store has, while those in memory wait for their keys.
//!
//! A stored range can skip no row, so such a job first moves to the front segment.

use corqtt_port::paging::{Page, QueueName, Read};
use corqtt_session::{LOOK_AHEAD_MESSAGES, StoredRange};

use super::dispatch::Pass;
use super::lend::Waiting;
use crate::groups::buckets::{ANY_BUCKET, BucketSet};
use crate::groups::group::Group;
use crate::groups::home::Job;
use crate::groups::owner::Owner;
use crate::persist::pager::Reader;
use crate::shard::Shard;
use crate::slot::SessionSlot;

const PAGE_BYTES: usize = 512 << 10;

impl Shard {
    /// Continues a pass that has passed over all `in_memory` jobs of the home.
    #[cold]
    pub(super) fn lend_from_store(
        &mut self,
        group: &mut Group,
        owner: &mut Owner,
        (home, in_memory): (SessionSlot, usize),
        passed_over: &mut BucketSet,
    ) -> Pass {
        let state = &mut self.sessions[home].session;
        // A removal would void the read of the home's next page. No such page comes while a member that hangs holds the memory
        // for pages.
        let awaits_page =
            state.wanted_page(self.now).is_some() && !self.persistence.pager().is_short_of_memory();
        if !owner.look_ahead.is_due(self.now.mono_ms) || awaits_page {
            return Pass::Complete;
        }
        let Some(range) = state.page_tail_out() else {
            return Pass::Complete;
        };
        owner.look_ahead.follow(range, state.gaps());
        // after a crash, the front segment would go before the jobs that other segments have lent
        let (lent, mut position) = (owner.buckets_lent_behind_front(), 0);
        while owner.has_free_seat() && in_memory + position < LOOK_AHEAD_MESSAGES {
            let Some((seq, bucket)) = owner.look_ahead.job(position) else {
                let next = owner.look_ahead.next();
                self.read_jobs_ahead(owner, (home, range), next);
                break;
            };
            if bucket == ANY_BUCKET {
                break;
            } else if passed_over.contains(bucket) || lent.contains(bucket) {
                position += 1;
                continue;
            }
            let qos = owner.look_ahead.message(seq).map(|held| held.as_ref().qos);
            let seat = owner.seat_for(bucket, 0);
            let Some(seat) = seat.filter(|seat| {
                owner.may_lend(seat, bucket, qos.is_some_and(|qos| seat.moves(qos)))
            }) else {
                passed_over.insert(bucket);
                continue;
            };
            if qos.is_none() {
                self.read_jobs_ahead(owner, (home, range), seq);
                break;
            } else if self.budget.is_spent() {
                return Pass::Interrupted;
            }
            if let Some(waiting) = self.move_to_front(group, owner, home, (position, seq))
                && !self.lend_to_seat(group, owner, &seat, (waiting, bucket))
            {
                passed_over.insert(bucket);
            }
        }
        Pass::Complete
    }

    /// `None`: the job has expired.
    fn move_to_front(
        &mut self,
        group: &mut Group,
        owner: &mut Owner,
        home: SessionSlot,
        (position, seq): (usize, u64),
    ) -> Option<Waiting> {
        let (held, delivery) = owner.look_ahead.take(position)?;
        let ids = delivery.ids.as_deref().unwrap_or_default();
        let (at, record) = (
            self.front_of(group, owner),
            Job::of_entry(held.as_ref(), ids).record,
        );
        let front = self.append_moved(group, at, &held, record);
        let state = &mut self.sessions[home].session;
        state.remove(seq, held.as_ref().size() + size_of_val(ids), false);
        owner.look_ahead.handle_removed(state.gaps());
        self.meter_queue(home);
        self.record_changes(home);
        // the commit delay must not flush the removal alone
        self.persistence.batch_mut().end_hold();
        let front = front?;
        self.peek_dropping_stale(front, self.sessions[front].session.queue_len() - 1)
    }

    fn read_jobs_ahead(
        &mut self,
        owner: &mut Owner,
        (home, range): (SessionSlot, StoredRange),
        from: u64,
    ) {
        let ticket = self.router.random();
        if from > range.last
            || self.limits.is_memory_full()
            || !owner.look_ahead.begin_read(ticket, from)
        {
            return;
        }
        // the index has only committed jobs, and tells which of those are left
        let waits = from >= owner.look_ahead.next();
        let upto = match waits {
            true => range.last,
            false => owner.look_ahead.next() - 1,
        };
        self.record_changes(home);
        let queue = QueueName::Session(self.sessions[home].client_id());
        let read = Read::new(queue, from, upto, PAGE_BYTES);
        let reader = Reader::LookAhead { home, ticket };
        self.persistence
            .read(reader, read, range.mean_bytes(), waits);
    }

    /// `None`: the read has failed.
    pub(crate) fn handle_page_ahead(&mut self, home: SessionSlot, ticket: u64, page: Option<Page>) {
        let Some(filter) = self.groups.filter_of(home).cloned() else {
            return;
        };
        let mut group = self.groups.take(&filter);
        if let Some(owner) = &mut group.order.owner {
            let page = page.map(|page| (page.upto, self.held_messages(page.messages)));
            let strategy = owner.strategy();
            owner.look_ahead.end_read(ticket, strategy, page);
        }
        self.groups.put(group);
    }
}
