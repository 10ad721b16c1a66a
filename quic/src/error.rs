// SPDX-License-Identifier: Apache-2.0
//! The errors that prevent or end a link.

use std::fmt;
use std::io;

use quinn::VarInt;

use crate::frame::InvalidFrame;
use crate::incoming::OutOfOrder;
use crate::outgoing::InvalidAck;

/// The QUIC close code of a refusal. The close reason is the refusal's text.
pub(crate) const REFUSED: VarInt = VarInt::from_u32(1);
/// The close reason of a node that stops. The close code cannot identify a stop, because all closes but refusals share it.
pub(crate) const LEAVING_REASON: &[u8] = b"leaving";

/// Why a link could not be established, or why it ended.
#[derive(Debug)]
#[non_exhaustive]
pub enum LinkError {
    /// The socket cannot be used.
    Io(io::Error),
    /// The address cannot be dialled.
    Address(quinn::ConnectError),
    /// The link timed out or was closed, or one end does not accept the other's identity.
    Connection(quinn::ConnectionError),
    /// One end refused the other, with this reason.
    Refused(String),
    /// A stream ended early, or a handshake timed out or lost its slot to other callers.
    Ended,
    /// The peer sent a malformed frame or cumulative ack.
    Invalid(InvalidFrame),
    /// A hello, header, request or answer exceeds its size limit.
    TooLong {
        /// The kind of data, for the error message.
        what: &'static str,
        /// The limit in bytes.
        limit: usize,
    },
    /// The peer opened a QUIC stream with a kind byte that this version does not know.
    Unknown(u8),
    /// The peer sent an impossible cumulative ack, or an impossible position to resume a stream from.
    Mark(InvalidAck),
    /// The peer's frames are out of order, or its stream begins with an impossible entry number.
    Order(OutOfOrder),
}

impl LinkError {
    /// Whether the peer closed the link because it stops.
    #[must_use]
    pub fn is_peer_stopping(&self) -> bool {
        matches!(self, Self::Connection(quinn::ConnectionError::ApplicationClosed(close)) if close.reason == LEAVING_REASON)
    }
}

impl fmt::Display for LinkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Address(error) => error.fmt(f),
            Self::Connection(error) => error.fmt(f),
            Self::Refused(reason) => write!(f, "refused: {reason}"),
            Self::Ended => f.write_str("a stream ended early"),
            Self::Invalid(error) => error.fmt(f),
            Self::TooLong { what, limit } => write!(f, "{what} above {limit} bytes"),
            Self::Unknown(kind) => write!(f, "the peer opened a stream of unknown kind {kind}"),
            Self::Mark(error) => error.fmt(f),
            Self::Order(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for LinkError {}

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

impl From<InvalidFrame> for LinkError {
    fn from(error: InvalidFrame) -> Self {
        Self::Invalid(error)
    }
}

impl From<InvalidAck> for LinkError {
    fn from(error: InvalidAck) -> Self {
        Self::Mark(error)
    }
}

impl From<OutOfOrder> for LinkError {
    fn from(error: OutOfOrder) -> Self {
        Self::Order(error)
    }
}
