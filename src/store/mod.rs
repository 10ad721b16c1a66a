// SPDX-License-Identifier: Apache-2.0
//! The stores: what shards must keep, on the disk or in redis before it is acknowledged.
//!
//! ```text
//!   shards ──batches──► writer thread ──► book (operations -> rows) ──► engine (redb, fjall, redis): one commit
//!      ▲                     │
//!      └────── "kept" ───────┘          at a start: engine ──► restore ──operations──► shards
//! ```
//!
//! * One process has a store (`lock`; of redis it is the one that came last), and one thread of it writes.
//! * What a start was given is what was committed: all of a commit or nothing.

mod book;
mod budget;
mod calendar;
mod engine;
mod estate;
mod fjall;
mod journal;
mod key;
mod lock;
pub(crate) mod offline;
mod peers;
mod redb;
mod redis;
mod renamed;
mod reserve;
mod restore;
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
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, SyncSender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use corqtt_port::calendar::Calendar;
use corqtt_port::lane::{self, Sender};
use corqtt_port::store::{Op, Store};
use corqtt_session::Change;
use corqtt_shards::Restored;

use book::{Book, Group};
use budget::Budget;
use calendar::{ALIVE, BOOT, ORIGIN};
pub(crate) use engine::forget_unwritten;
use engine::{Engine, EngineError, Table};
use lock::{Former, Lock, PULSE};
use reserve::{BESIDE_BYTES, RESERVE_BYTES, Reserve};
use restore::{Cleared, Quiet, Take};
use writer::{Handle, Parts, ToWriter, Writer};
pub(crate) use writer::{StoreNumbers, Tell};

use crate::numbers::{LASTING, Lasting};
use crate::redis_client::Cause;
use crate::settings::{RedisSettings, Settings, StorageSettings, StorageSync, StorageWay};
pub(crate) use estate::estates;

/// Where an embedded store is while it is made.
const NEW: &str = "NEW";

/// Rows of [`Table::Meta`], each a number of 64 bits.
const FORMAT: &[u8] = b"format";
const STARTS: &[u8] = b"start";
const SEED: &[u8] = b"seed";

/// The format of a store into which a dump is being loaded.
const UNFINISHED: u64 = 0;

/// Operations that a shard is given at once at a start.
const RESTORED_OPS: usize = 1024;
/// Such portions that wait for a shard at most.
const RESTORED_PORTIONS: usize = 4;

/// Where a store is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Location<'a> {
    storage: &'a StorageSettings,
    /// How redis is reached, and the name of this node.
    redis: Option<(&'a RedisSettings, &'a str)>,
    /// All settings of the node; tests have none.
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
    /// For people.
    fn place(&self) -> String {
        match self.redis {
            Some((redis, _)) if self.storage.way == StorageWay::Redis => redis::place(redis),
            _ => self.storage.path.display().to_string(),
        }
    }

    /// The way to an embedded one.
    fn directory(&self) -> Option<&Path> {
        (self.storage.way != StorageWay::Redis).then_some(&*self.storage.path)
    }

    fn budget(&self) -> Budget {
        let memory_max = |node: &Settings| crate::memory::limit(node.limits.memory_bytes);
        Budget::of(self.node.map_or(0, memory_max))
    }

    /// Connects or opens; `writes`: makes an embedded one where there is none.
    fn engine(&self, writes: bool, care: Care) -> anyhow::Result<Box<dyn Engine>> {
        match (self.storage.way, self.redis) {
            (StorageWay::Redis, Some((settings, node))) => {
                let opened = redis::Redis::open_own(settings, node, writes, care.budget);
                let opened = opened.map_err(|error| {
                    let advice = match error.cause {
                        Cause::Network | Cause::Login => "; start it, see --redis, --redis-user, --redis-pass and redis.tls, or name another --storage-way",
                        _ => "",
                    };
                    anyhow::anyhow!("{} cannot be used as a store: {error}{advice}", self.place())
                })?;
                if care.serves {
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
                open_engine(way, path, care)
            }
        }
    }
}

/// What is known of a store, and wanted, before it is opened.
#[derive(Clone, Copy, Debug, Default)]
struct Care {
    /// Each commit was on the disk before the next one was written.
    synced: bool,
    /// All of it is looked at for damage.
    checks: bool,
    /// A broker opens it, not an offline tool.
    serves: bool,
    budget: Budget,
}

fn open_engine(way: StorageWay, path: &Path, care: Care) -> anyhow::Result<Box<dyn Engine>> {
    let opened: Result<Box<dyn Engine>, EngineError> = match way {
        StorageWay::Redb => {
            redb::Redb::open(path, care.checks, care.budget).map(|engine| Box::new(engine) as _)
        }
        StorageWay::Fjall => {
            fjall::Fjall::open(path, care.synced, care.budget).map(|engine| Box::new(engine) as _)
        }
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

/// What an embedded store of that kind is, below its path.
const fn name(way: StorageWay) -> Option<&'static str> {
    match way {
        StorageWay::Redb => Some(redb::FILE),
        StorageWay::Fjall => Some(fjall::DIRECTORY),
        StorageWay::Memory | StorageWay::Redis => None,
    }
}

/// Whether there is a store of that kind.
fn exists(way: StorageWay, path: &Path) -> bool {
    name(way).is_some_and(|name| path.join(name).exists())
}

/// Whether there is an embedded store of any kind.
fn is_store(path: &Path) -> bool {
    exists(StorageWay::Redb, path) || exists(StorageWay::Fjall, path)
}

/// Makes an empty store. It gets its name when it is whole: one that a crash left half made could not be opened.
fn create(way: StorageWay, path: &Path) -> anyhow::Result<()> {
    let Some(name) = name(way) else { return Ok(()) };
    let new = path.join(NEW);
    if new.exists() {
        std::fs::remove_dir_all(&new)?;
    }
    std::fs::create_dir(&new)?;
    let mut engine = open_engine(way, &new, Care::default())?;
    // one without it has lost its beginning
    let format = rows::FORMAT.to_be_bytes();
    let row = (Table::Meta, FORMAT, Some(&format[..]));
    engine.commit(&mut std::iter::once(row), true)?;
    engine.sync()?;
    drop(engine);
    let (made, name) = (new.join(name), path.join(name));
    // what clients said is nobody else's business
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

/// Fails for a store that a later version has written, and for one that an earlier one left in the middle of its work. Only
/// redis may be new.
fn check_format(engine: &dyn Engine, location: &Location<'_>) -> anyhow::Result<()> {
    let place = location.place();
    match stored_number(engine, FORMAT)? {
        Some(rows::FORMAT) => Ok(()),
        None if location.directory().is_none() => Ok(()),
        None => bail!(
            "the store in {place} has lost its beginning: somebody has emptied or deleted one of its files; put back a copy, or name another --storage-path"
        ),
        Some(rows::FORMER_FORMAT) => {
            let mut is_owed = false;
            engine.scan(Table::Owed, &[], &mut |_, _| {
                is_owed = true;
                ControlFlow::Break(())
            })?;
            ensure!(
                !is_owed,
                "the store in {place} is of an earlier build that was killed: start that one once more, stop it (SIGTERM), then start this one"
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

/// The directories that hold the names of a store's files: its own, and those above it up to the first that was there
/// before.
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

/// A file whose content is synced may still lose its name in a power cut, and with it everything: fsync(2).
fn sync_names(directories: &[PathBuf]) -> anyhow::Result<()> {
    for path in directories {
        File::open(path)
            .and_then(|directory| directory.sync_all())
            .with_context(|| format!("the directory {} cannot be synced", path.display()))?;
    }
    Ok(())
}

/// Makes the directory of an embedded store where there is none, and takes it for this process.
fn lock(way: StorageWay, path: &Path) -> anyhow::Result<Lock> {
    ensure!(
        !path.is_file(),
        "{} is a file, and --storage-path names a directory: name another one; comqtt's database is not imported",
        path.display()
    );
    // what clients said is nobody else's business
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
            log::warn!(path:% = path.display(), way:% = way, other:% = other; "a new store begins beside one of another storage-way, which is not read; corqtt store dump and load move one to the other");
        }
    }
    Ok(lock)
}

/// A store that no shard uses yet.
pub(crate) struct Opened {
    engine: Box<dyn Engine>,
    book: Book,
    /// Of an embedded one.
    lock: Option<Lock>,
    reserve: Option<Reserve>,
    place: String,
    sync: StorageSync,
    bytes_max: u64,
    /// What expires does so by it.
    pub(crate) calendar: Calendar,
    /// When the last process that had it said that it lives (by the calendar, ms).
    alive_at_ms: u64,
    /// What that one had counted.
    lasting: [u64; LASTING.len()],
    /// What was over when it was restored.
    cleared: Cleared,
    /// A session that has expired here may have been stranded before that, which only the cluster knows.
    is_of_cluster: bool,
    /// Starts on this store before this one.
    pub(crate) start: u32,
    /// Keyed hash of client ids: the same in every start, since what is owed is owed to shards.
    pub(crate) hash_seed: u64,
}

impl std::fmt::Debug for Opened {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Opened")
            .field("place", &self.place)
            .finish_non_exhaustive()
    }
}

/// Opens the store that the settings name, and counts this start; `None` for memory. `bytes_max`: what it may take on
/// the disk, 0 for no limit.
///
/// # Errors
/// When its directory cannot be had or another process has it, when redis cannot be reached, when it is of another
/// version, or cannot be read.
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
    // a start writes, too, and so does an engine that mends what a crash has left
    reserve.as_ref().map(Reserve::give_back);
    let place = location.place();
    let former = lock
        .as_ref()
        .map_or_else(Former::default, |lock| lock.former);
    let care = Care {
        synced: former.synced,
        checks: false,
        serves: true,
        budget: location.budget(),
    };
    let mut engine = location.engine(true, care)?;
    check_format(&*engine, &location)?;
    // who can't use it does not end the broker that does; and what is read from here on is what that one left
    engine
        .take_over()
        .with_context(|| format!("the store in {place} cannot be written"))?;
    let opened = begin(engine, &place, former)?;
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
        ..opened
    }))
}

/// Counts a start on an engine that is this process's alone, and reads what the last one left of itself.
fn begin(mut engine: Box<dyn Engine>, place: &str, former: Former) -> anyhow::Result<Opened> {
    let start = stored_number(&*engine, STARTS)?.unwrap_or(0);
    let hash_seed = match stored_number(&*engine, SEED)? {
        Some(seed) => seed,
        None => crate::random::draw()?,
    };
    let calendar = calendar::of_store(&*engine)?;
    let alive_at_ms = stored_number(&*engine, ALIVE)?.unwrap_or_else(|| calendar.now_ms());
    // it may have lived until just before it would have said so again: nobody's session ends early
    let pulse_ms = PULSE.as_millis() as u64;
    let alive_at_ms = alive_at_ms.max(calendar.now_ms().min(former.alive_at_ms + pulse_ms));
    let mut lasting = [0; LASTING.len()];
    for (value, name) in lasting.iter_mut().zip(LASTING) {
        *value = stored_number(&*engine, name.as_bytes())?.unwrap_or(0);
    }
    let numbers = [
        (FORMAT, rows::FORMAT),
        (STARTS, start + 1),
        (SEED, hash_seed),
        (BOOT, calendar::boot()),
        (ORIGIN, calendar.origin_ms),
    ];
    let mut group = Group::default();
    for (name, number) in numbers {
        group.set(Table::Meta, name, number.to_be_bytes().into());
    }
    let mut book = Book::open(&*engine)?;
    Quiet {
        engine: &mut *engine,
        book: &mut book,
    }
    .commit(group)
    .with_context(|| format!("the store in {place} cannot be written"))?;
    Ok(Opened {
        engine,
        book,
        lock: None,
        reserve: None,
        place: place.to_owned(),
        sync: StorageSync::Always,
        bytes_max: 0,
        calendar,
        alive_at_ms,
        cleared: Cleared::default(),
        is_of_cluster: false,
        lasting,
        start: u32::try_from(start).context("a store has been started too often")?,
        hash_seed,
    })
}

impl Opened {
    /// It is the store of these shards, whose names and times go on from its own.
    pub(crate) const fn serve(&mut self, config: &mut corqtt_shards::Config) {
        config.hash_seed = self.hash_seed;
        config.start = self.start;
        config.calendar = self.calendar;
        self.is_of_cluster = config.nodes > 0;
    }

    /// The time of the newest stamp that a retained message in it ever had (ns).
    #[must_use]
    pub(crate) const fn newest_stamp(&self) -> u64 {
        self.book.stamp
    }

    /// Settles what is owed, takes out what is over by `now_ms` (of the calendar), and gives back everything else: each session
    /// with what belongs to it to `each`, and retained messages to `retain`, at the same time.
    ///
    /// # Errors
    /// What those say; when a row can't be read or the disk can't be written.
    pub(crate) fn restore(
        &mut self,
        now_ms: u64,
        each: Take<'_>,
        retain: &mut (dyn FnMut(Op) -> anyhow::Result<()> + Send),
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        let mut cleared = Cleared::default();
        if self.is_of_cluster {
            self.book.keep_tombstones(&*self.engine)?;
        }
        let mut quiet = Quiet {
            engine: &mut *self.engine,
            book: &mut self.book,
        };
        quiet.settle(self.hash_seed, &mut cleared)?;
        let (mut sessions, mut messages, mut retained) = (0_u64, 0_u64, 0_u64);
        let mut each = |op| {
            match &op {
                Op::Session { .. } => sessions += 1,
                Op::Changed {
                    change: Change::Enqueued { .. },
                    ..
                } => messages += 1,
                _ => {}
            }
            each(op)
        };
        let mut retain = |op| {
            let is_value =
                matches!(&op, Op::Retained { message, .. } if !message.payload.is_empty());
            retained += u64::from(is_value);
            retain(op)
        };
        quiet.give_back(
            self.alive_at_ms,
            now_ms,
            !self.is_of_cluster,
            &mut cleared,
            &mut each,
            &mut retain,
        )?;
        if cleared.lost > 0 {
            log::error!(store = self.place, messages = cleared.lost; "the store has lost messages that were in queues");
        }
        if self
            .reserve
            .as_ref()
            .is_some_and(|reserve| !reserve.take(BESIDE_BYTES))
        {
            Reserve::warn_of_none(&self.place);
        }
        let took_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        log::info!(store = self.place, took_ms = took_ms, sessions = sessions, messages = messages, retained = retained, expired_sessions = cleared.sessions, expired_messages = cleared.messages, expired_retained = cleared.retained, settled = cleared.settled; "store is restored");
        self.cleared = cleared;
        Ok(())
    }

    /// Starts the thread. First it gives every shard what is its own, through `restored`, and then it writes.
    /// `owner` says which shard that is; `tell` is how each is answered.
    ///
    /// # Errors
    /// If no thread can be had.
    pub(crate) fn start(
        mut self,
        restored: Vec<ToShard>,
        owner: impl Fn(&str) -> usize + Send + Sync + 'static,
        tell: Vec<Tell>,
    ) -> anyhow::Result<Keeper> {
        let (to, from) = lane::blocking();
        let numbers = Arc::new(StoreNumbers::default());
        let shown = numbers.clone();
        let kept_lasting = self.lasting;
        let lasting = Arc::new(Lasting::new(kept_lasting));
        let counted = lasting.clone();
        let (ends, ended) = mpsc::channel();
        let run = move || {
            let _ends = ends;
            if let Err(error) = self.give_back(restored, owner) {
                let place = self.place;
                log::error!(store = place; "the store cannot be restored: {error:#}; corqtt store check says what is wrong with it");
                panic!("the store in {place} cannot be restored: {error:#}");
            }
            for (to, value) in [
                (&numbers.expired_sessions, self.cleared.sessions),
                (&numbers.expired_messages, self.cleared.messages),
                (&numbers.expired_retained, self.cleared.retained),
            ] {
                to.store(value, Ordering::Relaxed);
            }
            let Self {
                engine,
                book,
                lock,
                reserve,
                place,
                sync,
                bytes_max,
                calendar,
                ..
            } = self;
            let parts = Parts {
                engine,
                book,
                from,
                tell,
                sync,
                bytes_max,
                calendar,
                reserve,
                numbers,
                lasting,
                kept_lasting,
                place,
                lock,
            };
            Writer::new(parts).run();
        };
        let thread = std::thread::Builder::new()
            .name("store".to_owned())
            .spawn(run)
            .context("no thread for the store")?;
        Ok(Keeper {
            to,
            thread,
            ended,
            numbers: shown,
            lasting: counted,
        })
    }

    fn give_back(
        &mut self,
        restored: Vec<ToShard>,
        owner: impl Fn(&str) -> usize + Sync,
    ) -> anyhow::Result<()> {
        let mut sessions = Portions::new(&restored, &owner);
        let mut retained = Portions::new(&restored, &owner);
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
        sessions.finish();
        retained.finish();
        // what reading took would count as what clients hold
        crate::memory::trim();
        Ok(())
    }
}

/// What each shard is given, some of it at once.
struct Portions<'a, F> {
    to: &'a [ToShard],
    owner: &'a F,
    portions: Vec<Vec<Op>>,
}

impl<'a, F: Fn(&str) -> usize> Portions<'a, F> {
    fn new(to: &'a [ToShard], owner: &'a F) -> Self {
        let portions = to.iter().map(|_| Vec::new()).collect();
        Self {
            to,
            owner,
            portions,
        }
    }

    fn push(&mut self, op: Op) {
        let shard = match &op {
            // where its publisher's next messages come behind it
            Op::Posted(parcel) => usize::from(parcel.id.shard),
            op => (self.owner)(whose(op)),
        } % self.portions.len();
        let portion = &mut self.portions[shard];
        portion.push(op);
        if portion.len() >= RESTORED_OPS {
            // a shard that has ended needs nothing
            drop(self.to[shard].send(std::mem::take(portion)));
        }
    }

    fn finish(self) {
        for (shard, portion) in self.to.iter().zip(self.portions) {
            drop(shard.send(portion));
        }
    }
}

/// What decides which shard an operation is for.
fn whose(op: &Op) -> &str {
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
        Op::Tenure(tenure) => &tenure.client_id,
        Op::Retained { message, .. } => &message.topic,
        Op::Owed { .. }
        | Op::Settled { .. }
        | Op::Posted(_)
        | Op::Unposted { .. }
        | Op::Unmarked(_)
        | Op::Marked { .. } => "",
    }
}

/// A store that is written to.
#[derive(Debug)]
pub(crate) struct Keeper {
    to: Sender<ToWriter>,
    thread: JoinHandle<()>,
    /// Disconnected when the thread is over; nothing comes.
    ended: mpsc::Receiver<()>,
    numbers: Arc<StoreNumbers>,
    lasting: Arc<Lasting>,
}

impl Keeper {
    /// A shard's way to it.
    #[must_use]
    pub(crate) fn store(&self, shard: u8) -> Box<dyn Store> {
        Box::new(Handle {
            shard,
            to: self.to.clone(),
        })
    }

    /// What it says of itself.
    #[must_use]
    pub(crate) fn numbers(&self) -> Arc<StoreNumbers> {
        self.numbers.clone()
    }

    /// The node's counters: at first as the last process left them, then what is to be kept of them.
    #[must_use]
    pub(crate) fn lasting(&self) -> Arc<Lasting> {
        self.lasting.clone()
    }

    /// Writes what is left, when all shards have ended; returns when it is on the disk.
    pub(crate) fn stop(self) {
        self.to.push(ToWriter::Stop);
        // a panic of its own has ended the process
        drop(self.thread.join());
    }

    /// Writes what was answered, while shards may still run: what they hand over from now on is neither kept nor answered.
    /// Returns when it is on the disk, or after `longest`.
    pub(crate) fn stop_within(self, longest: Duration) {
        self.to.push(ToWriter::Stop);
        if self.ended.recv_timeout(longest) == Err(mpsc::RecvTimeoutError::Timeout) {
            log::error!("the store has not come to its end: what it was still to write is lost");
        }
    }
}

/// A shard's part of a restored store goes in here.
type ToShard = SyncSender<Vec<Op>>;

/// What shards take their part of a restored store from.
#[must_use]
pub(crate) fn channels(shards: u8) -> (Vec<ToShard>, Vec<Restored>) {
    (0..shards)
        .map(|_| mpsc::sync_channel(RESTORED_PORTIONS))
        .unzip()
}
