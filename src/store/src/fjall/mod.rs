// SPDX-License-Identifier: Apache-2.0
//! The fjall engine: a log-structured merge tree in a directory. A commit is one batch in its journal. A torn batch at
//! the journal's end is cut off before the database is opened.

mod image;
mod indexes;
mod leftovers;
mod options;
mod pressure;
mod reclaim;
mod renewal;
mod salvage;

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

pub(crate) use corqtt_fjall::verify;
use corqtt_fjall::{journal, verify_before_open};
use corqtt_platform::page_cache::forget_unwritten;
use corqtt_port::integrity::{DamageFlag, Scan, SyncMark, damaged};
use corqtt_port::locks::{read_lock, write_lock};
use fjall::{AbstractTree, CompressionType, Database, Keyspace, PersistMode};
use lsm_tree::{Guard, Memtable};

use super::budget::{Budget, EngineOptions};
use super::engine::{
    Each, Engine, EngineError, KEY_BYTES_MAX, Reader, Result, Revoker, Row, Rows, Snapshot, Span,
    SpanRows, Table, Walk, note_damage, probe,
};
use indexes::RemovedKeys;
use leftovers::Leftovers;
use options::table_options;
use pressure::Pressure;
use reclaim::{BULK_TABLES, Reclaimer, are_flushed, copied_bytes};
use renewal::Renewal;
pub(crate) use salvage::salvage;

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
/// fjall does not say which journal it writes.
const JOURNALS_LISTED_EVERY: Duration = Duration::from_millis(100);
/// The journals and the free space are measured after commits of so many bytes.
const MEASURED_EVERY_BYTES: usize = 256 << 10;
/// How long the flushes before a new journal may take. The old journal goes on if they take longer.
const NEW_JOURNAL_PATIENCE: Duration = Duration::from_secs(10);
/// An engine at rest flushes larger memtables in the background before it begins a new journal.
const AWAITED_FLUSH_BYTES_MAX: u64 = 1 << 20;
/// How long a commit waits for compactions that free room. They go on in the background if they take longer.
const ROOM_PATIENCE: Duration = Duration::from_secs(3);
/// Table files are verified before each open up to this size, and beyond it after crashes.
const VERIFIED_AHEAD_BYTES: u64 = 64 << 20;

/// What other threads share with the engine.
#[derive(Clone)]
struct Shared {
    /// Empty while the database is closed.
    keyspaces: Arc<RwLock<Vec<Keyspace>>>,
    /// See [`Engine::skip_damaged_messages`].
    skips_damage: Arc<AtomicBool>,
    flag: DamageFlag,
}

impl Shared {
    fn replace_keyspaces(&self, keyspaces: &[Keyspace]) {
        *write_lock(&self.keyspaces) = keyspaces.to_vec();
    }

    fn with_keyspace<T>(
        &self,
        table: Table,
        read: impl FnOnce(&Keyspace) -> Result<T>,
    ) -> Result<T> {
        let keyspaces = read_lock(&self.keyspaces);
        let keyspace = keyspaces.get(table as usize).ok_or_else(closed)?;
        flag_damage(&self.flag, keyspace, read(keyspace))
    }

    fn skips(&self, error: &fjall::Error) -> bool {
        is_damage(error) && self.skips_damage.load(Ordering::Relaxed)
    }

    /// Passes a damaged value that is to be skipped as an empty one.
    fn scan(&self, rows: impl Fn() -> fjall::Iter, has_values: bool, each: Each<'_>) -> Result<()> {
        for (at, row) in rows().enumerate() {
            let (key, value) = match row.into_inner_if(|_| has_values) {
                // the key is intact if only its blob is damaged
                Err(error) if self.skips(&error) => (rows().nth(at).ok_or(error)?.key()?, None),
                read => read?,
            };
            if each(&key, value.as_deref().unwrap_or_default()).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Names the keyspace in an outcome that is damage, since fjall names no file, and sets the flag.
fn flag_damage<T>(flag: &DamageFlag, keyspace: &Keyspace, outcome: Result<T>) -> Result<T> {
    let named = outcome.map_err(|error| match error {
        EngineError::Damaged(how) => damaged(keyspace.path(), &how).into(),
        error => error,
    });
    note_damage(flag, named)
}

impl Reader for Shared {
    fn scan_from(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        self.with_keyspace(table, |keyspace| {
            scan(keyspace, Bound::Included(from), each)
        })
    }
}

impl Rows for Shared {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        if key.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        self.with_keyspace(table, |keyspace| match keyspace.get(key) {
            Err(error) if table == Table::Bodies && self.skips(&error) => {
                // this fails if more than the blob is damaged
                Ok(keyspace.contains_key(key)?.then(Vec::new))
            }
            read => Ok(read?.map(|value| value.to_vec())),
        })
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        self.with_keyspace(table, |keyspace| {
            let rows = |span: &Span| {
                span.collect(|each| {
                    self.scan(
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

/// The errors of lsm-tree that do not come from the operating system are all about the bytes that it has read.
fn is_damage(error: &fjall::Error) -> bool {
    use fjall::Error::{Io, KeyspaceDeleted, Locked, Poisoned, Storage};
    use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    match error {
        // a seek to the trailer of a file that is too short fails with EINVAL
        Io(error) | Storage(fjall::LsmError::Io(error)) => {
            matches!(error.kind(), InvalidData | NotFound | UnexpectedEof)
                || error.raw_os_error() == Some(libc::EINVAL)
        }
        KeyspaceDeleted | Locked | Poisoned => false,
        _ => true,
    }
}

struct Open {
    keyspaces: Vec<Keyspace>,
    database: Database,
    mark: SyncMark,
    /// The newest journal that is known, and the lowest number that its next batch can have.
    written: [u64; 2],
    listed_at: Instant,
    /// The memtables that are flushed ahead of a new journal; empty unless one is being prepared.
    sealed: Vec<Arc<Memtable>>,
}

impl Open {
    fn table_bytes(&self) -> u64 {
        self.keyspaces.iter().map(Keyspace::disk_space).sum()
    }

    /// Flushes the tables that keep a full journal alive, which the next start would have to read.
    fn release_journals(&self) -> fjall::Result<()> {
        for keyspace in &self.keyspaces {
            if keyspace.sealed_memtable_count() == 0 {
                keyspace.rotate_memtable()?;
            }
        }
        Ok(())
    }

    fn active_memtables(&self) -> impl Iterator<Item = Arc<Memtable>> {
        (self.keyspaces.iter()).map(|keyspace| keyspace.tree.active_memtable())
    }

    fn begin_flush(&self) -> fjall::Result<()> {
        (self.keyspaces.iter()).try_for_each(|keyspace| keyspace.rotate_memtable().map(drop))
    }

    /// Moves all rows from the journals into table files. Returns false if that takes too long.
    fn flush(&self) -> fjall::Result<bool> {
        self.begin_flush()?;
        let deadline = Instant::now() + NEW_JOURNAL_PATIENCE;
        while !are_flushed(&self.keyspaces) && Instant::now() < deadline {
            // this fails if a flush has
            self.database.persist(PersistMode::Buffer)?;
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(are_flushed(&self.keyspaces))
    }

    /// Waits while the flushes are behind, so that sealed memtables do not pile up.
    fn await_flushes(&self, bytes_max: u64) {
        let deadline = Instant::now() + FLUSH_PATIENCE;
        while self.database.write_buffer_size() > BUFFERED_MEMTABLES * bytes_max
            && !are_flushed(&self.keyspaces)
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
        let active = |keyspace: &Keyspace| keyspace.tree.active_memtable().size();
        let total: u64 = self.keyspaces.iter().map(active).sum();
        if total > bytes_max
            && let Some(largest) = self
                .keyspaces
                .iter()
                .max_by_key(|keyspace| active(keyspace))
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
    /// Failures of fjall's background threads on a disk with free space, since the last successful commit.
    poisonings: u32,
    /// The disk has failed since the database was last opened.
    checks: bool,
    /// What was committed since the journals were last measured.
    unmeasured_bytes: usize,
    reclaimer: Reclaimer,
    removed_keys: RemovedKeys,
    pressure: Pressure,
    renewal: Renewal,
    budget: Budget,
}

impl From<fjall::Error> for EngineError {
    fn from(error: fjall::Error) -> Self {
        if is_damage(&error) {
            return Self::Damaged(error.to_string());
        }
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
    /// Opens the database below `directory`, or creates it if it is missing.
    pub(crate) fn open(directory: &Path, options: EngineOptions, flag: DamageFlag) -> Result<Self> {
        let open = open(directory, options)?;
        let shared = Shared {
            keyspaces: Arc::default(),
            skips_damage: Arc::default(),
            flag: flag.clone(),
        };
        shared.replace_keyspaces(&open.keyspaces);
        Ok(Self {
            directory: directory.to_owned(),
            open: Some(open),
            shared,
            revoker: Revoker::default(),
            journals: 1,
            budget: options.budget,
            poisonings: 0,
            checks: false,
            unmeasured_bytes: MEASURED_EVERY_BYTES,
            reclaimer: Reclaimer::new(directory, flag),
            removed_keys: RemovedKeys::default(),
            pressure: Pressure::default(),
            renewal: Renewal::new(),
        })
    }

    fn opened(&self) -> Result<&Open> {
        self.open.as_ref().ok_or_else(closed)
    }

    /// Notes that all batches are synced. A journal that fjall has begun meanwhile is empty as far as the mark knows.
    fn mark_synced(&mut self) {
        let Some(open) = &mut self.open else { return };
        open.mark.set(open.written);
        if open.listed_at.elapsed() >= JOURNALS_LISTED_EVERY {
            open.listed_at = Instant::now();
            let journals = journal::all(&self.directory.join(DIRECTORY)).unwrap_or_default();
            if let Some((newest, _)) = journals.last().filter(|(last, _)| *last > open.written[0]) {
                open.written = [*newest, 0];
            }
        }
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

    /// Begins an empty journal if the disk is too small for fjall's, which grow to 64 MB.
    fn limit_journal(&mut self, lacks_room: bool) -> Result<()> {
        let directory = self.directory.join(DIRECTORY);
        let unflushed_bytes = self.opened()?.database.write_buffer_size();
        match self.can_close() && journal::is_too_long(&directory, unflushed_bytes, lacks_room) {
            true => self.renew_journal().map(drop),
            false => Ok(()),
        }
    }

    /// Starts to compact a table whose index holds many removed keys. Waits for the previous compaction, so that commits do not
    /// outrun them.
    fn limit_indexes(&mut self) -> Result<()> {
        let open = self.open.as_ref().ok_or_else(closed)?;
        let bytes_min = self.budget.memtable_bytes();
        if let Some(table) = self.removed_keys.take_due(&open.keyspaces, bytes_min)
            && (self.reclaimer).await_compaction(Instant::now() + ROOM_PATIENCE)
        {
            let started = (self.reclaimer).compact_table(&open.database, &open.keyspaces, table);
            started.map_err(|error| self.failed(error))?;
        }
        Ok(())
    }

    /// A compaction or a backup would keep the database open.
    fn can_close(&self) -> bool {
        !self.reclaimer.is_running() && !self.revoker.is_in_use()
    }

    fn is_renewal_due(&self) -> bool {
        let is_due =
            |open: &Open| !open.sealed.is_empty() || self.renewal.is_due(open.table_bytes());
        self.open.as_ref().is_some_and(is_due) && self.can_close()
    }

    /// Takes the next step towards a new journal at rest. No step waits for a large flush or for a compaction.
    fn step_renewal(&mut self) -> Result<()> {
        let open = self.open.as_mut().ok_or_else(closed)?;
        let active_bytes: u64 = open.active_memtables().map(|active| active.size()).sum();
        if active_bytes <= AWAITED_FLUSH_BYTES_MAX {
            if are_flushed(&open.keyspaces) && open.database.active_compactions() == 0 {
                self.renew_journal()?.free_in_background();
            }
        } else if open.sealed.is_empty() {
            open.sealed = open.active_memtables().collect();
            open.begin_flush().map_err(|error| self.failed(error))?;
        } else {
            // the load is back
            open.sealed.clear();
        }
        Ok(())
    }

    /// Begins an empty journal. Only a closed database can do that.
    fn renew_journal(&mut self) -> Result<Leftovers> {
        let directory = self.directory.join(DIRECTORY);
        let flushed = self.opened()?.flush();
        // an attempt that fails is not repeated at once
        self.renewal.handle_renewed(self.opened()?.table_bytes());
        let is_flushed = flushed.map_err(|error| self.failed(error))?;
        let old = self.open.as_mut().ok_or_else(closed)?;
        let mut leftovers = Leftovers {
            memtables: std::mem::take(&mut old.sealed),
            cache: Some(old.keyspaces[0].tree.tree_config().cache.clone()),
            journals: Vec::new(),
        };
        if !is_flushed {
            return Ok(leftovers);
        }
        // readers wait for the lock
        let mut keyspaces = write_lock(&self.shared.keyspaces);
        self.revoker.revoke();
        keyspaces.clear();
        self.open = None;
        leftovers.journals = journal::begin_anew(&directory)?;
        let open = note_damage(&self.shared.flag, open(&self.directory, self.budget.into()))?;
        keyspaces.clone_from(&self.open.insert(open).keyspaces);
        self.reclaimer.forget_progress();
        Ok(leftovers)
    }

    fn disk_free_bytes(&self) -> u64 {
        let free_bytes = corqtt_port::files::files().free_bytes(&self.directory);
        free_bytes.unwrap_or(u64::MAX)
    }

    fn spare_bytes(&self) -> u64 {
        let tables =
            |open: &Open| BULK_TABLES.map(|table| copied_bytes(&open.keyspaces[table as usize]));
        let copied = || self.open.iter().flat_map(tables).max().unwrap_or(0);
        pressure::spare_bytes(self.disk_free_bytes(), copied)
    }

    fn verify(&self) -> Result<()> {
        let verified = verify(&self.directory.join(DIRECTORY), &mut Scan::default());
        let verified = verified.and_then(|bad_blob| bad_blob.map_or(Ok(()), Err));
        Ok(self.shared.flag.note(verified)?)
    }

    fn close_database(&mut self) {
        self.revoker.revoke();
        self.shared.replace_keyspaces(&[]);
        self.open = None;
    }

    /// Closes the database, whose journal may be torn now, and classifies the error.
    ///
    /// `Poisoned` does not say why a background thread failed. Unless a file is damaged, the disk may have been full for a moment,
    /// so the error counts as `Full` for the first [`POISONINGS_MAX`] times in a row on a disk with free space.
    fn failed(&mut self, error: fjall::Error) -> EngineError {
        self.close_database();
        if !matches!(error, fjall::Error::Poisoned) {
            return error.into();
        }
        if let Err(error) = probe(&self.directory).and_then(|()| self.verify()) {
            return error;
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

fn open(directory: &Path, options: EngineOptions) -> Result<Open> {
    let (directory, budget) = (directory.join(DIRECTORY), options.budget);
    if !directory.exists() {
        image::create(&directory)?;
    }
    let table_bytes_max = if options.checks {
        u64::MAX
    } else {
        VERIFIED_AHEAD_BYTES
    };
    verify_before_open(&directory, table_bytes_max)?;
    let written = journal::recover(&directory, options.synced)?;
    let named = |error: fjall::Error| match is_damage(&error) {
        true => damaged(&directory, &error.to_string()).into(),
        false => EngineError::from(error),
    };
    let database = Database::builder(&directory)
        .cache_size(budget.cache_bytes() as u64)
        .max_journaling_size(JOURNALS_BYTES_MAX)
        .journal_compression(CompressionType::None)
        .worker_threads(budget.workers())
        .max_cached_files(Some(budget.open_files_max()))
        .open()
        .map_err(named)?;
    // tables are created in order, and before the first row of format 4
    let missing = Table::ALL
        .into_iter()
        .find(|table| !database.keyspace_exists(table.name()));
    if let Some(table) = missing
        && (table < Table::Queues
            || database.keyspace_count() > table as usize
            || SyncMark::read(&directory) > [0; 2])
    {
        let how = format!("its table {} is missing", table.name());
        return Err(damaged(&directory, &how).into());
    }
    let open = |table: Table| database.keyspace(table.name(), || table_options(table));
    let keyspaces = Table::ALL
        .into_iter()
        .map(open)
        .collect::<fjall::Result<_>>()?;
    // fjall has synced the journal
    let mark = SyncMark::open(&directory);
    mark.set(written);
    Ok(Open {
        keyspaces,
        database,
        mark,
        written,
        listed_at: Instant::now(),
        sealed: Vec::new(),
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

impl Drop for Fjall {
    /// Closes the database, although readers still share it.
    fn drop(&mut self) {
        self.close_database();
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
            if self.reclaimer.is_running() {
                let text = "a table's compaction is still running".to_owned();
                return Err(EngineError::Full(text));
            }
            let directory = self.directory.join(DIRECTORY);
            self.shared.flag.check()?;
            if !directory.exists() {
                (self.shared.flag).note(Err(damaged(&directory, "it is missing")))?;
            }
            forget_unwritten(&directory)?;
            // `synced` is false so that the journal is cut at its first bad batch: a failed write may have left several batches
            // there, none of them acknowledged
            let options = EngineOptions {
                checks: self.checks,
                ..self.budget.into()
            };
            let open = note_damage(&self.shared.flag, open(&self.directory, options))?;
            self.shared
                .replace_keyspaces(&self.open.insert(open).keyspaces);
            self.reclaimer.abandon_cycle();
            (self.checks, self.unmeasured_bytes) = (false, MEASURED_EVERY_BYTES);
        }
        Ok(was_closed)
    }

    fn close(&mut self) {
        self.checks = true;
        self.close_database();
    }

    fn damage(&self) -> Option<String> {
        self.shared.flag.reason().map(Into::into)
    }

    fn skip_damaged_messages(&self, skips: bool) {
        self.shared.skips_damage.store(skips, Ordering::Relaxed);
    }

    fn probe_space(&self) -> Result<()> {
        probe(&self.directory)
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, durable: bool) -> Result<()> {
        if self.unmeasured_bytes >= MEASURED_EVERY_BYTES {
            self.unmeasured_bytes = 0;
            self.limit_journal(false)?;
            self.limit_indexes()?;
            if self.pressure.is_high(self.spare_bytes()) {
                self.make_room()?;
            }
        }
        self.opened()?.await_flushes(self.budget.memtable_bytes());
        let Open {
            keyspaces,
            database,
            written,
            ..
        } = self.open.as_mut().ok_or_else(closed)?;
        // Without a persist mode, the batch would stay in a buffer of this process. `SyncData` also syncs the file's
        // size and extents.
        let mode = if durable {
            PersistMode::SyncData
        } else {
            PersistMode::Buffer
        };
        let mut batch = database.batch().durability(Some(mode));
        // Readers see a batch while it is applied. A record must not stop naming a message in flight before that message has
        // left its chunk, so the records go last.
        let (records, others): (Vec<_>, Vec<_>) = rows.partition(|row| row.0 == Table::Queues);
        for (table, key, value) in others.into_iter().chain(records) {
            self.reclaimer.count((table, key, value));
            self.renewal.count((table, key, value));
            self.removed_keys.count((table, key, value));
            self.unmeasured_bytes += journal::ITEM_BYTES + key.len() + value.map_or(0, <[u8]>::len);
            let keyspace = &keyspaces[table as usize];
            match value {
                Some(value) => batch.insert(keyspace, key, value),
                None => batch.remove(keyspace, key),
            }
        }
        if batch.is_empty() {
            return Ok(());
        }
        // the batch gets at least this number, in this journal or a later one
        written[1] = database.seqno() + 1;
        batch.commit().map_err(|error| self.failed(error))?;
        if durable {
            self.mark_synced();
        }
        self.reclaimer.committed(self.budget.memtable_bytes());
        self.renewal.handle_commit();
        // as after a failed sync, an error here leaves the rows on disk
        self.start_flushes()?;
        self.poisonings = 0;
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        let synced = self.opened()?.database.persist(PersistMode::SyncAll);
        synced.map_err(|error| self.failed(error))?;
        self.mark_synced();
        Ok(())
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
        let keyspace = &self.opened()?.keyspaces[table as usize];
        flag_damage(&self.shared.flag, keyspace, scan(keyspace, start, each))
    }

    /// Uses fjall's bounded prefix scan. An unbounded scan would step over all deleted rows after the prefix's last row.
    fn scan_prefix(&self, table: Table, prefix: &[u8], each: Each<'_>) -> Result<()> {
        if prefix.len() > KEY_BYTES_MAX {
            return Ok(());
        }
        let keyspace = &self.opened()?.keyspaces[table as usize];
        flag_damage(
            &self.shared.flag,
            keyspace,
            read(keyspace.prefix(prefix), each),
        )
    }

    fn walk(&self, table: Table) -> Result<Option<Walk>> {
        let keyspace = self.opened()?.keyspaces[table as usize].clone();
        let flag = self.shared.flag.clone();
        Ok(Some(Box::new(move |each| {
            flag_damage(&flag, &keyspace, scan(&keyspace, Bound::Unbounded, each))
        })))
    }

    /// While one of fjall's own snapshots lives, every memtable that is flushed stays in memory. An iterator of the tree holds
    /// only the memtables and files that it began with.
    fn snapshot(&mut self) -> Result<Snapshot> {
        let open = self.opened()?;
        let now = open.database.snapshot();
        let tables = Table::ALL.map(|table| {
            let keyspace = open.keyspaces[table as usize].clone();
            let flag = self.shared.flag.clone();
            keyspace.tree.iter(now.seqno(), None).map(move |row| {
                let row = row
                    .into_inner()
                    .map_err(|error| fjall::Error::from(error).into());
                let (key, value) = flag_damage(&flag, &keyspace, row)?;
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
            let live = |table: &Keyspace| {
                (table.disk_space()).saturating_sub(table.tree.stale_blob_bytes())
            };
            let tables: u64 = open.keyspaces.iter().map(live).sum();
            tables + open.database.write_buffer_size()
        };
        self.open.as_ref().map_or(0, bytes)
    }

    fn unflushed_bytes(&self) -> u64 {
        let bytes = |open: &Open| open.database.write_buffer_size();
        self.open.as_ref().map_or(0, bytes)
    }

    fn has_garbage(&self) -> bool {
        let open = self.open.as_ref();
        open.is_some_and(|open| self.reclaimer.has_garbage(&open.keyspaces))
            || self.is_renewal_due()
    }

    fn reclaim_space(&mut self) -> Result<()> {
        if self.is_renewal_due() {
            self.step_renewal()?;
        }
        self.limit_journal(false)?;
        // a compaction would keep the database open
        if self.is_renewal_due() {
            return Ok(());
        }
        let open = self.open.as_ref().ok_or_else(closed)?;
        match self.reclaimer.step(&open.database, &open.keyspaces) {
            // the next commit fails too, and finds out why
            Err(fjall::Error::Poisoned) => Ok(()),
            stepped => Ok(stepped?),
        }
    }

    fn make_room(&mut self) -> Result<()> {
        let deadline = Instant::now() + ROOM_PATIENCE;
        let unflushed_bytes = self.opened()?.database.write_buffer_size();
        // a backup keeps the replaced files, and a flush that does not fit closes the database
        if !self.revoker.is_in_use()
            && self.disk_free_bytes() > unflushed_bytes
            && self.reclaimer.await_compaction(deadline)
        {
            self.limit_journal(true)?;
            let open = self.open.as_ref().ok_or_else(closed)?;
            let cycle = self
                .reclaimer
                .run_cycle(&open.database, &open.keyspaces, deadline);
            cycle.map_err(|error| self.failed(error))?;
        }
        self.pressure.reset(self.spare_bytes());
        Ok(())
    }

    fn compact(&mut self) -> Result<()> {
        let open = self.opened()?;
        Ok(reclaim::compact_all(&open.database, &open.keyspaces)?)
    }
}
