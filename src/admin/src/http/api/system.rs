// SPDX-License-Identifier: Apache-2.0
//! What the nodes run.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::local::NodeRequest;
use super::local::system::System;
use super::peers::{gather, list_headers};
use crate::http::sources::Sources;

/// Each node's listeners, certificates, auth source, Kafka bridge and settings.
#[utoipa::path(get, path = "/api/v1/system", tag = "nodes", responses((status = OK, body = Vec<System>)))]
pub(super) async fn system(State(sources): State<Arc<Sources>>) -> Response {
    let mut gathered = gather::<System>(&sources, &NodeRequest::System).await;
    let all: Vec<_> = gathered.values().collect();
    (list_headers(all.len() as u64, &gathered.missing), Json(all)).into_response()
}
