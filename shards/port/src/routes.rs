// SPDX-License-Identifier: Apache-2.0
//! What a shard sends to shards and peers: one ordered stream of items per receiver, sent in batches, and cumulative acks
//! back.
//!
//! The items of a stream are numbered from 1. The receiver handles them in order, and its cumulative acks say which items
//! are handled and which are durable. Changes of interest, publishes and retained messages share the stream, so none of them
//! overtakes another.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use corqtt_codec::{Message, MessageId, MessageRef, Payload, QoS, TopicName};
use corqtt_topics::{Cursor, Interest, ShardId, Stamp, Stamped, StreamSet};

use crate::ConnectionKey;

/// Payloads of at least this size are shared by reference count instead of copied into the batch.
pub const SHARED_PAYLOAD_BYTES_MIN: usize = 2048;

/// How many nodes may pass on a shared group's message. A node's view of the group's members may be stale, so without a
/// limit the message could bounce between two nodes.
pub const PASSED_ON_MAX: u8 = 3;

/// Shard to shard, or between a shard and a peer. Between shards it is never dropped while both run, and is bounded by the
/// sender, which stops decoding its connections while too many items are unacknowledged.
#[derive(Debug)]
pub struct Batch {
    pub from: ShardId,
    /// Number of the first item.
    pub first: u64,
    pub items: Vec<Item>,
    /// Topics and group filters of the items.
    pub names: String,
    /// Properties and small payloads of the items.
    pub text: Vec<u8>,
    /// The batch's cumulative ack must wake the sender, for example because a SUBACK waits for it.
    pub is_awaited: bool,
    /// Between shards: only an ack that says the batch is durable, or that refuses an item, must wake the sender.
    pub is_commit_awaited: bool,
}

/// One numbered item of a stream.
#[derive(Debug)]
pub enum Item {
    /// A change in what the sender's subscribers want. Acknowledged when the receiver has applied the change.
    Interest(Interest),
    /// A message for the receiver's subscribers. Acknowledged when it is durable for the persistent sessions among them.
    Publish(Publish),
    /// A message for the receiver to retain. An empty payload deletes the topic's retained message.
    Retain {
        message: Arc<Message>,
        stamp: Stamp,
        /// It is a will, or another message that nobody would send again.
        is_will: bool,
    },
}

/// A message on its way to a shard or a peer.
#[derive(Debug)]
pub struct Publish {
    /// Topic Name, as a range of [`Batch::names`].
    pub topic: Range<u32>,
    /// The property bytes that are forwarded unchanged, as a range of [`Batch::text`].
    pub properties: Range<u32>,
    /// A payload below [`SHARED_PAYLOAD_BYTES_MIN`], as a range of [`Batch::text`].
    pub small: Range<u32>,
    /// A payload of at least [`SHARED_PAYLOAD_BYTES_MIN`].
    pub large: Option<Bytes>,
    /// The QoS that the message was published with.
    pub qos: QoS,
    /// The RETAIN flag that the message was published with.
    pub retain: bool,
    /// Calendar time at which the message expires.
    pub expires_at_ms: Option<u64>,
    /// Hash of the publisher's client id, for the hash-client strategy; 0 if the message counts as the broker's own.
    pub publisher: u64,
    /// Whether the message is for the receiver's non-shared subscriptions.
    pub plain: bool,
    /// Full filters of the shared groups that the receiver was chosen for, each ended by a NUL, as a range of
    /// [`Batch::names`].
    pub groups: Range<u32>,
    /// The id under which durable sessions store the message; `None` if the message has no id.
    pub id: Option<MessageId>,
    /// The store has an intent record: a note that the receiver has yet to get this message. The receiver normally marks its
    /// part of the record as done in the commit that holds the message's effects.
    pub is_owed: bool,
    /// Counts the nodes that received the message from a peer and sent it on, to a shard or to another node. A node that
    /// receives the count [`PASSED_ON_MAX`] passes the message on to no other node.
    pub passed_on: u8,
    /// The timestamp of a retained message. A peer that receives the item retains the message too, or deletes the topic's
    /// message if the payload is empty. A shard is told that by a separate [`Item::Retain`]. Boxed because few messages have
    /// a stamp.
    pub retained: Option<Box<Stamp>>,
    /// The publisher's shard had applied the Raft log at least up to this index when it matched the message. During a
    /// hand-over the index decides which node is responsible for the message. 0: no index, as at QoS 0 and outside a
    /// cluster.
    pub index: u64,
    /// Extra delivery attributes, which few messages have, such as wills and some messages from an outbox.
    pub label: Option<Arc<Label>>,
}

/// The [`Publish::publisher`] of a message that comes out of a queue and goes to a shared group. Outboxes, intent records and
/// links all keep the publisher, so this mark needs no format of its own.
pub const TRANSFER: u64 = 1;

/// In [`Label::only`] of a message for a group, this precedes the name of the segment that the message has to join.
pub const SEGMENT_MARKER: &str = "/to/";

/// The segment that a group's message has to join to keep its order, by its [`Label::only`].
#[must_use]
pub fn named_segment(only: &str) -> Option<&str> {
    Some(only.split_once(SEGMENT_MARKER)?.1)
}

impl Publish {
    /// Whether a client has published the message, and may still wait for its acknowledgement.
    #[inline]
    #[must_use]
    pub const fn has_publisher(&self) -> bool {
        self.publisher > TRANSFER
    }
}

/// Extra delivery attributes of a message in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Label {
    /// Lets the receiver recognise a repeat. Set for QoS 2 messages from an outbox, and for wills that have an id.
    pub serial: Option<Serial>,
    /// Set on a message that is forwarded to a session that has moved. Only the session of this client id gets the message.
    pub only: Option<Arc<str>>,
    /// A refusal can no longer be reported, because the publisher has its acknowledgement or no publisher waits.
    pub is_accepted: bool,
    /// The shards of this node whose members may not read a shared group's QoS 0 message. Peers are not told.
    pub passed_over: StreamSet,
}

impl Label {
    /// The will's id, if the message has the serial of a will.
    #[inline]
    #[must_use]
    pub fn will(&self) -> Option<u64> {
        let serial = self.serial.filter(|serial| serial.is_of_will())?;
        Some(serial.stream)
    }
}

/// Identifies a message between nodes, across restarts of both. Apart from repeats, a node receives the serials of one
/// stream in ascending order, possibly with gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Serial {
    /// A random id that a shard draws at each start, or an adopter for each adoption. For a will, the will's id.
    pub stream: u64,
    /// Counts from 1; 0 for a will.
    pub number: u64,
}

/// How many will ids a node remembers in order to recognise a second copy of a will.
pub const WILL_WATERMARKS_MAX: usize = 1 << 17;

impl Serial {
    /// The serial of a will. Each will is a stream of its own, because two nodes may send it: the client's node, and a node
    /// that takes the client's node for dead.
    #[must_use]
    pub const fn of_will(will_id: u64) -> Self {
        Self {
            stream: will_id,
            number: 0,
        }
    }

    /// The serial that a node remembers if it has refused this message. The refusal may be lost in a crash, so a repeat of the
    /// message has to be delivered. It has the form of a will's serial, since that too stands for a single message.
    #[must_use]
    pub const fn of_refusal(self) -> Self {
        Self::of_will(self.stream ^ self.number.wrapping_mul(0x9E37_79B9_7F4A_7C15))
    }

    /// Whether this is the serial of a will.
    #[must_use]
    pub const fn is_of_will(self) -> bool {
        self.number == 0
    }
}

impl Publish {
    /// An empty QoS 0 message for non-shared subscriptions.
    #[inline(always)]
    #[must_use]
    pub const fn new(topic: Range<u32>, publisher: u64) -> Self {
        Self {
            topic,
            properties: 0..0,
            small: 0..0,
            large: None,
            qos: QoS::AtMostOnce,
            retain: false,
            expires_at_ms: None,
            publisher,
            plain: true,
            groups: 0..0,
            id: None,
            is_owed: false,
            passed_on: 0,
            retained: None,
            index: 0,
            label: None,
        }
    }

    /// The serial by which the receiver recognises a repeat.
    #[inline]
    #[must_use]
    pub fn serial(&self) -> Option<Serial> {
        self.label.as_ref()?.serial
    }

    /// Turns a repeated message into one that no subscriber gets. Shared groups still get a repeated will, because the first
    /// copy may have been on its way to a member on another node.
    pub fn blank(&mut self) {
        if !self.serial().is_some_and(Serial::is_of_will) {
            (self.groups, self.label) = (0..0, None);
        }
        self.plain = false;
    }

    /// The serial that the receiver is to remember. A will's serial is remembered only from a copy for non-shared
    /// subscriptions.
    #[inline]
    #[must_use]
    pub fn dedup_serial(&self) -> Option<Serial> {
        self.serial()
            .filter(|serial| self.plain || !serial.is_of_will())
    }

    /// The will's id, if the message has the serial of a will.
    #[inline]
    #[must_use]
    pub fn will(&self) -> Option<u64> {
        self.label.as_ref()?.will()
    }
}

impl Batch {
    /// An empty batch whose first item will have the number `first`.
    #[must_use]
    pub const fn new(from: ShardId, first: u64) -> Self {
        Self {
            from,
            first,
            items: Vec::new(),
            names: String::new(),
            text: Vec::new(),
            is_awaited: false,
            is_commit_awaited: false,
        }
    }

    /// Empties the batch, and keeps its buffers for reuse.
    pub fn clear(&mut self) {
        self.items.clear();
        self.names.clear();
        self.text.clear();
        (self.is_awaited, self.is_commit_awaited) = (false, false);
    }

    /// The size of `names` and `text`. Items and large payloads are not counted.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.names.len() + self.text.len()
    }

    /// Whether some publish has a [`Label`].
    #[must_use]
    pub fn has_labels(&self) -> bool {
        let is_labelled =
            |item: &Item| matches!(item, Item::Publish(publish) if publish.label.is_some());
        self.items.iter().any(is_labelled)
    }

    /// The topic or the group filters at `range` of `names`.
    #[inline]
    #[must_use]
    pub fn name_of(&self, range: &Range<u32>) -> &str {
        self.names
            .get(range.start as usize..range.end as usize)
            .unwrap_or("")
    }

    /// The properties or the payload at `range` of `text`.
    #[inline]
    #[must_use]
    pub fn text_of(&self, range: &Range<u32>) -> &[u8] {
        self.text
            .get(range.start as usize..range.end as usize)
            .unwrap_or(&[])
    }

    /// A publish's message as a borrowed view.
    #[inline]
    #[must_use]
    pub fn message<'a>(&'a self, publish: &'a Publish) -> MessageRef<'a> {
        let payload = match &publish.large {
            Some(bytes) => Payload::shared(bytes),
            None => Payload::borrowed(self.text_of(&publish.small)),
        };
        MessageRef {
            topic: TopicName::trusted(self.name_of(&publish.topic)),
            qos: publish.qos,
            retain: publish.retain,
            properties: self.text_of(&publish.properties),
            expires_at_ms: publish.expires_at_ms,
            payload,
        }
    }

    /// Copies a message's bytes into the batch, and returns the publish that the caller must push as the next item.
    #[inline]
    pub fn put_publish<'a>(
        &mut self,
        message: &MessageRef<'_>,
        publisher: u64,
        plain: bool,
        groups: impl IntoIterator<Item = &'a str>,
    ) -> Publish {
        let topic = self.put_topic(message.topic.as_str());
        let properties = self.put_text(message.properties);
        let payload = message.payload;
        let large = (payload.bytes.len() >= SHARED_PAYLOAD_BYTES_MIN).then(|| payload.to_bytes());
        let small = if large.is_some() {
            0..0
        } else {
            self.put_text(payload.bytes)
        };
        Publish {
            properties,
            small,
            large,
            qos: message.qos,
            retain: message.retain,
            expires_at_ms: message.expires_at_ms,
            plain,
            groups: self.put_groups(groups),
            ..Publish::new(topic, publisher)
        }
    }

    /// Appends a topic to `names` and returns its range. Consecutive publishes to the same topic share one copy.
    #[inline]
    pub fn put_topic(&mut self, topic: &str) -> Range<u32> {
        match self.items.last() {
            Some(Item::Publish(last)) if self.name_of(&last.topic) == topic => last.topic.clone(),
            _ => self.put_names([topic], ""),
        }
    }

    /// Appends the filters of shared groups to `names` and returns their range.
    #[inline]
    pub fn put_groups<'a>(&mut self, groups: impl IntoIterator<Item = &'a str>) -> Range<u32> {
        self.put_names(groups, "\0")
    }

    #[inline]
    fn put_names<'a>(&mut self, names: impl IntoIterator<Item = &'a str>, end: &str) -> Range<u32> {
        let start = self.names.len() as u32;
        for name in names {
            self.names.push_str(name);
            self.names.push_str(end);
        }
        start..self.names.len() as u32
    }

    /// Appends properties or a payload to `text` and returns the range.
    #[inline]
    pub fn put_text(&mut self, bytes: &[u8]) -> Range<u32> {
        let start = self.text.len() as u32;
        // most messages have no properties, and copying nothing still costs a call
        if !bytes.is_empty() {
            self.text.extend_from_slice(bytes);
        }
        start..self.text.len() as u32
    }
}

/// From the receiver of a [`Batch`] to its sender: all items up to `upto` are handled, and all up to `kept` are durable
/// where they need to be, except for the refused items. Acks must arrive in order, because each refusal is reported only
/// once.
#[derive(Clone, Debug)]
pub struct CumulativeAck {
    pub from: ShardId,
    /// The number of the last item that was handled.
    pub upto: u64,
    /// The number of the last item whose effects are durable; at most `upto`.
    pub kept: u64,
    /// The numbers of the refused items, ascending. An MQTT 5 publisher that waits for one gets 0x97 Quota exceeded. A shard
    /// reports a refusal at once, even if earlier items are not durable yet. Between nodes, a refusal comes with the first
    /// ack whose `kept` covers the item.
    pub refused: Vec<u64>,
}

/// Shard to shard: asks for the next page of retained messages for a new subscription. Bounded: one outstanding request per
/// subscription and shard. If a request were dropped, the subscription would miss retained messages; nobody retries.
#[derive(Debug)]
pub struct RetainedAsk {
    /// The shard that receives the [`RetainedPage`].
    pub reply_to: ShardId,
    /// The subscription that the page is for.
    pub subscription: RetainedKey,
    /// The subscription's filter, without `$share/GROUP/`.
    pub filter: Arc<str>,
    /// Where the last page ended.
    pub cursor: Cursor,
}

/// Shard to shard: a page of retained messages. Exactly one page answers each [`RetainedAsk`].
#[derive(Debug)]
pub struct RetainedPage {
    /// The shard that retains these messages.
    pub from: ShardId,
    /// The subscription that the page is for.
    pub subscription: RetainedKey,
    pub messages: Vec<Stamped>,
    /// Where the next page starts; `None` after the last page.
    pub next: Option<Cursor>,
}

/// Identifies a subscription that waits for retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RetainedKey {
    /// The subscriber's connection.
    pub connection: ConnectionKey,
    /// A new number each time a subscription begins to get retained messages.
    pub number: u64,
}
