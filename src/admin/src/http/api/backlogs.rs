// SPDX-License-Identifier: Apache-2.0
//! What waits on each node for webhooks and Kafka, and its dead letters.

use axum::Json;
use axum::extract::State;
use corqtt_port::kernel::wall_ms;
use serde::Serialize;
use utoipa::ToSchema;

use super::local::clients::rfc3339;
use super::outputs::OUTPUTS;
use crate::http::error::{Answer, Failure};
use crate::http::extract::PathParts;
use crate::http::sources::Shared;

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Backlogs {
    /// Always true: a node that leaves hands its backlogs over.
    hands_over: bool,
    items: Vec<Backlog>,
}

/// One backlog of one node.
#[derive(Debug, Serialize, ToSchema)]
struct Backlog {
    node: String,
    /// `webhook/NAME`, `kafka` or `dead-letters`.
    source: String,
    count: u64,
    bytes: u64,
    /// When it had this size (RFC 3339).
    at: String,
    /// Always false.
    lost: bool,
    /// Always null.
    cause: Option<String>,
}

/// The backlogs of the nodes that answer.
#[utoipa::path(get, path = "/api/v1/cluster/backlogs", tag = "nodes", responses((status = OK, body = Backlogs)))]
pub(super) async fn list(State(sources): Shared) -> Answer<Backlogs> {
    sources.proposer()?;
    let (mut gathered, mut items) = (OUTPUTS.gather(&sources, &()).await, Vec::new());
    for queue in gathered.items().filter(|queue| queue.count > 0) {
        if let Some("webhook" | "kafka" | "dead-letters") = queue.name.split('/').next() {
            items.push(Backlog {
                node: queue.node,
                source: queue.name,
                count: queue.count,
                bytes: queue.bytes,
                at: rfc3339(wall_ms()),
                lost: false,
                cause: None,
            });
        }
    }
    items.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(Json(Backlogs {
        hands_over: true,
        items,
    }))
}

/// Always answers 404, since no backlog is reported as lost.
#[utoipa::path(delete, path = "/api/v1/cluster/backlogs/{name}", tag = "nodes", params(("name" = String, Path)), responses((status = OK, body = String, content_type = "application/json")))]
pub(super) async fn dismiss(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
) -> Answer<String> {
    sources.proposer()?;
    Err(Failure::not_found(format!(
        "no removed node named {name} has a backlog"
    )))
}
