// SPDX-License-Identifier: Apache-2.0
//! A blocking client of a broker's HTTP API.

use std::fmt;
use std::io::{self, Read};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::{Buf, Bytes};
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url, redirect};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

const CONNECT_MAX: Duration = Duration::from_secs(10);
/// Longer than a broker waits for a silent peer, so that its own error arrives first.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const JSON_BYTES_MAX: u64 = 64 << 10;
const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// An answer with a status other than 2xx.
#[derive(Debug)]
struct Refusal {
    text: String,
    is_transient: bool,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

pub(super) struct ApiClient {
    client: Client,
    /// Without a slash at its end.
    url: String,
    runtime: Runtime,
}

impl ApiClient {
    /// HTTPS trusts the authorities in `ca_cert`, or else the system's.
    pub(super) fn new(url: &Url, ca_cert: Option<&Path>) -> anyhow::Result<Self> {
        // credentials go to the named broker only
        let builder = Client::builder()
            .no_proxy()
            .redirect(redirect::Policy::none());
        let builder = if url.scheme() == "https" {
            builder.tls_backend_preconfigured((*corqtt_tls::client(ca_cert, None)?).clone())
        } else {
            // plain HTTP must work on a system without certificate authorities
            let _ = rustls::crypto::ring::default_provider().install_default();
            builder.tls_certs_only([])
        };
        Ok(Self {
            client: builder
                .connect_timeout(CONNECT_MAX)
                .read_timeout(SILENCE_MAX)
                .build()?,
            url: url.as_str().trim_end_matches('/').to_owned(),
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
        })
    }

    /// Returns the login's token.
    pub(super) fn log_in(&self, username: &str, password: &str) -> anyhow::Result<String> {
        let request = self.client.post(format!("{}/dashboard/login", self.url));
        let body = json!({"username": username, "password": password}).to_string();
        let answer = self.send(request.header(CONTENT_TYPE, "application/json").body(body))?;
        answer
            .field("token")
            .context("the answer to the login has no token; check --url")
    }

    /// Asks again for up to `wait` while the broker says that the cause of its refusal will pass.
    pub(super) fn get(&self, path: &str, token: &str, wait: Duration) -> anyhow::Result<impl Read> {
        let (began, mut shown) = (Instant::now(), String::new());
        loop {
            let request = self.client.get(format!("{}{path}", self.url));
            let outcome = self.send(request.bearer_auth(token));
            match outcome.as_ref().err().and_then(anyhow::Error::downcast_ref) {
                Some(Refusal {
                    text,
                    is_transient: true,
                }) if began.elapsed() < wait => {
                    if shown != *text {
                        eprintln!("waiting, since {text}");
                        shown.clone_from(text);
                    }
                    std::thread::sleep(RETRY_PERIOD);
                }
                _ => return outcome,
            }
        }
    }

    fn send(&self, request: RequestBuilder) -> anyhow::Result<Body<'_>> {
        let Self { url, runtime, .. } = self;
        // `send` starts a timer, so it must be called inside the runtime
        let response = runtime.block_on(async { request.send().await });
        let response = response
            .map_err(reqwest::Error::without_url)
            .with_context(|| {
                format!("no broker answers at {url}; check --url, and for HTTPS --ca-cert")
            })?;
        let status = response.status();
        let is_transient = status == StatusCode::SERVICE_UNAVAILABLE
            && response.headers().contains_key(RETRY_AFTER);
        let body = Body {
            runtime,
            response,
            unread: Bytes::new(),
        };
        if !status.is_success() {
            let detail = body.field("detail");
            let detail = detail.as_deref().unwrap_or("check --url");
            let text = format!("{url} answers {status}: {detail}");
            bail!(Refusal { text, is_transient });
        }
        Ok(body)
    }
}

struct Body<'a> {
    runtime: &'a Runtime,
    response: Response,
    unread: Bytes,
}

impl Body<'_> {
    /// A string in a JSON object.
    fn field(self, name: &str) -> Option<String> {
        let object: Value = serde_json::from_reader(self.take(JSON_BYTES_MAX)).ok()?;
        object[name].as_str().map(str::to_owned)
    }
}

impl Read for Body<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let chunk = self.runtime.block_on(self.response.chunk());
            match chunk
                .context("the download broke off; see the broker's log")
                .map_err(io::Error::other)?
            {
                Some(chunk) => self.unread = chunk,
                None => return Ok(0),
            }
        }
        (&mut self.unread).reader().read(buffer)
    }
}
