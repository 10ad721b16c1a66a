// SPDX-License-Identifier: Apache-2.0
//! Turns one commit's changes to stored queues into rows.
//!
//! * The messages that a queue gets in one commit form new chunks.
//! * Removing a queue's oldest entries only raises its record's `first`, until a whole chunk can go. Any other removal
//!   rewrites the entry's chunk.
//! * Each commit deletes a part of the discarded queues.

use std::collections::HashMap;
use std::sync::Arc;

use corqtt_codec::{Message, MessageId};

use super::changes::{Changed, Item, QueueChanges, Slot};
use super::format::{
    BODY_OVERHEAD_BYTES, DiscardedRow, Entry, MessageItem, ReferenceRow, chunk_key, entries, span,
    split_chunk_key,
};
use super::{Allowance, Arrivals, BODY_BYTES, Growth, LAST_QUEUE_ID, QueueTotals, share_of_totals};
use crate::engine::{Engine, ROW_BYTES, Result, Span, Table, continue_if};
use crate::peers;
use crate::rows::{self, MessageRow, decode, encode, encode_into, encode_sized};

/// A message below this size always lies in its entry: a reference would save next to nothing.
const SMALL_BYTES: usize = 128;
/// A message of this size is always a body, so that chunks stay cheap to read and rewrite.
const LARGE_BYTES: usize = 4 << 10;
/// Removed entries that are at most this many sequence numbers apart are read together, in spans of up to `SPAN_NUMBERS`.
const GAP_NUMBERS: u64 = 64;
const SPAN_NUMBERS: u64 = 512;
/// Spans are read in groups of up to this many sequence numbers, where each span counts `GAP_NUMBERS / 8` more.
const GROUP_NUMBERS: u64 = 2048;
/// What a commit reads of the discarded queues, and of how many. It reads more if it adds chunks, so that deleting keeps up.
const DISCARD_BYTES: usize = 1 << 20;
const DISCARD_QUEUES: usize = 256;

type ByMessage<T> = HashMap<MessageId, T, foldhash::fast::RandomState>;
/// Takes a row to write, or to remove.
pub(crate) type Write<'a> = &'a mut dyn FnMut(Table, &[u8], Option<Vec<u8>>);

struct Sealing<'a> {
    engine: &'a dyn Engine,
    write: Write<'a>,
    totals: QueueTotals,
    /// A chunk ends with the entry that takes it to this size.
    chunk_bytes: usize,
    new_chunks: usize,
    references: ByMessage<Reference>,
    item: Vec<u8>,
    allowance: &'a Allowance,
    growth: Growth,
}

/// How a commit changes the entries that refer to a body.
#[derive(Default)]
struct Reference {
    change: i64,
    /// The message, if this commit refers to it anew.
    body: Option<Arc<Message>>,
    is_transfer: bool,
}

/// How far the removals from a queue have come.
#[derive(Clone, Copy)]
struct Removal {
    /// The chunks up to this key are done.
    done_upto: u64,
    /// No entry is left below those chunks' end, so the record's `first` may rise further.
    is_front: bool,
}

impl QueueChanges {
    /// Lets the queues that came from another node share their common messages again.
    pub(crate) fn share_arrived(&mut self, arrivals: &mut Arrivals) {
        for Slot { queue, .. } in &mut self.slots {
            let appended = queue.appended.iter_mut();
            for (_, item) in appended.take_while(|(seq, _)| *seq <= queue.arrived_upto) {
                if let Some(Item::Message {
                    id,
                    message,
                    has_body,
                    ..
                }) = item
                    && message.size() >= SMALL_BYTES
                {
                    let first = arrivals.first_id(*id, message);
                    if first != *id {
                        (*id, *has_body) = (first, true);
                    }
                }
            }
        }
    }

    /// Writes the rows of all changes. Returns the store's new totals, and what the changes add.
    /// `has_intent` says whether a message has an intent record after this commit.
    pub(crate) fn seal(
        mut self,
        engine: &dyn Engine,
        (before, allowance): (QueueTotals, &Allowance),
        chunk_bytes: usize,
        has_intent: &dyn Fn(MessageId) -> bool,
        write: Write<'_>,
    ) -> Result<(QueueTotals, Growth)> {
        let mut sealing = Sealing {
            engine,
            write,
            totals: before,
            chunk_bytes,
            new_chunks: 0,
            references: ByMessage::default(),
            item: Vec::new(),
            allowance,
            growth: Growth::default(),
        };
        sealing.remove_entries(&mut self)?;
        let copies = self.copies();
        for mut slot in self.slots {
            let queue = &mut slot.queue;
            let intents = &mut queue.record.intents;
            intents.retain(|&(id, _)| has_intent(id.into()));
            let transferred = sealing.append_entries(queue, &copies, has_intent)?;
            let (messages, bytes) = slot.stored.unwrap_or_default();
            sealing.totals.messages -= messages;
            sealing.totals.entry_bytes -= bytes;
            let record = &mut queue.record;
            if record.messages > 0 && record.first <= record.last {
                if let Some(flights) = queue.flights.take() {
                    record.set_flights(flights.into_iter());
                }
                let (messages, bytes) = share_of_totals(&slot.key, record);
                sealing.totals.messages += messages;
                sealing.totals.entry_bytes += bytes;
                (sealing.write)(Table::Queues, &slot.key, Some(encode(record)));
                let size = record.stored_bytes_max();
                (sealing.growth).resize(allowance, record.id, size, transferred);
            } else {
                sealing.growth.resize(allowance, record.id, 0, 0);
                if slot.stored.is_some() {
                    (sealing.write)(Table::Queues, &slot.key, None);
                }
            }
        }
        sealing.delete_discarded(self.discarded)?;
        sealing.count_references()?;
        sealing.growth.seal(allowance, sealing.write);
        let after = sealing.totals;
        for (name, before, after) in [
            (LAST_QUEUE_ID, before.last_id, after.last_id),
            (BODY_BYTES, before.body_bytes, after.body_bytes),
        ] {
            if after != before {
                (sealing.write)(Table::Meta, name, Some(after.to_be_bytes().into()));
            }
        }
        Ok((after, sealing.growth))
    }

    /// How many queues get each message of a size at which that decides whether it becomes a body.
    fn copies(&self) -> ByMessage<u32> {
        let mut copies = ByMessage::default();
        for (_, item) in self.slots.iter().flat_map(|slot| &slot.queue.appended) {
            if let Some(Item::Message { id, message, .. }) = item
                && (SMALL_BYTES..LARGE_BYTES).contains(&message.size())
            {
                *copies.entry(*id).or_default() += 1;
            }
        }
        copies
    }
}

impl Sealing<'_> {
    /// Returns what the transfers among the new entries add to the queue's `stored_bytes_max`.
    fn append_entries(
        &mut self,
        queue: &mut Changed,
        copies: &ByMessage<u32>,
        has_intent: &dyn Fn(MessageId) -> bool,
    ) -> Result<u64> {
        let mut transferred_bytes = 0;
        let record = &mut queue.record;
        let appended = queue.appended.iter();
        let mut items = appended
            .filter_map(|(seq, item)| Some((*seq, item.as_ref()?)))
            .peekable();
        let (mut chunk, mut inserted) = (Vec::new(), Vec::new());
        while let Some((seq, item)) = items.next() {
            if record.id == 0 {
                self.totals.last_id += 1;
                (record.id, record.first) = (self.totals.last_id, seq);
            }
            record.first = record.first.min(seq);
            self.item.clear();
            let is_transfer =
                seq <= queue.arrived_upto || queue.transferred.binary_search(&seq).is_ok();
            let (id, size, is_shared, has_body) = match item {
                Item::Outbox(entry) => {
                    self.item = peers::outbox_row(entry);
                    (entry.id, entry.message.size(), false, false)
                }
                Item::Message {
                    id,
                    message,
                    delivery,
                    has_body,
                } => {
                    let is_in_several = || copies.get(id).is_some_and(|copies| *copies > 1);
                    let has_body = *has_body
                        || message.size() >= LARGE_BYTES
                        || message.size() >= SMALL_BYTES && is_in_several();
                    if has_body {
                        let reference = self.references.entry(*id).or_default();
                        reference.change += 1;
                        reference.body.get_or_insert_with(|| message.clone());
                        reference.is_transfer |= is_transfer;
                    }
                    let inline = (!has_body).then_some(&**message);
                    encode_into(&MessageItem::new(delivery, inline), &mut self.item);
                    record.may_expire |= message.expires_at_ms.is_some();
                    if has_intent(*id) {
                        let group = delivery.group.as_deref().map(Into::into);
                        record.intents.push(((*id).into(), group));
                    }
                    let size = message.size() + delivery.ids.as_deref().map_or(0, size_of_val);
                    (*id, size, delivery.group.is_some(), has_body)
                }
            };
            let entry = Entry {
                seq,
                id: id.into(),
                size: size as u32,
                is_shared,
                has_body,
                item: &self.item,
            };
            let before = chunk.len();
            if before == 0 && seq > queue.stored_last {
                // the following entries are mostly of the same size
                let count = items.size_hint().1.unwrap_or(0) + 1;
                let bytes = self.item.len() + 32;
                chunk.reserve_exact((count * bytes).min(self.chunk_bytes + bytes));
            }
            encode_into(&entry, &mut chunk);
            record.messages += 1;
            record.bytes += size as u64;
            let entry_bytes = (chunk.len() - before) as u64;
            record.entry_bytes += entry_bytes;
            if !matches!(item, Item::Outbox(_)) {
                self.growth.add(entry_bytes, is_transfer);
            }
            if is_transfer {
                transferred_bytes +=
                    entry_bytes + u64::from(has_body) * (size as u64 + BODY_OVERHEAD_BYTES);
            }
            record.shared += u64::from(is_shared);
            record.has_bodies |= has_body;
            if seq <= queue.stored_last {
                inserted.push((seq, std::mem::take(&mut chunk)));
            } else if chunk.len() >= self.chunk_bytes || items.peek().is_none() {
                self.new_chunks += 1;
                let chunk = std::mem::take(&mut chunk);
                (self.write)(Table::Chunks, &chunk_key(record.id, seq), Some(chunk));
            }
        }
        self.insert_entries(record.id, inserted)?;
        Ok(transferred_bytes)
    }

    /// Puts encoded entries, by ascending sequence number, into the committed chunks of a queue that has had no removals.
    fn insert_entries(&mut self, queue_id: u64, inserted: Vec<(u64, Vec<u8>)>) -> Result<()> {
        let mut left = inserted.as_slice();
        while let [(seq, _), ..] = left {
            let wanted = [span(queue_id, *seq, *seq, usize::MAX)];
            let found = self.engine.spans(Table::Chunks, &wanted)?.concat().pop();
            let (key, chunk) =
                found.unwrap_or_else(|| (chunk_key(queue_id, *seq).into(), Vec::new()));
            let (_, last) = split_chunk_key(&key)?;
            let new;
            (new, left) = left.split_at(left.partition_point(|(seq, _)| *seq <= last));
            let old = entries(&chunk).unwrap_or_default().into_iter();
            let mut all: Vec<_> = old.map(|(entry, encoded)| (entry.seq, encoded)).collect();
            all.extend(new.iter().map(|(seq, encoded)| (*seq, &encoded[..])));
            all.sort_by_key(|(seq, _)| *seq);
            // a whole in-flight window may come before the first chunk, so the chunk is split again
            let mut chunk = Vec::new();
            for (at, (seq, encoded)) in all.iter().enumerate() {
                chunk.extend_from_slice(encoded);
                if at + 1 == all.len() {
                    (self.write)(Table::Chunks, &key, Some(std::mem::take(&mut chunk)));
                } else if chunk.len() >= self.chunk_bytes {
                    (self.write)(
                        Table::Chunks,
                        &chunk_key(queue_id, *seq),
                        Some(std::mem::take(&mut chunk)),
                    );
                }
            }
        }
        Ok(())
    }

    fn remove_entries(&mut self, changes: &mut QueueChanges) -> Result<()> {
        // each span with its queue's slot, and whether no unread entry can lie between it and the previous span
        let mut spans: Vec<(usize, bool, u64, u64)> = Vec::new();
        for (at, slot) in changes.slots.iter_mut().enumerate() {
            let Changed {
                record, removed, ..
            } = &mut slot.queue;
            removed.retain(|seq| *seq >= record.first);
            removed.sort_unstable();
            if removed.is_empty() {
                continue;
            }
            let mut open = (at, true, record.first, record.first);
            for &seq in &*removed {
                let is_near = seq - open.3 <= GAP_NUMBERS;
                if !is_near || seq - open.2 >= SPAN_NUMBERS {
                    spans.push(open);
                    open = (at, is_near, if is_near { open.3 + 1 } else { seq }, seq);
                }
                open.3 = seq;
            }
            spans.push(open);
        }
        let mut removal = (usize::MAX, None);
        let mut left = spans.as_slice();
        while !left.is_empty() {
            let mut numbers = 0;
            let fits = |&&(_, _, from, upto): &&(usize, bool, u64, u64)| {
                numbers += upto - from + GAP_NUMBERS / 8;
                numbers <= GROUP_NUMBERS
            };
            let group;
            (group, left) = left.split_at(left.iter().take_while(fits).count().max(1));
            let to_span = |&(at, _, from, upto): &(usize, bool, u64, u64)| {
                span(changes.slots[at].queue.record.id, from, upto, usize::MAX)
            };
            let wanted: Vec<Span> = group.iter().map(to_span).collect();
            let found = self.engine.spans(Table::Chunks, &wanted)?;
            for (&(at, is_adjacent, from, _), chunks) in group.iter().zip(found) {
                if removal.0 != at {
                    removal = (at, None);
                }
                let removal = removal.1.get_or_insert(Removal {
                    done_upto: 0,
                    is_front: true,
                });
                removal.is_front &= is_adjacent || from <= removal.done_upto + 1;
                for (key, chunk) in chunks {
                    let (_, last) = split_chunk_key(&key)?;
                    if last > removal.done_upto {
                        removal.done_upto = last;
                        let queue = &mut changes.slots[at].queue;
                        self.remove_from_chunk(queue, last, &chunk, &mut removal.is_front);
                    }
                }
            }
        }
        Ok(())
    }

    fn remove_from_chunk(
        &mut self,
        queue: &mut Changed,
        last: u64,
        chunk: &[u8],
        is_front: &mut bool,
    ) {
        let (record, removed) = (&mut queue.record, &queue.removed);
        let key = chunk_key(record.id, last);
        let is_removed = |seq: &u64| removed.binary_search(seq).is_ok();
        let mut staying = Vec::new();
        // whether an entry goes that `first` cannot cover
        let mut has_hole = false;
        match entries(chunk) {
            // the reader has reported a damaged chunk under its key, and its session has removed that number
            Err(_) if is_removed(&last) => {}
            Err(_) => return *is_front = false,
            Ok(entries) => {
                for (entry, encoded) in entries {
                    if entry.seq < record.first {
                        continue;
                    }
                    if !is_removed(&entry.seq) {
                        staying.push((entry.seq, encoded));
                        continue;
                    }
                    has_hole |= !*is_front || !staying.is_empty();
                    record.messages = record.messages.saturating_sub(1);
                    record.bytes = record.bytes.saturating_sub(entry.size.into());
                    record.entry_bytes = record.entry_bytes.saturating_sub(encoded.len() as u64);
                    record.shared = record.shared.saturating_sub(entry.is_shared.into());
                    self.drop_reference(&entry);
                }
            }
        }
        if *is_front {
            record.first = staying.first().map_or(last + 1, |(seq, _)| *seq);
            *is_front = staying.is_empty();
        }
        if staying.is_empty() {
            (self.write)(Table::Chunks, &key, None);
        } else if has_hole {
            let staying: Vec<&[u8]> = staying.into_iter().map(|(_, encoded)| encoded).collect();
            (self.write)(Table::Chunks, &key, Some(staying.concat()));
        }
    }

    fn drop_reference(&mut self, entry: &Entry<'_>) {
        if let Some(id) = entry.body() {
            self.references.entry(id).or_default().change -= 1;
        }
    }

    /// Deletes the next chunks of the discarded queues, of which `new` have no row yet.
    fn delete_discarded(&mut self, new: Vec<(u64, DiscardedRow)>) -> Result<()> {
        let mut queues = Vec::new();
        let queues_max = if self.totals.defers_deletion {
            0
        } else {
            DISCARD_QUEUES
        };
        if self.totals.discarded > 0 && queues_max > 0 {
            let mut rows = Vec::new();
            self.engine.scan(Table::Discarded, &[], &mut |key, value| {
                rows.push((rows::number(key), decode(value)));
                continue_if(rows.len() < DISCARD_QUEUES.min(self.totals.discarded as usize))
            })?;
            if rows.is_empty() {
                self.totals.discarded = 0;
            }
            for (id, row) in rows {
                queues.push((id?, row?, true));
            }
        }
        queues.extend(new.into_iter().map(|(id, row)| (id, row, false)));
        let count = queues.len().min(queues_max);
        let bytes_max = (DISCARD_BYTES + 2 * self.new_chunks * ROW_BYTES) / count.max(1);
        let to_span = |(id, row, _): &(u64, DiscardedRow, bool)| Span {
            has_values: row.has_bodies,
            ..span(
                *id,
                row.first,
                u64::MAX,
                bytes_max.min(64 * self.chunk_bytes),
            )
        };
        let wanted: Vec<Span> = queues[..count].iter().map(to_span).collect();
        let found = self.engine.spans(Table::Chunks, &wanted)?;
        let mut found = wanted.iter().zip(found);
        for (id, mut row, is_stored) in queues {
            let mut is_gone = false;
            if let Some((span, chunks)) = found.next() {
                is_gone = !span.is_cut_short(&chunks);
                for (key, chunk) in chunks {
                    for (entry, _) in entries(&chunk).unwrap_or_default() {
                        if entry.seq >= row.first {
                            self.drop_reference(&entry);
                        }
                    }
                    row.first = split_chunk_key(&key)?.1 + 1;
                    (self.write)(Table::Chunks, &key, None);
                }
            }
            // a discarded queue's bodies count until here
            if is_gone {
                self.growth.resize(self.allowance, id, 0, 0);
            }
            if is_stored || !is_gone {
                let value = (!is_gone).then(|| encode(&row));
                (self.write)(Table::Discarded, &id.to_be_bytes(), value);
                self.totals.discarded += u64::from(!is_stored);
                self.totals.discarded -= u64::from(is_gone);
            }
        }
        Ok(())
    }

    /// Writes the new counts, each body with its first reference, and removes each body with its last.
    fn count_references(&mut self) -> Result<()> {
        let references = self.references.drain();
        let mut changed: Vec<_> = references.filter(|(_, each)| each.change != 0).collect();
        changed.sort_unstable_by_key(|(id, _)| *id);
        let keys: Vec<_> = changed.iter().map(|(id, _)| id.to_bytes()).collect();
        let wanted: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
        let stored = self.engine.get_all(Table::References, &wanted)?;
        for (((_, reference), key), stored) in changed.into_iter().zip(&keys).zip(stored) {
            let change = reference.change;
            let mut row = match (stored.and_then(|row| decode(&row).ok()), reference.body) {
                (Some(row), _) => row,
                (None, Some(message)) if change > 0 => {
                    let body = encode_sized(&MessageRow::new(&message), message.size());
                    let bytes = body.len() as u64;
                    (self.write)(Table::Bodies, key, Some(body));
                    self.totals.body_bytes += bytes;
                    self.growth.add(bytes, reference.is_transfer);
                    ReferenceRow { entries: 0, bytes }
                }
                (None, _) => continue,
            };
            row.entries = row.entries.saturating_add_signed(change);
            let value = (row.entries > 0).then(|| encode(&row));
            if value.is_none() {
                (self.write)(Table::Bodies, key, None);
                self.totals.body_bytes = self.totals.body_bytes.saturating_sub(row.bytes);
            }
            (self.write)(Table::References, key, value);
        }
        Ok(())
    }
}
