// SPDX-License-Identifier: Apache-2.0
//! Frees the room of deleted rows. fjall compacts only when enough new files have been flushed, and deletions flush hardly any.
//!
//! A cycle flushes all tables, and then gives each a major compaction in the background. The first compaction only counts the
//! deleted blobs. Each further one rewrites a part of the stale blob files, so it is repeated while that frees something.
//! On a disk that is running out of room, commits wait for a whole cycle, which then takes no pauses.

use std::path::Path;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use corqtt_port::integrity::{DamageFlag, Scan};
use fjall::{AbstractTree, Database, Keyspace, PersistMode};

use super::leftovers::Leftovers;
use crate::engine::{Row, Table};
use crate::idle::{self, Idleness};
use crate::reserve::{RESERVE_BYTES, Reserve, garbage_bytes_min};

/// The tables that grow with the queues. Their values lie in blob files, which compactions do not copy.
pub(super) const BULK_TABLES: [Table; 2] = [Table::Chunks, Table::Bodies];
/// A cycle begins unasked once the deleted rows of the bulk tables are estimated at this size, or less on a small disk, and at this
/// part of the tables.
const GARBAGE_BYTES_MIN: u64 = 32 << 20;
const GARBAGE_PART: u64 = 8;
/// After a major compaction, the next one waits this many times as long as it took, or as long if little is written.
const BUSY_PAUSES: u32 = 3;
/// The pause after a major compaction was skipped because the disk had no space for the table's copy.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(2);
/// A major compaction holds up the ordinary ones, and after 30 flushes the commits. It therefore waits until less than a
/// memtable has been written for `QUIET`, once for each `QUICK_COMPACTION_KEYS` of its table.
const QUICK_COMPACTION_KEYS: usize = 1 << 20;
const QUIET: Duration = Duration::from_millis(250);
/// What a row, also a removed one, takes in a memtable beside its key and value.
const MEMTABLE_ROW_BYTES: usize = 64;
/// A key of the meta table that never has a row.
const RELEASED: &[u8] = b"released";
const POLL: Duration = Duration::from_micros(200);

pub(super) struct Reclaimer {
    reserve: Reserve,
    flag: DamageFlag,
    /// The rows of each bulk table that were removed since the last cycle began.
    removed_rows: [u64; BULK_TABLES.len()],
    /// What `removed_rows` was when the last cycle began.
    cycle_rows: [u64; BULK_TABLES.len()],
    /// The bytes committed since `busy_at`, and when a memtable's worth was last complete.
    written_bytes: u64,
    busy_at: Instant,
    idleness: Idleness,
    /// Rows outside the meta table may have changed since the last cycle began.
    is_behind: bool,
    /// The tables that this cycle has yet to compact. The largest is at the end, and is compacted first.
    left: Vec<Table>,
    /// Compacts one table. Returns how long that took, and the table if another compaction would free more.
    thread: Option<JoinHandle<(Duration, Option<Table>)>>,
    rests_until: Instant,
    /// The tables may have deleted rows that `removed_rows` lacks: no cycle has run yet, or the last one left out a bulk table.
    has_uncounted: bool,
    /// Of a lack of room, since a compaction last freed something.
    has_warned: bool,
}

impl Reclaimer {
    pub(super) fn new(directory: &Path, flag: DamageFlag) -> Self {
        Self {
            reserve: Reserve::new(directory, 0),
            flag,
            removed_rows: [0; BULK_TABLES.len()],
            cycle_rows: [0; BULK_TABLES.len()],
            written_bytes: 0,
            busy_at: Instant::now(),
            idleness: Idleness::new(),
            is_behind: true,
            left: Vec::new(),
            thread: None,
            rests_until: Instant::now(),
            has_uncounted: true,
            has_warned: false,
        }
    }

    /// For a database that was opened again.
    pub(super) const fn forget_progress(&mut self) {
        self.is_behind = true;
    }

    /// For a database that has failed. If the cycle's flush was lost, its compactions would find no deleted row.
    pub(super) fn abandon_cycle(&mut self) {
        self.forget_progress();
        if !std::mem::take(&mut self.left).is_empty() {
            for (removed, earlier) in self.removed_rows.iter_mut().zip(self.cycle_rows) {
                *removed += earlier;
            }
            self.has_uncounted = true;
        }
    }

    pub(super) fn is_running(&self) -> bool {
        let thread = self.thread.as_ref();
        thread.is_some_and(|thread| !thread.is_finished())
    }

    pub(super) fn count(&mut self, (table, key, value): Row<'_>) {
        // the store thread adds a heartbeat in the meta table to its commits, which is no reason to compact
        self.is_behind |= table != Table::Meta;
        self.idleness.count((table, key, value));
        self.written_bytes +=
            (MEMTABLE_ROW_BYTES + key.len() + value.map_or(0, <[u8]>::len)) as u64;
        if value.is_none()
            && let Some(at) = BULK_TABLES.iter().position(|bulk| *bulk == table)
        {
            self.removed_rows[at] += 1;
        }
    }

    pub(super) fn committed(&mut self, memtable_bytes: u64) {
        if self.written_bytes >= memtable_bytes {
            (self.written_bytes, self.busy_at) = (0, Instant::now());
        }
    }

    /// Whether a cycle is under way, or is worth its cost.
    pub(super) fn has_garbage(&self, keyspaces: &[Keyspace]) -> bool {
        let (mut bytes, mut garbage) = (0, 0);
        for (table, removed) in BULK_TABLES.into_iter().zip(self.removed_rows) {
            let keyspace = &keyspaces[table as usize];
            let (tree, size) = (&keyspace.tree, keyspace.disk_space());
            let removed = removed + u64::from(self.has_uncounted) * tree.tombstone_count();
            // a removed row has two keys, its own and its tombstone's, until a compaction drops both
            let rows = (keyspace.approximate_len() as u64).saturating_sub(removed);
            bytes += size;
            garbage += (size / rows.max(removed).max(1)) * removed;
            garbage += u64::from(self.has_uncounted) * tree.stale_blob_bytes();
        }
        let least = garbage_bytes_min(self.reserve.directory(), GARBAGE_BYTES_MIN);
        self.thread.is_some()
            || !self.left.is_empty()
            || self.is_behind && garbage >= least.max(bytes / GARBAGE_PART)
            || self.is_behind && self.idleness.is_idle() && is_worth_tidying(keyspaces, garbage)
    }

    /// Takes the next step of a cycle, or begins one. Does not wait.
    pub(super) fn step(
        &mut self,
        database: &Database,
        keyspaces: &[Keyspace],
    ) -> fjall::Result<()> {
        if self.is_running() {
            return Ok(());
        }
        if self.thread.is_some() {
            return self.end_compaction(database, keyspaces);
        }
        let next = self.left.last().map(|table| &keyspaces[*table as usize]);
        let keys = next.map_or(0, Keyspace::approximate_len);
        if Instant::now() < self.rests_until
            || !are_flushed(keyspaces)
            || self.busy_at.elapsed() < QUIET * (keys / QUICK_COMPACTION_KEYS) as u32
        {
            return Ok(());
        }
        if let Some(table) = self.left.pop() {
            // the commits that go on meanwhile need room too
            self.start_compaction(table, keyspaces[table as usize].clone(), RESERVE_BYTES);
        } else if self.is_behind {
            self.begin_cycle(database, keyspaces)?;
        }
        Ok(())
    }

    /// Waits until no compaction runs, or until `deadline`. Returns whether none does.
    pub(super) fn await_compaction(&self, deadline: Instant) -> bool {
        while self.is_running() && Instant::now() < deadline {
            std::thread::sleep(POLL);
        }
        !self.is_running()
    }

    /// Runs a new cycle without pauses; no compaction may be running. What is left of it at `deadline` is for [`Self::step`].
    pub(super) fn run_cycle(
        &mut self,
        database: &Database,
        keyspaces: &[Keyspace],
        deadline: Instant,
    ) -> fjall::Result<()> {
        self.end_compaction(database, keyspaces)?;
        self.begin_cycle(database, keyspaces)?;
        while !are_flushed(keyspaces) && Instant::now() < deadline {
            // this fails if a flush has
            database.persist(PersistMode::Buffer)?;
            std::thread::sleep(POLL);
        }
        // the flushes may have caused fjall's own compactions
        release_files(database, keyspaces)?;
        while Instant::now() < deadline
            && let Some(table) = self.left.pop()
        {
            self.start_compaction(table, keyspaces[table as usize].clone(), 0);
            if self.await_compaction(deadline) {
                self.end_compaction(database, keyspaces)?;
            }
        }
        Ok(())
    }

    /// Starts to compact one table, apart from any cycle; no compaction may be running.
    pub(super) fn compact_table(
        &mut self,
        database: &Database,
        keyspaces: &[Keyspace],
        table: Table,
    ) -> fjall::Result<()> {
        self.end_compaction(database, keyspaces)?;
        self.start_compaction(table, keyspaces[table as usize].clone(), RESERVE_BYTES);
        Ok(())
    }

    fn begin_cycle(&mut self, database: &Database, keyspaces: &[Keyspace]) -> fjall::Result<()> {
        for keyspace in keyspaces {
            keyspace.rotate_memtable()?;
        }
        // until a rotation, a database that was just opened takes every old version for needed
        release_files(database, keyspaces)?;
        self.left = Table::ALL.to_vec();
        self.left.retain(|table| {
            let keyspace = &keyspaces[*table as usize];
            keyspace.approximate_len() > 0 || keyspace.disk_space() > 0
        });
        (self.left).sort_by_key(|table| keyspaces[*table as usize].disk_space());
        (self.is_behind, self.has_uncounted) = (false, false);
        self.cycle_rows = std::mem::take(&mut self.removed_rows);
        Ok(())
    }

    /// Takes the result of a compaction that has ended, if there is one.
    fn end_compaction(&mut self, database: &Database, keyspaces: &[Keyspace]) -> fjall::Result<()> {
        let Some(Ok((took, again))) = self.thread.take().map(JoinHandle::join) else {
            return Ok(());
        };
        let is_busy = self.busy_at.elapsed() < took;
        self.rests_until = Instant::now() + took * if is_busy { BUSY_PAUSES } else { 1 };
        self.has_warned &= again.is_none();
        self.left.extend(again);
        if self.left.is_empty() && self.idleness.is_idle() {
            Leftovers::default().free_in_background();
        }
        release_files(database, keyspaces)
    }

    /// Leaves a table's deleted rows to a later cycle. They still count, since the rows deleted after them may be too few for one.
    fn skip_compaction(&mut self, table: Table) {
        if !std::mem::replace(&mut self.has_warned, true) {
            log::warn!(table = table.name(); "cannot reclaim the space of deleted rows: the disk has no room for a copy of the table");
        }
        self.has_uncounted |= BULK_TABLES.contains(&table);
        self.rests_until = Instant::now() + NO_ROOM_PAUSE;
    }

    /// Skips the table unless the disk has room for its copy, and for as much again up to `spare_bytes_max`.
    fn start_compaction(&mut self, table: Table, keyspace: Keyspace, spare_bytes_max: u64) {
        let copied = copied_bytes(&keyspace);
        if self
            .reserve
            .disk_lacks(copied + copied.min(spare_bytes_max))
        {
            return self.skip_compaction(table);
        }
        let (flag, directory) = (self.flag.clone(), self.reserve.directory().to_owned());
        let run = move || {
            let begun = Instant::now();
            let compacted = compact(&keyspace).inspect_err(|error| {
                log::warn!(table = table.name(), error:% = error; "cannot reclaim the space of deleted rows: the table's compaction failed");
                let verified = corqtt_fjall::verify(&directory.join(super::DIRECTORY), &mut Scan::default());
                drop(flag.note(verified.and_then(|bad| bad.map_or(Ok(()), Err))));
            });
            (begun.elapsed(), compacted.unwrap_or(false).then_some(table))
        };
        match corqtt_port::threads::spawn("store-tidy", run) {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => {
                log::warn!(error:% = error; "cannot start the thread that compacts the store");
            }
        }
    }
}

pub(super) fn are_flushed(keyspaces: &[Keyspace]) -> bool {
    keyspaces
        .iter()
        .all(|keyspace| keyspace.sealed_memtable_count() == 0)
}

/// An estimate of what a major compaction writes.
pub(super) fn copied_bytes(keyspace: &Keyspace) -> u64 {
    if !keyspace.is_kv_separated() {
        return keyspace.disk_space();
    }
    let (tree, version) = (&keyspace.tree, keyspace.tree.current_version());
    let (blob_bytes, stale) = (version.blob_files.on_disk_size(), tree.stale_blob_bytes());
    // only a compaction finds that a blob is stale, so the rows with tombstones are subtracted too
    let rows = (keyspace.approximate_len() as u64).saturating_sub(tree.tombstone_count());
    let live = |bytes: u64| bytes / rows.max(1) * rows.saturating_sub(tree.tombstone_count());
    // A queue loses its oldest messages, so most files with stale blobs have no others, and are deleted without a copy.
    let files = version.blob_files.iter();
    let touched = files.filter(|file| version.gc_stats().contains_key(&file.id()));
    let touched_bytes: u64 = touched
        .filter_map(|file| Some(file.path().metadata().ok()?.len()))
        .sum();
    // of the other stale files, only the live part of a third is copied
    let blobs = (touched_bytes.saturating_sub(stale))
        .min(stale)
        .min(live(blob_bytes.saturating_sub(stale)) / 3);
    blobs + live(keyspace.disk_space().saturating_sub(blob_bytes))
}

/// Whether an idle engine begins a cycle. That frees the memtables too, but compacts all tables, however large.
fn is_worth_tidying(keyspaces: &[Keyspace], garbage: u64) -> bool {
    let memtables = keyspaces
        .iter()
        .map(|keyspace| keyspace.tree.active_memtable().size());
    let bytes: u64 = keyspaces.iter().map(Keyspace::disk_space).sum();
    garbage + memtables.sum::<u64>() >= idle::GARBAGE_BYTES_MIN.max(bytes / GARBAGE_PART)
}

/// Copies a table without its deleted rows. Returns whether it has changed the stale blobs, and has left some.
fn compact(keyspace: &Keyspace) -> fjall::Result<bool> {
    let blob_bytes = || keyspace.tree.current_version().blob_files.on_disk_size();
    let (before, blob_bytes_before) = (keyspace.tree.stale_blob_bytes(), blob_bytes());
    keyspace.major_compact()?;
    let after = keyspace.tree.stale_blob_bytes();
    // with messages of one size, a compaction may find just as many stale bytes as it frees
    Ok((after != before || blob_bytes() < blob_bytes_before) && after > 0)
}

/// fjall deletes replaced files when it rotates a memtable that is not empty, so this removes a row that no store has.
fn release_files(database: &Database, keyspaces: &[Keyspace]) -> fjall::Result<()> {
    let (meta, mut batch) = (&keyspaces[Table::Meta as usize], database.batch());
    batch.remove(meta, RELEASED);
    batch.commit()?;
    meta.rotate_memtable().map(drop)
}

/// A whole cycle, for a store that no broker uses.
pub(super) fn compact_all(database: &Database, keyspaces: &[Keyspace]) -> fjall::Result<()> {
    for keyspace in keyspaces {
        keyspace.rotate_memtable_and_wait()?;
    }
    for keyspace in keyspaces {
        while compact(keyspace)? {
            release_files(database, keyspaces)?;
        }
    }
    release_files(database, keyspaces)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Budget;
    use crate::engine::{Engine, EngineError, Rows};
    use crate::fjall::Fjall;

    fn commit(engine: &mut Fjall) -> Result<(), EngineError> {
        let row: Row<'_> = (Table::Sessions, b"key", Some(b"value"));
        engine.commit(&mut [row].into_iter(), true)
    }

    fn until(mut is_true: impl FnMut() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !is_true() {
            assert!(Instant::now() < deadline);
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn open(directory: &Path) -> Fjall {
        let flag = DamageFlag::of(directory);
        Fjall::open(directory, Budget::default().into(), flag).expect("it opens")
    }

    /// Writes or removes bodies of 1 MiB, and flushes them.
    fn change_bodies(engine: &mut Fjall, numbers: std::ops::Range<u8>, are_kept: bool) {
        let (keys, body) = (Vec::from_iter(numbers), vec![7; 1 << 20]);
        let value = are_kept.then_some(&body[..]);
        let mut rows = keys.chunks(1).map(|key| (Table::Bodies, key, value));
        engine.commit(&mut rows, false).expect("there is room");
        let flushed = engine.opened().expect("it is open").flush();
        assert!(flushed.expect("there is room"));
    }

    /// Begins a cycle that has enough garbage on any disk. Its next step is the compaction of the bodies.
    fn begin_with_garbage(directory: &Path) -> Fjall {
        let mut engine = open(directory);
        change_bodies(&mut engine, 0..41, true);
        change_bodies(&mut engine, 0..40, false);
        engine.reclaim_space().expect("there is room");
        assert_eq!(engine.reclaimer.left.last(), Some(&Table::Bodies));
        engine
    }

    fn assert_frees_all_bodies(engine: &mut Fjall) {
        until(|| {
            let has_garbage = engine.has_garbage();
            if has_garbage {
                engine.reclaim_space().expect("there is room");
            }
            !has_garbage
        });
        let bodies = &engine.opened().expect("it is open").keyspaces[Table::Bodies as usize];
        assert!(bodies.disk_space() < 1 << 20, "{}", bodies.disk_space());
    }

    #[test]
    fn the_garbage_of_a_skipped_table_counts_for_the_next_cycle() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut engine = begin_with_garbage(directory.path());
        let table = engine.reclaimer.left.pop().expect("the bodies");
        engine.reclaimer.skip_compaction(table);
        change_bodies(&mut engine, 40..41, false);
        assert_frees_all_bodies(&mut engine);
    }

    /// Writes more than a renewal flushes at once.
    fn write_body(engine: &mut Fjall, key: u8) {
        let (key, body) = ([key], vec![7; 2 << 20]);
        let mut rows = std::iter::once((Table::Bodies, &key[..], Some(&body[..])));
        engine.commit(&mut rows, false).expect("there is room");
    }

    #[test]
    fn commits_go_on_during_the_flush_before_a_new_journal() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut engine = open(directory.path());
        let has_journal = |name| directory.path().join("fjall").join(name).exists();
        write_body(&mut engine, 1);
        let tree =
            (engine.opened().expect("it is open").keyspaces[Table::Bodies as usize].tree).clone();
        let stalled_flush = tree.get_flush_lock();
        engine.step_renewal().expect("there is room");
        engine.reclaim_space().expect("there is room");
        commit(&mut engine).expect("there is room");
        assert!(engine.is_renewal_due() && has_journal("0.jnl"));
        drop(stalled_flush);
        drop(tree);

        until(|| {
            engine.reclaim_space().expect("there is room");
            has_journal("1.jnl")
        });
        assert!(!engine.is_renewal_due() && !has_journal("0.jnl"));
        let body = engine.get(Table::Bodies, &[1]).expect("it is intact");
        assert_eq!(body.map(|body| body.len()), Some(2 << 20));
    }

    #[test]
    fn a_new_journal_is_given_up_when_the_load_is_back() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut engine = open(directory.path());
        write_body(&mut engine, 1);
        engine.step_renewal().expect("there is room");
        write_body(&mut engine, 2);
        engine.reclaim_space().expect("there is room");
        assert!(!engine.is_renewal_due());
        assert!(directory.path().join("fjall/0.jnl").exists());
    }

    #[test]
    fn a_cycle_whose_flush_fails_is_repeated() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut engine = open(directory.path());
        change_bodies(&mut engine, 0..40, true);
        let keys = Vec::from_iter(0..40);
        let mut removals = keys.chunks(1).map(|key| (Table::Bodies, key, None));
        engine.commit(&mut removals, true).expect("there is room");

        let bodies = &engine.opened().expect("it is open").keyspaces[Table::Bodies as usize];
        let (tables, aside) = (bodies.path().join("tables"), directory.path().join("aside"));
        std::fs::rename(&tables, &aside).expect("it is there");
        engine.reclaim_space().expect("only the flush fails");
        let database = &engine.opened().expect("it is open").database;
        until(|| database.persist(PersistMode::Buffer).is_err());
        std::fs::rename(&aside, &tables).expect("it is there");

        assert!(matches!(commit(&mut engine), Err(EngineError::Full(_))));
        assert!(engine.ready().expect("it opens again"));
        assert!(engine.unflushed_bytes() > 0);
        assert_frees_all_bodies(&mut engine);
    }

    #[test]
    fn a_compaction_that_finds_as_much_as_it_frees_is_repeated() {
        let directory = tempfile::tempdir().expect("a directory");
        let mut engine = open(directory.path());
        for number in 0..2 {
            change_bodies(&mut engine, number..number + 1, true);
        }
        for number in 0..2 {
            change_bodies(&mut engine, number..number + 1, false);
            let keyspaces = &engine.opened().expect("it is open").keyspaces;
            assert!(compact(&keyspaces[Table::Bodies as usize]).expect("there is room"));
        }
    }

    #[test]
    fn a_flush_that_fails_during_a_cycle_counts_as_a_full_disk() {
        let directory = tempfile::tempdir().expect("a directory");
        let (path, options) = (directory.path(), Budget::default().into());
        let mut engine = Fjall::open(path, options, DamageFlag::of(path)).expect("it opens");
        commit(&mut engine).expect("there is room");
        until(|| {
            engine.reclaim_space().expect("there is room");
            engine.reclaimer.thread.is_some()
        });
        until(|| !engine.reclaimer.is_running());

        commit(&mut engine).expect("there is room");
        let open = engine.opened().expect("it is open");
        let keyspace = &open.keyspaces[Table::Sessions as usize];
        let (tables, aside) = (keyspace.path().join("tables"), path.join("aside"));
        std::fs::rename(&tables, &aside).expect("it is there");
        keyspace.rotate_memtable().expect("only the flush fails");
        until(|| open.database.persist(PersistMode::Buffer).is_err());
        std::fs::rename(&aside, &tables).expect("it is there");

        engine.reclaim_space().expect("the failure is not fatal");
        assert!(matches!(commit(&mut engine), Err(EngineError::Full(_))));
        assert!(engine.ready().expect("it opens again"));
        commit(&mut engine).expect("there is room");
    }
}
