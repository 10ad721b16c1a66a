// SPDX-License-Identifier: Apache-2.0
//! Hands batches to the store, and continues what waited for each commit.

use corqtt_codec::Message;
use corqtt_port::store::{Answer, Token};
use corqtt_session::{Effect, Receipt};
use corqtt_topics::{ShardId, StreamSet};

use crate::event_loop::budget::SMALL_STEPS_PER_CLOCK_READ;
use crate::mqtt::stored_wills::Places;
use crate::persist::backlog::Entry;
use crate::persist::forwards::Forward;
use crate::persist::persistence::NextBatch;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// A turn stops moving sessions from the backlog into the open batch after this many operations.
const BACKLOG_STEP: usize = 1024;

impl Shard {
    /// Moves a session's journal into the open batch.
    #[inline]
    pub(crate) fn record_changes(&mut self, session: SessionSlot) {
        if self.access.has_tenants() {
            self.meter_queue(session);
        }
        if self.persistence.has_store() && self.sessions[session].session.has_changes() {
            self.take_changes(session);
        }
    }

    // not inlined, so that `record_changes` stays cheap for sessions that are not stored
    #[inline(never)]
    fn take_changes(&mut self, session: SessionSlot) {
        let slot = &mut self.sessions[session];
        if let Some(seq) = slot.session.take_only_dequeued() {
            let batch = self.persistence.batch_mut();
            return batch.push_dequeued(session, || slot.client_id(), seq, self.now.mono_ms);
        }
        let (changes, effects, unreceived) = slot.session.take_changes();
        let generation = slot.generation;
        let now_ms = self.now.mono_ms;
        for change in changes {
            let is_lent = slot.session.is_about_to_lend(&change);
            let client_id = || slot.client_id();
            self.persistence
                .batch_mut()
                .push_change(session, client_id, (change, is_lent), now_ms);
        }
        slot.effects += effects.len() as u32;
        self.persistence
            .await_effects(session, generation, effects.into_iter(), now_ms);
        for receipt in unreceived {
            self.receipt_done(receipt);
        }
    }

    /// Moves a part of the backlog into the open batch.
    #[inline]
    pub(crate) fn continue_backlog(&mut self) {
        let mut done = 0;
        while done < BACKLOG_STEP
            && let Some(entry) = self.persistence.backlog_mut().poll()
        {
            let before = self.persistence.batch().position_count();
            match entry {
                Entry::Session(session) => self.record_changes(session),
                Entry::Waiter(waiter) => self.persistence.wait_for_slice(waiter),
            }
            let added = self.persistence.batch().position_count() - before;
            self.persistence.backlog_mut().add_to_slice(added);
            done += added.max(1);
        }
    }

    /// Removes a message from the group member that had it, now that another member has the message.
    ///
    /// The removal looks like an acknowledgement, which the commit delay may flush without the messages in flight. The new
    /// member's copy can be among those, so the batch is committed whole.
    pub(crate) fn commit_group_move(&mut self, session: SessionSlot, generation: u32, seq: u64) {
        if let Some(slot) = self.sessions.find_mut(session, generation) {
            slot.session.give_up(seq);
            self.record_changes(session);
            self.persistence.batch_mut().end_hold();
        }
    }

    /// Counts down a receipt, usually because a client has acknowledged its copy. The last count resolves the receipt's
    /// waiter.
    pub(crate) fn receipt_done(&mut self, receipt: Receipt) {
        if let Some(waiter) = self.persistence.receipts_mut().done(receipt) {
            self.resolve_with(|_, resolved| resolved.push((waiter, false)));
        }
    }

    /// Hands the open batch to the store, if it is due. Returns true if the batch became durable at once.
    pub(crate) fn commit(&mut self) -> bool {
        self.flush_outputs();
        let durable = match self.persistence.poll_batch(self.now.mono_ms) {
            None => None,
            Some(NextBatch::Cancelled(token)) => Some(token),
            Some(NextBatch::Write(batch)) => self.persistence.store_mut().put(batch),
        };
        if self
            .persistence
            .pager_mut()
            .job_copies_mut()
            .take_new_room()
        {
            self.wake_all_groups();
        }
        if self.persistence.long().is_over(self.now.mono_ms) {
            self.end_long_batch_pause();
        }
        if let Some(token) = durable {
            self.handle_durable(token);
        }
        durable.is_some()
    }

    pub(crate) fn handle_store(&mut self, answer: Answer) {
        match answer {
            Answer::Kept(token) => self.handle_durable(token),
            Answer::Full(is_full) => {
                self.persistence.store_mut().set_full(is_full);
                if is_full {
                    self.end_long_batch_pause();
                    self.stop_awaiting_wills(Places::STORE);
                }
            }
        }
    }

    fn handle_durable(&mut self, token: Token) {
        self.persistence.handle_durable(token);
        crate::crash_point("commit");
        self.metrics
            .store_committed(self.persistence.store().durable());
        self.continue_durable();
    }

    /// Continues the waiters, forwards and effects whose commit is durable, as far as the turn's budget allows.
    pub(crate) fn continue_durable(&mut self) {
        if !self.persistence.has_due() {
            return;
        }
        let durable = self.persistence.store().durable();
        loop {
            let mut is_last = true;
            self.resolve_with(|shard, resolved| {
                while !shard.budget.is_spent()
                    && resolved.len() < SMALL_STEPS_PER_CLOCK_READ
                    && let Some(waiter) = shard.persistence.waiting_mut().pop_waiter(durable)
                {
                    shard.budget.spend(1);
                    resolved.push((waiter, false));
                }
                is_last = resolved.len() < SMALL_STEPS_PER_CLOCK_READ;
            });
            // checks the clock too: a resolved CONNECT sends the client its queue, which takes time
            if is_last || self.budget.is_late() {
                break;
            }
        }
        while !self.budget.is_spent()
            && let Some(forward) = self.persistence.forwards_mut().pop(durable)
        {
            self.budget.spend(1);
            self.send_forward(forward);
        }
        while !self.budget.is_spent()
            && let Some((session, generation, effect)) =
                self.persistence.waiting_mut().pop_effect(durable)
        {
            self.budget.spend(1);
            self.apply_effect(session, generation, effect);
        }
    }

    /// Whether the session's QoS 2 steps wait for a commit during a long batch's pause. Its connection is then not read, and
    /// its queue is not sent.
    #[inline]
    pub(crate) fn is_paused_by_long_batch(&self, session: SessionSlot) -> bool {
        self.persistence.long().is_pausing() && self.sessions[session].effects > 0
    }

    /// Resumes the sessions that a long batch has paused.
    fn end_long_batch_pause(&mut self) {
        if !self.persistence.long_mut().end() {
            return;
        }
        for session in self.persistence.waiting_mut().sessions_with_effects() {
            let slot = &mut self.sessions[session];
            let connection = slot.connection;
            if connection != ConnectionSlot::NONE {
                if slot.session.wants_pump(&self.config.mqtt.session) {
                    // marks the connection dirty, so that its next flush sends the queue
                    self.connections.output(connection);
                }
                self.connections.resume(connection);
            }
        }
    }

    fn apply_effect(&mut self, session: SessionSlot, generation: u32, effect: Effect) {
        let Some(slot) = self.sessions.find_mut(session, generation) else {
            return;
        };
        slot.effects -= 1;
        let connection = slot.connection;
        let out = if connection == ConnectionSlot::NONE {
            None
        } else {
            crate::crash_point(match effect {
                Effect::Publish(_) => "begun",
                Effect::Release(_) => "pubrec-kept",
                Effect::Free(_) => "freed",
            });
            Some(self.connections.output(connection))
        };
        let before = slot.session.inflight_len();
        slot.session.apply(effect, out);
        let after = slot.session.inflight_len();
        self.metrics.inflight_changed(before, after);
        if connection != ConnectionSlot::NONE {
            self.pump(session);
            if !self.is_paused_by_long_batch(session) {
                self.connections.resume(connection);
            }
        }
    }

    /// Sends a message to the shards in its intent record, now that the record is durable.
    fn send_forward(&mut self, forward: Forward) {
        let intent = &forward.intent;
        let message: &Message = &intent.message;
        crate::crash_point("forward");
        let receivers = intent.receivers();
        for ShardId(shard) in StreamSet::from_bits(intent.shards) {
            // a shard that only retains the message gets the item too, so that it takes itself off the record, but nobody
            // waits for that shard's ack
            let is_receiver = receivers & ShardId(shard).bit() != 0;

            let groups: smallvec::SmallVec<&str, 4> = intent
                .groups
                .iter()
                .filter(|(_, chosen)| chosen.0 == shard)
                .map(|(group, _)| &**group)
                .collect();
            let plain = intent.plain & ShardId(shard).bit() != 0;
            self.outbound.make_room(ShardId(shard), false);
            let stream = &mut self.outbound[ShardId(shard)];
            let item = stream.push_publish(
                self.me,
                &message.as_ref(),
                intent.publisher,
                plain,
                &groups,
                is_receiver,
                Some((intent.id, forward.recorded)),
            );
            stream.label_last(intent.index, forward.label.clone());
            stream.pass_on_last(forward.passed_on);
            if let Some(stamp) = forward.retained.filter(|_| plain) {
                stream.retain_last(stamp);
            }
            if let Some(waiter) = forward.waiter.filter(|_| is_receiver) {
                stream.wait(item, waiter);
                self.metrics.waits_for_stream(ShardId(shard), item);
            }
        }
    }
}
