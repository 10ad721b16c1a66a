// SPDX-License-Identifier: Apache-2.0
//! Sets and clears retained messages, within their limits.

use std::sync::Arc;

use corqtt_codec::{Message, QoS, TopicName};
use corqtt_session::{DropReason, Outgoing};
use corqtt_topics::{Publisher, ShardId, Stamp};

use crate::limits::limited::Limited;
use crate::limits::shares::RetainedTotals;
use crate::route::outbound::add_to_intent;
use crate::route::routed::Routed;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// What keeping a retained message costs, in packets or deliveries.
const RETAIN_WORK: i64 = 16;

/// The removal of a retained message.
fn cleared(message: Arc<Message>) -> Arc<Message> {
    Arc::new(Message {
        payload: bytes::Bytes::new(),
        expires_at_ms: None,
        ..Arc::unwrap_or_clone(message)
    })
}

impl Shard {
    /// The shard that keeps a topic's retained message.
    pub(crate) fn retained_shard(&self, topic: &str) -> usize {
        (self.sessions.hash(topic) % u64::from(self.config.shards)) as usize
    }

    /// On this node; others get copies with that stamp. `None`: a limit refused it here, and they get none. Where another shard
    /// has the topic, that is not known yet.
    pub(crate) fn retain(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        stamp: Option<Stamp>,
        routed: &mut Routed,
    ) -> Option<Stamp> {
        let stamp = stamp.unwrap_or_else(|| self.cluster.replica().stamp());
        let message = outgoing.keep();
        if let Some(client) = publisher.client {
            self.sessions[SessionSlot::of(client)]
                .session
                .note_retained(message.topic.as_str(), stamp.time);
        }
        let shard = self.retained_shard(&message.topic);
        let is_system = corqtt_topics::is_system(&message.topic);
        // who subscribes to what the broker says of itself does not wait for it
        if !is_system {
            self.limits.shares().will_retain(shard);
        }
        if shard == usize::from(self.me.0) {
            if self.retain_here(message, stamp) {
                routed.stored |= self.persistence.has_store();
                routed.needs_commit |= self.persistence.has_store();
            } else {
                routed.refused = true;
                return None;
            }
        } else {
            let qos = message.qos;
            let item = self.outbound[ShardId(shard as u8)].push_retain(self.me, message, stamp);
            // kept, or refused by a limit: that shard knows, and behind its mark whoever subscribes gets it
            if qos > QoS::AtMostOnce {
                routed.awaited.push((shard as u8, item));
            }
            // it goes at once, so that who subscribes now gets it. But a repeat after a crash is not retained again, so the
            // record says that it is to be, until that shard has heard of the record: behind what it retains. A will is no more
            // in the store from now on, whatever its QoS
            let is_moved = routed.is_move && !is_system && !self.persistence.is_full();
            if self.persistence.has_store()
                && (is_moved || self.needs_intent(qos, publisher, routed))
            {
                let (shard, of) = (shard as u8, self.config.shards);
                add_to_intent(outgoing, publisher, shard, false, &[], routed, of);
                if let Some(intent) = &mut routed.intent {
                    intent.retained = Some(stamp);
                }
            }
        }
        Some(stamp)
    }

    /// Another node retains a message, and so does this one, unless a limit here refuses it: that is not its publisher's matter.
    /// Its mark says that whoever subscribes here from then on gets it.
    pub(crate) fn retain_copy(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        stamp: Stamp,
        routed: &mut Routed,
    ) {
        self.cluster.replica().saw(stamp);
        let mut message = outgoing.keep();
        let has_expired = |at_ms| at_ms <= self.now.wall_ms;
        if message.expires_at_ms.is_some_and(has_expired) {
            // what it replaced is over too
            message = cleared(message);
        }
        let shard = self.retained_shard(&message.topic);
        self.limits.shares().will_retain(shard);
        if shard == usize::from(self.me.0) {
            let is_retained = self.retain_here(message, stamp);
            routed.stored |= is_retained && self.persistence.has_store();
        } else {
            let item = self.outbound[ShardId(shard as u8)].push_retain(self.me, message, stamp);
            routed.awaited.push((shard as u8, item));
            routed.retained_copies |= ShardId(shard as u8).bit();
        }
    }

    /// False: a limit leaves no room for it.
    pub(crate) fn retain_here(&mut self, message: Arc<Message>, stamp: Stamp) -> bool {
        self.budget.spend(RETAIN_WORK);
        let is_system = corqtt_topics::is_system(&message.topic);
        let is_limited = self.is_retaining_limited(&message);
        if is_limited && let Err(limit) = self.room_for_retained(&message, stamp) {
            self.limited(limit, &message.topic);
            return false;
        }
        // what the broker says of itself is said anew after a restart
        let is_stored = self.persistence.has_store() && !is_system;
        if is_stored && !message.payload.is_empty() && !self.persistence.has_room_for_retained() {
            self.metrics.count_drop(DropReason::StoreFull);
            return false;
        }
        // a removal takes less than what it removes; of nothing there may be any number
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
        // the store takes what it is told, and is told only of what is newer than what was here
        if self.retained.set(message.clone(), stamp) && is_stored {
            self.persistence.push_retained(message, stamp);
        }
        self.share_retained();
        true
    }

    /// There are limits that a message may reach when it is retained.
    fn is_retaining_limited(&self, message: &Message) -> bool {
        let held = || self.limits.shares().retained().memory_bytes;
        let has_memory = || {
            !self.limits.memory().is_limited()
                || self
                    .memory_for_retained(held(), message, message.size())
                    .is_ok()
        };
        !corqtt_topics::is_system(&message.topic)
            && (self.config.limits.retained() || !has_memory())
    }

    /// A retained message has expired: the store has it no longer than this shard.
    pub(crate) fn forget_stored(&mut self, message: Arc<Message>, stamp: Stamp) {
        if self.persistence.has_store() && !corqtt_topics::is_system(&message.topic) {
            self.persistence.push_retained(cleared(message), stamp);
        }
    }

    fn room_for_retained(&self, message: &Message, stamp: Stamp) -> Result<(), Limited> {
        let (messages, bytes) = self.retained.growth(message, stamp);
        if (messages, bytes) == (0, 0) {
            return Ok(());
        }
        let held = self.limits.shares().retained();
        let exceeds = |held: u64, more: usize, maximum: u64| {
            maximum > 0 && more > 0 && held.saturating_add(more as u64) > maximum
        };
        let limits = &self.config.limits;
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
        self.limits.shares().set_retained(me, holds);
    }
}
