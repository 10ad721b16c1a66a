// SPDX-License-Identifier: Apache-2.0
//! Writes the Raft log's files: small appends to the [journal](super::journal), and everything else to the database.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use corqtt_port::integrity::{DamageFlag, damaged};
use corqtt_redb::{AroundWrite, Verifier};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use serde::de::DeserializeOwned;

use super::full_disk::with_room;
use super::journal::{self, Journal};
use super::wire::written;
use super::{Id, JOURNAL_FILE, LOG_FILE, Vote};

pub(super) const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
pub(super) const VOTE: &str = "vote";
pub(super) const PURGED: &str = "purged";
/// The journal's version and salt, while it is in use.
const JOURNAL: &str = "journal";

/// redb's default cache is 1 GiB. Little is needed, because the log is read mostly at its end.
const CACHE_BYTES: usize = 4 << 20;

/// An index, and its encoded entry.
pub(super) type Row = (u64, Vec<u8>);

pub(super) enum Change {
    Append(Vec<Row>),
    /// Deletes the entries from this index on.
    Truncate(u64),
    /// Deletes the entries up to and including this one.
    Purge(Id),
    Vote(Vote),
    StartJournal,
}

pub(super) struct LogFiles {
    directory: PathBuf,
    pub(super) database: Arc<Database>,
    journal: Option<Journal>,
    /// The rows that only the journal has; `None` while the database has no salt.
    journaled: Option<Vec<Row>>,
    /// Ends the waits for a full disk.
    is_closing: Arc<AtomicBool>,
}

impl LogFiles {
    pub(super) fn open(directory: &Path, is_closing: Arc<AtomicBool>) -> Result<Self, redb::Error> {
        std::fs::create_dir_all(directory)?;
        let (path, flag) = (directory.join(LOG_FILE), DamageFlag::of(directory));
        let (verifier, closes) = (Verifier::new(&path, Some(flag.clone())), is_closing.clone());
        // redb never sees that a write had to wait; after an error it would have to be opened again
        let waits: AroundWrite =
            Box::new(move |write| with_room(&path, || !closes.load(Ordering::Relaxed), write));
        let mut builder = Database::builder();
        let database =
            corqtt_redb::open(builder.set_cache_size(CACHE_BYTES), &verifier, Some(waits))?;
        let begun = database.begin_write()?;
        begun.open_table(LOG)?;
        begun.open_table(META)?;
        begun.commit()?;
        // sync the directory, so that a new file's name is durable too
        std::fs::File::open(directory)?.sync_all()?;
        let journaled = match meta(&database, JOURNAL)? {
            Some((journal::VERSION, salt)) => {
                let mut rows: Vec<Row> = Vec::new();
                for body in flag.note(journal::recover(directory, salt))? {
                    rows.append(&mut decode(&body)?);
                }
                let log = database.begin_read()?.open_table(LOG)?;
                let last = log.last()?.map(|(index, _)| index.value());
                if rows.first().is_some_and(|row| Some(row.0) <= last) {
                    let how = "a release without a journal has replaced its entries";
                    flag.note(Err(damaged(&directory.join(JOURNAL_FILE), how)))?
                }
                Some(rows)
            }
            Some((version, _)) => {
                let text = format!("its journal has version {version}; start a later release");
                return Err(io::Error::other(text).into());
            }
            None => journal::remove(directory).map(|()| None)?,
        };
        Ok(Self {
            directory: directory.to_owned(),
            database: Arc::new(database),
            journal: None,
            journaled,
            is_closing,
        })
    }

    /// The log's last rows, which are durable but cannot be read from the database yet.
    pub(super) fn journaled(&self) -> &[Row] {
        self.journaled.as_deref().unwrap_or_default()
    }

    /// Makes the changes durable, all or none.
    pub(super) fn write(&mut self, changes: &[Change]) -> Result<(), redb::Error> {
        if self.try_journal(changes)? {
            return Ok(());
        }
        self.commit(changes)?;
        let starts_journal = changes
            .iter()
            .any(|change| matches!(change, Change::StartJournal));
        if starts_journal && self.journal.is_none() {
            match Journal::create(&self.directory) {
                Ok(journal) => {
                    self.journal = Some(journal);
                    // twice, so that the database has a salt even if damage undoes its last commit
                    self.commit(&[])?;
                    self.commit(&[])?;
                }
                Err(error) => {
                    // a part of the file may have taken the disk's last bytes
                    drop(journal::remove(&self.directory));
                    log::warn!(directory:% = self.directory.display(), error:% = error; "the raft log's journal cannot be created: commits are slower until a restart; check the disk");
                }
            }
        }
        Ok(())
    }

    /// Returns false, and writes nothing, unless the changes are appends that fit into the journal.
    fn try_journal(&mut self, changes: &[Change]) -> io::Result<bool> {
        let (Some(journal), Some(journaled)) = (&mut self.journal, &mut self.journaled) else {
            return Ok(false);
        };
        let mut rows = Vec::new();
        for change in changes {
            let Change::Append(appended) = change else {
                return Ok(false);
            };
            rows.extend(appended);
        }
        // postcard takes at most 10 bytes for the count, and for each index and length
        let bytes = 10 + rows.iter().map(|row| 20 + row.1.len()).sum::<usize>();
        if !journal.has_room_for(bytes) {
            return Ok(false);
        }
        journal.append(&written(&rows), || !self.is_closing.load(Ordering::Relaxed))?;
        journaled.extend(rows.into_iter().cloned());
        Ok(true)
    }

    /// Commits the journal's rows and then the changes to the database, and rewinds the journal.
    fn commit(&mut self, changes: &[Change]) -> Result<(), redb::Error> {
        let earlier = self.journaled.take().map(Change::Append);
        let begun = self.database.begin_write()?;
        {
            let mut log = begun.open_table(LOG)?;
            let meta = || begun.open_table(META);
            for change in earlier.iter().chain(changes) {
                match change {
                    Change::Append(rows) => {
                        for (index, bytes) in rows {
                            log.insert(index, &bytes[..])?;
                        }
                    }
                    Change::Truncate(from) => log.retain_in(from.., |_, _| false)?,
                    Change::Purge(upto) => {
                        meta()?.insert(PURGED, &written(upto)[..])?;
                        log.retain_in(..=upto.index, |_, _| false)?;
                    }
                    Change::Vote(vote) => _ = meta()?.insert(VOTE, &written(vote)[..])?,
                    Change::StartJournal => {}
                }
            }
            if let Some(journal) = &self.journal {
                let row = written(&(journal::VERSION, journal.next_salt()));
                meta()?.insert(JOURNAL, &row[..])?;
            } else if earlier.is_some() {
                meta()?.remove(JOURNAL)?;
            }
        }
        begun.commit()?;
        if let Some(journal) = &mut self.journal {
            journal.rewind();
            self.journaled = Some(Vec::new());
        }
        Ok(())
    }

    /// Leaves the whole log in the database. Must not follow a failed write.
    pub(super) fn close(mut self) -> Result<(), redb::Error> {
        self.journal = None;
        if self.journaled.is_some() {
            self.commit(&[])?;
        }
        Ok(journal::remove(&self.directory)?)
    }
}

pub(super) fn meta<T: DeserializeOwned>(
    database: &Database,
    key: &str,
) -> Result<Option<T>, redb::Error> {
    let value = database.begin_read()?.open_table(META)?.get_owned(key)?;
    Ok(value.map(|value| decode(value.value())).transpose()?)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|error| io::Error::other(error.to_string()))
}
