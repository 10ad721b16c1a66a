// SPDX-License-Identifier: Apache-2.0
//! Pauses connections that exceed `publish-rate`, or a rate of their tenant, and serves them behind all others.

use std::fmt;

use corqtt_codec::{Version, frame_of, packet_type};
use corqtt_port::kernel::boottime_ns;
use corqtt_session::Cause;
use corqtt_transport::Carry;

use crate::event_loop::budget::WORK_PER_CLOCK_READ;
use crate::event_loop::wheel::{Timer, Wheel};
use crate::limited::Limited;
use crate::net::connection::Stage;
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

/// A client counts as leaving if its DISCONNECT is among so many packets.
const LAST_PACKETS_MAX: usize = 32;
/// A client that has hung up counts as leaving if at most so much is unread.
const LAST_BYTES_MAX: u64 = 4096;
/// A tenant's client is read again after this time, whatever its wait, since its DISCONNECT may have come (ns).
const TENANT_WAIT_NS_MAX: u64 = 300_000_000;

fn ends_soon(mut input: &[u8]) -> bool {
    for _ in 0..LAST_PACKETS_MAX {
        match frame_of(input, u32::MAX, Version::V311) {
            Ok(Some((packet, _))) if packet.packet_type() == packet_type::DISCONNECT => {
                return true;
            }
            Ok(Some((_, size))) => input = &input[size..],
            _ => return false,
        }
    }
    false
}

impl Shard {
    /// Whether a client's last messages and its DISCONNECT wait for its rate or its tenant's.
    pub(crate) fn is_leaving_slowly(&mut self, slot: ConnectionSlot) -> bool {
        let Some(connection) = self.connections.get(slot).filter(|connection| {
            connection.throttled && connection.stage == Stage::Live && !connection.closing
        }) else {
            return false;
        };
        // the DISCONNECT may still be in the socket
        matches!(&connection.carry, Carry::Small(input) if ends_soon(input))
            || connection.unread_bytes() <= LAST_BYTES_MAX && self.connections.has_hung_up(slot)
    }

    /// Counts the PUBLISH of `bytes` at the start of `input` against the rates. If one is exceeded, returns false and stops decoding the
    /// connection for a while. Acknowledgements and pings behind the PUBLISH wait too. `was_served`: this read has handled
    /// other packets.
    #[inline]
    pub(crate) fn may_publish(
        &mut self,
        slot: ConnectionSlot,
        (input, bytes): (&[u8], usize),
        was_served: bool,
    ) -> bool {
        let connection = &self.connections[slot];
        if connection.stage != Stage::Live || !connection.privileges.is_limited() {
            return true;
        }
        let session = connection.session;
        let may_overdraw = self.limits.rates().may_overdraw(session);
        let is_leaving = || may_overdraw || ends_soon(input);
        let wait_ns = if let Err(wait_ns) = self.limits.rates_mut().take(session, self.now.mono_ms)
        {
            self.limited_client(Limited::PublishRate, slot);
            let own = self.limits.rates().own(session);
            let detail = fmt::from_fn(|f| {
                own.map_or(Ok(()), |rate| write!(f, "its role allows {rate} a second"))
            });
            self.record_session_cause(Cause::PublishRate, 1, session, &detail);
            wait_ns
        } else if let Err(wait_ns) = self.pace_tenant(session, bytes, is_leaving) {
            self.limits.rates_mut().give_back(session);
            wait_ns.min(TENANT_WAIT_NS_MAX)
        } else {
            return true;
        };
        self.throttle(slot, wait_ns, was_served);
        false
    }

    #[cold]
    fn throttle(&mut self, slot: ConnectionSlot, wait_ns: u64, was_served: bool) {
        self.connections[slot].throttled = true;
        let at_ms = self.now.mono_ms + wait_ns.div_ceil(1_000_000);
        let key = self.connections.key(slot);
        if self
            .limits
            .rates_mut()
            .pause(key, Wheel::tick_of(at_ms), was_served)
        {
            self.timers.schedule(at_ms, Timer::Publish);
        }
    }

    pub(crate) fn end_throttling(&mut self) {
        self.limits
            .rates_mut()
            .end_waits(Wheel::tick_now(self.now.mono_ms));
    }

    /// Serves the throttled connections whose wait is over, a few packets at a time. They all become due at one tick, and on
    /// the ready list would stand ahead of every other client.
    pub(crate) fn serve_throttled(&mut self) {
        let ends_ns = self.budget.slice_ends_ns();
        let mut left = self.limits.rates_mut().due_mut().len();
        while left > 0
            && let Some(key) = self.limits.rates_mut().due_mut().pop_front()
        {
            left -= 1;
            let Some(slot) = self.connections.find(key) else {
                continue;
            };
            let connection = &mut self.connections[slot];
            connection.throttled = false;
            // restarts the keep-alive, because the client's packets were not read
            connection.note_activity(self.now.mono_ms);
            let lent = WORK_PER_CLOCK_READ - self.budget.left();
            self.budget.lend(lent);
            self.serve(slot);
            self.budget.spend(lent);
            let connection = &mut self.connections[slot];
            if connection.stage == Stage::Live && connection.ready && !connection.decoding_waits() {
                connection.throttled = true;
                self.limits.rates_mut().due_mut().push_back(key);
            }
            if self.is_routing_full() || boottime_ns() >= ends_ns {
                break;
            }
        }
        self.resume_waiting_packets();
    }
}
