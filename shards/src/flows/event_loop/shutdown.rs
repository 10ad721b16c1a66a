// SPDX-License-Identifier: Apache-2.0
//! Draining at shutdown: publish the wills, deliver what is on its way, disconnect.

use corqtt_port::mailbox::Sender;
use corqtt_topics::ShardId;

use crate::event_loop::job::Job;
use crate::event_loop::message::DrainStep;
use crate::net::connection::Stage;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The most session slots that one step of `publish_wills` searches.
const WILLS_LOOKED_AT: usize = 1024;

impl Shard {
    pub(crate) fn drain(&mut self, step: DrainStep, reply: Sender<ShardId>) {
        self.lifecycle
            .begin_drain_step(step, reply, self.now.mono_ms);
        if step == DrainStep::Wills {
            self.poller.close_listeners();
            self.dissolve_unstored_segments();
            self.publish_wills(0);
        }
        if step == DrainStep::Close && self.connections.count() == 0 {
            self.finish_feed();
        }
        self.tend_spools();
    }

    #[inline]
    pub(crate) fn takes_publishes(&self) -> bool {
        self.lifecycle.takes_publishes(self.now.mono_ms)
    }

    /// As [`Self::takes_publishes`], for one connection. A will is its connection's last message.
    #[inline]
    pub(crate) fn takes_publishes_of(&self, slot: ConnectionSlot) -> bool {
        !self.lifecycle.is_draining()
            || self.takes_publishes() && !self.lifecycle.is_past_will(slot)
    }

    /// Whether messages are still on their way that clients should get before their DISCONNECT.
    fn delivers(&self) -> bool {
        self.fan_outs.has_work()
            || !self.jobs.is_empty()
            || !self.wills.is_empty()
            || self.inbox.has_messages()
            || !self.persistence.forwards().is_empty() && !self.persistence.is_full()
            || self.outboxes.holds_back() && !self.persistence.is_full()
            || self.inbound.last_deferred().next().is_some()
    }

    /// Whether a connected client whose session is not stored still has queued messages, a PUBREL or output to get. A stored
    /// session gets its messages after the next start.
    pub(crate) fn awaits_more(&self, slot: ConnectionSlot) -> bool {
        let connection = &self.connections[slot];
        // a sink's reader has stopped by now
        if connection.stage != Stage::Live || connection.closing || connection.fd.is_none() {
            return false;
        }
        let session = &self.sessions[connection.session].session;
        let has_output = connection.overflows || self.connections.output_len(slot) > 0;
        !session.is_durable() && (session.queue_len() > 0 || has_output || session.owes_pubrel())
    }

    /// Closes each connection that awaits no more messages, or every connection once no client has read anything for 10 s.
    fn close_drained_connections(&mut self) {
        let now_ms = self.now.mono_ms;
        let connections = &self.connections;
        let left = self
            .lifecycle
            .take_flushing(connections.bytes_sent(), now_ms);
        let left = left.unwrap_or_else(|| {
            connections
                .in_use()
                .map(|slot| connections.key(slot))
                .collect()
        });
        let is_over = self.lifecycle.has_stalled(now_ms);
        let (mut later, mut missed) = (Vec::new(), (0, 0));
        for key in left {
            let Some(slot) = self.connections.find(key) else {
                continue;
            };
            if self.awaits_more(slot) {
                if !is_over {
                    later.push(key);
                    continue;
                }
                let session = self.connections[slot].session;
                missed.0 += 1;
                missed.1 += self.sessions[session].session.queue_len();
            }
            if self.connections[slot].stage != Stage::Lingering {
                let close = self.departure_close(slot);
                self.connections.close_soon(slot, close);
            }
        }
        if missed.0 > 0 {
            log::warn!(clients = missed.0, messages = missed.1; "clients that read nothing for 10 s do not get what waited for them");
        }
        self.lifecycle.set_flushing(later);
    }

    pub(super) fn check_drained(&mut self) {
        let is_done = match self.lifecycle.drain_step() {
            None => false,
            Some(DrainStep::Wills) => !self.delivers(),
            Some(step @ (DrainStep::Disconnect | DrainStep::Close)) => {
                if !self.lifecycle.has_closed_all() && !self.delivers() {
                    self.close_drained_connections();
                }
                self.persistence.batch_mut().end_hold();
                self.connections.count() == 0
                    && self.lifecycle.has_closed_all()
                    && (step == DrainStep::Disconnect
                        || self.persistence.is_idle()
                        || self.persistence.is_unwritable())
            }
        };
        if is_done {
            self.lifecycle.finish_drain_step(self.me);
        }
    }

    /// Publishes the wills of the sessions from the slot `from` on. Skips a will that the cluster will publish, and a
    /// delayed will that the store keeps or that moves to another node with its session. Other delayed wills are published
    /// now.
    pub(crate) fn publish_wills(&mut self, from: usize) {
        let has_cluster =
            self.fence.is_current() && !self.cluster.replica().linked_streams().is_empty();
        let leaves = self.cluster.redirects().is_leaving();
        let end = self.sessions.slot_count().min(from + WILLS_LOOKED_AT);
        for index in from..end {
            let session = SessionSlot::new(index);
            if self.budget.is_spent() && index > from || self.fan_outs.is_full_for_broker() {
                return self.jobs.push(Job::Wills(index));
            }
            let may_defer = self.may_defer_will(session);
            let slot = &mut self.sessions[session];
            let stays = if slot.session.is_persistent() && slot.session.will_waits() {
                let follows = slot.connection != ConnectionSlot::NONE && slot.will_is_announced;
                slot.session.is_durable() || has_cluster && (leaves || follows)
            } else {
                has_cluster && may_defer
            };
            if slot.used
                && !stays
                && let Some(will) = slot.session.take_will()
            {
                if slot.connection != ConnectionSlot::NONE {
                    self.lifecycle.note_will(slot.connection);
                }
                self.remove_stored_will(session);
                let owner = self.will_owner(session);
                self.send_will(*will, owner);
                self.announce_will(session);
            }
        }
        if end < self.sessions.slot_count() {
            self.jobs.push(Job::Wills(end));
        }
    }
}
