// SPDX-License-Identifier: Apache-2.0
//! This node's webhooks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use corqtt_events as events;
use corqtt_settings::without_secrets;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use super::clients::rfc3339;
use crate::http::api::request::NodeRequest;
use crate::http::sources::Sources;

pub(crate) const WEBHOOKS: NodeRequest<(), Vec<Webhook>> =
    NodeRequest::quick("Webhooks", |sources, ()| {
        Box::pin(async move { Ok(list(sources)) })
    });
pub(crate) const TEST_WEBHOOK: NodeRequest<String, Option<WebhookTest>> =
    NodeRequest::slow("TestWebhook", |sources, name| {
        Box::pin(async move { Ok(test(sources, name).await) })
    });

/// One webhook on one node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Webhook {
    pub(crate) name: String,
    node: String,
    /// With its path and query masked.
    url: String,
    events: Vec<String>,
    topics: Vec<String>,
    /// Their names.
    headers: Vec<String>,
    signed: bool,
    batch: usize,
    /// `idle` before the first request, and then `up` or `failing` by the last one. Also `failing` while any client waits.
    state: String,
    /// The receiver has answered 410, and gets nothing until SIGHUP or a successful test.
    #[serde(default)]
    paused: bool,
    /// Clients whose events fail while those of others arrive.
    #[serde(default)]
    waiting_clients: usize,
    backlog_bytes: u64,
    /// The age of the oldest event that waits.
    backlog_age_seconds: u64,
    /// Events since the start, by outcome.
    counters: BTreeMap<String, u64>,
    last_error: Option<String>,
    last_error_at: Option<String>,
}

/// What became of one node's test event.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct WebhookTest {
    node: String,
    /// The receiver's status, if it is a success.
    status: Option<u16>,
    /// Otherwise the cause, and the next step.
    error: Option<String>,
    duration_ms: u64,
}

fn list(sources: &Sources) -> Vec<Webhook> {
    let all = sources.api.events.webhooks().into_iter().flatten();
    all.map(|webhook| describe(&webhook)).collect()
}

pub(super) fn find(sources: &Sources, name: &str) -> Option<Arc<events::Webhook>> {
    let mut webhooks = sources.api.events.webhooks()?.into_iter();
    webhooks.find(|webhook| webhook.endpoint().settings().name == name)
}

/// `None` if this node has no such webhook.
async fn test(sources: &Sources, name: &str) -> Option<WebhookTest> {
    let webhook = find(sources, name)?;
    let began = Instant::now();
    let result = webhook.test().await;
    Some(WebhookTest {
        node: webhook.node().to_owned(),
        status: result.as_ref().ok().copied(),
        error: result.err(),
        duration_ms: began.elapsed().as_millis() as u64,
    })
}

fn describe(webhook: &events::Webhook) -> Webhook {
    let (endpoint, health) = (webhook.endpoint(), webhook.health());
    let (settings, metrics) = (endpoint.settings(), health.metrics());
    let state = match (!webhook.is_failing(), metrics.sent.load(Relaxed)) {
        (false, _) => "failing",
        (true, 0) => "idle",
        (true, _) => "up",
    };
    let (error_ms, last_error) = health.last_error().unzip();
    Webhook {
        name: settings.name.clone(),
        node: webhook.node().to_owned(),
        url: without_secrets(settings.url.expose()),
        events: Vec::from_iter(settings.selection.events.iter().map(ToString::to_string)),
        topics: settings.selection.topics.clone(),
        headers: Vec::from_iter(settings.headers.iter().map(|(name, _)| name.clone())),
        signed: settings.secret_file.is_some(),
        batch: settings.batch,
        state: state.to_owned(),
        paused: webhook.is_paused(),
        waiting_clients: webhook.waiting().client_count(),
        backlog_bytes: metrics.waiting_bytes() + webhook.waiting().bytes(),
        backlog_age_seconds: webhook.backlog_age_secs(),
        counters: metrics
            .outcomes()
            .map(|(name, count)| (name.to_owned(), count))
            .into(),
        last_error,
        last_error_at: error_ms.map(rfc3339),
    }
}
