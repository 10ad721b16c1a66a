// SPDX-License-Identifier: Apache-2.0
//! Chooses the connections that a turn reads.

use corqtt_port::kernel::boottime_ns;

use crate::net::connections::Queue;
use crate::net::layers::HANDSHAKES_PART;
use crate::shard::Shard;
use crate::shard::budget::{BULK_NS, BULK_WORK};

impl Shard {
    pub(crate) fn serve_ready(&mut self) {
        // a connection that becomes ready again during this loop waits for the next turn
        for _ in 0..self.connections.ready_count(Queue::Ordinary) {
            if self.stops_serving() {
                break;
            }
            let Some(slot) = self.connections.pop_ready(Queue::Ordinary) else {
                break;
            };
            self.serve(slot);
            if self.budget.is_late() {
                break;
            }
        }
    }

    /// Serves TLS handshakes. They come after connected clients, but get a small share of every turn.
    pub(crate) fn serve_handshakes(&mut self) {
        for _ in 0..self.connections.ready_count(Queue::Handshakes) {
            let had_part = self.connections.handshake_time() >= HANDSHAKES_PART;
            if self.stops_serving() || had_part && self.budget.is_late() {
                break;
            }
            let Some(slot) = self.connections.pop_ready(Queue::Handshakes) else {
                break;
            };
            self.serve(slot);
        }
    }

    /// Serves connections in the middle of a large packet, which get a small share of every turn.
    pub(crate) fn serve_bulk(&mut self) {
        let before = self.budget.left();
        if self.connections.ready_count(Queue::Bulk) == 0 || before < -BULK_WORK {
            // nothing to serve, or the turn's budget is overdrawn by more than `BULK_WORK` already
            return;
        }
        self.budget.lend(BULK_WORK - before);
        let ends_ns = boottime_ns() + BULK_NS;
        for _ in 0..self.connections.ready_count(Queue::Bulk) {
            if self.stops_serving() {
                break;
            }
            let Some(slot) = self.connections.pop_ready(Queue::Bulk) else {
                break;
            };
            self.serve(slot);
            // checks the clock, because one packet may have 200,000 properties
            if boottime_ns() >= ends_ns {
                break;
            }
        }
        self.budget.spend(BULK_WORK - before);
    }

    pub(crate) fn stops_serving(&self) -> bool {
        self.budget.is_spent() || self.outbound.is_local_stream_full() || self.fan_outs.is_full()
    }
}
