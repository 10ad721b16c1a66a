// SPDX-License-Identifier: Apache-2.0
//! Exports and imports a session's messages and packet ids when the session moves to another node.

use std::ops::Range;
use std::sync::Arc;

use corqtt_codec::{Message, PacketId, QoS};

use crate::deliver::{Flight, Queued};
use crate::{Delivery, Held, Session};

/// One message of a session that moves to another node, from the session's queue or in flight.
#[derive(Clone, Debug, PartialEq)]
pub struct TransferredMessage {
    /// The message's sequence number in its session, from 1; 0 if a durable session does not store the message.
    pub seq: u64,
    /// `None`: only the packet id is left. After PUBREC, only a shared group's job keeps its message.
    pub message: Option<Arc<Message>>,
    pub delivery: Delivery,
    /// `None`: the message is still in the queue.
    pub packet_id: Option<PacketId>,
    /// PUBREC came, so only PUBREL is sent again.
    pub is_released: bool,
}

impl TransferredMessage {
    /// Whether another session may get the message. A QoS 2 message in flight may not go elsewhere, because this session's
    /// client may already have it `[MQTT5-4.8.2-5]`.
    #[must_use]
    pub fn may_go_elsewhere(&self) -> bool {
        self.packet_id.is_none() || self.delivery.qos < QoS::ExactlyOnce
    }
}

impl Session {
    /// The session's messages in delivery order: those in flight, then the queue without its stored range.
    pub fn transferred_messages(&self) -> impl Iterator<Item = TransferredMessage> {
        self.messages_in(0..u64::MAX)
    }

    /// Those of the [`Self::transferred_messages`] with these sequence numbers.
    pub fn messages_in(
        &self,
        Range { start, end }: Range<u64>,
    ) -> impl Iterator<Item = TransferredMessage> {
        let is_wanted = move |seq| (start..end).contains(&seq);
        let flights = self
            .outbound
            .iter()
            .filter(move |(_, flight)| is_wanted(flight.seq));
        let queued = self
            .queue
            .iter()
            .filter(move |queued| is_wanted(queued.seq));
        flights
            .map(|(id, flight)| flight.to_transferred(id))
            .chain(queued.map(Queued::to_transferred))
    }

    /// Packet ids of the client's QoS 2 messages that wait for PUBREL.
    pub fn received(&self) -> impl Iterator<Item = PacketId> {
        self.inbound.iter().map(|(id, _)| id)
    }

    /// The highest sequence number that the session has assigned or restored; 0 if there was none.
    #[must_use]
    pub const fn last_seq(&self) -> u64 {
        self.next_seq - 1
    }

    /// Adds a message that [`Session::transferred_messages`] gave on another node. Call it in that order. Records no change
    /// for the store.
    pub fn restore_transferred(&mut self, transferred: TransferredMessage) {
        let TransferredMessage {
            seq,
            message,
            delivery,
            packet_id,
            is_released,
        } = transferred;
        let released = packet_id.filter(|_| is_released);
        let message = message.unwrap_or_else(|| Arc::new(Message::placeholder()));
        self.restore_message(seq, Held::shared(message), delivery, packet_id);
        if let Some(id) = released {
            self.restore_released(id);
        }
    }

    /// Discards all messages except those of shared groups with a sequence number above `seq`, which will go to other
    /// members. For a session that is about to end because its client has moved to another node. Records no change for the
    /// store. For a paged session, call [`Session::take_range`] first.
    pub fn keep_shared_above(&mut self, seq: u64) {
        let stays = |flight: &Flight| flight.is_shared() && flight.seq > seq;
        self.inflight_bytes = 0;
        for (id, flight) in self.outbound.take() {
            if let Some(flight) = flight.filter(stays) {
                self.push_flight(id, flight);
            }
        }
        self.queue
            .head
            .retain(|queued| queued.is_shared() && queued.seq > seq);
        self.queue_bytes = self.queue.iter().map(Queued::size).sum();
    }
}
