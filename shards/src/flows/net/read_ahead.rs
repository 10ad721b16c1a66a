// SPDX-License-Identifier: Apache-2.0
//! Handles the acknowledgements and pings that a client sends behind a PUBLISH that is held, by backpressure or for
//! its connection's routes.
//!
//! A publisher may be a subscriber too, and it expects answers to its pings. All other packets keep their order in the
//! connection's read buffer. That includes PUBREL, which must not overtake a repeat of its own PUBLISH.

use corqtt_codec::frame_of;
use corqtt_codec::packet_type::{DISCONNECT, PINGREQ, PUBACK, PUBCOMP, PUBREC};
use corqtt_transport::Carry;

use crate::mqtt::pending::Pending;
use crate::net::connections::{CARRY_BYTES, READ_BYTES};
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

/// Reading stops once this many bytes are buffered behind a PUBLISH that is held. The rest stays in the socket,
/// where TCP slows the client down.
const READ_AHEAD_BYTES_MAX: usize = CARRY_BYTES + READ_BYTES;
/// Skipping this many packets costs one unit of the turn's work budget.
const SKIPPED_PER_WORK: i64 = 8;

impl Shard {
    /// Serves a connection whose PUBLISH is held.
    #[cold]
    pub(crate) fn read_ahead(&mut self, slot: ConnectionSlot) {
        let mut bytes = match self.connections.take_carry(slot) {
            Carry::Empty => Vec::new(),
            Carry::Small(bytes) => bytes,
            Carry::Large {
                bytes,
                packet_bytes,
                ..
            } if (packet_bytes as usize) < READ_AHEAD_BYTES_MAX => bytes,
            large @ Carry::Large { .. } => return self.connections.put_carry(slot, large),
        };
        let is_open = !self.may_read_ahead(slot, &bytes) || self.read_more(slot, &mut bytes);
        let is_searched = self.handle_overtaking(slot, &mut bytes);
        if !is_searched || is_open && self.may_read_ahead(slot, &bytes) {
            self.connections.make_ready(slot);
        }
        if !bytes.is_empty() {
            self.connections.put_carry(slot, Carry::Small(bytes));
        }
    }

    fn may_read_ahead(&self, slot: ConnectionSlot, bytes: &[u8]) -> bool {
        let connection = &self.connections[slot];
        // the end of a connection is read when all that came before it is handled
        connection.readable && !connection.hangup && self.room_to_read_ahead(slot, bytes) > 0
    }

    fn room_to_read_ahead(&self, slot: ConnectionSlot, bytes: &[u8]) -> usize {
        let held_bytes = match self.connections[slot].pending.as_deref() {
            Some(Pending::Routes { packet_bytes, .. }) => *packet_bytes,
            _ => 0,
        };
        READ_AHEAD_BYTES_MAX.saturating_sub(bytes.len().saturating_sub(held_bytes))
    }

    /// One read. Returns false at the end of the stream.
    fn read_more(&mut self, slot: ConnectionSlot, bytes: &mut Vec<u8>) -> bool {
        let mut scratch = self.connections.take_scratch();
        let room = self.room_to_read_ahead(slot, bytes);
        let count = self.read(slot, &mut scratch[..room]);
        let read = &scratch[..count.unwrap_or(0)];
        bytes.reserve_exact(read.len());
        bytes.extend_from_slice(read);
        self.connections.put_scratch(scratch);
        if count.is_none() {
            self.end_of_stream(slot, true);
        }
        count.is_some()
    }

    /// Handles the packets that may overtake the held PUBLISH, and removes them from `bytes`. Returns false if the budget
    /// ran out.
    fn handle_overtaking(&mut self, slot: ConnectionSlot, bytes: &mut Vec<u8>) -> bool {
        let Some(searched) = self.searched_bytes_mut(slot).copied() else {
            return true;
        };
        let version = self.connections[slot].version;
        let (mut write_at, mut next, mut skipped) = (searched, searched, 0);
        while !self.budget.is_spent()
            && !self.connections[slot].closing
            && let Ok(Some((packet, size))) =
                frame_of(&bytes[next..], self.packet_bytes_max(slot), version)
        {
            match packet.packet_type() {
                DISCONNECT => break,
                PUBACK | PUBREC | PUBCOMP | PINGREQ => {
                    self.metrics.count_packets(1);
                    self.budget.spend(1);
                    if self.is_traced(slot) {
                        self.trace_received(slot, &bytes[next..]);
                    }
                    self.handle_packet(slot, packet, &bytes[next..], size, None);
                }
                _ => {
                    if write_at < next {
                        bytes.copy_within(next..next + size, write_at);
                    }
                    write_at += size;
                    skipped += 1;
                }
            }
            next += size;
        }
        bytes.drain(write_at..next);
        if let Some(searched) = self.searched_bytes_mut(slot) {
            *searched = write_at;
        }
        let is_searched = !self.budget.is_spent();
        self.budget.spend(skipped / SKIPPED_PER_WORK);
        is_searched
    }

    fn searched_bytes_mut(&mut self, slot: ConnectionSlot) -> Option<&mut usize> {
        match self.connections[slot].pending.as_deref_mut() {
            Some(Pending::Held(held)) => Some(&mut held.searched),
            Some(Pending::Routes { searched, .. }) => Some(searched),
            _ => None,
        }
    }
}
