// SPDX-License-Identifier: Apache-2.0
//! A single broker's ledger, `ledger.redb`, in format 1.
//!
//! | table | key | value |
//! |---|---|---|
//! | `meta` | `format` | the version |
//! | `clock` | none | the highest sequence so far |
//! | `connections` | client id | sequence, user name and address of the client's latest connection |

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

use corqtt_shards::outputs::RowId;
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use super::LedgerRow;
use crate::file::{DatabaseFile, Schema, fill_table};

const CLOCK: TableDefinition<'static, (), u64> = TableDefinition::new("clock");
const CONNECTIONS: TableDefinition<'static, &str, (u64, &str, &str)> =
    TableDefinition::new("connections");
/// The time between two attempts to write to a failing disk.
const DISK_RETRY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct LedgerFile {
    file: DatabaseFile,
    /// Set while the disk fails.
    retry_at: Option<Instant>,
}

/// What earlier processes have left.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(super) highest_sequence: u64,
    /// By sequence and client id.
    pub(super) orphans: BTreeMap<(u64, Box<str>), LedgerRow>,
}

impl LedgerFile {
    pub(super) fn open(directory: &Path) -> anyhow::Result<(Self, Contents)> {
        let path = directory.join("ledger.redb");
        let schema: Schema = |new, row| {
            fill_table(new, CLOCK, row)?;
            fill_table(new, CONNECTIONS, row)
        };
        let file = DatabaseFile::open(&path, "the events' ledger", "events.path", 1, schema)?;
        let ledger = Self {
            retry_at: file.database().is_err().then(Instant::now),
            file,
        };
        if ledger.retry_at.is_some() {
            return Ok((ledger, Contents::default()));
        }
        let contents = ledger.read().with_context(|| {
            format!(
                "the events' ledger {} cannot be read; move it away to start with an empty one",
                path.display()
            )
        })?;
        Ok((ledger, contents))
    }

    /// Returns false if the disk fails. A row that stays for that reason costs a repeated disconnect at the next start.
    pub(super) fn update(&mut self, added: &[(Box<str>, LedgerRow)], removed: &[RowId]) -> bool {
        let reopened = match self.retry_at {
            Some(at) if Instant::now() < at => return false,
            Some(_) => self.file.reopen(),
            None if self.file.is_damaged() => self.file.reopen(),
            None => Ok(()),
        };
        let result = reopened.and_then(|()| self.commit(added, removed));
        match (&result, self.retry_at) {
            (Ok(()), Some(_)) => log::info!("the events' ledger works again"),
            (Err(error), None) => {
                log::error!(path:% = self.file.path().display(), error:% = error; "the events' ledger cannot be written, so new clients would get no node_down after a crash; check the free space of events.path");
            }
            _ => {}
        }
        self.retry_at = result.is_err().then(|| Instant::now() + DISK_RETRY);
        result.is_ok()
    }

    fn read(&self) -> anyhow::Result<Contents> {
        let transaction = self.file.database()?.begin_read()?;
        let mut orphans = BTreeMap::new();
        for row in transaction.open_table(CONNECTIONS)?.iter()? {
            let (client_id, value) = row?;
            let (sequence, username, remote) = value.value();
            orphans.insert(
                (sequence, client_id.value().into()),
                LedgerRow::new(sequence, 0, username, remote),
            );
        }
        let highest_sequence = transaction
            .open_table(CLOCK)?
            .get(())?
            .map_or(0, |row| row.value());
        Ok(Contents {
            highest_sequence,
            orphans,
        })
    }

    fn commit(&self, added: &[(Box<str>, LedgerRow)], removed: &[RowId]) -> anyhow::Result<()> {
        let transaction = self.file.database()?.begin_write()?;
        let (mut connections, mut clock) = (
            transaction.open_table(CONNECTIONS)?,
            transaction.open_table(CLOCK)?,
        );
        for (client_id, sequence) in removed {
            if connections
                .get(&**client_id)?
                .is_some_and(|row| row.value().0 == *sequence)
            {
                connections.remove(&**client_id)?;
            }
        }
        let mut highest = clock.get(())?.map_or(0, |row| row.value());
        for (client_id, row) in added {
            connections.insert(&**client_id, (row.sequence, &*row.username, &*row.remote))?;
            highest = highest.max(row.sequence);
        }
        clock.insert((), highest)?;
        drop((connections, clock));
        Ok(transaction.commit()?)
    }
}
