// SPDX-License-Identifier: Apache-2.0
//! The HTTP interface: numbers for people, dashboards and Prometheus, and whether the broker is well.
//!
//! ```text
//!  connection ─> serve: so many, so long ─> access: from where, to which name ─> a handler ─> queries ─> shards
//! ```
//!
//! Nothing here tells of a client or changes the broker, but for draining a node and removing a dead one. Errors are
//! JSON: `{"error": what, "detail": why and what next}`.

mod access;
mod cluster;
mod drain;
mod metrics;
mod serve;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::{Request, State};
use axum::http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use corqtt_cluster::Proposer;
use serde_json::{Value, json};

use crate::edge::shard_queries::{Phase, ShardQueries, Silent};
use crate::numbers::Overall;
use crate::store::StoreNumbers;

pub(crate) use access::Access;
pub(crate) use metrics::Maxima;
pub(crate) use serve::serve;

/// Answered to everybody: load balancers and orchestrators ask from elsewhere.
const HEALTH: &str = "/healthz";
const READY: &str = "/readyz";

/// What handlers know.
pub(crate) struct Sources {
    pub(crate) queries: Arc<ShardQueries>,
    /// Log lines that were dropped since start.
    pub(crate) log_lines_dropped: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Of the store, if there is one that counts.
    pub(crate) store: Option<Arc<StoreNumbers>>,
    /// Of the Kafka bridge, if there is one.
    pub(crate) bridge: Option<Arc<crate::bridge::Metrics>>,
    /// Connections that were closed to make room for newer ones.
    pub(crate) evicted: Arc<AtomicU64>,
    /// `None`: a node by itself.
    pub(crate) cluster: Option<Proposer>,
    /// `None`: authentication is off.
    pub(crate) auth: Option<Arc<crate::auth::Metrics>>,
    /// As they hold, secrets masked.
    pub(crate) settings: Value,
    pub(crate) maxima: Maxima,
}

impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sources").finish_non_exhaustive()
    }
}

/// An answer that is an error.
#[derive(Debug)]
struct Failure {
    status: StatusCode,
    error: &'static str,
    detail: String,
}

impl Failure {
    fn new(status: StatusCode, error: &'static str, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        Self {
            status,
            error,
            detail,
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let body = json!({"error": self.error, "detail": self.detail});
        (self.status, Json(body)).into_response()
    }
}

impl From<Silent> for Failure {
    fn from(silent: Silent) -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the broker does not answer",
            format!("{silent}; if that lasts, restart it and report what its threads were doing"),
        )
    }
}

/// All routes, behind the check of who asks.
pub(crate) fn router(sources: Arc<Sources>, access: Access) -> Router {
    Router::new()
        .route("/mqtt/stats", get(overall))
        .route("/api/v1/mqtt/stat/overall", get(overall))
        .route("/api/v1/mqtt/stat/online", get(online))
        .route("/cluster/conf", get(settings))
        .route("/api/v1/mqtt/config", get(settings))
        .route("/api/v1/node/config", get(settings))
        .route("/cluster/ms", get(cluster::nodes))
        .route("/api/v1/cluster/nodes", get(cluster::nodes))
        .route("/api/v1/cluster/held", get(cluster::held))
        .route("/api/v1/cluster/stat/online", get(cluster::online))
        .route("/api/v1/cluster/stat/overall", get(cluster::overall))
        .route("/api/v1/node/{name}", delete(cluster::remove))
        .route("/api/v1/node/{name}/drain", post(drain::drain))
        .route("/api/v1/node/{name}/undrain", post(drain::undrain))
        .route("/metrics", get(prometheus))
        .route(HEALTH, get(health))
        .route(READY, get(ready))
        .fallback(not_found)
        .method_not_allowed_fallback(wrong_method)
        .with_state(sources)
        .layer(from_fn_with_state(Arc::new(access), access::check))
        .layer(from_fn(finish))
}

/// All routes while the broker starts: `/healthz` says that it lives, everything else that it is not there yet.
pub(crate) fn starting(access: Access) -> Router {
    let not_yet = async || {
        let why = "the broker is starting, and reads its store first; send clients elsewhere";
        Failure::new(StatusCode::SERVICE_UNAVAILABLE, "not ready", why)
    };
    Router::new()
        .route(HEALTH, get(async || Json(json!({"status": "ok"}))))
        .fallback(not_yet)
        .layer(from_fn_with_state(Arc::new(access), access::check))
        .layer(from_fn(finish))
}

async fn overall(State(sources): State<Arc<Sources>>) -> Result<Json<Overall>, Failure> {
    Ok(Json(sources.queries.snapshot().await?.overall.clone()))
}

async fn online(State(sources): State<Arc<Sources>>) -> Result<Json<u64>, Failure> {
    Ok(Json(
        sources.queries.snapshot().await?.overall.clients_connected,
    ))
}

async fn settings(State(sources): State<Arc<Sources>>) -> Json<Value> {
    Json(sources.settings.clone())
}

async fn prometheus(State(sources): State<Arc<Sources>>) -> Result<Response, Failure> {
    let snapshot = sources.queries.snapshot().await?;
    let process = metrics::OfProcess {
        log_lines_dropped: (sources.log_lines_dropped)(),
        http_evicted: sources.evicted.load(Ordering::Relaxed),
        maxima: sources.maxima,
    };
    let cluster = sources.cluster.as_ref().map(Proposer::numbers);
    let store = sources.store.as_deref();
    let mut text = metrics::text(&snapshot, process, store, cluster.as_ref());
    text.extend(sources.auth.as_deref().map(metrics::of_auth));
    text.extend(sources.bridge.as_deref().map(metrics::of_bridge));
    let level = sources.cluster.as_ref().map(Proposer::protocol_level);
    text.extend(level.map(metrics::protocol_level));
    Ok(([(CONTENT_TYPE, metrics::CONTENT)], text).into_response())
}

/// Every thread that matters answers.
async fn health(State(sources): State<Arc<Sources>>) -> Result<Json<Value>, Failure> {
    // shards end one by one in a drain, and that is as it should be
    if matches!(sources.queries.phase(), Phase::Joining | Phase::Serving) {
        sources.queries.snapshot().await?;
    }
    Ok(Json(json!({"status": "ok"})))
}

/// New clients are welcome.
async fn ready(State(sources): State<Arc<Sources>>) -> Result<Json<Value>, Failure> {
    let why = match sources.queries.phase() {
        Phase::Serving if sources.cluster.as_ref().is_some_and(Proposer::is_drained) => {
            Some("this node is drained; POST /api/v1/node/NAME/undrain ends that".to_owned())
        }
        Phase::Serving => None,
        Phase::Joining => {
            let cluster = sources.cluster.as_ref();
            Some(joining(cluster.and_then(Proposer::obstacle)))
        }
        Phase::Draining | Phase::Over => {
            Some("the broker is shutting down; send new clients elsewhere".to_owned())
        }
    };
    if let Some(why) = why {
        return Err(Failure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "not ready",
            why,
        ));
    }
    sources.queries.snapshot().await?;
    let status = sources.cluster.as_ref().map(Proposer::status);
    let place = status.as_ref().map(cluster::place).transpose()?;
    Ok(Json(place.unwrap_or_else(|| json!({"status": "ready"}))))
}

/// Why clients have to wait for this node's cluster.
fn joining(obstacle: Option<&str>) -> String {
    let why = obstacle.map_or_else(String::new, |obstacle| format!(": {obstacle}"));
    format!("this node has no place in its cluster yet{why}; send clients elsewhere")
}

async fn not_found(request: Request) -> Failure {
    let detail = format!("there is nothing at {}", request.uri().path());
    Failure::new(StatusCode::NOT_FOUND, "not found", detail)
}

async fn wrong_method(request: Request) -> Response {
    let path = request.uri().path();
    let (name, allowed) = match path.strip_prefix("/api/v1/node/") {
        None | Some("config") => ("GET", "GET,HEAD"),
        Some(rest) if rest.contains('/') => ("POST", "POST"),
        Some(_) => ("DELETE", "DELETE"),
    };
    let detail = format!("{path} only answers {name}");
    let failure = Failure::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed", detail);
    ([(ALLOW, allowed)], failure).into_response()
}

/// What every answer says.
async fn finish(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
