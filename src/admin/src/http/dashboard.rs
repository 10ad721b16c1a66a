// SPDX-License-Identifier: Apache-2.0
//! The routes of the dashboard's pages and files.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, LOCATION, REFERRER_POLICY, X_FRAME_OPTIONS,
};
use axum::http::{StatusCode, Uri};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use corqtt_codec::namespace::is_name;
use corqtt_dashboard::{BuildPage, Context, PAGES, asset, render, render_login};
use corqtt_shards::tenants::TenantState;
use utoipa_axum::router::OpenApiRouter;

use super::api::local::membership::own_name;
use super::error::Failure;
use super::extract::PathParts;
use super::login::{Identity, Role};
use super::sources::Sources;

/// No inline script or style, no other origin, and no string that a script could turn into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
/// The length of a drop-down list. The page Tenants leads to the other tenants.
const TENANTS_OFFERED_MAX: usize = 1000;

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    let home = || get(async || (StatusCode::FOUND, [(LOCATION, "/dashboard/overview")]));
    let pages = PAGES
        .iter()
        .fold(OpenApiRouter::new(), |router, (name, build)| {
            router.route(&format!("/dashboard/{name}"), page(*build))
        });
    pages
        .route("/", home())
        .route("/dashboard", home())
        .route("/dashboard/login", get(async || respond(render_login())))
        .route("/dashboard/assets/{*name}", get(serve_asset))
}

fn page(build: BuildPage) -> MethodRouter<Arc<Sources>> {
    get(
        move |State(sources): State<Arc<Sources>>,
              Extension(caller): Extension<Identity>,
              uri: Uri| async move {
            let mut parameters = uri.query().unwrap_or_default().split('&');
            let tenant = parameters
                .clone()
                .find_map(|pair| pair.strip_prefix("tenant="));
            let context = Context {
                tenant: tenant.filter(|name| is_name(name)).map(str::to_owned),
                user: caller.name,
                is_admin: caller.role == Role::Admin,
                must_change: caller.must_change,
                tenants: tenant_names(&sources),
                node: sources.cluster.is_some().then(|| own_name(&sources)),
                members: sources
                    .cluster
                    .iter()
                    .flat_map(|cluster| cluster.status().members)
                    .map(|member| member.row.name.into())
                    .collect(),
                has_id: parameters.any(|pair| pair.starts_with("id=") && pair != "id="),
            };
            respond(render(build, &context))
        },
    )
}

async fn serve_asset(PathParts(name): PathParts<String>) -> Result<Response, Failure> {
    let missing = || Failure::not_found(format!("the dashboard has no file {name}"));
    let (content_type, content) = asset(&name).ok_or_else(missing)?;
    Ok(([(CONTENT_TYPE, content_type)], content).into_response())
}

fn tenant_names(sources: &Sources) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    if let Some(tenants) = sources.api.tenants() {
        tenants.for_each(|record, _| {
            if record.state != TenantState::Deleted && names.len() < TENANTS_OFFERED_MAX {
                names.insert(record.name.to_string());
            }
        });
    }
    names
}

fn respond(document: String) -> Response {
    let headers = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_FRAME_OPTIONS, "DENY"),
        // With `no-referrer` the logout form would send `Origin: null`, which is refused.
        (REFERRER_POLICY, "same-origin"),
    ];
    (headers, Html(document)).into_response()
}
