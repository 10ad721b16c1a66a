// SPDX-License-Identifier: Apache-2.0
//! The buffer's file, `bridge.redb`, in format 1.
//!
//! | table | key | value |
//! |---|---|---|
//! | `meta` | `format` | the version |
//! | `chunks` | queue name, offset | one or more encoded [`Entry`](corqtt_port::bridge::Entry) |
//!
//! An offset counts the bytes that entered its queue before the chunk. A queue's chunks have no gaps between them.
//! Every commit is synced.

use std::fs::{DirBuilder, File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use redb::{Builder, Database, DatabaseError, ReadableDatabase, ReadableTable, TableDefinition};

use crate::store::forget_unwritten;

pub(super) const FILE: &str = "bridge.redb";
const FORMAT: u64 = 1;
const FORMAT_KEY: &str = "format";
const META: TableDefinition<'static, &str, u64> = TableDefinition::new("meta");
const CHUNKS: TableDefinition<'static, (&str, u64), &[u8]> = TableDefinition::new("chunks");
/// A chunk is read once or twice, so the cache only has to hold the pages of a commit.
const CACHE_BYTES: usize = 2 << 20;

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
    path: PathBuf,
    /// `None` after an error, until [`Self::reopen`] succeeds.
    database: Option<Database>,
}

impl Disk {
    /// Opens the file in `directory`, and makes both if they are missing.
    ///
    /// # Errors
    /// The file cannot be used; the error names it and the next step.
    pub(super) fn open(directory: &Path) -> anyhow::Result<Self> {
        let path = directory.join(FILE);
        let name = path.display();
        create(directory, &path).with_context(|| {
            format!("the bridge's buffer {name} cannot be opened; name another buffer.path")
        })?;
        let damaged = |error: &dyn std::fmt::Display| {
            anyhow!(
                "the bridge's buffer {name} cannot be used ({error}); move it away to start with an empty buffer"
            )
        };
        let database = builder().create(&path).map_err(|error| match error {
            DatabaseError::DatabaseAlreadyOpen => anyhow!(
                "another process uses the bridge's buffer {name}; give each node its own buffer.path"
            ),
            error => damaged(&error),
        })?;
        let format = format_of(&database).map_err(|error| damaged(&error))?;
        ensure!(
            format == FORMAT,
            "the bridge's buffer {name} has format {format}, and this version of corqtt reads format {FORMAT}; let the version that wrote it send its records first"
        );
        let database = Some(database);
        Ok(Self { path, database })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// redb takes nothing more after an I/O error, so the file is closed and opened again.
    pub(super) fn reopen(&mut self) -> anyhow::Result<()> {
        self.database = None;
        forget_unwritten(&self.path)?;
        self.database = Some(builder().open(&self.path)?);
        Ok(())
    }

    /// The name and the offsets of each queue that has chunks.
    pub(super) fn queues(&self) -> anyhow::Result<Vec<(String, Range<u64>)>> {
        let chunks = self.database()?.begin_read()?.open_table(CHUNKS)?;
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
        let chunks = self.database()?.begin_read()?.open_table(CHUNKS)?;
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
        let transaction = self.database()?.begin_write()?;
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

    fn database(&self) -> anyhow::Result<&Database> {
        self.database.as_ref().context("the file is not open")
    }
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(true);
    builder
}

/// Only the broker's user may read the file: it holds clients' payloads.
fn create(directory: &Path, path: &Path) -> std::io::Result<()> {
    let directory = std::path::absolute(directory)?;
    let missing = directory.ancestors().take_while(|each| !each.exists());
    let missing = missing.count();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&directory)?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).mode(0o600);
    options.open(path)?;
    // new names must survive a power cut as the commits do
    for changed in directory.ancestors().take(missing + 1) {
        File::open(changed)?.sync_all()?;
    }
    Ok(())
}

/// The format of the file; a new file gets its tables and the current format.
fn format_of(database: &Database) -> Result<u64, redb::Error> {
    match database.begin_read()?.open_table(META) {
        Ok(meta) => return Ok(meta.get(FORMAT_KEY)?.map_or(0, |format| format.value())),
        Err(redb::TableError::TableDoesNotExist(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let transaction = database.begin_write()?;
    transaction.open_table(META)?.insert(FORMAT_KEY, FORMAT)?;
    transaction.open_table(CHUNKS)?;
    transaction.commit()?;
    Ok(FORMAT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(directory: &Path) -> String {
        format!("{:#}", Disk::open(directory).expect_err("not usable"))
    }

    #[test]
    fn a_file_in_use_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let _first = Disk::open(directory.path()).expect("a new file");
        assert!(problem(directory.path()).starts_with("another process uses"));
    }

    #[test]
    fn a_later_format_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let database = Database::create(directory.path().join(FILE)).expect("a new file");
        let transaction = database.begin_write().expect("a transaction");
        let mut meta = transaction.open_table(META).expect("the table");
        meta.insert(FORMAT_KEY, FORMAT + 1).expect("a row");
        drop(meta);
        transaction.commit().expect("a commit");
        drop(database);
        assert!(problem(directory.path()).contains("has format 2"));
    }

    #[test]
    fn another_kind_of_file_is_refused_and_left_alone() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, text) = (directory.path().join(FILE), "not a database\n".repeat(500));
        std::fs::write(&path, &text).expect("written");
        assert!(problem(directory.path()).contains("move it away"));
        assert_eq!(std::fs::read_to_string(path).expect("still there"), text);
    }
}
