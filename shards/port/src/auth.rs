// SPDX-License-Identifier: Apache-2.0
//! May this client connect, subscribe, publish, leave this will? Each question may wait for its answer.
//!
//! An authority either answers CONNECT with a [`Grant`], whose rules the shard then applies by itself, or has the shard ask
//! about each PUBLISH and SUBSCRIBE ([`Auth::checks_publish`], [`Auth::checks_subscribe`]).

mod owner;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::{QoS, ReasonCode, Version};
use corqtt_topics::acl::Acl;

pub use self::owner::Owner;
use crate::ConnectionKey;
pub use crate::compat::{AuthLease as Lease, Wish};

/// Who asks.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Client identifier, after assignment.
    pub client_id: Arc<str>,
    /// User name of CONNECT, or the one that its [`Grant`] has set.
    pub username: Option<Arc<str>>,
    /// `ip:port`; for a will, that of the connection that left it.
    pub remote: Arc<str>,
    /// The listener of its connection, by its place in the configuration; `None` for a will.
    pub listener: Option<u16>,
    /// The certificate that the client showed and the listener verified (DER); only with [`Action::Connect`].
    pub certificate: Option<Box<[u8]>>,
    /// How it was admitted; `None` before CONNACK, and for a will that was left while nobody was authenticated.
    pub login: Option<Login>,
}

/// How a client was admitted. It is stored with its session and its will, and moves between nodes with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Login {
    /// Which of its names the session belongs to.
    pub key: LoginKey,
    /// What admitted it.
    pub proof: Proof,
    /// Its address; `None` on a unix socket.
    pub remote: Option<SocketAddr>,
}

/// The name that a client logs in with. Only a client with the same name may take over or resume its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginKey {
    /// No name is checked: the session goes to whoever comes next with its client id.
    None,
    /// The user name.
    Username,
    /// The client id.
    ClientId,
}

impl LoginKey {
    /// The name itself.
    #[must_use]
    pub const fn of<'a>(self, client_id: &'a str, username: Option<&'a str>) -> Option<&'a str> {
        match self {
            Self::None => None,
            Self::Username => username,
            Self::ClientId => Some(client_id),
        }
    }
}

/// What admitted a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// Its listener allows everything: no rule applies to it.
    OpenListener,
    /// Logins are not checked (`auth-mode: 0`); rules apply.
    Unchecked,
    /// An entry of the black and white list.
    List,
    /// Its certificate.
    Certificate,
    /// Its password, sent or proved by SCRAM.
    Password,
    /// A token, which also holds its rules.
    Token,
}

/// Shard to auth. Bounded: one per connection, which is not read meanwhile, one per will, and a fixed number of renewals. Each
/// must be answered, once: nobody retries.
#[derive(Clone, Debug)]
pub struct Question {
    /// Whom to tell.
    pub connection: ConnectionKey,
    /// Who wants it.
    pub identity: Identity,
    /// What.
    pub wish: Action,
}

/// What a client wants to do.
#[derive(Clone, Debug)]
pub enum Action {
    /// To connect.
    Connect {
        /// Protocol version.
        version: Version,
        /// Password of CONNECT.
        password: Option<Box<[u8]>>,
        /// Extended authentication.
        method: Option<Box<str>>,
        /// Its first data.
        data: Option<Box<[u8]>>,
        /// Topic of the will, to be checked like a publish.
        will_topic: Option<Box<str>>,
    },
    /// The next step of extended authentication.
    Continue {
        /// Data of AUTH.
        data: Option<Box<[u8]>>,
    },
    /// To subscribe to filters (without their `$share/GROUP/`) up to a QoS each.
    Subscribe(Vec<(Box<str>, QoS)>),
    /// To publish to a topic. Also asked for a will that is sent when the rules of its connection are no longer at hand.
    Publish(Box<str>),
    /// To stay connected: its lease is due. [`Verdict::Renew`] answers it; a refusal with 0x88 (Server unavailable) has the
    /// shard ask again soon, and any other ends the connection. The connection is served meanwhile.
    Renew {
        /// The rules that it has now. Those of a token are nowhere else.
        acl: Option<Arc<Acl>>,
    },
}

/// Auth to shard, through its inbox, in the room that the question reserved. If it were dropped: as for the question.
#[derive(Clone, Debug)]
pub struct Answer {
    /// As in the question.
    pub connection: ConnectionKey,
    /// The decision.
    pub verdict: Verdict,
}

/// A decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Yes, to everything asked.
    Allow,
    /// No, for this reason.
    Deny(ReasonCode),
    /// For [`Action::Subscribe`]: per filter, `None` for yes.
    Filters(Vec<Option<ReasonCode>>),
    /// For [`Action::Connect`] and [`Action::Continue`]: the next step of extended authentication, AUTH 0x18.
    Continue {
        /// Data for the client.
        data: Box<[u8]>,
    },
    /// For [`Action::Connect`] and [`Action::Continue`]: yes, with data for CONNACK.
    Authenticated {
        /// Data for the client.
        data: Box<[u8]>,
    },
    /// For [`Action::Connect`] and [`Action::Continue`]: yes, on these terms.
    Grant(Box<Grant>),
    /// For [`Action::Renew`]: the client stays, with these rules.
    Renew(Permissions),
    /// No.
    Refuse {
        /// For the client: 0x86 for a login (before 5.0 it is told 5), 0x88 if the source fails, 0x89 if it should retry.
        reason: ReasonCode,
        /// For the log, never for the client: the cause, or the deciding rule. It holds no secret.
        cause: Box<str>,
    },
}

/// The terms on which a client is admitted. The shard judges its will by them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Replaces the user name of CONNECT: that of a certificate, or of a SCRAM exchange.
    pub username: Option<Arc<str>>,
    /// Which name its session belongs to.
    pub key: LoginKey,
    /// What admitted it.
    pub proof: Proof,
    /// Its rules.
    pub lease: Permissions,
    /// The connection ends after this time, with 0xA0 (Maximum connect time).
    pub expires_in: Option<Duration>,
    /// Authentication Data for CONNACK or AUTH.
    pub data: Box<[u8]>,
}

/// A client's rules, and for how long they hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    /// `None`: it may do everything.
    pub acl: Option<Arc<Acl>>,
    /// The shard asks [`Action::Renew`] within this time; `None`: only when it is told to recheck.
    pub renew_in: Option<Duration>,
    /// Unless they were renewed, the rules deny everything after this time; `None`: never.
    pub lapses_in: Option<Duration>,
}

/// A shard's way to its authority.
pub trait Auth: Send {
    /// False: CONNECT is asked for only if it names an authentication method, and sessions belong to nobody.
    fn checks_connect(&self) -> bool {
        self.checks_publish() || self.checks_subscribe()
    }
    /// False: publishes are not asked for at all.
    fn checks_publish(&self) -> bool;
    /// False: subscriptions are not asked for at all.
    fn checks_subscribe(&self) -> bool;
    /// Methods of extended authentication that CONNECT may name.
    fn knows_method(&self, method: &str) -> bool;
    /// Asks. The verdict at once, or `None` and later an [`Answer`] in the shard's inbox.
    fn ask(&mut self, question: Question) -> Option<Verdict>;
    /// Asks whether the user who owns a session was deleted, so that a Clean Start by another user may end the session.
    /// `owner` has only a client id if the session is on another node.
    ///
    /// It is answered like [`Auth::ask`]. Yes is a [`Grant`] whose user name is the owner's login key.
    fn ask_owner_deleted(
        &mut self,
        _connection: ConnectionKey,
        _owner: Identity,
    ) -> Option<Verdict> {
        Some(Verdict::Deny(ReasonCode::NOT_AUTHORIZED))
    }
}

/// Everybody may do everything: no credentials are set up.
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
