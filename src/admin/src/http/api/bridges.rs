// SPDX-License-Identifier: Apache-2.0
//! The bridges to other brokers.

use std::cmp::Reverse;
use std::sync::Arc;

use axum::Json;

use axum::response::IntoResponse;
use corqtt_bridges::BridgeReport;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::local::NodeRequest;
use super::peers::{gather, list_headers};
use crate::http::scoped::Scoped;
use crate::http::sources::Sources;

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    OpenApiRouter::new().routes(routes!(bridges))
}

/// Each bridge, as the node that runs it sees it. The state is `standby` if no node that answers runs it.
#[utoipa::path(get, path = "/api/v1/bridges", tag = "bridges", params(Scoped), responses((status = OK, body = Vec<BridgeReport>)))]
async fn bridges(Scoped(sources): Scoped) -> impl IntoResponse {
    let mut gathered = gather::<Vec<BridgeReport>>(&sources, &NodeRequest::Bridges).await;
    for (node, reports) in &mut gathered.answers {
        for report in reports {
            report.node.clone_from(node);
        }
    }
    let mut all: Vec<_> = gathered.items().collect();
    all.sort_by_cached_key(|report| (report.name.clone(), Reverse((report.state, report.queued))));
    all.retain(|report| sources.has_receiver(&format!("bridge/{}", report.name)));
    all.dedup_by(|one, other| one.name == other.name);
    (list_headers(all.len() as u64, &gathered.missing), Json(all))
}
