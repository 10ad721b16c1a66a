// SPDX-License-Identifier: Apache-2.0
//! Encodes the new messages of a request as rows, a few at a time, so that the server reads the first while the rest are made.

use bytes::Bytes;
use corqtt_platform::memory;
use corqtt_settings::sinks::Selection;
use corqtt_shards::sinks::{Id, SinkCopy};

use super::layout::Layout;
use crate::REQUEST_PART;
use crate::encoded::{Encoded, stamp_for};
use crate::progress::Progress;
use crate::reading::select;

const CHUNK_MESSAGES: usize = 256;
/// Messages behind so many bytes of rows are left for the next request.
const BYTES_MAX: usize = 32 << 20;

pub(super) struct Rows<'a> {
    layout: &'a Layout,
    selection: &'a Selection,
    tenant: Option<&'a str>,
    copies: &'a [SinkCopy],
    /// Indices in `copies`.
    batch: &'a [usize],
    may_have_letters: bool,
    /// As it is if the request is accepted.
    pub(super) progress: Progress,
    batch_number: u64,
    chunk: Vec<u8>,
    /// Of the earlier chunks.
    bytes: usize,
    pub(super) encoded: Encoded,
}

impl<'a> Rows<'a> {
    pub(super) fn new(
        (layout, selection, tenant): (&'a Layout, &'a Selection, Option<&'a str>),
        (copies, batch, may_have_letters): (&'a [SinkCopy], &'a [usize], bool),
        (progress, batch_number): (Progress, u64),
    ) -> Self {
        Self {
            layout,
            selection,
            tenant,
            copies,
            batch,
            may_have_letters,
            progress,
            batch_number,
            chunk: Vec::new(),
            bytes: 0,
            encoded: Encoded::default(),
        }
    }

    /// Whether all rows of the first message are [timely](Layout::is_timely).
    pub(super) fn is_first_timely(&self) -> bool {
        let (copy, mut all) = (&self.copies[self.batch[0]], true);
        let rows = stamp_for(self.tenant, copy).and_then(|stamp| {
            select(self.selection, (stamp, copy.payload()), |reading| {
                all &= self.layout.is_timely(reading);
                Ok(0)
            })
        });
        rows.is_ok() && all
    }

    /// Encodes further rows, and returns them.
    pub(super) fn next_chunk(&mut self) -> Option<Bytes> {
        let first = self.encoded.count();
        self.bytes += self.chunk.len();
        self.chunk.clear();
        let bytes_max = memory::share(REQUEST_PART).min(BYTES_MAX);
        for at in self.batch[first..].iter().take(CHUNK_MESSAGES) {
            if self.bytes + self.chunk.len() < bytes_max {
                self.encode(&self.copies[*at]);
            }
        }
        (self.encoded.count() > first).then(|| Bytes::copy_from_slice(&self.chunk))
    }

    fn encode(&mut self, copy: &SinkCopy) {
        let stamp = match stamp_for(self.tenant, copy) {
            Ok(stamp) => stamp,
            Err(why) => {
                self.encoded.add(Err(why));
                return;
            }
        };
        // the id that `Stamped::for_resending` gives to the message's dead letter
        let of_letter = self.may_have_letters.then_some(Id {
            origin: !stamp.id.origin,
            ..stamp.id
        });
        let is_written = |id| self.progress.contains(id);
        if is_written(stamp.id) || of_letter.is_some_and(is_written) {
            self.progress.insert(stamp.id, self.batch_number);
            return self.encoded.add_repeat();
        }
        let (start, message) = (self.chunk.len(), self.encoded.sent_count());
        let rows = select(self.selection, (stamp, copy.payload()), |reading| {
            self.layout.push_row(reading, message, &mut self.chunk)
        });
        if rows.is_ok() {
            self.progress.insert(stamp.id, self.batch_number);
        }
        if !self.encoded.add(rows) {
            self.chunk.truncate(start);
        } else if let Some(id) = of_letter {
            // a message that has a row now must get no second one when its dead letter is tried again
            self.progress.insert(id, self.batch_number);
        }
    }
}
