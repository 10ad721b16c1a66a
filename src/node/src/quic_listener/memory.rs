// SPDX-License-Identifier: Apache-2.0
//! Decides whether `memory-max` has room for another QUIC connection, which takes its memory before any shard sees it.

/// The memory of an idle connection, rounded up. `scripts/measure.sh quic` measures it.
const CONNECTION_BYTES: u64 = 48 << 10;
/// A `memory-max` that has room for fewer connections does not cover the process itself either.
const CONNECTIONS_MIN: usize = 256;
/// The end of `memory-max` that is left for what open connections send; at most 1/`RESERVE_PART` of the limit.
const RESERVE_BYTES: u64 = 40 << 20;
const RESERVE_PART: u64 = 3;

pub(super) struct MemoryLimit {
    /// `memory-max`; 0 is no limit.
    bytes_max: u64,
    /// Measures the process.
    taken_bytes: Option<fn() -> u64>,
    /// The most connections that the process has had room for.
    fitted: usize,
}

impl MemoryLimit {
    pub(super) const fn new(bytes_max: u64, taken_bytes: Option<fn() -> u64>) -> Self {
        Self {
            bytes_max,
            taken_bytes,
            fitted: 0,
        }
    }

    /// Whether one more connection fits beside the `open` ones.
    pub(super) fn has_room(&mut self, open: usize) -> bool {
        if self.bytes_max == 0 {
            return true;
        }
        // The shards count memory outside themselves only up to half of the limit.
        let is_within_half = (open as u64) < self.bytes_max / 2 / CONNECTION_BYTES;
        if open >= self.fitted && is_within_half && !self.is_process_full() {
            self.fitted = open + 1;
        }
        // The heap may never shrink, so a full process still lets a connection reuse the memory of a closed one.
        open < self.fitted.max(CONNECTIONS_MIN)
    }

    fn is_process_full(&self) -> bool {
        let usable = self.bytes_max - RESERVE_BYTES.min(self.bytes_max / RESERVE_PART);
        self.taken_bytes.is_some_and(|taken| taken() >= usable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: u64 = 96 << 20;

    fn capacity(limit: &mut MemoryLimit) -> Option<usize> {
        (0..10_000).find(|&open| !limit.has_room(open))
    }

    #[test]
    fn connections_get_half_of_the_limit() {
        let found = [BYTES_MAX, 1, 0].map(|bytes| capacity(&mut MemoryLimit::new(bytes, None)));
        assert_eq!(found, [Some(1024), Some(CONNECTIONS_MIN), None]);
    }

    #[test]
    fn a_full_process_keeps_its_number_of_connections_until_it_has_room() {
        let mut limit = MemoryLimit::new(BYTES_MAX, Some(|| 0));
        assert!(limit.has_room(499));
        // all close, and the first returns
        assert!(limit.has_room(0));
        limit.taken_bytes = Some(|| BYTES_MAX);
        assert_eq!(capacity(&mut limit), Some(500));
        limit.taken_bytes = Some(|| 0);
        assert_eq!(capacity(&mut limit), Some(1024));
    }
}
