// SPDX-License-Identifier: Apache-2.0
//! What the shard hands to its store, and what waits until that is kept.
//!
//! ```text
//!   session calls ──► changes ──► ops of the next batch ──put──► store
//!                 └─► effects ─┐        ▲ one batch at a time      │
//!   acknowledgements ──────────┴─ wait for its token ◄────"kept"───┘
//! ```
//!
//! While a batch is on its way the next one gathers, and a QoS 1 message that its subscriber acknowledges meanwhile
//! leaves it again. Its publisher's acknowledgement does not wait for the store then: a receipt counts the sessions.
//! A batch with nothing but such messages is not handed over at once: [`CommitDelay`].

use crate::persist::backlog::Entry;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use corqtt_codec::{Message, MessageId, QoS};
use corqtt_port::routes::{Label, Serial, WILLS_MARKED_MAX};
use corqtt_port::store::{self, Op, Ops, Owed, Store, Token};
use corqtt_session::{Change, Effect, Receipt};
use corqtt_topics::{ShardId, Stamp};
use hashbrown::HashSet;

use crate::config::Config;
use crate::persist::backlog::StoreBacklog;
use crate::persist::batch_writes::BatchWrites;
use crate::persist::commit_delay::CommitDelay;
use crate::persist::in_flight::InFlight;
use crate::persist::receipts::Receipts;
use crate::route::routed::{Routed, bits};
use crate::route::waiter::Waiter;
use crate::slot::SessionSlot;

/// Operations that gather for one commit before clients whose sessions would add more are refused: a store that does its work
/// has far fewer.
const GATHERED_MAX: usize = 1 << 18;
/// A commit of so many takes a few tens of milliseconds.
const LONG: usize = 1 << 14;
/// Who waits for a long batch gets no answer to its pings meanwhile; so not for longer than this, if the store hangs.
const LONG_MS: u64 = 1000;
/// Bytes of retained messages and wills among them, before those are refused too.
const GATHERED_BYTES_MAX: usize = 256 << 20;
/// Waiters among which those of no further use are looked for; a store that does its work has fewer.
const WAITERS_SWEPT_MIN: usize = 1 << 16;
/// Retained messages that wait for one commit at most.
const RETAINED_GATHERED_MAX: usize = 100_000;
/// In place of the token of a mark that waits behind the backlog.
const BEHIND_BACKLOG: Token = Token(u64::MAX);

/// The shard's side of its store.
pub(crate) struct Persistence {
    /// False: sessions end with the process, and nothing here is used.
    has_store: bool,
    store: Box<dyn Store>,
    /// Of the batch that gathers.
    ops: Ops,
    /// Messages in `ops` that were sent and may still go.
    recent: InFlight,
    delay: CommitDelay,
    /// What later batches are to hold.
    backlog: StoreBacklog,
    /// It has so much that a session which waits for a commit adds no more: clients that come back to long queues would fill
    /// one that takes seconds, and everybody else waits for it.
    is_long: bool,
    /// When that ends at the latest (monotonic ms); 0: the batch is new, and was never long.
    long_ends_ms: u64,
    /// Token of the batch that gathers.
    next_token: Token,
    /// All batches up to this one are kept.
    durable: Token,
    /// A batch is on its way.
    outstanding: bool,
    /// What is to be in one commit and is not complete: the batch that gathers waits for so many.
    incomplete: u32,
    /// Retained messages in it.
    retained: usize,
    /// Bytes of those and of wills.
    gathered_bytes: usize,
    /// Hashes of the client ids whose sessions end with the batch that gathers, and with the one on its way.
    ending: [HashSet<u64, foldhash::fast::RandomState>; 2],
    /// (token, who waits), ascending.
    waiters: VecDeque<(Token, Waiter)>,
    /// When there are so many, those of acknowledgements that have left already are taken out.
    waiters_swept: usize,
    /// (token, session slot, its generation, what), ascending.
    effects: VecDeque<(Token, SessionSlot, u32, Effect)>,
    /// Messages for other shards, (token of their record, what), ascending.
    forwards: VecDeque<(Token, Forward)>,
    /// How many of them are for each shard.
    forwarding: Vec<u32>,
    receipts: Receipts,
    /// (when, name) of the wills whose marks the store has.
    deduplicated_wills: BTreeSet<(u64, u64)>,
    /// Per node: the token that the last mark of its stream waits for.
    peer_ack_tokens: Vec<Token>,
    /// Per shard: what its stream waits for, ascending.
    marks: Vec<VecDeque<AckDue>>,
    /// The store has no room: what would take more is refused.
    is_full: bool,
    /// Starts of the broker on this store before this one, and messages named in this one.
    start: u32,
    named: u64,
}

/// A message whose record is on its way to the store.
#[derive(Debug)]
pub(crate) struct Forward {
    pub(crate) intent: Owed,
    /// PUBREC, which waits for a mark of each of its shards; the broker's own messages have none.
    pub(crate) waiter: Option<Waiter>,
    /// There is a record, and the shards say when they have it.
    pub(crate) recorded: bool,
    /// What it is retained as, by whichever shard.
    pub(crate) retained: Option<Stamp>,
    /// What another node said of it.
    pub(crate) label: Option<Arc<Label>>,
}

/// Up to `upto` a stream is kept with that token, or when all sessions of the receipt have done with their messages.
#[derive(Clone, Debug)]
struct AckDue {
    token: Token,
    receipt: Option<Receipt>,
    upto: u64,
}

impl std::fmt::Debug for Persistence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Persistence")
            .field("next_token", &self.next_token)
            .field("durable", &self.durable)
            .finish_non_exhaustive()
    }
}

impl AckDue {
    fn waits_for(&self, token: Token) -> bool {
        self.receipt.is_none() && self.token == token
    }
}

impl Persistence {
    pub(crate) fn new(store: Box<dyn Store>, config: &Config) -> Self {
        let (shards, start) = (config.stream_count(), config.start);
        Self {
            has_store: store.records(),
            store,
            ops: Ops::default(),
            recent: InFlight::default(),
            delay: CommitDelay::default(),
            backlog: StoreBacklog::new(config.shards),
            is_long: false,
            long_ends_ms: 0,
            next_token: Token(1),
            durable: Token(0),
            outstanding: false,
            incomplete: 0,
            retained: 0,
            gathered_bytes: 0,
            ending: Default::default(),
            waiters: VecDeque::new(),
            waiters_swept: WAITERS_SWEPT_MIN,
            effects: VecDeque::new(),
            forwards: VecDeque::new(),
            forwarding: vec![0; usize::from(shards)],
            receipts: Receipts::default(),
            deduplicated_wills: BTreeSet::new(),
            peer_ack_tokens: vec![Token(0); usize::from(shards)],
            marks: vec![VecDeque::new(); usize::from(shards)],
            is_full: false,
            start,
            named: 0,
        }
    }

    /// False: sessions end with the process.
    #[inline]
    pub(crate) const fn has_store(&self) -> bool {
        self.has_store
    }

    /// The store has no room: what would take more is refused.
    #[inline]
    pub(crate) const fn is_full(&self) -> bool {
        self.is_full
    }

    pub(super) const fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    /// The batch that gathers is not handed over before as many [`Persistence::complete`] follow.
    pub(crate) fn begin(&mut self) {
        self.incomplete += 1;
    }

    /// All of something that is to be in one commit is there.
    pub(crate) fn complete(&mut self) {
        self.incomplete = self.incomplete.saturating_sub(1);
    }

    /// False: a retained message can't be kept. Nobody waits for those of QoS 0, so that only this bounds them.
    pub(crate) fn may_retain(&self) -> bool {
        !self.is_full
            && self.retained < RETAINED_GATHERED_MAX
            && self.gathered_bytes < GATHERED_BYTES_MAX
    }

    /// The store is so far behind that no client is to connect whose session it would have to keep: each attempt adds to what
    /// gathers.
    pub(crate) fn is_behind(&self) -> bool {
        self.ops.len() >= GATHERED_MAX || self.gathered_bytes >= GATHERED_BYTES_MAX
    }

    /// Operations that gather for the next batch.
    pub(crate) fn gathered(&self) -> usize {
        self.ops.len()
    }

    /// A retained message for the batch that gathers.
    pub(crate) fn retain(&mut self, message: Arc<Message>, stamp: Stamp) {
        self.retained += 1;
        self.gathered_bytes += message.size();
        self.push(Op::Retained { message, stamp });
    }

    /// The will of a session for the batch that gathers.
    pub(crate) fn push_will(&mut self, client_id: Arc<str>, will: Option<store::Will>) {
        self.gathered_bytes += will.as_ref().map_or(0, |will| will.message.size());
        self.push(Op::Will { client_id, will });
    }

    /// The batch that gathers has all effects of the message with that serial.
    pub(crate) fn push_watermark(&mut self, serial: Serial, at_ms: u64) {
        self.push(Op::Marked { serial, at_ms });
        self.note_watermark(serial, at_ms);
    }

    /// The store has a mark; of wills it has the newest ones only.
    pub(crate) fn note_watermark(&mut self, serial: Serial, at_ms: u64) {
        if serial.is_of_will()
            && self.deduplicated_wills.insert((at_ms, serial.stream))
            && self.deduplicated_wills.len() > WILLS_MARKED_MAX
            && let Some((_, oldest)) = self.deduplicated_wills.pop_first()
        {
            self.push(Op::Unmarked(Serial::of_will(oldest)));
        }
    }

    /// The session of a client is over; `hash` is that of its id.
    pub(crate) fn end(&mut self, client_id: Arc<str>, hash: u64) {
        self.ending[0].insert(hash);
        self.push(Op::SessionEnded { client_id });
    }

    /// After a crash now that client would have its former session again. Also true if another id has that hash.
    pub(crate) fn is_ending(&self, hash: u64) -> bool {
        self.ending.iter().any(|ending| ending.contains(&hash))
    }

    /// One more operation for the batch that gathers.
    pub(crate) fn push(&mut self, op: Op) {
        self.ops.push(op);
        self.delay.end();
    }

    /// The token that covers all that was done up to now: that of the batch that gathers, or the last one where that
    /// is empty.
    pub(crate) fn last_token(&self) -> Token {
        let next = self.next_token.0;
        Token(if self.ops.places() == 0 {
            next - 1
        } else {
            next
        })
    }

    /// Of the batch that gathers.
    pub(crate) const fn next_token(&self) -> Token {
        self.next_token
    }

    /// That batch is kept.
    pub(crate) fn is_durable(&self, token: Token) -> bool {
        token <= self.durable
    }

    /// Something that was done up to now is not kept yet.
    pub(crate) fn lags(&self) -> bool {
        self.last_token() > self.durable
    }

    /// Everything is kept, and what waited for it is done.
    pub(crate) fn is_settled(&self) -> bool {
        self.ops.places() == 0 && !self.outstanding && !self.has_due() && self.backlog.is_empty()
    }

    /// `waiter` is told when everything up to now is kept.
    pub(crate) fn wait(&mut self, waiter: Waiter) {
        self.waiters.push_back((self.last_token(), waiter));
        self.hurry();
    }

    /// `waiter` is told when all copies of a message are kept.
    pub(crate) fn wait_for(&mut self, routed: &Routed, waiter: Waiter) {
        if routed.is_deferred {
            self.backlog.wait(waiter);
        } else {
            self.wait(waiter);
        }
    }

    /// An offline session got a copy of a broadcast. True: its journal is taken later, by way of the backlog.
    pub(crate) fn defer(&mut self, session: SessionSlot) -> bool {
        self.backlog.defer(session, self.ops.len())
    }

    /// All that was before `waiter` in the backlog is in the batch that gathers, or in an earlier one.
    pub(super) fn wait_for_slice(&mut self, waiter: Waiter) {
        if let Waiter::StreamAck(from) = waiter {
            let token = self.last_token();
            let mut marks = self.marks[usize::from(from.0)].iter_mut();
            if let Some(due) = marks.find(|due| due.token == BEHIND_BACKLOG) {
                due.token = token;
            }
        }
        self.wait(waiter);
    }

    /// Something waits for the batch that gathers, if there is one.
    pub(crate) fn hurry(&mut self) {
        if self.ops.places() > 0 {
            self.delay.end();
        }
    }

    /// `waiter` is told when a peer's batch is durable, or its sessions have acknowledged all of it. False: that is so already.
    pub(crate) fn wait_for_peer_batch(
        &mut self,
        from: ShardId,
        batch: BatchWrites,
        waiter: Waiter,
    ) -> bool {
        let last = self.last_token();
        let lags = last > self.durable;
        if let Some(receipt) = batch.receipt {
            if lags && !batch.needs_commit && self.receipts.is_open(receipt) {
                self.wait_for_receipt(receipt, waiter);
                return true;
            }
            self.receipts.close(receipt);
        }
        let is_stored = batch.needs_commit || batch.stored && batch.receipt.is_none();
        // a stream is durable in order
        let token = &mut self.peer_ack_tokens[usize::from(from.0)];
        if !lags || !is_stored && *token <= self.durable {
            return false;
        }
        *token = last;
        self.wait(waiter);
        true
    }

    /// That shard's stream is done up to `upto`, with a batch of which the store is to have so much. False: it is told when that
    /// is kept; once for all of its batches that wait for the same: while a store is away there may be any number.
    pub(crate) fn may_ack(&mut self, from: ShardId, upto: u64, batch: BatchWrites) -> bool {
        if batch.is_deferred {
            if let Some(unused) = batch.receipt {
                self.receipts.close(unused);
            }
            self.marks[usize::from(from.0)].push_back(AckDue {
                token: BEHIND_BACKLOG,
                receipt: None,
                upto,
            });
            self.backlog.wait(Waiter::StreamAck(from));
            return false;
        }
        let token = self.last_token();
        let is_done = |receipt| !self.receipts.is_open(receipt);
        let is_received = !batch.needs_commit && batch.receipt.is_some_and(is_done);
        let waits = token > self.durable && batch.stored && !is_received;
        let receipt = batch.receipt.filter(|_| waits && !batch.needs_commit);
        if receipt.is_none()
            && let Some(unused) = batch.receipt
        {
            self.receipts.close(unused);
        }
        let marks = &mut self.marks[usize::from(from.0)];
        match marks.back_mut() {
            None if !waits => return true,
            Some(last) if !waits || receipt.is_none() && last.waits_for(token) => last.upto = upto,
            _ => {
                marks.push_back(AckDue {
                    token,
                    receipt,
                    upto,
                });
                match receipt {
                    Some(receipt) => self.wait_for_receipt(receipt, Waiter::StreamAck(from)),
                    None => self.wait(Waiter::StreamAck(from)),
                }
            }
        }
        false
    }

    /// Up to where that shard's stream is kept, if it is to be told.
    pub(crate) fn take_ack(&mut self, to: ShardId) -> Option<u64> {
        let (kept, receipts) = (self.durable, &self.receipts);
        let is_kept = |due: &mut AckDue| {
            let is_received = |receipt| !receipts.is_open(receipt);
            due.token <= kept || due.receipt.is_some_and(is_received)
        };
        let marks = &mut self.marks[usize::from(to.0)];
        let mut upto = None;
        while let Some(due) = marks.pop_front_if(is_kept) {
            upto = Some(due.upto);
        }
        upto
    }

    pub(crate) fn open_receipt(&mut self) -> Receipt {
        self.receipts.open()
    }

    /// `waiter` is told when all sessions of the receipt have done with the message; the store does not count.
    pub(crate) fn set_waiter(&mut self, receipt: Receipt, waiter: Waiter) {
        if let Some((_, expected)) = self.receipts.find(receipt) {
            expected.waiter = Some(waiter);
        }
    }

    /// One more session is to have done with the message.
    pub(crate) fn expect(&mut self, receipt: Receipt) {
        if let Some((_, expected)) = self.receipts.find(receipt) {
            expected.sessions += 1;
        }
    }

    /// `waiter` is told when everything up to now is kept, or all sessions of the receipt have done with the message.
    pub(crate) fn wait_for_receipt(&mut self, receipt: Receipt, waiter: Waiter) {
        if self.receipts.find(receipt).is_some() {
            self.set_waiter(receipt, waiter);
            // sessions have done with messages in about the order in which they came
            while let Some((_, Waiter::Receipt(first))) = self.waiters.front()
                && self.receipts.find(*first).is_none()
            {
                self.waiters.pop_front();
            }
            let token = self.last_token();
            self.waiters.push_back((token, Waiter::Receipt(receipt)));
            if self.waiters.len() >= self.waiters_swept {
                self.sweep_waiters();
            }
        }
    }

    /// While a commit takes long, sessions have done with most messages before it ends.
    #[cold]
    fn sweep_waiters(&mut self) {
        let receipts = &mut self.receipts;
        self.waiters.retain(|(_, waiter)| match waiter {
            Waiter::Receipt(receipt) => receipts.find(*receipt).is_some(),
            _ => true,
        });
        self.waiters_swept = (2 * self.waiters.len()).max(WAITERS_SWEPT_MIN);
    }

    /// Everything up to a receipt is kept: who waits for it.
    pub(crate) fn take_receipt(&mut self, receipt: Receipt) -> Option<Waiter> {
        self.receipts.close(receipt)
    }

    /// Nobody waits for that receipt.
    pub(crate) fn close_receipt(&mut self, receipt: Receipt) {
        self.receipts.close(receipt);
    }

    /// A name for a message that sessions may keep.
    #[inline]
    pub(crate) fn name(&mut self, shard: ShardId) -> Option<MessageId> {
        self.has_store.then(|| {
            self.named += 1;
            MessageId {
                start: self.start,
                number: self.named,
                shard: shard.0,
            }
        })
    }

    /// QoS 2 messages for that shard wait for their records.
    pub(crate) fn is_forwarding(&self, shard: u8) -> bool {
        self.forwarding[usize::from(shard)] > 0
    }

    /// Messages for other shards wait for their records, which are soon there.
    pub(crate) fn forwards(&self) -> bool {
        !self.is_full && !self.forwards.is_empty()
    }

    /// How many messages wait for their records.
    pub(crate) fn forwards_len(&self) -> usize {
        self.forwards.len()
    }

    /// The indexes at which they were matched.
    pub(crate) fn forward_indexes(&self) -> impl Iterator<Item = u64> {
        self.forwards
            .iter()
            .map(|(_, forward)| forward.intent.index)
    }

    /// The message goes on to its shards once everything up to now is kept.
    pub(crate) fn forward(&mut self, forward: Forward) {
        for shard in bits(forward.intent.receivers()) {
            self.forwarding[usize::from(shard)] += 1;
        }
        self.forwards.push_back((self.last_token(), forward));
        self.hurry();
    }

    /// One that is full is not handed over soon.
    fn look_at_length(&mut self, now_ms: u64) {
        if self.long_ends_ms == 0 && self.ops.len() >= LONG && !self.is_full {
            self.is_long = true;
            self.long_ends_ms = now_ms + LONG_MS;
        }
    }

    /// The batch that gathers does not wait for acknowledgements.
    pub(crate) const fn is_hurried(&self) -> bool {
        self.delay.is_over()
    }

    /// There is a batch to be handed over.
    pub(crate) fn wants_commit(&self) -> bool {
        self.may_commit() && (self.delay.is_over() || self.ops.is_empty())
    }

    /// There is one that could be.
    fn may_commit(&self) -> bool {
        !self.outstanding && self.incomplete == 0 && self.ops.places() > 0
    }

    /// When the batch that gathers is to be looked at (monotonic ms).
    pub(crate) fn looks_at_ms(&self) -> Option<u64> {
        let at_ms = self.delay.looks_at_ms(self.recent.is_empty());
        let at_ms = at_ms.filter(|_| self.may_commit());
        let ends_ms = self.is_long.then_some(self.long_ends_ms);
        at_ms.into_iter().chain(ends_ms).min()
    }

    /// It would be handed over now if it were complete.
    pub(crate) fn is_held_up(&self) -> bool {
        !self.outstanding && self.incomplete > 0 && self.ops.places() > 0
    }

    /// Something that waited may go on.
    pub(crate) fn has_due(&self) -> bool {
        let due = |token: Option<&Token>| token.is_some_and(|token| *token <= self.durable);
        due(self.waiters.front().map(|(token, _)| token))
            || due(self.effects.front().map(|(token, ..)| token))
            || due(self.forwards.front().map(|(token, _)| token))
    }

    /// The next batch, if there is something for it and none is on its way. `Err`: all of it has gone again, as if it
    /// had been kept.
    pub(super) fn next_batch(&mut self, now_ms: u64) -> Option<Result<store::Batch, Token>> {
        // it ages while another one is on its way, too
        if self.ops.places() > 0 {
            let is_due = self.delay.look(now_ms, self.ops.places(), &self.recent);
            if is_due && self.may_commit() {
                return self.split_off_acknowledgements(now_ms).map(Ok);
            }
        }
        if !self.wants_commit() {
            return None;
        }
        self.delay.begin();
        self.backlog.begin_slice();
        self.long_ends_ms = 0;
        let token = self.next_token;
        self.next_token.0 += 1;
        self.recent.clear();
        self.retained = 0;
        self.gathered_bytes = 0;
        let ops = std::mem::take(&mut self.ops);
        if ops.is_empty() {
            return Some(Err(token));
        }
        self.outstanding = true;
        self.ending[1] = std::mem::take(&mut self.ending[0]);
        Some(Ok(store::Batch { token, ops }))
    }

    /// Takes the acknowledgements of stored messages out of a batch that nobody waits for, as a batch of their own. The messages
    /// in flight stay: if they were written, their acknowledgements would fill the next batch, and so on for ever.
    fn split_off_acknowledgements(&mut self, now_ms: u64) -> Option<store::Batch> {
        let staying = self.recent.take_from(&mut self.ops);
        let ops = std::mem::replace(&mut self.ops, staying);
        self.delay.begin();
        self.delay.look(now_ms, self.ops.places(), &self.recent);
        if ops.is_empty() {
            return None;
        }
        let token = self.next_token;
        self.next_token.0 += 1;
        self.outstanding = true;
        // only receipts wait for such a batch, and their messages are in the next one now
        let waiters = self.waiters.iter_mut().map(|(of, _)| of);
        let marks = self.marks.iter_mut().flatten().map(|due| &mut due.token);
        for of in waiters.chain(marks).filter(|of| **of == token) {
            *of = self.next_token;
        }
        Some(store::Batch { token, ops })
    }

    /// Notes what a session changed; `client_id` is counted, so that it is asked for only where it is needed.
    pub(super) fn note(
        &mut self,
        session: SessionSlot,
        client_id: impl FnOnce() -> Arc<str>,
        change: Change,
        now_ms: u64,
    ) {
        let waits = match &change {
            Change::Enqueued {
                seq,
                delivery,
                packet_id: Some(_),
                ..
            } if delivery.qos == QoS::AtLeastOnce => {
                let place = self.ops.places() as u32;
                self.recent.insert(session, *seq, place);
                self.delay.is_slow(session, now_ms)
            }
            Change::Dequeued { seq } => {
                if let Some(place) = self.recent.remove(session, *seq) {
                    if let Some(Op::Changed {
                        change: Change::Enqueued { message, .. },
                        ..
                    }) = self.ops.take(place as usize)
                    {
                        corqtt_session::recycle(message);
                    }
                    self.delay.removed(session, place as usize);
                    return;
                }
                false
            }
            _ => true,
        };
        self.ops.push(Op::Changed {
            client_id: client_id(),
            change,
        });
        if waits {
            self.delay.end();
        }
    }

    /// Hands a batch to the store. Returns its token if it is durable at once.
    pub(super) fn put(&mut self, batch: store::Batch) -> Option<Token> {
        self.store.put(batch)
    }

    /// The store has committed a batch. Returns [`Persistence::durable`].
    pub(super) fn handle_durable(&mut self, token: Token) -> Token {
        self.durable = self.durable.max(token);
        if self.durable.0 + 1 == self.next_token.0 {
            self.outstanding = false;
            self.ending[1] = HashSet::default();
        }
        self.durable
    }

    /// All batches up to this one are durable.
    pub(super) const fn durable(&self) -> Token {
        self.durable
    }

    pub(crate) fn has_work(&self) -> bool {
        self.has_due() || self.wants_commit() || self.backlog.has_due()
    }

    pub(super) fn pop_waiter(&mut self, durable: Token) -> Option<Waiter> {
        let (_, waiter) = self.waiters.pop_front_if(|(token, _)| *token <= durable)?;
        Some(waiter)
    }

    pub(super) fn pop_forward(&mut self, durable: Token) -> Option<Forward> {
        let (_, forward) = self.forwards.pop_front_if(|(token, _)| *token <= durable)?;
        for shard in bits(forward.intent.receivers()) {
            self.forwarding[usize::from(shard)] -= 1;
        }
        Some(forward)
    }

    /// A session's effects take place once everything up to now is durable.
    pub(super) fn await_effects(
        &mut self,
        session: SessionSlot,
        generation: u32,
        effects: impl ExactSizeIterator<Item = Effect>,
        now_ms: u64,
    ) {
        if effects.len() > 0 {
            self.hurry();
            self.look_at_length(now_ms);
            let token = self.last_token();
            self.effects
                .extend(effects.map(|effect| (token, session, generation, effect)));
        }
    }

    pub(super) fn pop_effect(&mut self, durable: Token) -> Option<(SessionSlot, u32, Effect)> {
        let (_, session, generation, effect) =
            self.effects.pop_front_if(|(token, ..)| *token <= durable)?;
        Some((session, generation, effect))
    }

    /// A session comes once for each effect.
    pub(super) fn sessions_with_effects(&self) -> impl Iterator<Item = SessionSlot> {
        self.effects.iter().map(|(_, session, ..)| *session)
    }

    /// The batch that gathers is so long that sessions which wait for a commit add no more to it.
    #[inline]
    pub(super) const fn is_long(&self) -> bool {
        self.is_long
    }

    pub(super) const fn is_long_over(&self, now_ms: u64) -> bool {
        now_ms >= self.long_ends_ms
    }

    /// Whether it was long.
    pub(super) fn end_long(&mut self) -> bool {
        std::mem::take(&mut self.is_long)
    }

    /// A session has done with a message. Returns who waited for that, if it was the last one.
    pub(super) fn receipt_done(&mut self, receipt: Receipt) -> Option<Waiter> {
        self.receipts.done(receipt)
    }

    pub(crate) const fn backlog(&self) -> &StoreBacklog {
        &self.backlog
    }

    /// `waiter` is told when all that is in the backlog now is durable.
    pub(crate) fn wait_behind_backlog(&mut self, waiter: Waiter) {
        self.backlog.wait(waiter);
    }

    #[inline]
    pub(super) fn poll_backlog(&mut self) -> Option<Entry> {
        self.backlog.poll()
    }

    /// The length of the batch that gathers, with operations that were taken out again.
    pub(super) fn batch_places(&self) -> usize {
        self.ops.places()
    }

    /// What the batch has gained since it had `before` places came from the backlog. Returns how much that is.
    pub(super) fn add_to_slice(&mut self, before: usize) -> usize {
        let added = self.ops.places() - before;
        self.backlog.add_to_slice(added);
        added
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.durable < self.next_token);
        assert!(!self.outstanding || self.durable.0 + 1 < self.next_token.0);
        assert!(!self.forwards.is_empty() || self.forwarding.iter().all(|count| *count == 0));
        assert!(
            self.waiters
                .back()
                .is_none_or(|(token, _)| *token <= self.last_token())
        );
    }
}
