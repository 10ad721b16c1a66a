// SPDX-License-Identifier: Apache-2.0
//! What each packet of a client does.

use bytes::Bytes;
use corqtt_codec::{
    Disconnect, Frame, MessageRef, Packet, PacketId, Payload, Publish, QoS, ReasonCode, TopicName,
    decode_ack, decode_publish, decode_unchecked, encode,
};
use corqtt_port::auth::{Answer, Verdict, Wish};
use corqtt_port::store::{Op, Owed};
use corqtt_session::{
    DropReason, FEWER_RECEIVED, Inbound, PublishTopic, Receipt, SHARED_PAYLOAD_BYTES_MIN, Violation,
};
use corqtt_topics::{ClientKey, Publisher, Stamp};

use crate::access::{Access, Rules};
use crate::background::{Job, Next};
use crate::connect::Pending;
use crate::connection::QOS_BITS;
use crate::keeping::Forward;
use crate::lanes::Waiter;
use crate::limits::Limited;
use crate::router::{NAME_BYTES_PER_WORK, REFUSED, Routed, Source};
use crate::shard::Shard;
use crate::wills::Wills;
use crate::wires::{Close, Stage, Why};

const CONNECT: u8 = 1;
const CONNACK: u8 = 2;
const PUBLISH: u8 = 3;
const PUBACK: u8 = 4;
const PUBREC: u8 = 5;
const PUBREL: u8 = 6;
const PUBCOMP: u8 = 7;
const SUBACK: u8 = 9;
const UNSUBACK: u8 = 11;
const PINGRESP: u8 = 13;
/// The first byte of a PUBACK.
pub(crate) const PUBACK_FIRST: u8 = PUBACK << 4;
/// So many of them are handled before anything else is looked at.
const PUBACKS_MAX: usize = 64;

/// A PUBLISH as it came.
#[derive(Clone, Copy)]
struct Received<'a> {
    bytes: &'a [u8],
    /// The buffer of a large one.
    whole: Option<&'a Bytes>,
    /// Some of the filters that match were looked up in an earlier turn.
    goes_on: bool,
}

impl Shard {
    /// A whole packet. `rest` are the bytes that begin with it, `size` its own; `whole` is the buffer of a large one.
    #[inline]
    pub(crate) fn handle_packet(
        &mut self,
        slot: u32,
        frame: Frame<'_>,
        rest: &[u8],
        size: usize,
        whole: Option<&Bytes>,
    ) {
        let connection = &self.wires.slots[slot as usize];
        let version = connection.version;
        match connection.stage {
            Stage::Live => {}
            Stage::Opening => return self.handle_connect(slot, frame, size, rest),
            Stage::Connecting => return self.handle_exchange(slot, frame),
            Stage::Free | Stage::Lingering => return,
        }
        match frame.packet_type() {
            PUBLISH => match decode_publish(frame, version) {
                Ok(publish) => {
                    let received = Received {
                        bytes: &rest[..size],
                        whole,
                        goes_on: false,
                    };
                    self.handle_publish(slot, &publish, received);
                }
                Err(error) => self.malformed(slot, error),
            },
            kind @ (PUBACK | PUBREC | PUBREL | PUBCOMP) => match decode_ack(frame, version) {
                Ok(ack) => self.handle_ack(slot, kind, ack.packet_id, ack.reason),
                Err(error) => self.malformed(slot, error),
            },
            // [MQTT-3.1.0-2] [MQTT5-3.1.0-2] [MQTT5-3.2.0-2] a second CONNECT, whatever is in it
            CONNECT => self.violation(slot, ReasonCode::PROTOCOL_ERROR, "a second CONNECT"),
            // whatever is in it
            CONNACK | SUBACK | UNSUBACK | PINGRESP if frame.flags() == 0 => self.violation(
                slot,
                ReasonCode::PROTOCOL_ERROR,
                "a packet that only a server sends",
            ),
            // filters are checked as they are handled
            _ => match decode_unchecked(frame, version) {
                Ok(packet) => self.handle_other(slot, packet, whole),
                Err(error) => self.malformed(slot, error),
            },
        }
    }

    fn handle_other(&mut self, slot: u32, packet: Packet<'_>, whole: Option<&Bytes>) {
        match packet {
            Packet::Subscribe(subscribe) => self.handle_subscribe(slot, &subscribe, whole),
            Packet::Unsubscribe(unsubscribe) => self.handle_unsubscribe(slot, &unsubscribe, whole),
            Packet::PingReq => {
                // [MQTT-3.12.4-1] [MQTT5-3.12.4-1]
                let version = self.wires.slots[slot as usize].version;
                encode(
                    &Packet::PingResp,
                    version,
                    self.wires.output(slot).bytes_mut(),
                );
            }
            Packet::Disconnect(disconnect) => self.handle_disconnect(slot, &disconnect),
            Packet::Auth(auth) => self.handle_auth(slot, &auth),
            _ => self.violation(
                slot,
                ReasonCode::PROTOCOL_ERROR,
                "a packet that only a server sends",
            ),
        }
    }

    /// The client broke a rule: DISCONNECT with the reason in 5.0, then the connection closes
    /// `[MQTT-4.8.0-1] [MQTT5-4.13.1-1]`.
    pub(crate) fn violation(&mut self, slot: u32, reason: ReasonCode, what: &'static str) {
        self.close_soon(
            slot,
            Close {
                reason: Some(reason),
                why: Why::Broker(what),
                keep_will: true,
            },
        );
    }

    fn handle_publish(&mut self, slot: u32, publish: &Publish<'_>, received: Received<'_>) {
        self.counters.messages_received += 1;
        self.meter.messages_received_by_qos[usize::from(publish.qos as u8)] += 1;
        let capabilities = &self.config.capabilities;
        if publish.qos > capabilities.maximum_qos {
            // [MQTT5-3.2.2-11]
            return self.violation(
                slot,
                ReasonCode::QOS_NOT_SUPPORTED,
                "a QoS above maximum-qos",
            );
        }
        if publish.properties.has_subscription_ids() {
            // [MQTT5-3.3.4-6]
            let what = "a PUBLISH with a subscription identifier";
            return self.violation(slot, ReasonCode::PROTOCOL_ERROR, what);
        }
        if publish.retain && !capabilities.retain {
            // [MQTT5-3.2.2-14]
            return self.violation(
                slot,
                ReasonCode::RETAIN_NOT_SUPPORTED,
                "RETAIN while retain-available is off",
            );
        }
        let session = self.wires.slots[slot as usize].session;
        if self.session_limits.store_lags
            && self.sessions.slots[session as usize]
                .session
                .free_again(publish)
        {
            // before the record of the new one
            self.note_news(session);
        }
        let inbound = self.sessions.slots[session as usize]
            .session
            .handle_publish(publish, &self.session_limits);
        let topic = match inbound {
            Ok(Inbound::Route(topic)) => topic,
            Ok(Inbound::Repeat) => {
                if let Some(id) = publish.packet_id {
                    let out = self.wires.output(slot);
                    self.sessions.slots[session as usize]
                        .session
                        .acknowledge_repeat(id, out);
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
        if self.access.is_on() {
            if !self.rules_allow_publish(session, topic.name().as_str()) {
                return self.deny_publish(slot, publish, topic.name());
            }
            if self.access.asks_publish() {
                return self.ask_publish(slot, publish, &topic, received);
            }
        }
        self.accept_publish(slot, publish, topic.name(), received);
    }

    fn ask_publish(
        &mut self,
        slot: u32,
        publish: &Publish<'_>,
        topic: &PublishTopic<'_>,
        received: Received<'_>,
    ) {
        let question = self.question(slot, Wish::Publish(topic.name().as_str().into()));
        match self.access.ask(question) {
            Some(verdict) => self.publish_verdict(slot, publish, topic.name(), received, &verdict),
            None => {
                let connection = &mut self.wires.slots[slot as usize];
                connection.asking = true;
                connection.pending = Some(Box::new(Pending::Publish {
                    packet: self.memory.keep(received.bytes, received.whole),
                    topic: topic.name().as_str().into(),
                }));
            }
        }
    }

    fn publish_verdict(
        &mut self,
        slot: u32,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        received: Received<'_>,
        verdict: &Verdict,
    ) {
        match verdict {
            Verdict::Deny(reason) | Verdict::Refuse { reason, .. } => {
                self.refuse_publish(slot, publish, topic, *reason)
            }
            _ => self.accept_publish(slot, publish, topic, received),
        }
    }

    /// The client's rules forbid it, or have lapsed.
    #[cold]
    fn deny_publish(&mut self, slot: u32, publish: &Publish<'_>, topic: TopicName<'_>) {
        let connection = &self.wires.slots[slot as usize];
        let has_lapsed = matches!(self.access.rules(connection.session), Rules::Lapsed(_));
        if has_lapsed && publish.qos > QoS::AtMostOnce && !connection.version.is_v5() {
            // an acknowledgement would lose a message that the client may well be allowed to publish
            let why = "its rules have lapsed, since the auth source is failing";
            return self.violation(slot, ReasonCode::SERVER_UNAVAILABLE, why);
        }
        self.refuse_publish(slot, publish, topic, ReasonCode::NOT_AUTHORIZED);
    }

    /// The message is dropped. Before 5.0 the client cannot be told, and is acknowledged as if it were not
    /// `[MQTT-3.3.5-2]`; in 5.0 the reason is one of PUBACK and PUBREC `[MQTT5-3.4.2-1] [MQTT5-3.5.2-1]`.
    fn refuse_publish(
        &mut self,
        slot: u32,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        reason: ReasonCode,
    ) {
        let connection = &self.wires.slots[slot as usize];
        let session = connection.session;
        let told = if connection.version.is_v5() {
            self.obscured(reason)
        } else {
            ReasonCode::SUCCESS
        };
        self.publish_refused(session, topic.as_str(), reason);
        let out = self.wires.output(slot);
        let state = &mut self.sessions.slots[session as usize].session;
        state.acknowledge(publish.qos, publish.packet_id, told, 0, out);
    }

    fn accept_publish(
        &mut self,
        slot: u32,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        received: Received<'_>,
    ) {
        let name = topic.as_str();
        // an alias stands for many bytes
        self.work -= (name.len() / NAME_BYTES_PER_WORK) as i64;
        if corqtt_topics::is_system(name) {
            return self.refuse_publish(slot, publish, topic, ReasonCode::NOT_AUTHORIZED);
        }
        let levels_max = self.config.limits.topic_levels_max;
        // a topic has at most one level more than it has bytes
        if levels_max > 0 && name.len() >= levels_max && topic.level_count() > levels_max {
            self.limited_client(Limited::TopicLevels, slot);
            return self.violation(
                slot,
                ReasonCode::TOPIC_NAME_INVALID,
                "a topic with too many levels",
            );
        }
        let key = self.wires.key(slot);
        let source = Source::Client(key);
        if !self.look_up(topic, source, received.goes_on) {
            let connection = &mut self.wires.slots[slot as usize];
            connection.asking = true;
            connection.pending = Some(Box::new(Pending::LookUp {
                packet: self.memory.keep(received.bytes, received.whole),
                topic: name.into(),
            }));
            return self.jobs.push_back(Job::Packet(key));
        }
        if self.holds_publish(slot, publish, topic, (received.bytes, received.whole)) {
            return;
        }
        let properties = publish.properties.forwarded();
        let large = received
            .whole
            .filter(|_| publish.payload.len() >= SHARED_PAYLOAD_BYTES_MIN)
            .map(|whole| whole.slice_ref(publish.payload));
        let expiry_secs = publish.properties.message_expiry_secs;
        let expiry_secs = self.config.capabilities.expiry_secs(expiry_secs);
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
        let session = self.wires.slots[slot as usize].session;
        let client_id_hash = self.sessions.slots[session as usize].publisher;
        let publisher = Publisher {
            client: Some(ClientKey(session)),
            client_id_hash,
            rng: 0,
        };
        let (qos, id) = (publish.qos, publish.packet_id);
        let is_kept = self.sessions.slots[session as usize].session.is_kept();
        if qos == QoS::ExactlyOnce && is_kept && self.keeping.is_full {
            // there is no room for its packet id, which PUBREC would wait for
            self.drops.count(DropReason::StoreFull);
            let refused = Routed {
                refused: true,
                ..Routed::default()
            };
            return self.acknowledge(slot, qos, id, refused);
        }
        if self.events.as_ref().is_some_and(|all| all.want(name)) {
            return self.route_observed(slot, publish, message, publisher);
        }
        let routed = self.route(message, publisher, source, None, || Next::Nothing);
        self.acknowledge(slot, qos, id, routed);
    }

    /// The message of a PUBLISH went where it should: acknowledge it, now or when the answers are in.
    #[inline]
    pub(crate) fn acknowledge(
        &mut self,
        slot: u32,
        qos: QoS,
        id: Option<PacketId>,
        routed: Routed,
    ) {
        if qos == QoS::AtMostOnce {
            return;
        }
        if qos == QoS::AtLeastOnce && routed.is_done() {
            let session = self.wires.slots[slot as usize].session;
            let out = self.wires.output(slot);
            let state = &mut self.sessions.slots[session as usize].session;
            state.acknowledge(qos, id, routed.reason(), 0, out);
            return;
        }
        self.acknowledge_later(slot, qos, id, routed, 0);
    }

    /// Acknowledges QoS 1 or 2 once the answers that `routed` names are in, and `more` that the caller owes to the
    /// returned waiter.
    pub(crate) fn acknowledge_later(
        &mut self,
        slot: u32,
        qos: QoS,
        id: Option<PacketId>,
        mut routed: Routed,
        more: u16,
    ) -> Option<Waiter> {
        let connection = &self.wires.slots[slot as usize];
        let session = connection.session;
        let is_closed = routed.refused && !connection.version.is_v5();
        // it was opened for sessions that then did not take the message
        if (is_closed || !routed.stored)
            && let Some(receipt) = routed.receipt.take()
        {
            self.keeping.close_receipt(receipt);
        }
        if is_closed {
            // [MQTT-4.8.0-2] before 5.0 there is no way to refuse but to close without an acknowledgement
            self.violation(slot, ReasonCode::QUOTA_EXCEEDED, REFUSED);
            return None;
        }
        // a QoS 2 publisher that is kept: PUBREC waits until the store has the packet id
        let is_kept = self.sessions.slots[session as usize].session.is_kept();
        // [MQTT5-4.3.3-9] one that is refused is over, and its packet id stands for the next message
        let recorded = is_kept && qos == QoS::ExactlyOnce && !routed.refused;
        routed.stored |= recorded;
        routed.strict |= recorded;
        let held = routed.held.take();
        let owed = routed.owed.len() as u16
            + routed.posted.count_ones() as u16
            + held
                .as_ref()
                .map_or(0, |owed| owed.receivers().count_ones() as u16)
            + u16::from(routed.stored)
            + u16::from(routed.continues)
            + more;
        let out = self.wires.output(slot);
        let state = &mut self.sessions.slots[session as usize];
        let key = state
            .session
            .acknowledge(qos, id, routed.reason(), owed, out);
        self.note_news(session);
        if let Some(key) = key {
            let waiter = self.sessions.waiter(session, key);
            if let (Some(owed), Some(packet_id)) = (held, id) {
                self.hold(session, packet_id, *owed, waiter, recorded, routed.retained);
            }
            self.await_answers(&routed, waiter);
            if routed.continues
                && let Some(fan_out) = self.fan_outs.back_mut()
            {
                fan_out.next = Next::Release(waiter);
            }
        }
        key.map(|key| self.sessions.waiter(session, key))
    }

    /// The record of a QoS 2 message says which shards are still to get it, and they do once that is kept.
    fn hold(
        &mut self,
        session: u32,
        packet_id: PacketId,
        owed: Owed,
        waiter: Waiter,
        recorded: bool,
        retained: Option<Stamp>,
    ) {
        if recorded {
            let client_id = self.sessions.slots[session as usize].client_id();
            let owed = Box::new(owed.clone());
            self.keeping.push(Op::Owed {
                publisher: Some((client_id, packet_id)),
                owed,
            });
        }
        self.keeping.forward(Forward {
            owed,
            waiter: Some(waiter),
            recorded,
            retained,
            label: None,
        });
    }

    /// PUBACK packets without a reason, which clients write many of in a row: they are handled like others, and what they
    /// make room for is sent once for all. Returns their bytes; what is left is for [`Self::handle_packet`].
    pub(crate) fn handle_pubacks(&mut self, slot: u32, bytes: &[u8]) -> usize {
        let session = self.wires.slots[slot as usize].session;
        let before = self.sessions.slots[session as usize].session.inflight_len();
        let mut count = 0;
        let (packets, _) = bytes.as_chunks::<4>();
        for packet in &packets[..packets.len().min(PUBACKS_MAX)] {
            let [PUBACK_FIRST, 2, high, low] = *packet else {
                break;
            };
            let Some(id) = PacketId::new(u16::from_be_bytes([high, low])) else {
                break;
            };
            crate::crash_point("publish-sent");
            if self
                .handle_puback(session, id, ReasonCode::SUCCESS)
                .is_err()
            {
                break;
            }
            count += 1;
        }
        if count > 0 {
            let connection = &mut self.wires.slots[slot as usize];
            connection.acked = connection.acked.saturating_add(count as u8);
            self.counters.packets_received += count as u64;
            self.work -= count as i64;
            self.note_news(session);
            self.acks_handled(slot, session, before, true);
        }
        4 * count
    }

    /// The client has a message of QoS 1, or refuses it; who waits for that hears of it.
    #[inline]
    fn handle_puback(
        &mut self,
        session: u32,
        id: PacketId,
        reason: ReasonCode,
    ) -> Result<(), Violation> {
        let state = &mut self.sessions.slots[session as usize].session;
        let receipt = state.handle_puback(id, reason, &mut self.drops)?;
        if let Some(receipt) = receipt
            && receipt != Receipt::default()
        {
            self.receipt_done(receipt);
        }
        Ok(())
    }

    /// Packet ids may be free again: what waits for them is sent.
    #[inline]
    fn acks_handled(&mut self, slot: u32, session: u32, before: usize, may_pump: bool) {
        let state = &mut self.sessions.slots[session as usize].session;
        self.meter.inflight_changed(before, state.inflight_len());
        if may_pump && state.wants_pump(&self.config.session) {
            self.pump(session);
        }
        self.wake_pages(slot);
    }

    #[inline]
    fn handle_ack(&mut self, slot: u32, kind: u8, id: PacketId, reason: ReasonCode) {
        let session = self.wires.slots[slot as usize].session;
        let state = &mut self.sessions.slots[session as usize].session;
        let before = state.inflight_len();
        crate::crash_point(match kind {
            PUBACK | PUBREC => "publish-sent",
            PUBREL => "pubrec-sent",
            _ => "pubcomp",
        });
        let mut waits = None;
        match kind {
            PUBACK => {
                if let Err(broken) = self.handle_puback(session, id, reason) {
                    return self.violation(slot, broken.reason, broken.text);
                }
                let connection = &mut self.wires.slots[slot as usize];
                connection.acked = connection.acked.saturating_add(1);
            }
            PUBREC => {
                let out = self.wires.output(slot);
                if let Err(broken) = state.handle_pubrec(id, reason, out, &mut self.drops) {
                    return self.violation(slot, broken.reason, broken.text);
                }
            }
            PUBREL => {
                let out = self.wires.output(slot);
                waits = state.handle_pubrel(id, out);
            }
            _ => {
                if let Err(broken) = state.handle_pubcomp(id) {
                    return self.violation(slot, broken.reason, broken.text);
                }
                let connection = &mut self.wires.slots[slot as usize];
                connection.acked = connection.acked.saturating_add(1);
            }
        }
        self.note_news(session);
        // behind what it waits for
        if let Some(key) = waits {
            self.keeping.wait(self.sessions.waiter(session, key));
        }
        self.acks_handled(slot, session, before, kind != PUBREL);
    }

    fn handle_disconnect(&mut self, slot: u32, disconnect: &Disconnect<'_>) {
        let session = self.wires.slots[slot as usize].session;
        // sections 3.14.2.1 and 3.14.2.2.5 say who sends what
        if !disconnect.reason.is_of_client_disconnect() || disconnect.server_reference.is_some() {
            let text = "a DISCONNECT that only servers send";
            return self.violation(slot, ReasonCode::PROTOCOL_ERROR, text);
        }
        if let Some(secs) = disconnect.session_expiry_secs {
            let secs = secs.min(self.config.capabilities.session_expiry_max_secs);
            let state = &mut self.sessions.slots[session as usize].session;
            if let Err(violation) = state.set_session_expiry(secs) {
                return self.violation(slot, violation.reason, violation.text);
            }
            let version = state.version();
            self.keep_terms(session, version, secs, false);
        }
        // [MQTT-3.1.2-10] [MQTT5-3.1.2-10] [MQTT-3.14.4-3] [MQTT5-3.14.4-3]
        let keep_will = disconnect.reason != ReasonCode::NORMAL_DISCONNECTION;
        // [MQTT-3.14.4-1] [MQTT5-3.14.4-2] [MQTT5-4.13.2-1]
        self.close_soon(
            slot,
            Close {
                reason: None,
                why: Why::Disconnected(disconnect.reason),
                keep_will,
            },
        );
    }

    /// Auth answered late: the connection goes on where it stopped.
    pub(crate) fn handle_verdict(&mut self, answer: Answer) {
        if Wills::is_key(answer.connection) {
            return self.will_answered(&answer);
        }
        if Access::is_renewal(answer.connection) {
            return self.renewal_answered(answer.connection, answer.verdict);
        }
        let Some(slot) = self.wires.find(answer.connection) else {
            return;
        };
        let connection = &mut self.wires.slots[slot as usize];
        if connection.stage == Stage::Lingering || connection.closing || !connection.asking {
            return;
        }
        if let Some(Pending::Publish { packet, .. }) = connection.pending.as_deref()
            && packet.first().is_some_and(|first| first & QOS_BITS != 0)
            && !self.may_match(slot)
        {
            return self.held_answers.push(answer);
        }
        let connection = &mut self.wires.slots[slot as usize];
        let Some(pending) = connection.pending.take() else {
            return;
        };
        connection.asking = false;
        match *pending {
            Pending::Connect { packet, assigned } => {
                self.connect_answered(slot, &packet, assigned, answer.verdict)
            }
            Pending::Auth => self.auth_verdict(slot, answer.verdict),
            Pending::Subscribe(under_way) => {
                self.continue_subscribing(slot, under_way, Some(&answer.verdict))
            }
            Pending::Publish { packet, topic } => {
                self.continue_publish(slot, &packet, &topic, &answer.verdict, false)
            }
            other @ (Pending::Open(_)
            | Pending::Behind { .. }
            | Pending::Claim(_)
            | Pending::LookUp { .. }
            | Pending::Held(_)
            | Pending::Refused(_)) => {
                // that one waits for somebody else
                connection.pending = Some(Box::new(other));
                connection.asking = true;
            }
        }
        if self.wires.find(answer.connection).is_some()
            && self.wires.slots[slot as usize].stage != Stage::Lingering
        {
            self.make_ready(slot);
        }
    }

    /// A PUBLISH that had to wait; `goes_on`: for the filters that match it.
    pub(crate) fn continue_publish(
        &mut self,
        slot: u32,
        packet: &Bytes,
        topic: &str,
        verdict: &Verdict,
        goes_on: bool,
    ) {
        let version = self.wires.slots[slot as usize].version;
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
        };
        self.publish_verdict(slot, &publish, TopicName::trusted(topic), received, verdict);
    }
}
