// SPDX-License-Identifier: Apache-2.0
//! Draining at shutdown: publish the wills, deliver what is on its way, disconnect.

use corqtt_port::lane::Sender;
use corqtt_topics::ShardId;
use rustix::event::epoll;

use crate::net::connection::Stage;
use crate::shard::Shard;
use crate::shard::job::Job;
use crate::shard::message::DrainStep;
use crate::slot::{ConnectionSlot, SessionSlot};

/// While the broker goes down, messages are taken for so long. Those that come later are not acknowledged.
const LAST_PUBLISHES_MS: u64 = 1000;
/// While the broker goes down: when nobody has taken a byte for so long, those who have more to get are told goodbye.
pub(crate) const FAREWELL_SILENCE_MS: u64 = 10_000;
/// Sessions looked at for wills in one step.
const WILLS_LOOKED_AT: usize = 1024;

impl Shard {
    pub(crate) fn drain(&mut self, step: DrainStep, reply: Sender<ShardId>) {
        if self.draining.replace(step).is_none() {
            self.draining_since_ms = self.now.mono_ms;
        }
        match step {
            DrainStep::Wills => {
                for listener in self.listeners.drain(..) {
                    // main holds a unix socket open: it would stay in the set, and nobody shall wait in its queue
                    let _ = epoll::delete(&self.epoll, &listener.fd);
                    let _ = rustix::net::shutdown(&listener.fd, rustix::net::Shutdown::Both);
                }
                self.publish_wills(0);
                self.drain_reply = Some(reply);
            }
            // as soon as nothing is on its way any more
            DrainStep::Close => self.drain_reply = Some(reply),
        }
    }

    /// While the broker goes down, clients that publish on and on would keep it from getting done.
    pub(crate) fn takes_publishes(&self) -> bool {
        self.draining.is_none() || self.now.mono_ms < self.draining_since_ms + LAST_PUBLISHES_MS
    }

    /// Work that was begun, and that clients are to get before they are told goodbye.
    fn delivers(&self) -> bool {
        !self.fan_outs.is_empty()
            || !self.fanned_out.is_empty()
            || !self.jobs.is_empty()
            || !self.wills.is_empty()
            || !self.messages.is_empty()
            || self.persistence.forwards()
            || self.outboxes.holds_back() && !self.persistence.is_full
            || self.deferred.iter().any(|batches| !batches.is_empty())
    }

    /// Whether a client still gets what ends with this process: what a store has comes after the next start.
    pub(crate) fn awaits_more(&self, slot: ConnectionSlot) -> bool {
        let connection = &self.connections[slot];
        if connection.stage != Stage::Live || connection.closing {
            return false;
        }
        let session = &self.sessions[connection.session].session;
        !session.is_kept() && (session.queue_len() > 0 || self.connections.output_len(slot) > 0)
    }

    /// Goodbye to all who have what waited for them; to the others later, or when nobody takes anything any more.
    fn say_goodbyes(&mut self) {
        let now_ms = self.now.mono_ms;
        let left = match self.farewells.take() {
            Some(left) => left,
            None => {
                self.farewell_progress = (self.connections.bytes_sent, now_ms);
                self.connections
                    .in_use()
                    .map(|slot| self.connections.key(slot))
                    .collect()
            }
        };
        if self.connections.bytes_sent > self.farewell_progress.0 {
            self.farewell_progress = (self.connections.bytes_sent, now_ms);
        }
        let is_over = now_ms >= self.farewell_progress.1 + FAREWELL_SILENCE_MS;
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
            self.say_goodbye(slot);
        }
        if missed.0 > 0 {
            log::warn!(clients = missed.0, messages = missed.1; "clients that read nothing for 10 s do not get what waited for them");
        }
        self.farewells = Some(later);
    }

    /// Everybody was told.
    fn has_said_goodbye(&self) -> bool {
        self.farewells.as_ref().is_some_and(Vec::is_empty)
    }

    fn say_goodbye(&mut self, slot: ConnectionSlot) {
        if self.connections[slot].stage == Stage::Lingering {
            return;
        }
        let close = self.farewell(slot);
        self.close_soon(slot, close);
    }

    pub(super) fn check_drained(&mut self) {
        match self.draining {
            None => {}
            Some(DrainStep::Wills) => {
                if !self.delivers()
                    && let Some(reply) = self.drain_reply.take()
                {
                    reply.push(self.me);
                }
            }
            Some(DrainStep::Close) => {
                if !self.has_said_goodbye() && !self.delivers() {
                    self.say_goodbyes();
                }
                if self.connections.count() == 0
                    && self.has_said_goodbye()
                    && self.persistence.is_settled()
                    && let Some(reply) = self.drain_reply.take()
                {
                    reply.push(self.me);
                    self.finished = true;
                }
            }
        }
    }

    /// Publishes wills of all sessions. A will that waits for its delay cannot outlive the process either, unless a store or a
    /// cluster has it.
    pub(crate) fn publish_wills(&mut self, from: usize) {
        let (has_cluster, leaves) = (
            self.is_current() && self.copies.linked() != 0,
            self.redirects.is_for_good(),
        );
        let end = self.sessions.slot_count().min(from + WILLS_LOOKED_AT);
        for index in from..end {
            let session = SessionSlot::new(index);
            if self.work <= 0 && index > from || self.publishes_many() {
                return self.jobs.push_back(Job::Wills(index));
            }
            let slot = &mut self.sessions[session];
            let stays = if slot.session.is_persistent() && slot.session.will_waits() {
                let follows = slot.connection != ConnectionSlot::NONE && slot.will_is_announced;
                slot.session.is_kept() || has_cluster && (leaves || follows)
            } else {
                has_cluster && slot.will_is_announced
            };
            if slot.used
                && !stays
                && let Some(will) = slot.session.take_will()
            {
                self.unstore_will(session);
                let owner = self.will_owner(session);
                self.send_will(*will, owner);
                self.announce_will(session);
            }
        }
        if end < self.sessions.slot_count() {
            self.jobs.push_back(Job::Wills(end));
        }
    }
}
