// SPDX-License-Identifier: Apache-2.0
//! An MQTT connection of a bridge: buffered bytes to and from a socket, and the packets in them.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use corqtt_codec::packet_type::{PUBACK, PUBCOMP, PUBLISH};
use corqtt_codec::{
    DecodeError, ErrorKind, Packet, PacketId, Publish, QoS, ReasonCode, Version, any_frame_len,
    decode, decode_publish, encode, frame_of,
};
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{self, Message};

/// The size of a read, and of a WebSocket frame that is sent.
const CHUNK_BYTES: usize = 64 << 10;
/// An empty buffer keeps this much of its capacity.
const IDLE_BYTES: usize = 4 * CHUNK_BYTES;

pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

pub(super) enum Stream {
    Plain(Box<dyn Socket>),
    WebSocket(Box<WebSocketStream<Box<dyn Socket>>>),
}

impl Stream {
    /// Appends to `input`. The end of the stream is an error.
    fn poll_read(&mut self, cx: &mut Context<'_>, input: &mut Vec<u8>) -> Poll<io::Result<()>> {
        let has_ended = match self {
            Self::Plain(socket) => {
                input.reserve(CHUNK_BYTES);
                ready!(pin!(socket.read_buf(input)).poll(cx))? == 0
            }
            Self::WebSocket(socket) => match ready!(socket.poll_next_unpin(cx))
                .transpose()
                .map_err(unreadable)?
            {
                Some(Message::Binary(bytes)) => {
                    input.extend_from_slice(&bytes);
                    false
                }
                Some(Message::Ping(_) | Message::Pong(_)) => false,
                _ => true,
            },
        };
        Poll::Ready(if has_ended {
            Err(io::ErrorKind::UnexpectedEof.into())
        } else {
            Ok(())
        })
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Plain(socket) => Pin::new(socket).poll_write(cx, bytes),
            Self::WebSocket(socket) => {
                ready!(socket.poll_flush_unpin(cx)).map_err(io::Error::other)?;
                let frame = &bytes[..bytes.len().min(CHUNK_BYTES)];
                let sent = socket.start_send_unpin(Message::Binary(Bytes::copy_from_slice(frame)));
                Poll::Ready(sent.map(|()| frame.len()).map_err(io::Error::other))
            }
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(socket) => Pin::new(socket).poll_flush(cx),
            Self::WebSocket(socket) => socket.poll_flush_unpin(cx).map_err(io::Error::other),
        }
    }
}

/// A WebSocket message above its limit gets the kind `FileTooLarge`, and a text for the operator.
fn unreadable(error: tungstenite::Error) -> io::Error {
    let tungstenite::Error::Capacity(size) = error else {
        return io::Error::other(error);
    };
    let text = format!(
        "the remote's WebSocket message is too large ({size}); raise maximum-packet-size and memory-max, or connect without WebSocket"
    );
    io::Error::new(io::ErrorKind::FileTooLarge, text)
}

/// A packet from a broker.
pub(super) enum Incoming<'a> {
    Publish(Publish<'a>),
    /// A PUBLISH above the size limit. Its content is discarded as it arrives.
    TooLarge(QoS, Option<PacketId>),
    /// PUBACK, PUBREC, PUBREL or PUBCOMP, by packet type.
    Ack(u8, PacketId, ReasonCode),
    Other(Box<Packet<'a>>),
}

/// The bytes that were read and are not handled yet.
pub(super) struct Input {
    version: Version,
    packet_bytes_max: u32,
    bytes: Vec<u8>,
    /// Where the next packet begins. While a packet is being discarded, this lies beyond `bytes`.
    start: usize,
}

impl Input {
    pub(super) fn next_packet(&mut self) -> Result<Option<Incoming<'_>>, DecodeError> {
        let rest = self.bytes.get(self.start..).unwrap_or_default();
        let (frame, size) = match frame_of(rest, self.packet_bytes_max, self.version) {
            Ok(Some(whole)) => whole,
            Ok(None) => return Ok(None),
            Err(error) if error.kind == ErrorKind::PacketTooLarge && rest[0] >> 4 == PUBLISH => {
                let qos = QoS::from_bits(rest[0] >> 1 & 0b11).ok_or(ErrorKind::QosReserved)?;
                let id = if qos == QoS::AtMostOnce {
                    Some(0)
                } else {
                    id_behind_topic(rest)
                };
                let Some((id, size)) = id.zip(any_frame_len(rest)) else {
                    return Ok(None);
                };
                self.start += size;
                return Ok(Some(Incoming::TooLarge(qos, PacketId::new(id))));
            }
            Err(error) => return Err(error),
        };
        self.start += size;
        Ok(Some(match (frame.packet_type(), frame.body) {
            (PUBLISH, _) => Incoming::Publish(decode_publish(frame, self.version)?),
            // not `decode_ack`: brokers refuse messages with codes that the specification does not list for these packets
            (kind @ PUBACK..=PUBCOMP, [high, low, rest @ ..]) => {
                let id = PacketId::new(u16::from_be_bytes([*high, *low]))
                    .ok_or(ErrorKind::PacketIdZero)?;
                Incoming::Ack(kind, id, ReasonCode(rest.first().copied().unwrap_or(0)))
            }
            _ => Incoming::Other(Box::new(decode(frame, self.version)?)),
        }))
    }

    /// The bytes that no packet has taken.
    pub(super) fn rest(&self) -> &[u8] {
        self.bytes.get(self.start..).unwrap_or_default()
    }

    fn compact(&mut self) {
        let handled = self.start.min(self.bytes.len());
        self.bytes.drain(..handled);
        self.start -= handled;
        if self.bytes.is_empty() {
            self.bytes.shrink_to(IDLE_BYTES);
        }
    }
}

/// The packet id of a PUBLISH, if so much of the packet is there.
fn id_behind_topic(packet: &[u8]) -> Option<u16> {
    let number_at = |at: usize| Some(u16::from_be_bytes(*packet.get(at..)?.first_chunk()?));
    let topic_at = 2 + packet[1..].iter().position(|byte| *byte < 0x80)?;
    number_at(topic_at + 2 + usize::from(number_at(topic_at)?))
}

pub(super) struct Link {
    stream: Stream,
    pub(super) input: Input,
    pub(super) output: Vec<u8>,
    /// How much of `output` the stream has taken.
    written: usize,
    is_blocked: bool,
    is_alive: bool,
}

impl Link {
    pub(super) const fn new(stream: Stream, version: Version, packet_bytes_max: u32) -> Self {
        let input = Input {
            version,
            packet_bytes_max,
            bytes: Vec::new(),
            start: 0,
        };
        Self {
            stream,
            input,
            output: Vec::new(),
            written: 0,
            is_blocked: false,
            is_alive: false,
        }
    }

    pub(super) fn send(&mut self, packet: &Packet<'_>) {
        encode(packet, self.input.version, &mut self.output);
    }

    /// Writes, and reads once if `reads`. Ready when there is new input, or the output has become empty.
    pub(super) fn poll_exchange(
        &mut self,
        cx: &mut Context<'_>,
        reads: bool,
    ) -> Poll<io::Result<()>> {
        let had_output = !self.output.is_empty();
        let flushed = self.poll_flush(cx);
        self.input.compact();
        // input goes before a write error, because the peer's last packet may say why it has closed
        if reads && self.stream.poll_read(cx, &mut self.input.bytes)?.is_ready() {
            self.is_alive = true;
            return Poll::Ready(Ok(()));
        }
        match flushed {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ if had_output && self.output.is_empty() => Poll::Ready(Ok(())),
            _ => Poll::Pending,
        }
    }

    pub(super) async fn exchange(&mut self) -> io::Result<()> {
        std::future::poll_fn(|cx| self.poll_exchange(cx, true)).await
    }

    /// Writes the output, and discards the input until the peer closes. Closing first could reset the connection, and with
    /// it the last packets.
    pub(super) async fn linger(&mut self) {
        while self.exchange().await.is_ok() {
            self.input.start = self.input.bytes.len();
        }
    }

    /// Whether a packet that takes several reads or writes is under way.
    pub(super) fn has_large_packet(&self) -> bool {
        self.output.len() > 2 * CHUNK_BYTES
            || self.input.rest().len() > CHUNK_BYTES
            || self.input.start > self.input.bytes.len()
    }

    /// Whether the peer has sent something since the last call, or has made room in a full socket.
    pub(super) fn take_sign_of_life(&mut self) -> bool {
        std::mem::take(&mut self.is_alive)
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.output.len() {
            let was_blocked = std::mem::replace(&mut self.is_blocked, true);
            match ready!(self.stream.poll_write(cx, &self.output[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
            self.is_blocked = false;
            self.is_alive |= was_blocked;
        }
        self.written = 0;
        self.output.clear();
        self.output.shrink_to(IDLE_BYTES);
        self.stream.poll_flush(cx)
    }
}
