// SPDX-License-Identifier: Apache-2.0
//! A bridge's connection to the other broker: its keep-alive, its deadlines, and the bridge's own requests.

use corqtt_codec::packet_type::PUBREL;
use corqtt_codec::{PacketId, QoS};
use corqtt_settings::bridges::MqttBridgeSettings;

use super::ack_order::AckOrder;
use super::deadlines::{Awaited, Deadlines, Missed};
use super::dial::Dialed;
use super::flow::Flow;
use super::handshake::state_message;
use super::limits::Limits;
use super::link::Link;
use super::releases;
use super::requests::{Request, Requests};
use super::subscriptions::Change;

pub(super) struct Remote {
    pub(super) link: Link,
    pub(super) limits: Limits,
    pub(super) endpoint: usize,
    pub(super) broker_id: Option<String>,
    pub(super) requests: Requests,
    /// The requests that follow CONNACK have been answered.
    pub(super) is_established: bool,
    /// Messages were ignored while this broker had no room. Only a new connection brings them again.
    pub(super) has_gap: bool,
    keep_alive_ms: u64,
    ack_order: AckOrder,
    deadlines: Deadlines,
    heard_ms: u64,
    pinged_ms: u64,
}

impl Remote {
    pub(super) fn new(dialed: Dialed, settings: &MqttBridgeSettings, now_ms: u64) -> Self {
        let accepted = dialed.accepted;
        // [MQTT5-3.1.2-21]
        let keep_alive_ms =
            1000 * u64::from(accepted.keep_alive_secs.unwrap_or(settings.keep_alive_secs));
        Self {
            link: dialed.link,
            limits: accepted.limits,
            endpoint: dialed.endpoint,
            broker_id: accepted.broker_id,
            requests: Requests::default(),
            is_established: false,
            has_gap: false,
            ack_order: AckOrder::default(),
            deadlines: Deadlines::new(settings.ack_timeout, keep_alive_ms * 3 / 2),
            keep_alive_ms,
            heard_ms: now_ms,
            pinged_ms: now_ms,
        }
    }

    pub(super) fn is_late(&self) -> bool {
        self.deadlines.is_late()
    }

    pub(super) fn acknowledge(&mut self, kind: u8, id: PacketId) {
        self.ack_order.send(kind, id, &mut self.link.output);
    }

    /// `message_id` is the packet id of the latest message.
    pub(super) fn change(&mut self, change: Change, message_id: u16) {
        let id = self.requests.free_id(message_id);
        change.encode(id, true, self.limits.version, &mut self.link.output);
        self.requests.add(id, Request::Change(change));
    }

    /// Without `message_id`, the state is sent at QoS 0.
    pub(super) fn publish_state(
        &mut self,
        topic: &str,
        state: &'static str,
        message_id: Option<u16>,
        now_ms: u64,
    ) {
        let id = self.requests.free_id(message_id.unwrap_or(0));
        let mut message = state_message(topic, state);
        if message_id.is_none() {
            message.qos = QoS::AtMostOnce;
        }
        if self
            .limits
            .publish(&message, id, false, now_ms, &mut self.link.output)
            == Ok(QoS::AtLeastOnce)
        {
            self.requests.add(id, Request::State(topic.to_owned()));
        }
    }

    /// Frees a QoS 2 packet id that no message has any more.
    pub(super) fn release(&mut self, id: PacketId) {
        releases::write(PUBREL, id, &mut self.link.output);
        self.requests.add(id, Request::Release);
    }

    /// Sends a ping if one is due. `is_read`: the bridge reads the link, so silence is the remote's fault.
    pub(super) fn handle_timeout(
        &mut self,
        flow: &mut Flow,
        releases: &releases::Outbound,
        is_read: bool,
        now_ms: u64,
    ) -> Result<(), Missed> {
        if self.link.take_sign_of_life() || !is_read {
            self.heard_ms = now_ms;
            if self.link.has_large_packet() {
                self.deadlines.note_busy(now_ms);
            }
        }
        if !is_read {
            self.deadlines.restart();
        }
        if now_ms > self.heard_ms + self.keep_alive_ms * 3 / 2 {
            return Err(Missed {
                awaited: Awaited::Ping,
                is_ignored: false,
            });
        }
        let owed = [
            (
                Awaited::Request,
                self.requests.oldest().map(|(number, _)| *number),
            ),
            (Awaited::Message, flow.awaited_message()),
            (Awaited::Pubcomp, releases.awaited()),
            (Awaited::Pubrel, self.ack_order.awaited()),
            (Awaited::Ping, flow.awaited_ping()),
        ];
        if self.deadlines.check(owed, flow.pings(), now_ms)?
            || now_ms >= self.pinged_ms + self.keep_alive_ms * 3 / 4
        {
            self.pinged_ms = now_ms;
            flow.ping(&mut self.link.output);
        }
        Ok(())
    }
}
