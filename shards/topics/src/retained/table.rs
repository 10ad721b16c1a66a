// SPDX-License-Identifier: Apache-2.0
//! Retained messages in the byte order of their topics, in blocks.
//!
//! A block keeps the [signatures](Signature) of its topics side by side, so a scan tests hundreds in the time that it takes to
//! read one topic. A `BTreeMap` would scatter them over its nodes.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use compact_str::CompactString;
use corqtt_codec::Message;

use super::Stamp;
use super::signature::Signature;

/// A block of this length is split in two.
const BLOCK_MAX: usize = if cfg!(test) { 32 } else { 512 };
/// A shorter block joins the one before it.
const BLOCK_MIN: usize = BLOCK_MAX / 4;

#[derive(Debug)]
pub(super) struct Entry {
    /// A copy of the message's, so that a search reads no message.
    topic: CompactString,
    pub(super) message: Arc<Message>,
    pub(super) stamp: Stamp,
}

impl Entry {
    pub(super) fn new(message: Arc<Message>, stamp: Stamp) -> Self {
        Self {
            topic: message.topic.clone(),
            message,
            stamp,
        }
    }

    pub(super) fn topic(&self) -> &str {
        &self.topic
    }
}

#[derive(Debug)]
pub(super) struct Table {
    /// Never empty. Only the first block may be shorter than [`BLOCK_MIN`].
    blocks: Vec<Block>,
    len: usize,
}

#[derive(Debug, Default)]
struct Block {
    /// The block has the topics from this text on, up to the next block's. Empty in the first block.
    from: CompactString,
    entries: Vec<Entry>,
    /// One for each entry.
    signatures: Vec<Signature>,
}

/// Where a topic is or belongs. It is valid until the next insertion or removal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    block: usize,
    offset: usize,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            blocks: vec![Block::default()],
            len: 0,
        }
    }
}

impl Table {
    /// `entries` has each topic at most once. It is quickest if they are sorted.
    pub(super) fn of(mut entries: Vec<Entry>) -> Self {
        entries.sort_unstable_by(|one, other| one.topic().cmp(other.topic()));
        let mut table = Self::default();
        for entry in entries {
            let block = table.blocks.len() - 1;
            let offset = table.blocks[block].entries.len();
            table.insert(Position { block, offset }, entry);
        }
        table
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// The topic's position, as an error if the table lacks the topic.
    pub(super) fn find(&self, topic: &str) -> Result<Position, Position> {
        let block = self.blocks[1..].partition_point(|block| block.from.as_str() <= topic);
        let at = |offset| Position { block, offset };
        let entries = &self.blocks[block].entries;
        let found = entries.binary_search_by(|entry| entry.topic().cmp(topic));
        found.map(at).map_err(at)
    }

    pub(super) fn get(&self, topic: &str) -> Option<&Entry> {
        self.find(topic).ok().map(|at| &self[at])
    }

    /// `at` is what [`Self::find`] has returned for the entry's topic.
    pub(super) fn insert(&mut self, at: Position, entry: Entry) {
        let block = &mut self.blocks[at.block];
        let signature = Signature::of(entry.topic());
        block.signatures.insert(at.offset, signature);
        block.entries.insert(at.offset, entry);
        self.len += 1;
        self.split_if_full(at.block);
    }

    pub(super) fn remove(&mut self, at: Position) -> Entry {
        let block = &mut self.blocks[at.block];
        block.signatures.remove(at.offset);
        let entry = block.entries.remove(at.offset);
        self.len -= 1;
        if block.entries.len() < BLOCK_MIN && at.block > 0 {
            let mut short = self.blocks.remove(at.block);
            let before = &mut self.blocks[at.block - 1];
            before.entries.append(&mut short.entries);
            before.signatures.append(&mut short.signatures);
            self.split_if_full(at.block - 1);
        }
        entry
    }

    fn split_if_full(&mut self, at: usize) {
        let block = &mut self.blocks[at];
        if block.entries.len() < BLOCK_MAX {
            return;
        }
        // the upper half has its exact size, and so has the lower one, which gets no more if topics arrive in order
        let half = block.entries.len() / 2;
        let upper = Block {
            from: block.entries[half].topic.clone(),
            entries: block.entries.split_off(half),
            signatures: block.signatures.split_off(half),
        };
        block.entries.shrink_to_fit();
        block.signatures.shrink_to_fit();
        self.blocks.insert(at + 1, upper);
    }

    /// The entries from `topic` on.
    pub(super) fn iter_from(&self, topic: &str) -> impl Iterator<Item = &Entry> + use<'_> {
        (self.blocks_from(topic)).flat_map(|(block, offset)| &block.entries[offset..])
    }

    /// As [`Self::iter_from`]. The caller must not change a topic.
    pub(super) fn iter_mut_from(
        &mut self,
        topic: &str,
    ) -> impl Iterator<Item = &mut Entry> + use<'_> {
        let (Ok(at) | Err(at)) = self.find(topic);
        let blocks = self.blocks[at.block..].iter_mut();
        blocks.flat_map(|block| &mut block.entries).skip(at.offset)
    }

    /// The entries from `topic` on that may match `filter`, and the first of each block. So each step passes over less than two
    /// blocks, and the caller can count its work, seek or stop.
    pub(super) fn candidates_from(
        &self,
        topic: &str,
        filter: Signature,
    ) -> impl Iterator<Item = &Entry> + use<'_> {
        self.blocks_from(topic).flat_map(move |(block, mut next)| {
            std::iter::from_fn(move || {
                let mut rest = block.signatures[next..].iter();
                let skipped = rest.position(|topic| next == 0 || topic.may_match(filter))?;
                next += skipped + 1;
                Some(&block.entries[next - 1])
            })
        })
    }

    /// The blocks from `topic` on, each with the offset at which to begin.
    fn blocks_from(&self, topic: &str) -> impl Iterator<Item = (&Block, usize)> + use<'_> {
        let (Ok(mut at) | Err(mut at)) = self.find(topic);
        let blocks = self.blocks[at.block..].iter();
        blocks.map(move |block| (block, std::mem::take(&mut at.offset)))
    }
}

impl Index<Position> for Table {
    type Output = Entry;

    fn index(&self, at: Position) -> &Entry {
        &self.blocks[at.block].entries[at.offset]
    }
}

/// The caller must not change the topic.
impl IndexMut<Position> for Table {
    fn index_mut(&mut self, at: Position) -> &mut Entry {
        &mut self.blocks[at.block].entries[at.offset]
    }
}
