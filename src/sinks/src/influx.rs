// SPDX-License-Identifier: Apache-2.0
//! Writes batches to InfluxDB. A repeated write gives the same points, so there is no progress to keep.

pub(crate) mod line;
mod passed_on;
mod posts;
mod syntax;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow};
use corqtt_platform::delivery::retry_after;
use corqtt_settings::side_file::{padding_hint, read_secret};
use corqtt_settings::sinks::{InfluxTarget, Selection, SinkSettings};
use corqtt_tls as tls;
use jiff::tz::TimeZone;
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use reqwest::{Client, StatusCode, redirect};

pub(crate) use self::posts::Posts;
use crate::{Failure, identity, not_now, shown, zone};

const ANSWER_BYTES_MAX: usize = 16 << 10;
/// The statuses that InfluxDB's API gives to malformed, conflicting or too many points. Any other is a failure.
const REFUSALS: [u16; 3] = [400, 413, 422];
/// Below the keep-alive time of common servers, so that few requests meet a connection that is being closed.
const IDLE_MAX: Duration = Duration::from_secs(4);

pub(crate) struct Influx {
    client: Client,
    target: InfluxTarget,
    selection: Selection,
    tenant: Option<String>,
    secret: Option<String>,
    zone: TimeZone,
}

struct Answer {
    status: StatusCode,
    /// The error that the body names, or else the body.
    text: String,
    /// The body is JSON with an error.
    names_error: bool,
}

impl Answer {
    /// Some servers answer a partial write with 201 and an error.
    fn is_accepted(&self) -> bool {
        self.status.is_success() && !self.names_error
    }

    fn reason(&self) -> String {
        let status = self.status.as_u16();
        format!("status {status}: {}", shown(&self.text, 300))
    }
}

impl Influx {
    pub(crate) fn read(settings: &SinkSettings, target: &InfluxTarget) -> anyhow::Result<Self> {
        let tls = match target.url.scheme() {
            "https" => Arc::unwrap_or_clone(tls::client(
                settings.ca_cert.as_deref(),
                identity(settings),
            )?),
            _ => tls::unused_client()?,
        };
        let key = target
            .username
            .as_ref()
            .map_or("token-file", |_| "password-file");
        let secret = target
            .secret_file
            .as_deref()
            .map(|path| read_secret(key, path));
        let secret = secret.transpose().map_err(anyhow::Error::msg)?;
        if let (Some(token), None) = (&secret, &target.username) {
            HeaderValue::try_from(token)
                .ok()
                .context("token-file: a token has no control characters")?;
        }
        let client = Client::builder()
            .no_proxy()
            .tls_backend_preconfigured(tls)
            .user_agent(concat!("corqtt/", env!("CARGO_PKG_VERSION")))
            .redirect(redirect::Policy::none())
            .timeout(settings.timeout)
            // is divided among the host's addresses
            .connect_timeout(settings.timeout / 2)
            .pool_idle_timeout(IDLE_MAX);
        Ok(Self {
            client: client.build()?,
            target: target.clone(),
            selection: settings.selection.clone(),
            tenant: settings.tenant.clone(),
            secret,
            zone: zone(settings)?,
        })
    }

    pub(crate) async fn open(
        settings: &SinkSettings,
        target: &InfluxTarget,
    ) -> Result<Self, Failure> {
        let this = Self::read(settings, target).map_err(not_now)?;
        this.probe().await.map(|()| this)
    }

    /// A write without points checks the login and the database. Later versions then refuse it as empty.
    pub(crate) async fn probe(&self) -> Result<(), Failure> {
        self.post(String::new()).await.map(drop)
    }

    /// An answer that cannot be about the points is a failure.
    async fn post(&self, lines: String) -> Result<Answer, Failure> {
        let request = self.client.post(self.target.url.clone());
        let request = match (&self.target.username, &self.secret) {
            (Some(user), password) => request.basic_auth(user, password.as_ref()),
            (None, Some(token)) => request.header(AUTHORIZATION, format!("Token {token}")),
            (None, None) => request,
        };
        let request = request.header(CONTENT_TYPE, "text/plain; charset=utf-8");
        // an empty body would go without one, which some proxies refuse
        let request = request.header(CONTENT_LENGTH, lines.len());
        let mut response = request.body(lines).send().await.map_err(unreachable)?;
        let mut body = Vec::new();
        while body.len() < ANSWER_BYTES_MAX
            && let Some(chunk) = response.chunk().await.map_err(unreachable)?
        {
            body.extend_from_slice(&chunk);
        }
        let answer = serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default();
        // at /write, InfluxDB 3 has the cause in `data`, and its `error` is the same for all
        let error = ["/data/error_message", "/error", "/message"]
            .iter()
            .find_map(|path| answer.pointer(path)?.as_str());
        let error = error.filter(|error| !error.is_empty());
        let text = error.map_or_else(|| String::from_utf8_lossy(&body), Into::into);
        let (status, text) = (response.status(), text.trim().to_owned());
        if status.is_success() && answer.is_null() && !text.is_empty() {
            let why = format!(
                "status {status} with text or a web page, which InfluxDB does not send; check influxdb.url and any proxy"
            );
            return Err(Failure::NotNow(why));
        } else if status.is_success() || REFUSALS.contains(&status.as_u16()) {
            return Ok(Answer {
                status,
                text,
                names_error: error.is_some(),
            });
        }
        let pause = response.headers().get(RETRY_AFTER);
        Err(
            match pause.and_then(|value| retry_after(value.as_bytes(), SystemTime::now())) {
                Some(pause) => Failure::RetryAfter(self.advise(status, &text), pause),
                None => Failure::NotNow(self.advise(status, &text)),
            },
        )
    }

    fn advise(&self, status: StatusCode, text: &str) -> String {
        let advice = match status.as_u16() {
            300..=399 => "redirects are not followed, so put the final address into influxdb.url",
            401 | 403 => (self.secret.as_deref().and_then(padding_hint)).unwrap_or(
                "check username and password-file, or token-file, and the right to write",
            ),
            404 => "create the database or the bucket, or check influxdb.url and org",
            429 => "raise the server's limit of writes",
            _ => "check influxdb.url and the server's log",
        };
        format!("status {status}: {:?}; {advice}", shown(text, 200))
    }
}

fn unreachable(error: reqwest::Error) -> Failure {
    Failure::NotNow(match tls::explain_untrusted_certificate(&error) {
        Some(why) => why,
        None if error.is_timeout() => {
            return Failure::Overloaded(
                "no answer in time; check the server, or raise timeout".to_owned(),
            );
        }
        None => format!(
            "{}; check influxdb.url and the server",
            anyhow!(error.without_url()).root_cause()
        ),
    })
}
