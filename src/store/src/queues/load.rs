// SPDX-License-Identifier: Apache-2.0
//! Reads parts of stored queues, many in one round trip.
//!
//! The reads need no snapshot. A commit in between only changes entries that their shard has in memory or has dropped, or
//! discards the queue. The record is read first, and no engine shows a new record before its chunks.

use std::collections::BTreeMap;
use std::sync::Arc;

use corqtt_codec::{Message, MessageId};
use corqtt_port::outbox::OutboxEntry;
use corqtt_port::paging::PAGED_ENTRY_BYTES;
use corqtt_session::Delivery;

use super::format::{Entry, Flight, MessageItem, QueueRecord, entries, span, split_chunk_key};
use crate::engine::{Result, Rows, Table};
use crate::rows::{MessageRow, Read, Unreadable, decode};
use crate::{downtime, peers};

/// Which entries of a queue are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    All,
    InFlight,
    /// Those that are not in flight.
    Waiting,
    /// All, of the outbox for this peer.
    Outbox(u64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Selection<'a> {
    pub(crate) record: &'a QueueRecord,
    pub(crate) part: Part,
    pub(crate) from: u64,
    pub(crate) upto: u64,
    /// The selection ends with the entry that takes it to this much memory.
    pub(crate) bytes_max: usize,
}

/// Messages in flight that are at most this many sequence numbers apart are read together.
const GAP_NUMBERS: u64 = 64;

impl<'a> Selection<'a> {
    pub(crate) const fn of(record: &'a QueueRecord, part: Part) -> Self {
        Self {
            record,
            part,
            from: record.first,
            upto: record.last,
            bytes_max: usize::MAX,
        }
    }

    /// Selections that together have the messages in flight, without much of what lies between them.
    pub(crate) fn in_flight(record: &'a QueueRecord) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for Flight { seq, .. } in record.flights() {
            match all.last_mut() {
                Some(last) if seq - last.upto <= GAP_NUMBERS => last.upto = seq,
                _ => all.push(Self {
                    from: seq,
                    upto: seq,
                    ..Self::of(record, Part::InFlight)
                }),
            }
        }
        all
    }
}

#[derive(Debug)]
pub(crate) struct StoredMessage {
    pub(crate) seq: u64,
    pub(crate) id: MessageId,
    /// What the message counts against its queue's limit.
    pub(crate) size: usize,
    /// `None` after PUBREC, when only the packet id is needed.
    pub(crate) message: Option<Arc<Message>>,
    /// The message is in the table of bodies.
    pub(crate) has_body: bool,
    pub(crate) delivery: Delivery,
    pub(crate) flight: Option<Flight>,
}

/// What a [`Selection`] has found.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    /// Nothing is missing up to this sequence number.
    pub(crate) upto: u64,
    pub(crate) messages: Vec<StoredMessage>,
    pub(crate) entries: Vec<(u64, OutboxEntry)>,
    /// Entries that cannot be decoded or whose body is missing, and the keys' numbers of chunks that cannot be decoded.
    pub(crate) damaged: Vec<u64>,
}

impl Loaded {
    fn all_messages(&mut self) -> impl Iterator<Item = (MessageId, &mut Arc<Message>)> {
        let (queued, posted) = (self.messages.iter_mut(), self.entries.iter_mut());
        let queued = queued.filter_map(|each| Some((each.id, each.message.as_mut()?)));
        queued.chain(posted.map(|(_, entry)| (entry.id, &mut entry.message)))
    }
}

impl StoredMessage {
    pub(crate) fn is_released(&self) -> bool {
        self.flight.is_some_and(|flight| flight.released)
    }

    /// After PUBREC only a shared group's job needs its message, since it may still become a dead letter.
    fn needs_message(&self) -> bool {
        !self.is_released() || self.delivery.group.is_some()
    }

    fn awaits_body(&self) -> bool {
        self.message.is_none() && self.needs_message()
    }
}

pub(crate) fn load(rows: &dyn Rows, selections: &[Selection<'_>]) -> Result<Vec<Loaded>> {
    let to_span = |part: &Selection<'_>| {
        span(
            part.record.id,
            part.from.max(part.record.first),
            part.upto,
            part.bytes_max,
        )
    };
    let spans: Vec<_> = selections.iter().map(to_span).collect();
    let found = rows.spans(Table::Chunks, &spans)?;
    let mut all = Vec::with_capacity(selections.len());
    for ((selection, span), chunks) in selections.iter().zip(&spans).zip(found) {
        let mut loaded = Loaded {
            upto: selection.upto,
            ..Loaded::default()
        };
        if let Some((key, _)) = chunks.last().filter(|_| span.is_cut_short(&chunks)) {
            loaded.upto = split_chunk_key(key)?.1;
        }
        select(selection, &chunks, &mut loaded)?;
        all.push(loaded);
    }
    add_bodies(rows, &mut all)?;
    downtime::age(rows, all.iter_mut().flat_map(Loaded::all_messages))?;
    Ok(all)
}

fn select(
    selection: &Selection<'_>,
    chunks: &[(Vec<u8>, Vec<u8>)],
    loaded: &mut Loaded,
) -> Read<()> {
    let numbers = selection.from.max(selection.record.first)..=selection.upto;
    let mut bytes = 0;
    for (key, chunk) in chunks {
        let Ok(entries) = entries(chunk) else {
            loaded.damaged.push(split_chunk_key(key)?.1);
            continue;
        };
        let entries = entries.iter().map(|(entry, _)| entry);
        for entry in entries.filter(|entry| numbers.contains(&entry.seq)) {
            let flight = selection.record.flight(entry.seq);
            let read = match (selection.part, flight) {
                (Part::InFlight, None) | (Part::Waiting, Some(_)) => continue,
                (Part::Outbox(peer), _) => {
                    peers::outbox_entry_of(peer, entry.id.into(), entry.item)
                        .map(|read| loaded.entries.push((entry.seq, read)))
                }
                _ => message_of(entry, flight, loaded.messages.last())
                    .map(|read| loaded.messages.push(read)),
            };
            if read.is_err() {
                loaded.damaged.push(entry.seq);
            }
            bytes += entry.size as usize + PAGED_ENTRY_BYTES;
            if bytes >= selection.bytes_max {
                loaded.upto = entry.seq;
                return Ok(());
            }
        }
    }
    Ok(())
}

fn message_of(
    entry: &Entry<'_>,
    flight: Option<Flight>,
    previous: Option<&StoredMessage>,
) -> Read<StoredMessage> {
    let item: MessageItem<'_> = decode(entry.item)?;
    let mut stored = StoredMessage {
        seq: entry.seq,
        id: entry.id.into(),
        size: entry.size as usize,
        message: None,
        has_body: entry.has_body,
        delivery: item.delivery(previous.map(|previous| &previous.delivery))?,
        flight,
    };
    match &item.message {
        _ if !stored.needs_message() => {}
        Some(row) => stored.message = Some(Arc::new(row.message()?)),
        None if entry.has_body => {}
        None => return Err(Unreadable),
    }
    Ok(stored)
}

fn add_bodies(rows: &dyn Rows, all: &mut [Loaded]) -> Result<()> {
    let messages = all.iter().flat_map(|loaded| &loaded.messages);
    let wanted = messages.filter(|each| each.awaits_body());
    let mut bodies: BTreeMap<MessageId, _> = wanted.map(|each| (each.id, None)).collect();
    if bodies.is_empty() {
        return Ok(());
    }
    let keys: Vec<_> = bodies.keys().map(|id| id.to_bytes()).collect();
    let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
    for (body, row) in bodies.values_mut().zip(rows.get_all(Table::Bodies, &keys)?) {
        let message = |row: Vec<u8>| decode::<MessageRow<'_>>(&row).ok()?.message().ok();
        *body = row.and_then(message).map(Arc::new);
    }
    for loaded in all {
        let (messages, damaged) = (&mut loaded.messages, &mut loaded.damaged);
        messages.retain_mut(|each| {
            if each.awaits_body() {
                each.message.clone_from(&bodies[&each.id]);
            }
            damaged.extend(each.awaits_body().then_some(each.seq));
            !each.awaits_body()
        });
    }
    Ok(())
}
