// SPDX-License-Identifier: Apache-2.0
//! The messages of a batch that give rows or points, and what the database's answers make of them.

use std::ops::Range;

use corqtt_platform::delivery::Search;
use xxhash_rust::xxh3::xxh3_64;

use crate::{Entry, Staged};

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

    /// A few messages are taken whatever their size, since a refused one is judged by those behind it.
    pub(crate) fn next_entry<'a>(&mut self, batch: &'a [Entry]) -> Option<&'a Entry> {
        let is_full = self.len() >= Entry::COMPANY_MIN
            && self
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
            Err(why) => self.staged.refused.push((index, why)),
        }
        self.len() > before
    }

    pub(crate) fn entry_index(&self, at: usize) -> usize {
        self.ends[at].1
    }

    pub(crate) fn range(&self, at: usize) -> Range<usize> {
        at.checked_sub(1).map_or(0, |before| self.ends[before].0)..self.ends[at].0
    }

    pub(crate) fn search(&self, batch: &[Entry], attempt: usize) -> Search {
        let hash = |topic: &str| xxh3_64(topic.as_bytes());
        let topic = |entry: &Entry| entry.stamp().map_or(0, |stamp| hash(stamp.topic));
        let kinds = self.ends.iter().map(|(_, index)| topic(&batch[*index]));
        Search::new(kinds.collect(), attempt)
    }

    /// The database has refused a request. `verdict` is the message that is set aside.
    pub(crate) fn refused(&mut self, verdict: Option<usize>, why: String) {
        match verdict {
            Some(at) => {
                self.staged.written -= 1;
                self.staged.refused.push((self.ends[at].1, why));
            }
            None => self.staged.obstacle = why,
        }
    }

    /// An upsert has taken so many messages, and stored nothing of them.
    pub(crate) const fn count_ignored(&mut self, messages: u64) {
        self.staged.written -= messages;
        self.staged.ignored += messages;
    }

    /// Whether the database has taken every message.
    pub(crate) const fn is_all_taken(&self) -> bool {
        self.staged.written + self.staged.ignored == self.ends.len() as u64
    }

    /// Takes the messages that the search has left waiting.
    pub(crate) fn end(&mut self, waiting: &[usize]) {
        self.staged.waiting = waiting.iter().map(|at| self.ends[*at].1).collect();
        self.staged.written -= waiting.len() as u64;
        self.staged.refused.sort_unstable();
        // one message that is too large by itself says nothing about the size of a batch
        self.staged.is_too_large &= self.is_all_taken();
    }
}
