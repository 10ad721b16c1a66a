// SPDX-License-Identifier: Apache-2.0
//! The size of the bridge's backlog, from which shards know whether there is room for an entry.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The limit on bytes in transit: handed over by the shards, and not yet in the bridge's buffer. It is reached if the
/// buffer's thread or disk is slower than the publishers.
const IN_TRANSIT_BYTES_MAX: u64 = 64 << 20;

/// Counters that the bridge and all shards share. A shard adds its entries only when it hands over a batch, so a limit may
/// be exceeded by the entries that the other shards still hold.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The size in bytes beyond which there is no room for new entries; `None`: the bridge makes room by dropping its oldest
    /// entries.
    refuses_above: Option<u64>,
    /// Bytes in transit and in the buffer.
    total_bytes: AtomicU64,
    in_transit_bytes: AtomicU64,
    /// The buffer's disk fails, so no entry can be made durable.
    is_disk_failing: AtomicBool,
    /// The disk is failing and the buffer's memory is used up.
    is_blocked: AtomicBool,
    dropped: AtomicU64,
    refused: AtomicU64,
}

impl Backlog {
    /// With `refuses_above`, there is no room for an entry that would take the backlog above that many bytes.
    #[must_use]
    pub fn new(refuses_above: Option<u64>) -> Self {
        Self {
            refuses_above,
            ..Self::default()
        }
    }

    /// Whether an entry of `bytes` fits beside the `unsent_bytes` that the shard has not handed over yet.
    /// `is_awaited`: an acknowledgement would wait until the entry is durable.
    #[inline]
    #[must_use]
    pub fn has_room(&self, unsent_bytes: usize, bytes: usize, is_awaited: bool) -> bool {
        let fits = |limit| self.total_bytes() + (unsent_bytes + bytes) as u64 <= limit;
        self.in_transit_bytes.load(Relaxed) + (unsent_bytes as u64) < IN_TRANSIT_BYTES_MAX
            && self.refuses_above.is_none_or(fits)
            && !self.is_blocked.load(Relaxed)
            && !(is_awaited && self.is_disk_failing.load(Relaxed))
    }

    /// Whether a full buffer takes no new entries, instead of dropping its oldest.
    #[must_use]
    pub const fn refuses(&self) -> bool {
        self.refuses_above.is_some()
    }

    /// Adds bytes that a shard hands over, or that the bridge found on its disk, as in transit.
    pub fn add(&self, bytes: u64) {
        self.total_bytes.fetch_add(bytes, Relaxed);
        self.in_transit_bytes.fetch_add(bytes, Relaxed);
    }

    /// Records that `bytes` in transit have reached the buffer.
    pub fn arrived(&self, bytes: u64) {
        self.in_transit_bytes.fetch_sub(bytes, Relaxed);
    }

    /// Records that `bytes` have left the buffer.
    pub fn remove(&self, bytes: u64) {
        self.total_bytes.fetch_sub(bytes, Relaxed);
    }

    /// Records whether the buffer's disk fails, and whether its memory is used up.
    pub fn set_disk(&self, is_failing: bool, is_memory_full: bool) {
        self.is_disk_failing.store(is_failing, Relaxed);
        self.is_blocked.store(is_failing && is_memory_full, Relaxed);
    }

    /// Counts entries that were dropped for lack of room.
    pub fn count_dropped(&self, entries: u64) {
        self.dropped.fetch_add(entries, Relaxed);
    }

    /// Counts a publish that was refused for lack of room.
    pub fn count_refused(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    /// Bytes in transit and in the buffer.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Relaxed)
    }

    /// Entries dropped since start.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }

    /// Publishes refused since start.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_ends_at_the_limit_and_returns_when_entries_leave() {
        let backlog = Backlog::new(Some(100));
        backlog.add(60);
        backlog.arrived(60);
        assert!(backlog.has_room(30, 10, false));
        assert!(!backlog.has_room(30, 11, false));
        backlog.remove(60);
        assert!(backlog.has_room(30, 70, false));
    }

    #[test]
    fn entries_in_transit_are_bounded_without_a_limit_too() {
        let backlog = Backlog::new(None);
        backlog.add(IN_TRANSIT_BYTES_MAX);
        assert!(!backlog.has_room(0, 1, false));
        backlog.arrived(1);
        assert!(backlog.has_room(0, 1, false));
    }

    #[test]
    fn a_failing_disk_leaves_room_only_in_memory_and_for_what_nobody_awaits() {
        let backlog = Backlog::new(None);
        backlog.set_disk(true, false);
        assert!(backlog.has_room(0, 1, false));
        assert!(!backlog.has_room(0, 1, true));
        backlog.set_disk(true, true);
        assert!(!backlog.has_room(0, 1, false));
    }
}
