// SPDX-License-Identifier: Apache-2.0
//! The errors that prevent or end a link.

use std::io;
use std::ops::Range;

use quinn::VarInt;

use crate::frame::InvalidFrame;
use crate::incoming::OutOfOrder;
use crate::outgoing::InvalidAck;

/// The QUIC close code of a refusal. The close reason is the refusal's text.
pub(crate) const REFUSED: VarInt = VarInt::from_u32(1);
/// The close reason of a node that stops. The close code cannot identify a stop, because all closes but refusals share it.
pub(crate) const LEAVING_REASON: &[u8] = b"leaving";
/// The transport error codes that carry a TLS alert (RFC 9001, section 4.8).
const TLS_ALERTS: Range<u64> = 0x100..0x200;

/// Why a link could not be established, or why it ended.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The socket cannot be used.
    #[error("{0}")]
    Io(io::Error),
    /// The address cannot be dialled.
    #[error("{0}")]
    Address(quinn::ConnectError),
    /// The link timed out or was closed, or one end does not accept the other's identity.
    #[error("{0}")]
    Connection(quinn::ConnectionError),
    /// One end refused the other, with this reason.
    #[error("refused: {0}")]
    Refused(String),
    /// A stream ended early, or a handshake timed out or lost its slot to other callers.
    #[error("a stream ended early")]
    Ended,
    /// The peer sent a malformed frame or cumulative ack.
    #[error(transparent)]
    Invalid(#[from] InvalidFrame),
    /// A hello, header, request or answer exceeds its size limit.
    #[error("{what} above {limit} bytes")]
    TooLong {
        /// The kind of data, for the error message.
        what: &'static str,
        /// The limit in bytes.
        limit: usize,
    },
    /// The peer opened a QUIC stream with a kind byte that this version does not know.
    #[error("the peer opened a stream of unknown kind {0}")]
    Unknown(u8),
    /// The peer sent an impossible cumulative ack, or an impossible position to resume a stream from.
    #[error(transparent)]
    Mark(#[from] InvalidAck),
    /// The peer's frames are out of order, or its stream begins with an impossible entry number.
    #[error(transparent)]
    Order(#[from] OutOfOrder),
}

impl LinkError {
    /// Whether the peer closed the link because it stops.
    #[must_use]
    pub fn is_peer_stopping(&self) -> bool {
        matches!(self, Self::Connection(quinn::ConnectionError::ApplicationClosed(close)) if close.reason == LEAVING_REASON)
    }

    /// Whether either end has refused the other with a TLS alert, as it does for an unknown key. A handshake that only breaks
    /// off says nothing about the peer's identity.
    #[must_use]
    pub fn is_tls_refusal(&self) -> bool {
        let code = match self {
            Self::Connection(quinn::ConnectionError::TransportError(error)) => error.code,
            Self::Connection(quinn::ConnectionError::ConnectionClosed(close)) => close.error_code,
            _ => return false,
        };
        TLS_ALERTS.contains(&code.into())
    }
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<quinn::ConnectionError> for LinkError {
    fn from(error: quinn::ConnectionError) -> Self {
        match &error {
            quinn::ConnectionError::ApplicationClosed(close) if close.error_code == REFUSED => {
                Self::Refused(String::from_utf8_lossy(&close.reason).into_owned())
            }
            _ => Self::Connection(error),
        }
    }
}

impl From<quinn::WriteError> for LinkError {
    fn from(error: quinn::WriteError) -> Self {
        match error {
            quinn::WriteError::ConnectionLost(error) => error.into(),
            _ => Self::Ended,
        }
    }
}

impl From<quinn::ReadError> for LinkError {
    fn from(error: quinn::ReadError) -> Self {
        match error {
            quinn::ReadError::ConnectionLost(error) => error.into(),
            _ => Self::Ended,
        }
    }
}

impl From<quinn::ReadExactError> for LinkError {
    fn from(error: quinn::ReadExactError) -> Self {
        match error {
            quinn::ReadExactError::FinishedEarly(_) => Self::Ended,
            quinn::ReadExactError::ReadError(error) => error.into(),
        }
    }
}

impl From<quinn::ClosedStream> for LinkError {
    fn from(_: quinn::ClosedStream) -> Self {
        Self::Ended
    }
}
