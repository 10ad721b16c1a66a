// SPDX-License-Identifier: Apache-2.0
//! An engine in memory that outlives a simulated process, and that other nodes can take over as one in Redis.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corqtt_port::orphan::{OrphanedStore, OrphanedStores};
use corqtt_port::paging::PagingLimits;

use super::lock;
use crate::Opened;
use crate::engine::{Each, Engine, EngineError, Reader, Result, Row, Span, SpanRows, Table};
use crate::lock::PreviousRun;
use crate::orphan::AdoptedStore;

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
}

/// The disks of all nodes, for scenarios in which a node can adopt another's store.
pub struct Disks(pub Vec<Disk>);

impl Disks {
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
        AdoptedStore::open(Box::new(disk), node, limits, None).map_err(io::Error::other)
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
        crate::begin(
            Box::new(self.clone()),
            "simulated",
            PreviousRun::default(),
            self.limits,
        )
    }

    /// Whether another handle has taken the disk over.
    pub(super) fn is_fenced(&self) -> bool {
        lock(&self.writer).0 != self.epoch
    }

    /// A snapshot of a table. It holds no lock, because a scan's callback may read other tables.
    fn rows(&self, table: Table) -> Arc<Rows> {
        lock(&self.tables).entry(table).or_default().clone()
    }
}

impl crate::engine::Rows for Disk {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        Ok(self.rows(table).get(key).cloned())
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        let rows = |span: &Span| span.collect(|each| self.scan(table, &span.from, each));
        spans.iter().map(rows).collect()
    }
}

impl Reader for Disk {
    fn scan_from(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        self.scan(table, from, each)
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

    fn always_syncs(&self) -> bool {
        true
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        Ok(Box::new(self.clone()))
    }

    fn scan(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        let rows = self.rows(table);
        let mut rows = rows.range::<[u8], _>((Bound::Included(from), Bound::Unbounded));
        let _ = rows.try_for_each(|(key, value)| each(key, value));
        Ok(())
    }
}
