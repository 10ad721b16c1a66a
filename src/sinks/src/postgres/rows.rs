// SPDX-License-Identifier: Apache-2.0
//! Encodes the new entries of a batch as rows, a few at a time, so that the server reads the first while the rest are made.

use bytes::Bytes;
use corqtt_settings::sinks::Selection;

use super::layout::Layout;
use crate::encoded::Encoded;
use crate::progress::Progress;
use crate::reading::select;
use crate::{Entry, Staged};

const CHUNK_ENTRIES: usize = 256;
/// Entries behind so many bytes of rows are left for the next batch.
const BYTES_MAX: usize = 32 << 20;

pub(super) struct Rows<'a> {
    layout: &'a Layout,
    selection: &'a Selection,
    batch: &'a [Entry],
    progress: Progress,
    batch_number: u64,
    bytes: Vec<u8>,
    pub(super) encoded: Encoded,
}

impl<'a> Rows<'a> {
    pub(super) fn new(
        (layout, selection): (&'a Layout, &'a Selection),
        batch: &'a [Entry],
        progress: &Progress,
        batch_number: u64,
    ) -> Self {
        Self {
            layout,
            selection,
            batch,
            progress: progress.clone(),
            batch_number,
            bytes: Vec::new(),
            encoded: Encoded::new(BYTES_MAX),
        }
    }

    /// The rows of these messages.
    pub(super) fn of(&self, messages: &[usize]) -> Bytes {
        let parts = messages
            .iter()
            .map(|at| &self.bytes[self.encoded.range(*at)]);
        parts.collect::<Vec<_>>().concat().into()
    }

    /// Whether all rows of this message are [timely](Layout::is_timely).
    pub(super) fn are_timely(&self, message: usize) -> bool {
        let (entry, mut all) = (&self.batch[self.encoded.entry_index(message)], true);
        let rows = entry.stamp().and_then(|stamp| {
            select(self.selection, (stamp, entry.payload()), |reading| {
                all &= self.layout.is_timely(reading);
                Ok(0)
            })
        });
        rows.is_ok() && all
    }

    /// Encodes further rows, and returns them.
    pub(super) fn next_chunk(&mut self) -> Option<Bytes> {
        let (start, first) = (self.bytes.len(), self.encoded.staged.taken);
        for _ in 0..CHUNK_ENTRIES {
            let Some(entry) = self.encoded.next_entry(self.batch) else {
                break;
            };
            self.encode(entry);
        }
        (self.encoded.staged.taken > first).then(|| Bytes::copy_from_slice(&self.bytes[start..]))
    }

    fn encode(&mut self, entry: &Entry) {
        let (stamp, start) = (entry.stamp(), self.bytes.len());
        let is_new = stamp
            .iter()
            .all(|stamp| self.progress.insert(stamp.id, self.batch_number));
        if entry.is_set_aside || !is_new {
            self.encoded.staged.repeats += u64::from(!entry.is_set_aside);
            return;
        }
        let rows = stamp.and_then(|stamp| {
            select(self.selection, (stamp, entry.payload()), |reading| {
                self.layout
                    .push_row(reading, self.encoded.len(), &mut self.bytes)
            })
        });
        if !self.encoded.add(rows, self.bytes.len()) {
            self.bytes.truncate(start);
        }
    }

    /// Adds the ids of the entries that are done to `progress`.
    pub(super) fn into_staged(self, progress: &mut Progress) -> Staged {
        let staged = self.encoded.staged;
        if staged.waiting.is_empty() {
            *progress = self.progress;
            return staged;
        }
        let id = |entry: &Entry| entry.stamp().ok().map(|stamp| stamp.id);
        let waiting = staged.waiting.iter().filter_map(|at| id(&self.batch[*at]));
        let waiting: std::collections::BTreeSet<_> = waiting.collect();
        for id in self.batch[..staged.taken].iter().filter_map(id) {
            if !waiting.contains(&id) {
                progress.insert(id, self.batch_number);
            }
        }
        staged
    }
}
