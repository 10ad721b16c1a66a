// SPDX-License-Identifier: Apache-2.0
//! What a shard and the bridges to other brokers share: names, requests and answers.

use std::num::NonZeroU16;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use corqtt_codec::{Connect, PacketId, QoS, UserProperties, Version};
pub use corqtt_session::RETRY_TOPIC;
use futures_channel::oneshot;

use crate::sinks::Capture;

/// The user property that names a broker or cluster. A CONNECT with it asks for that name in CONNACK.
pub const VIA_PROPERTY: &str = "corqtt-via";

/// The user property in CONNECT with which a bridge of this broker asks for the topics of tenants, below `$tenants/`.
pub const ALL_TENANTS_PROPERTY: &str = "corqtt-tenants";

/// A bridge stores facts in its session as subscriptions below this, where nobody can publish.
pub const RECORD_PREFIX: &str = "$SYS/bridge/";

/// The start of the record of a bridge's generated client id, which follows.
pub const GENERATED_ID_RECORD: &str = "$SYS/bridge/id=";

/// The record that a bridge's client id is `corqtt-NAME`, as before 0.7.0.
pub const NAMED_ID_RECORD: &str = "$SYS/bridge/named-id";

/// From a bridge to the shard of its local session.
#[derive(Debug)]
pub enum BridgeRequest {
    /// Serves a non-blocking socket, or closes it if the shard takes no clients now.
    Connect(OwnedFd),
    /// Follows CONNACK. Stops the session's QoS 1 and 2 messages until `Window`, and describes the session.
    Attach(Arc<str>, oneshot::Sender<BridgeSession>),
    /// Sets how many unacknowledged messages the bridge takes.
    Window(Arc<str>, u16),
    /// Gives the session a message on [`RETRY_TOPIC`], unless it has one. The bridge repeats the request.
    Retry(Arc<str>, Bytes),
    /// The client ids of all configured bridges. The shard reports the sessions of any others.
    Configured(Arc<[Arc<str>]>),
    /// The client ids of the bridges and sinks of the other nodes. The shard retires the sessions of those that no node has.
    Elsewhere(Arc<[Arc<str>]>),
    /// Replaces the sinks.
    Sinks(Arc<[Capture]>),
    /// This bridge's remote is about to send its retained messages again.
    ExpectReplays(Arc<str>),
}

/// What a bridge's local session remembers.
#[derive(Debug)]
pub struct BridgeSession {
    pub subscriptions: Vec<(String, QoS)>,
    /// The bridge's QoS 2 messages that wait for PUBREL.
    pub unreleased: Vec<PacketId>,
    /// The ids of the messages in flight to the bridge lie shortly before this one.
    pub next_packet_id: u16,
}

/// The CONNECT of a session that never expires, as a bridge and a sink have it.
#[must_use]
pub const fn lasting_connect(version: Version, client_id: &str) -> Connect<'_> {
    Connect {
        version,
        bridge: false,
        clean_start: false,
        keep_alive_secs: 0,
        client_id,
        will: None,
        username: None,
        password: None,
        session_expiry_secs: Some(u32::MAX),
        receive_maximum: NonZeroU16::MAX,
        maximum_packet_size: None,
        topic_alias_maximum: 0,
        request_response_information: false,
        request_problem_information: true,
        authentication_method: None,
        authentication_data: None,
        user_properties: UserProperties::EMPTY,
    }
}
