// SPDX-License-Identifier: Apache-2.0
//! Shows on standard error how far a long command has come.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// How often the line on a terminal is redrawn, and how often a log gets a new line.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
const ERASE_LINE: &str = "\r\x1b[K";

pub(super) struct Progress {
    activity: &'static str,
    bytes: u64,
    expected_bytes: u64,
    shown_at: Instant,
    is_terminal: bool,
}

impl Progress {
    /// `expected_bytes` is an estimate, and is shown until it proves too low.
    pub(super) fn new(activity: &'static str, expected_bytes: u64) -> Self {
        Self {
            activity,
            bytes: 0,
            expected_bytes,
            shown_at: Instant::now(),
            is_terminal: io::stderr().is_terminal(),
        }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        let (interval, before, after) = match self.is_terminal {
            true => (TERMINAL_INTERVAL, ERASE_LINE, ""),
            false => (LOG_INTERVAL, "", "\n"),
        };
        if self.shown_at.elapsed() >= interval {
            self.shown_at = Instant::now();
            let mut line = format!("{}: {}", self.activity, size(self.bytes));
            if self.bytes < self.expected_bytes {
                line += &format!(" of about {}", size(self.expected_bytes));
            }
            // the work goes on if nobody reads this
            let _ = write!(io::stderr(), "{before}{line}{after}");
        }
    }

    /// Returns the bytes that were counted.
    pub(super) fn finish(self) -> u64 {
        self.bytes
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal {
            let _ = write!(io::stderr(), "{ERASE_LINE}");
        }
    }
}

pub(super) fn size(bytes: u64) -> String {
    let (unit, name) = match bytes.checked_ilog2() {
        Some(30..) => (1 << 30, "GiB"),
        Some(20..) => (1 << 20, "MiB"),
        _ => (1 << 10, "KiB"),
    };
    format!("{:.1} {name}", bytes as f64 / f64::from(unit))
}
