// SPDX-License-Identifier: Apache-2.0
//! This node's sessions, shard by shard and slot by slot, and its recent disconnects.

use std::time::{Duration, UNIX_EPOCH};

use corqtt_port::inspect::{self, Scan, Scanned, Search};
use corqtt_shards::{ClientReport, Probe, ReplyTo};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::http::api::paging::{Found, Slice, Window};
use crate::http::api::request::NodeRequest;
use crate::http::error::Failure;
use crate::http::sources::{Sources, own_name};

/// Disconnects that one node lists.
const DISCONNECTS_MAX: usize = 200;
/// Clients of one user that one node lists.
const OF_USER_MAX: u64 = 100;

pub(crate) const CLIENTS: NodeRequest<Window, Found<Client>> =
    NodeRequest::scan("Clients", |sources, window| {
        Box::pin(find(sources, window.clone()))
    });
/// The next clients of a whole list.
pub(crate) const CLIENTS_FROM: NodeRequest<Position, Slice<Client, Cursor>> =
    NodeRequest::slow("ClientsFrom", |sources, position| {
        Box::pin(next(sources, position))
    });
/// The first clients with exactly this user name.
pub(crate) const CLIENTS_OF_USER: NodeRequest<String, Vec<Client>> =
    NodeRequest::scan("ClientsOfUser", |sources, name| {
        Box::pin(of_user(sources, name))
    });
pub(crate) const CLIENT: NodeRequest<String, Client> =
    NodeRequest::slow("Client", |sources, id| {
        Box::pin(async move { one(sources, id).await?.ok_or_else(|| no_session(id)) })
    });
pub(crate) const DISCONNECT: NodeRequest<String, ClientId> =
    NodeRequest::slow("Disconnect", |sources, id| {
        Box::pin(disconnect(sources, id))
    });
pub(crate) const DISCONNECTS: NodeRequest<Searching, Vec<Disconnect>> =
    NodeRequest::slow("Disconnects", |sources, args| {
        Box::pin(disconnects(sources, &args.search))
    });

/// A shard, and a position in its sessions.
type Cursor = (usize, u64);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) search: String,
    pub(crate) cursor: Cursor,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Searching {
    pub(crate) search: String,
}

/// A session, and its current or last connection.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Client {
    pub(crate) id: String,
    /// With the port.
    pub(crate) ip: String,
    pub(crate) online: bool,
    pub(crate) username: String,
    pub(crate) topic_filters: Vec<String>,
    pub(crate) protocol_version: u8,
    pub(crate) session_clean: bool,
    will_topic_name: String,
    will_payload: String,
    will_retain: bool,
    pub(crate) inflight_count: usize,
    /// RFC 3339. Empty, like `ip`, if the client has not connected since its session was restored or moved here.
    pub(crate) connected_at: String,
    /// RFC 3339: when the last connection ended. Null while the client is connected.
    offline_since: Option<String>,
    bytes_received: u64,
    bytes_sent: u64,
    keepalive: u16,
    shard: u8,
    /// Empty on a single node.
    node: String,
    /// Messages that wait.
    pub(crate) queue: usize,
    /// Messages for the client that were dropped.
    pub(crate) dropped: u64,
    /// All subscriptions, also those that a very long `topic_filters` leaves out.
    pub(crate) subscription_count: usize,
    /// Not in listings.
    #[serde(skip_serializing_if = "Option::is_none")]
    subscriptions: Option<Vec<Subscription>>,
    /// Not in listings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) overlap: Option<Overlap>,
    /// Not in listings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) publisher_names: Option<PublisherNames>,
    /// Not in listings, and only while the client is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rewrite: Option<Rewrite>,
    /// The client id of its last CONNECT, if `username-as-client-id` has replaced it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sent_id: Option<String>,
    last_disconnect: Option<LastDisconnect>,
    #[serde(flatten)]
    pub(crate) counters: ClientCounters,
}

/// How the client's messages name it, by `mqtt.publisher-names`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct PublisherNames {
    /// Of the topics whose messages do.
    pub(crate) filters: Vec<String>,
    /// `null` unless its login has proved one.
    pub(crate) username: Option<String>,
}

/// How the client's listener rewrites its topics. All other fields have the broker's layout.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Rewrite {
    pub(crate) patterns: Vec<Layouts>,
    /// The rewritten ones among its first 100 filters.
    pub(crate) filters: Vec<Layouts>,
    /// Filters in the client's layout that were not rewritten, and so miss the messages in the broker's.
    pub(crate) unrewritten_filters: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Layouts {
    pub(crate) client: String,
    pub(crate) broker: String,
}

impl Layouts {
    fn of(pairs: Vec<[String; 2]>) -> Vec<Self> {
        let layouts = |[client, broker]: [String; 2]| Self { client, broker };
        pairs.into_iter().map(layouts).collect()
    }
}

/// Two subscriptions that have Subscription Identifiers, and can match one topic.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Overlap {
    pub(crate) filters: Vec<String>,
    /// Such a message is sent once for each identifier, instead of once with all of them.
    pub(crate) copy_per_identifier: bool,
}

/// Counted on the session's node since that node started.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct ClientCounters {
    pub(crate) messages_received: u64,
    pub(crate) messages_sent: u64,
    /// Messages per second.
    received_rate: f32,
    pub(crate) sent_rate: f32,
    queue_bytes: usize,
    /// Output that waits behind the client's full socket.
    pub(crate) unread_bytes: usize,
    /// Refused publishes and subscriptions.
    refused: u64,
    reconnects: u16,
    /// For at least so long, the client has had messages in flight and has acknowledged none.
    pub(crate) unacknowledged_secs: u8,
    /// The session began with the current or last connection.
    pub(crate) session_new: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
struct Subscription {
    filter: String,
    qos: u8,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
struct LastDisconnect {
    reason: String,
    /// RFC 3339.
    at: String,
}

/// A connection that ended or was refused.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Disconnect {
    pub(crate) id: String,
    pub(crate) username: String,
    pub(crate) ip: String,
    pub(crate) reason: String,
    /// As in `/api/v1/causes`. Only in a diagnosis, and not for a planned end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
    /// RFC 3339.
    pub(crate) at: String,
    node: String,
}

impl Disconnect {
    pub(crate) fn is_denial(&self) -> bool {
        self.reason.starts_with("access: ")
    }

    pub(super) fn new(ended: &inspect::Disconnect, node: &str) -> Self {
        Self {
            id: ended.id.to_string(),
            username: ended.username.to_string(),
            ip: ended.remote.clone(),
            reason: ended.reason.clone(),
            cause: None,
            at: rfc3339(ended.at_ms),
            node: node.to_owned(),
        }
    }
}

/// The client that was acted on.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ClientId {
    pub(crate) id: String,
}

pub(crate) fn rfc3339(unix_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms)).to_string()
}

impl Client {
    pub(super) fn new(report: ClientReport, node: &str) -> Self {
        let details = report.details;
        let will = details.will.as_ref();
        let filters = details
            .subscriptions
            .into_iter()
            .map(|(filter, _)| filter.into());
        Self {
            id: details.id.into(),
            ip: details.remote,
            online: details.online,
            username: details.username.into(),
            topic_filters: filters.collect(),
            protocol_version: details.protocol_version,
            session_clean: details.is_clean,
            will_topic_name: will.map(|will| will.topic.to_string()).unwrap_or_default(),
            will_payload: will
                .map(|will| String::from_utf8_lossy(&will.payload).into_owned())
                .unwrap_or_default(),
            will_retain: will.is_some_and(|will| will.retain),
            inflight_count: details.inflight,
            connected_at: match details.connected_at_ms {
                0 => String::new(),
                at_ms => rfc3339(at_ms),
            },
            offline_since: report.offline_since_ms.map(rfc3339),
            bytes_received: details.bytes_received,
            bytes_sent: details.bytes_sent,
            keepalive: details.keep_alive_secs,
            shard: details.shard,
            node: node.to_owned(),
            queue: details.queued,
            dropped: details.dropped,
            subscription_count: details.subscription_count,
            counters: ClientCounters {
                messages_received: report.messages_received,
                messages_sent: report.messages_sent,
                received_rate: report.received_per_sec,
                sent_rate: report.sent_per_sec,
                queue_bytes: report.queued_bytes,
                unread_bytes: report.unread_bytes,
                refused: report.refused,
                reconnects: report.reconnects,
                unacknowledged_secs: report.unacknowledged_secs,
                session_new: report.is_new_session,
            },
            subscriptions: None,
            overlap: report.overlap.map(|overlap| Overlap {
                filters: overlap.filters.into(),
                copy_per_identifier: overlap.has_copy_per_identifier,
            }),
            publisher_names: report.naming.map(|naming| PublisherNames {
                filters: naming.filters,
                username: naming.username,
            }),
            rewrite: report.rewriting.map(|rewriting| Rewrite {
                patterns: Layouts::of(rewriting.pairs),
                filters: Layouts::of(rewriting.filters),
                unrewritten_filters: rewriting.unrewritten,
            }),
            sent_id: report.sent_id,
            last_disconnect: details.last_disconnect.map(|last| LastDisconnect {
                reason: last.reason.clone(),
                at: rfc3339(last.at_ms),
            }),
        }
    }
}

async fn find(sources: &Sources, window: Window) -> Result<Found<Client>, Failure> {
    let node = own_name(sources);
    scan_shards(sources, window, Probe::Clients, |row| {
        Client::new(row, &node)
    })
    .await
}

async fn of_user(sources: &Sources, name: &str) -> Result<Vec<Client>, Failure> {
    let (node, search) = (own_name(sources), Search::of_user(name));
    let probe = |scan, to| {
        Probe::Clients(
            Scan {
                search: search.clone(),
                ..scan
            },
            to,
        )
    };
    let describe = |row: ClientReport| {
        (row.tenant.as_deref() == sources.scope.tenant()).then(|| Client::new(row, &node))
    };
    let found = scan_shards(sources, Window::first(OF_USER_MAX, ""), probe, describe).await?;
    Ok(found.items.into_iter().flatten().collect())
}

/// Scans one shard after the other, and describes the rows in `window`.
pub(super) async fn scan_shards<R, T>(
    sources: &Sources,
    mut window: Window,
    probe: impl Fn(Scan, ReplyTo<Scanned<R>>) -> Probe,
    describe: impl Fn(R) -> T,
) -> Result<Found<T>, Failure> {
    let mut found = Found::NONE;
    for shard in 0..sources.shards.count() {
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let scan = window.scan(&sources.scope, from);
            let step = sources.shards.ask(shard, |to| probe(scan, to)).await?;
            window.advance(step.matched);
            found.total += step.matched;
            found.items.extend(step.rows.into_iter().map(&describe));
            cursor = step.next;
        }
    }
    Ok(found)
}

async fn next(sources: &Sources, position: &Position) -> Result<Slice<Client, Cursor>, Failure> {
    let ((shard, from), shards) = (position.cursor, sources.shards.count());
    if shard >= shards {
        return Err(Failure::conflict(
            "the node has restarted with fewer shards",
        ));
    }
    let window = Window::first(u64::MAX, &position.search);
    let probe = |to| Probe::Clients(window.scan(&sources.scope, from), to);
    let step = sources.shards.ask(shard, probe).await?;
    let node = own_name(sources);
    let next_shard = (shard + 1 < shards).then_some((shard + 1, 0));
    Ok(Slice {
        items: Vec::from_iter(step.rows.into_iter().map(|row| Client::new(row, &node))),
        next: step.next.map(|from| (shard, from)).or(next_shard),
    })
}

pub(super) async fn one(sources: &Sources, id: &str) -> Result<Option<Client>, Failure> {
    let probe = |to| Probe::Client(sources.scope.id(id), to);
    let Some((_, report)) = sources.shards.ask_owner(probe).await? else {
        return Ok(None);
    };
    let subscriptions = report
        .details
        .subscriptions
        .iter()
        .map(|(filter, qos)| Subscription {
            filter: filter.to_string(),
            qos: qos.bits(),
        });
    let subscriptions = Some(subscriptions.collect());
    Ok(Some(Client {
        subscriptions,
        ..Client::new(report, &own_name(sources))
    }))
}

async fn disconnect(sources: &Sources, id: &str) -> Result<ClientId, Failure> {
    let probe = |to| Probe::Disconnect(sources.scope.id(id), to);
    let is_found = sources.shards.ask_each(probe).await?.contains(&true);
    sources.api.scans.clear();
    match is_found {
        true => Ok(ClientId { id: id.to_owned() }),
        false => Err(no_session(id)),
    }
}

pub(crate) fn no_session(id: &str) -> Failure {
    Failure::not_found(format!("there is no session for the client id {id}"))
}

/// Newest first.
async fn disconnects(sources: &Sources, search: &str) -> Result<Vec<Disconnect>, Failure> {
    let probe = |to| Probe::Disconnects(sources.scope.search(search), to);
    let mut all = sources.shards.ask_each(probe).await?.concat();
    all.sort_by_key(|disconnect| std::cmp::Reverse(disconnect.at_ms));
    let (newest, node) = (all.iter().take(DISCONNECTS_MAX), own_name(sources));
    Ok(newest.map(|ended| Disconnect::new(ended, &node)).collect())
}
