// SPDX-License-Identifier: Apache-2.0
//! Whether an engine is idle. It then frees amounts of room and memory that are not worth holding up a busy one.

use std::time::{Duration, Instant};

use crate::engine::Row;

/// An engine is idle once it has taken this long to write `WINDOW_BYTES`. Heartbeats and a few clients write less.
const WINDOW: Duration = Duration::from_secs(10);
const WINDOW_BYTES: usize = 64 << 10;
/// The least that an idle engine frees.
pub(crate) const GARBAGE_BYTES_MIN: u64 = 8 << 20;

#[derive(Clone, Copy)]
pub(crate) struct Idleness {
    since: Instant,
    written_bytes: usize,
}

impl Idleness {
    pub(crate) fn new() -> Self {
        Self {
            since: Instant::now(),
            written_bytes: 0,
        }
    }

    pub(crate) fn count(&mut self, (_, key, value): Row<'_>) {
        self.written_bytes += key.len() + value.map_or(0, <[u8]>::len);
        if self.written_bytes >= WINDOW_BYTES {
            *self = Self::new();
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.since.elapsed() >= WINDOW
    }
}
