// SPDX-License-Identifier: Apache-2.0
//! Where users and rules come from. A source only fetches: caching, timeouts and hashing are the caller's.

mod contents;
mod gains;
mod hook;
mod http;
#[cfg_attr(not(feature = "full"), path = "source/no_jwt.rs")]
mod jwt;
mod mosquitto;
#[cfg(feature = "full")]
mod mysql;
mod patience;
#[cfg(feature = "full")]
mod postgres;
#[cfg(feature = "full")]
mod redis;
#[cfg(feature = "full")]
mod sql;
mod stored_rules;
mod user_records;
mod users;

use std::error::Error;
use std::fmt;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use corqtt_codec::namespace;
use corqtt_port::auth::{PasswordTag, UNKNOWN_USER};
use corqtt_settings::side_file::Block;
use corqtt_topics::acl::{Matching, Rules};
use futures_util::future::LocalBoxFuture;
use tokio::sync::Notify;

use super::edit::{Edit, Listed};
use super::fingerprint::Fingerprint;
use super::metrics::Metrics;
use super::password::{Scheme, Stored};
use super::refusal::Refusal;

#[cfg(feature = "full")]
pub(super) use self::redis::Redis;
pub(super) use contents::Changeover;
pub(super) use gains::further_gains;
pub(super) use hook::Hook;
pub(super) use http::{Attempt, Http};
pub(super) use jwt::{Jwt, KeyRing};
#[cfg(feature = "full")]
pub(super) use mysql::read as mysql;
#[cfg(feature = "full")]
pub(super) use postgres::read as postgres;
pub use user_records::MissingRole;
pub(super) use user_records::Records;
pub(super) use users::Users;

/// A request to a source. The caller drops it at its timeout.
pub(super) type Lookup<'a, T> = LocalBoxFuture<'a, Result<T, Failure>>;

/// A source. It is built from its file on any thread, and then used on the auth thread only.
pub(super) trait Source: Send {
    /// What and where it is, for the log. It holds no secret.
    fn place(&self) -> String;
    /// Whether it is a server, whose answers are cached and change without SIGHUP.
    fn is_remote(&self) -> bool {
        false
    }
    fn logins(&self) -> Logins<'_>;
    /// All rules of `key`. Tokens and the hook keep none, so a client without a token has only the rules of the list.
    fn rules<'a>(&'a self, _key: &'a str) -> Lookup<'a, Arc<Rules>> {
        Box::pin(async { Ok(no_rules()) })
    }

    /// How the rules match that only a lookup or a login brings. `None`: all rules are in files.
    fn matching(&self) -> Option<Matching>;

    /// `Some` for a source whose users are in files.
    fn files(&self) -> Option<&Users> {
        None
    }

    /// `Some` for a server that the HTTP API can change.
    fn editable(&self) -> Option<&dyn Editable> {
        None
    }
}

/// A server whose users and rules can be listed and changed.
pub(super) trait Editable {
    fn users(&self) -> Lookup<'_, Vec<Listed>>;
    /// The filter and access of each rule, as they are stored.
    fn own_rules<'a>(&'a self, key: &'a str) -> Lookup<'a, Vec<(String, i64)>>;
    /// Gives false if the edit is an update of something that does not exist, or would replace a user that it may not.
    fn edit<'a>(&'a self, key: &'a str, edit: &'a Edit) -> Lookup<'a, bool>;
}

/// Who checks a password.
#[derive(Clone, Copy)]
pub(super) enum Logins<'a> {
    /// The broker, against what the source has stored.
    Stored(&'a dyn Accounts),
    /// An HTTP service.
    Service(&'a Http),
    /// The broker, by its signature: the password is a token.
    Token(&'a Jwt),
    /// The program that embeds the broker.
    Hook(&'a Hook),
}

/// A source that stores passwords.
pub(super) trait Accounts {
    fn scheme(&self) -> &Scheme;
    fn account<'a>(&'a self, key: &'a str) -> Lookup<'a, Account>;
    /// Whether an account may name a tenant.
    fn has_tenants(&self) -> bool;

    /// A value that takes as long to check as a typical user's.
    fn decoy(&self) -> Stored {
        self.scheme().decoy()
    }
}

/// What a source has under a key.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Account {
    Unknown,
    Forbidden(Forbidden),
    Allowed(Stored),
    /// Allowed, in the tenant of this name.
    InTenant(Arc<(Stored, Box<str>)>),
    /// Not allowed, in the tenant of this name.
    ForbiddenIn(Arc<str>),
    /// The source has the user under this other spelling of the key, as MySQL finds `42` for `042`.
    Alias(Arc<str>),
}

/// Why a user who exists may not log in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Forbidden {
    NotAllowed,
    /// An SQL table has the name in several tenants.
    Ambiguous,
    Malformed,
    MalformedTenant,
}

impl Forbidden {
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::NotAllowed => "the user is not allowed",
            Self::Ambiguous => {
                "the source has this name in several tenants; delete or rename all but one"
            }
            Self::MalformedTenant => "the user's tenant is empty, or no valid name",
            Self::Malformed => "the user's record is malformed",
        }
    }
}

impl Account {
    fn new(is_allowed: bool, password: Stored) -> Self {
        if is_allowed {
            Self::Allowed(password)
        } else {
            Self::Forbidden(Forbidden::NotAllowed)
        }
    }

    /// The account with the tenant that its source names, if any.
    fn in_tenant(self, tenant: Option<&str>) -> Self {
        match (self, tenant) {
            (account, None) => account,
            (_, Some(name)) if !namespace::is_name(name) => {
                Self::Forbidden(Forbidden::MalformedTenant)
            }
            (Self::Allowed(stored), Some(name)) => Self::InTenant(Arc::new((stored, name.into()))),
            (_, Some(name)) => Self::ForbiddenIn(name.into()),
        }
    }

    /// `Err` is why the user must not be admitted outside a tenant either, not even by the black and white list.
    pub(super) fn tenant(&self) -> Result<Option<&str>, Refusal> {
        match self {
            Self::InTenant(account) => Ok(Some(&account.1)),
            Self::Forbidden(cause @ (Forbidden::Ambiguous | Forbidden::MalformedTenant)) => {
                Err(Refusal::revoked(cause.text()))
            }
            Self::ForbiddenIn(_) => Err(Refusal::revoked(Forbidden::NotAllowed.text())),
            _ => Ok(None),
        }
    }

    /// The tenant that the account names, whether or not it is allowed.
    pub(super) fn named_tenant(&self) -> Option<&str> {
        match self {
            Self::InTenant(account) => Some(&account.1),
            Self::ForbiddenIn(name) => Some(name),
            _ => None,
        }
    }

    /// Whether the account and `tenant` name different tenants.
    pub(super) fn is_foreign(&self, tenant: Option<&str>) -> bool {
        self.named_tenant()
            .zip(tenant)
            .is_some_and(|(own, other)| own != other)
    }

    pub(super) const fn is_allowed(&self) -> bool {
        matches!(self, Self::Allowed(_) | Self::InTenant(_))
    }

    pub(super) fn password_tag(&self) -> Option<PasswordTag> {
        self.password().ok()?.tag()
    }

    /// The password to check against, or why no password admits this user.
    pub(super) fn password(&self) -> Result<&Stored, &'static str> {
        let stored = match self {
            Self::Unknown | Self::Alias(_) => return Err(UNKNOWN_USER),
            Self::Forbidden(cause) => return Err(cause.text()),
            Self::ForbiddenIn(_) => return Err(Forbidden::NotAllowed.text()),
            Self::Allowed(stored) => stored,
            Self::InTenant(account) => &account.0,
        };
        match stored {
            Stored::Unusable => Err("the stored password is missing or does not fit password-hash"),
            stored => Ok(stored),
        }
    }
}

/// Why a source gave no answer. It holds no secret.
#[derive(Clone, Debug)]
pub(super) struct Failure(String);

impl Failure {
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// A client library's error with its causes, which often say more than the error itself.
    fn of(error: &(dyn Error + 'static)) -> Self {
        let mut text = error.to_string();
        for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
            let cause = cause.to_string();
            if !text.contains(&cause) {
                text = format!("{text}: {cause}");
            }
        }
        Self(text)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The rules of a key that has none: they deny everything.
pub(super) fn no_rules() -> Arc<Rules> {
    static NONE: LazyLock<Arc<Rules>> =
        LazyLock::new(|| Arc::new(Rules::new([], Matching::Longest)));
    NONE.clone()
}

/// The tenant in a member of a JSON object. Whatever is neither `null`, a text nor an integer gives an empty name, which is
/// refused.
fn tenant_in(member: &serde_json::Value) -> Option<String> {
    match member {
        serde_json::Value::Null => None,
        serde_json::Value::String(name) => Some(name.clone()),
        serde_json::Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        _ => Some(String::new()),
    }
}

fn text_or(block: &mut Block<'_>, key: &'static str, default: &str) -> String {
    block.take(key).text().unwrap_or_else(|| default.to_owned())
}

/// The default for the sources that comqtt has too. There a rule covers the topics below it, and rules that were written for
/// comqtt must not allow more here.
pub(super) const COMQTT_MATCHING: Matching = Matching::LongestRefusingBelow;

/// Reads `prefix-match`.
fn read_matching(root: &mut Block<'_>, default: Matching) -> Matching {
    match root.take("prefix-match").bool() {
        Some(true) => Matching::LongestPrefix,
        Some(false) => Matching::Longest,
        None => default,
    }
}

/// What a valid JSON Web Token gives its client.
pub(crate) struct Token {
    /// The claim of `user-claim`.
    pub(crate) user: Arc<str>,
    /// Its own rules, without those of its roles.
    pub(crate) rules: Arc<Rules>,
    pub(crate) credential: Credential,
    pub(crate) expires_in: Duration,
    pub(crate) tenant: Option<String>,
}

/// What is kept of a token, to judge its client again when keys or roles change.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct Credential {
    /// The key that has signed it.
    pub(crate) key: Fingerprint,
    roles: Box<[String]>,
}

/// Why a token was not admitted with a set of keys.
pub(crate) enum Rejection {
    /// None of these keys has signed it, but one of a newer set may have.
    UnknownKey(Refusal),
    Final(Refusal),
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Self {
        Self::Final(refusal)
    }
}

impl From<Rejection> for Refusal {
    fn from((Rejection::UnknownKey(refusal) | Rejection::Final(refusal)): Rejection) -> Self {
        refusal
    }
}

/// What the keys of a token source need from the node.
#[derive(Clone)]
pub(crate) struct KeyContext {
    /// The source's place among all sources.
    pub(crate) index: usize,
    /// Where a fetched set is stored.
    pub(crate) file: PathBuf,
    pub(crate) metrics: Arc<Metrics>,
    /// Notified when a fetched set is the first, or lacks a key of the one before.
    pub(crate) changed: Rc<Notify>,
}
