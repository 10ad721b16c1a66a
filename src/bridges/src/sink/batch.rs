// SPDX-License-Identifier: Apache-2.0
//! The messages that a sink is writing, and how many of them go together.

use std::mem::take;
use std::time::{Duration, Instant};

use corqtt_codec::{PacketId, QoS};
use corqtt_platform::delivery::SizeLimit;
use corqtt_sinks::{Entry, Failure, Staged};

/// Half of what a sink may have in flight at least, so that the next batch arrives while one is written.
pub(super) const BATCH_MAX: usize = 4096;
/// A batch begins small and grows while it is quick, so that a slow link costs no timeout.
const FIRST_BYTES: usize = 64 << 10;
const BYTES_MAX: usize = 4 << 20;
/// How long a size is kept after the server has refused a larger one.
const TOO_LARGE_HOLD: Duration = Duration::from_secs(300);

pub(super) struct Batch {
    entries: Vec<Entry>,
    /// Of each entry.
    ids: Vec<(QoS, PacketId)>,
    bytes: usize,
    /// Less than all while the dead letters are short of room.
    count_max: usize,
    limit: SizeLimit,
    done: Vec<(QoS, PacketId)>,
}

impl Batch {
    pub(super) const fn new() -> Self {
        Self {
            entries: Vec::new(),
            ids: Vec::new(),
            bytes: 0,
            count_max: BATCH_MAX,
            limit: SizeLimit::new(FIRST_BYTES, BYTES_MAX),
            done: Vec::new(),
        }
    }

    pub(super) const fn has_room(&self) -> bool {
        self.entries.len() < BATCH_MAX && self.bytes < self.limit.bytes()
    }

    pub(super) fn push(&mut self, entry: Entry, id: (QoS, PacketId)) {
        self.bytes += entry.size();
        self.entries.push(entry);
        self.ids.push(id);
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The entries for the next attempt: those up to the limits, but at least one.
    pub(super) fn due(&self) -> &[Entry] {
        let mut bytes = 0;
        let due = self
            .entries
            .iter()
            .take(self.count_max)
            .take_while(|entry| {
                bytes += entry.size();
                bytes <= self.limit.bytes() || bytes == entry.size()
            });
        &self.entries[..due.count()]
    }

    /// The entry has become a dead letter.
    pub(super) fn mark_set_aside(&mut self, index: usize) {
        self.entries[index].is_set_aside = true;
    }

    /// The dead letter of the entry at `index` has no room, so the next attempt ends before that entry.
    pub(super) fn hold_back(&mut self, index: usize) {
        self.count_max = index.max(1);
    }

    pub(super) fn committed(&mut self, staged: &Staged, is_quick: bool) {
        let now = Instant::now();
        if staged.is_too_large {
            self.limit.failed(size(self.due()), now + TOO_LARGE_HOLD);
        } else if is_quick && self.bytes >= self.limit.bytes() {
            self.limit.succeeded(now);
        }
        self.entries.drain(..staged.taken);
        self.done.extend(self.ids.drain(..staged.taken));
        self.bytes = size(&self.entries);
        self.count_max = BATCH_MAX.min(2 * self.count_max);
    }

    pub(super) fn failed(&mut self, failure: &Failure) {
        if matches!(failure, Failure::Overloaded(_)) {
            let bytes = size(self.due()).min(2 * FIRST_BYTES);
            self.limit.failed(bytes, Instant::now());
        }
    }

    /// The messages to acknowledge.
    pub(super) fn take_done(&mut self) -> Vec<(QoS, PacketId)> {
        take(&mut self.done)
    }
}

fn size(entries: &[Entry]) -> usize {
    entries.iter().map(Entry::size).sum()
}
