// SPDX-License-Identifier: Apache-2.0
//! The hash table of one stripe (a separately locked part) of the route index. Any thread may read it while one writes.
//!
//! Records are only appended, and a record's filter never changes. A reader therefore finds either no record or a whole one.

use std::sync::atomic::{AtomicU64, Ordering};

use super::STRIPES;
use crate::interest::ShardId;
use crate::stream_set::StreamSet;

/// A filter with its hash.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key<'a> {
    filter: &'a [u8],
    hash: u64,
}

impl<'a> Key<'a> {
    #[inline]
    pub(super) const fn new(filter: &'a [u8], hash: u64) -> Self {
        Self { filter, hash }
    }

    #[inline]
    pub(super) const fn stripe(self) -> usize {
        (self.hash >> u32::BITS) as usize % STRIPES
    }

    /// The *tag*: the low half of the hash, which places the filter within its stripe.
    #[inline]
    const fn tag(self) -> u32 {
        self.hash as u32
    }

    /// The size of the filter's record, in words.
    pub(super) const fn words(self) -> usize {
        record_words(self.filter.len())
    }
}

/// Streams are numbered in *blocks* of this many, so that a block's members fit into one atomic word. A filter has a record
/// only for the blocks in which it has had subscribers, because most filters have only one stream.
const BLOCK: u8 = 32;

/// The streams of one block that want a filter (low half), and those of them where a persistent session subscribes with QoS
/// above 0 (high half).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Members(u64);

impl Members {
    pub(super) const NONE: Self = Self(0);

    pub(super) const fn block_of(stream: ShardId) -> u8 {
        stream.0 / BLOCK
    }

    pub(super) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) const fn contains(self, stream: ShardId) -> bool {
        self.0 & 1 << (stream.0 % BLOCK) != 0
    }

    pub(super) fn with(self, stream: ShardId, any: bool, persistent: bool) -> Self {
        let bits = |any: bool, persistent: bool| {
            (u64::from(any) | u64::from(persistent) << BLOCK) << (stream.0 % BLOCK)
        };
        Self(self.0 & !bits(true, true) | bits(any, any && persistent))
    }

    /// All streams, and the persistent ones.
    #[inline]
    fn streams(self, block: u8) -> (StreamSet, StreamSet) {
        let set = |bits: u32| match u64::from(bits) << (block % 2 * BLOCK) {
            word if block < 2 => StreamSet::from_words(word, 0),
            word => StreamSet::from_words(0, word),
        };
        (set(self.0 as u32), set((self.0 >> BLOCK) as u32))
    }
}

// The words of a record:
/// The record's [`Members`]. A record without members is *dead*, and the next rebuild of the table drops it.
const MEMBERS: usize = 0;
/// All members that the record has had in this table, including the current ones.
const FORMER_MEMBERS: usize = 1;
/// The index version at which the record last lost a member. Look-ups that began at a lower version read `FORMER_MEMBERS`.
const LOST_AT: usize = 2;
/// The record's [`Header`].
const HEADER: usize = 3;
/// The first word of the record's filter, which is padded with zeros.
const TEXT: usize = 4;

const fn record_words(filter_bytes: usize) -> usize {
    TEXT + filter_bytes.div_ceil(8)
}

/// From the highest bits down: the tag (32 bits), whether look-ups cover the filter (1), the block (7), the filter's length
/// (24).
#[derive(Clone, Copy)]
struct Header(u64);

impl Header {
    const COVERED: u64 = 1 << 31;

    fn new(key: Key<'_>, block: u8) -> Self {
        Self(u64::from(key.tag()) << 32 | u64::from(block) << 24 | key.filter.len() as u64)
    }

    const fn tag(self) -> u32 {
        (self.0 >> 32) as u32
    }

    const fn block_number(self) -> u8 {
        (self.0 >> 24) as u8 & 0x7F
    }

    const fn filter_bytes(self) -> usize {
        self.0 as usize & 0xFF_FFFF
    }
}

/// The bytes as the words of a record.
#[inline]
fn words_of(bytes: &[u8]) -> impl Iterator<Item = u64> {
    let (whole, rest) = bytes.as_chunks();
    let last = (!rest.is_empty()).then(|| {
        let bytes = rest.iter().rev();
        bytes.fold(0, |word, byte| word << 8 | u64::from(*byte))
    });
    whole.iter().copied().map(u64::from_le_bytes).chain(last)
}

/// About how many slots one call of [`Table::list`] covers.
const LISTED_SLOTS: u64 = 32;

#[derive(Debug)]
pub(super) struct Table {
    /// Open addressing with linear probing; at least one slot stays empty. An empty slot is 0. Any other holds a filter's
    /// tag (high half) and the position of its record in `words` plus 1.
    slots: Box<[AtomicU64]>,
    words: Box<[AtomicU64]>,
}

impl Table {
    /// A table with room for so many records and words.
    pub(super) fn new(records: usize, words: usize) -> Self {
        assert!(words < u32::MAX as usize, "a stripe is below 32 GiB");
        let zeros = |count| (0..count).map(|_| AtomicU64::new(0)).collect();
        Self {
            slots: zeros(2 * records + 1),
            words: zeros(words),
        }
    }

    /// How many records and how many words fit into the table.
    pub(super) const fn capacity(&self) -> (usize, usize) {
        (self.slots.len() / 2, self.words.len())
    }

    /// The streams that want the filter, and the persistent ones, for a look-up that began at `version`.
    ///
    /// If a record has lost a member since then, all its former members count. The stream that left may first have added
    /// another matching filter, which the look-up probed too early to see.
    #[inline]
    pub(super) fn streams(&self, key: Key<'_>, version: u64) -> (StreamSet, StreamSet) {
        let mut found = (StreamSet::EMPTY, StreamSet::EMPTY);
        self.visit(key, |at, block| {
            let mut members = self.members(at);
            if self.word(at + LOST_AT) > version {
                members = Members(self.word(at + FORMER_MEMBERS));
            }
            let (all, persistent) = members.streams(block);
            found = (found.0 | all, found.1 | persistent);
        });
        found
    }

    /// The position of the filter's record for this block, even if the record has no members.
    pub(super) fn find(&self, key: Key<'_>, block: u8) -> Option<usize> {
        let mut found = None;
        self.visit(key, |at, its_block| {
            if its_block == block {
                found = Some(at);
            }
        });
        found
    }

    #[inline]
    pub(super) fn members(&self, at: usize) -> Members {
        Members(self.words[at + MEMBERS].load(Ordering::Acquire))
    }

    /// Sets a record's members. Look-ups that began at an index version below `version` still find the members that this
    /// call removes.
    pub(super) fn set_members(&self, at: usize, members: Members, version: u64) {
        let former = self.word(at + FORMER_MEMBERS);
        self.set_word(at + FORMER_MEMBERS, former | members.0);
        if self.members(at).0 & !members.0 != 0 {
            self.set_word(at + LOST_AT, version);
        }
        self.words[at + MEMBERS].store(members.0, Ordering::Release);
    }

    pub(super) fn is_covered(&self, at: usize) -> bool {
        self.header(at).0 & Header::COVERED != 0
    }

    pub(super) fn set_covered(&self, at: usize, is_covered: bool) {
        let flag = if is_covered { Header::COVERED } else { 0 };
        self.set_word(at + HEADER, self.header(at).0 & !Header::COVERED | flag);
    }

    /// The size of the record at `at`, in words.
    pub(super) fn words_at(&self, at: usize) -> usize {
        record_words(self.header(at).filter_bytes())
    }

    /// Writes a record without members to the unused words at `at`, and makes it visible to readers.
    pub(super) fn write(&self, at: usize, key: Key<'_>, block: u8) {
        self.set_word(at + HEADER, Header::new(key, block).0);
        for (at, word) in (at + TEXT..).zip(words_of(key.filter)) {
            self.set_word(at, word);
        }
        self.link(at);
    }

    /// Copies the live records among the first `words` words into an empty table.
    pub(super) fn copy_live(&self, words: usize, to: &Self) {
        let (mut at, mut to_at) = (0, 0);
        while at < words {
            let (members, size) = (self.members(at), self.words_at(at));
            if !members.is_empty() {
                to.set_members(to_at, members, 0);
                for offset in HEADER..size {
                    to.set_word(to_at + offset, self.word(at + offset));
                }
                to.link(to_at);
                to_at += size;
            }
            at += size;
        }
    }

    /// The filters that a stream in `among` wants, for a short range of tags that begins at `first`. Also returns the length
    /// of that range.
    pub(super) fn list(&self, first: u32, among: StreamSet) -> (Vec<String>, u64) {
        let tags = (LISTED_SLOTS << u32::BITS) / self.slots.len() as u64;
        let tags = tags.min((1 << u32::BITS) - u64::from(first));
        let last = first + (tags - 1) as u32;
        let mut found = Vec::new();
        // a record's slot lies between the home slot of its tag and the next empty slot
        let (start, homes) = (self.home(first), self.home(last) - self.home(first));
        for step in 0..self.slots.len() {
            let slot = self.slots[(start + step) % self.slots.len()].load(Ordering::Acquire);
            match split(slot) {
                None if step >= homes => break,
                Some((tag, at)) if (first..=last).contains(&tag) => {
                    let (streams, _) = self.members(at).streams(self.header(at).block_number());
                    if !(streams & among).is_empty() {
                        found.push((tag, self.filter(at)));
                    }
                }
                _ => {}
            }
        }
        found.sort_unstable();
        // a filter may have records in several blocks
        found.dedup();
        (found.into_iter().map(|(_, filter)| filter).collect(), tags)
    }

    fn filter(&self, at: usize) -> String {
        let words = (at + TEXT..at + self.words_at(at)).map(|at| self.word(at));
        let mut bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        bytes.truncate(self.header(at).filter_bytes());
        String::from_utf8(bytes).expect("a record holds the text of a filter")
    }

    /// Calls `found` with the position and block of each of the filter's records.
    #[inline]
    fn visit(&self, key: Key<'_>, mut found: impl FnMut(usize, u8)) {
        let mut slot = self.home(key.tag());
        while let Some((tag, at)) = split(self.slots[slot].load(Ordering::Acquire)) {
            if tag == key.tag() && self.has_filter(at, key.filter) {
                found(at, self.header(at).block_number());
            }
            slot = self.after(slot);
        }
    }

    #[inline]
    fn has_filter(&self, at: usize, filter: &[u8]) -> bool {
        let mut text = self.words[at + TEXT..].iter();
        let is_next = |word| {
            text.next()
                .is_some_and(|it| it.load(Ordering::Relaxed) == word)
        };
        self.header(at).filter_bytes() == filter.len() && words_of(filter).all(is_next)
    }

    /// Makes the record at `at` visible to readers.
    fn link(&self, at: usize) {
        let tag = self.header(at).tag();
        let mut slot = self.home(tag);
        while self.slots[slot].load(Ordering::Relaxed) != 0 {
            slot = self.after(slot);
        }
        self.slots[slot].store(u64::from(tag) << 32 | (at as u64 + 1), Ordering::Release);
    }

    /// The slot at which the search for a tag begins. A higher tag never has a lower home, which [`Self::list`] relies on.
    #[inline]
    const fn home(&self, tag: u32) -> usize {
        ((tag as u64 * self.slots.len() as u64) >> u32::BITS) as usize
    }

    #[inline]
    const fn after(&self, slot: usize) -> usize {
        if slot + 1 == self.slots.len() {
            0
        } else {
            slot + 1
        }
    }

    #[inline]
    fn header(&self, at: usize) -> Header {
        Header(self.word(at + HEADER))
    }

    #[inline]
    fn word(&self, at: usize) -> u64 {
        self.words[at].load(Ordering::Relaxed)
    }

    fn set_word(&self, at: usize, word: u64) {
        self.words[at].store(word, Ordering::Relaxed);
    }
}

/// A slot's tag and the position of its record; `None` for an empty slot.
#[inline]
fn split(slot: u64) -> Option<(u32, usize)> {
    (slot != 0).then(|| ((slot >> 32) as u32, slot as u32 as usize - 1))
}
