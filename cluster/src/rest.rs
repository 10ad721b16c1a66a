// SPDX-License-Identifier: Apache-2.0
//! Whether a log is at rest. The entries of past traffic are then deleted early, since few more will push them out.

use std::time::Duration;

use tokio::time::Instant;

/// Heartbeats and a few clients take longer than any window to write this much. Unit tests shrink it as they shrink segments.
const WINDOW_BYTES: u64 = if cfg!(test) { 16 } else { 64 << 10 };

pub(crate) struct Rest {
    since: Instant,
    written_bytes: u64,
}

impl Rest {
    pub(crate) fn new() -> Self {
        Self {
            since: Instant::now(),
            written_bytes: 0,
        }
    }

    /// Notes a count of the log's written bytes, and returns whether that count has hardly changed for `window`.
    pub(crate) fn poll_at_rest(&mut self, written_bytes: u64, window: Duration) -> bool {
        if written_bytes.abs_diff(self.written_bytes) >= WINDOW_BYTES {
            (self.since, self.written_bytes) = (Instant::now(), written_bytes);
        }
        self.since.elapsed() >= window
    }
}
