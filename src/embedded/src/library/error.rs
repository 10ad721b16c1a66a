// SPDX-License-Identifier: Apache-2.0
//! The library's error.

use std::fmt;

/// What has gone wrong. Its text names the thing, and mostly the next step.
#[derive(Clone, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    text: String,
}

/// The classes of [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The settings are invalid.
    Settings,
    /// The broker cannot start, for example because an address is in use.
    Start,
    /// The broker has failed and has stopped, or its shutdown was not complete.
    Failed,
    /// The broker has stopped where the binary would restart itself. Start it again with the same settings.
    Restart,
    /// The broker has refused a message or a subscription.
    Refused,
    /// The broker has stopped or does not serve yet, or it has closed the client's connection. A message may still be delivered.
    Closed,
    /// The time of [`Pending::wait_timeout`](crate::Pending::wait_timeout) is over.
    TimedOut,
}

impl Error {
    pub(super) fn new(kind: ErrorKind, text: impl fmt::Display) -> Self {
        Self {
            kind,
            text: format!("{text:#}"),
        }
    }

    /// Its class.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Error {
    /// A `main` or a test that returns the error prints this.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.text)
    }
}

impl std::error::Error for Error {}
