// SPDX-License-Identifier: Apache-2.0
//! `/api/v1/auth`: the users and rules of MQTT clients, in the configured source.
#![allow(
    unused_qualifications,
    reason = "utoipa's `params` expands to qualified paths"
)]

mod roles;

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use corqtt_auth::{
    Admin, ChangeoverEnd, ChangeoverStep, Edit, EditError, Explanation, NewPassword, NodeRoles,
    Particulars,
};
use corqtt_codec::TopicFilter;
use corqtt_shards::Probe;
use corqtt_shards::delayed::Delay;
use corqtt_shards::tenants::TenantState;
use corqtt_topics::acl::Action;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::api::roles::of_nodes;
use super::api::withdrawals::withdraw_after;
use super::error::{Answer, Failure};
use super::extract::{JsonBody, Params, PathParts};
use super::precondition::{Precondition, exists, is_gone};
use super::scope::Scope;
use super::scoped::{Scoped, check_name};
use super::sources::{Shared, Sources};

pub(super) fn routes() -> OpenApiRouter<Arc<Sources>> {
    OpenApiRouter::new()
        .routes(routes!(source))
        .routes(routes!(common_rules))
        .merge(roles::routes())
        .routes(routes!(import))
        .routes(routes!(check_by_query, check_by_body))
        .routes(routes!(users, put_user))
        .routes(routes!(update_user, delete_user))
        .routes(routes!(change_over))
        .routes(routes!(rules, put_rule, update_rule))
        .routes(routes!(delete_rule))
}

#[derive(Serialize, ToSchema)]
struct AuthSourceInfo {
    enabled: bool,
    kind: &'static str,
    /// Whether the API can change its users.
    writable: bool,
}

#[derive(Serialize, ToSchema)]
struct MqttUser {
    username: String,
    allow: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<String>,
    /// During a changeover, when the old password ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    old_password_until: Option<String>,
    /// With `all_sources`: the name of the user's source.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Breadth {
    /// Also list the users of the sources that the API does not change. The header `X-Unlisted-Sources` names those without a list.
    #[serde(default)]
    all_sources: bool,
    /// List only the users of this name.
    username: Option<String>,
}

#[derive(Default, Deserialize, ToSchema)]
#[serde(default)]
struct MqttUserChange {
    /// POST only.
    username: String,
    password: String,
    /// If absent, POST forbids the user and PUT changes nothing.
    allow: Option<bool>,
    /// `false` hashes a password that has the form of a hash, too.
    hashed: Option<bool>,
    /// The password is at least 128 random bits, so with `password-hash: auto` it gets the fast hash.
    generated: bool,
    /// If absent, the user's tenant stays. An empty one removes it.
    tenant: Option<String>,
    /// In a users file, replaces the user's roles. If absent, they stay.
    roles: Option<Vec<String>>,
}

/// A user as its source has it after a change. It has only its name if the source then fails, or no longer has it.
#[derive(Serialize, ToSchema)]
struct ChangedMqttUser {
    username: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    allow: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    roles: Vec<String>,
    /// During a changeover, when the old password ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    old_password_until: Option<String>,
}

/// An unknown field is refused, since a mistyped `password` would only move the end.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct MqttUserChangeover {
    /// The new password. If absent, only the end of the old one moves.
    password: Option<String>,
    /// For how long the old password works from now on; 0 ends it.
    seconds: u32,
    /// `password` replaces the newer of two, and the old one stays.
    #[serde(default)]
    replace_new: bool,
    /// `false` hashes a password that has the form of a hash, too.
    hashed: Option<bool>,
    /// The password is at least 128 random bits, so with `password-hash: auto` it gets the fast hash.
    #[serde(default)]
    generated: bool,
    /// As in the query.
    #[serde(rename = "tenant")]
    _tenant: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct ImportedMqttUsers {
    added: usize,
}

#[derive(Serialize, ToSchema)]
struct MqttUserName {
    username: String,
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
struct AclRule {
    topic: String,
    /// 0 deny, 1 read, 2 write, 3 both.
    access: i64,
}

#[derive(Serialize, ToSchema)]
struct AclFilter {
    topic: String,
}

#[derive(Default, Deserialize, ToSchema)]
#[serde(default)]
struct AclQuestion {
    username: String,
    client_id: String,
    topic: String,
    /// `publish` or `subscribe`.
    action: String,
}

#[derive(Serialize, ToSchema)]
struct AclDecision {
    allowed: bool,
    /// The deciding rule.
    rule: Option<AclRule>,
    /// `ban`, `broker` for what no rule can allow, `list` for the black and white list, or else the kind of the source.
    source: &'static str,
    reason: String,
}

impl From<EditError> for Failure {
    fn from(error: EditError) -> Self {
        let conflict = |code| Self::new(StatusCode::CONFLICT, code, error.to_string());
        match error {
            EditError::Unknown | EditError::UnknownRole(_) | EditError::NotInTenant(_) => {
                Self::not_found(error.to_string())
            }
            EditError::RoleInUse { .. } => conflict("role in use"),
            EditError::RolesNotShared => conflict("roles not shared"),
            EditError::RolesShared => conflict("roles shared"),
            EditError::ChangeoverRunning(_) => conflict("changeover running"),
            EditError::NoOldPassword => conflict("no old password"),
            EditError::UpgradeUnfinished => conflict("upgrade unfinished"),
            EditError::Exists => exists(error.to_string()),
            EditError::Invalid(why) => Self::bad_request(why),
            EditError::Unsupported(why) => Self::conflict(why),
            EditError::Failed(why) => Self::unavailable("the auth source fails", why),
        }
    }
}

fn admin(sources: &Sources) -> Result<&Arc<Admin>, Failure> {
    let off = "authentication is off; --auth-way, --auth-ds and --auth-path name a source of users";
    sources
        .auth_admin
        .as_ref()
        .ok_or_else(|| Failure::conflict(off))
}

fn tenant(sources: &Sources) -> Option<String> {
    sources.scope.tenant().map(str::to_owned)
}

/// MQTT cannot carry other texts, and databases refuse them.
fn check_text(field: &str, text: &str) -> Result<(), Failure> {
    if text.contains('\0') || text.len() > usize::from(u16::MAX) {
        return Err(Failure::bad_request(format!(
            "{field} holds U+0000, or exceeds 65535 bytes"
        )));
    }
    Ok(())
}

async fn edit(sources: &Arc<Sources>, key: &str, edit: Edit) -> Result<(), Failure> {
    check_text("username", key)?;
    if let Edit::PutUser {
        tenant: Some(name), ..
    }
    | Edit::UpdateUser {
        tenant: Some(name), ..
    } = &edit
        && !name.is_empty()
    {
        check_name(name)?;
    }
    let (admin, cluster) = (admin(sources)?.clone(), sources.cluster.clone());
    let node_roles = match edit.gives_roles() {
        true => of_nodes(sources).await,
        false => NodeRoles::default(),
    };
    let publishers = admin.withdrawn_by(key, &edit, tenant(sources)).await?;
    let edited = admin.edit(key.to_owned(), edit, tenant(sources), cluster, node_roles);
    withdraw_after(sources, publishers, async { Ok(edited.await?) }).await
}

async fn changed(sources: &Sources, username: String) -> Answer<ChangedMqttUser> {
    // the change is made, so a source that fails now must not turn the answer into an error
    let stored = admin(sources)?.user(username.clone()).await.ok().flatten();
    let (allow, tenant) = stored.map_or((None, None), |(_, allow, tenant)| (Some(allow), tenant));
    let found = admin(sources)?.particulars(Some(username.clone())).await;
    let found = found
        .unwrap_or_default()
        .remove(&username)
        .unwrap_or_default();
    Ok(Json(ChangedMqttUser {
        roles: found.roles,
        old_password_until: found.changeover_end.map(|end| end.to_string()),
        username,
        allow,
        tenant,
    }))
}

async fn stored_form(
    sources: &Sources,
    password: String,
    generated: bool,
    hashed: Option<bool>,
) -> Result<String, Failure> {
    check_text("password", &password)?;
    let new = match (generated, hashed) {
        (true, _) => NewPassword::Generated,
        (false, Some(false)) => NewPassword::Chosen,
        (false, _) => NewPassword::MaybeHashed,
    };
    Ok(admin(sources)?.stored_form(new(password)).await?)
}

fn checked(rule: &AclRule) -> Result<(String, i64), Failure> {
    if TopicFilter::parse(&rule.topic).is_err() {
        return Err(Failure::bad_request(
            "topic must be a topic filter, such as plant/#",
        ));
    }
    if !(0..=3).contains(&rule.access) {
        return Err(Failure::bad_request(
            "access must be 0 (deny), 1 (read), 2 (write) or 3 (both)",
        ));
    }
    Ok((rule.topic.clone(), rule.access))
}

/// Where users and rules come from.
#[utoipa::path(get, path = "/api/v1/auth/source", tag = "auth", responses((status = OK, body = AuthSourceInfo)))]
async fn source(State(sources): Shared) -> Json<AuthSourceInfo> {
    let (kind, writable) = match &sources.auth_admin {
        Some(admin) => (admin.source().name(), admin.is_writable().await),
        None => ("none", false),
    };
    Json(AuthSourceInfo {
        enabled: sources.auth_admin.is_some(),
        kind,
        writable,
    })
}

/// All users, or those of one tenant, without passwords.
#[utoipa::path(get, path = "/api/v1/auth/users", tag = "auth", params(Scoped, Breadth), responses((status = OK, body = Vec<MqttUser>)))]
async fn users(
    Scoped(sources): Scoped,
    Params(Breadth {
        all_sources,
        username,
    }): Params<Breadth>,
) -> Result<Response, Failure> {
    let admin = admin(&sources)?;
    let users = admin.users(username.as_deref()).await?.into_iter();
    let mut particulars = admin.particulars(username.clone()).await?;
    let users = users.map(|user| {
        let found = particulars.remove(&user.0).unwrap_or_default();
        (user, None, found)
    });
    let (mut users, mut unlisted) = (Vec::from_iter(users), None);
    if all_sources {
        let (others, own) = admin.other_users().await?;
        for (_, source, _) in &mut users {
            *source = Some(own.clone());
        }
        let of_others = others.users.into_iter();
        users.extend(of_others.map(|(source, user)| (user, Some(source), Particulars::default())));
        let names = Vec::from_iter(others.unlisted.into_iter().map(|(name, _)| name));
        unlisted = Some([("x-unlisted-sources", names.join(","))]);
    }
    users.retain(|((name, _, tenant), ..)| {
        sources.scope.covers(tenant.as_deref()) && username.as_ref().is_none_or(|only| only == name)
    });
    users.sort_unstable_by(|one, other| (&one.0, &one.1).cmp(&(&other.0, &other.1)));
    let users = users
        .into_iter()
        .map(|((username, allow, tenant), source, found)| MqttUser {
            username,
            allow,
            tenant,
            roles: found.roles,
            old_password_until: found.changeover_end.map(|end| end.to_string()),
            source,
        });
    Ok((unlisted, Json(Vec::from_iter(users))).into_response())
}

/// Adds or replaces a user.
#[utoipa::path(post, path = "/api/v1/auth/users", tag = "auth", params(Scoped, Precondition), request_body = MqttUserChange, responses((status = OK, body = ChangedMqttUser)))]
async fn put_user(
    Scoped(sources): Scoped,
    precondition: Precondition,
    JsonBody(user): JsonBody<MqttUserChange>,
) -> Answer<ChangedMqttUser> {
    if user.username.is_empty() {
        return Err(Failure::bad_request("username is missing"));
    }
    if user.password.is_empty() {
        return Err(Failure::bad_request("password is missing"));
    }
    let password = stored_form(&sources, user.password, user.generated, user.hashed).await?;
    let allow = user.allow.unwrap_or(false);
    let tenant = tenant(&sources).or(user.tenant);
    let put = match precondition {
        Precondition::Present => Edit::UpdateUser {
            password: Some(password),
            allow: Some(allow),
            tenant,
            roles: user.roles,
        },
        _ => Edit::PutUser {
            password,
            allow,
            tenant,
            roles: user.roles,
            may_replace: precondition == Precondition::None,
        },
    };
    let username = user.username;
    edit(&sources, &username, put).await.map_err(|failure| {
        match precondition == Precondition::Present && failure.status == StatusCode::NOT_FOUND {
            true => is_gone("there is no user of this name"),
            false => failure,
        }
    })?;
    log::info!(username = username.as_str(), allow = allow; "MQTT user stored");
    changed(&sources, username).await
}

/// Adds the users of a CSV file to the users file in one change, or none if a row is wrong. The first line names the columns:
/// `username`, and any of `password`, `random_password`, `password_hash`, `roles`, `tenant` and `allow`.
/// Other columns are ignored and logged. Unchanged users are skipped.
#[utoipa::path(post, path = "/api/v1/auth/import", tag = "auth", params(Scoped), request_body(content = String, content_type = "text/csv"), responses((status = OK, body = ImportedMqttUsers)))]
async fn import(Scoped(sources): Scoped, table: Bytes) -> Answer<ImportedMqttUsers> {
    let (admin, cluster) = (admin(&sources)?.clone(), sources.cluster.clone());
    let node_roles = of_nodes(&sources).await;
    let added = admin
        .import(table, tenant(&sources), cluster, node_roles)
        .await?;
    log::info!(users = added; "MQTT users imported");
    Ok(Json(ImportedMqttUsers { added }))
}

/// Changes a user's password or roles, or whether the user is allowed. A new password or a forbidden user disconnects its clients.
#[utoipa::path(put, path = "/api/v1/auth/users/{username}", tag = "auth", params(Scoped, ("username" = String, Path)), request_body = MqttUserChange, responses((status = OK, body = ChangedMqttUser)))]
async fn update_user(
    Scoped(sources): Scoped,
    PathParts(username): PathParts<String>,
    JsonBody(change): JsonBody<MqttUserChange>,
) -> Answer<ChangedMqttUser> {
    let password = match change.password.as_str() {
        "" => None,
        _ => Some(stored_form(&sources, change.password, change.generated, change.hashed).await?),
    };
    // otherwise a mistyped key would pass for a withdrawn login
    if password.is_none()
        && change.allow.is_none()
        && change.tenant.is_none()
        && change.roles.is_none()
    {
        return Err(Failure::bad_request(
            "the body changes nothing; give password, allow, tenant or roles",
        ));
    }
    let update = Edit::UpdateUser {
        password,
        allow: change.allow,
        tenant: change.tenant,
        roles: change.roles,
    };
    edit(&sources, &username, update).await?;
    changed(&sources, username).await
}

/// Gives a user of the users file a new password, and lets the old one work for a while too; or moves the end of that time.
#[utoipa::path(put, path = "/api/v1/auth/users/{username}/changeover", tag = "auth", params(Scoped, ("username" = String, Path)), request_body = MqttUserChangeover, responses((status = OK, body = ChangedMqttUser)))]
async fn change_over(
    Scoped(sources): Scoped,
    PathParts(username): PathParts<String>,
    JsonBody(change): JsonBody<MqttUserChangeover>,
) -> Answer<ChangedMqttUser> {
    let password = match change.password {
        Some(new) => Some(stored_form(&sources, new, change.generated, change.hashed).await?),
        None => None,
    };
    let step = ChangeoverStep::new(password, change.replace_new);
    let end = ChangeoverEnd::after(change.seconds);
    edit(&sources, &username, Edit::Changeover { step, end }).await?;
    changed(&sources, username).await
}

/// Removes a user with its rules, its sessions and its delayed messages, and disconnects its clients.
#[utoipa::path(delete, path = "/api/v1/auth/users/{username}", tag = "auth", params(Scoped, ("username" = String, Path)), responses((status = OK, body = MqttUserName)))]
async fn delete_user(
    Scoped(sources): Scoped,
    PathParts(username): PathParts<String>,
) -> Answer<MqttUserName> {
    let deletion = tenant(&sources).map_or(Edit::DeleteUser, Edit::DeleteUserOf);
    edit(&sources, &username, deletion).await?;
    // a crash must not bring the sessions back
    sources.shards.ask_each(Probe::Commit).await?;
    Ok(Json(MqttUserName { username }))
}

/// The rules of a user name or client id.
#[utoipa::path(get, path = "/api/v1/auth/users/{username}/acl", tag = "auth", params(Scoped, ("username" = String, Path)), responses((status = OK, body = Vec<AclRule>)))]
async fn rules(Scoped(sources): Scoped, PathParts(key): PathParts<String>) -> Answer<Vec<AclRule>> {
    check_text("username", &key)?;
    Ok(sorted(admin(&sources)?.rules(key, tenant(&sources)).await?))
}

/// The rules that every user has beside its own: the top-level `acl` of a users file, and mosquitto's patterns.
#[utoipa::path(get, path = "/api/v1/auth/acl", tag = "auth", responses((status = OK, body = Vec<AclRule>)))]
async fn common_rules(State(sources): Shared) -> Answer<Vec<AclRule>> {
    Ok(sorted(admin(&sources)?.common_rules().await?))
}

fn sorted(mut rules: Vec<(String, i64)>) -> Json<Vec<AclRule>> {
    rules.sort_unstable();
    Json(rules.into_iter().map(acl_rule).collect())
}

fn acl_rule((topic, access): (String, i64)) -> AclRule {
    AclRule { topic, access }
}

/// Adds or replaces a rule.
#[utoipa::path(post, path = "/api/v1/auth/users/{username}/acl", tag = "auth", params(Scoped, ("username" = String, Path)), request_body = AclRule, responses((status = OK, body = AclRule)))]
async fn put_rule(
    Scoped(sources): Scoped,
    PathParts(key): PathParts<String>,
    JsonBody(rule): JsonBody<AclRule>,
) -> Answer<AclRule> {
    let (filter, access) = checked(&rule)?;
    edit(&sources, &key, Edit::PutRule { filter, access }).await?;
    Ok(Json(rule))
}

/// Changes a rule that exists.
#[utoipa::path(put, path = "/api/v1/auth/users/{username}/acl", tag = "auth", params(Scoped, ("username" = String, Path)), request_body = AclRule, responses((status = OK, body = AclRule)))]
async fn update_rule(
    Scoped(sources): Scoped,
    PathParts(key): PathParts<String>,
    JsonBody(rule): JsonBody<AclRule>,
) -> Answer<AclRule> {
    let (filter, access) = checked(&rule)?;
    edit(&sources, &key, Edit::UpdateRule { filter, access }).await?;
    Ok(Json(rule))
}

/// Removes a rule.
#[utoipa::path(delete, path = "/api/v1/auth/users/{username}/acl/{*filter}", tag = "auth", params(Scoped, ("username" = String, Path), ("filter" = String, Path)), responses((status = OK, body = AclFilter)))]
async fn delete_rule(
    Scoped(sources): Scoped,
    PathParts((key, topic)): PathParts<(String, String)>,
) -> Answer<AclFilter> {
    check_text("the filter", &topic)?;
    let filter = topic.clone();
    edit(&sources, &key, Edit::DeleteRule { filter }).await?;
    Ok(Json(AclFilter { topic }))
}

/// Whether a client may publish or subscribe, and by which rule, if its address is not banned.
#[utoipa::path(get, path = "/api/v1/auth/check", tag = "auth", params(Scoped, ("username" = Option<String>, Query), ("client_id" = Option<String>, Query), ("topic" = String, Query), ("action" = String, Query)), responses((status = OK, body = AclDecision)))]
async fn check_by_query(
    Scoped(sources): Scoped,
    Params(question): Params<AclQuestion>,
) -> Answer<AclDecision> {
    check(&sources, question).await
}

/// As the GET, with the question in the body.
#[utoipa::path(post, path = "/api/v1/auth/check", tag = "auth", params(Scoped), request_body = AclQuestion, responses((status = OK, body = AclDecision)))]
async fn check_by_body(
    Scoped(sources): Scoped,
    JsonBody(question): JsonBody<AclQuestion>,
) -> Answer<AclDecision> {
    check(&sources, question).await
}

async fn check(sources: &Sources, question: AclQuestion) -> Answer<AclDecision> {
    let (username, client_id, mut topic) = (question.username, question.client_id, question.topic);
    // the rules judge a delayed message by its real topic
    if question.action == "publish" && Delay::is_in(&topic) {
        let split = Delay::split(&topic).map_err(|why| Failure::bad_request(why.to_string()))?;
        topic = split.1.into_owned();
    }
    check_text("username", &username)?;
    check_text("client_id", &client_id)?;
    let (action, subject) = match (question.action.as_str(), TopicFilter::parse(&topic)) {
        ("publish", Ok(_)) if !topic.contains(['+', '#']) => (Action::Write, topic.as_str()),
        ("subscribe", Ok(parsed)) => (Action::Read, parsed.filter()),
        _ => {
            return Err(Failure::bad_request(
                "give action publish with a topic name, or subscribe with a topic filter",
            ));
        }
    };
    if let Some((source, reason)) =
        objection(sources, (&client_id, &username), action, &topic).await?
    {
        return Ok(Json(AclDecision {
            allowed: false,
            rule: None,
            source,
            reason,
        }));
    }
    let client = (&*client_id, &*username, sources.scope.tenant());
    let explained = match &sources.auth_admin {
        Some(admin) => admin.explain(client, action, subject).await?,
        None => Explanation::without_rule(true, "authentication is off"),
    };
    Ok(Json(AclDecision {
        allowed: explained.allowed,
        rule: explained.rule.map(acl_rule),
        source: if explained.by_list {
            "list"
        } else {
            explained.source
        },
        reason: explained.reason,
    }))
}

/// What refuses a client or its topic whatever the rules say, and why. The shards answer with the code that judges clients.
async fn objection(
    sources: &Sources,
    (client_id, username): (&str, &str),
    action: Action,
    topic: &str,
) -> Result<Option<(&'static str, String)>, Failure> {
    let mut scope = Scope::default();
    if let Some(name) = tenant_at_login(sources, username).await {
        match sources.api.tenants().and_then(|all| all.named(&name)) {
            Some(tenant) if tenant.is(TenantState::Active) => scope = Scope::of(tenant.namespace()),
            Some(_) => return Ok(Some(("broker", format!("the tenant {name} is suspended")))),
            None => return Ok(Some(("broker", format!("there is no tenant {name}")))),
        }
    }
    let (id, user) = (
        scope.id(client_id),
        (!username.is_empty()).then(|| Arc::from(username)),
    );
    let probe = |to| Probe::BanRefusal(id.clone(), user.clone(), to);
    if let Some((_, why)) = sources.shards.ask_owner(probe).await? {
        return Ok(Some(("ban", why.to_owned())));
    }
    let probe = |to| Probe::RulesOut(id, action, topic.into(), to);
    let why = sources.shards.ask(0, probe).await?;
    Ok(why.map(|why| ("broker", why.to_owned())))
}

/// The tenant of the request, or else that of the user's only account.
async fn tenant_at_login(sources: &Sources, username: &str) -> Option<String> {
    let admin = sources.auth_admin.as_ref();
    let Some(admin) = admin.filter(|_| sources.scope.tenant().is_none()) else {
        return tenant(sources);
    };
    let [only] = <[_; 1]>::try_from(admin.tenants_of(username).await.ok()?).ok()?;
    only
}
