// SPDX-License-Identifier: Apache-2.0
//! Encodes the new entries of a batch as rows, a few at a time, so that the server reads the first while the rest are made.

use std::ops::Range;

use bytes::Bytes;

use super::layout::Layout;
use crate::progress::Progress;
use crate::reading::Reading;
use crate::{Entry, Staged};

const CHUNK_ENTRIES: usize = 256;
/// What stands before and behind the rows of the binary format.
const BINARY_FRAME: [&[u8]; 2] = [b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0", b"\xff\xff"];

pub(super) struct Rows<'a> {
    layout: &'a Layout,
    batch: &'a [Entry],
    progress: &'a mut Progress,
    batch_number: u64,
    /// How many entries were looked at.
    done: usize,
    bytes: Vec<u8>,
    /// Of each row: where it ends in `bytes`, and the index of its entry.
    ends: Vec<(usize, usize)>,
    staged: Staged,
}

impl<'a> Rows<'a> {
    /// The ids of the entries go into `progress`.
    pub(super) fn new(
        layout: &'a Layout,
        batch: &'a [Entry],
        progress: &'a mut Progress,
        batch_number: u64,
    ) -> Self {
        Self {
            layout,
            batch,
            progress,
            batch_number,
            done: 0,
            bytes: Vec::new(),
            ends: Vec::with_capacity(batch.len()),
            staged: Staged::default(),
        }
    }

    /// The rows that are encoded so far.
    pub(super) const fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn frame(&self) -> [Bytes; 2] {
        let frame = if self.layout.is_binary() {
            BINARY_FRAME
        } else {
            [&[][..]; 2]
        };
        frame.map(Bytes::from_static)
    }

    pub(super) fn slice(&self, rows: Range<usize>) -> Bytes {
        let start_of = |row: usize| row.checked_sub(1).map_or(0, |before| self.ends[before].0);
        Bytes::copy_from_slice(&self.bytes[start_of(rows.start)..start_of(rows.end)])
    }

    /// Encodes further rows, and returns them.
    pub(super) fn next_chunk(&mut self) -> Option<Bytes> {
        let (first, entries) = (
            self.len(),
            self.done..self.batch.len().min(self.done + CHUNK_ENTRIES),
        );
        self.done = entries.end;
        let has_any = !entries.is_empty();
        entries.for_each(|index| self.encode(index));
        has_any.then(|| self.slice(first..self.len()))
    }

    fn encode(&mut self, index: usize) {
        let (entry, start) = (&self.batch[index], self.bytes.len());
        let stamp = entry.stamp();
        let is_new = stamp
            .iter()
            .all(|stamp| self.progress.insert(stamp.id, self.batch_number));
        if entry.is_set_aside || !is_new {
            self.staged.repeats += u64::from(!entry.is_set_aside);
            return;
        }
        match stamp.and_then(|stamp| {
            self.layout
                .push_row(Reading::new(stamp, entry.payload()), &mut self.bytes)
        }) {
            Ok(()) => {
                self.ends.push((self.bytes.len(), index));
                self.staged.written += 1;
            }
            Err(why) => {
                self.bytes.truncate(start);
                self.staged.refused.push((index, why));
            }
        }
    }

    pub(super) fn refuse(&mut self, row: usize, why: String) {
        self.staged.written -= 1;
        self.staged.refused.push((self.ends[row].1, why));
    }

    pub(super) fn into_staged(mut self) -> Staged {
        self.staged.refused.sort_unstable();
        self.staged
    }
}
