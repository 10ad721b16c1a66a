// SPDX-License-Identifier: Apache-2.0
//! The settings of one listener.

use std::path::PathBuf;

use corqtt_codec::Rewrites;

use crate::choices::{AuthWay, TlsVersion};
use crate::layers::Values;
use crate::value::{Address, Cidr};
use crate::view::view;

/// One socket that clients connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerSettings {
    /// The listener's kind, numbered from the second listener of that kind on: `tcp`, `tcp-2`.
    pub id: String,
    pub socket: ListenerSocket,
    /// Whether the listener was configured explicitly. A default listener binds to loopback unless logins are checked.
    pub is_named: bool,
    /// The permissions of a Unix socket, if they are written.
    pub mode: Option<u32>,
    /// The load balancers whose PROXY header is trusted.
    pub proxy_protocol_from: Vec<Cidr>,
    pub connections_max: Option<u64>,
    /// What identifies a client on this listener. `None`: `auth.way` and the source's `auth-mode` apply.
    pub auth: Option<AuthWay>,
    pub allowed_origins: Vec<String>,
    pub rewrites: Rewrites,
    /// The reverse proxies whose `X-Forwarded-For` is trusted.
    pub forwarded_from: Vec<Cidr>,
    /// The load balancers that verify client certificates.
    pub proxy_certificates_from: Vec<Cidr>,
    /// The indexes of the auth sources that it asks, in order. `None`: all.
    pub sources: Option<Vec<usize>>,
    pub tenant: Option<String>,
    pub requires_tenant: bool,
    pub username_as_client_id: bool,
}

impl ListenerSettings {
    /// The owner and the group of a Unix socket may connect.
    pub const DEFAULT_MODE: u32 = 0o660;

    /// A listener with the defaults, and without an id.
    #[must_use]
    pub fn new(socket: ListenerSocket) -> Self {
        Self::read(socket, &Values::default())
    }

    /// `block` is an item of `mqtt.listeners`. The id, the mode, the rewrites, the sources and the tenant are left to `build`.
    pub(crate) fn read(socket: ListenerSocket, block: &Values) -> Self {
        Self {
            id: String::new(),
            socket,
            is_named: true,
            mode: None,
            proxy_protocol_from: block.get("mqtt.listeners[].proxy-protocol-from"),
            connections_max: block.get("mqtt.listeners[].max-connections"),
            auth: block.get("mqtt.listeners[].auth"),
            allowed_origins: block.get("mqtt.listeners[].allowed-origins"),
            rewrites: Rewrites::default(),
            forwarded_from: block.get("mqtt.listeners[].forwarded-from"),
            proxy_certificates_from: block.get("mqtt.listeners[].proxy-certificates-from"),
            sources: None,
            tenant: None,
            requires_tenant: block.get("mqtt.listeners[].require-tenant"),
            username_as_client_id: block.get("mqtt.listeners[].username-as-client-id"),
        }
    }
}

/// A listener's protocol and address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenerSocket {
    Tcp(Address),
    Tls(Address, TlsSettings),
    Ws(Address),
    Wss(Address, TlsSettings),
    Unix(PathBuf),
    Quic(Address, TlsSettings),
}

/// An error message for each listener whose address conflicts with that of an earlier listener.
pub fn shared_addresses(listeners: &[(&str, Address)]) -> Vec<String> {
    let shared = listeners.iter().enumerate().filter_map(|(at, (id, address))| {
        // one listener may appear several times, if its host name resolves to several addresses
        let mut before = listeners[..at].iter();
        let (other, taken) =
            before.find(|(other, taken)| other != id && taken.overlaps(address))?;
        Some(format!(
            "listener {id} ({address}) and listener {other} ({taken}) have one address; give one of them another port"
        ))
    });
    shared.collect()
}

impl ListenerSocket {
    /// The address, if the listener uses TCP.
    #[must_use]
    pub fn tcp_address(&self) -> Option<&Address> {
        match self {
            Self::Tcp(address)
            | Self::Ws(address)
            | Self::Tls(address, _)
            | Self::Wss(address, _) => Some(address),
            Self::Unix(_) | Self::Quic(..) => None,
        }
    }

    /// The address, unless the listener is a Unix socket.
    pub(crate) const fn ip_address_mut(&mut self) -> Option<&mut Address> {
        match self {
            Self::Tcp(address)
            | Self::Ws(address)
            | Self::Tls(address, _)
            | Self::Wss(address, _)
            | Self::Quic(address, _) => Some(address),
            Self::Unix(_) => None,
        }
    }

    /// The TLS settings, if the listener is encrypted.
    pub const fn tls(&self) -> Option<&TlsSettings> {
        match self {
            Self::Tls(_, tls) | Self::Wss(_, tls) | Self::Quic(_, tls) => Some(tls),
            Self::Tcp(_) | Self::Ws(_) | Self::Unix(_) => None,
        }
    }

    /// The protocol's name in settings and log lines.
    #[must_use]
    pub fn protocol(&self) -> &'static str {
        match self {
            Self::Tcp(_) => "tcp",
            Self::Tls(..) => "tls",
            Self::Ws(_) => "ws",
            Self::Wss(..) => "wss",
            Self::Unix(_) => "unix",
            Self::Quic(..) => "quic",
        }
    }

    /// The bind address or socket path, in the notation of the settings.
    #[must_use]
    pub fn address(&self) -> String {
        match self {
            Self::Tcp(address) | Self::Ws(address) => address.to_string(),
            Self::Tls(address, _) | Self::Wss(address, _) | Self::Quic(address, _) => {
                address.to_string()
            }
            Self::Unix(path) => path.display().to_string(),
        }
    }
}

view! {
    /// Certificates of a listener.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct TlsSettings {
        /// If set, clients must present a certificate that this CA has signed.
        pub ca_cert: Option<PathBuf>,
        pub server_cert: PathBuf,
        pub server_key: PathBuf,
        /// The file from which the chain is completed.
        pub server_chain: Option<PathBuf> = "mqtt.listeners[].tls.server-chain",
        pub min_version: TlsVersion = "mqtt.listeners[].tls.min-version",
        pub crl: Option<PathBuf> = "mqtt.listeners[].tls.crl",
        /// The largest TLS record that is sent, including header and authentication tag. QUIC has no records.
        pub record_bytes_max: Option<usize> = "mqtt.listeners[].tls.max-record-bytes",
        /// Whether clients may send early data (0-RTT). Only QUIC listeners use it.
        pub zero_rtt: bool,
    }
}
