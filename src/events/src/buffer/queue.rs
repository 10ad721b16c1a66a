// SPDX-License-Identifier: Apache-2.0
//! The entries that wait for one exporter, oldest first.
//!
//! ```text
//!  head                 memory_start              end
//!   │◄───── on disk ─────►│◄───── in memory ──────►│
//!   │◄─ lent ─►│
//! ```
//!
//! Positions are byte offsets, and each lies between two chunks. Lent entries stay in the queue until their exporter
//! is done with them.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;

use super::disk::{Change, Chunk, Disk};
use super::entry::Entry;
use super::metrics::Metrics;

/// A copy of the oldest entries of a queue, for its exporter or for another node.
#[derive(Debug)]
pub(crate) struct Loan {
    pub(super) offset: u64,
    pub(super) entries: Vec<u8>,
    head: Arc<AtomicU64>,
}

impl Loan {
    pub(crate) const fn bytes(&self) -> usize {
        self.entries.len()
    }

    pub(super) const fn end(&self) -> u64 {
        self.offset + self.entries.len() as u64
    }

    /// Makes an item of each entry and its offset. Reports a damaged rest.
    pub(super) fn decode<'a, T>(
        &'a self,
        metrics: &Metrics,
        mut item: impl FnMut(u64, Entry<'a>) -> T,
    ) -> Vec<T> {
        let mut end = self.offset;
        let items = Entry::all(&self.entries).map(|entry| {
            let offset = end;
            end += entry.bytes.len() as u64;
            item(offset, entry)
        });
        let items = items.collect();
        let bytes = self.end() - end;
        if bytes > 0 {
            metrics.disk_errors.fetch_add(1, Ordering::Relaxed);
            log::error!(bytes = bytes; "a part of a buffer of events is damaged and is skipped");
        }
        items
    }

    /// Entries below this offset were dropped since they were lent. The exporter counts those that it has not sent.
    pub(crate) fn dropped_below(&self) -> u64 {
        self.head.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
pub(super) struct Queue {
    name: String,
    /// The offset of the oldest entry. Each [`Loan`] shares it, so that its exporter notices dropped entries.
    head: Arc<AtomicU64>,
    end: u64,
    lent_end: u64,
    /// A chunk below this offset is part of a [`Loan`], and must not grow.
    copied_end: u64,
    memory: VecDeque<Chunk>,
    chunk_bytes_max: usize,
    /// The offsets of the chunks that the disk has, including those below `head` that are still to be deleted.
    stored: Range<u64>,
    /// The time of the entry at `head`, once it was looked up.
    oldest_ms: Option<u64>,
}

impl Queue {
    /// A queue whose chunks at `stored` are on disk.
    pub(super) fn new(name: String, stored: Range<u64>, chunk_bytes_max: usize) -> Self {
        Self {
            name,
            head: Arc::new(stored.start.into()),
            end: stored.end,
            lent_end: stored.start,
            copied_end: stored.start,
            memory: VecDeque::new(),
            chunk_bytes_max,
            stored,
            oldest_ms: None,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) const fn end(&self) -> u64 {
        self.end
    }

    /// Entries below this offset are on disk or have left the queue.
    pub(super) fn memory_start(&self) -> u64 {
        self.memory.front().map_or(self.end, |chunk| chunk.offset)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.end - self.head()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.end - self.memory_start()
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.memory_start() - self.head()
    }

    pub(super) const fn set_chunk_bytes_max(&mut self, bytes: usize) {
        self.chunk_bytes_max = bytes;
    }

    /// Appends one encoded entry.
    pub(super) fn push(&mut self, entry: &[u8]) {
        let bytes_max = self.chunk_bytes_max;
        match self.memory.back_mut() {
            Some(last)
                if last.offset >= self.copied_end
                    && last.entries.len() + entry.len() <= bytes_max =>
            {
                last.entries.extend_from_slice(entry);
            }
            last => {
                if let Some(last) = last {
                    last.entries.shrink_to_fit();
                }
                let mut entries = Vec::with_capacity(bytes_max.max(entry.len()));
                entries.extend_from_slice(entry);
                let offset = self.end;
                self.memory.push_back(Chunk { offset, entries });
            }
        }
        self.end += entry.len() as u64;
    }

    /// Lends about `bytes` of the oldest entries. The queue must not be empty.
    pub(super) fn lend(&mut self, disk: Option<&Disk>, bytes: usize) -> anyhow::Result<Loan> {
        self.lend_from(self.head(), disk, bytes)
    }

    /// Lends about `bytes` of the entries behind those that are lent, if there are any and they can be read.
    pub(super) fn lend_more(&mut self, disk: Option<&Disk>, bytes: usize) -> Option<Loan> {
        let offset = Some(self.lent_end.max(self.head())).filter(|offset| *offset < self.end)?;
        self.lend_from(offset, disk, bytes).ok()
    }

    fn lend_from(
        &mut self,
        offset: u64,
        disk: Option<&Disk>,
        bytes: usize,
    ) -> anyhow::Result<Loan> {
        let loan = self.copy_from(offset, disk, bytes)?;
        self.lent_end = loan.end();
        Ok(loan)
    }

    /// As [`Self::lend`], but the exporter's loan stays as it is.
    pub(super) fn copy(&mut self, disk: Option<&Disk>, bytes: usize) -> anyhow::Result<Loan> {
        self.copy_from(self.head(), disk, bytes)
    }

    fn copy_from(
        &mut self,
        offset: u64,
        disk: Option<&Disk>,
        bytes: usize,
    ) -> anyhow::Result<Loan> {
        let entries = self.read(offset, disk, bytes)?;
        self.copied_end = self.copied_end.max(offset + entries.len() as u64);
        Ok(Loan {
            offset,
            entries,
            head: self.head.clone(),
        })
    }

    pub(super) fn is_lent(&self) -> bool {
        self.head() < self.lent_end
    }

    /// Passes over chunks at the head that the disk has lost. Returns their bytes.
    pub(super) fn skip_lost(&mut self, disk: &Disk) -> u64 {
        let on_disk = self.head()..self.memory_start();
        match (on_disk.is_empty(), disk.first(&self.name, on_disk.clone())) {
            (false, Ok(first)) => self.remove_below(first.unwrap_or(on_disk.end)),
            _ => 0,
        }
    }

    /// Removes what was lent; returns the bytes that this frees.
    pub(super) fn end_loan(&mut self) -> u64 {
        self.remove_below(self.lent_end)
    }

    /// Removes the oldest chunk. Returns its bytes, and the number of its entries unless they are lent.
    pub(super) fn drop_oldest(&mut self, disk: Option<&Disk>) -> anyhow::Result<(u64, u64)> {
        let chunk = self.read(self.head(), disk, 1)?;
        let entries = if self.is_lent() { 0 } else { count(&chunk) };
        let bytes = self.remove_below(self.head() + chunk.len() as u64);
        Ok((bytes, entries))
    }

    /// The time of the oldest entry; `None` if the queue is empty or its disk cannot be read.
    pub(super) fn oldest_ms(&mut self, disk: Option<&Disk>) -> Option<u64> {
        if self.oldest_ms.is_none() && self.bytes() > 0 {
            let chunk = self.read(self.head(), disk, 1).ok()?;
            let first = Entry::all(&chunk).next();
            self.oldest_ms = Some(first.map_or(0, |entry| entry.event.at_ms));
        }
        self.oldest_ms
    }

    /// The number of entries that are in memory only.
    pub(super) fn entries_in_memory(&self) -> u64 {
        self.memory.iter().map(|chunk| count(&chunk.entries)).sum()
    }

    /// Whether the disk has chunks that have left the queue.
    pub(super) fn has_garbage(&self) -> bool {
        !self.stored.is_empty() && self.stored.start < self.head()
    }

    /// The change that deletes those chunks, and moves as many chunks to disk as fit into `bytes`.
    pub(super) fn change(&self, bytes: u64) -> Change<'_> {
        let limit = self.memory_start().saturating_add(bytes);
        let fits = |chunk: &&Chunk| chunk.offset + chunk.entries.len() as u64 <= limit;
        Change {
            queue: &self.name,
            head: self.head(),
            added: self.memory.iter().take_while(fits).collect(),
        }
    }

    /// A [`Self::change`] that added so many chunks is committed.
    pub(super) fn committed(&mut self, chunks: usize) {
        self.memory.drain(..chunks);
        self.stored = self.head()..self.memory_start();
    }

    pub(super) fn head(&self) -> u64 {
        self.head.load(Ordering::Relaxed)
    }

    /// Whole chunks from `offset` on: at least one, and no more once they have `bytes`.
    pub(super) fn read(
        &self,
        offset: u64,
        disk: Option<&Disk>,
        bytes: usize,
    ) -> anyhow::Result<Vec<u8>> {
        if offset < self.memory_start() {
            let disk = disk.context("the buffer has no disk")?;
            return disk.read(&self.name, offset..self.memory_start(), bytes);
        }
        let mut found = Vec::new();
        for chunk in self.memory.iter().skip_while(|chunk| chunk.offset < offset) {
            found.extend_from_slice(&chunk.entries);
            if found.len() >= bytes {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the bytes that this frees.
    pub(super) fn remove_below(&mut self, offset: u64) -> u64 {
        debug_assert!(offset <= self.end);
        let bytes = offset.saturating_sub(self.head());
        if bytes > 0 {
            self.head.store(offset, Ordering::Relaxed);
            let gone = self.memory.partition_point(|chunk| chunk.offset < offset);
            self.memory.drain(..gone);
            self.oldest_ms = None;
        }
        bytes
    }
}

fn count(entries: &[u8]) -> u64 {
    Entry::all(entries).count() as u64
}
