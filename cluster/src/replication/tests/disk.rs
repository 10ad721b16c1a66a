// SPDX-License-Identifier: Apache-2.0
//! Engines in memory that lose what they have not synced. The logs beside them are real files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use corqtt_port::locks::lock;
use corqtt_port::orphan::OrphanedStore;

use crate::raft::network::read;
use crate::raft::wire::written;
use crate::replication::{
    LocalStores, LogWriter, ReplicaEngine, ReplicaLog, SnapshotPage, SnapshotSource,
};

const ENTRIES_PER_SYNC: u64 = 150;
const PAGE_ROWS: usize = 16;

/// A list of numbers: row 0 is its length. Each commit thus adds one row and changes another.
pub(super) type Rows = BTreeMap<u64, u64>;

#[derive(Clone, Default)]
struct State {
    rows: Rows,
    applied: u64,
}

#[derive(Default)]
pub(super) struct Engine {
    live: Mutex<State>,
    synced: Mutex<State>,
    is_full: Arc<AtomicBool>,
    pub(super) is_damaged: AtomicBool,
}

impl Engine {
    pub(super) fn rows(&self) -> Rows {
        lock(&self.live).rows.clone()
    }

    /// The position that `value` gets in the list, and the commit that puts it there.
    pub(super) fn push(&self, value: u64) -> (u64, Bytes) {
        let at = lock(&self.live).rows.get(&0).unwrap_or(&0) + 1;
        (at, written(&Rows::from([(0, at), (at, value)])).into())
    }

    pub(super) fn catch_up(&self, log: &ReplicaLog, upto: u64) -> io::Result<u64> {
        let mut live = lock(&self.live);
        while live.applied < upto {
            for entry in log.read(live.applied + 1..upto + 1, 4096)? {
                live.rows.extend(read::<Rows>(&entry).unwrap_or_default());
                live.applied += 1;
            }
        }
        if live.applied >= self.synced() + ENTRIES_PER_SYNC {
            *lock(&self.synced) = live.clone();
        }
        Ok(live.applied)
    }

    fn sync_at(&self, index: u64) {
        let mut live = lock(&self.live);
        live.applied = index;
        *lock(&self.synced) = live.clone();
    }

    fn has_room(&self) -> io::Result<()> {
        match self.is_full.load(Ordering::Relaxed) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }
}

impl SnapshotSource for Engine {
    fn synced(&self) -> u64 {
        lock(&self.synced).applied
    }

    fn read_page(&self, cursor: &[u8]) -> io::Result<SnapshotPage> {
        let live = lock(&self.live);
        let mut rows = live.rows.range(read::<u64>(cursor).unwrap_or(0)..);
        let page: BTreeMap<_, _> = rows.by_ref().take(PAGE_ROWS).collect();
        Ok((
            written(&page).into(),
            rows.next().map(|(key, _)| written(key)),
        ))
    }
}

impl ReplicaEngine for Engine {
    fn write_page(&self, index: u64, page: &[u8]) -> io::Result<()> {
        self.has_room()?;
        lock(&self.live)
            .rows
            .extend(read::<Rows>(page).expect("a page"));
        self.sync_at(index);
        Ok(())
    }

    fn apply(&self, log: &ReplicaLog, upto: u64) -> io::Result<u64> {
        self.has_room()?;
        self.catch_up(log, upto)
    }

    fn damage(&self) -> Option<String> {
        let is_damaged = self.is_damaged.load(Ordering::Relaxed);
        is_damaged.then(|| "a wrong checksum".into())
    }

    fn adopt(&self, _: LogWriter, _: &str) -> io::Result<Box<dyn OrphanedStore>> {
        unreachable!("the tests write to an adopted store by themselves")
    }
}

/// The engines of one node.
#[derive(Default)]
pub(super) struct Disk {
    pub(super) own: Mutex<Arc<Engine>>,
    pub(super) writer: Mutex<Option<LogWriter>>,
    pub(super) followers: Mutex<BTreeMap<PathBuf, Arc<Engine>>>,
    pub(super) is_full: Arc<AtomicBool>,
    pub(super) wants_restart: AtomicBool,
}

impl Disk {
    pub(super) fn own(&self) -> Arc<Engine> {
        lock(&self.own).clone()
    }

    /// A copy of what the engines have synced.
    pub(super) fn image(&self) -> Self {
        let copy = |engine: &Engine| {
            Arc::new(Engine {
                synced: Mutex::new(lock(&engine.synced).clone()),
                ..Engine::default()
            })
        };
        let followers = lock(&self.followers);
        let followers = followers.iter().map(|(path, it)| (path.clone(), copy(it)));
        Self {
            own: Mutex::new(copy(&self.own())),
            followers: Mutex::new(followers.collect()),
            ..Self::default()
        }
    }

    pub(super) fn lose_unsynced(&self) {
        for engine in lock(&self.followers).values().chain([&self.own()]) {
            let mut live = lock(&engine.live);
            *live = lock(&engine.synced).clone();
        }
    }
}

impl SnapshotSource for Disk {
    fn synced(&self) -> u64 {
        self.own().synced()
    }

    fn read_page(&self, cursor: &[u8]) -> io::Result<SnapshotPage> {
        self.own().read_page(cursor)
    }
}

impl LocalStores for Disk {
    fn writer(&self) -> Option<LogWriter> {
        lock(&self.writer).clone()
    }

    fn set_writer(&self, writer: Option<LogWriter>) -> io::Result<()> {
        self.own().sync_at(
            writer
                .as_ref()
                .map_or(0, |writer| writer.log().last_index()),
        );
        *lock(&self.writer) = writer;
        Ok(())
    }

    fn create(&self, directory: &Path) -> io::Result<()> {
        let engine = Engine {
            is_full: self.is_full.clone(),
            ..Engine::default()
        };
        lock(&self.followers).insert(directory.to_owned(), Arc::new(engine));
        Ok(())
    }

    fn open(&self, directory: &Path) -> io::Result<Arc<dyn ReplicaEngine>> {
        Ok(lock(&self.followers)
            .get(directory)
            .cloned()
            .ok_or(io::ErrorKind::NotFound)?)
    }

    fn restart(&self) {
        self.wants_restart.store(true, Ordering::Relaxed);
    }
}
