// SPDX-License-Identifier: Apache-2.0
//! An old redb file whose one table has rows by a name and a number. It is deleted with its last row.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use corqtt_platform::blocking::blocking;
use corqtt_port::locks::lock;
use redb::{ReadableDatabase, ReadableTable, ReadableTableMetadata, TableDefinition};

use crate::file::{DatabaseFile, Schema};

/// About how much is read, and moved into the store, at a time.
const PAGE_BYTES: usize = 1 << 20;

pub(crate) type Table = TableDefinition<'static, (&'static str, u64), &'static [u8]>;
pub(crate) type RowKey = (String, u64);

/// The futures of its methods need a Tokio runtime. A failure is logged, and leaves the rows for the next start.
pub(crate) struct Rows {
    path: PathBuf,
    table: Table,
    /// `None` once it is deleted.
    file: Mutex<Option<DatabaseFile>>,
}

impl std::fmt::Debug for Rows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}

impl Rows {
    /// `None` if there is no such file, it is empty, or its disk takes no writes.
    ///
    /// # Errors
    /// The file cannot be used. The error calls it `what`, and names the `setting` of its place.
    pub(crate) fn open(
        path: &Path,
        [what, setting]: [&str; 2],
        format_max: u64,
        (table, schema): (Table, Schema),
    ) -> anyhow::Result<Option<Arc<Self>>> {
        if !path.exists() {
            return Ok(None);
        }
        let file = DatabaseFile::open(path, what, setting, format_max, schema)?;
        if file.database().is_err() {
            return Ok(None);
        }
        let rows = Self {
            path: path.to_owned(),
            table,
            file: Some(file).into(),
        };
        rows.remove_now(&[])?;
        let has_rows = lock(&rows.file).is_some();
        Ok(has_rows.then(|| rows.into()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The bytes from each name's first row to the end of its last, in a table whose numbers are offsets.
    pub(crate) fn spanned_bytes(&self) -> anyhow::Result<u64> {
        self.with_table(|table| {
            let (mut bytes, mut first) = (0, table.first()?);
            while let Some((key, _)) = first {
                let (name, start) = key.value();
                if let Some((last, value)) = table
                    .range((name, start)..=(name, u64::MAX))?
                    .next_back()
                    .transpose()?
                {
                    bytes += last.value().1 + value.value().len() as u64 - start;
                }
                first = table.range((name, u64::MAX)..)?.next().transpose()?;
            }
            Ok(bytes)
        })
    }

    /// A page of the rows behind `after` whose names `takes` selects.
    pub(crate) async fn read(
        self: &Arc<Self>,
        after: Option<RowKey>,
        takes: impl Fn(&str) -> bool + Send + 'static,
    ) -> Option<Vec<(RowKey, Vec<u8>)>> {
        self.run(move |rows| {
            rows.with_table(|table| {
                let (mut name, mut from) = after
                    .clone()
                    .map_or((String::new(), 0), |(name, last)| (name, last + 1));
                let (mut found, mut bytes) = (Vec::new(), 0);
                while bytes < PAGE_BYTES
                    && let Some((key, value)) = table.range((&*name, from)..)?.next().transpose()?
                {
                    (name, from) = (key.value().0.to_owned(), u64::MAX);
                    if takes(&name) {
                        from = key.value().1 + 1;
                        bytes += value.value().len();
                        found.push(((name.clone(), key.value().1), value.value().to_vec()));
                    }
                }
                Ok(found)
            })
        })
        .await
    }

    /// Removes those of these rows that are still there, and returns their bytes.
    pub(crate) async fn remove(self: &Arc<Self>, keys: Vec<RowKey>) -> Option<u64> {
        self.run(move |rows| rows.remove_now(&keys)).await
    }

    /// Deletes the file with all its rows.
    pub(crate) async fn delete(self: &Arc<Self>) {
        self.run(|rows| rows.delete_now(&mut lock(&rows.file)))
            .await;
    }

    fn remove_now(&self, keys: &[RowKey]) -> anyhow::Result<u64> {
        let mut file = lock(&self.file);
        let Some(open) = file.as_ref() else {
            return Ok(0);
        };
        let transaction = open.database()?.begin_write()?;
        let (mut table, mut bytes) = (transaction.open_table(self.table)?, 0);
        for (name, number) in keys {
            bytes += table
                .remove((&**name, *number))?
                .map_or(0, |value| value.value().len() as u64);
        }
        let is_empty = table.is_empty()?;
        drop(table);
        transaction.commit()?;
        if is_empty {
            self.delete_now(&mut file)?;
        }
        Ok(bytes)
    }

    fn delete_now(&self, file: &mut Option<DatabaseFile>) -> anyhow::Result<()> {
        if file.take().is_some() {
            std::fs::remove_file(&self.path)?;
            log::info!(path:% = self.path.display(); "removed a file of an earlier release, which has nothing left");
        }
        Ok(())
    }

    fn with_table<T: Default>(
        &self,
        read: impl FnOnce(&redb::ReadOnlyTable<(&'static str, u64), &'static [u8]>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        match lock(&self.file).as_ref() {
            Some(file) => read(&file.database()?.begin_read()?.open_table(self.table)?),
            None => Ok(T::default()),
        }
    }

    /// Damage shows only when a row is read. The file is then replaced by its intact rows, and `work` is done on those.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl Fn(&Self) -> anyhow::Result<T> + Send + 'static,
    ) -> Option<T> {
        let rows = self.clone();
        let outcome = blocking(move || {
            work(&rows).or_else(|error| {
                lock(&rows.file)
                    .as_mut()
                    .map_or(Err(error), DatabaseFile::reopen)?;
                work(&rows)
            })
        });
        let log = |error: &anyhow::Error| log::error!(path:% = self.path.display(), error = format!("{error:#}"); "a file of an earlier release cannot be used, and what it has waits for the next start; check the disk");
        outcome.await.inspect_err(log).ok()
    }
}
