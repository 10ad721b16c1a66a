// SPDX-License-Identifier: Apache-2.0
//! The fjall engine: a log-structured merge tree in a directory. A commit is one batch in its journal. A torn batch at
//! the journal's end is cut off before the database is opened.

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use corqtt_platform::page_cache::forget_unwritten;
use fjall::compaction::Leveled;
use fjall::config::{FilterPolicy, PartitioningPolicy, PinningPolicy};
use fjall::{
    AbstractTree, CompressionType, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions,
    PersistMode,
};
use lsm_tree::Guard;

use super::budget::Budget;
use super::engine::{
    Each, Engine, EngineError, KEY_BYTES_MAX, Reader, Result, Revoker, Row, Rows, Snapshot, Span,
    SpanRows, Table, Walk, probe,
};
use super::journal::cut_torn_end;
use super::reserve::{RESERVE_BYTES, Reserve};

pub(crate) const DIRECTORY: &str = "fjall";

/// A commit waits for flushes while the memtables take more than this many times their limit. One large commit takes nearly
/// three, and its flush has to overlap with the next.
const BUFFERED_MEMTABLES: u64 = 4;
/// How long a commit waits for memtables to be flushed. On a full disk the flush may never finish.
const FLUSH_PATIENCE: Duration = Duration::from_secs(1);
/// fjall flushes journals beyond this size into table files. A start has to read all journals.
const JOURNALS_BYTES_MAX: u64 = 64 << 20;
/// How many times fjall's background threads may fail on a disk with free space, without a successful commit in between. One
/// more failure is fatal.
const POISONINGS_MAX: u32 = 5;
/// One thread flushes while another compacts. The first passes requests for compactions on, and would spin without a third
/// to take them.
const WORKERS: usize = 3;
/// After a table's major compaction, the next one waits this many times as long as it took.
const RECLAIM_PAUSES: u32 = 3;
/// The pause after a major compaction was skipped because the disk had no space for the table's copy.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(60);
/// The tables that grow with the queues. Their values lie in blob files, which compactions do not copy.
const BULK_TABLES: [Table; 2] = [Table::Chunks, Table::Bodies];
/// A value of a bulk table lies in a blob file from this size on.
const BLOB_BYTES_MIN: u32 = 256;
/// A blob file is rewritten once this part of it is deleted.
const STALE_PART: f32 = 0.75;
/// The size of the files with the keys of tables that grow with the queues. A flush has few keys, but of all queues, so
/// every few flushes the whole first level is rewritten. That level has four such files.
const BULK_FILE_BYTES: u64 = 1 << 20;
/// Space is reclaimed unasked once the deleted rows of the bulk tables are estimated at this size, and at half of the tables.
const GARBAGE_BYTES_MIN: u64 = 64 << 20;
/// A major compaction holds up the ordinary ones, and after 30 flushes the commits. It therefore waits until less than a
/// memtable has been written for `QUIET`, once for each `QUICK_COMPACTION_KEYS` of its table.
const QUICK_COMPACTION_KEYS: usize = 1 << 20;
const QUIET: Duration = Duration::from_millis(250);
/// What a row, also a removed one, takes in a memtable beside its key and value.
const MEMTABLE_ROW_BYTES: usize = 64;

/// The tables for other threads; empty while the database is closed.
#[derive(Clone, Default)]
struct Shared(Arc<RwLock<Vec<Keyspace>>>);

impl Shared {
    fn set(&self, keyspaces: &[Keyspace]) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = keyspaces.to_vec();
    }

    fn with<T>(&self, table: Table, read: impl FnOnce(&Keyspace) -> Result<T>) -> Result<T> {
        let keyspaces = self.0.read().unwrap_or_else(PoisonError::into_inner);
        read(keyspaces.get(table as usize).ok_or_else(closed)?)
    }
}

impl Reader for Shared {
    fn scan_from(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        self.with(table, |keyspace| {
            scan_tolerantly(|| keyspace.range(from..), true, each)
        })
    }
}

impl Rows for Shared {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if key.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        self.with(table, |keyspace| match keyspace.get(key) {
            Err(error) if table == Table::Bodies && is_damage(&error) => Ok(Some(Vec::new())),
            read => Ok(read?.map(|value| value.to_vec())),
        })
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        self.with(table, |keyspace| {
            let rows = |span: &Span| {
                span.collect(|each| {
                    scan_tolerantly(
                        || keyspace.range(span.from..=span.end),
                        span.has_values,
                        each,
                    )
                })
            };
            spans.iter().map(rows).collect()
        })
    }
}

fn closed() -> EngineError {
    EngineError::Broken("the database was not reopened after an error".to_owned())
}

const fn is_damage(error: &fjall::Error) -> bool {
    use fjall::LsmError::{ChecksumMismatch, InvalidHeader};
    matches!(
        error,
        fjall::Error::Storage(ChecksumMismatch { .. } | InvalidHeader(_))
    )
}

/// Passes a damaged value as an empty one.
fn scan_tolerantly(rows: impl Fn() -> fjall::Iter, has_values: bool, each: Each<'_>) -> Result<()> {
    for (at, row) in rows().enumerate() {
        let (key, value) = match row.into_inner_if(|_| has_values) {
            // the key is intact if only its blob is damaged
            Err(error) if is_damage(&error) => (rows().nth(at).ok_or(error)?.key()?, None),
            read => read?,
        };
        if each(&key, value.as_deref().unwrap_or_default()).is_break() {
            break;
        }
    }
    Ok(())
}

/// The options of a table, which are fixed when it is created.
fn options(table: Table) -> KeyspaceCreateOptions {
    let mut options = KeyspaceCreateOptions::default();
    if BULK_TABLES.contains(&table) || table == Table::References {
        // nothing that grows with the number of rows stays in memory
        let compaction = Leveled::default().with_table_target_size(BULK_FILE_BYTES);
        options = options
            .compaction_strategy(Arc::new(compaction))
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            .filter_block_partitioning_policy(PartitioningPolicy::all(true))
            .index_block_pinning_policy(PinningPolicy::all(false))
            .filter_block_pinning_policy(PinningPolicy::all(false));
    }
    if BULK_TABLES.contains(&table) {
        let blobs = KvSeparationOptions::default()
            .separation_threshold(BLOB_BYTES_MIN)
            .staleness_threshold(STALE_PART)
            .compression(CompressionType::None);
        options = options.with_kv_separation(Some(blobs));
    }
    if table == Table::Chunks {
        // chunks are only read by range
        options = options.filter_policy(FilterPolicy::disabled());
    }
    options
}

struct Open {
    keyspaces: Vec<Keyspace>,
    database: Database,
}

impl Open {
    /// Flushes the tables that keep a full journal alive, which the next start would have to read.
    fn release_journals(&self) -> fjall::Result<()> {
        for keyspace in &self.keyspaces {
            if keyspace.sealed_memtable_count() == 0 {
                keyspace.rotate_memtable()?;
            }
        }
        Ok(())
    }

    /// Waits while the flushes are behind, so that sealed memtables do not pile up.
    fn await_flushes(&self, bytes_max: u64) {
        let is_flushing = |keyspace: &Keyspace| keyspace.sealed_memtable_count() > 0;
        let deadline = Instant::now() + FLUSH_PATIENCE;
        while self.database.write_buffer_size() > BUFFERED_MEMTABLES * bytes_max
            && self.keyspaces.iter().any(is_flushing)
            && Instant::now() < deadline
        {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Keeps all memtables together near `bytes_max`. fjall limits each keyspace alone, to a size that is fixed at its creation.
    fn limit_memtables(&self, bytes_max: u64) -> fjall::Result<()> {
        if self.database.write_buffer_size() <= bytes_max {
            return Ok(());
        }
        let active = |keyspace: &&Keyspace| keyspace.tree.active_memtable().size();
        let total: u64 = self
            .keyspaces
            .iter()
            .map(|keyspace| active(&keyspace))
            .sum();
        if total > bytes_max
            && let Some(largest) = self.keyspaces.iter().max_by_key(active)
        {
            largest.rotate_memtable()?;
        }
        Ok(())
    }
}

pub(crate) struct Fjall {
    directory: PathBuf,
    /// `None` after a failed commit or sync, until [`Engine::ready`] reopens the database.
    open: Option<Open>,
    shared: Shared,
    revoker: Revoker,
    /// The number of journals at the last commit.
    journals: usize,
    garbage: Garbage,
    /// Failures of fjall's background threads on a disk with free space, since the last successful commit.
    poisonings: u32,
    reclaiming: Reclaiming,
    budget: Budget,
}

/// Estimates what deleted rows take in the bulk tables. fjall finds that out only by compacting them.
#[derive(Clone, Copy)]
struct Garbage {
    /// Rows that were removed since the last round of compactions began.
    removed_rows: u64,
    /// The bytes committed since `busy_at`, and when a memtable's worth was last complete.
    written_bytes: u64,
    busy_at: Instant,
}

/// The progress of reclaiming the space of deleted rows, by a major compaction of one table after another.
struct Reclaiming {
    /// Rows outside the meta table may have changed since the last round of compactions began.
    is_behind: bool,
    /// The tables that this round has yet to compact. The largest is at the end, and is compacted first.
    left: Vec<Table>,
    /// Compacts one table in the background, and returns how long that took.
    thread: Option<JoinHandle<Duration>>,
    rests_until: Instant,
}

impl Reclaiming {
    fn is_running(&self) -> bool {
        let thread = self.thread.as_ref();
        thread.is_some_and(|thread| !thread.is_finished())
    }
}

impl From<fjall::Error> for EngineError {
    fn from(error: fjall::Error) -> Self {
        let mut cause: &(dyn std::error::Error + 'static) = &error;
        loop {
            if let Some(error) = cause.downcast_ref() {
                return Self::of_io(error);
            }
            match cause.source() {
                Some(deeper) => cause = deeper,
                None => return Self::Broken(error.to_string()),
            }
        }
    }
}

impl Fjall {
    /// Opens the database below `directory`. `synced` says that the previous process synced each commit before it wrote the next
    /// one.
    pub(crate) fn open(directory: &Path, synced: bool, budget: Budget) -> Result<Self> {
        let (open, shared) = (open(directory, synced, budget)?, Shared::default());
        shared.set(&open.keyspaces);
        Ok(Self {
            directory: directory.to_owned(),
            open: Some(open),
            shared,
            revoker: Revoker::default(),
            journals: 1,
            garbage: Garbage {
                removed_rows: 0,
                written_bytes: 0,
                busy_at: Instant::now(),
            },
            budget,
            poisonings: 0,
            reclaiming: Reclaiming {
                is_behind: true,
                left: Vec::new(),
                thread: None,
                rests_until: Instant::now(),
            },
        })
    }

    fn opened(&self) -> Result<&Open> {
        self.open.as_ref().ok_or_else(closed)
    }

    /// Called after a commit, so that the disk is busy while the next commit's rows are built. A flush cannot begin during a
    /// commit, which holds the journal.
    fn start_flushes(&mut self) -> Result<()> {
        let journals = self.opened()?.database.journal_count();
        let started = match std::mem::replace(&mut self.journals, journals) < journals {
            true => self.opened()?.release_journals(),
            false => Ok(()),
        };
        let limited = self.opened()?.limit_memtables(self.budget.memtable_bytes());
        started.and(limited).map_err(|error| self.failed(error))
    }

    /// Starts a major compaction, which copies a table without its deleted rows. The disk must hold both copies meanwhile.
    fn start_compaction(&mut self, keyspace: Keyspace) {
        // only the live quarter of some blob files is copied
        let copied = keyspace.disk_space() / if keyspace.is_kv_separated() { 8 } else { 1 };
        let needed = copied + RESERVE_BYTES;
        if Reserve::new(&self.directory, RESERVE_BYTES).disk_lacks(needed) {
            log::warn!(table = &**keyspace.name(); "cannot reclaim the space of deleted rows: the disk has no room for a copy of the table");
            self.reclaiming.rests_until = Instant::now() + NO_ROOM_PAUSE;
            return;
        }
        let run = move || {
            let begun = Instant::now();
            if let Err(error) = compact_table(&keyspace) {
                log::warn!(table = &**keyspace.name(), error:% = error; "cannot reclaim the space of deleted rows: the table's compaction failed");
            }
            begun.elapsed()
        };
        let thread = std::thread::Builder::new().name("store-tidy".to_owned());
        match thread.spawn(run) {
            Ok(thread) => self.reclaiming.thread = Some(thread),
            Err(error) => {
                log::warn!(error:% = error; "cannot start the thread that compacts the store")
            }
        }
    }

    /// Closes the database, whose journal may be torn now, and classifies the error.
    ///
    /// `Poisoned` does not say why a background thread failed. The disk may have been full for a moment, so the error counts as
    /// `Full` for the first [`POISONINGS_MAX`] times in a row on a disk with free space.
    fn failed(&mut self, error: fjall::Error) -> EngineError {
        self.revoker.revoke();
        self.shared.set(&[]);
        self.open = None;
        if !matches!(error, fjall::Error::Poisoned) {
            return error.into();
        }
        if let Err(full) = probe(&self.directory) {
            return full;
        }
        self.poisonings += 1;
        let text = "one of fjall's threads failed".to_owned();
        if self.poisonings > POISONINGS_MAX {
            EngineError::Broken(text)
        } else {
            EngineError::Full(text)
        }
    }
}

fn open(directory: &Path, synced: bool, budget: Budget) -> Result<Open> {
    let directory = directory.join(DIRECTORY);
    cut_torn_end(&directory, synced).map_err(|error| EngineError::of_io(&error))?;
    let database = Database::builder(directory)
        .cache_size(budget.cache_bytes() as u64)
        .max_journaling_size(JOURNALS_BYTES_MAX)
        .journal_compression(CompressionType::None)
        .worker_threads(WORKERS)
        .max_cached_files(Some(budget.files()))
        .open()?;
    let open = |table: Table| database.keyspace(table.name(), || options(table));
    let keyspaces = Table::ALL
        .into_iter()
        .map(open)
        .collect::<fjall::Result<_>>()?;
    Ok(Open {
        keyspaces,
        database,
    })
}

fn scan(keyspace: &Keyspace, start: Bound<&[u8]>, each: Each<'_>) -> Result<()> {
    read(keyspace.range::<&[u8], _>((start, Bound::Unbounded)), each)
}

fn read(rows: fjall::Iter, each: Each<'_>) -> Result<()> {
    for row in rows {
        let (key, value) = row.into_inner()?;
        if each(&key, &value).is_break() {
            break;
        }
    }
    Ok(())
}

/// Copies a table without its deleted rows. One compaction only counts the deleted blobs, and the next one frees their files.
fn compact_table(keyspace: &Keyspace) -> fjall::Result<()> {
    keyspace.major_compact()?;
    if keyspace.tree.stale_blob_bytes() > 0 {
        keyspace.major_compact()?;
    }
    Ok(())
}

impl Drop for Fjall {
    /// Closes the database, although readers still share it.
    fn drop(&mut self) {
        self.revoker.revoke();
        self.shared.set(&[]);
    }
}

impl Rows for Fjall {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.shared.get(table, key)
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        self.shared.spans(table, spans)
    }
}

impl Engine for Fjall {
    fn ready(&mut self) -> Result<bool> {
        let was_closed = self.open.is_none();
        if was_closed {
            if self.reclaiming.is_running() {
                let text = "a table's compaction is still running".to_owned();
                return Err(EngineError::Full(text));
            }
            let directory = self.directory.join(DIRECTORY);
            forget_unwritten(&directory).map_err(|error| EngineError::of_io(&error))?;
            // `synced` is false so that the journal is cut at its first bad batch: a failed write may have left several batches
            // there, none of them acknowledged
            self.open = Some(open(&self.directory, false, self.budget)?);
            self.shared.set(&self.opened()?.keyspaces);
            self.reclaiming.is_behind = true;
        }
        Ok(was_closed)
    }

    fn probe_space(&self) -> Result<()> {
        probe(&self.directory)
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, durable: bool) -> Result<()> {
        self.opened()?.await_flushes(self.budget.memtable_bytes());
        let mut garbage = self.garbage;
        let Open {
            keyspaces,
            database,
        } = self.opened()?;
        // Without a persist mode, the batch would stay in a buffer of this process. `SyncData` also syncs the file's
        // size and extents.
        let mode = if durable {
            PersistMode::SyncData
        } else {
            PersistMode::Buffer
        };
        let mut batch = database.batch().durability(Some(mode));
        let mut changes = false;
        // Readers see a batch while it is applied. A record must not stop naming a message in flight before that message has
        // left its chunk, so the records go last.
        let (records, others): (Vec<_>, Vec<_>) = rows.partition(|row| row.0 == Table::Queues);
        for (table, key, value) in others.into_iter().chain(records) {
            // the store thread adds a heartbeat in the meta table to its commits, which is no reason to compact
            changes |= table != Table::Meta;
            garbage.removed_rows += u64::from(value.is_none() && BULK_TABLES.contains(&table));
            garbage.written_bytes +=
                (MEMTABLE_ROW_BYTES + key.len() + value.map_or(0, <[u8]>::len)) as u64;
            let keyspace = &keyspaces[table as usize];
            match value {
                Some(value) => batch.insert(keyspace, key, value),
                None => batch.remove(keyspace, key),
            }
        }
        if batch.is_empty() {
            return Ok(());
        }
        batch.commit().map_err(|error| self.failed(error))?;
        if garbage.written_bytes >= self.budget.memtable_bytes() {
            (garbage.written_bytes, garbage.busy_at) = (0, Instant::now());
        }
        self.garbage = garbage;
        self.reclaiming.is_behind |= changes;
        // as after a failed sync, an error here leaves the rows on disk
        self.start_flushes()?;
        self.poisonings = 0;
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        let synced = self.opened()?.database.persist(PersistMode::SyncAll);
        synced.map_err(|error| self.failed(error))
    }

    fn always_syncs(&self) -> bool {
        false
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        Ok(Box::new(self.shared.clone()))
    }

    fn scan(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        // fjall panics at a key longer than `KEY_BYTES_MAX`; the same stored keys follow such a `from` and its truncation
        let start = match from.get(..KEY_BYTES_MAX) {
            Some(begin) if from.len() > KEY_BYTES_MAX => Bound::Excluded(begin),
            _ => Bound::Included(from),
        };
        scan(&self.opened()?.keyspaces[table as usize], start, each)
    }

    /// Uses fjall's bounded prefix scan. An unbounded scan would step over all deleted rows after the prefix's last row.
    fn scan_prefix(&self, table: Table, prefix: &[u8], each: Each<'_>) -> Result<()> {
        if prefix.len() > KEY_BYTES_MAX {
            return Ok(());
        }
        read(
            self.opened()?.keyspaces[table as usize].prefix(prefix),
            each,
        )
    }

    fn walk(&self, table: Table) -> Result<Option<Walk>> {
        let keyspace = self.opened()?.keyspaces[table as usize].clone();
        Ok(Some(Box::new(move |each| {
            scan(&keyspace, Bound::Unbounded, each)
        })))
    }

    /// While one of fjall's own snapshots lives, every memtable that is flushed stays in memory. An iterator of the tree holds
    /// only the memtables and files that it began with.
    fn snapshot(&mut self) -> Result<Snapshot> {
        let open = self.opened()?;
        let now = open.database.snapshot();
        let tables = Table::ALL.map(|table| {
            let rows = open.keyspaces[table as usize].tree.iter(now.seqno(), None);
            rows.map(move |row| {
                let (key, value) = row.into_inner().map_err(fjall::Error::from)?;
                Ok((table, key.to_vec(), value.to_vec()))
            })
        });
        Ok(self.revoker.wrap(Box::new(tables.into_iter().flatten())))
    }

    fn revoke_snapshot(&self) {
        self.revoker.revoke();
    }

    fn bytes(&self) -> u64 {
        let bytes = |open: &Open| open.database.disk_space().ok();
        self.open.as_ref().and_then(bytes).unwrap_or(0)
    }

    fn used_bytes(&self) -> u64 {
        // the journal is preallocated, so the memtables' size counts instead of the journal's
        let bytes = |open: &Open| {
            let tables: u64 = open.keyspaces.iter().map(|table| table.disk_space()).sum();
            tables + open.database.write_buffer_size()
        };
        self.open.as_ref().map_or(0, bytes)
    }

    fn has_garbage(&self) -> bool {
        let Some(open) = &self.open else { return false };
        if self.reclaiming.thread.is_some() || !self.reclaiming.left.is_empty() {
            return true;
        }
        let bulk = BULK_TABLES.map(|table| &open.keyspaces[table as usize]);
        let bytes: u64 = bulk.iter().map(|table| table.disk_space()).sum();
        let keys: usize = bulk.iter().map(|table| table.approximate_len()).sum();
        // a removed row still has two keys, its own and its tombstone's, so a third of all keys is half of the rows
        bytes >= GARBAGE_BYTES_MIN && 3 * self.garbage.removed_rows >= keys as u64
    }

    fn reclaim_space(&mut self) -> Result<()> {
        // fjall compacts only when enough new table files have been flushed, and a full store flushes hardly any
        let reclaiming = &mut self.reclaiming;
        if reclaiming.is_running() {
            return Ok(());
        }
        let now = Instant::now();
        if let Some(Ok(took)) = reclaiming.thread.take().map(JoinHandle::join) {
            reclaiming.rests_until = now + RECLAIM_PAUSES * took;
            // fjall deletes the replaced files when the next memtable is rotated
            self.opened()?.keyspaces[Table::Meta as usize].rotate_memtable()?;
            return Ok(());
        }
        if now < reclaiming.rests_until {
            return Ok(());
        }
        let keyspaces = self.opened()?.keyspaces.clone();
        let is_flushed = |keyspace: &Keyspace| keyspace.sealed_memtable_count() == 0;
        if !keyspaces.iter().all(is_flushed) {
            return Ok(());
        }
        let next = self.reclaiming.left.last();
        let keys = next.map_or(0, |table| keyspaces[*table as usize].approximate_len());
        if self.garbage.busy_at.elapsed() < QUIET * (keys / QUICK_COMPACTION_KEYS) as u32 {
            return Ok(());
        }
        if let Some(table) = self.reclaiming.left.pop() {
            self.start_compaction(keyspaces[table as usize].clone());
        } else if self.reclaiming.is_behind {
            for keyspace in &keyspaces {
                keyspace.rotate_memtable()?;
            }
            let mut left = Table::ALL.to_vec();
            left.retain(|table| {
                let keyspace = &keyspaces[*table as usize];
                keyspace.approximate_len() > 0 || keyspace.disk_space() > 0
            });
            left.sort_by_key(|table| keyspaces[*table as usize].disk_space());
            self.reclaiming.left = left;
            self.reclaiming.is_behind = false;
            self.garbage.removed_rows = 0;
        }
        Ok(())
    }

    fn compact(&mut self) -> Result<()> {
        for keyspace in &self.opened()?.keyspaces {
            keyspace.rotate_memtable_and_wait()?;
            compact_table(keyspace)?;
        }
        Ok(())
    }
}
