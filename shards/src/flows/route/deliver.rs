// SPDX-License-Identifier: Apache-2.0
//! Gives a message to local sessions.

use std::num::NonZeroU32;
use std::sync::Arc;

use corqtt_codec::{QoS, ReasonCode};
use corqtt_session::{Delivered, DropReason, Drops, Grant, Outgoing, Receipt, SessionKind};
use corqtt_topics::{ClientKey, Hit, Matches, Publisher, Subscription};

use crate::access::table::Reading;
use crate::groups::group::Member;
use crate::net::connection::Stage;
use crate::net::reason::Close;
use crate::persist::backlog::BROADCAST_SUBSCRIBERS_MIN;
use crate::route::fan_outs::{Next, fan_out_step};
use crate::routed::{Commits, FormerCopy, Routed, SafeAfter, Source};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// A delivery costs one more unit of the turn's work budget per this many bytes, because the kernel copies them.
const BYTES_PER_WORK: usize = 1024;

/// How a subscriber outside shared groups gets a message that has the RETAIN flag `retain`.
#[inline]
pub(crate) fn plain_grant<'a>(matches: &'a Matches, hit: &Hit, retain: bool) -> Grant<'a> {
    Grant {
        qos: hit.qos,
        // [MQTT-3.3.1-9] [MQTT5-3.3.1-12] [MQTT5-3.3.1-13]
        retain: retain && hit.retain_as_published,
        ids: matches.subscription_ids(hit),
        group: None,
    }
}

/// How a member of the shared group `filter` gets a message. `ids` has the identifier of its `subscription`.
#[inline]
pub(crate) fn member_grant<'a>(
    subscription: Subscription,
    ids: &'a [u32],
    filter: &'a Arc<str>,
    outgoing: &Outgoing<'_>,
) -> Grant<'a> {
    Grant {
        // [MQTT5-4.8.2-3]
        qos: subscription.qos,
        // [MQTT-3.3.1-9] [MQTT5-3.3.1-12] [MQTT5-3.3.1-13]
        retain: subscription.retain_as_published && outgoing.message().retain,
        // [MQTT5-3.3.4-5] a copy of its own, with its own identifier
        ids,
        group: Some(filter),
    }
}

/// A session that is getting a message.
#[derive(Clone, Copy)]
struct Recipient {
    session: SessionSlot,
    connection: ConnectionSlot,
    qos: QoS,
    /// The store gets this copy.
    is_stored: bool,
}

impl Shard {
    /// Delivers to the local subscribers outside shared groups. If there are too many, or groups are left to choose a
    /// member, a fan-out takes `matches` and continues in later turns.
    pub(super) fn deliver_all(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        matches: &mut Matches,
        publisher: Publisher,
        source: Source,
        next: impl FnOnce() -> Next,
        routed: &mut Routed,
    ) {
        routed.publisher = publisher.client_id_hash;
        let retained = outgoing.message().retain;
        let step = fan_out_step(outgoing.message().size());
        let now = matches.hits.len().min(step);
        // a broadcast may leave its copies for offline sessions to later commits; a move within the store needs all copies in
        // one commit
        if matches.hits.len() >= BROADCAST_SUBSCRIBERS_MIN
            && outgoing.message().qos == QoS::AtLeastOnce
            && routed.commits == Commits::AsDelivered
            && !routed.is_move()
        {
            routed.commits = Commits::Spread;
        }
        for hit in &matches.hits[..now] {
            let grant = plain_grant(matches, hit, retained);
            self.deliver(hit.client, outgoing, grant, routed);
        }
        if matches.hits.len() > now || matches.groups_left.is_some() {
            self.start_fan_out(outgoing, matches, publisher, source, next(), routed);
        }
    }

    /// Takes a message of the shared group `filter`, for which routing has chosen a member of this shard. Without
    /// `may_be_persistent`, routing has found no persistent member, which spares a look-up.
    #[inline(always)]
    pub(super) fn deliver_to_member(
        &mut self,
        (client, subscription): (ClientKey, Subscription),
        filter: &Arc<str>,
        may_be_persistent: bool,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        let member = Member {
            session: SessionSlot::of(client),
            subscription,
        };
        let is_taken = self.admit_to_group(member, filter, may_be_persistent, outgoing, routed)
            || self.access.judges_deliveries(member.session)
                && self.pass_to_reader(client, filter, outgoing, publisher, routed);
        if !is_taken {
            self.deliver_to_own_queue(member, filter, outgoing, routed);
        }
    }

    /// Gives a message of the shared group `filter` to a member, whether or not that has room.
    #[inline(always)]
    pub(crate) fn deliver_to_own_queue(
        &mut self,
        member: Member,
        filter: &Arc<str>,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) {
        let id = member.subscription.id.map(NonZeroU32::get);
        let grant = member_grant(member.subscription, id.as_slice(), filter, outgoing);
        self.deliver(member.session.key(), outgoing, grant, routed);
    }

    /// Gives the message to one session.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        client: ClientKey,
        outgoing: &mut Outgoing<'_>,
        grant: Grant<'_>,
        routed: &mut Routed,
    ) {
        self.budget
            .spend(1 + (outgoing.message().size() / BYTES_PER_WORK) as i64);
        let session = SessionSlot::of(client);
        let qos = grant.qos.min(outgoing.message().qos);
        if self.try_divert(session, qos, outgoing, &grant, routed) {
            return;
        }
        let reading = match self.access.judges_deliveries(session) {
            true => self.judge_delivery(session, outgoing.message().topic.as_str(), qos),
            false => Reading::Allowed,
        };
        if reading == Reading::Denied {
            return;
        }
        if qos > QoS::AtMostOnce {
            let state = &self.sessions[session].session;
            if state.kind() != SessionKind::Client {
                return self.give_own_copy(session, qos, reading, outgoing, grant, routed);
            }
            if state.is_window_full() {
                self.handle_full_window(session, outgoing.message());
            }
        }
        self.give_copy::<false>(session, qos, reading, outgoing, grant, routed);
    }

    /// Apart from the deliveries to clients, which would otherwise pay for the limits of outputs.
    #[cold]
    #[inline(never)]
    fn give_own_copy(
        &mut self,
        session: SessionSlot,
        qos: QoS,
        reading: Reading,
        outgoing: &mut Outgoing<'_>,
        grant: Grant<'_>,
        routed: &mut Routed,
    ) {
        if grant.group.is_none() {
            // the home of an ordered group
            self.groups.wake_segment(session);
        }
        self.give_copy::<true>(session, qos, reading, outgoing, grant, routed);
    }

    /// `IS_OWN`: the session is one of the broker's own, and may be an output's.
    #[inline(always)]
    fn give_copy<const IS_OWN: bool>(
        &mut self,
        session: SessionSlot,
        qos: QoS,
        reading: Reading,
        outgoing: &mut Outgoing<'_>,
        grant: Grant<'_>,
        routed: &mut Routed,
    ) {
        let Some(to) = self.admit_copy(session, qos, outgoing, &grant, routed) else {
            return;
        };
        let delivered = self.hand_to_session::<IS_OWN>(to, reading, outgoing, grant);
        let is_taken = delivered == Delivered::Sent
            || self.handle_unsent(to, delivered, outgoing, &grant, routed);
        if is_taken {
            self.await_copy(to, delivered, outgoing, routed);
        }
        if self.defers_write(to, routed) {
            return self.meter_queue(session);
        }
        // a QoS 0 message changes nothing in the session
        if qos > QoS::AtMostOnce {
            self.record_changes(session);
        }
        // [MQTT5-3.3.4-5] a shared group's copy comes in addition to those of other filters, and does not replace them
        if let Some(stamp) = routed.retained
            && to.connection != ConnectionSlot::NONE
            && self.connections[to.connection].paging
            && is_taken
            && grant.group.is_none()
        {
            self.remember_live(to.connection, outgoing.message().topic, stamp);
        }
    }

    /// Handles the receivers that get no ordinary copy: a tap (an operator's subscription), a session that has moved, and a
    /// bridge that mirrors retained messages. Returns whether `session` was one of them.
    #[inline(always)]
    fn try_divert(
        &mut self,
        session: SessionSlot,
        qos: QoS,
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        routed: &mut Routed,
    ) -> bool {
        if let Some(tap) = self.operators.tap(session) {
            // a message that is relayed for a moved session is only a second copy for one client
            if routed.only_recipient().is_none() {
                tap.push(|| outgoing.share(), routed.publisher);
            }
            return true;
        }
        let may_have_moved = self.forwarding.until() > 0 || routed.only_recipient().is_some();
        if may_have_moved
            && grant.group.is_none()
            && !self.takes_unshared(session, outgoing, routed)
        {
            return true;
        }
        grant.retain && self.queue_retained_for_bridge(session, outgoing.message(), qos, routed)
    }

    /// Checks the tenant's quota and the store's room, and sets the receipt that counts the client's PUBACK. `None`: the
    /// message is refused.
    #[inline(always)]
    fn admit_copy(
        &mut self,
        session: SessionSlot,
        qos: QoS,
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        routed: &mut Routed,
    ) -> Option<Recipient> {
        if qos > QoS::AtMostOnce
            && self.access.has_tenants()
            && !self.tenant_takes(session, outgoing, grant.group.is_some(), routed)
        {
            routed.refused = true;
            let topic = outgoing.message().topic.as_str();
            self.count_client_drops(session, DropReason::QueueFullRejected, 1, topic);
            return None;
        }
        let is_stored = self.persistence.has_store()
            && qos > QoS::AtMostOnce
            && self.sessions[session].session.is_durable()
            && outgoing.id().is_some();
        if !is_stored {
            // `outgoing` may still carry the receipt that counts the PUBACKs of stored sessions; this client's PUBACK must
            // not count there
            outgoing.set_receipt(Receipt::default());
            if qos == QoS::AtLeastOnce && routed.former_copy != FormerCopy::None {
                outgoing.set_receipt(routed.former_copy.receipt());
            }
        } else if !self.may_store(session, qos, outgoing, routed) {
            return None;
        }
        let connection = self.sessions[session].connection;
        Some(Recipient {
            session,
            connection,
            qos,
            is_stored,
        })
    }

    /// Has the session write the message to its connection, queue it or drop it.
    #[inline(always)]
    fn hand_to_session<const IS_OWN: bool>(
        &mut self,
        to: Recipient,
        reading: Reading,
        outgoing: &mut Outgoing<'_>,
        grant: Grant<'_>,
    ) -> Delivered {
        let Recipient {
            session,
            connection,
            ..
        } = to;
        let is_output = IS_OWN && self.prepare_output(session, outgoing.message());
        // a session that another node may have taken over (fenced) queues QoS 1 and 2 messages instead of sending them: a
        // QoS 2 message that counts as sent would be lost with this copy of the session
        let out = if connection == ConnectionSlot::NONE
            || self.connections[connection].overflows
            || to.qos > QoS::AtMostOnce
                && (reading == Reading::Postponed || self.is_fenced(connection))
        {
            None
        } else {
            Some(self.connections.output(connection))
        };
        let slot = &mut self.sessions[session];
        let before = (to.qos > QoS::AtMostOnce).then(|| slot.session.inflight_len());
        let limits = if is_output {
            self.outputs.limits()
        } else if to.is_stored {
            self.limits.of_queue(&slot.session)
        } else {
            self.limits.session()
        };
        let drops = self.metrics.session_drops_mut();
        let delivered = slot
            .session
            .deliver(outgoing, grant, out, limits, drops, self.now);
        // a queued message counts as in flight if it has its packet id and waits for the store
        if let Some(before) = before {
            self.metrics
                .inflight_changed(before, slot.session.inflight_len());
        }
        if delivered == Delivered::Sent {
            self.metrics.count_sent(1);
            slot.activity.sent.add(1);
            let writes_max = self.config.mqtt.session.writes_pending_max;
            if self.connections.is_early(connection, writes_max) {
                self.flush(connection);
            }
        } else if let Some(limit) = slot.session.has_filled() {
            let client = &*self.queue_name(session);
            let is_level = !is_output && self.limits.is_level(limits);
            let limit = if is_level { "queued-bytes" } else { limit };
            log::warn!(client = client, limit = limit; "its queue is full: from now on messages go as queue-full says, and are counted");
        }
        delivered
    }

    /// Follows up a message that the session has queued or dropped. Returns whether the message is still on its way.
    #[inline(always)]
    fn handle_unsent(
        &mut self,
        to: Recipient,
        delivered: Delivered,
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        routed: &mut Routed,
    ) -> bool {
        let Recipient {
            session,
            connection,
            ..
        } = to;
        let mut is_taken = delivered == Delivered::Queued;
        match delivered {
            Delivered::Sent => {}
            Delivered::Queued => {
                let slot = &self.sessions[session];
                if slot.member.is_none() {
                    let topic = outgoing.message().topic.as_str();
                    let tenants = self.node.tenants();
                    self.access.tenancy().note_queued(tenants, session, topic);
                }
                if grant.group.is_none() {
                    let seq = slot.session.last_seq();
                    self.hand_overs.note_queued(session, seq, routed.index);
                }
            }
            Delivered::Dropped(DropReason::QueueFullRejected) => routed.refused = true,
            Delivered::Dropped(_) if self.route_waits.is_stand_in(session) => {
                // no client has lost the message, because the subscription does not exist yet
                *self.metrics.session_drops_mut() = Drops::default();
            }
            Delivered::Dropped(reason) => {
                is_taken =
                    to.qos == QoS::AtMostOnce && self.overflow(session, outgoing, grant, reason);
            }
            Delivered::Disconnect => {
                // a client that is still connecting is about to empty the queue, and so is a bridge that is still dialling
                if connection != ConnectionSlot::NONE
                    && self.connections[connection].stage == Stage::Live
                    && self.connections[connection].privileges.is_limited()
                {
                    let why = "the session's queue is full (queue-full: disconnect)";
                    let close = Close::by_broker(ReasonCode::QUOTA_EXCEEDED, why);
                    self.connections.close_soon(connection, close);
                }
            }
        }
        let topic = outgoing.message().topic.as_str();
        self.count_session_drops(session, topic);
        if is_taken {
            self.trace_decision(session, "queued", topic, |shard| {
                let state = &shard.sessions[session].session;
                let (queued, inflight) = (state.queue_len(), state.inflight_len());
                let online = state.is_connected();
                format!("queued={queued} inflight={inflight} online={online}")
            });
        }
        is_taken
    }

    /// Notes what has to wait for a copy that a session has taken: the publisher, or the removal of a moving message.
    #[inline(always)]
    fn await_copy(
        &mut self,
        to: Recipient,
        delivered: Delivered,
        outgoing: &Outgoing<'_>,
        routed: &mut Routed,
    ) {
        if to.is_stored {
            if delivered == Delivered::Queued && self.sessions[to.session].session.is_paged() {
                self.page_out(to.session, outgoing.id(), outgoing.message().size());
            }
            if outgoing.is_transfer() {
                self.store_as_transfer(to.session, delivered == Delivered::Sent);
            }
            routed.stored = true;
            match routed.receipt {
                Some(receipt) if outgoing.message().qos == QoS::AtLeastOnce => {
                    self.persistence.receipts_mut().expect(receipt);
                }
                _ => routed.require_commit(),
            }
        } else if to.qos == QoS::AtLeastOnce && routed.former_copy != FormerCopy::None {
            let receipt = routed.former_copy.receipt();
            self.persistence.receipts_mut().expect(receipt);
            routed.former_copy = FormerCopy::UntilAcknowledged(receipt);
        }
    }

    /// Leaves the write of a broadcast's copy for an offline session to the store's backlog, if that takes it.
    #[inline(always)]
    fn defers_write(&mut self, to: Recipient, routed: &mut Routed) -> bool {
        let is_deferred = to.is_stored
            && routed.commits == Commits::Spread
            && to.connection == ConnectionSlot::NONE
            && self.persistence.defer(to.session);
        if is_deferred {
            routed.safe_after = SafeAfter::Backlog;
        }
        is_deferred
    }

    /// Prepares a delivery to a stored session by setting the receipt, if any, that counts its PUBACK. Returns false, and
    /// refuses the message, if the store is full and the message is not exempt from that limit.
    fn may_store(
        &mut self,
        session: SessionSlot,
        qos: QoS,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) -> bool {
        // a message that was accepted earlier only moves within the store, so it is exempt unless the open batch is overfull
        let ignores_full_store = routed.ignores_full_store
            || outgoing.is_accepted() && !self.persistence.batch().is_overfull();
        if self.persistence.is_full() && !ignores_full_store {
            self.count_client_drops(
                session,
                DropReason::StoreFull,
                1,
                outgoing.message().topic.as_str(),
            );
            routed.refused = true;
            return false;
        }
        let mut receipt = Receipt::default();
        if qos == QoS::AtLeastOnce && outgoing.message().qos == qos && !routed.needs_commit() {
            receipt = *routed
                .receipt
                .get_or_insert_with(|| self.persistence.receipts_mut().open());
        }
        outgoing.set_receipt(receipt);
        true
    }
}
