// SPDX-License-Identifier: Apache-2.0
//! A client's PUBLISH, from its checks to its acknowledgement (section 3.3).

use bytes::Bytes;
use corqtt_codec::{
    MessageRef, PacketId, Payload, Publish, PublishRun, QoS, ReasonCode, TopicName, decode_publish,
    namespace,
};
use corqtt_port::auth::{Action, Verdict};
use corqtt_port::kernel::wall_ms;
use corqtt_port::store::Op;
use corqtt_session::{DropReason, FEWER_RECEIVED, Inbound, SHARED_PAYLOAD_BYTES_MIN, View};
use corqtt_topics::Publisher;

use super::rewriting::rewrite_response_topic;
use crate::access::privileges::Privileges;
use crate::access::table::Rules;
use crate::delayed::Delay;
use crate::event_loop::budget::NAME_BYTES_PER_WORK;
use crate::event_loop::job::Job;
use crate::flows::route::answers::Answers;
use crate::flows::route::completion::REFUSED;
use crate::flows::tenants::holds::Passage;
use crate::limited::Limited;
use crate::mqtt::pending::Pending;
use crate::persist::forwards::Forward;
use crate::route::fan_outs::Next;
use crate::routed::{Routed, Source};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The raw bytes of a PUBLISH, for the case that it has to wait.
#[derive(Clone, Copy)]
pub(super) struct Received<'a> {
    pub(super) bytes: &'a [u8],
    /// The buffer of a large packet.
    pub(super) whole: Option<&'a Bytes>,
    /// The look-up of its matching filters began in an earlier turn.
    pub(super) goes_on: bool,
    /// The packet's topic is below `$delayed/`, and the flow goes on with the real one.
    pub(super) is_delayed: bool,
}

impl Shard {
    /// Handles a PUBLISH, and possibly packets of the `run` behind it.
    pub(super) fn handle_publish(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        received: Received<'_>,
        run: Option<&mut PublishRun<'_>>,
    ) {
        self.metrics.count_received(publish.qos);
        let announcement = self.connections[slot].announcement;
        let capabilities = &self.limits.announcements().get(announcement).capabilities;
        if publish.qos > capabilities.maximum_qos {
            // [MQTT5-3.2.2-11]
            let what = "a QoS above maximum-qos";
            return self.violation(slot, ReasonCode::QOS_NOT_SUPPORTED, what);
        }
        if publish.properties.has_subscription_ids() {
            // [MQTT5-3.3.4-6]
            let what = "a PUBLISH with a subscription identifier";
            return self.violation(slot, ReasonCode::PROTOCOL_ERROR, what);
        }
        if publish.retain && !capabilities.retain {
            // [MQTT5-3.2.2-14]
            let what = "RETAIN while retain-available is off";
            return self.violation(slot, ReasonCode::RETAIN_NOT_SUPPORTED, what);
        }
        let session = self.connections[slot].session;
        if self.limits.session().store_lags && self.sessions[session].session.free_again(publish) {
            // the packet id's release must be stored before its new use
            self.record_changes(session);
        }
        let limits = &self.limits.announcements().get(announcement).session;
        let inbound = self.sessions[session]
            .session
            .handle_publish(publish, limits);
        let topic = match inbound {
            Ok(Inbound::Route(topic)) => topic,
            Ok(Inbound::Repeat) => {
                if let Some(id) = publish.packet_id {
                    let out = self.connections.output(slot);
                    self.sessions[session].session.acknowledge_repeat(id, out);
                }
                return;
            }
            Err(violation) => {
                match violation.reason {
                    _ if violation == FEWER_RECEIVED => {
                        self.limited_client(Limited::MemoryReceived, slot);
                    }
                    ReasonCode::QUOTA_EXCEEDED => self.limited_client(Limited::AliasBytes, slot),
                    ReasonCode::RECEIVE_MAXIMUM_EXCEEDED => {
                        self.limited_client(Limited::ReceiveMaximum, slot)
                    }
                    _ => {}
                }
                return self.violation(slot, violation.reason, violation.text);
            }
        };
        if Delay::is_in(topic.name().as_str()) {
            return self.publish_delayed(slot, publish, topic.name(), received);
        }
        self.publish_to(slot, session, publish, topic.name(), received, run);
    }

    /// Continues a PUBLISH below `$delayed/` under its real topic.
    #[inline(never)]
    fn publish_delayed(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        written: TopicName<'_>,
        mut received: Received<'_>,
    ) {
        let Ok((_, real)) = Delay::split_at(written.as_str(), wall_ms()) else {
            let why = "a topic below $delayed/ without a valid delay";
            return self.refuse_delayed(
                slot,
                publish,
                written,
                ReasonCode::TOPIC_NAME_INVALID,
                why,
            );
        };
        received.is_delayed = true;
        let (session, topic) = (self.connections[slot].session, TopicName::trusted(&real));
        self.publish_to(slot, session, publish, topic, received, None);
    }

    /// Continues a PUBLISH with its topic as the client writes it, without a delay.
    #[inline(always)]
    fn publish_to(
        &mut self,
        slot: ConnectionSlot,
        session: SessionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        received: Received<'_>,
        run: Option<&mut PublishRun<'_>>,
    ) {
        let state = &self.sessions[session].session;
        if state.view() != View::Plain {
            if state.rewrites().is_some() {
                return self.publish_rewritten(slot, publish, topic, received, run);
            }
            return self.publish_in_view(slot, publish, topic, received, run);
        }
        self.authorize_publish(slot, session, publish, topic, received, run);
    }

    /// Continues the PUBLISH of a client whose listener rewrites topics, in the broker's layout.
    #[inline(never)]
    fn publish_rewritten(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        written: TopicName<'_>,
        received: Received<'_>,
        run: Option<&mut PublishRun<'_>>,
    ) {
        let session = self.connections[slot].session;
        let state = &mut self.sessions[session].session;
        let (memo, view) = (state.take_published(written), state.view());
        let topic = memo.rewritten().unwrap_or(written);
        match view {
            View::Rewritten => self.authorize_publish(slot, session, publish, topic, received, run),
            _ => self.publish_in_view(slot, publish, topic, received, run),
        }
        self.sessions[session].session.put_published(memo);
    }

    /// Continues the PUBLISH of a tenant's client or of a back end, under its qualified topic.
    #[inline(never)]
    fn publish_in_view(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        written: TopicName<'_>,
        received: Received<'_>,
        run: Option<&mut PublishRun<'_>>,
    ) {
        let (session, mut buffer) = (
            self.connections[slot].session,
            self.access.tenancy().take_buffer(),
        );
        match self.qualify_topic(session, written, &mut buffer) {
            Some(topic) => {
                self.meter_published(session, 1, publish.payload.len() as u64);
                let run = run.filter(|_| !self.has_tenant_rate(session));
                self.authorize_publish(slot, session, publish, topic, received, run);
            }
            None => self.refuse_publish(slot, publish, written, ReasonCode::TOPIC_NAME_INVALID),
        }
        self.access.tenancy().put_buffer(buffer);
    }

    #[inline(always)]
    fn authorize_publish(
        &mut self,
        slot: ConnectionSlot,
        session: SessionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        received: Received<'_>,
        run: Option<&mut PublishRun<'_>>,
    ) {
        self.count_published(session, topic.as_str(), publish.payload.len(), 1);
        if self.access.is_on() {
            if !self.rules_allow_publish(session, topic.as_str()) {
                return self.deny_publish(slot, publish, topic);
            }
            if self.access.asks_publish() {
                return self.ask_publish(slot, publish, topic, received);
            }
        }
        if self.access.has_hooks() && !self.hooks_pass_publish(slot, publish, topic) {
            return;
        }
        self.accept_publish(slot, publish, topic, received, run);
    }

    fn ask_publish(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        received: Received<'_>,
    ) {
        let written = self.as_written(self.connections[slot].session, topic.as_str());
        let question = self.question(slot, Action::Publish(written.into()));
        match self.access.ask(question) {
            Some(verdict) => self.publish_verdict(slot, publish, topic, received, &verdict),
            None => {
                self.connections[slot].wait_for(Pending::Publish {
                    packet: self.limits.memory().keep(received.bytes, received.whole),
                    topic: topic.as_str().into(),
                });
            }
        }
    }

    fn publish_verdict(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        received: Received<'_>,
        verdict: &Verdict,
    ) {
        match verdict {
            Verdict::Deny(reason) | Verdict::Refuse { reason, .. } => {
                self.refuse_publish(slot, publish, topic, *reason)
            }
            _ => self.accept_publish(slot, publish, topic, received, None),
        }
    }

    /// Refuses a PUBLISH that the client's rules forbid, or whose client's rules have lapsed because the auth source is
    /// failing.
    #[cold]
    pub(crate) fn deny_publish(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
    ) {
        let connection = &self.connections[slot];
        let has_lapsed = matches!(self.access.rules(connection.session), Rules::Lapsed(_));
        if has_lapsed && publish.qos > QoS::AtMostOnce && !connection.version.is_v5() {
            // an acknowledgement would lose a message that the client may well be allowed to publish
            let why = "its rules have lapsed, since the auth source is failing";
            return self.violation(slot, ReasonCode::SERVER_UNAVAILABLE, why);
        }
        self.refuse_publish(slot, publish, topic, ReasonCode::NOT_AUTHORIZED);
    }

    /// Drops the message. Before 5.0 the client cannot be told, and gets a normal acknowledgement `[MQTT-3.3.5-2]`. In 5.0,
    /// PUBACK or PUBREC has the reason `[MQTT5-3.4.2-1] [MQTT5-3.5.2-1]`.
    pub(crate) fn refuse_publish(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        reason: ReasonCode,
    ) {
        let connection = &self.connections[slot];
        let session = connection.session;
        let sent_reason = if connection.version.is_v5() {
            self.obscured_reason(reason)
        } else {
            ReasonCode::SUCCESS
        };
        self.publish_refused(session, topic.as_str(), reason);
        let out = self.connections.output(slot);
        let state = &mut self.sessions[session].session;
        state.acknowledge(publish.qos, publish.packet_id, sent_reason, 0, out);
    }

    fn accept_publish(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        received: Received<'_>,
        mut run: Option<&mut PublishRun<'_>>,
    ) {
        let name = topic.as_str();
        // with a topic alias, a short packet can have a long topic
        self.budget.spend((name.len() / NAME_BYTES_PER_WORK) as i64);
        if matches!(name.as_bytes(), [b'$', b'S' | b's' | b'#', ..])
            && !self.may_write_reserved(slot, name, publish.payload, &mut run)
        {
            return self.refuse_publish(slot, publish, topic, ReasonCode::NOT_AUTHORIZED);
        }
        if self.is_too_deep(slot, topic) {
            self.limited_client(Limited::TopicLevels, slot);
            let what = "a topic with too many levels";
            return self.violation(slot, ReasonCode::TOPIC_NAME_INVALID, what);
        }
        let key = self.connections.key(slot);
        let source = Source::Client(key);
        if !self.look_up(topic, source, received.goes_on) {
            self.connections[slot].wait_for(Pending::LookUp {
                packet: self.limits.memory().keep(received.bytes, received.whole),
                topic: name.into(),
            });
            return self.jobs.push(Job::Packet(key));
        }
        if self.holds_publish(slot, publish, topic, (received.bytes, received.whole)) {
            return;
        }
        if publish.qos == QoS::ExactlyOnce
            && self.sessions[self.connections[slot].session]
                .session
                .is_durable()
            && self.holds_for_event(slot, topic, (received.bytes, received.whole))
        {
            return;
        }
        let session = self.connections[slot].session;
        let mut properties = publish.properties.forwarded();
        if !properties.is_empty()
            && let Some(rewrites) = self.sessions[session].session.rewrites()
        {
            rewrite_response_topic(rewrites, &mut properties);
        }
        if namespace::without_marker(name).is_some() {
            if self.config.nodes > 0 {
                match self.offer_to_quotas(slot, publish, topic, (received.bytes, received.whole)) {
                    Passage::Free => {}
                    Passage::Alone => run = None,
                    Passage::Held => return,
                }
            }
            if !properties.is_empty() {
                self.localize_response_topic(slot, name, &mut properties);
            }
        } else if !properties.is_empty() && self.access.has_tenants() {
            self.confine_response_topic(slot, &mut properties);
        }
        self.name_publisher(session, name, &mut properties);
        let large = received
            .whole
            .filter(|_| publish.payload.len() >= SHARED_PAYLOAD_BYTES_MIN)
            .map(|whole| whole.slice_ref(publish.payload));
        let expiry_secs = publish.properties.message_expiry_secs;
        let expiry_secs = self.config.mqtt.capabilities.expiry_secs(expiry_secs);
        let message = MessageRef {
            topic,
            qos: publish.qos,
            retain: publish.retain,
            properties: &properties,
            expires_at_ms: expiry_secs
                .map(|secs| corqtt_codec::expires_at_ms(secs, self.now.wall_ms)),
            payload: match &large {
                Some(large) => Payload::shared(large),
                None => Payload::borrowed(publish.payload),
            },
        };
        if received.is_delayed {
            return self.accept_delayed(slot, publish, message, (received.bytes, received.whole));
        }
        let client_id_hash = self.sessions[session].publisher;
        let publisher = Publisher {
            client: Some(session.key()),
            client_id_hash,
            rng: 0,
        };
        let (qos, id) = (publish.qos, publish.packet_id);
        let is_stored_session = self.sessions[session].session.is_durable();
        if qos == QoS::ExactlyOnce && is_stored_session && self.persistence.is_full() {
            // the full store cannot take the packet id, which PUBREC would wait for
            self.metrics.count_drop(DropReason::StoreFull);
            return self.acknowledge(slot, qos, id, Routed::refusal());
        }
        if self.observers.want(name) {
            return self.route_observed(slot, publish, message, publisher);
        }
        let routed = self.route(message, publisher, source, None, || Next::Nothing);
        self.trace_routed(session, topic, &routed);
        match run {
            Some(run) if self.may_run(session, &message, &routed) => {
                if self.access.has_hooks() {
                    self.continue_hooked_run(slot, publish, &message, publisher, routed, run);
                } else {
                    self.continue_run(slot, publish, &message, publisher, routed, run, |_| true);
                }
            }
            _ => self.acknowledge(slot, qos, id, routed),
        }
    }

    /// Whether the client may publish to a topic that may be below `$SYS` or Sparkplug's certificates.
    #[inline(always)]
    fn may_write_reserved(
        &self,
        slot: ConnectionSlot,
        topic: &str,
        payload: &[u8],
        run: &mut Option<&mut PublishRun<'_>>,
    ) -> bool {
        if corqtt_topics::is_system(namespace::split_topic(topic).1) {
            // a run would not check its further payloads
            *run = None;
        }
        let entry = &self.sessions[self.connections[slot].session];
        self.may_write(entry.privileges, entry.session.client_id(), topic, payload)
    }

    /// Whether a topic is not reserved for the broker, or else is the client's own state.
    #[inline(always)]
    pub(crate) fn may_write(
        &self,
        privileges: Privileges,
        client_id: &str,
        topic: &str,
        payload: &[u8],
    ) -> bool {
        let (_, written) = namespace::split_topic(topic);
        match corqtt_topics::is_system(written) {
            true => privileges.may_write_state(namespace::split_id(client_id).1, written, payload),
            false => !self.is_reserved_for_births(topic),
        }
    }

    #[inline(always)]
    fn is_too_deep(&self, slot: ConnectionSlot, topic: TopicName<'_>) -> bool {
        // a bridge checks that itself, by the limit at the time of its connection
        self.has_too_many_levels(topic) && self.connections[slot].privileges.is_limited()
    }

    #[inline(always)]
    pub(crate) fn has_too_many_levels(&self, topic: TopicName<'_>) -> bool {
        let (name, levels_max) = (topic.as_str(), self.config.mqtt.limits.topic_levels_max);
        // a topic has at most one level more than it has bytes
        levels_max > 0
            && name.len() >= levels_max
            && topic.level_count() > levels_max
            && namespace::split_topic(name).1.split('/').count() > levels_max
    }

    /// Acknowledges a routed PUBLISH, at once or when everything that it waits for has answered.
    #[inline(always)]
    pub(crate) fn acknowledge(
        &mut self,
        slot: ConnectionSlot,
        qos: QoS,
        id: Option<PacketId>,
        routed: Routed,
    ) {
        if qos == QoS::AtMostOnce {
            return;
        }
        if qos == QoS::AtLeastOnce && routed.is_done() {
            return self.acknowledge_now(slot, id, routed.reason());
        }
        let is_awaited = !routed.is_done();
        if let Some(answers) = self.acknowledge_later(slot, qos, id, routed, is_awaited) {
            answers.close(self);
        }
    }

    /// Acknowledges a QoS 1 message that waits for nothing but the client's earlier acknowledgements.
    #[inline]
    pub(super) fn acknowledge_now(
        &mut self,
        slot: ConnectionSlot,
        id: Option<PacketId>,
        reason: ReasonCode,
    ) {
        let session = self.connections[slot].session;
        let out = self.connections.output(slot);
        let state = &mut self.sessions[session].session;
        state.acknowledge(QoS::AtLeastOnce, id, reason, 0, out);
    }

    /// Acknowledges QoS 1 or 2 once everything in `routed` has answered, and whatever the caller adds before it closes the
    /// returned waits. `is_awaited` may be false only if neither has anything to wait for. Before 5.0, a message that is
    /// refused already closes the connection instead.
    #[inline]
    pub(crate) fn acknowledge_later(
        &mut self,
        slot: ConnectionSlot,
        qos: QoS,
        id: Option<PacketId>,
        mut routed: Routed,
        is_awaited: bool,
    ) -> Option<Answers> {
        let connection = &self.connections[slot];
        let session = connection.session;
        let is_closed = routed.refused && !connection.version.is_v5();
        if routed.refused {
            self.count_quota_refusal(session);
        }
        // a receipt lets the subscribers' acknowledgements stand in for the commit; it is not needed if the connection
        // closes, or no stored session has taken the message
        if (is_closed || !routed.stored)
            && let Some(receipt) = routed.receipt.take()
        {
            self.persistence.receipts_mut().close(receipt);
        }
        if is_closed {
            // [MQTT-4.8.0-2] before 5.0 there is no way to refuse but to close without an acknowledgement
            self.violation(slot, ReasonCode::QUOTA_EXCEEDED, REFUSED);
            return None;
        }
        // for QoS 2 from a stored session, PUBREC waits until the packet id is durable
        let is_stored_session = self.sessions[session].session.is_durable();
        // [MQTT5-4.3.3-9] a refusal ends the flow, so the packet id is not stored and may name the next message
        let recorded = is_stored_session && qos == QoS::ExactlyOnce && !routed.refused;
        if recorded {
            routed.add_write();
        }
        let out = self.connections.output(slot);
        let state = &mut self.sessions[session];
        if routed.stored {
            let batch = self.persistence.batch_mut();
            batch.note_publisher(state.publisher, self.now.mono_ms);
        }
        let due = u16::from(is_awaited || recorded);
        let key = state
            .session
            .acknowledge(qos, id, routed.reason(), due, out);
        self.record_changes(session);
        let mut answers = Answers::new(self.sessions.waiter(session, key?));
        if let (Some(intent), Some(packet_id)) = (routed.intent.take(), id) {
            // the intent record notes who has yet to receive a message whose packet id is stored
            if recorded {
                let client_id = self.sessions[session].client_id();
                self.persistence.push(Op::Owed {
                    publisher: Some((client_id, packet_id)),
                    owed: intent.clone(),
                });
            }
            let forward = Forward {
                intent: *intent,
                waiter: None,
                recorded,
                retained: routed.retained,
                label: None,
                passed_on: 0,
            };
            answers.await_forward(self, forward);
        }
        answers.await_routed(self, &routed);
        Some(answers)
    }

    /// Continues a PUBLISH that had to wait. `goes_on`: it waited for the look-up of its matching filters.
    pub(crate) fn continue_publish(
        &mut self,
        slot: ConnectionSlot,
        packet: &Bytes,
        topic: &str,
        verdict: &Verdict,
        goes_on: bool,
    ) {
        let version = self.connections[slot].version;
        let Ok(Some((frame, _))) =
            corqtt_codec::frame_of(packet, u32::MAX, corqtt_codec::Version::V311)
        else {
            return;
        };
        let Ok(publish) = decode_publish(frame, version) else {
            return;
        };
        let received = Received {
            bytes: packet,
            whole: Some(packet),
            goes_on,
            is_delayed: self.delay_of(slot, &publish).is_some(),
        };
        self.publish_verdict(slot, &publish, TopicName::trusted(topic), received, verdict);
    }
}
