// SPDX-License-Identifier: Apache-2.0
//! Closes connections, with a DISCONNECT where one is due.

use corqtt_codec::{Disconnect, Packet, encode};
use corqtt_port::kernel::boottime_ns;

use crate::event_loop::budget::CLOSE_WORK;
use crate::flows::cluster::redirect::is_going_away;
use crate::limited::Limited;
use crate::net::connection::Stage;
use crate::net::connections::Flushed;
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// Each call of `close_connections` closes this many connections even if its time is used up, unless its work budget is too.
const CLOSES_MIN: usize = 2;

/// How long a connection lingers after its last packet, so that the client can close first (ms).
const LINGER_MS: u64 = 2000;
/// Freeing this many bytes costs one unit of the turn's work budget: 4 KiB take the kernel some 200 ns.
const FREED_BYTES_PER_WORK: usize = 1024;

impl Shard {
    /// Frees a slot; the socket closes.
    pub(crate) fn forget(&mut self, slot: ConnectionSlot) {
        let connection = &self.connections[slot];
        let address = connection.peer.ip().filter(|_| connection.address_counted);
        if connection.privileges.is_limited() {
            self.node.leave(connection.listener, address);
        }
        if connection.stage == Stage::Lingering {
            self.metrics.decrement_lingering();
        }
        self.connections.remove(slot);
        self.access.forget_method(slot);
    }

    pub(crate) fn close_connections(&mut self) {
        if !self.connections.has_closing() {
            return;
        }
        let ends_ns = self.budget.half_ends_ns().min(self.budget.slice_ends_ns());
        let has_time = |closed| closed < CLOSES_MIN || boottime_ns() < ends_ns;
        let mut closed = 0;
        while closed == 0 || (!self.budget.is_spent() && has_time(closed)) {
            let Some((key, close)) = self.connections.pop_closing() else {
                return;
            };
            closed += 1;
            self.budget.spend(CLOSE_WORK);
            if let Some(slot) = self.connections.find(key)
                && self.connections[slot].closing
            {
                if close.keep_will && self.has_will(slot) && self.fan_outs.is_full_for_broker() {
                    return self.connections.put_back_closing(key, close);
                }
                self.close(slot, &close);
            }
        }
    }

    fn has_will(&self, slot: ConnectionSlot) -> bool {
        let session = self.connections[slot].session;
        let slot = self.sessions.get(session);
        slot.is_some_and(|slot| slot.session.has_will())
    }

    /// Closes a connection now. If it is queued for closing already, the earlier reason counts.
    pub(crate) fn close_now(&mut self, slot: ConnectionSlot, close: Close) {
        let close = self.connections.take_closing(slot).unwrap_or(close);
        self.close(slot, &close);
    }

    /// Ends a connection. The socket closes or lingers, and the session, if there is one, is detached from it.
    pub(crate) fn close(&mut self, slot: ConnectionSlot, close: &Close) {
        let connection = &mut self.connections[slot];
        connection.closing = false;
        match connection.stage {
            Stage::Free => return,
            Stage::Lingering => return self.forget(slot),
            Stage::Opening | Stage::Connecting | Stage::Live => {}
        }
        if connection.fd.is_none() {
            self.sink_readers.end(slot, &close.why.to_string());
        }
        let was_live = connection.stage == Stage::Live;
        let (session, version, peer) = (connection.session, connection.version, connection.peer);
        match connection.privileges.is_limited() {
            true => self.metrics.connection_ended(close, was_live),
            false => self.metrics.own_connection_ended(was_live),
        }
        let held_bytes = self.held_bytes();
        drop(self.connections.take_carry(slot));
        self.record_close(slot, close);
        if was_live {
            self.count_attempts(session, close);
            self.end_stand_in(slot);
            self.end_overflow(slot, session);
            self.report_disconnected(slot, close);
            self.log_disconnect(self.client_of(slot), peer, close);
        } else if !matches!(close.why, Why::Limit(_)) {
            // a limit has been logged already
            self.connection_refused(self.client_of(slot), peer, &close.why);
        }
        // an admitted client that has not ended the connection may still be writing, so a working socket lingers: closing
        // now would cause a reset that discards what the client has not read yet
        let mut goodbye = was_live && close.why.is_by_broker();
        if let Some(reason) = close.reason
            // [MQTT5-3.14.0-1] not before CONNACK
            && was_live
            && version.is_v5()
        {
            let state = &self.sessions[session].session;
            let bytes_max = state.packet_bytes_max() as usize;
            // [MQTT5-3.1.2-29] DISCONNECT may always have a Reason String, but only a client that asks gets one
            let asked = state.problem_information();
            let text = close.why.reason_string().filter(|_| asked);
            let reference = self.next_reference(reason);
            let reference = reference.as_deref();
            // [MQTT5-3.14.2-2] no other property
            let disconnect = |reason_string, server_reference| {
                Packet::Disconnect(Disconnect {
                    reason_string,
                    server_reference,
                    ..Disconnect::new(reason)
                })
            };
            let out = self.connections.output(slot).bytes_mut();
            let before = out.len();
            encode(&disconnect(text.as_deref(), reference), version, out);
            for reference in [reference, None] {
                if out.len() - before > bytes_max {
                    // [MQTT5-3.14.2-3]; [MQTT5-3.1.2-24] without properties it fits, being shorter than the CONNACK
                    out.truncate(before);
                    encode(&disconnect(None, reference), version, out);
                }
            }
        }
        let connection = &mut self.connections[slot];
        goodbye |= connection.out.is_some();
        if let Some(layers) = &mut connection.layers
            && !matches!(close.why, Why::Transport(_))
            && layers.has_goodbye()
        {
            layers.end(close.reason.is_some_and(is_going_away));
            goodbye = true;
        }
        // a client whose unread output has to make room in memory does not linger, so that the output is freed at once
        goodbye &= !matches!(close.why, Why::Limit(Limited::MemoryWrites));
        self.trace_close(slot, &close.why, goodbye);
        self.linger_or_forget(slot, goodbye);
        if session != SessionSlot::NONE {
            self.leave_session(session, slot, was_live, close.keep_will);
        }
        // freeing a partly read large packet or a large will takes time
        let freed = held_bytes.saturating_sub(self.held_bytes());
        self.budget.spend((freed / FREED_BYTES_PER_WORK) as i64);
    }

    /// The connection's client id, if its session or its pending CONNECT has one.
    pub(crate) fn client_of(&self, slot: ConnectionSlot) -> Option<&str> {
        let connection = &self.connections[slot];
        match self.sessions.get(connection.session) {
            Some(of_session) => Some(of_session.session.client_id()),
            None => Some(connection.pending.as_ref()?.names()?.0),
        }
    }

    /// Closes the socket, or with `goodbye` flushes the last output and lingers. Nothing more is written after that
    /// `[MQTT-3.2.2-5] [MQTT5-3.2.2-7] [MQTT5-3.14.4-1] [MQTT5-3.14.4-2] [MQTT5-4.13.2-1]`.
    fn linger_or_forget(&mut self, slot: ConnectionSlot, goodbye: bool) {
        if !goodbye {
            return self.forget(slot);
        }
        self.meter_sent(slot);
        let flushed = self.connections.flush(slot);
        let connection = &mut self.connections[slot];
        if matches!(flushed, Flushed::Broken(_)) {
            return self.forget(slot);
        }
        connection.stage = Stage::Lingering;
        self.metrics.increment_lingering();
        connection.session = SessionSlot::NONE;
        connection.pending = None;
        connection.clock_ms = self.now.mono_ms + LINGER_MS;
        let at = connection.clock_ms;
        if flushed == Flushed::All {
            self.connections.end_output(slot);
        }
        self.connection_deadline(slot, at);
        self.connections[slot].readable = true;
        self.connections.make_ready(slot);
    }

    /// Extends the linger time of a connection whose client is still reading its last output.
    pub(crate) fn lingers_on(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.connections[slot];
        if connection.stage == Stage::Lingering {
            connection.clock_ms = self.now.mono_ms + LINGER_MS;
        }
    }
}
