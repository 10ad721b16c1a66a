// SPDX-License-Identifier: Apache-2.0
//! Stores the Raft log and the vote. Whatever `storage-sync` says, both are synced before Raft relies on them, so an
//! entry that a quorum has is never lost (Ongaro and Ousterhout 2014, section 5.4).
//!
//! A dedicated thread writes. Everything that arrives during one commit forms the next commit. Entries can be read at once,
//! because those that are not in the database yet are kept in memory. [`Synced`] says who waits for them.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::{Range, RangeBounds};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::thread::JoinHandle;

use corqtt_port::locks::lock;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use redb::{Database, ReadableDatabase, ReadableTable};
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};

use super::log_files::{self, Change, LOG, LogFiles, PURGED, VOTE};
use super::outcome::StartError;
use super::synced::{Synced, Unsynced};
use super::wire::written;
use super::{Id, LOG_FILE, LogEntry, Types, Vote, indexes};

/// The byte limit for the entries of one request to a follower. The entry that crosses it is the request's last.
const BATCH_BYTES_MAX: usize = 128 << 10;

/// An operation for the writer thread, which executes them in order.
struct Op {
    change: Change,
    /// The sequence number of an append, and otherwise 0.
    append: u64,
    done: Option<oneshot::Sender<Result<(), String>>>,
}

impl From<Change> for Op {
    fn from(change: Change) -> Self {
        Self {
            change,
            append: 0,
            done: None,
        }
    }
}

#[derive(Debug, Default)]
struct Tail {
    /// Entries that are not in the database yet, by index, each with the sequence number of its append.
    entries: BTreeMap<u64, (u64, LogEntry)>,
    /// The number of appends so far.
    appends: u64,
    /// How many appends are durable.
    synced: u64,
    last: Option<Id>,
    purged: Option<Id>,
    /// The last vote that this process has saved.
    vote: Option<Vote>,
}

#[derive(Debug)]
struct Shared {
    database: Arc<Database>,
    tail: Mutex<Tail>,
    unsynced: watch::Sender<Unsynced>,
}

impl Shared {
    fn change_tail<T>(&self, change: impl FnOnce(&mut Tail) -> T) -> T {
        let mut tail = lock(&self.tail);
        let outcome = change(&mut tail);
        let newest = tail.entries.iter().rev();
        let first = newest
            .take_while(|(_, (append, _))| *append > tail.synced)
            .last()
            .map(|(index, _)| *index);
        self.unsynced.send_if_modified(|unsynced| {
            unsynced
                .as_mut()
                .is_ok_and(|before| std::mem::replace(before, first) != first)
        });
        outcome
    }

    fn meta<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, String> {
        log_files::meta(&self.database, key).map_err(|error| error.to_string())
    }

    fn read(
        &self,
        range: impl RangeBounds<u64>,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, String> {
        let Range { start, end } = indexes(&range);
        // Read memory first: an entry that leaves memory meanwhile is in the database by then. Clamp the range, because the
        // database may still have truncated or purged entries.
        let (start, end, fresh) = {
            let tail = lock(&self.tail);
            let after = |id: Option<Id>| id.map_or(0, |id| id.index + 1);
            let (start, end) = (start.max(after(tail.purged)), end.min(after(tail.last)));
            if end <= start {
                return Ok(Vec::new());
            }
            let fresh = tail
                .entries
                .range(start..end)
                .map(|(_, (_, entry))| entry.clone());
            (start, end, fresh.collect::<Vec<_>>())
        };
        let stored = fresh.first().map_or(end, |entry| entry.log_id.index);
        let mut entries = Vec::new();
        let mut bytes = 0;
        if start < stored {
            let mut read = || -> Result<Vec<Vec<u8>>, redb::Error> {
                let table = self.database.begin_read()?.open_table(LOG)?;
                let mut rows = Vec::new();
                for row in table.range(start..stored)? {
                    let value = row?.1.value().to_vec();
                    bytes += value.len();
                    rows.push(value);
                    if bytes > bytes_max {
                        break;
                    }
                }
                Ok(rows)
            };
            for row in read().map_err(|error| error.to_string())? {
                entries.push(decode(&row)?);
            }
            if bytes > bytes_max {
                return Ok(entries);
            }
        }
        for entry in fresh {
            if !entries.is_empty() && bytes > bytes_max {
                break;
            }
            if let EntryPayload::Normal(proposal) = &entry.payload {
                bytes += proposal.0.len();
            }
            entries.push(entry);
        }
        Ok(entries)
    }
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    log_files::decode(bytes).map_err(|error| error.to_string())
}

/// A handle to this node's Raft log. The log closes with the last one.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
    writer: Arc<Writer>,
}

#[derive(Debug)]
struct Writer {
    ops: Option<mpsc::Sender<Op>>,
    thread: Option<JoinHandle<()>>,
    is_closing: Arc<AtomicBool>,
}

impl Writer {
    fn ask(&self, op: impl Into<Op>) {
        if let Some(ops) = &self.ops {
            // the writer runs until the last sender is dropped
            let _ = ops.send(op.into());
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.ops = None;
        self.is_closing.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // the thread finishes its queued operations first; if it panicked, that has been reported already
            drop(thread.join());
        }
    }
}

impl LogStore {
    /// Opens or creates the log in a Raft directory, and starts its writer thread.
    ///
    /// # Errors
    /// The file cannot be created or read, another process has locked it, or the thread cannot be spawned.
    pub(crate) fn open(directory: &Path) -> Result<Self, StartError> {
        let path = directory.join(LOG_FILE);
        let failed = |cause: String| {
            let path = path.display();
            StartError(format!("the raft log {path} cannot be opened: {cause}"))
        };
        let is_closing = Arc::<AtomicBool>::default();
        let files = LogFiles::open(directory, is_closing.clone())
            .map_err(|error| failed(error.to_string()))?;
        let shared = Arc::new(Shared {
            database: files.database.clone(),
            tail: Mutex::default(),
            unsynced: watch::Sender::new(Ok(None)),
        });
        let purged: Option<Id> = shared.meta(PURGED).map_err(failed)?;
        let last = || -> Result<Option<Vec<u8>>, redb::Error> {
            let table = shared.database.begin_read()?.open_table(LOG)?;
            let last = table.last()?;
            Ok(last.map(|(_, value)| value.value().to_vec()))
        };
        let last = last().map_err(|error| failed(error.to_string()))?;
        let last = last.as_deref().map(decode::<LogEntry>).transpose();
        let last = last.map_err(failed)?.map(|entry| entry.log_id);
        let mut tail = Tail {
            last: last.or(purged),
            purged,
            ..Tail::default()
        };
        for (index, bytes) in files.journaled() {
            let entry: LogEntry = decode(bytes).map_err(failed)?;
            tail.last = Some(entry.log_id);
            tail.entries.insert(*index, (0, entry));
        }
        *lock(&shared.tail) = tail;
        let (ops, todo) = mpsc::channel();
        let writing = shared.clone();
        let thread = corqtt_port::threads::spawn("raft-log", move || write(&writing, files, &todo))
            .map_err(|error| failed(error.to_string()))?;
        let writer = Writer {
            ops: Some(ops),
            thread: Some(thread),
            is_closing,
        };
        Ok(Self {
            shared,
            writer: Arc::new(writer),
        })
    }

    pub(super) fn reader(&self) -> LogReader {
        LogReader(Arc::downgrade(&self.shared))
    }

    pub(super) fn purged(&self) -> Option<Id> {
        lock(&self.shared.tail).purged
    }

    pub(super) fn synced(&self) -> Synced {
        Synced(self.shared.unsynced.subscribe())
    }

    /// Has later appends use the journal. The offline tools do without.
    pub(super) fn start_journal(&self) {
        self.writer.ask(Change::StartJournal);
    }

    /// Keeps the writer thread from committing to the database until the result is dropped.
    #[cfg(test)]
    pub(super) fn stall(&self) -> redb::WriteTransaction {
        self.shared.database.begin_write().expect("a disk")
    }
}

/// The writer thread: commits all operations that have arrived since its last commit. After a failed commit, all later
/// operations fail too, so that the log on disk has no gap.
fn write(shared: &Shared, mut files: LogFiles, todo: &mpsc::Receiver<Op>) {
    let (mut committed, mut appends) = (Ok(()), 0);
    while let Ok(first) = todo.recv() {
        let (mut changes, mut waiting) = (Vec::new(), Vec::new());
        for op in std::iter::once(first).chain(todo.try_iter()) {
            changes.push(op.change);
            waiting.extend(op.done);
            appends = op.append.max(appends);
        }
        committed =
            committed.and_then(|()| files.write(&changes).map_err(|error| error.to_string()));
        match &committed {
            Err(cause) => drop(shared.unsynced.send_replace(Err(cause.clone()))),
            Ok(()) => shared.change_tail(|tail| {
                tail.synced = appends;
                if files.journaled().is_empty() {
                    tail.entries.retain(|_, (append, _)| *append > appends);
                }
            }),
        }
        for done in waiting {
            drop(done.send(committed.clone()));
        }
    }
    if committed.is_ok() {
        // after a failure the journal stays, and the next start reads it
        drop(files.close());
    }
}

/// Reads the log without keeping it open: openraft's tasks with readers outlive its shutdown.
#[derive(Debug)]
pub(crate) struct LogReader(Weak<Shared>);

impl LogReader {
    fn read<T>(&self, read: impl FnOnce(&Shared) -> Result<T, String>) -> io::Result<T> {
        let shared = self.0.upgrade().ok_or("the raft log is closed");
        read(&*shared.map_err(io::Error::other)?).map_err(io::Error::other)
    }
}

impl RaftLogReader<Types> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + fmt::Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<LogEntry>> {
        self.read(|log| log.read(range, usize::MAX))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        let mut entries = self.read(|log| log.read(start..end, BATCH_BYTES_MAX))?;
        // the task for a member that has just been removed may ask for purged entries, and would send later ones in their place
        if entries.first().is_some_and(|it| it.log_id.index != start) {
            entries.clear();
        }
        Ok(entries)
    }

    /// Returns an earlier process's vote as uncommitted, so that a restarted node names no leader before it has heard one, and a
    /// restarted leader does not stand for election at once.
    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let (own, stored) = self.read(|log| {
            let own = lock(&log.tail).vote;
            Ok((own, log.meta::<Vote>(VOTE)?))
        })?;
        Ok(own
            .or_else(|| stored.map(|vote| Vote::new(vote.leader_id.term, vote.leader_id.node_id))))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let tail = lock(&self.shared.tail);
        Ok(LogState {
            last_purged_log_id: tail.purged,
            last_log_id: tail.last,
        })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, waiting) = oneshot::channel();
        self.writer.ask(Op {
            done: Some(done),
            ..Change::Vote(*vote).into()
        });
        let ended = |_| Err("the raft log's writer thread has ended".to_owned());
        waiting
            .await
            .unwrap_or_else(ended)
            .map_err(io::Error::other)?;
        lock(&self.shared.tail).vote = Some(*vote);
        Ok(())
    }

    /// openraft calls this before it applies the entries.
    async fn save_committed(&mut self, committed: Option<Id>) -> io::Result<()> {
        let index = committed.map_or(0, |id| id.index);
        self.synced().upto(index).await.map_err(io::Error::other)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = LogEntry> + Send,
        I::IntoIter: Send,
    {
        let mut rows = Vec::new();
        let append = self.shared.change_tail(|tail| {
            tail.appends += 1;
            let append = tail.appends;
            for entry in entries {
                rows.push((entry.log_id.index, written(&entry)));
                tail.last = Some(entry.log_id);
                tail.entries.insert(entry.log_id.index, (append, entry));
            }
            append
        });
        self.writer.ask(Op {
            append,
            ..Change::Append(rows).into()
        });
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, kept: Option<Id>) -> io::Result<()> {
        let from = kept.map_or(0, |id| id.index + 1);
        self.shared.change_tail(|tail| {
            tail.entries.split_off(&from);
            tail.last = tail.last.min(kept).max(tail.purged);
        });
        self.writer.ask(Change::Truncate(from));
        Ok(())
    }

    /// openraft calls this only once a snapshot with these entries is written.
    async fn purge(&mut self, log_id: Id) -> io::Result<()> {
        self.shared.change_tail(|tail| {
            tail.purged = Some(log_id);
            tail.last = tail.last.max(Some(log_id));
            tail.entries.retain(|index, _| *index > log_id.index);
        });
        self.writer.ask(Change::Purge(log_id));
        Ok(())
    }
}
