// SPDX-License-Identifier: Apache-2.0
//! Merges the spools of a reader's lanes by the stamps of their chunks, and removes what the reader is done with.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use corqtt_codec::Message;
use corqtt_shards::outputs::{Chunk, Spool};
use futures_util::future::join_all;

use super::buffer_file::BufferFile;
use super::lanes::Lanes;
use super::loan::Loan;
use super::metrics::Metrics;
use crate::migration::RowKey;
use crate::spools::{Spools, Value};

/// A chunk that has been read.
#[derive(Debug)]
struct Read {
    place: Place,
    stamp: u64,
    count: u64,
    message: Arc<Message>,
}

#[derive(Debug)]
enum Place {
    Spool(Value),
    File(RowKey),
}

impl Read {
    /// A message that is no chunk is lent all the same, and is then counted as damaged.
    fn new(place: Place, message: Arc<Message>) -> Self {
        let (stamp, count) = Chunk::read(&Message::as_ref(&message))
            .map_or((0, 0), |chunk| (chunk.stamp, chunk.count));
        Self {
            place,
            stamp,
            count,
            message,
        }
    }
}

/// How far one spool has been read.
#[derive(Debug, Default)]
struct Cursor {
    /// As of the last look at the directory.
    spool: Arc<Spool>,
    next_seq: u64,
    unlent: VecDeque<Read>,
}

impl Cursor {
    fn lacks_chunk(&self) -> bool {
        self.unlent.is_empty() && self.next_seq <= self.spool.readable_seq
    }

    /// Reads the next chunks. `None`: the spool cannot be read now.
    async fn fill(&mut self, spools: &Spools, reads_store: bool) -> Option<()> {
        while self.lacks_chunk() {
            let (values, next_seq) = spools.read(&self.spool, self.next_seq, reads_store).await?;
            for value in values {
                let message = value.message.clone();
                self.unlent
                    .push_back(Read::new(Place::Spool(value), message));
            }
            self.next_seq = next_seq;
        }
        Some(())
    }
}

#[derive(Debug)]
pub(super) struct Queue {
    pub(super) spools: Arc<Spools>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) lanes: Lanes,
    cursors: BTreeMap<Arc<str>, Cursor>,
    /// While it has chunks of these lanes that are not read yet.
    file: Option<Arc<BufferFile>>,
    /// The last row that was read from the file, and the chunks that are not lent yet.
    file_cursor: (Option<RowKey>, VecDeque<Read>),
    is_file_read: bool,
    lent: VecDeque<Read>,
    /// The position behind `lent`.
    end: u64,
    dropped_below: Arc<AtomicU64>,
}

impl Queue {
    pub(super) fn new(
        spools: Arc<Spools>,
        metrics: Arc<Metrics>,
        lanes: Lanes,
        file: Option<Arc<BufferFile>>,
    ) -> Self {
        Self {
            spools,
            metrics,
            lanes,
            cursors: BTreeMap::new(),
            is_file_read: file.is_none(),
            file,
            file_cursor: (None, VecDeque::new()),
            lent: VecDeque::new(),
            end: 0,
            dropped_below: Arc::default(),
        }
    }

    /// Moves what the file has of these lanes into the store, as far as that has room.
    pub(super) async fn migrate(&self) {
        if let Some(file) = &self.file {
            file.move_into(&self.spools, &self.lanes).await;
        }
    }

    pub(super) fn has_file_chunks(&self) -> bool {
        !self.is_file_read || !self.file_cursor.1.is_empty()
    }

    /// Lends about `bytes` of the chunks behind those that are lent. `None`: there are none now.
    pub(super) async fn lend(&mut self, bytes: usize) -> Option<Loan> {
        // a shard pages in only what follows a removal
        let reads_store = !self.lent.is_empty();
        let taken = self.take(bytes, reads_store, true).await;
        let loan = Loan {
            position: self.end,
            chunks: taken.iter().map(|read| read.message.clone()).collect(),
            dropped_below: self.dropped_below.clone(),
            metrics: self.metrics.clone(),
        };
        self.end += loan.bytes() as u64;
        self.lent.extend(taken);
        (!loan.chunks.is_empty()).then_some(loan)
    }

    /// Removes what was lent.
    pub(super) async fn end_loan(&mut self) {
        let lent = std::mem::take(&mut self.lent);
        self.remove(lent.into()).await;
    }

    /// Drops about `bytes` of the spools' oldest chunks, and counts the entries that are not lent. False if it found none.
    pub(super) async fn drop_oldest(&mut self, bytes: usize) -> bool {
        let (mut dropped, mut left) = (Vec::new(), bytes);
        // the file takes none of the output's room, so what is lent from it stays
        let has_file_loan = self
            .lent
            .iter()
            .any(|read| matches!(read.place, Place::File(_)));
        while left > 0
            && !has_file_loan
            && let Some(read) = self.lent.pop_front()
        {
            left = left.saturating_sub(self.weight(&read));
            dropped.push(read);
        }
        if !dropped.is_empty() {
            let kept: usize = self
                .lent
                .iter()
                .map(|read| read.message.payload.len())
                .sum();
            self.dropped_below.store(self.end - kept as u64, Relaxed);
        } else if self
            .lent
            .iter()
            .all(|read| matches!(read.place, Place::File(_)))
        {
            dropped = self.take(bytes, false, false).await;
            self.metrics
                .output()
                .count_dropped(dropped.iter().map(|read| read.count).sum());
        }
        let has_dropped = !dropped.is_empty();
        self.remove(dropped).await;
        has_dropped
    }

    /// The next chunks in the order of their stamps. It stops at a spool that cannot be read now, which may have the next.
    /// `bytes` are those of the entries for a loan, and otherwise those of the output's room, without the file's chunks.
    async fn take(&mut self, bytes: usize, reads_store: bool, is_loan: bool) -> Vec<Read> {
        let mut earlier = std::mem::take(&mut self.cursors);
        for spool in self.lanes.spools(self.metrics.output()) {
            let mut cursor = earlier.remove(&spool.id).unwrap_or_default();
            cursor.spool = spool.into();
            self.cursors.insert(cursor.spool.id.clone(), cursor);
        }
        let (mut taken, mut taken_bytes) = (Vec::new(), 0);
        while taken_bytes < bytes
            && self.read_spools(reads_store).await
            && (!is_loan || self.read_file().await)
        {
            // what came after the look at the directory may be later than a chunk of a spool that was not listed yet
            let listed = self.cursors.values_mut().filter_map(|cursor| {
                let (first, last_seq) = (&cursor.unlent.front()?.place, cursor.spool.readable_seq);
                let is_listed = matches!(first, Place::Spool(value) if value.id <= last_seq);
                is_listed.then_some(&mut cursor.unlent)
            });
            let file = Some(&mut self.file_cursor.1).filter(|unlent| is_loan && !unlent.is_empty());
            let oldest = listed.chain(file).min_by_key(|unlent| unlent[0].stamp);
            let Some(read) = oldest.and_then(VecDeque::pop_front) else {
                break;
            };
            taken_bytes += match is_loan {
                true => read.message.payload.len(),
                false => self.weight(&read),
            };
            taken.push(read);
        }
        taken
    }

    /// The room that a chunk takes in its output.
    fn weight(&self, read: &Read) -> usize {
        self.metrics.output().weight(read.message.size()) as usize
    }

    /// Gives each cursor the next chunk of its spool, unless it is at the end. False if a spool cannot be read now.
    async fn read_spools(&mut self, reads_store: bool) -> bool {
        if !self.cursors.values().any(Cursor::lacks_chunk) {
            return true;
        }
        let lacking = self.cursors.values_mut().filter(|it| it.lacks_chunk());
        let reads = lacking.map(|cursor| cursor.fill(&self.spools, reads_store));
        join_all(reads).await.iter().all(Option::is_some)
    }

    /// As [`Self::read_spools`], for the file.
    async fn read_file(&mut self) -> bool {
        let (last, unlent) = &mut self.file_cursor;
        let Some(file) = self
            .file
            .as_ref()
            .filter(|_| !self.is_file_read && unlent.is_empty())
        else {
            return true;
        };
        // a file that fails must not hold up newer events, and keeps the rest for the next start
        let rows = file
            .read(&self.lanes, last.clone())
            .await
            .unwrap_or_default();
        self.is_file_read = rows.is_empty();
        *last = rows.last().map(|(key, _)| key.clone());
        unlent.extend(
            rows.into_iter()
                .map(|(key, message)| Read::new(Place::File(key), message.into())),
        );
        true
    }

    async fn remove(&self, chunks: Vec<Read>) {
        let (mut values, mut rows) = (Vec::new(), Vec::new());
        for read in chunks {
            match read.place {
                Place::Spool(value) => values.push(value),
                Place::File(key) => rows.push(key),
            }
        }
        self.spools.remove(values).await;
        if let Some(file) = self.file.as_ref().filter(|_| !rows.is_empty()) {
            file.remove(rows).await;
        }
    }
}
