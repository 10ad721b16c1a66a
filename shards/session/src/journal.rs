// SPDX-License-Identifier: Apache-2.0
//! A session's changes for the store, and the effects that must wait until those changes are durable.
//!
//! ```text
//!   session ──take_changes──► changes ──► store ──"durable"──┐
//!                     └─────► effects ──── wait ─────────────┴──► Session::apply
//! ```

use std::cell::Cell;
use std::sync::Arc;

use corqtt_codec::{Message, MessageId, PacketId, QoS};
use smallvec::SmallVec;

use crate::Receipt;

/// A change to a durable session. Sequence numbers (`seq`) identify the messages of one session: they count from 1 in order
/// of arrival. A restored session continues after the highest number that it still holds.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// A message was added to the session, in its queue or in flight.
    Enqueued {
        seq: u64,
        /// Identifies the message on this node, across sessions.
        id: MessageId,
        message: Arc<Message>,
        delivery: Delivery,
        /// The packet id, if the message is already in flight.
        packet_id: Option<PacketId>,
    },
    /// A message got its packet id. At QoS 1 the PUBLISH does not wait for this change; at QoS 2 it is sent once the change
    /// is durable.
    Begun {
        seq: u64,
        /// Chosen by the broker.
        packet_id: PacketId,
    },
    /// PUBREC came, or a QoS 2 redelivery was dropped as too large or forbidden. Only the packet id is still needed, unless the
    /// message is a shared group's.
    Released { seq: u64 },
    /// The message has left the session: acknowledged, expired, dropped, or given to another member of its shared group.
    Dequeued { seq: u64 },
    /// A QoS 2 message of the client waits for PUBREL.
    Received {
        /// Chosen by the client.
        packet_id: PacketId,
    },
    /// The packet id of a client's QoS 2 message is free again, for example because PUBREL came or the message was refused.
    Freed {
        /// Chosen by the client.
        packet_id: PacketId,
    },
}

/// The options with which a message is delivered to one session.
#[derive(Clone, Debug, PartialEq)]
pub struct Delivery {
    /// The QoS for this session, 1 or 2.
    pub qos: QoS,
    /// The RETAIN flag.
    pub retain: bool,
    /// Subscription identifiers.
    pub ids: Option<Box<[u32]>>,
    /// The shared subscription (full filter) that chose this session for the message.
    pub group: Option<Arc<str>>,
}

/// An action that waits until the changes recorded before it are durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// PUBLISH with this packet id may be sent.
    Publish(PacketId),
    /// PUBREL with this packet id may be sent.
    Release(PacketId),
    /// The packet id may be used again.
    Free(PacketId),
}

/// A list of changes, which usually has only one.
pub type Changes = SmallVec<Change, 1>;

/// Changes and effects that the shard has not taken yet. Sequence number 0 marks a message that is not stored; it gets no
/// changes.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(crate) changes: Changes,
    pub(crate) effects: Vec<Effect>,
    /// The receipts of messages that were dropped from the queue. Acknowledgements may wait on these receipts, so the shard
    /// must learn of the drops. Empty in a durable session, where the store's commit ends that wait.
    pub(crate) unreceived: Vec<Receipt>,
}

thread_local! {
    /// An empty journal for reuse. Every stored message needs a journal twice, each time only until the shard takes it.
    static SPARE: Cell<Option<Box<Journal>>> = const { Cell::new(None) };
}

impl Journal {
    #[inline]
    pub(crate) fn begin() -> Box<Self> {
        SPARE.take().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn finish(mut self: Box<Self>) -> (Changes, Vec<Effect>, Vec<Receipt>) {
        let taken = std::mem::take(&mut *self);
        SPARE.set(Some(self));
        (taken.changes, taken.effects, taken.unreceived)
    }

    /// The sequence number of a dequeued message, if that is all that the journal has.
    #[inline]
    pub(crate) fn only_dequeued(&self) -> Option<u64> {
        match self.changes[..] {
            [Change::Dequeued { seq }] if self.effects.is_empty() && self.unreceived.is_empty() => {
                Some(seq)
            }
            _ => None,
        }
    }

    /// Ends a journal that has only changes, without taking them.
    #[inline]
    pub(crate) fn discard(mut self: Box<Self>) {
        self.changes.clear();
        SPARE.set(Some(self));
    }

    #[inline]
    pub(crate) fn enqueued(
        &mut self,
        seq: u64,
        id: MessageId,
        message: Arc<Message>,
        delivery: Delivery,
    ) {
        self.changes.push(Change::Enqueued {
            seq,
            id,
            message,
            delivery,
            packet_id: None,
        });
    }

    #[inline]
    pub(crate) fn begun(&mut self, seq: u64, id: PacketId) {
        match self.changes.last_mut() {
            Some(Change::Enqueued {
                seq: last,
                packet_id,
                ..
            }) if *last == seq => *packet_id = Some(id),
            _ if seq == 0 => {}
            _ => self.changes.push(Change::Begun { seq, packet_id: id }),
        }
    }

    pub(crate) fn released(&mut self, seq: u64) {
        if seq > 0 {
            self.changes.push(Change::Released { seq });
        }
    }

    #[inline]
    pub(crate) fn dequeued(&mut self, seq: u64) {
        if seq > 0 {
            self.changes.push(Change::Dequeued { seq });
        }
    }

    pub(crate) fn received(&mut self, packet_id: PacketId) {
        self.changes.push(Change::Received { packet_id });
    }

    pub(crate) fn freed(&mut self, packet_id: PacketId) {
        self.changes.push(Change::Freed { packet_id });
    }

    pub(crate) fn after(&mut self, effect: Effect) {
        self.effects.push(effect);
    }
}
