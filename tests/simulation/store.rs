// SPDX-License-Identifier: Apache-2.0
//! The store as it is shipped, without its thread, over rows in memory that outlive a simulated process.
//!
//! It is compiled as a module of `store`, whose parts it needs, and knows no operation and no table by name.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, mpsc};

use corqtt_port::doubles::Dice;
use corqtt_port::lane::{self, Receiver, Sender};
use corqtt_port::store::Store;
use corqtt_shards::{Config, Restored, ToShard};

use super::Opened;
use super::engine::{Each, Engine, Result, Row, Table};
use super::lock::Former;
use super::writer::{Handle, Parts, Tell, ToWriter, Writer};
use crate::cluster::lock;
use crate::numbers::Lasting;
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
pub(crate) struct Disk(Arc<Mutex<BTreeMap<Table, Arc<Rows>>>>);

impl Disk {
    /// Counts a start on it.
    pub(crate) fn open(&self) -> anyhow::Result<Opened> {
        super::begin(Box::new(self.clone()), "simulated", Former::default())
    }

    /// Not locked while it is read: who scans one table looks into others.
    fn rows(&self, table: Table) -> Arc<Rows> {
        lock(&self.0).entry(table).or_default().clone()
    }
}

impl Engine for Disk {
    fn ready(&mut self) -> Result<bool> {
        Ok(false)
    }

    fn room(&self) -> Result<()> {
        Ok(())
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, _: bool) -> Result<()> {
        let mut tables = lock(&self.0);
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
        for batch in &self.begun {
            log::debug!("store commits {batch:?}");
        }
        // with nothing to write it would go by the kernel's clock
        if !self.begun.is_empty() {
            self.writer.turn(&mut self.begun);
        }
    }
}
