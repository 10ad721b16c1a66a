// SPDX-License-Identifier: Apache-2.0
//! A *changeover*: until its end, a user's old password works beside the new one.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use corqtt_port::kernel::{wall_ms, wall_ns};
use serde::{Deserialize, Serialize};

/// What a request does beside setting the end. Passwords are in their stored form.
#[derive(Clone)]
pub enum ChangeoverStep {
    /// The present password becomes the old one.
    Begin(String),
    /// The old password stays, as when the new one was lost.
    ReplaceNew(String),
    MoveEnd,
}

impl ChangeoverStep {
    #[must_use]
    pub fn new(password: Option<String>, replaces_new: bool) -> Self {
        match (password, replaces_new) {
            (Some(password), false) => Self::Begin(password),
            (Some(password), true) => Self::ReplaceNew(password),
            (None, _) => Self::MoveEnd,
        }
    }
}

/// In seconds of Unix time, so that it is the same on all nodes and after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeoverEnd(u64);

impl ChangeoverEnd {
    /// `None` for 0 seconds.
    #[must_use]
    pub fn after(seconds: u32) -> Option<Self> {
        // rounded up, so that the changeover is never shorter than asked
        (seconds > 0).then(|| Self(wall_ms() / 1000 + 1 + u64::from(seconds)))
    }

    /// `None` once it has passed.
    pub(crate) fn time_left(self) -> Option<Duration> {
        Duration::from_secs(self.0).checked_sub(Duration::from_nanos(wall_ns()))
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let time = humantime::parse_rfc3339(text.trim()).ok()?;
        Some(Self(time.duration_since(UNIX_EPOCH).ok()?.as_secs()))
    }
}

impl fmt::Display for ChangeoverEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(self.0)).fmt(f)
    }
}

/// Reads the value of `--keep-old` as seconds.
pub fn parse_changeover(text: &str) -> Result<u32, String> {
    let length = humantime::parse_duration(text).ok();
    let seconds = length.and_then(|it| u32::try_from(it.as_millis().div_ceil(1000)).ok());
    seconds.ok_or_else(|| "expected a duration with a unit, such as 7d or 12h, or 0s".to_owned())
}
