// SPDX-License-Identifier: Apache-2.0
//! Connects to a remote broker, and says what to do if that fails.

use std::collections::BTreeSet;
use std::io;
use std::num::NonZeroU16;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use corqtt_codec::{Connect, PropertiesBuf, QoS, ReasonCode, UserProperties, Version};
use corqtt_platform::blocking::blocking;
use corqtt_platform::memory;
use corqtt_port::locks::lock;
use corqtt_settings::bridges::{Endpoint, MqttBridgeSettings};
use corqtt_settings::{Address, Host, side_file};
use corqtt_shards::VIA_PROPERTY;
use corqtt_tls as tls;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_tungstenite::client_async_with_config;
use tokio_tungstenite::tungstenite::ClientRequestBuilder;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::handshake::{self, Accepted, Failure};
use super::limits::Limits;
use super::link::{Link, Socket, Stream};
use super::placement::Placement;
use super::proxy;

/// For each IP address of a name.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);
/// For a name, for the handshakes of proxy, TLS and WebSocket together, and again for CONNACK.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
const INFLIGHT_DEFAULT: usize = 2048;
/// mosquitto's default `max_inflight_messages`. MQTT 3 cannot announce such a limit, nor refuse what exceeds it.
const MQTT3_QOS2_INFLIGHT: usize = 20;
/// A WebSocket message is held whole. It may have so many bytes, but at most 1/`WEBSOCKET_MESSAGE_PART` of `memory-max`. Two
/// packets of the largest size always fit.
const WEBSOCKET_MESSAGE_BYTES: usize = 64 << 20;
const WEBSOCKET_MESSAGE_PART: u64 = 8;

/// A connection that the remote has accepted.
pub(super) struct Dialed {
    pub(super) link: Link,
    pub(super) accepted: Accepted,
    /// The index in the bridge's addresses.
    pub(super) endpoint: usize,
    /// The remote has refused bit 0x80, so it returns the bridge's own messages.
    pub(super) echoes: bool,
}

/// One pass over the addresses.
#[derive(Default)]
pub(super) struct Pass {
    pub(super) dialed: Option<Dialed>,
    pub(super) errors: Vec<String>,
    /// A CONNECT got no answer, and may have begun an empty session.
    pub(super) is_in_doubt: bool,
}

#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) settings: Arc<MqttBridgeSettings>,
    /// The version to ask for first.
    pub(super) version: Version,
    /// The limits of this broker.
    pub(super) local: Limits,
    pub(super) broker_id: String,
    pub(super) placement: Placement,
    /// The bridge may have earlier incoming messages in the cluster, and the remote queues the next ones while it waits.
    pub(super) keeps_order: bool,
    /// The addresses, by index, at which a corqtt has answered. It closes without CONNACK when a client is to try again, which
    /// says nothing about the CONNECT's properties.
    pub(super) known_as_corqtt: Arc<Mutex<BTreeSet<usize>>>,
}

impl Dialer {
    pub(super) async fn try_addresses(self) -> Pass {
        if self.keeps_order {
            self.placement.await_earlier_messages().await;
        }
        let mut pass = Pass::default();
        for (index, endpoint) in self.settings.endpoints.iter().enumerate() {
            match self.dial(index, &mut pass.is_in_doubt).await {
                Ok(dialed) => {
                    pass.dialed = Some(dialed);
                    break;
                }
                Err(error) => pass.errors.push(format!("{endpoint}: {error:#}")),
            }
        }
        pass
    }

    /// Sends no CONNECT, which would take the session from a fallback in the same cluster.
    pub(super) async fn reaches_first_address(self) -> bool {
        self.open(&self.settings.endpoints[0]).await.is_ok()
    }

    async fn dial(&self, endpoint: usize, is_in_doubt: &mut bool) -> anyhow::Result<Dialed> {
        let settings = self.settings.clone();
        let password = blocking(move || password(&settings)).await?;
        let settings = &*self.settings;
        let mut via = PropertiesBuf::new();
        via.user_property(VIA_PROPERTY, &self.broker_id)?;
        let mut connect = self.connect_packet(self.version, password.as_deref());
        let fallback = || self.connect_packet(Version::V311, password.as_deref());
        let mut has_via = settings.has_via;
        loop {
            let version = connect.version;
            // only a refusal leads to 3.1.1, and no close: a load balancer without a backend closes too
            let may_fall_back = settings.version.is_none() && version.is_v5();
            has_via &= version.is_v5();
            connect.user_properties = if has_via {
                via.user_properties()
            } else {
                UserProperties::EMPTY
            };
            let stream = self.open(&settings.endpoints[endpoint]).await?;
            // a node that was paused must not take the remote session from its successor
            ensure!(
                self.placement.is_here(),
                "this node is cut off from its cluster; see /readyz"
            );
            let mut link = Link::new(stream, version, self.local.packet_bytes_max);
            let answer = timeout(
                HANDSHAKE_TIMEOUT,
                handshake::perform(&mut link, connect.clone()),
            )
            .await;
            let (reason, text) = match answer
                .unwrap_or_else(|elapsed| Err(Failure::Io(elapsed.into())))
            {
                Ok(mut accepted) => {
                    narrow(&mut accepted.limits, settings);
                    if accepted.broker_id.is_some() {
                        lock(&self.known_as_corqtt).insert(endpoint);
                    }
                    return Ok(Dialed {
                        link,
                        accepted,
                        endpoint,
                        echoes: !connect.bridge && !version.is_v5(),
                    });
                }
                Err(Failure::Refused(reason, text)) => (reason, text),
                Err(Failure::NoMqtt) if may_fall_back => {
                    connect = fallback();
                    continue;
                }
                Err(Failure::NoMqtt) => bail!(
                    "the answer is no CONNACK; check the scheme and port in address, and protocol"
                ),
                Err(Failure::Io(error)) => {
                    *is_in_doubt = true;
                    let has_closed = matches!(
                        error.kind(),
                        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
                    );
                    if has_closed && lock(&self.known_as_corqtt).contains(&endpoint) {
                        bail!("closed without CONNACK; if this lasts, see the remote's log");
                    }
                    if has_closed && std::mem::take(&mut has_via) {
                        continue;
                    }
                    return Err(no_connack(&error, &settings.endpoints[endpoint]));
                }
            };
            if reason == ReasonCode::UNSUPPORTED_PROTOCOL_VERSION && may_fall_back {
                connect = fallback();
            } else if !ask_for_less(reason, &mut connect, &mut has_via) {
                return Err(refusal(reason, &text, password.as_deref()));
            }
        }
    }

    /// The first CONNECT to try. A refusal may make [`Self::dial`] ask for less.
    fn connect_packet<'a>(&'a self, version: Version, password: Option<&'a str>) -> Connect<'a> {
        let settings = &*self.settings;
        let mut connect =
            handshake::connect(version, &settings.client_id, settings.remote_state_topic());
        connect.bridge = settings.try_private && !version.is_v5();
        connect.clean_start = settings.clean_session;
        connect.session_expiry_secs =
            (!settings.clean_session).then_some(settings.session_expiry_secs);
        connect.keep_alive_secs = settings.keep_alive_secs;
        connect.username = settings.username.as_deref();
        connect.password = password.map(str::as_bytes);
        connect.receive_maximum =
            NonZeroU16::new(self.local.inflight_max as u16).unwrap_or(NonZeroU16::MAX);
        if let Some(will) = &mut connect.will {
            (will.qos, will.retain) = (will.qos.min(settings.qos_max), settings.retain);
        }
        connect
    }

    async fn open(&self, endpoint: &Endpoint) -> anyhow::Result<Stream> {
        let settings = self.settings.clone();
        let tls = if endpoint.is_tls {
            Some(blocking(move || tls_config(&settings)).await?)
        } else {
            None
        };
        let mut socket = match &self.settings.proxy {
            Some(proxy) => tcp(proxy.address.clone(), "proxy").await?,
            None => tcp(endpoint.address.clone(), "address").await?,
        };
        let layers = async {
            if let Some(proxy) = &self.settings.proxy {
                proxy::tunnel(&mut socket, proxy, &endpoint.address).await?;
            }
            let mut socket: Box<dyn Socket> = Box::new(socket);
            if let Some(config) = tls {
                let name = match &endpoint.address.host {
                    Host::Ip(ip) => ServerName::from(*ip),
                    Host::Name(name) => ServerName::try_from(name.clone())?,
                    Host::All => bail!("the address has no host"),
                };
                socket = Box::new(
                    TlsConnector::from(config)
                        .connect(name, socket)
                        .await
                        .map_err(|error| tls_failure(&error))?,
                );
            }
            let Some(url) = &endpoint.websocket else {
                return Ok(Stream::Plain(socket));
            };
            let request =
                ClientRequestBuilder::new(url.expose().parse()?).with_sub_protocol("mqtt");
            let share = memory::share(WEBSOCKET_MESSAGE_PART).min(WEBSOCKET_MESSAGE_BYTES);
            let bytes_max = Some(share.max(2 * self.local.packet_bytes_max as usize));
            let config = WebSocketConfig::default()
                .max_message_size(bytes_max)
                .max_frame_size(bytes_max);
            match client_async_with_config(request, socket, Some(config)).await {
                Ok((socket, _)) => Ok(Stream::WebSocket(Box::new(socket))),
                Err(error) => {
                    bail!("no WebSocket ({error}); check the scheme, port and path in address")
                }
            }
        };
        timeout(HANDSHAKE_TIMEOUT, layers)
            .await
            .map_err(|_| anyhow!("the handshake timed out; check the scheme and port in address"))?
    }
}

/// Takes out of a CONNECT what may have caused its refusal. Returns false if there is no such thing.
fn ask_for_less(reason: ReasonCode, connect: &mut Connect<'_>, has_via: &mut bool) -> bool {
    match (reason, &mut connect.will) {
        (ReasonCode::UNSUPPORTED_PROTOCOL_VERSION, _) if connect.bridge => connect.bridge = false,
        (ReasonCode::RETAIN_NOT_SUPPORTED, Some(will)) if will.retain => will.retain = false,
        (ReasonCode::QOS_NOT_SUPPORTED, Some(will)) if will.qos > QoS::AtMostOnce => {
            will.qos = QoS::AtMostOnce
        }
        // Azure Event Grid takes no user properties in CONNECT
        (
            ReasonCode::UNSPECIFIED_ERROR
            | ReasonCode::MALFORMED_PACKET
            | ReasonCode::PROTOCOL_ERROR
            | ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR,
            _,
        ) if *has_via => *has_via = false,
        _ => return false,
    }
    true
}

fn refusal(reason: ReasonCode, text: &str, password: Option<&str>) -> anyhow::Error {
    let is_login = matches!(
        reason,
        ReasonCode::BAD_USER_NAME_OR_PASSWORD | ReasonCode::NOT_AUTHORIZED
    );
    if is_login && password.is_some_and(|password| password.trim() != password) {
        return anyhow!(
            "refused with {text}; the password begins or ends with a space or tab; if that is a mistake, remove it"
        );
    }
    anyhow!("refused with {text}; {}", advice(reason))
}

/// `key` is the setting that has the address.
async fn tcp(address: Address, key: &str) -> anyhow::Result<TcpStream> {
    let resolved = timeout(HANDSHAKE_TIMEOUT, blocking(move || address.resolve())).await;
    let resolved = resolved.map_err(|_| anyhow!("the name is not resolved in time; check DNS"))?;
    let mut failure = io::Error::from(io::ErrorKind::TimedOut);
    for address in resolved
        .map_err(|error| anyhow!("cannot resolve the name ({error}); check {key} and DNS"))?
    {
        match timeout(TCP_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(socket)) => {
                socket.set_nodelay(true)?;
                return Ok(socket);
            }
            Ok(Err(error)) => failure = error,
            Err(_) => {}
        }
    }
    bail!("cannot connect ({failure}); check {key}, the firewall, and that the server is running")
}

/// Lowers the limits of the remote's CONNACK to those of the settings.
fn narrow(limits: &mut Limits, settings: &MqttBridgeSettings) {
    limits.inflight_max = limits
        .inflight_max
        .min(settings.inflight_max.unwrap_or(INFLIGHT_DEFAULT));
    if settings.inflight_max.is_none() && !limits.version.is_v5() {
        limits.qos2_inflight_max = MQTT3_QOS2_INFLIGHT;
    }
    limits.qos_max = limits.qos_max.min(settings.qos_max);
    limits.retain &= settings.retain;
    limits.packet_bytes_max = limits
        .packet_bytes_max
        .min(settings.packet_bytes_max.unwrap_or(u32::MAX));
}

/// Reads the files that a connection needs.
pub(super) fn check_files(settings: &MqttBridgeSettings) -> anyhow::Result<()> {
    if settings.endpoints.iter().any(|endpoint| endpoint.is_tls) {
        tls_config(settings)?;
    }
    password(settings).map(drop)
}

fn password(settings: &MqttBridgeSettings) -> anyhow::Result<Option<String>> {
    let password = match (&settings.password_file, &settings.password) {
        (Some(path), _) => {
            side_file::read_secret("password-file", path).map_err(anyhow::Error::msg)?
        }
        (None, Some(password)) => password.expose().to_owned(),
        (None, None) => return Ok(None),
    };
    ensure!(
        password.len() <= usize::from(u16::MAX),
        "the password is longer than 65,535 bytes; check password-file"
    );
    Ok(Some(password))
}

fn tls_config(settings: &MqttBridgeSettings) -> anyhow::Result<Arc<rustls::ClientConfig>> {
    let identity = settings
        .identity
        .as_ref()
        .map(|(chain, key)| (&**chain, &**key));
    let mut config =
        tls::client(settings.ca_cert.as_deref(), identity).context("check the files in tls")?;
    Arc::make_mut(&mut config).alpn_protocols = settings
        .alpn
        .iter()
        .map(|name| name.clone().into_bytes())
        .collect();
    Ok(config)
}

fn tls_failure(error: &io::Error) -> anyhow::Error {
    if let Some(why) = tls::explain_untrusted_certificate(error) {
        return anyhow!(why);
    }
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(alert)) => anyhow!(
            "the remote refuses TLS ({alert:?}); check the certificate in tls.client-cert, and tls.alpn"
        ),
        _ => anyhow!("the TLS handshake failed; check that the port in address speaks TLS"),
    }
}

fn no_connack(error: &io::Error, endpoint: &Endpoint) -> anyhow::Error {
    let suspect = if endpoint.is_tls {
        "the certificate in tls.client-cert"
    } else {
        "the scheme and port in address"
    };
    match error.kind() {
        // in TLS 1.3 the verdict on a client certificate follows the handshake
        io::ErrorKind::InvalidData => tls_failure(error),
        io::ErrorKind::TimedOut => {
            anyhow!("CONNECT got no answer; check the network, and the port in address")
        }
        _ => anyhow!(
            "closed without CONNACK; check {suspect}; cloud services may need try-private: false and notifications: false, and old brokers protocol: 3.1.1"
        ),
    }
}

/// The next step after a CONNACK or DISCONNECT with this code.
pub(super) const fn advice(reason: ReasonCode) -> &'static str {
    match reason {
        ReasonCode::BAD_USER_NAME_OR_PASSWORD | ReasonCode::NOT_AUTHORIZED => {
            "check username, the password, and that user's permissions at the remote"
        }
        ReasonCode::UNSUPPORTED_PROTOCOL_VERSION => "choose another protocol",
        ReasonCode::CLIENT_IDENTIFIER_NOT_VALID | ReasonCode::SESSION_TAKEN_OVER => {
            "choose a client-id that no other client of the remote has"
        }
        ReasonCode::TOPIC_NAME_INVALID => "check the prefixes, or set notifications: false",
        ReasonCode::MESSAGE_RATE_TOO_HIGH | ReasonCode::QUOTA_EXCEEDED => {
            "set or lower rate and rate-bytes"
        }
        ReasonCode::USE_ANOTHER_SERVER | ReasonCode::SERVER_MOVED => {
            "add the other server to address"
        }
        ReasonCode::QOS_NOT_SUPPORTED => "lower max-qos",
        ReasonCode::RETAIN_NOT_SUPPORTED => "set retain: false",
        ReasonCode::PACKET_TOO_LARGE => "set max-packet-size",
        _ => "if this lasts, see the remote's log",
    }
}
