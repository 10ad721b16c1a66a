// SPDX-License-Identifier: Apache-2.0
//! Why a connection ends.

use std::borrow::Cow;

use corqtt_codec::ReasonCode;
use corqtt_transport::TransportError;
use rustix::io::Errno;

use crate::limits::limited::Limited;

/// Why and how a connection ends.
#[derive(Clone, Debug)]
pub(crate) struct Close {
    /// Sent in DISCONNECT to clients of 5.0.
    pub(crate) reason: Option<ReasonCode>,
    /// For the log.
    pub(crate) why: Why,
    /// False after a normal DISCONNECT.
    pub(crate) keep_will: bool,
}

/// Who ended a connection, and the cause for the log and for the client.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Why {
    /// The client said goodbye.
    Disconnected(ReasonCode),
    /// The client broke off.
    Client(&'static str),
    /// The broker ended it.
    Broker(&'static str),
    /// The authority or a rule ended it; the client is not told the cause.
    Denied(Box<Denial>),
    /// The broker ended it because of a limit, which told the log itself.
    Limit(Limited),
    /// Malformed or forbidden bytes.
    Malformed(corqtt_codec::DecodeError),
    /// Reading or writing failed.
    Transport(Errno),
    /// A layer below MQTT cannot go on.
    Layers(TransportError),
}

impl Why {
    /// What a Reason String says of it: what is wrong, or which limit was reached.
    pub(crate) fn reason_string(&self) -> Option<Cow<'static, str>> {
        match self {
            Self::Broker(text) => Some((*text).into()),
            Self::Limit(limit) => Some(limit.name().into()),
            Self::Malformed(error) => Some(error.to_string().into()),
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
            Self::Malformed(error) => write!(f, "client sent a malformed packet: {error}"),
            Self::Transport(errno) => write!(f, "connection: {errno}"),
            Self::Layers(error) => error.fmt(f),
        }
    }
}

/// Why the authority or a rule refuses a client, for the log alone.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Denial {
    pub(crate) username: Option<Box<str>>,
    pub(crate) cause: Box<str>,
}
