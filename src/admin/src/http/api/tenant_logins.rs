// SPDX-License-Identifier: Apache-2.0
//! Who would be admitted to a tenant of a name. Users stay in their sources when their tenant is deleted.

use axum::Json;
use axum::extract::State;
use corqtt_shards::tenants::TenantState;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::http::error::{Answer, Failure};
use crate::http::extract::PathParts;
use crate::http::scoped::check_name;
use crate::http::sources::{Shared, Sources};

/// How many users a refusal names.
const NAMED_MAX: usize = 20;

#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct TenantLogins {
    /// A tenant of this name was deleted, and none has been created since.
    was_deleted: bool,
    /// The users, of all sources, whose account names the tenant.
    users: Vec<String>,
    /// The ids, or else the addresses, of the listeners whose `tenant` it is.
    listeners: Vec<String>,
    /// The sources whose logins may name the tenant, and whose users cannot be listed.
    unlisted_sources: Vec<String>,
    /// Whether a client certificate may name the tenant.
    by_certificate: bool,
}

/// The logins that lead to a tenant of this name, whether or not it exists.
#[utoipa::path(get, path = "/api/v1/tenants/{name}/logins", tag = "tenants", params(("name" = String, Path)), responses((status = OK, body = TenantLogins)))]
pub(super) async fn logins(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
) -> Answer<TenantLogins> {
    check_name(&name)?;
    find(&sources, &name).await.map(Json)
}

fn was_deleted(sources: &Sources, name: &str) -> bool {
    let record = sources.api.tenants().and_then(|all| all.record(name));
    record.is_some_and(|record| record.state == TenantState::Deleted)
}

async fn find(sources: &Sources, name: &str) -> Result<TenantLogins, Failure> {
    let mut found = {
        let settings = sources.settings.borrow();
        let listeners = settings["mqtt"]["listeners"]
            .as_array()
            .into_iter()
            .flatten();
        let listeners = listeners.filter(|block| block["tenant"] == name);
        let name_of = |block: &Value| {
            let text = |key: &str| block[key].as_str().filter(|text| !text.is_empty());
            let name = text("id").or_else(|| text("address"));
            name.unwrap_or_default().to_owned()
        };
        TenantLogins {
            was_deleted: was_deleted(sources, name),
            listeners: listeners.map(name_of).collect(),
            by_certificate: settings["auth"]["certificate-tenant"]
                .as_str()
                .is_some_and(|part| part != "off"),
            ..TenantLogins::default()
        }
    };
    if let Some(admin) = &sources.auth_admin {
        let (others, own) = admin.other_users().await?;
        let users = admin
            .users(None)
            .await
            .map_err(|_| found.unlisted_sources.push(own))
            .unwrap_or_default();
        let all = users
            .into_iter()
            .chain(others.users.into_iter().map(|(_, user)| user));
        found.users = all
            .filter(|(.., tenant)| tenant.as_deref() == Some(name))
            .map(|(user, ..)| user)
            .collect();
        found.users.sort_unstable();
        let unlisted = others
            .unlisted
            .into_iter()
            .filter(|(_, has_tenants)| *has_tenants);
        found
            .unlisted_sources
            .extend(unlisted.map(|(source, _)| source));
    }
    Ok(found)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Reuse {
    /// Use the name of a deleted tenant again, although its users would get into the new one.
    #[serde(default)]
    confirm: bool,
}

impl Reuse {
    /// Fails if a tenant of this name would admit the users of a deleted one, unless the caller has confirmed that.
    pub(super) async fn check(&self, sources: &Sources, name: &str) -> Result<(), Failure> {
        if self.confirm || !was_deleted(sources, name) {
            return Ok(());
        }
        let found = find(sources, name).await?;
        let left = match found.users.len() {
            0 if found.unlisted_sources.is_empty() => return Ok(()),
            0 => format!(
                "may have left users in {}",
                found.unlisted_sources.join(", ")
            ),
            1..=NAMED_MAX => format!("has left the users {}", found.users.join(", ")),
            count => format!(
                "has left {count} users, such as {}",
                found.users[..NAMED_MAX].join(", ")
            ),
        };
        Err(Failure::conflict(format!(
            "the deleted {name} {left}, who would get into the new one, even if they were banned; choose another name, or repeat the request with ?confirm=true"
        )))
    }
}
