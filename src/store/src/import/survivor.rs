// SPDX-License-Identifier: Apache-2.0
//! Merges a stopped node's store with its copies of the other stores, for `corqtt cluster recover`.
//!
//! The rows are staged and merged like those of a backup. Unlike a backup's stores, they are not of one instant;
//! docs/internals/backup.md has the rules that follow from that.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use corqtt_cluster::{CopyState, NodeId, Recovery, ReplicaLog, StoreCopy, find_replica};
use corqtt_port::handover::Fate;
use corqtt_port::integrity::{DamageFlag, damaged};
use corqtt_port::kernel::wall_ms;
use corqtt_settings::{Settings, StorageSettings, StorageWay};

use super::staged::{Loading, Staged};
use super::{Imported, MEMORY_BYTES, STAGING, create_staged, merge, open_staged};
use crate::backup::{Manifest, StaleSession, StoreInfo};
use crate::budget::{Budget, EngineOptions};
use crate::calendar::{self, ALIVE_WALL};
use crate::damage::aside;
use crate::damage::repair::{Pages, repair};
use crate::engine::{Engine, Salvaged, Table, read_all};
use crate::index::STAMP;
use crate::lock::Lock;
use crate::offline::{become_owner, open_verified};
use crate::replicated::apply_tail_to_staged;
use crate::reserve::Reserve;
use crate::row_scope::{REPLICA, is_retained};
use crate::{
    Location, PERSISTENT_COUNTERS, REPLICAS, check, check_engine, directories, exists, has_logs,
    is_store, lock, name, open_engine, replacement, rows, stored_number, tombstones,
};

/// The end of a session that its node has deleted long ago. That node has passed on the shared messages itself.
const MOVED: (u64, Fate) = (
    0,
    Fate::Copied {
        shared_upto: u64::MAX,
    },
);

/// The `storage-path` of a stopped node, locked if a recovery has work to do in it.
pub struct Survivor<'a> {
    settings: &'a Settings,
    recovery: &'a Recovery,
    /// At most one for each store, with its directory.
    copies: Vec<(StoreCopy, PathBuf)>,
    _lock: Option<Lock>,
}

/// The outcome of [`Survivor::merge`].
#[derive(Debug)]
pub struct Recovered {
    pub imported: Imported,
    /// The node's own store comes first.
    pub sources: Vec<SourceReport>,
    /// The directory that gets the old store and the copies.
    pub former: PathBuf,
}

/// What one of the merged stores may lack.
#[derive(Debug)]
pub struct SourceReport {
    /// The name of the store's node.
    pub name: String,
    /// The wall-clock time of the last commit, if this is a copy that may lack later ones.
    pub ends_at_ms: Option<u64>,
    /// What is wrong with the store's files, and what that has cost, for people.
    pub faults: Vec<String>,
}

impl<'a> Survivor<'a> {
    /// Finishes an interrupted recovery, and finds the copies. A thread of root goes on as the store's owner.
    pub fn open(settings: &'a Settings, recovery: &'a Recovery) -> anyhow::Result<Self> {
        let (way, path) = (settings.storage.way, &settings.storage.path);
        let listed = recovery.copies();
        let has_copies = listed.iter().any(|copy| copy.owner != recovery.node());
        ensure!(
            !has_copies || name(way).is_some() && has_logs(path),
            "this node has copies of other stores, which storage-way {way} does not find in {}: give the node's own --storage-way and --storage-path, or create that directory if the copies are lost",
            path.join(REPLICAS).display()
        );
        let mut survivor = Self {
            settings,
            recovery,
            copies: Vec::new(),
            _lock: None,
        };
        if !has_copies && !replacement::is_pending(path) {
            return Ok(survivor);
        }
        check_engine(settings)?;
        become_owner(way, &directories(path), false)?;
        survivor._lock = Some(lock(way, path)?);
        survivor.finish()?;
        for copy in listed {
            if let Some(directory) = find_replica(&path.join(REPLICAS), copy.replica)
                && is_usable(&copy, &directory, recovery.node())
            {
                survivor.copies.push((copy, directory));
            }
        }
        survivor.copies.dedup_by_key(|(copy, _)| copy.owner);
        Ok(survivor)
    }

    /// The copies of other members' stores that [`Self::merge`] reads, ordered by name.
    pub fn copies(&self) -> impl Iterator<Item = &StoreCopy> {
        let copies = self.copies.iter().map(|(copy, _)| copy);
        copies.filter(|copy| copy.owner != self.recovery.node())
    }

    /// Builds the new store beside the old one. Returns `None` if there is no copy, and the store stays as it is. `progress`
    /// gets the bytes that are read and written.
    pub fn merge(&self, progress: &mut dyn FnMut(usize)) -> anyhow::Result<Option<Recovered>> {
        if self.copies().next().is_none() {
            return Ok(None);
        }
        let (way, path) = (self.settings.storage.way, &self.settings.storage.path);
        // the next start reserves the space again
        Reserve::new(path, 0).release();
        let cluster = self.recovery.cluster().get();
        replacement::prepare(way, path, cluster, |new| self.fill(new, progress)).map(Some)
    }

    /// Puts the new store in place if the Raft directory has been recovered, and deletes it otherwise.
    pub fn finish(&self) -> anyhow::Result<()> {
        replacement::finish(&self.settings.storage.path, &self.settings.raft_dir)
    }

    fn fill(&self, new: &Path, progress: &mut dyn FnMut(usize)) -> anyhow::Result<Recovered> {
        let mut owners = vec![(self.recovery.node(), &*self.settings.node_name)];
        owners.extend(self.copies().map(|copy| (copy.owner, &*copy.name)));
        let (staging, storage) = (new.join(STAGING), &self.settings.storage);
        let (mut loaded, mut sources) = (Vec::new(), Vec::new());
        for (store, &(owner, name)) in create_staged(&staging, owners.len())?
            .into_iter()
            .zip(&owners)
        {
            let (store, report) = (self.stage(store, owner, name, progress))
                .with_context(|| format!("the store of {name} cannot be copied"))?;
            loaded.push(store);
            sources.push(report);
        }
        let engines = owners.iter().zip(&loaded);
        let manifest = self.manifest(&Vec::from_iter(
            engines.map(|(owner, store)| (owner.0, &*store.0)),
        ))?;
        let mut stores = open_staged(loaded, &manifest)?;

        let mut engine = open_engine(storage.way, new, Budget::of(MEMORY_BYTES).into())?;
        let imported = merge::merge(&mut *engine, &mut stores, &manifest, progress)?;
        keep_own_rows(&stores[0], &mut *engine)?;
        engine.sync()?;
        drop(stores);
        fs::remove_dir_all(&staging)?;
        Ok(Recovered {
            imported,
            sources,
            former: replacement::former(&storage.path, self.recovery.cluster().get()),
        })
    }

    /// Fills a staged store with an engine's rows and its whole log, and makes the rows fit each other if some may be missing.
    fn stage(
        &self,
        Loading(mut engine): Loading,
        owner: NodeId,
        name: &str,
        progress: &mut dyn FnMut(usize),
    ) -> anyhow::Result<(Loading, SourceReport)> {
        let (path, mut faults) = (&self.settings.storage.path, Vec::new());
        let own = aside::pending(path).unwrap_or_else(|| path.clone());
        let copy = self.copies.iter().find(|(copy, _)| copy.owner == owner);
        let directory = copy.map_or(&own, |(_, directory)| directory);
        let damage = self.copy_rows(directory, |_, _| true, &mut *engine, progress)?;
        let (is_salvaged, (damage, salvaged)) = (damage.is_some(), damage.unzip());
        let mut salvaged = salvaged.unwrap_or_default();
        faults.extend(damage);
        let replica = match (copy, stored_number(&*engine, REPLICA)?) {
            (Some((_, directory)), _) => Some(directory.clone()),
            (None, Some(id)) => {
                let found = find_replica(&path.join(REPLICAS), id);
                faults.extend(found.is_none().then(|| "its log is missing".to_owned()));
                found
            }
            (None, None) => None,
        };
        if let Some(replica) = replica {
            let unfit;
            (engine, unfit) = apply_tail_to_staged(engine, &replica, is_salvaged)?;
            salvaged.may_lack_commits |= unfit.is_some();
            faults.extend(unfit);
        }
        let state = copy.map_or(CopyState::Complete, |(copy, _)| copy.state);
        if state == CopyState::Learner {
            faults.push("its copy had not caught up".to_owned());
            salvaged.may_lack_commits = true;
        }
        if copy.is_some() && owner == self.recovery.node() {
            // a copy has no retained messages
            let damage = self.copy_rows(&own, is_retained, &mut *engine, progress)?;
            faults.extend(damage.map(|(damage, _)| damage));
        }
        if !faults.is_empty() {
            let losses = repair(&mut *engine)?;
            losses.log();
            faults.push(aside::summary(&salvaged, &losses));
        }
        let ends_at_ms = stored_number(&*engine, ALIVE_WALL)?;
        let report = SourceReport {
            name: name.to_owned(),
            ends_at_ms: ends_at_ms.filter(|_| state != CopyState::Complete),
            faults,
        };
        Ok((Loading(engine), report))
    }

    /// Copies the wanted rows of the engine in `directory`. If that is damaged, copies what can be read, and returns the damage.
    fn copy_rows(
        &self,
        directory: &Path,
        is_wanted: fn(Table, &[u8]) -> bool,
        to: &mut dyn Engine,
        progress: &mut dyn FnMut(usize),
    ) -> anyhow::Result<Option<(String, Salvaged)>> {
        let mut ways = [
            self.settings.storage.way,
            StorageWay::Fjall,
            StorageWay::Redb,
        ]
        .into_iter();
        let Some(way) = ways.find(|way| exists(*way, directory)) else {
            let salvaged = Salvaged {
                incomplete: Table::ALL.into(),
                ..Salvaged::default()
            };
            return Ok(Some((aside::DELETED.to_owned(), salvaged)));
        };
        let storage = StorageSettings {
            way,
            path: directory.to_owned(),
            sync: self.settings.storage.sync,
        };
        let Err(error) = copy_intact(&storage, is_wanted, to, progress) else {
            return Ok(None);
        };
        let damage = DamageFlag::of(directory).reason().ok_or(error)?.to_owned();
        let salvaged = aside::copy(way, directory, &Table::ALL, is_wanted, to)?;
        Ok(Some((damage, salvaged)))
    }

    /// Describes the staged stores, each with its node, as if they were a backup that is taken now.
    fn manifest(&self, stores: &[(NodeId, &dyn Engine)]) -> anyhow::Result<Manifest> {
        let mut infos = Vec::new();
        for &(node, engine) in stores {
            infos.push(StoreInfo {
                node: Some(node.0.get()),
                calendar_ms: 0,
                bytes: engine.bytes(),
                stale: self.stale_sessions(node, engine, stores)?,
            });
        }
        // the scans above take a while, and the calendars are compared with the wall clock
        for (info, (_, engine)) in infos.iter_mut().zip(stores) {
            info.calendar_ms = calendar::of_store(*engine)?.0.now_ms();
        }
        Ok(Manifest {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            taken_at_ms: wall_ms(),
            stores: infos,
            cluster_bans: Some(self.recovery.bans().map(str::to_owned).collect()),
            // the new cluster's log gets the wills
            held_wills: Vec::new(),
            users: serde_json::Value::Null,
            retired_hashes: Vec::new(),
            mqtt_users: serde_json::Value::Null,
        })
    }

    /// The sessions in the store of `node` that have ended, or that their holder's store has too.
    fn stale_sessions(
        &self,
        node: NodeId,
        engine: &dyn Engine,
        stores: &[(NodeId, &dyn Engine)],
    ) -> anyhow::Result<Vec<StaleSession>> {
        let (ended, mut stale) = (self.recovery.ended_of(node), Vec::new());
        let stores = BTreeMap::from_iter(stores.iter().copied());
        read_all(engine, Table::Sessions, &[], |key, _| {
            let client_id = rows::text(key)?;
            let end = match (
                self.recovery.holder_of(client_id),
                ended.get(client_id).copied(),
            ) {
                (Some(holder), _) if holder == node => None,
                (None, end) | (_, end @ Some((_, Fate::Ended))) => end,
                (Some(holder), end) => {
                    let row = stores
                        .get(&holder)
                        .map(|store| store.get(Table::Sessions, key));
                    row.transpose()?.flatten().map(|_| end.unwrap_or(MOVED))
                }
            };
            stale.extend(end.map(|(epoch, fate)| StaleSession {
                client_id: client_id.to_owned(),
                epoch,
                fate,
            }));
            anyhow::Ok(())
        })?;
        Ok(stale)
    }
}

/// The rows of a copy without its whole snapshot could make a session without its subscriptions, whose client would not renew
/// them. A learner of the node's own store is no better than the node's engine.
fn is_usable(copy: &StoreCopy, directory: &Path, me: NodeId) -> bool {
    let has_snapshot = || ReplicaLog::open(directory).is_ok_and(|log| log.last_index() > 0);
    is_store(directory) && (copy.state > CopyState::Learner || copy.owner != me && has_snapshot())
}

/// Damage is an error, and sets the flag of the store's directory.
fn copy_intact(
    storage: &StorageSettings,
    is_wanted: fn(Table, &[u8]) -> bool,
    to: &mut dyn Engine,
    progress: &mut dyn FnMut(usize),
) -> anyhow::Result<()> {
    let location = Location {
        storage,
        redis: None,
        node: None,
    };
    let options = EngineOptions {
        checks: true,
        ..Budget::of_follower(MEMORY_BYTES).into()
    };
    let (from, mut pages) = (open_verified(&location, false, options)?, Pages::default());
    for table in Table::ALL {
        read_all(&*from, table, &[], |key, value| {
            if check::read(table, key, value).is_err() {
                let error = damaged(&storage.path, "a row cannot be read");
                return Ok(DamageFlag::of(&storage.path).note(Err(error))?);
            }
            progress(key.len() + value.len());
            if is_wanted(table, key) {
                pages.set(to, table, key, Some(value.to_vec()))?;
            }
            anyhow::Ok(())
        })?;
    }
    Ok(pages.commit(to)?)
}

/// Copies what a merge leaves out, and the node needs because it stays itself. A former member may join with its own store:
/// the tombstones keep its deleted retained messages out, and the watermarks the repeats in its outbox.
fn keep_own_rows(own: &Staged, new: &mut dyn Engine) -> anyhow::Result<()> {
    let mut pages = Pages::default();
    own.read(Table::Watermarks, &[], |key, row| {
        Ok(pages.set(new, Table::Watermarks, key, Some(row.to_vec()))?)
    })?;
    own.read(Table::Meta, &[], |key, row| {
        let is_kept = match key.strip_prefix(tombstones::PREFIX) {
            Some(topic) => new.get(Table::Retained, topic)?.is_none(),
            None if key == STAMP => Some(rows::number(row)?) > stored_number(new, STAMP)?,
            None => (PERSISTENT_COUNTERS.iter()).any(|name| name.as_bytes() == key),
        };
        if is_kept {
            pages.set(new, Table::Meta, key, Some(row.to_vec()))?;
        }
        Ok(())
    })?;
    Ok(pages.commit(new)?)
}
