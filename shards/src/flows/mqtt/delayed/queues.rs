// SPDX-License-Identifier: Apache-2.0
//! Creates, fills, pages and ends delay queues.

use std::sync::Arc;

use corqtt_codec::Version;
use corqtt_session::{Outgoing, PAGED_ENTRY_BYTES, Session};

use crate::delayed::Entry;
use crate::delayed::entry::Turn;
use crate::delayed::queues::{Place, queue_id};
use crate::delayed::schedule::Clock;
use crate::delayed::usage::Size;
use crate::flows::limits::backpressure::is_held;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The front of a queue is paged in this long before its first message leaves. The sweep looks once a second.
const READ_AHEAD_MS: i64 = 3000;
/// How much of a queue stays in memory as it is filled.
const WINDOW_BYTES: usize = 32 << 10;
/// About what a stored message takes beyond its size.
const STORED_ENTRY_BYTES: usize = 48;
/// A node's delayed messages may take this part of `queued-bytes`, or without a store of `memory-max`.
const ROOM_PART: u64 = 4;

impl Shard {
    pub(super) fn has_room_for_delayed(&self, namespace: &str, bytes: usize) -> bool {
        let is_in_memory = !self.persistence.pager().is_on();
        self.node.delayed().has_room(namespace, bytes as u64)
            && !(is_in_memory && self.limits.is_memory_full())
            && !self.persistence.is_full()
            && !self.persistence.is_stalled()
    }

    /// The queue that takes a message with this turn, which is created if there is none.
    pub(super) fn delay_queue_for(&mut self, place: &Place, turn: Turn) -> SessionSlot {
        while let Some(session) = self.delayed.fitting(place, turn) {
            if !self.hand_overs.is_moving(session) {
                return session;
            }
            self.delayed.close(session);
        }
        self.create_delay_queue(place, turn.clock)
    }

    #[cold]
    fn create_delay_queue(&mut self, place: &Place, clock: Clock) -> SessionSlot {
        let stamp = self.node.outputs().next_stamp(self.now.wall_ms);
        let client_id = loop {
            let id = queue_id(place, clock, stamp, self.router.random() as u32);
            if self.shard_of(&id) == u64::from(self.me.0) {
                break Arc::<str>::from(id);
            }
        };
        let state = Session::restored(&client_id, None, Version::V5, u32::MAX);
        let session = self.sessions.add(state);
        if self.persistence.has_store() {
            self.make_durable(session);
            self.store_terms(session, Version::V5, u32::MAX, true);
        }
        self.join_tenant(session, None);
        self.delayed.add(session, &client_id);
        self.delayed
            .open(session, clock, self.cluster.is_on(), self.now.mono_ms);
        if self.cluster.is_on() {
            self.declare_held(session);
            self.claim_without_client(&client_id);
        }
        session
    }

    /// Lists a session that was restored or has moved here, if it is a delay queue.
    pub(crate) fn attach_delay_queue(&mut self, session: SessionSlot) {
        let state = &self.sessions[session].session;
        if state.is_delay_queue() {
            self.delayed.add(session, state.client_id());
            self.refresh_delay_queue(session);
            self.node.withdrawals().note_arrival();
        }
    }

    /// Takes a session that ends or has moved out of the table, if it is a delay queue.
    pub(crate) fn detach_delay_queue(&mut self, session: SessionSlot) {
        if self.sessions[session].session.is_delay_queue()
            && let Some((own, _)) = self.delayed.place(session).cloned()
        {
            let before = self.delayed.remove(session);
            self.node.delayed().resize(&own, before, Size::default());
        }
    }

    pub(super) fn append_delayed(
        &mut self,
        session: SessionSlot,
        turn: Turn,
        outgoing: &mut Outgoing<'_>,
        ids: &[u32],
    ) {
        outgoing.set_single(true);
        outgoing.set_id(self.persistence.next_message_id(self.me));
        let window_bytes = self.delay_window_bytes(session);
        self.sessions[session].session.append(outgoing, 0, ids);
        self.delayed.note_appended(session, turn, self.now.mono_ms);
        // while the message is in memory, since it may be the first
        self.measure_delay_queue(session);
        let state = &mut self.sessions[session].session;
        if state.is_paged() && state.page_out(window_bytes) {
            let bytes = outgoing.message().size() + PAGED_ENTRY_BYTES;
            (self.persistence.pager_mut()).count_unwritten(outgoing.id(), bytes);
        }
        self.record_changes(session);
        self.page_delay_queue(session);
    }

    /// How much of a queue stays in memory when it takes a message.
    fn delay_window_bytes(&self, session: SessionSlot) -> usize {
        let (state, pager) = (&self.sessions[session].session, self.persistence.pager());
        let window_bytes = match state.is_served() {
            true => pager.window_bytes(true),
            false => pager.window_bytes(false).min(WINDOW_BYTES),
        };
        // what was read ahead stays, or each new message would have it read again
        match state.stored_range() {
            None => window_bytes.max(state.queue_bytes() + state.queue_len() * PAGED_ENTRY_BYTES),
            Some(_) => window_bytes,
        }
    }

    /// Follows a change that others have made to a session, such as a cancellation or the end of a hand-over, if it is a delay queue.
    pub(crate) fn refresh_delay_queue(&mut self, session: SessionSlot) {
        if self.sessions[session].session.is_delay_queue() {
            self.measure_delay_queue(session);
            self.page_delay_queue(session);
            self.delayed.retry_at(0);
        }
    }

    /// Has the front of a delay queue read again, because its messages may be due sooner than was known.
    pub(crate) fn doubt_delay_queue(&mut self, session: SessionSlot) {
        let state = &mut self.sessions[session].session;
        if state.is_delay_queue() {
            state.set_served(false);
            state.page_all_out(0);
            self.delayed.forget_turn(session);
            self.refresh_delay_queue(session);
        }
    }

    fn measure_delay_queue(&mut self, session: SessionSlot) {
        let Some((own, level)) = self.delayed.place(session).cloned() else {
            return;
        };
        let state = &self.sessions[session].session;
        let entry_bytes = match state.is_paged() {
            true => STORED_ENTRY_BYTES,
            false => PAGED_ENTRY_BYTES,
        };
        let size = Size {
            count: state.queue_len() as u64,
            bytes: (state.queue_bytes() + state.queue_len() * entry_bytes) as u64,
        };
        // a turn that is not known comes first, so that no other queue overtakes while the page is read
        let first = (size.count > 0 && !self.hand_overs.is_moving(session)).then(|| {
            let known = || self.delayed.first_turn(session).unwrap_or_default();
            (state.peek(0)).map_or_else(known, |first| Entry::turn_of(first.message, level))
        });
        let before = self.delayed.update(session, first, size);
        self.node.delayed().resize(&own, before, size);
    }

    /// Reads a queue's pages until it has one with a message that does not leave soon. Forgets them if no message does.
    fn page_delay_queue(&mut self, session: SessionSlot) {
        let Some(&(_, level)) = self.delayed.place(session) else {
            return;
        };
        let is_near = |turn: Turn| turn.wait_ms(self.now.wall_ms) <= READ_AHEAD_MS;
        let is_first_near = self.delayed.first_turn(session).is_some_and(is_near);
        let state = &mut self.sessions[session].session;
        let is_served = is_first_near
            && (state.peek_last()).is_none_or(|last| is_near(Entry::turn_of(last.message, level)));
        state.set_served(is_served);
        if is_served {
            self.ask_for_page(session);
        } else if !is_first_near {
            state.page_all_out(WINDOW_BYTES);
        }
    }

    /// Lets the publishers and operators go on that have waited for the claims of new queues.
    pub(super) fn watch_delay_claims(&mut self) {
        self.delayed
            .note_grants(|session| self.sessions[session].number > 0);
        if self.may_release()
            && let Some((publishers, orders)) = self.delayed.take_held()
        {
            for waiter in orders {
                self.await_delayed(waiter);
            }
            for key in publishers {
                if is_held(&self.connections, key) {
                    self.resume_publish(ConnectionSlot::of(key));
                }
            }
        }
    }

    /// At the start and with each sweep: sets the limit, repeats the claims, reads ahead, and ends the queues that are of no further use.
    pub(crate) fn tend_delay_queues(&mut self) {
        let pager = self.persistence.pager();
        let room = (pager.usage()).map_or(self.config.mqtt.limits.memory_bytes_max, |usage| {
            usage.limit(pager.limits())
        });
        self.node.delayed().set_bytes_max(room.div_ceil(ROOM_PART));
        self.watch_delay_claims();
        for session in self.delayed.unclaimed().to_vec() {
            let client_id = self.sessions[session].client_id();
            self.claim_without_client(&client_id);
        }
        let may_end = self.lifecycle.is_open() && self.fence.is_current();
        for session in Vec::from_iter(self.delayed.sessions()) {
            self.refresh_delay_queue(session);
            if may_end
                && self.sessions[session].session.queue_len() == 0
                && self.delayed.is_idle(session, self.now.mono_ms)
                && self.delayed.is_claimed(session)
                && !self.hand_overs.is_moving(session)
            {
                self.end_unwanted_session(session);
            }
        }
    }
}
