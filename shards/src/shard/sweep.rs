// SPDX-License-Identifier: Apache-2.0
//! Periodic removal of expired retained and queued messages.

use crate::shard::Shard;
use crate::shard::wheel::{TICK_MS, Timer};

/// How often retained messages are looked through for expired ones (ms).
pub(super) const SWEEP_MS: u64 = 1000;
/// Expired messages that go out of queues each time.
const EXPIRED_MAX: usize = 1000;
/// How many are looked at each time, and bytes of those that are removed.
const SWEEP_ENTRIES: usize = 2000;
const SWEEP_BYTES: usize = 4 << 20;

impl Shard {
    pub(super) fn sweep(&mut self) {
        self.retained.set_passed(self.cluster.replica().passed());
        let now_ms = self.now.wall_ms;
        let expired = self
            .retained
            .expire_step(SWEEP_ENTRIES, SWEEP_BYTES, now_ms);
        // a step is short, so the next one comes soon where there was something to do
        let pause_ms = if expired.is_empty() {
            SWEEP_MS
        } else {
            TICK_MS
        };
        if !expired.is_empty() {
            self.share_retained();
        }
        for (message, stamp) in expired {
            self.forget_stored(message, stamp);
        }
        self.drop_expired();
        self.check_memory();
        self.log_limits();
        self.timers
            .schedule(self.now.mono_ms + pause_ms, Timer::Sweep);
    }

    /// Messages that have expired do not fill queues of clients that are away. Some sessions each time.
    fn drop_expired(&mut self) {
        let mut left = EXPIRED_MAX;
        for _ in 0..self.sessions.slot_count().min(SWEEP_ENTRIES) {
            let session = self.sessions.next_to_sweep();
            let slot = &mut self.sessions[session];
            if !slot.used {
                continue;
            }
            let dropped = slot
                .session
                .drop_expired(left, self.metrics.drops_mut(), self.now);
            if dropped > 0 {
                self.record_changes(session);
            }
            left -= dropped;
            if left == 0 {
                break;
            }
        }
    }
}
