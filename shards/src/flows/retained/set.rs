// SPDX-License-Identifier: Apache-2.0
//! Sets and clears retained messages, within their limits.

use std::sync::Arc;

use corqtt_codec::{Message, QoS, TopicName};
use corqtt_port::routes::Label;
use corqtt_session::{Cause, DropReason, Outgoing};
use corqtt_topics::{Publisher, ShardId, Stamp};

use crate::limited::Limited;
use crate::node::shares::RetainedTotals;
use crate::routed::{Destination, Routed, Source};
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// Units of work for setting a retained message.
const RETAIN_WORK: i64 = 16;

/// The same message without a payload, which clears its topic.
pub(crate) fn cleared(message: Arc<Message>) -> Arc<Message> {
    Arc::new(Message {
        payload: bytes::Bytes::new(),
        expires_at_ms: None,
        ..Arc::unwrap_or_clone(message)
    })
}

impl Shard {
    /// The shard that keeps a topic's retained message.
    pub(crate) fn retained_shard(&self, topic: &str) -> usize {
        self.shard_of(topic) as usize
    }

    /// Retains a message on this node, and returns the timestamp for the peers' copies. Returns `None` if this shard keeps
    /// the topic and has no room. Another shard's refusal comes later, with its ack.
    pub(crate) fn retain(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        source: Source,
        stamp: Option<Stamp>,
        routed: &mut Routed,
    ) -> Option<Stamp> {
        self.outbound.begin_retained();
        let (message, is_will) = (outgoing.share(), routed.is_move());
        let mut stamp = stamp
            .or_else(|| self.presence_stamp(SessionSlot::of(publisher.client?), &message))
            .unwrap_or_else(|| self.cluster.replica().stamp());
        if let Some(client) = publisher.client {
            if self.cluster.is_on() || self.cluster.replica().held_wills().since_ms().is_some() {
                stamp = self.with_connection_age(stamp, SessionSlot::of(client));
                self.record_retained_by(&message.topic, stamp);
            }
            self.sessions[SessionSlot::of(client)]
                .session
                .note_retained(message.topic.as_str(), stamp.time);
            self.skip_own_retained(SessionSlot::of(client), outgoing.message().topic, stamp);
        }
        let shard = self.retained_shard(&message.topic);
        let is_node_local = corqtt_topics::is_node_local(&message.topic);
        // notes that the topic's shard will have retained messages, so that SUBACKs wait for its pages; not for `$SYS`
        if !is_node_local {
            self.node.holders.add(ShardId(shard as u8), &message.topic);
        }
        let is_sure = self.reserve_retained(&message);
        if shard == usize::from(self.me.0) {
            if self.retain_here(message, stamp, is_will) {
                if self.persistence.has_store() {
                    routed.add_write();
                }
                if routed.is_move() {
                    // nobody would send a will again
                    self.persistence.batch_mut().set_urgent();
                }
            } else {
                routed.refused = true;
                return None;
            }
        } else {
            let qos = message.qos;
            let item =
                self.outbound[ShardId(shard as u8)].push_retain(self.me, message, stamp, is_will);
            if !is_sure {
                let copies = self.access.tenancy().copies();
                copies.defer(ShardId(shard as u8), item, outgoing.share(), stamp);
            }
            // whoever gets an answer waits for that shard's ack, which says that the message is retained or refused
            if qos > QoS::AtMostOnce || source == Source::Operator {
                routed.awaited.push((shard as u8, item));
            }
            // The copy was sent at once, so that new subscribers get it. But a crash may lose it, and nobody would retain a
            // repeated QoS 2 message or a will again. The intent record therefore lists the retaining shard too.
            let is_moved = routed.is_move() && !is_node_local && !self.persistence.is_full();
            if self.persistence.has_store()
                && (is_moved || self.needs_intent(qos, publisher, routed))
            {
                let to = Destination::new(ShardId(shard as u8));
                self.add_to_intent(to, outgoing, publisher, routed);
                if let Some(intent) = &mut routed.intent {
                    intent.retained = Some(stamp);
                }
            }
        }
        Some(stamp)
    }

    /// Retains a peer's message on this node. A limit here does not refuse the publisher. The durable ack to the peer means
    /// that every later subscriber here gets the message, unless there was no room for it.
    pub(crate) fn retain_copy(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        stamp: Stamp,
        routed: &mut Routed,
    ) {
        self.outbound.begin_retained();
        self.cluster.replica().saw(stamp);
        let mut message = outgoing.share();
        let is_will = routed.label.as_deref().and_then(Label::will).is_some();
        let has_expired = |at_ms| at_ms <= self.now.wall_ms;
        if message.expires_at_ms.is_some_and(has_expired) {
            // an expired message still removes the one that it replaced
            message = cleared(message);
        }
        let shard = self.retained_shard(&message.topic);
        self.node.holders.add(ShardId(shard as u8), &message.topic);
        if shard == usize::from(self.me.0) {
            let is_retained = self.retain_here(message, stamp, is_will);
            routed.stored |= is_retained && self.persistence.has_store();
        } else {
            let item =
                self.outbound[ShardId(shard as u8)].push_retain(self.me, message, stamp, is_will);
            routed.awaited.push((shard as u8, item));
            routed.retained_copies.insert(ShardId(shard as u8));
        }
    }

    /// Retains a message on this shard. Returns false if a limit or the store has no room for it.
    pub(crate) fn retain_here(
        &mut self,
        message: Arc<Message>,
        stamp: Stamp,
        is_will: bool,
    ) -> bool {
        // an earlier birth would give a host the wrong metrics, and the value before a will says that its client is online
        let outdates = self.is_reserved_for_births(&message.topic)
            || is_will && self.persistence.is_full() && self.config.nodes == 0;
        let outdating = outdates.then(|| message.clone());
        let is_retained = self.retain_within_limits(message, stamp, is_will);
        if let Some(message) = outdating.filter(|_| !is_retained) {
            self.retain_within_limits(cleared(message), stamp, is_will);
        }
        is_retained
    }

    /// Whether the store takes a retained message. A full store lets a will replace its client's `online`. That of a node
    /// without a majority only counts as full, and takes any replacement.
    fn store_takes_retained(&self, message: &Message, is_will: bool) -> bool {
        let topic = TopicName::trusted(&message.topic);
        self.persistence.has_room_for_retained()
            || (is_will || self.fence.is_cut_off())
                && self.persistence.batch().has_room_for_retained()
                && self.retained.get(topic, self.now.wall_ms).is_some()
    }

    fn retain_within_limits(&mut self, message: Arc<Message>, stamp: Stamp, is_will: bool) -> bool {
        self.budget.spend(RETAIN_WORK);
        let is_node_local = corqtt_topics::is_node_local(&message.topic);
        let is_limited = self.is_retaining_limited(&message);
        if is_limited && let Err(limit) = self.room_for_retained(&message, stamp) {
            self.report_limit_reached(limit, &message.topic);
            self.record_subject_cause(Cause::RetainedLimit, 1, &message.topic, limit.name());
            return false;
        }
        let tenant = self.tenant_of_topic(&message.topic);
        if tenant
            .as_ref()
            .is_some_and(|tenant| !self.tenant_retains(tenant, &message, stamp))
        {
            return false;
        }
        // `$SYS` messages are not stored, because they are published again after a restart
        let is_stored = self.persistence.has_store() && !is_node_local;
        if is_stored && !message.payload.is_empty() && !self.store_takes_retained(&message, is_will)
        {
            self.metrics.count_drop(DropReason::StoreFull);
            return false;
        }
        // removing an existing message frees room, but removals of absent ones are unbounded
        if is_stored
            && message.payload.is_empty()
            && self.persistence.batch().is_overfull()
            && self
                .retained
                .get(TopicName::trusted(&message.topic), self.now.wall_ms)
                .is_none()
        {
            self.metrics.count_drop(DropReason::StoreFull);
            return false;
        }
        let before = self.retained.bytes();
        let is_latest = self.retained.set(message.clone(), stamp);
        if let Some(tenant) = tenant {
            tenant.meter_retained(before, self.retained.bytes());
        }
        // the store does not compare timestamps, so it gets only what the table here has accepted as the latest
        if is_latest && is_stored {
            self.persistence.push_retained(message, stamp);
        }
        self.share_retained();
        true
    }

    /// Whether a limit on retained messages or on memory has to be checked for this message.
    fn is_retaining_limited(&self, message: &Message) -> bool {
        let held = || self.node.shares.retained().memory_bytes;
        let has_memory = || {
            !self.limits.memory().is_limited()
                || self
                    .memory_for_retained(held(), message, message.size())
                    .is_ok()
        };
        !corqtt_topics::is_node_local(&message.topic)
            && (self.config.mqtt.limits.retained() || !has_memory())
    }

    /// Removes an expired retained message from the store.
    pub(crate) fn forget_stored(&mut self, message: Arc<Message>, stamp: Stamp) {
        if self.persistence.has_store() && !corqtt_topics::is_node_local(&message.topic) {
            self.persistence.push_retained(cleared(message), stamp);
        }
    }

    fn room_for_retained(&self, message: &Message, stamp: Stamp) -> Result<(), Limited> {
        // the topic is looked up only near a limit
        self.room_for_growth(message, 1, message.size())
            .or_else(|_| match self.retained.growth(message, stamp) {
                (0, 0) => Ok(()),
                (messages, bytes) => self.room_for_growth(message, messages, bytes),
            })
    }

    fn room_for_growth(
        &self,
        message: &Message,
        messages: usize,
        bytes: usize,
    ) -> Result<(), Limited> {
        let held = self.node.shares.retained();
        let exceeds = |held: u64, more: usize, maximum: u64| {
            maximum > 0 && more > 0 && held.saturating_add(more as u64) > maximum
        };
        let limits = &self.config.mqtt.limits;
        if exceeds(held.messages, messages, limits.retained_messages_max) {
            return Err(Limited::RetainedMessages);
        }
        if exceeds(held.bytes, bytes, limits.retained_bytes_max) {
            return Err(Limited::RetainedBytes);
        }
        self.memory_for_retained(held.memory_bytes, message, bytes)
    }

    /// Tells the other shards how much is retained here.
    pub(crate) fn share_retained(&self) {
        let holds = RetainedTotals {
            messages: self.retained.of_clients() as u64,
            bytes: self.retained.bytes_of_clients() as u64,
            memory_bytes: self.retained.memory_bytes() as u64,
        };
        let me = usize::from(self.me.0);
        self.node.shares.set_retained(me, holds);
    }
}
