// SPDX-License-Identifier: Apache-2.0
//! Watches the free space of the store's disk, and warns before it runs out.

use std::sync::atomic::Ordering;

use super::Writer;
use crate::reserve::RESERVE_BYTES;

/// Space is low below a tenth of the disk, within these bounds. The lower one is at most a quarter of the disk.
const LOW_BYTES_MIN: u64 = 2 * RESERVE_BYTES;
const LOW_BYTES_MAX: u64 = 4 << 30;

/// The free space below which a disk of this size counts as nearly full.
pub(super) fn low_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / 10).clamp(LOW_BYTES_MIN.min(disk_bytes / 4), LOW_BYTES_MAX)
}

impl Writer {
    pub(super) fn measure_free_space(&mut self) {
        let (reserve, metrics) = (self.reserve.as_ref(), &self.metrics);
        let Some((reserve, (free, total))) = reserve.and_then(|own| Some((own, own.disk()?)))
        else {
            return;
        };
        let low = low_bytes(total);
        let was_low = metrics.disk_low.load(Ordering::Relaxed) > 0;
        // space that hovers around the bound warns only once
        let is_low = free < low + u64::from(was_low) * low / 2;
        metrics.disk_free_bytes.store(free, Ordering::Relaxed);
        metrics.disk_bytes.store(total, Ordering::Relaxed);
        metrics.disk_low.store(is_low.into(), Ordering::Relaxed);
        if is_low && !was_low {
            log::warn!(store:% = reserve.directory().display(), free_bytes = free, disk_bytes = total; "the store's disk is nearly full: free some space, or messages will be refused or dropped");
        }
        self.raise_queue_limit_for_room(free, total);
    }
}
