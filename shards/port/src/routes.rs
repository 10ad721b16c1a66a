// SPDX-License-Identifier: Apache-2.0
//! What travels between shards: one ordered stream of items per pair of shards, in batches, and marks back.
//!
//! Items of a pair are numbered from 1. The receiver handles them in order and answers with a cumulative mark once
//! what an item asked for is done and kept. Interest, publishes and retained messages ride the same stream, so a
//! publish never overtakes the subscription that it was matched against.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use corqtt_codec::{Message, MessageId, MessageRef, Payload, QoS, TopicName};
use corqtt_topics::{Cursor, Interest, ShardId, Stamp, Stamped};

use crate::ConnectionKey;
pub use crate::compat::{Mark, WILLS_MARKED_MAX};

/// Payloads from this size on are counted instead of copied into the batch (bytes).
pub const SHARED_PAYLOAD_BYTES_MIN: usize = 2048;

/// So many nodes pass a shared group's message on. Each goes by what it knows of the others, which may be out of date: a
/// message must not go to and fro between two of them.
pub const PASSED_ON_MAX: u8 = 3;

/// Shard to shard. Bounded by `outstanding` in the sender: it stops decoding connections when too much is unmarked.
/// Never dropped while both shards run.
#[derive(Debug)]
pub struct Batch {
    /// Who sends it.
    pub from: ShardId,
    /// Number of the first item.
    pub first: u64,
    /// In order.
    pub items: Vec<Item>,
    /// Topics and group filters of the items.
    pub names: String,
    /// Properties and small payloads of the items.
    pub text: Vec<u8>,
    /// Something waits for its mark, so the sender is to be woken for that.
    pub is_awaited: bool,
}

/// One thing that another shard is told.
#[derive(Debug)]
pub enum Item {
    /// What the sender's subscribers want now. Marked when the receiver's partition has it.
    Interest(Interest),
    /// A message for the receiver's subscribers. Marked when it is kept for those of them who are persistent.
    Publish(Publish),
    /// A message to keep as retained; empty payload: to forget.
    Retain(Arc<Message>, Stamp),
}

/// A message on its way to another shard.
#[derive(Debug)]
pub struct Publish {
    /// Topic Name, in `names`.
    pub topic: Range<u32>,
    /// Property bytes that travel unchanged, in `text`.
    pub properties: Range<u32>,
    /// Payload, when it is small; in `text`.
    pub small: Range<u32>,
    /// Payload, when it is large.
    pub large: Option<Bytes>,
    /// As published.
    pub qos: QoS,
    /// As published.
    pub retain: bool,
    /// Wall clock, ms.
    pub expires_at_ms: Option<u64>,
    /// Hash of the publisher's client id, for the hash-client strategy.
    pub publisher: u64,
    /// The receiver's plain subscribers want it.
    pub plain: bool,
    /// Full filters of the shared groups that the receiver was chosen for, each ended by a NUL; in `names`.
    pub groups: Range<u32>,
    /// Its name, where stores keep messages.
    pub id: Option<MessageId>,
    /// Its publisher's record owes it to the receiver, who tells its store when it has the effects.
    pub is_owed: bool,
    /// Nodes that passed it on, since none of its group was left there; at most [`PASSED_ON_MAX`].
    pub passed_on: u8,
    /// What it is retained as. Another node is to retain it too, or with an empty payload to forget its topic's; a shard is
    /// told that apart. Few have one: apart.
    pub retained: Option<Box<Stamp>>,
    /// Its publisher's shard had applied the cluster's log at least up to here when it matched it. That decides whose it is
    /// while a session moves. 0: QoS 0, or there is no cluster.
    pub index: u64,
    /// What only some have that come out of an outbox.
    pub label: Option<Arc<Label>>,
}

/// What is said of a message beside its way.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Label {
    /// Of QoS 2, and of a will: its receiver knows a repeat by this.
    pub serial: Option<Serial>,
    /// It is relayed, for the session of this client id alone.
    pub only: Option<Arc<str>>,
    /// Its publisher has been acknowledged: nobody can be told any more that it is refused.
    pub is_accepted: bool,
}

impl Label {
    /// The id of the will that it labels.
    #[must_use]
    pub fn will(&self) -> Option<u64> {
        let serial = self.serial.filter(|serial| serial.is_of_will())?;
        Some(serial.stream)
    }
}

/// Names a message between nodes, across restarts of both. A node gets those of a stream in ascending order, with gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Serial {
    /// Drawn by each shard at each start.
    pub stream: u64,
    /// From 1; 0: a will.
    pub number: u64,
}

/// So many wills are remembered, by which a second copy is known.
pub const WILL_WATERMARKS_MAX: usize = 1 << 17;

impl Serial {
    /// A will is a stream of its own: its client's node may send it, and another one that takes that for dead.
    #[must_use]
    pub const fn of_will(will_id: u64) -> Self {
        Self {
            stream: will_id,
            number: 0,
        }
    }

    /// Whether it is such a one.
    #[must_use]
    pub const fn is_of_will(self) -> bool {
        self.number == 0
    }
}

impl Publish {
    /// By which a repeat is known.
    #[must_use]
    pub fn serial(&self) -> Option<Serial> {
        self.label.as_ref()?.serial
    }

    /// It came before, and is for nobody. Groups get a will again: its first copy may have been on its way to another node's member.
    pub fn blank(&mut self) {
        if !self.serial().is_some_and(Serial::is_of_will) {
            (self.groups, self.label) = (0..0, None);
        }
        self.plain = false;
    }

    /// The serial that its receiver is to remember. Only a will's copy for plain subscribers makes the next one a repeat.
    #[must_use]
    pub fn dedup_serial(&self) -> Option<Serial> {
        self.serial()
            .filter(|serial| self.plain || !serial.is_of_will())
    }

    /// The id of the will that it is a copy of.
    #[inline]
    #[must_use]
    pub fn will(&self) -> Option<u64> {
        self.label.as_ref()?.will()
    }
}

impl Batch {
    /// Without items.
    #[must_use]
    pub const fn new(from: ShardId, first: u64) -> Self {
        Self {
            from,
            first,
            items: Vec::new(),
            names: String::new(),
            text: Vec::new(),
            is_awaited: false,
        }
    }

    /// Without items again; its buffers serve the next ones.
    pub fn clear(&mut self) {
        self.items.clear();
        self.names.clear();
        self.text.clear();
        self.is_awaited = false;
    }

    /// What it holds beside its items.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.names.len() + self.text.len()
    }

    /// A topic, or filters of groups.
    #[must_use]
    pub fn name_of(&self, range: &Range<u32>) -> &str {
        self.names
            .get(range.start as usize..range.end as usize)
            .unwrap_or("")
    }

    /// Properties, or a payload.
    #[must_use]
    pub fn text_of(&self, range: &Range<u32>) -> &[u8] {
        self.text
            .get(range.start as usize..range.end as usize)
            .unwrap_or(&[])
    }

    /// A publish's message as a borrowed view.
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

    /// Appends what a message holds; the item that is to follow.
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
            topic,
            properties,
            small,
            large,
            qos: message.qos,
            retain: message.retain,
            expires_at_ms: message.expires_at_ms,
            publisher,
            plain,
            groups: self.put_groups(groups),
            id: None,
            is_owed: false,
            passed_on: 0,
            retained: None,
            index: 0,
            label: None,
        }
    }

    /// Appends a topic and says where it lies: publishers send many messages in a row to one, which lies there once.
    pub fn put_topic(&mut self, topic: &str) -> Range<u32> {
        match self.items.last() {
            Some(Item::Publish(last)) if self.name_of(&last.topic) == topic => last.topic.clone(),
            _ => self.put_names([topic], ""),
        }
    }

    /// Appends filters of groups and says where they lie.
    pub fn put_groups<'a>(&mut self, groups: impl IntoIterator<Item = &'a str>) -> Range<u32> {
        self.put_names(groups, "\0")
    }

    fn put_names<'a>(&mut self, names: impl IntoIterator<Item = &'a str>, end: &str) -> Range<u32> {
        let start = self.names.len() as u32;
        for name in names {
            self.names.push_str(name);
            self.names.push_str(end);
        }
        start..self.names.len() as u32
    }

    /// Appends properties or a payload and says where they lie.
    pub fn put_text(&mut self, bytes: &[u8]) -> Range<u32> {
        let start = self.text.len() as u32;
        self.text.extend_from_slice(bytes);
        start..self.text.len() as u32
    }
}

/// Shard to shard, receiver to sender of [`Batch`]: all items up to one are done, and those up to another are kept where
/// there was something to keep, but for those that were refused. In order: a later mark says nothing of what an earlier one
/// refused.
#[derive(Clone, Debug)]
pub struct CumulativeAck {
    /// Who marks.
    pub from: ShardId,
    /// Highest item number done.
    pub upto: u64,
    /// Highest item number kept; at most `upto`.
    pub kept: u64,
    /// Items whose publishers are to be told 0x97, ascending. A shard says so at once, whatever is not kept before them;
    /// to and from another node they come with the `kept` that reaches them.
    pub refused: Vec<u64>,
}

/// Shard to shard: the next page of retained messages for a new subscription. Bounded: one outstanding per
/// subscription and shard. If it were dropped, the subscription would miss retained messages; nobody retries.
#[derive(Debug)]
pub struct RetainedAsk {
    /// Where the page goes.
    pub reply_to: ShardId,
    /// Which subscription asked.
    pub subscription: RetainedKey,
    /// Without `$share/GROUP/`.
    pub filter: Arc<str>,
    /// Where the last page ended.
    pub cursor: Cursor,
}

/// Shard to shard: a page. In the room that the ask reserved.
#[derive(Debug)]
pub struct RetainedPage {
    /// Who has them.
    pub from: ShardId,
    /// For which subscription.
    pub subscription: RetainedKey,
    /// The messages.
    pub messages: Vec<Stamped>,
    /// Where to go on; `None`: that was the last page.
    pub next: Option<Cursor>,
}

/// Names a subscription that waits for retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RetainedKey {
    /// The subscriber's connection.
    pub connection: ConnectionKey,
    /// Drawn per SUBSCRIBE and filter.
    pub number: u64,
}
