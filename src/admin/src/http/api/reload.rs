// SPDX-License-Identifier: Apache-2.0
//! Has every node read its files again.

use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;
use serde::Serialize;
use utoipa::ToSchema;

use super::comparison;
use super::peers::NodeAnswer;
use super::request::NodeRequest;
use crate::http::agreement::other_secrets;
use crate::http::files::Reloaded;
use crate::http::sources::Shared;

pub(crate) const RELOAD: NodeRequest<(), Vec<Reloaded>> =
    NodeRequest::slow("Reload", |sources, ()| Box::pin(sources.api.files.reload()));

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct NodeReload {
    node: String,
    items: Vec<Reloaded>,
    /// Why `items` is empty; empty otherwise.
    err: String,
}

/// Does on every node what SIGHUP does, and reports on each.
#[utoipa::path(post, path = "/api/v1/reload", tag = "nodes", responses((status = OK, body = Vec<NodeReload>)))]
pub(super) async fn reload(State(sources): Shared) -> Json<Vec<NodeReload>> {
    let answers = join_all(RELOAD.ask_each(&sources, &())).await;
    let lists = answers.into_iter().map(NodeAnswer::into_list);
    // each round of a rotation ends here, so the nodes are asked anew
    let profiles = comparison::profiles(&sources).await;
    let all = lists.map(|(node, mut items, err)| {
        items.extend(
            other_secrets(&node, &profiles).map(|others| Reloaded::of_other_secrets(&others)),
        );
        NodeReload { node, items, err }
    });
    Json(all.collect())
}
