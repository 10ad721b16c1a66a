// SPDX-License-Identifier: Apache-2.0
//! The messages that a sink is writing, and how many of them go together.

use std::mem::take;
use std::time::{Duration, Instant};

use corqtt_codec::{PacketId, QoS};
use corqtt_platform::delivery::{Search, SizeLimit};
use corqtt_sinks::{Entry, Failure, Staged};

/// Half of what a sink may have in flight at least, so that the next batch arrives while one is written.
pub(super) const BATCH_MAX: usize = 4096;
/// A batch begins small and grows while it is quick, so that a slow link costs no timeout.
const FIRST_BYTES: usize = 64 << 10;
const BYTES_MAX: usize = 4 << 20;
/// How much the sink holds of messages that the database refuses.
const REFUSED_BYTES_MAX: usize = 16 << 20;
/// How long a size is kept after the server has refused a larger one.
const TOO_LARGE_HOLD: Duration = Duration::from_secs(300);

pub(super) struct Batch {
    entries: Vec<Entry>,
    /// Of each entry.
    ids: Vec<(QoS, PacketId)>,
    /// The first so many entries were not taken in the last attempt. They wait for the database to accept a later one.
    refused: usize,
    refused_bytes: usize,
    untried_bytes: usize,
    reason: String,
    /// Since the database last accepted a message.
    attempts: u32,
    /// The refused entries fill a request, so the last attempt has reached none behind them.
    is_blocked: bool,
    /// The limit has ended the last attempt, so a backlog may wait behind it.
    is_cut: bool,
    limit: SizeLimit,
    done: Vec<(QoS, PacketId)>,
}

impl Batch {
    pub(super) const fn new() -> Self {
        Self {
            entries: Vec::new(),
            ids: Vec::new(),
            refused: 0,
            refused_bytes: 0,
            untried_bytes: 0,
            reason: String::new(),
            attempts: 0,
            is_blocked: false,
            is_cut: false,
            limit: SizeLimit::new(FIRST_BYTES, BYTES_MAX),
            done: Vec::new(),
        }
    }

    pub(super) const fn has_room(&self) -> bool {
        self.entries.len() - self.refused < BATCH_MAX
            && self.untried_bytes < self.limit.bytes()
            && (self.refused_bytes < REFUSED_BYTES_MAX || self.refused < Entry::COMPANY_MIN)
    }

    pub(super) fn push(&mut self, entry: Entry, id: (QoS, PacketId)) {
        self.untried_bytes += entry.size();
        self.entries.push(entry);
        self.ids.push(id);
    }

    pub(super) const fn has_untried(&self) -> bool {
        self.entries.len() > self.refused
    }

    /// The entries for the next attempt: the refused ones, and those behind them up to the limit, but at least one.
    pub(super) fn due(&self) -> &[Entry] {
        let mut bytes = 0;
        let untried = self.entries[self.refused..].iter().take_while(|entry| {
            bytes += entry.size();
            bytes <= self.limit.bytes() || bytes == entry.size()
        });
        &self.entries[..self.refused + untried.count()]
    }

    pub(super) const fn attempt(&self) -> usize {
        self.attempts as usize
    }

    pub(super) const fn is_stuck(&self) -> bool {
        self.attempts > 1
    }

    /// The number for the backoff, unless the next attempt should follow at once. A few refused messages hold up no new one.
    pub(super) fn fruitless_attempts(&self, has_new: bool) -> Option<u32> {
        let can_go_on = !self.is_blocked && (self.has_untried() || has_new && self.has_room());
        let is_cheap = self.refused < Search::REFUSALS_MAX || !self.is_stuck() || self.is_cut;
        (self.refused > 0 && !(can_go_on && is_cheap)).then(|| self.attempts.saturating_sub(1))
    }

    pub(super) fn hurry(&mut self) {
        self.attempts = self.attempts.min(2);
    }

    pub(super) fn obstacle(&self) -> Option<String> {
        let topic = self.entries[..self.refused]
            .first()?
            .stamp()
            .map_or("", |stamp| stamp.topic);
        Some(format!(
            "the database refuses a message to {:?}, and has accepted no later one: {}; if only that message is bad, the next good one makes it a dead letter; otherwise all wait until the table or the sink's keys are mended",
            crate::status::shown(topic),
            self.reason
        ))
    }

    /// The oldest refused entries, if there are so many that no attempt reaches a later message.
    pub(super) fn blocking(&self) -> Option<&[Entry]> {
        let is_full = self.refused >= 2 * BATCH_MAX || self.refused_bytes >= REFUSED_BYTES_MAX;
        let mut bytes = 0;
        let oldest = self.entries[..self.refused].iter().take_while(|entry| {
            bytes += entry.size();
            bytes <= BYTES_MAX || bytes == entry.size()
        });
        (is_full || self.is_blocked).then(|| &self.entries[..oldest.count()])
    }

    /// The database has accepted a message that is not in the batch.
    pub(super) const fn note_acceptance(&mut self) {
        self.attempts = 0;
    }

    pub(super) fn set_aside(&mut self, index: usize) -> &Entry {
        self.entries[index].is_set_aside = true;
        &self.entries[index]
    }

    pub(super) fn committed(&mut self, staged: Staged, is_quick: bool) {
        let (bytes, now) = (size(self.due()), Instant::now());
        // before the limit changes what is due
        self.is_blocked = staged.taken == staged.waiting.len() && staged.taken < self.due().len();
        self.is_cut = self.untried_bytes >= self.limit.bytes();
        if staged.is_too_large {
            self.limit.failed(bytes, now + TOO_LARGE_HOLD);
        } else if is_quick && self.is_cut {
            self.limit.succeeded(now);
        }
        let mut waiting = staged.waiting.iter().peekable();
        let all = take(&mut self.entries).into_iter().zip(take(&mut self.ids));
        for (index, (entry, id)) in all.enumerate() {
            if index >= staged.taken || waiting.next_if_eq(&&index).is_some() {
                self.entries.push(entry);
                self.ids.push(id);
            } else {
                self.done.push(id);
            }
        }
        self.set_refused(staged.waiting.len());
        let is_any_taken = staged.written + staged.ignored > 0;
        let earlier = if is_any_taken { 0 } else { self.attempts };
        self.attempts = if self.refused > 0 {
            earlier.saturating_add(1)
        } else {
            0
        };
        self.reason = staged.obstacle;
    }

    pub(super) fn failed(&mut self, failure: &Failure) {
        if matches!(failure, Failure::Overloaded(_)) {
            let bytes = size(self.due()).min(2 * FIRST_BYTES);
            self.limit.failed(bytes, Instant::now());
            self.set_refused(0);
        }
    }

    /// The messages to acknowledge.
    pub(super) fn take_done(&mut self) -> Vec<(QoS, PacketId)> {
        take(&mut self.done)
    }

    fn set_refused(&mut self, count: usize) {
        let (refused, untried) = self.entries.split_at(count);
        (self.refused, self.refused_bytes, self.untried_bytes) =
            (count, size(refused), size(untried));
    }
}

fn size(entries: &[Entry]) -> usize {
    entries.iter().map(Entry::size).sum()
}
