// SPDX-License-Identifier: Apache-2.0
//! One UDP socket: decides which handshakes are taken, and closes all connections at the end.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corqtt_shards::{Certificates, Limited, Limits, Listener};
use corqtt_transport::tls::Terms;
use quinn::{EndpointConfig, Incoming, ServerConfig, TokioRuntime, VarInt};
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;

use super::config;
use super::connection::{Connection, Shards};
use super::memory::MemoryLimit;
use super::stream::LINGER;
use super::unused::Unused;

/// How long clients get at shutdown to acknowledge the close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A QUIC listener on one address.
pub(super) struct Endpoint {
    quinn: quinn::Endpoint,
    certificates: Arc<Certificates>,
    /// The parameters for new connections, and the certificates that they were made from.
    current: (Arc<Terms>, Arc<ServerConfig>),
    zero_rtt: bool,
    connect_timeout: Duration,
    memory: MemoryLimit,
    unused: Arc<Unused>,
    shards: Arc<Shards>,
}

impl Endpoint {
    /// Must be called within the runtime that will serve it.
    pub(super) fn open(
        listener: &Listener,
        endpoint: EndpointConfig,
        zero_rtt: bool,
        limits: &Limits,
        memory: MemoryLimit,
        shards: Arc<Shards>,
    ) -> anyhow::Result<Self> {
        let certificates = listener.certificates.clone().context("no certificate")?;
        let terms = certificates.current();
        let server = config::server(&terms, zero_rtt)?;
        let quinn = quinn::Endpoint::new(
            endpoint,
            Some(server.clone()),
            listener.bound.udp_socket()?,
            Arc::new(TokioRuntime),
        )?;
        Ok(Self {
            quinn,
            certificates,
            current: (terms, Arc::new(server)),
            zero_rtt,
            connect_timeout: limits.connect_timeout,
            memory,
            unused: Unused::new(limits.connections_per_ip_max),
            shards,
        })
    }

    /// Accepts connections until `stopped` turns true.
    pub(super) async fn serve(mut self, mut stopped: watch::Receiver<bool>) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                Some(incoming) = self.quinn.accept() => {
                    if let Some(connection) = self.admit(incoming) {
                        connections.spawn(connection.serve(stopped.clone()));
                        // Each handshake costs a signature. In a flood of them, connected clients still get their turn.
                        yield_now().await;
                    }
                }
                Some(_) = connections.join_next() => {}
                _ = stopped.changed() => break,
            }
        }
        // The shards have closed their sockets; their DISCONNECT packets may still be on the way.
        let _ = timeout(LINGER, connections.join_all()).await;
        self.quinn.close(VarInt::from_u32(0), b"shutting down");
        let _ = timeout(CLOSE_TIMEOUT, self.quinn.wait_idle()).await;
    }

    /// Begins a handshake if there is room. Neither a retry nor a refusal costs a signature.
    fn admit(&mut self, incoming: Incoming) -> Option<Connection> {
        let is_validated = incoming.remote_address_validated();
        if !is_validated && incoming.may_retry() && self.unused.is_busy() {
            let _ = incoming.retry();
            return None;
        }
        let remote = incoming.remote_address();
        let slot = if self.memory.has_room(self.quinn.open_connections()) {
            self.unused.take(is_validated.then(|| remote.ip()))
        } else {
            Err(Limited::MemoryConnections)
        };
        let slot = match slot {
            Ok(slot) => slot,
            Err(limit) => {
                self.shards.limited(remote, limit);
                incoming.refuse();
                return None;
            }
        };
        match incoming.accept_with(self.server_config()) {
            Ok(handshake) => Some(Connection {
                handshake,
                slot,
                unused: self.unused.clone(),
                timeout: self.connect_timeout,
                shards: self.shards.clone(),
            }),
            Err(error) => {
                self.shards.failed(remote, &error);
                None
            }
        }
    }

    /// Follows a reload of the certificates.
    fn server_config(&mut self) -> Arc<ServerConfig> {
        let terms = self.certificates.current();
        if !Arc::ptr_eq(&terms, &self.current.0) {
            match config::server(&terms, self.zero_rtt) {
                Ok(server) => self.current.1 = Arc::new(server),
                Err(error) => {
                    log::error!(error:% = error; "the QUIC listener keeps its old certificates");
                }
            }
            self.current.0 = terms;
        }
        self.current.1.clone()
    }
}
