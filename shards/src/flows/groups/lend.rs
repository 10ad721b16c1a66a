// SPDX-License-Identifier: Apache-2.0
//! Moves one message out of a segment: to a member, to another shard, or to the declined ones.
//!
//! A stored QoS 1 message stays in its segment's rows until it is safe in its new place. A stored QoS 2 message leaves them in
//! the commit that gives it that place.

use std::sync::Arc;

use corqtt_codec::{MessageRef, QoS};
use corqtt_port::routes::Label;
use corqtt_session::{DropReason, Effect, Frame, Held, Outgoing};
use corqtt_topics::{Publisher, ShardId};

use crate::flows::route::answers::Answers;
use crate::flows::route::deliver::member_grant;
use crate::flows::tenants::clean_up::Deleted;
use crate::groups::group::{Group, Member};
use crate::groups::home::{self, Job};
use crate::groups::job::{JobRecord, Words};
use crate::groups::segments::{Kind, Lent};
use crate::groups::transfer::Transfer;
use crate::persist::forwards::Forward;
use crate::routed::{Destination, FormerCopy, Move, Routed};
use crate::shard::Shard;
use crate::slot::SessionSlot;
use crate::waiter::Waiter;

/// A message in the head of a segment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting {
    pub(super) segment: SessionSlot,
    pub(super) position: usize,
    pub(super) record: JobRecord,
}

impl Shard {
    /// The message at a position of a segment's head. Those that nobody may get any more are dropped on the way.
    pub(super) fn peek_dropping_stale(
        &mut self,
        segment: SessionSlot,
        position: usize,
    ) -> Option<Waiting> {
        loop {
            let state = &mut self.sessions[segment].session;
            let peeked = state.peek(position)?;
            let Job { message, record } = Job::of_entry(peeked.message, peeked.ids);
            let tenants = self.node.tenants();
            let topic = message.topic.as_str();
            let reason = if message
                .expires_at_ms
                .is_some_and(|ms| ms <= self.now.wall_ms)
            {
                DropReason::Expired
            } else if topic.starts_with('$')
                && tenants.deletions() > 0
                && Deleted::new(tenants).contains_topic(topic)
            {
                // a back end would take it for a message of the next tenant with that name
                DropReason::TenantDeleted
            } else {
                return Some(Waiting {
                    segment,
                    position,
                    record,
                });
            };
            let dropped = state.lend(position)?;
            state.give_up(dropped.seq);
            self.receipt_done(dropped.receipt);
            self.count_client_drops(segment, reason, 1, "");
            self.budget.spend(1);
        }
    }

    pub(super) fn message_of(&self, waiting: Waiting) -> Option<MessageRef<'_>> {
        let peeked = self.sessions[waiting.segment]
            .session
            .peek(waiting.position)?;
        Some(home::unwrap(&peeked.message).map_or(peeked.message, |job| job.message))
    }

    pub(super) fn take_waiting(&mut self, waiting: Waiting) -> Option<Lent> {
        let entry = &mut self.sessions[waiting.segment];
        let lent = Lent {
            segment: waiting.segment,
            generation: entry.generation,
            publisher: entry.session.stored_receipt(waiting.position),
            message: entry.session.lend(waiting.position)?,
        };
        self.meter_queue(waiting.segment);
        self.groups.handle_taken(waiting.segment, self.now.mono_ms);
        Some(lent)
    }

    /// A message that only changes its place.
    pub(super) fn outgoing_of<'a>(&mut self, held: &'a Held, frame: &'a mut Frame) -> Outgoing<'a> {
        let mut outgoing = match home::unwrap(&held.as_ref()) {
            Some(job) => Outgoing::new(job.message, frame),
            None => Outgoing::held(held, frame),
        };
        outgoing.set_single(true);
        outgoing.set_transfer();
        outgoing.set_id(self.persistence.next_message_id(self.me));
        outgoing
    }

    /// The options for a message that only changes its place.
    pub(super) fn routed_as_transfer(&self) -> Routed {
        Routed {
            ignores_full_store: true,
            index: self.fence.applied(),
            ..Routed::without_receipt()
        }
    }

    /// Sends a waiting message to a member that has room for it and may read it.
    pub(super) fn send_to_member(&mut self, filter: &Arc<str>, waiting: Waiting, member: Member) {
        if let Some(lent) = self.take_waiting(waiting) {
            self.move_to_member(filter, lent, member, self.record_to_pass_on(waiting.record));
        }
    }

    /// The record that has to follow a job out of its segment; `None` if a new one will do.
    #[inline]
    pub(super) fn record_to_pass_on(&self, record: JobRecord) -> Option<JobRecord> {
        let declines = 0;
        record
            .has_history(self.now)
            .then_some(JobRecord { declines, ..record })
    }

    pub(super) fn move_to_member(
        &mut self,
        filter: &Arc<str>,
        lent: Lent,
        member: Member,
        record: Option<JobRecord>,
    ) {
        let mut frame = self.router.take_frame();
        let mut outgoing = self.outgoing_of(&lent.message.message, &mut frame);
        let mut routed = self.routed_as_transfer();
        let qos = member.subscription.qos.min(outgoing.message().qos);
        let is_stored = self.sessions[lent.segment].session.is_durable();
        let stores_copy = self.sessions[member.session].session.is_durable();
        match (qos, stores_copy) {
            (QoS::AtLeastOnce, true) if is_stored => {
                // as for a publisher, the member's PUBACK may spare the commit
                routed.safe_after = Routed::default().safe_after;
                self.hand_to_member(member, filter, record, &mut outgoing, &mut routed);
                self.lend_until_answered(lent, &routed);
            }
            (QoS::AtLeastOnce, false) if is_stored => {
                let ticket = self.groups.reserve_ticket();
                let receipts = self.persistence.receipts_mut();
                let receipt = receipts.open_for_move(Waiter::Lent(ticket));
                routed.former_copy = FormerCopy::by(receipt);
                self.hand_to_member(member, filter, record, &mut outgoing, &mut routed);
                self.groups.keep_until_answered(ticket, lent);
                self.receipt_done(receipt);
            }
            (QoS::ExactlyOnce, false) if is_stored => {
                self.commit_group_move(lent.segment, lent.generation, lent.message.seq);
                self.send_after_commit(member, filter, record, &mut outgoing);
            }
            _ => {
                self.hand_to_member(member, filter, record, &mut outgoing, &mut routed);
                self.remove_moved(&lent);
            }
        }
        self.router.put_frame(frame);
    }

    /// Puts a message in flight to a member that has room. The member's copy has the record.
    #[inline]
    pub(super) fn hand_to_member(
        &mut self,
        member: Member,
        filter: &Arc<str>,
        record: Option<JobRecord>,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) {
        if record.is_none() {
            self.deliver_to_own_queue(member, filter, outgoing, routed);
        } else {
            let ids = ids_of(member, record);
            let grant = member_grant(member.subscription, &ids, filter, outgoing);
            self.deliver(member.session.key(), outgoing, grant, routed);
        }
        self.finish_handing(member, outgoing);
    }

    /// Sends a QoS 2 message to a clean session once its removal from its segment is durable. Another member would otherwise
    /// get it again after a crash.
    fn send_after_commit(
        &mut self,
        member: Member,
        filter: &Arc<str>,
        record: Option<JobRecord>,
        outgoing: &mut Outgoing<'_>,
    ) {
        let ids = ids_of(member, record);
        let grant = member_grant(member.subscription, &ids, filter, outgoing);
        let entry = &mut self.sessions[member.session];
        let before = entry.session.inflight_len();
        let packet_id = entry.session.begin_unsent(outgoing, &grant);
        entry.effects += 1;
        self.metrics.inflight_changed(before, before + 1);
        let effects = std::iter::once(Effect::Publish(packet_id));
        let (generation, now_ms) = (entry.generation, self.now.mono_ms);
        self.persistence
            .await_effects(member.session, generation, effects, now_ms);
        self.budget.spend(1);
    }

    /// Removes a message from its segment, in the commit that holds its new place.
    pub(super) fn remove_moved(&mut self, lent: &Lent) {
        if self.sessions[lent.segment].session.is_durable() {
            self.commit_group_move(lent.segment, lent.generation, lent.message.seq);
        }
        self.receipt_done(lent.message.receipt);
    }

    fn lend_until_answered(&mut self, lent: Lent, routed: &Routed) {
        let ticket = self.groups.reserve_ticket();
        self.groups.keep_until_answered(ticket, lent);
        let mut answers = Answers::new(Waiter::Lent(ticket));
        answers.await_routed(self, routed);
        answers.close(self);
    }

    /// Counts an answer for a lent message. The last one removes the message from its segment, or after a refusal returns it.
    pub(crate) fn confirm_lent(&mut self, ticket: u32, is_refused: bool) {
        if let Some((lent, is_refused)) = self.groups.count_answer(ticket, is_refused) {
            self.settle(lent, is_refused);
        }
    }

    /// Removes a message that counts as lent from its segment, or puts it back.
    pub(super) fn settle(&mut self, lent: Lent, is_back: bool) {
        let Some(entry) = self.sessions.find_mut(lent.segment, lent.generation) else {
            return;
        };
        match is_back {
            true => entry.session.put_back(lent.message),
            false => entry.session.give_up(lent.message.seq),
        }
        self.record_changes(lent.segment);
        self.groups.handle_settled(lent.segment, is_back);
    }

    /// Transfers a waiting message to the remote with this index. `declines` is 0 if that shard has asked for it.
    pub(super) fn send_to_remote(
        &mut self,
        group: &mut Group,
        waiting: Waiting,
        (remote, declines): (usize, u8),
    ) {
        let Some(lent) = self.take_waiting(waiting) else {
            return;
        };
        let (number, message) = (self.groups.next_transfer(), lent.message.message.as_ref());
        let remote = &mut group.remotes.all_mut()[remote];
        remote.handle_sent(number, message.qos, message.size(), self.now.mono_ms);
        let to = (
            remote.stream(),
            remote.label(self.record_to_pass_on(waiting.record)),
        );
        let record = JobRecord {
            declines,
            ..waiting.record
        };
        self.transfer(&group.filter, lent, to, (number, record));
    }

    /// Sends a message to the shard behind `stream` that `label` names.
    pub(super) fn transfer(
        &mut self,
        filter: &str,
        lent: Lent,
        (stream, label): (ShardId, Arc<Label>),
        (number, record): (u64, JobRecord),
    ) {
        self.budget.spend(1);
        let segment = &self.sessions[lent.segment].session;
        let (is_stored, is_persistent) = (segment.is_durable(), segment.is_persistent());
        let transfer = Transfer {
            number,
            bucket: record.bucket.unwrap_or(0),
            declines: record.declines,
            is_persistent,
        };
        let publisher = Publisher {
            client_id_hash: transfer.pack(),
            ..Publisher::default()
        };
        let mut frame = Frame::default();
        let mut outgoing = self.outgoing_of(&lent.message.message, &mut frame);
        let message = *outgoing.message();
        let is_move = is_stored && message.qos == QoS::ExactlyOnce;
        let mut routed = Routed {
            label: Some(label),
            moves: if is_move { Move::ToAnyMember } else { Move::No },
            ..self.routed_as_transfer()
        };
        let shared = self.config.is_node(stream).then(|| outgoing.share());
        let to = Destination {
            shared: shared.as_ref(),
            groups: &[filter],
            waits: is_persistent,
            ..Destination::new(stream)
        };
        if is_move && !self.config.is_node(to.stream) {
            self.add_to_intent(to, &mut outgoing, publisher, &mut routed);
        } else {
            self.send_to_stream(to, &message, outgoing.id(), publisher, &mut routed);
        }
        // a full store gets this record too, since the message only changes its place
        if let Some(intent) = routed.intent.take() {
            self.persistence.push_intent(&intent, None);
            self.persistence.forward(Forward {
                intent: *intent,
                waiter: None,
                recorded: true,
                retained: None,
                label: routed.label.clone(),
                passed_on: 0,
            });
        }
        match is_stored && !is_move {
            true => self.lend_until_answered(lent, &routed),
            false => self.remove_moved(&lent),
        }
    }

    /// Moves a waiting message to a declined segment, or sets it aside if it has been declined for long enough.
    pub(super) fn move_to_declined(&mut self, group: &mut Group, waiting: Waiting) {
        let now_secs = (self.now.wall_ms / 1000) as u32;
        let declined_secs = match waiting.record.declined_secs {
            0 => now_secs,
            secs => secs,
        };
        let waited_ms = u64::from(now_secs.saturating_sub(declined_secs)) * 1000;
        let timeout_ms = self.config.mqtt.groups.decline_timeout_ms(&group.filter);
        if timeout_ms.is_some_and(|ms| ms <= waited_ms)
            && self.set_declined_aside(&group.filter, waiting)
        {
            return;
        }
        let Some(lent) = self.take_waiting(waiting) else {
            return;
        };
        let is_persistent = self.sessions[lent.segment].session.is_persistent();
        let record = JobRecord {
            declines: 0,
            declined_secs,
            ..waiting.record
        };
        let at = self.segment_for(group, (Kind::Declined, is_persistent));
        self.move_within_shard(group, at, &lent, record);
    }

    /// Moves a job to the segment with this index.
    pub(super) fn move_within_shard(
        &mut self,
        group: &mut Group,
        at: usize,
        lent: &Lent,
        record: JobRecord,
    ) {
        self.append_moved(group, at, &lent.message.message, record);
        self.remove_moved(lent);
    }

    /// As [`Self::append_to_segment`], for a job that only changes its place.
    pub(super) fn append_moved(
        &mut self,
        group: &mut Group,
        at: usize,
        job: &Held,
        record: JobRecord,
    ) -> Option<SessionSlot> {
        let (mut frame, mut routed) = (Frame::default(), self.routed_as_transfer());
        let mut outgoing = self.outgoing_of(job, &mut frame);
        self.append_to_segment(group, at, record, &mut outgoing, &mut routed)
    }
}

/// The identifiers of a member's copy.
fn ids_of(member: Member, record: Option<JobRecord>) -> Words {
    let record = record.map(|record| JobRecord {
        declined_secs: 0,
        ..record
    });
    let mut ids = record.map(JobRecord::words).unwrap_or_default();
    if let Some(id) = member.subscription.id {
        ids.insert(0, id.get());
    }
    ids
}
