// SPDX-License-Identifier: Apache-2.0
//! Operations of shards as rows of one commit.
//!
//! A [`Group`] is what batches change together: made from the rows that are there, and thrown away if it can't be
//! committed. The [`Book`] learns of it when it was.

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;

use corqtt_codec::{Message, MessageId};
use corqtt_port::store::Op;
use corqtt_session::{Change, Delivery};
use corqtt_topics::Stamp;
use smallvec::{SmallVec, smallvec};

use super::engine::{Each, Engine, EngineError, Result, Row, Table};
use super::key::Key;
use super::peers::{self, MarkRow};
use super::rows::{
    self, FlightRow, MessageRow, OwedRow, QueueRow, ReceivedRow, RetainedRow, SessionRow,
    SubscriptionRow, WillRow, body_of, client_key, decode, encode, encode_sized,
};
use super::tombstones::{self, Tombstones};

/// Rows of one client, beside that of its session and its will.
const OF_CLIENT: [Table; 4] = [
    Table::Subscriptions,
    Table::Queue,
    Table::Flights,
    Table::Received,
];

/// There may be millions, and nobody else chooses their names.
pub(crate) type ByMessage<T> = HashMap<MessageId, T, foldhash::fast::RandomState>;

/// The newest stamp of a retained message: a row of [`Table::Meta`].
pub(crate) const STAMP: &[u8] = b"stamp";

/// A row that a group writes, or removes.
#[derive(Debug)]
struct Pending {
    value: Option<Vec<u8>>,
    /// There is none on the disk: if it goes again nothing was changed.
    is_new: bool,
}

/// What one commit writes and removes; the last word on each row counts.
#[derive(Debug, Default)]
pub(crate) struct Group {
    tables: [BTreeMap<Key, Pending>; Table::ALL.len()],
    /// How many entries of queues have a body after it.
    references: ByMessage<u32>,
    /// The newest stamp after it.
    stamp: u64,
    /// Records that it adds of messages that a shard is still to retain.
    retaining: BTreeSet<Record>,
    /// Retained messages that it removes: hash of the topic, newest stamp.
    removals: HashMap<u64, Stamp>,
}

impl Group {
    pub(crate) fn is_empty(&self) -> bool {
        self.tables.iter().all(BTreeMap::is_empty)
    }

    /// Rows in it.
    pub(crate) fn len(&self) -> usize {
        self.tables.iter().map(BTreeMap::len).sum()
    }

    /// Keys and values in it (bytes).
    pub(crate) fn bytes(&self) -> u64 {
        let bytes = |(_, key, value): Row<'_>| (key.len() + value.map_or(0, <[u8]>::len)) as u64;
        self.rows().map(bytes).sum()
    }

    /// Table by table, in the order of their keys.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        Table::ALL.into_iter().flat_map(move |table| {
            let rows = self.tables[table as usize].iter();
            rows.map(move |(key, row)| (table, &key[..], row.value.as_deref()))
        })
    }

    fn get(&self, table: Table, key: &[u8]) -> Option<Option<&[u8]>> {
        let row = self.tables[table as usize].get(&Key::new(key))?;
        Some(row.value.as_deref())
    }

    /// It writes that row, and there is none on the disk.
    fn is_new(&self, table: Table, key: &[u8]) -> bool {
        let row = self.tables[table as usize].get(&Key::new(key));
        row.is_some_and(|row| row.is_new)
    }

    pub(crate) fn set(&mut self, table: Table, key: &[u8], value: Vec<u8>) {
        self.write(table, key, value, false);
    }

    /// A row of which there is none on the disk.
    fn set_new(&mut self, table: Table, key: &[u8], value: Vec<u8>) {
        self.write(table, key, value, true);
    }

    fn write(&mut self, table: Table, key: &[u8], value: Vec<u8>, is_new: bool) {
        let row = self.tables[table as usize]
            .entry(Key::new(key))
            .or_insert(Pending {
                value: None,
                is_new,
            });
        row.value = Some(value);
    }

    pub(crate) fn remove(&mut self, table: Table, key: &[u8]) {
        self.take(table, key);
    }

    /// Removes a row. True: only this group had it.
    fn take(&mut self, table: Table, key: &[u8]) -> bool {
        let gone = Pending {
            value: None,
            is_new: false,
        };
        match self.tables[table as usize].entry(Key::new(key)) {
            Entry::Occupied(row) if row.get().is_new => return row.remove().is_new,
            Entry::Occupied(mut row) => *row.get_mut() = gone,
            Entry::Vacant(row) => _ = row.insert(gone),
        }
        false
    }
}

/// What is known of the rows without reading them.
#[derive(Debug, Default)]
pub(crate) struct Book {
    /// How many entries of queues have a body: one for each that there is.
    references: ByMessage<u32>,
    /// The newest stamp of a retained message.
    pub(crate) stamp: u64,
    /// Of topics.
    hasher: RandomState,
    retaining: Retaining,
    removals: Removals,
    /// `None`: a node by itself, whose removals nobody can undo.
    tombstones: Option<Tombstones>,
}

/// The record of a message that a shard is still to retain: hash of the topic, stamp, name.
type Record = (u64, Stamp, MessageId);

/// All of them.
#[derive(Debug, Default)]
struct Retaining {
    records: BTreeSet<Record>,
    named: HashMap<MessageId, (u64, Stamp)>,
}

impl Retaining {
    fn add(&mut self, (topic, stamp, id): Record) {
        self.records.insert((topic, stamp, id));
        self.named.insert(id, (topic, stamp));
    }

    fn remove(&mut self, id: MessageId) {
        if let Some((topic, stamp)) = self.named.remove(&id) {
            self.records.remove(&(topic, stamp, id));
        }
    }
}

/// Those of a topic that came after `after` and up to `upto`.
fn records_of(
    records: &BTreeSet<Record>,
    topic: u64,
    after: Option<Stamp>,
    upto: Stamp,
) -> impl Iterator<Item = MessageId> {
    let from = (topic, after.unwrap_or_default(), MessageId::default());
    records
        .range(from..)
        .take_while(move |(of, stamp, _)| (*of, *stamp) <= (topic, upto))
        .filter(move |(_, stamp, _)| Some(*stamp) > after)
        .map(|(.., id)| *id)
}

/// So many removals are remembered in any case, and up to twice as many.
const REMOVALS_MIN: usize = 1 << 16;

/// The last removals of retained messages. What came before a removal may be recorded behind it: by its publisher's shard, in
/// the first batch that the store has of that one from then on.
#[derive(Debug, Default)]
struct Removals {
    newer: HashMap<u64, Stamp>,
    older: HashMap<u64, Stamp>,
}

impl Removals {
    fn note(&mut self, topic: u64, stamp: Stamp) {
        if self.newer.len() >= REMOVALS_MIN {
            self.older = std::mem::take(&mut self.newer);
        }
        let newest = self.newer.entry(topic).or_default();
        *newest = stamp.max(*newest);
    }

    fn last(&self, topic: u64) -> Option<Stamp> {
        let (newer, older) = (self.newer.get(&topic), self.older.get(&topic));
        newer.max(older).copied()
    }
}

/// Calls `each` with every row whose key begins with `prefix`, until the first error.
pub(crate) fn read_all<E: From<EngineError>>(
    engine: &dyn Engine,
    table: Table,
    prefix: &[u8],
    each: impl FnMut(&[u8], &[u8]) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    try_each(|each| engine.scan_prefix(table, prefix, each), each)
}

/// Calls `each` with every row that is read, until the first error.
pub(crate) fn try_each<E: From<EngineError>>(
    scan: impl FnOnce(Each<'_>) -> Result<()>,
    mut each: impl FnMut(&[u8], &[u8]) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    let mut outcome = Ok(());
    scan(&mut |key, value| {
        outcome = each(key, value);
        if outcome.is_ok() {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    outcome
}

impl Book {
    /// Reads what has to be known.
    pub(crate) fn open(engine: &dyn Engine) -> Result<Self> {
        Self::read(engine, RandomState::new())
    }

    /// Reads it anew, where rows may be others than before. What was removed lately stays known.
    pub(crate) fn reopen(&mut self, engine: &dyn Engine) -> Result<()> {
        let mut book = Self::read(engine, self.hasher.clone())?;
        if self.tombstones.is_some() {
            book.keep_tombstones(engine)?;
        }
        let removals = std::mem::take(&mut self.removals);
        *self = Self { removals, ..book };
        Ok(())
    }

    /// Reads the tombstones, and writes one for each removal from now on.
    pub(crate) fn keep_tombstones(&mut self, engine: &dyn Engine) -> Result<()> {
        let mut tombstones = Tombstones::default();
        read_all(engine, Table::Meta, tombstones::PREFIX, |key, time| {
            tombstones.set(key, Some(rows::number(time)?));
            Result::Ok(())
        })?;
        self.tombstones = Some(tombstones);
        Ok(())
    }

    /// The removals that have a tombstone, oldest first.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = Op> {
        self.tombstones.iter().flat_map(Tombstones::removals)
    }

    fn read(engine: &dyn Engine, hasher: RandomState) -> Result<Self> {
        let mut book = Self {
            hasher,
            ..Self::default()
        };
        read_all(engine, Table::Queue, &[], |_, value| {
            if let Some(id) = body_of(value)? {
                *book.references.entry(id).or_default() += 1;
            }
            Result::Ok(())
        })?;
        read_all(engine, Table::Owed, &[], |key, value| {
            let row: OwedRow<'_> = decode(value)?;
            if let Some(stamp) = row.retained() {
                let topic = book.hasher.hash_one(row.topic());
                let id = rows::message_id(key)?;
                book.retaining.add((topic, stamp, id));
            }
            Result::Ok(())
        })?;
        if let Some(stamp) = engine.get(Table::Meta, STAMP)? {
            book.stamp = rows::number(&stamp)?;
        }
        Ok(book)
    }

    /// How many entries of queues have that body.
    pub(crate) fn references(&self, id: MessageId) -> u32 {
        self.references.get(&id).copied().unwrap_or(0)
    }

    /// How many bodies entries of queues have.
    pub(crate) fn bodies(&self) -> usize {
        self.references.len()
    }

    /// A group as it would be changed further.
    pub(crate) fn edit<'a>(&'a self, engine: &'a dyn Engine, group: &'a mut Group) -> Edit<'a> {
        Edit {
            engine,
            book: self,
            group,
        }
    }

    /// The group is on the disk.
    pub(crate) fn committed(&mut self, group: Group) {
        for record in &group.retaining {
            // else it has gone again
            if matches!(group.get(Table::Owed, &record.2.to_bytes()), Some(Some(_))) {
                self.retaining.add(*record);
            }
        }
        if !self.retaining.named.is_empty() {
            for (key, row) in &group.tables[Table::Owed as usize] {
                if row.value.is_none()
                    && let Ok(id) = rows::message_id(key)
                {
                    self.retaining.remove(id);
                }
            }
        }
        for (topic, stamp) in &group.removals {
            self.removals.note(*topic, *stamp);
        }
        if let Some(tombstones) = &mut self.tombstones {
            let meta = group.tables[Table::Meta as usize].iter();
            for (key, row) in meta.filter(|(key, _)| key.starts_with(tombstones::PREFIX)) {
                let time = row.value.as_deref().map(rows::number);
                tombstones.set(key, time.and_then(|time| time.ok()));
            }
        }
        for (id, references) in group.references {
            match references {
                0 => drop(self.references.remove(&id)),
                references => drop(self.references.insert(id, references)),
            }
        }
        self.stamp = self.stamp.max(group.stamp);
    }
}

/// Whether an operation needs no more room than it gives back.
pub(crate) fn only_takes_away(op: &Op) -> bool {
    match op {
        Op::Left { .. }
        | Op::SessionEnded { .. }
        | Op::Will { will: None, .. }
        | Op::Unsubscribed { .. }
        | Op::Settled { .. }
        | Op::Unposted { .. }
        | Op::Unmarked(_)
        | Op::TenureOver { .. } => true,
        // one small row for each stream
        Op::Marked { .. } => true,
        Op::Changed { change, .. } => match change {
            // a packet id is small, and without it what is in the queue can't leave it
            Change::Begun { .. }
            | Change::Released { .. }
            | Change::Dequeued { .. }
            | Change::Freed { .. } => true,
            Change::Enqueued { .. } | Change::Received { .. } => false,
        },
        Op::Retained { message, .. } => message.payload.is_empty(),
        // an operator's order, and small
        Op::Ban { .. } => true,
        Op::Session { .. }
        | Op::Will { .. }
        | Op::Subscribed { .. }
        | Op::Owed { .. }
        | Op::Posted(_)
        | Op::Tenure(_) => false,
    }
}

/// A row or two.
type Keys = SmallVec<[(Table, Vec<u8>); 2]>;

/// The rows that are looked at where an operation is applied, if they are known before.
pub(crate) fn read_for(op: &Op) -> Option<Keys> {
    let client = |client_id: &str| client_id.as_bytes().to_vec();
    if let Some(client_id) = ended_by(op) {
        let tables = [Table::Sessions, Table::Wills];
        return Some(tables.map(|table| (table, client(client_id))).into());
    }
    Some(match op {
        Op::Left { client_id, .. } => smallvec![(Table::Sessions, client(client_id))],
        Op::Settled { id, .. } => smallvec![(Table::Owed, id.to_bytes().into())],
        Op::Changed { client_id, change } => match change {
            Change::Released { seq } => {
                let key = client_key(client_id, &seq.to_be_bytes());
                smallvec![(Table::Flights, key.clone()), (Table::Queue, key)]
            }
            Change::Dequeued { seq } => {
                smallvec![(Table::Queue, client_key(client_id, &seq.to_be_bytes()))]
            }
            Change::Freed { packet_id } => {
                let key = client_key(client_id, &packet_id.value().to_be_bytes());
                smallvec![(Table::Received, key)]
            }
            Change::Enqueued { .. } | Change::Begun { .. } | Change::Received { .. } => {
                return None;
            }
        },
        _ => return None,
    })
}

/// The prefixes that are scanned where an operation is applied.
pub(crate) fn scanned_for(op: &Op) -> Option<[(Table, Vec<u8>); OF_CLIENT.len()]> {
    let prefix = client_key(ended_by(op)?, &[]);
    Some(OF_CLIENT.map(|table| (table, prefix.clone())))
}

/// The client whose rows an operation removes.
fn ended_by(op: &Op) -> Option<&str> {
    match op {
        Op::Session {
            client_id,
            fresh: true,
            ..
        }
        | Op::SessionEnded { client_id } => Some(client_id),
        _ => None,
    }
}

/// A group, and what it is made from.
pub(crate) struct Edit<'a> {
    engine: &'a dyn Engine,
    book: &'a Book,
    pub(crate) group: &'a mut Group,
}

impl Edit<'_> {
    pub(crate) fn get(&self, table: Table, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        match self.group.get(table, key) {
            Some(row) => Ok(row.map(Cow::Borrowed)),
            None => Ok(self.engine.get(table, key)?.map(Cow::Owned)),
        }
    }

    /// Adds what an operation changes.
    pub(crate) fn apply(&mut self, op: &Op) -> Result<()> {
        match op {
            Op::Session {
                client_id,
                terms,
                fresh,
            } => {
                if *fresh {
                    self.end(client_id)?;
                }
                let row = encode(&SessionRow::new(terms));
                self.group.set(Table::Sessions, client_id.as_bytes(), row);
            }
            Op::Left { client_id, at_ms } => self.leave(client_id, *at_ms)?,
            Op::SessionEnded { client_id } => self.end(client_id)?,
            Op::Will { client_id, will } => match will {
                Some(will) => {
                    let row = encode(&WillRow::new(will));
                    self.group.set(Table::Wills, client_id.as_bytes(), row);
                }
                None => self.group.remove(Table::Wills, client_id.as_bytes()),
            },
            Op::Subscribed {
                client_id,
                filter,
                options,
                subscription_id,
            } => {
                if !rows::fits(client_id, filter.len()) {
                    log::warn!(filter_bytes = filter.len(), client_id_bytes = client_id.len(); "a subscription is not kept: filter and client id are too long together");
                    return Ok(());
                }
                let row = encode(&SubscriptionRow::new(options, *subscription_id));
                let key = client_key(client_id, filter.as_bytes());
                self.group.set(Table::Subscriptions, &key, row);
            }
            Op::Unsubscribed { client_id, filter } => {
                if rows::fits(client_id, filter.len()) {
                    let key = client_key(client_id, filter.as_bytes());
                    self.group.remove(Table::Subscriptions, &key);
                }
            }
            Op::Changed { client_id, change } => self.change(client_id, change)?,
            Op::Owed { publisher, owed } => {
                if let Some((client_id, packet_id)) = publisher
                    // as its changes, one of which ends this
                    && rows::fits(client_id, size_of::<u64>())
                {
                    let key = client_key(client_id, &packet_id.value().to_be_bytes());
                    let received = encode(&ReceivedRow::new(Some(owed.id)));
                    self.group.set(Table::Received, &key, received);
                }
                let publisher = publisher
                    .as_ref()
                    .map(|(client_id, id)| (&**client_id, *id));
                let mut row = OwedRow::new(publisher, owed);
                if let Some(stamp) = owed.retained {
                    let topic = self.book.hasher.hash_one(owed.message.topic.as_str());
                    if self.removed(topic) >= Some(stamp) {
                        row = row.without_retained();
                    } else {
                        self.group.retaining.insert((topic, stamp, owed.id));
                    }
                }
                let key = owed.id.to_bytes();
                self.group.set_new(Table::Owed, &key, encode(&row));
            }
            Op::Settled { id, shard } => {
                let key = id.to_bytes();
                let Some(row) = self.get(Table::Owed, &key)? else {
                    return Ok(());
                };
                let mut row: OwedRow<'_> = decode(&row)?;
                row.shards &= !shard.bit();
                let left = (row.shards != 0).then(|| encode(&row));
                match left {
                    Some(row) => self.group.set(Table::Owed, &key, row),
                    None => self.group.remove(Table::Owed, &key),
                }
            }
            Op::Retained { message, stamp } => {
                if message.payload.is_empty() {
                    self.clear(&message.topic, *stamp)?;
                } else {
                    let key = message.topic.as_bytes();
                    let row = encode(&RetainedRow::new(message, *stamp));
                    self.group.set(Table::Retained, key, row);
                    self.remove_tombstone(&message.topic);
                }
                if stamp.time > self.book.stamp.max(self.group.stamp) {
                    self.group.stamp = stamp.time;
                    let newest = stamp.time.to_be_bytes();
                    self.group.set(Table::Meta, STAMP, newest.into());
                }
            }
            Op::Posted(parcel) => {
                let key = peers::parcel_key(parcel.peer, parcel.id);
                self.group
                    .set_new(Table::Outbox, &key, peers::parcel_row(parcel));
            }
            Op::Unposted { peer, id } => {
                self.group
                    .remove(Table::Outbox, &peers::parcel_key(*peer, *id));
            }
            Op::Marked { serial, at_ms } => {
                let (number, at_ms) = (serial.number, *at_ms);
                let key = serial.stream.to_be_bytes();
                self.group
                    .set(Table::Marks, &key, encode(&MarkRow { number, at_ms }));
            }
            Op::Unmarked(serial) => self
                .group
                .remove(Table::Marks, &serial.stream.to_be_bytes()),
            Op::Tenure(tenure) => {
                let key = peers::tenure_key(&tenure.client_id, tenure.until);
                self.group
                    .set(Table::Tenures, &key, peers::tenure_row(tenure));
            }
            Op::TenureOver { client_id, until } => {
                self.group
                    .remove(Table::Tenures, &peers::tenure_key(client_id, *until));
            }
            Op::Ban { client_id, banned } => {
                let key = client_id.as_bytes();
                if *banned {
                    self.group.set(Table::Bans, key, Vec::new());
                } else {
                    self.group.remove(Table::Bans, key);
                }
            }
        }
        Ok(())
    }

    /// A topic retains nothing any more. Nor is an older message to be retained that is recorded.
    fn clear(&mut self, topic: &str, stamp: Stamp) -> Result<()> {
        self.group.remove(Table::Retained, topic.as_bytes());
        self.add_tombstone(topic, stamp);
        let topic = self.book.hasher.hash_one(topic);
        // what is as old as the last removal was dealt with then, or when it was recorded
        let last = self.removed(topic);
        let newest = self.group.removals.entry(topic).or_default();
        *newest = stamp.max(*newest);
        let known = records_of(&self.book.retaining.records, topic, last, stamp);
        let records = known.chain(records_of(&self.group.retaining, topic, last, stamp));
        for id in records.collect::<Vec<_>>() {
            let key = id.to_bytes();
            let Some(row) = self.get(Table::Owed, &key)? else {
                continue;
            };
            let row: OwedRow<'_> = decode(&row)?;
            if row.retained().is_some_and(|of| of <= stamp) {
                let row = encode(&row.without_retained());
                self.group.set(Table::Owed, &key, row);
            }
        }
        Ok(())
    }

    /// Removes a retained message that expired while the node was down. A peer may still have the one before it.
    pub(crate) fn expire(&mut self, topic: &[u8]) -> Result<()> {
        if self.book.tombstones.is_some()
            && let Some(row) = self.engine.get(Table::Retained, topic)?
        {
            let stamp = decode::<RetainedRow<'_>>(&row)?.stamp();
            return self.clear(rows::text(topic)?, stamp);
        }
        self.group.remove(Table::Retained, topic);
        Ok(())
    }

    fn add_tombstone(&mut self, topic: &str, stamp: Stamp) {
        let Some(tombstones) = &self.book.tombstones else {
            return;
        };
        // the first removal of each commit makes room
        if self.group.removals.is_empty() {
            for key in tombstones.excess() {
                self.group.remove(Table::Meta, key);
            }
        }
        if let Some(key) = tombstones::key(topic) {
            let time = stamp.time.to_be_bytes();
            self.group.set(Table::Meta, &key, time.into());
        }
    }

    fn remove_tombstone(&mut self, topic: &str) {
        if let Some(tombstones) = &self.book.tombstones
            && let Some(key) = tombstones::key(topic)
            && (tombstones.contains(&key) || self.group.get(Table::Meta, &key).is_some())
        {
            self.group.remove(Table::Meta, &key);
        }
    }

    /// The stamp of the last removal from a topic with that hash, if it is remembered.
    fn removed(&self, topic: u64) -> Option<Stamp> {
        let here = self.group.removals.get(&topic).copied();
        here.max(self.book.removals.last(topic))
    }

    /// The stamp of what a topic retains, or of its removal.
    pub(crate) fn newest(&self, topic: &str) -> Result<Option<Stamp>> {
        let removed = self.removed(self.book.hasher.hash_one(topic));
        let retained = match self.get(Table::Retained, topic.as_bytes())? {
            Some(row) => Some(decode::<RetainedRow<'_>>(&row)?.stamp()),
            None => None,
        };
        Ok(retained.max(removed))
    }

    /// The session, if there is one, has no connection since `at_ms` (by the calendar).
    pub(crate) fn leave(&mut self, client_id: &str, at_ms: u64) -> Result<()> {
        let key = client_id.as_bytes();
        let left = match self.get(Table::Sessions, key)? {
            Some(row) => {
                let mut row: SessionRow<'_> = decode(&row)?;
                row.left_at_ms = Some(at_ms);
                encode(&row)
            }
            None => return Ok(()),
        };
        self.group.set(Table::Sessions, key, left);
        Ok(())
    }

    fn change(&mut self, client_id: &str, change: &Change) -> Result<()> {
        if !rows::fits(client_id, size_of::<u64>()) {
            return Ok(());
        }
        let at = |seq: u64| Key::of_client(client_id, &seq.to_be_bytes());
        let of = |packet_id: u16| Key::of_client(client_id, &packet_id.to_be_bytes());
        match change {
            Change::Enqueued {
                seq,
                id,
                message,
                delivery,
                packet_id,
            } => {
                self.enqueue(&at(*seq), *id, message, delivery);
                if let Some(id) = packet_id {
                    let row = encode(&FlightRow::new(*id));
                    self.group.set_new(Table::Flights, &at(*seq), row);
                }
            }
            Change::Begun { seq, packet_id } => {
                let (key, row) = (at(*seq), encode(&FlightRow::new(*packet_id)));
                if self.group.is_new(Table::Queue, &key) {
                    self.group.set_new(Table::Flights, &key, row);
                } else {
                    self.group.set(Table::Flights, &key, row);
                }
            }
            Change::Released { seq } => self.release(&at(*seq))?,
            Change::Dequeued { seq } => {
                let key = at(*seq);
                let body = match self.get(Table::Queue, &key)? {
                    Some(row) => body_of(&row)?,
                    None => return Ok(()),
                };
                self.dequeue(&key, body);
            }
            Change::Received { packet_id } => {
                let key = of(packet_id.value());
                // the record of what is owed under it may be there already
                if !matches!(self.group.get(Table::Received, &key), Some(Some(_))) {
                    let row = encode(&ReceivedRow::new(None));
                    self.group.set(Table::Received, &key, row);
                }
            }
            Change::Freed { packet_id } => {
                let key = of(packet_id.value());
                let owed = match self.get(Table::Received, &key)? {
                    Some(row) => decode::<ReceivedRow>(&row)?.owed(),
                    None => return Ok(()),
                };
                self.free(&key, owed);
            }
        }
        Ok(())
    }

    pub(crate) fn enqueue(
        &mut self,
        key: &[u8],
        id: MessageId,
        message: &Message,
        delivery: &Delivery,
    ) {
        let references = self.references(id);
        if references == 0 {
            let row = encode_sized(&MessageRow::new(message), message.size());
            let key = id.to_bytes();
            if self.book.references(id) == 0 {
                self.group.set_new(Table::Bodies, &key, row);
            } else {
                self.group.set(Table::Bodies, &key, row);
            }
        }
        self.group.references.insert(id, references + 1);
        let row = encode(&QueueRow::new(id, delivery));
        self.group.set_new(Table::Queue, key, row);
    }

    fn references(&self, id: MessageId) -> u32 {
        let changed = self.group.references.get(&id);
        changed.map_or_else(|| self.book.references(id), |references| *references)
    }

    /// One entry less has that body.
    fn forget(&mut self, id: MessageId) {
        let references = self.references(id).saturating_sub(1);
        self.group.references.insert(id, references);
        if references == 0 {
            self.group.remove(Table::Bodies, &id.to_bytes());
        }
    }

    /// Of the message only its packet id is left.
    fn release(&mut self, key: &[u8]) -> Result<()> {
        let mut flight: FlightRow = match self.get(Table::Flights, key)? {
            Some(row) => decode(&row)?,
            None => return Ok(()),
        };
        flight.released = true;
        let entry = match self.get(Table::Queue, key)? {
            Some(row) => {
                let row: QueueRow<'_> = decode(&row)?;
                Some((row.body(), encode(&row.without_body())))
            }
            None => None,
        };
        if let Some((body, row)) = entry {
            if let Some(id) = body {
                self.forget(id);
            }
            self.group.set(Table::Queue, key, row);
        }
        self.group.set(Table::Flights, key, encode(&flight));
        Ok(())
    }

    pub(crate) fn dequeue(&mut self, key: &[u8], body: Option<MessageId>) {
        if let Some(id) = body {
            self.forget(id);
        }
        let was_new = self.group.take(Table::Queue, key);
        let never_begun = was_new && self.group.get(Table::Flights, key).is_none();
        if !never_begun {
            self.group.remove(Table::Flights, key);
        }
    }

    fn free(&mut self, key: &[u8], owed: Option<MessageId>) {
        if let Some(id) = owed {
            self.group.remove(Table::Owed, &id.to_bytes());
        }
        self.group.remove(Table::Received, key);
    }

    /// The rows of a client in a table, those of the group too.
    fn of_client(&self, table: Table, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut found = Vec::new();
        read_all(self.engine, table, prefix, |key, value| {
            if self.group.get(table, key).is_none() {
                found.push((key.to_vec(), value.to_vec()));
            }
            Result::Ok(())
        })?;
        let pending = self.group.tables[table as usize].range(Key::new(prefix)..);
        for (key, row) in pending.take_while(|(key, _)| key.starts_with(prefix)) {
            if let Some(value) = &row.value {
                found.push((key.to_vec(), value.clone()));
            }
        }
        Ok(found)
    }

    /// A client's queue has messages of shared groups.
    pub(crate) fn has_shared(&self, client_id: &str) -> Result<bool> {
        let prefix = client_key(client_id, &[]);
        let mut found = false;
        self.engine
            .scan_prefix(Table::Queue, &prefix, &mut |_, value| {
                found = decode::<QueueRow<'_>>(value).is_ok_and(|row| row.is_shared());
                if found {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            })?;
        Ok(found)
    }

    /// Everything of a client goes.
    pub(crate) fn end(&mut self, client_id: &str) -> Result<()> {
        let prefix = client_key(client_id, &[]);
        for table in OF_CLIENT {
            for (key, value) in self.of_client(table, &prefix)? {
                match table {
                    Table::Queue => self.dequeue(&key, body_of(&value)?),
                    Table::Received => self.free(&key, decode::<ReceivedRow>(&value)?.owed()),
                    table => self.group.remove(table, &key),
                }
            }
        }
        for table in [Table::Sessions, Table::Wills] {
            if self.get(table, client_id.as_bytes())?.is_some() {
                self.group.remove(table, client_id.as_bytes());
            }
        }
        Ok(())
    }
}
