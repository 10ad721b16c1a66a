// SPDX-License-Identifier: Apache-2.0
//! Counts messages, drops and refusals for the client that they concern.

use std::sync::Arc;

use corqtt_codec::{ReasonCode, namespace};
use corqtt_session::DropReason;

use crate::access::table::Judged;
use crate::flows::access::judge::{names_of, ruling};
use crate::flows::observe::causes::{last_subject, victim_of};
use crate::mqtt::problems::{ProblemKind, shortened};
use crate::shard::Shard;
use crate::slot::SessionSlot;

const OVER_QUOTA: ProblemKind = ProblemKind::PublishRefused(ReasonCode::QUOTA_EXCEEDED);

impl Shard {
    /// Counts a client's messages to one topic, with payloads of about `bytes` each.
    #[inline]
    pub(crate) fn count_published(
        &mut self,
        session: SessionSlot,
        topic: &str,
        bytes: usize,
        messages: u32,
    ) {
        self.sessions[session]
            .activity
            .received
            .add(messages.into());
        if self.operators.topics_mut().count(messages) {
            self.sample_topic(session, topic, bytes);
        }
    }

    /// `session` is `NONE` for an operator's message.
    #[cold]
    pub(super) fn sample_topic(&mut self, session: SessionSlot, topic: &str, bytes: usize) {
        let publisher = self
            .sessions
            .get(session)
            .map_or("", |slot| slot.session.client_id());
        self.operators.topics_mut().sample(
            topic,
            bytes,
            publisher,
            || self.router.random(),
            self.now.mono_ms,
        );
    }

    /// Must follow each call that has given a session `Metrics::session_drops_mut`. `topic` is empty if it is not known.
    #[inline]
    pub(crate) fn count_session_drops(&mut self, session: SessionSlot, topic: &str) {
        if self.metrics.has_session_drops() {
            self.move_session_drops(session, topic);
        }
    }

    #[cold]
    fn move_session_drops(&mut self, session: SessionSlot, topic: &str) {
        while let Some((reason, count)) = self.metrics.session_drops_mut().pop() {
            // `topic` is that of the message which has pushed the oldest ones out
            let is_other = reason == DropReason::QueueFullOldest;
            let topic = if is_other { "" } else { topic };
            self.count_client_drops(session, reason, count, topic);
        }
    }

    /// Counts dropped messages, in the metrics and for their client.
    pub(crate) fn count_client_drops(
        &mut self,
        session: SessionSlot,
        reason: DropReason,
        count: u64,
        topic: &str,
    ) {
        self.metrics.drops_mut().add(reason, count);
        if matches!(
            reason,
            DropReason::QueueFullOldest | DropReason::QueueFullNew | DropReason::MemoryMax
        ) && let Some(output) = self.outputs.output_of(session)
        {
            output.count_dropped(count);
        }
        self.count_problem(session, ProblemKind::Dropped(reason), count, topic);
    }

    /// Counts a message that a full queue, store or bridge has refused. Its acknowledgement no longer knows its topic.
    pub(crate) fn count_quota_refusal(&mut self, session: SessionSlot) {
        self.count_problem(session, OVER_QUOTA, 1, "");
    }

    /// Names the output behind the refusal that [`Self::count_quota_refusal`] counts next, which may end the session.
    #[cold]
    pub(crate) fn note_refusing_output(&mut self, session: SessionSlot, output: Arc<str>) {
        // a full store makes an output refuse that has room
        if !self.persistence.is_full() {
            let past = self.sessions[session].activity.past.get_or_insert_default();
            past.problems.entry(OVER_QUOTA).output = Some((output, self.now.wall_ms));
        }
    }

    #[cold]
    pub(crate) fn count_problem(
        &mut self,
        session: SessionSlot,
        kind: ProblemKind,
        count: u64,
        topic: &str,
    ) {
        let slot = &mut self.sessions[session];
        if !slot.used {
            return;
        }
        let written = namespace::written(namespace::split_id(slot.session.client_id()).0, topic);
        let problem = slot
            .activity
            .past
            .get_or_insert_default()
            .problems
            .entry(kind);
        problem.count += count;
        // a flood on one topic is described once per millisecond
        if problem.at_ms != self.now.wall_ms || problem.topic != *written {
            problem.at_ms = self.now.wall_ms;
            problem.topic.clear();
            problem.topic.push_str(shortened(&written));
            problem.rule.clear();
            let judged = match kind {
                ProblemKind::Dropped(_) => Judged::Deliver,
                ProblemKind::PublishRefused(_) => Judged::Publish,
                ProblemKind::SubscriptionRefused(_) => Judged::Subscribe,
            };
            if kind.is_denial()
                && let Some(ruling) = ruling(
                    self.access.rules(session),
                    judged,
                    topic,
                    names_of(&slot.session),
                    self.limits.options(),
                )
                && !ruling.allows()
            {
                problem
                    .rule
                    .extend(ruling.description_parts().map(shortened));
            }
        }
        let slot = &self.sessions[session];
        let mut problems = slot.activity.problems().iter();
        let Some(problem) = problems.find(|of| of.kind == kind) else {
            return;
        };
        let cause = kind.cause(&problem.topic);
        let mut victim = victim_of(slot, &self.connections);
        // a client that leaves its id to the broker has another one with each connection
        if slot.has_random_id() {
            victim.id = "";
        }
        // operators know a segment of a backlog only by its group
        let group = self.groups.filter_of(session);
        let group = group.map(|filter| namespace::written(victim.namespace, filter));
        victim.id = group.as_deref().unwrap_or(victim.id);
        let causes = self.operators.causes_mut();
        causes.record(
            (cause, count),
            &victim,
            &last_subject(problem),
            self.now.mono_ms,
        );
        if self.operators.tracer().is_on() {
            let (reason, rule) = (kind.reason(), problem.rule.clone());
            self.trace_decision(session, kind.name(), topic, |_| match rule.as_str() {
                "" => format!("reason={reason} count={count}"),
                rule => format!("reason={reason} count={count} rule={rule:?}"),
            });
        }
    }
}
