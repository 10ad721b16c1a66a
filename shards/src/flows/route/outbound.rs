// SPDX-License-Identifier: Apache-2.0
//! Puts a message on the stream to another shard or node, behind an intent record where it needs one.

use std::sync::Arc;

use corqtt_codec::{MessageId, MessageRef, QoS};
use corqtt_port::routes::{Label, TRANSFER};
use corqtt_port::store::IntentRecord;
use corqtt_session::{DropReason, Outgoing, QueueFull};
use corqtt_topics::{Matches, Publisher, ShardId, Stamp, StreamSet};

use crate::persist::forwards::Forward;
use crate::routed::{Commits, Destination, Routed};
use crate::shard::Shard;
use crate::slot::SessionSlot;
use crate::waiter::Waiter;

impl Shard {
    /// Tells the other shards and the cluster what changed in the interest of this shard.
    pub(crate) fn spread_interest(&mut self) {
        for change in self.router.changes() {
            self.groups.handle_interest(change);
        }
        self.router.spread_changes(self.me, &mut self.outbound);
    }

    /// Resolves `waiter` once for each (stream, item) of `interest`, when the stream's receiver has applied that change.
    pub(crate) fn await_interest(&mut self, interest: &[(u8, u64)], waiter: Waiter) {
        for &(stream, item) in interest {
            self.outbound[ShardId(stream)].wait_done(item, waiter);
            self.metrics.waits_for_stream(ShardId(stream), item);
        }
    }

    /// Sends a message to another shard or a peer: at once, or once its intent record is durable.
    #[inline]
    pub(crate) fn forward(
        &mut self,
        to: Destination<'_>,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        let message = *outgoing.message();
        if self.waits_for_intent(to, message.qos, publisher, routed) {
            self.add_to_intent(to, outgoing, publisher, routed);
        } else {
            self.send_to_stream(to, &message, outgoing.id(), publisher, routed);
        }
    }

    /// Adds a shard to the message's intent record, so that the message goes there once the record is durable.
    pub(crate) fn add_to_intent(
        &self,
        to: Destination<'_>,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        let Some(id) = outgoing.id() else { return };
        let (index, only) = (routed.index, routed.only_recipient().cloned());
        let intent = routed.intent.get_or_insert_with(|| {
            Box::new(IntentRecord {
                id,
                message: outgoing.share(),
                publisher: publisher.client_id_hash,
                shards: 0,
                plain: 0,
                of: self.config.shards,
                groups: Vec::new(),
                retained: None,
                index,
                only,
            })
        });
        intent.shards |= to.stream.bit();
        if to.plain {
            intent.plain |= to.stream.bit();
        }
        let groups = to.groups.iter().map(|group| ((*group).into(), to.stream));
        intent.groups.extend(groups);
    }

    /// Whether the message goes to its destination only after a commit. That holds if `to.waits` is set and the message [needs an intent
    /// record](Self::needs_intent). It also holds for a QoS 2 message from a peer or a stored session that would overtake
    /// earlier ones that wait for their records. It never holds for a peer's stream or without a store.
    #[inline]
    fn waits_for_intent(
        &self,
        to: Destination<'_>,
        qos: QoS,
        publisher: Publisher,
        routed: &Routed,
    ) -> bool {
        self.persistence.has_store()
            && !self.config.is_node(to.stream)
            && (to.waits && self.needs_intent(qos, publisher, routed)
                || qos == QoS::ExactlyOnce
                    && (routed.passed_on > 0 || self.has_stored_session(publisher))
                    && self.persistence.forwards().has_any_for(to.stream.0))
    }

    /// Whether other shards' copies need an intent record, because nobody would deliver them after a crash. That holds for
    /// QoS 2 from a stored session, for a message with a dedup watermark, and for a QoS 1 or 2 move ([`Routed::is_move`])
    /// that [may be recorded](Self::may_record).
    pub(crate) fn needs_intent(&self, qos: QoS, publisher: Publisher, routed: &Routed) -> bool {
        qos == QoS::ExactlyOnce && self.has_stored_session(publisher)
            || routed.commits == Commits::OneWithWatermark
            // with a full store, the message would wait for its record indefinitely
            || qos > QoS::AtMostOnce && routed.is_move() && self.may_record(routed)
    }

    /// A full store takes an intent record only for a peer's message, whose sender may have acknowledged it already.
    fn may_record(&self, routed: &Routed) -> bool {
        !self.persistence.is_full() || routed.passed_on > 0
    }

    pub(crate) fn has_stored_session(&self, publisher: Publisher) -> bool {
        publisher
            .client
            .is_some_and(|client| self.sessions[SessionSlot::of(client)].session.is_durable())
    }

    /// Sends a message to a shard or peer, possibly through an outbox, or drops it if there is no room. Returns true if it
    /// went straight onto the stream as the last item, and nobody waits for that item.
    pub(crate) fn send_to_stream(
        &mut self,
        to: Destination<'_>,
        message: &MessageRef<'_>,
        id: Option<MessageId>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> bool {
        let is_node = self.config.is_node(to.stream);
        self.outbound
            .make_room(to.stream, routed.retained.is_some());
        let waits = to.waits && message.qos > QoS::AtMostOnce;
        if is_node
            && self.persistence.has_store()
            && message.qos > QoS::AtMostOnce
            && self.post_to_outbox(to, message, publisher, routed)
        {
            return false;
        }
        let publisher = publisher.client_id_hash;
        let is_linked = self.is_reachable(to.stream);
        let lacks_memory = is_node
            && message.qos == QoS::AtMostOnce
            && to.retained.is_none()
            && !self.has_memory_for_stream(to.stream);
        let stream = &mut self.outbound[to.stream];
        let is_full = if is_node && is_linked && message.qos > QoS::AtMostOnce {
            // backpressure slows this node's clients, so only messages from other sources need a limit on a live peer's
            // stream
            (routed.is_move() || routed.passed_on > 0) && stream.is_overfull()
        } else {
            // messages that nobody waits for use at most half of the stream to a peer that is down, which leaves room for
            // those of persistent sessions
            lacks_memory || stream.is_full() || !is_linked && !waits && stream.is_half_full()
        };
        if is_full
            && (is_node || message.qos == QoS::AtMostOnce)
            && routed.only_recipient().is_none()
        {
            self.metrics.count_drop(DropReason::LaneFull);
            if is_node && to.retained.is_some() {
                self.cluster.replica().missed(to.stream);
            }
            // a message that the peer was only to retain is not refused: the nodes later compare their retained messages and
            // repair the loss
            let is_reported = waits || is_linked && message.qos > QoS::AtMostOnce;
            routed.refused |= to.has_subscribers() && is_reported;
            return false;
        }
        // nobody waits for a peer's message that goes on to a peer, or two nodes that pass messages to each other could
        // deadlock
        let is_passed_on = is_node && routed.passed_on > 0;
        let waits = waits && !is_passed_on;
        let name = id.map(|id| (id, false));
        let item = stream.push_publish(
            self.me, message, publisher, to.plain, to.groups, waits, name,
        );
        let label = match routed.will_serial(true) {
            // a serial (dedup number) is valid only between its sender and this node, so it is not passed to another peer
            None => routed
                .label
                .clone()
                .filter(|label| !is_node || label.serial.is_none()),
            serial => Some(Arc::new(Label {
                serial,
                ..Label::default()
            })),
        };
        stream.label_last(routed.index, label);
        if routed.passed_on > 0 {
            stream.pass_on_last(routed.passed_on);
        }
        if let Some(stamp) = to.retained {
            stream.retain_last(stamp);
        }
        if waits {
            routed.awaited.push((to.stream.0, item));
        }
        !waits
    }

    /// Whether a QoS 1 or 2 publisher waits for the ack of that shard or peer. It waits if persistent sessions there want the
    /// message, and with `queue-full: reject` for any shard of this node.
    pub(super) fn is_awaited(&self, matches: &Matches, shard: ShardId) -> bool {
        matches.persistent_streams().contains(shard) || self.hears_refusals(shard)
    }

    pub(super) fn hears_refusals(&self, shard: ShardId) -> bool {
        let rejects = self.config.mqtt.session.queue_full == QueueFull::Reject;
        rejects && shard.0 < self.config.shards
    }

    /// This node's shards and the peers whose links are up.
    pub(crate) fn reachable(&self) -> StreamSet {
        self.config.local_shards() | self.cluster.replica().linked_streams()
    }

    #[inline]
    pub(super) fn is_reachable(&self, stream: ShardId) -> bool {
        stream.0 < self.config.shards || self.cluster.replica().is_linked(stream)
    }

    /// Forwards `routed.intent` under a new message id, with an intent record of its own. The receiving shards treat it as
    /// the broker's own message, which has no publisher to repeat it.
    pub(crate) fn forward_with_own_intent(&mut self, routed: &mut Routed) {
        if let Some(mut intent) = routed.intent.take() {
            intent.id = self
                .persistence
                .next_message_id(self.me)
                .unwrap_or(intent.id);
            if intent.publisher > TRANSFER {
                // its publisher is acknowledged, so a queue that refuses has to take it
                let rejects = self.config.mqtt.session.queue_full == QueueFull::Reject;
                intent.publisher = if rejects { TRANSFER } else { 0 };
            }
            self.forward_with_intent(*intent, routed, routed.retained, None);
            routed.add_write();
        }
    }

    /// Writes an intent record without a publisher if the store [takes it](Self::may_record), and forwards its message after
    /// the next commit.
    pub(super) fn forward_with_intent(
        &mut self,
        intent: IntentRecord,
        routed: &Routed,
        retained: Option<Stamp>,
        label: Option<Arc<Label>>,
    ) {
        let recorded = self.may_record(routed);
        if recorded {
            self.persistence.push_intent(&intent, label.as_deref());
        }
        self.persistence.forward(Forward {
            intent,
            waiter: None,
            recorded,
            retained,
            label,
            passed_on: routed.passed_on,
        });
    }
}
