// SPDX-License-Identifier: Apache-2.0
//! A bridge's connection to the other broker: its keep-alive, and the bridge's own requests.
//!
//! The local session chooses the packet ids of messages. A request takes an id half the range away from those, and no message
//! is sent while a request is open.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use corqtt_codec::packet_type::PUBREL;
use corqtt_codec::{PacketId, QoS};

use super::ack_order::AckOrder;
use super::dial::Dialed;
use super::handshake::state_message;
use super::limits::Limits;
use super::link::Link;
use super::releases;
use super::subscriptions::Change;

/// How long a request may stay unanswered while the remote sends no message either.
const REQUEST_MS: u64 = 30_000;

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
    heard_ms: u64,
    pinged_ms: u64,
}

#[derive(Default)]
pub(super) struct Requests {
    /// `None`: a PUBLISH or a PUBREL.
    open: BTreeMap<PacketId, Option<Change>>,
    deadline_ms: u64,
}

impl Requests {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn answer(&mut self, id: PacketId) -> Option<Option<Change>> {
        self.open.remove(&id)
    }

    /// An answer may wait behind a long queue of messages.
    pub(super) const fn postpone(&mut self, now_ms: u64) {
        self.deadline_ms = now_ms + REQUEST_MS;
    }

    fn free_id(&self, message_id: u16) -> PacketId {
        let first = message_id.wrapping_add(u16::MAX / 2);
        let mut ids = (self.open.len() as u16..=u16::MAX)
            .filter_map(|offset| PacketId::new(first.wrapping_add(offset)));
        ids.find(|id| !self.open.contains_key(id))
            .unwrap_or(PacketId(NonZeroU16::MAX))
    }

    fn add(&mut self, id: PacketId, change: Option<Change>, now_ms: u64) {
        self.open.insert(id, change);
        self.postpone(now_ms);
    }
}

impl Remote {
    pub(super) fn new(dialed: Dialed, keep_alive_secs: u16, now_ms: u64) -> Self {
        let Dialed {
            link,
            accepted,
            endpoint,
            ..
        } = dialed;
        Self {
            link,
            limits: accepted.limits,
            endpoint,
            broker_id: accepted.broker_id,
            requests: Requests::default(),
            is_established: false,
            has_gap: false,
            ack_order: AckOrder::default(),
            // [MQTT5-3.1.2-21]
            keep_alive_ms: 1000 * u64::from(accepted.keep_alive_secs.unwrap_or(keep_alive_secs)),
            heard_ms: now_ms,
            pinged_ms: now_ms,
        }
    }

    pub(super) fn acknowledge(&mut self, kind: u8, id: PacketId) {
        self.ack_order.send(kind, id, &mut self.link.output);
    }

    /// `message_id` is the packet id of the latest message.
    pub(super) fn change(&mut self, change: Change, message_id: u16, now_ms: u64) {
        let id = self.requests.free_id(message_id);
        change.encode(id, true, self.limits.version, &mut self.link.output);
        self.requests.add(id, Some(change), now_ms);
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
            self.requests.add(id, None, now_ms);
        }
    }

    /// Frees a QoS 2 packet id that no message has any more.
    pub(super) fn release(&mut self, id: PacketId, now_ms: u64) {
        releases::write(PUBREL, id, &mut self.link.output);
        self.requests.add(id, None, now_ms);
    }

    /// Whether a ping is due. `is_read`: the bridge reads the link, so silence is the remote's fault.
    ///
    /// # Errors
    /// The remote does not answer.
    pub(super) fn handle_timeout(
        &mut self,
        is_read: bool,
        now_ms: u64,
    ) -> Result<bool, &'static str> {
        if self.link.take_sign_of_life() || !is_read {
            self.heard_ms = now_ms;
        }
        if !is_read {
            self.requests.postpone(now_ms);
        }
        if now_ms > self.heard_ms + self.keep_alive_ms * 3 / 2 {
            return Err("the remote answers no ping; check the network, or raise keepalive");
        }
        if !self.requests.is_empty() && now_ms > self.requests.deadline_ms {
            return Err(
                "the remote answers no SUBSCRIBE or state message; see its log, or set notifications: false",
            );
        }
        let is_due = now_ms >= self.pinged_ms + self.keep_alive_ms * 3 / 4;
        if is_due {
            self.pinged_ms = now_ms;
        }
        Ok(is_due)
    }
}
