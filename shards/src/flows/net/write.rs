// SPDX-License-Identifier: Apache-2.0
//! Writes output to the sockets, and refills it from the sessions' queues.

use std::cell::Cell;

use compact_str::CompactString;
use corqtt_session::View;

use crate::access::table::Rules;
use crate::event_loop::budget::STEPS_PER_CLOCK_READ;
use crate::flows::access::judge::{judge_read, names_of};
use crate::flows::tenants::clean_up::Deleted;
use crate::net::connection::Stage;
use crate::net::connections::Flushed;
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The most sockets that the end of a turn writes to; at one to two microseconds each this is well below a millisecond.
const FLUSHES_MAX: usize = 512;
/// A write of this size takes so long that the clock is read after it.
const LARGE_FLUSH_BYTES: u64 = 256 * 1024;
/// The most messages that one call of `send_queued` takes from a session's queue.
const PUMP_MAX: usize = 256;

impl Shard {
    pub(crate) fn flush_dirty(&mut self) {
        let list = self.connections.take_dirty(FLUSHES_MAX);
        self.budget.begin_output(!list.is_empty());
        let mut flushed = 0;
        for slot in &list {
            let before = self.connections.bytes_sent();
            self.connections[*slot].dirty = false;
            self.flush(*slot);
            flushed += 1;
            let is_large = self.connections.bytes_sent() - before >= LARGE_FLUSH_BYTES;
            if (is_large || flushed % STEPS_PER_CLOCK_READ == 0) && self.budget.is_late() {
                break;
            }
        }
        self.connections.put_back_dirty(list, flushed);
    }

    /// Offers a connection's output to the kernel, and refills it from the session's queue. Skips a fenced connection: that
    /// of a persistent session while the node is cut off from the cluster.
    pub(crate) fn flush(&mut self, slot: ConnectionSlot) {
        let connection = &self.connections[slot];
        // a refused client's CONNACK is flushed when its connection closes
        let is_refused = connection.closing && connection.stage != Stage::Live;
        if is_refused || self.is_fenced(slot) {
            return;
        }
        if self.connections[slot].fd.is_none() {
            self.flush_to_sink(slot);
        }
        self.trace_output(slot);
        self.meter_sent(slot);
        let before = self.connections.bytes_sent();
        let flushed = self.connections.flush(slot);
        let is_moving = self.connections.bytes_sent() > before;
        if self.lifecycle.is_draining() && is_moving {
            self.lingers_on(slot);
        }
        match flushed {
            Flushed::All => {
                self.connections.resume(slot);
                let connection = &self.connections[slot];
                if connection.stage == Stage::Lingering {
                    self.connections.end_output(slot);
                }
                if self.connections[slot].paging {
                    self.wake_pages(slot);
                }
                self.wake_groups_of(self.connections[slot].session);
                let connection = &self.connections[slot];
                if connection.overflows {
                    self.refill_from_overflow(slot);
                } else if connection.stage == Stage::Live
                    && self.sessions[connection.session]
                        .session
                        .wants_pump(&self.config.mqtt.session)
                {
                    let session = connection.session;
                    if self.budget.is_spent() {
                        self.connections.output(slot);
                    } else {
                        self.pump(session);
                    }
                }
            }
            Flushed::Blocked => {
                self.connections.mark_offered(slot);
                self.connections
                    .count_output(slot, is_moving, self.now.mono_ms);
            }
            Flushed::Broken(why) => {
                self.connections.mark_offered(slot);
                let stage = self.connections[slot].stage;
                if stage == Stage::Lingering {
                    self.forget(slot);
                } else if stage == Stage::Live
                    && matches!(why, Why::Transport(_))
                    && self.connections.has_hung_up(slot)
                {
                    // the unread input may end with DISCONNECT, so read on
                    self.connections.drop_output(slot);
                    self.connections.make_ready(slot);
                } else {
                    self.connections.close_soon(slot, Close::silent(why));
                }
            }
        }
    }

    /// Sends the next queued messages that a session's client can take. Sends none while a long batch of store writes pauses
    /// the session, while the session is persistent and the node cut off, or while its access rules have lapsed.
    pub(crate) fn pump(&mut self, session: SessionSlot) {
        if !self.is_paused_by_long_batch(session) {
            self.send_queued(session);
        }
    }

    /// As [`Self::pump`], even during a long batch. A returning client must get its retransmissions before any newer packet.
    pub(crate) fn send_queued(&mut self, session: SessionSlot) {
        let slot = &mut self.sessions[session];
        if slot.connection == ConnectionSlot::NONE {
            return;
        }
        if slot.session.wants_pump(&self.config.mqtt.session) {
            self.send_wanted(session);
        }
        if self.sessions[session].session.is_held_back() {
            self.watch_silence(session);
        }
    }

    #[inline]
    fn send_wanted(&mut self, session: SessionSlot) {
        let connection = self.sessions[session].connection;
        if self.is_fenced(connection) {
            return;
        }
        let acl = match self.access.rules(session) {
            Rules::Unknown | Rules::Unrestricted => None,
            Rules::Acl(acl) => Some(&**acl),
            Rules::Lapsed(_) => return,
        };
        let messages_max = if self.connections[connection].overflows {
            self.queued_before_overflow(session).min(PUMP_MAX)
        } else {
            PUMP_MAX
        };
        let slot = &mut self.sessions[session];
        let out = self.connections.output(connection);
        let (limits, options) = (self.limits.session(), self.limits.options());
        let before = slot.session.inflight_len();
        let last_denied = Cell::new(CompactString::const_new(""));
        // a back end's queue outlives a tenant, whose messages must not pass for those of the next with that name
        let deleted =
            (slot.session.view() == View::AllTenants).then(|| Deleted::new(self.node.tenants()));
        let sent = slot.session.pump_allowed(
            |session, topic| {
                let is_allowed = acl
                    .is_none_or(|acl| judge_read(acl, topic, names_of(session), options).allowed)
                    && deleted
                        .as_ref()
                        .is_none_or(|deleted| !deleted.contains_topic(topic));
                if !is_allowed {
                    last_denied.set(topic.into());
                }
                is_allowed
            },
            out,
            self.router.frame_mut(),
            limits,
            self.metrics.session_drops_mut(),
            messages_max,
            self.now,
        );
        let after = slot.session.inflight_len();
        slot.activity.sent.add(sent as u64);
        self.count_session_drops(session, &last_denied.into_inner());
        self.metrics.inflight_changed(before, after);
        self.metrics.count_sent(sent);
        self.budget.spend(sent as i64);
        self.record_changes(session);
        self.ask_for_page(session);
    }
}
