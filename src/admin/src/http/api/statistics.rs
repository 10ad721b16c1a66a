// SPDX-License-Identifier: Apache-2.0
//! The statistics, metrics and settings of this node.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use corqtt_cluster::Proposer;
use corqtt_metrics::prometheus;
use corqtt_metrics::snapshot::Overall;
use corqtt_shards::GroupSelection;
use serde_json::Value;
use tokio::time::timeout;

use super::request::NodeRequest;
use crate::http::error::{Answer, Failure};
use crate::http::groups;
use crate::http::outputs::shown_name;
use crate::http::sources::{Shared, Sources};

/// How long a scrape waits for the figures of the shared groups.
const GROUPS_MAX: Duration = Duration::from_secs(2);

pub(crate) const OVERALL: NodeRequest<(), Overall> =
    NodeRequest::quick("Overall", |sources, ()| Box::pin(read(sources)));
pub(crate) const ONLINE: NodeRequest<(), u64> = NodeRequest::quick("Online", |sources, ()| {
    Box::pin(async move { Ok(read(sources).await?.clients_connected) })
});

async fn read(sources: &Sources) -> Result<Overall, Failure> {
    Ok(sources.queries.snapshot().await?.overall.clone())
}

/// The statistics of this node.
#[utoipa::path(get, path = "/api/v1/mqtt/stat/overall", tag = "statistics", responses((status = OK, body = Overall)))]
pub(super) async fn overall(State(sources): Shared) -> Answer<Overall> {
    read(&sources).await.map(Json)
}

/// The number of clients that are connected to this node.
#[utoipa::path(get, path = "/api/v1/mqtt/stat/online", tag = "statistics", responses((status = OK, body = u64, content_type = "application/json")))]
pub(super) async fn online(State(sources): Shared) -> Answer<u64> {
    ONLINE.ask_here(&sources, &()).await.map(Json)
}

/// The settings in force, with secrets masked.
#[utoipa::path(get, path = "/api/v1/mqtt/config", tag = "settings", responses((status = OK, body = Object)))]
pub(super) async fn settings(State(sources): Shared) -> Json<Value> {
    Json(sources.settings_in_force())
}

/// The settings in force. With `comqtt-api`, only the block `cluster`.
#[utoipa::path(get, path = "/api/v1/node/config", tag = "settings", responses((status = OK, body = Object)))]
pub(super) async fn node_settings(State(sources): Shared) -> Json<Value> {
    let mut all = sources.settings_in_force();
    match sources.api.is_comqtt {
        true => Json(all["cluster"].take()),
        false => Json(all),
    }
}

/// The metrics of this node, for Prometheus.
#[utoipa::path(get, path = "/metrics", tag = "statistics", responses((status = OK, body = String)))]
pub(super) async fn prometheus(State(sources): Shared) -> Result<Response, Failure> {
    let snapshot = sources.queries.snapshot().await?;
    let process = prometheus::OfProcess {
        log_lines_dropped: (sources.log_lines_dropped)(),
        http_evicted: sources.evicted.load(Ordering::Relaxed),
        maxima: sources.maxima,
    };
    let cluster = sources.cluster.as_ref().map(Proposer::metrics);
    let store = sources.store.as_deref();
    let mut text = prometheus::text(&snapshot, process, store, cluster.as_ref());
    text.extend(prometheus::of_events(&sources.api.events));
    text.extend(
        sources
            .dead_letters
            .as_deref()
            .map(|letters| prometheus::of_dead_letters(letters, shown_name)),
    );
    text.extend(sources.cluster.is_some().then(prometheus::of_lost_backlogs));
    let outputs = sources.outputs().into_iter();
    text += &prometheus::outputs::text(outputs.map(|output| (shown_name(&output), output)));
    text.extend(sources.api.delayed().map(prometheus::delayed::text));
    text.extend(sources.auth.as_deref().map(prometheus::of_auth));
    text.extend(sources.bridge.as_deref().map(prometheus::of_bridge));
    let level = sources.cluster.as_ref().map(Proposer::protocol_level);
    text.extend(level.map(prometheus::protocol_level));
    text.extend(sources.cluster.as_ref().map(prometheus::relayed_links));
    let replication = sources.cluster.as_ref().and_then(Proposer::replication);
    text.extend(replication.map(|copies| prometheus::of_stores(&copies.local_status())));
    text.extend(sources.api.tenants().map(prometheus::tenants::text));
    // the other metrics must not wait for a busy shard, and a part of its groups would mislead an autoscaler
    let scan = groups::figures(&sources, &GroupSelection::All);
    if let Ok(Ok(all)) = timeout(GROUPS_MAX, scan).await {
        text += &prometheus::groups::text(all, &sources.api.declared_filters());
    }
    text.extend(sources.api.hooks.as_deref().map(prometheus::hooks::text));
    text.push_str(&prometheus::mqtt_bridges::text(
        &sources.bridge_reports().await,
    ));
    Ok(([(CONTENT_TYPE, prometheus::CONTENT)], text).into_response())
}
