// SPDX-License-Identifier: Apache-2.0
//! A blocking client of a broker's HTTP API.

use std::cell::Cell;
use std::fmt;
use std::io::{self, IsTerminal, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use bytes::{Buf, Bytes};
use corqtt_admin::http::LocalToken;
use corqtt_auth::passwd::read_password;
use corqtt_settings::side_file::read_text;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, RETRY_AFTER};
use reqwest::{Client, Method, Response, StatusCode, Url, redirect};
use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::hints::with_commands;

pub(super) const DEFAULT_URL: &str = "http://127.0.0.1:8080";
const LOCALHOST: &str = "localhost";
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// How long a node has to say that it is ready, before another one is preferred.
const READY_MAX: Duration = Duration::from_secs(2);
/// Longer than a broker waits for a silent peer, so that its own error arrives first.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const JSON_BYTES_MAX: u64 = 64 << 10;
const LIST_BYTES_MAX: u64 = 256 << 20;
const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// An answer with a status other than 2xx.
#[derive(Debug)]
pub(super) struct Refusal {
    url: String,
    pub(super) status: StatusCode,
    pub(super) detail: String,
    is_transient: bool,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let detail = with_commands(&self.detail);
        write!(f, "{} answers {}: {detail}", self.url, self.status)
    }
}

/// No answer came from any URL.
#[derive(Debug)]
pub(super) struct Unreachable(String);

impl Unreachable {
    /// `failures` has each URL that was tried, and is not empty. A refused certificate comes first: a broker runs there.
    fn error(mut failures: Vec<(&str, reqwest::Error)>) -> anyhow::Error {
        let of_certificate = failures
            .iter()
            .enumerate()
            .find_map(|(place, (url, error))| {
                let why = describe_certificate(corqtt_tls::certificate_error(error)?);
                Some((place, format!("the certificate of {url} {why}")))
            });
        let (place, text) = of_certificate.unwrap_or_else(|| {
            let urls = Vec::from_iter(failures.iter().map(|(url, _)| *url)).join(", ");
            (
                0,
                format!("no broker answers at {urls}; check --url, and for HTTPS --ca-cert"),
            )
        });
        anyhow::Error::new(failures.swap_remove(place).1).context(Self(text))
    }

    /// Whether the text says all, without the causes behind it.
    pub(super) fn is_of_certificate(error: &anyhow::Error) -> bool {
        error.is::<Self>() && corqtt_tls::certificate_error(error.as_ref()).is_some()
    }
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn describe_certificate(why: &CertificateError) -> String {
    const RENEW: &str = "put a new one on that node, which notices it within seconds (corqtt init DIR --renew issues one), or check this machine's clock";
    let date = |time: &UnixTime| {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.as_secs()))
    };
    match why {
        CertificateError::ExpiredContext { not_after, .. } => format!("expired on {}; {RENEW}", date(not_after)),
        CertificateError::Expired => format!("has expired; {RENEW}"),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet; check the clocks of this machine and of the one that issued it".to_owned()
        }
        CertificateError::UnknownIssuer => {
            "has an unknown issuer; name its CA with --ca-cert, and check that the node's file has the intermediate certificates".to_owned()
        }
        other => format!("is not trusted ({other}); check --url and --ca-cert"),
    }
}

/// The body of a request.
#[derive(Clone, Copy)]
pub(super) enum Payload<'a> {
    Json(&'a Value),
    Csv(&'a [u8]),
}

/// An answer in JSON.
pub(super) struct Answer {
    headers: HeaderMap,
    pub(super) json: Value,
}

impl Answer {
    /// Empty if the answer has no such header.
    pub(super) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default()
    }
}

/// The URL of a broker's HTTP interface.
pub(super) fn parse_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@'))
        .ok_or("--url takes http://HOST:PORT or https://HOST:PORT")
}

/// Without a slash at its end.
pub(super) fn url_text(url: &Url) -> String {
    url.as_str().trim_end_matches('/').to_owned()
}

/// A duration such as `90s`, or a number of seconds.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().map(Duration::from_secs);
    seconds
        .or_else(|_| humantime::parse_duration(text))
        .map_err(|_| "it takes a duration such as 0, 90s or 10m".to_owned())
}

pub(super) fn read_token(path: &Path) -> anyhow::Result<String> {
    let shown = path.display();
    let text = read_text(path).with_context(|| format!("--token-file {shown} cannot be read"))?;
    let token = text.trim();
    ensure!(
        !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()),
        "--token-file {shown} must hold just a token, as corqtt dashboard token prints it"
    );
    Ok(token.to_owned())
}

/// The token that a broker of this user has written for the URL's address. `localhost` is the address of that name.
fn local_token(url: &Url, localhost: Option<IpAddr>) -> Option<String> {
    let ip = match url.host_str()? {
        LOCALHOST => localhost?,
        host => host.trim_matches(['[', ']']).parse().ok()?,
    };
    LocalToken::read(SocketAddr::new(ip, url.port_or_known_default()?))
}

/// Asks once at a terminal, or reads the first line of standard input.
pub(super) fn ask_password() -> anyhow::Result<String> {
    match io::stdin().is_terminal() {
        true => Ok(rpassword::prompt_password("Password: ")?),
        false => read_password(),
    }
}

pub(super) struct ApiClient {
    client: Client,
    /// The nodes of one cluster.
    urls: Vec<String>,
    /// The index of the one that is asked first.
    first: Cell<usize>,
    /// The only address of `localhost` that is dialled, if a broker has written a token for it.
    localhost: Option<IpAddr>,
    runtime: Runtime,
}

impl ApiClient {
    /// HTTPS trusts the authorities in `ca_cert`, or else the system's.
    pub(super) fn new(urls: &[Url], ca_cert: Option<&Path>) -> anyhow::Result<Self> {
        let tls = match urls.iter().any(|url| url.scheme() == "https") {
            true => (*corqtt_tls::client(ca_cert, None)?).clone(),
            false => corqtt_tls::unused_client()?,
        };
        // another user may listen at the name's other address, and must not get the local token
        let ips = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        let localhost = ips.into_iter().find(|&ip| {
            let mut named = urls.iter().filter(|url| url.host_str() == Some(LOCALHOST));
            named.any(|url| local_token(url, Some(ip)).is_some())
        });
        let mut builder = Client::builder();
        if let Some(ip) = localhost {
            builder = builder.resolve(LOCALHOST, SocketAddr::new(ip, 0));
        }
        Ok(Self {
            // credentials go to the named broker only
            client: builder
                .no_proxy()
                .redirect(redirect::Policy::none())
                .tls_backend_preconfigured(tls)
                .connect_timeout(CONNECT_MAX)
                .read_timeout(SILENCE_MAX)
                .build()?,
            urls: urls.iter().map(url_text).collect(),
            first: Cell::new(0),
            localhost,
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
        })
    }

    /// The URL that has answered last.
    pub(super) fn url(&self) -> &str {
        &self.urls[self.first.get()]
    }

    /// Asks another node from now on. Returns false if there is none.
    pub(super) fn move_on(&self) -> bool {
        self.first.set((self.first.get() + 1) % self.urls.len());
        self.urls.len() > 1
    }

    /// Turns to a node that is ready, if there is one. A node that is cut off answers too, but takes the others for down.
    pub(super) fn prefer_ready(&self) {
        let find_ready = async |places: Range<usize>| {
            let mut probes = JoinSet::from_iter(places.map(|place| {
                let request = self.client.get(format!("{}/readyz", self.urls[place]));
                let answer = request.timeout(READY_MAX).send();
                async move { answer.await.ok()?.status().is_success().then_some(place) }
            }));
            loop {
                if let Ok(Some(place)) = probes.join_next().await? {
                    return Some(place);
                }
            }
        };
        let (first, count) = (self.first.get(), self.urls.len());
        if count > 1
            && self
                .runtime
                .block_on(find_ready(first..first + 1))
                .is_none()
        {
            let ready = self.runtime.block_on(find_ready(0..count));
            self.first.set(ready.unwrap_or(first));
        }
    }

    /// Returns the login's token.
    pub(super) fn log_in(&self, username: &str, password: &str) -> anyhow::Result<String> {
        let body = json!({"username": username, "password": password});
        self.send(
            &Method::POST,
            "/dashboard/login",
            None,
            Some(Payload::Json(&body)),
            None,
        )?
        .field("token")
        .context("the answer to the login has no token; check --url")
    }

    /// Asks again for up to `wait` while the broker says that the cause of its refusal will pass.
    pub(super) fn get(&self, path: &str, token: &str, wait: Duration) -> anyhow::Result<impl Read> {
        let (began, mut shown) = (Instant::now(), String::new());
        loop {
            let outcome = self.send(&Method::GET, path, Some(token), None, None);
            let error = outcome.as_ref().err();
            match error.and_then(anyhow::Error::downcast_ref::<Refusal>) {
                Some(refusal) if refusal.is_transient && began.elapsed() < wait => {
                    let text = refusal.to_string();
                    if shown != text {
                        eprintln!("waiting, since {text}");
                        shown = text;
                    }
                    std::thread::sleep(RETRY_PERIOD);
                }
                _ => return outcome,
            }
        }
    }

    /// A request whose answer is JSON. `path` has its query. The header `precondition` is sent with the value `*`.
    pub(super) fn ask(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: Option<Payload<'_>>,
        precondition: Option<&HeaderName>,
    ) -> anyhow::Result<Answer> {
        let body = self.send(&method, path, token, body, precondition)?;
        let headers = body.response.headers().clone();
        let json = serde_json::from_reader(io::BufReader::new(body.take(LIST_BYTES_MAX)));
        let json =
            json.with_context(|| format!("{} gives no answer of corqtt; check --url", self.url()))?;
        Ok(Answer { headers, json })
    }

    /// Asks each node in turn until one answers. A change goes to another node only if it has not been sent.
    fn respond(
        &self,
        method: &Method,
        path: &str,
        token: Option<&str>,
        body: Option<Payload<'_>>,
        precondition: Option<&HeaderName>,
    ) -> anyhow::Result<Response> {
        let mut failures = Vec::new();
        loop {
            let mut request = self
                .client
                .request(method.clone(), format!("{}{path}", self.url()));
            // read for each request, because a restart replaces it
            let local = || local_token(&parse_url(self.url()).ok()?, self.localhost);
            if let Some(token) = token.map(str::to_owned).or_else(local) {
                request = request.bearer_auth(token);
            }
            if let Some(name) = precondition {
                request = request.header(name, "*");
            }
            if let Some(body) = body {
                let (kind, bytes) = match body {
                    Payload::Json(value) => ("application/json", value.to_string().into_bytes()),
                    Payload::Csv(bytes) => ("text/csv", bytes.to_vec()),
                };
                request = request.header(CONTENT_TYPE, kind).body(bytes);
            }
            // `send` starts a timer, so it must be called inside the runtime
            let error = match self.runtime.block_on(async { request.send().await }) {
                Ok(response) => return Ok(response),
                Err(error) => error.without_url(),
            };
            let may_repeat = error.is_connect() || method == Method::GET;
            if !may_repeat {
                // the change may have been made, which matters more than the earlier failures
                failures.clear();
            }
            failures.push((self.url(), error));
            self.move_on();
            if !may_repeat || failures.len() == self.urls.len() {
                return Err(Unreachable::error(failures));
            }
        }
    }

    fn send(
        &self,
        method: &Method,
        path: &str,
        token: Option<&str>,
        body: Option<Payload<'_>>,
        precondition: Option<&HeaderName>,
    ) -> anyhow::Result<Body<'_>> {
        let response = self.respond(method, path, token, body, precondition)?;
        let status = response.status();
        let is_transient = status == StatusCode::SERVICE_UNAVAILABLE
            && response.headers().contains_key(RETRY_AFTER);
        let body = Body {
            runtime: &self.runtime,
            response,
            unread: Bytes::new(),
        };
        if !status.is_success() {
            let detail = body
                .field("detail")
                .unwrap_or_else(|| "check --url".to_owned());
            bail!(Refusal {
                url: self.url().to_owned(),
                status,
                detail,
                is_transient
            });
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
