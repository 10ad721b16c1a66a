// SPDX-License-Identifier: Apache-2.0
//! Makes dead letters of jobs, and gives them back to their groups. While the dead letters are full, a job stays with its group.

use std::sync::Arc;

use corqtt_codec::{Message, MessageRef, PacketId, QoS, ReasonCode, TopicFilter, namespace};
use corqtt_session::{Frame, Outgoing, Receipt, SessionKind, Unsent};
use corqtt_topics::{Publisher, StreamSet};

use super::lend::Waiting;
use crate::caller::{Outcome, ReplyTo, reply};
use crate::flows::outputs::spools::borrowed;
use crate::flows::route::answers::Answers;
use crate::groups::group::Group;
use crate::groups::home::Job;
use crate::groups::job::JobRecord;
use crate::groups::segments::Kind;
use crate::outputs::letter::{Content, DeadLetter, GROUP_SOURCE, list_of, source_of_group};
use crate::outputs::sessions::{Claim, Intake};
use crate::outputs::{Lane, Layout, Output, OutputKind, list_message};
use crate::routed::Routed;
use crate::shard::Shard;
use crate::slot::SessionSlot;
use crate::waiter::Waiter;

/// Any client can make groups, and each list costs a session. Beyond so many lists, further groups share the source `group/+`.
const LISTS_MAX: usize = 1000;
/// How often a refused segment looks for room among the dead letters.
const ROOM_POLL_MS: u64 = 1000;

impl Shard {
    /// Handles a PUBACK or a PUBREC with an error code, if that is for a job. No other member may get it `[MQTT5-4.8.2-6]`.
    #[cold]
    pub(crate) fn handle_refused_job(
        &mut self,
        session: SessionSlot,
        (id, qos): (PacketId, QoS),
        code: ReasonCode,
    ) {
        let state = &mut self.sessions[session].session;
        let is_client = state.kind() == SessionKind::Client;
        if let Some(job) = state.refused_job(id, qos).filter(|_| is_client) {
            self.set_aside_or_keep(session, &job, code);
            self.sessions[session].session.end_refused_job(id);
        }
    }

    /// Keeps the QoS 2 jobs of a session that ends. No other member may get them `[MQTT5-4.8.2-5]`.
    pub(crate) fn set_bound_jobs_aside(&mut self, session: SessionSlot) {
        let state = &mut self.sessions[session].session;
        if !state.has_windows() || state.kind() != SessionKind::Client {
            return;
        }
        let before = state.inflight_len();
        let jobs = state.take_bound_jobs();
        self.metrics.inflight_changed(before, state.inflight_len());
        for job in jobs {
            self.set_aside_or_keep(session, &job, ReasonCode::SUCCESS);
        }
    }

    /// Sets a job aside, or without room keeps it in a refused segment. Call this as [`Self::set_job_aside`].
    fn set_aside_or_keep(&mut self, member: SessionSlot, job: &Unsent, code: ReasonCode) {
        let filter = job.group.as_deref().unwrap_or_default();
        // the letters of a key keep their order
        let has_earlier = (self.groups.get(filter)).is_some_and(|group| self.has_refused(group));
        if !has_earlier && self.set_job_aside(member, job, &reason_for(code)) {
            return;
        }
        let record = JobRecord {
            refusal: code.0,
            ..self.record_of_copy(job).without_loan()
        };
        let mut group = self.groups.take(filter);
        let at = self.segment_for(&mut group, (Kind::Refused, true));
        self.append_moved(&mut group, at, &job.message, record);
        self.groups.put(group);
        match self.persistence.has_store() && job.receipt != Receipt::default() {
            true => self.persistence.wait(Waiter::Receipt(job.receipt)),
            false => self.receipt_done(job.receipt),
        }
    }

    fn has_refused(&self, group: &Group) -> bool {
        self.count_waiting(group, |kind| kind == Kind::Refused) > 0
    }

    /// Makes dead letters of the jobs in refused segments, as far as there is room. Returns when that is due again.
    pub(super) fn set_refused_aside(&mut self, group: &Group) -> Option<u64> {
        let segments = group.segments.all().iter();
        for segment in segments.filter(|each| each.kind == Kind::Refused) {
            while self.may_change_backlog()
                && !self.hand_overs.is_moving(segment.session)
                && !self.persistence.batch().is_overfull()
                && let Some(waiting) = self.peek_dropping_stale(segment.session, 0)
            {
                if self.budget.is_spent() {
                    return Some(self.now.mono_ms);
                }
                let reason = reason_for(ReasonCode(waiting.record.refusal));
                if !self.set_waiting_aside(&group.filter, waiting, &reason) {
                    break;
                }
            }
        }
        self.has_refused(group)
            .then_some(self.now.mono_ms + ROOM_POLL_MS)
    }

    /// Sets a job aside that no connected member may get. Returns false if it stays.
    #[cold]
    pub(super) fn set_declined_aside(&mut self, filter: &str, waiting: Waiting) -> bool {
        let reason = "declined: no connected worker may read it, or it is too large for them";
        self.set_waiting_aside(filter, waiting, reason)
    }

    fn set_waiting_aside(&mut self, filter: &str, waiting: Waiting, reason: &str) -> bool {
        let message = self.message_of(waiting);
        if !message.is_some_and(|message| self.has_room_for_letter(filter, &message)) {
            return false;
        }
        let Some(lent) = self.take_waiting(waiting) else {
            return false;
        };
        let message = Job::of_entry(lent.message.message.as_ref(), &[]).message;
        self.write_letter(filter, &message, String::new(), reason);
        self.remove_moved(&lent);
        true
    }

    /// Stores a job of `member`, or returns false if there is no room. Call this before the job's removal from the member is
    /// recorded, so that no commit has the removal without the letter.
    pub(super) fn set_job_aside(
        &mut self,
        member: SessionSlot,
        job: &Unsent,
        reason: &str,
    ) -> bool {
        let (group, message) = (
            job.group.as_deref().unwrap_or_default(),
            job.message.as_ref(),
        );
        if !self.has_room_for_letter(group, &message) {
            return false;
        }
        let client_id = namespace::split_id(self.sessions[member].session.client_id()).1;
        let spool = self.write_letter(group, &message, client_id.to_owned(), reason);
        if job.receipt != Receipt::default() {
            self.await_spools(Claim::Of(spool), vec![Waiter::Receipt(job.receipt)]);
        }
        true
    }

    fn has_room_for_letter(&self, group: &str, message: &MessageRef<'_>) -> bool {
        let output = self.node.outputs().get(OutputKind::DeadLetters.name());
        let lane = lane_of(&output, group, message.topic.as_str());
        let room = self.node.outputs().letter_room(&lane.name);
        room.takes(message.size() as u64)
    }

    /// Returns the letter's spool.
    fn write_letter(
        &mut self,
        group: &str,
        message: &MessageRef<'_>,
        client_id: String,
        reason: &str,
    ) -> SessionSlot {
        let output = self.node.outputs().get(OutputKind::DeadLetters.name());
        let lane = lane_of(&output, group, message.topic.as_str());
        if self.outputs.logs_letter(self.now.mono_ms) {
            let shown = namespace::written(None, group);
            log::warn!(group = &*shown, reason = reason; "a shared group's job becomes a dead letter; corqtt ctl dead-letters lists them");
        }
        let letter = DeadLetter {
            at_ms: self.now.wall_ms,
            reason: reason.to_owned(),
            content: Content::Job {
                group: group.to_owned(),
                topic: message.topic.as_str().to_owned(),
                qos: message.qos.bits(),
                properties: message.properties.to_vec(),
                client_id,
            },
            payload: message.payload.bytes.to_vec(),
        };
        let spool = self.spool_for(&output, &lane, Intake::Appended);
        let id = self.node.outputs().next_stamp(self.now.wall_ms);
        self.append(spool, id, borrowed(&list_message(&letter.encode())));
        self.measure_outputs();
        self.budget.spend(1);
        spool
    }

    /// Gives a dead letter to its group alone, and answers when a publisher would get its PUBACK. `Outcome::NotHere`: the group
    /// has no member, and is not declared.
    pub(crate) fn resend_job(&mut self, filter: &str, job: &Message, reply_to: ReplyTo<Outcome>) {
        if let Some(refusal) = self.refusal_to_wait() {
            return reply(reply_to, Outcome::Refused(refusal));
        }
        let mut frame = Frame::default();
        let outgoing = &mut Outgoing::new(borrowed(job), &mut frame);
        outgoing.set_single(true);
        outgoing.set_id(self.persistence.next_message_id(self.me));
        let mut routed = Routed {
            index: self.fence.applied(),
            ..Routed::without_receipt()
        };
        let (publisher, all) = (Publisher::default(), StreamSet::ALL);
        if !self.route_to_home(filter, outgoing, publisher, &mut routed)
            && !self.deliver_to_group(filter, outgoing, publisher, &[], all, &mut routed)
        {
            // a declared group has no route just after a start or a reload
            self.try_to_turn_groups_on();
            self.declare_groups();
            if !self.groups.is_declared(filter) || !self.keeps_backlog(true) {
                return reply(reply_to, Outcome::NotHere);
            }
            let kind = match self.is_ordered_group(filter) {
                true => Kind::Pending,
                false => Kind::Main,
            };
            self.enqueue(
                filter,
                (kind, true),
                JobRecord::new(self.now),
                outgoing,
                &mut routed,
            );
        }
        routed.require_commit();
        let ticket = self.begin_order(reply_to, None);
        let mut answers = Answers::new(Waiter::Operator(ticket));
        answers.await_routed(self, &routed);
        answers.extend(self);
        self.confirm_order(ticket, routed.refused);
    }
}

/// Without an error `code`, the member's session has ended.
fn reason_for(code: ReasonCode) -> String {
    match code.is_error() {
        true => format!("refused: {code}"),
        false => "session-ended: its worker held it at QoS 2".to_owned(),
    }
}

/// A job belongs to the tenant of its topic, also in a back end's group.
fn lane_of(output: &Arc<Output>, group: &str, topic: &str) -> Lane {
    let owner = namespace::split_topic(topic).0.unwrap_or_default();
    let source = source_of_group(TopicFilter::trusted(group).group().unwrap_or_default());
    let lane = Lane::new(Layout::List, &list_of(&source, owner));
    let is_one_too_many = output.spools(&lane).is_empty()
        && output.with_lanes(Layout::List, |lanes| lanes.nth(LISTS_MAX).is_some());
    match is_one_too_many {
        true => Lane::new(Layout::List, &list_of(&format!("{GROUP_SOURCE}+"), owner)),
        false => lane,
    }
}
