// SPDX-License-Identifier: Apache-2.0
//! Restores sessions with what they need of their queues: the messages in flight, and short queues while there is memory for
//! them. The rest stays in the store.

use std::sync::Arc;

use anyhow::Context;
use corqtt_codec::Message;
use corqtt_port::paging::{PagingLimits, QueueName, StoredRange, Successor};
use corqtt_port::store::Op;
use corqtt_session::Change;

use super::cursor::Cursor;
use super::engine::{Result, Table, read_all};
use super::index::WriteBatch;
use super::queues::{
    Allowance, Loaded, Part, QueueRecord, Selection, StoredMessage, load, name_key, name_of,
};
use super::reads::report_damage;
use super::restore::{EachOp, IdleStore, RestoreCounts};
use super::rows::{self, SessionRow, SubscriptionRow, WillRow, decode};

/// The sessions whose queues are read together, because each read is a round trip to Redis.
const GROUP_SESSIONS: usize = 1024;
/// A group with more queued bytes than this is loaded in parts, since its rows are in memory beside its messages.
const GROUP_BYTES: u64 = 16 << 20;
const PART_SESSIONS: usize = 256;

/// A queue, or the part of it, that a restore leaves in the store.
pub(crate) type LeftQueue = (QueueName, StoredRange, Option<Successor>);

/// A restore's progress through the sessions' rows.
pub(crate) struct QueueRestore<'a> {
    place: &'a str,
    now_ms: u64,
    short_bytes: u64,
    /// The memory that short queues may still take.
    room_bytes: u64,
    /// Expired and damaged messages, by client id and sequence number.
    removed: Vec<(Arc<str>, u64)>,
    pub(crate) left: Vec<LeftQueue>,
    records: Cursor,
    wills: Cursor,
    subscriptions: Cursor,
    received: Cursor,
}

impl<'a> QueueRestore<'a> {
    pub(crate) fn new(place: &'a str, limits: &PagingLimits, now_ms: u64) -> Self {
        Self {
            place,
            now_ms,
            short_bytes: limits.short_queue_bytes() as u64,
            room_bytes: limits.offline_bytes() as u64,
            removed: Vec::new(),
            left: Vec::new(),
            records: Cursor::new(Table::Queues),
            wills: Cursor::new(Table::Wills),
            subscriptions: Cursor::new(Table::Subscriptions),
            received: Cursor::new(Table::Received),
        }
    }

    fn select<'r>(&mut self, record: &'r QueueRecord) -> Vec<Selection<'r>> {
        let bytes = record.range().memory_bytes();
        if bytes > self.short_bytes.min(self.room_bytes) {
            return Selection::in_flight(record);
        }
        self.room_bytes -= bytes;
        vec![Selection::of(record, Part::All)]
    }

    /// Passes a session's loaded messages to `each`, and notes what is left.
    fn restore(
        &mut self,
        client_id: &Arc<str>,
        (record, allowance): (&QueueRecord, &Allowance),
        parts: impl Iterator<Item = (Part, Loaded)>,
        counts: &mut RestoreCounts,
        each: EachOp<'_>,
    ) -> anyhow::Result<()> {
        let name = QueueName::Session(client_id.clone());
        let (mut range, mut highest) = (record.range(), 0);
        for (part, loaded) in parts {
            if part == Part::All {
                range.messages = 0;
            }
            if !loaded.damaged.is_empty() {
                counts.lost += loaded.damaged.len() as u64;
                report_damage(self.place, &name, loaded.damaged.len() as u64);
            }
            let damaged = loaded.damaged.into_iter();
            self.removed
                .extend(damaged.map(|seq| (client_id.clone(), seq)));
            for stored in loaded.messages {
                range.subtract(stored.size, stored.delivery.group.is_some());
                let expires_at_ms = stored.message.as_ref().and_then(|body| body.expires_at_ms);
                // [MQTT5-4.3.3-7] [MQTT5-4.3.3-13] the session decides whether a message in flight may expire
                if stored.flight.is_none() && expires_at_ms.is_some_and(|at| at <= self.now_ms) {
                    counts.messages += 1;
                    self.removed.push((client_id.clone(), stored.seq));
                    continue;
                }
                highest = stored.seq;
                for change in changes(stored) {
                    let client_id = client_id.clone();
                    each(Op::Changed { client_id, change })?;
                }
            }
        }
        range.allowance_bytes = allowance.of_session(record);
        if range.messages > 0 || highest < record.last || range.allowance_bytes > 0 {
            self.left.push((name, range, None));
        }
        Ok(())
    }
}

/// The changes that restore a message.
fn changes(stored: StoredMessage) -> impl Iterator<Item = Change> {
    let seq = stored.seq;
    let released = stored.is_released().then_some(Change::Released { seq });
    let (id, message) = match stored.message {
        Some(message) => (stored.id, message),
        None => (Default::default(), Arc::new(Message::placeholder())),
    };
    let enqueued = Change::Enqueued {
        seq,
        id,
        message,
        delivery: stored.delivery,
        packet_id: stored.flight.map(|flight| flight.packet_id),
    };
    std::iter::once(enqueued).chain(released)
}

impl IdleStore<'_> {
    /// Passes every session with its rows to `each`, and then removes the messages that it has found expired or damaged.
    pub(crate) fn stream_sessions(
        &mut self,
        queues: &mut QueueRestore<'_>,
        counts: &mut RestoreCounts,
        each: EachOp<'_>,
    ) -> anyhow::Result<()> {
        let mut group = Vec::new();
        read_all(&*self.engine, Table::Sessions, &[], |key, value| {
            group.push((rows::text(key)?.into(), value.to_vec()));
            if group.len() == GROUP_SESSIONS {
                self.stream_group(&std::mem::take(&mut group), queues, counts, each)?;
            }
            anyhow::Ok(())
        })?;
        self.stream_group(&group, queues, counts, each)?;
        let mut writes = WriteBatch::default();
        for (client_id, seq) in std::mem::take(&mut queues.removed) {
            writes
                .queues_mut()
                .remove(&*self.engine, client_id.as_bytes(), seq)?;
        }
        for (name, record) in self.unnamed_queues()? {
            if let QueueName::Incoming(_) = name {
                writes
                    .queues_mut()
                    .discard(&*self.engine, &name_key(&name))?;
                continue;
            }
            let successor = record
                .rest
                .as_ref()
                .and_then(|rest| rest.successor.as_ref());
            let successor = successor.map(|(client_id, at)| (client_id.as_str().into(), *at));
            queues.left.push((name, record.range(), successor));
        }
        Ok(self.commit(writes)?)
    }

    /// The queues that belong to no session.
    pub(crate) fn unnamed_queues(&self) -> Result<Vec<(QueueName, QueueRecord)>> {
        let mut all = Vec::new();
        read_all(&*self.engine, Table::Queues, &[0], |key, value| {
            all.push((name_of(key)?, decode(value)?));
            Result::Ok(())
        })?;
        Ok(all)
    }

    fn stream_group(
        &self,
        sessions: &[(Arc<str>, Vec<u8>)],
        queues: &mut QueueRestore<'_>,
        counts: &mut RestoreCounts,
        each: EachOp<'_>,
    ) -> anyhow::Result<()> {
        let mut records: Vec<Option<QueueRecord>> = Vec::new();
        for (client_id, _) in sessions {
            let mut record = None;
            queues.records.read(&*self.engine, client_id, |_, row| {
                record = Some(decode(row)?);
                Ok(())
            })?;
            records.push(record);
        }
        let ranges = records.iter().flatten().map(QueueRecord::range);
        let is_large = ranges.map(|range| range.memory_bytes()).sum::<u64>() > GROUP_BYTES;
        let size = if is_large {
            PART_SESSIONS
        } else {
            GROUP_SESSIONS
        };
        let mut parts = sessions.chunks(size).zip(records.chunks(size));
        parts.try_for_each(|(sessions, records)| {
            self.stream_part(sessions, records, queues, counts, each)
        })
    }

    fn stream_part(
        &self,
        sessions: &[(Arc<str>, Vec<u8>)],
        records: &[Option<QueueRecord>],
        queues: &mut QueueRestore<'_>,
        counts: &mut RestoreCounts,
        each: EachOp<'_>,
    ) -> anyhow::Result<()> {
        let select = |record| queues.select(record);
        let selected: Vec<_> = records.iter().flatten().map(select).collect();
        let engine = &*self.engine;
        let mut loaded = load(engine, &selected.concat())?.into_iter();
        let mut selected = selected.into_iter();
        for ((client_id, row), record) in sessions.iter().zip(records) {
            let mut restore = || {
                let row: SessionRow<'_> = decode(row)?;
                each(Op::Session {
                    client_id: client_id.clone(),
                    terms: row.terms()?,
                    fresh: false,
                })?;
                if let Some(at_ms) = row.left_at_ms {
                    let client_id = client_id.clone();
                    each(Op::Left { client_id, at_ms })?;
                }
                queues.wills.read(engine, client_id, |_, row| {
                    let will = Some(decode::<WillRow<'_>>(row)?.will()?);
                    let client_id = client_id.clone();
                    each(Op::Will { client_id, will })
                })?;
                queues
                    .subscriptions
                    .read(engine, client_id, |filter, row| {
                        let row: SubscriptionRow = decode(row)?;
                        each(Op::Subscribed {
                            client_id: client_id.clone(),
                            filter: rows::text(filter)?.into(),
                            options: row.options()?,
                            subscription_id: row.id,
                        })
                    })?;
                if let Some(record) = record {
                    let parts = selected
                        .next()
                        .into_iter()
                        .flatten()
                        .map(|selection| selection.part);
                    let queue = (record, &self.index.allowance);
                    queues.restore(client_id, queue, parts.zip(&mut loaded), counts, each)?;
                }
                queues.received.read(engine, client_id, |packet_id, _| {
                    let packet_id = rows::packet_id(packet_id)?;
                    each(Op::Changed {
                        client_id: client_id.clone(),
                        change: Change::Received { packet_id },
                    })
                })
            };
            restore().with_context(|| format!("of client {client_id:?}"))?;
        }
        Ok(())
    }
}
