// SPDX-License-Identifier: Apache-2.0
//! What a shard needs in order to tell whether a retained will that was held up must yield to a later connection's message.

use std::collections::BTreeMap;
use std::sync::Arc;

use corqtt_port::routes::RetainedKey;
use corqtt_session::Will;
use corqtt_topics::Stamp;

use crate::recent::Recent;
use crate::slot::ConnectionSlot;

/// For at least this many topics, a shard remembers the connection that has last retained a message.
const TOPICS_KEPT: usize = 7168;

/// A will that waits to hear what is retained on its topic.
#[derive(Debug)]
pub(crate) struct HeldWill {
    pub(crate) client_id: Arc<str>,
    pub(crate) will: Will,
    /// The will yields to the message of a connection that began after this (ms of the wall clock).
    pub(crate) held_since_ms: u64,
    /// The will's timestamp, unless the topic has a newer one.
    pub(crate) stamp: Stamp,
}

#[derive(Debug, Default)]
pub(crate) struct HeldWills {
    /// By the number in their request. Bounded by the wills that the cluster has assigned to this node.
    asking: BTreeMap<u64, HeldWill>,
    next: u64,
    /// By the hash of a topic: when the new connection began whose retained message has last passed this shard (ms).
    publishers: Recent<u64, TOPICS_KEPT>,
}

impl HeldWills {
    /// Whether a request for retained messages is a will's. No connection has the slot of its key.
    pub(crate) fn is_key(key: RetainedKey) -> bool {
        ConnectionSlot::of(key.connection) == ConnectionSlot::NONE
    }

    /// Keeps a will until its request is answered. Returns the key for that request.
    pub(crate) fn insert(&mut self, will: HeldWill) -> RetainedKey {
        self.next += 1;
        self.asking.insert(self.next, will);
        RetainedKey {
            connection: ConnectionSlot::NONE.key(0),
            number: self.next,
        }
    }

    pub(crate) fn remove(&mut self, key: RetainedKey) -> Option<HeldWill> {
        self.asking.remove(&key.number)
    }

    pub(crate) fn record_publisher(&mut self, topic_hash: u64, connected_at_ms: u64) {
        self.publishers.insert(topic_hash, connected_at_ms);
    }

    /// When the connection began that [`Self::record_publisher`] has last named for the topic.
    pub(crate) fn publisher_connected_at_ms(&self, topic_hash: u64) -> Option<u64> {
        self.publishers.get(topic_hash).copied()
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.asking.values().all(|held| held.will.message.retain));
    }
}
