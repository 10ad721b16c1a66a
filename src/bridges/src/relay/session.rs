// SPDX-License-Identifier: Apache-2.0
//! Keeps the bridge's session at the remote in line with the settings: at each connection, and after failures.

use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::{QoS, ReasonCode, RetainHandling, Version};
use humantime::format_duration;

use super::Relay;
use crate::conflicts::{Conflict, Flows};
use crate::dial::Dialed;
use crate::handshake::{describe, state_message};
use crate::remote::Remote;
use crate::requests::Request;
use crate::retained::Action;
use crate::subscriptions::Change;

/// How long a session that may be an empty one can stay silent before the bridge subscribes again.
const DOUBT_MS: u64 = 30_000;

impl Relay<'_> {
    pub(crate) async fn attach(&mut self, dialed: Dialed, now_ms: u64) {
        let (endpoint, is_present) = (dialed.endpoint, dialed.accepted.has_session);
        let version = dialed.accepted.limits.version;
        // 3.1 has no Session Present flag
        let has_session = is_present || version == Version::V31 && !self.settings.clean_session;
        self.note_terms(&dialed);
        let mut remote = Remote::new(dialed, &self.settings, now_ms);
        let is_first = self.last_endpoint.is_none();
        let has_moved = self
            .last_endpoint
            .replace(endpoint)
            .is_some_and(|last| last != endpoint);
        // a new local session has just got all retained messages
        let is_new_here = is_first && !self.local.has_session;
        let sends_qos2 = self
            .settings
            .outbound
            .iter()
            .any(|rule| rule.qos().min(remote.limits.qos_max) == QoS::ExactlyOnce);
        if is_new_here && is_present && sends_qos2 && self.left_open[endpoint].is_empty() {
            self.status.warn("the remote has an older session than this broker, where unfinished QoS 2 messages can block new ones; if that session ended in a crash, connect once with clean-session: true".to_owned());
        }
        if has_session && (has_moved || is_first) {
            for id in self.left_open[endpoint].difference(&self.open_ids()) {
                remote.release(*id);
            }
        }
        self.outbound
            .releases
            .handle_connected(has_session, has_moved);
        self.inbound
            .releases
            .handle_connected(has_session, has_moved, &mut self.local.link.output);
        self.inbound.mapping.set_source(remote.broker_id.as_deref());
        for flow in [&mut self.outbound.flow, &mut self.inbound.flow] {
            flow.set_marked(self.settings.has_via && remote.broker_id.is_some());
        }
        if !has_session {
            self.subscriptions.forget(endpoint, |_| true);
        }
        if !has_session && !is_new_here && remote.limits.retain
            || self.subscriptions.owes_retained()
        {
            self.subscriptions.set_owes_retained(true);
            self.flush(now_ms).await;
            self.conflicts.end();
        } else if remote.limits.retain && self.conflicts.are_possible() {
            let queued = self.local.queued().await.unwrap_or(0);
            self.conflicts
                .begin(self.outbound.flow.acknowledged() + queued, now_ms);
        }
        if !is_present {
            self.local.expect_replays();
        }
        (self.remote, self.connected_ms, self.is_draining) = (Some(remote), now_ms, false);
        self.subscribe(!is_present || version.is_v5(), now_ms);
        self.fetch(self.conflicts.open_fetches());
        self.publish_remote_state("1", now_ms);
    }

    /// Repeats at once what the remote has refused.
    pub(crate) fn retry_requests(&mut self) {
        self.retries.hurry();
    }

    /// Keeps the remote from collecting messages for a bridge that is being removed.
    pub(crate) fn unsubscribe(&mut self, now_ms: u64) {
        Arc::make_mut(&mut self.settings).inbound.clear();
        self.subscribe(false, now_ms);
    }

    /// Called at each tick while there is a connection.
    pub(super) async fn tend_session(&mut self, now_ms: u64) {
        if self
            .remote
            .as_ref()
            .is_none_or(|remote| !remote.requests.is_empty())
        {
            return;
        }
        if self.is_in_doubt && now_ms > self.connected_ms + DOUBT_MS {
            self.subscribe(true, now_ms);
        } else {
            self.repeat_requests(now_ms);
        }
        if self.resync.is_flushing()
            && self.outbound.flow.is_empty()
            && self.local.queued().await == Some(0)
        {
            self.resync.handle_flushed();
        }
        let is_busy = !self.inbound.flow.is_empty();
        if is_busy {
            self.conflicts.note_traffic(now_ms);
        }
        let flows = Flows::of(&self.outbound.flow, &self.inbound.flow);
        self.conflicts.check_stall(flows, now_ms);
        if self.conflicts.is_round_due(now_ms) {
            self.settle_conflicts(now_ms).await;
        }
        match (
            self.resync
                .advance(self.outbound.flow.acknowledged(), is_busy, now_ms),
            &mut self.remote,
        ) {
            (Some(Action::Flush), _) => self.flush(now_ms).await,
            (Some(Action::Fetch(rules)), Some(remote)) => {
                let changes = Change::for_retained(
                    &rules,
                    remote.limits.qos_max.min(self.local.limits.qos_max),
                );
                for change in
                    changes.filter(|change| !self.retries.is_waiting(&change.filter, now_ms))
                {
                    remote.change(change, self.message_id);
                }
            }
            (Some(Action::Send), _) => self.subscriptions.send_retained_again(&self.settings),
            _ => {}
        }
    }

    /// `code` is the first of a SUBACK or UNSUBACK, or that of an acknowledgement.
    pub(super) fn handle_answer(
        &mut self,
        endpoint: usize,
        request: Request,
        code: ReasonCode,
        text: Option<&str>,
        now_ms: u64,
    ) {
        let refusal = code.is_error().then(|| describe(code, text));
        match (request, refusal) {
            (Request::Change(change), None) => {
                if change.qos.is_some_and(|qos| qos > QoS::AtMostOnce)
                    && code == ReasonCode::SUCCESS
                {
                    self.status.notice(format!("the remote grants only QoS 0 for {:?}, so its messages do not wait in an outage; allow more there, or set the rule's qos to 0", change.filter));
                }
                self.retries.accepted(&change.filter);
                self.subscriptions.record(endpoint, &change);
                self.resync.handle_suback(now_ms);
            }
            (Request::Change(change), Some(why)) => {
                let problem = format!(
                    "the remote refuses the filter {:?} with {why}; allow it there, or remove the rule",
                    change.filter
                );
                self.postpone_change(endpoint, &change, problem, now_ms);
            }
            (Request::State(topic), refusal) => {
                self.retries.accepted(&topic);
                if let Some(why) = refusal {
                    self.status.notice(format!("the remote refuses the state topic with {why}; allow it there, or set notifications-local-only"));
                }
            }
            (Request::Release, _) => {}
        }
    }

    /// The remote has closed at its oldest request, or ignored it. Returns whether the next connection goes without it.
    pub(super) fn blame_request(&mut self, remote: &Remote, now_ms: u64) -> bool {
        let Some((_, request)) = remote.requests.oldest() else {
            return false;
        };
        let Some(subject) = request
            .subject()
            .filter(|subject| self.retries.is_repeated_loss(subject))
        else {
            return false;
        };
        let problem = |what: &str, step: &str| {
            format!(
                "the remote closes at {what} {subject:?}, or ignores it; allow it there, or {step}"
            )
        };
        match request {
            Request::Change(change) => self.postpone_change(
                remote.endpoint,
                change,
                problem("the filter", "remove the rule"),
                now_ms,
            ),
            _ => self.retries.refused(
                subject,
                problem("the state topic", "set notifications-local-only"),
                now_ms,
            ),
        }
        true
    }

    async fn settle_conflicts(&mut self, now_ms: u64) {
        let Some(queued) = self.local.queued().await else {
            return;
        };
        let acknowledged = self.outbound.flow.acknowledged();
        if let Some(conflicts) = self.conflicts.end_round(acknowledged, queued, now_ms) {
            // the earlier fetches are on record and in no rule, so this ends them
            self.subscribe(false, now_ms);
            self.fetch(conflicts);
        }
    }

    /// Replaces this broker's value of each topic by the remote's.
    fn fetch(&mut self, conflicts: Vec<Conflict>) {
        let Some(remote) = &mut self.remote else {
            return;
        };
        let qos_max = remote.limits.qos_max.min(self.local.limits.qos_max);
        for conflict in conflicts {
            if conflict.clears_first {
                let deletion = state_message(&conflict.local_topic, "");
                self.inbound.flow.handle_own(deletion);
            }
            let change = Change {
                retain_handling: RetainHandling::Send,
                ..Change::subscribe(&conflict.remote_topic, conflict.qos.min(qos_max))
            };
            remote.change(change, self.message_id);
        }
    }

    async fn flush(&mut self, now_ms: u64) {
        let queued = self.local.queued().await.unwrap_or(u64::MAX / 2);
        self.resync
            .begin(self.outbound.flow.acknowledged(), queued, now_ms);
    }

    /// Sends the remote the subscriptions that it lacks, or with `repeats` all.
    fn subscribe(&mut self, repeats: bool, now_ms: u64) {
        let Some(remote) = &mut self.remote else {
            return;
        };
        self.is_in_doubt &= !repeats;
        let qos_max = remote.limits.qos_max.min(self.local.limits.qos_max);
        for mut change in self.subscriptions.remote_changes(
            remote.endpoint,
            &self.settings.inbound,
            qos_max,
            repeats,
        ) {
            if self.resync.defers(&change.filter) {
                change.retain_handling = RetainHandling::DontSend;
            }
            if !self.retries.is_waiting(&change.filter, now_ms) {
                remote.change(change, self.message_id);
            }
        }
    }

    fn postpone_change(&mut self, endpoint: usize, change: &Change, problem: String, now_ms: u64) {
        self.retries.refused(&change.filter, problem, now_ms);
        if change.qos.is_some() {
            self.subscriptions
                .forget(endpoint, |filter| filter == change.filter);
        }
    }

    fn repeat_requests(&mut self, now_ms: u64) {
        let due = self.retries.due(now_ms);
        if due.is_empty() {
            return;
        }
        self.subscribe(false, now_ms);
        for subject in due {
            if self.settings.remote_state_topic() == Some(&subject) {
                self.publish_remote_state("1", now_ms);
            }
            // nothing is left to ask for
            if self
                .remote
                .as_ref()
                .is_some_and(|remote| !remote.requests.has_open_request(&subject))
            {
                self.retries.accepted(&subject);
            }
        }
    }

    /// Shows where the remote's CONNACK falls short of the settings.
    fn note_terms(&mut self, dialed: &Dialed) {
        let (settings, accepted) = (&*self.settings, &dialed.accepted);
        let returns = |out: &corqtt_settings::bridges::Rule| {
            settings
                .inbound
                .iter()
                .any(|back| out.target().overlaps(back.source()))
        };
        if dialed.echoes && settings.outbound.iter().any(returns) {
            self.status.notice("the remote does not know this client as a bridge, and returns its messages; use protocol 5, or separate the directions".to_owned());
        }
        if let Some(secs) = accepted
            .session_expiry_secs
            .filter(|secs| !settings.clean_session && *secs < settings.session_expiry_secs)
        {
            let time = format_duration(Duration::from_secs(secs.into()));
            self.status.notice(format!("the remote shortens the session's expiry to {time}, so a longer outage loses what waits there; raise its limit, or set session-expiry: {secs}s"));
        }
        if let Some(server) = &accepted.server_reference {
            self.status.notice(format!("the remote names another server, {server:?}; if the bridge should use it, put it into address"));
        }
    }
}
