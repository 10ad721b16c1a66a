// SPDX-License-Identifier: Apache-2.0
//! What a program's `authenticate` hook sees and answers.

use std::fmt;
use std::net::SocketAddr;

use corqtt_topics::acl::{Permission, Rule};
use futures_util::future::LocalBoxFuture;

/// The credentials of a CONNECT.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Login {
    /// The client id of CONNECT, or the one that the broker has assigned.
    pub client_id: String,
    /// The user name of CONNECT; with `auth.certificate-user`, that of the certificate.
    pub username: Option<String>,
    /// The password of CONNECT.
    pub password: Option<Vec<u8>>,
    /// The client's address; `None` on a Unix socket.
    pub address: Option<SocketAddr>,
    /// The certificate that the listener has verified, as DER.
    pub certificate: Option<Vec<u8>>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login")
            .field("client_id", &self.client_id)
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// The answer to a [`Login`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Authentication {
    /// The client is admitted under its user name, to which its session and the `%u` of its rules are tied. So check that name too,
    /// not only the password.
    Allow(Grant),
    /// The client is refused with 0x86, and no other source is asked.
    Deny,
    /// The next source is asked. After the last one, the client is refused.
    Unknown,
    /// The login cannot be checked now. The connection is closed, so that the client tries again, and the text goes to the log.
    Unavailable(String),
}

/// The terms of an admitted client. They hold until its connection ends.
#[derive(Clone, Debug)]
pub struct Grant {
    pub(crate) rules: Vec<Rule>,
    pub(crate) tenant: Option<String>,
}

impl Grant {
    /// The client may use every topic, also those that begin with `$`, but no other tenant's.
    #[must_use]
    pub fn all_topics() -> Self {
        Self {
            rules: vec![Rule::everything()],
            ..Self::no_topics()
        }
    }

    /// The client may use no topic until a [`rule`](Self::rule) says so.
    #[must_use]
    pub const fn no_topics() -> Self {
        Self {
            rules: Vec::new(),
            tenant: None,
        }
    }

    /// Adds a rule, as in a users file: the longest matching filter decides, unless it reaches beyond a matching `Deny`.
    /// A leading wildcard grants no topic that begins with `$`. `%c` and `%u` are the client id and the user name. Prefer
    /// these to names that are pasted into the filter, since a name may contain a wildcard.
    #[must_use]
    pub fn rule(mut self, filter: &str, permission: Permission) -> Self {
        self.rules.push(Rule::new(filter, permission));
        self
    }

    /// Admits the client into this tenant, which must exist.
    #[must_use]
    pub fn tenant(mut self, name: impl Into<String>) -> Self {
        self.tenant = Some(name.into());
        self
    }
}

/// The auth thread's instance of a program's hooks. Its futures do not panic.
pub trait LoginHook: Send {
    fn authenticate(&self, login: Login) -> LocalBoxFuture<'_, Authentication>;
}
