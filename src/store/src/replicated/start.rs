// SPDX-License-Identifier: Apache-2.0
//! Brings an engine up to date with its log when a store is opened. None of this needs the cluster.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use corqtt_cluster::{LogWriter, ReplicaLog, find_replica, find_returned, replica_damage};
use corqtt_port::files::files;
use corqtt_port::integrity::{DamageFlag, damaged};
use corqtt_port::simulation::reached;
use corqtt_settings::StorageWay;

use super::applier::Applier;
use super::format;
use super::local::Local;
use super::overlay::Overlay;
use crate::damage::{Record, aside};
use crate::engine::{Engine, EngineError, Table, read_all};
use crate::index::STAMP;
use crate::row_list;
use crate::row_scope::is_retained;
use crate::{
    EngineOptions, Location, REPLICAS, exists, is_store, name, open_engine, stored_number,
    sync_names,
};

/// Where a replaced engine lies until it is deleted.
const STALE: &str = "STALE";

/// Why a log is of no use to its engine.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unfit(String);

/// Flags the engine in `directory` as damaged if it lacks entries that its log has purged. An engine cannot notice by itself
/// that all its files are older ones, or that its sync mark is gone along with its end.
fn ensure_no_gap(applier: &Applier, log: &ReplicaLog, directory: &Path) -> io::Result<()> {
    if applier.applied() >= log.purged_index() {
        return Ok(());
    }
    DamageFlag::of(directory).note(Err(damaged(directory, "it is older than its log")))
}

/// Opens the log of a node's own engine and applies its tail. The error is [`Unfit`] if they do not fit each other.
fn own_log(applier: &mut Applier, path: &Path, id: u64) -> anyhow::Result<ReplicaLog> {
    let unusable = |why: String| anyhow::Error::from(Unfit(why));
    let directory = find_replica(&path.join(REPLICAS), id).ok_or_else(|| {
        unusable(format!(
            "the log of the store in {} is missing",
            path.display()
        ))
    })?;
    let log = ReplicaLog::open(&directory).map_err(|error| match error.kind() {
        ErrorKind::InvalidData | ErrorKind::NotFound => unusable(error.to_string()),
        _ => error.into(),
    })?;
    ensure_no_gap(applier, &log, path)?;
    if applier.applied() > log.last_index() {
        log.set_damaged("it has lost its end");
    }
    let applied = match log.damage() {
        None => applier.catch_up(&log, log.last_index()),
        Some(_) => Ok(()),
    };
    match log.damage() {
        Some(damage) => Err(unusable(damage)),
        None => Ok(applied.map(|()| log)?),
    }
}

/// A node's own engine, and what replication needs of it.
type OwnStore = (Box<dyn Engine>, Option<Arc<Local>>);

/// Prepares the embedded store of a starting broker. One that `may_replicate` keeps its log; any other gives it up.
pub(crate) fn open(
    engine: Box<dyn Engine>,
    location: &Location<'_>,
    may_replicate: bool,
    checks: bool,
    record: &Arc<Record>,
) -> anyhow::Result<OwnStore> {
    let (mut applier, mut writer) = (Applier::new(engine)?, None);
    let own = applier.own_replica();
    if let Some(id) = own {
        match own_log(&mut applier, &location.storage.path, id) {
            Ok(log) => writer = may_replicate.then(|| LogWriter::new(id, log)),
            Err(error) if error.is::<Unfit>() => {
                let directory = find_replica(&location.storage.path.join(REPLICAS), id);
                if let Some(damage) = directory
                    .and_then(|path| replica_damage(&path))
                    .filter(|_| may_replicate)
                {
                    // the engine may lack the log's last commits, so it must not serve either
                    DamageFlag::of(&location.storage.path).set(&damage);
                    return Err(error);
                }
                reached("a store does not fit its log");
                let outcome = "the store may lack its last commits; a node of a cluster replaces it with a copy";
                record.found(&error.to_string(), outcome, 0);
            }
            Err(error) => return Err(error),
        }
        if writer.is_none() {
            applier.checkpoint(&[], None, 0)?;
        }
    }
    applier.engine.skip_damaged_messages(writer.is_none());
    if !may_replicate {
        return Ok((applier.engine, None));
    }
    let (local, engine) = Local::new(
        applier,
        writer,
        own.is_some(),
        location,
        checks,
        record.clone(),
    )?;
    Ok((Box::new(engine), Some(Arc::new(local))))
}

/// Applies the whole log to the engine in `path`, which may be a node's own. A follower's gets it only in memory.
/// Also returns why the log is of no use, if it is damaged or missing.
pub(crate) fn apply_tail(
    engine: Box<dyn Engine>,
    path: &Path,
) -> anyhow::Result<(Box<dyn Engine>, Option<String>)> {
    let mut applier = Applier::new(engine)?;
    let applied = match applier.own_replica() {
        Some(id) => own_log(&mut applier, path, id).map(drop),
        None if ReplicaLog::exists(path) && applier.applied() > 0 => {
            applier.engine = Box::new(Overlay::new(applier.engine));
            apply_follower_log(&mut applier, path)
        }
        None => Ok(()),
    };
    let unfit = match applied {
        Err(error) if error.is::<Unfit>() => Some(error.to_string()),
        Err(error) => Some(
            replica_damage(path)
                .filter(|_| applier.engine.damage().is_none())
                .ok_or(error)?,
        ),
        Ok(()) => None,
    };
    Ok((applier.engine, unfit))
}

fn apply_follower_log(applier: &mut Applier, path: &Path) -> anyhow::Result<()> {
    let log = ReplicaLog::open(path)?;
    ensure!(
        log.last_index() > 0,
        "this copy was still being filled; use another one"
    );
    Ok(applier.catch_up(&log, log.last_index())?)
}

/// As [`apply_tail`], for a temporary engine that has the rows of a replica's engine. `replica` is the directory with the log.
/// An engine that `is_salvaged` also gets the entries that it has had, since they may have the rows that it has lost.
pub(crate) fn apply_tail_to_staged(
    engine: Box<dyn Engine>,
    replica: &Path,
    is_salvaged: bool,
) -> anyhow::Result<(Box<dyn Engine>, Option<String>)> {
    let mut applier = Applier::new(engine)?;
    let applied = ReplicaLog::open(replica).and_then(|log| {
        if is_salvaged && applier.applied() <= log.last_index() {
            applier.checkpoint(&[], applier.own_replica(), log.purged_index())?;
        }
        Ok(applier.catch_up(&log, log.last_index())?)
    });
    let unfit = match applied {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound) => {
            Some(error.to_string())
        }
        applied => applied.map(|()| None)?,
    };
    Ok((applier.engine, unfit))
}

/// Replaces the node's own engine with the one that its adopter has filled, if there is one. The node's retained messages
/// stay, unless its disk was rolled back. After a crash the next call goes on.
pub(crate) fn take_back(
    way: StorageWay,
    path: &Path,
    options: EngineOptions,
) -> anyhow::Result<()> {
    let (Some((id, directory, note)), Some(name)) =
        (find_returned(&path.join(REPLICAS)), name(way))
    else {
        return Ok(());
    };
    reached("a node takes its store back");
    let (own, stale) = (path.join(name), directory.join(STALE));
    if is_store(&directory) {
        ensure!(
            exists(way, &directory),
            "it has another storage-way; start this node once more with that one"
        );
        let open = || {
            let log = ReplicaLog::open(&directory)?;
            let mut applier = Applier::new(open_engine(way, &directory, options)?)?;
            ensure_no_gap(&applier, &log, &directory)?;
            applier.catch_up(&log, log.last_index())?;
            anyhow::Ok((log, applier))
        };
        let (log, mut applier) = match open() {
            // it hands the store to another replica, which gives it back anew
            Err(_) if replica_damage(&directory).is_some() => {
                return Ok(files().remove_file(&note)?);
            }
            opened => opened?,
        };
        if files().exists(&own) {
            let (former, _) = apply_tail(open_engine(way, path, options)?, path)?;
            keep_retained(&*former, &mut *applier.engine)
                .context("the retained messages cannot be copied")?;
        }
        applier.checkpoint(&[], Some(id), log.last_index())?;
        debug_assert!(
            !files().exists(&own) || {
                let former = open_engine(way, path, options)?;
                is_rolled_back(&*former, &*applier.engine)?
                    || has_retained_of(&*applier.engine, &*former)?
            },
            "rule 9: an owner keeps its retained messages"
        );
        drop(applier);
        if files().is_dir(&own) {
            // after a crash below, a new engine may stand in for the one that was moved
            if files().exists(&stale) {
                files().remove_dir_all(&stale)?;
            }
            files().rename(&own, &stale)?;
        }
        files().rename(&directory.join(name), &own)?;
    }
    let names = [path.to_owned(), directory];
    sync_names(&names)?;
    if files().exists(&stale) {
        files().remove_dir_all(&stale)?;
    }
    aside::discard(path)?;
    sync_names(&names)?;
    files().remove_file(&note)?;
    sync_names(&names)
}

/// Whether a node's `own` engine lacks a change of retained messages that it has once sent to its copies.
fn is_rolled_back(own: &dyn Engine, copy: &dyn Engine) -> anyhow::Result<bool> {
    let stamps = stored_number(own, STAMP)?.zip(stored_number(copy, STAMP)?);
    Ok(stamps.is_some_and(|(own, copy)| own < copy))
}

fn keep_retained(from: &dyn Engine, to: &mut dyn Engine) -> anyhow::Result<()> {
    if is_rolled_back(from, to)? {
        // the peers have forgotten deletions that this node had confirmed, so they would accept the deleted messages again
        log::warn!(
            "this node's store is older than its copies: its retained messages are discarded, and it takes those of its peers"
        );
        return Ok(());
    }
    let has_newer_stamp = stored_number(from, STAMP)? > stored_number(to, STAMP)?;
    let is_wanted = |table, key: &[u8]| is_retained(table, key) || key == STAMP && has_newer_stamp;
    let (reader, mut cursor) = (from.reader()?, Some(Vec::new()));
    while let Some(at) = cursor {
        let (page, next) =
            format::read_page(&*reader, &at, &[Table::Meta, Table::Retained], is_wanted)?;
        let mut rows = Vec::new();
        row_list::decode(&page, &mut rows)?;
        to.commit(&mut rows.into_iter(), false)?;
        cursor = next;
    }
    Ok(())
}

/// Whether `engine` has a retained message for each topic that `other` has one for.
fn has_retained_of(engine: &dyn Engine, other: &dyn Engine) -> Result<bool, EngineError> {
    let mut has_all = true;
    read_all(other, Table::Retained, &[], |topic, _| {
        has_all &= engine.get(Table::Retained, topic)?.is_some();
        Ok::<(), EngineError>(())
    })?;
    Ok(has_all)
}
