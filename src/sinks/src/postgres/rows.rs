// SPDX-License-Identifier: Apache-2.0
//! Encodes the new messages of a request as rows, a few at a time, so that the server reads the first while the rest are made.

use bytes::Bytes;
use corqtt_platform::memory;
use corqtt_shards::sinks::{Id, SinkCopy};

use super::Transaction;
use crate::REQUEST_PART;
use crate::encoded::{Encoded, stamp_for};
use crate::progress::Progress;
use crate::reading::select;

const CHUNK_MESSAGES: usize = 256;
/// Messages behind so many bytes of rows are left for the next request.
const BYTES_MAX: usize = 32 << 20;

pub(super) struct Rows<'a> {
    transaction: &'a Transaction<'a>,
    /// Indices in the transaction's copies.
    batch: &'a [usize],
    /// As it is if the request is accepted.
    pub(super) progress: Progress,
    chunk: Vec<u8>,
    /// Of the earlier chunks.
    bytes: usize,
    pub(super) encoded: Encoded,
}

impl<'a> Rows<'a> {
    pub(super) fn new(transaction: &'a Transaction<'a>, batch: &'a [usize]) -> Self {
        Self {
            transaction,
            batch,
            progress: transaction.progress.clone(),
            chunk: Vec::new(),
            bytes: 0,
            encoded: Encoded::default(),
        }
    }

    /// Whether all rows of the first message are [timely](super::layout::Layout::is_timely).
    pub(super) fn is_first_timely(&self) -> bool {
        let (database, mut all) = (self.transaction.database, true);
        let copy = &self.transaction.copies[self.batch[0]];
        let rows = stamp_for(database.tenant.as_deref(), copy).and_then(|stamp| {
            select(&database.selection, (stamp, copy.payload()), |reading| {
                all &= self.transaction.layout.is_timely(reading);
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
                self.encode(&self.transaction.copies[*at]);
            }
        }
        (self.encoded.count() > first).then(|| Bytes::copy_from_slice(&self.chunk))
    }

    fn encode(&mut self, copy: &SinkCopy) {
        let (transaction, database) = (self.transaction, self.transaction.database);
        let batch_number = transaction.last_batch + 1;
        let stamp = match stamp_for(database.tenant.as_deref(), copy) {
            Ok(stamp) => stamp,
            Err(why) => {
                self.encoded.add(Err(why));
                return;
            }
        };
        // the id that `Stamped::for_resending` gives to the message's dead letter
        let of_letter = transaction.may_have_letters.then_some(Id {
            origin: !stamp.id.origin,
            ..stamp.id
        });
        let is_written = |id| self.progress.contains(id);
        if is_written(stamp.id) || of_letter.is_some_and(is_written) {
            self.progress.insert(stamp.id, batch_number);
            return self.encoded.add_repeat();
        }
        let (start, message) = (self.chunk.len(), self.encoded.sent_count());
        let rows = select(&database.selection, (stamp, copy.payload()), |reading| {
            transaction
                .layout
                .push_row(reading, message, &mut self.chunk)
        });
        if rows.is_ok() {
            self.progress.insert(stamp.id, batch_number);
        }
        if !self.encoded.add(rows) {
            self.chunk.truncate(start);
        } else if let Some(id) = of_letter {
            // a message that has a row now must get no second one when its dead letter is tried again
            self.progress.insert(id, batch_number);
        }
    }
}
