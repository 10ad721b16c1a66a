// SPDX-License-Identifier: Apache-2.0
//! What bridges, webhooks, Kafka and sinks share to sort their receivers' answers, and to size their requests. Nothing here does I/O.

mod bisection;
mod size;

use std::time::{Duration, SystemTime};

pub use self::bisection::Bisection;
pub use self::size::SizeLimit;

const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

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
