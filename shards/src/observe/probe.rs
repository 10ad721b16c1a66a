// SPDX-License-Identifier: Apache-2.0
//! The arguments and the answers of [probes](crate::Probe).

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_codec::{Message, QoS};
use corqtt_port::inspect::{ClientDetails, Disconnect, RetainedMessage, Search};
use corqtt_session::Cause;

pub use crate::caller::QueuePage;
use crate::config::Network;
use crate::mqtt::problems::Problem;

/// A client's drops and refusals, and its last disconnects with their causes.
#[derive(Debug)]
pub struct ClientHistory {
    pub problems: Vec<Problem>,
    pub disconnects: Vec<(Arc<Disconnect>, Option<Cause>)>,
}

/// Which retained messages a listing has.
#[derive(Clone, Debug)]
pub enum RetainedSearch {
    Text(Search),
    /// A valid topic filter in its qualified form.
    Filter(Arc<str>),
}

/// One step of a listing of retained messages, without expired ones and `$SYS`.
#[derive(Debug, Default)]
pub struct RetainedSlice {
    /// In topic order.
    pub messages: VecDeque<RetainedMessage>,
    /// Where the scan goes on; `None` at the end.
    pub next: Option<Box<str>>,
    /// How many retained messages the shard has outside the tenants. Expired ones count until they are removed.
    pub total: u64,
}

/// Which clients a rebalancing may send away. A shard leaves out those that connect after it first hears of the `id`.
#[derive(Clone, Debug, Default)]
pub struct Rebalancing {
    pub id: u64,
    /// `drain-timeout`: how long a client may take to reconnect.
    pub absence_secs: u32,
    /// Clients whose sessions end within that time are sent too.
    pub moves_clean_sessions: bool,
    /// The `server-reference` of each node that is to get clients.
    pub references: Vec<Arc<str>>,
}

/// A session with its counters. They begin when the session begins on this node.
#[derive(Debug)]
pub struct ClientReport {
    pub details: ClientDetails,
    /// The name of the client's tenant.
    pub tenant: Option<Box<str>>,
    pub messages_received: u64,
    pub messages_sent: u64,
    pub received_per_sec: f32,
    pub sent_per_sec: f32,
    pub queued_bytes: usize,
    /// Output that waits behind a full socket.
    pub unread_bytes: usize,
    /// Refused publishes and subscriptions.
    pub refused: u64,
    pub reconnects: u16,
    /// The session began with its current or last connection.
    pub is_new_session: bool,
    /// For at least so long, the client has had messages in flight and has acknowledged none.
    pub unacknowledged_secs: u8,
    /// When the last connection ended (Unix time); `None` while the client is connected.
    pub offline_since_ms: Option<u64>,
    /// Only in the answer to [`Probe::Client`](crate::Probe::Client).
    pub overlap: Option<Overlap>,
    /// The same.
    pub naming: Option<Naming>,
    /// The same.
    pub rewriting: Option<Rewriting>,
    /// The client id of the last CONNECT, if the user name has replaced it.
    pub sent_id: Option<String>,
}

/// How a client's messages name it.
#[derive(Debug)]
pub struct Naming {
    /// Of the topics whose messages do.
    pub filters: Vec<String>,
    /// `None` unless its login has proved one.
    pub username: Option<String>,
}

/// How a client's listener rewrites its topics. Each pair has the client's layout first.
#[derive(Debug)]
pub struct Rewriting {
    pub pairs: Vec<[String; 2]>,
    pub filters: Vec<[String; 2]>,
    /// Filters in the client's layout that were not rewritten, and so miss the messages in the broker's.
    pub unrewritten: Vec<String>,
}

/// Two subscriptions of a client that have Subscription Identifiers, and can match one topic.
#[derive(Debug)]
pub struct Overlap {
    pub filters: [String; 2],
    pub has_copy_per_identifier: bool,
}

/// What clients are ranked by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    ReceivedRate,
    SentRate,
    Bytes,
    Queued,
    Inflight,
    Dropped,
    Refused,
    Reconnects,
    /// Whoever has been offline longest is highest, and connected clients are lowest.
    Offline,
}

/// One step of a ranking.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Ranking {
    /// 0, or the `next` of the previous step.
    pub from: u64,
    pub search: Search,
    pub is_online: Option<bool>,
    /// Only clients that have been offline for at least so long.
    pub offline_ms_min: Option<u64>,
    pub network: Option<Network>,
    /// `None`: every client measures 0.
    pub measure: Option<Measure>,
    /// Matches that measure no more than this are only counted.
    pub floor: Option<f64>,
}

/// A subscription that matches a topic.
#[derive(Debug)]
pub struct Subscriber {
    pub client_id: Box<str>,
    pub username: Box<str>,
    pub filter: Box<str>,
    pub qos: QoS,
    pub is_online: bool,
    pub queued: usize,
    /// Whether the client may read the topic, and the deciding rule. `None`: the shard has no rules for the client.
    pub ruling: Option<(bool, String)>,
}

/// One step of a purge.
#[derive(Debug)]
pub struct Purged {
    pub messages: u64,
    /// The sequence number for the next step, which spares newer messages; `None` at the end.
    pub next: Option<u64>,
    /// The session is moving, or its node has no lease.
    pub is_refused: bool,
}

/// A message that a tap has collected.
#[derive(Debug)]
pub struct Tapped {
    pub message: Arc<Message>,
    /// Unix time.
    pub at_ms: u64,
    /// The hash of the publisher's client id; 0 for a message of the broker or an operator.
    pub publisher: u64,
}
