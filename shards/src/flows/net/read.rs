// SPDX-License-Identifier: Apache-2.0
//! Reads a connection's socket, through its TLS, WebSocket and PROXY layers.

use std::net::SocketAddr;
use std::time::Instant;

use corqtt_codec::{ReasonCode, any_frame_len};
use corqtt_port::kernel::{boottime_ns, wall_ms};
use corqtt_transport::{Carry, reserve_for_read};

use crate::config::Capabilities;
use crate::event_loop::budget::{BULK_NS, BULK_WORK, CLOSE_WORK};
use crate::flows::net::deadline::ANSWER_MS;
use crate::net::connection::Stage;
use crate::net::connections::{CARRY_BYTES, READ_BYTES};
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::socket::layers::{ANSWERS_BYTES_MAX, LayerScratch};
use crate::socket::listener::Peer;

/// Acknowledgements that may wait in a session before its connection is no longer read; clients of 5.0 are held to
/// Receive Maximum anyway.
const ACKS_WAITING_MAX: usize = 16 * 1024;
/// Reading this many bytes of a large packet costs one unit of the turn's work budget. They are copied twice, mostly into
/// pages that the kernel has to map first.
pub(super) const BYTES_PER_WORK: usize = 64;
/// Bytes of small packets per unit of work, in addition to the work per packet.
const SMALL_BYTES_PER_WORK: usize = 256;
/// Bytes through the layers per unit of work. The smallest WebSocket frame has six.
const LAYERED_BYTES_PER_WORK: usize = 64;
/// The most reads per turn of a lingering connection, whose bytes are discarded.
const DISCARD_READS_MAX: usize = 4;
/// Units of work for each read of a lingering connection, beside those for its bytes.
const DISCARD_WORK: i64 = 8;
/// This many further bytes of an incomplete packet restart the keep-alive. A large message on a slow line would otherwise
/// end its own connection, since its client measures the time between packets `[MQTT-3.1.2-23]` `[MQTT5-3.1.2-20]`.
pub(super) const PROGRESS_BYTES: usize = CARRY_BYTES;
/// With up to this many acknowledgements in one read, the client seems to exchange one message at a time, and gets a TCP
/// quick ACK.
const ACKED_MAX: u8 = 4;

impl Shard {
    /// Reads and decodes what a connection has.
    pub(crate) fn serve(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.connections[slot];
        match connection.stage {
            Stage::Free => return,
            Stage::Lingering => return self.discard(slot),
            Stage::Opening | Stage::Connecting | Stage::Live => {}
        }
        let waits = connection.decoding_waits();
        if connection.closing || waits && !connection.reads_ahead() || self.is_fenced(slot) {
            return;
        }
        if self.has_too_many_replies(slot) {
            self.connections[slot].paused = true;
            return;
        }
        if waits && !self.end_needless_wait_for_routes(slot) {
            return self.read_ahead(slot);
        }
        let is_opening = self.connections[slot].stage == Stage::Opening;
        let received = is_opening.then(|| self.bytes_received(slot));
        match self.connections.take_carry(slot) {
            Carry::Large {
                bytes,
                packet_bytes,
                is_reused,
            } => self.read_large(slot, bytes, packet_bytes as usize, is_reused),
            Carry::Small(bytes) => self.read_small(slot, &bytes),
            Carry::Empty => self.read_small(slot, &[]),
        }
        if received.is_some_and(|before| self.bytes_received(slot) > before) {
            self.credit_progress(slot);
        }
        self.acknowledge_segment(slot);
    }

    fn bytes_received(&self, slot: ConnectionSlot) -> u64 {
        let traffic = self.connections.traffic(slot);
        traffic.map_or(0, |traffic| traffic.received)
    }

    /// Sends a TCP ACK at once if the read held 1 to `ACKED_MAX` PUBACKs or PUBCOMPs and no output is pending. These packets
    /// get no reply, so the kernel would delay the ACK by 40 ms, and a client without TCP_NODELAY would hold its next message
    /// as long.
    fn acknowledge_segment(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.connections[slot];
        if (1..=ACKED_MAX).contains(&std::mem::take(&mut connection.acked))
            && !connection.dirty
            && let Some(fd) = &connection.fd
        {
            // only a hint: a socket that is being reset has no use for it
            let _ = rustix::net::sockopt::set_tcp_quickack(fd, true);
        }
    }

    /// Whether the connection should not be read, because too many replies wait for its client, or its session is paused
    /// until a long batch of writes leaves for the store.
    fn has_too_many_replies(&self, slot: ConnectionSlot) -> bool {
        let connection = &self.connections[slot];
        let limits = &self.config.mqtt.session;
        // messages stop at `out_buffer_bytes_max` plus one packet, so any further output consists of replies
        let answers_max = if self.limits.is_memory_full() {
            0
        } else {
            limits.out_buffer_bytes_max
        };
        let output_max = limits
            .out_buffer_bytes_max
            .saturating_add(answers_max)
            .saturating_add(self.packet_bytes_max(slot) as usize);
        if self.connections.output_len(slot) > output_max {
            return true;
        }
        connection.stage == Stage::Live && self.has_enough_waiting(connection.session)
    }

    /// Whether the session has too many pending acknowledgements, or waits for the commit of a long batch.
    #[inline]
    pub(crate) fn has_enough_waiting(&self, session: SessionSlot) -> bool {
        let slot = &self.sessions[session];
        slot.session.acks_waiting() > ACKS_WAITING_MAX || self.is_paused_by_long_batch(session)
    }

    /// The capabilities that CONNACK has announced to this connection.
    #[inline]
    pub(crate) fn capabilities_of(&self, slot: ConnectionSlot) -> &Capabilities {
        let announcement = self.connections[slot].announcement;
        &self.limits.announcements().get(announcement).capabilities
    }

    #[inline]
    pub(crate) fn packet_bytes_max(&self, slot: ConnectionSlot) -> u32 {
        match self.capabilities_of(slot).packet_bytes_max {
            0 => u32::MAX,
            limit => limit,
        }
    }

    fn read_small(&mut self, slot: ConnectionSlot, leftover: &[u8]) {
        let mut scratch = self.connections.take_scratch();
        // the carry goes first; one above `CARRY_BYTES` is decoded without reading more
        let mut filled = leftover.len().min(scratch.len());
        if leftover.len() > scratch.len() {
            scratch.resize(leftover.len(), 0);
            filled = leftover.len();
        }
        scratch[..filled].copy_from_slice(leftover);
        let mut alive = true;
        let connection = &self.connections[slot];
        // a read error closes the connection at once, so the complete packets in the carry are handled first
        let ends_later = (connection.hangup || connection.layers.is_some())
            && any_frame_len(leftover).is_some_and(|size| size <= leftover.len());
        if filled <= CARRY_BYTES && connection.readable && !ends_later {
            let room = scratch.len().min(filled + READ_BYTES);
            match self.read(slot, &mut scratch[filled..room]) {
                Some(count) => {
                    filled += count;
                    // large names and properties cost by their bytes
                    self.budget.spend((count / SMALL_BYTES_PER_WORK) as i64);
                }
                None => alive = false,
            }
            // the layers may have consumed the whole read, while the socket has more
            if filled == 0 && alive && self.connections[slot].readable {
                self.connections.make_ready(slot);
            }
        }
        let stopped = filled > 0 && self.decode_and_carry(slot, &scratch[..filled], None);
        if scratch.len() > CARRY_BYTES + READ_BYTES {
            scratch.truncate(CARRY_BYTES + READ_BYTES);
            scratch.shrink_to_fit();
        }
        self.connections.put_scratch(scratch);
        if !alive {
            self.end_of_stream(slot, stopped);
        }
    }

    fn read_large(
        &mut self,
        slot: ConnectionSlot,
        mut bytes: Vec<u8>,
        packet_bytes: usize,
        is_reused: bool,
    ) {
        if self.connections[slot].stage == Stage::Opening
            && let Err(limit) = self.memory_for_connect(packet_bytes)
        {
            self.limited_client(limit, slot);
            let close = Close::with_reason(ReasonCode::QUOTA_EXCEEDED, Why::Limit(limit));
            return self.connections.close_soon(slot, close);
        }
        let mut alive = true;
        let begun = bytes.len();
        let ends_ns = boottime_ns() + BULK_NS;
        let mut budget = 4 * READ_BYTES;
        let mut scratch = self.connections.take_scratch();
        while bytes.len() < packet_bytes
            && self.connections[slot].readable
            && budget > 0
            && !self.budget.is_spent()
        {
            reserve_for_read(&mut bytes, packet_bytes);
            let room = bytes.capacity().min(packet_bytes) - bytes.len();
            let room = room.min(scratch.len()).min(budget);
            // reads into the scratch buffer, so that the cost depends on the bytes that came and not on the room
            match self.read(slot, &mut scratch[..room]) {
                // the layers may have consumed the whole read
                Some(0) => break,
                Some(count) => {
                    bytes.extend_from_slice(&scratch[..count]);
                    budget = budget.saturating_sub(count);
                    // copying is work too, and the bytes that a turn reads bound how far `memory-max` is exceeded
                    self.budget.spend((count / BYTES_PER_WORK) as i64);
                    // checks the clock, because empty TLS records take a hundred times as long per byte as full ones
                    if boottime_ns() >= ends_ns {
                        break;
                    }
                }
                None => {
                    alive = false;
                    break;
                }
            }
        }
        self.connections.put_scratch(scratch);
        if bytes.len() / PROGRESS_BYTES > begun / PROGRESS_BYTES {
            self.connections[slot].note_activity(self.now.mono_ms);
        }
        let opening = self.connections[slot].stage == Stage::Opening;
        let work_min = if opening { BULK_WORK } else { 1 };
        let is_complete = bytes.len() == packet_bytes;
        // if the budget is too low, a complete packet waits undecoded: if decoding began and stopped, the packet would be
        // copied; a large CONNECT needs all of `BULK_WORK`
        if is_complete && self.budget.left() >= work_min {
            let whole = self.limits.memory().packet(bytes);
            self.decode_and_carry(slot, &whole, Some(&whole));
            // the slot is free if the connection has moved to another shard
            if self.connections[slot].stage != Stage::Free && self.connections[slot].readable {
                self.connections.make_ready(slot);
            }
        } else {
            let carry = Carry::Large {
                bytes,
                packet_bytes: packet_bytes as u32,
                is_reused,
            };
            self.connections.put_carry(slot, carry);
            if is_complete {
                self.connections.make_next(slot);
            } else if self.connections[slot].readable && alive {
                self.connections.make_ready(slot);
            }
        }
        if !alive {
            self.end_of_stream(slot, false);
        }
    }

    /// One read of MQTT bytes. Returns `None` at the end of the stream. A socket error queues the connection for closing and
    /// returns `Some(0)`.
    pub(crate) fn read(&mut self, slot: ConnectionSlot, into: &mut [u8]) -> Option<usize> {
        let connection = &self.connections[slot];
        if connection.layers.is_some() && connection.stage != Stage::Lingering {
            return self.read_layered(slot, into);
        }
        self.connections.read_socket(slot, into)
    }

    /// Whether the client has sent more than CONNECT. Input in the socket goes through the layers first, because it may be
    /// only a close_notify or a Close frame.
    pub(crate) fn has_more_than_connect(&mut self, slot: ConnectionSlot) -> bool {
        let connection = &self.connections[slot];
        let layers = connection.layers.as_deref();
        if layers.is_some_and(|layers| !layers.wants_read()) && connection.unread_bytes() > 0 {
            self.read_layered(slot, &mut []);
            // the socket's event no longer announces what is buffered now
            self.connections.make_ready(slot);
        }
        self.connections[slot].has_more_than_connect()
    }

    /// Whether the client has sent only CONNECT, and has then closed its socket or a layer.
    pub(crate) fn is_abandoned(&mut self, slot: ConnectionSlot) -> bool {
        if self.has_more_than_connect(slot) {
            return false;
        }
        let layers = self.connections[slot].layers.as_deref();
        layers.is_some_and(|layers| layers.is_ended) || self.connections.has_hung_up(slot)
    }

    /// One read through the connection's layers, which may yield no MQTT bytes.
    fn read_layered(&mut self, slot: ConnectionSlot, into: &mut [u8]) -> Option<usize> {
        let layers = self.connections[slot].layers.as_mut()?;
        let mut count = layers.take_ready(into);
        if count > 0 && !layers.has_ready() {
            self.connections.count_layers(slot);
        } else if count == 0 {
            if layers.is_ended {
                return None;
            }
            let read_max = layers.read_max;
            let mut scratch = self.connections.take_layer_scratch();
            let read = self
                .connections
                .read_socket(slot, &mut scratch.raw[..read_max]);
            count = match read {
                Some(0) => 0,
                Some(taken) => self.handle_layers(slot, taken, &mut scratch, into),
                None => {
                    self.connections.put_layer_scratch(scratch);
                    // the socket has ended, whether or not the layers have closed properly
                    self.connections[slot].layers.as_mut()?.is_ended = true;
                    return None;
                }
            };
            self.connections.put_layer_scratch(scratch);
        }
        let connection = &mut self.connections[slot];
        if connection.closing {
            return Some(0);
        }
        connection.readable |= connection
            .layers
            .as_ref()
            .is_some_and(|layers| layers.wants_read());
        Some(count)
    }

    /// Passes the first `taken` bytes of `scratch.raw` through the layers. Returns how many MQTT bytes went to `into`.
    fn handle_layers(
        &mut self,
        slot: ConnectionSlot,
        taken: usize,
        scratch: &mut LayerScratch,
        into: &mut [u8],
    ) -> usize {
        // empty frames and records take time too
        self.budget.spend((taken / LAYERED_BYTES_PER_WORK) as i64);
        let connection = &mut self.connections[slot];
        let Some(layers) = &mut connection.layers else {
            return 0;
        };
        let begun = layers.transport.is_handshaking().then(Instant::now);
        let before = layers.sending.len();
        scratch.mqtt.clear();
        let handled = layers.transport.handle_bytes(
            &mut scratch.raw[..taken],
            &mut scratch.mqtt,
            &mut layers.sending,
            &mut scratch.workspace,
            // certificates are checked against the system clock, not the broker's calendar
            wall_ms(),
        );
        let mut is_tls_step = false;
        if let Some(begun) = begun {
            scratch.handshakes += begun.elapsed();
            let is_answered = layers.sending.len() > before;
            is_tls_step = is_answered || !layers.transport.is_handshaking();
            if is_answered {
                layers.is_answered = true;
                connection.clock_ms = connection.clock_ms.max(self.now.mono_ms + ANSWER_MS);
            }
        }
        // the bytes before an error still count: they may be a PUBLISH or DISCONNECT
        let count = layers.copy_or_buffer(&scratch.mqtt, into);
        layers.note_read(taken, scratch.mqtt.len());
        layers.is_ended |= layers.transport.is_ended();
        let answers = !layers.unsent().is_empty();
        let is_deaf = layers.unsent().len() > ANSWERS_BYTES_MAX;
        let source = layers.transport.poll_source();
        if layers.transport.is_transparent() && !layers.has_ready() {
            self.connections.take_layers(slot);
        }
        self.connections.count_layers(slot);
        if is_tls_step {
            self.credit_tls_step(slot);
        }
        if answers {
            self.connections.make_dirty(slot);
        }
        if let Some(source) = source {
            self.handle_proxied_address(slot, source);
        }
        let why = match handled {
            Err(error) if count > 0 => {
                if let Some(layers) = &mut self.connections[slot].layers {
                    layers.end_with(error);
                }
                None
            }
            Err(error) => Some(Why::Layers(error)),
            Ok(_) if is_deaf => Some(Why::Broker("it does not read the answers to its pings")),
            Ok(_) => None,
        };
        if let Some(why) = why {
            self.connections.close_soon(slot, Close::silent(why));
        }
        count
    }

    /// A load balancer or reverse proxy has given the client's address, which now counts against `connections-per-ip`.
    fn handle_proxied_address(&mut self, slot: ConnectionSlot, source: SocketAddr) {
        let connection = &mut self.connections[slot];
        let source = SocketAddr::new(source.ip().to_canonical(), source.port());
        connection.peer = Peer::Ip(source);
        match self.node.admit_address(source.ip()) {
            Ok(()) => connection.address_counted = true,
            Err(limit) => {
                self.limited_client(limit, slot);
                let close = Close::silent(Why::Limit(limit));
                self.connections.close_soon(slot, close);
            }
        }
    }

    /// The client has closed, or a layer's error has ended the stream. `stopped`: some earlier input is still to be handled.
    pub(crate) fn end_of_stream(&mut self, slot: ConnectionSlot, stopped: bool) {
        let connection = &mut self.connections[slot];
        connection.readable = false;
        let why = match connection.stage {
            Stage::Free => return,
            Stage::Opening => "closed before CONNECT",
            _ => "closed without DISCONNECT",
        };
        if stopped || connection.decoding_waits() {
            // the end of the stream is read again after that input
            connection.hangup = true;
            connection.readable = true;
            return;
        }
        let error = connection
            .layers
            .as_mut()
            .and_then(|layers| layers.poll_error());
        let close = Close::silent(error.map_or(Why::Client(why), Why::Layers));
        self.connections.close_soon(slot, close);
    }

    fn discard(&mut self, slot: ConnectionSlot) {
        let mut scratch = self.connections.take_scratch();
        let mut ended = false;
        for _ in 0..DISCARD_READS_MAX {
            if ended || !self.connections[slot].readable {
                break;
            }
            let read = self.read(slot, &mut scratch);
            ended = read.is_none();
            // during a shutdown, a client that still sends may be acknowledging messages, and closing now would discard
            // those that it has not read
            let has_time = !self.lifecycle.has_stalled(self.now.mono_ms);
            if self.lifecycle.is_draining() && has_time && read.is_some_and(|count| count > 0) {
                self.lingers_on(slot);
            }
            self.budget
                .spend(DISCARD_WORK + (read.unwrap_or(0) / BYTES_PER_WORK) as i64);
        }
        self.connections.put_scratch(scratch);
        if ended {
            self.budget.spend(CLOSE_WORK);
            self.forget(slot);
        } else if self.connections[slot].readable {
            self.connections.make_ready(slot);
        }
    }
}
