// SPDX-License-Identifier: Apache-2.0
//! What happened on a shard, for a program that embeds the shards. The Kafka bridge has [its own port](crate::bridge).

use std::sync::Arc;

use corqtt_codec::{Message, ReasonCode, Version};

/// Shard to the embedding program. Events are created only while that program listens. The mailbox is not bounded, so the
/// program must keep up; nobody retries.
#[derive(Clone, Debug)]
pub enum Event {
    /// CONNACK with success was sent.
    Connected {
        client_id: Arc<str>,
        username: Option<Arc<str>>,
        /// The client's `ip:port`, or `unix`.
        remote: Arc<str>,
        version: Version,
        /// The Clean Start flag.
        clean: bool,
    },
    /// The connection of a session ended.
    Disconnected {
        client_id: Arc<str>,
        reason: ReasonCode,
    },
    /// A client's message was routed. Another shard or node may still refuse it.
    Published {
        client_id: Arc<str>,
        message: Arc<Message>,
    },
    /// A client was granted these filters.
    Subscribed {
        client_id: Arc<str>,
        /// Including any `$share/GROUP/`.
        filters: Vec<Box<str>>,
    },
    /// A client's UNSUBSCRIBE named these filters, whether or not it had subscribed to them.
    Unsubscribed {
        client_id: Arc<str>,
        /// Including any `$share/GROUP/`.
        filters: Vec<Box<str>>,
    },
}
