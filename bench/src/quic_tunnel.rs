// SPDX-License-Identifier: Apache-2.0

//! A QUIC client for every scenario: each TCP connection to the tunnel continues as a QUIC connection with one stream.
//!
//! The tunnel is a process of its own, so a broker's CPU time and memory are measured as with any other client.
//! Latency and rates include the extra hop.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connecting, Endpoint, VarInt};
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::args::Args;
use crate::{target, tls};

/// UDP sockets that connections take in turn. The receive buffer of a single one would overflow.
const SOCKETS: usize = 64;
const BACKLOG: u32 = 4096;
/// Twice the broker's default `connect-timeout`. If its CONNECTION_CLOSE is lost, a handshake would otherwise go on for the
/// whole idle timeout after the last packet.
const HANDSHAKE_MAX: Duration = Duration::from_secs(20);

/// Prints the TCP address, and runs until the process is killed.
pub(crate) fn run(args: &Args) -> Result<bool> {
    let broker = address(args, "to")?;
    let ca = args.text("ca").context("--ca=FILE is missing")?;
    let mut tls = Arc::unwrap_or_clone(tls::client_config(Path::new(ca), None)?);
    tls.alpn_protocols = vec![b"mqtt".to_vec()];
    let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    target::pin(&args.cpus("cpu")?)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let listener = listen(address(args, "listen")?)?;
        let any = match broker {
            SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
            SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
        };
        let endpoints = (0..SOCKETS).map(|_| Endpoint::client(any));
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        println!("{}", listener.local_addr()?);
        for endpoint in endpoints.iter().cycle() {
            let (client, _) = listener.accept().await?;
            let handshake = endpoint.connect_with(config.clone(), broker, tls::SERVER_NAME)?;
            // A failure closes the TCP connection, which is how the scenario learns of it.
            tokio::spawn(carry(client, handshake));
        }
        Ok(true)
    })
}

fn address(args: &Args, flag: &str) -> Result<SocketAddr> {
    let found = args.text(flag).and_then(|text| text.to_socket_addrs().ok());
    found
        .and_then(|mut addresses| addresses.next())
        .with_context(|| format!("--{flag} wants host:port"))
}

fn listen(address: SocketAddr) -> Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket
        .bind(address)
        .with_context(|| format!("cannot listen on {address}"))?;
    Ok(socket.listen(BACKLOG)?)
}

async fn carry(mut client: TcpStream, handshake: Connecting) -> Result<()> {
    client.set_nodelay(true)?;
    let connection = timeout(HANDSHAKE_MAX, handshake).await??;
    let (mut send, mut receive) = connection.open_bi().await?;
    let (mut from_client, mut to_client) = client.split();
    let up = async {
        let _ = copy(&mut from_client, &mut send).await;
        let _ = send.finish();
        // Closing with unread bytes would reset the TCP connection, and discard the broker's last packets.
        let _ = copy(&mut from_client, &mut sink()).await;
        Ok(())
    };
    let down = async {
        copy(&mut receive, &mut to_client).await?;
        to_client.shutdown().await
    };
    let carried = tokio::try_join!(up, down);
    connection.close(VarInt::from_u32(0), b"");
    carried?;
    Ok(())
}
