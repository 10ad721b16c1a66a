// SPDX-License-Identifier: Apache-2.0
//! Builds one store from the stores in a backup, or from a [`Survivor`]'s store and copies.
//!
//! ```text
//!   pages ──► a staged store for each node ──► outboxes are delivered between them ──► merged into the new store
//! ```
//!
//! The stores of a backup are what a crash of all nodes at one instant would have left. They are opened as an adopter opens
//! a dead node's store, so the same code decides which session gets which message in transit.

mod merge;
mod staged;
mod survivor;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use corqtt_port::integrity::DamageFlag;
use corqtt_settings::StorageWay;

use super::budget::Budget;
use super::engine::Engine;
use super::lock::Lock;
use super::offline::{become_owner, ensure_empty};
use super::{Location, NEW, UNFINISHED, directories, is_store, lock, name, rows, sync_names};
use crate::backup::Manifest;
use crate::set_format;
pub use merge::Imported;
use staged::{Loading, Staged};
pub use survivor::{Recovered, SourceReport, Survivor};

/// The directory below `storage-path` that has the staged stores.
const STAGING: &str = "RESTORE";
/// The engines' caches and buffers are sized as for this `memory-max`.
const MEMORY_BYTES: u64 = 256 << 20;

/// A `storage-path` that this process has locked for an import.
pub struct Destination<'a> {
    location: Location<'a>,
    directories: Vec<PathBuf>,
    _lock: Lock,
}

impl<'a> Destination<'a> {
    /// Creates and locks the directory. A thread of root goes on as the owner of the nearest existing directory.
    pub fn lock(location: Location<'a>) -> anyhow::Result<Self> {
        let (way, path) = (location.storage.way, &location.storage.path);
        ensure!(
            way != StorageWay::Memory,
            "storage-way memory keeps nothing: name fjall, redb or redis"
        );
        let directories = directories(path);
        become_owner(way, &directories, true)?;
        let _lock = lock(way, path)?;
        ensure!(
            !is_store(path),
            "{} has a store: name another --storage-path",
            path.display()
        );
        Ok(Self {
            location,
            directories,
            _lock,
        })
    }

    /// Removes what a failed [`Import`] has left in the directory, so that it can be repeated.
    pub fn clean_up(&self) {
        let storage = self.location.storage;
        for name in name(storage.way)
            .into_iter()
            .chain([STAGING, NEW, lock::FILE])
        {
            let path = storage.path.join(name);
            let removed = if path.is_dir() {
                fs::remove_dir_all(&path)
            } else {
                fs::remove_file(&path)
            };
            if let Err(error) = removed
                && error.kind() != ErrorKind::NotFound
            {
                log::warn!(path:% = path.display(); "cannot be removed ({error}); delete it before the next restore");
            }
        }
    }
}

/// An import under way. A broker refuses the store until [`Self::finish`].
pub struct Import<'a> {
    destination: &'a Destination<'a>,
    manifest: &'a Manifest,
    engine: Box<dyn Engine>,
    staging: PathBuf,
    stores: Vec<Loading>,
}

impl<'a> Import<'a> {
    pub fn begin(destination: &'a Destination<'a>, manifest: &'a Manifest) -> anyhow::Result<Self> {
        let location = &destination.location;
        let flag = DamageFlag::of(&location.storage.path);
        let mut engine = location.engine(true, Budget::of(MEMORY_BYTES).into(), &flag)?;
        ensure_empty(&*engine)?;
        // Redis stays untouched until the backup has proved whole
        if !engine.is_remote() {
            set_format(&mut *engine, UNFINISHED)?;
        }
        let staging = location.storage.path.join(STAGING);
        Ok(Self {
            destination,
            manifest,
            engine,
            stores: create_staged(&staging, manifest.stores.len())?,
            staging,
        })
    }

    /// Takes a page of the store at this position in the manifest.
    pub fn load_page(&mut self, store: usize, page: &[u8]) -> anyhow::Result<()> {
        self.stores[store].load_page(page)
    }

    /// Fills the new store, after the last page. `progress` gets the bytes of each commit.
    pub fn merge(&mut self, progress: &mut dyn FnMut(usize)) -> anyhow::Result<Imported> {
        let mut stores = open_staged(std::mem::take(&mut self.stores), self.manifest)?;
        // Redis has no lock, so a broker may have started on these keys meanwhile
        let engine = &mut *self.engine;
        ensure!(
            engine.version()?.is_none_or(|(epoch, _)| epoch == 0),
            "these keys in Redis have been in use: name another redis.prefix or --node-name"
        );
        engine.take_over()?;
        set_format(engine, UNFINISHED)?;
        merge::merge(engine, &mut stores, self.manifest, progress)
    }

    pub fn finish(mut self) -> anyhow::Result<()> {
        fs::remove_dir_all(&self.staging)
            .with_context(|| format!("{} cannot be removed", self.staging.display()))?;
        sync_names(&self.destination.directories)?;
        Ok(set_format(&mut *self.engine, rows::FORMAT)?)
    }
}

fn create_staged(directory: &Path, count: usize) -> anyhow::Result<Vec<Loading>> {
    let budget = Budget::of_follower(2 * MEMORY_BYTES / count as u64);
    let create = |at: usize| Loading::create(&directory.join(at.to_string()), budget);
    (0..count).map(create).collect()
}

/// Opens the stores of the manifest, which have all their rows, and lets them deliver their outboxes to each other.
fn open_staged(stores: Vec<Loading>, manifest: &Manifest) -> anyhow::Result<Vec<Staged>> {
    let stores = stores.into_iter().zip(&manifest.stores);
    let stores = stores.map(|(store, info)| store.open(info, manifest.taken_at_ms));
    let mut stores = stores.collect::<anyhow::Result<Vec<_>>>()?;
    staged::deliver_outboxes(&mut stores)?;
    Ok(stores)
}
