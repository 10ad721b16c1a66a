// SPDX-License-Identifier: Apache-2.0
//! The store thread's loop. All batches that arrive during one commit, from any shard, form the next commit.
//!
//! ```text
//!                 ┌──────────────────── a batch arrives ─────────────────────┐
//!                 ▼                                                          │
//!   waiting ──► write batch ──► commit ──► "durable" to each shard in it ────┘
//!      ▲                          │ disk full
//!      └─────── retry ◄───────────┘
//! ```
//!
//! On a full disk, the store frees the space that it had set aside (the reserve) and retries. If the commit still does not
//! fit, the batches that only delete are committed ahead of the others.
//!
//! Unless `storage-sync` is `always`, the batches for redb or for a replicated store are answered before their commit.
//!
//! While the engine is unreachable, the commit with the unknown outcome is retried and later batches wait. After
//! [`OUTAGE_PATIENCE`] the shards are told to refuse what needs the store.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use corqtt_platform::logging::FatalError;
use corqtt_port::calendar::Calendar;
use corqtt_port::kernel::wall_ms;
use corqtt_port::mailbox::{Receiver, Sender};
use corqtt_port::paging::{QueueOp, QueueUsage, ToPager};
use corqtt_port::store::{Answer, Batch};
use corqtt_settings::StorageSync;
use corqtt_topics::ShardId;

use super::calendar::{ALIVE, ALIVE_WALL};
use super::counters::{PERSISTENT_COUNTERS, PersistentCounters};
use super::dropper::Dropper;
use super::engine::{Engine, EngineError, Result, Table};
use super::index::{StoreIndex, WriteBatch, keys_read_by, only_free_space, prefixes_scanned_by};
use super::lock::{HEARTBEAT_INTERVAL, Lock};
use super::metrics::StoreMetrics;
use super::reads::Request;
use super::reserve::{HEADROOM_BYTES, RESERVE_BYTES, Reserve};
use super::rows;
use super::snapshot::{SnapshotRequest, StoreSnapshot};

/// The pause between attempts to commit on a full disk.
const FULL_RETRY: Duration = Duration::from_millis(200);
/// The pause between attempts to commit only deletions, once even those have failed. Each attempt reopens the engine.
const DELETIONS_RETRY: Duration = Duration::from_secs(5);
/// How often an idle store commits a heartbeat, if it has sessions or retained messages.
const ALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The same for a store that another node can adopt. With Redis its commits tell a cut-off node from a dead one.
pub(super) const ADOPTABLE_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the size of a changing store is measured. Writes that may reach `store-bytes` cause an earlier check.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While a store counts as full by `store-bytes`, it is asked to reclaim space once per this many size checks.
const CHECKS_PER_RECLAIM: u32 = 5;
/// A store that has reached `store-bytes` counts as full until it is below this percentage of the limit.
const ROOM_PERCENT: u64 = 95;
/// With `storage-sync: never`, the interval between commits to an engine that syncs every commit.
const NEVER_INTERVAL: Duration = Duration::from_secs(1);
/// For estimating a commit's disk space: an engine may write one page of this size for each changed row, in addition to
/// the row.
const PAGE_BYTES: u64 = 4096;
/// Caps the sum of [`PAGE_BYTES`] over a whole commit, because the rows of one queue share pages.
const PAGES_BYTES_MAX: u64 = RESERVE_BYTES / 2;
/// With more answered but uncommitted operations than this, the commit does not wait for the sync interval.
const DEFERRED_OPS_MAX: usize = 100_000;

/// The first pause before an unreachable engine is tried again. Each failure doubles the pause.
const OUTAGE_RETRY: Duration = Duration::from_millis(100);
const OUTAGE_RETRY_MAX: Duration = Duration::from_secs(1);
/// After an outage of this length, the shards refuse what needs the store.
const OUTAGE_PATIENCE: Duration = Duration::from_secs(10);

/// With debug assertions, an embedded store's index is checked against whole tables once per this many commits.
const COMMITS_PER_INVARIANT_CHECK: u64 = 16;
/// The checks against whole tables are skipped when the store's size and all writes since start add up to more than this,
/// or they would slow down large tests.
const INVARIANT_CHECK_BYTES_MAX: u64 = 1 << 20;

/// With a shard's number, a key in [`Table::Meta`]: the start and, in the low `TOKEN_BITS`, the token of that shard's last
/// batch that renamed a queue.
const RENAMED: &[u8] = b"renamed/";
const TOKEN_BITS: u32 = 40;

/// A message to the store thread.
#[derive(Debug)]
pub(crate) enum ToWriter {
    /// A shard's number and its batch.
    Batch(u8, Batch),
    /// A read of what answered batches have written: commit those, then pass the read on.
    Read(Request, mpsc::Sender<Request>),
    /// A read has failed, which may have closed the engine.
    ReadFailed,
    /// The engine has a request from the cluster.
    Wake,
    /// Commit the answered batches now, and drop the sender after that attempt.
    Flush(mpsc::Sender<()>),
    /// Commit the answered batches now, take a snapshot, and pause.
    Snapshot(SnapshotRequest),
    /// See [`Engine::stop_serving`].
    StopServing,
    /// Commit what is waiting, then end the thread.
    Stop,
}

/// Delivers an answer to one shard.
pub(crate) type AnswerSender = Box<dyn Fn(Answer) + Send>;

/// Whether batches are answered first and committed later. That is how an engine that syncs every commit syncs less often.
pub(super) fn defers_commits(sync: StorageSync, engine: &dyn Engine) -> bool {
    sync != StorageSync::Always && engine.always_syncs()
}

/// The number of operations in `batches`.
fn operations(batches: &[Waiting]) -> usize {
    batches.iter().map(|waiting| waiting.batch.ops.len()).sum()
}

/// A shard's batch that is not committed yet.
#[derive(Debug)]
struct Waiting {
    shard: u8,
    batch: Batch,
    is_answered: bool,
}

/// The retry state while the disk is full.
#[derive(Debug)]
struct Full {
    retry_at: Instant,
    /// When to try a commit of deletions only.
    deletions_at: Instant,
    /// The last commit fitted into the released reserve or into free space in the store's files. New batches are then
    /// tried without a pause.
    fits: bool,
    /// The store's files have so much free space that the shards need not refuse anything.
    has_own_room: bool,
}

/// The retry state while the engine is unreachable.
struct Outage {
    since: Instant,
    retry_at: Instant,
    pause: Duration,
    /// The error that was logged last.
    why: String,
    batches: Vec<Waiting>,
    /// The rows that were sent for `batches`. The engine may or may not have committed them.
    writes: Option<Box<WriteBatch>>,
}

/// A failed commit: the error, its batches, and their rows if those were built.
type NotCommitted = (EngineError, Vec<Waiting>, Option<Box<WriteBatch>>);

pub(crate) struct Writer {
    engine: Box<dyn Engine>,
    index: StoreIndex,
    from: Receiver<ToWriter>,
    answer_senders: Vec<AnswerSender>,
    sync: StorageSync,
    /// `store-bytes`, 0 for no limit.
    bytes_max: u64,
    calendar: Calendar,
    metrics: Arc<StoreMetrics>,
    counters: Arc<PersistentCounters>,
    /// The values of `counters` that the store has.
    stored_counters: [u64; PERSISTENT_COUNTERS.len()],
    /// The store's directory or Redis address, for logs and errors.
    place: String,
    /// The batches for the next commit. Each shard's batches are in order of arrival.
    waiting: Vec<Waiting>,
    dropper: Dropper,
    /// Since when an answered batch or a commit has been waiting for a sync.
    unsynced_since: Option<Instant>,
    committed_at: Instant,
    /// When the last attempt to commit began.
    begun: Instant,
    full: Option<Full>,
    /// The disk space that is set aside, and released while the disk is full. `None` for Redis.
    reserve: Option<Reserve>,
    /// The free space that must remain beside the reserve when it is allocated again.
    headroom_bytes: u64,
    outage: Option<Outage>,
    /// Size checks since the store reached `store-bytes`; `None` before that, and once it is below [`ROOM_PERCENT`] of the
    /// limit.
    checks_above: Option<u32>,
    /// `None` before the first size check.
    size_checked_at: Option<Instant>,
    is_size_current: bool,
    /// The value of `written_bytes` that forces a size check, because the store may have reached its limit by then.
    size_check_at_bytes: u64,
    /// The value of the last [`Answer::Full`] that was sent to the shards.
    reported_full: bool,
    /// The lock file, which takes the heartbeats. `None` for Redis.
    lock: Option<Lock>,
    heartbeat_at: Instant,
    usage: Arc<QueueUsage>,
    pagers: Vec<Sender<ToPager>>,
    is_adoptable: bool,
    /// See [`Opened::start`](super::Opened::start).
    start: u32,
    /// Reads that wait until every answered batch is committed.
    reads: Vec<(Request, mpsc::Sender<Request>)>,
}

/// The arguments of [`Writer::new`].
pub(crate) struct Parts {
    pub(crate) engine: Box<dyn Engine>,
    pub(crate) index: StoreIndex,
    pub(crate) from: Receiver<ToWriter>,
    pub(crate) answer_senders: Vec<AnswerSender>,
    pub(crate) sync: StorageSync,
    pub(crate) bytes_max: u64,
    pub(crate) calendar: Calendar,
    pub(crate) reserve: Option<Reserve>,
    pub(crate) metrics: Arc<StoreMetrics>,
    pub counters: Arc<PersistentCounters>,
    /// The values of `counters` that the store has.
    pub(crate) stored_counters: [u64; PERSISTENT_COUNTERS.len()],
    pub(crate) place: String,
    /// The lock file; `None` for Redis.
    pub(crate) lock: Option<Lock>,
    pub(crate) usage: Arc<QueueUsage>,
    pub(crate) pagers: Vec<Sender<ToPager>>,
    pub(crate) start: u32,
    pub(crate) is_of_cluster: bool,
}

impl Writer {
    pub(crate) fn new(parts: Parts) -> Self {
        Self {
            is_adoptable: parts.is_of_cluster && parts.engine.is_remote(),
            engine: parts.engine,
            index: parts.index,
            from: parts.from,
            answer_senders: parts.answer_senders,
            sync: parts.sync,
            bytes_max: parts.bytes_max,
            calendar: parts.calendar,
            reserve: parts.reserve,
            headroom_bytes: HEADROOM_BYTES,
            metrics: parts.metrics,
            counters: parts.counters,
            stored_counters: parts.stored_counters,
            place: parts.place,
            waiting: Vec::new(),
            dropper: Dropper::default(),
            unsynced_since: None,
            committed_at: Instant::now(),
            begun: Instant::now(),
            full: None,
            outage: None,
            checks_above: None,
            size_checked_at: None,
            is_size_current: false,
            size_check_at_bytes: u64::MAX,
            reported_full: false,
            lock: parts.lock,
            heartbeat_at: Instant::now(),
            usage: parts.usage,
            pagers: parts.pagers,
            start: parts.start,
            reads: Vec::new(),
        }
    }

    /// Runs until [`ToWriter::Stop`]. A broken engine ends the process, since nothing could be made durable any more. If
    /// another node has adopted the store, the process restarts, unless it is stopping.
    pub(crate) fn run(mut self) {
        self.engine.serve();
        self.report_queues();
        if self.engine.is_overdrawn() {
            self.disk_is_full("Redis is at its maxmemory");
        }
        let mut messages = Vec::new();
        loop {
            self.write_heartbeat();
            let wait_time = self.wait_time().min(HEARTBEAT_INTERVAL);
            self.from.wait(&mut messages, Some(wait_time));
            if self.turn(&mut messages) {
                return;
            }
        }
    }

    /// Queues the received batches and does the work that is due. Returns true if the thread is to stop.
    pub(super) fn turn(&mut self, messages: &mut Vec<ToWriter>) -> bool {
        let (mut stops, mut has_read_failed, mut flush) = (false, false, None);
        let mut snapshot = None;
        for message in messages.drain(..) {
            match message {
                ToWriter::Batch(shard, batch) => self.waiting.push(Waiting {
                    shard,
                    batch,
                    is_answered: false,
                }),
                ToWriter::Read(request, to) => self.reads.push((request, to)),
                ToWriter::ReadFailed => has_read_failed = true,
                ToWriter::Wake => {}
                ToWriter::Flush(done) => flush = Some(done),
                ToWriter::Snapshot(request) => snapshot = Some(request),
                ToWriter::StopServing => self.engine.stop_serving(),
                ToWriter::Stop => stops = true,
            }
        }
        let checked = match has_read_failed && !self.engine.is_remote() && self.full.is_none() {
            true => self.reopen_after_read(),
            false => Ok(()),
        };
        let flushes = flush.is_some() || snapshot.is_some();
        if let Err(error) = checked.and_then(|()| self.step(stops, flushes)) {
            if matches!(error, EngineError::Adopted) {
                log::warn!(store = self.place; "another node took this one for dead and adopted its sessions: this process begins anew");
                if stops {
                    return true;
                }
                let error = corqtt_platform::restart::begin_anew();
                log::error!(error:% = error; "cannot restart this process: start it again");
            }
            log::error!(store = self.place, error:% = error; "the store failed, and nothing more can be made durable: check its disk or server and the logs there, then run corqtt store check before the next start");
            let why = format!("the store in {} failed: {error}", self.place);
            std::panic::panic_any(FatalError(why));
        }
        if let Some(request) = snapshot.filter(|_| !stops) {
            request.answer(self.snapshot());
        }
        stops
    }

    fn snapshot(&mut self) -> anyhow::Result<StoreSnapshot> {
        anyhow::ensure!(
            self.outage.is_none(),
            "the store cannot reach Redis or its copies; try again when it does"
        );
        anyhow::ensure!(
            !self.is_stuck() && !self.waiting.iter().any(|waiting| waiting.is_answered),
            "the store has no room for its last changes; free some space"
        );
        Ok(StoreSnapshot {
            rows: self.engine.snapshot()?,
            calendar_ms: self.calendar.now_ms(),
            bytes: self.engine.used_bytes(),
        })
    }

    fn reopen_after_read(&mut self) -> Result<()> {
        if !self.reopen_engine(false)? {
            self.disk_is_full("the store cannot be opened again after a failed read");
        }
        Ok(())
    }

    fn report_queues(&self) {
        let totals = &self.index.queues;
        let limit = self.metrics.queued_bytes_max.load(Ordering::Relaxed);
        let was_near = self.usage.is_near(limit);
        self.usage.set_queued_bytes(totals.bytes());
        if self.usage.is_near(limit) && !was_near {
            for pager in &self.pagers {
                pager.push(ToPager::NearLimit);
            }
        }
        for (metric, value) in [
            (&self.metrics.queued_messages, totals.messages),
            (&self.metrics.queued_bytes, totals.bytes()),
            (&self.metrics.discarded_queues, totals.discarded),
        ] {
            metric.store(value, Ordering::Relaxed);
        }
    }

    /// Whether discarded queues are left. Every commit deletes a part of them, even one without batches.
    const fn has_discarded(&self) -> bool {
        self.index.queues.discarded > 0
    }

    /// Writes a heartbeat to the lock file. After a crash, the last heartbeat decides from when the sessions that were
    /// connected count their expiry.
    fn write_heartbeat(&mut self) {
        if let Some(lock) = &self.lock
            && self.heartbeat_at.elapsed() >= HEARTBEAT_INTERVAL
        {
            let synced = self.sync == StorageSync::Always;
            lock.write_heartbeat(synced, self.calendar.now_ms());
            self.heartbeat_at = Instant::now();
        }
    }

    fn alive_interval(&self) -> Duration {
        if self.is_adoptable || self.engine.group().is_some() {
            ADOPTABLE_ALIVE_INTERVAL
        } else {
            ALIVE_INTERVAL
        }
    }

    /// The time until the next retry, sync, heartbeat commit or size check.
    fn wait_time(&self) -> Duration {
        let now = Instant::now();
        if let Some(outage) = &self.outage {
            return outage.retry_at.saturating_duration_since(now);
        }
        if let Some(full) = &self.full {
            return full.retry_at.saturating_duration_since(now);
        }
        if self.has_discarded() {
            return Duration::ZERO;
        }
        let mut until = self.committed_at + self.alive_interval();
        if let Some(at) = self.sync_at() {
            until = until.min(at);
        }
        if !self.is_size_current {
            until = until.min(
                self.size_checked_at
                    .map_or(now, |at| at + SIZE_CHECK_INTERVAL),
            );
        }
        until.saturating_duration_since(now)
    }

    /// When the answered batches have to be synced; `None` if no sync is pending.
    fn sync_at(&self) -> Option<Instant> {
        let interval = match self.sync {
            StorageSync::Every(interval) => interval,
            StorageSync::Never if self.engine.always_syncs() => NEVER_INTERVAL,
            StorageSync::Always | StorageSync::Never => return None,
        };
        Some(self.unsynced_since? + interval)
    }

    fn step(&mut self, stops: bool, flushes: bool) -> Result<()> {
        let now = Instant::now();
        let is_due = |at: Instant| stops || at <= now;
        if let Some(full) = self.full.as_mut().filter(|_| stops) {
            full.deletions_at = now;
        }
        if let Some(outage) = self.outage.take_if(|outage| is_due(outage.retry_at)) {
            self.reconnect(outage)?;
        }
        if self.outage.is_none()
            && let Err(error) = self.engine.change_group(self.full.is_none())
        {
            self.postpone((error, Vec::new(), None))?;
        }
        match &self.full {
            _ if self.outage.is_some() => {}
            Some(full) if is_due(full.retry_at) => self.retry(now)?,
            Some(full) if full.fits && !self.waiting.is_empty() => self.commit_while_full()?,
            Some(_) => {}
            None => {
                let is_silent = self.committed_at + self.alive_interval() <= now;
                let mut commits = !self.waiting.is_empty();
                if defers_commits(self.sync, &*self.engine) && commits {
                    self.unsynced_since.get_or_insert(now);
                    self.answer_deferred();
                    commits = is_silent
                        || flushes
                        || !self.reads.is_empty()
                        || operations(&self.waiting) > DEFERRED_OPS_MAX
                        || self.sync_at().is_none_or(is_due);
                }
                if commits || self.has_discarded() && !stops {
                    self.commit_waiting()?;
                    if stops && self.full.is_some() {
                        // the reserve has just been released, so a retry may fit
                        self.retry(Instant::now())?;
                    }
                } else if is_silent && self.waiting.is_empty() {
                    self.commit_heartbeat()?;
                }
                // the last commit may have found the disk full or the engine unreachable
                let takes_more = self.full.is_none() && self.outage.is_none();
                if stops && takes_more && self.counters.values() != self.stored_counters {
                    self.commit_meta()?;
                }
            }
        }
        if !self.is_stuck()
            && self.outage.is_none()
            && self.unsynced_since.is_some()
            && (stops || self.sync_at().is_some_and(is_due))
        {
            match self.engine.sync() {
                Ok(()) => self.unsynced_since = None,
                Err(EngineError::Full(why)) => {
                    self.disk_is_full(&why);
                    if stops {
                        // the reserve has just been released, so a retry may fit
                        self.retry(Instant::now())?;
                        if !self.is_stuck() && self.engine.sync().is_ok() {
                            self.unsynced_since = None;
                        }
                    }
                }
                Err(broken) => return Err(broken),
            }
        }
        let unsure = self.outage.iter().flat_map(|outage| &outage.batches);
        if !unsure
            .chain(&self.waiting)
            .any(|waiting| waiting.is_answered)
        {
            for (request, to) in self.reads.drain(..) {
                // the readers end only with the store
                drop(to.send(request));
            }
        }
        let sent = self
            .outage
            .as_ref()
            .map_or(0, |outage| operations(&outage.batches));
        let backlog = operations(&self.waiting) + sent;
        self.metrics
            .backlog
            .store(backlog as u64, Ordering::Relaxed);
        if stops && backlog > 0 {
            log::error!(store = self.place, operations = backlog; "the store accepts no commit at shutdown: the waiting operations are lost");
        }
        self.report_full();
        self.check_size(now)
    }

    fn answer(answer_senders: &[AnswerSender], waiting: &mut Waiting) {
        if !waiting.is_answered
            && let Some(send) = answer_senders.get(usize::from(waiting.shard))
        {
            send(Answer::Kept(waiting.batch.token));
        }
        waiting.is_answered = true;
    }

    fn answer_deferred(&mut self) {
        for waiting in &mut self.waiting {
            Self::answer(&self.answer_senders, waiting);
        }
    }

    /// Commits all waiting batches together. Returns false if the disk is full.
    fn commit_waiting(&mut self) -> Result<bool> {
        let waiting = std::mem::take(&mut self.waiting);
        self.try_commit(waiting)
    }

    /// Applies the operations of `batches` to a new write batch.
    fn build_writes(&self, batches: &[Waiting]) -> Result<WriteBatch> {
        let ops = || batches.iter().flat_map(|waiting| waiting.batch.ops.iter());
        self.engine
            .fetch(&mut ops().filter_map(keys_read_by).flatten())?;
        self.engine
            .fetch_prefixes(ops().filter_map(prefixes_scanned_by).flatten().collect())?;
        let mut writes = match self.full {
            Some(_) => WriteBatch::for_retry(),
            None => WriteBatch::default(),
        };
        let mut edit = self.index.edit(&*self.engine, &mut writes);
        for Waiting { shard, batch, .. } in batches {
            // Renaming a queue twice would lose it, so such a batch leaves a mark. A retry skips what the mark covers.
            let key = [RENAMED, &[*shard]].concat();
            let mark = u64::from(self.start) << TOKEN_BITS | batch.token.0;
            if self.full.is_some()
                && let Some(stored) = self.engine.get(Table::Meta, &key)?
                && rows::number(&stored)? >= mark
            {
                continue;
            }
            edit.apply_all(&batch.ops)?;
            let renames =
                |op: &QueueOp| matches!(op, QueueOp::Detach { .. } | QueueOp::Attach { .. });
            if batch.ops.queue_ops().iter().any(|(_, op)| renames(op)) {
                edit.writes
                    .set(Table::Meta, &key, mark.to_be_bytes().into());
            }
        }
        edit.seal()?;
        Ok(writes)
    }

    /// Tries to reach the engine again and to finish the interrupted commit.
    fn reconnect(&mut self, outage: Outage) -> Result<()> {
        let Outage {
            since,
            pause,
            why: logged,
            batches,
            writes,
            ..
        } = outage;
        let reached = self.engine.ready().and_then(|has_changed| {
            if has_changed {
                self.index.reopen(&*self.engine)?;
            }
            Ok(has_changed)
        });
        let outcome = match reached {
            // the engine's rows may have changed, so the write batch is built again
            Ok(true) => self.commit_batches(batches, None),
            Ok(false) => self.commit_batches(batches, writes),
            Err(error) => Err((error, batches, writes)),
        };
        match outcome {
            Ok(()) => {
                let away_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
                if !self.is_stranded() {
                    log::info!(store = self.place, away_ms = away_ms; "the store is reached again");
                }
                Ok(())
            }
            Err((EngineError::Unreachable(why), batches, writes)) => {
                // a new cause, such as a wrong password, needs the operator's attention
                let level = if why == logged {
                    log::Level::Debug
                } else {
                    log::Level::Error
                };
                log::log!(level, store = self.place, error = why.as_str(); "the store is still not reached");
                // a replicated store waits within its commit
                let pause = match self.engine.group() {
                    Some(_) => pause,
                    None => (pause * 2).min(OUTAGE_RETRY_MAX),
                };
                self.outage = Some(Outage {
                    since,
                    retry_at: Instant::now() + pause,
                    pause,
                    why,
                    batches,
                    writes,
                });
                Ok(())
            }
            Err(other) => {
                let left = self.postpone(other)?;
                self.waiting.splice(0..0, left);
                Ok(())
            }
        }
    }

    /// Handles a failed commit. An outage keeps the batches; a full disk returns them. Any other error is fatal.
    fn postpone(&mut self, (error, batches, writes): NotCommitted) -> Result<Vec<Waiting>> {
        match error {
            EngineError::Unreachable(why) => {
                self.begin_outage(&why, batches, writes);
                Ok(Vec::new())
            }
            EngineError::Full(why) => {
                self.disk_is_full(&why);
                Ok(batches)
            }
            broken @ (EngineError::Broken(_) | EngineError::Adopted) => Err(broken),
        }
    }

    /// Commits `batches`. Returns false if the disk is full.
    fn try_commit(&mut self, batches: Vec<Waiting>) -> Result<bool> {
        let Err(why) = self.commit_batches(batches, None) else {
            return Ok(true);
        };
        let fits = !matches!(why.0, EngineError::Full(_));
        // after a full disk the batches wait again, ahead of newer ones; after an outage `self.outage` holds them
        let left = self.postpone(why)?;
        self.waiting.splice(0..0, left);
        Ok(fits)
    }

    /// Commits `batches` and answers their shards. `writes` holds their rows if an earlier attempt has already sent those.
    fn commit_batches(
        &mut self,
        mut batches: Vec<Waiting>,
        writes: Option<Box<WriteBatch>>,
    ) -> std::result::Result<(), NotCommitted> {
        self.begun = Instant::now();
        let writes = match writes {
            Some(writes) => *writes,
            None => match self.build_writes(&batches) {
                Ok(writes) => writes,
                Err(error) => return Err((error, batches, None)),
            },
        };
        if writes.is_empty() {
            self.index.committed(writes);
        } else if let Err((error, writes)) = self.commit(&batches, writes) {
            return Err((error, batches, Some(writes)));
        }
        // after an outage, the shards must stop refusing before they act on the answers
        self.report_full();
        for waiting in &mut batches {
            Self::answer(&self.answer_senders, waiting);
        }
        let operations = operations(&batches);
        self.dropper.free(batches, operations);
        Ok(())
    }

    fn commit(
        &mut self,
        batches: &[Waiting],
        mut writes: WriteBatch,
    ) -> std::result::Result<(), (EngineError, Box<WriteBatch>)> {
        for (name, now_ms) in [(ALIVE, self.calendar.now_ms()), (ALIVE_WALL, wall_ms())] {
            writes.set(Table::Meta, name, now_ms.to_be_bytes().into());
        }
        let counters = self.counters.values();
        for ((name, value), stored) in PERSISTENT_COUNTERS
            .iter()
            .zip(counters)
            .zip(self.stored_counters)
        {
            if value != stored {
                let value = value.to_be_bytes().into();
                writes.set(Table::Meta, name.as_bytes(), value);
            }
        }
        let durable = self.sync == StorageSync::Always;
        let begun = Instant::now();
        let bytes = writes.bytes();
        let room = self.leaves_room(batches, &writes, bytes);
        let committed = room.and_then(|()| self.engine.commit(&mut writes.rows(), durable));
        if let Err(error) = committed {
            return Err((error, Box::new(writes)));
        }
        let now = Instant::now();
        let counts = [batches.len(), operations(batches), writes.len()];
        self.metrics.committed(counts, bytes, now - begun);
        let was_discarding = self.has_discarded();
        self.index.committed(writes);
        self.report_queues();
        if was_discarding {
            corqtt_shards::crash_point("discard");
        }
        self.stored_counters = counters;
        self.committed_at = now;
        self.is_size_current = false;
        if defers_commits(self.sync, &*self.engine) {
            self.unsynced_since = None;
        } else if !durable {
            self.unsynced_since.get_or_insert(now);
        }
        if cfg!(debug_assertions) {
            self.assert_invariants();
        }
        Ok(())
    }

    /// Called right after a successful commit, when the index and the rows must agree.
    fn assert_invariants(&self) {
        let read = |metric: &AtomicU64| metric.load(Ordering::Relaxed);
        let bytes = read(&self.metrics.used_bytes) + read(&self.metrics.written_bytes);
        if read(&self.metrics.commits).is_multiple_of(COMMITS_PER_INVARIANT_CHECK)
            && bytes <= INVARIANT_CHECK_BYTES_MAX
            && !self.engine.is_remote()
        {
            self.index.assert_matches(&*self.engine);
        }
    }

    /// Fails with `Full` if the commit may not fit while the reserve is allocated. Releasing the reserve early is
    /// cheaper than a failed write, after which the engine has to be reopened and may read all its files.
    fn leaves_room(&mut self, batches: &[Waiting], writes: &WriteBatch, bytes: u64) -> Result<()> {
        let group = self.engine.group();
        let Some(reserve) = self
            .reserve
            .as_ref()
            .filter(|_| group.is_none_or(|of| !of.awaits_commit))
        else {
            return Ok(());
        };
        let pages = (writes.len() as u64 * PAGE_BYTES).min(PAGES_BYTES_MAX);
        let needed = (2 + u64::from(group.is_some())) * bytes + pages;
        // no deletion can overtake an entry that is in the log and does not fit into the engine
        let would_block = || {
            group.is_some()
                && !batches
                    .iter()
                    .all(|waiting| only_free_space(&waiting.batch.ops))
        };
        if reserve.disk_lacks(needed)
            && (self.full.is_none() && reserve.is_allocated() || would_block())
            && reserve.disk_lacks(needed.saturating_sub(self.engine.free_bytes()))
        {
            self.headroom_bytes = needed.clamp(HEADROOM_BYTES, RESERVE_BYTES);
            return Err(EngineError::Full("the disk is nearly full".to_owned()));
        }
        Ok(())
    }

    /// Commits a heartbeat, if the store can be adopted, or has a session or retained message that may expire.
    fn commit_heartbeat(&mut self) -> Result<()> {
        if self.is_adoptable {
            return self.commit_meta();
        }
        self.begun = Instant::now();
        let mut can_expire = false;
        let scanned = [Table::Sessions, Table::Retained]
            .into_iter()
            .try_for_each(|table| {
                self.engine.scan(table, &[], &mut |_, _| {
                    can_expire = true;
                    ControlFlow::Break(())
                })
            });
        self.committed_at = Instant::now();
        match scanned {
            Ok(()) if can_expire => self.commit_meta(),
            Ok(()) => Ok(()),
            Err(error) => self.postpone((error, Vec::new(), None)).map(drop),
        }
    }

    /// Commits only the heartbeat and the node's counters.
    fn commit_meta(&mut self) -> Result<()> {
        self.begun = Instant::now();
        match self.commit(&[], WriteBatch::default()) {
            Ok(()) => Ok(()),
            Err((error, writes)) => self.postpone((error, Vec::new(), Some(writes))).map(drop),
        }
    }

    fn is_stranded(&self) -> bool {
        self.engine.group().is_some_and(|of| of.is_stranded)
    }

    fn begin_outage(&mut self, why: &str, batches: Vec<Waiting>, writes: Option<Box<WriteBatch>>) {
        // when all nodes stop, the last one has no majority
        if !self.is_stranded() {
            log::error!(store = self.place, error = why; "the store cannot be reached: acknowledgements wait, and requests that need the store are refused if the outage lasts");
        }
        let now = Instant::now();
        self.outage = Some(Outage {
            // clients have waited since the failed commit began
            since: self.begun,
            retry_at: now + OUTAGE_RETRY,
            pause: OUTAGE_RETRY,
            why: why.to_owned(),
            batches,
            writes,
        });
    }

    fn disk_is_full(&mut self, why: &str) {
        let now = Instant::now();
        match &mut self.full {
            Some(full) => (full.retry_at, full.fits) = (now + FULL_RETRY, false),
            None => {
                log::error!(store = self.place, error = why; "the store has no room: requests that need the store are refused until space is freed");
                self.engine.revoke_snapshot();
                let had_reserve = self.reserve.as_ref().is_some_and(Reserve::release);
                self.full = Some(Full {
                    retry_at: if had_reserve { now } else { now + FULL_RETRY },
                    deletions_at: now,
                    fits: false,
                    has_own_room: false,
                });
            }
        }
        self.report_full();
    }

    /// Retries on a full disk: first all waiting batches, then those that only free space. Ends the full state once the
    /// batches are committed and there is space for the reserve.
    fn retry(&mut self, now: Instant) -> Result<()> {
        let Some(Full {
            deletions_at, fits, ..
        }) = self.full
        else {
            return Ok(());
        };
        if self.reopen_engine(!fits)? {
            self.commit_while_full()?;
            // heartbeats go on while the disk is full, or a crash would expire connected sessions early
            if !self.is_stuck()
                && self.outage.is_none()
                && self.committed_at + self.alive_interval() <= now
            {
                self.commit_heartbeat()?;
            }
            if !self.is_stuck() && self.waiting.is_empty() && self.regain_reserve() {
                log::info!(store = self.place; "the store has room again");
                self.full = None;
                self.headroom_bytes = HEADROOM_BYTES;
                self.report_full();
                return Ok(());
            }
        }
        // a commit with an unknown outcome must be repeated before any other
        if deletions_at <= now && self.outage.is_none() {
            self.commit_deletions(now)?;
        }
        if let Some(full) = &mut self.full {
            full.retry_at = now + FULL_RETRY;
        }
        Ok(())
    }

    /// Allocates the reserve again, and returns whether the store may leave the full state. On a small disk the reserve
    /// may never fit, so half of the free space in the store's own files counts too.
    fn regain_reserve(&self) -> bool {
        let Some(reserve) = &self.reserve else {
            return !self.engine.is_overdrawn();
        };
        if reserve.allocate(self.headroom_bytes) {
            return true;
        }
        let own_bytes = self.engine.free_bytes() / 2;
        let has_room = !reserve.does_not_fit(self.headroom_bytes, own_bytes);
        if has_room {
            Reserve::warn_of_none(&self.place);
        }
        has_room
    }

    /// Whether the disk is full and the last commit did not fit.
    fn is_stuck(&self) -> bool {
        self.full.as_ref().is_some_and(|full| !full.fits)
    }

    /// Commits the waiting batches on a full disk, and notes whether they fitted.
    fn commit_while_full(&mut self) -> Result<()> {
        let fits = self.commit_waiting()?;
        let own_bytes = if fits { self.engine.free_bytes() } else { 0 };
        if let Some(full) = &mut self.full {
            full.fits = fits;
            // one reserve's worth stays free for operations that are never refused; needing two at first avoids flapping
            let least = if full.has_own_room { 1 } else { 2 };
            full.has_own_room = own_bytes >= least * RESERVE_BYTES;
        }
        Ok(())
    }

    /// Reopens the engine if an error closed it, and returns whether it is usable. With `probes`, a test write must
    /// succeed first.
    fn reopen_engine(&mut self, probes: bool) -> Result<bool> {
        let room = if probes {
            self.engine.probe_space()
        } else {
            Ok(())
        };
        match room.and_then(|()| self.engine.ready()) {
            Ok(was_closed) => {
                if was_closed {
                    // a commit whose sync failed may be on disk after all
                    self.index.reopen(&*self.engine)?;
                }
                Ok(true)
            }
            Err(EngineError::Full(_) | EngineError::Unreachable(_)) => Ok(false),
            Err(broken) => Err(broken),
        }
    }

    fn commit_deletions(&mut self, now: Instant) -> Result<()> {
        // Batches of different shards may be reordered, because a shard that depends on another's batch waits for its
        // answer. But no batch may overtake one of its own shard, or one that has been answered.
        let mut held_up = 0;
        let all = std::mem::take(&mut self.waiting);
        let (deletions, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|waiting| {
            let shard = ShardId(waiting.shard).bit();
            if !only_free_space(&waiting.batch.ops) {
                held_up |= if waiting.is_answered { u64::MAX } else { shard };
            }
            held_up & shard == 0
        });
        self.waiting = others;
        if deletions.is_empty() && !self.has_discarded() {
            return Ok(());
        }
        let fits = if self.reopen_engine(false)? {
            self.try_commit(deletions)?
        } else {
            self.waiting.splice(0..0, deletions);
            false
        };
        if let Some(full) = &mut self.full {
            full.deletions_at = if fits { now } else { now + DELETIONS_RETRY };
        }
        Ok(())
    }

    /// Measures the store's size when that is due, and compares it with `store-bytes`.
    fn check_size(&mut self, now: Instant) -> Result<()> {
        let written = self.metrics.written_bytes.load(Ordering::Relaxed);
        let is_due = self
            .size_checked_at
            .is_none_or(|at| at + SIZE_CHECK_INTERVAL <= now)
            || written >= self.size_check_at_bytes;
        if self.is_size_current || !is_due || self.is_stuck() || self.outage.is_some() {
            return Ok(());
        }
        self.size_checked_at = Some(now);
        self.is_size_current = true;
        let (bytes, used) = (self.engine.bytes(), self.engine.used_bytes());
        self.metrics.bytes.store(bytes, Ordering::Relaxed);
        self.metrics.used_bytes.store(used, Ordering::Relaxed);
        let limit = self.bytes_max;
        if self.checks_above.is_none() && self.engine.has_garbage() {
            // the checks go on until the engine is done
            self.is_size_current = false;
            if let Err(broken @ EngineError::Broken(_)) = self.engine.reclaim_space() {
                return Err(broken);
            }
        }
        if limit == 0 {
            return Ok(());
        }
        let room = u128::from(limit) * u128::from(ROOM_PERCENT) / 100;
        match &mut self.checks_above {
            None if used >= limit => {
                log::warn!(used_bytes = used, limit = limit; "the store has reached store-bytes: requests that need the store are refused");
                self.checks_above = Some(0);
            }
            Some(_) if u128::from(used) < room => {
                log::info!(used_bytes = used, limit = limit; "the store has room again");
                self.checks_above = None;
            }
            Some(checks) => {
                *checks += 1;
                if checks.is_multiple_of(CHECKS_PER_RECLAIM)
                    && let Err(broken @ EngineError::Broken(_)) = self.engine.reclaim_space()
                {
                    return Err(broken);
                }
            }
            None => {}
        }
        // above the limit the checks go on without commits, because compaction frees space in the background
        self.is_size_current &= self.checks_above.is_none();
        self.size_check_at_bytes = match self.checks_above {
            // on the disk rows take up to twice their bytes
            None => written + (limit.saturating_sub(used) / 2).max(limit / 1024),
            Some(_) => u64::MAX,
        };
        self.report_full();
        Ok(())
    }

    fn report_full(&mut self) {
        let is_unreachable = self.outage.is_some();
        self.metrics
            .unreachable
            .store(is_unreachable.into(), Ordering::Relaxed);
        let is_gone =
            |outage: &Outage| outage.since.elapsed() >= OUTAGE_PATIENCE || self.is_stranded();
        let is_full = self.full.as_ref().is_some_and(|full| !full.has_own_room)
            || self.checks_above.is_some()
            || self.engine.group().is_some_and(|of| of.lacks_room)
            || self.outage.as_ref().is_some_and(is_gone);
        if self.reported_full != is_full {
            self.reported_full = is_full;
            self.metrics.full.store(is_full.into(), Ordering::Relaxed);
            for send in &self.answer_senders {
                send(Answer::Full(is_full));
            }
        }
    }
}
