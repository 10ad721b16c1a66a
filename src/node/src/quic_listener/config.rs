// SPDX-License-Identifier: Apache-2.0
//! The TLS and transport parameters that a QUIC listener offers.

use std::sync::Arc;
use std::time::Duration;

use corqtt_quic::ConnectionIds;
use corqtt_settings::TlsSettings;
use corqtt_shards::Listener;
use corqtt_transport::tls::Terms;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{EndpointConfig, ServerConfig, TransportConfig, VarInt};
use rustls::server::ServerSessionMemoryCache;
use rustls::version::TLS13;

use super::session::Sessions;

const ALPN: &[u8] = b"mqtt";
/// MQTT connections on one QUIC connection.
const STREAMS_MAX: u32 = 100;
/// Received bytes that no shard has read, per stream and per connection.
const STREAM_WINDOW_BYTES: u32 = 128 << 10;
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 512 << 10;
/// Unacknowledged bytes per connection. When a network fails, each of its subscribers holds this much at once.
const SEND_WINDOW_BYTES: u64 = 128 << 10;
/// Above one and a half times the longest MQTT keep-alive. The client's own idle timeout counts if it is shorter.
const IDLE_TIMEOUT: Duration = Duration::from_secs(28 * 3600);
/// TLS sessions that can be resumed. rustls takes early data only for sessions that the server stores.
const SESSIONS_MAX: usize = 16 * 1024;
/// Handshakes that wait to be looked at, and the bytes of all their packets.
const INCOMING_MAX: usize = 4096;
const INCOMING_BYTES_MAX: u64 = 8 << 20;

/// Derives the key for stateless resets from the listener's private key, so that a restarted broker can tell the clients of
/// its previous process that their connections are gone. They would otherwise wait for their idle timeout.
pub(super) fn endpoint(
    node_name: &str,
    listener: &Listener,
    tls: &TlsSettings,
) -> anyhow::Result<EndpointConfig> {
    let (_, key) = corqtt_tls::chain_and_key(&tls.server_cert, &tls.server_key)?;
    let name = format!("{node_name} {}", listener.bound.place);
    Ok(ConnectionIds::lasting_endpoint(key.secret_der(), &name))
}

/// The parameters for new connections, with the certificates of `terms`.
pub(super) fn server(terms: &Terms, zero_rtt: bool) -> anyhow::Result<ServerConfig> {
    let tls = QuicServerConfig::try_from(tls(terms, zero_rtt)?)?;
    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
        .send_window(SEND_WINDOW_BYTES)
        .max_idle_timeout(Some(IDLE_TIMEOUT.try_into()?));
    let mut server = ServerConfig::with_crypto(Arc::new(Sessions(Arc::new(tls))));
    server
        .transport_config(Arc::new(transport))
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size_total(INCOMING_BYTES_MAX);
    Ok(server)
}

fn tls(terms: &Terms, zero_rtt: bool) -> Result<rustls::ServerConfig, rustls::Error> {
    let provider = terms.config.crypto_provider().clone();
    let builder =
        rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
    let builder = match &terms.clients {
        Some(clients) => builder.with_client_cert_verifier(clients.clone()),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(terms.config.cert_resolver.clone());
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.session_storage = ServerSessionMemoryCache::new(SESSIONS_MAX);
    // A resumed session would not notice that its client's certificate has expired.
    config.send_tls13_tickets = usize::from(terms.clients.is_none());
    config.max_early_data_size = if zero_rtt { u32::MAX } else { 0 };
    Ok(config)
}
