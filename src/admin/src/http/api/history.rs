// SPDX-License-Identifier: Apache-2.0
//! The metric history of this node, or of all nodes.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::Deserialize;
use utoipa::IntoParams;

use super::local::NodeRequest;
use super::local::history::{HistoryQuery, NodeHistory, report};
use super::peers::{Envelope, NodeAnswer, ask, ask_all, envelopes, member_named};
use crate::http::error::Failure;
use crate::http::extract::Params;
use crate::http::sources::Sources;

/// This node's metrics of the last 15 minutes.
#[utoipa::path(get, path = "/api/v1/mqtt/stat/history", tag = "statistics", params(HistoryQuery),
    responses((status = OK, body = NodeHistory)))]
pub(super) async fn of_node(
    State(sources): State<Arc<Sources>>,
    Params(query): Params<HistoryQuery>,
) -> Result<Json<NodeHistory>, Failure> {
    Ok(Json(report(&sources, query).await?))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Only {
    /// Asks only this node.
    node: Option<String>,
}

/// Each node's metrics of the last 15 minutes.
#[utoipa::path(get, path = "/api/v1/cluster/stat/history", tag = "statistics", params(HistoryQuery, Only),
    responses((status = OK, body = Vec<Envelope>)))]
pub(super) async fn of_cluster(
    State(sources): State<Arc<Sources>>,
    Params(query): Params<HistoryQuery>,
    Params(only): Params<Only>,
) -> Result<Json<Vec<Envelope>>, Failure> {
    let request = NodeRequest::History(query);
    let answers = match only.node {
        None => ask_all(&sources, &request).await?,
        Some(node) => {
            let result = ask(&sources, &member_named(&sources, &node)?, &request).await;
            vec![NodeAnswer { node, result }]
        }
    };
    Ok(Json(envelopes(answers, "/stat/history")))
}
