// SPDX-License-Identifier: Apache-2.0
//! Deprecated public types of release 0.2.0. The broker itself does not use them.
#![expect(deprecated, reason = "this module defines the deprecated types")]

/// A feature that early builds could lack.
#[deprecated(note = "every build has every part")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Tls,
    WebSocket,
    Http,
    Unix,
    Quic,
    ProxyProtocol,
    Redb,
    Fjall,
    Redis,
    Cluster,
    AccessControl,
    Bridge,
    Dashboard,
}

impl Part {
    /// The part's name, for use in a sentence.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Tls => "TLS",
            Self::WebSocket => "WebSocket",
            Self::Http => "the HTTP interface",
            Self::Unix => "Unix sockets",
            Self::Quic => "MQTT over QUIC",
            Self::ProxyProtocol => "the PROXY protocol",
            Self::Redb => "the redb store",
            Self::Fjall => "the fjall store",
            Self::Redis => "the redis store",
            Self::Cluster => "cluster mode",
            Self::AccessControl => "access control",
            Self::Bridge => "the Kafka bridge",
            Self::Dashboard => "the dashboard",
        }
    }
}

/// The parts of a build.
#[deprecated(note = "every build has every part")]
#[derive(Clone, Copy, Debug)]
pub struct Parts(());

impl Parts {
    /// The parts of this build, which are all parts.
    pub const BUILT: Self = Self(());

    /// Always true.
    #[must_use]
    pub fn has(self, _part: Part) -> bool {
        true
    }
}

/// A part that is on by default but is not in the build. The broker never creates this value.
#[deprecated(note = "every build has every part")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    pub part: Part,
    /// A sentence on what the broker does instead.
    pub text: String,
}
