// SPDX-License-Identifier: Apache-2.0
//! The layers of a connection that is not plain TCP: what moves between its socket and its MQTT bytes.
//!
//! Bounds: `ready` holds no more than one read gave, `sending` no more than one wrapped part of a flush and what layers
//! answered meanwhile; an idle connection holds neither.

use std::io::IoSlice;
use std::time::Duration;

use corqtt_transport::{Transport, TransportError, Workspace};

/// Bytes of one read below the layers. What TLS held back of an earlier read (a record) has room besides in a read above
/// them.
pub(crate) const RAW_BYTES: usize = 46 * 1024;
/// The same after one that gave little: records without data may cost more than a hundred times what others do, so that a
/// full read of them would take milliseconds.
const THIN_RAW_BYTES: usize = 4 * 1024;
/// What may wait for the socket below MQTT: a wrapped part, and answers to pings of a client that reads slowly.
pub(crate) const ANSWERS_BYTES_MAX: usize = 4 * WRAP_BYTES_MAX;
/// MQTT bytes wrapped at once: four full TLS records.
const WRAP_BYTES_MAX: usize = 64 * 1024;
/// How long handshakes may take of a turn that has no time left; the step that passes it is the last.
pub(crate) const HANDSHAKES_PART: Duration = Duration::from_micros(200);

/// Whether the layers were told that the connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goodbye {
    No,
    Due { going_away: bool },
    Sent,
}

/// Bytes of memory that layers hold beside themselves.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LayerBytes {
    pub(crate) all: usize,
    /// Those of them that wait for their rest: a record, a head.
    pub(crate) partial: usize,
}

/// Layers and what is on its way through them.
#[derive(Debug)]
pub(crate) struct Layered {
    pub(crate) transport: Transport,
    /// MQTT bytes that a read had no room for; those before `taken` are gone.
    ready: Vec<u8>,
    taken: usize,
    /// The peer has our part of a handshake, and has not been put first for that.
    pub(crate) is_answered: bool,
    /// Nothing more comes from the socket.
    pub(crate) is_ended: bool,
    /// What ended it, until somebody is told.
    error: Option<Box<TransportError>>,
    /// Bytes for the socket; those before `sent` are with the kernel.
    pub(crate) sending: Vec<u8>,
    sent: usize,
    goodbye: Goodbye,
    /// Bytes of the next read.
    pub(crate) read_max: usize,
    /// As the shard has counted it.
    counted: LayerBytes,
}

impl Layered {
    /// A read gave so many bytes of MQTT: the next one is as large as it is worth, and grows with each that was full.
    pub(crate) fn note_read(&mut self, raw_bytes: usize, mqtt_bytes: usize) {
        if mqtt_bytes == 0 && self.transport.memory_bytes() >= raw_bytes / 2 {
            // a part of a record, whose rest may be worth it
        } else if mqtt_bytes <= raw_bytes / 4 {
            self.read_max = THIN_RAW_BYTES;
        } else if raw_bytes == self.read_max {
            self.read_max = RAW_BYTES.min(2 * self.read_max);
        }
    }

    /// A layer cannot go on; what it gave before is still to be read.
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

    /// Moves MQTT bytes that are there already; 0: none.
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

    /// Gives `mqtt` to a read, keeping what `into` has no room for. Only while nothing is kept.
    pub(crate) fn give(&mut self, mqtt: &[u8], into: &mut [u8]) -> usize {
        debug_assert!(self.ready.is_empty());
        let count = mqtt.len().min(into.len());
        into[..count].copy_from_slice(&mqtt[..count]);
        if count < mqtt.len() {
            self.ready = mqtt[count..].to_vec();
        }
        count
    }

    /// MQTT bytes wait for a read.
    pub(crate) const fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The peer may still listen to a goodbye: of a layer, or in what is wrapped already.
    pub(crate) fn has_goodbye(&self) -> bool {
        !self.unsent().is_empty() || self.transport.is_open()
    }

    /// Another read would give something, or say that the stream has ended, whatever the socket has.
    pub(crate) const fn wants_read(&self) -> bool {
        self.is_ended || self.has_ready()
    }

    /// Bytes for the socket that are wrapped already.
    pub(crate) fn unsent(&self) -> &[u8] {
        &self.sending[self.sent..]
    }

    /// Nobody takes them any more.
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
            // a reader that is never done shall not gather what it has read
            self.sending.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Wraps the beginning of what waits in `slices`; returns how many bytes of it.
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

    /// Once everything is wrapped, every layer is to say goodbye. `going_away`: since the broker stops.
    pub(crate) fn end(&mut self, going_away: bool) {
        if self.goodbye == Goodbye::No {
            self.goodbye = Goodbye::Due { going_away };
        }
    }

    /// Everything is wrapped: the goodbye, if it is due. True if there is something to send now.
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
    /// What it holds now, and when this was asked last.
    pub(crate) fn count_memory(&mut self) -> (LayerBytes, LayerBytes) {
        let partial = self.transport.memory_bytes();
        let all = self.ready.capacity() + self.sending.capacity() + partial;
        let now = LayerBytes { all, partial };
        (now, std::mem::replace(&mut self.counted, now))
    }

    /// What was counted.
    pub(crate) const fn counted(&self) -> LayerBytes {
        self.counted
    }

    /// What was counted and is not to be any more.
    pub(crate) fn uncount_memory(&mut self) -> LayerBytes {
        std::mem::take(&mut self.counted)
    }
}

/// Buffers of a shard for layers; lent to one connection at a time, which leaves an empty one.
#[derive(Debug, Default)]
pub(crate) struct LayerScratch {
    /// Bytes of the socket.
    pub(crate) raw: Vec<u8>,
    /// MQTT bytes that came of them.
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
