// SPDX-License-Identifier: Apache-2.0
//! One request to a webhook's receiver. Nothing but its body holds a client's text.

use std::error::Error;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use anyhow::Context;
use corqtt_platform::delivery::{self, NoRoom, NotAccepted};
use corqtt_port::kernel::wall_ms;
use corqtt_port::locks::lock;
use corqtt_settings::WebhookSettings;
use corqtt_tls as tls;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::{Client, ClientBuilder, Proxy, Response, StatusCode, Url, redirect};
use tokio::sync::Semaphore;

use super::signature::Secrets;

/// The statuses that blame a request's body (RFC 9110, 15.5). Any other is a failure.
const REFUSALS: [u16; 3] = [400, 413, 422];
/// The body of an answer is read only to keep the connection, within these bounds.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIME_MAX: Duration = Duration::from_secs(1);
/// Below the keep-alive time of common servers, so that few requests meet a connection that is being closed.
const IDLE_MAX: Duration = Duration::from_secs(4);
/// An operator waits for the answer to a test.
const TEST_MAX: Duration = Duration::from_secs(10);

/// A webhook's settings, with the files that they name, and the pause that its receiver has asked for. A reload replaces it.
pub struct Endpoint {
    settings: WebhookSettings,
    url: Url,
    secrets: Option<Secrets>,
    client: Client,
    /// Tests and resent dead letters come from other threads, whose connections the exporter must not depend on.
    side_client: Client,
    /// A permit for each request that the exporter may have under way.
    turns: Semaphore,
    /// The end of a `Retry-After`.
    not_before: Mutex<Instant>,
    is_paused: AtomicBool,
}

impl Endpoint {
    pub(crate) fn read(settings: &WebhookSettings) -> anyhow::Result<Self> {
        let url = Url::parse(settings.url.expose())?;
        let identity = settings
            .identity
            .as_ref()
            .map(|(chain, key)| (&**chain, &**key));
        let tls = match url.scheme() {
            "https" => Arc::unwrap_or_clone(tls::client(settings.ca_cert.as_deref(), identity)?),
            _ => tls::unused_client()?,
        };
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        for (name, value) in &settings.headers {
            headers.insert(HeaderName::try_from(name)?, value.expose().try_into()?);
        }
        let proxy = settings.proxy.as_ref().map(|url| Proxy::all(url.expose()));
        let proxy = proxy
            .transpose()
            .ok()
            .context("proxy: expected a URL like http://HOST:3128")?;
        let client = |idle_max| {
            // the environment's proxy is not used
            proxy
                .iter()
                .cloned()
                .fold(Client::builder().no_proxy(), ClientBuilder::proxy)
                .tls_backend_preconfigured(tls.clone())
                .user_agent(concat!("corqtt/", env!("CARGO_PKG_VERSION")))
                .default_headers(headers.clone())
                .redirect(redirect::Policy::none())
                // is divided among the host's addresses
                .connect_timeout(settings.timeout)
                .pool_idle_timeout(IDLE_MAX)
                .pool_max_idle_per_host(idle_max)
                .build()
        };
        Ok(Self {
            settings: settings.clone(),
            url,
            secrets: settings
                .secret_file
                .as_deref()
                .map(Secrets::read)
                .transpose()?,
            client: client(settings.concurrency)?,
            side_client: client(1)?,
            turns: Semaphore::new(settings.concurrency),
            not_before: Instant::now().into(),
            is_paused: false.into(),
        })
    }

    pub const fn settings(&self) -> &WebhookSettings {
        &self.settings
    }

    pub(super) const fn turns(&self) -> &Semaphore {
        &self.turns
    }

    /// For how long the receiver wants no request.
    pub(super) fn held_for(&self) -> Option<Duration> {
        match self.is_paused() {
            true => Some(Duration::MAX),
            false => lock(&self.not_before).checked_duration_since(Instant::now()),
        }
    }

    /// The receiver has answered 410.
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Relaxed)
    }

    /// Returns whether it was paused.
    pub(super) fn end_pause(&self) -> bool {
        self.is_paused.swap(false, Relaxed)
    }

    pub(super) async fn post(&self, id: u128, body: Vec<u8>) -> Result<(), NotAccepted<Failure>> {
        let outcome = self.request(&self.client, self.settings.timeout, id, body);
        self.sort(outcome.await)
    }

    pub(super) async fn resend(&self, id: u128, event: &[u8]) -> Result<(), NotAccepted<Failure>> {
        let outcome = self.request(
            &self.side_client,
            self.settings.timeout,
            id,
            self.body_of(event),
        );
        self.sort(outcome.await)
    }

    /// Returns the status of a success.
    pub(super) async fn test(&self, id: u128, event: &[u8]) -> Result<u16, Failure> {
        let timeout = self.settings.timeout.min(TEST_MAX);
        self.request(&self.side_client, timeout, id, self.body_of(event))
            .await
    }

    fn body_of(&self, event: &[u8]) -> Vec<u8> {
        match self.settings.batch {
            1 => event.to_vec(),
            _ => [b"[", event, b"]"].concat(),
        }
    }

    /// Also begins the pause that the answer asks for.
    fn sort(&self, outcome: Result<u16, Failure>) -> Result<(), NotAccepted<Failure>> {
        let Err(failure) = outcome else { return Ok(()) };
        let Failure::Status {
            status,
            retry_after,
        } = failure
        else {
            return Err(NotAccepted::Failed(failure));
        };
        if let Some(pause) = retry_after {
            let mut not_before = lock(&self.not_before);
            *not_before = (Instant::now() + pause).max(*not_before);
        }
        if status == StatusCode::GONE && !self.is_paused.swap(true, Relaxed) {
            log::error!(webhook = self.settings.name; "a webhook is paused, since its receiver answers 410 Gone; its events wait until SIGHUP or a successful test");
        }
        Err(match REFUSALS.contains(&status.as_u16()) {
            true => NotAccepted::Refused(failure.to_string()),
            false => NotAccepted::Failed(failure),
        })
    }

    async fn request(
        &self,
        client: &Client,
        timeout: Duration,
        id: u128,
        body: Vec<u8>,
    ) -> Result<u16, Failure> {
        let (id, now_secs) = (format!("msg_{id:032x}"), wall_ms() / 1000);
        let mut request = client.post(self.url.clone()).timeout(timeout);
        if let Some(secrets) = &self.secrets {
            request = request.header("webhook-signature", secrets.sign(&id, now_secs, &body));
        }
        let response = request
            .header("webhook-id", id)
            .header("webhook-timestamp", now_secs)
            .body(body)
            .send()
            .await?;
        let status = response.status();
        let retry_after = response.headers().get(RETRY_AFTER);
        let retry_after = retry_after
            .and_then(|value| delivery::retry_after(value.as_bytes(), SystemTime::now()));
        let _ = tokio::time::timeout(BODY_TIME_MAX, discard(response)).await;
        match status.is_success() {
            true => Ok(status.as_u16()),
            false => Err(Failure::Status {
                status,
                retry_after,
            }),
        }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.fmt(f)
    }
}

async fn discard(mut response: Response) {
    let mut bytes = 0;
    while bytes < BODY_BYTES_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        bytes += chunk.len();
    }
}

/// Why a request has failed. It holds neither the URL nor the receiver's answer.
#[derive(Debug)]
pub(super) enum Failure {
    /// With the next step.
    Connection(String),
    /// The connection has ended without an answer.
    Closed,
    Timeout,
    Status {
        status: StatusCode,
        retry_after: Option<Duration>,
    },
    /// The receiver has refused an event, and its dead letter has no room.
    NoRoom(NoRoom),
}

impl Failure {
    /// Its label in the metrics.
    pub(super) const fn cause(&self) -> &'static str {
        match self {
            Self::Connection(_) | Self::Closed => "connection",
            Self::Timeout => "timeout",
            Self::Status { .. } | Self::NoRoom(_) => "status",
        }
    }

    /// Whether the request's events can be the cause, so that others may pass.
    pub(super) const fn may_depend_on_events(&self) -> bool {
        match self {
            Self::Connection(_) => false,
            Self::Timeout | Self::Closed | Self::NoRoom(_) => true,
            Self::Status { status, .. } => !matches!(status.as_u16(), 410 | 429),
        }
    }
}

impl From<NoRoom> for Failure {
    fn from(no_room: NoRoom) -> Self {
        Self::NoRoom(no_room)
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        if error.is_timeout() {
            return Self::Timeout;
        }
        if !error.is_connect() {
            return Self::Closed;
        }
        let error: &dyn Error = &error.without_url();
        if let Some(why) = tls::explain_untrusted_certificate(error) {
            return Self::Connection(why);
        }
        let cause = std::iter::successors(Some(error), |&error| error.source()).last();
        Self::Connection(format!(
            "{}; check url, any proxy, and the receiver",
            cause.unwrap_or(error)
        ))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connection(cause) => f.write_str(cause),
            Self::NoRoom(no_room) => no_room.fmt(f),
            Self::Closed => f.write_str("the connection ended without an answer; check the scheme in url, tls.client-cert and the receiver's log"),
            Self::Timeout => f.write_str("no answer in time; check the receiver, or raise timeout"),
            Self::Status { status, .. } => {
                let advice = match status.as_u16() {
                    300..=399 => "redirects are not followed, so put the final address into url",
                    401 | 403 => "check headers and secret-file",
                    400 | 422 => "if every event gets it, check secret-file and batch",
                    404 | 405 => "check url",
                    407 => "check the login in proxy",
                    410 => "the webhook is paused: check url, and then send SIGHUP or a test event",
                    413 => "raise the receiver's limit of size",
                    429 => "lower concurrency, or raise batch",
                    _ => "check the receiver's log",
                };
                write!(f, "status {status}; {advice}")
            }
        }
    }
}
