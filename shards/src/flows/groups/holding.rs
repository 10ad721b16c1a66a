// SPDX-License-Identifier: Apache-2.0
//! Watches the members of groups: those that hold a job for too long, and those that can get none.

use corqtt_codec::{QoS, ReasonCode, namespace};
use corqtt_session::{Cause, SessionKind};
use foldhash::HashSet;

use crate::mqtt::problems::shortened;
use crate::net::reason::Close;
use crate::shard::Shard;
use crate::slot::SessionSlot;

pub(crate) const ACK_TIMEOUT: &str =
    "it has held a shared group's job for longer than mqtt.shared.ack-timeout";
/// The subscriptions of one member that are looked at.
const SUBSCRIPTIONS_MAX: usize = 64;

impl Shard {
    /// The sweep calls this once in each pass.
    pub(crate) fn watch_member(&mut self, session: SessionSlot) {
        let state = &self.sessions[session].session;
        if !state.is_connected() {
            return self.return_from_unsubscribed(session);
        }
        if state.kind() != SessionKind::Client {
            return;
        }
        if !state.has_windows() && !self.router.topics().is_member(session.key()) {
            return;
        }
        if state.apart_since_ms().is_some() {
            self.wake_groups_of(session);
        }
        self.watch_resumed_jobs(session);
        self.watch_held_jobs(session);
        if self.router.topics().is_member(session.key()) {
            let subscriptions = self.router.topics().subscriptions(session.key());
            let excluded = subscriptions
                .take(SUBSCRIPTIONS_MAX)
                .find(|(filter, options)| {
                    options.qos == QoS::AtMostOnce
                        && (self.needs_acknowledgements(filter)
                            || self.has_stranded_backlog(filter))
                });
            if let Some(filter) = excluded.map(|(filter, _)| filter.to_owned()) {
                let detail = format!("{:?}", shortened(&self.as_written(session, &filter)));
                self.record_session_cause(Cause::MemberAtQos0, 1, session, &detail);
            }
        }
    }

    /// A client such as paho with manual acknowledgement never completes the QoS 2 jobs of a process that has crashed. Those
    /// would fill its window and hold their keys for good, and another connection would not help.
    fn watch_resumed_jobs(&mut self, session: SessionSlot) {
        let (state, settings) = (
            &mut self.sessions[session].session,
            &self.config.mqtt.groups,
        );
        state.stop_resending_singly(|filter| settings.long_hold_secs(filter).0 * 1000, self.now);
        let (before, mut forgotten, mut over) = (state.inflight_len(), 0, Vec::new());
        for (id, filter, held_ms) in state.resumed_jobs(self.now) {
            let (secs, timeout) = (held_ms / 1000, settings.ack_timeout_of(filter));
            forgotten += u32::from(secs >= settings.long_hold_secs(filter).0);
            over.extend((!timeout.is_zero() && secs >= timeout.as_secs()).then_some(id));
        }
        for id in over {
            let reason = "ack-timeout: its worker resumed it at QoS 2, and sent no PUBCOMP";
            let job = self.sessions[session].session.job(id);
            if job.is_none_or(|job| self.set_job_aside(session, &job, reason)) {
                self.sessions[session].session.take_job(id);
                self.retire_packet_id(session, id);
                forgotten -= 1;
            }
        }
        let state = &mut self.sessions[session].session;
        let (has_room, after) = (state.set_forgotten(forgotten), state.inflight_len());
        if state.resend_len() > 0 || after < before {
            self.metrics.inflight_changed(before, after);
            self.record_changes(session);
            self.send_queued(session);
        }
        if has_room || after < before {
            self.wake_groups_of(session);
        }
    }

    fn watch_held_jobs(&mut self, session: SessionSlot) {
        let entry = &self.sessions[session];
        let (slot, settings) = (entry.connection, &self.config.mqtt.groups);
        let (mut longest, mut is_over) = (None, false);
        let groups = entry.session.groups();
        let holding = groups.filter(|filter| self.holds_messages(session, filter));
        // one pass finds the oldest job of each group
        let (jobs, mut seen) = (entry.session.held_jobs(self.now), HashSet::default());
        let oldest = jobs.filter(move |job| !job.is_resumed && seen.insert(job.group));
        for job in oldest.take(holding.count()) {
            let (filter, secs, topic) = (job.group, job.held_ms / 1000, job.topic);
            let timeout = settings.ack_timeout_of(filter);
            is_over |= !timeout.is_zero() && secs >= timeout.as_secs();
            if secs >= settings.long_hold_secs(filter).1 {
                longest = longest.max(Some((secs, topic)));
            }
        }
        if let Some((secs, topic)) = longest {
            let topic = shortened(namespace::split_topic(topic).1);
            let detail = format!("for {secs} s, at {topic:?}");
            self.record_session_cause(Cause::JobHeld, 1, session, &detail);
        }
        if is_over && self.connections.get(slot).is_some_and(|open| !open.closing) {
            // [MQTT5-4.4.0-1] allows no redelivery on the same connection
            let close = Close::by_broker(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR, ACK_TIMEOUT);
            self.connections.close_soon(slot, close);
        }
    }

    /// For how many seconds a connected member has held its oldest job of a group, and that job's topic.
    pub(crate) fn oldest_job(&self, session: SessionSlot, filter: &str) -> Option<(u64, &str)> {
        let state = &self.sessions[session].session;
        if !state.is_connected() || !self.holds_messages(session, filter) {
            return None;
        }
        let oldest = state
            .held_jobs(self.now)
            .find(|job| **job.group == *filter)?;
        Some((oldest.held_ms / 1000, oldest.topic))
    }

    /// Whether the group is or was declared, so that its jobs go to no member at QoS 0.
    pub(crate) fn needs_acknowledgements(&self, filter: &str) -> bool {
        let group = self.groups.get(filter);
        self.groups.is_declared(filter) || group.is_some_and(|group| self.is_or_was_declared(group))
    }
}
