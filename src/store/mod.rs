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

mod budget;
mod calendar;
mod check;
mod clear;
mod engine;
mod fjall;
mod index;
mod journal;
mod key;
mod lock;
mod metrics;
mod migrate;
pub(crate) mod offline;
mod orphan;
mod orphan_queues;
mod paging;
mod peers;
mod queues;
mod reads;
mod redb;
mod redis;
mod renamed;
mod reserve;
mod restore;
mod restore_queues;
mod rows;
#[cfg(feature = "doubles")]
#[path = "../../tests/simulation/store.rs"]
pub(crate) mod simulated;
#[cfg(test)]
mod tests;
mod tombstones;
mod writer;

use std::fs::{File, Permissions};
use std::ops::ControlFlow;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use corqtt_port::calendar::Calendar;
use corqtt_port::mailbox::{self, Sender};
use corqtt_port::paging::{PagingLimits, ToPager};
use corqtt_port::store::{Op, Store};
use corqtt_shards::Restored;

use budget::Budget;
use calendar::{ALIVE, BOOT_ID, ORIGIN};
pub(crate) use clear::clear;
pub(crate) use engine::forget_unwritten;
use engine::{Engine, EngineError, Table};
use index::{StoreIndex, WriteBatch};
use lock::{HEARTBEAT_INTERVAL, Lock, PreviousRun};
pub(crate) use metrics::StoreMetrics;
use paging::Pagers;
use reads::PageReader;
use reserve::{HEADROOM_BYTES, RESERVE_BYTES, Reserve};
use restore::{IdleStore, OpSink, RestoreCounts};
use restore_queues::{LeftQueue, QueueRestore};
pub(crate) use writer::AnswerSender;
use writer::{Parts, ToWriter, Writer};

use crate::metrics::{PERSISTENT_COUNTERS, PersistentCounters};
use crate::redis_client::Cause;
use crate::settings::{
    Limit, RedisSettings, Settings, StorageSettings, StorageSync, StorageWay, StoredQueueLimits,
};
pub(crate) use orphan::orphaned_stores;

/// The subdirectory in which an embedded store is built before it is renamed into place.
const NEW: &str = "NEW";

/// Keys in [`Table::Meta`]: the format number, the number of starts and the hash seed. Each value is a big-endian `u64`.
const FORMAT: &[u8] = b"format";
const STARTS: &[u8] = b"start";
const SEED: &[u8] = b"seed";

/// The format number of a store into which a dump has been loaded only in part.
const UNFINISHED: u64 = 0;

/// The most operations in one chunk that a restore sends to a shard.
const RESTORED_OPS: usize = 1024;
/// Chunks that may wait for one shard before the restore blocks.
const RESTORED_CHUNKS: usize = 4;

/// The most threads that read pages, with one per CPU. Several keep a disk busy whose data is not cached.
const READERS_MAX: usize = 4;

/// The settings that say where a store is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Location<'a> {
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
        let memory_max = |node: &Settings| crate::os::memory::limit(node.limits.memory_bytes);
        self.node.map_or(0, memory_max)
    }

    fn budget(&self) -> Budget {
        Budget::of(self.memory_max())
    }

    /// Connects to Redis or opens the embedded store. If `writes`, a missing embedded store is created.
    fn engine(&self, writes: bool, options: EngineOptions) -> anyhow::Result<Box<dyn Engine>> {
        match (self.storage.way, self.redis) {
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
                open_engine(way, path, options)
            }
        }
    }
}

/// How to open an engine.
#[derive(Clone, Copy, Debug, Default)]
struct EngineOptions {
    /// The previous process synced each commit before it wrote the next one.
    synced: bool,
    /// Verify all pages while opening (redb only).
    checks: bool,
    /// The store is opened by a starting broker, not by a `corqtt store` command.
    serves: bool,
    budget: Budget,
}

fn open_engine(
    way: StorageWay,
    path: &Path,
    options: EngineOptions,
) -> anyhow::Result<Box<dyn Engine>> {
    let opened: Result<Box<dyn Engine>, EngineError> = match way {
        StorageWay::Redb => redb::Redb::open(path, options.checks, options.budget)
            .map(|engine| Box::new(engine) as _),
        StorageWay::Fjall => fjall::Fjall::open(path, options.synced, options.budget)
            .map(|engine| Box::new(engine) as _),
        StorageWay::Memory | StorageWay::Redis => {
            bail!("storage-way {way} has no embedded store: name redb or fjall")
        }
    };
    opened.with_context(|| {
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
    name(way).is_some_and(|name| path.join(name).exists())
}

/// Whether there is an embedded store of any kind.
fn is_store(path: &Path) -> bool {
    exists(StorageWay::Redb, path) || exists(StorageWay::Fjall, path)
}

/// Creates an empty store in [`NEW`] and renames it into place, so that a crash cannot leave a half-made store.
fn create(way: StorageWay, path: &Path) -> anyhow::Result<()> {
    let Some(name) = name(way) else { return Ok(()) };
    let new = path.join(NEW);
    if new.exists() {
        std::fs::remove_dir_all(&new)?;
    }
    std::fs::create_dir(&new)?;
    let mut engine = open_engine(way, &new, EngineOptions::default())?;
    // `check_format` takes an embedded store without this row for a damaged one
    let format = rows::FORMAT.to_be_bytes();
    let row = (Table::Meta, FORMAT, Some(&format[..]));
    engine.commit(&mut std::iter::once(row), true)?;
    engine.sync()?;
    drop(engine);
    let (made, name) = (new.join(name), path.join(name));
    // the store holds clients' messages, so only its owner may read it
    let mode = if made.is_dir() { 0o700 } else { 0o600 };
    std::fs::set_permissions(&made, Permissions::from_mode(mode))?;
    sync_names(std::slice::from_ref(&new))?;
    std::fs::rename(made, name)?;
    std::fs::remove_dir(&new)?;
    Ok(())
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
        None => bail!(
            "the store in {place} has lost its beginning: one of its files was emptied or deleted; put back a copy, or name another --storage-path"
        ),
        Some(rows::OLDEST_FORMAT) => {
            let mut has_intents = false;
            engine.scan(Table::Intents, &[], &mut |_, _| {
                has_intents = true;
                ControlFlow::Break(())
            })?;
            ensure!(
                !has_intents,
                "the store in {place} has the previous format and was not closed cleanly: start the previous build once more, stop it (SIGTERM), then start this build"
            );
            Ok(())
        }
        Some(UNFINISHED) => bail!(
            "the store in {place} has only a part of the dump that was loaded into it: delete it, and load the whole dump"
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
        if above.is_dir() {
            break;
        }
    }
    directories
}

/// Syncs directories. Without that, a power cut can lose a synced file together with its directory entry: see fsync(2).
fn sync_names(directories: &[PathBuf]) -> anyhow::Result<()> {
    for path in directories {
        File::open(path)
            .and_then(|directory| directory.sync_all())
            .with_context(|| format!("the directory {} cannot be synced", path.display()))?;
    }
    Ok(())
}

/// Creates the directory of an embedded store if it is missing, and locks it for this process.
fn lock(way: StorageWay, path: &Path) -> anyhow::Result<Lock> {
    ensure!(
        !path.is_file(),
        "{} is a file, and --storage-path names a directory: name another one; comqtt's database is not imported",
        path.display()
    );
    // the store holds clients' messages, so only its owner may read it
    let mut maker = std::fs::DirBuilder::new();
    maker.recursive(true).mode(0o700);
    maker.create(path).with_context(|| {
        format!(
            "{} cannot be made; name another --storage-path",
            path.display()
        )
    })?;
    let lock = Lock::take(path)?;
    for other in [StorageWay::Redb, StorageWay::Fjall] {
        if other != way && exists(other, path) && !exists(way, path) {
            log::warn!(path:% = path.display(), way:% = way, other:% = other; "a new store begins beside one of another storage-way, which is not read; move the data with corqtt store dump and load");
        }
    }
    Ok(lock)
}

/// An open store that has not been restored to the shards yet.
pub(crate) struct Opened {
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
    /// The number of earlier starts on this store. An adoption by another node counts as a start too.
    pub(crate) start: u32,
    /// Seeds the hash that assigns client ids to shards. It never changes, because intent records name shards.
    pub(crate) hash_seed: u64,
    /// `memory-max` in bytes; 0 for no limit.
    memory_max: u64,
    limits: PagingLimits,
    /// The queues that the restore has left in the store.
    left: Vec<LeftQueue>,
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
pub(crate) fn open<'a>(
    location: impl Into<Location<'a>>,
    bytes_max: u64,
) -> anyhow::Result<Option<Opened>> {
    let location = location.into();
    let settings = location.storage;
    if let Some(node) = location.node {
        renamed::warn_of_directories(node, name(settings.way).map(|_| is_store as _));
    }
    if settings.way == StorageWay::Memory {
        return Ok(None);
    }
    let names = location.directory().map_or_else(Vec::new, directories);
    let lock = location.directory().map(|path| lock(settings.way, path));
    let lock = lock.transpose()?;
    let reserve = location.directory();
    let reserve = reserve.map(|path| Reserve::new(path, RESERVE_BYTES));
    // release the reserved disk space, because crash recovery and the restore need disk space too
    reserve.as_ref().map(Reserve::release);
    let place = location.place();
    let previous = lock
        .as_ref()
        .map_or_else(PreviousRun::default, |lock| lock.previous);
    let options = EngineOptions {
        synced: previous.synced,
        checks: false,
        serves: true,
        budget: location.budget(),
    };
    let mut engine = location.engine(true, options)?;
    check_format(&*engine, &location)?;
    // Fence only after the format check, so that a build that cannot use the store does not stop the running broker.
    // Later reads see that broker's final state.
    engine
        .take_over()
        .with_context(|| format!("the store in {place} cannot be written"))?;
    let opened = begin(
        engine,
        &place,
        previous,
        paging::limits(location.memory_max()),
    )?;
    if let Some(lock) = &lock {
        let synced = settings.sync == StorageSync::Always;
        lock.begin(synced)
            .with_context(|| format!("the store in {place} cannot be written"))?;
    }
    sync_names(&names)?;
    Ok(Some(Opened {
        lock,
        reserve,
        sync: settings.sync,
        bytes_max,
        memory_max: location.memory_max(),
        ..opened
    }))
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
        None => crate::os::random::draw()?,
    };
    let calendar = calendar::of_store(&*engine)?;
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
        writes.set(Table::Meta, name, number.to_be_bytes().into());
    }
    if stored_number(&*engine, FORMAT)?.is_some_and(|format| format < rows::FORMAT) {
        writes.set(Table::Meta, migrate::MIGRATING, 1_u64.to_be_bytes().into());
    }
    let mut index = StoreIndex::open(&*engine)?;
    index.page_bytes = limits.page_bytes_max;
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
        counters,
        start: u32::try_from(start).context("a store has been started too often")?,
        hash_seed,
        memory_max: 0,
        limits,
        left: Vec::new(),
    })
}

impl Opened {
    /// Copies the store's hash seed, start count and calendar into the shards' configuration, and notes whether this
    /// node is in a cluster.
    pub(crate) const fn serve(&mut self, config: &mut corqtt_shards::Config) {
        config.hash_seed = self.hash_seed;
        config.start = self.start;
        config.calendar = self.calendar;
        self.is_of_cluster = config.nodes > 0;
    }

    /// Sets the limits of the sessions' queues.
    pub(crate) fn limit_queues(&mut self, limits: StoredQueueLimits) {
        let size = |limit: Option<u64>| limit.map_or(0, |of| usize::try_from(of).unwrap_or(0));
        self.limits.messages_max = size(limits.messages);
        self.limits.bytes_max = size(limits.bytes);
        let derived = match &self.reserve {
            Some(reserve) => reserve
                .free_bytes()
                .map_or(0, |free| (free + self.engine.bytes()) / 2),
            None => self.memory_max,
        };
        self.limits.queued_bytes_max = match limits.node_bytes {
            Limit::Max(bytes) => bytes,
            // a default never trims what is queued already
            Limit::Derived if derived > 0 => derived.max(self.index.queues.bytes()),
            Limit::Derived | Limit::None => 0,
        };
    }

    /// The time of the newest stamp that any retained message in this store has had (ns).
    #[must_use]
    pub(crate) const fn newest_stamp(&self) -> u64 {
        self.index.newest_stamp
    }

    /// Replays the intent records, removes what has expired by `now_ms` (calendar time), and reads everything else
    /// but the long queues.
    /// Retained messages go to `retain`, possibly on another thread; all other operations go to `each`.
    ///
    /// # Errors
    /// When a callback fails, a row cannot be read, a commit fails, or the second thread cannot be spawned.
    pub(crate) fn restore(
        &mut self,
        now_ms: u64,
        each: OpSink<'_>,
        retain: &mut (dyn FnMut(Op) -> anyhow::Result<()> + Send),
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        let mut counts = RestoreCounts::default();
        if self.is_of_cluster {
            self.index.keep_tombstones(&*self.engine)?;
        }
        let mut idle = IdleStore {
            engine: &mut *self.engine,
            index: &mut self.index,
        };
        idle.replay_intents(self.hash_seed, &mut counts)?;
        let (mut sessions, mut retained) = (0_u64, 0_u64);
        let mut each = |op| {
            sessions += u64::from(matches!(op, Op::Session { .. }));
            each(op)
        };
        let mut retain = |op| {
            let is_value =
                matches!(&op, Op::Retained { message, .. } if !message.payload.is_empty());
            retained += u64::from(is_value);
            retain(op)
        };
        let mut queues = QueueRestore::new(&self.place, &self.limits, now_ms);
        let restore_sessions = |idle: &mut IdleStore<'_>| {
            idle.remove_expired(self.alive_at_ms, now_ms, !self.is_of_cluster, &mut counts)?;
            idle.stream_sessions(&mut queues, &mut counts, &mut each)?;
            idle.stream_rest(&mut each)
        };
        counts.retained = idle.restore(now_ms, restore_sessions, &mut retain)?;
        self.left = queues.left;
        let messages = self.index.queues.messages;
        if self
            .reserve
            .as_ref()
            .is_some_and(|reserve| !reserve.allocate(HEADROOM_BYTES))
        {
            Reserve::warn_of_none(&self.place);
        }
        let took_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        log::info!(store = self.place, took_ms = took_ms, sessions = sessions, messages = messages, retained = retained, expired_sessions = counts.sessions, expired_messages = counts.messages, expired_retained = counts.retained, settled = counts.settled; "store is restored");
        self.counts = counts;
        Ok(())
    }

    /// Starts the store thread, which first restores each shard's state through `restored` and then commits batches.
    /// `owner` maps a client id or topic to its shard; `answer_senders` has one entry per shard.
    ///
    /// # Errors
    /// When the thread cannot be spawned.
    pub(crate) fn start(
        mut self,
        restored: Vec<ToShard>,
        owner: impl Fn(&str) -> usize + Send + Sync + 'static,
        answer_senders: Vec<AnswerSender>,
    ) -> anyhow::Result<StoreThread> {
        let (to, from) = mailbox::blocking();
        let metrics = Arc::new(StoreMetrics::default());
        let shown = metrics.clone();
        let defers_commits = self.sync != StorageSync::Always && self.engine.always_syncs();
        let (pagers, requests) = Pagers::new(restored.len(), self.limits, defers_commits)?;
        let (senders, usage, requests) = (
            pagers.senders(),
            pagers.usage(),
            Arc::new(Mutex::new(requests)),
        );
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let readers = if self.engine.is_remote() {
            1
        } else {
            cpus.min(READERS_MAX)
        };
        for _ in 0..readers {
            let reader = PageReader::new(
                self.engine.reader()?,
                pagers.senders(),
                metrics.clone(),
                self.place.clone(),
            );
            let (requests, to) = (requests.clone(), to.clone());
            std::thread::Builder::new()
                .name("store-read".to_owned())
                .spawn(move || reader.run(&requests, || to.push(ToWriter::ReadFailed)))
                .context("cannot start a thread that reads the store")?;
        }
        let stored_counters = self.counters;
        let counters = Arc::new(PersistentCounters::new(stored_counters));
        let counted = counters.clone();
        let (ends, ended) = mpsc::channel();
        let run = move || {
            let _ends = ends;
            if let Err(error) = self.restore_to_shards(restored, &senders, owner) {
                let place = self.place;
                log::error!(store = place; "the store cannot be restored: {error:#}; corqtt store check says what is wrong with it");
                panic!("the store in {place} cannot be restored: {error:#}");
            }
            for (to, value) in [
                (&metrics.expired_sessions, self.counts.sessions),
                (&metrics.expired_messages, self.counts.messages),
                (&metrics.expired_retained, self.counts.retained),
                (&metrics.damaged_rows, self.counts.lost),
                (&metrics.queued_bytes_max, self.limits.queued_bytes_max),
            ] {
                to.store(value, Ordering::Relaxed);
            }
            let Self {
                engine,
                index,
                lock,
                reserve,
                place,
                sync,
                bytes_max,
                calendar,
                start,
                ..
            } = self;
            let parts = Parts {
                engine,
                index,
                from,
                answer_senders,
                sync,
                bytes_max,
                calendar,
                reserve,
                metrics,
                counters,
                stored_counters,
                place,
                lock,
                usage,
                start,
            };
            Writer::new(parts).run();
        };
        let thread = std::thread::Builder::new()
            .name("store".to_owned())
            .spawn(run)
            .context("cannot start the store thread")?;
        Ok(StoreThread {
            to,
            thread,
            ended,
            metrics: shown,
            counters: counted,
            pagers,
        })
    }

    fn restore_to_shards(
        &mut self,
        restored: Vec<ToShard>,
        pagers: &[Sender<ToPager>],
        owner: impl Fn(&str) -> usize + Sync,
    ) -> anyhow::Result<()> {
        let mut sessions = Chunks::new(&restored, &owner);
        let mut retained = Chunks::new(&restored, &owner);
        self.restore(
            self.calendar.now_ms(),
            &mut |op| {
                sessions.push(op);
                Ok(())
            },
            &mut |op| {
                retained.push(op);
                Ok(())
            },
        )?;
        paging::announce(pagers, std::mem::take(&mut self.left), &owner);
        sessions.finish();
        retained.finish();
        // return the restore's freed buffers to the kernel, or they would count towards `memory-max`
        crate::os::memory::trim();
        Ok(())
    }
}

/// Sorts restored operations by shard and sends them in chunks.
struct Chunks<'a, F> {
    to: &'a [ToShard],
    owner: &'a F,
    chunks: Vec<Vec<Op>>,
}

impl<'a, F: Fn(&str) -> usize> Chunks<'a, F> {
    fn new(to: &'a [ToShard], owner: &'a F) -> Self {
        let chunks = to.iter().map(|_| Vec::new()).collect();
        Self { to, owner, chunks }
    }

    fn push(&mut self, op: Op) {
        let shard = match &op {
            // with as many shards as before, an outbox entry returns to the shard that made it, where its publisher's
            // later messages queue behind it
            Op::Posted(entry) => usize::from(entry.id.shard),
            op => (self.owner)(owner_key(op)),
        } % self.chunks.len();
        let chunk = &mut self.chunks[shard];
        chunk.push(op);
        if chunk.len() >= RESTORED_OPS {
            // the send fails only if the shard has ended
            drop(self.to[shard].send(std::mem::take(chunk)));
        }
    }

    fn finish(self) {
        for (shard, chunk) in self.to.iter().zip(self.chunks) {
            drop(shard.send(chunk));
        }
    }
}

/// The client id or topic whose hash picks the shard for a restored operation; empty for intent records, outbox
/// entries and watermarks.
fn owner_key(op: &Op) -> &str {
    match op {
        Op::Session { client_id, .. }
        | Op::Left { client_id, .. }
        | Op::SessionEnded { client_id }
        | Op::Will { client_id, .. }
        | Op::Subscribed { client_id, .. }
        | Op::Unsubscribed { client_id, .. }
        | Op::Changed { client_id, .. }
        | Op::TenureOver { client_id, .. }
        | Op::Ban { client_id, .. } => client_id,
        Op::Tenure(record) => &record.client_id,
        Op::Retained { message, .. } => &message.topic,
        Op::Owed { .. }
        | Op::Settled { .. }
        | Op::Posted(_)
        | Op::Unposted { .. }
        | Op::Unmarked(_)
        | Op::Marked { .. } => "",
    }
}

/// The handle of the running store thread.
#[derive(Debug)]
pub(crate) struct StoreThread {
    to: Sender<ToWriter>,
    thread: JoinHandle<()>,
    /// Carries nothing, and disconnects when the thread ends.
    ended: mpsc::Receiver<()>,
    metrics: Arc<StoreMetrics>,
    counters: Arc<PersistentCounters>,
    pagers: Pagers,
}

impl StoreThread {
    /// The interface through which `shard` sends its batches.
    #[must_use]
    pub(crate) fn store(&self, shard: u8) -> Box<dyn Store> {
        self.pagers.store(shard, self.to.clone())
    }

    /// The shards' mailboxes for pages.
    #[must_use]
    pub(crate) fn pagers(&self) -> Vec<Sender<ToPager>> {
        self.pagers.senders()
    }

    #[must_use]
    pub(crate) fn metrics(&self) -> Arc<StoreMetrics> {
        self.metrics.clone()
    }

    /// The node's counters that survive restarts. They begin with their stored values, and each commit stores their changes.
    #[must_use]
    pub(crate) fn counters(&self) -> Arc<PersistentCounters> {
        self.counters.clone()
    }

    /// Commits the remaining batches and waits until they are on disk. They are lost if the store is unreachable or has
    /// no room for them. All shards must have ended.
    pub(crate) fn stop(self) {
        self.to.push(ToWriter::Stop);
        // a panic in the store thread has already ended the process
        drop(self.thread.join());
    }

    /// Like [`Self::stop`], but shards may still run, and the wait ends after `longest`. Batches that shards send later
    /// may be neither committed nor answered.
    pub(crate) fn stop_within(self, longest: Duration) {
        self.to.push(ToWriter::Stop);
        if self.ended.recv_timeout(longest) == Err(mpsc::RecvTimeoutError::Timeout) {
            log::error!("the store thread did not stop in time: its unwritten changes are lost");
        }
    }
}

/// Sends a shard its chunks of restored operations.
type ToShard = SyncSender<Vec<Op>>;

/// One channel per shard for its restored operations.
#[must_use]
pub(crate) fn channels(shards: u8) -> (Vec<ToShard>, Vec<Restored>) {
    (0..shards)
        .map(|_| mpsc::sync_channel(RESTORED_CHUNKS))
        .unzip()
}
