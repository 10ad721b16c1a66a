// SPDX-License-Identifier: Apache-2.0
//! The progress of a shard's passes over its sessions while `queued-bytes` is nearly reached.

use crate::slot::SessionSlot;

/// The pause between two passes (ms).
const PAUSE_MS: u64 = 20;

#[derive(Debug, Default)]
pub(crate) struct QueueScan {
    is_active: bool,
    /// The next slot of the running pass.
    next: Option<usize>,
    /// When the next pass begins (monotonic ms).
    resumes_ms: u64,
    longest_bytes: u64,
    /// What the running pass may still trim.
    excess_bytes: u64,
    /// What has been given to sessions to trim, and is not yet known to be in a batch.
    trimming_bytes: u64,
    /// The running pass has met a session that has yet to read what it trims.
    is_behind: bool,
}

impl QueueScan {
    #[inline]
    pub(crate) const fn is_active(&self) -> bool {
        self.is_active
    }

    /// When the shard has to take its next turn for the scan (monotonic ms).
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.is_active.then_some(self.resumes_ms)
    }

    pub(crate) const fn stop(&mut self) {
        (self.is_active, self.next) = (false, None);
    }

    /// Whether a pass runs. Begins one if it is due, which may trim `excess_bytes` unless earlier trimming is incomplete.
    pub(crate) const fn resume(&mut self, now_ms: u64, excess_bytes: u64) -> bool {
        self.is_active = true;
        if self.next.is_none() && self.resumes_ms <= now_ms {
            (self.next, self.longest_bytes, self.is_behind) = (Some(0), 0, false);
            self.excess_bytes = if self.trimming_bytes == 0 {
                excess_bytes
            } else {
                0
            };
        }
        self.next.is_some()
    }

    /// The pass's next slot; `None` at its end.
    pub(crate) fn next(&mut self, slot_count: usize) -> Option<SessionSlot> {
        let next = self.next.filter(|next| *next < slot_count)?;
        self.next = Some(next + 1);
        Some(SessionSlot::new(next))
    }

    pub(crate) fn observe(&mut self, queue_bytes: u64) {
        self.longest_bytes = self.longest_bytes.max(queue_bytes);
    }

    /// Takes up to `bytes_max` of what the pass may trim.
    pub(crate) fn take_excess(&mut self, bytes_max: u64) -> u64 {
        let bytes = self.excess_bytes.min(bytes_max);
        self.excess_bytes -= bytes;
        self.trimming_bytes += bytes;
        bytes
    }

    pub(crate) const fn note_behind(&mut self) {
        self.is_behind = true;
    }

    /// Takes the bytes whose trimming is complete, after a pass or a stop.
    pub(crate) fn take_trimmed(&mut self) -> u64 {
        match self.is_active && self.is_behind {
            true => 0,
            false => std::mem::take(&mut self.trimming_bytes),
        }
    }

    /// Ends the pass, and returns the size of the longest queue.
    pub(crate) const fn finish(&mut self, now_ms: u64) -> u64 {
        (self.next, self.resumes_ms) = (None, now_ms + PAUSE_MS);
        self.longest_bytes
    }
}
