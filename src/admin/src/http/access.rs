// SPDX-License-Identifier: Apache-2.0
//! The middleware that judges every request by its [`Permissions`], and logs every change.
//!
//! A proxy that adds no header cannot be told from a caller on loopback, so an address alone gives only the metrics, the
//! statistics, the settings and the nodes. [`LocalCallers`] says who gets more without a login.
//!
//! A page in a browser on this machine is on loopback too. Such a page could read answers if its own name pointed here (DNS
//! rebinding), so the Host must be a name that nobody else can have. It could also send a POST without reading the answer, so
//! a change without a login must have no Origin.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, MatchedPath, Request, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION, ORIGIN, WWW_AUTHENTICATE};
use axum::http::request::Parts;
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use corqtt_login::LocalToken;
use corqtt_platform::memory;
use corqtt_settings::{Host, HttpSettings, LoginSettings};
use futures_util::StreamExt;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::body_budget::BodyBudget;
use super::caller::{self, Credential, Remote};
use super::cors::Cors;
use super::error::Failure;
use super::login::Identity;
use super::permissions::{Kind, Need, Permissions};
use super::sources::Sources;

const BODY_BYTES_MAX: usize = 4 << 20;
/// The body limit of the routes that take passwords.
const ACCOUNT_BODY_BYTES_MAX: usize = 8 << 10;
/// An import takes six times the size of its file, so one above this part of `memory-max` is refused unread.
const IMPORT_PART: u64 = 6;
/// How often the token of a stream of events is checked again.
const RECHECK_PERIOD: Duration = Duration::from_secs(10);

/// Which routes a caller on loopback may use without a login.
#[derive(Debug)]
pub(crate) enum LocalCallers {
    /// None.
    NeedLogin,
    /// Those of [`Kind::Released`].
    Observe,
    /// With this token, also those of [`Kind::Api`].
    WithToken(LocalToken),
    /// Those of both kinds.
    Trusted,
}

impl LocalCallers {
    /// `is_mqtt_open`: every MQTT listener is anonymous and on loopback. `bound` are the sockets of HTTP.
    pub(crate) fn new(login: &LoginSettings, is_mqtt_open: bool, bound: &[SocketAddr]) -> Self {
        LocalToken::remove_stale(bound);
        match (login.requires_login, is_mqtt_open) {
            (true, _) => Self::NeedLogin,
            (false, false) => Self::Observe,
            (false, true) if login.trusts_loopback => Self::Trusted,
            (false, true) => match LocalToken::issue(bound) {
                Ok(token) => Self::WithToken(token),
                Err(error) => {
                    log::info!(
                        "corqtt ctl needs a login: {error:#}; set XDG_CONFIG_HOME to a writable folder for both"
                    );
                    Self::Observe
                }
            },
        }
    }

    fn is_token(&self, credential: &Credential) -> bool {
        matches!((self, credential), (Self::WithToken(own), Credential::Bearer(token)) if own.matches(token))
    }

    const fn may_use(&self, kind: Kind, has_token: bool) -> bool {
        match (self, kind) {
            (Self::NeedLogin, _) | (_, Kind::Account | Kind::Page) => false,
            (Self::Trusted, _) | (_, Kind::Released) => true,
            (_, Kind::Api) => has_token,
        }
    }
}

/// The settings that decide who needs a login.
#[derive(Debug)]
pub(crate) struct Access {
    /// The name that the operator gave the listener.
    name: Option<String>,
    local_callers: LocalCallers,
    has_public_metrics: bool,
    cors: Cors,
    bodies: BodyBudget,
}

impl Access {
    /// # Errors
    /// An entry of `dashboard.allowed-origins` is no origin.
    pub(crate) fn new(
        http: &HttpSettings,
        login: &LoginSettings,
        local_callers: LocalCallers,
    ) -> anyhow::Result<Self> {
        let name = match &http.address.host {
            Host::Name(name) => Some(name.clone()),
            Host::All | Host::Ip(_) => None,
        };
        Ok(Self {
            name,
            local_callers,
            has_public_metrics: login.has_public_metrics,
            cors: Cors::new(&login.allowed_origins).context("dashboard.allowed-origins")?,
            bodies: BodyBudget::new(),
        })
    }

    /// Judges a request without a login. `has_token` is about the [`LocalToken`].
    fn admit_local(
        &self,
        request: &Parts,
        remote: Remote,
        kind: Kind,
        has_token: bool,
    ) -> Result<(), Failure> {
        if !remote.is_local || !self.local_callers.may_use(kind, has_token) {
            return Err(unauthorized(
                "this needs a login: POST /dashboard/login, or send `Authorization: Bearer TOKEN`",
            ));
        }
        if !request.method.is_safe() && request.headers.contains_key(ORIGIN) {
            return Err(forbidden(
                "this has an Origin header, so a web page may have sent it; send it without one, or log in",
            ));
        }
        if self.is_ours(host_of(caller::authority(request)?)) {
            return Ok(());
        }
        Err(forbidden(
            "the Host header is neither an IP address nor localhost, so a web page may have sent this; \
             use the address, log in, or name the listener: --http=NAME:PORT",
        ))
    }

    fn is_ours(&self, host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(host);
        bare.parse::<IpAddr>().is_ok()
            || host.eq_ignore_ascii_case("localhost")
            || self
                .name
                .as_deref()
                .is_some_and(|name| name.eq_ignore_ascii_case(host))
    }

    /// Returns who asks; `None` if the request passes without a login.
    async fn judge(
        &self,
        sources: &Sources,
        request: &Parts,
        remote: Remote,
        (need, kind): (Need, Kind),
    ) -> Result<Option<Identity>, Failure> {
        let credential = Credential::of(&request.headers);
        if !request.method.is_safe() && caller::is_cross_origin(request) {
            let is_refused = match credential {
                Some(Credential::Bearer(_)) => false,
                Some(Credential::Cookie(_)) => true,
                None => need == Need::Nothing && !self.cors.allows(&request.headers),
            };
            if is_refused {
                return Err(forbidden(
                    "a page of another origin may change something only with a bearer token",
                ));
            }
        }
        if need == Need::Nothing || (self.has_public_metrics && request.uri.path() == "/metrics") {
            return Ok(None);
        }
        let has_token = credential
            .as_ref()
            .is_some_and(|it| self.local_callers.is_token(it));
        let Some(credential) = credential.filter(|_| !has_token) else {
            return self
                .admit_local(request, remote, kind, has_token)
                .map(|()| None);
        };
        let identity = identify(sources, &credential).await;
        identity
            .map(Some)
            .ok_or_else(|| unauthorized("the token is wrong, expired or revoked; log in again"))
    }
}

/// The host part of `HOST:PORT`.
fn host_of(host_and_port: &str) -> &str {
    match host_and_port.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => host_and_port,
    }
}

fn unauthorized(detail: &str) -> Failure {
    Failure::new(StatusCode::UNAUTHORIZED, "unauthorized", detail)
}

fn forbidden(detail: &str) -> Failure {
    Failure::new(StatusCode::FORBIDDEN, "forbidden", detail)
}

/// Sends a browser to the form at `path`, whose script opens the page `wanted` afterwards.
fn redirect(path: &str, wanted: &Uri) -> Response {
    let location = match wanted.path_and_query().map(PathAndQuery::as_str) {
        None | Some("/" | "/dashboard" | "/dashboard/") => path.to_owned(),
        Some(next) => format!(
            "{path}?next={}",
            utf8_percent_encode(next, NON_ALPHANUMERIC)
        ),
    };
    (StatusCode::FOUND, [(LOCATION, location)]).into_response()
}

pub(super) async fn check(
    State((access, permissions, sources)): State<(Arc<Access>, Arc<Permissions>, Arc<Sources>)>,
    request: Request,
    next: Next,
) -> Response {
    let origin = access.cors.allowed_origin(request.headers());
    let mut response = match origin {
        Some(_) if request.method() == Method::OPTIONS => Cors::preflight(),
        _ => check_and_forward(&access, &permissions, &sources, request, next).await,
    };
    access.cors.add_headers(origin, response.headers_mut());
    if response.status() == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

async fn check_and_forward(
    access: &Access,
    permissions: &Permissions,
    sources: &Arc<Sources>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let remote = Remote::of(&parts);
    let pattern = parts.extensions.get::<MatchedPath>().cloned();
    let row = pattern
        .as_ref()
        .and_then(|pattern| permissions.of(parts.method.as_str(), pattern.as_str()));
    // any caller who may use some route may also learn that a route does not exist
    let (need, kind) = row.unwrap_or((Need::Statistics, Kind::Released));
    let identity = match access.judge(sources, &parts, remote, (need, kind)).await {
        Ok(identity) => identity,
        Err(_) if kind == Kind::Page => return redirect("/dashboard/login", &parts.uri),
        Err(failure) => return failure.into_response(),
    };
    if let Some(identity) = &identity
        && let Err(why) = need.check(identity)
    {
        return match kind {
            Kind::Page if identity.must_change => redirect("/dashboard/profile", &parts.uri),
            _ => forbidden(why).into_response(),
        };
    }
    if pattern.is_some() && row.is_none() {
        let detail = "no role is permitted to use this method here";
        return Failure::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed", detail)
            .into_response();
    }
    let bytes_max = if kind == Kind::Account {
        ACCOUNT_BODY_BYTES_MAX
    } else if pattern
        .as_ref()
        .is_some_and(|it| it.as_str() == "/api/v1/auth/import")
    {
        memory::share(IMPORT_PART).min(corqtt_auth::user_table::BYTES_MAX)
    } else {
        BODY_BYTES_MAX
    };
    let declared = parts
        .headers
        .get(CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    if declared > Some(bytes_max) {
        let detail = format!("the body may have {bytes_max} bytes at most");
        return Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "body too large", detail)
            .into_response();
    }
    // login and logout write their own lines
    let is_change = !parts.method.is_safe() && row.is_some() && need != Need::Nothing;
    let (method, uri) = (parts.method.clone(), parts.uri.clone());
    let user = identity.as_ref().map(|identity| identity.name.clone());
    parts.extensions.insert(remote);
    if let Some(identity) = identity {
        parts.extensions.insert(identity);
    }
    let mut request = Request::from_parts(parts, body);
    DefaultBodyLimit::max(bytes_max).apply(&mut request);
    if !is_change {
        let credential = user.and_then(|_| Credential::of(request.headers()));
        let response = next.run(request).await;
        let is_endless = response
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind == "text/event-stream");
        return match credential.filter(|_| is_endless) {
            Some(credential) => response.map(|body| {
                Body::from_stream(body.into_data_stream().take_until(revoked(
                    sources.clone(),
                    credential,
                    need,
                )))
            }),
            None => response,
        };
    }
    let mut line = ChangeLine {
        user,
        remote,
        method,
        uri,
        status: None,
    };
    let response = access.bodies.run(request, bytes_max, next).await;
    line.status = Some(response.status());
    response
}

/// Returns when a token no longer meets `need`.
async fn revoked(sources: Arc<Sources>, credential: Credential, need: Need) {
    loop {
        tokio::time::sleep(RECHECK_PERIOD).await;
        let identity = identify(&sources, &credential).await;
        if identity.is_none_or(|identity| need.check(&identity).is_err()) {
            return;
        }
    }
}

/// The log line of a change. It is written on drop, because a caller who hangs up may still have changed something.
struct ChangeLine {
    user: Option<String>,
    remote: Remote,
    method: Method,
    uri: Uri,
    status: Option<StatusCode>,
}

impl Drop for ChangeLine {
    fn drop(&mut self) {
        log::info!(
            user = self.user.as_deref().unwrap_or("(loopback)"),
            remote:% = self.remote.address,
            method = self.method.as_str(),
            path:% = self.uri,
            status = self.status.as_ref().map_or("unanswered", StatusCode::as_str);
            "change through the API"
        );
    }
}

async fn identify(sources: &Sources, credential: &Credential) -> Option<Identity> {
    let cluster = sources.cluster.as_ref();
    sources.login.identify(credential.token(), cluster).await
}
