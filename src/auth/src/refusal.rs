// SPDX-License-Identifier: Apache-2.0
//! Why a client is refused: a reason code for the client, and a cause for the log.

use corqtt_codec::ReasonCode;
use corqtt_port::auth::Verdict;

/// A refusal. Its cause holds no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) reason: ReasonCode,
    cause: Box<str>,
}

impl Refusal {
    pub(super) fn new(reason: ReasonCode, cause: impl Into<Box<str>>) -> Self {
        let cause = cause.into();
        Self { reason, cause }
    }

    pub(super) const fn cause(&self) -> &str {
        &self.cause
    }

    /// 0x86: the login is wrong.
    pub(super) fn login(cause: impl Into<Box<str>>) -> Self {
        Self::new(ReasonCode::BAD_USER_NAME_OR_PASSWORD, cause)
    }

    /// 0x87: a client that was admitted has lost a right.
    pub(super) fn revoked(cause: impl Into<Box<str>>) -> Self {
        Self::new(ReasonCode::NOT_AUTHORIZED, cause)
    }

    /// 0x88: the source fails.
    pub(super) fn unavailable(cause: impl Into<Box<str>>) -> Self {
        Self::new(ReasonCode::SERVER_UNAVAILABLE, cause)
    }

    /// 0x89: the client should try again later.
    pub(super) fn busy(cause: impl Into<Box<str>>) -> Self {
        Self::new(ReasonCode::SERVER_BUSY, cause)
    }
}

impl From<Refusal> for Verdict {
    fn from(Refusal { reason, cause }: Refusal) -> Self {
        Self::Refuse { reason, cause }
    }
}
