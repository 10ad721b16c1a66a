// SPDX-License-Identifier: Apache-2.0
//! What a relay does with each packet of the two brokers.

use corqtt_codec::packet_type::{PUBCOMP, PUBREL};
use corqtt_codec::{Disconnect, Message, Packet, PacketId, Publish, QoS, ReasonCode};
use corqtt_shards::RETRY_TOPIC;

use super::resending::is_retained_here;
use super::{Direction, Lost, Relay, acknowledge_inbound};
use crate::conflicts::{Flows, Retained};
use crate::dial::advice;
use crate::flow::{BYTES_MAX, Letter};
use crate::handshake::{describe, referral};
use crate::link::Incoming;
use crate::mapping::unmark;
use crate::releases;
use crate::remote::Remote;
use crate::requests::Request;
use crate::status::Skip;

impl Relay<'_> {
    pub(super) async fn handle_local_packets(&mut self, now_ms: u64) -> Result<(), Lost> {
        let Self {
            local,
            remote,
            outbound,
            inbound,
            letters,
            ..
        } = self;
        let mut is_retry_released = false;
        while let Some(packet) = local
            .link
            .input
            .next_packet()
            .map_err(|error| Lost::Local(error.to_string()))?
        {
            match packet {
                Incoming::Publish(publish)
                    if let Some(id) = publish.packet_id
                        && publish
                            .topic
                            .is_some_and(|topic| topic.as_str() == RETRY_TOPIC) =>
                {
                    self.message_id = id.value();
                    self.resends.packet_id = Some(id);
                    let mut letter = self.resends.open(&publish, &self.subscriptions);
                    // a newer retained message may have gone out since the session stored the retry
                    if let Some((_, message)) = letter.as_mut().filter(|_| publish.dup)
                        && message.retain
                    {
                        let is_current = is_retained_here(&self.settings, &self.host, message);
                        message.retain = is_current.await == Some(true);
                    }
                    outbound.flow.handle_queued_letter(id, publish.dup, letter);
                }
                Incoming::Publish(publish) => {
                    let mut message = match publish.packet_id {
                        None if remote.is_none() => Err(Skip::Offline),
                        None if outbound.flow.qos0_bytes() >= BYTES_MAX => Err(Skip::Overflow),
                        _ => outbound.mapping.apply(&publish, now_ms),
                    };
                    if let Some(id) = publish.packet_id {
                        self.message_id = id.value();
                        local.window.record_message_size(publish.payload.len());
                    }
                    if let Some(topic) = publish.topic.filter(|_| publish.retain) {
                        self.resync.note_change(topic);
                        if let Ok(message) = &message {
                            let retained = Retained {
                                local_topic: topic.as_str(),
                                remote_topic: &message.topic,
                                payload: &message.payload,
                            };
                            let flows = Flows::of(&outbound.flow, &inbound.flow);
                            self.conflicts.note_outbound(retained, flows, now_ms);
                            self.resends.note_retained(&message.topic);
                        }
                    }
                    // the shard marks a retained QoS 0 message that it has queued
                    let is_qos0 = publish.properties.has_subscription_ids();
                    if is_qos0 && let Ok(message) = &mut message {
                        message.qos = QoS::AtMostOnce;
                    }
                    outbound.handle_publish(&publish, message, || !is_qos0, now_ms);
                }
                Incoming::TooLarge(qos, id) => outbound.handle_too_large(qos, id, now_ms),
                Incoming::Ack(PUBREL, id, _) => {
                    let of_retry = self.resends.packet_id.take_if(|own| *own == id);
                    is_retry_released |= of_retry.is_some();
                    outbound.releases.handle_pubrel(id);
                }
                Incoming::Ack(PUBCOMP, id, _) => {
                    if inbound.releases.handle_pubcomp()
                        && let Some(remote) = remote
                    {
                        remote.acknowledge(PUBCOMP, id);
                    }
                }
                Incoming::Ack(kind, id, reason) => {
                    let flow = &mut inbound.flow;
                    if reason == ReasonCode::QUOTA_EXCEEDED {
                        let is_at_own_quota = |message: &_| letters.is_for_full_tenant(message);
                        flow.handle_quota_exceeded(kind, id, is_at_own_quota, now_ms);
                    } else {
                        flow.handle_ack(kind, id, reason, now_ms);
                    }
                    acknowledge_inbound(flow, remote);
                }
                Incoming::Other(packet) => match *packet {
                    Packet::SubAck(_) | Packet::UnsubAck(_) => local.changes_open -= 1,
                    Packet::PingResp => inbound.flow.handle_pingresp(now_ms),
                    Packet::Disconnect(end) => {
                        return Err(Lost::Local(describe(end.reason, end.reason_string)));
                    }
                    _ => {}
                },
            }
        }
        if is_retry_released {
            // the shard may have got the next retry before the PUBREC of this one
            self.repeat_retry();
        }
        Ok(())
    }

    pub(super) fn handle_remote_packets(&mut self, now_ms: u64) -> Result<(), Lost> {
        let mut answers = Vec::new();
        let read = self.read_remote(&mut answers, now_ms);
        let outcome = read.and_then(|()| self.check_remote_reads());
        if let Some(endpoint) = self.remote.as_ref().map(|remote| remote.endpoint) {
            for (request, code, text) in answers {
                self.handle_answer(endpoint, request, code, text.as_deref(), now_ms);
            }
        }
        outcome
    }

    /// Collects the answers to requests, each with its code and Reason String.
    fn read_remote(
        &mut self,
        answers: &mut Vec<(Request, ReasonCode, Option<String>)>,
        now_ms: u64,
    ) -> Result<(), Lost> {
        let Self {
            local,
            remote: Some(remote),
            outbound,
            inbound,
            ..
        } = self
        else {
            return Ok(());
        };
        let to_local = &mut local.link.output;
        let malformed = |error| {
            Lost::Remote(format!(
                "the remote has sent a malformed packet ({error}); try another protocol"
            ))
        };
        while let Some(packet) = remote.link.input.next_packet().map_err(malformed)? {
            match packet {
                Incoming::Publish(publish) => {
                    self.is_in_doubt = false;
                    let is_full = inbound.flow.is_failing()
                        && inbound.flow.bytes() + inbound.flow.qos0_bytes() >= BYTES_MAX;
                    let mut is_new = true;
                    if let Some(id) = publish.packet_id {
                        remote.has_gap |= is_full;
                        if remote.has_gap || self.is_draining {
                            continue;
                        }
                        is_new = inbound.releases.handle_publish(id, &publish, to_local);
                    }
                    let mut message = if !is_new {
                        Err(Skip::Duplicate)
                    } else if is_full {
                        Err(Skip::Overflow)
                    } else {
                        inbound.mapping.apply(&publish, now_ms)
                    };
                    let is_v5 = remote.limits.version.is_v5();
                    if publish.retain
                        && message.as_ref().is_ok_and(|message| {
                            self.resync.may_be_outdated(message, is_v5, now_ms)
                        })
                    {
                        message = Err(Skip::Duplicate);
                    }
                    self.conflicts.note_traffic(now_ms);
                    if let Some(topic) = publish.topic.filter(|_| publish.retain)
                        && let Ok(message) = &mut message
                    {
                        let retained = Retained {
                            local_topic: &message.topic,
                            remote_topic: topic.as_str(),
                            payload: &message.payload,
                        };
                        let flows = Flows::of(&outbound.flow, &inbound.flow);
                        if self.conflicts.note_inbound(retained, flows, now_ms) {
                            unmark(message, &self.broker_id);
                        }
                    }
                    // a subscription that others have left in the session would fill the dead letters
                    let was_wanted = || {
                        (publish.topic)
                            .is_some_and(|topic| self.subscriptions.was_subscribed(topic))
                    };
                    inbound.handle_publish(&publish, message, was_wanted, now_ms);
                }
                Incoming::TooLarge(_, Some(_)) if remote.has_gap => {}
                Incoming::TooLarge(qos, id) => inbound.handle_too_large(qos, id, now_ms),
                Incoming::Ack(PUBREL, id, _) => inbound.releases.handle_pubrel(id, to_local),
                Incoming::Ack(kind, id, reason) => {
                    if let Some(request) = remote.requests.answer(id) {
                        answers.push((request, reason, None));
                    } else {
                        outbound.handle_ack(kind, id, reason, to_local, now_ms);
                    }
                    // keeps the next search for a packet id short
                    outbound.flow.acknowledge(to_local);
                }
                Incoming::Other(packet) => {
                    match *packet {
                        Packet::SubAck(ack) | Packet::UnsubAck(ack) => {
                            let code = ReasonCode(ack.codes.first().copied().unwrap_or(0));
                            let request = remote.requests.answer(ack.packet_id);
                            answers.extend(request.map(|request| {
                                (request, code, ack.reason_string.map(str::to_owned))
                            }));
                        }
                        Packet::PingResp => outbound.flow.handle_pingresp(now_ms),
                        Packet::Disconnect(end) => return Err(disconnected(&end)),
                        _ => {
                            let why = "the remote has sent an unexpected packet; check address and protocol";
                            return Err(Lost::Remote(why.to_owned()));
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn check_remote_reads(&self) -> Result<(), Lost> {
        let Some(Remote { link, limits, .. }) = &self.remote else {
            return Ok(());
        };
        // the largest packet fits, so the rest is acknowledgements that the remote does not read
        let largest = (limits.packet_bytes_max).min(self.local.limits.packet_bytes_max);
        if link.output.len() > largest as usize + 8 * BYTES_MAX {
            let why = "the remote sends but does not read; see its log";
            return Err(Lost::Remote(why.to_owned()));
        }
        Ok(())
    }
}

impl<R> Direction<R> {
    /// `is_owed`: whether the message has to be kept if no rule takes it any more.
    fn handle_publish(
        &mut self,
        publish: &Publish<'_>,
        message: Result<Message, Skip>,
        is_owed: impl FnOnce() -> bool,
        now_ms: u64,
    ) {
        let (qos, id, dup) = (publish.qos, publish.packet_id, publish.dup);
        match id.zip(publish.topic) {
            Some((id, topic)) if matches!(message, Err(Skip::NoRule)) && is_owed() => {
                let message = self.mapping.convert(publish, ["", topic.as_str()], now_ms);
                self.flow.handle_orphan(qos, id, dup, message);
            }
            _ => self.flow.handle_publish(qos, id, dup, message, now_ms),
        }
    }

    fn handle_too_large(&mut self, qos: QoS, id: Option<PacketId>, now_ms: u64) {
        let message = Err(Skip::TooLarge);
        self.flow.handle_publish(qos, id, false, message, now_ms);
    }
}

impl Direction<releases::Outbound> {
    /// Takes the remote's PUBACK, PUBREC or PUBCOMP for a message.
    fn handle_ack(
        &mut self,
        kind: u8,
        id: PacketId,
        reason: ReasonCode,
        to_local: &mut Vec<u8>,
        now_ms: u64,
    ) {
        if kind == PUBCOMP {
            self.releases.handle_pubcomp(id, to_local);
        } else if let Some(message) = self.flow.handle_ack(kind, id, reason, now_ms) {
            self.releases.add(id, Some(message));
        } else if let Some(message) = self.releases.handle_ack(id)
            && reason.is_error()
            && reason != ReasonCode::PACKET_IDENTIFIER_IN_USE
        {
            self.flow.add_letter(Letter {
                why: Skip::Refused,
                reason: Some(reason),
                message: message.clone(),
                seq: None,
                qos2_id: None,
            });
        }
    }
}

fn disconnected(end: &Disconnect<'_>) -> Lost {
    let why = format!(
        "the remote has disconnected with {}{}; {}",
        describe(end.reason, end.reason_string),
        referral(end.server_reference),
        advice(end.reason)
    );
    match end.reason {
        ReasonCode::SESSION_TAKEN_OVER => Lost::TakenOver(why),
        ReasonCode::UNSPECIFIED_ERROR
        | ReasonCode::MALFORMED_PACKET
        | ReasonCode::PROTOCOL_ERROR
        | ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR
        | ReasonCode::NOT_AUTHORIZED
        | ReasonCode::TOPIC_NAME_INVALID
        | ReasonCode::PACKET_TOO_LARGE
        | ReasonCode::PAYLOAD_FORMAT_INVALID
        | ReasonCode::TOPIC_FILTER_INVALID
        | ReasonCode::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED
        | ReasonCode::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED => Lost::InFlight(why),
        _ => Lost::Remote(why),
    }
}
