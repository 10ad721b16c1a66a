// SPDX-License-Identifier: Apache-2.0
//! Cuts the bytes that were read into packets, and hands each to its handler.

use bytes::Bytes;
use corqtt_codec::packet_type::{CONNECT, PUBLISH};
use corqtt_codec::{
    DecodeError, ErrorKind, Frame, ReasonCode, Version, any_frame_len, check_first, frame_of,
};
use corqtt_transport::{Carry, proxy};

use crate::event_loop::budget::WORK_PER_CLOCK_READ;
use crate::flows::mqtt::acks::PUBACK_FIRST;
use crate::flows::net::read::{BYTES_PER_WORK, PROGRESS_BYTES};
use crate::limited::Limited;
use crate::mqtt::problems::shortened;
use crate::net::connection::Stage;
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

/// The first bytes of a TLS handshake. They also have the type bits of a CONNECT, but no CONNECT has a Remaining Length of
/// 3.
const TLS_HANDSHAKE: &[u8] = &[0x16, 0x03];
pub(crate) const SPEAKS_TLS: &str =
    "it speaks TLS, and this listener does not: is this the right port?";
pub(crate) const SPEAKS_PROXY: &str =
    "it speaks the PROXY protocol, and its address is not in proxy-protocol-from";
pub(crate) const SPEAKS_HTTP: &str =
    "it speaks HTTP or WebSocket, and this listener does not: is this the right port?";
pub(crate) const NOT_CONNECT: &str = "the first packet was not CONNECT";
/// Reasons that point to a mistake in the setup, and so are logged at info level.
pub(crate) const MISDIRECTED: [&str; 2] = [SPEAKS_TLS, SPEAKS_PROXY];
/// The QoS bits in the first byte of a PUBLISH.
pub(crate) const QOS_BITS: u8 = 0x06;
const RETAIN_BIT: u8 = 0x01;

/// The result of decoding. The numbers are the bytes that were used.
enum Decoded {
    /// All complete packets were handled.
    All(usize),
    /// Decoding stopped early, because the connection has to wait or the turn's budget is spent.
    Stopped(usize),
    /// The connection is closing or has moved.
    Gone,
}

/// What a new connection has sent, if its first bytes are not those of a CONNECT `[MQTT-3.1.0-1] [MQTT5-3.1.0-1]`.
fn instead_of_connect(bytes: &[u8]) -> Option<&'static str> {
    if bytes.starts_with(TLS_HANDSHAKE) {
        Some(SPEAKS_TLS)
    } else if bytes.first()? >> 4 == CONNECT {
        None
    } else if proxy::is_header(bytes) {
        Some(SPEAKS_PROXY)
    } else if bytes.starts_with(b"GET ") {
        Some(SPEAKS_HTTP)
    } else {
        Some(NOT_CONNECT)
    }
}

/// The topic of a PUBLISH, valid or not.
fn topic_of(frame: Frame<'_>) -> Option<&str> {
    let (length, rest) = frame.body.split_first_chunk()?;
    str::from_utf8(rest.get(..usize::from(u16::from_be_bytes(*length)))?).ok()
}

impl Shard {
    /// Handles the complete packets and keeps the rest as the carry. Returns true if the rest may have complete packets.
    pub(super) fn decode_and_carry(
        &mut self,
        slot: ConnectionSlot,
        bytes: &[u8],
        whole: Option<&Bytes>,
    ) -> bool {
        let (used, stopped) = match self.decode_all(slot, bytes, whole) {
            Decoded::All(used) => (used, false),
            Decoded::Stopped(used) => (used, true),
            Decoded::Gone => return false,
        };
        let rest = &bytes[used..];
        let known = any_frame_len(rest);
        // the start of a large packet counts for the keep-alive, as its later parts do
        let begins = rest.len() >= PROGRESS_BYTES && known.is_some_and(|whole| whole > rest.len());
        if used > 0 || begins {
            self.connections[slot].note_activity(self.now.mono_ms);
        }
        self.budget.spend((rest.len() / BYTES_PER_WORK) as i64);
        let spare = |packet_bytes| self.limits.memory().spare_buffers().take(packet_bytes);
        self.connections
            .put_carry(slot, Carry::keep(rest, known, spare));
        let connection = &mut self.connections[slot];
        let waits = connection.decoding_waits();
        if (stopped || connection.readable) && !waits {
            self.connections.make_ready(slot);
        }
        stopped
    }

    fn decode_all(&mut self, slot: ConnectionSlot, bytes: &[u8], whole: Option<&Bytes>) -> Decoded {
        let limit = self.packet_bytes_max(slot);
        let limit_before_login =
            limit.min(self.config.mqtt.capabilities.packet_bytes_max_before_login);
        let mut used = 0;
        let mut clock_at = self.budget.left() - WORK_PER_CLOCK_READ;
        // One check of the node's lease covers all of `bytes`. The client sent them before the check, so routes that are
        // current at the check have every subscription that these messages must reach.
        let mut has_routes = false;
        let mut seeks_run = true;
        loop {
            if self.is_turn_over(&mut clock_at) {
                return Decoded::Stopped(used);
            }
            let connection = &self.connections[slot];
            // a connection that a layer or the socket has ended is not handed to another shard
            if connection.closing && connection.stage == Stage::Opening {
                return Decoded::Gone;
            }
            if connection.stage == Stage::Live && self.has_enough_waiting(connection.session) {
                return Decoded::Stopped(used);
            }
            if connection.stage == Stage::Live
                && bytes.get(used) == Some(&PUBACK_FIRST)
                && !self.is_traced(slot)
            {
                let taken = self.handle_pubacks(slot, &bytes[used..]);
                used += taken;
                if taken > 0 {
                    match self.ends_decoding(slot, used) {
                        Some(end) => return end,
                        None => continue,
                    }
                }
            }
            let connection = &self.connections[slot];
            if connection.stage == Stage::Opening
                && let Some(what) = instead_of_connect(&bytes[used..])
            {
                self.connections
                    .close_soon(slot, Close::silent(Why::Client(what)));
                return Decoded::Gone;
            }
            // the version is not known before CONNECT, so the CONNECT handler checks that a 5.0 client's Remaining Length
            // has the shortest form
            let (limit, version) = match connection.stage {
                Stage::Live => (limit, connection.version),
                Stage::Opening => (limit_before_login, Version::V311),
                _ => (limit_before_login, connection.version),
            };
            let (packet, size) = match frame_of(&bytes[used..], limit, version) {
                Ok(Some(next)) => next,
                Ok(None) => return self.check_incomplete(slot, bytes, used),
                Err(error) => {
                    self.refuse_frame(slot, error, &bytes[used..], limit);
                    return Decoded::Gone;
                }
            };
            let is_publish = packet.packet_type() == PUBLISH;
            if is_publish && !self.takes_publishes_of(slot) {
                // soon after a shutdown begins, a PUBLISH is skipped; the connection stays open, because acknowledgements
                // may follow
                let reason = ReasonCode::SERVER_SHUTTING_DOWN.name();
                self.metrics.publish_refused(reason);
                self.budget.spend(1);
                used += size;
                continue;
            }
            if is_publish
                && self.stops_at_publish(
                    slot,
                    packet,
                    (&bytes[used..], size),
                    used > 0,
                    &mut has_routes,
                )
            {
                return Decoded::Stopped(used);
            }
            self.metrics.count_packets(1);
            self.budget.spend(1);
            let rest = &bytes[used..];
            if self.is_traced(slot) {
                self.trace_received(slot, rest);
                seeks_run = false;
            }
            if is_publish && self.connections[slot].stage == Stage::Live {
                used += self.handle_publishes(slot, packet, rest, size, whole, &mut seeks_run);
            } else {
                used += size;
                self.handle_packet(slot, packet, rest, size, whole);
            }
            if let Some(end) = self.ends_decoding(slot, used) {
                return end;
            }
        }
    }

    /// Whether the turn has no work or time left. Reads the clock once the budget is down to `clock_at`, and moves that on.
    #[inline(always)]
    fn is_turn_over(&mut self, clock_at: &mut i64) -> bool {
        if self.budget.is_spent() {
            return true;
        }
        if self.budget.left() > *clock_at {
            return false;
        }
        *clock_at = self.budget.left() - WORK_PER_CLOCK_READ;
        self.budget.is_late()
    }

    /// Ends the decoding at an incomplete packet. An invalid first byte is refused without waiting for the rest.
    #[inline(always)]
    fn check_incomplete(&mut self, slot: ConnectionSlot, bytes: &[u8], used: usize) -> Decoded {
        let connection = &self.connections[slot];
        let first = bytes.get(used).filter(|_| connection.stage == Stage::Live);
        if let Some(Err(error)) = first.map(|&first| check_first(first, connection.version)) {
            self.close_as_malformed(slot, error);
            return Decoded::Gone;
        }
        Decoded::All(used)
    }

    /// Whether a PUBLISH has to wait: for the node's lease, for the client's own SUBSCRIBE, or for a rate. `unread` has the
    /// bytes from the packet on, and its size.
    #[inline(always)]
    fn stops_at_publish(
        &mut self,
        slot: ConnectionSlot,
        packet: Frame<'_>,
        unread: (&[u8], usize),
        follows_others: bool,
        has_routes: &mut bool,
    ) -> bool {
        if packet.flags() & QOS_BITS != 0 && !*has_routes {
            *has_routes = self.has_all_routes();
            if !*has_routes && !self.may_match(slot) {
                return true;
            }
        }
        if !self.route_waits.is_empty() && self.hold_if_routes_unconfirmed(slot, unread) {
            return true;
        }
        if packet.flags() & RETAIN_BIT != 0 && self.holds_retain(slot, packet) {
            return true;
        }
        let is_paced = self.limits.rates().are_limited() || self.access.has_tenants();
        is_paced && !self.may_publish(slot, unread, follows_others)
    }

    /// Whether the last packet has stopped the decoding of its connection, and how.
    #[inline]
    fn ends_decoding(&mut self, slot: ConnectionSlot, used: usize) -> Option<Decoded> {
        let connection = &mut self.connections[slot];
        match connection.stage {
            Stage::Free | Stage::Lingering => return Some(Decoded::Gone),
            Stage::Opening | Stage::Connecting | Stage::Live => {}
        }
        // [MQTT-3.1.4-5] [MQTT-3.14.4-2] [MQTT5-3.1.4-6] input after the packet that ends the connection is ignored
        if connection.closing {
            connection.readable = false;
            return Some(Decoded::Gone);
        }
        connection
            .decoding_waits()
            .then_some(Decoded::Stopped(used))
    }

    /// Closes a connection that has sent a malformed or too large packet. An admitted 5.0 client is told the reason code.
    pub(crate) fn close_as_malformed(&mut self, slot: ConnectionSlot, error: DecodeError) {
        self.close_malformed(slot, error, None);
    }

    /// As [`Self::close_as_malformed`], with the size of a packet above `limit`.
    #[cold]
    fn refuse_frame(&mut self, slot: ConnectionSlot, error: DecodeError, input: &[u8], limit: u32) {
        let size = any_frame_len(input).filter(|_| error.kind == ErrorKind::PacketTooLarge);
        let detail = size.map(|size| format!("{size} bytes; the limit is {limit}").into());
        self.close_malformed(slot, error, detail);
    }

    /// As [`Self::close_as_malformed`], with the topic of a PUBLISH if that is the fault. A trace cannot show such a packet.
    #[cold]
    pub(crate) fn refuse_malformed_publish(
        &mut self,
        slot: ConnectionSlot,
        error: DecodeError,
        frame: Frame<'_>,
    ) {
        let topic = topic_of(frame).filter(|_| error.kind == ErrorKind::TopicName);
        let detail = topic.map(|topic| format!("topic {:?}", shortened(topic)).into());
        self.close_malformed(slot, error, detail);
    }

    fn close_malformed(
        &mut self,
        slot: ConnectionSlot,
        error: DecodeError,
        detail: Option<Box<str>>,
    ) {
        if error.reason() == ReasonCode::PACKET_TOO_LARGE {
            self.limited_client(Limited::PacketSize, slot);
        }
        let close = Close::with_reason(error.reason(), Why::Malformed(error, detail));
        self.connections.close_soon(slot, close);
    }
}
