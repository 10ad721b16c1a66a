// SPDX-License-Identifier: Apache-2.0
//! Bans by client id, user name and address range, with a reason and an expiry.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use corqtt_auth::BanReach;
use corqtt_port::inspect::Search;
use corqtt_port::kernel::wall_ms;
use corqtt_shards::{Ban, BanTarget};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::local::bans::{self, BanRecord, CONFIRM_BANS, Changes, SET_BAN_IF};
use super::local::clients::{DISCONNECTS, Searching};
use super::local::evidence::EVIDENCE;
use super::local::tenants::{TENANTS_OF, TENANTS_OF_USER};
use super::paging::{Found, Page, Paging};
use super::values::network;
use super::withdrawals::{banned, withdraw_after};
use crate::http::error::{Answer, Failure};
use crate::http::extract::{JsonBody, Params};
use crate::http::precondition::Precondition;
use crate::http::scoped::Scoped;
use crate::http::sources::Sources;

const NAME_BYTES_MAX: usize = 60_000;
const REASON_BYTES_MAX: usize = 1000;
const TENANTS_SHOWN_MAX: usize = 20;
const SECONDS_MAX: u64 = 100 * 365 * 86_400;

/// The bans in force, newest first. `search` looks at the value and the reason.
#[utoipa::path(get, path = "/api/v1/bans", tag = "bans", params(Scoped, Paging), responses((status = OK, body = Page<BanRecord>)))]
pub(super) async fn list(Scoped(sources): Scoped, paging: Paging) -> Answer<Page<BanRecord>> {
    let (search, mut scratch) = (Search::new(&paging.window().search), String::new());
    let mut all = bans::in_force(&sources).await?;
    all.retain(|ban| {
        search.finds(&ban.target.describe().1, &mut scratch)
            || search.finds(&ban.reason, &mut scratch)
    });
    all.sort_by(|a, b| (b.created_at_ms, &a.target).cmp(&(a.created_at_ms, &b.target)));
    let total = all.len() as u64;
    paging.cut(&mut all);
    Ok(Json(paging.page(Found {
        items: all.into_iter().map(Into::into).collect(),
        total,
    })))
}

/// Unknown fields are refused, because a misspelt `seconds` would ban for good.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BanOrder {
    /// In place of the parameter.
    #[expect(dead_code, reason = "the middleware reads it")]
    tenant: Option<String>,
    /// `client_id`, `username` or `address`.
    kind: String,
    /// For `address`: an IP address, or a range such as `10.1.0.0/16`.
    value: String,
    /// For operators; the client is not told.
    reason: Option<String>,
    /// How long the ban lasts; until it is lifted by default.
    seconds: Option<u64>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct AddedBan {
    #[serde(flatten)]
    ban: BanRecord,
    /// The nodes that have not confirmed the ban.
    missing_nodes: Vec<String>,
    /// Says whom the ban may miss.
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

/// Bans on all nodes, in place of an earlier ban of the same value. Connected clients get 0x98 within a second.
/// A ban of a client id or a user drops its delayed messages.
#[utoipa::path(post, path = "/api/v1/bans", tag = "bans", params(Scoped, Precondition), request_body = BanOrder, responses((status = OK, body = AddedBan)))]
pub(super) async fn add(
    Scoped(sources): Scoped,
    precondition: Precondition,
    JsonBody(order): JsonBody<BanOrder>,
) -> Answer<AddedBan> {
    let target = target(&order.kind, order.value)?;
    let (reason, now_ms) = (order.reason.unwrap_or_default(), wall_ms());
    if reason.len() > REASON_BYTES_MAX {
        return Err(Failure::bad_request(format!(
            "reason has at most {REASON_BYTES_MAX} bytes"
        )));
    }
    if order
        .seconds
        .is_some_and(|secs| !(1..=SECONDS_MAX).contains(&secs))
    {
        return Err(Failure::bad_request(format!(
            "seconds must be 1 to {SECONDS_MAX}; without it, the ban does not expire"
        )));
    }
    let reach = check_reach(&sources, &target).await?;
    let note = note_white_space(&target).or_else(|| reach.map(str::to_owned));
    // a bare client id is stored as the routes of the blacklist store it
    let is_bare = matches!(target, BanTarget::ClientId(_))
        && reason.is_empty()
        && order.seconds.is_none()
        && sources.scope.namespace().is_none();
    let created_at_ms = if is_bare { 0 } else { now_ms };
    let expires_at_ms = order.seconds.map(|secs| now_ms + secs * 1000);
    let mut ban = Ban::new(target, reason, created_at_ms, expires_at_ms);
    ban.namespace = sources.scope.namespace().map(str::to_owned);
    let storing = store(sources.clone(), ban.clone(), precondition);
    withdraw_after(&sources, banned(&sources, &ban.target), storing).await?;
    let missing_nodes = confirm(&sources, vec![ban.entry().into()], true).await;
    let ban = ban.into();
    Ok(Json(AddedBan {
        ban,
        missing_nodes,
        note,
    }))
}

async fn store(sources: Arc<Sources>, ban: Ban, precondition: Precondition) -> Result<(), Failure> {
    match precondition {
        Precondition::None => bans::add(&sources, &ban).await,
        _ => {
            SET_BAN_IF
                .ask_leader(&sources, &(ban.entry(), precondition))
                .await
        }
    }
}

/// A name may have white space at its ends, but that is mostly pasted by mistake.
fn note_white_space(target: &BanTarget) -> Option<String> {
    let (_, value) = target.describe();
    let meant = value.trim();
    (meant != value)
        .then(|| format!("the value begins or ends with white space, so {meant:?} is not banned"))
}

/// Refuses a ban without a tenant if only tenants have such a user or client id. It would keep out nobody. Returns a note if
/// that cannot be known.
pub(super) async fn check_reach(
    sources: &Arc<Sources>,
    target: &BanTarget,
) -> Result<Option<&'static str>, Failure> {
    if let Some(tenant) = sources.scope.tenant() {
        return check_user_of(tenant, sources, target).await.map(|()| None);
    } else if sources.api.tenants().is_none_or(|all| all.count() == 0) {
        return Ok(None);
    }
    let mut tenants = BTreeSet::<Option<String>>::new();
    match target {
        BanTarget::Username(name) => {
            tenants.extend(TENANTS_OF_USER.gather(sources, name).await.items());
            if let Some(admin) = &sources.auth_admin {
                // An account without a tenant may get one from its listener. A source that fails must not prevent a ban.
                let accounts = admin.tenants_of(name).await.unwrap_or_default();
                tenants.extend(accounts.into_iter().filter(Option::is_some));
            }
        }
        BanTarget::ClientId(id) => {
            tenants.extend(TENANTS_OF.gather(sources, id).await.items().map(Some));
            if !tenants.is_empty() {
                let mut outside = EVIDENCE.gather(sources, id).await;
                tenants.extend(
                    outside
                        .values()
                        .any(|part| part.was_admitted())
                        .then_some(None),
                );
            }
        }
        _ => return Ok(None),
    }
    let first = match (tenants.first(), &sources.auth_admin) {
        (Some(Some(first)), _) => first,
        (None, Some(admin)) => return check_unseen(admin, target).await,
        _ => return Ok(None),
    };
    let shown = tenants.iter().flatten().take(TENANTS_SHOWN_MAX);
    let names = Vec::from_iter(shown.map(String::as_str));
    Err(Failure::conflict(format!(
        "{:?} is known only in the tenant {}, where this ban would not hold; name the tenant, as with --tenant {first}",
        target.describe().1,
        names.join(", ")
    )))
}

/// As [`check_reach`], for a name that no session and no tenant's account has. Its token may still name a tenant.
async fn check_unseen(
    admin: &corqtt_auth::Admin,
    target: &BanTarget,
) -> Result<Option<&'static str>, Failure> {
    let name = target.describe().1;
    let user = matches!(target, BanTarget::Username(_)).then(|| name.clone());
    match admin.ban_reach(user).await? {
        BanReach::AsListed => Ok(None),
        BanReach::Partial => Ok(Some(
            "the ban does not hold if the login names a tenant; for that, ban it with --tenant too",
        )),
        BanReach::Nobody => Err(Failure::conflict(format!(
            "{name:?} can log in only to a tenant, where this ban would not hold; name the tenant with --tenant"
        ))),
    }
}

/// Refuses a tenant's ban of a user that is another tenant's, unless a client of this one has that name too.
async fn check_user_of(
    tenant: &str,
    sources: &Arc<Sources>,
    target: &BanTarget,
) -> Result<(), Failure> {
    let (BanTarget::Username(name), Some(admin)) = (target, &sources.auth_admin) else {
        return Ok(());
    };
    let accounts = admin.tenants_of(name).await.unwrap_or_default();
    let may_be_own = |owner: &Option<String>| owner.as_deref().is_none_or(|name| name == tenant);
    if accounts.is_empty() || accounts.iter().any(may_be_own) {
        return Ok(());
    }
    let mut seen = TENANTS_OF_USER.gather(sources, name).await.items();
    match seen.any(|name| name.as_deref() == Some(tenant)) {
        true => Ok(()),
        false => Err(Failure::not_found(format!(
            "the tenant {tenant} has no user {name:?}; check the tenant"
        ))),
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Banned {
    /// `client_id`, `username` or `address`.
    kind: String,
    value: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct LiftedBan {
    /// The nodes that have not confirmed the change.
    missing_nodes: Vec<String>,
    /// The bans that overlap the lifted range, or still keep out a client that the lifted ban has recently refused.
    remaining: Vec<BanRecord>,
}

/// Lifts a ban on all nodes.
#[utoipa::path(delete, path = "/api/v1/bans", tag = "bans", params(Scoped, Banned), responses((status = OK, body = LiftedBan)))]
pub(super) async fn lift(
    Scoped(sources): Scoped,
    Params(Banned { kind, value }): Params<Banned>,
) -> Answer<LiftedBan> {
    let target = target(&kind, value)?;
    let entries = bans::lift(&sources, &target).await?;
    if entries.is_empty() {
        return Err(Failure::not_found(
            "there is no ban of exactly this value; GET /api/v1/bans lists them",
        ));
    }
    let missing_nodes = confirm(&sources, entries, false).await;
    let search = match &target {
        BanTarget::ClientId(name) | BanTarget::Username(name) => name.clone(),
        _ => String::new(),
    };
    let ends = DISCONNECTS
        .gather(&sources, &Searching { search })
        .await
        .items()
        .collect();
    Ok(Json(LiftedBan {
        missing_nodes,
        remaining: bans::beside(&sources, &target, ends).await?,
    }))
}

/// Waits until all nodes have the change, and returns those that have not confirmed it.
pub(super) async fn confirm(
    sources: &Arc<Sources>,
    entries: Vec<Box<str>>,
    is_banned: bool,
) -> Vec<String> {
    let changes = Changes { entries, is_banned };
    CONFIRM_BANS.gather(sources, &changes).await.missing
}

fn target(kind: &str, value: String) -> Result<BanTarget, Failure> {
    if !(1..=NAME_BYTES_MAX).contains(&value.len()) || value.contains('\0') {
        return Err(Failure::bad_request(format!(
            "value must have 1 to {NAME_BYTES_MAX} bytes, without U+0000"
        )));
    }
    match kind {
        "client_id" => Ok(BanTarget::ClientId(value)),
        "username" => Ok(BanTarget::Username(value)),
        "address" => Ok(BanTarget::network(network(&value)?)),
        _ => Err(Failure::bad_request(
            "kind must be client_id, username or address",
        )),
    }
}
