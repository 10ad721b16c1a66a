// SPDX-License-Identifier: Apache-2.0
//! An HTTP service that checks logins and lists rules, with comqtt's requests and answers.
//!
//! With `method: get` the URL holds the password, so no error and no header repeats the URL.

mod answer;
mod connections;

use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::auth::Identity;
use corqtt_settings::AuthWay;
use corqtt_settings::side_file::{Block, Field};
use corqtt_tls as tls;
use corqtt_topics::acl::{Matching, Rules};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, RequestBuilder, Url};
use serde_json::Value;

use self::answer::Answer;
use self::connections::Connections;
use super::{Account, COMQTT_MATCHING, Failure, Logins, Lookup, Source, read_matching};
use crate::fingerprint::Fingerprint;
use crate::password::Stored;
use crate::refusal::Refusal;

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";

pub(crate) struct Http {
    connections: Connections,
    auth_url: Option<Url>,
    acl_url: Option<Url>,
    encoding: Encoding,
    has_extra_fields: bool,
    allows_204: bool,
    /// The member of an answer in JSON that names the tenant.
    tenant_field: Option<String>,
    matching: Matching,
}

/// How the fields of a request are sent.
#[derive(Clone, Copy)]
enum Encoding {
    Query,
    Json,
    Form,
}

/// A login for the service to check.
pub(crate) struct Attempt<'a> {
    pub(crate) key: &'a str,
    pub(crate) password: &'a [u8],
    pub(crate) client: &'a Identity,
}

type Fields = Vec<(&'static str, Vec<u8>)>;

impl Http {
    pub(crate) const fn has_tenants(&self) -> bool {
        self.tenant_field.is_some()
    }

    pub(crate) fn read(
        root: &mut Block<'_>,
        auth_mode: AuthWay,
        acl_mode: AuthWay,
        timeout: Duration,
        warnings: &mut Vec<String>,
    ) -> Option<Self> {
        let auth_url = read_url(root.take("auth-url"), auth_mode);
        let acl_url = read_url(root.take("acl-url"), acl_mode);
        let method = root.take("method").text().unwrap_or_default();
        let encoding = match (method.as_str(), root.take("content-type").text().as_deref()) {
            ("get", _) => Encoding::Query,
            (_, Some(JSON)) => Encoding::Json,
            _ => Encoding::Form,
        };
        if !matches!(method.to_ascii_lowercase().as_str(), "" | "post") && method != "get" {
            warnings.push(format!(
                "method {method:?} means POST; only \"get\" in lower case means GET"
            ));
        }
        let is_encrypted = auth_url
            .iter()
            .chain(&acl_url)
            .any(|url| url.scheme() == "https");
        let connections =
            read_tls(root, is_encrypted).and_then(|tls| Ok(Connections::new(tls, timeout)?));
        let connections = connections.inspect_err(|error| root.refuse(format_args!("{error:#}")));
        Some(Self {
            auth_url,
            acl_url,
            encoding,
            has_extra_fields: root.take("extra-fields").bool().unwrap_or(false),
            allows_204: root.take("allow-204").bool().unwrap_or(false),
            tenant_field: root.take("tenant-field").text(),
            matching: read_matching(root, COMQTT_MATCHING),
            connections: connections.ok()?,
        })
    }

    /// The outer error: the service fails. The inner one: it refuses the login.
    pub(crate) async fn check(
        &self,
        attempt: &Attempt<'_>,
    ) -> Result<Result<Account, Refusal>, Failure> {
        let Some(request) = self.request(self.auth_url.as_ref(), &self.login_fields(attempt))
        else {
            return Ok(Err(Refusal::login(
                "there is no auth-url, or the password is not UTF-8, which JSON needs",
            )));
        };
        let allows = |answer: &Answer| answer.allows(self.allows_204);
        let is_final = |answer: &Answer| matches!(allows(answer), Ok(true));
        let answer = self.connections.send(request, is_final).await?;
        let is_allowed = allows(&answer)?;
        let refusal = || {
            Refusal::login(format!(
                "the service did not allow it (status {})",
                answer.status().as_u16()
            ))
        };
        let tenant = self
            .tenant_field
            .as_ref()
            .and_then(|field| answer.tenant(field));
        let account = Account::Allowed(Stored::Unusable).in_tenant(tenant.as_deref());
        Ok(is_allowed.then_some(account).ok_or_else(refusal))
    }

    /// Stands for everything that the service is told about a login.
    pub(crate) fn fingerprint(&self, attempt: &Attempt<'_>) -> Fingerprint {
        let fields = self.login_fields(attempt);
        let values: Vec<&[u8]> = fields.iter().map(|(_, value)| value.as_slice()).collect();
        Fingerprint::of(&values)
    }

    fn login_fields(&self, attempt: &Attempt<'_>) -> Fields {
        let (key, client) = (attempt.key, attempt.client);
        let mut fields = vec![("user", key.into()), ("password", attempt.password.into())];
        if self.has_extra_fields {
            let ip = client
                .remote
                .parse::<SocketAddr>()
                .map(|remote| remote.ip().to_string());
            fields.push(("clientid", client.client_id.as_bytes().to_vec()));
            fields.push(("ip", ip.unwrap_or_default().into_bytes()));
        }
        fields
    }

    /// A request that can be sent more than once. `None`: there is no URL, or JSON cannot carry a value.
    fn request(
        &self,
        url: Option<&Url>,
        fields: &Fields,
    ) -> Option<impl Fn(&Client) -> RequestBuilder + use<>> {
        let mut url = url?.clone();
        let body = match self.encoding {
            Encoding::Query => {
                let own = url.query().filter(|query| !query.is_empty());
                let own = own.map(|query| format!("{query}&")).unwrap_or_default();
                url.set_query(Some(&format!("{own}{}", form(fields))));
                None
            }
            Encoding::Form => Some((FORM, form(fields))),
            Encoding::Json => {
                let member = |(name, value): &(&str, Vec<u8>)| {
                    Some(format!(
                        "\"{name}\":{}",
                        Value::from(str::from_utf8(value).ok()?)
                    ))
                };
                let members: Vec<String> = fields.iter().map(member).collect::<Option<_>>()?;
                Some((JSON, format!("{{{}}}", members.join(","))))
            }
        };
        Some(move |client: &Client| match body.clone() {
            Some((kind, body)) => client
                .post(url.clone())
                .header(CONTENT_TYPE, kind)
                .body(body),
            None => client.get(url.clone()),
        })
    }
}

fn failure(error: reqwest::Error) -> Failure {
    Failure::of(&error.without_url())
}

impl Source for Http {
    fn matching(&self) -> Option<Matching> {
        Some(self.matching)
    }

    fn place(&self) -> String {
        match self.auth_url.as_ref().or(self.acl_url.as_ref()) {
            Some(url) => format!("HTTP service at {}", url.origin().ascii_serialization()),
            None => "HTTP service".to_owned(),
        }
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn logins(&self) -> Logins<'_> {
        Logins::Service(self)
    }

    fn rules<'a>(&'a self, key: &'a str) -> Lookup<'a, Arc<Rules>> {
        Box::pin(async move {
            let request = self.request(self.acl_url.as_ref(), &vec![("user", key.into())]);
            let request = request.ok_or_else(|| Failure::new("there is no acl-url"))?;
            let answer = self.connections.send(request, |_| true).await?;
            answer.rules(self.matching)
        })
    }
}

fn read_url(field: Field<'_>, mode: AuthWay) -> Option<Url> {
    let field = match mode {
        AuthWay::Anonymous => field,
        AuthWay::Username | AuthWay::ClientId => field.required(),
    };
    field.parse("a URL that begins with http:// or https://", |text| {
        Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"))
    })
}

fn read_tls(root: &mut Block<'_>, is_encrypted: bool) -> anyhow::Result<rustls::ClientConfig> {
    let is_enabled = root.take("tls-enable").bool().unwrap_or(false);
    let [certificate, key, authority] =
        ["tls-cert", "tls-key", "tls-ca"].map(|key| root.take(key).path());
    let is_identified = is_enabled && is_encrypted;
    let identity = match (certificate.as_deref(), key.as_deref()) {
        (Some(certificate), Some(key)) if is_identified => Some((certificate, key)),
        (Some(_), None) | (None, Some(_)) if is_identified => {
            anyhow::bail!("tls-cert and tls-key must be named together")
        }
        _ => None,
    };
    match is_encrypted {
        true => tls::client(authority.as_deref(), identity).map(Arc::unwrap_or_clone),
        false => tls::unused_client(),
    }
}

/// Percent-encodes bytes, which a password may be: the encoders of reqwest take UTF-8 only.
fn form(fields: &Fields) -> String {
    let mut text = String::new();
    for (name, value) in fields {
        let separator = if text.is_empty() { "" } else { "&" };
        let _ = write!(text, "{separator}{name}=");
        for &byte in value {
            if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
                text.push(char::from(byte));
            } else {
                let _ = write!(text, "%{byte:02X}");
            }
        }
    }
    text
}
