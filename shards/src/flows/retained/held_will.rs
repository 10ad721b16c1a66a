// SPDX-License-Identifier: Apache-2.0
//! Lets a retained will that was held up yield to a message that a later connection has retained on its topic.
//!
//! ```text
//!  held up ─► the topic's shard: whose message is retained? ─► a later connection's ─► dropped on every node
//!                                                           └► any other ─► published with an earlier timestamp
//! ```
//!
//! A later connection's message may still be on its way during that check. The earlier timestamp then keeps the will from
//! replacing it, and each shard that the message has passed drops the will.

use std::sync::Arc;

use corqtt_codec::Message;
use corqtt_port::held_wills::{AGE_MS_MAX, connected_at_ms, time_ms, with_connection_age};
use corqtt_port::routes::{RetainedAsk, RetainedPage};
use corqtt_session::Will;
use corqtt_topics::{Cursor, ShardId, Stamp};

use crate::event_loop::message::ToShard;
use crate::mqtt::held_wills::HeldWill;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// The longest time that a retained message is assumed to take from one node to another (ns).
const IN_TRANSIT_NS: u64 = 1_000_000_000;
/// A shard remembers only the retained messages that a connection sends within this time, as devices do after CONNACK (ms).
const NEW_CONNECTION_MS: u64 = 60_000;

impl Shard {
    /// Adds the age of a client's connection to the timestamp of a message that the client retains.
    pub(crate) fn with_connection_age(&self, stamp: Stamp, session: SessionSlot) -> Stamp {
        let entry = &self.sessions[session];
        // `connected_at_wall_ms` wraps after 49 days
        let is_old = entry.activity.connected_at_ms + AGE_MS_MAX < self.now.wall_ms;
        if is_old {
            return stamp;
        }
        let age_ms = (time_ms(stamp) as u32).wrapping_sub(entry.connected_at_wall_ms);
        with_connection_age(stamp, age_ms.into())
    }

    /// Remembers a new connection's retained message that passes this shard, for [`Self::is_will_overtaken`].
    pub(crate) fn record_retained_by(&mut self, topic: &str, stamp: Stamp) {
        if let Some(at_ms) = connected_at_ms(stamp)
            && time_ms(stamp) < at_ms + NEW_CONNECTION_MS
            && self.cluster.replica().held_wills().since_ms().is_some()
        {
            let hash = self.sessions.hash(topic);
            self.held_wills.record_publisher(hash, at_ms);
        }
    }

    /// Whether this shard has passed on a retained message whose connection began after the will's timestamp.
    pub(crate) fn is_will_overtaken(&self, topic: &str, stamp: Stamp) -> bool {
        let hash = self.sessions.hash(topic);
        let at_ms = self.held_wills.publisher_connected_at_ms(hash);
        at_ms.is_some_and(|at_ms| at_ms > time_ms(stamp))
    }

    /// Asks the shard of a held-up will's topic for the timestamp of its retained message.
    pub(crate) fn check_held_will(&mut self, client_id: Arc<str>, will: Will, held_since_ms: u64) {
        let replica = self.cluster.replica();
        let stamp = replica.stamp_at(replica.stamp().time.saturating_sub(IN_TRANSIT_NS));
        let topic: Arc<str> = will.message.topic.as_str().into();
        let to = ShardId(self.retained_shard(&topic) as u8);
        let subscription = self.held_wills.insert(HeldWill {
            client_id,
            will,
            held_since_ms,
            stamp,
        });
        let ask = RetainedAsk {
            reply_to: self.me,
            subscription,
            filter: topic,
            cursor: Cursor::new(),
        };
        if to == self.me {
            self.ask_retained(ask);
        } else {
            self.outbound[to].send(ToShard::RetainedAsk(ask));
        }
    }

    /// The answer to [`Self::check_held_will`]. Only its timestamp counts, which may be that of a deletion.
    pub(super) fn page_for_held_will(&self, ask: &RetainedAsk) -> RetainedPage {
        let stamp = self.retained.last_stamp(&ask.filter);
        let found = stamp.map(|stamp| (Arc::new(Message::placeholder()), stamp));
        RetainedPage {
            from: self.me,
            subscription: ask.subscription,
            messages: found.into_iter().collect(),
            next: None,
        }
    }

    /// Publishes or drops the will that has waited for `page`.
    pub(super) fn decide_held_will(&mut self, page: &RetainedPage) {
        let Some(held) = self.held_wills.remove(page.subscription) else {
            return;
        };
        let mut stamp = held.stamp;
        if let Some(&(_, retained)) = page.messages.first() {
            if connected_at_ms(retained).is_some_and(|at_ms| at_ms > held.held_since_ms) {
                // the will's own node may be cut off, and have published a copy that is yet to arrive
                self.supersede_wills(held.client_id.clone(), vec![held.will.name]);
            }
            stamp.time = stamp.time.max(retained.time + 1);
            self.cluster.replica().saw(stamp);
        }
        self.release_will(held.client_id, held.will, Some(stamp));
    }
}
