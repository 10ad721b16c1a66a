// SPDX-License-Identifier: Apache-2.0
//! The engine of a follower: this node's copy of another node's store.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, ensure};
use corqtt_cluster::{LogWriter, ReplicaEngine, ReplicaLog, SnapshotPage, SnapshotSource};
use corqtt_port::files::files;
use corqtt_port::orphan::OrphanedStore;
use corqtt_settings::StorageWay;

use super::applier::{Applier, Source};
use super::logged::{Home, Logged, User};
use crate::budget::Budget;
use crate::engine::EngineError;
use crate::lock::Lock;
use crate::orphan::AdoptedStore;
use crate::row_list;
use crate::{EngineOptions, exists, open_engine, paging};

/// A file in the directory of a follower into which `corqtt store` has applied entries that may never be committed.
pub(super) const DETACHED: &str = "DETACHED";

pub(super) struct Follower {
    home: Home,
    source: Source,
    memory_max: u64,
    _lock: Lock,
}

impl Follower {
    pub(super) fn open(directory: &Path, memory_max: u64) -> anyhow::Result<Self> {
        let way = [StorageWay::Fjall, StorageWay::Redb]
            .into_iter()
            .find(|way| exists(*way, directory));
        let way = way.context("its engine is missing")?;
        let lock = Lock::take(directory)?;
        ensure!(
            !files().exists(&directory.join(DETACHED)),
            "corqtt store has changed it"
        );
        let options = EngineOptions {
            budget: Budget::of_follower(memory_max),
            ..EngineOptions::default()
        };
        let mut applier = Applier::new(open_engine(way, directory, options)?)?;
        applier.engine.serve();
        Ok(Self {
            source: applier.source()?,
            home: Arc::new(Mutex::new(Some(applier))),
            memory_max,
            _lock: lock,
        })
    }

    fn home(&self) -> MutexGuard<'_, Option<Applier>> {
        self.home.lock().unwrap_or_else(PoisonError::into_inner)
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
        let (mut home, mut rows) = (self.home(), Vec::new());
        let applier = home.as_mut().ok_or_else(in_use)?;
        row_list::decode(page, &mut rows)?;
        applier.engine.ready()?;
        Ok(applier.checkpoint(&rows, None, index)?)
    }

    fn apply(&self, log: &ReplicaLog, upto: u64) -> io::Result<u64> {
        let mut home = self.home();
        let Some(applier) = &mut *home else {
            return Ok(upto);
        };
        applier.step(log, upto)?;
        if applier.engine.has_garbage()
            && let Err(broken @ EngineError::Broken(_)) = applier.engine.reclaim_space()
        {
            return Err(broken.into());
        }
        Ok(applier.applied())
    }

    fn adopt(&self, writer: LogWriter, node: &str) -> io::Result<Box<dyn OrphanedStore>> {
        let applier = self.home().take().ok_or_else(in_use)?;
        let mut engine = Logged::new(
            applier,
            Some(writer.clone()),
            User::Adopter(self.home.clone()),
        );
        engine
            .applier()
            .catch_up(writer.log(), writer.first_read_index())?;
        AdoptedStore::open(Box::new(engine), node, paging::limits(self.memory_max))
            .map_err(io::Error::other)
    }
}
