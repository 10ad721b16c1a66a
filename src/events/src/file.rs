// SPDX-License-Identifier: Apache-2.0
//! A private redb file with a format version, which is the row `format` of its table `meta`.
//!
//! A damaged file is replaced by one with its intact rows, and stays beside that as `NAME.damaged-TIME`.

use std::fs::{DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use corqtt_platform::page_cache::{forget_unwritten, has_disk_failed};
use corqtt_port::kernel::wall_ms;
use corqtt_redb::Verifier;
use redb::{
    Builder, Database, Key, ReadableDatabase, ReadableTable, TableDefinition, TableError,
    TableHandle, Value, WriteTransaction,
};

const FORMAT_KEY: &str = "format";
const META: TableDefinition<'static, &str, u64> = TableDefinition::new("meta");
/// A row is read once or twice, so the cache only has to hold the pages of a commit.
const CACHE_BYTES: usize = 2 << 20;

/// Calls [`fill_table`] for each table of a kind of file.
pub(crate) type Schema = fn(&WriteTransaction, Option<Row<'_>>) -> Result<(), redb::Error>;

/// A salvaged row: the name of its table, and its encoded key and value.
type Row<'a> = (&'a str, &'a [u8], &'a [u8]);

/// Creates the table if it is missing, and inserts `row` if that is one of its own.
pub(crate) fn fill_table<K: Key + 'static, V: Value + 'static>(
    transaction: &WriteTransaction,
    table: TableDefinition<'_, K, V>,
    row: Option<Row<'_>>,
) -> Result<(), redb::Error> {
    let mut rows = transaction.open_table(table)?;
    if let Some((_, key, value)) = row.filter(|(name, ..)| *name == table.name()) {
        rows.insert(K::from_bytes(key), V::from_bytes(value))?;
    }
    Ok(())
}

#[derive(Debug)]
pub(crate) struct DatabaseFile {
    path: PathBuf,
    /// `None` after an error, until [`Self::reopen`] succeeds.
    database: Option<Database>,
    verifier: Verifier,
    schema: Schema,
    /// The format of a new file, and later that of this one.
    format: u64,
}

impl DatabaseFile {
    /// Opens the file, and makes it and its directory if they are missing. A new file gets format 1.
    /// On a disk that takes no writes, an existing file stays closed.
    ///
    /// # Errors
    /// The file cannot be used. The error calls it `what`, and names the `setting` of its place.
    pub(crate) fn open(
        path: &Path,
        what: &str,
        setting: &str,
        format_max: u64,
        schema: Schema,
    ) -> anyhow::Result<Self> {
        let name = format!("{what} {}", path.display());
        let damaged = |error: &dyn std::fmt::Display| {
            anyhow!("{name} cannot be used ({error}); move it away to start with an empty one")
        };
        let mut file = Self {
            path: path.to_owned(),
            database: None,
            verifier: Verifier::new(path, None),
            schema,
            format: 1,
        };
        if let Err(error) = create(path) {
            if path.exists() && has_disk_failed(&error) {
                log::error!(error:% = error; "{name} cannot be written, so what it holds waits for the next start; check the disk");
                return Ok(file);
            }
            return Err(error).context(format!("{name} cannot be opened; name another {setting}"));
        }
        file.open_or_salvage().map_err(|error| match error {
            redb::Error::DatabaseAlreadyOpen => {
                anyhow!("another process uses {name}; give each node its own {setting}")
            }
            error => damaged(&error),
        })?;
        let format = file.format;
        ensure!(
            (1..=format_max).contains(&format),
            "{name} has format {format}, and this version of corqtt reads format {format_max}; let the version that wrote it send its records first"
        );
        Ok(file)
    }

    fn open_or_salvage(&mut self) -> Result<(), redb::Error> {
        if !self.is_damaged() {
            match self.open_verified() {
                Err(_) if self.is_damaged() => {}
                opened => return opened,
            }
        }
        self.salvage()?;
        self.open_verified()
    }

    fn open_verified(&mut self) -> Result<(), redb::Error> {
        self.verifier = Verifier::new(&self.path, None);
        let database = corqtt_redb::open(&builder(), &self.verifier, None)?;
        self.format = set_up(&database, self.format, self.schema)?;
        self.database = Some(database);
        Ok(())
    }

    /// A crash leaves the damaged file in place, or the new one.
    fn salvage(&self) -> Result<(), redb::Error> {
        let draft = self.path.with_added_extension("new");
        let aside = self
            .path
            .with_added_extension(format!("damaged-{}", wall_ms() / 1000));
        create(&draft)?;
        File::create(&draft)?;
        let database = builder().create(&draft)?;
        set_up(&database, self.format, self.schema)?;
        let transaction = database.begin_write()?;
        let salvaged = corqtt_redb::salvage(&self.path, &mut |table, key, value| {
            fill_table(&transaction, META, Some((table, key, value)))
                .and_then(|()| (self.schema)(&transaction, Some((table, key, value))))
                .map_err(std::io::Error::other)
        })?;
        transaction.commit()?;
        drop(database);
        // the file may be missing, or aside already
        let _ = std::fs::hard_link(&self.path, &aside);
        std::fs::rename(&draft, &self.path)?;
        File::open(std::path::absolute(&self.path)?.with_file_name("."))?.sync_all()?;
        let lost = if salvaged.is_whole() {
            "nothing"
        } else {
            "the rows in the damaged parts"
        };
        log::error!(damage = self.verifier.damage(), lost = lost, corrected_bits = salvaged.corrected_bits, aside:% = aside.display(); "stored data is damaged: a file with its intact rows replaces it; check the disk");
        Ok(())
    }

    /// Whether any thread has found damage, which [`Self::reopen`] mends.
    pub(crate) fn is_damaged(&self) -> bool {
        self.verifier.damage().is_some()
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn database(&self) -> anyhow::Result<&Database> {
        self.database.as_ref().context("the file is not open")
    }

    /// redb takes nothing more after an I/O error, so the file is closed and opened again.
    pub(crate) fn reopen(&mut self) -> anyhow::Result<()> {
        self.database = None;
        if !self.is_damaged() {
            forget_unwritten(&self.path)?;
        }
        Ok(self.open_or_salvage()?)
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
fn create(path: &Path) -> std::io::Result<()> {
    let mut directory = std::path::absolute(path)?;
    directory.pop();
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

/// Returns the format of the file, after giving a new one its tables and `format`.
fn set_up(database: &Database, format: u64, schema: Schema) -> Result<u64, redb::Error> {
    match database.begin_read()?.open_table(META) {
        Ok(meta) => return Ok(meta.get(FORMAT_KEY)?.map_or(0, |own| own.value())),
        Err(TableError::TableDoesNotExist(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let transaction = database.begin_write()?;
    transaction.open_table(META)?.insert(FORMAT_KEY, format)?;
    schema(&transaction, None)?;
    transaction.commit()?;
    Ok(format)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "a.redb";

    fn open(directory: &Path, format_max: u64) -> anyhow::Result<DatabaseFile> {
        let schema: Schema = |_, _| Ok(());
        DatabaseFile::open(
            &directory.join(FILE),
            "the file",
            "path",
            format_max,
            schema,
        )
    }

    fn problem(directory: &Path) -> String {
        format!("{:#}", open(directory, 1).expect_err("not usable"))
    }

    #[test]
    fn a_file_in_use_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let _first = open(directory.path(), 1).expect("a new file");
        assert!(problem(directory.path()).starts_with("another process uses"));
    }

    #[test]
    fn a_format_stays_and_a_later_one_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let database = Database::create(directory.path().join(FILE)).expect("a new file");
        set_up(&database, 2, |_, _| Ok(())).expect("written");
        drop(database);
        open(directory.path(), 2).expect("a known format");
        assert!(problem(directory.path()).contains("has format 2"));
    }

    #[test]
    fn another_kind_of_file_is_kept_aside() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, text) = (directory.path().join(FILE), "not a database\n".repeat(500));
        std::fs::write(&path, &text).expect("written");
        open(directory.path(), 1).expect("a new file");
        let files = std::fs::read_dir(directory.path()).expect("a directory");
        let aside = files.flatten().find(|file| file.path() != path);
        let kept = std::fs::read_to_string(aside.expect("a second file").path());
        assert_eq!(kept.expect("still there"), text);
    }
}
