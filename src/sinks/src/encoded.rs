// SPDX-License-Identifier: Apache-2.0
//! The messages of a batch that give rows or points, and what the database's answers make of them.

use std::ops::Range;

use corqtt_port::kernel::wall_ms;

use crate::{Entry, Refusal, Staged};

/// A message is named by its position among those that are encoded.
pub(crate) struct Encoded {
    /// Of each message: where it ends in the encoder's output, and the index of its entry.
    ends: Vec<(usize, usize)>,
    bytes_max: usize,
    pub(crate) staged: Staged,
}

impl Encoded {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            ends: Vec::new(),
            bytes_max,
            staged: Staged::default(),
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.ends.len()
    }

    /// `None` also if the output is full.
    pub(crate) fn next_entry<'a>(&mut self, batch: &'a [Entry]) -> Option<&'a Entry> {
        let is_full = self
            .ends
            .last()
            .is_some_and(|(end, _)| *end >= self.bytes_max);
        let entry = batch.get(self.staged.taken).filter(|_| !is_full)?;
        self.staged.taken += 1;
        Some(entry)
    }

    /// Takes the number of rows that the last entry has given, and their `end`. Returns whether they are to be sent.
    pub(crate) fn add(&mut self, rows: Result<usize, String>, end: usize) -> bool {
        let (index, before) = (self.staged.taken - 1, self.len());
        match rows {
            Ok(0) => self.staged.unselected += 1,
            Ok(_) => {
                self.ends.push((end, index));
                self.staged.written += 1;
            }
            Err(reason) => self.staged.refused.push(Refusal {
                index,
                reason,
                at_ms: None,
            }),
        }
        self.len() > before
    }

    pub(crate) fn entry_index(&self, at: usize) -> usize {
        self.ends[at].1
    }

    /// Where these messages are in the encoder's output.
    pub(crate) fn range(&self, messages: Range<usize>) -> Range<usize> {
        let start = |at: usize| at.checked_sub(1).map_or(0, |before| self.ends[before].0);
        start(messages.start)..start(messages.end)
    }

    /// The database has accepted so many messages, of which an upsert has stored nothing of `ignored`.
    pub(crate) fn handle_acceptance(&mut self, messages: u64, ignored: u64) {
        self.staged.written -= ignored;
        self.staged.ignored += ignored;
        if ignored < messages {
            self.staged.accepted_ms = Some(wall_ms());
        }
    }

    /// The database has refused this message alone.
    pub(crate) fn handle_refusal(&mut self, at: usize, reason: String) {
        self.staged.written -= 1;
        self.staged.refused.push(Refusal {
            index: self.entry_index(at),
            reason,
            at_ms: Some(wall_ms()),
        });
    }

    pub(crate) fn into_staged(self) -> Staged {
        let mut staged = self.staged;
        staged.refused.sort_by_key(|refusal| refusal.index);
        // one message that is too large by itself says nothing about the size of a batch
        staged.is_too_large &= staged.written + staged.ignored == self.ends.len() as u64;
        staged
    }
}
