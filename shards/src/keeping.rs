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

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use corqtt_codec::{Message, MessageId, QoS};
use corqtt_port::routes::{Label, Serial, WILLS_MARKED_MAX};
use corqtt_port::store::{self, Answer, Op, Ops, Owed, Store, Token};
use corqtt_session::{Change, Effect, Receipt};
use corqtt_topics::{ShardId, Stamp};
use hashbrown::{HashMap, HashSet};

use crate::commit_delay::CommitDelay;
use crate::config::Config;
use crate::lanes::Waiter;
use crate::router::Routed;
use crate::shard::{SMALL_STEPS_PER_LOOK, Shard};
use crate::store_backlog::{Entry, StoreBacklog};
use crate::wires::NONE;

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
/// Operations that a turn takes from the backlog.
const BACKLOG_STEP: usize = 1024;
/// In place of the token of a mark that waits behind the backlog.
const BEHIND_BACKLOG: Token = Token(u64::MAX);

/// The shard's side of its store.
pub(crate) struct Keeping {
    /// False: sessions end with the process, and nothing here is used.
    pub(crate) records: bool,
    store: Box<dyn Store>,
    /// Of the batch that gathers.
    ops: Ops,
    /// Messages in `ops` that were sent and may still go: (session slot, sequence number) to place.
    recent: HashMap<(u32, u64), u32, foldhash::fast::RandomState>,
    delay: CommitDelay,
    /// What later batches are to hold.
    pub(crate) backlog: StoreBacklog,
    /// It has so much that a session which waits for a commit adds no more: clients that come back to long queues would fill
    /// one that takes seconds, and everybody else waits for it.
    is_long: bool,
    /// When that ends at the latest (monotonic ms); 0: the batch is new, and was never long.
    long_ends_ms: u64,
    /// Token of the batch that gathers.
    next_token: Token,
    /// All batches up to this one are kept.
    kept: Token,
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
    effects: VecDeque<(Token, u32, u32, Effect)>,
    /// Messages for other shards, (token of their record, what), ascending.
    forwards: VecDeque<(Token, Forward)>,
    /// How many of them are for each shard.
    forwarding: Vec<u32>,
    receipts: Receipts,
    /// (when, name) of the wills whose marks the store has.
    marked_wills: BTreeSet<(u64, u64)>,
    /// Per node: the token that the last mark of its stream waits for.
    mark_tokens: Vec<Token>,
    /// Per shard: what its stream waits for, ascending.
    marks: Vec<VecDeque<MarkDue>>,
    /// The store has no room: what would take more is refused.
    pub(crate) is_full: bool,
    /// Starts of the broker on this store before this one, and messages named in this one.
    start: u32,
    named: u64,
}

/// A message whose record is on its way to the store.
#[derive(Debug)]
pub(crate) struct Forward {
    pub(crate) owed: Owed,
    /// PUBREC, which waits for a mark of each of its shards; the broker's own messages have none.
    pub(crate) waiter: Option<Waiter>,
    /// There is a record, and the shards say when they have it.
    pub(crate) recorded: bool,
    /// What it is retained as, by whichever shard.
    pub(crate) retained: Option<Stamp>,
    /// What another node said of it.
    pub(crate) label: Option<Arc<Label>>,
}

/// What the store is to have of a batch of another shard, as far as that is done.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unkept {
    /// Something.
    pub(crate) stored: bool,
    /// Not only messages of sessions that count for the receipt.
    pub(crate) strict: bool,
    pub(crate) receipt: Option<Receipt>,
    /// Some of it is in the backlog.
    pub(crate) is_deferred: bool,
}

impl Unkept {
    /// One more message of the batch went where it should.
    pub(crate) fn add(&mut self, routed: &Routed, is_owed: bool) {
        // of what goes on nobody tells it
        let stored = routed.stored || is_owed || routed.continues;
        self.stored |= stored;
        self.strict |= stored && routed.strict || routed.continues;
        self.receipt = routed.receipt.or(self.receipt);
        self.is_deferred |= routed.is_deferred;
    }

    /// The rest comes in a later turn, and maybe in a later commit: the mark waits for that.
    pub(crate) const fn pause(&mut self) {
        self.strict |= self.stored;
    }
}

/// Up to `upto` a stream is kept with that token, or when all sessions of the receipt have done with their messages.
#[derive(Clone, Debug)]
struct MarkDue {
    token: Token,
    receipt: Option<Receipt>,
    upto: u64,
}

impl std::fmt::Debug for Keeping {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keeping")
            .field("next_token", &self.next_token)
            .field("kept", &self.kept)
            .finish_non_exhaustive()
    }
}

/// Acknowledgements of publishers, each with the number of sessions that have not done with its message.
#[derive(Debug, Default)]
struct Receipts {
    slots: Vec<Expected>,
    free: Vec<u32>,
}

#[derive(Debug)]
struct Expected {
    generation: u32,
    sessions: u32,
    waiter: Option<Waiter>,
}

impl MarkDue {
    fn waits_for(&self, token: Token) -> bool {
        self.receipt.is_none() && self.token == token
    }
}

impl Receipts {
    fn open(&mut self) -> Receipt {
        let slot = self.free.pop().unwrap_or(self.slots.len() as u32);
        match self.slots.get_mut(slot as usize) {
            Some(old) => {
                old.generation = old.generation.wrapping_add(1);
                old.sessions = 0;
            }
            None => self.slots.push(Expected {
                generation: 0,
                sessions: 0,
                waiter: None,
            }),
        }
        let generation = self.slots[slot as usize].generation;
        Receipt(u64::from(generation) << 32 | u64::from(slot + 1))
    }

    /// Its slot, as long as that is its own.
    fn slot(&self, receipt: Receipt) -> Option<u32> {
        let slot = (receipt.0 as u32).checked_sub(1)?;
        let generation = (receipt.0 >> 32) as u32;
        let expected = self.slots.get(slot as usize)?;
        (expected.generation == generation).then_some(slot)
    }

    fn find(&mut self, receipt: Receipt) -> Option<(u32, &mut Expected)> {
        let slot = self.slot(receipt)?;
        Some((slot, &mut self.slots[slot as usize]))
    }

    /// Some of its sessions have not done with their messages.
    fn is_open(&self, receipt: Receipt) -> bool {
        let slot = self.slot(receipt);
        slot.is_some_and(|slot| self.slots[slot as usize].sessions > 0)
    }

    /// Nobody waits for it any more; who did.
    fn close(&mut self, receipt: Receipt) -> Option<Waiter> {
        let (slot, expected) = self.find(receipt)?;
        expected.generation = expected.generation.wrapping_add(1);
        let waiter = expected.waiter.take();
        self.free.push(slot);
        waiter
    }

    /// A session has done with its message; who may go on, if it was the last one.
    fn done(&mut self, receipt: Receipt) -> Option<Waiter> {
        let (_, expected) = self.find(receipt)?;
        expected.sessions = expected.sessions.saturating_sub(1);
        if expected.sessions > 0 || expected.waiter.is_none() {
            return None;
        }
        self.close(receipt)
    }
}

impl Keeping {
    pub(crate) fn new(store: Box<dyn Store>, config: &Config) -> Self {
        let (shards, start) = (config.lanes(), config.start);
        Self {
            records: store.records(),
            store,
            ops: Ops::default(),
            recent: HashMap::default(),
            delay: CommitDelay::default(),
            backlog: StoreBacklog::new(config.shards),
            is_long: false,
            long_ends_ms: 0,
            next_token: Token(1),
            kept: Token(0),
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
            marked_wills: BTreeSet::new(),
            mark_tokens: vec![Token(0); usize::from(shards)],
            marks: vec![VecDeque::new(); usize::from(shards)],
            is_full: false,
            start,
            named: 0,
        }
    }

    /// The batch that gathers is not handed over before as many [`Keeping::complete`] follow.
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
    pub(crate) fn keep_will(&mut self, client_id: Arc<str>, will: Option<store::Will>) {
        self.gathered_bytes += will.as_ref().map_or(0, |will| will.message.size());
        self.push(Op::Will { client_id, will });
    }

    /// The batch that gathers has all effects of the message with that serial.
    pub(crate) fn mark(&mut self, serial: Serial, at_ms: u64) {
        self.push(Op::Marked { serial, at_ms });
        self.note_mark(serial, at_ms);
    }

    /// The store has a mark; of wills it has the newest ones only.
    pub(crate) fn note_mark(&mut self, serial: Serial, at_ms: u64) {
        if serial.is_of_will()
            && self.marked_wills.insert((at_ms, serial.stream))
            && self.marked_wills.len() > WILLS_MARKED_MAX
            && let Some((_, oldest)) = self.marked_wills.pop_first()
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

    /// That batch is kept.
    pub(crate) fn is_kept(&self, token: Token) -> bool {
        token <= self.kept
    }

    /// Something that was done up to now is not kept yet.
    pub(crate) fn lags(&self) -> bool {
        self.last_token() > self.kept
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
    pub(crate) fn defer(&mut self, session: u32) -> bool {
        self.backlog.defer(session, self.ops.len())
    }

    /// All that was before `waiter` in the backlog is in the batch that gathers, or in an earlier one.
    fn wait_behind_backlog(&mut self, waiter: Waiter) {
        if let Waiter::Mark(from) = waiter {
            let token = self.last_token();
            let mut marks = self.marks[usize::from(from.0)].iter_mut();
            if let Some(due) = marks.find(|due| due.token == BEHIND_BACKLOG) {
                due.token = token;
            }
        }
        self.wait(waiter);
    }

    /// Something waits for the batch that gathers, if there is one.
    fn hurry(&mut self) {
        if self.ops.places() > 0 {
            self.delay.end();
        }
    }

    /// What was done for items of a node's stream is kept in order: a mark waits for those before it.
    pub(crate) fn mark_waits(&mut self, from: ShardId, stored: bool) -> bool {
        let last = self.last_token();
        let token = &mut self.mark_tokens[usize::from(from.0)];
        if last <= self.kept || (!stored && *token <= self.kept) {
            return false;
        }
        *token = last;
        true
    }

    /// That shard's stream is done up to `upto`, with a batch of which the store is to have so much. False: it is told when that
    /// is kept; once for all of its batches that wait for the same: while a store is away there may be any number.
    pub(crate) fn is_marked(&mut self, from: ShardId, upto: u64, batch: Unkept) -> bool {
        if batch.is_deferred {
            if let Some(unused) = batch.receipt {
                self.receipts.close(unused);
            }
            self.marks[usize::from(from.0)].push_back(MarkDue {
                token: BEHIND_BACKLOG,
                receipt: None,
                upto,
            });
            self.backlog.wait(Waiter::Mark(from));
            return false;
        }
        let token = self.last_token();
        let is_done = |receipt| !self.receipts.is_open(receipt);
        let is_received = !batch.strict && batch.receipt.is_some_and(is_done);
        let waits = token > self.kept && batch.stored && !is_received;
        let receipt = batch.receipt.filter(|_| waits && !batch.strict);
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
                marks.push_back(MarkDue {
                    token,
                    receipt,
                    upto,
                });
                match receipt {
                    Some(receipt) => self.wait_for_receipt(receipt, Waiter::Mark(from)),
                    None => self.wait(Waiter::Mark(from)),
                }
            }
        }
        false
    }

    /// Up to where that shard's stream is kept, if it is to be told.
    pub(crate) fn take_mark(&mut self, to: ShardId) -> Option<u64> {
        let (kept, receipts) = (self.kept, &self.receipts);
        let is_kept = |due: &mut MarkDue| {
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
        self.records.then(|| {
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
        self.forwards.iter().map(|(_, forward)| forward.owed.index)
    }

    /// The message goes on to its shards once everything up to now is kept.
    pub(crate) fn forward(&mut self, forward: Forward) {
        for shard in bits(forward.owed.receivers()) {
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
        let due = |token: Option<&Token>| token.is_some_and(|token| *token <= self.kept);
        due(self.waiters.front().map(|(token, _)| token))
            || due(self.effects.front().map(|(token, ..)| token))
            || due(self.forwards.front().map(|(token, _)| token))
    }

    /// The next batch, if there is something for it and none is on its way. `Err`: all of it has gone again, as if it
    /// had been kept.
    fn next_batch(&mut self, now_ms: u64) -> Option<Result<store::Batch, Token>> {
        // it ages while another one is on its way, too
        if self.ops.places() > 0 {
            let recent = self.recent.iter();
            let recent = recent.map(|((session, _), place)| (*session, *place as usize));
            self.delay.look(now_ms, self.ops.places(), recent);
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

    /// Notes what a session changed; `client_id` is counted, so that it is asked for only where it is needed.
    fn note(
        &mut self,
        session: u32,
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
                self.recent.insert((session, *seq), place);
                self.delay.is_slow(session, now_ms)
            }
            Change::Dequeued { seq } => {
                if let Some(place) = self.recent.remove(&(session, *seq)) {
                    self.ops.remove(place as usize);
                    self.delay.removed(place as usize);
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
}

/// The shards of a set, from the lowest.
pub(crate) fn bits(mut set: u64) -> impl Iterator<Item = u8> {
    std::iter::from_fn(move || {
        let shard = (set != 0).then(|| set.trailing_zeros() as u8);
        set &= set.wrapping_sub(1);
        shard
    })
}

impl Shard {
    /// Takes what a session has for the store.
    #[inline]
    pub(crate) fn note_news(&mut self, session: u32) {
        if self.keeping.records && self.sessions.slots[session as usize].session.has_news() {
            self.take_news(session);
        }
    }

    // apart, so that the check before it costs nothing where nothing is kept
    #[inline(never)]
    fn take_news(&mut self, session: u32) {
        let slot = &mut self.sessions.slots[session as usize];
        let (changes, effects, unreceived) = slot.session.take_news();
        let generation = slot.generation;
        let now_ms = self.now.mono_ms;
        for change in changes {
            let client_id = || slot.client_id();
            self.keeping.note(session, client_id, change, now_ms);
        }
        if !effects.is_empty() {
            self.keeping.hurry();
            self.keeping.look_at_length(now_ms);
        }
        let token = self.keeping.last_token();
        slot.effects += effects.len() as u32;
        let effects = effects
            .into_iter()
            .map(|effect| (token, session, generation, effect));
        self.keeping.effects.extend(effects);
        for receipt in unreceived {
            self.receipt_done(receipt);
        }
    }

    /// Moves a part of the backlog into the batch that gathers.
    #[inline]
    pub(crate) fn continue_backlog(&mut self) {
        let mut done = 0;
        while done < BACKLOG_STEP
            && let Some(entry) = self.keeping.backlog.poll()
        {
            let before = self.keeping.ops.places();
            match entry {
                Entry::Session(session) => self.note_news(session),
                Entry::Waiter(waiter) => self.keeping.wait_behind_backlog(waiter),
            }
            let added = self.keeping.ops.places() - before;
            self.keeping.backlog.add_to_slice(added);
            done += added.max(1);
        }
    }

    /// A session has done with a message that it was sent.
    pub(crate) fn receipt_done(&mut self, receipt: Receipt) {
        if let Some(waiter) = self.keeping.receipts.done(receipt) {
            let mut resolved = std::mem::take(&mut self.resolved);
            resolved.push((waiter, false));
            self.resolve(&mut resolved);
            self.resolved = resolved;
        }
    }

    /// Hands what has gathered to the store, if that has answered the batch before. True: something went on at once.
    pub(crate) fn commit(&mut self) -> bool {
        let kept = match self.keeping.next_batch(self.now.mono_ms) {
            None => None,
            Some(Err(token)) => Some(token),
            Some(Ok(batch)) => self
                .commit_behind_bridge(batch)
                .and_then(|batch| self.keeping.store.put(batch)),
        };
        if self.now.mono_ms >= self.keeping.long_ends_ms {
            self.end_long();
        }
        if let Some(token) = kept {
            self.handle_kept(token);
        }
        kept.is_some()
    }

    /// Hands the store a batch that had to wait for the bridge.
    pub(crate) fn put_commit(&mut self, batch: store::Batch) {
        if let Some(token) = self.keeping.store.put(batch) {
            self.handle_kept(token);
        }
    }

    /// The store says something.
    pub(crate) fn handle_store(&mut self, answer: Answer) {
        match answer {
            Answer::Kept(token) => self.handle_kept(token),
            Answer::Full(is_full) => {
                self.keeping.is_full = is_full;
                if is_full {
                    self.end_long();
                }
            }
        }
    }

    fn handle_kept(&mut self, token: Token) {
        let keeping = &mut self.keeping;
        keeping.kept = keeping.kept.max(token);
        if keeping.kept.0 + 1 == keeping.next_token.0 {
            keeping.outstanding = false;
            keeping.ending[1] = HashSet::default();
        }
        crate::crash_point("commit");
        let now_ns = self.meter.turns.now_ns();
        self.meter.waits.kept(self.keeping.kept, now_ns);
        self.continue_kept();
    }

    /// What waited for the store goes on, as far as the turn has work for it.
    pub(crate) fn continue_kept(&mut self) {
        if !self.keeping.has_due() {
            return;
        }
        let kept = self.keeping.kept;
        loop {
            let mut resolved = std::mem::take(&mut self.resolved);
            while self.work > 0
                && resolved.len() < SMALL_STEPS_PER_LOOK
                && let Some((token, waiter)) = self.keeping.waiters.front()
                && *token <= kept
            {
                self.work -= 1;
                resolved.push((*waiter, false));
                self.keeping.waiters.pop_front();
            }
            let is_last = resolved.len() < SMALL_STEPS_PER_LOOK;
            self.resolve(&mut resolved);
            self.resolved = resolved;
            if is_last {
                break;
            }
            // who connects gets what waited
            if self.is_late() {
                break;
            }
        }
        while self.work > 0
            && let Some((token, ..)) = self.keeping.forwards.front()
            && *token <= kept
            && let Some((_, forward)) = self.keeping.forwards.pop_front()
        {
            self.work -= 1;
            self.forward_kept(forward);
        }
        while self.work > 0
            && let Some((token, session, generation, effect)) = self.keeping.effects.front()
            && *token <= kept
        {
            let (session, generation, effect) = (*session, *generation, *effect);
            self.keeping.effects.pop_front();
            self.work -= 1;
            self.apply_effect(session, generation, effect);
        }
    }

    /// The session waits for a commit, and what gathers for the next one is long: it is not read, nor sent what is queued.
    #[inline]
    pub(crate) fn is_held_back(&self, session: u32) -> bool {
        self.keeping.is_long && self.sessions.slots[session as usize].effects > 0
    }

    /// Nobody is held back any more.
    fn end_long(&mut self) {
        if !std::mem::take(&mut self.keeping.is_long) {
            return;
        }
        for at in 0..self.keeping.effects.len() {
            let session = self.keeping.effects[at].1;
            let slot = &mut self.sessions.slots[session as usize];
            let connection = slot.connection;
            if connection != NONE {
                if slot.session.wants_pump(&self.config.session) {
                    // whose next flush sends it
                    self.wires.output(connection);
                }
                self.resume(connection);
            }
        }
    }

    fn apply_effect(&mut self, session: u32, generation: u32, effect: Effect) {
        let Some(slot) = self.sessions.get(session, generation) else {
            return;
        };
        slot.effects -= 1;
        let connection = slot.connection;
        let out = if connection == NONE {
            None
        } else {
            crate::crash_point(match effect {
                Effect::Publish(_) => "begun",
                Effect::Release(_) => "pubrec-kept",
                Effect::Free(_) => "freed",
            });
            Some(self.wires.output(connection))
        };
        let before = slot.session.inflight_len();
        slot.session.apply(effect, out);
        let after = slot.session.inflight_len();
        self.meter.inflight_changed(before, after);
        if connection != NONE {
            self.pump(session);
            if !self.is_held_back(session) {
                self.resume(connection);
            }
        }
    }

    /// The record of a message is kept: the shards that are owed it get it.
    fn forward_kept(&mut self, forward: Forward) {
        let Forward {
            owed,
            waiter,
            recorded,
            retained,
            label,
        } = forward;
        let message: &Message = &owed.message;
        crate::crash_point("forward");
        let receivers = owed.receivers();
        for shard in bits(owed.shards) {
            // another one hears of the record behind what it retains, and nobody waits for that
            let is_receiver = receivers & ShardId(shard).bit() != 0;
            self.keeping.forwarding[usize::from(shard)] -= u32::from(is_receiver);
            let groups: smallvec::SmallVec<[&str; 4]> = owed
                .groups
                .iter()
                .filter(|(_, chosen)| chosen.0 == shard)
                .map(|(group, _)| &**group)
                .collect();
            let plain = owed.plain & ShardId(shard).bit() != 0;
            let lane = &mut self.lanes[usize::from(shard)];
            let item = lane.push_publish(
                self.me,
                &message.as_ref(),
                owed.publisher,
                plain,
                &groups,
                is_receiver,
                Some((owed.id, recorded)),
            );
            lane.label_last(owed.index, label.clone());
            if let Some(stamp) = retained.filter(|_| plain) {
                lane.retain_last(stamp);
            }
            if let Some(waiter) = waiter.filter(|_| is_receiver) {
                lane.wait(item, waiter);
                let now_ns = self.meter.turns.now_ns();
                self.meter.waits.lane(usize::from(shard), item, now_ns);
            }
        }
    }
}
