// SPDX-License-Identifier: Apache-2.0
//! A connection's PROXY, TLS and WebSocket layers, which lie between its socket and its MQTT bytes.
//!
//! The buffers are bounded. `ready` holds at most the result of one read, and `sending` one wrapped part of a flush plus the
//! layers' own replies. An idle connection has neither.

use std::io::IoSlice;
use std::time::Duration;

use corqtt_transport::{Transport, TransportError, Workspace};

/// The most bytes of one read from the socket. Together with a partial TLS record from an earlier read, the result fits one
/// MQTT read.
pub(crate) const RAW_BYTES: usize = 46 * 1024;
/// The size of the first read, and of a read after one that gave few MQTT bytes. Empty records cost over a hundred times as
/// much as others, so a full read of them would take milliseconds.
const THIN_RAW_BYTES: usize = 4 * 1024;
/// A connection with more unsent bytes in its layers after a read is closed. There is room for one wrapped part of its
/// output, and for the pongs to a WebSocket client that reads slowly.
pub(crate) const ANSWERS_BYTES_MAX: usize = 4 * WRAP_BYTES_MAX;
/// The most MQTT bytes that are wrapped in TLS records or WebSocket frames at once: four full TLS records.
const WRAP_BYTES_MAX: usize = 64 * 1024;
/// The time that TLS handshakes get in a turn, even if the turn's own time is used up.
pub(crate) const HANDSHAKES_PART: Duration = Duration::from_micros(200);

/// The state of the layers' closing messages: TLS close_notify and the WebSocket Close frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goodbye {
    No,
    Due { going_away: bool },
    Sent,
}

/// Bytes of memory that the layers' buffers take, including unused capacity.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LayerBytes {
    pub(crate) all: usize,
    /// The part of `all` that is an incomplete record, frame or header.
    pub(crate) partial: usize,
}

/// A connection's transport layers and their buffers.
#[derive(Debug)]
pub(crate) struct Layered {
    pub(crate) transport: Transport,
    /// MQTT bytes that a read had no room for. Those before `taken` have been read since.
    ready: Vec<u8>,
    taken: usize,
    /// The broker has sent its flight of the TLS handshake, so the client's reply is served first.
    pub(crate) is_answered: bool,
    /// Nothing more comes from the socket.
    pub(crate) is_ended: bool,
    /// The error that ended the stream, until [`Layered::poll_error`] takes it.
    error: Option<Box<TransportError>>,
    /// Bytes for the socket; those before `sent` are with the kernel.
    pub(crate) sending: Vec<u8>,
    sent: usize,
    goodbye: Goodbye,
    /// The size of the next read from the socket.
    pub(crate) read_max: usize,
    /// The memory as the shard last counted it.
    counted: LayerBytes,
}

impl Layered {
    /// Adapts the size of the next read. It shrinks after a read that gave few MQTT bytes, and doubles after a full one.
    pub(crate) fn note_read(&mut self, raw_bytes: usize, mqtt_bytes: usize) {
        if mqtt_bytes == 0 && self.transport.memory_bytes() >= raw_bytes / 2 {
            // a partial record says nothing about the yield yet
        } else if mqtt_bytes <= raw_bytes / 4 {
            self.read_max = THIN_RAW_BYTES;
        } else if raw_bytes == self.read_max {
            self.read_max = RAW_BYTES.min(2 * self.read_max);
        }
    }

    /// Ends the stream with a layer's error. The bytes decoded before it can still be read.
    pub(crate) fn end_with(&mut self, error: TransportError) {
        self.is_ended = true;
        self.error = Some(Box::new(error));
    }

    /// The error that ended the stream, once.
    pub(crate) fn poll_error(&mut self) -> Option<TransportError> {
        self.error.take().map(|error| *error)
    }

    pub(crate) const fn new(transport: Transport) -> Self {
        Self {
            transport,
            ready: Vec::new(),
            taken: 0,
            is_answered: false,
            is_ended: false,
            error: None,
            sending: Vec::new(),
            sent: 0,
            goodbye: Goodbye::No,
            read_max: THIN_RAW_BYTES,
            counted: LayerBytes { all: 0, partial: 0 },
        }
    }

    /// Moves buffered MQTT bytes to `into`, and returns their number.
    pub(crate) fn take_ready(&mut self, into: &mut [u8]) -> usize {
        let rest = &self.ready[self.taken..];
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        self.taken += count;
        if self.taken == self.ready.len() {
            self.ready = Vec::new();
            self.taken = 0;
        }
        count
    }

    /// Copies `mqtt` to `into`, and buffers what does not fit. Nothing may be buffered already.
    pub(crate) fn copy_or_buffer(&mut self, mqtt: &[u8], into: &mut [u8]) -> usize {
        debug_assert!(self.ready.is_empty());
        let count = mqtt.len().min(into.len());
        into[..count].copy_from_slice(&mqtt[..count]);
        if count < mqtt.len() {
            self.ready = mqtt[count..].to_vec();
        }
        count
    }

    /// Whether MQTT bytes are buffered.
    pub(crate) const fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Whether MQTT bytes, or the beginning of a record or frame, are buffered.
    pub(crate) fn has_input(&self) -> bool {
        self.has_ready() || self.transport.memory_bytes() > 0
    }

    /// Whether there is something to send before closing: wrapped output, or a layer's closing message.
    pub(crate) fn has_goodbye(&self) -> bool {
        !self.unsent().is_empty() || self.transport.is_open()
    }

    /// Whether another read would return bytes or the end of the stream, even with an empty socket.
    pub(crate) const fn wants_read(&self) -> bool {
        self.is_ended || self.has_ready()
    }

    /// Bytes for the socket that are wrapped already.
    pub(crate) fn unsent(&self) -> &[u8] {
        &self.sending[self.sent..]
    }

    /// Discards the wrapped output.
    pub(crate) fn drop_unsent(&mut self) {
        self.sending = Vec::new();
        self.sent = 0;
    }

    /// The kernel took `count` bytes.
    pub(crate) fn advance(&mut self, count: usize) {
        self.sent += count;
        if self.sent == self.sending.len() {
            self.sending.clear();
            self.sent = 0;
        } else if self.sent >= self.sending.len() - self.sent {
            // compacts the buffer, or it would grow for a client that never quite catches up
            self.sending.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Wraps the first bytes of `slices`, and returns their number.
    pub(crate) fn wrap(
        &mut self,
        slices: &[IoSlice<'_>],
        workspace: &mut Workspace,
    ) -> Result<usize, TransportError> {
        let mut room = WRAP_BYTES_MAX;
        let parts = slices.iter().map_while(move |slice| {
            let part = &slice[..slice.len().min(room)];
            room -= part.len();
            (!part.is_empty()).then_some(part)
        });
        let count = parts.clone().map(<[u8]>::len).sum();
        self.transport.wrap(parts, &mut self.sending, workspace)?;
        Ok(count)
    }

    /// Asks for the layers' closing messages, which follow all other output. `going_away`: the broker stops or redirects.
    pub(crate) fn end(&mut self, going_away: bool) {
        if self.goodbye == Goodbye::No {
            self.goodbye = Goodbye::Due { going_away };
        }
    }

    /// Writes the layers' closing messages if they are due. Returns true if there is something to send now.
    pub(crate) fn write_goodbye(&mut self) -> bool {
        let Goodbye::Due { going_away } = self.goodbye else {
            return false;
        };
        self.goodbye = Goodbye::Sent;
        self.transport.close(going_away, &mut self.sending);
        !self.sending.is_empty()
    }
}

impl Layered {
    /// Counts the buffers anew. Returns the new and the previous count.
    pub(crate) fn count_memory(&mut self) -> (LayerBytes, LayerBytes) {
        let partial = self.transport.memory_bytes();
        let all = self.ready.capacity() + self.sending.capacity() + partial;
        let now = LayerBytes { all, partial };
        (now, std::mem::replace(&mut self.counted, now))
    }

    /// The result of the last count.
    pub(crate) const fn counted_bytes(&self) -> LayerBytes {
        self.counted
    }

    /// Resets the count, and returns what it was.
    pub(crate) fn uncount_memory(&mut self) -> LayerBytes {
        std::mem::take(&mut self.counted)
    }
}

/// A shard's buffers for reading through layers, lent to one connection at a time.
#[derive(Debug, Default)]
pub(crate) struct LayerScratch {
    /// Bytes as read from the socket.
    pub(crate) raw: Vec<u8>,
    /// The MQTT bytes that the layers have decoded from `raw`.
    pub(crate) mqtt: Vec<u8>,
    pub(crate) workspace: Workspace,
    /// Time that handshakes took in this turn.
    pub(crate) handshakes: Duration,
}

impl LayerScratch {
    pub(crate) fn new() -> Self {
        Self {
            raw: vec![0; RAW_BYTES],
            ..Self::default()
        }
    }
}
