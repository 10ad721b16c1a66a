// SPDX-License-Identifier: Apache-2.0
//! The engine of a follower: this node's copy of another node's store.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::ensure;
use corqtt_cluster::{LogWriter, ReplicaEngine, ReplicaLog, SnapshotPage, SnapshotSource};
use corqtt_port::files::files;
use corqtt_port::integrity::{DamageFlag, Scan, damaged};
use corqtt_port::locks::lock;
use corqtt_port::orphan::OrphanedStore;
use corqtt_settings::StorageWay;

use super::applier::{Applier, Source};
use super::logged::{Home, Logged, User};
use crate::budget::Budget;
use crate::engine::{Engine, EngineError};
use crate::lock::Lock;
use crate::orphan::AdoptedStore;
use crate::reserve::Reserve;
use crate::row_list;
use crate::verify_engine;
use crate::{EngineOptions, FORMAT, exists, open_flagged, paging, stored_number};

/// A file in the directory of a follower into which `corqtt store`, up to 0.5.0, has applied entries that may never be committed.
const DETACHED: &str = "DETACHED";

/// An adopter deletes queues only at the end if its disk has this many times the store's size free.
const DEFERRING_ROOM: u64 = 3;

struct Follower {
    way: StorageWay,
    directory: PathBuf,
    flag: DamageFlag,
    home: Home,
    source: Source,
    memory_max: u64,
    _lock: Lock,
}

/// Stands in for an engine that is damaged or missing, so that the replica's log can still vote.
struct Unusable(String);

/// With `checks`, the engine's table files are verified first.
pub(super) fn open(
    directory: &Path,
    memory_max: u64,
    checks: bool,
) -> anyhow::Result<Arc<dyn ReplicaEngine>> {
    ensure!(
        !files().exists(&directory.join(DETACHED)),
        "corqtt store has changed it"
    );
    let flag = DamageFlag::of(directory);
    match (
        Follower::open(directory, memory_max, checks, &flag),
        flag.reason(),
    ) {
        (_, Some(damage)) => Ok(Arc::new(Unusable(damage.to_owned()))),
        (Ok(None), None) => Ok(Arc::new(Unusable(
            damaged(directory, "its engine is missing").to_string(),
        ))),
        (Ok(Some(follower)), None) => Ok(Arc::new(follower)),
        (Err(error), None) => Err(error),
    }
}

impl Follower {
    fn open(
        directory: &Path,
        memory_max: u64,
        checks: bool,
        flag: &DamageFlag,
    ) -> anyhow::Result<Option<Self>> {
        let mut ways = [StorageWay::Fjall, StorageWay::Redb].into_iter();
        let Some(way) = ways.find(|way| exists(*way, directory)) else {
            return Ok(None);
        };
        let lock = Lock::take(directory)?;
        let options = EngineOptions {
            checks: checks && way == StorageWay::Fjall,
            ..Budget::of_follower(memory_max).into()
        };
        let mut applier = Applier::new(open_flagged(way, directory, options, flag)?)?;
        if stored_number(&*applier.engine, FORMAT)?.is_none() {
            flag.note(Err(damaged(directory, "its engine has lost its beginning")))?;
        }
        applier.engine.serve();
        Ok(Some(Self {
            way,
            directory: directory.to_owned(),
            flag: flag.clone(),
            source: applier.source()?,
            home: Arc::new(Mutex::new(Some(applier))),
            memory_max,
            _lock: lock,
        }))
    }
}

fn in_use() -> io::Error {
    io::Error::other("an adoption still uses the store")
}

impl SnapshotSource for Follower {
    fn synced(&self) -> u64 {
        self.source.synced()
    }

    fn read_page(&self, cursor: &[u8]) -> io::Result<SnapshotPage> {
        self.source.read_page(cursor)
    }
}

impl ReplicaEngine for Follower {
    fn write_page(&self, index: u64, page: &[u8]) -> io::Result<()> {
        let (mut home, mut rows) = (lock(&self.home), Vec::new());
        let applier = home.as_mut().ok_or_else(in_use)?;
        row_list::decode(page, &mut rows)?;
        applier.engine.ready()?;
        Ok(applier.checkpoint(&rows, None, index)?)
    }

    fn apply(&self, log: &ReplicaLog, upto: u64) -> io::Result<u64> {
        let mut home = lock(&self.home);
        let Some(applier) = home.as_mut().filter(|_| self.flag.reason().is_none()) else {
            return Ok(upto);
        };
        let stepped = applier.apply_next_entries(log, upto);
        match stepped.and_then(|()| applier.release_log(log)) {
            Err(_) if self.flag.reason().is_some() => return Ok(upto),
            stepped => stepped?,
        }
        if applier.engine.has_garbage()
            && let Err(error @ (EngineError::Broken(_) | EngineError::Full(_))) =
                applier.reclaim_space()
        {
            return Err(error.into());
        }
        Ok(applier.applied())
    }

    fn adopt(&self, writer: LogWriter, node: &str) -> io::Result<Box<dyn OrphanedStore>> {
        let applier = lock(&self.home).take().ok_or_else(in_use)?;
        let mut engine = Logged::new(
            applier,
            Some(writer.clone()),
            User::Adopter(self.home.clone()),
        );
        engine
            .applier()
            .catch_up(writer.log(), writer.first_read_index())?;
        // The sessions share the engine's files, so deleting them one by one would rewrite each file several times.
        let free_bytes = Reserve::new(&self.directory, 0).free_bytes();
        let has_room = free_bytes.is_some_and(|free| free / DEFERRING_ROOM >= engine.bytes());
        let store = AdoptedStore::open(
            Box::new(engine),
            node,
            paging::limits(self.memory_max),
            Some(self.directory.clone()),
        );
        let mut store = store.map_err(io::Error::other)?;
        store.defer_deletion(has_room)?;
        Ok(store)
    }

    fn damage(&self) -> Option<String> {
        self.flag.reason().map(Into::into)
    }

    fn verify(&self, scan: &mut Scan) -> io::Result<()> {
        let verified = verify_engine(self.way, &self.directory, scan);
        (self.flag).note(verified.and_then(|damage| damage.map_or(Ok(()), Err)))
    }
}

impl Unusable {
    fn error(&self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self.0.clone())
    }
}

impl SnapshotSource for Unusable {
    fn synced(&self) -> u64 {
        0
    }

    fn read_page(&self, _: &[u8]) -> io::Result<SnapshotPage> {
        Err(self.error())
    }
}

impl ReplicaEngine for Unusable {
    fn write_page(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(self.error())
    }

    fn apply(&self, _: &ReplicaLog, upto: u64) -> io::Result<u64> {
        Ok(upto)
    }

    fn adopt(&self, _: LogWriter, _: &str) -> io::Result<Box<dyn OrphanedStore>> {
        Err(self.error())
    }

    fn damage(&self) -> Option<String> {
        Some(self.0.clone())
    }
}
