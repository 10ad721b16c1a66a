// SPDX-License-Identifier: Apache-2.0
//! When commits have to wait for the room of deleted rows, because the disk would be full before the background frees it.
//!
//! The free space decides, and no estimate of the garbage, which misses overwritten rows and rows of unusual sizes.

/// With this much free, the background has time enough.
const AMPLE_BYTES: u64 = 256 << 20;
/// Commits wait once this part of the free space is gone. A disk that fills with live rows thus costs only a few waits.
const TAKEN_PART: u64 = 3;
const TAKEN_BYTES_MIN: u64 = 1 << 20;
/// A larger table has several levels, which fjall compacts a part at a time.
const COPIED_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, Default)]
pub(super) struct Pressure {
    /// The most free space since commits last waited (bytes).
    free_bytes_max: u64,
}

/// The free space that commits can take before it is too late to reclaim any. Small rows lie with their keys, so a compaction
/// needs room to copy them all. If that is gone already, other tables may still have room to give.
pub(super) fn spare_bytes(free_bytes: u64, copied_bytes: impl FnOnce() -> u64) -> u64 {
    match free_bytes < COPIED_BYTES_MAX + AMPLE_BYTES {
        true => free_bytes.checked_sub(copied_bytes()).unwrap_or(free_bytes),
        false => free_bytes,
    }
}

impl Pressure {
    /// Takes a measurement of the [`spare_bytes`], and returns whether the next commit has to wait.
    pub(super) fn is_high(&mut self, free_bytes: u64) -> bool {
        self.free_bytes_max = self.free_bytes_max.max(free_bytes);
        let taken = self.free_bytes_max - free_bytes;
        free_bytes < AMPLE_BYTES && taken >= (self.free_bytes_max / TAKEN_PART).max(TAKEN_BYTES_MIN)
    }

    /// Commits have waited, after which the disk has `free_bytes`.
    pub(super) const fn reset(&mut self, free_bytes: u64) {
        self.free_bytes_max = free_bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_fills_with_live_rows_costs_few_waits_and_none_while_room_is_ample() {
        let (mut pressure, mut waits) = (Pressure::default(), Vec::new());
        for mebibytes in (0..10_000).rev() {
            if pressure.is_high(mebibytes << 20) {
                pressure.reset(mebibytes << 20);
                waits.push(mebibytes);
            }
        }
        assert_eq!(waits, [255, 170, 113, 75, 50, 33, 22, 14, 9, 6, 4, 2, 1, 0]);
    }

    #[test]
    fn room_that_the_background_has_freed_counts() {
        let mut pressure = Pressure::default();
        pressure.reset(10 << 20);
        assert!(!pressure.is_high(30 << 20) && !pressure.is_high(21 << 20));
        assert!(pressure.is_high(20 << 20));
    }
}
