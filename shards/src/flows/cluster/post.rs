// SPDX-License-Identifier: Apache-2.0
//! Puts messages for other nodes into their outboxes, and sends them from there.

use std::sync::Arc;

use corqtt_codec::{MessageRef, QoS};
use corqtt_port::outbox::OutboxEntry;
use corqtt_port::paging::Page;
use corqtt_port::routes::CumulativeAck;
use corqtt_session::{DropReason, QueueFull};
use corqtt_topics::{Publisher, ShardId, StreamSet};

use crate::cluster::outbox::{Entry, OutboxContext, Outboxes};
use crate::route::outbound_streams::OutboundStreams;
use crate::routed::{Destination, Routed};
use crate::shard::Shard;
use crate::waiter::Waiter;

impl Shard {
    /// Puts a QoS 1 or 2 message into the peer's outbox, or drops it if there is no room. Returns false if the message needs
    /// no outbox and goes straight onto the stream.
    pub(crate) fn post_to_outbox(
        &mut self,
        to: Destination<'_>,
        message: &MessageRef<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> bool {
        let stream = to.stream;
        let Some(peer) = self
            .cluster
            .replica()
            .nodes()
            .behind(stream)
            .filter(|_| to.has_subscribers())
        else {
            return false;
        };
        let is_linked = self.cluster.replica().is_linked(stream);
        let is_exactly_once = message.qos == QoS::ExactlyOnce;
        // no publisher could be refused for a message that the broker itself sends, or that another node has passed on
        let is_accepted = routed.is_move() || routed.passed_on > 0;
        let is_stored_at_once =
            is_accepted || is_exactly_once && self.has_stored_session(publisher);
        let needs_durable_ack = to.waits && !routed.retained_copies.contains(stream);
        let follows = || self.outboxes.has_unsent_of(peer, publisher.client_id_hash);
        if !(needs_durable_ack || is_linked && is_exactly_once && is_stored_at_once || follows()) {
            return false;
        }
        routed.retained_copies.remove(stream);
        // a late message for a moved session needs no new room: it had room in a queue or in another node's outbox
        let is_relayed = routed.only_recipient().is_some();
        if !is_relayed && let Err(reason) = self.make_outbox_room(peer, is_linked, is_accepted) {
            self.metrics.count_drop(reason);
            routed.refused |= needs_durable_ack || is_linked;
            return true;
        }
        let Some(id) = self.persistence.next_message_id(self.me) else {
            return false;
        };
        let serial = is_exactly_once.then(|| self.outboxes.serial(id));
        let mut entry = Entry::new(OutboxEntry {
            peer,
            id,
            serial: routed.will_serial(to.plain || serial.is_none()).or(serial),
            message: to
                .shared
                .map_or_else(|| corqtt_session::share(message), Arc::clone),
            publisher: publisher.client_id_hash,
            plain: to.plain,
            groups: to.groups.iter().map(|group| (*group).into()).collect(),
            passed_on: routed.passed_on,
            retained: to.retained,
            index: routed.index,
            only: routed.only_recipient().cloned(),
            at_ms: self.now.wall_ms,
        });
        entry.is_accepted = is_accepted;
        let stores = is_stored_at_once
            && (!self.persistence.is_full() || is_relayed || routed.ignores_full_store);
        if stores {
            routed.add_write();
        }
        if to.waits && !is_accepted {
            routed.outboxes.insert(stream);
        }
        // a lagging peer gets the entry at the end of the turn, once it is spilled
        let is_sent = is_linked && !self.outboxes.lagging().contains(stream);
        let stream = is_sent.then(|| &mut self.outbound[stream]);
        self.outboxes
            .push(entry, stores, self.me, stream, &mut self.persistence);
        true
    }

    /// Makes room in the outboxes of these streams for a message that can be refused, or counts a drop and returns false.
    /// Called before any subscriber gets the message: a refused MQTT 3 publisher sends it again and again, and subscribers
    /// would get it each time.
    pub(crate) fn outboxes_have_room(&mut self, streams: StreamSet) -> bool {
        let room = streams.iter().try_for_each(|stream| {
            let is_linked = self.cluster.replica().is_linked(stream);
            let peer = self.cluster.replica().nodes().behind(stream);
            peer.map_or(Ok(()), |peer| self.make_outbox_room(peer, is_linked, false))
        });
        room.map_err(|reason| self.metrics.count_drop(reason))
            .is_ok()
    }

    /// Resolves `waiter` when the entry just posted for `stream` is durable at the peer or in the store.
    pub(crate) fn await_outbox(&mut self, stream: ShardId, waiter: Waiter) {
        let peer = self.cluster.replica().nodes().behind(stream);
        if !peer.is_some_and(|peer| self.outboxes.await_last(peer, waiter)) {
            // the peer was just removed, and its stream is free or belongs to another node now
            self.persistence.wait(waiter);
        }
    }

    fn make_outbox_room(
        &mut self,
        peer: u64,
        is_linked: bool,
        is_accepted: bool,
    ) -> Result<(), DropReason> {
        let (outboxes, _, context) = self.outbox_parts();
        outboxes.make_room(peer, is_linked, is_accepted, context)
    }

    /// See [`Outboxes::handle_ack`].
    pub(crate) fn handle_outbox_ack(
        &mut self,
        ack: &CumulativeAck,
        resolved: &mut Vec<(Waiter, bool)>,
    ) {
        if let Some(peer) = self.cluster.replica().nodes().behind(ack.from) {
            let (outboxes, _, context) = self.outbox_parts();
            outboxes.handle_ack(peer, ack, resolved, context);
        }
    }

    /// See [`Outboxes::advance`].
    pub(crate) fn advance_outboxes(&mut self) {
        let (me, now_ms) = (self.me, self.now.wall_ms);
        let queues_refuse = self.limits.session().queue_full == QueueFull::Reject;
        let (outboxes, outbound, context) = self.outbox_parts();
        outboxes.advance(me, outbound, now_ms, queues_refuse, context);
    }

    /// See [`Outboxes::page_in`].
    pub(crate) fn page_outbox_in(&mut self, peer: u64, mut page: Page) {
        let passed = self.cluster.replica().passed();
        for (_, entry) in &mut page.entries {
            // The peer has been in sync since, and may already have dropped the tombstone of a later deletion.
            entry.retained.take_if(|stamp| stamp.time <= passed);
            if entry.message.payload.len() >= corqtt_session::SHARED_PAYLOAD_BYTES_MIN {
                entry.message = self.restored_message(entry.message.clone());
            }
        }
        let me = self.me;
        let (outboxes, _, context) = self.outbox_parts();
        outboxes.page_in(peer, me, page, context);
    }

    fn outbox_parts(&mut self) -> (&mut Outboxes, &mut OutboundStreams, OutboxContext<'_>) {
        let context = OutboxContext {
            limits: &self.config.mqtt.limits,
            // an entry does not say whether it is for an output
            keeps_accepted: self.node.outputs().has_refusing_subscriber(),
            replica: self.cluster.replica(),
            persistence: &mut self.persistence,
            drops: self.metrics.drops_mut(),
        };
        (&mut self.outboxes, &mut self.outbound, context)
    }
}
