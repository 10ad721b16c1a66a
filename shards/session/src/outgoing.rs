// SPDX-License-Identifier: Apache-2.0
//! A message on its way to many sessions, which share one copy of it and one encoding.

use std::sync::Arc;

use corqtt_codec::{
    Message, MessageId, MessageRef, PacketId, PublishHeader, QoS, TopicName, Version,
};

use crate::held::Held;
use crate::{Output, SHARED_PAYLOAD_BYTES_MIN};

/// A message being handed to clients, with what is worth sharing among them.
#[derive(Debug)]
pub struct Outgoing<'a> {
    pub(crate) message: MessageRef<'a>,
    shared: Option<Arc<Message>>,
    /// The same for sessions of this shard.
    held: Option<Held>,
    /// The last encoded header (and small payload), to be copied and patched for the next client.
    pub(crate) frame: &'a mut Frame,
    /// No other client gets it: encoding it once for all would be one copy too many.
    pub(crate) single: bool,
    /// Its name, where sessions are kept by a store.
    pub(crate) id: Option<MessageId>,
    pub(crate) receipt: Receipt,
    /// Nobody can be told any more that it is refused.
    pub(crate) accepted: bool,
}

impl<'a> Outgoing<'a> {
    /// Begins with a message and a buffer from the last one.
    #[inline]
    #[must_use]
    pub fn new(message: MessageRef<'a>, frame: &'a mut Frame) -> Self {
        frame.key = None;
        Self {
            message,
            shared: None,
            held: None,
            frame,
            single: false,
            id: None,
            receipt: Receipt::default(),
            accepted: false,
        }
    }

    /// Begins with a message that is kept already.
    #[inline]
    #[must_use]
    pub fn shared(message: &'a Arc<Message>, frame: &'a mut Frame) -> Self {
        frame.key = None;
        Self {
            message: message.as_ref().as_ref(),
            shared: Some(message.clone()),
            held: None,
            frame,
            single: false,
            id: None,
            receipt: Receipt::default(),
            accepted: false,
        }
    }

    /// Begins with a message that a session held.
    #[must_use]
    pub fn held(message: &'a Held, frame: &'a mut Frame) -> Self {
        frame.key = None;
        Self {
            message: message.as_ref(),
            shared: None,
            held: Some(message.clone()),
            frame,
            single: false,
            id: None,
            receipt: Receipt::default(),
            accepted: false,
        }
    }

    /// At most one client gets it.
    #[inline]
    pub const fn set_single(&mut self, single: bool) {
        self.single = single;
    }

    /// Gives it the name by which sessions keep it.
    #[inline]
    pub const fn set_id(&mut self, id: Option<MessageId>) {
        self.id = id;
    }

    /// It was accepted before: nobody can be told that it is refused, so a queue that would ([`crate::QueueFull::Reject`]) takes it
    /// up to twice its limit.
    #[inline]
    pub const fn set_accepted(&mut self, accepted: bool) {
        self.accepted = accepted;
    }

    /// Whether it was accepted before.
    #[inline]
    #[must_use]
    pub const fn is_accepted(&self) -> bool {
        self.accepted
    }

    /// Its name.
    #[inline]
    #[must_use]
    pub const fn id(&self) -> Option<MessageId> {
        self.id
    }

    /// What the next session says when it has done with the message.
    #[inline]
    pub const fn set_receipt(&mut self, receipt: Receipt) {
        self.receipt = receipt;
    }

    /// The message.
    #[inline]
    #[must_use]
    pub const fn message(&self) -> &MessageRef<'a> {
        &self.message
    }

    /// The message for keeping; copied at most once however many clients keep it.
    #[inline]
    pub fn share(&mut self) -> Arc<Message> {
        let share = || match &self.held {
            Some(held) => held.to_shared(),
            None => crate::share(&self.message),
        };
        self.shared.get_or_insert_with(share).clone()
    }

    /// The same for a session.
    #[inline]
    pub(crate) fn hold(&mut self) -> Held {
        let held = || match &self.shared {
            Some(shared) => Held::shared(shared.clone()),
            None => Held::new(&self.message),
        };
        self.held.get_or_insert_with(held).clone()
    }
}

/// Names an acknowledgement that may leave once every session that it is for has done with a message; 0: none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receipt(pub u64);

/// Buffer of [`Outgoing`], kept by the shard from message to message.
#[derive(Debug, Default)]
pub struct Frame {
    bytes: Vec<u8>,
    pub(crate) key: Option<(bool, QoS, bool)>,
    /// Offset of the packet id in `bytes`, for QoS 1 and 2.
    packet_id_at: usize,
    payload_inside: bool,
}

impl Frame {
    pub(crate) fn encode(
        &mut self,
        message: &MessageRef<'_>,
        key: (bool, QoS, bool),
        version: Version,
    ) {
        let (is_v5, qos, retain) = key;
        self.bytes.clear();
        let topic: TopicName<'_> = message.topic;
        let with_id = qos > QoS::AtMostOnce;
        PublishHeader {
            version,
            // [MQTT-3.3.1-3] [MQTT5-3.3.1-3] what is sent again is not encoded here
            dup: false,
            qos,
            retain,
            topic: Some(topic),
            packet_id: with_id.then_some(PacketId(std::num::NonZeroU16::MIN)),
            properties: if is_v5 { message.properties } else { &[] },
            message_expiry_secs: None,
            topic_alias: None,
            subscription_ids: &[],
            payload_bytes: message.payload.bytes.len(),
        }
        .encode(&mut self.bytes);
        self.packet_id_at = 0;
        if with_id {
            // the topic is the first field behind the fixed header: 1 byte, 1 to 4 bytes of length
            let length_bytes = self.bytes[1..]
                .iter()
                .position(|byte| byte & 0x80 == 0)
                .unwrap_or(3)
                + 1;
            self.packet_id_at = 1 + length_bytes + 2 + topic.as_str().len();
        }
        self.payload_inside = message.payload.bytes.len() < SHARED_PAYLOAD_BYTES_MIN;
        if self.payload_inside {
            self.bytes.extend_from_slice(message.payload.bytes);
        }
        self.key = Some(key);
    }

    #[inline]
    pub(crate) fn copy_to(
        &self,
        packet_id: Option<PacketId>,
        message: &MessageRef<'_>,
        out: &mut Output,
    ) {
        let bytes = out.bytes_mut();
        let start = bytes.len();
        bytes.extend_from_slice(&self.bytes);
        if let Some(id) = packet_id {
            let at = start + self.packet_id_at;
            bytes[at..at + 2].copy_from_slice(&id.value().to_be_bytes());
        }
        if !self.payload_inside {
            out.push_payload(message.payload);
        }
    }
}
