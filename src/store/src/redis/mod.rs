// SPDX-License-Identifier: Apache-2.0
//! The Redis engine: a hash per table, and a sorted set of that hash's keys for ordered scans.
//!
//! ```text
//!   <prefix>:<node>:writer        start, commit, bytes, heir   the writer's epoch, last commit, total size, adoption flag
//!   <prefix>:<node>:<table>       key -> value
//!   <prefix>:<node>:<table>:keys  every key, with score 0
//! ```
//!
//! * A commit is one atomic script. Each new writer raises the epoch (`start`), and the script refuses a commit from
//!   another epoch. That locks out (fences) a process that was taken for dead.
//! * Commits are numbered, and the script ignores a number that is not above the last one. A commit whose answer was
//!   lost can thus be sent again, and a late one from an old connection changes nothing.
//! * If Redis has a lower number than it had confirmed, it has lost commits: it restarted from an older file, or a
//!   lagging replica took over. This process buffers its recent commits and replays them.
//! * Beyond that, durability depends on Redis's `appendonly` and `appendfsync`.

mod connection;
mod pages;
mod reader;
mod scripts;
mod snapshot;
mod survey;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use redis::cmd;

use connection::MasterConnection;
use pages::{Entry, Page, PageCache};
use reader::{Confirmed, RedisReader};
use scripts::{BEGIN_EPOCH, COMMIT, PAGE, RANGES, ROOM, SPANS, TOUCH};
use snapshot::UndoLog;
use survey::Durability;
pub(super) use survey::OtherStore;

use corqtt_port::locks::lock;
use corqtt_redis::{Cause, Connector, Error};
use corqtt_settings::RedisSettings;

use super::budget::Budget;
use super::engine::{
    Each, Engine, EngineError, ROW_BYTES, Reader, Result, Row, Rows, Snapshot, Span, SpanRows,
    Table, key_after, while_prefix,
};
use super::reserve::RESERVE_BYTES;

/// How long `Redis::open_own` waits for a failover of Redis to end, and the pause between its attempts to connect.
const START_PATIENCE: Duration = Duration::from_secs(15);
const START_RETRY: Duration = Duration::from_millis(250);
/// How long replicas may take to confirm a commit (ms).
const REPLICAS_TIMEOUT_MS: u64 = 5_000;
/// The most rows in one page of a scan.
const PAGE_ROWS: usize = 4096;
/// The most rows in a scan's first page after the restore. Most scans then want the few rows of one client.
const FIRST_PAGE_ROWS: usize = 16;
/// The most prefixes that one round trip fetches, and the most rows that it fetches of each.
const PREFIXES_MAX: usize = 4096;
const PREFIX_ROWS: usize = 64;
/// The size limit of one answer: a page of a scan, or a round trip's prefixes. The last row or prefix may exceed it.
const PAGE_BYTES: usize = 1 << 20;
/// A commit's rows are split into script arguments of about this size. Redis accepts at most 512 MiB per argument.
const PART_BYTES: usize = 64 << 20;

/// Rows that were prefetched for the next commit, by table and key or prefix.
type Fetched<T> = RefCell<HashMap<(Table, Vec<u8>), T>>;

/// The latest confirmed commits, buffered for a replay if Redis loses them.
#[derive(Default)]
struct ReplayBuffer {
    /// Each commit's number and packed rows, in ascending order.
    commits: VecDeque<(u64, Vec<Vec<u8>>)>,
    bytes: usize,
    /// The number of the last commit that was dropped from the buffer.
    forgotten: u64,
}

impl ReplayBuffer {
    fn push(&mut self, number: u64, parts: Vec<Vec<u8>>, bytes_max: usize) {
        let bytes = |parts: &[Vec<u8>]| -> usize {
            let parts = parts.iter().map(|part| size_of_val(part) + part.capacity());
            size_of::<(u64, Vec<Vec<u8>>)>() + parts.sum::<usize>()
        };
        self.bytes += bytes(&parts);
        self.commits.push_back((number, parts));
        while self.bytes > bytes_max
            && let Some((number, parts)) = self.commits.pop_front()
        {
            self.bytes -= bytes(&parts);
            self.forgotten = number;
        }
    }
}

pub(crate) struct Redis {
    connection: MasterConnection,
    /// The server's address without credentials, for logs and errors.
    place: String,
    prefix: String,
    /// `<prefix>:<node>`, with which all of this store's keys begin.
    base: String,
    /// The writer key, then each table's hash and sorted set.
    keys: Vec<String>,
    /// The settings of Redis that were last checked for warnings.
    durability: Option<Durability>,
    budget: Budget,
    /// This writer's epoch; 0 for a reader.
    epoch: u64,
    /// The last commit number that is used up in this epoch: confirmed, or refused because Redis was full.
    commits: u64,
    /// The number of the last confirmed commit.
    answered: u64,
    recent: ReplayBuffer,
    /// Lost commits were replayed, so earlier reads may have missed their rows.
    has_stale_reads: Cell<bool>,
    /// Commits may ignore `maxmemory` while all rows together are below this size (bytes), so that clients can connect and
    /// empty their queues. A commit that removes a row may do so at any size. Set at a broker's start and when Redis is
    /// found full; `None` once a probe has found room.
    overdraft: Cell<Option<u64>>,
    used_bytes: Cell<u64>,
    fetched: Fetched<Option<Vec<u8>>>,
    fetched_prefixes: Fetched<Arc<[Entry]>>,
    /// A read cache for the restore and for offline commands; `None` after the restore, and in another node's store.
    pages: RefCell<Option<PageCache>>,
    /// How many replicas must have a commit before it counts as durable.
    replicas: u8,
    /// Commits wait for `replicas`. False during the restore: if its commits are lost, the next restore repeats them.
    serves: bool,
    /// This is the orphaned store of another node.
    is_adopter: bool,
    /// The settings and the node's name, for readers' connections.
    origin: (RedisSettings, String),
    confirmed: Confirmed,
    /// Alive while a snapshot is being read.
    undo_log: Weak<Mutex<UndoLog>>,
}

impl From<Error> for EngineError {
    fn from(error: Error) -> Self {
        match error.cause {
            Cause::Full => Self::Full(error.to_string()),
            Cause::Data => Self::Broken(error.to_string()),
            _ => Self::Unreachable(error.to_string()),
        }
    }
}

/// The address and database of Redis, for logs and errors.
pub(crate) fn place(settings: &RedisSettings) -> String {
    Connector::new(settings).map_or_else(
        |_| "redis".to_owned(),
        |to| format!("redis at {}, database {}", to.place(), to.database()),
    )
}

impl Redis {
    /// Connects to the store of `node`, as a reader.
    pub(crate) fn open(settings: &RedisSettings, node: &str) -> Result<Self> {
        let mut redis = Self::new(settings, node)?;
        redis.connection.connect()?;
        redis.read_used_bytes()?;
        Ok(redis)
    }

    /// Connects to this node's own store, with a cache for reading all of it. Waits while Redis is loading or failing over.
    pub(crate) fn open_own(
        settings: &RedisSettings,
        node: &str,
        writes: bool,
        budget: Budget,
    ) -> std::result::Result<Self, Error> {
        let mut redis = Self::new(settings, node)?;
        redis.budget = budget;
        redis.pages = RefCell::new(Some(PageCache::new(budget.cache_bytes())));
        if writes {
            redis.connection.require_master();
        }
        log::info!(place = redis.place; "connecting to redis service");
        let mut deadline = Instant::now() + START_PATIENCE;
        let mut reported = None;
        let connect = |connection: &mut MasterConnection| {
            connection.connect()?;
            // an epoch that began on a replaced master would be lost with it
            if writes {
                connection.confirm_master()
            } else {
                Ok(())
            }
        };
        while let Err(error) = connect(&mut redis.connection) {
            match error.cause {
                Cause::Loading => deadline = Instant::now() + START_PATIENCE,
                Cause::Replica | Cause::Busy | Cause::Ask(_) if Instant::now() < deadline => {}
                _ => return Err(error),
            }
            if reported.as_ref() != Some(&error.cause) {
                log::warn!(place = redis.place, error:% = error; "waiting for redis");
                reported = Some(error.cause);
            }
            std::thread::sleep(START_RETRY);
        }
        log::info!(place = redis.place; "connected to redis service");
        if writes && redis.replicas > 0 {
            // fail now if Redis denies WAIT, which would later stall every acknowledgement
            let mut wait = cmd("WAIT");
            redis
                .connection
                .ask(|connection| wait.arg(0).arg(1).exec(connection))?;
        }
        redis.read_used_bytes()?;
        redis.warn_of_settings();
        Ok(redis)
    }

    fn new(settings: &RedisSettings, node: &str) -> std::result::Result<Self, Error> {
        let base = format!("{}:{node}", settings.prefix);
        let mut keys = vec![format!("{base}:writer")];
        for table in Table::ALL.map(Table::name) {
            keys.extend([format!("{base}:{table}"), format!("{base}:{table}:keys")]);
        }
        Ok(Self {
            connection: MasterConnection::new(settings, [keys[0].clone(), keys[1].clone()])?,
            place: place(settings),
            prefix: settings.prefix.clone(),
            base,
            keys,
            durability: None,
            budget: Budget::default(),
            epoch: 0,
            commits: 0,
            answered: 0,
            recent: ReplayBuffer::default(),
            has_stale_reads: Cell::new(false),
            overdraft: Cell::new(None),
            used_bytes: Cell::new(0),
            fetched: RefCell::default(),
            fetched_prefixes: RefCell::default(),
            pages: RefCell::new(None),
            replicas: settings.replicas,
            serves: false,
            is_adopter: false,
            origin: (settings.clone(), node.to_owned()),
            confirmed: Confirmed::default(),
            undo_log: Weak::new(),
        })
    }

    fn second_connection(&self) -> Result<RedisReader> {
        Ok(RedisReader {
            redis: Self::new(&self.origin.0, &self.origin.1)?,
            confirmed: self.confirmed.clone(),
        })
    }

    fn read_used_bytes(&self) -> std::result::Result<(), Error> {
        let mut get = cmd("HGET");
        get.arg(self.writer()).arg("bytes");
        let bytes: Option<u64> = self.connection.ask(|connection| get.query(connection))?;
        self.used_bytes.set(bytes.unwrap_or(0));
        Ok(())
    }

    /// Lets the rows grow by `RESERVE_BYTES` regardless of `maxmemory`, unless an overdraft is set already.
    pub(crate) fn allow_overdraft(&self) {
        if self.overdraft.get().is_none() {
            let ceiling = self.used_bytes.get() + RESERVE_BYTES;
            self.overdraft.set(Some(ceiling));
        }
    }

    /// The stores of other node names that a bounded search finds, if this node's store is still empty.
    pub(super) fn others_if_new(&self) -> Vec<OtherStore> {
        if self.used_bytes.get() > 0 {
            return Vec::new();
        }
        let mut others = survey::other_stores(&self.connection, &self.prefix, &self.place);
        others.retain(|other| format!("{}:{}", self.prefix, other.node) != self.base);
        others
    }

    /// Takes the store over from a node that is taken for dead.
    pub(crate) fn adopt(&mut self) -> Result<()> {
        self.is_adopter = true;
        self.begin_epoch()
    }

    fn begin_epoch(&mut self) -> Result<()> {
        self.connection.require_master();
        // the previous writer may have changed anything until now
        self.forget_reads(Table::ALL);
        self.epoch = self
            .connection
            .run(&BEGIN_EPOCH, &self.keys[..1], self.is_adopter)?;
        self.tell_readers();
        Ok(())
    }

    fn tell_readers(&self) {
        *lock(&self.confirmed) = (self.epoch, self.answered);
    }

    /// Drops what was read for a commit, and the cached pages of tables that change.
    fn forget_reads(&mut self, tables: impl IntoIterator<Item = Table>) {
        self.fetched.get_mut().clear();
        self.fetched_prefixes.get_mut().clear();
        if let Some(pages) = self.pages.get_mut() {
            tables.into_iter().for_each(|table| pages.forget(table));
        }
    }

    /// The error for a writer that has been fenced, by an adopter or by another process with the same node name.
    fn fenced(&self) -> Result<EngineError> {
        let writer = self.writer();
        let is_adopted: Option<bool> =
            self.ask(|connection| cmd("HGET").arg(writer).arg("heir").query(connection))?;
        if is_adopted == Some(true) {
            return Ok(EngineError::Adopted);
        }
        Ok(EngineError::Broken(format!(
            "another process has taken over {}* in {}; give each node its own --node-name or redis.prefix",
            self.base, self.place
        )))
    }

    /// Warns of settings of Redis that can lose data, if they have changed. A new master may have other settings.
    fn warn_of_settings(&mut self) {
        let durability = Durability::of(&self.connection);
        if self.connection.is_connected() && self.durability.as_ref() != Some(&durability) {
            durability.warn(&self.place);
            self.durability = Some(durability);
        }
    }

    /// Replays the confirmed commits that Redis has lost, after a restart with `appendfsync everysec` or a failover. Fails
    /// with `Broken` if the buffer does not reach back far enough, or Redis has lost this writer's epoch.
    fn replay_lost_commits(&self) -> Result<()> {
        let (start, held) = self.position()?;
        // a newer epoch has its own commit numbers, and the next commit will find this writer fenced
        if start > self.epoch || start == self.epoch && held >= self.answered {
            return Ok(());
        }
        if start < self.epoch || held < self.recent.forgotten {
            return Err(EngineError::Broken(format!(
                "{} came back without what it had as {}*, or with an older copy than this process can complete; give it its file back, or start the broker again with what is there",
                self.place, self.base
            )));
        }
        let commits = &self.recent.commits;
        let from = commits.partition_point(|(number, _)| *number <= held);
        // the next commit may have been built from reads that missed the lost rows
        self.has_stale_reads.set(true);
        self.fail_snapshot("Redis lost its last commits, as in a failover; try again");
        let mut last = held;
        for (number, parts) in commits.range(from..) {
            self.send(*number, last, true, parts)?;
            last = *number;
        }
        log::warn!(place = self.place, commits = commits.len() - from; "redis had lost its last commits, which were sent again; set appendfsync always there, or redis.replicas, or they are lost if the broker fails together with Redis");
        Ok(())
    }

    /// Sends commit `number`, which Redis applies only if it has commit `after`. Returns the size of all rows in bytes,
    /// or `None` if Redis has another epoch, as after a takeover.
    fn send(
        &self,
        number: u64,
        after: u64,
        overdraws: bool,
        parts: &[Vec<u8>],
    ) -> Result<Option<u64>> {
        let arguments = (self.epoch, number, after, overdraws, parts);
        let bytes: Option<i64> = self.connection.run(&COMMIT, &self.keys, arguments)?;
        if bytes.is_some_and(|bytes| bytes < 0) {
            // reconnecting replays the lost commits
            self.connection.disconnect();
            return Err(EngineError::Unreachable(format!(
                "{} has lost its last commits",
                self.place
            )));
        }
        Ok(bytes.map(i64::unsigned_abs))
    }

    /// Waits until `redis.replicas` replicas have the last commit, so that a failover cannot lose it. Does nothing
    /// during the restore.
    fn await_replicas(&mut self) -> Result<()> {
        if self.replicas == 0 || !self.serves {
            return Ok(());
        }
        let writer = self.writer();
        let mut wait = ::redis::pipe();
        wait.cmd("EVAL").arg(TOUCH).arg(1).arg(writer).ignore();
        wait.cmd("WAIT").arg(self.replicas).arg(REPLICAS_TIMEOUT_MS);
        match self.ask(|connection| wait.query::<(u64,)>(connection)) {
            Ok((have,)) if have >= u64::from(self.replicas) => {
                Ok(self.connection.confirm_master()?)
            }
            Ok((have,)) => {
                // the replicas may follow another master by now
                self.connection.disconnect();
                Err(EngineError::Unreachable(format!(
                    "{have} replicas of {} have what was written, and redis.replicas is {}",
                    self.place, self.replicas
                )))
            }
            // the commit has been applied, and `Full` would claim that nothing changed
            Err(EngineError::Full(why)) => Err(EngineError::Unreachable(why)),
            Err(error) => Err(error),
        }
    }

    /// The epoch and the last commit that Redis has.
    fn position(&self) -> Result<(u64, u64)> {
        let mut query = cmd("HMGET");
        query.arg(self.writer()).arg("start").arg("commit");
        let (start, commit): (Option<u64>, Option<u64>) =
            self.ask(|connection| query.query(connection))?;
        Ok((start.unwrap_or(0), commit.unwrap_or(0)))
    }

    /// Fails while Redis is full. Success ends the overdraft.
    fn probe_room(&self) -> Result<()> {
        let keys = self.keys_of(Table::Meta);
        self.connection.run::<i64>(&ROOM, keys, 0)?;
        self.overdraft.set(None);
        Ok(())
    }

    fn has_overdraft_left(&self) -> bool {
        let ceiling = self.overdraft.get();
        ceiling.is_some_and(|ceiling| self.used_bytes.get() < ceiling)
    }

    fn cached_page(&self, table: Table, key: &[u8]) -> Option<Arc<Page>> {
        self.pages.borrow().as_ref()?.find(table, key)
    }

    /// A page with the rows from `from` on. A page from the cache may begin earlier.
    fn page(&self, table: Table, from: &[u8], rows_max: usize) -> Result<Arc<Page>> {
        if let Some(page) = self.cached_page(table, from) {
            return Ok(page);
        }
        let mut pages = self.pages.borrow_mut();
        let rows_max = if pages.is_some() { PAGE_ROWS } else { rows_max };
        let arguments = ([b"[", from].concat(), rows_max, PAGE_BYTES);
        let rows = entries(self.connection.run(&PAGE, self.keys_of(table), arguments)?);
        let bytes: usize = rows
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum();
        let page = Arc::new(Page {
            from: from.to_vec(),
            is_last: rows.len() < rows_max && bytes < PAGE_BYTES,
            rows,
        });
        if let Some(pages) = pages.as_mut() {
            pages.insert(table, page.clone());
        }
        Ok(page)
    }

    fn writer(&self) -> &str {
        &self.keys[0]
    }

    fn hash(&self, table: Table) -> &str {
        &self.keys_of(table)[0]
    }

    /// The table's hash, and the sorted set of its keys.
    fn keys_of(&self, table: Table) -> &[String] {
        &self.keys[2 * table as usize + 1..][..2]
    }

    fn ask<T>(
        &self,
        question: impl FnOnce(&mut redis::Connection) -> redis::RedisResult<T>,
    ) -> Result<T> {
        Ok(self.connection.ask(question)?)
    }
}

/// Pairs up a script's answer of alternating keys and values.
fn entries(flat: Vec<Vec<u8>>) -> Vec<Entry> {
    let mut flat = flat.into_iter();
    std::iter::from_fn(|| flat.next().zip(flat.next())).collect()
}

/// The upper bound of all keys that begin with `prefix`, in the form of ZRANGEBYLEX.
fn bound_above(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(at) => [b"(", &prefix[..at], &[prefix[at] + 1]].concat(),
        None => b"+".to_vec(),
    }
}

#[cfg(test)]
impl Redis {
    /// Acts as if the connection had broken before the answers to the last `count` commits arrived.
    pub(crate) fn lose_answers(&mut self, count: u64) {
        self.commits -= count;
        self.answered -= count;
        let answered = self.answered;
        let commits = &mut self.recent.commits;
        commits.retain(|(number, _)| *number <= answered);
        self.connection.disconnect();
    }
}

impl Rows for Redis {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let fetched = self.fetched.borrow();
        if !fetched.is_empty()
            && let Some(value) = fetched.get(&(table, key.to_vec()))
        {
            return Ok(value.clone());
        }
        if let Some(page) = self.cached_page(table, key) {
            return Ok(page.value(key));
        }
        // bodies and retained messages are large and read in random order, so a whole page would be wasted
        if self.pages.borrow().is_some() && !matches!(table, Table::Bodies | Table::Retained) {
            return Ok(self.page(table, key, PAGE_ROWS)?.value(key));
        }
        self.ask(|connection| cmd("HGET").arg(self.hash(table)).arg(key).query(connection))
    }

    fn get_all(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        self.ask(|connection| {
            cmd("HMGET")
                .arg(self.hash(table))
                .arg(keys)
                .query(connection)
        })
    }

    fn spans(&self, table: Table, spans: &[Span]) -> Result<Vec<SpanRows>> {
        if spans.is_empty() {
            return Ok(Vec::new());
        }
        let spans = spans.iter().map(|span| {
            // an empty span still ends with the first row from its beginning on
            let keys = [span.from, span.upto.max(span.from), span.end].map(Vec::from);
            (Vec::from(keys), span.bytes_max.max(1), span.has_values)
        });
        let arguments = (ROW_BYTES, spans.collect::<Vec<_>>());
        let found: Vec<Vec<Vec<u8>>> =
            self.connection
                .run(&SPANS, self.keys_of(table), arguments)?;
        Ok(found.into_iter().map(entries).collect())
    }
}

impl Engine for Redis {
    fn ready(&mut self) -> Result<bool> {
        if !self.connection.is_connected() {
            self.forget_reads(Table::ALL);
            self.connection.connect()?;
            if let Err(error) = self.replay_lost_commits() {
                // disconnect, so that the next call tries the replay again
                self.connection.disconnect();
                return Err(error);
            }
            log::debug!(place = self.place; "connected to redis service");
            self.warn_of_settings();
        }
        // unless commits were replayed, Redis has the same rows, and the pending commit can be sent unchanged
        Ok(self.has_stale_reads.get())
    }

    fn take_over(&mut self) -> Result<()> {
        self.begin_epoch()
    }

    fn serve(&mut self) {
        self.serves = true;
        self.pages.take();
        self.connection.watch_master();
    }

    fn probe_space(&self) -> Result<()> {
        // without a connection, leave it to the next commit to find out whether Redis is full
        if self.has_overdraft_left() || !self.connection.is_connected() {
            return Ok(());
        }
        self.probe_room()
    }

    fn is_overdrawn(&self) -> bool {
        self.overdraft.get().is_some() && self.probe_room().is_err()
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, _durable: bool) -> Result<()> {
        let rows: Vec<_> = rows.collect();
        self.save_old_values(&rows)?;
        let (mut packed, mut tables, mut removes) = (Packed::default(), Vec::new(), false);
        for row in rows {
            if tables.last() != Some(&row.0) {
                tables.push(row.0);
            }
            removes |= row.2.is_none();
            packed.push(row);
        }
        self.forget_reads(tables);
        let parts = packed.finish();
        if parts.is_empty() {
            return Ok(());
        }
        self.connection.follow_master()?;
        self.has_stale_reads.set(false);
        let number = self.commits + 1;
        let overdraws = self.has_overdraft_left() || removes && self.overdraft.get().is_some();
        let answer = self.send(number, self.answered, overdraws, &parts);
        if matches!(answer, Err(EngineError::Full(_))) {
            self.allow_overdraft();
            // use up the number: the next commit may have other rows, and this one may still arrive on an old connection
            self.commits = number;
        }
        let Some(bytes) = answer? else {
            // the epoch also differs if Redis has lost data or has become a replica
            self.connection.check()?;
            self.replay_lost_commits()?;
            return Err(self.fenced()?);
        };
        self.await_replicas()?;
        self.commits = number;
        self.answered = number;
        self.tell_readers();
        self.recent.push(number, parts, self.budget.replay_bytes());
        self.used_bytes.set(bytes);
        Ok(())
    }

    fn version(&self) -> Result<Option<(u64, u64)>> {
        self.position().map(Some)
    }

    fn always_syncs(&self) -> bool {
        false
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn fetch(&self, keys: &mut dyn Iterator<Item = (Table, Vec<u8>)>) -> Result<()> {
        let keys: BTreeSet<_> = keys.collect();
        let mut fetched = self.fetched.borrow_mut();
        fetched.clear();
        if keys.is_empty() {
            return Ok(());
        }
        let mut pipe = ::redis::pipe();
        for (table, key) in &keys {
            pipe.cmd("HGET").arg(self.hash(*table)).arg(key);
        }
        let values: Vec<Option<Vec<u8>>> = self.ask(|connection| pipe.query(connection))?;
        fetched.extend(keys.into_iter().zip(values));
        Ok(())
    }

    fn fetch_prefixes(&self, prefixes: Vec<(Table, Vec<u8>)>) -> Result<()> {
        let mut fetched = self.fetched_prefixes.borrow_mut();
        fetched.clear();
        let mut left = prefixes.as_slice();
        while !left.is_empty() {
            let ranges = left.iter().take(PREFIXES_MAX).map(|(table, prefix)| {
                let from = [b"[", prefix.as_slice()].concat();
                (*table as usize, from, bound_above(prefix))
            });
            let arguments = (PREFIX_ROWS, PAGE_BYTES, ranges.collect::<Vec<_>>());
            let found: Vec<Vec<Vec<u8>>> = self.connection.run(&RANGES, &self.keys, arguments)?;
            let (answered, rest) = left.split_at(found.len().clamp(1, left.len()));
            for (prefix, rows) in answered.iter().zip(found.into_iter().map(entries)) {
                // a range that reached the row limit may be incomplete, and is scanned when it is needed
                if rows.len() < PREFIX_ROWS {
                    fetched.insert(prefix.clone(), rows.into());
                }
            }
            left = rest;
        }
        Ok(())
    }

    fn reader(&self) -> Result<Box<dyn Reader>> {
        Ok(Box::new(self.second_connection()?))
    }

    fn snapshot(&mut self) -> Result<Snapshot> {
        self.begin_snapshot()
    }

    fn scan(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        let (mut from, mut rows_max) = (from.to_vec(), FIRST_PAGE_ROWS);
        loop {
            let page = self.page(table, &from, rows_max)?;
            let mut rows = page.rows_from(&from).iter();
            if rows.any(|(key, value)| each(key, value).is_break()) {
                return Ok(());
            }
            let Some((last, _)) = page.rows.last().filter(|_| !page.is_last) else {
                return Ok(());
            };
            from = key_after(last);
            rows_max = PAGE_ROWS.min(rows_max * 4);
        }
    }

    fn scan_prefix(&self, table: Table, prefix: &[u8], each: Each<'_>) -> Result<()> {
        let fetched = self
            .fetched_prefixes
            .borrow()
            .get(&(table, prefix.to_vec()))
            .cloned();
        let Some(rows) = fetched else {
            return self.scan(table, prefix, &mut while_prefix(prefix, each));
        };
        let _ = rows.iter().try_for_each(|(key, value)| each(key, value));
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.used_bytes.get()
    }

    fn used_bytes(&self) -> u64 {
        self.used_bytes.get()
    }
}

/// Packs rows into MessagePack arrays (`array 32`). A row is its table's number, its key, and its value or `false`.
#[derive(Default)]
struct Packed {
    parts: Vec<Vec<u8>>,
    /// The number of rows in the last part, whose array length is written when the part ends.
    rows: u32,
}

impl Packed {
    fn push(&mut self, (table, key, value): Row<'_>) {
        if self
            .parts
            .last()
            .is_none_or(|part| part.len() >= PART_BYTES)
        {
            self.end_part();
            self.parts.push(vec![0xDD, 0, 0, 0, 0]);
        }
        let Some(part) = self.parts.last_mut() else {
            return;
        };
        // MessagePack encodes a number below 128 as itself
        part.push(table as u8);
        push_text(part, key);
        match value {
            Some(value) => push_text(part, value),
            None => part.push(0xC2),
        }
        self.rows += 1;
    }

    fn end_part(&mut self) {
        if let Some(part) = self.parts.last_mut() {
            part[1..5].copy_from_slice(&(self.rows * 3).to_be_bytes());
        }
        self.rows = 0;
    }

    fn finish(mut self) -> Vec<Vec<u8>> {
        self.end_part();
        self.parts
    }
}

fn push_text(part: &mut Vec<u8>, text: &[u8]) {
    part.push(0xDB);
    part.extend_from_slice(&(text.len() as u32).to_be_bytes());
    part.extend_from_slice(text);
}
