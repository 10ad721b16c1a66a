// SPDX-License-Identifier: Apache-2.0
//! The server's side of WebSocket (RFC 6455), as far as MQTT uses it (section 6 of both specifications).
//!
//! ```text
//!   Handshake ── request head ──► Open ── the peer's Close ──► Ended
//!       │                          │
//!       │ HTTP error               │ Close with the error's code
//!       └───────► Failed ◄─────────┘
//! ```
//!
//! * The payload of data frames is passed on as it arrives. Nothing waits for the end of a frame, and an announced length
//!   allocates no memory `[MQTT-6.0.0-2] [MQTT5-6.0.0-2]`.
//! * Until the upgrade, the request head is buffered, up to [`HEAD_BYTES_MAX`]. Afterwards at most one incomplete control
//!   frame (125 bytes) is buffered, and nothing between frames.
//! * The result does not depend on how the bytes were split into reads, except that at most 16 pings of a read are answered,
//!   the last ping included.
//! * No extension, such as compression, is negotiated, so the frames of a fragmented message need not be joined.

use std::sync::Arc;

mod error;
mod forwarded;
mod frame;
mod handshake;
mod origins;
#[cfg(test)]
mod tests;

pub use error::WebSocketError;
pub(crate) use forwarded::Forwarding;
pub use forwarded::ReverseProxies;
pub use frame::HEADER_BYTES_MAX;
pub use handshake::HEAD_BYTES_MAX;
pub use origins::{InvalidOrigin, Origins};

use frame::Frames;
use handshake::Handshake;

/// One connection's WebSocket state.
///
/// All bytes from the socket go to [`WebSocket::handle_bytes`] in order. Frames may be sent to the peer while
/// [`WebSocket::is_open`]: first [`WebSocket::header`], then the announced payload.
#[derive(Debug)]
pub struct WebSocket {
    stage: Stage,
}

const _: () = assert!(size_of::<WebSocket>() <= 64);

#[derive(Debug)]
enum Stage {
    Handshake(Handshake),
    Open(Frames),
    Ended,
    Failed(WebSocketError),
}

impl WebSocket {
    /// A connection that waits for its upgrade request. `origins` says which web pages may connect.
    #[must_use]
    pub const fn new(origins: Arc<Origins>) -> Self {
        Self {
            stage: Stage::Handshake(Handshake::new(origins)),
        }
    }

    /// Processes bytes from the socket, unmasking them in place. Appends the MQTT bytes to `mqtt`. Appends the HTTP
    /// response, pongs and the reply to Close to `answer`.
    ///
    /// # Errors
    /// When the upgrade is refused, or a frame is invalid. `mqtt` and `answer` hold the results up to the error, and
    /// `answer` ends with an HTTP error or a Close frame, unless Close was sent before. Send `answer` and close the
    /// connection; further calls return the same error.
    pub fn handle_bytes(
        &mut self,
        socket: &mut [u8],
        mqtt: &mut Vec<u8>,
        answer: &mut Vec<u8>,
    ) -> Result<(), WebSocketError> {
        self.handle_forwarded_bytes(socket, mqtt, answer, None)
    }

    /// As [`WebSocket::handle_bytes`]. Pass `forwarding` if the peer is a trusted reverse proxy; the client's address
    /// from the request is then stored in `forwarding`.
    pub(crate) fn handle_forwarded_bytes(
        &mut self,
        socket: &mut [u8],
        mqtt: &mut Vec<u8>,
        answer: &mut Vec<u8>,
        forwarding: Option<&mut Forwarding>,
    ) -> Result<(), WebSocketError> {
        let mut frames_bytes = socket;
        if let Stage::Handshake(handshake) = &mut self.stage {
            match handshake.handle_bytes(frames_bytes, answer, forwarding) {
                Ok(Some(head_bytes)) => {
                    self.stage = Stage::Open(Frames::new());
                    frames_bytes = &mut frames_bytes[head_bytes..];
                }
                Ok(None) => return Ok(()),
                Err(error) => {
                    handshake::refuse(error, answer);
                    self.stage = Stage::Failed(error);
                    return Err(error);
                }
            }
        }
        match &mut self.stage {
            Stage::Open(frames) => match frames.handle_bytes(frames_bytes, mqtt, answer) {
                Ok(ended) => {
                    if ended {
                        self.stage = Stage::Ended;
                    }
                    Ok(())
                }
                Err(error) => {
                    frames.close(error.close_code(), answer);
                    self.stage = Stage::Failed(error);
                    Err(error)
                }
            },
            Stage::Failed(error) => Err(*error),
            Stage::Handshake(_) | Stage::Ended => Ok(()),
        }
    }

    /// The upgrade is done, and neither side has sent Close: frames may be sent.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(&self.stage, Stage::Open(frames) if !frames.close_sent())
    }

    /// Whether the peer has sent Close, or [`WebSocket::close`] came before the upgrade. Further bytes are ignored, and the
    /// connection can be closed once the pending output is written.
    #[must_use]
    pub const fn is_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }

    /// Appends the header of a frame. The caller appends `payload_bytes` of payload, unmasked.
    // [MQTT-6.0.0-1] [MQTT5-6.0.0-1]: one binary frame, which need not hold whole packets
    #[inline]
    pub fn header(&self, payload_bytes: usize, into: &mut Vec<u8>) {
        debug_assert!(self.is_open(), "no frame may be sent now");
        frame::write_binary_header(payload_bytes, into);
    }

    /// Appends a Close frame, unless one was sent before or the upgrade has not happened. Data is ignored from then on, but
    /// the peer's own Close still ends the connection cleanly.
    pub fn close(&mut self, code: u16, into: &mut Vec<u8>) {
        match &mut self.stage {
            Stage::Open(frames) => frames.close(code, into),
            Stage::Handshake(_) => self.stage = Stage::Ended,
            Stage::Ended | Stage::Failed(_) => {}
        }
    }

    /// The heap memory that the connection holds.
    #[must_use]
    pub const fn memory_bytes(&self) -> usize {
        match &self.stage {
            Stage::Handshake(handshake) => handshake.memory_bytes(),
            Stage::Open(frames) => frames.memory_bytes(),
            Stage::Ended | Stage::Failed(_) => 0,
        }
    }
}
