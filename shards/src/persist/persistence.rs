// SPDX-License-Identifier: Apache-2.0
//! Joins the parts of the shard's side of the store.
//!
//! ```text
//!   session calls ──► changes ──► open batch ─────put─────► store
//!                 └─► effects ─┐     one batch at a time      │
//!   acknowledgements ──────────┴─ wait for a token ◄─durable──┘
//! ```
//!
//! Each part has one job and private fields. [`Persistence`] has the steps that need several parts.

use std::sync::Arc;

use corqtt_codec::{Message, MessageId};
use corqtt_port::paging::{QueueOp, QueueUsage, Read};
use corqtt_port::routes::{Label, Serial};
use corqtt_port::store::{self, IntentRecord, Op, Store, Token};
use corqtt_session::{Effect, Receipt};
use corqtt_topics::{ShardId, Stamp};

use crate::config::Config;
use crate::persist::ack_wait::{AckWait, Writes, ack_wait};
use crate::persist::backlog::StoreBacklog;
use crate::persist::batch_writes::BatchWrites;
use crate::persist::commit_delay::Decision;
use crate::persist::ended_queues::EndedQueues;
use crate::persist::ending_sessions::EndingSessions;
use crate::persist::forwards::{Forward, Forwards};
use crate::persist::long_batch::LongBatch;
use crate::persist::message_ids::MessageIds;
use crate::persist::open_batch::OpenBatch;
use crate::persist::pager::{Pager, Reader, ReplyTo};
use crate::persist::receipts::Receipts;
use crate::persist::store_port::StorePort;
use crate::persist::stream_acks::StreamAcks;
use crate::persist::wait_queues::WaitQueues;
use crate::persist::will_watermarks::WillWatermarks;
use crate::slot::SessionSlot;
use crate::waiter::Waiter;

/// What a retained message takes until its commit is done, in multiples of its size: the value that it replaces, its row, and
/// the engine's buffers.
pub(crate) const RETAINED_COPIES: usize = 4;
/// A store makes so many more copies of a key than of a value, for its index.
const KEY_COPIES: usize = 3;

/// The shard's side of its store.
pub(crate) struct Persistence {
    store: StorePort,
    batch: OpenBatch,
    long: LongBatch,
    backlog: StoreBacklog,
    waiting: WaitQueues,
    forwards: Forwards,
    receipts: Receipts,
    stream_acks: StreamAcks,
    ending: EndingSessions,
    will_watermarks: WillWatermarks,
    message_ids: MessageIds,
    pager: Pager,
    ended_queues: EndedQueues,
}

/// The result of [`Persistence::poll_batch`].
pub(crate) enum NextBatch {
    /// A batch for the store.
    Write(store::Batch),
    /// Every operation of the batch with this token was cancelled, so it counts as durable.
    Cancelled(Token),
}

/// Construction, and access to the parts.
impl Persistence {
    pub(crate) fn new(mut store: Box<dyn Store>, config: &Config) -> Self {
        let streams = usize::from(config.stream_count());
        Self {
            pager: Pager::new(store.paging(), config.shards),
            ended_queues: EndedQueues::default(),
            store: StorePort::new(store),
            batch: OpenBatch::new(config.nodes > 0),
            long: LongBatch::default(),
            backlog: StoreBacklog::new(config.shards),
            waiting: WaitQueues::new(),
            forwards: Forwards::new(streams),
            receipts: Receipts::default(),
            stream_acks: StreamAcks::new(streams),
            ending: EndingSessions::default(),
            will_watermarks: WillWatermarks::default(),
            message_ids: MessageIds::new(config.start),
        }
    }

    pub(crate) const fn store(&self) -> &StorePort {
        &self.store
    }

    pub(crate) const fn store_mut(&mut self) -> &mut StorePort {
        &mut self.store
    }

    #[inline]
    pub(crate) const fn batch(&self) -> &OpenBatch {
        &self.batch
    }

    #[inline]
    pub(crate) const fn batch_mut(&mut self) -> &mut OpenBatch {
        &mut self.batch
    }

    #[inline]
    pub(crate) const fn long(&self) -> &LongBatch {
        &self.long
    }

    pub(crate) const fn long_mut(&mut self) -> &mut LongBatch {
        &mut self.long
    }

    pub(crate) const fn backlog(&self) -> &StoreBacklog {
        &self.backlog
    }

    #[inline]
    pub(crate) const fn backlog_mut(&mut self) -> &mut StoreBacklog {
        &mut self.backlog
    }

    pub(crate) const fn waiting_mut(&mut self) -> &mut WaitQueues {
        &mut self.waiting
    }

    pub(crate) const fn forwards(&self) -> &Forwards {
        &self.forwards
    }

    pub(crate) const fn forwards_mut(&mut self) -> &mut Forwards {
        &mut self.forwards
    }

    #[inline]
    pub(crate) const fn receipts_mut(&mut self) -> &mut Receipts {
        &mut self.receipts
    }

    #[inline]
    pub(crate) const fn pager(&self) -> &Pager {
        &self.pager
    }

    #[inline]
    pub(crate) const fn pager_mut(&mut self) -> &mut Pager {
        &mut self.pager
    }

    pub(crate) const fn ended_queues(&self) -> &EndedQueues {
        &self.ended_queues
    }

    pub(crate) const fn ended_queues_mut(&mut self) -> &mut EndedQueues {
        &mut self.ended_queues
    }

    pub(crate) fn assert_invariants(&self) {
        self.pager.assert_invariants();
        self.store.assert_invariants(self.batch.token());
        self.waiting.assert_invariants(self.batch.last_token());
        self.forwards.assert_invariants();
    }
}

/// Writing.
impl Persistence {
    /// False for the in-memory store: sessions end with the process, and callers write nothing.
    #[inline]
    pub(crate) const fn has_store(&self) -> bool {
        self.store.has_store()
    }

    /// Whether the store has no room. Callers then refuse most of what would make it grow.
    #[inline]
    pub(crate) const fn is_full(&self) -> bool {
        self.store.is_full()
    }

    /// Whether a commit would not come soon: the store is far behind, or its disk has failed.
    pub(crate) fn is_stalled(&self) -> bool {
        self.batch.is_overfull() || self.is_unwritable()
    }

    pub(crate) fn is_unwritable(&self) -> bool {
        self.is_full() && self.pager.usage().is_some_and(QueueUsage::is_unwritable)
    }

    /// An id for a message that a persistent session may store. `None` without a store.
    #[inline]
    pub(crate) fn next_message_id(&mut self, shard: ShardId) -> Option<MessageId> {
        self.has_store().then(|| self.message_ids.next(shard))
    }

    /// Adds an operation to the open batch.
    pub(crate) fn push(&mut self, op: Op) {
        self.batch.push(op);
    }

    /// Adds a change to a stored queue to the open batch. Only for a store that pages.
    pub(crate) fn push_queue_op(&mut self, op: QueueOp) {
        self.batch.push_queue_op(op);
    }

    pub(crate) const fn has_room_for_retained(&self) -> bool {
        !self.is_full() && self.batch.has_room_for_retained()
    }

    pub(crate) fn push_retained(&mut self, message: Arc<Message>, stamp: Stamp) {
        self.batch.count_retained(message.size());
        let bytes = RETAINED_COPIES * message.size() + KEY_COPIES * message.topic.len();
        self.pager.count_unwritten(None, bytes);
        self.push(Op::Retained { message, stamp });
    }

    pub(crate) fn push_will(&mut self, client_id: Arc<str>, will: Option<store::Will>) {
        self.batch
            .count_will(will.as_ref().map_or(0, |will| will.message.size()));
        self.push(Op::Will { client_id, will });
    }

    /// Stores the intent record of a message that no client of this node will repeat.
    pub(crate) fn push_intent(&mut self, intent: &IntentRecord, label: Option<&Label>) {
        let will_id = label.and_then(Label::will);
        self.push(Op::Owed {
            publisher: None,
            owed: Box::new(intent.clone().with_will_id(will_id)),
        });
    }

    /// Stores the dedup watermark of a message. All effects of the message must go into the same batch.
    pub(crate) fn push_watermark(&mut self, serial: Serial, at_ms: u64) {
        self.push(Op::Marked { serial, at_ms });
        self.note_watermark(serial, at_ms);
    }

    /// Notes a watermark that the store has or is about to get, and removes the oldest will's watermark if there are too
    /// many.
    pub(crate) fn note_watermark(&mut self, serial: Serial, at_ms: u64) {
        if let Some(oldest) = self.will_watermarks.insert(serial, at_ms) {
            self.push(Op::Unmarked(oldest));
        }
    }

    /// Removes a session from the store. `hash` is the hash of its client id.
    pub(crate) fn end_session(&mut self, client_id: Arc<str>, hash: u64) {
        self.ending.insert(hash);
        self.push(Op::SessionEnded { client_id });
    }

    /// Whether a crash now could bring back an ended session of the client id with this hash.
    pub(crate) fn is_ending(&self, hash: u64) -> bool {
        self.ending.contains(hash)
    }

    /// An offline session got a copy of a broadcast. Returns true if the backlog takes the session's journal later.
    pub(crate) fn defer(&mut self, session: SessionSlot) -> bool {
        self.backlog.defer(session, self.batch.operation_count())
    }
}

/// Waiting for a commit. "All operations so far" does not include the copies that are still in the backlog.
impl Persistence {
    /// Whether the open batch is in use, or an earlier batch is not durable yet.
    pub(crate) fn lags(&self) -> bool {
        !self.store.is_durable(self.batch.last_token())
    }

    /// Whether all is durable, apart from what the commit delay may hold: QoS 1 messages in flight, acknowledgements, and
    /// clients' comings and goings.
    pub(crate) fn is_settled(&self) -> bool {
        let previous = Token(self.batch.token().0 - 1);
        self.batch.is_held() && self.store.is_durable(previous) && !self.is_full()
    }

    /// Resolves `waiter` once all operations so far are durable.
    pub(crate) fn wait(&mut self, waiter: Waiter) {
        self.waiting.push(self.batch.await_commit(), waiter);
    }

    /// Resolves `waiter` once all copies that the receipt counts are acknowledged, or all operations so far are durable.
    /// Drops `waiter` if the receipt is closed.
    pub(crate) fn wait_for_receipt(&mut self, receipt: Receipt, waiter: Waiter) {
        if self.receipts.set_waiter(receipt, waiter) {
            self.waiting
                .push_receipt(self.batch.last_token(), receipt, &self.receipts);
        }
    }

    /// Makes a `waiter` that has left the backlog wait for the commit. Every session before it is in a batch now.
    pub(crate) fn wait_for_slice(&mut self, waiter: Waiter) {
        if let Waiter::StreamAck(from) = waiter {
            self.stream_acks
                .leave_backlog(from, self.batch.last_token());
        }
        self.wait(waiter);
    }

    /// Sends the message to its shards once all operations so far are durable.
    pub(crate) fn forward(&mut self, forward: Forward) {
        self.forwards.push(self.batch.await_commit(), forward);
    }

    /// Forwards the messages whose intent records the restore has left. The cluster's tables must be current by now.
    pub(crate) fn forward_restored(&mut self) {
        for restored in self.forwards.take_restored() {
            self.forward(restored);
        }
    }

    /// Applies a session's effects once all operations so far are durable.
    pub(crate) fn await_effects(
        &mut self,
        session: SessionSlot,
        generation: u32,
        effects: impl ExactSizeIterator<Item = Effect>,
        now_ms: u64,
    ) {
        if effects.len() > 0 {
            // a full store takes no batch soon, so a pause would gain nothing
            if !self.is_full() {
                self.long.observe(self.batch.operation_count(), now_ms);
            }
            self.waiting
                .push_effects(self.batch.await_commit(), session, generation, effects);
        }
    }

    /// Resolves `waiter` once a peer's batch is durable or its sessions have acknowledged it, apart from its copies in the
    /// backlog. Returns false, and drops `waiter`, if the batch and the peer's earlier ones need no wait.
    pub(crate) fn wait_for_peer_batch(
        &mut self,
        from: ShardId,
        batch: BatchWrites,
        waiter: Waiter,
    ) -> bool {
        let writes = Writes {
            is_deferred: false,
            ..batch.writes(&self.receipts)
        };
        let wait = ack_wait(writes, self.lags());
        if let AckWait::Receipt(receipt) = wait {
            self.wait_for_receipt(receipt, waiter);
            return true;
        }
        if let Some(unused) = batch.receipt() {
            self.receipts.close(unused);
        }
        // a batch without writes still follows the peer's earlier batches
        if wait == AckWait::Nothing && self.store.is_durable(self.stream_acks.peer_token(from)) {
            return false;
        }
        self.stream_acks
            .set_peer_token(from, self.batch.last_token());
        self.wait(waiter);
        true
    }

    /// Whether another shard's stream is durable up to the item `upto`, which ends `batch`. If not, a
    /// [`Waiter::StreamAck`] is resolved when [`Self::take_ack`] has more.
    pub(crate) fn may_ack(&mut self, from: ShardId, upto: u64, batch: BatchWrites) -> bool {
        let wait = ack_wait(batch.writes(&self.receipts), self.lags());
        if let Some(unused) = batch.receipt()
            && !matches!(wait, AckWait::Receipt(_))
        {
            self.receipts.close(unused);
        }
        let waiter = Waiter::StreamAck(from);
        match self
            .stream_acks
            .push(from, upto, wait, self.batch.last_token())
        {
            AckWait::Nothing => {}
            AckWait::Receipt(receipt) => self.wait_for_receipt(receipt, waiter),
            AckWait::Commit => self.wait(waiter),
            AckWait::Backlog => self.backlog.wait(waiter),
        }
        !self.stream_acks.has_pending(from)
    }

    /// The item up to which a shard's stream is durable, if that has advanced.
    pub(crate) fn take_ack(&mut self, from: ShardId) -> Option<u64> {
        self.stream_acks
            .pop(from, self.store.durable(), &self.receipts)
    }
}

/// Reading stored queues.
impl Persistence {
    /// Reads a page of messages of about `usual_bytes`. If it `waits`, all operations so far are durable first.
    pub(crate) fn read(&mut self, reader: Reader, read: Read, usual_bytes: usize, waits: bool) {
        let after = waits.then(|| self.batch.await_commit());
        self.pager.read(reader, read, usual_bytes, after);
    }

    /// Confirms a step of a move once all operations so far are durable.
    pub(crate) fn reply_when_durable(&mut self, reply_to: ReplyTo) {
        self.pager.reply_after(self.batch.await_commit(), reply_to);
    }

    pub(crate) fn release_reads(&mut self) {
        self.pager.release(self.store.durable());
    }

    #[inline]
    pub(crate) fn has_reads(&self, is_memory_full: bool) -> bool {
        !self.pager.is_idle() && self.pager.has_work(self.store.durable(), is_memory_full)
    }
}

/// Committing.
impl Persistence {
    /// The next batch, if the commit delay releases one, no atomic change is incomplete, and the previous batch is durable.
    pub(crate) fn poll_batch(&mut self, now_ms: u64) -> Option<NextBatch> {
        if self.batch.is_unused() {
            self.pager.forget_unwritten();
            return None;
        }
        // polled first, because the open batch ages during a commit too
        let decision = self.batch.poll(now_ms);
        if !self.may_commit() {
            return None;
        }
        let batch = match decision {
            Decision::Hold => return None,
            Decision::Flush => {
                self.backlog.begin_slice();
                self.long.begin_batch();
                self.pager.begin_commit();
                let batch = self.batch.take_all(now_ms);
                if batch.ops.is_empty() {
                    return Some(NextBatch::Cancelled(batch.token));
                }
                self.ending.begin_commit();
                batch
            }
            Decision::FlushAcks => {
                let acks = self.batch.take_acks(now_ms)?;
                self.waiting.move_receipts(acks.token, self.batch.token());
                self.stream_acks
                    .move_receipts(acks.token, self.batch.token());
                acks
            }
        };
        self.store.begin_commit();
        Some(NextBatch::Write(batch))
    }

    /// The batch with this token is durable.
    pub(crate) fn handle_durable(&mut self, token: Token) {
        if self.store.handle_durable(token, self.batch.token()) {
            self.ending.end_commit();
            self.pager.end_commit();
        }
    }

    fn may_commit(&self) -> bool {
        !self.store.is_committing() && self.batch.is_complete()
    }

    /// Whether the store is free for the open batch, but an atomic change in that batch is incomplete.
    pub(crate) fn awaits_atomic_change(&self) -> bool {
        !self.store.is_committing() && self.batch.is_incomplete()
    }

    /// Whether a waiter, an effect or a forward has got its commit.
    pub(crate) fn has_due(&self) -> bool {
        let durable = self.store.durable();
        self.waiting.has_due(durable) || self.forwards.has_due(durable)
    }

    pub(crate) fn has_work(&self) -> bool {
        self.has_due() || self.may_commit() && self.batch.wants_flush() || self.backlog.has_due()
    }

    /// When the shard has to wake up for the commit delay or the end of a long batch's pause (monotonic ms).
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        let delay_ms = self.batch.deadline_ms().filter(|_| self.may_commit());
        delay_ms.into_iter().chain(self.long.deadline_ms()).min()
    }

    /// Whether everything is durable, and nothing waits any more.
    pub(crate) fn is_idle(&self) -> bool {
        self.batch.is_unused()
            && !self.store.is_committing()
            && !self.has_due()
            && self.backlog.is_empty()
    }
}
