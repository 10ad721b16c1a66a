// SPDX-License-Identifier: Apache-2.0
//! The store: commits the shards' state changes to disk or to Redis. With `storage-sync: always`, that happens before they
//! are acknowledged.
//!
//! ```text
//!   shards ──batches──► store thread ──► index (operations -> rows) ──► engine (redb, fjall, Redis): one commit
//!      ▲                     │
//!      └───── "durable" ─────┘          at start: engine ──► restore ──operations──► shards
//! ```
//!
//! * One thread of one process writes to a store. An embedded store has a lock file; in Redis, the process that opened
//!   the store last fences the others.
//! * Commits are atomic: a restore sees all rows of a commit or none.

// What only the parts that are left out use stays, and the linker drops it.
#![cfg_attr(not(feature = "full"), allow(unused))]

#[cfg(feature = "full")]
pub mod backup;
mod budget;
mod calendar;
mod check;
#[cfg(feature = "full")]
mod clear;
mod counters;
mod cursor;
mod damage;
mod downtime;
mod dropper;
mod engine;
mod fjall;
mod idle;
#[cfg(feature = "full")]
pub mod import;
mod index;
mod key;
mod lock;
mod metrics;
mod migrate;
#[cfg(feature = "full")]
pub mod offline;
#[cfg(feature = "full")]
mod orphan;
#[cfg(feature = "full")]
mod orphan_queues;
mod other_engine;
mod owner;
mod paging;
mod peers;
mod prepare;
mod queues;
mod read_only;
mod reads;
mod redb;
#[cfg(feature = "full")]
mod redis;
mod renamed;
#[cfg(feature = "full")]
mod replacement;
#[cfg(feature = "full")]
mod replicated;
mod reserve;
mod restore;
mod restore_queues;
mod room;
mod row_list;
mod row_scope;
mod rows;
#[cfg(feature = "doubles")]
pub mod simulated;
mod snapshot;
#[cfg(test)]
mod tests;
mod threads;
mod tombstones;
mod writer;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use corqtt_port::calendar::Calendar;
use corqtt_port::files::files;
use corqtt_port::integrity::{DamageFlag, Scan, damaged};
use corqtt_port::paging::PagingLimits;

use budget::{Budget, EngineOptions};
use calendar::{ALIVE, BOOT_ID, ORIGIN};
#[cfg(feature = "full")]
pub use clear::clear;
pub use counters::{PERSISTENT_COUNTERS, PersistentCounters};
use damage::{Embedded, Record, aside};
pub use damage::{Finding, Pass, ScrubStatus, Scrubber};
use downtime::Reboot;
use engine::{EachRow, Engine, EngineError, Salvaged, Table, has_rows, note_damage};
use index::{StoreIndex, WriteBatch};
use lock::{HEARTBEAT_INTERVAL, Lock, PreviousRun};
pub use metrics::StoreMetrics;
pub use other_engine::check_engine;
use reserve::Reserve;
use restore::{IdleStore, RestoreCounts};
use restore_queues::LeftQueue;
pub use snapshot::{Pause, Snapshots, StoreSnapshot};
pub use threads::{StoreThread, channels};
use writer::EnginePath;
use writer::queue_limit::QueueLimit;

#[cfg(feature = "full")]
use corqtt_redis::Cause;
use corqtt_settings::{RedisSettings, Settings, StorageSettings, StorageSync, StorageWay};

#[cfg(feature = "full")]
pub use orphan::orphaned_stores;

/// The subdirectory in which an embedded store is built before it is renamed into place.
const NEW: &str = "NEW";
/// The directory below `storage-path` that has the replicas.
const REPLICAS: &str = "replicas";

/// Keys in [`Table::Meta`]: the format number, the number of starts and the hash seed. Each value is a big-endian `u64`.
const FORMAT: &[u8] = b"format";
const STARTS: &[u8] = b"start";
const SEED: &[u8] = b"seed";

/// The format number of a store into which a dump or backup has been loaded only in part.
const UNFINISHED: u64 = 0;

/// The settings that say where a store is.
#[derive(Clone, Copy, Debug)]
pub struct Location<'a> {
    storage: &'a StorageSettings,
    /// The Redis settings and this node's name.
    redis: Option<(&'a RedisSettings, &'a str)>,
    /// All settings of the node; `None` only in tests.
    node: Option<&'a Settings>,
}

impl<'a> From<&'a Settings> for Location<'a> {
    fn from(settings: &'a Settings) -> Self {
        Self {
            storage: &settings.storage,
            redis: Some((&settings.redis, &settings.node_name)),
            node: Some(settings),
        }
    }
}

#[cfg(test)]
impl<'a> From<&'a StorageSettings> for Location<'a> {
    fn from(storage: &'a StorageSettings) -> Self {
        Self {
            storage,
            redis: None,
            node: None,
        }
    }
}

impl Location<'_> {
    /// The store's directory or Redis address, for logs and errors.
    fn place(&self) -> String {
        match self.redis {
            #[cfg(feature = "full")]
            Some((redis, _)) if self.storage.way == StorageWay::Redis => redis::place(redis),
            _ => self.storage.path.display().to_string(),
        }
    }

    /// The `storage-path` directory; `None` for Redis.
    fn directory(&self) -> Option<&Path> {
        (self.storage.way != StorageWay::Redis).then_some(&*self.storage.path)
    }

    /// `memory-max` in bytes; 0 for no limit.
    fn memory_max(&self) -> u64 {
        let memory_max = |node: &Settings| corqtt_platform::memory::limit(node.limits.memory_bytes);
        self.node.map_or(0, memory_max)
    }

    fn budget(&self) -> Budget {
        Budget::of(self.memory_max())
    }

    /// Connects to Redis or opens the embedded store. If `writes`, a missing embedded store is created.
    fn engine(
        &self,
        writes: bool,
        options: EngineOptions,
        flag: &DamageFlag,
    ) -> anyhow::Result<Box<dyn Engine>> {
        match (self.storage.way, self.redis) {
            #[cfg(feature = "full")]
            (StorageWay::Redis, Some((settings, node))) => {
                let opened = redis::Redis::open_own(settings, node, writes, options.budget);
                let opened = opened.map_err(|error| {
                    let advice = match error.cause {
                        Cause::Network | Cause::Login => "; start it, see --redis, --redis-user, --redis-pass and redis.tls, or name another --storage-way",
                        _ => "",
                    };
                    anyhow::anyhow!("{} cannot be used as a store: {error}{advice}", self.place())
                })?;
                if options.serves {
                    opened.allow_overdraft();
                    if let Some(node) = self.node {
                        renamed::warn_of_redis_stores(node, &self.place(), &opened.others_if_new());
                    }
                }
                Ok(Box::new(opened))
            }
            (way, _) => {
                let path = &self.storage.path;
                if writes && !exists(way, path) {
                    create(way, path).with_context(|| {
                        format!(
                            "the {way} store in {} cannot be made; look at the disk, or name another --storage-path",
                            path.display()
                        )
                    })?;
                }
                open_flagged(way, path, options, flag)
            }
        }
    }
}

/// Opens an embedded engine. Damage sets the flag of its directory, now or later, and an engine with that flag does not open.
fn open_engine(
    way: StorageWay,
    path: &Path,
    options: EngineOptions,
) -> anyhow::Result<Box<dyn Engine>> {
    open_flagged(way, path, options, &DamageFlag::of(path))
}

/// Calls `each` with the rows of `tables` that the closed engine in `path` still has.
fn salvage(
    way: StorageWay,
    path: &Path,
    tables: &[Table],
    each: EachRow<'_>,
) -> Result<Salvaged, EngineError> {
    match way {
        #[cfg(feature = "doubles")]
        _ if corqtt_port::simulation::process().is_some() => {
            simulated::salvage(way, path, tables, each)
        }
        StorageWay::Fjall => fjall::salvage(&path.join(fjall::DIRECTORY), tables, each),
        _ => redb::salvage(path, tables, each),
    }
}

/// Reads all files of the open engine in `directory`. Returns damage that costs no more than the messages in the wrong bytes.
/// Any other damage is an error.
fn verify_engine(
    way: StorageWay,
    directory: &Path,
    scan: &mut Scan,
) -> std::io::Result<Option<std::io::Error>> {
    match way {
        #[cfg(feature = "doubles")]
        _ if corqtt_port::simulation::process().is_some() => {
            simulated::verify_engine(way, directory).map(|()| None)
        }
        StorageWay::Fjall => fjall::verify(&directory.join(fjall::DIRECTORY), scan),
        _ => corqtt_redb::verify_open_file(&directory.join(redb::FILE), scan).map(|()| None),
    }
}

fn open_flagged(
    way: StorageWay,
    path: &Path,
    options: EngineOptions,
    flag: &DamageFlag,
) -> anyhow::Result<Box<dyn Engine>> {
    flag.check()?;
    let opened: Result<Box<dyn Engine>, EngineError> = match way {
        #[cfg(feature = "doubles")]
        _ if corqtt_port::simulation::process().is_some() => {
            simulated::open_engine(way, path, flag.clone())
        }
        StorageWay::Redb => redb::Redb::open(path, options.checks, options.budget, flag.clone())
            .map(|engine| Box::new(engine) as _),
        StorageWay::Fjall => {
            fjall::Fjall::open(path, options, flag.clone()).map(|engine| Box::new(engine) as _)
        }
        StorageWay::Memory | StorageWay::Redis => {
            bail!("storage-way {way} has no embedded store: name redb or fjall")
        }
    };
    note_damage(flag, opened).with_context(|| {
        format!(
            "the {way} store in {} cannot be opened; look at the disk, or name another --storage-path",
            path.display()
        )
    })
}

/// The name of an embedded engine's file or directory below `storage-path`.
const fn name(way: StorageWay) -> Option<&'static str> {
    match way {
        StorageWay::Redb => Some(redb::FILE),
        StorageWay::Fjall => Some(fjall::DIRECTORY),
        StorageWay::Memory | StorageWay::Redis => None,
    }
}

/// Whether `path` holds an embedded store of this engine.
fn exists(way: StorageWay, path: &Path) -> bool {
    name(way).is_some_and(|name| files().exists(&path.join(name)))
}

/// Whether there is an embedded store of any kind.
fn is_store(path: &Path) -> bool {
    exists(StorageWay::Redb, path) || exists(StorageWay::Fjall, path)
}

/// Whether the engine in `path` may have relied on a log instead of syncing each commit.
fn has_logs(path: &Path) -> bool {
    files().exists(&path.join(REPLICAS))
}

fn create(way: StorageWay, path: &Path) -> anyhow::Result<()> {
    create_with(way, path, |_| Ok(()))
}

/// Creates and fills a store in [`NEW`] and renames it into place, so that a crash cannot leave a half-made store.
fn create_with(
    way: StorageWay,
    path: &Path,
    fill: impl FnOnce(&mut dyn Engine) -> Result<(), EngineError>,
) -> anyhow::Result<()> {
    let Some(name) = name(way) else { return Ok(()) };
    let new = path.join(NEW);
    if files().exists(&new) {
        files().remove_dir_all(&new)?;
    }
    files().create_dir(&new)?;
    let filled = open_engine(way, &new, Budget::of_follower(0).into()).and_then(|mut engine| {
        // `check_format` takes an embedded store without this row for a damaged one
        set_format(&mut *engine, rows::FORMAT)?;
        fill(&mut *engine)?;
        Ok(engine.sync()?)
    });
    // the unfinished store may be what has filled the disk
    filled.inspect_err(|_| drop(files().remove_dir_all(&new)))?;
    let (made, name) = (new.join(name), path.join(name));
    // the store holds clients' messages, so only its owner may read it
    files().make_private(&made)?;
    sync_names(std::slice::from_ref(&new))?;
    files().rename(&made, &name)?;
    files().remove_dir(&new)?;
    Ok(())
}

fn set_format(engine: &mut dyn Engine, format: u64) -> Result<(), EngineError> {
    let row = (Table::Meta, FORMAT, Some(&format.to_be_bytes()[..]));
    engine.commit(&mut std::iter::once(row), true)
}

fn stored_number(engine: &dyn Engine, name: &[u8]) -> Result<Option<u64>, EngineError> {
    match engine.get(Table::Meta, name)? {
        Some(bytes) => Ok(Some(rows::number(&bytes)?)),
        None => Ok(None),
    }
}

/// Fails unless this build can use the store. Only a Redis store may lack the format row, which an embedded store has
/// from its creation. The oldest format is accepted if it has no intent records, whose encoding has changed.
fn check_format(engine: &dyn Engine, location: &Location<'_>) -> anyhow::Result<()> {
    let place = location.place();
    match stored_number(engine, FORMAT)? {
        Some(rows::FORMAT | rows::PREVIOUS_FORMAT) => Ok(()),
        None if location.directory().is_none() => Ok(()),
        None => {
            let path = &location.storage.path;
            let error = damaged(path, "the store has lost its beginning");
            Ok(DamageFlag::of(path).note(Err(error))?)
        }
        Some(rows::OLDEST_FORMAT) => {
            ensure!(
                !has_rows(engine, Table::Intents)?,
                "the store in {place} has the previous format and was not closed cleanly: start the previous build once more, stop it (SIGTERM), then start this build"
            );
            Ok(())
        }
        Some(UNFINISHED) => bail!(
            "the store in {place} has only a part of the dump or backup that was loaded into it: delete it, and load the whole dump or restore again"
        ),
        Some(other) => bail!(
            "the store in {place} has format {other}, and this build knows {}: use the build that wrote it, or another --storage-path or redis.prefix",
            rows::FORMAT
        ),
    }
}

/// The directories to sync once a store is created in `path`: `path` and its ancestors, up to the first that exists now.
fn directories(path: &Path) -> Vec<PathBuf> {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut directories: Vec<PathBuf> = Vec::new();
    for above in path.ancestors() {
        directories.push(above.to_owned());
        if files().is_dir(above) {
            break;
        }
    }
    directories
}

/// Syncs directories. Without that, a power cut can lose a synced file together with its directory entry: see fsync(2).
fn sync_names(directories: &[PathBuf]) -> anyhow::Result<()> {
    for path in directories {
        files()
            .sync_directory(path)
            .with_context(|| format!("the directory {} cannot be synced", path.display()))?;
    }
    Ok(())
}

/// Creates the directory of an embedded store if it is missing, and locks it for this process.
fn lock(way: StorageWay, path: &Path) -> anyhow::Result<Lock> {
    ensure!(
        !files().is_file(path),
        "{} is a file, and --storage-path names a directory: name another one; comqtt's database is not imported",
        path.display()
    );
    // the store holds clients' messages, so only its owner may read it
    files().create_private_dirs(path).with_context(|| {
        format!(
            "{} cannot be made; let the broker's user write there (under systemd, also with ReadWritePaths), or name another --storage-path",
            path.display()
        )
    })?;
    for name in name(way).into_iter().chain([lock::FILE, REPLICAS]) {
        owner::check(path, &path.join(name))?;
    }
    Lock::take(path)
}

/// An open store that has not been restored to the shards yet.
pub struct Opened {
    engine: Box<dyn Engine>,
    index: StoreIndex,
    /// The lock on the store's directory; `None` for Redis.
    lock: Option<Lock>,
    reserve: Option<Reserve>,
    place: String,
    sync: StorageSync,
    bytes_max: u64,
    /// The clock for expiry times, which continues across restarts.
    pub(crate) calendar: Calendar,
    /// Until when the previous process counts as alive, judged by its last heartbeats (calendar time in ms).
    alive_at_ms: u64,
    /// The node's counters as the previous process left them.
    counters: [u64; PERSISTENT_COUNTERS.len()],
    /// What the restore removed or replayed.
    counts: RestoreCounts,
    /// This node is in a cluster, so the restore loads the tombstones and leaves expired sessions for the shards to end.
    /// Only the cluster knows whether the client began a new session elsewhere before the expiry, in which case the queued
    /// messages are forwarded.
    is_of_cluster: bool,
    /// The number of shards; 0 if the store is opened by a command that has none.
    shards: u8,
    /// The number of earlier starts on this store. An adoption by another node counts as a start too.
    pub(crate) start: u32,
    /// Seeds the hash that assigns client ids to shards. It never changes, because intent records name shards.
    pub(crate) hash_seed: u64,
    /// `memory-max` in bytes; 0 for no limit.
    memory_max: u64,
    limits: PagingLimits,
    queue_limit: QueueLimit,
    /// The queues that the restore has left in the store.
    left: Vec<LeftQueue>,
    /// `None` unless this is the embedded store of a cluster node.
    #[cfg(feature = "full")]
    local: Option<Arc<replicated::Local>>,
    /// `None` for Redis.
    embedded: Option<Embedded>,
    engine_path: Option<EnginePath>,
    reboot: Option<Reboot>,
    /// Why the disk takes no writes. The engine then has only a copy of some rows.
    failure: Option<String>,
}

impl std::fmt::Debug for Opened {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Opened")
            .field("place", &self.place)
            .finish_non_exhaustive()
    }
}

/// Opens the store that the settings name and counts this start. Returns `None` for `storage-way: memory`. `bytes_max`
/// is `store-bytes`, 0 for no limit.
///
/// # Errors
/// When the store cannot be created, opened, read or written: for example, its directory is locked, Redis is
/// unreachable, or this build cannot use its format.
pub fn open<'a>(
    location: impl Into<Location<'a>>,
    bytes_max: u64,
) -> anyhow::Result<Option<Opened>> {
    let location = location.into();
    location.node.map_or(Ok(()), check_engine)?;
    let is_of_cluster = location.node.is_some_and(|node| node.cluster.is_some());
    open_as(location, bytes_max, is_of_cluster).or_else(|error| {
        let failure = read_only::failure_of(&location).ok_or(error)?;
        ensure!(
            !is_of_cluster,
            "the store in {} cannot be written ({failure}), and a cluster node does not start without it; look at the disk",
            location.place()
        );
        let context = format!(
            "the store in {} cannot be written ({failure}), and the broker does not start without its bans; look at the disk",
            location.place()
        );
        let opened = read_only::open(&location, failure);
        opened.map(Some).context(context)
    })
}

/// As [`open`]. Unless the store `may_replicate`, it is cut off from its copies for good.
fn open_as(
    location: Location<'_>,
    bytes_max: u64,
    may_replicate: bool,
) -> anyhow::Result<Option<Opened>> {
    let settings = location.storage;
    if let Some(node) = location.node {
        renamed::warn_of_directories(node, name(settings.way).map(|_| is_store as _));
    }
    if settings.way == StorageWay::Memory {
        return Ok(None);
    }
    let directory = location.directory();
    let names = directory.map_or_else(Vec::new, directories);
    let lock = directory.map(|path| lock(settings.way, path)).transpose()?;
    // release the reserved disk space, because crash recovery and the restore need disk space too
    directory.map(|path| Reserve::new(path, 0).release());
    #[cfg(feature = "full")]
    if let Some((path, node)) = directory.zip(location.node) {
        replacement::finish(path, &node.raft_dir)?;
    }
    let place = location.place();
    let previous = lock
        .as_ref()
        .map_or_else(PreviousRun::default, |lock| lock.previous);
    lock.iter().for_each(Lock::count_start);
    let memory_max = location.memory_max();
    let options = EngineOptions {
        synced: previous.synced && !has_logs(&settings.path),
        // an engine may panic at bytes that it does not check
        checks: previous.crashes > 1 && settings.way == StorageWay::Fjall,
        serves: true,
        budget: Budget::of(memory_max),
    };
    let record = directory.map(|path| Arc::new(Record::open(path)));
    let attempt = || begin_at(&location, options, previous, may_replicate, record.clone());
    let is_damaged = |path| DamageFlag::of(path).reason().is_some();
    let opened = match attempt() {
        Err(_) if directory.is_some_and(is_damaged) => attempt(),
        opened => opened,
    }?;
    if let Some(lock) = &lock {
        let synced = settings.sync == StorageSync::Always;
        lock.begin(synced)
            .with_context(|| format!("the store in {place} cannot be written"))?;
    }
    sync_names(&names)?;
    Ok(Some(Opened {
        lock,
        reserve: directory.map(|path| Reserve::of_store(path, opened.engine.used_bytes())),
        engine_path: name(settings.way).and_then(|name| EnginePath::of(settings.path.join(name))),
        sync: settings.sync,
        bytes_max,
        memory_max,
        ..opened
    }))
}

/// Whether the embedded store has the logs of a cluster node. Those may hold commits that its engine lacks.
pub fn is_replicated(storage: &StorageSettings) -> bool {
    matches!(storage.way, StorageWay::Redb | StorageWay::Fjall) && has_logs(&storage.path)
}

/// The disk space of a node's own store, without its copies of the others. 0 unless the store [`is_replicated`].
pub fn primary_bytes(storage: &StorageSettings) -> u64 {
    if !is_replicated(storage) {
        return 0;
    }
    room::disk_usage(&storage.path).saturating_sub(room::disk_usage(&storage.path.join(REPLICAS)))
}

/// Opens the engine of a locked store, and counts a start. Damage that this finds is dealt with by the next call.
fn begin_at(
    location: &Location<'_>,
    options: EngineOptions,
    previous: PreviousRun,
    may_replicate: bool,
    record: Option<Arc<Record>>,
) -> anyhow::Result<Opened> {
    let (way, path) = (location.storage.way, &location.storage.path);
    let place = location.place();
    if let Some(record) = &record {
        let has_copies = may_replicate && has_logs(path);
        let replace = || aside::replace_if_damaged(way, path, has_copies, record);
        replace()?;
        #[cfg(feature = "full")]
        replicated::take_back(way, path, options).with_context(|| {
            format!("the store in {place} cannot be replaced by the copy from its adopter")
        })?;
        if previous.has_run() && !is_store(path) {
            DamageFlag::of(path).set(&damaged(path, aside::DELETED).to_string());
            replace()?;
        }
    }
    let flag = DamageFlag::of(path);
    let mut engine = location.engine(true, options, &flag)?;
    check_format(&*engine, location)?;
    #[cfg(feature = "full")]
    let mut local = None;
    #[cfg(not(feature = "full"))]
    engine.skip_damaged_messages(true);
    #[cfg(feature = "full")]
    if let Some(record) = &record {
        (engine, local) = replicated::open(engine, location, may_replicate, options.checks, record)
            .with_context(|| {
                format!("the log of the store in {place} cannot be applied; look at the disk and its free space")
            })?;
    }
    // Fence only after the format check, so that a build that cannot use the store does not stop the running broker.
    // Later reads see that broker's final state.
    engine
        .take_over()
        .with_context(|| format!("the store in {place} cannot be written"))?;
    let mut limits = paging::limits(location.memory_max());
    if engine.is_remote() {
        // a commit that Redis loses can be sent again only if it fits into the replay buffer
        limits.unwritten_bytes_max = options.budget.replay_bytes() / 2;
    }
    let embedded = record.map(|record| Embedded {
        way,
        path: path.clone(),
        flag,
        record,
    });
    Ok(Opened {
        #[cfg(feature = "full")]
        local,
        embedded,
        ..begin(engine, &place, previous, limits)?
    })
}

/// For a node that has to begin anew in its cluster: records why, and moves its store out of the way if that has copies.
/// The other nodes adopt its sessions from those.
///
/// # Errors
/// When the store is in use, or its directory cannot be written.
pub fn retire<'a>(location: impl Into<Location<'a>>, damage: &str) -> anyhow::Result<()> {
    let location = location.into();
    let (way, path) = (location.storage.way, &location.storage.path);
    if name(way).is_some() {
        let _lock = lock(way, path)?;
        Record::open(path).found(damage, "this node joins its cluster anew", 0);
        if has_logs(path) {
            aside::retire(way, path)?;
        }
    }
    Ok(())
}

/// Counts a start, migrates an older format, and reads the previous process's clock, heartbeat and counters. The caller has
/// locked or fenced the engine.
fn begin(
    mut engine: Box<dyn Engine>,
    place: &str,
    previous: PreviousRun,
    limits: PagingLimits,
) -> anyhow::Result<Opened> {
    let start = stored_number(&*engine, STARTS)?.unwrap_or(0);
    let hash_seed = match stored_number(&*engine, SEED)? {
        Some(seed) => seed,
        None => corqtt_platform::random::draw()?,
    };
    let (calendar, offset_ms) = calendar::of_store(&*engine)?;
    let alive_at_ms = stored_number(&*engine, ALIVE)?.unwrap_or_else(|| calendar.now_ms());
    // the process may have lived for up to one interval after its last heartbeat, and no session may expire early
    let heartbeat_ms = HEARTBEAT_INTERVAL.as_millis() as u64;
    let alive_at_ms = alive_at_ms.max(calendar.now_ms().min(previous.alive_at_ms + heartbeat_ms));
    let mut counters = [0; PERSISTENT_COUNTERS.len()];
    for (value, name) in counters.iter_mut().zip(PERSISTENT_COUNTERS) {
        *value = stored_number(&*engine, name.as_bytes())?.unwrap_or(0);
    }
    let meta = [
        (FORMAT, rows::FORMAT),
        (STARTS, start + 1),
        (SEED, hash_seed),
        (BOOT_ID, calendar::boot_id()),
        (ORIGIN, calendar.origin_ms),
    ];
    let mut writes = WriteBatch::default();
    for (name, number) in meta {
        writes.set_number(name, number);
    }
    if stored_number(&*engine, FORMAT)?.is_some_and(|format| format < rows::FORMAT) {
        writes.set_number(migrate::MIGRATING, 1);
    }
    let mut index = StoreIndex::open(&*engine)?;
    index.page_bytes = limits.page_bytes_max;
    let reboot = match offset_ms {
        Some(offset_ms) => {
            let fields = [start, calendar.now_ms(), index.newest_stamp, offset_ms];
            let (reboot, rows) = Reboot::record(fields);
            for (name, number) in rows {
                writes.set_number(name, number);
            }
            Some(reboot)
        }
        None => Reboot::stored(&*engine)?,
    };
    let mut idle = IdleStore {
        engine: &mut *engine,
        index: &mut index,
    };
    idle.commit(writes)
        .with_context(|| format!("the store in {place} cannot be written"))?;
    idle.migrate(place).with_context(|| {
        format!("the store in {place} cannot be migrated; make room or run corqtt store check, and the next start goes on")
    })?;
    Ok(Opened {
        engine,
        index,
        lock: None,
        reserve: None,
        place: place.to_owned(),
        sync: StorageSync::Always,
        bytes_max: 0,
        calendar,
        alive_at_ms,
        counts: RestoreCounts::default(),
        is_of_cluster: false,
        shards: 0,
        counters,
        start: u32::try_from(start).context("a store has been started too often")?,
        hash_seed,
        memory_max: 0,
        limits,
        queue_limit: QueueLimit::default(),
        left: Vec::new(),
        #[cfg(feature = "full")]
        local: None,
        embedded: None,
        engine_path: None,
        reboot,
        failure: None,
    })
}
