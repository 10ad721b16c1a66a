// SPDX-License-Identifier: Apache-2.0
//! Decides when to take a snapshot, and how much of the log to keep behind it.
//!
//! Entries differ in size by a factor of a thousand, so both decisions count entries and bytes.

use std::collections::VecDeque;
use std::time::Duration;

/// A snapshot is taken after this many entries at the latest.
pub(super) const SNAPSHOT_ENTRIES: u64 = 10_000;
/// A snapshot is also taken after this many bytes of entries, or after as many as the last snapshot had if that is more.
/// Writing snapshots thus costs no more than writing the log.
const SNAPSHOT_BYTES: usize = 8 << 20;
/// After this long at rest, fewer bytes suffice. The log's file then stays as small as one burst needs.
pub(super) const SNAPSHOT_REST: Duration = Duration::from_secs(10);
const RESTING_SNAPSHOT_BYTES: usize = 512 << 10;
/// How much of the log's end is kept after a snapshot, for members that lag a little.
const KEPT_ENTRIES: usize = 2_000;
const KEPT_BYTES: usize = 4 << 20;

/// Follows the sizes of the entries that this process has applied.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    snapshot_bytes: usize,
    bytes_since_snapshot: usize,
    /// (index, bytes) of the entries at the log's end that must not be purged, ascending.
    kept: VecDeque<(u64, usize)>,
    kept_bytes: usize,
    /// The index of the last entry that may be purged.
    purgeable: Option<u64>,
}

impl Compaction {
    /// For tables that were restored from a snapshot of this size.
    pub(super) fn after_snapshot(snapshot_bytes: usize) -> Self {
        Self {
            snapshot_bytes,
            ..Self::default()
        }
    }

    pub(super) fn handle_applied(&mut self, index: u64, bytes: usize) {
        self.bytes_since_snapshot += bytes;
        self.kept.push_back((index, bytes));
        self.kept_bytes += bytes;
        while (self.kept.len() > KEPT_ENTRIES || self.kept_bytes > KEPT_BYTES)
            && let Some((index, bytes)) = self.kept.pop_front()
        {
            self.kept_bytes -= bytes;
            self.purgeable = Some(index);
        }
    }

    /// Notes that a snapshot of this size now holds all applied entries.
    pub(super) const fn handle_snapshot(&mut self, bytes: usize) {
        self.snapshot_bytes = bytes;
        self.bytes_since_snapshot = 0;
    }

    pub(super) const fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot as u64
    }

    pub(super) fn is_snapshot_due(&self, is_at_rest: bool) -> bool {
        let bytes_min = match is_at_rest {
            true => RESTING_SNAPSHOT_BYTES,
            false => SNAPSHOT_BYTES,
        };
        self.bytes_since_snapshot > bytes_min.max(self.snapshot_bytes)
    }

    /// Entries up to this index may be purged once a snapshot holds them.
    pub(super) const fn purgeable(&self) -> Option<u64> {
        self.purgeable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Applies entries of one MiB until a snapshot is due. Returns how many.
    fn entries_until_due(compaction: &mut Compaction) -> Option<u64> {
        (1..100).find(|index| {
            compaction.handle_applied(*index, MIB);
            compaction.is_snapshot_due(false)
        })
    }

    #[test]
    fn a_few_large_entries_make_a_snapshot_due_and_few_of_them_stay() {
        let mut compaction = Compaction::default();
        assert_eq!(entries_until_due(&mut compaction), Some(9));
        assert_eq!(compaction.purgeable(), Some(5));
    }

    #[test]
    fn the_log_may_grow_as_large_as_the_last_snapshot() {
        let mut compaction = Compaction::default();
        compaction.handle_snapshot(20 * MIB);
        assert_eq!(entries_until_due(&mut compaction), Some(21));
    }

    #[test]
    fn at_rest_a_snapshot_is_due_sooner_unless_it_is_larger_than_the_entries() {
        for (snapshot_bytes, is_due) in [(0, true), (2 * MIB, false)] {
            let mut compaction = Compaction::after_snapshot(snapshot_bytes);
            compaction.handle_applied(1, MIB);
            assert_eq!(compaction.is_snapshot_due(true), is_due);
        }
    }

    #[test]
    fn small_entries_stay_by_their_number() {
        let mut compaction = Compaction::default();
        for index in 1..=2_000 {
            compaction.handle_applied(index, 10);
        }
        assert_eq!(compaction.purgeable(), None);
        compaction.handle_applied(2_001, 10);
        assert_eq!(compaction.purgeable(), Some(1));
    }
}
