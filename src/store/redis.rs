// SPDX-License-Identifier: Apache-2.0
//! redis: a hash per table, and beside it a sorted set of its keys, since a hash has no order.
//!
//! ```text
//!   <prefix>:<node>:writer        start, commit, bytes, heir   who writes, and how far that one came
//!   <prefix>:<node>:<table>       key -> value
//!   <prefix>:<node>:<table>:keys  every key, with score 0
//! ```
//!
//! * A commit is one script: all of it or nothing. It is refused for a writer of a lower epoch (`start`), so that a
//!   process which was taken for dead changes nothing any more. A number that is not above the last one is a repeat: a
//!   commit whose answer was lost is sent again, and what an old connection brings late changes nothing.
//! * Where redis has a lower number than it had answered it has lost commits: it came back with an older file, or a
//!   replica that lagged took over. The last ones are still here, and are sent again.
//! * What "kept" means beyond that is up to redis: `appendonly` and `appendfsync`.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use redis::{
    Client, Connection, ConnectionLike, ErrorKind, InfoDict, IntoConnectionInfo, RedisError,
    Script, ServerErrorKind, cmd,
};

use super::engine::{Each, Engine, EngineError, Result, Row, Table};
use crate::settings::RedisSettings;

/// How long a connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an answer may take: of a script with everything that waited, on a redis that writes its file anew. One that takes
/// longer is asked for again, and before clients are refused.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// The same for replicas.
const REPLICAS_TIMEOUT_MS: u64 = 5_000;
/// Rows of one page of a scan at most.
const PAGE_ROWS: usize = 1_000;
/// A page ends with the row that brings it to so many bytes.
const PAGE_BYTES: usize = 1 << 20;
/// An argument of a commit ends with the row that brings it to so many bytes: redis takes 512 MiB for one.
const PART_BYTES: usize = 64 << 20;
/// Commits that were answered are kept for redis up to so many bytes: with `appendfsync everysec` it may lose those of a
/// second or two.
const RECENT_BYTES_MAX: usize = 16 << 20;

/// `KEYS`: the writer's, then hash and keys of each table. `ARGV`: epoch, number of the commit, that of the last one that was
/// answered, rows in one or more MessagePack arrays of table, key and value or false. Answers what all rows take (bytes), -1 if
/// a commit before it is lost, or false if the epoch is over.
const COMMIT: &str = r"
local held = redis.call('HMGET', KEYS[1], 'start', 'commit', 'bytes')
if held[1] ~= ARGV[1] then return false end
local last = tonumber(held[2] or '0')
if last >= tonumber(ARGV[2]) then return held[3] end
if last < tonumber(ARGV[3]) then return -1 end
local bytes = tonumber(held[3] or '0')
for part = 4, #ARGV do
  local rows = cmsgpack.unpack(ARGV[part])
  for at = 1, #rows, 3 do
    local hash, keys = KEYS[2 * rows[at] + 2], KEYS[2 * rows[at] + 3]
    local key, value = rows[at + 1], rows[at + 2]
    local old = redis.call('HSTRLEN', hash, key)
    if old > 0 then bytes = bytes - #key - old end
    if value then
      redis.call('HSET', hash, key, value)
      bytes = bytes + #key + #value
      if old == 0 then redis.call('ZADD', keys, 0, key) end
    else
      redis.call('HDEL', hash, key)
      redis.call('ZREM', keys, key)
    end
  end
end
bytes = string.format('%.0f', bytes)
redis.call('HSET', KEYS[1], 'commit', ARGV[2], 'bytes', bytes)
return bytes
";

/// `KEYS`: the writer's. Writes something, since replicas are awaited only for what a connection wrote, and a repeated commit
/// writes nothing. A script that began with a deletion goes on however full the memory is.
const TOUCH: &str = r"
redis.call('HDEL', KEYS[1], 'awaited')
return redis.call('HSET', KEYS[1], 'awaited', 1)
";

/// `KEYS`: hash and keys of a table. `ARGV`: the first key in the form of ZRANGEBYLEX, rows and bytes of a page at most.
/// Answers keys and values in turn.
const PAGE: &str = r"
local found, bytes = {}, 0
for _, key in ipairs(redis.call('ZRANGEBYLEX', KEYS[2], ARGV[1], '+', 'LIMIT', 0, ARGV[2])) do
  local value = redis.call('HGET', KEYS[1], key) or ''
  found[#found + 1] = key
  found[#found + 1] = value
  bytes = bytes + #key + #value
  if bytes >= tonumber(ARGV[3]) then break end
end
return found
";

type Fetched = HashMap<(Table, Vec<u8>), Option<Vec<u8>>>;

/// Commits that were answered.
#[derive(Default)]
struct Recent {
    /// The number of each, and its rows as they were sent; ascending.
    commits: VecDeque<(u64, Vec<Vec<u8>>)>,
    bytes: usize,
    /// The last one that is not among them any more.
    forgotten: u64,
}

impl Recent {
    fn push(&mut self, number: u64, parts: Vec<Vec<u8>>) {
        let bytes = |parts: &[Vec<u8>]| -> usize {
            let parts = parts.iter().map(|part| size_of_val(part) + part.capacity());
            size_of::<(u64, Vec<Vec<u8>>)>() + parts.sum::<usize>()
        };
        self.bytes += bytes(&parts);
        self.commits.push_back((number, parts));
        while self.bytes > RECENT_BYTES_MAX
            && let Some((number, parts)) = self.commits.pop_front()
        {
            self.bytes -= bytes(&parts);
            self.forgotten = number;
        }
    }
}

pub(crate) struct Redis {
    client: Client,
    /// Where it is, without what is secret.
    place: String,
    /// All of this node's keys begin so.
    base: String,
    /// The names of hash and keys of each table.
    tables: [(String, String); Table::ALL.len()],
    commit: Script,
    page: Script,
    /// `None` after an error.
    link: RefCell<Option<Connection>>,
    /// The epoch of this writer; 0: it only reads.
    start: u64,
    /// Commits that were answered, or refused.
    commits: u64,
    /// The number of the last one that was answered.
    answered: u64,
    recent: Recent,
    /// What was read for the last one may have been without what redis had lost.
    is_misled: Cell<bool>,
    /// The last one was refused: there was no room.
    no_room: bool,
    used_bytes: Cell<u64>,
    fetched: RefCell<Fetched>,
    /// So many replicas have a commit before clients are told.
    replicas: u8,
    /// They are: what a start does it does again.
    serves: bool,
    /// It is another node's.
    is_heir: bool,
}

/// Another one is the master now.
fn is_demoted(error: &RedisError) -> bool {
    error.code() == Some("READONLY") || error.to_string().contains("READONLY ")
}

impl From<RedisError> for EngineError {
    fn from(error: RedisError) -> Self {
        let text = error.to_string();
        // older ones say it in the text of a script's error
        let says = |code| error.code() == Some(code) || text.contains(&format!("{code} "));
        match error.kind() {
            _ if says("OOM") || says("MISCONF") => Self::Full(text),
            _ if is_demoted(&error) => Self::Away(text),
            ErrorKind::InvalidClientConfig
            | ErrorKind::Client
            | ErrorKind::UnexpectedReturnType => Self::Broken(text),
            ErrorKind::Server(ServerErrorKind::ResponseError)
                if text.contains("WRONGTYPE") || text.contains("user_script") =>
            {
                Self::Broken(text)
            }
            _ => Self::Away(text),
        }
    }
}

/// Where a redis of these settings is, for people.
pub(crate) fn place(settings: &RedisSettings) -> String {
    match client(settings) {
        Ok(client) => {
            let info = client.get_connection_info();
            format!(
                "redis at {}, database {}",
                info.addr(),
                info.redis_settings().db()
            )
        }
        Err(_) => "redis".to_owned(),
    }
}

pub(crate) fn client(settings: &RedisSettings) -> redis::RedisResult<Client> {
    let address = settings.address.expose();
    let is_url = address.contains("://");
    let info = if is_url {
        address.into_connection_info()?
    } else {
        format!("redis://{address}").into_connection_info()?
    };
    let mut how = info.redis_settings().clone();
    // what a URL names itself counts
    if how.username().is_none()
        && let Some(username) = &settings.username
    {
        how = how.set_username(username);
    }
    if how.password().is_none()
        && let Some(password) = &settings.password
    {
        how = how.set_password(password.expose());
    }
    if how.db() == 0 {
        how = how.set_db(i64::from(settings.database));
    }
    let tcp = info.tcp_settings().clone().set_nodelay(true);
    Client::open(info.set_redis_settings(how).set_tcp_settings(tcp))
}

impl Redis {
    /// Connects to the store of that node, to read.
    pub(crate) fn open(settings: &RedisSettings, node: &str) -> Result<Self> {
        let base = format!("{}:{node}", settings.prefix);
        let names = |table: Table| {
            let hash = format!("{base}:{}", table.name());
            let keys = format!("{hash}:keys");
            (hash, keys)
        };
        let redis = Self {
            client: client(settings)?,
            place: place(settings),
            tables: Table::ALL.map(names),
            base,
            commit: Script::new(COMMIT),
            page: Script::new(PAGE),
            link: RefCell::new(None),
            start: 0,
            commits: 0,
            answered: 0,
            recent: Recent::default(),
            is_misled: Cell::new(false),
            no_room: false,
            used_bytes: Cell::new(0),
            fetched: RefCell::default(),
            replicas: settings.replicas,
            serves: false,
            is_heir: false,
        };
        redis.connect()?;
        redis.warn_of_loss();
        redis.warn_of_eviction();
        let writer = redis.writer();
        let bytes: Option<u64> =
            redis.ask(|link| cmd("HGET").arg(&writer).arg("bytes").query(link))?;
        redis.used_bytes.set(bytes.unwrap_or(0));
        Ok(redis)
    }

    /// Takes it over from a node that is taken for dead.
    pub(crate) fn inherit(&mut self) -> Result<()> {
        self.is_heir = true;
        self.begin_epoch()
    }

    fn begin_epoch(&mut self) -> Result<()> {
        let writer = self.writer();
        // the numbers of commits begin anew with each epoch
        let mut take_over = ::redis::pipe();
        take_over
            .atomic()
            .cmd("HINCRBY")
            .arg(&writer)
            .arg("start")
            .arg(1);
        take_over.cmd("HDEL").arg(&writer).arg("commit").ignore();
        take_over
            .cmd("HSET")
            .arg(&writer)
            .arg("heir")
            .arg(self.is_heir)
            .ignore();
        (self.start,) = self.ask(|link| take_over.query(link))?;
        Ok(())
    }

    /// Why this writer's epoch is over.
    fn fenced(&self) -> Result<EngineError> {
        let writer = self.writer();
        let heir: Option<bool> =
            self.ask(|link| cmd("HGET").arg(&writer).arg("heir").query(link))?;
        if heir == Some(true) {
            return Ok(EngineError::Inherited);
        }
        Ok(EngineError::Broken(format!(
            "another process has taken over {}* in {}; give each node its own --node-name or redis.prefix",
            self.base, self.place
        )))
    }

    fn connect(&self) -> Result<()> {
        log::info!(place = self.place; "connecting to redis service");
        let mut link = self.client.get_connection_with_timeout(CONNECT_TIMEOUT)?;
        link.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        link.set_write_timeout(Some(ANSWER_TIMEOUT))?;
        // who does not know the password is told so for a small command only; one who may not ask has shown it
        if let Err(error) = cmd("PING").query::<String>(&mut link)
            && error.to_string().contains("NOAUTH")
        {
            return Err(error.into());
        }
        *self.link.borrow_mut() = Some(link);
        log::info!(place = self.place; "connected to redis service");
        Ok(())
    }

    /// A setting of redis; `None` where it has none of that name, or may not be asked.
    fn setting(&self, name: &str) -> Option<String> {
        let answer = self.ask(|link| {
            cmd("CONFIG")
                .arg("GET")
                .arg(name)
                .query::<HashMap<String, String>>(link)
        });
        answer.ok()?.remove(name)
    }

    /// What is acknowledged is as safe as redis makes it.
    fn warn_of_loss(&self) {
        if self
            .setting("appendonly")
            .is_some_and(|value| value == "no")
        {
            log::warn!(place = self.place; "redis has no append-only file: what is acknowledged is lost when it ends; set appendonly yes there, and appendfsync always for what a power cut may not take either");
        }
    }

    /// With some settings it throws away whole tables where its memory is full.
    fn warn_of_eviction(&self) {
        let policy = self.setting("maxmemory-policy");
        if let Some(policy) = policy.filter(|policy| policy.starts_with("allkeys")) {
            log::error!(place = self.place, policy = policy; "redis may throw sessions and messages away when its memory is full; set maxmemory-policy noeviction there");
        }
    }

    /// Looks whether it still has what it had answered: with `appendfsync everysec` it may come back without, and so may a
    /// replica take over. What it lacks it gets again.
    fn look_for_loss(&self) -> Result<()> {
        let writer = self.writer();
        let (start, held): (Option<u64>, Option<u64>) = self.ask(|link| {
            let mut look = cmd("HMGET");
            look.arg(&writer).arg("start").arg("commit").query(link)
        })?;
        let (start, held) = (start.unwrap_or(0), held.unwrap_or(0));
        // the numbers of another writer say nothing, and the next commit is refused
        if start > self.start || start == self.start && held >= self.answered {
            return Ok(());
        }
        if start < self.start || held < self.recent.forgotten {
            return Err(EngineError::Broken(format!(
                "{} came back without what it had as {}*, or with an older copy than this process can complete; give it its file back, or start the broker again with what is there",
                self.place, self.base
            )));
        }
        let commits = &self.recent.commits;
        let from = commits.partition_point(|(number, _)| *number <= held);
        // what was read for the next one may have been without them
        self.is_misled.set(true);
        let mut last = held;
        for (number, parts) in commits.range(from..) {
            self.send(*number, last, parts)?;
            last = *number;
        }
        log::warn!(place = self.place, commits = commits.len() - from; "redis had lost what it had taken last, and was given it again; set appendfsync always there, or redis.replicas, or it is gone when the broker ends with it");
        Ok(())
    }

    /// Sends a commit behind the one with the number `after`. Answers what all rows take (bytes); `None`: another process writes
    /// now.
    fn send(&self, number: u64, after: u64, parts: &[Vec<u8>]) -> Result<Option<u64>> {
        let mut call = self.commit.key(self.writer());
        for table in Table::ALL {
            call.key(self.hash(table)).key(self.keys(table));
        }
        call.arg(self.start).arg(number).arg(after);
        for part in parts {
            call.arg(part);
        }
        let bytes = self.ask(|link| call.invoke::<Option<i64>>(link))?;
        if bytes.is_some_and(|bytes| bytes < 0) {
            // it is completed when it is reached again
            *self.link.borrow_mut() = None;
            return Err(EngineError::Away(format!(
                "{} has lost what it had taken last",
                self.place
            )));
        }
        Ok(bytes.map(i64::unsigned_abs))
    }

    /// A replica that takes over has what was acknowledged only if it had it by then.
    fn await_replicas(&self) -> Result<()> {
        if self.replicas == 0 || !self.serves {
            return Ok(());
        }
        let writer = self.writer();
        let mut wait = ::redis::pipe();
        wait.cmd("EVAL").arg(TOUCH).arg(1).arg(&writer).ignore();
        wait.cmd("WAIT").arg(self.replicas).arg(REPLICAS_TIMEOUT_MS);
        match self.ask(|link| wait.query::<(u64,)>(link)) {
            Ok((have,)) if have >= u64::from(self.replicas) => Ok(()),
            Ok((have,)) => Err(EngineError::Away(format!(
                "{have} replicas of {} have what was written, and redis.replicas is {}",
                self.place, self.replicas
            ))),
            // the commit is there, whatever this says
            Err(EngineError::Full(why)) => Err(EngineError::Away(why)),
            Err(error) => Err(error),
        }
    }

    fn writer(&self) -> String {
        format!("{}:writer", self.base)
    }

    fn hash(&self, table: Table) -> &str {
        &self.tables[table as usize].0
    }

    fn keys(&self, table: Table) -> &str {
        &self.tables[table as usize].1
    }

    /// Asks redis. A connection that failed is not used again: an answer may still be on its way.
    fn ask<T>(&self, question: impl FnOnce(&mut Connection) -> redis::RedisResult<T>) -> Result<T> {
        let mut link = self.link.borrow_mut();
        let Some(open) = link.as_mut() else {
            return Err(EngineError::Away(format!(
                "{} is not connected",
                self.place
            )));
        };
        let answer = question(open);
        if let Err(error) = &answer
            && (error.is_unrecoverable_error()
                || error.is_timeout()
                || is_demoted(error)
                || !open.is_open())
        {
            *link = None;
        }
        Ok(answer?)
    }
}

#[cfg(test)]
impl Redis {
    /// As if the connection had broken between the last commits and their answers.
    pub(crate) fn lose_answers(&mut self, count: u64) {
        self.commits -= count;
        self.answered -= count;
        let answered = self.answered;
        let commits = &mut self.recent.commits;
        commits.retain(|(number, _)| *number <= answered);
        *self.link.get_mut() = None;
    }
}

impl Engine for Redis {
    fn ready(&mut self) -> Result<bool> {
        if self.link.get_mut().is_none() {
            self.connect()?;
            if let Err(error) = self.look_for_loss() {
                // it still reads its file, say: to be asked again
                *self.link.get_mut() = None;
                return Err(error);
            }
        }
        // mostly nothing has to be read again: it has what it had, and what was sent is sent once more
        Ok(self.is_misled.get())
    }

    fn take_over(&mut self) -> Result<()> {
        self.begin_epoch()
    }

    fn serve(&mut self) {
        self.serves = true;
    }

    fn room(&self) -> Result<()> {
        if !self.no_room {
            return Ok(());
        }
        // who may not ask finds out with the next commit
        let memory = self.ask(|link| cmd("INFO").arg("memory").query::<InfoDict>(link));
        let memory = memory.ok();
        let number = |name| memory.as_ref()?.get::<u64>(name);
        match (number("used_memory"), number("maxmemory")) {
            (Some(used), Some(limit)) if limit > 0 && used >= limit => Err(EngineError::Full(
                format!("redis has {used} bytes, its maxmemory is {limit}"),
            )),
            _ => Ok(()),
        }
    }

    fn commit(&mut self, rows: &mut dyn Iterator<Item = Row<'_>>, _durable: bool) -> Result<()> {
        self.fetched.get_mut().clear();
        let mut packed = Packed::default();
        if self.no_room {
            // what gives room back has to be the first, or redis refuses it with the rest
            let rows: Vec<Row<'_>> = rows.collect();
            let (removed, set): (Vec<_>, Vec<_>) =
                rows.into_iter().partition(|row| row.2.is_none());
            removed
                .into_iter()
                .chain(set)
                .for_each(|row| packed.push(row));
        } else {
            rows.for_each(|row| packed.push(row));
        }
        let parts = packed.finish();
        if parts.is_empty() {
            return Ok(());
        }
        self.is_misled.set(false);
        let number = self.commits + 1;
        let answer = self.send(number, self.answered, &parts);
        self.no_room = matches!(answer, Err(EngineError::Full(_)));
        if self.no_room {
            // what is sent instead may be something else, and an old connection may still bring this
            self.commits = number;
        }
        let Some(bytes) = answer? else {
            // or it is another redis than before
            self.look_for_loss()?;
            return Err(self.fenced()?);
        };
        self.await_replicas()?;
        self.commits = number;
        self.answered = number;
        self.recent.push(number, parts);
        self.used_bytes.set(bytes);
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        Ok(())
    }

    fn version(&self) -> Result<Option<(u64, u64)>> {
        let writer = self.writer();
        let (start, commit): (Option<u64>, Option<u64>) = self.ask(|link| {
            let mut look = cmd("HMGET");
            look.arg(&writer).arg("start").arg("commit").query(link)
        })?;
        Ok(Some((start.unwrap_or(0), commit.unwrap_or(0))))
    }

    fn always_syncs(&self) -> bool {
        false
    }

    fn fetch(&self, keys: Vec<(Table, Vec<u8>)>) -> Result<()> {
        let mut fetched = self.fetched.borrow_mut();
        fetched.clear();
        if keys.is_empty() {
            return Ok(());
        }
        let mut pipe = ::redis::pipe();
        for (table, key) in &keys {
            pipe.cmd("HGET").arg(self.hash(*table)).arg(key);
        }
        let values: Vec<Option<Vec<u8>>> = self.ask(|link| pipe.query(link))?;
        fetched.extend(keys.into_iter().zip(values));
        Ok(())
    }

    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let fetched = self.fetched.borrow();
        if !fetched.is_empty()
            && let Some(value) = fetched.get(&(table, key.to_vec()))
        {
            return Ok(value.clone());
        }
        self.ask(|link| cmd("HGET").arg(self.hash(table)).arg(key).query(link))
    }

    fn scan(&self, table: Table, from: &[u8], each: Each<'_>) -> Result<()> {
        let mut from = [b"[", from].concat();
        // most look for the few rows of one client
        let mut rows_max = 16;
        loop {
            let mut call = self.page.key(self.hash(table));
            call.key(self.keys(table))
                .arg(&from)
                .arg(rows_max)
                .arg(PAGE_BYTES);
            rows_max = PAGE_ROWS.min(rows_max * 4);
            let page: Vec<Vec<u8>> = self.ask(|link| call.invoke(link))?;
            let (rows, _) = page.as_chunks::<2>();
            for [key, value] in rows {
                if each(key, value).is_break() {
                    return Ok(());
                }
            }
            let Some([last, _]) = rows.last() else {
                return Ok(());
            };
            from = [b"(", last.as_slice()].concat();
        }
    }

    fn bytes(&self) -> u64 {
        self.used_bytes.get()
    }

    fn used_bytes(&self) -> u64 {
        self.used_bytes.get()
    }

    fn tidy(&mut self) -> Result<()> {
        Ok(())
    }

    fn compact(&mut self) -> Result<()> {
        Ok(())
    }
}

/// Rows as MessagePack arrays: `array 32`, then numbers, `str 32` and `false`.
#[derive(Default)]
struct Packed {
    parts: Vec<Vec<u8>>,
    /// Of the last part, whose length is written at the end.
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
        // below 128: a number is itself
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
