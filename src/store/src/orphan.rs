// SPDX-License-Identifier: Apache-2.0
//! The orphaned store of a dead node, as its adopter reads and changes it.

use std::collections::BTreeSet;
use std::io;
use std::num::NonZeroU32;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use corqtt_codec::{Message, MessageId, QoS, RetainHandling};
use corqtt_port::calendar::Calendar;
use corqtt_port::files::files;
use corqtt_port::handover::{
    Fate, Filter, ForwardingRecord, SessionCopy, SessionKind, TransferredMessage,
};
use corqtt_port::orphan::{ForwardTargets, OrphanedStore, OrphanedStores};
use corqtt_port::outbox::{OutboxEntry, page};
use corqtt_port::paging::{MovingPage, PagingLimits, QueueName, QueueOp};
use corqtt_port::routes::{Batch, Item, Serial, TRANSFER, named_segment};
use corqtt_port::store::{IntentRecord, Op};
use corqtt_settings::{RedisSettings, Settings, StorageWay};
use corqtt_topics::{ShardId, Subscription};

use super::calendar::ALIVE;
use super::engine::{Engine, Result, Table, read_all};
use super::index::{WriteBatch, intent_op};
use super::lock::PreviousRun;
use super::orphan_queues::OrphanedQueues;
use super::peers::{self, WatermarkRow};
use super::queues::{Item as QueueItem, Part};
use super::redis::Redis;
use super::restore::{IdleStore, Replayer, RestoreCounts};
use super::rows::{self, SessionRow, SubscriptionRow, WillRow, client_key, decode};
use super::writer::ADOPTABLE_ALIVE_INTERVAL;
use super::{FORMAT, Opened, begin, paging, reads, stored_number};

/// Access to the other nodes' stores; `None` unless the store is Redis.
pub fn orphaned_stores(settings: &Settings) -> Option<Arc<dyn OrphanedStores>> {
    let is_shared = settings.storage.way == StorageWay::Redis;
    is_shared.then(|| Arc::new(RedisStores(settings.redis.clone())) as _)
}

/// The stores of all nodes that share this node's Redis and `redis.prefix`.
pub(super) struct RedisStores(pub(super) RedisSettings);

impl OrphanedStores for RedisStores {
    fn pulse_period(&self) -> Duration {
        3 * ADOPTABLE_ALIVE_INTERVAL
    }

    fn pulse(&self, node: &str) -> io::Result<(u64, u64)> {
        Ok(Redis::open(&self.0, node)?.version()?.unwrap_or_default())
    }

    fn open(&self, node: &str) -> io::Result<Box<dyn OrphanedStore>> {
        let open = || {
            let mut redis = Redis::open(&self.0, node)?;
            ensure!(
                matches!(
                    stored_number(&redis, FORMAT)?,
                    Some(rows::FORMAT | rows::PREVIOUS_FORMAT)
                ),
                "the node has no store in this build's format: all nodes need the same redis and redis.prefix"
            );
            redis.adopt()?;
            redis.serve();
            AdoptedStore::open(Box::new(redis), node, paging::limits(0), None)
        };
        open().map_err(io::Error::other)
    }
}

/// An orphaned store that this node has taken over.
pub(super) struct AdoptedStore {
    store: Opened,
    queues: OrphanedQueues,
    /// Where the store lies, if it is on this node's disk.
    directory: Option<PathBuf>,
    /// The random stream id under which this adoption numbers the QoS 2 messages that it forwards, so that their
    /// receivers can drop duplicates.
    stream: u64,
    last_number: u64,
    /// The clients whose sessions this adoption has copied or is ending. Whether they stay in this store is still open.
    leaving: BTreeSet<String>,
}

impl AdoptedStore {
    /// Counts a start on the store, so that the message ids assigned here are unique.
    pub(super) fn open(
        engine: Box<dyn Engine>,
        node: &str,
        limits: PagingLimits,
        directory: Option<PathBuf>,
    ) -> anyhow::Result<Box<dyn OrphanedStore>> {
        Ok(Box::new(Self {
            store: begin(engine, node, PreviousRun::default(), limits)?,
            queues: OrphanedQueues::new(node, limits.page_bytes_max),
            stream: corqtt_platform::random::draw().context("no random numbers")?,
            directory,
            last_number: 0,
            leaving: BTreeSet::new(),
        }))
    }

    fn engine(&self) -> &dyn Engine {
        &*self.store.engine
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
        self.commit_with(ops, &[])
    }

    /// As [`Self::commit`], with changes to stored queues. Outbox entries go to stored queues that sort behind the shards' own.
    fn commit_with(
        &mut self,
        ops: impl IntoIterator<Item = Op>,
        queue_ops: &[QueueOp],
    ) -> Result<()> {
        let mut writes = WriteBatch::default();
        writes.set_number(ALIVE, self.store.alive_at_ms);
        let mut edit = self.store.index.edit(self.engine(), &mut writes);
        queue_ops
            .iter()
            .try_for_each(|op| edit.apply_to_queue(op))?;
        for op in ops {
            match op {
                Op::Posted(entry) => {
                    let (peer, shard) = (entry.peer, u8::MAX);
                    edit.push(&QueueName::Outbox { peer, shard }, QueueItem::Outbox(entry))?;
                }
                op => edit.apply(&op)?,
            }
        }
        self.idle().commit(writes)?;
        // no store thread deletes the discarded queues of this store
        while self.store.index.queues.discarded > 0 && !self.store.index.queues.defers_deletion {
            self.idle().commit(WriteBatch::default())?;
        }
        Ok(())
    }

    /// Empties a queue above the sequence number `after`, a page per commit. Its shared messages above `shared_after` go to
    /// other members, and the others to the session of `successor`.
    fn pass_queue_on(
        &mut self,
        queue: &QueueName,
        (mut after, shared_after): (u64, u64),
        successor: Option<&str>,
        targets: &ForwardTargets,
    ) -> Result<()> {
        // the messages in flight of an ended queue were passed on with the end of its session
        let part = match queue {
            QueueName::Session(_) => Part::All,
            _ => Part::Waiting,
        };
        loop {
            let page = self.queues.page(self.engine(), queue, part, after)?;
            let (mut ops, mut removals) = (Vec::new(), Vec::new());
            for queued in page
                .messages
                .into_iter()
                .filter(TransferredMessage::may_go_elsewhere)
            {
                let (queue, seq) = (queue.clone(), queued.seq);
                match (queued.message, queued.delivery.group, successor) {
                    (Some(message), Some(group), _) if seq > shared_after => {
                        ops.push(self.pass_on(message, &group, (None, None), targets));
                    }
                    (Some(message), None, Some(client_id)) => {
                        self.relay(message, client_id, targets, &mut ops)?;
                    }
                    _ => continue,
                }
                removals.push(QueueOp::Remove { queue, seq });
            }
            if !ops.is_empty() {
                self.commit_with(ops, &removals)?;
            }
            if page.is_last {
                return Ok(());
            }
            after = page.upto;
        }
    }

    /// Passes on what other sessions are to get of a session's queue, and returns the operations that end it.
    fn ending(
        &mut self,
        client_id: &str,
        epoch: u64,
        fate: Fate,
        targets: &ForwardTargets,
    ) -> io::Result<Vec<Op>> {
        self.leaving.insert(client_id.to_owned());
        let queue = QueueName::Session(client_id.into());
        let record = reads::record(self.engine(), &queue)?;
        let mut ops = Vec::new();
        if fate == Fate::Stranded {
            ops.extend(self.forwarding_record(client_id, epoch)?);
            self.pass_queue_on(&queue, (0, 0), Some(client_id), targets)?;
        } else if record.is_some_and(|record| record.shared > 0) {
            let copied = match fate {
                Fate::Copied { shared_upto } => shared_upto,
                _ => 0,
            };
            self.pass_queue_on(&queue, (copied, copied), None, targets)?;
        }
        let client_id = client_id.into();
        ops.push(Op::SessionEnded { client_id });
        Ok(ops)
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
            publisher: TRANSFER,
            plain: false,
            groups: Vec::new(),
            passed_on: 0,
            retained: None,
            index: targets.index,
            only: None,
            at_ms: self.store.calendar.now_ms(),
        }
    }

    /// `of_will` lets a node drop a superseded will. QoS 2 needs a serial of its own instead. `only` stays if it names a segment.
    fn pass_on(
        &mut self,
        message: Arc<Message>,
        group: &str,
        (of_will, only): (Option<Serial>, Option<Arc<str>>),
        targets: &ForwardTargets,
    ) -> Op {
        let entry = self.outbox_entry(message, targets);
        Op::Posted(Box::new(OutboxEntry {
            groups: vec![group.into()],
            serial: entry.serial.or(of_will),
            only: only.filter(|only| named_segment(only).is_some()),
            ..entry
        }))
    }

    /// Replays the intent records, and passes on the messages of shared groups that have no member in this store.
    fn replay_intents(
        &mut self,
        at_home: &BTreeSet<String>,
        targets: &ForwardTargets,
    ) -> Result<()> {
        let (hash_seed, replayer) = (self.store.hash_seed, Replayer::Adopter { at_home });
        let mut ops = Vec::new();
        for mut intent in
            self.idle()
                .replay_intents(hash_seed, replayer, &mut RestoreCounts::default())?
        {
            let of_will = intent.take_will_id().map(Serial::of_will);
            for (group, _) in intent.groups {
                let label = (of_will, intent.only.clone());
                ops.push(self.pass_on(intent.message.clone(), &group, label, targets));
            }
            let (id, shard) = (intent.id, ShardId(0));
            ops.push(Op::Settled { id, shard });
        }
        match ops.is_empty() {
            true => Ok(()),
            false => self.commit(ops),
        }
    }

    fn has_session(&self, client_id: &str) -> Result<bool> {
        let row = self.engine().get(Table::Sessions, client_id.as_bytes())?;
        Ok(row.is_some())
    }

    /// Whether the client's session is still to be copied from this store. No member could take a message for it.
    fn is_at_home(&self, client_id: &str) -> Result<bool> {
        Ok(!self.leaving.contains(client_id) && self.has_session(client_id)?)
    }

    /// An intent record that treats the dead node as having a single shard.
    fn intent(&mut self, message: Arc<Message>, only: Option<Arc<str>>) -> IntentRecord {
        IntentRecord {
            id: self.next_message_id(),
            message,
            publisher: 0,
            shards: 1,
            plain: 1,
            of: 1,
            groups: Vec::new(),
            retained: None,
            index: 0,
            only,
        }
    }

    fn forwarding_records(&self, prefix: &[u8]) -> Result<Vec<ForwardingRecord>> {
        let (engine, mut all) = (self.engine(), Vec::new());
        read_all(engine, Table::ForwardingRecords, prefix, |key, value| {
            all.push(peers::forwarding_record(key, value)?);
            Result::Ok(())
        })?;
        Ok(all)
    }

    /// Relays the records' late messages, except for the sessions that are leaving: those hand-overs may still fail.
    fn relay_late(&mut self, targets: &ForwardTargets) -> Result<()> {
        for mut record in self.forwarding_records(&[])? {
            if record.late.is_empty() || self.leaving.contains(&*record.client_id) {
                continue;
            }
            let mut ops = Vec::new();
            for message in std::mem::take(&mut record.late) {
                self.relay(message, &record.client_id, targets, &mut ops)?;
            }
            ops.push(Op::Tenure(Box::new(record)));
            self.commit(ops)?;
        }
        Ok(())
    }

    /// Sends a message to one client's session: in this store, or else at whichever member has it.
    fn relay(
        &mut self,
        message: Arc<Message>,
        client_id: &str,
        targets: &ForwardTargets,
        ops: &mut Vec<Op>,
    ) -> Result<()> {
        if self.is_at_home(client_id)? {
            ops.push(intent_op(self.intent(message, Some(client_id.into()))));
            return Ok(());
        }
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
        Ok(())
    }

    fn session(&mut self, client_id: &str, after: u64) -> io::Result<Option<SessionCopy>> {
        let Some(row) = self.engine().get(Table::Sessions, client_id.as_bytes())? else {
            return Ok(None);
        };
        let row: SessionRow<'_> = decode(&row).map_err(io::Error::other)?;
        let left_at_ms = row.left_at_ms.unwrap_or(self.store.alive_at_ms);
        let mut copy = SessionCopy {
            terms: row.terms().map_err(io::Error::other)?,
            left_ago_ms: self.store.calendar.now_ms().saturating_sub(left_at_ms),
            will: None,
            messages: self.queues.rest(
                self.engine(),
                &QueueName::Session(client_id.into()),
                after,
            )?,
            received: Vec::new(),
        };
        let (engine, prefix) = (self.engine(), client_key(client_id, &[]));
        if let Some(row) = engine.get(Table::Wills, client_id.as_bytes())? {
            let will = decode::<WillRow<'_>>(&row).and_then(|row| row.will());
            copy.will = Some(will.map_err(io::Error::other)?);
        }
        read_all(engine, Table::Received, &prefix, |key, _| {
            copy.received.push(rows::packet_id(&key[prefix.len()..])?);
            Result::Ok(())
        })?;
        Ok(Some(copy))
    }

    fn stored_filters(&self, client_id: &str) -> io::Result<Option<Vec<Filter>>> {
        let engine = self.engine();
        if !self.has_session(client_id)? {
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

    /// A forwarding record for the client, from the Raft index at which its last record ends (0 without one) up to
    /// `until`. `None` if that range is empty.
    fn forwarding_record(&mut self, client_id: &str, until: u64) -> io::Result<Option<Op>> {
        let last = self.forwarding_records(&client_key(client_id, &[]))?.pop();
        let since = last.map_or(0, |record| record.until);
        let filters = self.stored_filters(client_id)?.unwrap_or_default();
        let filters = filters
            .iter()
            .map(|stored| (&*stored.filter, stored.subscription));
        let record = ForwardingRecord::new(client_id.into(), since..until, filters);
        Ok((since < until).then(|| Op::Tenure(Box::new(record))))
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
        self.release_all(&[(client_id.to_owned(), epoch, fate)], targets)
    }

    fn release_all(
        &mut self,
        sessions: &[(String, u64, Fate)],
        targets: &ForwardTargets,
    ) -> io::Result<()> {
        let mut ops = Vec::new();
        for (client_id, epoch, fate) in sessions {
            ops.extend(self.ending(client_id, *epoch, *fate, targets)?);
        }
        self.commit(ops)?;
        for (client_id, ..) in sessions {
            self.leaving.remove(client_id);
        }
        Ok(())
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
        self.engine().fetch(&mut keys)?;
        // the sender's outbox may hold the same will twice, and the watermarks change only with the commit below
        let mut seen = BTreeSet::new();
        for item in std::mem::take(&mut batch.items) {
            let Item::Publish(mut publish) = item else {
                continue;
            };
            if let Some(serial) = publish.dedup_serial() {
                let watermark = self
                    .engine()
                    .get(Table::Watermarks, &serial.stream.to_be_bytes())?;
                let watermark = watermark
                    .map(|row| decode::<WatermarkRow>(&row))
                    .transpose()
                    .map_err(io::Error::other)?;
                if watermark.is_some_and(|watermark| watermark.number >= serial.number)
                    || !seen.insert((serial.stream, serial.number))
                {
                    let refusal = serial.of_refusal().stream.to_be_bytes();
                    if serial.is_of_will()
                        || self.engine().get(Table::Watermarks, &refusal)?.is_none()
                    {
                        publish.blank();
                    }
                } else {
                    ops.push(Op::Marked { serial, at_ms });
                }
            }
            let message = Arc::new(batch.message(&publish).to_message());
            let only = publish.label.as_ref().and_then(|label| label.only.clone());
            for group in batch.name_of(&publish.groups).split_terminator('\0') {
                ops.push(self.pass_on(message.clone(), group, (None, only.clone()), targets));
            }
            if publish.plain {
                let will_id = publish.will();
                let intent = IntentRecord {
                    publisher: publish.publisher,
                    index: publish.index,
                    ..self.intent(message, only)
                };
                ops.push(intent_op(intent.with_will_id(will_id)));
            }
        }
        Ok(self.commit(ops)?)
    }

    fn defer_deletion(&mut self, defers: bool) -> io::Result<()> {
        self.store.index.queues.defers_deletion = defers;
        if !defers && self.store.index.queues.discarded > 0 {
            self.commit(None)?;
        }
        Ok(())
    }

    fn drop_wills(&mut self, is_superseded: &dyn Fn(u64) -> bool) -> io::Result<usize> {
        Ok(self.idle().drop_wills(is_superseded)?)
    }

    fn settle(&mut self, targets: &ForwardTargets) -> io::Result<()> {
        // a failed hand-over leaves a forwarding record beside its session, and so does a session that has come back
        let mut at_home = BTreeSet::new();
        for ForwardingRecord { client_id, .. } in self.forwarding_records(&[])? {
            at_home.extend(self.is_at_home(&client_id)?.then(|| client_id.to_string()));
        }
        self.replay_intents(&at_home, targets)?;
        for (queue, record) in self.idle().unnamed_queues()? {
            if let Some(rest) = &record.rest {
                let range = record.range();
                let successor = rest
                    .successor
                    .as_ref()
                    .map(|(client_id, _)| client_id.as_str());
                self.pass_queue_on(
                    &queue,
                    (range.first - 1, range.lent_upto),
                    successor,
                    targets,
                )?;
            }
            if !matches!(queue, QueueName::Outbox { .. }) {
                self.commit_with(None, &[QueueOp::Discard(queue)])?;
            }
        }
        self.relay_late(targets)?;
        // for what was relayed to the sessions in this store
        Ok(self.replay_intents(&at_home, targets)?)
    }

    fn settle_for(&mut self, client_ids: &[String], targets: &ForwardTargets) -> io::Result<()> {
        // the queue of an ended session may have messages for one of these clients
        let unnamed = self.idle().unnamed_queues()?;
        let mut names = unnamed.iter().map(|(name, _)| name);
        let are_outboxes = names.all(|name| matches!(name, QueueName::Outbox { .. }));
        let hash_seed = self.store.hash_seed;
        if are_outboxes && self.idle().queue_ahead(hash_seed, client_ids)? {
            return Ok(());
        }
        self.settle(targets)
    }

    fn filters(&mut self, client_id: &str) -> io::Result<Option<Vec<Filter>>> {
        // a hand-over begins, so an earlier one has failed
        self.leaving.remove(client_id);
        self.stored_filters(client_id)
    }

    fn copy(&mut self, client_id: &str, cut: u64, is_whole: bool) -> io::Result<SessionCopy> {
        self.copy_after(client_id, cut, is_whole, 0)
    }

    fn queue_only_sessions(&mut self) -> io::Result<Vec<String>> {
        let mut client_ids = Vec::new();
        // their ids begin with `$`, also in a tenant
        read_all(self.engine(), Table::Sessions, b"$", |key, _| {
            let client_id = rows::text(key)?;
            let is_queue_only = SessionKind::of(client_id).is_queue_only();
            client_ids.extend(is_queue_only.then(|| client_id.to_owned()));
            Result::Ok(())
        })?;
        Ok(client_ids)
    }

    fn has_long_queue(&mut self, client_id: &str) -> io::Result<bool> {
        let record = reads::record(self.engine(), &QueueName::Session(client_id.into()))?;
        Ok(record.is_some_and(|record| self.queues.is_long(&record)))
    }

    fn queue_bytes(&mut self, client_id: &str) -> io::Result<u64> {
        let record = reads::record(self.engine(), &QueueName::Session(client_id.into()))?;
        Ok(record.map_or(0, |record| record.bytes))
    }

    fn free_bytes(&self) -> Option<u64> {
        files().free_bytes(self.directory.as_ref()?)
    }

    fn queue_page(&mut self, client_id: &str, after: u64) -> io::Result<MovingPage> {
        let queue = QueueName::Session(client_id.into());
        Ok(self
            .queues
            .page(self.engine(), &queue, Part::Waiting, after)?)
    }

    fn copy_after(
        &mut self,
        client_id: &str,
        cut: u64,
        is_whole: bool,
        after: u64,
    ) -> io::Result<SessionCopy> {
        let copy = self
            .session(client_id, after)?
            .ok_or(io::ErrorKind::NotFound)?;
        self.leaving.insert(client_id.to_owned());
        let record = if is_whole {
            None
        } else {
            self.forwarding_record(client_id, cut)?
        };
        // A commit after the read proves that no other process has written to the store meanwhile. A replicated store changes
        // its user only with a death or a new incarnation, which abort the hand-over.
        if record.is_some() || self.engine().group().is_none() {
            self.commit(record)?;
        }
        Ok(copy)
    }

    fn parcels(&mut self, peer: u64, delivered: &[OutboxEntry]) -> io::Result<Vec<OutboxEntry>> {
        let removals = self.queues.take_removals(peer);
        if !delivered.is_empty() && !removals.is_empty() {
            self.commit_with(None, &removals)?;
        } else if !delivered.is_empty() {
            self.commit(
                delivered
                    .iter()
                    .map(|&OutboxEntry { peer, id, .. }| Op::Unposted { peer, id }),
            )?;
        }
        let (mut entries, mut fits) = (Vec::new(), page());
        self.engine()
            .scan_prefix(Table::Outbox, &peer.to_be_bytes(), &mut |key, value| {
                match peers::outbox_entry(key, value) {
                    Ok(entry) if !fits(&entry) => return ControlFlow::Break(()),
                    read => entries.push(read.map_err(io::Error::other)),
                }
                ControlFlow::Continue(())
            })?;
        // the rows of format 3 are older than anything in the stored queues
        if !entries.is_empty() {
            return entries.into_iter().collect();
        }
        while let Some(entries) = self.queues.outbox_page(&*self.store.engine, peer)? {
            if !entries.is_empty() {
                return Ok(entries);
            }
            let damaged = self.queues.take_removals(peer);
            self.commit_with(None, &damaged)?;
        }
        Ok(Vec::new())
    }
}
