// SPDX-License-Identifier: Apache-2.0
//! The real store without its thread, on an engine in memory that outlives a simulated process.
//!
//! It names no operation and no table, so new ones need no change here.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use corqtt_port::doubles::Dice;
use corqtt_port::mailbox::{self, Receiver, Sender};
use corqtt_port::orphan::{OrphanedStore, OrphanedStores};
use corqtt_port::paging::{PagingLimits, ToPager};
use corqtt_port::store::Store;
use corqtt_shards::{Restored, ToShard};

use super::Opened;
use super::engine::{Each, Engine, EngineError, Reader, Result, Row, Span, SpanRows, Table};
use super::lock::PreviousRun;
use super::orphan::AdoptedStore;
use super::paging::Pagers;
use super::reads::{PageReader, Request};
use super::writer::{AnswerSender, Parts, ToWriter, Writer};
use crate::PersistentCounters;

/// Each process draws one of these as the longest duration of its ordinary commits. One commit in [`STALL_ONE_IN`] may
/// take up to [`STALL_MS`].
const COMMIT_MS: [u64; 3] = [2, 10, 30];
const STALL_MS: u64 = 300;
const STALL_ONE_IN: u64 = 100;
/// Holds all chunks of a restore, because a simulated shard reads none before the restore has ended.
const CHUNKS_MAX: usize = 1024;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// A node's committed rows. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    tables: Arc<Mutex<BTreeMap<Table, Arc<Rows>>>>,
    /// As in Redis: the epoch that may commit, and the number of commits so far.
    writer: Arc<Mutex<(u64, u64)>>,
    /// The epoch of this handle.
    epoch: u64,
    limits: PagingLimits,
    pages_read: Arc<Mutex<usize>>,
}

/// The disks of all nodes, for scenarios in which a node can adopt another's store.
pub struct Disks(pub Vec<Disk>);

impl Disks {
    /// How many pages the shards of all processes have read.
    pub fn pages_read(&self) -> usize {
        self.0.iter().map(|disk| *lock(&disk.pages_read)).sum()
    }

    fn of(&self, node: &str) -> Disk {
        let number: usize = node[1..]
            .parse()
            .expect("a node's name is n and its number");
        self.0[number].clone()
    }
}

impl OrphanedStores for Disks {
    /// An idle simulated store writes no heartbeat, so running nodes get adopted too.
    fn pulse_period(&self) -> Duration {
        Duration::from_millis(500)
    }

    fn pulse(&self, node: &str) -> io::Result<(u64, u64)> {
        Ok(*lock(&self.of(node).writer))
    }

    fn open(&self, node: &str) -> io::Result<Box<dyn OrphanedStore>> {
        let mut disk = self.of(node);
        disk.take_over()?;
        let limits = disk.limits;
        AdoptedStore::open(Box::new(disk), node, limits).map_err(io::Error::other)
    }
}

impl Disk {
    pub fn with_pages_of(bytes: usize) -> Self {
        let mut disk = Self::default();
        disk.limits.page_bytes_max = bytes;
        disk
    }

    /// Takes the disk over and counts a start on it.
    pub fn open(&mut self) -> anyhow::Result<Opened> {
        self.take_over()?;
        super::begin(
            Box::new(self.clone()),
            "simulated",
            PreviousRun::default(),
            self.limits,
        )
    }

    /// Whether another handle has taken the disk over.
    pub(crate) fn is_fenced(&self) -> bool {
        lock(&self.writer).0 != self.epoch
    }

    /// A snapshot of a table. It holds no lock, because a scan's callback may read other tables.
    fn rows(&self, table: Table) -> Arc<Rows> {
        lock(&self.tables).entry(table).or_default().clone()
    }
}

impl super::engine::Rows for Disk {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.rows(table).get(key).cloned())
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        let rows = |span: &Span| span.collect(|each| self.scan(table, &span.from, each));
        spans.iter().map(rows).collect()
    }
}

impl Reader for Disk {}

impl Engine for Disk {
    fn ready(&mut self) -> Result<bool> {
        Ok(false)
    }

    fn take_over(&mut self) -> Result<()> {
        let (epoch, _) = &mut *lock(&self.writer);
        *epoch += 1;
        self.epoch = *epoch;
        Ok(())
    }

    fn probe_space(&self) -> Result<()> {
        Ok(())
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, _: bool) -> Result<()> {
        if self.is_fenced() {
            return Err(EngineError::Adopted);
        }
        lock(&self.writer).1 += 1;
        let mut tables = lock(&self.tables);
        for (table, key, value) in rows {
            let rows = Arc::make_mut(tables.entry(table).or_default());
            match value {
                Some(value) => rows.insert(key.to_vec(), value.to_vec()),
                None => rows.remove(key),
            };
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        Ok(())
    }

    fn always_syncs(&self) -> bool {
        true
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        Ok(Box::new(self.clone()))
    }

    fn scan(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        let rows = self.rows(table);
        for (key, value) in rows.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)) {
            if each(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn bytes(&self) -> u64 {
        0
    }

    fn used_bytes(&self) -> u64 {
        0
    }

    fn reclaim_space(&mut self) -> Result<()> {
        Ok(())
    }

    fn compact(&mut self) -> Result<()> {
        Ok(())
    }
}

/// Stands in for the store thread. The batches that arrive during one commit form the next commit.
pub struct SimulatedWriter {
    writer: Writer,
    disk: Disk,
    /// A commit was refused because the disk is fenced, so the process has to restart.
    pub is_refused: bool,
    to: Sender<ToWriter>,
    from: Receiver<ToWriter>,
    dice: Dice,
    commit_max_ms: u64,
    /// The batches of the commit in progress, and the time at which it ends.
    begun: Vec<ToWriter>,
    due_ms: u64,
    pagers: Pagers,
    requests: mpsc::Receiver<Request>,
    reader: PageReader,
}

impl SimulatedWriter {
    /// Restores the store. Also returns each shard's channel of restored operations.
    pub fn start(
        mut opened: Opened,
        disk: Disk,
        owner: impl Fn(&str) -> usize + Send + Sync + 'static,
        inboxes: &[Sender<ToShard>],
        mut dice: Dice,
    ) -> anyhow::Result<(Self, Vec<Restored>)> {
        let channels = inboxes.iter().map(|_| mpsc::sync_channel(CHUNKS_MAX));
        let (to_shards, restored) = channels.unzip();
        let (pagers, requests) = Pagers::new(inboxes.len(), opened.limits, false)?;
        let reader = PageReader::new(
            disk.reader()?,
            pagers.senders(),
            Arc::default(),
            String::new(),
        );
        opened.restore_to_shards(to_shards, &pagers.senders(), owner)?;
        let sender = |inbox: Sender<ToShard>| -> AnswerSender {
            Box::new(move |answer| inbox.push(ToShard::Store(answer)))
        };
        let writer = Writer::new(Parts {
            engine: opened.engine,
            index: opened.index,
            // unused: `turn` hands the batches to the writer
            from: mailbox::blocking().1,
            answer_senders: inboxes.iter().cloned().map(sender).collect(),
            sync: opened.sync,
            bytes_max: opened.bytes_max,
            calendar: opened.calendar,
            reserve: None,
            metrics: Arc::default(),
            counters: Arc::new(PersistentCounters::new(opened.counters)),
            stored_counters: opened.counters,
            place: opened.place,
            lock: None,
            usage: pagers.usage(),
            pagers: pagers.senders(),
            start: opened.start,
            is_of_cluster: opened.is_of_cluster,
        });
        let (to, from) = mailbox::blocking();
        let simulated = Self {
            writer,
            disk,
            is_refused: false,
            to,
            from,
            commit_max_ms: COMMIT_MS[dice.roll() as usize % COMMIT_MS.len()],
            dice,
            begun: Vec::new(),
            due_ms: 0,
            pagers,
            requests,
            reader,
        };
        Ok((simulated, restored))
    }

    /// The interface through which `shard` sends its batches.
    pub fn store(&self, shard: u8) -> Box<dyn Store> {
        self.pagers.store(shard, self.to.clone())
    }

    pub fn pagers(&self) -> Vec<Sender<ToPager>> {
        self.pagers.senders()
    }

    /// Begins a commit if none is in progress, and finishes it when it is due.
    pub fn turn(&mut self, now_ms: u64) {
        // as with Redis, a fenced process reads nothing
        if !self.disk.is_fenced() {
            let batch: Vec<Request> = self.requests.try_iter().collect();
            if self.reader.serve(&batch) {
                *lock(&self.disk.pages_read) += batch.len();
            }
        }
        if self.begun.is_empty() {
            self.from.drain(&mut self.begun);
            let stalls = self.dice.roll().is_multiple_of(STALL_ONE_IN);
            let longest_ms = if stalls { STALL_MS } else { self.commit_max_ms };
            self.due_ms = now_ms + self.dice.roll() % longest_ms;
        }
        if self.due_ms <= now_ms {
            self.commit();
        }
    }

    /// Simulates a crash: a random prefix of the unanswered batches is committed, and the rest is lost.
    pub fn kill(mut self) {
        let mut waiting = Vec::new();
        self.from.drain(&mut waiting);
        self.begun.append(&mut waiting);
        let committed = self.dice.roll() as usize % (self.begun.len() + 1);
        for batch in self.begun.drain(committed..) {
            log::debug!("store loses {batch:?}");
        }
        self.commit();
    }

    fn commit(&mut self) {
        if self.disk.is_fenced() {
            self.is_refused |= !self.begun.is_empty();
            return;
        }
        for batch in &self.begun {
            log::debug!("store commits {batch:?}");
        }
        // an idle turn would schedule heartbeats by the real clock, which is not deterministic
        if !self.begun.is_empty() {
            self.writer.turn(&mut self.begun);
        }
    }
}

/// Ignores poisoning, since a panic ends the run.
pub fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}
