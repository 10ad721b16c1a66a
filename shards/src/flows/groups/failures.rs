// SPDX-License-Identifier: Apache-2.0
//! Counts the attempts at a job when its member's connection ends, and decides what becomes of the job.

use std::sync::Arc;

use corqtt_codec::{PacketId, TopicFilter, namespace};
use corqtt_session::{Cause, Peeked, SessionKind, Unsent};

use super::holding::ACK_TIMEOUT;
use crate::flows::cluster::redirect::is_going_away;
use crate::flows::mqtt::marks::Mark;
use crate::groups::job::JobRecord;
use crate::mqtt::problems::shortened;
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// A job that a member had when its connection ended.
struct Failed {
    packet_id: PacketId,
    group: Arc<str>,
    may_return: bool,
    /// The identifier of the member's subscription.
    identifier: Option<u32>,
    record: JobRecord,
}

impl Shard {
    /// Call this while the session is still connected. A persistent member keeps a job after its first failure, since the network
    /// is the likeliest cause.
    pub(crate) fn count_attempts(&mut self, session: SessionSlot, close: &Close) {
        let state = &self.sessions[session].session;
        if !state.has_windows() || state.kind() != SessionKind::Client {
            return;
        }
        if self.lifecycle.is_draining()
            || close.reason.is_some_and(is_going_away)
            || !self.may_have_backlogs()
        {
            return;
        }
        let state = &self.sessions[session].session;
        let (before, is_persistent) = (state.inflight_len(), state.is_persistent());
        let may_leave = is_persistent && self.may_take_jobs_from(session);
        let (mut returnable, mut returns) = (Vec::new(), close.why == Why::Broker(ACK_TIMEOUT));
        let mut bound = None;
        for mut job in self.failed_jobs(session) {
            self.add_attempt(session, &mut job);
            if self.set_aside_after_last_attempt(session, &job) {
                self.sessions[session].session.take_job(job.packet_id);
                if !job.may_return {
                    self.retire_packet_id(session, job.packet_id);
                }
            } else if may_leave && job.may_return {
                returnable.push(job.packet_id);
                returns |= job.record.is_suspect();
            } else if may_leave {
                bound = Some(job.packet_id);
            }
        }
        // all or none, so that they keep their order
        let state = &mut self.sessions[session].session;
        let leaving = returnable.into_iter().filter(|_| returns);
        let leaving = leaving.filter_map(|id| state.take_job(id)).collect();
        // a job that stays for good has to keep its count in this session's rows
        if let Some(first) = bound.filter(|_| !self.persistence.is_full()) {
            let next_id = || {
                self.persistence
                    .next_message_id(self.me)
                    .unwrap_or_default()
            };
            state.store_flights_again(first, next_id);
        }
        self.finish_taking_jobs(session, before, leaving);
    }

    /// A member keeps its QoS 2 jobs and does them in their order, so only the oldest of those is blamed.
    fn failed_jobs(&self, session: SessionSlot) -> Vec<Failed> {
        let mut has_bound = false;
        let jobs = self.sessions[session].session.held_jobs(self.now);
        let jobs = jobs.filter(|job| job.may_return || !std::mem::replace(&mut has_bound, true));
        Vec::from_iter(jobs.map(|job| Failed {
            packet_id: job.packet_id,
            group: job.group.clone(),
            may_return: job.may_return,
            identifier: (job.ids.first().copied()).filter(|id| *id <= Peeked::IDENTIFIER_MAX),
            record: JobRecord::of_copy(job.ids).unwrap_or_else(|| JobRecord {
                arrived_secs: (self.now.wall_ms.saturating_sub(job.held_ms) / 1000) as u32,
                ..JobRecord::default()
            }),
        }))
    }

    fn add_attempt(&mut self, session: SessionSlot, job: &mut Failed) {
        job.record.attempts = job.record.attempts.saturating_add(1);
        let ids = Vec::from_iter(job.identifier.into_iter().chain(job.record.words()));
        let state = &mut self.sessions[session].session;
        state.set_job_ids(job.packet_id, &ids);
        self.budget.spend(1);
        if job.record.has_failed_alone() {
            let held = (state.held_jobs(self.now)).find(|held| held.packet_id == job.packet_id);
            let topic = held.map_or("", |held| namespace::split_topic(held.topic).1);
            let detail = format!("attempt {} at {:?}", job.record.attempts, shortened(topic));
            self.record_session_cause(Cause::JobFails, 1, session, &detail);
        }
    }

    /// Returns false if the job has attempts left, or its letter finds no room.
    fn set_aside_after_last_attempt(&mut self, session: SessionSlot, failed: &Failed) -> bool {
        let attempts = failed.record.attempts;
        if !(1..=attempts).contains(&self.config.mqtt.groups.attempts_max_of(&failed.group)) {
            return false;
        }
        let reason = format!("max-attempts: it came back {attempts} times");
        let job = self.sessions[session].session.job(failed.packet_id);
        job.is_some_and(|job| self.set_job_aside(session, &job, &reason))
    }

    /// The client may keep the packet id of a QoS 2 job that was set aside, and would take another job with that id for a repeat.
    pub(super) fn retire_packet_id(&mut self, session: SessionSlot, id: PacketId) {
        if let Some(oldest) = self.sessions[session].session.retire_packet_id(id) {
            self.store_mark(session, Mark::Retired(oldest), false);
        }
        self.store_mark(session, Mark::Retired(id), true);
    }

    /// Returns the jobs that a session without a connection holds for groups which it has left.
    pub(crate) fn return_from_unsubscribed(&mut self, session: SessionSlot) {
        let state = &self.sessions[session].session;
        if !state.has_windows() || state.is_connected() || state.inflight_len() == 0 {
            return;
        }
        let (topics, before) = (self.router.topics(), state.inflight_len());
        let is_member =
            |filter: &str| topics.is_subscribed(session.key(), TopicFilter::trusted(filter));
        let held = state
            .groups()
            .filter(|filter| self.holds_messages(session, filter));
        let left = Vec::from_iter(held.filter(|filter| !is_member(filter)).cloned());
        if !left.is_empty() && self.may_take_jobs_from(session) {
            let state = &mut self.sessions[session].session;
            let jobs = state.return_flights(|filter| left.iter().any(|left| **left == *filter));
            self.finish_taking_jobs(session, before, jobs);
        }
    }

    fn may_take_jobs_from(&self, session: SessionSlot) -> bool {
        self.may_change_backlog() && self.keeps_backlog(true) && !self.hand_overs.is_moving(session)
    }

    /// Gives back the jobs that were taken from a persistent member, which had `before` messages in flight.
    fn finish_taking_jobs(&mut self, session: SessionSlot, before: usize, mut jobs: Vec<Unsent>) {
        let after = self.sessions[session].session.inflight_len();
        self.metrics.inflight_changed(before, after);
        // the segments' copies keep the removals from being written without them
        self.record_changes(session);
        while let Some(filter) = jobs.first().and_then(|job| job.group.clone()) {
            let of_group = jobs.extract_if(.., |job| job.group.as_ref() == Some(&filter));
            let (of_group, mut group) = (of_group.collect(), self.groups.take(&filter));
            self.return_jobs(&mut group, of_group, true);
            self.groups.put(group);
        }
    }
}
