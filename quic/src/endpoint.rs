// SPDX-License-Identifier: Apache-2.0
//! The socket of a node's links: dials peers and hears who dials.

use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    ClientConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, ServerConfig, TransportConfig,
    VarInt,
};

use quinn_proto::HashedConnectionIdGenerator;
use ring::hmac;

use crate::error::{LEAVING_REASON, LinkError, REFUSED};
use crate::handshake_slots::{HANDSHAKE_SLOTS_MAX, HandshakeSlot, HandshakeSlots};
use crate::identity::Identity;
use crate::link::{Arrivals, Link, read_short, write_short};

/// A link is over when nothing comes for so long; each end says something three times within it.
pub const SILENCE_MAX: Duration = Duration::from_secs(3);
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// Between two answers to packets of links that are over.
const RESET_INTERVAL: Duration = Duration::from_millis(1);
/// What may be on its way in a stream, or has come and is not read (bytes). 1 GB/s at a round trip of 1 ms takes half of it. A
/// link takes so much memory for each stream that is not read: 16 MiB if the peer has eight shards.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// That of a whole link (bytes). A stream is not read while its shard has too much to do: if all of them together could take
/// this, raft's requests would wait for the shards, and a node would lose its lease.
const LINK_WINDOW_BYTES: u32 = 80 * STREAM_WINDOW_BYTES;
/// Ordered streams of a link, one per shard of its dialer, at most.
const SHARDS_MAX: u32 = 64;
// new room is told only when it is an eighth of the window
const _: () = assert!(LINK_WINDOW_BYTES / 8 * 7 > SHARDS_MAX * STREAM_WINDOW_BYTES);
/// Packets are as large as the network takes them, up to this: quinn gives the kernel ten at once, and that takes 65,507 bytes.
const PACKET_BYTES_MAX: u16 = 65_507 / 10;
/// Streams of a link that its dialer has open: one per shard, and requests.
const STREAMS_MAX: u32 = 1024;
/// How long a handshake and a hello, or a dial, may take.
const GREETING_MAX: Duration = Duration::from_secs(5);
/// What is kept of a stranger's packets before the handshake begins (bytes).
const EARLY_BYTES_MAX: u64 = 16 << 10;
/// A hello or its answer (bytes).
const HELLO_BYTES_MAX: usize = 4 << 10;

/// The close code of an end that goes on purpose.
const LEAVING: VarInt = VarInt::from_u32(0);

/// The socket of all links of a node.
#[derive(Debug)]
pub struct Endpoint {
    quinn: quinn::Endpoint,
    /// For the next dial, with the name that peers are dialled as.
    client: Mutex<(ClientConfig, String)>,
    slots: HandshakeSlots,
}

impl Endpoint {
    /// Takes a bound socket. To be called, and used, inside a tokio runtime with IO and time.
    ///
    /// # Errors
    /// When the socket cannot be used.
    pub fn new(socket: UdpSocket, identity: &Identity) -> Result<Self, LinkError> {
        let (config, server) = (endpoint_config(identity), Some(server_config(identity)));
        let runtime = Arc::new(quinn::TokioRuntime);
        let quinn = quinn::Endpoint::new(config, server, socket, runtime)?;
        Ok(Self::over(quinn, identity))
    }

    /// Takes a socket of a simulation, and draws what it draws from a seed.
    ///
    /// # Errors
    /// Never: its socket is as good as any.
    #[cfg(feature = "doubles")]
    pub fn simulated(
        socket: Arc<crate::doubles::Socket>,
        seed: [u8; 32],
        identity: &Identity,
    ) -> Result<Self, LinkError> {
        let (mut config, server) = (endpoint_config(identity), Some(server_config(identity)));
        config.rng_seed(Some(seed));
        let runtime = Arc::new(quinn::TokioRuntime);
        let quinn = quinn::Endpoint::new_with_abstract_socket(config, server, socket, runtime)?;
        Ok(Self::over(quinn, identity))
    }

    fn over(quinn: quinn::Endpoint, identity: &Identity) -> Self {
        Self {
            quinn,
            client: Mutex::new((client_config(identity), identity.name())),
            slots: HandshakeSlots::default(),
        }
    }

    /// Takes another identity for the links to come; those that are there stay.
    pub fn set_identity(&self, identity: &Identity) {
        self.quinn.set_server_config(Some(server_config(identity)));
        *self.client.lock().unwrap_or_else(PoisonError::into_inner) =
            (client_config(identity), identity.name());
    }

    /// Where peers reach it.
    ///
    /// # Errors
    /// When the socket is broken.
    pub fn address(&self) -> Result<SocketAddr, LinkError> {
        Ok(self.quinn.local_addr()?)
    }

    /// Dials a peer, and says who this node is (at most 4 KiB).
    ///
    /// # Errors
    /// When nobody answers within 3 s, an end does not know the other's identity, or the peer refuses.
    pub async fn dial(&self, address: SocketAddr, hello: &[u8]) -> Result<Link, LinkError> {
        tokio::time::timeout(GREETING_MAX, self.greet(address, hello))
            .await
            .unwrap_or(Err(LinkError::Ended))
    }

    async fn greet(&self, address: SocketAddr, hello: &[u8]) -> Result<Link, LinkError> {
        let (config, name) = self
            .client
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let connecting = self
            .quinn
            .connect_with(config, address, &name)
            .map_err(LinkError::Address)?;
        let connection = connecting.await?;
        let (mut send, mut recv) = connection.open_bi().await?;
        write_short(&mut send, hello).await?;
        send.finish()?;
        let sent_at = tokio::time::Instant::now();
        let answer = match read_short(&mut recv, "an answer to a hello", HELLO_BYTES_MAX).await {
            Ok(answer) => answer,
            // a refusal ends the link: its reason says more than the end of the stream
            Err(LinkError::Ended) => return Err(connection.closed().await.into()),
            Err(error) => return Err(error),
        };
        // this process may have stood still with the answer in its socket: the peer has given the link up, and cannot say so
        if sent_at.elapsed() >= SILENCE_MAX {
            return Err(LinkError::Ended);
        }
        Ok(Link::new(connection, answer))
    }

    /// The next one that dials this node; `None` once the endpoint is closed. The rest is to be done beside the next call:
    /// a stranger takes his time.
    ///
    /// Before it costs anything a caller has shown that he is where he says (RFC 9000, section 8.1.2).
    pub async fn accept(&self) -> Option<Caller> {
        loop {
            let incoming = self.quinn.accept().await?;
            if !incoming.remote_address_validated() && incoming.may_retry() {
                // it may, so it does
                let _ = incoming.retry();
                continue;
            }
            let slot = self.slots.take(incoming.remote_address().ip());
            return Some(Caller { incoming, slot });
        }
    }

    /// Ends all links, and waits until the peers were told.
    pub async fn close(&self) {
        self.quinn.close(LEAVING, LEAVING_REASON);
        self.quinn.wait_idle().await;
    }
}

/// Somebody who dials; nothing is known of him but where he is.
#[derive(Debug)]
pub struct Caller {
    incoming: quinn::Incoming,
    slot: HandshakeSlot,
}

impl Caller {
    /// Where he is.
    #[must_use]
    pub fn remote(&self) -> SocketAddr {
        self.incoming.remote_address()
    }

    /// Goes through the handshake, and hears who he is.
    ///
    /// # Errors
    /// When he does not know the identity, or says no hello, within 5 s, or others need his place.
    pub async fn handshake(self) -> Result<PendingLink, LinkError> {
        let Self { incoming, slot } = self;
        let greeting = async {
            let connection = incoming.accept()?.await?;
            let (send, mut recv) = connection.accept_bi().await?;
            let hello = read_short(&mut recv, "a hello", HELLO_BYTES_MAX).await?;
            Ok::<_, LinkError>(PendingLink {
                connection,
                send,
                hello,
            })
        };
        let handshake = slot.prove(tokio::time::timeout(GREETING_MAX, greeting));
        let handshake = handshake.await.and_then(Result::ok);
        handshake.unwrap_or(Err(LinkError::Ended))
    }
}

/// A peer that has proved its identity and said its hello.
#[derive(Debug)]
pub struct PendingLink {
    connection: quinn::Connection,
    send: quinn::SendStream,
    hello: Bytes,
}

impl PendingLink {
    /// What it says of itself.
    #[must_use]
    pub fn hello(&self) -> &[u8] {
        &self.hello
    }

    /// Where it is.
    #[must_use]
    pub fn remote(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    /// Lets it in, with what this node says of itself (at most 4 KiB).
    ///
    /// # Errors
    /// When it is gone.
    pub async fn admit(mut self, answer: &[u8]) -> Result<Arrivals, LinkError> {
        write_short(&mut self.send, answer).await?;
        self.send.finish()?;
        Ok(Arrivals::new(self.connection))
    }

    /// Sends it away, and tells it why.
    pub fn refuse(self, reason: &str) {
        self.connection.close(REFUSED, reason.as_bytes());
    }
}

/// A peer whose link was to a former process of this node hears so with its next packet, and dials again. It would wait for
/// [`SILENCE_MAX`] otherwise.
fn endpoint_config(identity: &Identity) -> EndpointConfig {
    let reset = identity.reset();
    let made = hmac::sign(reset, b"connection ids");
    let (ids, _) = made.as_ref().as_chunks();
    let ids = ids.first().copied().map_or(0, u64::from_le_bytes);
    let mut config = EndpointConfig::new(Arc::new(reset.clone()));
    config
        .cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)))
        // a peer may have several, and each says something once and then not for long. An answer is smaller than its cause
        .min_reset_interval(RESET_INTERVAL)
        .max_udp_payload_size(PACKET_BYTES_MAX)
        .expect("QUIC's packets may be so large");
    config
}

fn transport() -> Arc<TransportConfig> {
    let mut transport = TransportConfig::default();
    let idle = IdleTimeout::try_from(SILENCE_MAX).expect("seconds are milliseconds of 62 bits");
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(PACKET_BYTES_MAX);
    transport
        .mtu_discovery_config(Some(discovery))
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_concurrent_bidi_streams(STREAMS_MAX.into())
        .max_concurrent_uni_streams(0u8.into())
        .stream_receive_window(STREAM_WINDOW_BYTES.into())
        .receive_window(LINK_WINDOW_BYTES.into())
        .send_window(u64::from(LINK_WINDOW_BYTES))
        .datagram_receive_buffer_size(None);
    Arc::new(transport)
}

fn server_config(identity: &Identity) -> ServerConfig {
    let tls = QuicServerConfig::try_from(identity.server()).expect("an identity speaks TLS 1.3");
    let mut config = ServerConfig::with_crypto(Arc::new(tls));
    config
        .transport_config(transport())
        .max_incoming(HANDSHAKE_SLOTS_MAX)
        .incoming_buffer_size(EARLY_BYTES_MAX)
        .incoming_buffer_size_total(EARLY_BYTES_MAX * HANDSHAKE_SLOTS_MAX as u64);
    config
}

fn client_config(identity: &Identity) -> ClientConfig {
    let tls = QuicClientConfig::try_from(identity.client()).expect("an identity speaks TLS 1.3");
    let mut config = ClientConfig::new(Arc::new(tls));
    config.transport_config(transport());
    config
}
