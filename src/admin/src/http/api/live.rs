// SPDX-License-Identifier: Apache-2.0
//! Shows the messages of a filter as server-sent events.
//!
//! A stream is a tap on a shard: a QoS 0 subscription without a client, which collects messages in a bounded buffer. The
//! stream empties the buffer as fast as its caller reads, so a slow caller loses messages and never slows a publisher.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use corqtt_shards::Probe;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;
use utoipa::IntoParams;

use super::local::clients::rfc3339;
use super::local::publish::check_refusal;
use super::publishers::Publishers;
use super::values::{Payload, check_filter};
use crate::http::api_state::STREAMS_MAX;
use crate::http::error::Failure;
use crate::http::extract::Params;
use crate::http::scoped::Scoped;
use crate::http::sources::Sources;

const READ_PERIOD: Duration = Duration::from_millis(100);
/// After a lost connection, a browser would by default miss seconds of messages before it opens the next one.
const RECONNECT_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Subscribing {
    /// A topic filter that is not shared.
    filter: String,
}

/// The messages that are published to a filter from now on, on any node.
///
/// An event `message` has `{topic, payload, payload_base64, payload_bytes, qos, retain, time, client_id}`. An event `dropped` has
/// the number of messages that were left out at that place. An event `gap` has `{missing_nodes}`, whose messages do not arrive
/// until the next such event.
#[utoipa::path(get, path = "/api/v1/mqtt/subscribe", tag = "messages", params(Scoped, Subscribing), responses((status = OK, body = String, content_type = "text/event-stream")))]
pub(super) async fn subscribe(
    Scoped(sources): Scoped,
    Params(Subscribing { filter }): Params<Subscribing>,
) -> Result<Response, Failure> {
    check_filter(&filter)?;
    let tap = Tap::open(sources, &filter).await?;
    let reads = stream::unfold(tap, |mut tap| async move {
        Some((stream::iter(tap.read().await?), tap))
    });
    let events = stream::iter([Event::default().retry(RECONNECT_AFTER)]).chain(reads.flatten());
    Ok(Sse::new(events.map(Ok::<_, Infallible>))
        .keep_alive(KeepAlive::new())
        .into_response())
}

/// An open tap, which is closed when this is dropped.
struct Tap {
    sources: Arc<Sources>,
    shard: usize,
    id: u64,
    publishers: Publishers,
    /// The nodes that the last `gap` event has named.
    missing_nodes: Vec<String>,
    _permit: OwnedSemaphorePermit,
}

impl Tap {
    async fn open(sources: Arc<Sources>, filter: &str) -> Result<Self, Failure> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let permit = sources.api.streams.clone().try_acquire_owned();
        let permit = permit.map_err(|_| {
            let detail =
                format!("{STREAMS_MAX} live subscriptions are open on this node; close one");
            Failure::new(StatusCode::TOO_MANY_REQUESTS, "too many streams", detail)
        })?;
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let shard = id as usize % sources.shards.count();
        let tap = Self {
            publishers: Publishers::watch(sources.clone(), filter).await,
            missing_nodes: Vec::new(),
            sources,
            shard,
            id,
            _permit: permit,
        };
        let filter = tap.sources.scope.subject(filter)?;
        let probe = |to| Probe::OpenTap(id, filter, to);
        check_refusal(tap.sources.shards.ask(shard, probe).await?)?;
        Ok(tap)
    }

    /// The next events; `None` if the shard does not answer.
    async fn read(&mut self) -> Option<Vec<Event>> {
        tokio::time::sleep(READ_PERIOD).await;
        let probe = |to| Probe::ReadTap(self.id, to);
        let (messages, dropped) = self.sources.shards.ask(self.shard, probe).await.ok()??;
        let hashes = messages.iter().map(|tapped| tapped.publisher).collect();
        self.publishers.look_up(&self.sources, hashes).await;
        let gap = self.gap();
        let events = messages.iter().map(|tapped| {
            let message = LiveMessage {
                topic: self.sources.scope.written(&tapped.message.topic),
                payload: Payload::whole(&tapped.message.payload),
                qos: tapped.message.qos.bits(),
                retain: tapped.message.retain,
                time: rfc3339(tapped.at_ms),
                client_id: self.publishers.name(tapped.publisher),
            };
            Event::default()
                .event("message")
                .data(json!(message).to_string())
        });
        let dropped =
            (dropped > 0).then(|| Event::default().event("dropped").data(dropped.to_string()));
        Some(events.chain(dropped).chain(gap).collect())
    }

    /// An event if a link has gone down or come up.
    fn gap(&mut self) -> Option<Event> {
        let cluster = self.sources.cluster.as_ref()?;
        let mut unlinked = cluster.status().members;
        unlinked.retain(|member| member.row.node != cluster.me() && !member.is_linked);
        let names = unlinked.into_iter().map(|member| member.row.name.into());
        let before = std::mem::replace(&mut self.missing_nodes, names.collect());
        (before != self.missing_nodes).then(|| {
            Event::default()
                .event("gap")
                .data(json!({"missing_nodes": self.missing_nodes}).to_string())
        })
    }
}

#[derive(Debug, Serialize)]
struct LiveMessage<'a> {
    topic: String,
    #[serde(flatten)]
    payload: Payload,
    qos: u8,
    retain: bool,
    time: String,
    /// `None` for a will, and for a message of the broker or the API.
    client_id: Option<&'a str>,
}

impl Drop for Tap {
    fn drop(&mut self) {
        let probe = Probe::CloseTap(self.id);
        self.sources.shards.send_without_answer(self.shard, probe);
    }
}
