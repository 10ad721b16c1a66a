// SPDX-License-Identifier: Apache-2.0
//! The server's side of TLS 1.2 and 1.3, over rustls' unbuffered connection.
//!
//! In that form the caller owns the buffers for the socket's bytes. This module holds only the bytes of an incomplete record
//! or handshake message. While there are none, an established connection decrypts bytes where they were read. After an error
//! rustls is only asked for its alert, and gets no more input: it would expect the failed bytes once more, and panics
//! without them.

use std::fmt;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ServerConfig, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncryptError, InsufficientSizeError, UnbufferedStatus,
};
use rustls::{CertificateError, Error, InvalidMessage};

pub(crate) use self::chain::unpack_chain;
pub use self::chain::{RevocationCheck, pack_chain};
pub use self::failure::{HandshakeFailure, explain_refusal};
pub use self::record_size::max_fragment_size;
use self::record_size::{Request, align_messages};

mod chain;
mod failure;
mod record_size;
mod resumption;

/// The cryptography of all TLS connections: that of ring.
#[must_use]
#[expect(
    deprecated,
    reason = "the post-quantum provider needs aws-lc, which deny.toml bans"
)]
pub fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

/// A listener's TLS configuration. It is replaced as a whole when the certificates are reloaded.
#[derive(Debug)]
pub struct Terms {
    /// Certificate, versions and ticketer.
    pub config: Arc<ServerConfig>,
    /// The verifier of client certificates, if the listener asks for them. The same verifier as in `config`.
    pub clients: Option<Arc<dyn ClientCertVerifier>>,
    /// `None` if the listener has no revocation lists, and no reload has removed a certificate from its `ca-cert`.
    pub revocations: Option<Arc<dyn RevocationCheck>>,
}

/// A handshake or a record failed, or the keys are used up.
#[derive(Clone, Debug, PartialEq)]
pub enum TlsError {
    /// An error from rustls or the certificate verifier, or too much incomplete data. If rustls has an alert for the peer,
    /// the alert was appended to the output.
    Rustls(Error),
    /// No more records may be sent under this key.
    KeyExhausted,
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // rustls would print this cause in its Debug form
            Self::Rustls(Error::InvalidCertificate(CertificateError::Other(cause))) => {
                write!(f, "TLS: invalid peer certificate: {cause}")
            }
            Self::Rustls(Error::General(cause)) => write!(f, "TLS: {cause}"),
            Self::Rustls(error) if self.handshake_failure() == Some(HandshakeFailure::Rejected) => {
                write!(
                    f,
                    "TLS: {error} (the client rejects the listener's certificate; does it expect another host name?)"
                )
            }
            Self::Rustls(error) => write!(f, "TLS: {error}"),
            Self::KeyExhausted => f.write_str("TLS: the key has encrypted all that it may"),
        }
    }
}

impl std::error::Error for TlsError {}

impl From<Error> for TlsError {
    fn from(error: Error) -> Self {
        Self::Rustls(error)
    }
}

/// Names what a peer has sent in place of a ClientHello, if that is a known mistake.
fn other_protocol(first_bytes: &[u8]) -> Option<&'static str> {
    const CONNECT: u8 = 0x10;
    if crate::proxy::is_header(first_bytes) {
        Some(failure::SPEAKS_PROXY)
    } else if first_bytes.first() == Some(&CONNECT) {
        Some(failure::SPEAKS_MQTT)
    } else {
        None
    }
}

/// The room reserved in each record beside its plaintext: for the header, the tag, and what else TLS 1.2 or 1.3 adds
/// (bytes).
const RECORD_OVERHEAD_BYTES: usize = 64;
/// The initial buffer size for a handshake message. For a longer one, such as a certificate, rustls reports the size it
/// needs.
const MESSAGE_BYTES: usize = 512;
/// The limit on a peer's buffered, incomplete data: enough for a handshake message of 64 KiB with its record overhead, plus
/// one more record. Without it, tiny or padded records could make the broker hold a thousand times as much.
const PARTIAL_BYTES_MAX: usize = 160 * 1024;
/// The most plaintext that one record holds (bytes).
const FRAGMENT_BYTES_MAX: usize = 16 * 1024;

/// One connection's TLS.
///
/// Contract: all bytes from the socket go through [`Tls::handle_bytes`] in order, and everything that a call appends to
/// `answer` or `socket` is written in order. After an error, only the bytes already appended may be sent.
pub struct Tls {
    connection: UnbufferedServerConnection,
    /// The peer's bytes that cannot be processed yet. The next read is appended to them.
    partial: Vec<u8>,
    /// The listener's configuration, until the ClientHello has come. rustls has not seen `partial` before that.
    before_hello: Option<Arc<ServerConfig>>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
    is_established: bool,
    is_ended: bool,
    /// After a failure rustls must not be called again, because it would expect the failed bytes once more.
    has_failed: bool,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("partial", &self.partial.len())
            .field("is_established", &self.is_established)
            .field("is_ended", &self.is_ended)
            .finish_non_exhaustive()
    }
}

/// The purpose of a call to [`Tls::process`].
enum Aim<'a> {
    Read,
    Write(&'a [u8]),
    Close,
}

impl Tls {
    /// The TLS state of a new connection.
    ///
    /// # Errors
    /// If rustls refuses the configuration, for example its `max_fragment_size`.
    pub fn new(terms: &Terms) -> Result<Self, TlsError> {
        Ok(Self {
            connection: UnbufferedServerConnection::new(terms.config.clone())?,
            partial: Vec::new(),
            before_hello: Some(terms.config.clone()),
            clients: terms.clients.clone(),
            is_established: false,
            is_ended: false,
            has_failed: false,
        })
    }

    /// Processes bytes from the socket, and may overwrite them. Appends the plaintext to `plain`, and handshake messages,
    /// tickets and alerts to `answer`. A session is resumed only if its certificate is valid at the time `wall_ms`.
    ///
    /// # Errors
    /// The connection is over. If there is an alert for the peer, `answer` ends with it.
    pub fn handle_bytes(
        &mut self,
        socket: &mut [u8],
        plain: &mut Vec<u8>,
        answer: &mut Vec<u8>,
        wall_ms: u64,
    ) -> Result<(), TlsError> {
        // rustls may panic if it is called after an error
        if self.has_failed {
            return Ok(());
        }
        let Some(config) = self.before_hello.take() else {
            return self.handle_records(socket, plain, answer);
        };
        let mut hello = std::mem::take(&mut self.partial);
        hello.extend_from_slice(socket);
        let mut fragment_size = config.max_fragment_size;
        match record_size::request(&hello) {
            Request::Incomplete => {
                (self.partial, self.before_hello) = (hello, Some(config));
                return Ok(());
            }
            Request::None => {}
            Request::Bytes(bytes) => {
                let asked = max_fragment_size(bytes);
                fragment_size = Some(fragment_size.map_or(asked, |own| own.min(asked)));
            }
        }
        if fragment_size != config.max_fragment_size || self.clients.is_some() {
            let mut config = Arc::unwrap_or_clone(config);
            config.max_fragment_size = fragment_size;
            // the verifier holds the revocation list, which a long-lived connection should not keep in memory after a reload
            if let Some(clients) = self.clients.take() {
                resumption::verify_sessions(&mut config, clients, wall_ms);
            }
            self.connection = UnbufferedServerConnection::new(Arc::new(config))?;
        }
        let flight = answer.len();
        let instead = other_protocol(&hello).map(|cause| Error::General(cause.to_owned()));
        let handled = self.handle_records(&mut hello, plain, answer);
        handled.map_err(|error| instead.map_or(error, TlsError::Rustls))?;
        if let Some(size) = fragment_size {
            let aligned = align_messages(&answer[flight..], size);
            answer.splice(flight.., aligned);
        }
        Ok(())
    }

    fn handle_records(
        &mut self,
        socket: &mut [u8],
        plain: &mut Vec<u8>,
        answer: &mut Vec<u8>,
    ) -> Result<(), TlsError> {
        let before = plain.len();
        if self.partial.is_empty() {
            let (used, result) = self.process(socket, Aim::Read, plain, answer);
            self.vouched(result, before, plain)?;
            if used < socket.len() {
                self.partial = socket[used..].to_vec();
            }
        } else {
            let mut bytes = std::mem::take(&mut self.partial);
            bytes.extend_from_slice(socket);
            let (used, result) = self.process(&mut bytes, Aim::Read, plain, answer);
            self.vouched(result, before, plain)?;
            if used < bytes.len() {
                if used > 0 {
                    bytes.drain(..used);
                    bytes.shrink_to_fit();
                }
                self.partial = bytes;
            }
        }
        if self.partial.len() > PARTIAL_BYTES_MAX {
            self.partial = Vec::new();
            self.has_failed = true;
            return Err(Error::InvalidMessage(InvalidMessage::HandshakePayloadTooLarge).into());
        }
        self.is_established = self.is_established || !self.connection.is_handshaking();
        Ok(())
    }

    /// Passes `result` on. After an error, discards this read's plaintext unless the client had already been verified.
    fn vouched(
        &self,
        result: Result<(), TlsError>,
        before: usize,
        plain: &mut Vec<u8>,
    ) -> Result<(), TlsError> {
        if result.is_err() && !self.is_established {
            plain.truncate(before);
        }
        result
    }

    /// Encrypts `plain`, appending records to `socket`. Call this only after the handshake.
    ///
    /// # Errors
    /// When the key is used up.
    pub fn wrap(&mut self, plain: &[u8], socket: &mut Vec<u8>) -> Result<(), TlsError> {
        self.act(Aim::Write(plain), socket)
    }

    /// Appends a close_notify, if the handshake is complete and nothing has failed.
    pub fn close(&mut self, socket: &mut Vec<u8>) {
        if self.is_established {
            // a connection that fails here is closed all the same
            let _ = self.act(Aim::Close, socket);
        }
    }

    /// Writes or closes. rustls is also given the peer's buffered bytes, which it expects in every call.
    fn act(&mut self, aim: Aim<'_>, socket: &mut Vec<u8>) -> Result<(), TlsError> {
        // nothing can be sent after a fatal alert, or before the ClientHello
        if self.has_failed || self.before_hello.is_some() {
            return Ok(());
        }
        let mut partial = std::mem::take(&mut self.partial);
        // complete records were processed on arrival, so `partial` yields no plaintext
        let mut plain = Vec::new();
        let (used, result) = self.process(&mut partial, aim, &mut plain, socket);
        debug_assert!(plain.is_empty());
        partial.drain(..used);
        self.partial = partial;
        result
    }

    /// Runs rustls over the peer's bytes until it needs more, and then writes or closes if `aim` says so. Returns how many
    /// bytes were consumed.
    fn process(
        &mut self,
        bytes: &mut [u8],
        aim: Aim<'_>,
        plain: &mut Vec<u8>,
        answer: &mut Vec<u8>,
    ) -> (usize, Result<(), TlsError>) {
        let mut used = 0;
        loop {
            let UnbufferedStatus { discard, state } =
                self.connection.process_tls_records(&mut bytes[used..]);
            let done = match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    let mut failed = None;
                    while let Some(record) = traffic.next_record() {
                        match record {
                            Ok(record) => plain.extend_from_slice(record.payload),
                            Err(error) => failed = Some(error),
                        }
                    }
                    failed.map(|error| Err(error.into()))
                }
                Ok(ConnectionState::EncodeTlsData(mut data)) => {
                    encode(answer, MESSAGE_BYTES, |room| encoded(data.encode(room)));
                    None
                }
                Ok(ConnectionState::TransmitTlsData(data)) => {
                    // the data is already in `answer`, which the caller sends in order
                    data.done();
                    None
                }
                Ok(ConnectionState::PeerClosed) => {
                    self.is_ended = true;
                    None
                }
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    let written = match aim {
                        Aim::Read => Some(0),
                        Aim::Write(plain) => {
                            let records = plain.len() / FRAGMENT_BYTES_MAX + 1;
                            let bytes = plain.len() + records * RECORD_OVERHEAD_BYTES;
                            encode(answer, bytes, |room| {
                                encrypted(traffic.encrypt(plain, room))
                            })
                        }
                        Aim::Close => encode(answer, RECORD_OVERHEAD_BYTES, |room| {
                            encrypted(traffic.queue_close_notify(room))
                        }),
                    };
                    Some(written.map(drop).ok_or(TlsError::KeyExhausted))
                }
                // both sides have closed; early data is not accepted, so there never is any
                Ok(ConnectionState::ReadEarlyData(_) | ConnectionState::Closed) => {
                    self.is_ended = true;
                    Some(Ok(()))
                }
                // the handshake goes on when the peer's next bytes come
                Ok(_) => Some(Ok(())),
                Err(error) => {
                    self.has_failed = true;
                    self.alert(answer);
                    Some(Err(failure::explained(error).into()))
                }
            };
            used += discard;
            if let Some(result) = done {
                return (used, result);
            }
        }
    }

    /// After an error, appends the alert that rustls has queued for the peer.
    fn alert(&mut self, answer: &mut Vec<u8>) {
        // rustls yields pending output before it reads input, so stop before it would read the failed bytes again
        while self.connection.wants_write() {
            match self.connection.process_tls_records(&mut []).state {
                Ok(ConnectionState::EncodeTlsData(mut data)) => {
                    encode(answer, MESSAGE_BYTES, |room| encoded(data.encode(room)));
                }
                _ => return,
            }
        }
    }

    /// The certificate that the client showed (DER). It counts as verified only once the handshake is complete.
    #[must_use]
    pub fn peer_certificate(&self) -> Option<&[u8]> {
        Some(self.connection.peer_certificates()?.first()?)
    }

    /// That certificate and the intermediate ones, also of a resumed session.
    pub(crate) fn peer_chain(&self) -> Option<&[CertificateDer<'static>]> {
        self.connection.peer_certificates()
    }

    /// The handshake is not over.
    #[inline]
    #[must_use]
    pub const fn is_handshaking(&self) -> bool {
        !self.is_established
    }

    /// Whether the peer has closed its side of the TLS connection.
    #[inline]
    #[must_use]
    pub const fn is_ended(&self) -> bool {
        self.is_ended
    }

    /// The memory held for incomplete records and handshake messages. rustls' own state is not counted.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.partial.capacity()
    }
}

/// The result of a write into a buffer: the bytes written, or an error with the required size, or `Err(None)` for any other
/// failure.
type Sized = Result<usize, Option<InsufficientSizeError>>;

fn encoded(result: Result<usize, EncodeError>) -> Sized {
    result.map_err(|error| match error {
        EncodeError::InsufficientSize(error) => Some(error),
        EncodeError::AlreadyEncoded => None,
    })
}

fn encrypted(result: Result<usize, EncryptError>) -> Sized {
    result.map_err(|error| match error {
        EncryptError::InsufficientSize(error) => Some(error),
        EncryptError::EncryptExhausted => None,
    })
}

/// Appends the output of `write` to `into`. Offers `room` bytes first, and more if `write` asks for more. Returns the bytes
/// written, or `None` if `write` fails for another reason.
fn encode(
    into: &mut Vec<u8>,
    mut room: usize,
    mut write: impl FnMut(&mut [u8]) -> Sized,
) -> Option<usize> {
    let end = into.len();
    loop {
        into.resize(end + room, 0);
        match write(&mut into[end..]) {
            Ok(count) => {
                into.truncate(end + count);
                return Some(count);
            }
            Err(Some(InsufficientSizeError { required_size })) if required_size > room => {
                room = required_size;
            }
            Err(_) => {
                into.truncate(end);
                return None;
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
