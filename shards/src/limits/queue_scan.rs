// SPDX-License-Identifier: Apache-2.0
//! The progress of a shard's passes over its sessions while `queued-bytes` is nearly reached.

use crate::slot::SessionSlot;

/// The pause between two passes (ms).
const PAUSE_MS: u64 = 20;
/// A pass trims nothing until the store's total has changed since the last trimming, for at most this long (ms). The
/// removals may not be committed yet, or may have freed nothing because other queues share the messages.
const SETTLE_MS: u64 = 500;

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
    /// The store's total at the last pass that could trim, and when that pass began.
    trimmed: (u64, u64),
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

    /// Whether a pass runs. Begins one if it is due, which may trim `excess_bytes`. `queued_bytes` is the store's total.
    pub(crate) fn resume(&mut self, now_ms: u64, excess_bytes: u64, queued_bytes: u64) -> bool {
        self.is_active = true;
        if self.next.is_none() && self.resumes_ms <= now_ms {
            (self.next, self.longest_bytes, self.excess_bytes) = (Some(0), 0, 0);
            let (bytes, at_ms) = self.trimmed;
            if excess_bytes > 0 && (bytes != queued_bytes || at_ms + SETTLE_MS <= now_ms) {
                (self.excess_bytes, self.trimmed) = (excess_bytes, (queued_bytes, now_ms));
            }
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
        bytes
    }

    /// Ends the pass, and returns the size of the longest queue.
    pub(crate) const fn finish(&mut self, now_ms: u64) -> u64 {
        (self.next, self.resumes_ms) = (None, now_ms + PAUSE_MS);
        self.longest_bytes
    }
}
