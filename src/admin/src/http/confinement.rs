// SPDX-License-Identifier: Apache-2.0
//! The middleware that keeps a change within the tenant that its request names, in the query or in the body.
//!
//! A route without a row here changes the whole broker, and refuses a tenant. A new route therefore cannot ignore one.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequest, FromRequestParts, MatchedPath, RawPathParams, Request, State};
use axum::http::Method;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;

use super::api::traces;
use super::error::Failure;
use super::extract::{Params, check_value_count, parse_body, unreadable_body};
use super::permissions;
use super::scoped::{Named, Scoped, enter};
use super::sources::Sources;

/// How a route stays within a tenant.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// The handler takes [`Scoped`], and finds or qualifies each name in that scope.
    Names,
    /// The same, but the body's `tenant` is where the user is to be. It must agree with the query's, and need not exist yet.
    Account,
    /// As `Names`, but the body is no JSON, and the handler keeps its rows within the tenant.
    Table,
    /// The path names a bridge, sink or webhook, after this prefix.
    Receiver(&'static str),
    Trace,
    /// The path names the tenant.
    Tenant,
    /// The route concerns only the caller's own login.
    Caller,
}

#[rustfmt::skip]
const ROWS: &[(&str, Reach)] = &[
    ("/api/v1/mqtt/clients/{}/disconnect", Reach::Names),
    ("/api/v1/mqtt/retained/{}",           Reach::Names),
    ("/api/v1/mqtt/blacklist/{}",          Reach::Names),
    ("/api/v1/mqtt/message",               Reach::Names),
    ("/api/v1/cluster/clients/{}/session", Reach::Names),
    ("/api/v1/cluster/blacklist/{}",       Reach::Names),
    ("/api/v1/client/disconnect",          Reach::Names),
    ("/api/v1/client/session",             Reach::Names),
    ("/api/v1/client/queue",               Reach::Names),
    ("/api/v1/prune/sessions",             Reach::Names),
    ("/api/v1/prune/retained",             Reach::Names),
    ("/api/v1/group/backlog",              Reach::Names),
    ("/api/v1/dead-letters/messages",      Reach::Names),
    ("/api/v1/dead-letters/resend",        Reach::Names),
    ("/api/v1/delayed",                    Reach::Names),
    ("/api/v1/bans",                       Reach::Names),
    ("/api/v1/traces",                     Reach::Names),
    ("/api/v1/traces/{}",                  Reach::Trace),
    ("/api/v1/traces/{}/stop",             Reach::Trace),
    ("/api/v1/sinks/{}/try",               Reach::Receiver("sink/")),
    ("/api/v1/webhooks/{}/test",           Reach::Receiver("webhook/")),
    ("/api/v1/tenants/{}",                 Reach::Tenant),
    ("/api/v1/auth/check",                 Reach::Names),
    ("/api/v1/auth/import",                Reach::Table),
    ("/api/v1/auth/users",                 Reach::Account),
    ("/api/v1/auth/users/{}",              Reach::Account),
    ("/api/v1/auth/users/{}/changeover",   Reach::Names),
    ("/api/v1/auth/users/{}/acl",          Reach::Names),
    ("/api/v1/auth/users/{}/acl/{}",       Reach::Names),
    ("/dashboard/login",                   Reach::Caller),
    ("/dashboard/logout",                  Reach::Caller),
    ("/dashboard/profile/password",        Reach::Caller),
];

pub(super) async fn check(
    State(sources): State<Arc<Sources>>,
    request: Request,
    next: Next,
) -> Result<Response, Failure> {
    let pattern = request.extensions().get::<MatchedPath>();
    let reach = pattern.and_then(|pattern| {
        ROWS.iter()
            .find(|(path, _)| permissions::is_path(pattern.as_str(), path))
    });
    let reach = reach.map(|(_, reach)| *reach);
    if request.method().is_safe() || pattern.is_none() || reach == Some(Reach::Caller) {
        return Ok(next.run(request).await);
    }
    let (mut parts, body) = request.into_parts();
    let body = Bytes::from_request(Request::from_parts(parts.clone(), body), &()).await;
    let body = body.map_err(|rejection| unreadable_body(&rejection))?;
    let Params(Named { tenant: of_query }) = Params::from_request_parts(&mut parts, &()).await?;
    let json = if reach == Some(Reach::Table) {
        &[][..]
    } else {
        &body[..]
    };
    // a body that is not parsed might name a tenant
    check_value_count(json)?;
    // the handler says what else is wrong with a body
    let of_body = parse_body::<Named>(json)
        .ok()
        .and_then(|named| named.tenant);
    let is_account = reach == Some(Reach::Account) && parts.method != Method::DELETE;
    let tenant = match (of_query, of_body) {
        (Some(one), Some(other)) if one != other => {
            return Err(Failure::bad_request(
                "the query and the body name different tenants",
            ));
        }
        (of_query, of_body) => of_query.or_else(|| of_body.filter(|_| !is_account)),
    };
    if let Some(tenant) = tenant {
        confine(&sources, &mut parts, reach, &tenant).await?;
    }
    Ok(next.run(Request::from_parts(parts, Body::from(body))).await)
}

async fn confine(
    sources: &Arc<Sources>,
    parts: &mut Parts,
    reach: Option<Reach>,
    tenant: &str,
) -> Result<(), Failure> {
    let Some(reach) = reach else {
        return Err(Failure::bad_request(
            "this changes the whole broker, and not one tenant; repeat it without the tenant",
        ));
    };
    let in_path = RawPathParams::from_request_parts(parts, &()).await.ok();
    let name = in_path
        .iter()
        .flatten()
        .next()
        .map_or("", |(_, value)| value);
    if reach == Reach::Tenant {
        let differs = || {
            Failure::bad_request(format!(
                "the request is for the tenant {tenant}, and its path names {name}"
            ))
        };
        return (name == tenant).then_some(()).ok_or_else(differs);
    }
    let scoped = enter(sources, Some(tenant))?;
    let is_own = match reach {
        Reach::Receiver(kind) => scoped.has_receiver(&format!("{kind}{name}")),
        Reach::Trace => traces::is_in_scope(&scoped, name).await,
        _ => true,
    };
    if !is_own {
        return Err(Failure::not_found(format!(
            "{name} does not belong to the tenant {tenant}"
        )));
    }
    parts.extensions.insert(Scoped(scoped));
    Ok(())
}
