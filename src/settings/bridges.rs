// SPDX-License-Identifier: Apache-2.0
//! The settings of bridges to other brokers.

pub(super) mod loops;
mod rule;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use corqtt_codec::{QoS, Version};
use corqtt_shards::BRIDGE_ID_PREFIX;
use reqwest::Url;

pub(crate) use self::rule::Rule;
use super::value::{Address, Secret};

/// One block of `mqtt.bridges`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MqttBridgeSettings {
    pub(crate) name: String,
    /// At least one; the first is preferred.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) version: Version,
    pub(crate) client_id: String,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<Secret>,
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) keep_alive_secs: u16,
    pub(crate) clean_session: bool,
    pub(crate) try_private: bool,
    pub(crate) qos_max: QoS,
    pub(crate) inflight_max: Option<usize>,
    pub(crate) packet_bytes_max: Option<u32>,
    pub(crate) messages_per_sec: Option<u64>,
    pub(crate) retain: bool,
    /// `None` with `notifications: false`.
    pub(crate) state_topic: Option<String>,
    pub(crate) ca_cert: Option<PathBuf>,
    /// The files of the client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(crate) alpn: Vec<String>,
    pub(crate) outbound: Vec<Rule>,
    pub(crate) inbound: Vec<Rule>,
}

impl MqttBridgeSettings {
    /// The client id of the bridge's session on this broker.
    pub(crate) fn local_id(&self) -> Arc<str> {
        format!("{BRIDGE_ID_PREFIX}{}", self.name).into()
    }
}

/// One URL of a remote broker. It is displayed without its query.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Endpoint {
    pub(crate) address: Address,
    pub(crate) is_tls: bool,
    /// The whole URL, for `ws://` and `wss://`.
    pub(crate) websocket: Option<Secret>,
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
