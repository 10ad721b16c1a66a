// SPDX-License-Identifier: Apache-2.0
//! JSON Web Tokens as passwords or user names. A token names its user, holds its rules or roles, and ends its connection when it expires.
//!
//! Keys come only from the source's file or from the provider that it names, never from a URL or a key in a token.

mod claims;
mod follower;
mod key_file;
mod key_ring;
mod keys;
mod provider;
mod roles;
mod signed;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use corqtt_codec::namespace;
use corqtt_port::auth::LoginKey;
use corqtt_settings::side_file::{Block, Field};
use corqtt_topics::acl::{Matching, Rules};
use serde_json::Value;

use self::claims::{Claims, Unreadable};
pub(crate) use self::key_ring::KeyRing;
use self::keys::KeySet;
use self::provider::Provider;
use self::roles::TokenRoles;
use self::signed::{Flaw, Signed};
use super::{
    Credential, Logins, Rejection, Source, Token, no_rules, read_matching, tenant_in, text_or,
};
use crate::fingerprint::Fingerprint;
use crate::refusal::Refusal;
use crate::roles::{Membership, Roles};

/// Keeps a far `exp` within the range of the shard's timers.
const LIFETIME_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// How far the issuer's clock may be ahead before `nbf` refuses its fresh tokens.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(30);

/// Stands for any organization's id in the issuer that Microsoft Entra names at its addresses `common` and `organizations`.
const ENTRA_TENANT: &str = "{tenantid}";
const ENTRA_ADVICE: &str = "no token has that issuer; set issuer to it with your organization's tenant id in place of {tenantid}, or to a list of such issuers";

/// Cheap to clone, for the pool.
#[derive(Clone)]
pub(crate) struct Jwt(Arc<Terms>);

struct Terms {
    origin: KeyOrigin,
    /// Empty if any will do.
    issuers: Vec<String>,
    /// Empty if any will do.
    audiences: Vec<String>,
    audience_claim: String,
    user_claim: String,
    /// The claim replaces the user name of CONNECT, instead of having to equal it.
    names_user: bool,
    acl_claim: String,
    tenant_claim: Option<String>,
    /// The file has `require-tenant`, with either value.
    names_require_tenant: bool,
    roles: Option<TokenRoles>,
    matching: Matching,
}

enum KeyOrigin {
    File(KeySet),
    Provider(Arc<Provider>),
}

impl Jwt {
    /// `located` gets the warnings that name their own line of `file`.
    pub(crate) fn read(
        root: &mut Block<'_>,
        file: &Path,
        timeout: Duration,
        names_require_tenant: bool,
        warnings: &mut Vec<String>,
        located: &mut Vec<String>,
    ) -> Option<Self> {
        let (issuer_fields, audiences) =
            (take_allowed(root, "issuer"), take_allowed(root, "audience"));
        let of_issuers = issuer_fields.as_deref().unwrap_or_default();
        let issuers = Vec::from_iter(of_issuers.iter().filter_map(read_issuer));
        let origin = KeyOrigin::read(root, of_issuers, timeout, warnings);
        let is_fetched = matches!(origin, Some(KeyOrigin::Provider(_)));
        let names_audience = audiences.is_some();
        let audiences = Vec::from_iter(audiences.iter().flatten().filter_map(Field::text));
        if audiences.is_empty() && root.has("audience-claim") {
            root.refuse("audience-claim needs audience, the value that this claim must have");
        } else if audiences.is_empty() && is_fetched {
            root.refuse("audience is required with keys that are fetched, since the provider signs tokens for other services too; set it to the aud claim of the broker's tokens");
        } else if !names_audience {
            root.refuse("audience is required, since the issuer may sign tokens for other services too; set it to the aud claim of the broker's tokens, or to [] if any audience will do");
        }
        if issuer_fields.is_none() && is_fetched {
            root.refuse("jwks-url needs issuer, since a provider may sign for other organizations with the same keys; set it to the iss claim of the broker's tokens, or to [] if any issuer will do");
        }
        if root.has_key("tenant-claim") && !root.has("tenant-claim") {
            root.refuse("tenant-claim has no value; name the claim, or remove the key if clients have no tenants");
        }
        let matching = read_matching(root, Matching::Longest);
        let roles = TokenRoles::read(root, file, matching, located);
        Some(Self(Arc::new(Terms {
            audiences,
            audience_claim: text_or(root, "audience-claim", "aud"),
            user_claim: text_or(root, "user-claim", "sub"),
            names_user: root.take("username-from-token").bool().unwrap_or(false),
            acl_claim: text_or(root, "acl-claim", "acl"),
            names_require_tenant,
            tenant_claim: root.take("tenant-claim").text(),
            roles,
            matching,
            origin: origin?,
            issuers,
        })))
    }

    pub(crate) fn has_tenants(&self) -> bool {
        self.0.tenant_claim.is_some()
    }

    /// Whether a token needs a tenant because the file has `tenant-claim`, and no `require-tenant` to decide.
    pub(crate) fn implies_required_tenant(&self) -> bool {
        self.has_tenants() && !self.0.names_require_tenant
    }

    /// Whether the tokens of other sources would wait for this one's provider.
    pub(crate) fn fetches_for_any_issuer(&self) -> bool {
        matches!(self.0.origin, KeyOrigin::Provider(_)) && self.0.issuers.is_empty()
    }

    /// Whether a password has the form of a token, valid or not: three parts, of which the first is a JSON object.
    pub(crate) fn is_token(password: &[u8]) -> bool {
        password.split(|byte| *byte == b'.').count() == 3
            && (password.starts_with(b"eyJ") || Signed::parse(password).is_ok())
    }

    /// The token from which a client gets its user name: the password with `username-from-token`, or else a token in place of
    /// the user name.
    pub(crate) fn naming_token<'a>(
        &self,
        username: Option<&'a str>,
        password: &'a [u8],
    ) -> Option<&'a [u8]> {
        let in_name = username
            .map(str::as_bytes)
            .filter(|name| Self::is_token(name));
        match Self::is_token(password) {
            true => (self.0.names_user || in_name.is_some()).then_some(password),
            false => in_name,
        }
    }

    /// Verifies that `token` is valid now and, if there is a `name`, was issued for it. Without `needs_rules`, rules and roles that cannot be read
    /// count as none.
    pub(crate) fn verify(
        &self,
        keys: &KeySet,
        name: Option<&str>,
        token: &[u8],
        needs_rules: bool,
    ) -> Result<Token, Rejection> {
        let verified = Signed::parse(token).and_then(|signed| signed.verify(keys));
        let (claims, key) = verified.map_err(|flaw| {
            let refusal = Refusal::login(flaw.to_string());
            match flaw {
                Flaw::NoKey | Flaw::WrongSignature => Rejection::UnknownKey(refusal),
                _ => Rejection::Final(refusal),
            }
        })?;
        Ok(self.judge_claims(&claims, key, name, needs_rules)?)
    }

    /// Judges the claims that `key` has signed.
    fn judge_claims(
        &self,
        claims: &Claims,
        key: Fingerprint,
        name: Option<&str>,
        needs_rules: bool,
    ) -> Result<Token, Refusal> {
        let terms = &*self.0;
        terms.check_issuer(claims).map_err(Refusal::login)?;
        terms.check_audience(claims).map_err(Refusal::login)?;
        let user = match claims.read::<Value>(&terms.user_claim) {
            Ok(Some(Value::String(user))) if !user.is_empty() => user,
            // issuers whose users have numeric ids often leave them unquoted
            Ok(Some(Value::Number(user))) if !user.is_f64() => user.to_string(),
            _ => return Err(Refusal::login(missing(&terms.user_claim))),
        };
        if name.is_some_and(|name| name != user) {
            return Err(Refusal::login(format!(
                "the token is for another user: its claim {} differs; check user-claim, or set username-from-token",
                terms.user_claim
            )));
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let expires_in = lifetime(claims, now.unwrap_or_default()).map_err(Refusal::login)?;
        let tenant = terms.tenant(claims)?;
        let (own, roles) = match terms.rules_and_roles(claims, tenant.as_deref()) {
            Err(_) if !needs_rules => (no_rules(), Box::default()),
            read => read?,
        };
        if let Some(of_file) = &terms.roles
            && needs_rules
            && roles.is_empty()
            && own.rules().is_empty()
        {
            of_file.report_unknown(&user, claims);
        }
        Ok(Token {
            user: user.into(),
            tenant,
            rules: own,
            credential: Credential { key, roles },
            expires_in,
        })
    }

    /// What a token's roles give it now.
    pub(crate) fn membership(&self, credential: &Credential) -> Membership {
        self.roles().map_or_else(Membership::default, |roles| {
            roles.membership(&credential.roles)
        })
    }

    /// The roles in the source's file.
    pub(crate) fn roles(&self) -> Option<&Roles> {
        self.0.roles.as_ref().map(|roles| &roles.defined)
    }

    /// Why the roles must not be given to a client whose token proves only `key`, if they must not.
    pub(crate) fn unproved_rule(&self, key: LoginKey) -> Option<&str> {
        self.0.roles.as_ref()?.unproved_rule(key)
    }

    /// Refuses a token that does not even claim to be of this issuer. Nothing is verified.
    fn check_claimed_issuer(&self, token: &[u8]) -> Result<(), Refusal> {
        if self.0.issuers.is_empty() {
            return Ok(());
        }
        let claims = Signed::parse(token).and_then(|signed| signed.unverified_claims());
        let claims = claims.map_err(|flaw| Refusal::login(flaw.to_string()))?;
        self.0.check_issuer(&claims).map_err(Refusal::login)
    }
}

/// Takes a key with the values that a claim may have; `[]` allows any. `None` if the key is not written.
fn take_allowed<'a>(root: &mut Block<'a>, key: &'static str) -> Option<Vec<Field<'a>>> {
    let (is_written, has_value) = (root.has_key(key), root.has(key));
    let field = root.take(key);
    let is_empty_list = field.is_present() && !has_value;
    let values = field.values();
    // a template with an unset variable must not turn the check off
    if is_written && values.is_empty() && !is_empty_list {
        root.refuse(format_args!(
            "{key} has no value; give it one, or write [] if any {key} will do"
        ));
    }
    is_written.then_some(values)
}

fn read_issuer(field: &Field<'_>) -> Option<String> {
    let issuer = field.text()?;
    if issuer.contains(ENTRA_TENANT) {
        field.refuse(ENTRA_ADVICE);
    }
    Some(issuer)
}

impl KeyOrigin {
    fn read(
        root: &mut Block<'_>,
        issuers: &[Field<'_>],
        timeout: Duration,
        warnings: &mut Vec<String>,
    ) -> Option<Self> {
        let files = keys::FILES.map(|(name, reader)| (root.take(name), reader));
        let files = Vec::from_iter(files.iter().filter(|(field, _)| field.is_present()));
        let of_provider = provider::Fields::take(root);
        let has_url = of_provider.url.is_present();
        let is_url = |issuer: &&Field<'_>| issuer.text().is_some_and(|text| text.contains("://"));
        let discovered = issuers.iter().find(is_url).filter(|_| !has_url);
        match files[..] {
            [(field, reader)] if !has_url => {
                of_provider.refuse_unused();
                keys::read(field, *reader, warnings).map(Self::File)
            }
            [] if has_url || discovered.is_some() => {
                let provider = Provider::read(&of_provider, discovered, timeout)?;
                Some(Self::Provider(Arc::new(provider)))
            }
            _ => {
                root.refuse("name exactly one of secret-file, public-key, jwks-file and jwks-url, or none of them and an issuer that begins with https://");
                None
            }
        }
    }
}

/// How long the token stays valid. `now` counts from 1970, like the claims, which may have fractions (RFC 7519, section 2).
fn lifetime(claims: &Claims, now: Duration) -> Result<Duration, String> {
    let time = |name: &str| claims.read::<f64>(name).map_err(|Unreadable| missing(name));
    let now_secs = now.as_secs_f64();
    let left_secs = time("exp")?.ok_or_else(|| missing("exp"))? - now_secs;
    if left_secs <= 0.0 {
        return Err("the token has expired".to_owned());
    }
    let latest_begin = (now + CLOCK_SKEW_MAX).as_secs_f64();
    if let Some(begins) = time("nbf")?.filter(|begins| *begins > latest_begin) {
        return Err(format!(
            "the token is not valid yet: nbf is {:.1} s ahead of the broker's clock",
            begins - now_secs
        ));
    }
    let left_secs = left_secs.min(LIFETIME_MAX.as_secs_f64());
    Ok(Duration::from_secs_f64(left_secs))
}

/// Providers put a user's organizations into a list or an object, even if there is only one.
fn claimed_tenant(claim: &Value) -> Option<String> {
    if let Ok([first, others @ ..]) = claims::named(claim).as_deref()
        && others.iter().all(|other| other.name == first.name)
    {
        return Some(first.name.to_owned());
    }
    match claim.as_array().map(Vec::as_slice) {
        Some([only]) if !only.is_null() => tenant_in(only),
        _ => tenant_in(claim),
    }
}

fn missing(claim: &str) -> String {
    format!("the token has no valid claim {claim}")
}

/// The token is valid, so no other source is asked.
fn unreadable(claim: &str, expected: &str) -> Refusal {
    Refusal::revoked(format!(
        "the token's claim {claim} cannot be read; expected {expected}"
    ))
}

impl Terms {
    fn check_issuer(&self, claims: &Claims) -> Result<(), String> {
        if self.issuers.is_empty() {
            return Ok(());
        }
        match claims.read::<String>("iss") {
            Ok(Some(issuer)) if self.issuers.contains(&issuer) => Ok(()),
            Ok(Some(issuer)) => Err(format!(
                "the token has another issuer: its claim iss is not {}, but {:?}; issuer may be a list",
                self.issuers.join(" or "),
                String::from_iter(issuer.chars().take(200))
            )),
            Ok(None) | Err(Unreadable) => Err(missing("iss")),
        }
    }

    fn check_audience(&self, claims: &Claims) -> Result<(), String> {
        if self.audiences.is_empty() {
            return Ok(());
        }
        let claim = &self.audience_claim;
        match claims.texts(claim).ok().filter(|names| !names.is_empty()) {
            Some(names) if names.iter().any(|name| self.audiences.contains(name)) => Ok(()),
            Some(names) => Err(format!(
                "the token has another audience: its claim {claim} is {:.200}",
                names.join(", ")
            )),
            None => Err(missing(claim)),
        }
    }

    fn tenant(&self, claims: &Claims) -> Result<Option<String>, Refusal> {
        let Some(claim) = &self.tenant_claim else {
            return Ok(None);
        };
        let tenant = claims.read::<Value>(claim);
        match tenant.map(|value| value.as_ref().and_then(claimed_tenant)) {
            Ok(tenant) if tenant.as_deref().is_none_or(namespace::is_name) => Ok(tenant),
            _ => Err(unreadable(
                claim,
                "a tenant's name, or a list or object with one name",
            )),
        }
    }

    fn rules_and_roles(
        &self,
        claims: &Claims,
        tenant: Option<&str>,
    ) -> Result<(Arc<Rules>, Box<[String]>), Refusal> {
        let rules = claims.rules(&self.acl_claim, self.matching);
        let rules = rules.map_err(|Unreadable| {
            unreadable(
                &self.acl_claim,
                "an object from topic filter to 0, 1, 2 or 3",
            )
        })?;
        let roles = match &self.roles {
            Some(roles) => {
                let refusal = |Unreadable| {
                    unreadable(
                        &roles.claim,
                        "a text, a list of texts, or an object from name to object",
                    )
                };
                roles.roles_with_rules(roles.claimed(claims, tenant).map_err(refusal)?)
            }
            None => Box::default(),
        };
        Ok((rules.unwrap_or_else(no_rules), roles))
    }
}

impl Source for Jwt {
    fn matching(&self) -> Option<Matching> {
        Some(self.0.matching)
    }

    fn place(&self) -> String {
        match &self.0.origin {
            KeyOrigin::File(_) => "JSON Web Tokens".to_owned(),
            KeyOrigin::Provider(provider) => {
                format!("JSON Web Tokens with keys from {}", provider.url)
            }
        }
    }

    fn logins(&self) -> Logins<'_> {
        Logins::Token(self)
    }
}
