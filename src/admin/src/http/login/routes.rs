// SPDX-License-Identifier: Apache-2.0
//! Login, logout, the change of one's own password, and the list of users.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRef, State};
use axum::http::header::{LOCATION, RETRY_AFTER, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response, Result};
use axum::{Extension, Json};
use cookie::{Cookie, SameSite};
use corqtt_cluster::Proposer;
use corqtt_platform::blocking::blocking;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::accounts::{Account, Change};
use super::sync::View;
use super::tokens::LOGIN_SECS;
use super::users::{self, Role, SAMPLE_PASSWORD};
use super::verifier::{DECOY, Throttled};
use super::{Identity, Login};
use crate::http::caller::{COOKIE_NAME, Credential, Remote};
use crate::http::error::Failure;
use crate::http::extract::JsonBody;

/// What these routes need of the server's state.
pub(crate) struct LoginState {
    pub(crate) login: Arc<Login>,
    /// `None` on a single node.
    pub(crate) cluster: Option<Proposer>,
}

impl LoginState {
    async fn latest(&self) -> Arc<View> {
        self.login.latest(self.cluster.as_ref()).await
    }
}

pub(in crate::http) fn routes<S>() -> OpenApiRouter<S>
where
    S: Clone + Send + Sync + 'static,
    LoginState: FromRef<S>,
{
    OpenApiRouter::new()
        .routes(routes!(log_in))
        .routes(routes!(log_out))
        .routes(routes!(session))
        .routes(routes!(list_users))
        .routes(routes!(change_password))
}

#[derive(Default, Deserialize, ToSchema)]
#[serde(default)]
struct Credentials {
    username: String,
    password: String,
}

#[derive(Serialize, ToSchema)]
struct LoggedIn {
    #[serde(flatten)]
    identity: Identity,
    /// For `Authorization: Bearer`. The cookie has the same value.
    token: String,
}

#[derive(Default, Deserialize, ToSchema)]
#[serde(default)]
struct PasswordChange {
    old_password: String,
    new_password: String,
}

/// Logs in for 24 hours.
#[utoipa::path(post, path = "/dashboard/login", tag = "login", request_body = Credentials, responses((status = OK, body = LoggedIn)))]
async fn log_in(
    State(state): State<LoginState>,
    Extension(remote): Extension<Remote>,
    JsonBody(Credentials { username, password }): JsonBody<Credentials>,
) -> Result<Response> {
    let account = authenticate(&state, remote, &username, &password).await?;
    let role = Role::parse(&account.user.role)
        .map_err(|why| Failure::new(StatusCode::FORBIDDEN, "unknown role", why))?;
    let is_sample = password == SAMPLE_PASSWORD;
    let token = state.login.issue(&account, is_sample);
    log::info!(user = username.as_str(), role = role.name(), remote:% = remote.address; "HTTP login");
    let identity = Identity {
        name: username,
        role,
        must_change: is_sample || account.user.must_change,
    };
    let cookie = cookie(&state.login, &token, LOGIN_SECS);
    Ok(([(SET_COOKIE, cookie)], Json(LoggedIn { identity, token })).into_response())
}

/// Revokes the token of this login, and clears the cookie.
#[utoipa::path(post, path = "/dashboard/logout", tag = "login", responses((status = FOUND, description = "To the login page")))]
async fn log_out(
    State(state): State<LoginState>,
    Extension(remote): Extension<Remote>,
    headers: HeaderMap,
) -> Response {
    let login = &state.login;
    let cleared = [(SET_COOKIE, cookie(login, "", 0))];
    if let Some(claims) = Credential::of(&headers).and_then(|given| login.claims(given.token()))
        && state.latest().await.accounts.of_login(&claims).is_some()
    {
        let user = claims.username.clone();
        if let Err(failure) = login.change(Change::Logout(claims)).await {
            return (cleared, failure).into_response();
        }
        log::info!(user = user.as_str(), remote:% = remote.address; "HTTP logout");
    }
    (StatusCode::FOUND, cleared, [(LOCATION, "/dashboard/login")]).into_response()
}

/// Who is logged in.
#[utoipa::path(get, path = "/dashboard/session", tag = "login", responses((status = OK, body = Identity)))]
async fn session(Extension(identity): Extension<Identity>) -> Json<Identity> {
    Json(identity)
}

#[derive(Serialize, ToSchema)]
struct DashboardUser {
    username: String,
    role: String,
    must_change: bool,
    locked: bool,
    /// Unix time in seconds.
    password_set_at: i64,
}

/// The users of the dashboard and the API, who are the same on all nodes.
#[utoipa::path(get, path = "/api/v1/dashboard/users", tag = "login", responses((status = OK, body = Vec<DashboardUser>)))]
async fn list_users(State(state): State<LoginState>) -> Json<Vec<DashboardUser>> {
    let all = state.latest().await.accounts.users().into_iter();
    Json(
        all.map(|user| DashboardUser {
            locked: user.locked_until > users::now(),
            username: user.username,
            role: user.role,
            must_change: user.must_change,
            password_set_at: user.password_set_at,
        })
        .collect(),
    )
}

/// Changes the caller's password and ends all its logins. The answer sets the cookie of a new login.
#[utoipa::path(post, path = "/dashboard/profile/password", tag = "login", request_body = PasswordChange, responses((status = OK, body = Object)))]
async fn change_password(
    State(state): State<LoginState>,
    Extension(remote): Extension<Remote>,
    Extension(Identity { name, .. }): Extension<Identity>,
    JsonBody(PasswordChange {
        old_password,
        new_password,
    }): JsonBody<PasswordChange>,
) -> Result<Response> {
    let login = &state.login;
    let account = authenticate(&state, remote, &name, &old_password).await?;
    users::check_new_password(&new_password).map_err(Failure::bad_request)?;
    if new_password == old_password {
        return Err(Failure::bad_request("the new password is the old one").into());
    }
    let hash = blocking(move || users::hash(&new_password)).await;
    let hash = hash.map_err(|error| Failure::bad_request(error.to_string()))?;
    let change = Change::Password {
        username: name.clone(),
        old_hash: account.user.hash,
        hash,
    };
    let is_changed = login.change(change).await?;
    let view = login.view.borrow().clone();
    let account = view
        .accounts
        .get(&name)
        .filter(|_| is_changed)
        .ok_or_else(wrong_login)?;
    let cookie = cookie(login, &login.issue(account, false), LOGIN_SECS);
    Ok(([(SET_COOKIE, cookie)], Json(json!({"status": "ok"}))).into_response())
}

/// The account that this password opens.
async fn authenticate(
    state: &LoginState,
    remote: Remote,
    username: &str,
    password: &str,
) -> Result<Account> {
    let (login, mut found) = (&state.login, None);
    let stored = async {
        let view = state.latest().await;
        let is_usable = remote.is_local || password != SAMPLE_PASSWORD;
        found = view.accounts.get(username).filter(|_| is_usable).cloned();
        found
            .as_ref()
            .map_or(DECOY, |account| &account.user.hash)
            .to_owned()
    };
    let matches = login
        .verifier
        .verify(remote.address, username, password, stored)
        .await?;
    let locked_secs = found.as_ref().map_or(0, |account| {
        account.user.locked_until.saturating_sub(users::now())
    });
    if locked_secs > 0 {
        return Err(Throttled(Duration::from_secs(locked_secs.cast_unsigned())).into());
    }
    match found {
        Some(account) if matches => Ok(account),
        // an unknown name may be a password that was typed into the wrong field
        _ => {
            let user = if found.is_some() {
                username
            } else {
                "(unknown)"
            };
            log::warn!(user = user, remote:% = remote.address; "HTTP login refused");
            Err(wrong_login().into())
        }
    }
}

fn wrong_login() -> Failure {
    Failure::new(
        StatusCode::UNAUTHORIZED,
        "unauthorized",
        "the user name or the password is wrong",
    )
}

impl IntoResponse for Throttled {
    fn into_response(self) -> Response {
        let secs = self.0.as_secs().max(1);
        let detail =
            format!("this login is locked, or there were too many attempts; try again in {secs} s");
        let failure = Failure::new(StatusCode::TOO_MANY_REQUESTS, "too many attempts", detail);
        ([(RETRY_AFTER, secs.to_string())], failure).into_response()
    }
}

fn cookie(login: &Login, token: &str, life_secs: i64) -> String {
    Cookie::build((COOKIE_NAME, token))
        .path("/")
        .http_only(true)
        .same_site(SameSite::Strict)
        .secure(login.settings.tls.is_some())
        .max_age(cookie::time::Duration::seconds(life_secs))
        .to_string()
}
