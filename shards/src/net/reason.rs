// SPDX-License-Identifier: Apache-2.0
//! Why a connection ends.

use std::borrow::Cow;

use corqtt_codec::ReasonCode;
use corqtt_port::auth::UNKNOWN_USER;
use corqtt_transport::TransportError;
use rustix::io::Errno;

use crate::limited::Limited;

pub(crate) const OTHER_USER: &str = "its client id belongs to another user";
pub(crate) const OTHER_USER_OR_SOURCE: &str = "its client id belongs to another user, or to this user under another name of its auth source; the source of auth.datasource has the name default";
pub(crate) const RESERVED_ID: &str =
    "username-as-client-id reserves its client id for another user";
pub(crate) const TENANT_AT_QUOTA: &str = "its tenant is at its quota of connections or sessions";
pub(crate) const TENANT_SUSPENDED: &str = "its tenant is suspended";

/// A CONNECT that is refused.
pub(crate) struct Refused {
    pub(crate) reason: ReasonCode,
    pub(crate) why: &'static str,
}

/// Why and how a connection ends.
#[derive(Clone, Debug)]
pub(crate) struct Close {
    /// Sent in DISCONNECT to a 5.0 client that has had a successful CONNACK.
    pub(crate) reason: Option<ReasonCode>,
    /// The cause, for operators and for the Reason String.
    pub(crate) why: Why,
    /// Whether the will is still to be published. False, for example, after a normal DISCONNECT.
    pub(crate) keep_will: bool,
}

impl Close {
    /// The broker ends the connection for a cause of its own, and keeps the will.
    pub(crate) const fn by_broker(reason: ReasonCode, why: &'static str) -> Self {
        Self::with_reason(reason, Why::Broker(why))
    }

    /// A live 5.0 client is told `reason`. The will is kept.
    pub(crate) const fn with_reason(reason: ReasonCode, why: Why) -> Self {
        Self {
            reason: Some(reason),
            why,
            keep_will: true,
        }
    }

    /// The client gets no DISCONNECT. The will is kept.
    pub(crate) const fn silent(why: Why) -> Self {
        Self {
            reason: None,
            why,
            keep_will: true,
        }
    }

    /// The `reason` of the event `client.disconnected`: EMQX's word, or else the name of the reason code.
    pub(crate) fn event_reason(&self) -> Cow<'static, str> {
        Cow::Borrowed(match (&self.why, self.reason) {
            (Why::Disconnected(_), _) => "normal",
            (Why::Client(_) | Why::Transport(_) | Why::Layers(_), _) => "tcp_closed",
            (Why::Denied(_), _) => "not_authorized",
            (_, Some(ReasonCode::SESSION_TAKEN_OVER)) => "takenover",
            (_, Some(ReasonCode::ADMINISTRATIVE_ACTION)) => "kicked",
            (_, Some(ReasonCode::KEEP_ALIVE_TIMEOUT)) => "keepalive_timeout",
            (_, Some(code)) => return code.name().replace('-', "_").into(),
            (Why::Limit(_), None) => "quota_exceeded",
            (Why::Broker(_) | Why::Malformed(..), None) => "unspecified_error",
        })
    }
}

/// Who ended a connection, and the cause for the log and for the client.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Why {
    /// The client sent DISCONNECT.
    Disconnected(ReasonCode),
    /// The client closed without DISCONNECT, sent DISCONNECT before CONNACK, or did not begin with CONNECT.
    Client(&'static str),
    /// The broker ended it.
    Broker(&'static str),
    /// The auth provider or a rule ended it. The client is not told the cause.
    Denied(Box<Denial>),
    /// The broker ended it because of a limit, which has been logged already.
    Limit(Limited),
    /// Malformed or forbidden bytes, and for operators the offending topic or size.
    Malformed(corqtt_codec::DecodeError, Option<Box<str>>),
    /// Reading or writing failed.
    Transport(Errno),
    /// A layer below MQTT, such as TLS or WebSocket, has failed.
    Layers(TransportError),
}

impl Why {
    /// False if the client or the network has ended the connection.
    pub(crate) const fn is_by_broker(&self) -> bool {
        !matches!(
            self,
            Self::Disconnected(_) | Self::Client(_) | Self::Transport(_)
        )
    }

    pub(crate) fn denied_user(&self) -> Option<&str> {
        match self {
            Self::Denied(denial) => denial.username.as_deref().map(without_token),
            _ => None,
        }
    }

    /// The Reason String for the client, if it may know the cause.
    pub(crate) fn reason_string(&self) -> Option<Cow<'static, str>> {
        match self {
            Self::Broker(text) => Some((*text).into()),
            Self::Limit(limit) => Some(limit.name().into()),
            Self::Malformed(error, _) => Some(error.to_string().into()),
            Self::Disconnected(_)
            | Self::Client(_)
            | Self::Denied(_)
            | Self::Transport(_)
            | Self::Layers(_) => None,
        }
    }
}

impl std::fmt::Display for Why {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Disconnected(ReasonCode::NORMAL_DISCONNECTION) => {
                f.write_str("client: DISCONNECT")
            }
            Self::Disconnected(reason) => write!(f, "client: DISCONNECT {reason}"),
            Self::Client(text) => write!(f, "client: {text}"),
            Self::Broker(text) => write!(f, "broker: {text}"),
            Self::Denied(denial) => write!(f, "access: {}", denial.cause),
            Self::Limit(limit) => write!(f, "limit: {}", limit.name()),
            Self::Malformed(error, detail) => {
                write!(f, "client sent a malformed packet: {error}")?;
                detail
                    .iter()
                    .try_for_each(|detail| write!(f, " ({detail})"))
            }
            Self::Transport(errno) => write!(f, "connection: {errno}"),
            Self::Layers(error) => error.fmt(f),
        }
    }
}

/// How a JSON object begins in Base64.
const TOKEN_START: &str = "eyJ";

/// A user name for operators. A client may send its token as the user name, and that must not be shown.
pub(crate) fn without_token(name: &str) -> &str {
    match name.contains(TOKEN_START) && name.matches('.').count() >= 2 {
        true => "(a token)",
        false => name,
    }
}

/// Why the auth provider or a rule refuses a client. Operators see it; the client does not.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Denial {
    pub(crate) username: Option<Box<str>>,
    pub(crate) cause: Box<str>,
}

impl Denial {
    /// Whether a token in place of the user name was taken for a name, as when it is cut off or has a prefix.
    pub(crate) fn is_of_broken_token(&self) -> bool {
        self.cause.ends_with(UNKNOWN_USER)
            && self
                .username
                .as_ref()
                .is_some_and(|name| name.contains(TOKEN_START))
    }
}
