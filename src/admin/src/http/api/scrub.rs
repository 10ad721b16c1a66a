// SPDX-License-Identifier: Apache-2.0
//! The scrubbers of all nodes.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::local::NodeRequest;
use super::local::scrub::Scrub;
use super::peers::{gather, list_headers};
use crate::http::sources::Sources;

async fn ask(sources: &Arc<Sources>, begins: bool) -> Response {
    let mut gathered = gather::<Option<Scrub>>(sources, &NodeRequest::Scrub { begins }).await;
    let all = Vec::from_iter(gathered.items());
    (list_headers(all.len() as u64, &gathered.missing), Json(all)).into_response()
}

/// The last scrub of each node with an embedded store, and the damage that it has found.
#[utoipa::path(get, path = "/api/v1/scrub", tag = "nodes", responses((status = OK, body = Vec<Scrub>)))]
pub(super) async fn scrubs(State(sources): State<Arc<Sources>>) -> Response {
    ask(&sources, false).await
}

/// Has each node read and verify all that it has stored, in the background.
#[utoipa::path(post, path = "/api/v1/scrub", tag = "nodes", responses((status = OK, body = Vec<Scrub>)))]
pub(super) async fn scrub(State(sources): State<Arc<Sources>>) -> Response {
    ask(&sources, true).await
}
