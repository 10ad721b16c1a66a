// SPDX-License-Identifier: Apache-2.0
//! What bridges, webhooks, Kafka and sinks share to sort their receivers' answers, and to size their requests. Nothing here does I/O.

mod bisection;
mod size;

use std::fmt;
use std::time::{Duration, SystemTime};

pub use self::bisection::Bisection;
pub use self::size::SizeLimit;

/// The reason for a message or event that waited while the `tenant` of its receiver was changed.
pub const OTHER_TENANT: &str =
    "the receiver is now another tenant's; give it its former tenant to send this";
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// The answer to the first `count` messages of the batch with the index `batch`.
#[derive(Debug)]
pub struct Reply<F> {
    pub batch: usize,
    pub count: usize,
    pub answer: Result<(), NotAccepted<F>>,
    /// With a refusal: the index of the message that it seems to name.
    pub culprit: Option<usize>,
    /// With an acceptance: how many of the messages the receiver has stored. The others were of no use to it, or are `unsendable`.
    pub stored: usize,
    /// With an acceptance: the ascending indices of the messages that could not be encoded, and why.
    pub unsendable: Vec<(usize, String)>,
}

impl<F> Reply<F> {
    pub const fn new(batch: usize, count: usize, answer: Result<(), NotAccepted<F>>) -> Self {
        Self {
            batch,
            count,
            answer,
            culprit: None,
            stored: count,
            unsendable: Vec::new(),
        }
    }
}

/// The answers of a receiver other than an acceptance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotAccepted<F = String> {
    /// It objects to this message, or to one of this batch, for this reason. The message is set aside, and the queue goes on.
    Refused(String),
    /// Anything else. The queue waits.
    Failed(F),
}

impl<F> NotAccepted<F> {
    pub fn map_failure<G>(self, convert: impl FnOnce(F) -> G) -> NotAccepted<G> {
        match self {
            Self::Refused(reason) => NotAccepted::Refused(reason),
            Self::Failed(failure) => NotAccepted::Failed(convert(failure)),
        }
    }
}

/// Only the first `stored` dead letters are stored. The other messages stay in their queue, as after a failure.
#[derive(Clone, Copy, Debug)]
pub struct NoRoom {
    pub stored: usize,
    pub is_store_full: bool,
}

impl fmt::Display for NoRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.is_store_full {
            true => "a refused message waits, since the store takes no dead letter now; check the store and its free space",
            false => "a refused message waits, since its dead letters have no room; send them again or delete them with corqtt ctl dead-letters",
        })
    }
}

/// Reads the header `Retry-After`: seconds, or a date.
#[must_use]
pub fn retry_after(value: &[u8], now: SystemTime) -> Option<Duration> {
    let text = str::from_utf8(value).ok()?;
    let delay = match text.parse() {
        Ok(secs) => Duration::from_secs(secs),
        Err(_) => httpdate::parse_http_date(text)
            .ok()?
            .duration_since(now)
            .ok()?,
    };
    Some(delay.min(RETRY_AFTER_MAX))
}
