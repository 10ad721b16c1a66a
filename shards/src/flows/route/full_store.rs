// SPDX-License-Identifier: Apache-2.0
//! Refuses a message that a full store would have to keep, before any subscriber gets it. Otherwise the subscribers that need
//! no store would get it with each of its publisher's attempts.

use corqtt_codec::{MessageRef, QoS, TopicName};
use corqtt_port::routes::Publish;
use corqtt_session::DropReason;
use corqtt_topics::{Hit, Matches, Publisher, StreamSet};

use crate::shard::Shard;
use crate::slot::SessionSlot;

impl Shard {
    /// Whether a message with these `matches` is refused, which is then counted. Only for a full store.
    #[cold]
    #[inline(never)]
    pub(super) fn full_store_refuses(
        &mut self,
        message: &MessageRef<'_>,
        matches: &Matches,
    ) -> bool {
        let refuses = message.qos > QoS::AtMostOnce
            && (self.is_stored_as_retained(message)
                || self.has_stored_subscriber(matches)
                || matches.groups_left.is_some()
                || (matches.groups.iter()).any(|group| self.stores_for_group(group, message))
                || self.stores_for_sink(message));
        if refuses {
            self.metrics.count_drop(DropReason::StoreFull);
        }
        refuses
    }

    /// Whether a store that has become full still takes a client's message from another shard. That shard has found room, and
    /// has given the message to its own subscribers.
    #[inline]
    pub(super) fn was_admitted(&self, publish: &Publish) -> bool {
        self.persistence.is_full() && publish.has_publisher() && !self.persistence.is_stalled()
    }

    /// Whether a subscriber outside shared groups needs this node's store: for its session, or for the outbox to a peer that
    /// is down.
    pub(crate) fn has_stored_subscriber(&self, matches: &Matches) -> bool {
        let is_stored = |hit: &Hit| {
            let state = &self.sessions[SessionSlot::of(hit.client)].session;
            hit.qos > QoS::AtMostOnce && state.is_durable()
        };
        let linked = self.reachable() - self.config.local_shards();
        !(matches.persistent_streams() - linked).is_empty() || matches.hits.iter().any(is_stored)
    }

    fn is_stored_as_retained(&self, message: &MessageRef<'_>) -> bool {
        message.retain
            && !message.payload.bytes.is_empty()
            && !corqtt_topics::is_node_local(message.topic.as_str())
    }

    fn stores_for_sink(&mut self, message: &MessageRef<'_>) -> bool {
        // a sink gets no copy of a message that only clears its topic
        let is_copied = !message.retain || !message.payload.bytes.is_empty();
        let Some(captures) = self.observers.captures().filter(|_| is_copied) else {
            return false;
        };
        let (topics, mut sinks) = (captures.topics_for(message.topic), Matches::default());
        topics.iter().any(|topic| {
            let copy = MessageRef {
                topic: TopicName::trusted(topic),
                retain: false,
                ..*message
            };
            self.router
                .matches_plain(&copy, Publisher::default(), StreamSet::ALL, &mut sinks);
            self.has_stored_subscriber(&sinks)
        })
    }
}
