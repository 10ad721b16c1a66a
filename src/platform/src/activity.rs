// SPDX-License-Identifier: Apache-2.0
//! Tells a process that works from one that hangs, by its CPU time and its reads.
//!
//! The long steps of a start lie inside libraries, which report no progress of their own.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// A process that waits takes less than one part in so many of a core.
const IDLE_PART: u32 = 20;

/// What the process had used at the last look.
#[derive(Debug)]
pub struct Activity {
    at: Instant,
    /// Without that of the thread that looks.
    cpu: Duration,
    read_bytes: u64,
}

impl Activity {
    /// Counts from the start of the process.
    #[must_use]
    #[expect(clippy::new_without_default, reason = "it reads a clock")]
    pub fn new() -> Self {
        Self {
            at: Instant::now(),
            cpu: Duration::ZERO,
            read_bytes: 0,
        }
    }

    /// Whether other threads have computed or read from a disk since the last call. Always call it on the same thread.
    pub fn has_worked(&mut self) -> bool {
        let cpu = |clock| Duration::try_from(clock_gettime(clock)).unwrap_or_default();
        let io = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
        let read_bytes = io
            .lines()
            .find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok());
        let now = Self {
            at: Instant::now(),
            cpu: cpu(ClockId::ProcessCPUTime).saturating_sub(cpu(ClockId::ThreadCPUTime)),
            read_bytes: read_bytes.unwrap_or(0),
        };
        let last = std::mem::replace(self, now);
        self.cpu > last.cpu + (self.at - last.at) / IDLE_PART || self.read_bytes > last.read_bytes
    }
}
