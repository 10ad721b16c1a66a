// SPDX-License-Identifier: Apache-2.0
//! Shows the messages of a filter as server-sent events.
//!
//! A stream is a tap on a shard: a QoS 0 subscription without a client, which collects messages in a bounded buffer. The
//! stream empties the buffer as fast as its caller reads, so a slow caller loses messages and never slows a publisher.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use corqtt_codec::TopicFilter;
use corqtt_port::inspect::{self, Request};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::local::clients::rfc3339;
use super::publish::check_refusal;
use crate::edge::http::api_state::STREAMS_MAX;
use crate::edge::http::error::Failure;
use crate::edge::http::extract::Params;
use crate::edge::http::sources::Sources;

const READ_PERIOD: Duration = Duration::from_millis(100);
/// A connection lasts about a minute. By default a browser would miss seconds of messages before it opens the next one.
const RECONNECT_AFTER: Duration = Duration::from_millis(100);

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    OpenApiRouter::new().routes(routes!(subscribe))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Subscribing {
    /// A topic filter that is not shared.
    filter: String,
}

/// The messages that are published to a filter from now on, on any node.
///
/// An event `message` has `{topic, payload, qos, retain, time}`. An event `dropped` has the number of messages that were
/// left out.
#[utoipa::path(get, path = "/api/v1/mqtt/subscribe", tag = "messages", params(Subscribing), responses((status = OK, body = String, content_type = "text/event-stream")))]
async fn subscribe(
    State(sources): State<Arc<Sources>>,
    Params(Subscribing { filter }): Params<Subscribing>,
) -> Result<Response, Failure> {
    let parsed = TopicFilter::parse(&filter)
        .map_err(|error| Failure::bad_request(format!("the filter is not valid: {error}")))?;
    if parsed.is_shared() {
        return Err(Failure::bad_request(
            "a shared filter would take messages from its group; leave out $share/GROUP/",
        ));
    }
    let tap = Tap::open(sources, &filter).await?;
    let reads = stream::unfold(tap, |tap| async move {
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
    _permit: OwnedSemaphorePermit,
}

impl Tap {
    async fn open(sources: Arc<Sources>, filter: &str) -> Result<Self, Failure> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let permit = sources
            .api
            .streams
            .clone()
            .try_acquire_owned()
            .map_err(|_| {
                let detail =
                    format!("{STREAMS_MAX} live subscriptions are open on this node; close one");
                Failure::new(StatusCode::TOO_MANY_REQUESTS, "too many streams", detail)
            })?;
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let shard = id as usize % sources.queries.requests().shards();
        let tap = Self {
            sources,
            shard,
            id,
            _permit: permit,
        };
        let request = Request::OpenTap {
            tap: id,
            filter: filter.into(),
        };
        check_refusal(
            &tap.sources
                .queries
                .requests()
                .inspect(shard, request)
                .await?,
        )?;
        Ok(tap)
    }

    /// The next events; `None` if the shard does not answer.
    async fn read(&self) -> Option<Vec<Event>> {
        tokio::time::sleep(READ_PERIOD).await;
        let response = self
            .sources
            .queries
            .requests()
            .inspect(self.shard, Request::ReadTap(self.id))
            .await;
        let inspect::Response::Tapped(messages, dropped) = response.ok()? else {
            return None;
        };
        let events = messages.iter().map(|(message, at_ms)| {
            let data = json!({
                "topic": message.topic.as_str(),
                "payload": String::from_utf8_lossy(&message.payload),
                "qos": message.qos.bits(),
                "retain": message.retain,
                "time": rfc3339(*at_ms),
            });
            Event::default().event("message").data(data.to_string())
        });
        let dropped =
            (dropped > 0).then(|| Event::default().event("dropped").data(dropped.to_string()));
        Some(events.chain(dropped).collect())
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.sources
            .queries
            .requests()
            .send(self.shard, Request::CloseTap(self.id));
    }
}
