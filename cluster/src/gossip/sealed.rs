// SPDX-License-Identifier: Apache-2.0
//! The TCP transport for memberlist's full-state exchange: mutual TLS 1.3, completed before memberlist reads a byte.
//!
//! memberlist encrypts its messages too, but it reads a message's length before it authenticates the sender, and allocates
//! up to 4 GiB for it. TLS keeps unauthenticated callers from getting that far. Handshakes run concurrently, so a slow one
//! delays no other.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::locks::lock;
use corqtt_quic::HandshakeSlots;
use memberlist::agnostic::tokio::TokioRuntime;
use memberlist::net::stream_layer::{Listener, PromisedStream, StreamLayer};
use memberlist::proto::{ProtoReader, ProtoWriter};
use memberlist::transport::Connection;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Accepting pauses for this long after an error, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Called for each incoming TCP connection whose handshake TLS refuses at either end, and not for one that only breaks off.
pub type OnStranger = Arc<dyn Fn(SocketAddr, &io::Error) + Send + Sync>;

/// This node's TLS configuration, and the callback for refused callers.
#[derive(Clone, derive_more::Debug)]
#[debug("Terms {{ .. }}")]
pub(super) struct TlsSettings {
    pub(super) server: Arc<ServerConfig>,
    pub(super) client: Arc<ClientConfig>,
    pub(super) name: ServerName<'static>,
    pub(super) on_stranger: OnStranger,
}

#[derive(Debug)]
pub(super) struct Sealed(Current);

/// The current TLS configuration. A change does not affect established connections.
pub(super) type Current = Arc<std::sync::Mutex<TlsSettings>>;

impl StreamLayer for Sealed {
    type Runtime = TokioRuntime;
    type Listener = SealedListener;
    type Stream = SealedStream;
    type Options = Current;

    async fn new(tls: Current) -> io::Result<Self> {
        Ok(Self(tls))
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<SealedStream> {
        let connecting = async {
            let stream = TcpStream::connect(address).await?;
            let local = stream.local_addr()?;
            let tls = lock(&self.0).clone();
            let connector = TlsConnector::from(tls.client);
            let stream = connector.connect(tls.name, stream).await?;
            Ok(SealedStream::new(stream.into(), local, address))
        };
        timeout(HANDSHAKE_MAX, connecting)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    async fn bind(&self, address: SocketAddr) -> io::Result<SealedListener> {
        let listener = TcpListener::bind(address).await?;
        let local = listener.local_addr()?;
        let (sender, admitted) = mpsc::channel(1);
        let accepting = tokio::spawn(accept(listener, local, self.0.clone(), sender));
        Ok(SealedListener {
            admitted: Mutex::new(admitted),
            local,
            accepting,
        })
    }

    /// Returns false despite TLS, so that memberlist encrypts streams too. Its check that incoming messages are encrypted
    /// applies to streams as well as packets.
    fn is_secure() -> bool {
        false
    }
}

async fn accept(
    listener: TcpListener,
    local: SocketAddr,
    current: Current,
    sender: mpsc::Sender<SealedStream>,
) {
    let slots = HandshakeSlots::default();
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let slot = slots.take(from.ip());
        let tls = lock(&current).clone();
        let handshake = TlsAcceptor::from(tls.server).accept(stream);
        let (sender, on_stranger) = (sender.clone(), tls.on_stranger);
        tokio::spawn(async move {
            let shaken = slot.prove(timeout(HANDSHAKE_MAX, handshake)).await;
            let shaken = shaken.and_then(Result::ok);
            match shaken.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())) {
                // sending fails only when the listener has been dropped
                Ok(stream) => drop(
                    sender
                        .send(SealedStream::new(stream.into(), local, from))
                        .await,
                ),
                Err(error) if is_tls_refusal(&error) => on_stranger(from, &error),
                // a health probe hangs up, and a peer may stop or stall in the middle of a handshake
                Err(error) => {
                    log::debug!(address:% = from, error:% = error; "a handshake of gossip broke off");
                }
            }
        });
    }
}

fn is_tls_refusal(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|it| it.is::<rustls::Error>())
}

#[derive(Debug)]
pub(super) struct SealedListener {
    admitted: Mutex<mpsc::Receiver<SealedStream>>,
    local: SocketAddr,
    accepting: JoinHandle<()>,
}

impl Listener for SealedListener {
    type Stream = SealedStream;

    async fn accept(&self) -> io::Result<(SealedStream, SocketAddr)> {
        let admitted = self.admitted.lock().await.recv().await;
        let stream = admitted.ok_or(io::ErrorKind::NotConnected)?;
        let peer = stream.peer;
        Ok((stream, peer))
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }

    async fn shutdown(&self) -> io::Result<()> {
        self.accepting.abort();
        Ok(())
    }
}

impl Drop for SealedListener {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

/// A reader that supports peeking: peeked bytes are returned again by the next read.
#[derive(Debug)]
pub(super) struct Peeked<R> {
    reader: R,
    /// Bytes that were peeked and not yet consumed.
    ahead: Vec<u8>,
}

impl<R: AsyncRead + Unpin + Send> Peeked<R> {
    const fn new(reader: R) -> Self {
        Self {
            reader,
            ahead: Vec::new(),
        }
    }

    fn take(&mut self, into: &mut [u8]) -> usize {
        let count = self.ahead.len().min(into.len());
        into[..count].copy_from_slice(&self.ahead[..count]);
        self.ahead.drain(..count);
        count
    }

    async fn read_ahead(&mut self, count_max: usize) -> io::Result<usize> {
        let old = self.ahead.len();
        self.ahead.resize(old + count_max, 0);
        let read = self.reader.read(&mut self.ahead[old..]).await;
        self.ahead.truncate(old + *read.as_ref().unwrap_or(&0));
        read
    }
}

impl<R: AsyncRead + Unpin + Send + Sync> ProtoReader for Peeked<R> {
    async fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self.take(into) {
            0 => self.reader.read(into).await,
            count => Ok(count),
        }
    }

    async fn read_exact(&mut self, into: &mut [u8]) -> io::Result<()> {
        let count = self.take(into);
        self.reader.read_exact(&mut into[count..]).await?;
        Ok(())
    }

    /// Reads from the stream once, and only if no peeked bytes are buffered.
    async fn peek(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.ahead.is_empty() {
            self.read_ahead(into.len()).await?;
        }
        let count = self.ahead.len().min(into.len());
        into[..count].copy_from_slice(&self.ahead[..count]);
        Ok(count)
    }

    async fn peek_exact(&mut self, into: &mut [u8]) -> io::Result<()> {
        while self.ahead.len() < into.len() {
            if self.read_ahead(into.len() - self.ahead.len()).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        into.copy_from_slice(&self.ahead[..into.len()]);
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct Writer(WriteHalf<TlsStream<TcpStream>>);

impl ProtoWriter for Writer {
    async fn close(&mut self) -> io::Result<()> {
        self.0.shutdown().await
    }

    async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        write(&mut self.0, bytes).await
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.0.flush().await
    }
}

/// Writes and flushes, because TLS buffers what the socket had no room for.
async fn write(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}

#[derive(Debug)]
pub(super) struct SealedStream {
    stream: Peeked<TlsStream<TcpStream>>,
    local: SocketAddr,
    peer: SocketAddr,
}

impl SealedStream {
    const fn new(stream: TlsStream<TcpStream>, local: SocketAddr, peer: SocketAddr) -> Self {
        Self {
            stream: Peeked::new(stream),
            local,
            peer,
        }
    }
}

impl Connection for SealedStream {
    type Reader = Peeked<ReadHalf<TlsStream<TcpStream>>>;
    type Writer = Writer;

    fn split(self) -> (Self::Reader, Self::Writer) {
        let (reader, writer) = tokio::io::split(self.stream.reader);
        let ahead = self.stream.ahead;
        (Peeked { reader, ahead }, Writer(writer))
    }

    async fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.stream.read(into).await
    }

    async fn read_exact(&mut self, into: &mut [u8]) -> io::Result<()> {
        self.stream.read_exact(into).await
    }

    async fn peek(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.stream.peek(into).await
    }

    async fn peek_exact(&mut self, into: &mut [u8]) -> io::Result<()> {
        self.stream.peek_exact(into).await
    }

    async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        write(&mut self.stream.reader, bytes).await
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.stream.reader.flush().await
    }

    async fn close(&mut self) -> io::Result<()> {
        self.stream.reader.shutdown().await
    }
}

impl PromisedStream for SealedStream {
    type Instant = tokio::time::Instant;

    fn local_addr(&self) -> SocketAddr {
        self.local
    }

    fn peer_addr(&self) -> SocketAddr {
        self.peer
    }
}
