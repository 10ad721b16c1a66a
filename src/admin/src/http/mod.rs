// SPDX-License-Identifier: Apache-2.0
//! The HTTP interface: the admin API, metrics and health checks.
//!
//! ```text
//!  connection ─> serve (limits) ─> access (who may ask) ─> confinement (to a tenant) ─> handler ─> shards, or other nodes
//! ```

mod access;
pub(crate) mod api;
mod api_state;
mod auth_users;
mod backup_source;
mod body_budget;
mod caller;
mod confinement;
mod cors;
mod dashboard;
mod error;
mod extract;
mod files;
mod groups;
mod health;
mod login;
pub(crate) mod losses;
mod openapi;
pub(crate) mod outputs;
mod peer_facts;
mod permissions;
mod precondition;
pub(crate) mod problems;
mod rebalancer;
mod scan_cache;
mod scope;
mod scoped;
mod serve;
mod sources;
mod totals;
mod trace_table;
mod wording;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::Request;
use axum::http::header::{ALLOW, CACHE_CONTROL, CONNECTION, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use utoipa_axum::router::OpenApiRouter;

pub(crate) use access::{Access, LocalCallers};
pub use api_state::{ApiState, ListenerInfo};
pub(crate) use backup_source::BackupSource;
pub use corqtt_login::command::{first_admin_file, main as dashboard_command};
pub use corqtt_login::{LocalToken, Login, LoginTask};
pub use corqtt_metrics::maxima::Maxima;
use error::Failure;
pub use files::{FileCheck, Files, ReloadRequest, StartCheck};
use permissions::Permissions;
pub use scoped::{NO_TENANT, TENANT_NOTE_PREFIX};
pub(crate) use serve::serve;
pub(crate) use sources::{NodeSources, Sources};

fn routes() -> (OpenApiRouter<Arc<Sources>>, Permissions) {
    let (api, permissions) = api::routes();
    let all = OpenApiRouter::new()
        .merge(health::routes())
        .merge(auth_users::routes())
        .merge(login::routes())
        .merge(api);
    (all, permissions)
}

/// All routes, behind the access check.
pub(crate) fn router(sources: Arc<Sources>, access: Access) -> Router {
    let show_failure = from_fn_with_state(sources.has_dashboard, dashboard::show_failure);
    let pages = sources.has_dashboard.then(dashboard::routes);
    let (routes, permissions) = routes();
    let checked = openapi::documented(routes.merge(pages.unwrap_or_default()))
        .fallback(not_found)
        .with_state(sources.clone())
        .layer(from_fn_with_state(sources.clone(), confinement::check))
        .layer(from_fn_with_state(
            (Arc::new(access), Arc::new(permissions), sources),
            access::check,
        ));
    // axum sets `Allow` outside of a router's own layers, so only an outer router sees that header.
    Router::new()
        .fallback_service(checked)
        .layer(from_fn(explain_wrong_method))
        .layer(show_failure)
        .layer(from_fn(finish))
}

/// The routes while the broker starts: `/healthz` answers 200, and everything else 503.
pub(crate) fn starting() -> Router {
    let not_yet = async || {
        let why = "the broker is starting, and reads its store first; send clients elsewhere";
        Failure::unavailable("not ready", why)
    };
    Router::new()
        .route(health::HEALTH, get(async || Json(json!({"status": "ok"}))))
        .fallback(not_yet)
        .layer(map_response(async |response: Response| {
            // the caller's next request may be one for the admin thread
            ([(CONNECTION, "close")], response)
        }))
        .layer(from_fn(finish))
}

async fn not_found(request: Request) -> Failure {
    Failure::not_found(format!("there is nothing at {}", request.uri().path()))
}

/// Gives axum's empty 405 answer a body.
async fn explain_wrong_method(request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let response = next.run(request).await;
    let status = response.status();
    match response.headers().get(ALLOW) {
        Some(allowed) if status == StatusCode::METHOD_NOT_ALLOWED => {
            let methods = allowed.to_str().unwrap_or_default().split(',');
            let methods: Vec<_> = methods.filter(|method| *method != "HEAD").collect();
            let detail = format!("{} only answers {}", uri.path(), methods.join(" and "));
            let failure = Failure::new(status, "method not allowed", detail);
            ([(ALLOW, allowed.clone())], failure).into_response()
        }
        _ => response,
    }
}

/// Adds the headers that every answer has.
async fn finish(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
