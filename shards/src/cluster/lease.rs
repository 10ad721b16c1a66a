// SPDX-License-Identifier: Apache-2.0
//! In a cluster: while this node may not trust its tables, nothing is matched that would be acknowledged, no clean session
//! waits for others to know its filters, and sessions that outlive their connections stand still: their clients may have
//! begun new ones elsewhere.

use corqtt_codec::ReasonCode;
use corqtt_session::Deadline;

use crate::limits::limited::Limited;
use crate::net::connection::Stage;
use crate::net::reason::{Close, Why};
use crate::route::waiter::Waiter;
use crate::shard::Shard;
use crate::shard::message::ToShard;
use crate::shard::wheel::{Timer, Wheel};
use crate::slot::{ConnectionSlot, SessionSlot};

/// How often a shard looks whether the lease is there (ms).
const LOOK_MS: u64 = 20;
/// So long after its lease is back a shard has heard which of its sessions are stranded (ms).
const INFORMED_MS: u64 = 1000;
/// Connections that one look after `fence-timeout` goes through.
const SWEPT_MAX: usize = 4096;

impl Shard {
    /// What the tables say may be trusted now; the clock is read here.
    pub(crate) fn is_current(&self) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.is_current())
    }

    /// This shard has applied the cluster's log at least up to here; 0: there is no cluster.
    #[inline]
    pub(crate) fn applied(&self) -> u64 {
        self.lease.as_ref().map_or(0, |lease| lease.applied())
    }

    /// Whether this turn leaves persistent sessions alone.
    pub(crate) fn look_at_fence(&mut self) {
        if self.lease.is_none() {
            return;
        }
        self.look_at_lease();
        if self.is_current() {
            self.cut_off_since_ms = None;
            self.swept = 0;
        } else {
            self.cut_off_since_ms.get_or_insert(self.now.mono_ms);
            self.expires_from_ms = self.now.mono_ms + INFORMED_MS;
        }
    }

    /// Whether a session outlasts its expiry for now: if its client came to another node in time, it has messages to hand on.
    pub(crate) fn puts_off_expiry(&mut self, session: SessionSlot) -> bool {
        let slot = &self.sessions[session];
        let is_put_off = self.now.mono_ms < self.expires_from_ms
            && slot.used
            && matches!(slot.session.poll_deadline(), Some(Deadline::Expiry(_)));
        if is_put_off {
            self.session_deadline(session, self.expires_from_ms);
        }
        is_put_off
    }

    /// Whether a connection is neither to be read nor written now.
    #[inline]
    pub(crate) fn is_fenced(&mut self, slot: ConnectionSlot) -> bool {
        self.cut_off_since_ms.is_some() && self.fence(slot)
    }

    #[cold]
    fn fence(&mut self, slot: ConnectionSlot) -> bool {
        let connection = &self.connections[slot];
        let is_fenced = connection.stage == Stage::Live
            && self.sessions[connection.session].session.is_persistent();
        if is_fenced {
            self.fenced.insert(self.connections.key(slot));
        }
        is_fenced
    }

    /// Whether the PUBLISH at hand, with a QoS above 0, may be matched. If not, its connection is not decoded before it may:
    /// it is one that its client sends again, and nothing behind it overtakes it.
    pub(crate) fn may_match(&mut self, slot: ConnectionSlot) -> bool {
        if self.is_current() {
            return true;
        }
        let connection = &mut self.connections[slot];
        if connection.stage != Stage::Live {
            return true;
        }
        if self.config.limits.publishes_without_lease {
            self.limited_client(Limited::LeasePublish, slot);
            return true;
        }
        connection.throttled = true;
        self.limited_client(Limited::Lease, slot);
        let key = self.connections.key(slot);
        self.held.push(key);
        false
    }

    /// The next look is due soon.
    fn look_at_lease(&mut self) {
        if !std::mem::replace(&mut self.looks_at_lease, true) {
            let tick = Wheel::tick_of(self.now.mono_ms + LOOK_MS);
            self.wheel.insert(tick, Timer::Lease);
        }
    }

    /// The lane to the cluster's tables.
    pub(crate) fn routes_stream(&self) -> Option<usize> {
        (self.config.nodes > 0).then_some(usize::from(self.config.shards))
    }

    /// Time for a look.
    pub(crate) fn lease_timer(&mut self) {
        self.looks_at_lease = false;
        if self.is_current() {
            self.resume_held();
            self.resume_fenced();
        } else {
            self.give_up_tables();
            self.close_fenced();
        }
        self.look_at_lease();
    }

    /// SUBACKs of clean sessions leave: nobody knows when the cluster can answer again.
    fn give_up_tables(&mut self) {
        let Some(lane) = self.routes_stream() else {
            return;
        };
        let sessions = &mut self.sessions;
        let given_up = self.lanes[lane].give_up_done(|waiter| match waiter {
            Waiter::Ack {
                session,
                generation,
                ..
            } => sessions
                .find_mut(session, generation)
                .is_none_or(|slot| !slot.session.is_persistent()),
            _ => false,
        });
        for waiter in &given_up {
            if let Waiter::Ack {
                session,
                generation,
                ..
            } = *waiter
                && let Some(slot) = self.sessions.find_mut(session, generation)
                && slot.connection != ConnectionSlot::NONE
            {
                let connection = slot.connection;
                self.limited_client(Limited::LeaseSubscribe, connection);
            }
        }
        let mut given_up = given_up.into_iter().map(|waiter| (waiter, false)).collect();
        self.resolve(&mut given_up);
    }

    fn resume_fenced(&mut self) {
        for key in std::mem::take(&mut self.fenced) {
            if let Some(slot) = self.connections.find(key) {
                // what it said meanwhile was not read
                self.connections[slot].heard(self.now.mono_ms);
                self.connections.make_dirty(slot);
                self.make_ready(slot);
            }
        }
    }

    /// After `fence-timeout` the clients of persistent sessions are to try other nodes, also those that say nothing.
    fn close_fenced(&mut self) {
        let timeout_ms = self.config.limits.fence_timeout.as_millis() as u64;
        let is_over = |since_ms| since_ms + timeout_ms <= self.now.mono_ms;
        if !self.cut_off_since_ms.is_some_and(is_over) {
            return;
        }
        let slots = self.connections.slot_count();
        let end = slots.min(self.swept + SWEPT_MAX);
        for slot in self.swept..end {
            self.fence(ConnectionSlot::new(slot));
        }
        self.swept = end;
        for key in std::mem::take(&mut self.fenced) {
            if let Some(slot) = self.connections.find(key) {
                let why = "this node is cut off from its cluster";
                let close = Close {
                    reason: Some(ReasonCode::USE_ANOTHER_SERVER),
                    why: Why::Broker(why),
                    keep_will: true,
                };
                self.close_soon(slot, close);
            }
        }
    }

    /// Those that are held go on.
    fn resume_held(&mut self) {
        for key in std::mem::take(&mut self.held) {
            if let Some(slot) = self.connections.find(key)
                && std::mem::take(&mut self.connections[slot].throttled)
            {
                // it was not silent: it was not read
                self.connections[slot].heard(self.now.mono_ms);
                self.make_ready(slot);
            }
        }
        let answers = self.held_answers.drain(..);
        self.messages.extend(answers.map(ToShard::Auth));
    }
}
