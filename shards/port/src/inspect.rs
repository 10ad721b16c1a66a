// SPDX-License-Identifier: Apache-2.0
//! The arguments and the rows of the listings that operators ask a shard for, with `corqtt_shards::Probe`.

use std::sync::Arc;

use corqtt_codec::{Message, QoS, namespace};
use corqtt_session::SessionKind;

/// Why a shard refused an operator's order, such as a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// There is no room, for example in a queue, an outbox or the store, or for a retained message.
    Quota,
    /// The Kafka bridge has no room for the message, for example because its buffer is full.
    BridgeFull,
    /// The node has no lease, so it may not know all subscribers.
    NoLease,
    /// Too many requests wait already. Also answers `EndSession` without a lease, or while the session is connecting,
    /// closing or moving between nodes.
    Busy,
    /// The settings rule out the message's QoS, its retain flag or its number of topic levels.
    NotSupported,
    /// There is no room for a delayed message.
    DelayedFull,
}

/// A case-insensitive substring search. The empty search matches everything outside the tenants.
#[derive(Clone, Debug, Default)]
pub struct Search {
    text: Arc<str>,
    namespace: Option<Arc<str>>,
    /// Replaces `text` and `namespace` for clients.
    user: Option<Arc<str>>,
}

impl Search {
    #[must_use]
    pub fn new(text: &str) -> Self {
        let text: String = text.chars().flat_map(char::to_lowercase).collect();
        Self {
            text: text.into(),
            ..Self::default()
        }
    }

    /// Finds the clients with exactly this user name, in all tenants and outside them.
    #[must_use]
    pub fn of_user(name: &str) -> Self {
        Self {
            user: Some(name.into()),
            ..Self::new(name)
        }
    }

    /// The same search among a tenant's clients and topics.
    #[must_use]
    pub fn within(self, namespace: Option<Arc<str>>) -> Self {
        Self { namespace, ..self }
    }

    #[must_use]
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// Whether a client is in the search's tenant, and its id or user name matches.
    pub fn finds_client(&self, id: &str, username: &str, scratch: &mut String) -> bool {
        if let Some(user) = &self.user {
            return **user == *username;
        }
        let (tenant, id) = namespace::split_id(id);
        tenant == self.namespace() && (self.finds(id, scratch) || self.finds(username, scratch))
    }

    /// Whether a list of clients has a session of this kind. It has the broker's own only if the search begins like their ids.
    #[must_use]
    pub fn lists(&self, kind: SessionKind) -> bool {
        kind.is_client() || !SessionKind::of(&self.text).is_client()
    }

    /// Whether a topic or filter is in the search's tenant, and matches.
    pub fn finds_subject(&self, subject: &str, scratch: &mut String) -> bool {
        namespace::of_subject(subject) == self.namespace()
            && (self.is_empty()
                || self.finds(&namespace::written(self.namespace(), subject), scratch))
    }

    /// Whether the substring is empty, and so matches everything.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Whether `text` contains the substring. `scratch` saves an allocation for each call.
    pub fn finds(&self, text: &str, scratch: &mut String) -> bool {
        if self.is_empty() {
            return true;
        }
        scratch.clear();
        if text.is_ascii() {
            scratch.push_str(text);
            scratch.make_ascii_lowercase();
        } else {
            scratch.extend(text.chars().flat_map(char::to_lowercase));
        }
        scratch.contains(&*self.text)
    }
}

/// One step of a listing of sessions or filters. A row keeps its position while other rows come and go, so the order is
/// stable.
#[derive(Clone, Debug)]
pub struct Scan {
    /// The position to start at: 0, or the `next` of the previous step.
    pub from: u64,
    /// What a row must contain to match.
    pub search: Search,
    /// How many matches are counted but not returned at the start.
    pub skip: u64,
    /// Matches to return at most. Later ones are only counted.
    pub take: u64,
}

/// The result of one [`Scan`].
#[derive(Debug)]
pub struct Scanned<T> {
    /// The matches that were asked for.
    pub rows: Vec<T>,
    /// All matches of this step.
    pub matched: u64,
    /// Where the scan goes on; `None` at the end.
    pub next: Option<u64>,
}

/// A session, and its current or last connection.
#[derive(Clone, Debug)]
pub struct ClientDetails {
    pub id: Box<str>,
    /// Empty if the client gave no user name.
    pub username: Box<str>,
    /// The shard that owns the session.
    pub shard: u8,
    /// Whether the client is connected.
    pub online: bool,
    /// `ip:port` or `unix`; empty if the client has not connected since the session was restored or moved here.
    pub remote: String,
    /// The session's filters with their QoS. A very long list is truncated.
    pub subscriptions: Vec<(Box<str>, QoS)>,
    /// The number of subscriptions before truncation.
    pub subscription_count: usize,
    /// 3 for MQTT 3.1, 4 for 3.1.1, 5 for 5.0.
    pub protocol_version: u8,
    /// Clean Session, or Clean Start; false if `connected_at_ms` is 0.
    pub is_clean: bool,
    pub will: Option<Message>,
    /// Messages in flight to the client.
    pub inflight: usize,
    /// Messages in the session's queue.
    pub queued: usize,
    /// Messages for this client that were dropped.
    pub dropped: u64,
    /// Unix time in milliseconds; 0 if the client has not connected since the session was restored or moved here.
    pub connected_at_ms: u64,
    /// Bytes read from the connection.
    pub bytes_received: u64,
    /// Bytes written to the connection.
    pub bytes_sent: u64,
    /// 0: no keep-alive, or `connected_at_ms` is 0.
    pub keep_alive_secs: u16,
    /// The client's last disconnect, if that is among the shard's recent disconnects.
    pub last_disconnect: Option<Arc<Disconnect>>,
}

/// A connection that ended or was refused. A long client id or user name is truncated.
#[derive(Debug)]
pub struct Disconnect {
    pub id: Box<str>,
    /// Empty if the client gave no user name.
    pub username: Box<str>,
    /// The client's `ip:port`, or `unix`.
    pub remote: String,
    /// Who ended the connection, and why.
    pub reason: String,
    /// Unix time in milliseconds.
    pub at_ms: u64,
}

/// A retained message, with the Unix time in seconds at which it was published.
pub type RetainedMessage = (Arc<Message>, u64);

/// Stands for `/` in a key of the topic tree. No topic contains it, and with it keys sort level by level.
pub const LEVEL_SEPARATOR: char = '\0';

/// The part of the topic tree that a scan is to return.
#[derive(Clone, Debug, Default)]
pub struct TreeWindow {
    /// The path of the subtree; `None` for the whole tree.
    pub root: Option<Box<str>>,
    /// How many levels below the root are returned. A deeper path is counted at its ancestor on the last of those levels.
    pub depth: usize,
    /// Only paths whose key ([`TreeSlice::entries`]) sorts after this key are returned.
    pub after: Option<Box<str>>,
    /// Only paths whose key is at most this key are returned.
    pub until: Option<Box<str>>,
}

/// Where a scan of the topic tree goes on.
#[derive(Clone, Debug)]
pub enum TreeCursor {
    /// At this slot of the filter table.
    Filters(u64),
    /// At this retained topic.
    Retained(Box<str>),
}

/// What is known of one path of the topic tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TreeEntry {
    /// Subscriptions to the path. A path at [`TreeWindow::depth`] also counts those of all paths below it.
    pub subscribers: u64,
    /// The path has a retained message.
    pub has_retained: bool,
    /// The path is at [`TreeWindow::depth`], and has paths below it.
    pub is_cut: bool,
}

impl TreeEntry {
    /// Adds what another shard or row knows of the same path.
    pub const fn merge(&mut self, other: Self) {
        self.subscribers += other.subscribers;
        self.has_retained |= other.has_retained;
        self.is_cut |= other.is_cut;
    }
}

/// The result of one step through the topic tree.
#[derive(Debug, Default)]
pub struct TreeSlice {
    /// A key is the path below the root with [`LEVEL_SEPARATOR`] before each level, so the root's own key is empty.
    pub entries: Vec<(Box<str>, TreeEntry)>,
    /// Subscriptions at or below the root that this step saw, also outside of the window.
    pub subscribers: u64,
    /// Where the scan continues; `None` at the end.
    pub next: Option<TreeCursor>,
}
