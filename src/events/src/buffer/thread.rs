// SPDX-License-Identifier: Apache-2.0
//! The buffer's thread: takes batches of entries, keeps them within the limits, and lends them to the exporters.
//!
//! * Each Kafka topic has a queue of its own, so a topic that is missing holds up no other.
//! * One pass takes everything that has arrived and makes at most one commit, which groups the commits of all shards.
//! * Entries leave only when their exporter is done with them, when another node has them, or by `full: drop-oldest`.

mod transfer;

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::Context;
use corqtt_port::bridge::{Batch, FromBridge};
use corqtt_port::mailbox::{Receiver, Sender};
use corqtt_settings::BufferFull;
use corqtt_shards::ToShard;
use tokio::sync::oneshot;

use super::disk::Disk;
use super::entry::Entry;
use super::metrics::Metrics;
use super::options::{Limits, Options, Writes};
use super::queue::{Loan, Queue};
use super::tally::Tally;
use super::throttle::Throttle;
pub(super) use transfer::Transfer;

/// It is not named after its Kafka topic, so that correcting `kafka-options.topic` keeps the order of a backlog.
const DEFAULT_QUEUE: &str = "";
/// A chunk fits one of redb's pages of 64 KiB.
const CHUNK_BYTES_MAX: u64 = 60 << 10;
/// A full buffer drops a chunk at a time, which must be a small part of it.
const CHUNKS_MIN: u64 = 32;
/// With [`Writes::Soon`], memory goes to disk when an entry has waited there for this long, or at most twice as long.
const WRITE_DELAY: Duration = Duration::from_millis(100);
/// Memory above its limit is written with up to this much more, so that the next commit is not due at once.
const SPILL_AHEAD_BYTES: u64 = 4 << 20;
/// Sent entries stay on disk this long unless a commit comes anyway. They are sent again after a crash.
const DELETE_DELAY: Duration = Duration::from_millis(200);
/// Unless acknowledgements wait, the pause between two passes. Batches that arrive meanwhile cost no wake-up.
const REST: Duration = Duration::from_millis(1);
/// The time between two attempts to write to a failing disk.
const DISK_RETRY: Duration = Duration::from_secs(2);

/// The size of the loan that an exporter wants, and its reply channel.
pub(super) type Request = (usize, oneshot::Sender<Loan>);

/// Everything that arrives at the buffer.
#[derive(Debug)]
pub(super) enum Input {
    /// From a shard or the events thread. Bounded by [`corqtt_port::bridge::Backlog::has_room`].
    Batch { shard: usize, batch: Batch },
    /// From the exporter of a queue: it is done with its last loan and waits for the next.
    Next { queue: usize, request: Request },
    /// From the exporter of a queue: it wants the entries behind its loan too. The sender is dropped if there are none.
    More { queue: usize, request: Request },
    /// From the exporter of a queue: the receiver failed after the broker began to stop.
    Failed { queue: usize },
    /// From the main thread, after the last batch: keep sending, at most until this deadline.
    Stop(Instant),
    /// From the events thread, which keeps one open at a time; see [`super::Writer::watch`].
    Watch {
        progress: Progress,
        reply: oneshot::Sender<()>,
    },
    /// From the main thread, at SIGHUP.
    Limits(Limits),
    /// From a hand-over between nodes.
    Transfer(Transfer),
}

/// How far entries have come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// On disk or delivered.
    Durable,
    Delivered,
}

/// Waits until the default queue, which has all connects and disconnects, has made `progress` up to `end`.
#[derive(Debug)]
struct Watch {
    end: u64,
    progress: Progress,
    reply: oneshot::Sender<()>,
}

/// A queue, with the exporter and the acknowledgements that wait for it.
#[derive(Debug)]
struct Slot {
    queue: Queue,
    /// Set while the queue's exporter waits for a loan.
    request: Option<Request>,
    /// Acknowledgements wait until the entries below this offset have left memory.
    awaited_end: u64,
    /// The end of the queue at the last look for entries that have waited for [`WRITE_DELAY`].
    seen_end: u64,
    has_failed: bool,
    tally: Tally,
}

#[derive(Debug)]
pub(super) struct BufferThread {
    options: Options,
    metrics: Arc<Metrics>,
    /// The default queue, those of the routes' topics, then those of earlier routes that the disk still has.
    slots: Vec<Slot>,
    disk: Option<Disk>,
    committed_at: Instant,
    /// When each `seen_end` was noted.
    seen_at: Instant,
    watch: Option<Watch>,
    /// Set while the disk fails.
    disk_retry_at: Option<Instant>,
    /// Each shard's inbox, and its last batch that is awaited and not yet confirmed.
    shards: Vec<(Sender<ToShard>, Option<u64>)>,
    stop_at: Option<Instant>,
    /// The exporters get no entries while those are handed over.
    is_paused: bool,
    /// Dropped and refused records as of the last warning.
    warned_of: (u64, u64),
    warnings: Throttle,
}

impl BufferThread {
    /// Opens the disk and finds what the last process left there.
    pub(super) fn open(mut options: Options, metrics: Arc<Metrics>) -> anyhow::Result<Self> {
        let (owner, path) = (options.owner.clone(), options.file.display());
        let has_disk = options.limits.disk_bytes > 0;
        if !has_disk && options.file.exists() {
            log::warn!(path:% = path; "{owner}'s buffer on disk is not sent while buffer.disk-bytes is 0");
        }
        let disk = has_disk.then(|| Disk::open(&options)).transpose()?;
        let disk = disk.filter(|disk| disk.file.database().is_ok());
        if disk.is_none() {
            options.limits.disk_bytes = 0;
        }
        let stored = disk.as_ref().map_or_else(|| Ok(Vec::new()), Disk::queues);
        let stored = stored.with_context(|| {
            format!(
                "{owner}'s buffer {path} cannot be read; move it away to start with an empty one"
            )
        })?;

        let names = [DEFAULT_QUEUE].into_iter();
        let names = names.chain(options.queues.iter().flat_map(|queues| queues.names()));
        let mut queues: Vec<_> = names.map(|name| (name.to_owned(), 0..0)).collect();
        for (name, offsets) in stored {
            match queues.iter_mut().find(|(known, _)| *known == name) {
                Some((_, known)) => *known = offsets,
                None => queues.push((name, offsets)),
            }
        }
        let chunk_bytes_max = chunk_bytes_max(&options);
        let slots = queues.into_iter().map(|(name, stored)| Slot {
            queue: Queue::new(name, stored, chunk_bytes_max),
            request: None,
            awaited_end: 0,
            seen_end: 0,
            has_failed: false,
            tally: Tally::default(),
        });
        let buffer = Self {
            slots: slots.collect(),
            disk,
            committed_at: Instant::now(),
            seen_at: Instant::now(),
            watch: None,
            disk_retry_at: None,
            shards: options
                .shards
                .iter()
                .map(|inbox| (inbox.clone(), None))
                .collect(),
            stop_at: None,
            is_paused: false,
            warned_of: (0, 0),
            warnings: Throttle::default(),
            options,
            metrics,
        };
        let bytes = buffer.sum(Queue::bytes);
        if bytes > 0 {
            log::info!(bytes = bytes; "{owner}'s buffer has records from the last run");
            buffer.metrics.backlog.add(bytes);
            buffer.metrics.backlog.arrived(bytes);
        }
        Ok(buffer)
    }

    pub(super) const fn queue_count(&self) -> usize {
        self.slots.len()
    }

    /// Runs until [`Input::Stop`] is carried out.
    pub(super) fn run(mut self, inbox: &Receiver<Input>) {
        let mut inputs = Vec::new();
        while !self.is_done() {
            inbox.wait(
                &mut inputs,
                Some(WRITE_DELAY.saturating_sub(self.seen_at.elapsed())),
            );
            self.process_inputs(inputs.drain(..));
            if self.options.writes != Writes::AtOnce {
                std::thread::sleep(REST);
            }
        }
        self.finish();
    }

    fn process_inputs(&mut self, inputs: impl Iterator<Item = Input>) {
        let arrived_bytes = inputs.map(|input| self.handle(input)).sum();
        let disk = self.disk.as_ref();
        if disk.is_some_and(|disk| disk.file.is_damaged()) {
            self.disk_failed(&anyhow::anyhow!(
                "its file is damaged, and cannot be replaced"
            ));
        }
        if self.options.limits.full == BufferFull::DropOldest {
            self.drop_oldest();
        }
        let is_overdue = (self.poll_overdue() || self.disk_retry_at.is_some())
            && self.options.writes == Writes::Soon;
        self.write(self.committed_at.elapsed() >= DELETE_DELAY, is_overdue);
        self.answer_watch();
        self.confirm();
        self.lend_to_readers();
        self.report();
        self.metrics.backlog.arrived(arrived_bytes);
    }

    /// Returns the bytes of the entries that came with `input`.
    fn handle(&mut self, input: Input) -> u64 {
        match input {
            Input::Batch { shard, batch } => {
                self.append(&batch.entries);
                if batch.is_awaited {
                    self.shards[shard].1 = Some(batch.number);
                    for slot in &mut self.slots {
                        slot.awaited_end = slot.queue.end();
                    }
                }
                return batch.entries.len() as u64;
            }
            Input::Next { queue, request } => {
                let slot = &mut self.slots[queue];
                self.metrics.backlog.remove(slot.queue.end_loan());
                (slot.request, slot.has_failed) = (Some(request), false);
            }
            Input::More { queue, request } => {
                let (bytes, reply) = request;
                if !self.is_paused
                    && let Some(loan) = self.slots[queue].queue.lend_more(self.disk.as_ref(), bytes)
                {
                    drop(reply.send(loan));
                }
            }
            Input::Failed { queue } => self.slots[queue].has_failed = true,
            Input::Stop(deadline) => (self.stop_at, self.is_paused) = (Some(deadline), false),
            Input::Transfer(transfer) => self.handle_transfer(transfer),
            Input::Watch { progress, reply } => {
                let end = self.slots[0].queue.end();
                self.watch = Some(Watch {
                    end,
                    progress,
                    reply,
                });
            }
            Input::Limits(limits) => {
                self.options.limits = limits;
                for slot in &mut self.slots {
                    slot.queue
                        .set_chunk_bytes_max(chunk_bytes_max(&self.options));
                }
            }
        }
        0
    }

    fn append(&mut self, entries: &[u8]) {
        for Entry { event, bytes, .. } in Entry::all(entries) {
            let queue = self
                .options
                .queues
                .as_ref()
                .and_then(|queues| queues.of(&event));
            let mut names = self.slots.iter().map(|slot| slot.queue.name());
            let at = queue.and_then(|queue| names.position(|name| name == queue));
            self.slots[at.unwrap_or(0)].queue.push(bytes);
        }
    }

    fn drop_oldest(&mut self) {
        while self.sum(Queue::bytes) > self.options.limits.capacity_bytes(self.options.writes) {
            let disk = self.disk.as_ref();
            let queues = self.slots.iter_mut().map(|slot| &mut slot.queue);
            let dated = queues.filter_map(|queue| Some((queue.oldest_ms(disk)?, queue)));
            let Some((_, oldest)) = dated.min_by_key(|(at_ms, _)| *at_ms) else {
                return;
            };
            match oldest.drop_oldest(disk) {
                Ok((bytes, entries)) => {
                    self.metrics.backlog.count_dropped(entries);
                    self.metrics.backlog.remove(bytes);
                }
                Err(error) => return self.disk_failed(&error),
            }
        }
    }

    /// Looks once per [`WRITE_DELAY`] whether memory still has an entry that it had at the last look.
    fn poll_overdue(&mut self) -> bool {
        if self.seen_at.elapsed() < WRITE_DELAY {
            return false;
        }
        self.seen_at = Instant::now();
        let mut is_overdue = false;
        for Slot {
            queue, seen_end, ..
        } in &mut self.slots
        {
            is_overdue |= queue.memory_start() < std::mem::replace(seen_end, queue.end());
        }
        is_overdue
    }

    /// How much is to move from memory to disk now.
    fn bytes_to_write(&self, is_overdue: bool) -> u64 {
        let (in_memory, limits) = (self.sum(Queue::memory_bytes), &self.options.limits);
        if is_overdue || self.options.writes == Writes::AtOnce || self.stop_at.is_some() {
            return in_memory;
        }
        if in_memory <= limits.memory_bytes {
            return 0;
        }
        let ahead = (limits.memory_bytes / 2).min(SPILL_AHEAD_BYTES);
        let room = limits
            .disk_bytes
            .saturating_sub(self.sum(Queue::disk_bytes));
        (in_memory - limits.memory_bytes + ahead).min(room)
    }

    /// Makes the pass's commit. A commit that would only delete sent entries is made only if `deletes` is set.
    fn write(&mut self, deletes: bool, is_overdue: bool) {
        let is_resting = self.disk_retry_at.is_some_and(|at| Instant::now() < at);
        if is_resting || self.disk.is_none() {
            return;
        }
        let is_retry = self.disk_retry_at.is_some();
        let has_garbage = self.slots.iter().any(|slot| slot.queue.has_garbage());
        if is_retry && has_garbage {
            // on a full disk, deleting first is what makes room
            if let Err(error) = self.commit(0, true) {
                return self.disk_failed(&error);
            }
        }
        match self.commit(
            self.bytes_to_write(is_overdue),
            is_retry || deletes && has_garbage,
        ) {
            Ok(()) if self.disk_retry_at.take().is_some() => {
                log::info!("{}'s disk works again", self.options.owner);
            }
            Ok(()) => {}
            Err(error) => self.disk_failed(&error),
        }
    }

    /// Moves up to `bytes` to disk, from the queues that have most in memory, and deletes what was sent. Unless
    /// `is_forced`, nothing happens if no chunk moves.
    fn commit(&mut self, mut bytes: u64, is_forced: bool) -> anyhow::Result<()> {
        let Some(disk) = self.disk.as_ref().filter(|_| bytes > 0 || is_forced) else {
            return Ok(());
        };
        let mut queues: Vec<_> = self.slots.iter_mut().map(|slot| &mut slot.queue).collect();
        queues.sort_by_key(|queue| Reverse(queue.memory_bytes()));
        let mut changes = Vec::new();
        for queue in &queues {
            let change = queue.change(bytes);
            let sizes = change.added.iter().map(|chunk| chunk.entries.len() as u64);
            bytes -= sizes.sum::<u64>();
            changes.push(change);
        }
        let added: Vec<_> = changes.iter().map(|change| change.added.len()).collect();
        if is_forced || added.iter().any(|chunks| *chunks > 0) {
            disk.commit(&changes)?;
            for (queue, chunks) in queues.into_iter().zip(added) {
                queue.committed(chunks);
            }
            self.committed_at = Instant::now();
        }
        Ok(())
    }

    /// Replaces a damaged file, and passes over the chunks that it has lost at the heads of the queues. Returns whether either
    /// was needed.
    fn skip_lost(&mut self) -> bool {
        let is_resting = self.disk_retry_at.is_some_and(|at| Instant::now() < at);
        let Some(disk) = self.disk.as_mut().filter(|_| !is_resting) else {
            return false;
        };
        let is_replaced = disk.file.is_damaged() && disk.file.reopen().is_ok();
        let slots = self.slots.iter_mut();
        let bytes: u64 = slots.map(|slot| slot.queue.skip_lost(disk)).sum();
        if bytes > 0 {
            log::error!(bytes = bytes; "{}'s buffer has lost records to damage", self.options.owner);
            self.metrics.backlog.remove(bytes);
            self.metrics.lost_bytes.fetch_add(bytes, Relaxed);
        }
        is_replaced || bytes > 0
    }

    /// Entries stay in memory meanwhile. The file is opened again at once, so that its backlog can still be read.
    fn disk_failed(&mut self, error: &anyhow::Error) {
        if self.skip_lost() {
            return;
        }
        let now = Instant::now();
        let is_resting = self.disk_retry_at.is_some_and(|at| now < at);
        let is_memory_full = self.is_memory_full();
        let Some(disk) = self.disk.as_mut().filter(|_| !is_resting) else {
            return;
        };
        // at once, since opening the file again takes long
        self.metrics.backlog.set_disk(true, is_memory_full);
        self.metrics.disk_errors.fetch_add(1, Relaxed);
        let owner = &self.options.owner;
        if self.disk_retry_at.is_none() {
            log::error!(path:% = disk.file.path().display(), error:% = error; "{owner} cannot use its disk, retrying; check the free space of buffer.path");
        }
        if let Err(error) = disk.file.reopen() {
            log::debug!(error:% = error; "{owner}'s buffer cannot be opened again");
        }
        self.disk_retry_at = Some(Instant::now() + DISK_RETRY);
    }

    /// Tells the shards that wait, once their entries are on disk or delivered.
    fn confirm(&mut self) {
        let is_durable = |slot: &Slot| slot.awaited_end <= slot.queue.memory_start();
        if !self.slots.iter().all(is_durable) {
            return;
        }
        for (inbox, awaited) in &mut self.shards {
            if let Some(number) = awaited.take() {
                inbox.push(ToShard::Bridge(FromBridge::Durable(number)));
            }
        }
    }

    fn answer_watch(&mut self) {
        let queue = &self.slots[0].queue;
        let is_done = |watch: &mut Watch| match watch.progress {
            Progress::Durable => watch.end <= queue.memory_start(),
            Progress::Delivered => watch.end <= queue.head(),
        };
        if let Some(watch) = self.watch.take_if(is_done) {
            // the events thread may have stopped waiting
            let _ = watch.reply.send(());
        }
    }

    fn lend_to_readers(&mut self) {
        if self.is_paused {
            return;
        }
        for at in 0..self.slots.len() {
            let slot = &mut self.slots[at];
            let Some((bytes, reply)) = slot.request.take_if(|_| slot.queue.bytes() > 0) else {
                continue;
            };
            match slot.queue.lend(self.disk.as_ref(), bytes) {
                // an exporter ends only after its buffer
                Ok(loan) => drop(reply.send(loan)),
                Err(error) => {
                    slot.request = Some((bytes, reply));
                    self.disk_failed(&error);
                }
            }
        }
    }

    /// Updates the gauges and what the shards know of the disk, and warns of a full buffer.
    fn report(&mut self) {
        let (disk, metrics) = (self.disk.as_ref(), &self.metrics);
        let times = self.slots.iter_mut().map(|slot| slot.queue.oldest_ms(disk));
        let oldest_ms = times.flatten().min().unwrap_or(0);
        metrics.oldest_ms.store(oldest_ms, Relaxed);
        let disk_bytes = self.sum(Queue::disk_bytes);
        metrics.disk_bytes.store(disk_bytes, Relaxed);

        let backlog = &metrics.backlog;
        backlog.set_disk(self.disk_retry_at.is_some(), self.is_memory_full());
        let counts = (backlog.dropped(), backlog.refused());
        if counts != self.warned_of && self.warnings.is_due() {
            let (dropped, refused) = (counts.0 - self.warned_of.0, counts.1 - self.warned_of.1);
            let Options {
                owner, receiver, ..
            } = &self.options;
            let remedy = match self.options.writes {
                Writes::Never => "",
                _ => ", or raise buffer.disk-bytes",
            };
            log::warn!(dropped = dropped, refused = refused, bytes = backlog.total_bytes(); "{owner}'s buffer has no room; check {receiver}{remedy}");
            self.warned_of = counts;
        }
    }

    /// While the broker stops, a queue whose receiver fails is given up only if the disk has all of it.
    fn is_done(&self) -> bool {
        let is_settled = |slot: &Slot| {
            slot.queue.bytes() == 0 || slot.has_failed && slot.queue.memory_bytes() == 0
        };
        self.stop_at
            .is_some_and(|at| Instant::now() >= at || self.slots.iter().all(is_settled))
    }

    fn finish(&mut self) {
        if let Some(at) = &mut self.disk_retry_at {
            *at = Instant::now();
        }
        self.write(true, true);
        let Options {
            owner, receiver, ..
        } = &self.options;
        let (bytes, lost) = (
            self.sum(Queue::disk_bytes),
            self.sum(Queue::entries_in_memory),
        );
        if bytes > 0 {
            log::info!(bytes = bytes; "records stay in {owner}'s buffer for the next start");
        }
        if lost > 0 && self.options.writes != Writes::Never {
            log::error!(records = lost; "records are lost: they reached neither {receiver} nor {owner}'s disk");
        }
    }

    fn is_memory_full(&self) -> bool {
        self.sum(Queue::memory_bytes) > self.options.limits.memory_bytes
    }

    fn sum(&self, measure: impl Fn(&Queue) -> u64) -> u64 {
        self.slots.iter().map(|slot| measure(&slot.queue)).sum()
    }
}

fn chunk_bytes_max(options: &Options) -> usize {
    (options.limits.capacity_bytes(options.writes) / CHUNKS_MIN).min(CHUNK_BYTES_MAX) as usize
}

#[cfg(test)]
mod tests;
