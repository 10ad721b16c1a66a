// SPDX-License-Identifier: Apache-2.0
//! The redb engine: a copy-on-write B-tree in one file.
//!
//! A commit writes its pages and the inactive header slot, and syncs once. After a crash, redb trusts a header only if
//! all its checksums match, so a torn commit falls back to the previous one. An unsynced redb commit would not even
//! survive a killed process, so every commit here syncs.

mod editor;

use std::cell::OnceCell;
use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use redb::{
    Builder, CommitError, Database, DatabaseError, ReadOnlyTable, ReadableDatabase, StorageError,
    TableDefinition, TableError, TransactionError,
};

use rustix::fs::{Advice, fadvise};

use super::budget::Budget;
use super::engine::{Each, Engine, EngineError, Result, Row, Table, Walk, forget_unwritten, probe};
use editor::Editor;

/// The size of one read-ahead request. The kernel may ignore what exceeds the disk's `read_ahead_kb`.
const READ_AHEAD_BYTES: NonZeroU64 = NonZeroU64::new(128 << 10).expect("not zero");

pub(crate) const FILE: &str = "corqtt.redb";

/// A table with one row: the total size of all keys and values in the other tables.
const USED: TableDefinition<'static, &'static str, u64> = TableDefinition::new("used");
const USED_KEY: &str = "bytes";

type ReadTable = ReadOnlyTable<&'static [u8], &'static [u8]>;

pub(crate) struct Redb {
    directory: PathBuf,
    /// A snapshot of all tables, opened by the first read after a commit. It is dropped before the next commit, so that
    /// redb can reuse the pages that this commit frees.
    reader: OnceCell<Vec<ReadTable>>,
    /// `None` after a failed commit, until [`Engine::ready`] reopens the database.
    database: Option<Database>,
    used_bytes: u64,
    /// The restore is over.
    serves: bool,
    /// Verify all pages when the database is opened.
    checks: bool,
    budget: Budget,
}

const fn definition(table: Table) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
    TableDefinition::new(table.name())
}

impl From<StorageError> for EngineError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Io(error) => Self::of_io(&error),
            error => Self::Broken(error.to_string()),
        }
    }
}

/// Converts redb's error types. Their variants other than `Storage` are not expected here, and count as `Broken`.
macro_rules! of_storage {
    ($($error:ident)+) => {
        $(impl From<$error> for EngineError {
            fn from(error: $error) -> Self {
                match error {
                    $error::Storage(error) => error.into(),
                    error => Self::Broken(error.to_string()),
                }
            }
        })+
    };
}

of_storage!(CommitError DatabaseError TableError TransactionError);

/// Asks the kernel to read the file sequentially in the background, because a restore reads all pages in random order.
/// Skips a file that is larger than half of the available memory.
fn read_ahead(path: &Path) {
    let path = path.to_owned();
    let run = move || -> std::io::Result<()> {
        let file = File::open(path)?;
        let bytes = file.metadata()?.len();
        if bytes > crate::os::memory::available() / 2 {
            return Ok(());
        }
        let mut offset = 0;
        while offset < bytes {
            fadvise(&file, offset, Some(READ_AHEAD_BYTES), Advice::WillNeed)?;
            offset += READ_AHEAD_BYTES.get();
        }
        Ok(())
    };
    let thread = std::thread::Builder::new().name("store-ahead".to_owned());
    let run = move || {
        if let Err(error) = run() {
            log::debug!(error:% = error; "cannot read the store's file ahead");
        }
    };
    if let Err(error) = thread.spawn(run) {
        log::debug!(error:% = error; "cannot read the store's file ahead");
    }
}

fn scan(table: &ReadTable, from: &[u8], each: Each<'_>) -> Result<()> {
    for row in table.range::<&[u8]>(from..)? {
        let (key, value) = row?;
        if each(key.value(), value.value()).is_break() {
            break;
        }
    }
    Ok(())
}

impl Redb {
    pub(crate) fn open(directory: &Path, checks: bool, budget: Budget) -> Result<Self> {
        let mut redb = Self {
            directory: directory.to_owned(),
            reader: OnceCell::new(),
            database: None,
            used_bytes: 0,
            serves: false,
            checks,
            budget,
        };
        redb.open_database()?;
        Ok(redb)
    }

    fn path(&self) -> PathBuf {
        self.directory.join(FILE)
    }

    fn open_database(&mut self) -> Result<()> {
        let path = self.path();
        // redb would silently create a new database in an empty file
        if std::fs::metadata(&path).is_ok_and(|file| file.len() == 0) {
            let text = format!("{FILE} is empty: the file was truncated");
            return Err(EngineError::Broken(text));
        }
        read_ahead(&path);
        let database = Builder::new()
            .set_cache_size(self.budget.cache_bytes())
            .set_check_integrity_on_open(self.checks)
            .create(path)?;
        let _pinned = (!self.serves).then(|| database.begin_read()).transpose()?;
        // create all tables now, so that no read finds one missing
        let transaction = database.begin_write()?;
        for table in Table::ALL {
            transaction.open_table(definition(table))?;
        }
        self.used_bytes = {
            let used = transaction.open_table(USED)?;
            let bytes = redb::ReadableTable::get(&used, USED_KEY)?;
            bytes.map_or(0, |bytes| bytes.value())
        };
        transaction.commit()?;
        self.database = Some(database);
        Ok(())
    }

    fn database(&self) -> Result<&Database> {
        let closed =
            || EngineError::Broken("the database was not reopened after an error".to_owned());
        self.database.as_ref().ok_or_else(closed)
    }

    fn reader(&self) -> Result<&[ReadTable]> {
        if let Some(tables) = self.reader.get() {
            return Ok(tables);
        }
        let transaction = self.database()?.begin_read()?;
        let mut tables = Vec::with_capacity(Table::ALL.len());
        for table in Table::ALL {
            tables.push(transaction.open_table(definition(table))?);
        }
        Ok(self.reader.get_or_init(|| tables))
    }

    /// Commits `rows`. Returns the new total size of all keys and values.
    fn write(&self, rows: &mut dyn Iterator<Item = Row<'_>>) -> Result<u64> {
        let database = self.database()?;
        // After a commit, redb frees the replaced pages and keeps bookkeeping pages in memory, which every later read
        // has to look up. An open reader prevents that, and halves the work of a restore.
        let _pinned = (!self.serves).then(|| database.begin_read()).transpose()?;
        let transaction = database.begin_write()?;
        let mut used_bytes = self.used_bytes;
        let mut rows = rows.peekable();
        while let Some(&(table, ..)) = rows.peek() {
            let mut editor = Editor::new(table, transaction.open_table(definition(table))?);
            while let Some((_, key, value)) = rows.next_if(|(of, ..)| *of == table) {
                used_bytes += value.map_or(0, |value| key.len() + value.len()) as u64;
                editor.set(key, value)?;
            }
            used_bytes = used_bytes.saturating_sub(editor.finish()?);
        }
        transaction.open_table(USED)?.insert(USED_KEY, used_bytes)?;
        transaction.commit()?;
        Ok(used_bytes)
    }
}

impl Engine for Redb {
    fn ready(&mut self) -> Result<bool> {
        let was_closed = self.database.is_none();
        if was_closed {
            forget_unwritten(&self.path()).map_err(|error| EngineError::of_io(&error))?;
            self.open_database()?;
        }
        Ok(was_closed)
    }

    fn serve(&mut self) {
        self.serves = true;
    }

    fn probe_space(&self) -> Result<()> {
        probe(&self.directory)
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, _durable: bool) -> Result<()> {
        self.reader.take();
        match self.write(rows) {
            Ok(used_bytes) => {
                self.used_bytes = used_bytes;
                Ok(())
            }
            Err(error) => {
                self.database = None;
                Err(error)
            }
        }
    }

    fn sync(&mut self) -> Result<()> {
        Ok(())
    }

    fn always_syncs(&self) -> bool {
        true
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let value = self.reader()?[table as usize].get(key)?;
        Ok(value.map(|value| value.value().to_vec()))
    }

    fn scan(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        scan(&self.reader()?[table as usize], from, each)
    }

    fn walk(&self, table: Table) -> Result<Option<Walk>> {
        let table = self
            .database()?
            .begin_read()?
            .open_table(definition(table))?;
        Ok(Some(Box::new(move |each| scan(&table, &[], each))))
    }

    fn bytes(&self) -> u64 {
        // the file is sparse
        std::fs::metadata(self.path()).map_or(0, |file| file.blocks() * 512)
    }

    fn used_bytes(&self) -> u64 {
        // the rows take about 1.5 times their size, because B-tree pages are between half full and full
        self.bytes().min(self.used_bytes / 2 * 3)
    }

    fn free_bytes(&self) -> u64 {
        self.bytes().saturating_sub(self.used_bytes())
    }

    fn reclaim_space(&mut self) -> Result<()> {
        Ok(())
    }

    fn compact(&mut self) -> Result<()> {
        self.reader.take();
        if let Some(database) = &mut self.database {
            let compacted = database.compact();
            compacted.map_err(|error| EngineError::Broken(error.to_string()))?;
        }
        Ok(())
    }
}
