// SPDX-License-Identifier: Apache-2.0
//! The shards' block of the settings. The row of a key in the table of settings names its field here.

use std::time::Duration;

use corqtt_codec::{QoS, Version};

use crate::outputs::OutputLimits;
use crate::publisher_names::NamedTopics;

use super::groups::GroupSettings;

/// What the shards offer their clients, and what they allow them. A reload replaces it as a whole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MqttSettings {
    pub capabilities: Capabilities,
    pub options: Options,
    /// Bounds of each session.
    pub session: corqtt_session::Limits,
    pub limits: Limits,
    pub groups: GroupSettings,
    /// The topics whose messages name their publisher.
    pub named_topics: NamedTopics,
}

/// A stored message is in memory up to this many times at once: as a packet, a message, a row and a page.
const MESSAGE_COPIES: u64 = 4;

impl MqttSettings {
    /// Lowers the default of the largest packet to what fits into `memory-max`.
    pub fn fit_packets_to_memory(&mut self) {
        let fitting = u32::try_from(self.limits.memory_bytes_max / MESSAGE_COPIES);
        if let Ok(fitting @ 1..) = fitting
            && self.options.fits_packets_to_memory
        {
            self.capabilities.packet_bytes_max = self.capabilities.packet_bytes_max.min(fitting);
        }
    }
}

/// What the broker offers; where 5.0 has a property for it, CONNACK says so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// The longest Message Expiry Interval, which a message without one gets too; 0: no limit.
    pub message_expiry_max_secs: u32,
    /// A longer Session Expiry Interval is cut to this.
    pub session_expiry_max_secs: u32,
    /// The largest packet that is accepted; 0: the protocol's own limit.
    pub packet_bytes_max: u32,
    /// The same for a connection that has not logged in, if `packet_bytes_max` is not lower.
    pub packet_bytes_max_before_login: u32,
    /// Highest QoS that is accepted and granted.
    pub maximum_qos: QoS,
    /// RETAIN may be set.
    pub retain: bool,
    /// Filters may have wildcards.
    pub wildcards: bool,
    /// SUBSCRIBE may have an identifier.
    pub subscription_ids: bool,
    /// Shared subscriptions are allowed.
    pub shared: bool,
    /// Lowest version that may connect.
    pub minimum_version: Version,
    /// A 5.0 client that asks for a longer keep-alive, or for none, gets this one; 0: no limit.
    pub keep_alive_max_secs: u16,
}

impl Capabilities {
    /// The expiry that a message gets if its publisher asks for `asked`.
    #[must_use]
    pub fn expiry_secs(&self, asked: Option<u32>) -> Option<u32> {
        match self.message_expiry_max_secs {
            0 => asked,
            max => Some(asked.map_or(max, |secs| secs.min(max))),
        }
    }
}

impl Default for Capabilities {
    fn default() -> Self {
        Self {
            message_expiry_max_secs: 0,
            session_expiry_max_secs: u32::MAX,
            packet_bytes_max: 1 << 20,
            packet_bytes_max_before_login: u32::MAX,
            maximum_qos: QoS::ExactlyOnce,
            retain: true,
            wildcards: true,
            subscription_ids: true,
            shared: true,
            minimum_version: Version::V31,
            keep_alive_max_secs: 0,
        }
    }
}

/// Switches of the shards' behaviour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// QoS 0 messages for a reader that makes progress may wait beyond `out-buffer`.
    pub grows_out_buffer: bool,
    /// The same for `maximum-client-writes-pending`.
    pub grows_writes_pending: bool,
    /// `memory-max` may lower the largest packet.
    pub fits_packets_to_memory: bool,
    pub overlapping: Overlapping,
    pub is_sparkplug_aware: bool,
    /// Answer "not authorized" and a wrong password with an unspecific reason, as comqtt can.
    pub obscure_not_authorized: bool,
}

/// How a client gets a message that matches several of its subscriptions with Subscription Identifiers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overlapping {
    /// `CopyPerIdentifier` for the client ids that Node-RED generates, and `OneCopy` for all others.
    #[default]
    Auto,
    OneCopy,
    CopyPerIdentifier,
}

/// Bounds of the node and of its connections. In the fields from `connections_max` to `topic_levels_max`, except
/// `connect_timeout`, 0 means no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Connections at once over all shards.
    pub connections_max: usize,
    /// Connections at once from one IPv4 address or IPv6 /64.
    pub connections_per_ip_max: u32,
    /// CONNECT packets per second over all shards, with a burst of one second's worth.
    pub connects_per_sec: u64,
    /// The time from accept to CONNACK. A connection gets a little more if the broker itself is late.
    pub connect_timeout: Duration,
    /// PUBLISH packets per client and second, with a burst of one second's worth.
    pub publishes_per_sec: u64,
    /// Subscriptions per client.
    pub subscriptions_max: usize,
    /// Retained messages over all shards.
    pub retained_messages_max: u64,
    /// Bytes of all retained messages' topics, properties and payloads.
    pub retained_bytes_max: u64,
    /// Bytes that clients may make the node hold, over all shards.
    pub memory_bytes_max: u64,
    /// Messages in the queue of a stored session, in place of the limit of other sessions.
    pub stored_messages_max: usize,
    /// The same for its bytes.
    pub stored_bytes_max: usize,
    /// What is written of those limits, for the queues of outputs.
    pub outputs: OutputLimits,
    /// The most levels in a topic name or filter.
    pub topic_levels_max: usize,
    /// The largest will that a cluster replicates, in bytes of topic, properties and payload.
    pub will_row_bytes_max: usize,
    /// A node that has been cut off from its cluster for so long closes the connections of persistent sessions.
    pub fence_timeout: Duration,
    /// A node that is cut off from its cluster still matches QoS 1 and 2 messages, against its last known routes.
    pub publishes_without_lease: bool,
    /// An outbox message that has waited this long for a peer's durable ack is written to this node's store, and then
    /// acknowledged. Should exceed [`COMMIT_HOLD_MAX`](crate::COMMIT_HOLD_MAX).
    pub link_stall: Duration,
    /// The size at which a peer's outbox is full, over all shards. `memory_bytes_max` may lower it.
    pub outbox_bytes_max: u64,
    /// A full outbox drops old stored messages, where it can, instead of refusing the new one.
    pub outbox_drops_oldest: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 0,
            connections_per_ip_max: 0,
            connects_per_sec: 0,
            connect_timeout: Duration::from_secs(10),
            publishes_per_sec: 0,
            subscriptions_max: 0,
            retained_messages_max: 0,
            retained_bytes_max: 0,
            memory_bytes_max: 0,
            stored_messages_max: 0,
            stored_bytes_max: 0,
            outputs: OutputLimits::default(),
            topic_levels_max: 128,
            will_row_bytes_max: 16 << 10,
            fence_timeout: Duration::from_secs(10),
            publishes_without_lease: false,
            link_stall: Duration::from_secs(3),
            outbox_bytes_max: 1 << 30,
            outbox_drops_oldest: false,
        }
    }
}

impl Limits {
    /// The limit for what an outbox has in memory: at most a quarter of `memory-max`.
    pub(crate) fn outbox_bytes(&self) -> u64 {
        match self.memory_bytes_max {
            0 => self.outbox_bytes_max,
            memory => self.outbox_bytes_max.min(memory / 4),
        }
    }

    pub(crate) const fn retained(&self) -> bool {
        self.retained_messages_max > 0 || self.retained_bytes_max > 0
    }
}
