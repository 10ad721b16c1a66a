// SPDX-License-Identifier: Apache-2.0
//! The JSON routes for the broker and its cluster, one module for each resource.
//!
//! A route asks this node through [`local`], or all nodes through [`peers`].
#![allow(
    unused_qualifications,
    reason = "utoipa's `params` expands to qualified paths"
)]

mod bans;
mod clients;
mod drain;
mod history;
mod joining;
mod live;
pub(crate) mod local;
mod nodes;
mod paging;
pub(crate) mod peers;
mod publish;
mod retained;
mod statistics;
mod stores;
mod stream;
mod subscriptions;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;

use super::sources::Sources;

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    OpenApiRouter::new()
        .merge(statistics::routes())
        .merge(history::routes())
        .merge(clients::routes())
        .merge(bans::routes())
        .merge(subscriptions::routes())
        .merge(retained::routes())
        .merge(publish::routes())
        .merge(live::routes())
        .merge(nodes::routes())
        .merge(stores::routes())
        .merge(joining::routes())
        .merge(drain::routes())
}
