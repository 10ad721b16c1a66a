// SPDX-License-Identifier: Apache-2.0
//! The store as it is shipped, without its thread, over rows in memory that outlive a simulated process.
//!
//! It is compiled as a module of `store`, whose parts it needs, and knows no operation and no table by name.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use corqtt_port::doubles::Dice;
use corqtt_port::estate::{Estate, Estates};
use corqtt_port::lane::{self, Receiver, Sender};
use corqtt_port::store::Store;
use corqtt_shards::{Config, Restored, ToShard};

use super::Opened;
use super::engine::{Each, Engine, EngineError, Result, Row, Table};
use super::estate::Inherited;
use super::lock::Former;
use super::writer::{Handle, Parts, Tell, ToWriter, Writer};
use crate::numbers::Lasting;
use crate::simulation::lock;
use crate::wiring;

/// The commits of a process take up to one of these (ms), and now and then much longer.
const COMMIT_MS: [u64; 3] = [2, 10, 30];
const STALL_MS: u64 = 300;
const STALL_ONE_IN: u64 = 100;
/// Room for all that a shard is given at a start: it takes nothing before all is there.
const PORTIONS_MAX: usize = 1024;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// What a node has committed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    tables: Arc<Mutex<BTreeMap<Table, Arc<Rows>>>>,
    /// As in redis: the epoch of who may commit, and the commits so far.
    writer: Arc<Mutex<(u64, u64)>>,
    /// Of who has this.
    epoch: u64,
}

/// Those of all nodes, where each can open the others'.
pub(crate) struct Disks(pub(crate) Vec<Disk>);

impl Disks {
    fn of(&self, node: &str) -> Disk {
        let number: usize = node[1..]
            .parse()
            .expect("a node's name is n and its number");
        self.0[number].clone()
    }
}

impl Estates for Disks {
    /// A store with nothing to write is silent here, so nodes that live are inherited too.
    fn pulse_period(&self) -> Duration {
        Duration::from_millis(500)
    }

    fn pulse(&self, node: &str) -> io::Result<(u64, u64)> {
        Ok(*lock(&self.of(node).writer))
    }

    fn open(&self, node: &str) -> io::Result<Box<dyn Estate>> {
        let mut disk = self.of(node);
        disk.take_over()?;
        Inherited::open(Box::new(disk), node).map_err(io::Error::other)
    }
}

impl Disk {
    /// Counts a start on it.
    pub(crate) fn open(&mut self) -> anyhow::Result<Opened> {
        self.take_over()?;
        super::begin(Box::new(self.clone()), "simulated", Former::default())
    }

    /// Somebody else has opened it since.
    pub(crate) fn is_fenced(&self) -> bool {
        lock(&self.writer).0 != self.epoch
    }

    /// Not locked while it is read: who scans one table looks into others.
    fn rows(&self, table: Table) -> Arc<Rows> {
        lock(&self.tables).entry(table).or_default().clone()
    }
}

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

    fn room(&self) -> Result<()> {
        Ok(())
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, _: bool) -> Result<()> {
        if self.is_fenced() {
            return Err(EngineError::Inherited);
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

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.rows(table).get(key).cloned())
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

    fn tidy(&mut self) -> Result<()> {
        Ok(())
    }

    fn compact(&mut self) -> Result<()> {
        Ok(())
    }
}

/// In place of the store's thread: what waits when a commit ends is the next commit.
pub(crate) struct Writing {
    writer: Writer,
    disk: Disk,
    /// A commit was refused: the process begins anew.
    pub(crate) is_refused: bool,
    to: Sender<ToWriter>,
    from: Receiver<ToWriter>,
    dice: Dice,
    commit_max_ms: u64,
    /// The commit that is under way, and when it ends (ms).
    begun: Vec<ToWriter>,
    due_ms: u64,
}

impl Writing {
    /// Restores the store; what each shard takes its part from.
    pub(crate) fn start(
        mut opened: Opened,
        disk: Disk,
        config: &Config,
        inboxes: &[Sender<ToShard>],
        mut dice: Dice,
    ) -> anyhow::Result<(Self, Vec<Restored>)> {
        let channels = (0..config.shards).map(|_| mpsc::sync_channel(PORTIONS_MAX));
        let (to_shards, restored) = channels.unzip();
        opened.give_back(to_shards, wiring::owner(config))?;
        let tell = |inbox: Sender<ToShard>| -> Tell {
            Box::new(move |answer| inbox.push(ToShard::Store(answer)))
        };
        let writer = Writer::new(Parts {
            engine: opened.engine,
            book: opened.book,
            // it never waits: it is handed what has come
            from: lane::blocking().1,
            tell: inboxes.iter().cloned().map(tell).collect(),
            sync: opened.sync,
            bytes_max: opened.bytes_max,
            calendar: opened.calendar,
            reserve: None,
            numbers: Arc::default(),
            lasting: Arc::new(Lasting::new(opened.lasting)),
            kept_lasting: opened.lasting,
            place: opened.place,
            lock: None,
        });
        let (to, from) = lane::blocking();
        let writing = Self {
            writer,
            disk,
            is_refused: false,
            to,
            from,
            commit_max_ms: COMMIT_MS[dice.roll() as usize % COMMIT_MS.len()],
            dice,
            begun: Vec::new(),
            due_ms: 0,
        };
        Ok((writing, restored))
    }

    /// A shard's way to it.
    pub(crate) fn store(&self, shard: u8) -> Box<dyn Store> {
        let to = self.to.clone();
        Box::new(Handle { shard, to })
    }

    /// A moment passes.
    pub(crate) fn turn(&mut self, now_ms: u64) {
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

    /// The process ends: of the batches that were not answered the first few are on the disk, or all, or none.
    pub(crate) fn kill(mut self) {
        let mut waiting = Vec::new();
        self.from.drain(&mut waiting);
        self.begun.append(&mut waiting);
        let kept = self.dice.roll() as usize % (self.begun.len() + 1);
        for batch in self.begun.drain(kept..) {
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
        // with nothing to write it would go by the kernel's clock
        if !self.begun.is_empty() {
            self.writer.turn(&mut self.begun);
        }
    }
}
