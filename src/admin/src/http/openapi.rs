// SPDX-License-Identifier: Apache-2.0
//! `/openapi.json`, generated from the `#[utoipa::path]` attributes of the handlers.
//!
//! A handler declares its successful answer only. The error answers and the operation id are added here.

use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use utoipa::openapi::path::Operation;
use utoipa::openapi::{Content, Info, OpenApi, Ref, RefOr, ResponseBuilder};
use utoipa::{PartialSchema, ToSchema};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use super::error::Failure;
use super::sources::Sources;

/// The routes, and `/openapi.json` beside them.
pub(super) fn documented(routes: OpenApiRouter<Arc<Sources>>) -> Router<Arc<Sources>> {
    let (router, document) = routes.split_for_parts();
    let json = complete(document).to_json();
    let json = Bytes::from(json.expect("all keys of the document are strings"));
    let serve = async move || ([(CONTENT_TYPE, "application/json")], json);
    router.route("/openapi.json", get(serve))
}

/// The handlers of `routes!(..)` under a second path.
pub(crate) fn alias<S>(path: &str, mut routes: UtoipaMethodRouter<S>) -> UtoipaMethodRouter<S> {
    let items = std::mem::take(&mut routes.1.paths).into_values();
    routes.1.paths = items.map(|item| (path.to_owned(), item)).collect();
    routes
}

fn complete(mut document: OpenApi) -> OpenApi {
    document.info = Info::new("corqtt HTTP API", env!("CARGO_PKG_VERSION"));
    let schemas = &mut document.components.get_or_insert_default().schemas;
    schemas.insert(Failure::name().into_owned(), Failure::schema());
    for (path, mut item) in std::mem::take(&mut document.paths.paths) {
        // OpenAPI has no syntax for a parameter that takes the rest of the path.
        let path = path.replace("{*", "{");
        let operations = [
            ("get", &mut item.get),
            ("post", &mut item.post),
            ("put", &mut item.put),
            ("delete", &mut item.delete),
        ];
        for (method, operation) in operations {
            if let Some(operation) = operation {
                operation.operation_id = Some(operation_id(method, &path));
                describe_responses(operation);
                add_errors(operation);
            }
        }
        document.paths.paths.insert(path, item);
    }
    document
}

/// For example `get_api_v1_mqtt_clients_id`. Function names would not be unique.
fn operation_id(method: &str, path: &str) -> String {
    let words = path.split(|c: char| !c.is_ascii_alphanumeric());
    let words = std::iter::once(method).chain(words.filter(|word| !word.is_empty()));
    words.collect::<Vec<_>>().join("_")
}

/// OpenAPI requires a description of each response.
fn describe_responses(operation: &mut Operation) {
    for (status, response) in &mut operation.responses.responses {
        if let RefOr::T(response) = response
            && response.description.is_empty()
        {
            let code = status.parse::<StatusCode>().ok();
            let reason = code.and_then(|code| code.canonical_reason());
            reason
                .unwrap_or(status)
                .clone_into(&mut response.description);
        }
    }
}

fn add_errors(operation: &mut Operation) {
    for (status, description) in [
        ("4XX", "The request is wrong or not permitted"),
        ("503", "The broker cannot answer now"),
    ] {
        let content = Content::new(Some(Ref::from_schema_name(Failure::name())));
        let response = ResponseBuilder::new()
            .description(description)
            .content("application/json", content);
        let responses = &mut operation.responses.responses;
        responses
            .entry(status.to_owned())
            .or_insert_with(|| response.build().into());
    }
}
