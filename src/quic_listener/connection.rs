// SPDX-License-Identifier: Apache-2.0
//! One QUIC connection: its handshake, and a socket on a shard for each of its streams.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use corqtt_port::lane::Sender;
use corqtt_shards::{Limited, Relayed, ToShard};
use corqtt_transport::TransportError;
use quinn::{Connecting, ConnectionError, VarInt};
use rustls::pki_types::CertificateDer;
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::stream;

/// A listener's way to the shards, which take its streams in turn.
pub(super) struct Shards {
    inboxes: Vec<Sender<ToShard>>,
    listener: u16,
    next: AtomicUsize,
}

impl Shards {
    /// `listener` is the listener's place in the shards' configuration.
    pub(super) const fn new(inboxes: Vec<Sender<ToShard>>, listener: u16) -> Self {
        Self {
            inboxes,
            listener,
            next: AtomicUsize::new(0),
        }
    }

    /// Counts and logs a connection that a limit ended.
    pub(super) fn limited(&self, remote: SocketAddr, limit: Limited) {
        self.send(remote, Relayed::Limited(limit));
    }

    /// Counts and logs a handshake that failed.
    pub(super) fn failed(&self, remote: SocketAddr, error: &ConnectionError) {
        let error = rustls::Error::General(format!("QUIC handshake: {error}"));
        self.send(remote, Relayed::Failed(TransportError::Tls(error.into())));
    }

    /// Gives a shard one end of a new socket pair, and returns the other.
    fn connect(&self, connection: &quinn::Connection) -> io::Result<UnixStream> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        theirs.set_nonblocking(true)?;
        let ours = UnixStream::from_std(ours)?;
        let stream = Relayed::Stream {
            listener: self.listener,
            socket: theirs.into(),
            certificate: client_certificate(connection),
        };
        self.send(connection.remote_address(), stream);
        Ok(ours)
    }

    fn send(&self, remote: SocketAddr, relayed: Relayed) {
        let shard = self.next.fetch_add(1, Ordering::Relaxed) % self.inboxes.len();
        self.inboxes[shard].push(ToShard::Relayed(Box::new((remote, relayed))));
    }
}

fn client_certificate(connection: &quinn::Connection) -> Option<Box<[u8]>> {
    let identity = connection.peer_identity()?;
    let chain = identity.downcast_ref::<Vec<CertificateDer<'static>>>()?;
    chain.first().map(|own| own.as_ref().into())
}

/// A connection whose handshake has begun.
pub(super) struct Connection {
    pub(super) handshake: Connecting,
    /// Held while the connection has no stream.
    pub(super) slot: OwnedSemaphorePermit,
    /// For the handshake, and for any time without a stream.
    pub(super) timeout: Duration,
    pub(super) shards: Arc<Shards>,
}

impl Connection {
    /// Runs until the connection ends, or has been without a stream for too long.
    pub(super) async fn serve(self, mut stopped: watch::Receiver<bool>) {
        let (shards, remote) = (self.shards, self.handshake.remote_address());
        // No stream is accepted before the handshake is complete, so replayed early data has no effect.
        let connection = match timeout(self.timeout, self.handshake).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => return shards.failed(remote, &error),
            Err(_) => return shards.limited(remote, Limited::ConnectTimeout),
        };
        let slots = self.slot.semaphore().clone();
        let mut slot = Some(self.slot);
        let mut streams = JoinSet::new();
        let mut had_stream = false;
        loop {
            tokio::select! {
                accepted = connection.accept_bi() => {
                    let Ok((send, receive)) = accepted else { break };
                    let Ok(socket) = shards.connect(&connection) else {
                        shards.limited(remote, Limited::Descriptors);
                        continue;
                    };
                    streams.spawn(stream::relay(send, receive, socket));
                    drop(slot.take());
                    had_stream = true;
                }
                Some(_) = streams.join_next() => {
                    if streams.is_empty() {
                        slot = slots.clone().try_acquire_owned().ok();
                        if slot.is_none() {
                            break;
                        }
                    }
                }
                () = sleep(self.timeout), if streams.is_empty() => {
                    if !had_stream {
                        shards.limited(remote, Limited::ConnectTimeout);
                    }
                    break;
                }
                _ = stopped.changed() => break,
            }
        }
        // What a client sent before it closed the connection still goes to the shard.
        streams.join_all().await;
        connection.close(VarInt::from_u32(0), b"");
    }
}
