// SPDX-License-Identifier: Apache-2.0
//! Is a message bad, or is its receiver? Bridges, webhooks, Kafka and sinks say what they saw, and [`judge`] decides.
//! Nothing here does I/O.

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

/// Why a receiver has not taken a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It objects to the content. A receiver that is set up wrongly says the same of every message.
    Refused,
    /// It objects in a way that only a message can cause.
    Invalid,
    /// A timeout, an overload, a wrong login: nothing is known about the messages.
    NotNow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Send fewer messages at a time.
    Split,
    /// The request's only message is at fault.
    SetAside,
    Wait,
}

/// The verdict on a failed request of so many `messages`. `takes_others`: the receiver has accepted a later message before this
/// answer, or together with it.
#[must_use]
pub const fn judge(answer: Answer, messages: usize, takes_others: bool) -> Verdict {
    match answer {
        Answer::Refused | Answer::Invalid if messages > 1 => Verdict::Split,
        Answer::Invalid => Verdict::SetAside,
        Answer::Refused if takes_others => Verdict::SetAside,
        Answer::Refused | Answer::NotNow => Verdict::Wait,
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
