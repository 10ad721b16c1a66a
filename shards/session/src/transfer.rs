// SPDX-License-Identifier: Apache-2.0
//! What of a session goes with it to another node.

use std::sync::Arc;

use corqtt_codec::{Message, PacketId, QoS};

use crate::deliver::{Flight, Queued};
use crate::{Delivery, Held, Session};

/// A message of a session, in its queue or in flight.
#[derive(Clone, Debug, PartialEq)]
pub struct TransferredMessage {
    /// Names it in its session, from 1.
    pub seq: u64,
    /// `None`: PUBREC came, and only the packet id is left.
    pub message: Option<Arc<Message>>,
    /// How it is to be delivered.
    pub delivery: Delivery,
    /// `None`: it is in the queue.
    pub packet_id: Option<PacketId>,
}

impl TransferredMessage {
    /// Whether another session may get it: not one of QoS 2 that this one's client may have `[MQTT5-4.8.2-5]`.
    #[must_use]
    pub fn may_go_elsewhere(&self) -> bool {
        self.packet_id.is_none() || self.delivery.qos < QoS::ExactlyOnce
    }
}

impl Session {
    /// Its messages in the order in which its client gets them: those in flight, then the queue.
    pub fn transferred_messages(&self) -> impl Iterator<Item = TransferredMessage> {
        let flights = self.outbound.iter();
        let flights = flights.map(|(id, flight)| flight.to_transferred(id));
        flights.chain(self.queue.iter().map(Queued::to_transferred))
    }

    /// Packet ids of the client's QoS 2 messages that wait for PUBREL.
    pub fn received(&self) -> impl Iterator<Item = PacketId> {
        self.inbound.iter().map(|(id, _)| id)
    }

    /// The sequence number of the last message that it took; 0: none.
    #[must_use]
    pub const fn last_seq(&self) -> u64 {
        self.next_seq - 1
    }

    /// Takes what [`Session::transferred_messages`] gave on another node, in that order. No store is told.
    pub fn restore_transferred(&mut self, transferred: TransferredMessage) {
        let TransferredMessage {
            seq,
            message,
            delivery,
            packet_id,
        } = transferred;
        let released = packet_id.filter(|_| message.is_none());
        let message = message.unwrap_or_else(|| Arc::new(Message::placeholder()));
        self.restore_message(seq, Held::shared(message), delivery, packet_id);
        if let Some(id) = released {
            self.restore_released(id);
        }
    }

    /// For a session that is about to end because another node has its messages: only those of shared groups above that
    /// sequence number stay, which go to other members. No store is told.
    pub fn keep_shared_above(&mut self, seq: u64) {
        let stays = |flight: &Flight| flight.is_shared() && flight.seq > seq;
        for (id, flight) in self.outbound.take() {
            if let Some(flight) = flight.filter(stays) {
                self.outbound.push(id, flight);
            }
        }
        self.queue
            .retain(|queued| queued.is_shared() && queued.seq > seq);
        self.queue_bytes = self.queue.iter().map(Queued::size).sum();
    }
}
