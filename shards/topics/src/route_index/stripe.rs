// SPDX-License-Identifier: Apache-2.0
//! What the writers of one stripe know under its lock: how full its table is, and which shapes its filters have.

use std::sync::Arc;

use super::shape::Shape;
use super::table::{Key, Table};

/// The least capacity of a rebuilt table, in records and in 64-bit words. With this much room, a few filters that come
/// and go seldom cause a rebuild.
const RECORDS_MIN: usize = 15;
const WORDS_MIN: usize = 128;

/// The estimated memory of a filter's record, with its slots and its part of the table's free room.
pub(super) const fn memory_bytes(key: Key<'_>) -> usize {
    (key.words() + 2) * size_of::<u64>() * 5 / 4
}

#[derive(Clone, Copy, Debug, Default)]
struct Count {
    records: usize,
    words: usize,
}

#[derive(Debug)]
pub(super) struct Stripe {
    table: Arc<Table>,
    /// All records of the table.
    used: Count,
    /// The records that some stream subscribes to. The others are *dead*.
    live: Count,
    /// The shapes of the live records that look-ups cover, each with its number of records; never 0.
    shapes: Vec<(Shape, usize)>,
}

impl Stripe {
    pub(super) fn new(empty: Arc<Table>) -> Self {
        Self {
            table: empty,
            used: Count::default(),
            live: Count::default(),
            shapes: Vec::new(),
        }
    }

    pub(super) const fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// Makes room for a record of `key`. Returns whether that has rebuilt the table.
    pub(super) fn make_room(&mut self, key: Key<'_>) -> bool {
        let (records, words) = self.table.capacity();
        let is_full = self.used.records == records || self.used.words + key.words() > words;
        if is_full {
            self.rebuild(key.words());
        }
        is_full
    }

    /// Appends a dead record (one without subscribers) after [`Self::make_room`], and returns its position.
    pub(super) fn append(&mut self, key: Key<'_>, block: u8) -> usize {
        let at = self.used.words;
        self.table.write(at, key, block);
        self.used.records += 1;
        self.used.words += key.words();
        at
    }

    /// Counts a record as live, before it gets its first subscribing stream.
    pub(super) fn revive(&mut self, at: usize, is_covered: bool) {
        self.table.set_covered(at, is_covered);
        self.live.records += 1;
        self.live.words += self.table.words_at(at);
    }

    /// Counts a record as dead, after it has lost its last subscribing stream. Returns whether the table was rebuilt to
    /// free memory.
    pub(super) fn bury(&mut self, at: usize) -> bool {
        self.live.records -= 1;
        self.live.words -= self.table.words_at(at);
        let (_, words) = self.table.capacity();
        let is_sparse = words > WORDS_MIN && self.live.words < words / 4;
        if is_sparse {
            self.rebuild(0);
        }
        is_sparse
    }

    pub(super) fn has_shape(&self, shape: Shape) -> bool {
        self.position(shape).is_some()
    }

    pub(super) fn add_shape(&mut self, shape: Shape) {
        match self.position(shape) {
            Some(at) => self.shapes[at].1 += 1,
            None => self.shapes.push((shape, 1)),
        }
    }

    pub(super) fn remove_shape(&mut self, shape: Shape) {
        let at = self.position(shape).expect("the shape was added");
        self.shapes[at].1 -= 1;
        if self.shapes[at].1 == 0 {
            self.shapes.swap_remove(at);
        }
    }

    fn position(&self, shape: Shape) -> Option<usize> {
        self.shapes.iter().position(|(known, _)| *known == shape)
    }

    /// Moves the live records to a table with room for half as many again, and for one more record of `words`.
    fn rebuild(&mut self, words: usize) {
        let table = Table::new(
            ((self.live.records + 1) * 3 / 2).max(RECORDS_MIN),
            ((self.live.words + words) * 3 / 2).max(WORDS_MIN),
        );
        self.table.copy_live(self.used.words, &table);
        self.table = Arc::new(table);
        self.used = self.live;
    }
}
