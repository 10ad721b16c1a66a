// SPDX-License-Identifier: Apache-2.0
//! In a cluster: a shard's steps when a session changes its node ([`corqtt_port::handover`]).
//!
//! Until the Raft entry that moves the session, the old holder keeps all of it and takes every message. A hand-over that
//! fails at any step therefore needs no undo: the new holder drops its *shadow*, the placeholder session that it subscribed
//! with.

use std::sync::Arc;

use corqtt_codec::{Message, TopicFilter};
use corqtt_port::auth::Owner;
use corqtt_port::claims::ToCluster;
use corqtt_port::handover::{
    Ask, Fate, Filter, Left, Reply, SessionCopy, Step, TransferredMessage,
};
use corqtt_port::store::{CLIENT_ID_BYTES_MAX, Op, Terms};
use corqtt_session::{Change, DropReason, Session};
use corqtt_topics::ShardId;

use crate::flows::mqtt::connect::stored_will;
use crate::flows::mqtt::marks::Mark;
use crate::flows::persist::restore::will_of;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::tenants::member::Role;
use crate::waiter::Waiter;

fn parsed(filters: &[Filter]) -> impl Iterator<Item = (TopicFilter<'_>, &Filter)> {
    filters
        .iter()
        .filter_map(|moved| Some((TopicFilter::parse_qualified(&moved.filter).ok()?, moved)))
}

impl Shard {
    /// Handles a request of the cluster thread, which is answered under `ticket`.
    pub(crate) fn handle_ask(&mut self, ticket: u64, ask: Ask) {
        let reply = match ask {
            Ask::Floor { peer } => Reply::Floor(self.lowest_matched_index(peer)),
            Ask::Wills { client_id } => {
                if self.wills.await_arrival(&client_id, Waiter::Reply(ticket)) {
                    return self.hand_overs.defer_reply(ticket, 1, Reply::Done);
                }
                Reply::Done
            }
            Ask::Parcels { below, .. } if self.fence.applied() < below => Reply::NotYet,
            Ask::Parcels { peer, kept, below } => self
                .outboxes
                .collect(peer, kept, below, &mut self.persistence)
                .map_or(Reply::NotYet, Reply::Parcels),
            Ask::Tidy {
                members,
                full,
                wound_up,
                arrived,
                applied,
            } => {
                self.outboxes.set_members(&members, &full);
                self.forwarding.set_expired_peers(wound_up);
                self.tidy_forwarding(&arrived, applied);
                Reply::Left(Left {
                    until: self.forwarding.until(),
                    may_send: !self.outboxes.is_empty()
                        || !self.persistence.ended_queues().is_empty()
                        || self.has_unclaimed_segment()
                        || self.outputs.unclaimed().next().is_some()
                        || !self.delayed.unclaimed().is_empty()
                        || self.takes_publishes(),
                    is_full: self.persistence.is_full(),
                })
            }
            Ask::Step {
                client_id,
                began,
                step,
            } => return self.take_hand_over_step(ticket, client_id, began, step),
        };
        self.cluster.send(ToCluster::Reply(ticket, reply));
    }

    fn take_hand_over_step(&mut self, ticket: u64, client_id: Arc<str>, began: u64, step: Step) {
        let is_in_it = |session: &SessionSlot| self.hand_overs.takes_part(*session, began);
        let session = self.sessions.find(&client_id).filter(is_in_it);
        let tells_routes = matches!(step, Step::Shadow(_) | Step::Adopt { .. });
        // the reply to `Adopt` need not wait for the cluster's routes, because the cluster thread waits for them itself
        let skipped = self
            .config
            .routes_stream()
            .filter(|_| matches!(step, Step::Adopt { .. }));
        // A full store that commits nothing has to stop a hand-over before its copy. The copy's forwarding record would
        // outlast the abort, and put the peers' waiting messages behind newer ones.
        let awaits_commit = matches!(step, Step::Copy { .. } | Step::Adopt { .. })
            || matches!(step, Step::Freeze) && self.persistence.is_full();
        let reply = match (step, session) {
            (Step::Freeze, _) => self.freeze(&client_id, began),
            (Step::Shadow(filters), _) => self.create_shadow_session(&client_id, began, filters),
            (Step::Copy { cut, is_whole }, Some(session)) => self.copy(session, cut, is_whole),
            // other sessions may have filled the store or memory since the shadow was made
            (Step::Adopt { .. }, Some(_)) if !self.takes_sessions() => Reply::Refused,
            (Step::Adopt { cut, copy }, Some(session)) => {
                self.adopt_copy(session, began, cut, *copy)
            }
            (Step::Thaw, Some(session)) => self.thaw(session),
            (_, None) => Reply::Missing,
        };
        let waiter = Waiter::Reply(ticket);
        let mut answers = 1;
        if tells_routes {
            for (stream, item) in self.outbound.unconfirmed_interest() {
                if skipped != Some(ShardId(stream)) {
                    self.outbound[ShardId(stream)].wait_done(item, waiter);
                    answers += 1;
                }
            }
        }
        if awaits_commit && self.persistence.lags() {
            self.persistence.wait(waiter);
            answers += 1;
        }
        // a will that `Step::Freeze` published must reach its subscribers before the new node sends CONNACK
        if matches!(reply, Reply::Copy(_)) && self.wills.await_arrival(&client_id, waiter) {
            answers += 1;
        }
        self.hand_overs.defer_reply(ticket, answers, reply);
        self.reply_may_go(ticket);
    }

    /// Counts one of the confirmations that a reply waits for, and sends the reply after the last.
    pub(crate) fn reply_may_go(&mut self, ticket: u64) {
        if let Some(reply) = self.hand_overs.confirm(ticket) {
            self.cluster.send(ToCluster::Reply(ticket, reply));
        }
    }

    /// See [`Ask::Floor`].
    fn lowest_matched_index(&self, peer: Option<u64>) -> u64 {
        let streams = self.outbound.iter();
        let streams =
            streams.filter(|(stream, _)| self.cluster.replica().nodes().behind(*stream) == peer);
        let waiting = match peer {
            Some(peer) => self.outboxes.lowest_matched_index(peer),
            None => {
                let fan_outs = self.fan_outs.indexes();
                let all = fan_outs.chain(self.persistence.forwards().indexes());
                all.filter(|index| *index > 0).min()
            }
        };
        streams
            .map(|(_, stream)| stream.lowest_matched_index())
            .chain(waiting)
            .chain(self.wills.floor())
            .fold(self.fence.applied(), u64::min)
    }

    fn freeze(&mut self, client_id: &str, began: u64) -> Reply {
        // unread input may hold a DISCONNECT that the client sent before it went to the other node
        if self.unread_input(client_id, false).is_some() {
            return Reply::NotYet;
        }
        if let Some(session) = self.sessions.find(client_id) {
            self.catch_up(session);
        }
        if let Some(session) = self.sessions.find(client_id) {
            self.hand_overs.begin(session, began, Vec::new());
            match self.sessions[session].connection {
                // this node is shutting down, and may have asked for the hand-over itself
                slot if slot != ConnectionSlot::NONE && self.lifecycle.is_draining() => {
                    let close = self.departure_close(slot);
                    self.close_now(slot, close);
                }
                _ => self.close_taken(session),
            }
        }
        // the session may have expired, or ended with its connection
        let Some(session) = self.sessions.find(client_id) else {
            return Reply::Missing;
        };
        self.return_from_moving(session);
        if self.sessions[session].session.kind().is_queue_only() {
            self.sessions[session].session.set_served(false);
            self.page_all_out(session);
        }
        let pages = self.pages.parked(session);
        let filters =
            self.router
                .topics()
                .subscriptions(session.key())
                .map(|(filter, subscription)| Filter {
                    filter: filter.into(),
                    subscription,
                    wants_retained: pages.is_some_and(|pages| pages.may_have(filter)),
                });
        let filters = filters.chain(self.marks(session));
        Reply::Filters(filters.chain(self.parked_filter(session)).collect())
    }

    /// Whether this shard accepts sessions from other nodes: not while it is full or shutting down. A node that an operator
    /// has drained still accepts them, because it may adopt a dead node's store.
    fn takes_sessions(&self) -> bool {
        let is_full = self.persistence.is_full()
            || self.persistence.batch().is_overfull()
            || self.limits.is_memory_full();
        !is_full && !self.lifecycle.is_draining()
    }

    fn create_shadow_session(
        &mut self,
        client_id: &str,
        began: u64,
        filters: Vec<Filter>,
    ) -> Reply {
        let fits = !self.persistence.has_store() || client_id.len() <= CLIENT_ID_BYTES_MAX;
        if !self.takes_sessions() || !fits || self.sessions.find(client_id).is_some() {
            return Reply::Refused;
        }
        let session = self.add_uncounted(Session::new(client_id, None));
        // no shared subscriptions yet: a group's message goes to one node only, and would be lost with this placeholder
        // session, which is not stored
        let is_routed = |filter: TopicFilter<'_>| !filter.is_shared() && Mark::of(filter).is_none();
        for (filter, moved) in parsed(&filters).filter(|(filter, _)| is_routed(*filter)) {
            self.router.subscribe(session, filter, moved.subscription);
        }
        self.spread_interest();
        self.hand_overs.begin(session, began, filters);
        self.join_tenant(session, None);
        Reply::Done
    }

    fn copy(&mut self, session: SessionSlot, cut: u64, is_whole: bool) -> Reply {
        self.close_borrowers(session);
        let slot = &self.sessions[session];
        let (state, member) = (&slot.session, self.former_owner(session));

        // the new node will not deliver a repeated QoS 2 PUBLISH whose packet id is in the copy, so the original has to be
        // durable first
        let publishes = self.persistence.has_store() && state.acks_waiting() > 0;
        let has_earlier_fan_out = self
            .fan_outs
            .indexes()
            .any(|index| (1..cut).contains(&index));
        if slot.effects > 0
            || publishes
            || has_earlier_fan_out
            || self.jobs.is_redispatching(member)
            || self.groups.lent_count(session) > 0
        {
            return Reply::NotYet;
        }

        let upto = self.complete_range(session);
        self.hand_overs.note_copied(session, upto);
        let state = &self.sessions[session].session;
        let copy = SessionCopy {
            terms: Terms {
                username: self.owner(session).encode(),
                version: state.version(),
                expiry_secs: state.session_expiry_secs(),
            },
            left_ago_ms: state.left_ago_ms(self.now),
            will: state.will().map(stored_will),
            messages: state
                .transferred_messages()
                .filter(|message_copy| !self.hand_overs.is_from(session, cut, message_copy))
                .collect(),
            received: state.received().collect(),
        };
        self.meter_as(session, Role::Copied);
        if !is_whole {
            let client_id = self.sessions[session].client_id();
            self.begin_forwarding(client_id, cut, Some(session));
        }
        Reply::Copy(Box::new(copy))
    }

    /// Replaces the placeholder session of [`Step::Shadow`] by the copied session, in one commit.
    fn adopt_copy(
        &mut self,
        session: SessionSlot,
        began: u64,
        cut: u64,
        copy: SessionCopy,
    ) -> Reply {
        let terms = copy.terms;
        // a will without an id, such as one from a dead node's store, is left to the cluster if it is small enough to be
        // replicated
        let will = copy.will.map(|will| Box::new(will_of(&will)));
        let will = will.filter(|will| will.name != 0 || !self.is_will_replicated(will));
        let slot = &mut self.sessions[session];
        let client_id = slot.client_id();
        let owner = Owner::decode(terms.username.as_deref());
        self.access.set_login(session, owner.login);
        let mut state =
            Session::restored(&client_id, owner.username, terms.version, terms.expiry_secs);
        state.restore_left(will, copy.left_ago_ms, self.now);
        let shadow = std::mem::replace(&mut slot.session, state);
        if self.persistence.has_store() {
            self.make_durable(session);
        }
        if self.store_terms(session, terms.version, terms.expiry_secs, true) {
            self.store_as_before(session);
        }
        let filters = self.hand_overs.take_filters(session);
        let own: Vec<TransferredMessage> = shadow
            .transferred_messages()
            .filter(|message_copy| self.hand_overs.is_from(session, cut, message_copy))
            .collect();
        self.restore_copied(session, began, copy.messages);
        self.sessions[session].session.set_transferred();
        for message_copy in own {
            self.append_transferred(session, message_copy);
        }
        self.page_all_out(session);
        for packet_id in copy.received {
            self.sessions[session].session.restore_received(packet_id);
            self.store_change(session, Change::Received { packet_id });
        }
        for (filter, moved) in parsed(&filters) {
            self.restore_mark(session, filter);
            if filter.is_shared() {
                self.router.subscribe(session, filter, moved.subscription);
            } else if moved.wants_retained {
                self.restore_paging(session, filter, moved.subscription);
            }
            self.record_subscription(
                session,
                filter,
                moved.subscription,
                moved.wants_retained && !filter.is_shared(),
            );
        }
        self.spread_interest();
        self.begin_forwarding(client_id, cut, None);
        self.declare_held(session);
        self.attach_restored_to_groups(session);
        self.attach_to_output(session);
        self.attach_delay_queue(session);
        if self.sessions[session].session.kind().is_client() {
            self.metrics.count_adopted();
        }
        self.meter_as(session, Role::Session);
        let inflight = self.sessions[session].session.inflight_len();
        self.metrics.inflight_changed(0, inflight);
        Reply::Done
    }

    /// Adds the old holder's messages under their own sequence numbers, to which [`Fate::Copied`] refers on both nodes.
    fn restore_copied(
        &mut self,
        session: SessionSlot,
        began: u64,
        messages: Vec<TransferredMessage>,
    ) {
        let counted = |mut moved: TransferredMessage| {
            moved.message = moved.message.map(|message| self.restored_message(message));
            moved
        };
        let (mut messages, unnumbered): (Vec<_>, Vec<_>) = messages
            .into_iter()
            .map(counted)
            .partition(|message| message.seq > 0);
        // the store and paging need ascending numbers, which only the messages of shared groups may lack
        let mut ascending: Vec<_> = messages.iter().collect();
        ascending.sort_by_key(|message| message.seq);
        for message_copy in ascending {
            self.store_transferred(session, message_copy);
        }
        self.attach_incoming(session, began, !messages.is_empty());
        messages.sort_by_key(|message| message.packet_id.is_none().then_some(message.seq));
        for message_copy in messages {
            self.sessions[session]
                .session
                .restore_transferred(message_copy);
        }
        for message_copy in unnumbered {
            self.append_transferred(session, message_copy);
        }
    }

    /// Adds a message under the next sequence number.
    fn append_transferred(&mut self, session: SessionSlot, mut message_copy: TransferredMessage) {
        message_copy.seq = self.sessions[session].session.last_seq() + 1;
        self.store_transferred(session, &message_copy);
        self.sessions[session]
            .session
            .restore_transferred(message_copy);
    }

    fn store_transferred(&mut self, session: SessionSlot, message_copy: &TransferredMessage) {
        self.budget.spend(1);
        if let Some(id) = self.persistence.next_message_id(self.me) {
            let (seq, message) = (message_copy.seq, message_copy.message.clone());
            let enqueued = Change::Enqueued {
                seq,
                id,
                message: message.unwrap_or_else(|| Arc::new(Message::placeholder())),
                delivery: message_copy.delivery.clone(),
                packet_id: message_copy.packet_id,
            };
            self.store_change(session, enqueued);
            if message_copy.is_released {
                self.store_change(session, Change::Released { seq });
            }
        }
    }

    fn store_change(&mut self, session: SessionSlot, change: Change) {
        if self.persistence.has_store() {
            let client_id = self.sessions[session].client_id();
            self.persistence.push(Op::Changed { client_id, change });
        }
    }

    fn thaw(&mut self, session: SessionSlot) -> Reply {
        self.hand_overs.forget(session);
        self.meter(session);
        self.announce_will(session);
        self.schedule_session(session);
        self.refresh_delay_queue(session);
        Reply::Done
    }

    /// Removes a session without a connection from this node, as the Raft entry at `epoch` has decided.
    pub(crate) fn give_up_session(&mut self, session: SessionSlot, epoch: u64, fate: Fate) {
        let slot = &mut self.sessions[session];
        let (client_id, inflight) = (slot.client_id(), slot.session.inflight_len());
        let mut stranded = Vec::new();
        match fate {
            Fate::Ended => {}
            Fate::Copied { shared_upto } => {
                self.detach_range(session, shared_upto, None);
                let state = &mut self.sessions[session].session;
                state.take_will();
                state.keep_shared_above(shared_upto);
            }
            Fate::Stranded => {
                self.detach_range(session, 0, Some((client_id.clone(), epoch)));
                let state = &mut self.sessions[session].session;
                let is_plain =
                    |message_copy: &TransferredMessage| message_copy.delivery.group.is_none();
                stranded.extend(state.transferred_messages().filter(is_plain));
                state.keep_shared_above(0);
                self.begin_forwarding(client_id.clone(), epoch, Some(session));
            }
        }
        let left = self.sessions[session].session.inflight_len();
        self.metrics.inflight_changed(inflight, left);
        match fate {
            Fate::Copied { .. } => self.remove_session(session),
            Fate::Ended | Fate::Stranded => self.drop_session(session),
        }
        for message_copy in stranded {
            match &message_copy.message {
                Some(message) if message_copy.may_go_elsewhere() => {
                    self.relay(&client_id, epoch, message)
                }
                Some(_) => self.metrics.count_drop(DropReason::Stranded),
                None => {}
            }
        }
    }
}
