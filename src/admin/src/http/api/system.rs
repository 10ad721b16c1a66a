// SPDX-License-Identifier: Apache-2.0
//! What the nodes run.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::response::Response;
use corqtt_tls::expiry;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::local::clients::rfc3339;
use super::request::NodeRequest;
use crate::http::api_state::ListenerInfo;
use crate::http::error::Failure;
use crate::http::sources::{Shared, Sources, own_name};

pub(crate) const SYSTEM: NodeRequest<(), System> =
    NodeRequest::quick("System", |sources, ()| Box::pin(describe(sources)));

/// Each node's listeners, certificates, auth source, Kafka bridge and settings.
#[utoipa::path(get, path = "/api/v1/system", tag = "nodes", responses((status = OK, body = Vec<System>)))]
pub(super) async fn system(State(sources): Shared) -> Response {
    let mut gathered = SYSTEM.gather(&sources, &()).await;
    let all: Vec<_> = gathered.values().collect();
    gathered.respond(all)
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct System {
    node: String,
    version: String,
    started_at: String,
    shards: usize,
    /// The store in use, also if `storage-way` is not written.
    store: String,
    listeners: Vec<ListenerInfo>,
    /// When each file of certificates expires.
    certificates: BTreeMap<String, String>,
    /// The files that are due for renewal.
    #[serde(default)]
    certificates_due: Vec<String>,
    /// `null` if authentication is off.
    auth: Option<Service>,
    /// `null` without a bridge.
    kafka: Option<Service>,
    /// With secrets masked.
    #[schema(value_type = Object)]
    settings: Value,
}

/// A service that the node depends on.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
struct Service {
    /// What and where it is.
    description: String,
    up: bool,
    /// Logins or records by outcome, and failures by cause, since the start.
    counters: BTreeMap<String, u64>,
}

async fn describe(sources: &Sources) -> Result<System, Failure> {
    let overall = &sources.queries.snapshot().await?.overall;
    let named = |(name, count): (&str, u64)| (name.to_owned(), count);
    let mut auth = None;
    if let Some((admin, metrics)) = sources.auth_admin.as_ref().zip(sources.auth.as_ref()) {
        auth = Some(Service {
            description: format!("{}: {}", admin.source().name(), admin.place().await?),
            up: !metrics.is_source_down(),
            counters: metrics
                .logins()
                .into_iter()
                .chain([("source_failures", metrics.source_failures())])
                .map(named)
                .collect(),
        });
    }
    let kafka = sources.bridge.as_ref().map(|bridge| {
        let errors = bridge
            .health
            .errors()
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .map(|(cause, count)| (format!("{cause}_errors"), count));
        Service {
            description: bridge.place(),
            up: bridge.health.is_up(),
            counters: bridge
                .queue()
                .outcomes()
                .into_iter()
                .chain([("waiting_bytes", bridge.queue().waiting_bytes())])
                .map(named)
                .chain(errors)
                .collect(),
        }
    });
    Ok(System {
        node: own_name(sources),
        version: overall.version.to_owned(),
        started_at: rfc3339(overall.started * 1000),
        shards: sources.shards.count(),
        store: sources.api.storage_way.name().to_owned(),
        listeners: sources.api.listeners.clone(),
        certificates: expiry::times()
            .into_iter()
            .map(|(file, validity)| (file, rfc3339(validity.until_secs * 1000)))
            .collect(),
        certificates_due: expiry::due_files(),
        auth,
        kafka,
        settings: sources.settings_in_force(),
    })
}
