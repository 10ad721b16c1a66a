// SPDX-License-Identifier: Apache-2.0
//! The JSON routes for the broker and its cluster, one module for each resource.

mod drain;
mod nodes;
mod statistics;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;

use super::sources::Sources;

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    OpenApiRouter::new()
        .merge(statistics::routes())
        .merge(nodes::routes())
        .merge(drain::routes())
}
