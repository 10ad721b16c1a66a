// SPDX-License-Identifier: Apache-2.0
//! Has every node read its files again.

use axum::Json;
use axum::extract::State;
use corqtt_settings::agreement::other_secrets;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::comparison;
use super::peers::NodeAnswer;
use super::request::NodeRequest;
use crate::http::extract::Params;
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

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ReloadOptions {
    /// Adds an item with the result `differs` to each node whose cluster secrets are not those of the others.
    #[serde(default)]
    same_secrets: bool,
}

/// Does on every node what SIGHUP does, and reports on each.
#[utoipa::path(post, path = "/api/v1/reload", tag = "nodes", params(ReloadOptions), responses((status = OK, body = Vec<NodeReload>)))]
pub(super) async fn reload(
    State(sources): Shared,
    Params(options): Params<ReloadOptions>,
) -> Json<Vec<NodeReload>> {
    let answers = join_all(RELOAD.ask_each(&sources, &())).await;
    let lists = answers.into_iter().map(NodeAnswer::into_list);
    // each round of a rotation ends here, so the nodes are asked anew
    let profiles = match options.same_secrets {
        true => Some(comparison::profiles(&sources).await),
        false => None,
    };
    let all = lists.map(|(node, mut items, err)| {
        let others = (profiles.as_ref()).and_then(|profiles| other_secrets(&node, profiles));
        items.extend(others.map(|others| Reloaded::of_other_secrets(&others)));
        NodeReload { node, items, err }
    });
    Json(all.collect())
}
