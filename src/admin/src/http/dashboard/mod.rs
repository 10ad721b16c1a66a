// SPDX-License-Identifier: Apache-2.0
//! The dashboard. The server renders each page's fixed structure, and a script fills it from the JSON API.

mod assets;
mod client_pages;
mod group_pages;
mod layout;
mod pages;
mod tree_page;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::http::header::{CONTENT_SECURITY_POLICY, LOCATION, REFERRER_POLICY, X_FRAME_OPTIONS};
use axum::http::{StatusCode, Uri};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use maud::Markup;
use utoipa_axum::router::OpenApiRouter;

use super::login::{Identity, Role};
use super::sources::Sources;
use crate::http::api::local::membership::own_name;
use corqtt_codec::namespace::is_name;
use corqtt_shards::tenants::TenantState;
use layout::{Context, Page};

/// No inline script or style, no other origin, and no string that a script could turn into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
/// The length of a drop-down list. The page Tenants leads to the other tenants.
const TENANTS_OFFERED_MAX: usize = 1000;

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    let home = || get(async || (StatusCode::FOUND, [(LOCATION, "/dashboard/overview")]));
    OpenApiRouter::new()
        .route("/", home())
        .route("/dashboard", home())
        .route("/dashboard/", page(pages::overview))
        .route("/dashboard/overview", page(pages::overview))
        .route("/dashboard/nodes", page(pages::nodes))
        .route("/dashboard/bridges", page(pages::bridges))
        .route("/dashboard/tenants", page(client_pages::tenants))
        .route("/dashboard/clients", page(client_pages::clients))
        .route("/dashboard/traces", page(client_pages::traces))
        .route("/dashboard/bans", page(client_pages::bans))
        .route("/dashboard/topics", page(pages::topics))
        .route("/dashboard/tree", page(tree_page::tree))
        .route("/dashboard/system", page(pages::system))
        .route("/dashboard/subscriptions", page(pages::subscriptions))
        .route("/dashboard/groups", page(group_pages::groups))
        .route("/dashboard/retained", page(pages::retained))
        .route("/dashboard/publish", page(pages::publish))
        .route("/dashboard/webhooks", page(pages::webhooks))
        .route("/dashboard/dead-letters", page(pages::dead_letters))
        .route("/dashboard/auth", page(pages::auth))
        .route("/dashboard/acl", page(pages::acl))
        .route("/dashboard/profile", page(pages::profile))
        .route("/dashboard/login", get(async || respond(layout::login())))
        .route("/dashboard/assets/{*name}", get(assets::serve))
}

fn page(build: fn(&Context) -> Page) -> MethodRouter<Arc<Sources>> {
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
            respond(layout::frame(&context, &build(&context)))
        },
    )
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

fn respond(document: Markup) -> Response {
    let headers = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_FRAME_OPTIONS, "DENY"),
        // With `no-referrer` the logout form would send `Origin: null`, which is refused.
        (REFERRER_POLICY, "same-origin"),
    ];
    (headers, Html(document.into_string())).into_response()
}
