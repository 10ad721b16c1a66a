// SPDX-License-Identifier: Apache-2.0
//! Chooses the connections that a turn reads.

use corqtt_port::kernel::boottime_ns;
use corqtt_transport::Carry;

use crate::net::layers::HANDSHAKES_PART;
use crate::route::fan_out::FAN_OUTS_MAX;
use crate::shard::Shard;
use crate::shard::budget::{BULK_NS, BULK_WORK};
use crate::slot::ConnectionSlot;

impl Shard {
    /// Puts a connection on the ready list.
    #[inline]
    pub(crate) fn make_ready(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.connections[slot];
        if !connection.ready {
            connection.ready = true;
            // the costly half of its handshake is done, and is not to be for nothing
            let is_answered = connection.take_answered();
            match connection.carry {
                Carry::Large { .. } => self.bulk.push_back(slot),
                _ if is_answered => self.handshaking.push_front(slot),
                _ if connection.is_handshaking() => self.handshaking.push_back(slot),
                _ => self.ready.push_back(slot),
            }
        }
    }

    /// A large packet is there as a whole: it is the first of its kind in the next turn.
    pub(crate) fn make_next(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.connections[slot];
        if !connection.ready {
            connection.ready = true;
            self.bulk.push_front(slot);
        }
    }

    pub(crate) fn serve_ready(&mut self) {
        // those that are put back while this runs are served in the next turn
        for _ in 0..self.ready.len() {
            if self.stops_serving() {
                break;
            }
            let Some(slot) = self.ready.pop_front() else {
                break;
            };
            self.connections[slot].ready = false;
            self.serve(slot);
            if self.is_late() {
                break;
            }
        }
    }

    /// Who is not connected yet does not keep those waiting who are, but gets a small part of every turn.
    pub(crate) fn serve_handshakes(&mut self) {
        for _ in 0..self.handshaking.len() {
            let had_part = self.layer_scratch.handshakes >= HANDSHAKES_PART;
            if self.stops_serving() || had_part && self.is_late() {
                break;
            }
            let Some(slot) = self.handshaking.pop_front() else {
                break;
            };
            self.connections[slot].ready = false;
            self.serve(slot);
        }
    }

    /// Large packets on their way: with a small part of a turn, which they get in every turn.
    pub(crate) fn serve_bulk(&mut self) {
        let before = self.work;
        if self.bulk.is_empty() || before < -BULK_WORK {
            // the last of the others was a large one itself
            return;
        }
        self.work = BULK_WORK;
        let ends_ns = boottime_ns() + BULK_NS;
        for _ in 0..self.bulk.len() {
            if self.stops_serving() {
                break;
            }
            let Some(slot) = self.bulk.pop_front() else {
                break;
            };
            self.connections[slot].ready = false;
            self.serve(slot);
            // one packet may have two hundred thousand properties
            if boottime_ns() >= ends_ns {
                break;
            }
        }
        self.work += before - BULK_WORK;
    }

    pub(crate) fn stops_serving(&self) -> bool {
        self.work <= 0 || self.is_stream_full() || self.fan_outs.len() >= FAN_OUTS_MAX
    }
}
