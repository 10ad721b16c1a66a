// SPDX-License-Identifier: Apache-2.0
//! A buffer's file, in format 1, 2 or 3.
//!
//! | table | key | value |
//! |---|---|---|
//! | `meta` | `format` | the version |
//! | `chunks` | queue name, offset | one or more encoded entries |
//!
//! An offset counts the bytes that entered its queue before the chunk. Only damage leaves gaps between a queue's chunks.
//! Every commit is synced. An entry is an [`Entry`](corqtt_port::bridge::Entry) in format 1, and an
//! [`Event`](corqtt_port::bridge::Event) in format 2. Format 3 adds [entries of other nodes](super::entry). A file keeps its
//! format for as long as that is enough.

use std::ops::Range;

use anyhow::{Context, ensure};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use super::file::{DatabaseFile, Schema, insert_encoded};
use super::options::Options;

pub(super) const FORMAT_HANDED_OVER: u64 = 3;
const FORMAT_MAX: u64 = 3;
const CHUNKS: TableDefinition<'static, (&str, u64), &[u8]> = TableDefinition::new("chunks");

/// Consecutive entries of one queue.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) offset: u64,
    pub(super) entries: Vec<u8>,
}

/// What one commit does to one queue.
#[derive(Debug)]
pub(super) struct Change<'a> {
    pub(super) queue: &'a str,
    /// Chunks below this offset are deleted.
    pub(super) head: u64,
    pub(super) added: Vec<&'a Chunk>,
}

#[derive(Debug)]
pub(super) struct Disk {
    pub(super) file: DatabaseFile,
}

impl Disk {
    pub(super) fn open(options: &Options) -> anyhow::Result<Self> {
        let what = format!("{}'s buffer", options.owner);
        let formats = if options.needs_format_2 { 2 } else { 1 }..=FORMAT_MAX;
        let schema = Schema {
            create_tables: |new| new.open_table(CHUNKS).map(drop),
            insert: |new, table, key, value| insert_encoded(new, CHUNKS, (table, key, value)),
        };
        let file = DatabaseFile::open(&options.file, &what, "buffer.path", formats, schema)?;
        Ok(Self { file })
    }

    /// The offset of the first chunk of `queue` within `offsets`.
    pub(super) fn first(&self, queue: &str, offsets: Range<u64>) -> anyhow::Result<Option<u64>> {
        let chunks = self.file.database()?.begin_read()?.open_table(CHUNKS)?;
        let first = chunks
            .range((queue, offsets.start)..(queue, offsets.end))?
            .next();
        Ok(first.transpose()?.map(|(key, _)| key.value().1))
    }

    /// The name and the offsets of each queue that has chunks.
    pub(super) fn queues(&self) -> anyhow::Result<Vec<(String, Range<u64>)>> {
        let chunks = self.file.database()?.begin_read()?.open_table(CHUNKS)?;
        let mut queues = Vec::new();
        let mut first = chunks.first()?;
        while let Some((key, _)) = first {
            let (name, start) = key.value();
            let mut rows = chunks.range((name, start)..=(name, u64::MAX))?;
            let (last, entries) = rows.next_back().context("a row has vanished")??;
            let end = last.value().1 + entries.value().len() as u64;
            queues.push((name.to_owned(), start..end));
            first = chunks.range((name, u64::MAX)..)?.next().transpose()?;
        }
        Ok(queues)
    }

    /// The whole chunks of `queue` from the start of `offsets` on: at least one, and no more once they have `bytes`.
    pub(super) fn read(
        &self,
        queue: &str,
        offsets: Range<u64>,
        bytes: usize,
    ) -> anyhow::Result<Vec<u8>> {
        let chunks = self.file.database()?.begin_read()?.open_table(CHUNKS)?;
        let mut found = Vec::new();
        for row in chunks.range((queue, offsets.start)..(queue, offsets.end))? {
            let (key, entries) = row?;
            if key.value().1 != offsets.start + found.len() as u64 {
                break;
            }
            found.extend_from_slice(entries.value());
            if found.len() >= bytes {
                break;
            }
        }
        ensure!(!found.is_empty(), "no chunk at offset {}", offsets.start);
        Ok(found)
    }

    /// Makes all changes durable, or none.
    pub(super) fn commit(&self, changes: &[Change<'_>]) -> anyhow::Result<()> {
        let transaction = self.file.database()?.begin_write()?;
        let mut chunks = transaction.open_table(CHUNKS)?;
        for Change { queue, head, added } in changes {
            chunks.retain_in((*queue, 0)..(*queue, *head), |_, _| false)?;
            for chunk in added {
                chunks.insert((*queue, chunk.offset), chunk.entries.as_slice())?;
            }
        }
        drop(chunks);
        Ok(transaction.commit()?)
    }
}
