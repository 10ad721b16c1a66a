// SPDX-License-Identifier: Apache-2.0
//! The record that a node stores in order to forward late messages for a session that has moved.

use std::ops::Range;
use std::sync::Arc;

use corqtt_codec::{Message, QoS, SHARE_PREFIX};
use corqtt_topics::Subscription;

/// Makes this node forward late messages for a session that has moved.
///
/// A session of the client on this node takes no QoS 1 or 2 message matched below `until` through a non-shared subscription,
/// because it gets those from another node. Messages for `filters` matched in `since..until` were this node's
/// responsibility, and are forwarded to wherever the session is now.
#[derive(Clone, Debug, PartialEq)]
pub struct ForwardingRecord {
    pub client_id: Arc<str>,
    /// Only messages matched from this Raft log index on are forwarded.
    pub since: u64,
    /// Only messages matched below this Raft log index are forwarded.
    pub until: u64,
    /// The session's filters with QoS above 0, without shared subscriptions; empty if the session was not on this node.
    pub filters: Vec<Box<str>>,
    /// Messages for the client that were found in the store's intent records, and are still to be forwarded.
    pub late: Vec<Arc<Message>>,
}

impl ForwardingRecord {
    /// The record for a session with these subscriptions, which this node held during `span` of the Raft log.
    pub fn new<'a>(
        client_id: Arc<str>,
        span: Range<u64>,
        subscriptions: impl Iterator<Item = (&'a str, Subscription)>,
    ) -> Self {
        let wanted = subscriptions
            .filter(|(filter, sub)| sub.qos > QoS::AtMostOnce && !filter.starts_with(SHARE_PREFIX));
        Self {
            client_id,
            since: span.start,
            until: span.end,
            filters: wanted.map(|(filter, _)| filter.into()).collect(),
            late: Vec::new(),
        }
    }
}
