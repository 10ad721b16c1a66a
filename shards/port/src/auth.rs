// SPDX-License-Identifier: Apache-2.0
//! Authentication and authorization: may a client connect, subscribe, publish or set a will? Any answer may come late.
//!
//! An implementation of [`Auth`] works in one of two ways. It answers CONNECT with a [`Grant`], whose rules the shard then
//! applies by itself, or it has the shard ask about each PUBLISH and SUBSCRIBE ([`Auth::checks_publish`],
//! [`Auth::checks_subscribe`]).

mod deletion;
mod owner;
pub mod withdrawal;

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::{QoS, ReasonCode, Version};
use corqtt_topics::acl::Acl;

pub use self::deletion::{DeletedUser, Deletion};
pub use self::owner::Owner;
use crate::ConnectionKey;

/// How the cause of a refusal ends if the provider does not have the user name.
pub const UNKNOWN_USER: &str = "unknown user";

/// The client that a [`Question`] is about.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The client id of CONNECT, or the id that the broker assigned.
    pub client_id: Arc<str>,
    /// The user name of CONNECT, unless a [`Grant`] has replaced it.
    pub username: Option<Arc<str>>,
    /// The client's `ip:port`, or `unix`. For a will, the address of the connection that set the will, or empty if that is
    /// unknown.
    pub remote: Arc<str>,
    /// Index of the connection's listener in the configuration; `None` without a connection, as for a will.
    pub listener: Option<u16>,
    /// The certificate that the client showed and the listener verified (DER); only during a login.
    pub certificate: Option<Box<[u8]>>,
    /// How the client was admitted; `None` before its CONNECT is accepted, or if it connected while authentication was off.
    pub login: Option<Login>,
}

/// How a client was admitted. The login is stored with the client's session and will, and moves between nodes with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Login {
    /// Which of the client's names, if any, the session belongs to.
    pub key: LoginKey,
    pub proof: Proof,
    /// The client's address; `None` on a Unix socket.
    pub remote: Option<SocketAddr>,
}

/// Which name a client logs in with. Only a client with the same name may take over or resume its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginKey {
    /// No name is checked: any client with the same client id may take the session.
    None,
    Username,
    ClientId,
}

impl LoginKey {
    /// Returns the client id or the user name, whichever this key selects.
    #[must_use]
    pub const fn of<'a>(self, client_id: &'a str, username: Option<&'a str>) -> Option<&'a str> {
        match self {
            Self::None => None,
            Self::Username => username,
            Self::ClientId => Some(client_id),
        }
    }
}

/// The credential or setting that admitted a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// The client's listener allows everything, so no rule applies to the client.
    OpenListener,
    /// The login was not checked (`auth-mode: 0`, or an anonymous client); rules apply.
    Unchecked,
    /// An entry of the black and white list.
    List,
    /// The client's TLS certificate.
    Certificate,
    /// A password, sent in CONNECT or proved by SCRAM. Also recorded for a client that was admitted without a grant.
    Password,
    /// A token, which also holds the client's rules.
    Token,
}

/// Stands for the stored password that a login has matched, so that a renewal sees a change without computing a hash. It
/// has a meaning only within this process, and tells nothing about the password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PasswordTag(pub NonZeroU64);

/// Shard to auth. Bounded: one question per connection (which is not read until the answer comes), one per will, and a fixed
/// number of renewals. Each question must be answered exactly once, because nobody retries.
#[derive(Clone, Debug)]
pub struct Question {
    /// The connection that waits for the [`Answer`]. A will or a renewal has a key that no connection has.
    pub connection: ConnectionKey,
    pub identity: Identity,
    /// The action to authorize.
    pub wish: Action,
}

/// What a client wants to do.
#[derive(Clone, Debug)]
pub enum Action {
    /// To connect, with the credentials of CONNECT.
    Connect {
        version: Version,
        /// Password of CONNECT.
        password: Option<Box<[u8]>>,
        /// Authentication Method of CONNECT, for extended authentication.
        method: Option<Box<str>>,
        /// Authentication Data of CONNECT.
        data: Option<Box<[u8]>>,
        /// Topic of the will, to be checked like a publish.
        will_topic: Option<Box<str>>,
    },
    /// The next step of extended authentication, or the first of a re-authentication.
    Continue {
        /// Authentication Data of the client's AUTH packet.
        data: Option<Box<[u8]>>,
    },
    /// To subscribe to filters (without their `$share/GROUP/`), each with its requested QoS.
    Subscribe(Vec<(Box<str>, QoS)>),
    /// To publish to a topic. Also asked for a will, if the rules of the will's connection are unknown or have lapsed.
    Publish(Box<str>),
    /// To stay connected when the client's [`Permissions`] are due for renewal. [`Verdict::Renew`] accepts. After a refusal
    /// with 0x88 (Server unavailable) or 0x89 (Server busy) the shard asks again soon; any other refusal ends the
    /// connection. Only 0x86, for a changed password or a deleted or barred user, publishes the will. The connection is served
    /// while the question is open.
    Renew {
        /// The client's current rules. The rules of a token are stored nowhere else.
        acl: Option<Arc<Acl>>,
        /// The [`Grant::password`] of the connection.
        password: Option<PasswordTag>,
    },
}

/// Auth to shard, through the shard's mailbox. Exactly one answer follows each [`Question`] that was not answered at once;
/// nobody retries.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The [`Question::connection`] that asked.
    pub connection: ConnectionKey,
    pub verdict: Verdict,
}

/// The decision on an [`Action`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The whole action is allowed.
    Allow,
    /// The action is denied with this reason code.
    Deny(ReasonCode),
    /// For [`Action::Subscribe`]: for each filter, the reason code of its refusal, or `None` if the filter is allowed.
    Filters(Vec<Option<ReasonCode>>),
    /// For [`Action::Connect`] and [`Action::Continue`]: the next step of extended authentication, AUTH 0x18.
    Continue {
        /// Authentication Data for the AUTH packet to the client.
        data: Box<[u8]>,
    },
    /// For [`Action::Connect`] and [`Action::Continue`]: extended authentication has succeeded.
    Authenticated {
        /// Authentication Data for the client.
        data: Box<[u8]>,
    },
    /// For [`Action::Connect`] and [`Action::Continue`]: the client is admitted on the terms of the [`Grant`].
    Grant(Box<Grant>),
    /// For [`Action::Renew`]: the client stays, with these rules.
    Renew(Permissions),
    /// The action is denied, with a cause for the log.
    Refuse {
        /// For the client: 0x86 bad credentials (MQTT 3: return code 5), 0x87 not authorized, or 0x8C bad authentication
        /// method. 0x88 (the auth source fails) and 0x89 (retry later) end a CONNECT without CONNACK.
        reason: ReasonCode,
        /// For the log, never for the client: the cause, or the deciding rule. It holds no secret.
        cause: Box<str>,
    },
}

/// The terms on which a client is admitted. The shard also checks the client's will against these terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Replaces the user name of CONNECT with another, such as the name from a certificate or a SCRAM exchange.
    pub username: Option<Arc<str>>,
    /// The user name replaces the client id of CONNECT.
    pub username_as_client_id: bool,
    /// The client's id is reserved for another user, so the client is admitted only if it owns that session already.
    pub is_id_reserved: bool,
    /// The tenant into which the client is admitted.
    pub tenant: Option<Box<str>>,
    /// Which of the client's names, if any, the session belongs to.
    pub key: LoginKey,
    pub proof: Proof,
    /// `None` unless the client has proved a password that the source stores.
    pub password: Option<PasswordTag>,
    pub permissions: Permissions,
    /// The connection ends after this time, with 0xA0 (Maximum connect time).
    pub expires_in: Option<Duration>,
    /// Authentication Data for CONNACK or AUTH.
    pub data: Box<[u8]>,
}

/// A client's ACL rules, and how long the rules are valid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    /// `None`: the client may do everything.
    pub acl: Option<Arc<Acl>>,
    /// The shard asks [`Action::Renew`] within this time; `None`: only when the shard is told to recheck its clients.
    pub renew_in: Option<Duration>,
    /// Unless they were renewed, the rules allow nothing after this time; `None`: never. Has no effect without `acl`.
    pub lapses_in: Option<Duration>,
    /// Publishes per second in place of the broker's `publish-rate`; 0 is no limit.
    pub publish_rate: Option<u32>,
}

/// A shard's interface to authentication and authorization.
pub trait Auth: Send {
    /// Whether the shard has to ask about each CONNECT. If not, the shard asks only about a CONNECT that names an
    /// authentication method, and sessions have no owner.
    fn checks_connect(&self) -> bool {
        self.checks_publish() || self.checks_subscribe()
    }

    /// Whether the shard has to ask about each PUBLISH.
    fn checks_publish(&self) -> bool;
    /// Whether the shard has to ask about each SUBSCRIBE.
    fn checks_subscribe(&self) -> bool;
    /// Whether CONNECT may name this method of extended authentication.
    fn knows_method(&self, method: &str) -> bool;
    /// Returns the verdict if it is known at once. After `None`, an [`Answer`] arrives later in the shard's mailbox.
    fn ask(&mut self, question: Question) -> Option<Verdict>;
    /// Asks whether the user who owns a session was deleted, so that a Clean Start by another user may end the session.
    /// `owner` has no user name and no login if the session is on another node.
    ///
    /// The question is answered like [`Auth::ask`]. If the user was deleted, the verdict is a [`Grant`] whose `username` is
    /// the name that the user logged in with.
    fn ask_owner_deleted(
        &mut self,
        _connection: ConnectionKey,
        _owner: Identity,
    ) -> Option<Verdict> {
        Some(Verdict::Deny(ReasonCode::NOT_AUTHORIZED))
    }
}

/// Allows everything. Used when no authentication is configured.
#[derive(Debug, Default)]
pub struct Anonymous;

impl Auth for Anonymous {
    fn checks_publish(&self) -> bool {
        false
    }

    fn checks_subscribe(&self) -> bool {
        false
    }

    fn knows_method(&self, _method: &str) -> bool {
        false
    }

    fn ask(&mut self, _question: Question) -> Option<Verdict> {
        Some(Verdict::Allow)
    }
}
