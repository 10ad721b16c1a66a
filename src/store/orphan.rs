// SPDX-License-Identifier: Apache-2.0
//! The orphaned store of a dead node, as its adopter reads and changes it.

use std::collections::BTreeSet;
use std::io;
use std::num::NonZeroU32;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use corqtt_codec::{Message, MessageId, QoS, RetainHandling};
use corqtt_port::calendar::Calendar;
use corqtt_port::handover::{Fate, Filter, ForwardingRecord, SessionCopy, TransferredMessage};
use corqtt_port::orphan::{ForwardTargets, OrphanedStore, OrphanedStores};
use corqtt_port::outbox::{OutboxEntry, page};
use corqtt_port::routes::{Batch, Item, Serial};
use corqtt_port::store::{IntentRecord, Op};
use corqtt_session::Change;
use corqtt_topics::Subscription;

use super::calendar::ALIVE;
use super::engine::{Engine, Result, Table};
use super::index::{WriteBatch, read_all};
use super::lock::PreviousRun;
use super::peers::{self, WatermarkRow};
use super::redis::Redis;
use super::restore::{IdleStore, PreloadedBodies, RestoreCounts};
use super::rows::{self, SessionRow, SubscriptionRow, client_key, decode};
use super::writer::ALIVE_INTERVAL;
use super::{FORMAT, Opened, begin, stored_number};
use crate::settings::{RedisSettings, Settings, StorageWay};

/// Access to the other nodes' stores; `None` unless the store is Redis.
pub(crate) fn orphaned_stores(settings: &Settings) -> Option<Arc<dyn OrphanedStores>> {
    let is_shared = settings.storage.way == StorageWay::Redis;
    is_shared.then(|| Arc::new(RedisStores(settings.redis.clone())) as _)
}

/// The stores of all nodes that share this node's Redis and `redis.prefix`.
pub(super) struct RedisStores(pub(super) RedisSettings);

impl OrphanedStores for RedisStores {
    fn pulse_period(&self) -> Duration {
        ALIVE_INTERVAL + Duration::from_secs(1)
    }

    fn pulse(&self, node: &str) -> io::Result<(u64, u64)> {
        Ok(Redis::open(&self.0, node)?.version()?.unwrap_or_default())
    }

    fn open(&self, node: &str) -> io::Result<Box<dyn OrphanedStore>> {
        let open = || {
            let mut redis = Redis::open(&self.0, node)?;
            ensure!(
                stored_number(&redis, FORMAT)? == Some(rows::FORMAT),
                "the node has no store in this build's format: all nodes need the same redis and redis.prefix"
            );
            redis.adopt()?;
            redis.serve();
            AdoptedStore::open(Box::new(redis), node)
        };
        open().map_err(io::Error::other)
    }
}

/// An orphaned store that this node has taken over.
pub(super) struct AdoptedStore {
    store: Opened,
    /// The random stream id under which this adoption numbers the QoS 2 messages that it forwards, so that their
    /// receivers can drop duplicates.
    stream: u64,
    last_number: u64,
}

impl AdoptedStore {
    /// Counts a start on the store, so that the message ids assigned here are unique.
    pub(super) fn open(
        engine: Box<dyn Engine>,
        node: &str,
    ) -> anyhow::Result<Box<dyn OrphanedStore>> {
        Ok(Box::new(Self {
            store: begin(engine, node, PreviousRun::default())?,
            stream: crate::os::random::draw().context("no random numbers")?,
            last_number: 0,
        }))
    }

    fn idle(&mut self) -> IdleStore<'_> {
        IdleStore {
            engine: &mut *self.store.engine,
            index: &mut self.store.index,
        }
    }

    /// Commits `ops`. Even without operations, the commit writes a row, and so fails if another process has taken the
    /// store over.
    fn commit(&mut self, ops: impl IntoIterator<Item = Op>) -> Result<()> {
        let mut writes = WriteBatch::default();
        writes.set(
            Table::Meta,
            ALIVE,
            self.store.alive_at_ms.to_be_bytes().into(),
        );
        let mut edit = self.store.index.edit(&*self.store.engine, &mut writes);
        ops.into_iter().try_for_each(|op| edit.apply(&op))?;
        self.idle().commit(writes)
    }

    fn next_message_id(&mut self) -> MessageId {
        self.last_number += 1;
        MessageId {
            start: self.store.start,
            number: self.last_number,
            shard: 0,
        }
    }

    /// An outbox entry addressed to the adopting node, without subscribers or groups yet.
    fn outbox_entry(&mut self, message: Arc<Message>, targets: &ForwardTargets) -> OutboxEntry {
        let (id, stream) = (self.next_message_id(), self.stream);
        OutboxEntry {
            peer: targets.heir,
            id,
            serial: (message.qos == QoS::ExactlyOnce).then_some(Serial {
                stream,
                number: id.number,
            }),
            message,
            publisher: 0,
            plain: false,
            groups: Vec::new(),
            passed_on: 0,
            retained: None,
            index: targets.index,
            only: None,
            at_ms: self.store.calendar.now_ms(),
        }
    }

    fn pass_on(&mut self, message: Arc<Message>, group: &str, targets: &ForwardTargets) -> Op {
        let groups = vec![group.into()];
        Op::Posted(Box::new(OutboxEntry {
            groups,
            ..self.outbox_entry(message, targets)
        }))
    }

    fn relay(
        &mut self,
        message: Arc<Message>,
        client_id: &str,
        targets: &ForwardTargets,
        ops: &mut Vec<Op>,
    ) {
        let entry = OutboxEntry {
            plain: true,
            only: Some(client_id.into()),
            ..self.outbox_entry(message, targets)
        };
        let each = |&peer: &u64| {
            Op::Posted(Box::new(OutboxEntry {
                peer,
                ..entry.clone()
            }))
        };
        ops.extend(targets.members.iter().map(each));
    }

    fn session(&mut self, client_id: &str) -> io::Result<Option<SessionCopy>> {
        let Some(row) = self
            .store
            .engine
            .get(Table::Sessions, client_id.as_bytes())?
        else {
            return Ok(None);
        };
        let row: SessionRow<'_> = decode(&row).map_err(io::Error::other)?;
        let left_at_ms = row.left_at_ms.unwrap_or(self.store.alive_at_ms);
        let mut copy = SessionCopy {
            terms: row.terms().map_err(io::Error::other)?,
            left_ago_ms: self.store.calendar.now_ms().saturating_sub(left_at_ms),
            will: None,
            messages: Vec::new(),
            received: Vec::new(),
        };
        self.fetch_bodies(client_id)?;
        let mut each = |op| {
            add_to(&mut copy, op);
            Ok(())
        };
        let read = self.idle().stream_session(
            &client_id.into(),
            &mut PreloadedBodies::default(),
            &mut each,
        );
        read.map_err(io::Error::other)?;
        Ok(Some(copy))
    }

    /// Prefetches the message bodies of a client's queue in one round trip. Each request to Redis waits behind the
    /// commits of the running nodes.
    fn fetch_bodies(&self, client_id: &str) -> Result<()> {
        let (engine, mut keys) = (&*self.store.engine, Vec::new());
        read_all(
            engine,
            Table::Queue,
            &client_key(client_id, &[]),
            |_, value| {
                keys.extend(rows::body_of(value)?.map(|id| (Table::Bodies, id.to_bytes().into())));
                Result::Ok(())
            },
        )?;
        engine.fetch(&mut keys.into_iter())
    }

    /// A forwarding record for the client, from the Raft index at which its last record ends (0 without one) up to
    /// `until`. `None` if that range is empty.
    fn forwarding_record(&mut self, client_id: &str, until: u64) -> io::Result<Option<Op>> {
        let mut since = 0;
        read_all(
            &*self.store.engine,
            Table::ForwardingRecords,
            &client_key(client_id, &[]),
            |key, value| {
                since = peers::forwarding_record(key, value)?.until;
                Result::Ok(())
            },
        )?;
        let filters = self.filters(client_id)?.unwrap_or_default();
        let filters = filters.iter().map(|of| (&*of.filter, of.subscription));
        let record = ForwardingRecord::new(client_id.into(), since..until, filters);
        Ok((since < until).then(|| Op::Tenure(Box::new(record))))
    }
}

/// Adds a restored operation to the copy of its session.
fn add_to(copy: &mut SessionCopy, op: Op) {
    match op {
        Op::Will { will, .. } => copy.will = will,
        Op::Changed { change, .. } => match change {
            Change::Enqueued {
                seq,
                message,
                delivery,
                packet_id,
                ..
            } => {
                copy.messages.push(TransferredMessage {
                    seq,
                    message: Some(message),
                    delivery,
                    packet_id,
                });
            }
            // a restore sends `Released` right after the `Enqueued` of its message
            Change::Released { .. } => {
                if let Some(last) = copy.messages.last_mut() {
                    last.message = None;
                }
            }
            Change::Received { packet_id } => copy.received.push(packet_id),
            _ => {}
        },
        _ => {}
    }
}

impl OrphanedStore for AdoptedStore {
    fn calendar(&self) -> Calendar {
        self.store.calendar
    }

    fn release(
        &mut self,
        client_id: &str,
        epoch: u64,
        fate: Fate,
        targets: &ForwardTargets,
    ) -> io::Result<()> {
        let has_shared = self
            .store
            .index
            .edit(&*self.store.engine, &mut WriteBatch::default())
            .has_shared(client_id)?;
        let copy = if has_shared || fate == Fate::Stranded {
            self.session(client_id)?
        } else {
            None
        };
        let mut ops = Vec::new();
        if fate == Fate::Stranded {
            ops.extend(self.forwarding_record(client_id, epoch)?);
        }
        for queued in copy
            .into_iter()
            .flat_map(|copy| copy.messages)
            .filter(TransferredMessage::may_go_elsewhere)
        {
            let Some(message) = queued.message else {
                continue;
            };
            match (queued.delivery.group, fate) {
                (Some(_), Fate::Copied { shared_upto }) if queued.seq <= shared_upto => {}
                (Some(group), _) => ops.push(self.pass_on(message, &group, targets)),
                (None, Fate::Stranded) => self.relay(message, client_id, targets, &mut ops),
                (None, _) => {}
            }
        }
        let client_id = client_id.into();
        ops.push(Op::SessionEnded { client_id });
        Ok(self.commit(ops)?)
    }

    fn receive(&mut self, mut batch: Batch, targets: &ForwardTargets) -> io::Result<()> {
        let (mut ops, at_ms) = (Vec::new(), self.store.calendar.now_ms());
        let streams: BTreeSet<u64> = batch
            .items
            .iter()
            .filter_map(|item| match item {
                Item::Publish(publish) => Some(publish.dedup_serial()?.stream),
                _ => None,
            })
            .collect();
        let mut keys = streams
            .iter()
            .map(|stream| (Table::Watermarks, stream.to_be_bytes().into()));
        self.store.engine.fetch(&mut keys)?;
        // the sender's outbox may hold the same will twice, and the watermarks change only with the commit below
        let mut seen = BTreeSet::new();
        for item in std::mem::take(&mut batch.items) {
            let Item::Publish(mut publish) = item else {
                continue;
            };
            if let Some(serial) = publish.dedup_serial() {
                let watermark = self
                    .store
                    .engine
                    .get(Table::Watermarks, &serial.stream.to_be_bytes())?;
                let watermark = watermark
                    .map(|row| decode::<WatermarkRow>(&row))
                    .transpose()
                    .map_err(io::Error::other)?;
                if watermark.is_some_and(|watermark| watermark.number >= serial.number)
                    || !seen.insert((serial.stream, serial.number))
                {
                    publish.blank();
                } else {
                    ops.push(Op::Marked { serial, at_ms });
                }
            }
            let message = Arc::new(batch.message(&publish).to_message());
            for group in batch.name_of(&publish.groups).split_terminator('\0') {
                ops.push(self.pass_on(message.clone(), group, targets));
            }
            if publish.plain {
                // the intent record treats the dead node as having a single shard
                let intent = Box::new(IntentRecord {
                    id: self.next_message_id(),
                    message,
                    publisher: publish.publisher,
                    shards: 1,
                    plain: 1,
                    of: 1,
                    groups: Vec::new(),
                    retained: None,
                    index: publish.index,
                    only: publish.label.and_then(|label| label.only.clone()),
                });
                ops.push(Op::Owed {
                    publisher: None,
                    owed: intent,
                });
            }
        }
        Ok(self.commit(ops)?)
    }

    fn settle(&mut self, targets: &ForwardTargets) -> io::Result<()> {
        let hash_seed = self.store.hash_seed;
        self.idle()
            .replay_intents(hash_seed, &mut RestoreCounts::default())?;
        let mut late = Vec::new();
        read_all(
            &*self.store.engine,
            Table::ForwardingRecords,
            &[],
            |key, value| {
                late.extend(
                    Some(peers::forwarding_record(key, value)?)
                        .filter(|record| !record.late.is_empty()),
                );
                Result::Ok(())
            },
        )?;
        for mut record in late {
            let mut ops = Vec::new();
            for message in std::mem::take(&mut record.late) {
                self.relay(message, &record.client_id, targets, &mut ops);
            }
            ops.push(Op::Tenure(Box::new(record)));
            self.commit(ops)?;
        }
        Ok(())
    }

    fn filters(&mut self, client_id: &str) -> io::Result<Option<Vec<Filter>>> {
        let engine = &*self.store.engine;
        if engine.get(Table::Sessions, client_id.as_bytes())?.is_none() {
            return Ok(None);
        }
        let (prefix, mut filters) = (client_key(client_id, &[]), Vec::new());
        read_all(engine, Table::Subscriptions, &prefix, |key, value| {
            let row: SubscriptionRow = decode(value)?;
            let options = row.options()?;
            filters.push(Filter {
                filter: rows::text(&key[prefix.len()..])?.into(),
                subscription: Subscription {
                    qos: options.qos,
                    no_local: options.no_local,
                    retain_as_published: options.retain_as_published,
                    id: NonZeroU32::new(row.id),
                },
                wants_retained: options.retain_handling == RetainHandling::Send,
            });
            Result::Ok(())
        })?;
        Ok(Some(filters))
    }

    fn copy(&mut self, client_id: &str, cut: u64, is_whole: bool) -> io::Result<SessionCopy> {
        let copy = self.session(client_id)?.ok_or(io::ErrorKind::NotFound)?;
        let record = if is_whole {
            None
        } else {
            self.forwarding_record(client_id, cut)?
        };
        // a commit after the read proves that no other process has written to the store meanwhile
        self.commit(record)?;
        Ok(copy)
    }

    fn parcels(&mut self, peer: u64, delivered: &[OutboxEntry]) -> io::Result<Vec<OutboxEntry>> {
        if !delivered.is_empty() {
            self.commit(
                delivered
                    .iter()
                    .map(|&OutboxEntry { peer, id, .. }| Op::Unposted { peer, id }),
            )?;
        }
        let (mut entries, mut fits) = (Vec::new(), page());
        self.store
            .engine
            .scan_prefix(Table::Outbox, &peer.to_be_bytes(), &mut |key, value| {
                match peers::outbox_entry(key, value) {
                    Ok(entry) if !fits(&entry) => return ControlFlow::Break(()),
                    read => entries.push(read.map_err(io::Error::other)),
                }
                ControlFlow::Continue(())
            })?;
        entries.into_iter().collect()
    }
}
