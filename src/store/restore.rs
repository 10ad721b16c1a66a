// SPDX-License-Identifier: Apache-2.0
//! Restores a store at start: replays the intent records, removes what has expired, and reads the rest as operations.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use anyhow::Context;
use corqtt_codec::{Message, MessageId, PacketId, QoS, TopicFilter, TopicName};
use corqtt_port::store::{IntentRecord, Op};
use corqtt_session::{Change, Delivery};
use corqtt_shards::NameHasher;
use corqtt_topics::ShardId;

use super::engine::{Each, Engine, Result, Table};
use super::index::{ByMessage, Edit, StoreIndex, WriteBatch, read_all, try_each};
use super::peers::{self, WatermarkRow};
use super::rows::{
    self, FlightRow, IntentRow, MessageRow, QueueRow, ReceivedRow, RetainedRow, SessionRow,
    SubscriptionRow, Unreadable, WillRow, body_of, client_key, decode, has_expired,
};

/// [`IdleStore::sweep`] collects at most this many rows per scan, and changes about as many per commit.
const STEP_ROWS: usize = 10_000;

/// Message bodies up to this total size are read in key order before the queues, which saves random reads. The shards
/// will hold all of them in memory anyway.
const PRELOAD_BYTES_MAX: usize = 512 << 20;

/// The most entries that [`PreloadedBodies`] allocates up front.
const PRELOAD_CAPACITY_MAX: usize = 1 << 20;

/// The most streams whose deduplication watermarks survive a restore, not counting those of wills. Each shard of each
/// peer begins a stream at each start.
const WATERMARKS_MAX: usize = 1 << 14;

/// Decoded message bodies, each with the number of queue rows that have yet to be restored with it.
pub(crate) type PreloadedBodies = ByMessage<(Arc<Message>, u32)>;

/// Receives restored operations.
pub(crate) type OpSink<'a> = &'a mut dyn FnMut(Op) -> anyhow::Result<()>;

/// Counts what a restore removed or replayed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RestoreCounts {
    /// Expired sessions, except those left for their shards to end.
    pub(crate) sessions: u64,
    /// Queue rows removed because their message had expired, not those removed with their session.
    pub(crate) messages: u64,
    /// Queue rows whose message body was missing.
    pub(crate) lost: u64,
    pub(crate) retained: u64,
    /// Intent records that were replayed.
    pub(crate) settled: u64,
}

/// A store that no shard writes to: during a restore, or after an adoption.
pub(crate) struct IdleStore<'a> {
    pub(crate) engine: &'a mut dyn Engine,
    pub(crate) index: &'a mut StoreIndex,
}

impl IdleStore<'_> {
    pub(crate) fn commit(&mut self, writes: WriteBatch) -> Result<()> {
        if !writes.is_empty() {
            self.engine.commit(&mut writes.rows(), true)?;
        }
        self.index.committed(writes);
        Ok(())
    }

    /// Scans a table and calls `change` for each row that `pick` selects, in commits of about [`STEP_ROWS`] rows.
    fn sweep<T>(
        &mut self,
        table: Table,
        mut pick: impl FnMut(&StoreIndex, &[u8], &[u8]) -> std::result::Result<Option<T>, Unreadable>,
        mut change: impl FnMut(&mut Edit<'_>, T) -> Result<()>,
    ) -> Result<()> {
        let mut from = Vec::new();
        loop {
            let (mut picked, mut last, mut outcome) = (Vec::new(), None, Ok(()));
            self.engine.scan(table, &from, &mut |key, value| {
                match pick(self.index, key, value) {
                    Ok(found) => picked.extend(found),
                    Err(error) => outcome = Err(error),
                }
                if outcome.is_ok() && picked.len() < STEP_ROWS {
                    return ControlFlow::Continue(());
                }
                last = Some(key.to_vec());
                ControlFlow::Break(())
            })?;
            outcome?;
            let mut writes = WriteBatch::default();
            for found in picked {
                change(&mut self.index.edit(self.engine, &mut writes), found)?;
                if writes.len() >= STEP_ROWS {
                    self.commit(std::mem::take(&mut writes))?;
                }
            }
            self.commit(writes)?;
            let Some(mut last) = last else { return Ok(()) };
            // the smallest key after `last`
            last.push(0);
            from = last;
        }
    }

    /// Removes sessions and queued messages that have expired by `now_ms`, except messages whose delivery has begun.
    /// Also removes excess watermarks, unreferenced bodies and queue rows whose body is lost. Returns the bodies that
    /// it preloaded.
    ///
    /// Sessions that were connected count as disconnected since `alive_at_ms`, the previous process's last heartbeat. An
    /// expired session stays for its shard to end if it has a will or messages of a shared subscription, or if
    /// `ends_sessions` is false.
    pub(crate) fn remove_expired(
        &mut self,
        alive_at_ms: u64,
        now_ms: u64,
        ends_sessions: bool,
        counts: &mut RestoreCounts,
    ) -> Result<PreloadedBodies> {
        self.sweep(
            Table::Sessions,
            |_, key, value| {
                let row: SessionRow<'_> = decode(value)?;
                let is_over =
                    ends_sessions && row.is_over(row.left_at_ms.unwrap_or(alive_at_ms), now_ms);
                let is_wrong = is_over || row.left_at_ms.is_none();
                let client_id = rows::text(key)?.to_owned();
                Ok(is_wrong.then_some((client_id, row.left_at_ms, is_over)))
            },
            |edit, (client_id, left_at_ms, is_over)| {
                // a session with a will or with shared messages is left to its shard, which publishes the will and
                // passes the messages to other members of the group
                if is_over
                    && edit.get(Table::Wills, client_id.as_bytes())?.is_none()
                    && !edit.has_shared(&client_id)?
                {
                    counts.sessions += 1;
                    return edit.end_session(&client_id);
                }
                match left_at_ms {
                    None => edit.mark_disconnected(&client_id, alive_at_ms),
                    Some(_) => Ok(()),
                }
            },
        )?;
        self.trim_watermarks()?;
        let mut expired = HashSet::new();
        let mut preloaded = PreloadedBodies::default();
        preloaded.reserve(self.index.bodies().min(PRELOAD_CAPACITY_MAX));
        let mut preloaded_bytes = 0;
        let mut bodies = 0;
        self.sweep(
            Table::Bodies,
            |index, key, value| {
                let id = rows::message_id(key)?;
                let entries = index.references(id);
                if entries == 0 {
                    return Ok(Some(id));
                }
                bodies += 1;
                if has_expired(value, now_ms)? {
                    expired.insert(id);
                } else if preloaded_bytes < PRELOAD_BYTES_MAX {
                    preloaded_bytes += value.len();
                    let message = decode::<MessageRow<'_>>(value)?.message()?;
                    preloaded.insert(id, (Arc::new(message), entries));
                }
                Ok(None)
            },
            |edit, id| {
                edit.writes.remove(Table::Bodies, &id.to_bytes());
                Ok(())
            },
        )?;
        if bodies < self.index.bodies() {
            self.remove_dangling_rows(counts)?;
        }
        if expired.is_empty() {
            return Ok(preloaded);
        }
        let mut begun = HashSet::new();
        read_all(&*self.engine, Table::Flights, &[], |key, _| {
            begun.insert(key.to_vec());
            Result::Ok(())
        })?;
        self.sweep(
            Table::Queue,
            |_, key, value| {
                let body = body_of(value)?.filter(|id| expired.contains(id));
                // [MQTT5-4.3.3-7] [MQTT5-4.3.3-13] a delivery that has begun is finished even if the message has expired
                let goes = body.is_some() && !begun.contains(key);
                Ok(goes.then(|| (key.to_vec(), body)))
            },
            |edit, (key, body)| {
                counts.messages += 1;
                edit.dequeue(&key, body);
                Ok(())
            },
        )?;
        Ok(preloaded)
    }

    /// Removes the deduplication watermarks of the longest silent streams, beyond the newest [`WATERMARKS_MAX`].
    fn trim_watermarks(&mut self) -> Result<()> {
        let mut watermarks = Vec::new();
        read_all(&*self.engine, Table::Watermarks, &[], |key, value| {
            let row: WatermarkRow = decode(value)?;
            // number 0 is the watermark of a will, which the shards remove themselves
            watermarks.extend((row.number > 0).then(|| (row.at_ms, key.to_vec())));
            Result::Ok(())
        })?;
        watermarks.sort_unstable();
        let mut writes = WriteBatch::default();
        for (_, key) in watermarks.iter().rev().skip(WATERMARKS_MAX) {
            writes.remove(Table::Watermarks, key);
        }
        self.commit(writes)
    }

    /// Removes queue rows whose message body is missing. An engine that has lost its last commits can have such rows.
    fn remove_dangling_rows(&mut self, counts: &mut RestoreCounts) -> Result<()> {
        self.sweep(
            Table::Queue,
            |_, key, value| Ok(body_of(value)?.map(|id| (key.to_vec(), id))),
            |edit, (key, id)| {
                if edit.get(Table::Bodies, &id.to_bytes())?.is_none() {
                    counts.lost += 1;
                    edit.dequeue(&key, Some(id));
                }
                Ok(())
            },
        )
    }

    /// Replays all intent records in one commit. Each message is queued and retained as the shards that the record
    /// still names would have done before the crash.
    pub(crate) fn replay_intents(
        &mut self,
        hash_seed: u64,
        counts: &mut RestoreCounts,
    ) -> Result<()> {
        let mut all = Vec::new();
        read_all(&*self.engine, Table::Intents, &[], |key, value| {
            let row: IntentRow<'_> = decode(value)?;
            let publisher = row.publisher();
            let received = |(client_id, id): (&str, PacketId)| {
                client_key(client_id, &id.value().to_be_bytes())
            };
            all.push(Replay {
                publisher: publisher.map(|(client_id, _)| client_id.to_owned()),
                received: publisher.map(received),
                intent: row.intent(rows::message_id(key)?)?,
                plain: BTreeMap::new(),
                members: BTreeMap::new(),
            });
            Result::Ok(())
        })?;
        if all.is_empty() {
            return Ok(());
        }
        let hasher = NameHasher::new(hash_seed);
        find_receivers(&*self.engine, &mut all, &hasher)?;
        let mut writes = WriteBatch::default();
        let mut edit = self.index.edit(&*self.engine, &mut writes);
        apply_forwarding_records(&*self.engine, &mut all, &hasher, &mut edit)?;
        let mut queues: HashMap<String, KnownQueue> = HashMap::new();
        for replay in all {
            counts.settled += 1;
            let intent = &replay.intent;
            let members = replay.members.into_values();
            let members = members.map(|(_, client_id, delivery)| (client_id, delivery));
            let plain = replay.plain.into_iter();
            for (client_id, delivery) in members.chain(plain) {
                if delivery.qos == QoS::AtMostOnce || !rows::fits(&client_id, size_of::<u64>()) {
                    continue;
                }
                let queue = match queues.entry(client_id) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => {
                        let known = KnownQueue::read(&*self.engine, new.key())?;
                        new.insert(known)
                    }
                };
                // already queued: the record still names the shard because another of its sessions refused the message
                if queue
                    .messages
                    .contains(&(intent.id, delivery.group.clone()))
                {
                    continue;
                }
                queue.last += 1;
                let key = [&*queue.prefix, &u64::to_be_bytes(queue.last)].concat();
                edit.enqueue(&key, intent.id, &intent.message, &delivery);
            }
            let topic = &intent.message.topic;
            if let Some(stamp) = intent.retained
                && intent.shards & shard_of(hasher.hash(topic), intent).bit() != 0
                && edit.newest_stamp(topic)? < Some(stamp)
            {
                let message = intent.message.clone();
                edit.apply(&Op::Retained { message, stamp })?;
            }
            edit.writes.remove(Table::Intents, &intent.id.to_bytes());
            if let Some(received) = replay.received
                && self.engine.get(Table::Received, &received)?.is_some()
            {
                let row = rows::encode(&ReceivedRow::new(None));
                edit.writes.set(Table::Received, &received, row);
            }
        }
        self.commit(writes)
    }

    /// Removes what has expired by `now_ms` and reads the rest. Retained messages and tombstones go to `retain`, on a
    /// second thread if the engine allows two readers. All other operations go to `each`.
    ///
    /// # Errors
    /// When a callback fails, a row cannot be read, a commit fails, or the second thread cannot be spawned.
    pub(crate) fn restore(
        &mut self,
        alive_at_ms: u64,
        now_ms: u64,
        ends_sessions: bool,
        counts: &mut RestoreCounts,
        each: OpSink<'_>,
        retain: &mut (dyn FnMut(Op) -> anyhow::Result<()> + Send),
    ) -> anyhow::Result<()> {
        let walk = self.engine.walk(Table::Retained)?;
        let mut restore_sessions = |idle: &mut Self| {
            let preloaded = idle.remove_expired(alive_at_ms, now_ms, ends_sessions, counts)?;
            idle.stream(preloaded, each)
        };
        let expired = match walk {
            None => {
                restore_sessions(self)?;
                let walk = |each: Each<'_>| self.engine.scan(Table::Retained, &[], each);
                stream_retained(walk, now_ms, retain)?
            }
            Some(walk) => std::thread::scope(|scope| {
                let reader = std::thread::Builder::new().name("store-retained".to_owned());
                let reader =
                    reader.spawn_scoped(scope, || stream_retained(walk, now_ms, retain))?;
                restore_sessions(self)?;
                let ended = reader.join();
                ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            })?,
        };
        self.remove_expired_retained(&expired)?;
        counts.retained += expired.len() as u64;
        self.index.tombstones().try_for_each(retain)
    }

    fn remove_expired_retained(&mut self, topics: &[Vec<u8>]) -> Result<()> {
        for topics in topics.chunks(STEP_ROWS) {
            let mut writes = WriteBatch::default();
            for topic in topics {
                self.index.edit(self.engine, &mut writes).expire(topic)?;
            }
            self.commit(writes)?;
        }
        Ok(())
    }

    /// Passes to `each` every session with its rows, then outboxes, watermarks, forwarding records and bans.
    ///
    /// # Errors
    /// When `each` fails or a row cannot be read.
    pub(crate) fn stream(
        &self,
        mut preloaded: PreloadedBodies,
        each: OpSink<'_>,
    ) -> anyhow::Result<()> {
        read_all(&*self.engine, Table::Sessions, &[], |key, value| {
            let client_id: Arc<str> = rows::text(key)?.into();
            let row: SessionRow<'_> = decode(value)?;
            each(Op::Session {
                client_id: client_id.clone(),
                terms: row.terms()?,
                fresh: false,
            })?;
            if let Some(at_ms) = row.left_at_ms {
                let client_id = client_id.clone();
                each(Op::Left { client_id, at_ms })?;
            }
            self.stream_session(&client_id, &mut preloaded, each)
                .with_context(|| format!("of client {client_id:?}"))
        })?;
        for table in peers::TABLES {
            read_all(&*self.engine, table, &[], |key, value| {
                each(peers::op_of(table, key, value)?)
            })?;
        }
        read_all(&*self.engine, Table::Bans, &[], |key, _| {
            let client_id = rows::text(key)?.into();
            let banned = true;
            each(Op::Ban { client_id, banned })
        })
    }

    pub(crate) fn stream_session(
        &self,
        client_id: &Arc<str>,
        preloaded: &mut PreloadedBodies,
        each: OpSink<'_>,
    ) -> anyhow::Result<()> {
        if let Some(row) = self.engine.get(Table::Wills, client_id.as_bytes())? {
            let row: WillRow<'_> = decode(&row)?;
            each(Op::Will {
                client_id: client_id.clone(),
                will: Some(row.will()?),
            })?;
        }
        let prefix = client_key(client_id, &[]);
        read_all(
            &*self.engine,
            Table::Subscriptions,
            &prefix,
            |key, value| {
                let row: SubscriptionRow = decode(value)?;
                each(Op::Subscribed {
                    client_id: client_id.clone(),
                    filter: rows::text(&key[prefix.len()..])?.into(),
                    options: row.options()?,
                    subscription_id: row.id,
                })
            },
        )?;
        let changed = |change| Op::Changed {
            client_id: client_id.clone(),
            change,
        };
        let mut flights: HashMap<u64, FlightRow> = HashMap::new();
        read_all(&*self.engine, Table::Flights, &prefix, |key, value| {
            flights.insert(rows::number(&key[prefix.len()..])?, decode(value)?);
            Result::Ok(())
        })?;
        read_all(&*self.engine, Table::Queue, &prefix, |key, value| {
            let seq = rows::number(&key[prefix.len()..])?;
            let row: QueueRow<'_> = decode(value)?;
            let body = row.body();
            let message = match body {
                None => Arc::new(Message::placeholder()),
                Some(id) => self.body(id, preloaded)?,
            };
            let flight = flights.get(&seq);
            each(changed(Change::Enqueued {
                seq,
                id: body.unwrap_or_default(),
                message,
                delivery: row.delivery()?,
                packet_id: flight.map(FlightRow::packet_id),
            }))?;
            if flight.is_some_and(|flight| flight.released) {
                each(changed(Change::Released { seq }))?;
            }
            anyhow::Ok(())
        })?;
        read_all(&*self.engine, Table::Received, &prefix, |key, _| {
            let packet_id = rows::packet_id(&key[prefix.len()..])?;
            each(changed(Change::Received { packet_id }))
        })
    }

    fn body(&self, id: MessageId, preloaded: &mut PreloadedBodies) -> anyhow::Result<Arc<Message>> {
        if let Entry::Occupied(mut read) = preloaded.entry(id) {
            let (message, entries) = read.get_mut();
            *entries -= 1;
            return Ok(if *entries == 0 {
                read.remove().0
            } else {
                message.clone()
            });
        }
        let row = self.engine.get(Table::Bodies, &id.to_bytes())?;
        let row = row.context("a queue refers to a missing message")?;
        let message = Arc::new(decode::<MessageRow<'_>>(&row)?.message()?);
        // the other queue rows with this body share the allocation
        let others = self.index.references(id).saturating_sub(1);
        if others > 0 {
            preloaded.insert(id, (message.clone(), others));
        }
        Ok(message)
    }
}

/// Passes each retained message to `retain`. Returns the topics of the expired ones, which it skips.
pub(crate) fn stream_retained(
    walk: impl FnOnce(Each<'_>) -> Result<()>,
    now_ms: u64,
    retain: OpSink<'_>,
) -> anyhow::Result<Vec<Vec<u8>>> {
    let mut expired = Vec::new();
    try_each(walk, |topic, value| {
        if has_expired(value, now_ms)? {
            expired.push(topic.to_vec());
            return Ok(());
        }
        let row: RetainedRow<'_> = decode(value)?;
        let message = Arc::new(row.message.message()?);
        let stamp = row.stamp();
        retain(Op::Retained { message, stamp })
    })?;
    Ok(expired)
}

/// An intent record, and the sessions that its message goes to.
struct Replay {
    /// The publisher's client id; `None` unless a client of this node published the message with QoS 2.
    publisher: Option<String>,
    /// The key of the publisher's packet id in [`Table::Received`].
    received: Option<Vec<u8>>,
    intent: IntentRecord,
    /// The receivers through non-shared subscriptions, by client id.
    plain: BTreeMap<String, Delivery>,
    /// One receiver per shared group, by position in the record's `groups`. The flag says that the receiver is on the
    /// shard that was chosen for the group. A member on another shard is the fallback if that shard has none.
    members: BTreeMap<usize, (bool, String, Delivery)>,
}

/// Fills in the receivers of all intent records, with one scan of the subscriptions. A shared filter is looked up by
/// group, and another one without wildcards by topic. The rest are matched against every record.
fn find_receivers(engine: &dyn Engine, all: &mut [Replay], hasher: &NameHasher) -> Result<()> {
    let mut by_topic: HashMap<String, Vec<usize>> = HashMap::new();
    let mut by_group: HashMap<String, Vec<(usize, usize)>> = HashMap::new();
    for (at, replay) in all.iter().enumerate() {
        let topic = replay.intent.message.topic.to_string();
        by_topic.entry(topic).or_default().push(at);
        for (position, (group, _)) in replay.intent.groups.iter().enumerate() {
            let positions = by_group.entry(group.to_string()).or_default();
            positions.push((at, position));
        }
    }
    read_all(engine, Table::Subscriptions, &[], |key, value| {
        let (client_id, filter) = rows::split_key(key)?;
        let full = rows::text(filter)?;
        let filter = TopicFilter::parse(full).map_err(|_| Unreadable)?;
        let row: SubscriptionRow = decode(value)?;
        let options = row.options()?;
        let id = (row.id != 0).then_some(row.id);
        let hash = hasher.hash(client_id);
        let shard_of = |intent: &IntentRecord| shard_of(hash, intent);
        let delivery = |intent: &IntentRecord, group| Delivery {
            qos: options.qos.min(intent.message.qos),
            retain: intent.message.retain && options.retain_as_published,
            ids: id.map(|id| [id].into()),
            group,
        };
        if filter.is_shared() {
            for (at, position) in by_group.get(full).into_iter().flatten() {
                let Replay {
                    intent, members, ..
                } = &mut all[*at];
                let chosen = intent.groups[*position].1;
                if intent.shards & chosen.bit() == 0 || options.qos == QoS::AtMostOnce {
                    continue;
                }
                let is_chosen = chosen == shard_of(intent);
                if members
                    .get(position)
                    .is_none_or(|known| is_chosen && !known.0)
                {
                    let delivery = delivery(intent, Some(full.into()));
                    members.insert(*position, (is_chosen, client_id.to_owned(), delivery));
                }
            }
            return Result::Ok(());
        }
        let offer = |replay: &mut Replay| {
            let Replay { intent, plain, .. } = replay;

            let is_own = options.no_local && replay.publisher.as_deref() == Some(client_id);
            if !is_pending_for(intent, client_id, hash) || is_own {
                return;
            }
            // once, however many filters match [MQTT5-3.3.4-2]
            let new = delivery(intent, None);
            match plain.get_mut(client_id) {
                None => drop(plain.insert(client_id.to_owned(), new)),
                Some(old) => {
                    old.qos = old.qos.max(new.qos);
                    old.retain |= new.retain;
                    let ids = old.ids.iter().chain(&new.ids).flatten().copied();
                    let ids: Box<[u32]> = ids.collect();
                    old.ids = (!ids.is_empty()).then_some(ids);
                }
            }
        };
        if filter.has_wildcard() {
            for replay in all.iter_mut() {
                let topic = replay.intent.message.topic.clone();
                if filter.matches(TopicName::trusted(&topic)) {
                    offer(replay);
                }
            }
        } else {
            for at in by_topic.get(full).into_iter().flatten() {
                offer(&mut all[*at]);
            }
        }
        Ok(())
    })
}

/// Applies the forwarding records to the intent records. A message that was matched before a session moved away is not
/// queued here for that session's non-shared subscriptions. If the session was still to get the message from this node,
/// the message is added to the forwarding record's `late` list, to be forwarded.
fn apply_forwarding_records(
    engine: &dyn Engine,
    all: &mut [Replay],
    hasher: &NameHasher,
    edit: &mut Edit<'_>,
) -> Result<()> {
    read_all(engine, Table::ForwardingRecords, &[], |key, value| {
        let mut record = peers::forwarding_record(key, value)?;
        let (hash, before) = (hasher.hash(&record.client_id), record.late.len());
        for Replay { intent, plain, .. } in all.iter_mut() {
            if !(1..record.until).contains(&intent.index) {
                continue;
            }
            plain.remove(&*record.client_id);
            let topic = TopicName::trusted(&intent.message.topic);
            let mut filters = record
                .filters
                .iter()
                .flat_map(|filter| TopicFilter::parse(filter));
            if intent.index >= record.since
                && is_pending_for(intent, &record.client_id, hash)
                && filters.any(|filter| filter.matches(topic))
            {
                record.late.push(intent.message.clone());
            }
        }
        if record.late.len() > before {
            edit.apply(&Op::Tenure(Box::new(record)))?;
        }
        Ok(())
    })
}

/// Whether the message has yet to be offered to the client's non-shared subscriptions. `hash` is that of `client_id`.
fn is_pending_for(intent: &IntentRecord, client_id: &str, hash: u64) -> bool {
    intent.shards & intent.plain & shard_of(hash, intent).bit() != 0
        && intent.only.as_deref().is_none_or(|only| only == client_id)
}

/// The shard that owned a client id or topic with this `hash` when the intent record was written.
fn shard_of(hash: u64, intent: &IntentRecord) -> ShardId {
    ShardId((hash % u64::from(intent.of.max(1))) as u8)
}

/// What the replay of intent records knows of a receiver's queue.
struct KnownQueue {
    prefix: Vec<u8>,
    /// The highest sequence number in the queue.
    last: u64,
    /// The messages that were queued before the replay, each with its shared group.
    messages: HashSet<(MessageId, Option<Arc<str>>)>,
}

impl KnownQueue {
    fn read(engine: &dyn Engine, client_id: &str) -> Result<Self> {
        let prefix = client_key(client_id, &[]);
        let (mut last, mut messages) = (0, HashSet::new());
        read_all(engine, Table::Queue, &prefix, |key, value| {
            last = rows::number(&key[prefix.len()..])?;
            let row: QueueRow<'_> = decode(value)?;
            if let Some(id) = row.body() {
                messages.insert((id, row.delivery()?.group));
            }
            Result::Ok(())
        })?;
        Ok(Self {
            prefix,
            last,
            messages,
        })
    }
}
