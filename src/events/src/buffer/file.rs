// SPDX-License-Identifier: Apache-2.0
//! A private redb file with a format version, which is the row `format` of its table `meta`.

use std::fs::{DirBuilder, File, OpenOptions};
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use corqtt_platform::page_cache::forget_unwritten;
use redb::{
    Builder, Database, DatabaseError, ReadableDatabase, TableDefinition, TableError,
    WriteTransaction,
};

const FORMAT_KEY: &str = "format";
const META: TableDefinition<'static, &str, u64> = TableDefinition::new("meta");
/// A row is read once or twice, so the cache only has to hold the pages of a commit.
const CACHE_BYTES: usize = 2 << 20;

type CreateTables = fn(&WriteTransaction) -> Result<(), TableError>;

#[derive(Debug)]
pub(crate) struct DatabaseFile {
    path: PathBuf,
    /// `None` after an error, until [`Self::reopen`] succeeds.
    database: Option<Database>,
}

impl DatabaseFile {
    /// Opens the file, and makes it and its directory if they are missing. A new or older file gets the first of `formats`.
    ///
    /// # Errors
    /// The file cannot be used. The error calls it `what`, and names the `setting` of its place.
    pub(crate) fn open(
        path: &Path,
        what: &str,
        setting: &str,
        formats: RangeInclusive<u64>,
        create_tables: CreateTables,
    ) -> anyhow::Result<Self> {
        let name = format!("{what} {}", path.display());
        create(path).with_context(|| format!("{name} cannot be opened; name another {setting}"))?;
        let damaged = |error: &dyn std::fmt::Display| {
            anyhow!("{name} cannot be used ({error}); move it away to start with an empty one")
        };
        let database = builder().create(path).map_err(|error| match error {
            DatabaseError::DatabaseAlreadyOpen => {
                anyhow!("another process uses {name}; give each node its own {setting}")
            }
            error => damaged(&error),
        })?;
        let format = raise_format(&database, *formats.start(), create_tables)
            .map_err(|error| damaged(&error))?;
        ensure!(
            formats.contains(&format),
            "{name} has format {format}, and this version of corqtt reads format {}; let the version that wrote it send its records first",
            formats.end()
        );
        Ok(Self {
            path: path.to_owned(),
            database: Some(database),
        })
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
        forget_unwritten(&self.path)?;
        self.database = Some(builder().open(&self.path)?);
        Ok(())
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

/// Returns the format of the file, after giving a new or older one its tables and the format `least`.
fn raise_format(
    database: &Database,
    least: u64,
    create_tables: CreateTables,
) -> Result<u64, redb::Error> {
    match database.begin_read()?.open_table(META) {
        Ok(meta) => {
            let format = meta.get(FORMAT_KEY)?.map_or(0, |format| format.value());
            if !(1..least).contains(&format) {
                return Ok(format);
            }
        }
        Err(TableError::TableDoesNotExist(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let transaction = database.begin_write()?;
    transaction.open_table(META)?.insert(FORMAT_KEY, least)?;
    create_tables(&transaction)?;
    transaction.commit()?;
    Ok(least)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "a.redb";

    fn open(directory: &Path, formats: RangeInclusive<u64>) -> anyhow::Result<DatabaseFile> {
        DatabaseFile::open(&directory.join(FILE), "the file", "path", formats, |_| {
            Ok(())
        })
    }

    fn problem(directory: &Path) -> String {
        format!("{:#}", open(directory, 1..=1).expect_err("not usable"))
    }

    #[test]
    fn a_file_in_use_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let _first = open(directory.path(), 1..=1).expect("a new file");
        assert!(problem(directory.path()).starts_with("another process uses"));
    }

    #[test]
    fn a_format_rises_only_when_it_must_and_a_later_one_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        for formats in [1..=2, 1..=1, 2..=2, 1..=2] {
            open(directory.path(), formats).expect("a known format");
        }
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
