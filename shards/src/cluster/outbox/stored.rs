// SPDX-License-Identifier: Apache-2.0
//! Writes an outbox's entries to the store, and moves them into its gap.

use corqtt_port::paging::{QueueName, QueueOp};
use corqtt_port::store::Op;
use corqtt_session::{DropReason, Drops};
use corqtt_topics::ShardId;

use super::{ENTRY_BYTES, Entry, Outbox, Place};
use crate::persist::pager::Reader;
use crate::persist::persistence::Persistence;

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.gap.is_empty()
    }

    pub(super) fn len(&self) -> u64 {
        self.entries.len() as u64 + self.gap.messages()
    }

    pub(super) fn has_spilled(&self) -> bool {
        self.spilled > 0 || !self.gap.is_empty()
    }

    /// How many entries lie before the gap; all, if there is none.
    pub(super) fn head_len(&self) -> usize {
        if self.gap.is_empty() {
            self.entries.len()
        } else {
            self.gap_at
        }
    }

    pub(super) fn gap_bytes(&self) -> u64 {
        self.gap.bytes() + self.gap.messages() * ENTRY_BYTES as u64
    }

    /// The memory of the last page, if all of it was needed; else 0.
    pub(super) const fn wanted_bytes(&self) -> usize {
        if self.sent == self.gap_at {
            self.page_bytes
        } else {
            0
        }
    }

    /// Writes the entry `at` to the store. A stored queue only grows at its end, so it gets all earlier entries first.
    pub(super) fn store(&mut self, at: usize, me: ShardId, persistence: &mut Persistence) {
        let is_new = |at: &usize| self.entries[*at].place == Place::Nowhere;
        if !persistence.pager().is_on() {
            if is_new(&at) {
                self.entries[at].place = Place::Row;
                persistence.push(Op::Posted(Box::new(self.entries[at].record.clone())));
            }
            return;
        }
        let count = (0..=at).rev().take_while(is_new).count();
        for entry in self.entries.range_mut(at + 1 - count..at + 1) {
            self.last_seq += 1;
            let (shard, seq) = (me.0, self.last_seq);
            entry.place = Place::Queue { shard, seq };
            let entry = Box::new(entry.record.clone());
            persistence.push_queue_op(QueueOp::Post { shard, seq, entry });
        }
    }

    /// Moves the spilled entries beyond a window into the gap, and asks for the gap's first page once all before it is sent.
    pub(super) fn page(&mut self, peer: u64, me: ShardId, persistence: &mut Persistence) {
        let pager = persistence.pager_mut();
        let own_seq = |entry: &Entry| match entry.place {
            Place::Queue { shard, seq } if shard == me.0 => Some(seq),
            _ => None,
        };
        if self.gap.is_empty() {
            let mut left = pager.limits().short_queue_bytes() as u64;
            let unsent = self
                .entries
                .range(self.sent.min(self.spilled)..self.spilled);
            let stays = |entry: &&Entry| {
                let fits = left > 0;
                left = left.saturating_sub(entry.bytes());
                fits || own_seq(entry).is_none()
            };
            self.gap_at = self.sent + unsent.take_while(stays).count();
        }
        for entry in self
            .entries
            .drain(self.gap_at.min(self.spilled)..self.spilled)
        {
            let seq = own_seq(&entry).expect("only this shard's own entries follow its own");
            self.gap.push(me.0, seq, &entry.record);
            self.indexes.remove(entry.record.index);
            self.unsent.remove(entry.record.publisher);
            pager.count_unwritten(Some(entry.record.id), entry.bytes() as usize);
        }
        self.spilled = self.spilled.min(self.gap_at);
        if !self.gap.is_empty() && self.sent == self.gap_at && self.reading.is_none() {
            self.reading = Some(0);
            pager.want(Reader::Outbox(peer));
        }
    }

    /// Deletes the stored queues of an outbox whose peer was removed.
    pub(super) fn discard_gap(
        &mut self,
        peer: u64,
        persistence: &mut Persistence,
        drops: &mut Drops,
    ) {
        self.bytes -= self.gap_bytes();
        for (shard, range) in std::mem::take(&mut self.gap).ranges() {
            drops.add(DropReason::NodeRemoved, range.messages);
            persistence.push_queue_op(QueueOp::Discard(QueueName::Outbox { peer, shard }));
        }
    }

    /// Drops the oldest spilled entry for `outbox-bytes`. Returns false if there is none, or it is in the gap.
    pub(super) fn drop_oldest(&mut self, persistence: &mut Persistence, drops: &mut Drops) -> bool {
        // prefers an unsent entry, because one on the stream arrives anyway
        let oldest = match self.spilled.min(self.head_len()) {
            spilled if self.sent < spilled => self.sent,
            spilled if spilled > 0 && self.gap.is_empty() => 0,
            _ => return false,
        };
        self.remove(oldest, persistence);
        drops.count(DropReason::OutboxFull);
        true
    }
}
