// SPDX-License-Identifier: Apache-2.0
//! The settings of bridges to other brokers.

pub(super) mod loops;
mod rule;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::{QoS, Version};
use corqtt_shards::{QueueFull, SessionKind};
use percent_encoding::percent_decode_str;
use url::Url;

pub use self::rule::Rule;
use super::typed::to;
use super::value::{Address, Secret};
use super::view::view;

view! {
    /// One block of `mqtt.bridges`.
    #[derive(Clone, Debug, PartialEq)]
    pub struct MqttBridgeSettings {
        pub name: String = "mqtt.bridges[].name",
        /// The bridge's local session sees the tenants' topics, and its rules name them, as `$tenants/NAME/TOPIC`.
        pub sees_tenants: bool,
        /// Its `tenant` is `*`.
        pub is_shared_by_tenants: bool,
        /// At least one; the first is preferred.
        pub endpoints: Vec<Endpoint>,
        pub proxy: Option<Proxy>,
        /// `None` unless `protocol` is written.
        pub version: Option<Version>,
        /// `corqtt-NAME` unless `has_client_id`. See [`Self::with_default_client_id`].
        pub client_id: String,
        pub has_client_id: bool,
        pub username: Option<String> = "mqtt.bridges[].username",
        pub password: Option<Secret> = "mqtt.bridges[].password",
        pub password_file: Option<PathBuf> = "mqtt.bridges[].password-file",
        pub keep_alive_secs: u16 = "mqtt.bridges[].keepalive"
            => |time: Duration| to(time.as_secs()),
        pub ack_timeout: Duration = "mqtt.bridges[].ack-timeout",
        pub clean_session: bool = "mqtt.bridges[].clean-session",
        pub session_expiry_secs: u32 = "mqtt.bridges[].session-expiry"
            => |time: Option<Duration>| time.map_or(u32::MAX, |time| to(time.as_secs())),
        pub try_private: bool = "mqtt.bridges[].try-private",
        pub has_via: bool = "mqtt.bridges[].via",
        pub qos_max: QoS = "mqtt.bridges[].max-qos",
        pub inflight_max: Option<usize> = "mqtt.bridges[].max-inflight",
        pub packet_bytes_max: Option<u32> = "mqtt.bridges[].max-packet-size",
        pub messages_per_sec: Option<u64> = "mqtt.bridges[].rate",
        pub bytes_per_sec: Option<u64> = "mqtt.bridges[].rate-bytes",
        pub queue_full: Option<QueueFull> = "mqtt.bridges[].queue-full",
        pub retain: bool = "mqtt.bridges[].retain",
        /// `None` with `notifications: false`.
        pub state_topic: Option<String>,
        /// `notification-topic` is written.
        pub has_state_topic: bool,
        pub is_state_local: bool = "mqtt.bridges[].notifications-local-only",
        pub ca_cert: Option<PathBuf> = "mqtt.bridges[].tls.ca-cert",
        /// The files of the client certificate and its key.
        pub identity: Option<(PathBuf, PathBuf)>,
        pub alpn: Vec<String> = "mqtt.bridges[].tls.alpn",
        pub outbound: Vec<Rule>,
        pub inbound: Vec<Rule>,
    }
}

impl MqttBridgeSettings {
    /// The client id of the bridge's session on this broker.
    pub fn local_id(&self) -> Arc<str> {
        SessionKind::Bridge.id(&self.name).into()
    }

    /// These settings with `client_id`, unless they name one themselves.
    #[must_use]
    pub fn with_default_client_id(&self, client_id: &str) -> Self {
        let mut settings = self.clone();
        if !self.has_client_id {
            client_id.clone_into(&mut settings.client_id);
            if !self.has_state_topic && self.state_topic.is_some() {
                settings.state_topic = Some(default_state_topic(client_id));
            }
        }
        settings
    }

    /// The inbound rules that write to the topics of an outbound one.
    pub fn shared_rules(&self) -> impl Iterator<Item = &Rule> {
        self.inbound.iter().filter(|rule| {
            let mut outbound = self.outbound.iter();
            outbound.any(|out| out.source().overlaps(rule.target()))
        })
    }

    /// The topic at the remote that gets the bridge's state.
    pub fn remote_state_topic(&self) -> Option<&str> {
        self.state_topic.as_deref().filter(|_| !self.is_state_local)
    }
}

pub(super) fn default_state_topic(client_id: &str) -> String {
    format!("$SYS/broker/connection/{client_id}/state")
}

/// An HTTP proxy that takes CONNECT requests.
#[derive(Clone, Debug, PartialEq)]
pub struct Proxy {
    pub address: Address,
    /// `USER:PASSWORD`.
    pub login: Option<Secret>,
}

impl Proxy {
    pub(super) fn read(text: &str) -> Option<Self> {
        let url = Url::parse(text).ok().filter(|url| url.scheme() == "http")?;
        let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let login = percent_decode_str(&login).decode_utf8().ok()?;
        Some(Self {
            address: Address::read(&format!(
                "{}:{}",
                url.host_str()?,
                url.port_or_known_default()?
            ))?,
            login: (login != ":").then(|| Secret::new(login.into_owned())),
        })
    }
}

/// One URL of a remote broker. It is displayed without its query.
#[derive(Clone, Debug, PartialEq)]
pub struct Endpoint {
    pub address: Address,
    pub is_tls: bool,
    /// The whole URL, for `ws://` and `wss://`.
    pub websocket: Option<Secret>,
    shown: String,
}

impl Endpoint {
    /// The error does not quote `text`, which may hold a secret.
    pub(super) fn read(text: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "expected a URL like mqtt://HOST:1883, mqtts://HOST:8883, ws://HOST/mqtt or wss://HOST/mqtt";
        let url = Url::parse(text).map_err(|_| EXPECTED)?;
        let (port, is_tls, is_websocket) = match url.scheme() {
            "mqtt" => (1883, false, false),
            "mqtts" => (8883, true, false),
            "ws" => (80, false, true),
            "wss" => (443, true, true),
            _ => return Err(EXPECTED),
        };
        if !url.username().is_empty() || url.password().is_some() {
            return Err("an address takes no credentials; use username and password-file");
        }
        if !is_websocket && (url.path().len() > 1 || url.query().is_some()) {
            return Err("only ws:// and wss:// take a path");
        }
        let (host, port) = (url.host_str().ok_or(EXPECTED)?, url.port().unwrap_or(port));
        let address = Address::read(&format!("{host}:{port}"))
            .filter(|_| port > 0)
            .ok_or(EXPECTED)?;
        Ok(Self {
            shown: format!("{}://{address}{}", url.scheme(), url.path()),
            address,
            is_tls,
            websocket: is_websocket.then(|| Secret::new(url.into())),
        })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}
