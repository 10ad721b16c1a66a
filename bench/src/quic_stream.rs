// SPDX-License-Identifier: Apache-2.0

//! A bare QUIC stream over loopback: the floor for the CPU time that a link between nodes adds to a message.
//!
//! Both ends run on this thread. They use the packet size and the stream window of the broker's links.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join;
use quinn::{
    ClientConfig, Connection, Endpoint, EndpointConfig, MtuDiscoveryConfig, ServerConfig,
    TokioRuntime, TransportConfig,
};
use rustls::RootCertStore;
use rustls::pki_types::PrivatePkcs8KeyDer;

use crate::clock;
use crate::cost::Cost;
use crate::tls::SERVER_NAME;

const PACKET_BYTES_MAX: u16 = 6547;
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// About what one turn of a busy shard gives a link.
const WRITE_BYTES: usize = 64 << 10;

pub(crate) struct Outcome {
    pub(crate) per_s: f64,
    pub(crate) cpu_ns_per_message: f64,
}

/// Sends messages of `message_bytes` for `for_ns`, many in each write.
pub(crate) fn run(message_bytes: usize, for_ns: u64) -> Result<Outcome> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(async {
        let (sender, receiver) = connect().await?;
        let cost = Cost::new(std::process::id());
        let (cpu_before, started_ns) = (cost.cpu_ns()?, clock::now_ns());
        let sending = send(&sender, started_ns + for_ns);
        let (sent, received) = try_join(sending, receive(&receiver)).await?;
        ensure!(sent == received, "{received} of {sent} bytes arrived");
        let messages = received as f64 / message_bytes as f64;
        Ok(Outcome {
            per_s: messages / clock::seconds(clock::now_ns() - started_ns),
            cpu_ns_per_message: cost.cpu_ns()?.saturating_sub(cpu_before) as f64 / messages,
        })
    })
}

/// Returns both ends of a new connection.
async fn connect() -> Result<(Connection, Connection)> {
    let identity = rcgen::generate_simple_self_signed([SERVER_NAME.to_owned()])?;
    let certificate = identity.cert.der();
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone())?;

    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(PACKET_BYTES_MAX);
    let mut transport = TransportConfig::default();
    transport
        .mtu_discovery_config(Some(discovery))
        .stream_receive_window(STREAM_WINDOW_BYTES.into());
    let transport = Arc::new(transport);
    let mut server = ServerConfig::with_single_cert(vec![certificate.clone()], key.into())?;
    server.transport_config(Arc::clone(&transport));
    let mut client = ClientConfig::with_root_certificates(Arc::new(roots))?;
    client.transport_config(transport);

    let (from, to) = (endpoint(None)?, endpoint(Some(server))?);
    let connecting = from.connect_with(client, to.local_addr()?, SERVER_NAME)?;
    let incoming = to.accept().await.context("the endpoint is closed")?;
    Ok(try_join(connecting, incoming.accept()?).await?)
}

fn endpoint(server: Option<ServerConfig>) -> Result<Endpoint> {
    let mut config = EndpointConfig::default();
    config.max_udp_payload_size(PACKET_BYTES_MAX)?;
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    let runtime = Arc::new(TokioRuntime);
    Ok(Endpoint::new(config, server, socket, runtime)?)
}

/// Returns the number of bytes sent.
async fn send(connection: &Connection, until_ns: u64) -> Result<usize> {
    let (mut stream, mut sent) = (connection.open_uni().await?, 0);
    let batch = vec![b'x'; WRITE_BYTES];
    while sent == 0 || clock::now_ns() < until_ns {
        stream.write_all(&batch).await?;
        sent += batch.len();
    }
    stream.finish()?;
    Ok(sent)
}

/// Returns the number of bytes received.
async fn receive(connection: &Connection) -> Result<usize> {
    let (mut stream, mut received) = (connection.accept_uni().await?, 0);
    while let Some(chunk) = stream.read_chunk(usize::MAX, true).await? {
        received += chunk.bytes.len();
    }
    Ok(received)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_run_carries_one_write() {
        let outcome = run(64, 0).expect("all bytes arrive");
        assert!(outcome.per_s > 0.0);
    }
}
