// SPDX-License-Identifier: Apache-2.0
//! Encodes the new entries of a batch as rows, a few at a time, so that the server reads the first while the rest are made.

use std::ops::Range;

use bytes::Bytes;
use corqtt_settings::sinks::Selection;
use corqtt_shards::sinks::Id;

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
    may_have_letters: bool,
    progress: &'a mut Progress,
    batch_number: u64,
    bytes: Vec<u8>,
    pub(super) encoded: Encoded,
}

impl<'a> Rows<'a> {
    pub(super) fn new(
        (layout, selection): (&'a Layout, &'a Selection),
        (batch, may_have_letters): (&'a [Entry], bool),
        progress: &'a mut Progress,
        batch_number: u64,
    ) -> Self {
        Self {
            layout,
            selection,
            batch,
            may_have_letters,
            progress,
            batch_number,
            bytes: Vec::new(),
            encoded: Encoded::new(BYTES_MAX),
        }
    }

    /// The rows of these messages.
    pub(super) fn of(&self, messages: Range<usize>) -> Bytes {
        Bytes::copy_from_slice(&self.bytes[self.encoded.range(messages)])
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
        let is_new = stamp.iter().all(|stamp| {
            self.progress.insert(stamp.id, self.batch_number)
                && !(self.may_have_letters && self.progress.contains(id_of_letter(stamp.id)))
        });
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

    /// A message that has a row now must get no second one when its dead letter is tried again.
    pub(super) fn into_staged(self) -> Staged {
        let count = self.encoded.len() * usize::from(self.may_have_letters);
        let sent = Vec::from_iter((0..count).map(|at| self.encoded.entry_index(at)));
        let staged = self.encoded.into_staged();
        for index in sent {
            let refusal = staged
                .refused
                .binary_search_by_key(&index, |refusal| refusal.index);
            if let (Ok(stamp), Err(_)) = (self.batch[index].stamp(), refusal) {
                self.progress
                    .insert(id_of_letter(stamp.id), self.batch_number);
            }
        }
        staged
    }
}

/// The id that [`Stamped::for_resending`](corqtt_shards::sinks::Stamped::for_resending) gives.
const fn id_of_letter(id: Id) -> Id {
    Id {
        origin: !id.origin,
        ..id
    }
}
