// SPDX-License-Identifier: Apache-2.0
//! The routes for login, logout, the change of one's own password, and the list of users.

use std::sync::Arc;

use axum::extract::{FromRef, State};
use axum::http::header::{LOCATION, RETRY_AFTER, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response, Result};
use axum::{Extension, Json};
use cookie::{Cookie, SameSite};
use corqtt_cluster::Proposer;
use corqtt_login::{DashboardUser, LOGIN_SECS, Refusal};
pub(crate) use corqtt_login::{Identity, Login, Role};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::caller::{COOKIE_NAME, Credential, Remote};
use super::error::Failure;
use super::extract::JsonBody;

/// What these routes need of the server's state.
pub(crate) struct LoginState {
    pub(crate) login: Arc<Login>,
    /// `None` on a single node.
    pub(crate) cluster: Option<Proposer>,
}

pub(super) fn routes<S>() -> OpenApiRouter<S>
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
    let given = credentials(remote, &username, &password);
    let logged_in = state.login.log_in(&given, state.cluster.as_ref()).await;
    let (identity, token) = logged_in.map_err(refused)?;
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
    if let Some(given) = Credential::of(&headers) {
        let logged_out = login.log_out(given.token(), remote.address, state.cluster.as_ref());
        if let Err(refusal) = logged_out.await {
            return (cleared, refused(refusal)).into_response();
        }
    }
    (StatusCode::FOUND, cleared, [(LOCATION, "/dashboard/login")]).into_response()
}

/// Who is logged in.
#[utoipa::path(get, path = "/dashboard/session", tag = "login", responses((status = OK, body = Identity)))]
async fn session(Extension(identity): Extension<Identity>) -> Json<Identity> {
    Json(identity)
}

/// The users of the dashboard and the API, who are the same on all nodes.
#[utoipa::path(get, path = "/api/v1/dashboard/users", tag = "login", responses((status = OK, body = Vec<DashboardUser>)))]
async fn list_users(State(state): State<LoginState>) -> Json<Vec<DashboardUser>> {
    Json(state.login.users(state.cluster.as_ref()).await)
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
    let given = credentials(remote, &name, &old_password);
    let changed = login.change_password(&given, new_password, state.cluster.as_ref());
    let cookie = cookie(login, &changed.await.map_err(refused)?, LOGIN_SECS);
    Ok(([(SET_COOKIE, cookie)], Json(json!({"status": "ok"}))).into_response())
}

const fn credentials<'a>(
    remote: Remote,
    username: &'a str,
    password: &'a str,
) -> corqtt_login::Credentials<'a> {
    corqtt_login::Credentials {
        username,
        password,
        address: remote.address,
        is_local: remote.is_local,
    }
}

fn refused(refusal: Refusal) -> Response {
    let failure = match refusal {
        Refusal::WrongLogin => Failure::new(
            StatusCode::UNAUTHORIZED,
            "unauthorized",
            "the user name or the password is wrong",
        ),
        Refusal::Throttled(left) => {
            let secs = left.as_secs().max(1);
            let detail = format!(
                "this login is locked, or there were too many attempts; try again in {secs} s"
            );
            let failure = Failure::new(StatusCode::TOO_MANY_REQUESTS, "too many attempts", detail);
            return ([(RETRY_AFTER, secs.to_string())], failure).into_response();
        }
        Refusal::UnknownRole(why) => Failure::new(StatusCode::FORBIDDEN, "unknown role", why),
        Refusal::BadNewPassword(why) => Failure::bad_request(why),
        Refusal::NotStored(error) => {
            Failure::unavailable("the change was not stored", format!("{error:#}"))
        }
    };
    failure.into_response()
}

fn cookie(login: &Login, token: &str, life_secs: i64) -> String {
    Cookie::build((COOKIE_NAME, token))
        .path("/")
        .http_only(true)
        .same_site(SameSite::Strict)
        .secure(login.is_behind_tls())
        .max_age(cookie::time::Duration::seconds(life_secs))
        .to_string()
}
