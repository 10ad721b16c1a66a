// SPDX-License-Identifier: Apache-2.0
//! The unread input of a throttled connection whose client has connected again.
//!
//! Nobody repeats its QoS 0 messages, and it may end with DISCONNECT, which discards the will. It is therefore read ahead of
//! the rate, and the client's next messages wait that much longer. What the overdraft does not cover is dropped and counted.

use corqtt_codec::frame_of;
use corqtt_codec::packet_type::{DISCONNECT, PUBLISH};
use corqtt_session::{Cause, DropReason};
use corqtt_transport::Carry;

use crate::event_loop::budget::SERVED_WORK;
use crate::flows::net::decode::QOS_BITS;
use crate::net::connection::{Connection, Stage};
use crate::net::connections::READ_BYTES;
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

/// The most reads of one connection in a turn, since its client may still be sending.
const READS_MAX: usize = 16;
/// Skipping this many bytes costs one unit of the turn's work budget.
const SKIPPED_BYTES_PER_WORK: usize = 128;

impl Shard {
    /// Gives a throttled connection its overdraft. Returns whether the next turn reads more on it.
    pub(crate) fn reads_on_overdraft(&mut self, slot: ConnectionSlot) -> bool {
        let is_open = |of: &&Connection| of.stage == Stage::Live && !of.closing;
        let Some(connection) = self.connections.get(slot).filter(is_open) else {
            return false;
        };
        let session = connection.session;
        if connection.throttled && self.limits.rates_mut().begin_overdraft(session) {
            self.connections[slot].throttled = false;
            self.connections[slot].note_activity(self.now.mono_ms);
            self.connections.make_ready(slot);
        }
        let connection = &self.connections[slot];
        self.limits.rates().may_overdraw(session)
            && connection.ready
            && !connection.decoding_waits()
    }

    /// Handles the input at once, because another node has taken the client over.
    pub(crate) fn handle_throttled_input(&mut self, slot: ConnectionSlot) {
        for _ in 0..READS_MAX {
            if self.reads_on_overdraft(slot) {
                self.with_work(SERVED_WORK, |shard| shard.serve(slot));
            }
        }
        self.skip_throttled_input(slot);
    }

    /// Counts the unread QoS 0 messages of a connection that is about to be closed, and handles a DISCONNECT behind them.
    pub(crate) fn skip_throttled_input(&mut self, slot: ConnectionSlot) {
        let connection = &self.connections[slot];
        let is_behind =
            connection.throttled || self.limits.rates().may_overdraw(connection.session);
        if connection.stage != Stage::Live || connection.closing || !is_behind {
            return;
        }
        let (session, version) = (connection.session, connection.version);
        let input = self.take_unread(slot);
        self.budget
            .spend((input.len() / SKIPPED_BYTES_PER_WORK) as i64);
        let (mut rest, mut dropped) = (&input[..], 0);
        while let Ok(Some((packet, size))) = frame_of(rest, u32::MAX, version) {
            match packet.packet_type() {
                PUBLISH if packet.flags() & QOS_BITS == 0 => dropped += 1,
                DISCONNECT => {
                    self.handle_packet(slot, packet, rest, size, None);
                    break;
                }
                _ => {}
            }
            rest = &rest[size..];
        }
        if dropped > 0 {
            self.metrics.drops_mut().add(DropReason::Unread, dropped);
            self.record_session_cause(Cause::Unread, dropped, session, &"");
        }
    }

    /// The carry, and what the socket has behind it.
    fn take_unread(&mut self, slot: ConnectionSlot) -> Vec<u8> {
        let mut input = match self.connections.take_carry(slot) {
            Carry::Empty => Vec::new(),
            Carry::Small(bytes) | Carry::Large { bytes, .. } => bytes,
        };
        // the shard's own read buffer may hold the new connection's CONNECT
        let mut buffer = vec![0; READ_BYTES];
        for _ in 0..READS_MAX {
            let Some(count) = self.read(slot, &mut buffer) else {
                break;
            };
            input.extend_from_slice(&buffer[..count]);
            if !self.connections[slot].readable {
                break;
            }
        }
        input
    }
}
