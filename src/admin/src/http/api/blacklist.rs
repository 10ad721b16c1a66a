// SPDX-License-Identifier: Apache-2.0
//! Banned client ids, which comqtt calls the blacklist.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use corqtt_port::tenants::is_record;
use corqtt_shards::{Ban, BanTarget};

use super::bans::check_reach;
use super::local::bans::{self, CONFIRM_BAN, Change};
use super::peers::Envelope;
use super::withdrawals::{banned, withdraw_after};
use crate::http::error::{Answer, Failure};
use crate::http::extract::PathParts;
use crate::http::scoped::Scoped;
use crate::http::sources::Sources;

/// The banned client ids.
#[utoipa::path(get, path = "/api/v1/mqtt/blacklist", tag = "bans", params(Scoped), responses((status = OK, body = Vec<String>)))]
pub(super) async fn list(Scoped(sources): Scoped) -> Answer<BTreeSet<String>> {
    let ids = bans::in_force(&sources)
        .await?
        .into_iter()
        .filter_map(|ban| match ban.target {
            BanTarget::ClientId(id) => Some(id),
            _ => None,
        });
    Ok(Json(ids.collect()))
}

/// Bans a client id on all nodes, disconnects its client with 0x98, and drops its delayed messages.
#[utoipa::path(post, path = "/api/v1/mqtt/blacklist/{id}", tag = "bans", params(Scoped, ("id" = String, Path)), responses((status = OK, body = String, content_type = "application/json")))]
pub(super) async fn ban(
    Scoped(sources): Scoped,
    PathParts(id): PathParts<String>,
) -> Answer<String> {
    set(&sources, &id, true).await?;
    Ok(Json(id))
}

/// Lifts a ban on all nodes.
#[utoipa::path(delete, path = "/api/v1/mqtt/blacklist/{id}", tag = "bans", params(Scoped, ("id" = String, Path)), responses((status = OK, body = String, content_type = "application/json")))]
pub(super) async fn unban(
    Scoped(sources): Scoped,
    PathParts(id): PathParts<String>,
) -> Answer<String> {
    set(&sources, &id, false).await?;
    Ok(Json(id))
}

/// Bans a client id, and waits for each node to confirm it.
#[utoipa::path(post, path = "/api/v1/cluster/blacklist/{id}", tag = "bans", params(Scoped, ("id" = String, Path)), responses((status = OK, body = Vec<Envelope>)))]
pub(super) async fn cluster_ban(
    Scoped(sources): Scoped,
    PathParts(id): PathParts<String>,
) -> Answer<Vec<Envelope>> {
    confirm(&sources, id, true).await
}

/// Lifts a ban, and waits for each node to confirm it.
#[utoipa::path(delete, path = "/api/v1/cluster/blacklist/{id}", tag = "bans", params(Scoped, ("id" = String, Path)), responses((status = OK, body = Vec<Envelope>)))]
pub(super) async fn cluster_unban(
    Scoped(sources): Scoped,
    PathParts(id): PathParts<String>,
) -> Answer<Vec<Envelope>> {
    confirm(&sources, id, false).await
}

async fn confirm(sources: &Arc<Sources>, id: String, is_banned: bool) -> Answer<Vec<Envelope>> {
    let path = format!("/blacklist/{id}");
    sources.proposer()?;
    // Only this node proposes the change. A second proposal could be applied late, and undo the caller's next request.
    set(sources, &id, is_banned).await?;
    let change = Change { id, is_banned };
    CONFIRM_BAN.envelopes(sources, &change, &path).await
}

async fn set(sources: &Arc<Sources>, id: &str, is_banned: bool) -> Result<(), Failure> {
    let target = BanTarget::ClientId(id.to_owned());
    if sources.scope.namespace().is_some() {
        return Err(Failure::bad_request(
            "a tenant's bans are changed through /api/v1/bans",
        ));
    }
    if Ban::of_entry(id).target != target || is_record(id) {
        return Err(Failure::bad_request("a client id has no U+0000"));
    }
    if is_banned {
        check_reach(sources, &target).await?;
        let (own, id) = (sources.clone(), id.to_owned());
        let storing = async move { bans::set(&own, &id, true).await };
        return withdraw_after(sources, banned(sources, &target), storing).await;
    }
    bans::set(sources, id, false).await?;
    let entries = bans::lift(sources, &target).await?;
    if !entries.is_empty() {
        super::bans::confirm(sources, entries, false).await;
    }
    Ok(())
}
