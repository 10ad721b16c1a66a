// SPDX-License-Identifier: Apache-2.0
//! An application message as the broker carries it between publisher and subscribers.

use bytes::Bytes;
use compact_str::CompactString;

use crate::{QoS, TopicName};

/// The `expires_at_ms` of a message with a Message Expiry Interval of 0. Queues and stores treat such a message as expired,
/// but subscribers that can take it at once still get it.
pub const EXPIRES_AT_ONCE: u64 = 0;

/// When a message with this Message Expiry Interval expires.
#[inline]
#[must_use]
pub const fn expires_at_ms(expiry_secs: u32, now_ms: u64) -> u64 {
    match expiry_secs {
        0 => EXPIRES_AT_ONCE,
        secs => now_ms + secs as u64 * 1000,
    }
}

/// Payload bytes, and the shared buffer that holds them where there is one.
#[derive(Clone, Copy, Debug)]
pub struct Payload<'a> {
    pub bytes: &'a [u8],
    /// A reference-counted buffer with exactly these bytes, if there is one. The payload of an owned [`Message`] has one.
    pub shared: Option<&'a Bytes>,
}

impl<'a> Payload<'a> {
    /// A payload that must be copied in order to outlive its buffer.
    #[inline]
    #[must_use]
    pub const fn borrowed(bytes: &'a [u8]) -> Self {
        Self {
            bytes,
            shared: None,
        }
    }

    /// A payload that can be shared by reference count.
    #[inline]
    #[must_use]
    pub fn shared(bytes: &'a Bytes) -> Self {
        Self {
            bytes,
            shared: Some(bytes),
        }
    }

    /// An owned payload: a new reference to the shared buffer if there is one, else a copy.
    #[must_use]
    pub fn to_bytes(self) -> Bytes {
        self.shared
            .map_or_else(|| Bytes::copy_from_slice(self.bytes), Bytes::clone)
    }
}

/// A message that borrows its bytes, such as from a read buffer, a batch between shards, or an owned [`Message`].
#[derive(Clone, Copy, Debug)]
pub struct MessageRef<'a> {
    /// Topic Name, after alias resolution.
    pub topic: TopicName<'a>,
    /// The QoS that the message was published with.
    pub qos: QoS,
    /// The RETAIN flag that the message was published with.
    pub retain: bool,
    /// The encoded properties that subscribers get unchanged (see `PublishProperties::forwarded`).
    pub properties: &'a [u8],
    /// When the message expires, in the broker's calendar time (ms since 1970); `None`: never.
    pub expires_at_ms: Option<u64>,
    pub payload: Payload<'a>,
}

/// Identifies a stored message on its node; never reused. The ids of a later start of the broker sort higher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MessageId {
    /// How many times the broker had started on its store before. An adoption of the store by another node counts as a
    /// start.
    pub start: u32,
    /// Counts the ids that `shard` has assigned since that start, from 1.
    pub number: u64,
    /// The shard that assigned the id; 0 if an adopting node did.
    pub shard: u8,
}

impl MessageId {
    /// Size of [`MessageId::to_bytes`].
    pub const BYTES: usize = 13;

    /// Encodes the id as a store key. The keys sort in the same order as the ids.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&self.start.to_be_bytes());
        bytes[4..12].copy_from_slice(&self.number.to_be_bytes());
        bytes[12] = self.shard;
        bytes
    }

    /// The inverse of [`MessageId::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let [s0, s1, s2, s3, n0, n1, n2, n3, n4, n5, n6, n7, shard] = bytes;
        Self {
            start: u32::from_be_bytes([s0, s1, s2, s3]),
            number: u64::from_be_bytes([n0, n1, n2, n3, n4, n5, n6, n7]),
            shard,
        }
    }
}

/// An owned message, such as a retained message or a will.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Topic Name.
    pub topic: CompactString,
    /// The QoS that the message was published with.
    pub qos: QoS,
    /// The RETAIN flag that the message was published with.
    pub retain: bool,
    /// The encoded properties that subscribers get unchanged.
    pub properties: Box<[u8]>,
    /// When the message expires, in the broker's calendar time (ms since 1970); `None`: never.
    pub expires_at_ms: Option<u64>,
    pub payload: Bytes,
}

impl MessageRef<'_> {
    /// An owned message that outlives the buffer. A shared payload is referenced; everything else is copied.
    #[must_use]
    pub fn to_message(&self) -> Message {
        Message {
            topic: CompactString::new(self.topic.as_str()),
            qos: self.qos,
            retain: self.retain,
            properties: self.properties.into(),
            expires_at_ms: self.expires_at_ms,
            payload: self.payload.to_bytes(),
        }
    }

    /// The bytes of topic, properties and payload, without any overhead. Queue and memory limits build on this size.
    #[inline]
    #[must_use]
    pub fn size(&self) -> usize {
        self.topic.as_str().len() + self.properties.len() + self.payload.bytes.len()
    }
}

impl Message {
    /// A stand-in without content, such as for a QoS 2 message after PUBREC, when only its packet id is left.
    #[must_use]
    pub fn placeholder() -> Self {
        Self {
            topic: "-".into(),
            qos: QoS::ExactlyOnce,
            retain: false,
            properties: Box::default(),
            expires_at_ms: None,
            payload: Bytes::new(),
        }
    }

    /// The borrowed view.
    ///
    /// # Panics
    /// In debug builds, if `topic` is not a valid topic name.
    #[inline]
    #[must_use]
    pub fn as_ref(&self) -> MessageRef<'_> {
        MessageRef {
            topic: TopicName::trusted(&self.topic),
            qos: self.qos,
            retain: self.retain,
            properties: &self.properties,
            expires_at_ms: self.expires_at_ms,
            payload: Payload::shared(&self.payload),
        }
    }

    /// The bytes of topic, properties and payload, without any overhead. Queue and memory limits build on this size.
    #[inline]
    #[must_use]
    pub fn size(&self) -> usize {
        self.topic.len() + self.properties.len() + self.payload.len()
    }
}
