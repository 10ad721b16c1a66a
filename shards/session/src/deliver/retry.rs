// SPDX-License-Identifier: Apache-2.0
//! A bridge's dead letter as a QoS 2 message of its session, which keeps the packet id through a crash.
//!
//! A retry goes past the queue and the window, since a refused message may hold those up until retries have freed the dead letters' room.

use corqtt_codec::{
    MessageId, MessageRef, PACKET_BYTES_MAX, PacketId, Payload, PublishHeader, QoS, TopicName,
};

use super::inflight::{Flight, Step};
use super::{Extra, Grant};
use crate::packet_ids::next_id;
use crate::{Effect, Frame, Now, Outgoing, Output, Receipt, Session};

/// The topic of a message whose payload is a dead letter to retry.
pub const RETRY_TOPIC: &str = "$SYS/bridge/retry";
/// Leaves room for the header of its PUBLISH.
const LETTER_BYTES_MAX: usize = PACKET_BYTES_MAX as usize - 64;

impl Flight {
    /// Its message, if it is a retry that has had no PUBREC.
    fn retry(&self) -> Option<MessageRef<'_>> {
        let message = self.message.as_ref()?.as_ref();
        (message.topic.as_str() == RETRY_TOPIC).then_some(message)
    }
}

impl Session {
    /// Begins the retry of `letter`, or else goes on with the one that has had no PUBREC. So the bridge has recorded the outcome of a
    /// letter before it gets that letter again.
    pub fn retry(&mut self, letter: &[u8], id: Option<MessageId>, out: &mut Output, now: Now) {
        let open = (self.outbound.iter()).find_map(|(id, flight)| flight.retry().map(|_| id));
        let fits = letter.len() <= LETTER_BYTES_MAX && self.outbound.len() < usize::from(u16::MAX);
        let packet_id = match open {
            Some(packet_id) => packet_id,
            None if fits => self.begin_retry(letter, id, now),
            None => return,
        };
        self.send_retry(packet_id, out);
    }

    fn begin_retry(&mut self, letter: &[u8], id: Option<MessageId>, now: Now) -> PacketId {
        let (qos, mut frame) = (QoS::ExactlyOnce, Frame::default());
        let message = MessageRef {
            topic: TopicName::trusted(RETRY_TOPIC),
            qos,
            retain: false,
            properties: &[],
            expires_at_ms: None,
            payload: Payload::borrowed(letter),
        };
        let mut outgoing = Outgoing::new(message, &mut frame);
        outgoing.set_id(id);
        let grant = Grant {
            qos,
            retain: false,
            ids: &[],
            group: None,
        };
        let seq = self.note_enqueued(&mut outgoing, &grant, qos);
        let (packet_id, mut step) = (self.free_packet_id(), Step::FirstDue);
        if let Some(journal) = self.journal() {
            journal.begun(seq, packet_id);
            journal.after(Effect::Publish(packet_id));
            step = Step::Committing;
        }
        let flight = Flight {
            message: Some(outgoing.hold()),
            extra: Extra::default(),
            qos,
            retain: false,
            step,
            sent_ms: now.mono_ms as u32,
            is_transferred: false,
            seq,
            receipt: Receipt::default(),
        };
        self.push_flight(packet_id, flight);
        self.next_packet_id = next_id(packet_id);
        // the push may have moved the unsent messages, and no later one is to overtake the retry
        self.resend = self.outbound.slot_count() as u32;
        packet_id
    }

    /// Sends the message with this packet id out of turn, if it is a retry that is due.
    pub(super) fn send_retry(&mut self, id: PacketId, out: &mut Output) {
        let Some(flight) = self.outbound.get_mut(id) else {
            return;
        };
        let is_due = self.connected && matches!(flight.step, Step::FirstDue | Step::PublishDue);
        let Some(message) = flight.retry().filter(|_| is_due) else {
            return;
        };
        let header = PublishHeader {
            version: self.version,
            dup: flight.step == Step::PublishDue,
            qos: QoS::ExactlyOnce,
            retain: false,
            topic: Some(message.topic),
            packet_id: Some(id),
            properties: &[],
            message_expiry_secs: None,
            topic_alias: None,
            subscription_ids: &[],
            payload_bytes: message.payload.bytes.len(),
        };
        header.encode(out.bytes_mut());
        out.push_payload(message.payload);
        out.count_message();
        flight.step = Step::Published;
        self.unacked += 1;
    }
}
