// SPDX-License-Identifier: Apache-2.0
//! `corqtt store`: checks, dumps, loads and compacts a store that no broker uses.
//!
//! A dump is text. The first line names the format. Each row is one JSON object with key and value in hexadecimal. The
//! last line has the number of rows, which reveals a truncated dump. Rows are the same in all engines, so any engine
//! loads any dump.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use corqtt_cluster::{Recovery, ReplicaLog, is_member_directory, verify_raft_directory};
use corqtt_port::integrity::{DamageFlag, Scan};
use corqtt_settings::StorageWay;
use corqtt_settings::command_line::StoreCommand;
use rustix::process::{Gid, Uid};
use rustix::thread::{
    CapabilitySet, capabilities, set_capabilities, set_thread_res_gid, set_thread_res_uid,
};
use serde::{Deserialize, Serialize};

use super::check::{about, check, read, session_of};
use super::damage::aside;
use super::damage::repair::{Losses, repair};
use super::engine::{EachRow, Engine, EngineError, Salvaged, Table, continue_if, read_all};
use super::index::WriteBatch;
use super::queues::{self, DiscardedRow, QueueRecord};
use super::reserve::{RESERVE_BYTES, Reserve};
use super::{
    EngineOptions, FORMAT, Location, REPLICAS, UNFINISHED, check_format, directories, exists,
    has_logs, lock, name, open_engine, stored_number, sync_names,
};
use super::{replicated, row_scope, rows, salvage, verify_engine};

/// `corqtt store load` commits after this many rows, or after [`LOADED_BYTES`].
const LOADED_ROWS: usize = 10_000;
const LOADED_BYTES: usize = 16 << 20;
/// The file name that stands for standard input.
const STANDARD: &str = "-";

/// Runs `command` on the store and writes its report to `out`. Returns the exit code: 1 if a check found problems, the
/// store is damaged, or a load left rows out.
///
/// # Errors
/// When the command cannot be carried out: for example, the store is missing, in use or of another format, or the dump
/// to load is invalid.
pub fn run(
    command: &StoreCommand,
    location: Location<'_>,
    out: &mut dyn Write,
) -> anyhow::Result<u8> {
    let way = location.storage.way;
    ensure!(
        way != StorageWay::Memory,
        "storage-way memory keeps nothing: name redb, fjall or redis"
    );
    let loads = matches!(command, StoreCommand::Load(_));
    let names = location.directory().map_or_else(Vec::new, directories);
    if let Some(path) = location.directory()
        && let Err(error) = std::fs::read_dir(path)
        && error.kind() == ErrorKind::PermissionDenied
    {
        bail!(
            "{} cannot be read ({error}): run this as the user of the broker",
            path.display()
        );
    }
    let mut from = match command {
        StoreCommand::Load(file) => Some(open_dump(file)?),
        _ => None,
    };
    become_owner(way, &names, loads)?;
    if loads {
        ensure_no_copies(&location)?;
    }
    // declared before the engine, so that it is held until the engine is closed
    let lock = match location.directory() {
        Some(path) if loads || exists(way, path) => Some(lock(way, path)?),
        Some(path) => bail!(
            "there is no {way} store in {}; name it with --storage-way and --storage-path",
            path.display()
        ),
        None => None,
    };
    if let Some(path) = location.directory() {
        // opening an engine needs the disk space that the broker had reserved; its next start reserves the space again
        Reserve::new(path, RESERVE_BYTES).release();
    }
    let options = EngineOptions {
        synced: lock.as_ref().is_some_and(|lock| lock.previous.synced)
            && !has_logs(&location.storage.path),
        checks: matches!(command, StoreCommand::Check | StoreCommand::Dump),
        serves: false,
        budget: location.budget(),
    };
    if let Some(aside) = location.directory().and_then(aside::pending)
        && matches!(command, StoreCommand::Dump)
    {
        // the engine that stands in for it has no sessions
        return run_on_damaged(command, (way, &aside), "the store waits for a copy", out);
    }
    let opened = open_verified(&location, loads, options);
    let engine = match (opened, location.directory()) {
        (Err(error), Some(path)) if !loads => {
            let flag = DamageFlag::of(path);
            return run_on_damaged(command, (way, path), flag.reason().ok_or(error)?, out);
        }
        (opened, _) => opened?,
    };
    let (mut engine, notes) = apply_log(engine, &location, command)?;
    let from = from.as_deref_mut().map(|from| from as _);
    let has_problems = execute(command, &mut *engine, &location, &notes, from, out)?;
    if !matches!(command, StoreCommand::Check) {
        sync_names(&names)?;
    }
    Ok(u8::from(has_problems))
}

fn open_dump(file: &str) -> anyhow::Result<Box<dyn BufRead>> {
    if file == STANDARD {
        return Ok(Box::new(std::io::stdin().lock()));
    }
    let opened = File::open(file).with_context(|| format!("{file} cannot be read"))?;
    Ok(Box::new(BufReader::new(opened)))
}

fn ensure_no_copies(location: &Location<'_>) -> anyhow::Result<()> {
    if let Some(node) = location.node
        && is_member_directory(&node.raft_dir)
    {
        let is_replicated = Recovery::read(&node.raft_dir).map_or_else(
            |_| has_logs(&location.storage.path),
            |recovery| recovery.is_replicated(),
        );
        ensure!(
            !is_replicated,
            "{} belongs to a member whose store has copies, which would replace what is loaded: start the node to get its store back from them, or load the dump under a new --node-name",
            node.raft_dir.display()
        );
    }
    Ok(())
}

/// Applies the commits that only the log of a replicated store has. Also returns the problems found outside the engine.
fn apply_log(
    engine: Box<dyn Engine>,
    location: &Location<'_>,
    command: &StoreCommand,
) -> anyhow::Result<(Box<dyn Engine>, Vec<String>)> {
    let Some(path) = location.directory() else {
        return Ok((engine, Vec::new()));
    };
    let mut notes = match command {
        StoreCommand::Check => damage_beside(location, path),
        _ => Vec::new(),
    };
    let (engine, unfit) = replicated::apply_tail(engine, path).with_context(|| {
        format!(
            "the log of the store in {} cannot be applied",
            path.display()
        )
    })?;
    if let Some(why) = &unfit {
        log::warn!("the store may lack its last commits: {why}");
    }
    notes.extend(unfit);
    notes.sort();
    notes.dedup();
    Ok((engine, notes))
}

/// Carries out `command` on an open store. Returns whether there are problems: `notes`, or those that the command finds.
fn execute(
    command: &StoreCommand,
    engine: &mut dyn Engine,
    location: &Location<'_>,
    notes: &[String],
    from: Option<&mut dyn BufRead>,
    out: &mut dyn Write,
) -> anyhow::Result<bool> {
    let version = engine.version()?;
    let ensure_still = |engine: &dyn Engine| {
        ensure!(
            engine.version()? == version,
            "a broker writes to {}: stop it first",
            location.place()
        );
        Ok(())
    };
    match command {
        StoreCommand::Check => {
            let problems = check(engine, notes, out)?;
            ensure_still(engine)?;
            return Ok(problems > 0);
        }
        StoreCommand::Dump => {
            // only a start migrates a store
            let format = stored_number(engine, FORMAT)?.unwrap_or(rows::FORMAT);
            let read = |each: EachRow<'_>| {
                (Table::ALL.into_iter()).try_for_each(|table| {
                    read_all(engine, table, &[], |key, value| each(table, key, value))
                })
            };
            let (rows, is_damaged) = (dump(format, read, out)?, false);
            // checked before the last line, without which no load accepts the dump
            ensure_still(engine)?;
            writeln!(out, "{}", serde_json::to_string(&End { rows, is_damaged })?)?;
        }
        StoreCommand::Load(file) => {
            let from = from.context("there is nothing to load")?;
            let (rows, left_out) = load(engine, from, out).map_err(|error| {
                let subject = match error.downcast_ref() {
                    Some(EngineError::Full(_)) => {
                        "the new store has no room; delete it, free some space and load again"
                    }
                    _ => file,
                };
                error.context(subject.to_owned())
            })?;
            writeln!(out, "{rows} rows loaded")?;
            if left_out > 0 {
                writeln!(out, "{left_out} left out")?;
                return Ok(true);
            }
        }
        StoreCommand::Compact => {
            let before = engine.bytes();
            engine.compact()?;
            writeln!(out, "{before} bytes before, {} after", engine.bytes())?;
        }
    }
    Ok(!notes.is_empty())
}

/// Opens the store. A check and a dump read its files first, so that neither begins with an engine that fails halfway.
pub(super) fn open_verified(
    location: &Location<'_>,
    creates: bool,
    options: EngineOptions,
) -> anyhow::Result<Box<dyn Engine>> {
    let flag = DamageFlag::of(&location.storage.path);
    let engine = location.engine(creates, options, &flag)?;
    check_format(&*engine, location)?;
    if let Some(path) = location.directory().filter(|_| options.checks) {
        let verified = verify_engine(location.storage.way, path, &mut Scan::default());
        flag.note(verified.and_then(|damage| damage.map_or(Ok(()), Err)))?;
    }
    Ok(engine)
}

/// The damage to the logs, the copies of other stores and the Raft directory that belong to the store in `path`.
fn damage_beside(location: &Location<'_>, path: &Path) -> Vec<String> {
    let raft = location
        .node
        .map(|node| verify_raft_directory(&node.raft_dir));
    let mut found = Vec::from_iter(raft.and_then(Result::err).map(|error| error.to_string()));
    found.extend(
        aside::is_pending(path).then(|| "the store is set aside, and waits for a copy".to_owned()),
    );
    let replicas = std::fs::read_dir(path.join(REPLICAS));
    let entries = replicas.into_iter().flatten().flatten();
    for directory in entries.map(|entry| entry.path()).chain([path.to_owned()]) {
        let verify = || {
            if ReplicaLog::exists(&directory) || directory != path {
                ReplicaLog::open(&directory)?.verify(&mut Scan::default())?;
            }
            let mut ways = [StorageWay::Fjall, StorageWay::Redb].into_iter();
            if let Some(way) = ways.find(|way| directory != path && exists(*way, &directory)) {
                let _engine = open_engine(way, &directory, EngineOptions::default())?;
                verify_engine(way, &directory, &mut Scan::default())?.map_or(Ok(()), Err)?;
            }
            anyhow::Ok(())
        };
        found.extend(verify().err().map(|error| error.root_cause().to_string()));
    }
    found
}

/// Does what can be done without opening the engine. The exit code is 1.
fn run_on_damaged(
    command: &StoreCommand,
    (way, path): (StorageWay, &Path),
    damage: &str,
    out: &mut dyn Write,
) -> anyhow::Result<u8> {
    let (mut salvaged, mut format) = (Salvaged::default(), rows::FORMAT);
    let mut read = |each: EachRow<'_>| {
        salvaged = salvage(way, path, &Table::ALL, each)?;
        Ok(())
    };
    match command {
        StoreCommand::Check => read(&mut |_, _, _| Ok(()))?,
        StoreCommand::Dump => {
            salvage(way, path, &[Table::Meta], &mut |_, key, value| {
                if key == FORMAT {
                    format = rows::number(value)?;
                }
                Ok(())
            })?;
            let (rows, is_damaged) = (dump(format, read, out)?, true);
            writeln!(out, "{}", serde_json::to_string(&End { rows, is_damaged })?)?;
        }
        _ => bail!("{damage}; start the broker, which repairs or replaces the store"),
    }
    let summary = aside::summary(&salvaged, &Losses::default());
    match command {
        StoreCommand::Check => writeln!(
            out,
            "{damage}\nthe next start repairs or replaces the store; {summary}\n1 problem"
        )?,
        _ => log::warn!("{damage}; the dump has what can be read; {summary}"),
    }
    Ok(1)
}

/// Switches this thread from root to the store's owner, because the broker could not open files that root creates. For
/// a new store, that is the owner of the nearest existing directory.
pub(super) fn become_owner(
    way: StorageWay,
    directories: &[PathBuf],
    loads: bool,
) -> anyhow::Result<()> {
    let (Some(path), Some(above)) = (directories.first(), directories.last()) else {
        return Ok(());
    };
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let above = std::fs::metadata(above)?;
    let store = name(way).and_then(|name| std::fs::metadata(path.join(name)).ok());
    let owner = store.as_ref().unwrap_or(&above);
    if owner.uid() == 0 {
        if store.is_none() && loads {
            log::warn!(path:% = path.display(); "the new store will belong to root; if the broker runs as another user, give it to that user with chown -R");
        }
        return Ok(());
    }
    let (uid, gid) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
    set_thread_res_gid(None::<Gid>, gid, None::<Gid>)
        .and_then(|()| set_thread_res_uid(None::<Uid>, uid, None::<Uid>))
        .and_then(|()| {
            // keep root's file access: with systemd's DynamicUser, only root may enter a directory above the store
            let mut sets = capabilities(None)?;
            let reads = CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH;
            // a restore replaces the users file, which keeps its owner and mode, and may be root's
            let assigns = CapabilitySet::CHOWN | CapabilitySet::FOWNER;
            sets.effective = sets.permitted & (reads | assigns);
            set_capabilities(None, sets)
        })
        .with_context(|| format!("run this as the store's owner, user {}", owner.uid()))
}

/// The first line of a dump.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    #[serde(rename = "corqtt-store-format")]
    format: u64,
}

/// The last line of a dump.
#[derive(Debug, Serialize, Deserialize)]
struct End {
    #[serde(rename = "corqtt-store-rows")]
    rows: u64,
    /// The store was damaged, so its rows may not fit each other.
    #[serde(
        default,
        rename = "damaged",
        skip_serializing_if = "std::ops::Not::not"
    )]
    is_damaged: bool,
}

/// One row of a dump.
#[derive(Debug, Serialize, Deserialize)]
struct Line {
    table: String,
    /// The key in readable form; a load ignores it.
    #[serde(default)]
    about: String,
    key: String,
    value: String,
}

/// Writes a dump without its last line. Returns the number of rows.
fn dump(
    format: u64,
    read: impl FnOnce(EachRow<'_>) -> Result<(), EngineError>,
    out: &mut dyn Write,
) -> anyhow::Result<u64> {
    writeln!(out, "{}", serde_json::to_string(&Head { format })?)?;
    let mut rows = 0;
    read(&mut |table, key, value| {
        if !row_scope::is_log_position(table, key) {
            let line = Line {
                table: table.name().to_owned(),
                about: about(table, key),
                key: hex(key),
                value: hex(value),
            };
            serde_json::to_writer(&mut *out, &line).map_err(std::io::Error::from)?;
            writeln!(out)?;
            rows += 1;
        }
        Ok(())
    })?;
    Ok(rows)
}

pub(super) fn ensure_empty(engine: &dyn Engine) -> anyhow::Result<()> {
    for table in Table::ALL {
        let mut is_empty = true;
        engine.scan(table, &[], &mut |key, _| {
            // a newly created embedded store has only the format row
            is_empty = table == Table::Meta && key == FORMAT;
            continue_if(is_empty)
        })?;
        ensure!(
            is_empty,
            "the store is not empty: load into a new one (--storage-path; of redis --node-name or redis.prefix)"
        );
    }
    Ok(())
}

/// Loads a dump into an empty store. Returns the numbers of rows written and of rows left out: unreadable rows, and the
/// rows of an unreadable session.
fn load(
    engine: &mut dyn Engine,
    from: &mut dyn BufRead,
    out: &mut dyn Write,
) -> anyhow::Result<(u64, u64)> {
    ensure_empty(engine)?;
    let mut lines = from.lines();
    let head = lines.next().context("the dump is empty")??;
    let head: Head = serde_json::from_str(&head).context("line 1 is not that of a dump")?;
    // intent records of the oldest format are reported and left out like any unreadable row
    ensure!(
        (rows::OLDEST_FORMAT..=rows::FORMAT).contains(&head.format),
        "the dump has format {}, and this build knows {}",
        head.format,
        rows::FORMAT
    );
    engine.take_over()?;
    let mut loader = Loader::default();
    loader
        .meta
        .push((FORMAT.to_vec(), head.format.to_be_bytes().to_vec()));
    let (mut count, mut bytes, mut end) = (0, 0, None);
    for (number, line) in (2..).zip(lines) {
        let line = line?;
        ensure!(end.is_none(), "line {number} is behind the end of the dump");
        let line: Line = match serde_json::from_str(&line) {
            Ok(line) => line,
            Err(error) => {
                let last: Result<End, _> = serde_json::from_str(&line);
                end = Some(
                    last.map_err(|_| error)
                        .with_context(|| format!("line {number} is no row"))?,
                );
                continue;
            }
        };
        let row = || {
            let table = Table::named(&line.table)?;
            Some((table, unhex(&line.key)?, unhex(&line.value)?))
        };
        let (table, key, value) =
            row().with_context(|| format!("line {number} is no row of table {:?}", line.table))?;
        count += 1;
        bytes += key.len() + value.len();
        if let Some(row) = loader.add(table, key, value)? {
            writeln!(out, "line {number}, {row}: cannot be read, and is left out")?;
        }
        let writes = &mut loader.writes;
        if writes.len() >= LOADED_ROWS || bytes >= LOADED_BYTES {
            bytes = 0;
            writes.set_number(FORMAT, UNFINISHED);
            engine.commit(&mut std::mem::take(writes).rows(), true)?;
        }
    }
    let end =
        end.context("the dump is cut off: its last line, with the number of rows, is missing")?;
    ensure!(
        end.rows == count,
        "the dump had {} rows, and {count} are there",
        end.rows
    );
    for (key, value) in loader.meta {
        loader.writes.set(Table::Meta, &key, value);
    }
    engine.commit(&mut loader.writes.rows(), true)?;
    if end.is_damaged {
        let losses = repair(engine)?;
        losses.log();
        writeln!(
            out,
            "the dump is of a damaged store: {} queued messages are missing",
            losses.messages
        )?;
    }
    Ok((count - loader.left_out, loader.left_out))
}

/// Decides what becomes of each row of a dump.
#[derive(Default)]
struct Loader {
    writes: WriteBatch,
    /// These rows, with the real format number, are committed last, so that no broker opens a half-loaded store.
    meta: Vec<(Vec<u8>, Vec<u8>)>,
    left_out: u64,
    unreadable_sessions: HashSet<Vec<u8>>,
    /// The ids of the queues that have a record, or a row that has their chunks deleted.
    queue_ids: HashSet<u64>,
}

impl Loader {
    /// Returns the table and key of a row that cannot be read.
    fn add(&mut self, table: Table, key: Vec<u8>, value: Vec<u8>) -> rows::Read<Option<String>> {
        if session_of(table, &key).is_some_and(|id| self.unreadable_sessions.contains(id)) {
            self.left_out += 1;
            if table == Table::Queues
                && let Ok(record) = rows::decode::<QueueRecord>(&value)
            {
                self.queue_ids.insert(record.id);
                self.discard(record.id, &record.discarded());
            }
        } else if read(table, &key, &value).is_err() {
            self.left_out += 1;
            if table == Table::Sessions {
                // leave out the session's other rows too, because nothing would ever remove them
                self.unreadable_sessions.insert(key.clone());
            }
            return Ok(Some(format!("{} {}", table.name(), about(table, &key))));
        } else if table == Table::Meta {
            self.meta.push((key, value));
        } else {
            if table == Table::Queues {
                self.queue_ids
                    .insert(rows::decode::<QueueRecord>(&value)?.id);
            } else if table == Table::Chunks
                && let (id, _) = queues::split_chunk_key(&key)?
                && self.queue_ids.insert(id)
            {
                // the queue's record was left out, or its own row of this kind follows
                self.discard(id, &DiscardedRow::default());
            }
            self.writes.set(table, &key, value);
        }
        Ok(None)
    }

    fn discard(&mut self, queue_id: u64, row: &DiscardedRow) {
        let key = queue_id.to_be_bytes();
        self.writes.set(Table::Discarded, &key, rows::encode(row));
    }
}

fn hex(bytes: &[u8]) -> String {
    let digit = |bits: u8| char::from(b"0123456789abcdef"[usize::from(bits)]);
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(digit).collect()
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |digit: u8| char::from(digit).to_digit(16);
    let pairs = text.as_bytes().chunks(2);
    pairs
        .map(|pair| {
            let &[high, low] = pair else { return None };
            u8::try_from(digit(high)? << 4 | digit(low)?).ok()
        })
        .collect()
}
