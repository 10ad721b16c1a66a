// SPDX-License-Identifier: Apache-2.0
//! The roles of the users file.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use corqtt_auth::RoleDefinition;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{AclRule, admin, checked, sorted};
use crate::http::error::{Answer, Failure};
use crate::http::extract::{JsonBody, PathParts};
use crate::http::sources::{Shared, Sources, own_name};

const NAME_BYTES_MAX: usize = 128;

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(put, delete))
        .routes(routes!(share))
}

#[derive(Serialize, ToSchema)]
struct MqttRole {
    name: String,
    acl: Vec<AclRule>,
    username_as_client_id: bool,
    /// Publishes per second in place of `mqtt.limits.publish-rate`; 0 is no limit.
    publish_rate: Option<u32>,
}

/// An unknown field is refused, since a mistyped one would take its value from the role.
#[derive(Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
struct MqttRoleChange {
    /// Ignored, so that a listed role can be sent back.
    #[serde(rename = "name")]
    _name: Option<String>,
    acl: Vec<AclRule>,
    username_as_client_id: bool,
    /// Publishes per second in place of `mqtt.limits.publish-rate`; 0 is no limit.
    publish_rate: Option<u32>,
}

#[derive(Serialize, ToSchema)]
struct MqttRoleName {
    name: String,
}

#[derive(Serialize, ToSchema)]
struct SharingNode {
    node: String,
}

/// The roles of the users file, or of this node's file for tokens.
#[utoipa::path(get, path = "/api/v1/auth/roles", tag = "auth", responses((status = OK, body = Vec<MqttRole>)))]
async fn list(State(sources): Shared) -> Answer<Vec<MqttRole>> {
    let roles = admin(&sources)?.roles().await?.into_iter();
    let roles = roles.map(|(name, rules, options)| MqttRole {
        name,
        acl: sorted(rules).0,
        username_as_client_id: options.username_as_client_id,
        publish_rate: options.publish_rate,
    });
    Ok(Json(roles.collect()))
}

/// Adds a role to the users file, or replaces all that the role has.
#[utoipa::path(put, path = "/api/v1/auth/roles/{name}", tag = "auth", params(("name" = String, Path)), request_body = MqttRoleChange, responses((status = OK, body = MqttRole)))]
async fn put(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
    JsonBody(change): JsonBody<MqttRoleChange>,
) -> Answer<MqttRole> {
    // an import separates roles with these
    let is_odd = |sign: char| sign.is_control() || sign.is_whitespace() || ",;".contains(sign);
    if name.len() > NAME_BYTES_MAX || name.contains(is_odd) {
        return Err(Failure::bad_request(format!(
            "a role's name has at most {NAME_BYTES_MAX} bytes, and no spaces, commas or semicolons"
        )));
    }
    let role = RoleDefinition {
        acl: change.acl.iter().map(checked).collect::<Result<_, _>>()?,
        username_as_client_id: change.username_as_client_id,
        publish_rate: change.publish_rate,
    };
    if role.acl.len() < change.acl.len() {
        return Err(Failure::bad_request(
            "acl has two rules with the same topic; remove one",
        ));
    }
    edit(&sources, &name, Some(role.clone())).await?;
    log::info!(role = name.as_str(); "role stored");
    Ok(Json(MqttRole {
        name,
        acl: sorted(role.acl.into_iter().collect()).0,
        username_as_client_id: role.username_as_client_id,
        publish_rate: role.publish_rate,
    }))
}

/// Removes a role. While a user has it, the answer is 409 with the error `role in use`.
#[utoipa::path(delete, path = "/api/v1/auth/roles/{name}", tag = "auth", params(("name" = String, Path)), responses((status = OK, body = MqttRoleName)))]
async fn delete(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
) -> Answer<MqttRoleName> {
    edit(&sources, &name, None).await?;
    log::info!(role = name.as_str(); "role deleted");
    Ok(Json(MqttRoleName { name }))
}

async fn edit(sources: &Sources, name: &str, role: Option<RoleDefinition>) -> Result<(), Failure> {
    let (admin, cluster) = (admin(sources)?.clone(), sources.cluster.clone());
    Ok(admin.edit_role(name.to_owned(), role, cluster).await?)
}

/// Gives all nodes the roles and common rules of this one, in a cluster whose users files have differed in them so far.
#[utoipa::path(post, path = "/api/v1/auth/share", tag = "auth", responses((status = OK, body = SharingNode)))]
async fn share(State(sources): Shared) -> Answer<SharingNode> {
    admin(&sources)?
        .share_definitions(sources.proposer()?)
        .await?;
    log::info!("the cluster shares the roles and common rules of this node");
    let node = own_name(&sources);
    Ok(Json(SharingNode { node }))
}
