// SPDX-License-Identifier: Apache-2.0
//! Restores a store at start: replays the intent records, removes what has expired, and reads the rest as operations.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::ControlFlow;
use std::sync::Arc;

use corqtt_codec::{PacketId, QoS, TopicFilter, TopicName};
use corqtt_port::paging::QueueName;
use corqtt_port::routes::named_segment;
use corqtt_port::store::{IntentRecord, Op};
use corqtt_session::{Delivery, SessionKind};
use corqtt_shards::NameHasher;
use corqtt_topics::ShardId;

use super::engine::{Each, Engine, Result, Table, key_after, read_all, try_each};
use super::index::{Edit, StoreIndex, WriteBatch, intent_op};
use super::peers::{self, WatermarkRow};
use super::queues::Item;
use super::rows::{
    self, IntentRow, ReceivedRow, RetainedRow, SessionRow, SubscriptionRow, Unreadable, client_key,
    decode, has_expired,
};

/// [`IdleStore::sweep`] collects at most this many rows per scan, and changes about as many per commit.
const STEP_ROWS: usize = 10_000;

/// The most streams whose deduplication watermarks survive a restore, not counting those of wills. Each shard of each
/// peer begins a stream at each start.
const WATERMARKS_MAX: usize = 1 << 14;

/// [`IdleStore::queue_ahead`] reads all intent records each time, so it lets no more than this pile up.
const PENDING_INTENTS_MAX: usize = 4096;
const PENDING_BYTES_MAX: usize = 4 << 20;

/// Receives restored operations.
pub(crate) type EachOp<'a> = &'a mut dyn FnMut(Op) -> anyhow::Result<()>;

/// Counts what a restore removed or replayed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RestoreCounts {
    /// Expired sessions, except those left for their shards to end.
    pub(crate) sessions: u64,
    /// Expired messages in the short queues that were read.
    pub(crate) messages: u64,
    /// Damaged rows in those queues, or among the messages in flight.
    pub(crate) lost: u64,
    pub(crate) retained: u64,
    /// Intent records that were replayed.
    pub(crate) settled: u64,
}

/// Who replays the intent records.
#[derive(Clone, Copy)]
pub(crate) enum Replayer<'a> {
    SingleBroker,
    /// A cluster node that starts. The records of wills that were made with as many `shards` stay, and those wills are only
    /// retained: a shard forwards them once the node knows which clients have connected again.
    Node {
        shards: u8,
    },
    /// What a forwarding record would relay to one of the clients `at_home` is queued for it in this store.
    Adopter {
        at_home: &'a BTreeSet<String>,
    },
}

/// A store that no shard writes to: during a restore, or after an adoption.
pub(crate) struct IdleStore<'a> {
    pub(crate) engine: &'a mut dyn Engine,
    pub(crate) index: &'a mut StoreIndex,
}

impl IdleStore<'_> {
    pub(crate) fn commit(&mut self, mut writes: WriteBatch) -> Result<()> {
        self.index.edit(self.engine, &mut writes).seal()?;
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
        mut pick: impl FnMut(&[u8], &[u8]) -> std::result::Result<Option<T>, Unreadable>,
        mut change: impl FnMut(&mut Edit<'_>, T) -> Result<()>,
    ) -> Result<()> {
        let mut from = Vec::new();
        loop {
            let (mut picked, mut last, mut outcome) = (Vec::new(), None, Ok(()));
            self.engine.scan(table, &from, &mut |key, value| {
                match pick(key, value) {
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
            let Some(last) = last else { return Ok(()) };
            from = key_after(&last);
        }
    }

    /// Removes the sessions that have expired by `now_ms`, and excess watermarks.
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
    ) -> Result<()> {
        self.sweep(
            Table::Sessions,
            |key, value| {
                let row: SessionRow<'_> = decode(value)?;
                let is_over =
                    ends_sessions && row.is_over(row.left_at_ms.unwrap_or(alive_at_ms), now_ms);
                let is_wrong = is_over || row.left_at_ms.is_none();
                let client_id = rows::text(key)?;
                Ok(is_wrong.then(|| (client_id.to_owned(), row.left_at_ms, is_over)))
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
        self.trim_watermarks()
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

    /// Replays all intent records in one commit. Each message is queued and retained as the shards that the record
    /// still names would have done before the crash.
    ///
    /// Returns the records that stay. In a cluster, a record stays for its shared groups that have no member in this store,
    /// since their members may have moved to other nodes.
    pub(crate) fn replay_intents(
        &mut self,
        hash_seed: u64,
        replayer: Replayer<'_>,
        counts: &mut RestoreCounts,
    ) -> Result<Vec<IntentRecord>> {
        let (mut all, mut left) = (Vec::new(), Vec::new());
        read_all(&*self.engine, Table::Intents, &[], |key, value| {
            let mut replay = Replay::read(key, value)?;
            let (intent, will_id) = (&mut replay.intent, replay.will_id);
            replay.stays = will_id.is_some()
                && matches!(replayer, Replayer::Node { shards } if shards == intent.of);
            if replay.stays {
                left.push(intent.clone().with_will_id(will_id));
                (intent.plain, intent.groups) = (0, Vec::new());
            }
            all.push(replay);
            Result::Ok(())
        })?;
        if all.is_empty() {
            return Ok(left);
        }
        let hasher = NameHasher::new(hash_seed);
        find_receivers(&*self.engine, &mut all, &hasher, &[Vec::new()])?;
        let mut writes = WriteBatch::default();
        let mut edit = self.index.edit(&*self.engine, &mut writes);
        apply_forwarding_records(&*self.engine, &mut all, &hasher, replayer, &mut edit)?;
        let receivers = all.iter().flat_map(|replay| {
            let members = replay.members.values().map(|(_, client_id, _)| client_id);
            replay.plain.keys().chain(members)
        });
        self.engine
            .fetch(&mut receivers.map(|id| (Table::Queues, id.as_bytes().into())))?;
        for mut replay in all {
            let rest = replay.without_local_members();
            replay.queue(&mut edit)?;
            let intent = &replay.intent;
            let topic = &intent.message.topic;
            if let Some(stamp) = intent.retained
                && intent.shards & shard_of(hasher.shard_hash(topic), intent).bit() != 0
                && edit.newest_stamp(topic)? < Some(stamp)
            {
                let message = intent.message.clone();
                edit.apply(&Op::Retained { message, stamp })?;
            }
            if replay.stays {
                continue;
            }
            counts.settled += 1;
            match rest.filter(|_| !matches!(replayer, Replayer::SingleBroker)) {
                None => edit.writes.remove(Table::Intents, &intent.id.to_bytes()),
                Some(rest) => {
                    edit.apply(&intent_op(rest.clone()))?;
                    left.push(rest);
                }
            }
            if let Some(received) = replay.received
                && self.engine.get(Table::Received, &received)?.is_some()
            {
                let row = rows::encode(&ReceivedRow::new(None));
                edit.writes.set(Table::Received, &received, row);
            }
        }
        self.commit(writes).map(|()| left)
    }

    /// Queues the messages of the intent records for these clients alone, whose subscriptions are found by key. The records
    /// stay, and a replay skips the queues that have their messages. Returns false, and changes nothing, if the records need
    /// [`Self::replay_intents`] now.
    pub(crate) fn queue_ahead(&mut self, hash_seed: u64, client_ids: &[String]) -> Result<bool> {
        let (engine, mut all) = (&*self.engine, Vec::new());
        read_all(engine, Table::Intents, &[], |key, value| {
            all.push(Replay::read(key, value)?);
            Result::Ok(())
        })?;
        if !may_stay_pending(engine, &all)? {
            return Ok(false);
        }
        if all.is_empty() {
            return Ok(true);
        }
        let prefixes = Vec::from_iter(client_ids.iter().map(|id| client_key(id, &[])));
        find_receivers(engine, &mut all, &NameHasher::new(hash_seed), &prefixes)?;
        let mut writes = WriteBatch::default();
        let mut edit = self.index.edit(engine, &mut writes);
        for mut replay in all {
            replay.queue(&mut edit)?;
            // the will has its place before its client's later messages now, so without its id nothing supersedes it
            if replay.will_id.is_some() {
                edit.apply(&intent_op(replay.intent))?;
            }
        }
        self.commit(writes).map(|()| true)
    }

    /// Takes the receivers out of the intent records of superseded wills, and returns their number. Its timestamp decides
    /// whether such a will is still retained.
    pub(crate) fn drop_wills(&mut self, is_superseded: &dyn Fn(u64) -> bool) -> Result<usize> {
        let mut count = 0;
        self.sweep(
            Table::Intents,
            |key, value| {
                let mut intent = decode::<IntentRow<'_>>(value)?.intent(rows::message_id(key)?)?;
                let is_late = intent.take_will_id().is_some_and(is_superseded);
                Ok(is_late.then_some(intent))
            },
            |edit, mut intent| {
                count += 1;
                (intent.plain, intent.groups) = (0, Vec::new());
                edit.apply(&intent_op(intent))
            },
        )?;
        Ok(count)
    }

    /// Calls `restore_sessions`. Retained messages that have not expired by `now_ms`, and tombstones, go to `retain`, on a
    /// second thread meanwhile if the engine allows two readers. Returns the number of expired ones.
    ///
    /// # Errors
    /// When a callback fails, a row cannot be read, a commit fails, or the second thread cannot be spawned.
    pub(crate) fn restore(
        &mut self,
        now_ms: u64,
        restore_sessions: impl FnOnce(&mut Self) -> anyhow::Result<()>,
        retain: &mut (dyn FnMut(Op) -> anyhow::Result<()> + Send),
    ) -> anyhow::Result<u64> {
        let walk = self.engine.walk(Table::Retained)?;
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
        self.index.tombstones().try_for_each(retain)?;
        Ok(expired.len() as u64)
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

    /// Passes to `each` the outbox rows, watermarks, forwarding records and bans.
    ///
    /// # Errors
    /// When `each` fails or a row cannot be read.
    pub(crate) fn stream_rest(&self, each: EachOp<'_>) -> anyhow::Result<()> {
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
}

/// Passes each retained message to `retain`. Returns the topics of the expired ones, which it skips.
pub(crate) fn stream_retained(
    walk: impl FnOnce(Each<'_>) -> Result<()>,
    now_ms: u64,
    retain: EachOp<'_>,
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
    will_id: Option<u64>,
    /// The record is left to a shard.
    stays: bool,
    /// The receivers through non-shared subscriptions, by client id.
    plain: BTreeMap<String, Delivery>,
    /// One receiver per shared group, by position in the record's `groups`. The flags say that the record names the receiver,
    /// that the receiver is on the shard that was chosen for the group, and that it is a head segment. A member on another shard
    /// is the fallback if that shard has none.
    members: BTreeMap<usize, ([bool; 3], String, Delivery)>,
}

impl Replay {
    fn read(key: &[u8], value: &[u8]) -> Result<Self> {
        let row: IntentRow<'_> = decode(value)?;
        let mut intent = row.intent(rows::message_id(key)?)?;
        let will_id = intent.take_will_id();
        let publisher = row.publisher();
        let received =
            |(client_id, id): (&str, PacketId)| client_key(client_id, &id.value().to_be_bytes());
        Ok(Self {
            publisher: publisher.map(|(client_id, _)| client_id.to_owned()),
            received: publisher.map(received),
            intent,
            will_id,
            stays: false,
            plain: BTreeMap::new(),
            members: BTreeMap::new(),
        })
    }

    /// Takes the receivers out, and queues the message for them.
    fn queue(&mut self, edit: &mut Edit<'_>) -> Result<()> {
        let intent = &self.intent;
        let members = std::mem::take(&mut self.members).into_values();
        let members = members.map(|(_, client_id, delivery)| (client_id, delivery));
        for (client_id, delivery) in members.chain(std::mem::take(&mut self.plain)) {
            if delivery.qos == QoS::AtMostOnce || !rows::fits(&client_id, size_of::<u64>()) {
                continue;
            }
            // already queued: ahead of the others, or another session of the shard has refused the message
            if !edit.has_queued(&client_id, intent.id, delivery.group.as_deref())? {
                let item = Item::message(intent.id, &intent.message, &delivery);
                edit.push(&QueueName::Session(client_id.into()), item)?;
            }
        }
        Ok(())
    }

    /// The record, reduced to the groups that still await the message and have no member in this store. It names the first
    /// shard, which exists whatever their number is now.
    fn without_local_members(&self) -> Option<IntentRecord> {
        let (intent, first) = (&self.intent, ShardId(0));
        let groups: Vec<_> = (intent.groups.iter().enumerate())
            .filter(|(at, (_, chosen))| {
                intent.shards & chosen.bit() != 0 && !self.members.contains_key(at)
            })
            .map(|(_, (group, _))| (group.clone(), first))
            .collect();
        let rest = (!groups.is_empty()).then(|| IntentRecord {
            shards: first.bit(),
            plain: 0,
            groups,
            retained: None,
            ..intent.clone()
        })?;
        Some(rest.with_will_id(self.will_id))
    }
}

/// Whether these intent records may stay while some sessions leave. Messages for shared groups and for sessions that have
/// moved would be overtaken, and the record of a QoS 2 publish would be deleted with its publisher's session.
fn may_stay_pending(engine: &dyn Engine, all: &[Replay]) -> Result<bool> {
    let intents = || all.iter().map(|replay| &replay.intent);
    let bytes: usize = intents().map(|intent| intent.message.size()).sum();
    let is_plain = |replay: &Replay| replay.intent.groups.is_empty() && replay.received.is_none();
    let mut may_stay =
        all.len() <= PENDING_INTENTS_MAX && bytes <= PENDING_BYTES_MAX && all.iter().all(is_plain);
    let indexes = intents().map(|intent| intent.index);
    let lowest = indexes.filter(|index| *index > 0).min();
    read_all(engine, Table::ForwardingRecords, &[], |key, value| {
        let record = peers::forwarding_record(key, value)?;
        may_stay &= record.late.is_empty() && lowest.is_none_or(|index| index >= record.until);
        Result::Ok(())
    })?;
    Ok(may_stay)
}

/// Fills in the receivers of all intent records, with one scan of the subscriptions whose keys have these `prefixes`. A shared
/// filter is looked up by group, and another one without wildcards by topic. The rest are matched against every record.
fn find_receivers(
    engine: &dyn Engine,
    all: &mut [Replay],
    hasher: &NameHasher,
    prefixes: &[Vec<u8>],
) -> Result<()> {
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
    let mut each = |key: &[u8], value: &[u8]| -> Result<()> {
        let (client_id, filter) = rows::split_key(key)?;
        let full = rows::text(filter)?;
        let filter = TopicFilter::parse_qualified(full).map_err(|_| Unreadable)?;
        let row: SubscriptionRow = decode(value)?;
        let options = row.options()?;
        let id = (row.id != 0).then_some(row.id);
        let hash = hasher.shard_hash(client_id);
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
                // an ordered group looks for the job of an interrupted move in the named segment, or else in a head segment
                let named = intent.only.as_deref().and_then(named_segment);
                let fit = [
                    named.map(|name| (SessionKind::Segment, name))
                        == Some(SessionKind::split(client_id)),
                    chosen == shard_of(intent),
                    SessionKind::is_head_segment(client_id),
                ];
                if members.get(position).is_none_or(|known| fit > known.0) {
                    let delivery = delivery(intent, Some(full.into()));
                    members.insert(*position, (fit, client_id.to_owned(), delivery));
                }
            }
            return Ok(());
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
    };
    for prefix in prefixes {
        read_all(engine, Table::Subscriptions, prefix, &mut each)?;
    }
    Ok(())
}

/// Applies the forwarding records to the intent records. A message that was matched before a session moved away is not
/// queued here for that session's non-shared subscriptions. If the session was still to get the message from this node,
/// the message is added to the forwarding record's `late` list, to be forwarded, or is queued after all if an
/// adopter has the client `at_home`.
fn apply_forwarding_records(
    engine: &dyn Engine,
    all: &mut [Replay],
    hasher: &NameHasher,
    replayer: Replayer<'_>,
    edit: &mut Edit<'_>,
) -> Result<()> {
    // kept apart until the end, since the client's next record covers the same indexes too
    let mut kept = Vec::new();
    read_all(engine, Table::ForwardingRecords, &[], |key, value| {
        let mut record = peers::forwarding_record(key, value)?;
        let (hash, before) = (hasher.shard_hash(&record.client_id), record.late.len());
        let is_at_home = matches!(replayer, Replayer::Adopter { at_home } if at_home.contains(&*record.client_id));
        for (at, Replay { intent, plain, .. }) in all.iter_mut().enumerate() {
            if !(1..record.until).contains(&intent.index) {
                continue;
            }
            let receiver = plain.remove_entry(&*record.client_id);
            let topic = TopicName::trusted(&intent.message.topic);
            let mut filters = record
                .filters
                .iter()
                .flat_map(|filter| TopicFilter::parse_qualified(filter));
            if intent.index >= record.since
                && is_pending_for(intent, &record.client_id, hash)
                && filters.any(|filter| filter.matches(topic))
            {
                match is_at_home {
                    true => kept.extend(receiver.map(|receiver| (at, receiver))),
                    false => record.late.push(intent.message.clone()),
                }
            }
        }
        if record.late.len() > before {
            edit.apply(&Op::Tenure(Box::new(record)))?;
        }
        Result::Ok(())
    })?;
    for (at, (client_id, delivery)) in kept {
        all[at].plain.insert(client_id, delivery);
    }
    Ok(())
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
