// SPDX-License-Identifier: Apache-2.0
//! Adopts the sessions of a dead node from its orphaned store. The adopter plays the old holder's part in the hand-overs.
//!
//! ```text
//!  members' outboxes for the dead node ── collect ──► orphaned store ── session copies ──► the adopter's shards
//!                                                           └─ the dead node's outboxes ── deliver ──► members
//! ```
//!
//! Collecting and delivering repeat until nothing is left, because a member that is away may still have messages.

mod batches;

use std::collections::BTreeSet;
use std::future::ready;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use compact_str::CompactString;
use corqtt_codec::MessageId;
use corqtt_port::calendar::Calendar;
use corqtt_port::claims::FromCluster;
use corqtt_port::handover::{Ask, Fate, Filter, Reply, SessionKind, Step};
use corqtt_port::locks::lock;
use corqtt_port::orphan::{ForwardTargets, OrphanedStore};
use corqtt_port::outbox::OutboxEntry;
use corqtt_port::simulation::reached;
use corqtt_wire::{decode_page, encode_page, encode_session};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::outbox_page::{Packed, Receipt};
use super::pages::Received;
use super::take::groups_of;
use super::{
    AT_ONCE, HandOverError, HandOvers, MOMENT, Outcome, Question, Response, STEP_MAX, TIDY_PERIOD,
};
use crate::core::Proposer;
use crate::entry::{Entry, NodeId, Stage};
use crate::machine::{Machine, NodeRow};
use crate::threads::run_blocking;

/// The most sessions that are adopted together. Their hand-overs share one [`Stage::Cut`] entry.
const BATCH_SESSIONS: usize = 1024;

/// A batch of long queues copies this many at a time, and begins no more after this long, since clients may have returned.
const LONG_QUEUES_AT_ONCE: usize = 8;
const LONG_BATCH: Duration = Duration::from_secs(3);
/// Collected outbox pages are queued for their sessions after this many, because that is one commit.
const UNSETTLED_PAGES_MAX: usize = 16;

/// The pause between two looks for waiting clients, while no other batch can begin.
const WAITING_POLL: Duration = Duration::from_millis(25);

impl HandOvers {
    /// The running adoption of a dead node.
    pub(super) fn adopter(&self, dead: NodeId) -> Outcome<Arc<Adopter>> {
        lock(&self.adoptions)
            .get(&dead)
            .and_then(Weak::upgrade)
            .ok_or(HandOverError::Unreachable)
    }

    /// The names of the dead nodes of which this node leaves sessions unadopted for lack of room.
    pub(super) fn adoptions_without_room(&self) -> Vec<String> {
        let adopters = Vec::from_iter(lock(&self.adoptions).values().filter_map(Weak::upgrade));
        let lacking = adopters
            .iter()
            .filter(|adopter| adopter.lacks_room.load(Ordering::Relaxed));
        lacking.map(|adopter| adopter.name.to_string()).collect()
    }

    /// Answers an adopter's [`Question::Waiting`] with a batch's worth of clients at most.
    pub(super) fn waiting_for(&self, dead: NodeId) -> Vec<CompactString> {
        self.proposer.with_tables(|tables| {
            let is_held = |client_id: &str| tables.holder_of(client_id) == Some(dead);
            self.pages.waiting(is_held, BATCH_SESSIONS)
        })
    }

    /// Answers an adopter's [`Question::Collect`].
    pub(super) async fn give_outbox_page(
        &self,
        dead: NodeId,
        shard: usize,
        receipt: Receipt,
        below: u64,
    ) -> Response {
        let (peer, receipt) = (dead.0.get(), receipt.map(MessageId::from_bytes));
        if shard >= self.holder.shards {
            return Response::Done;
        }
        let ask = Ask::Parcels {
            peer,
            kept: receipt,
            below,
        };
        loop {
            if let Reply::Parcels(entries) = self.ask_shard(shard, ask.clone()).await {
                let last = entries.last().map(|entry| entry.id.to_bytes());
                return Response::OutboxPage(Packed::new(&entries, self.holder.calendar), last);
            }
            sleep(MOMENT).await;
        }
    }

    /// Answers an adopter's [`Question::Deliver`], once the messages are durable.
    pub(super) async fn take_outbox_page(
        &self,
        dead: NodeId,
        to: NodeId,
        entries: Packed,
    ) -> Outcome<Response> {
        if to != self.proposer.me() {
            let adopter = self.adopter(to)?;
            reached("one adopter delivers to another");
            adopter.release().await?;
            adopter.receive(dead, entries).await?;
            adopter.queue_undelivered(None).await?;
            return Ok(Response::Done);
        }
        for batch in entries.unpack(self.holder.calendar)? {
            if !self.holder.exchange.take_from_adopter(dead, batch).await {
                return Err(HandOverError::CutOff);
            }
        }
        Ok(Response::Done)
    }
}

type Call = Box<dyn FnOnce(&mut dyn OrphanedStore, &ForwardTargets) -> io::Result<()> + Send>;

/// The adoption of one dead node's store by this node.
pub(super) struct Adopter {
    node: Arc<HandOvers>,
    proposer: Proposer,
    dead: NodeId,
    died_at: u64,
    name: CompactString,
    calendar: Calendar,
    began: Instant,
    /// For this long, only the sessions of waiting clients move, since the dead node may be about to restart.
    grace: Duration,
    /// `None` while a blocking thread uses the store, and after an error.
    store: Mutex<Option<Box<dyn OrphanedStore>>>,
    /// Wait for the store. All go to the blocking thread together, since its wake-up costs more than a session's rows.
    calls: Mutex<Vec<Call>>,
    has_failed: AtomicBool,
    /// The last attempt has left sessions in the store for lack of room.
    lacks_room: AtomicBool,
    /// The sessions that have ended below this log index are deleted from the orphaned store. Locked while more are deleted.
    released_below: tokio::sync::Mutex<u64>,
    /// Locked while an outbox is delivered, because the store remembers only one page as being on its way.
    delivering: tokio::sync::Mutex<()>,
}

/// A dead node's session whose filters this node has subscribed to, so that it queues the session's new messages.
#[derive(Debug, PartialEq)]
struct Shadow {
    client_id: CompactString,
    /// The index at which the session's hand-over began.
    began: u64,
    groups: Vec<Box<str>>,
    received: Received,
}

/// Sessions that are frozen to be adopted together, each with the filters for its shadow.
struct FrozenBatch {
    /// The index of the last death when the batch began.
    death: u64,
    sessions: Vec<Outcome<(Shadow, Vec<Filter>)>>,
}

impl Adopter {
    pub(super) fn new(
        node: Arc<HandOvers>,
        dead: NodeRow,
        died_at: u64,
        store: Box<dyn OrphanedStore>,
        grace: Duration,
    ) -> Self {
        Self {
            proposer: node.proposer.clone(),
            node,
            dead: dead.node,
            died_at,
            name: dead.name,
            calendar: store.calendar(),
            began: Instant::now(),
            grace,
            store: Mutex::new(Some(store)),
            has_failed: AtomicBool::new(false),
            lacks_room: AtomicBool::new(false),
            released_below: tokio::sync::Mutex::default(),
            calls: Mutex::default(),
            delivering: tokio::sync::Mutex::default(),
        }
    }

    pub(super) async fn run(&self) {
        let name = self.name.as_str();
        let sessions = self.proposer.clients_held_by(self.dead);
        reached("an adoption begins");
        log::warn!(node = name, sessions = sessions; "this node adopts the sessions of a dead one");
        loop {
            let pause = match self.adopt_all().await {
                Ok(true) => break,
                _ if !self.goes_on() => return,
                // nothing was copied in vain, and a client may begin to wait
                Ok(false) => TIDY_PERIOD,
                Err(HandOverError::NoRoom) => STEP_MAX,
                Err(cause) => {
                    log::info!(node = name, cause:% = cause; "an adoption is not complete, retrying");
                    sleep(TIDY_PERIOD).await;
                    continue;
                }
            };
            if !self.lacks_room.swap(true, Ordering::Relaxed) {
                log::error!(node = name; "a session of a dead node cannot be adopted now for lack of room; ctl status shows what is full");
            }
            // a copy's disk may be the full one; the next attempt meets any error again
            let _ = self.free_room().await;
            sleep(pause).await;
        }
        self.lacks_room.store(false, Ordering::Relaxed);
        log::info!(node = name; "all sessions of a dead node are adopted");
        while self.goes_on() {
            let is_whole = self.collect_last().await.is_ok();
            let (is_delivered, is_freed) = (self.deliver().await, self.free_room().await.is_ok());
            if is_delivered && is_freed && is_whole && self.propose_adopted(true).await.is_ok() {
                reached("an adoption is finalised");
                return log::info!(node = name; "nothing is left of a dead node: it can be removed without a loss");
            }
            sleep(TIDY_PERIOD).await;
        }
    }

    /// Queues the messages that the store has yet to deliver, except superseded wills. Naming the `only` clients that need
    /// theirs now spares a scan of all subscriptions.
    async fn queue_undelivered(&self, only: Option<Vec<String>>) -> Outcome<()> {
        // the store takes a session that it still has for the client's current one
        self.release().await?;
        self.settle(only).await
    }

    async fn settle(&self, only: Option<Vec<String>>) -> Outcome<()> {
        let exchange = self.node.holder.exchange.clone();
        let settle = self.with_store(move |store, targets| {
            let dropped = store.drop_wills(&|id| exchange.is_superseded(id))?;
            match only {
                Some(client_ids) => store.settle_for(&client_ids, targets)?,
                None => store.settle(targets)?,
            }
            Ok(dropped)
        });
        self.count_dropped_wills(settle.await?);
        Ok(())
    }

    /// Deletes the queues of the released sessions, from now on at once.
    async fn free_room(&self) -> Outcome<()> {
        self.with_store(|store, _| store.defer_deletion(false))
            .await
    }

    fn count_dropped_wills(&self, count: usize) {
        if count > 0 {
            (self.node.holder.tell)(0, FromCluster::WillsDropped { count });
        }
    }

    fn goes_on(&self) -> bool {
        let died_at = self.node.died_at(self.dead);
        self.node.is_adopter_of(self.dead)
            && died_at == Some(self.died_at)
            && !self.has_failed.load(Ordering::Relaxed)
    }

    /// Returns false if it has left queues for which the disk has no room.
    async fn adopt_all(&self) -> Outcome<bool> {
        let node = self.dead;
        self.queue_undelivered(Some(Vec::new())).await?;
        self.release_unclaimed().await?;
        // deliver the dead node's outboxes first, so that its publishers' old messages precede those that they send on other
        // nodes
        self.deliver().await;
        self.collect_ahead().await;
        while self.began.elapsed() < self.grace {
            let waiting = self.waiting_clients().await?;
            if !self.adopt_sessions(waiting).await? {
                return Ok(false);
            }
            sleep(WAITING_POLL).await;
        }
        if !self.grace.is_zero() {
            self.collect_ahead().await;
        }
        let mut clients = self.proposer.with_tables(|tables| tables.held_by(node));
        clients.retain(|client_id| SessionKind::of(client_id) != SessionKind::Spool);
        let mut is_complete = self.adopt_sessions(clients).await?;
        // the next attempt at a client's session must not wait for the spools
        if is_complete && self.proposer.clients_held_by(node) > 0 {
            return Err(HandOverError::Ended);
        }
        // a spool that stays keeps the later ones of its lane back until the next attempt
        let mut tried = BTreeSet::new();
        loop {
            let mut spools = self.node.next_spools_of(&[node]);
            spools.retain(|client_id| tried.insert(client_id.clone()));
            if spools.is_empty() {
                break;
            }
            is_complete &= self.adopt_sessions(spools).await?;
        }
        if is_complete {
            // an ordered group waits for the dead node's routes, since its store may have had to pass a job on
            self.deliver().await;
            self.propose_adopted(false).await?;
        }
        Ok(is_complete)
    }

    /// Collects long outboxes before any batch, whose shadows hold new messages in memory while the rest is collected. That
    /// later collection reports any failure.
    async fn collect_ahead(&self) {
        let applied = self.proposer.with_tables(Machine::applied);
        let _ = self.collect(applied, Some(Vec::new())).await;
    }

    /// Deletes the sessions that have moved or ended from the orphaned store, so that they do not queue their clients'
    /// messages again.
    async fn release(&self) -> Outcome<()> {
        let mut below = self.released_below.lock().await;
        let (ended, applied) = (self.proposer)
            .with_tables(|tables| (tables.ended_since(self.dead, *below), tables.applied()));
        let (stranded, others): (Vec<_>, Vec<_>) =
            (ended.into_iter()).partition(|(.., fate)| *fate == Fate::Stranded);
        self.release_sessions(&others).await?;
        if !stranded.is_empty() {
            // their forwarding records would send again what their queues have got ahead
            self.settle(None).await?;
            self.release_sessions(&stranded).await?;
        }
        *below = applied + 1;
        Ok(())
    }

    async fn release_sessions(&self, ended: &[(CompactString, u64, Fate)]) -> Outcome<()> {
        for some in ended.chunks(BATCH_SESSIONS) {
            let sessions: Vec<_> = some
                .iter()
                .map(|(client_id, epoch, fate)| (client_id.to_string(), *epoch, *fate))
                .collect();
            self.with_store(move |store, targets| store.release_all(&sessions, targets))
                .await?;
        }
        Ok(())
    }

    /// Ends the segments and spools that the dead node had stored, and had yet to claim in the tables. A segment's messages are
    /// passed on. Nothing in such a spool was acknowledged.
    async fn release_unclaimed(&self) -> Outcome<()> {
        let mut unclaimed = self
            .with_store(|store, _| store.queue_only_sessions())
            .await?;
        let applied = self.proposer.with_tables(|tables| {
            let ended = tables.ended_of(self.dead);
            let has_ended = |id: &str| ended.iter().any(|(known, ..)| known == id);
            unclaimed.retain(|id| tables.client(id).is_none() && !has_ended(id));
            tables.applied()
        });
        if unclaimed.is_empty() {
            return Ok(());
        }
        let sessions = Vec::from_iter(unclaimed.into_iter().map(|id| (id, applied, Fate::Ended)));
        self.with_store(move |store, targets| store.release_all(&sessions, targets))
            .await
    }

    /// Copies the pages of a session's queue that this node does not have yet.
    async fn copy_pages(
        &self,
        client_id: &CompactString,
        began: u64,
        received: &mut Received,
    ) -> Outcome<()> {
        let read = move |after| async move {
            let id = client_id.clone();
            let page = self
                .with_store(move |store, _| store.queue_page(&id, after))
                .await?;
            let mut messages = page.messages.iter().flat_map(|queued| &queued.message);
            if messages.all(|message| message.expires_at_ms.is_none()) {
                return Ok(page);
            }
            // the encoding converts expiry times from one calendar to the other
            let page = encode_page(&page, self.calendar.now_ms());
            let page = decode_page(&page, self.node.holder.calendar.now_ms());
            page.map_err(|_| HandOverError::Unreadable)
        };
        let copied = self.node.copy_pages(client_id, began, received, read);
        copied.await.map(drop)
    }

    /// Begins the hand-overs of these clients' sessions. If their queues `are_long`, those are copied, and the batch may leave
    /// out the last clients.
    async fn freeze_batch(&self, clients: &[CompactString], are_long: bool) -> FrozenBatch {
        let death = self.node.await_wills().await;
        let at_once = match are_long {
            true => LONG_QUEUES_AT_ONCE,
            false => BATCH_SESSIONS,
        };
        let began = Instant::now();
        let freezing = stream::iter(clients.to_vec())
            .take_while(|_| ready(!are_long || began.elapsed() < LONG_BATCH))
            .map(|client_id| self.freeze(client_id, are_long));
        // no shadow begins before all long queues are copied, or it would fill up with messages from before the cut
        let sessions = freezing.buffer_unordered(at_once).collect().await;
        FrozenBatch { death, sessions }
    }

    /// Adopts a batch's sessions in hand-overs that share one cut.
    async fn adopt(&self, FrozenBatch { death, sessions }: FrozenBatch) -> Outcome<()> {
        let shadowing = stream::iter(sessions).map(|frozen| async move {
            let (shadow, filters) = frozen?;
            let step = Step::Shadow(filters);
            self.node
                .request_step(&shadow.client_id, shadow.began, step)
                .await?;
            Ok(shadow)
        });
        let shadows: Vec<Outcome<Shadow>> =
            shadowing.buffer_unordered(BATCH_SESSIONS).collect().await;
        if shadows.contains(&Err(HandOverError::NoRoom)) {
            return Err(HandOverError::NoRoom);
        }
        let shadows: Vec<Shadow> = shadows.into_iter().flatten().collect();
        let Some(first) = shadows.first() else {
            return Ok(());
        };
        let cut = self
            .node
            .propose(&first.client_id, first.began, Stage::Cut)
            .await?;
        reached("an adopter has cut its sessions over");
        let client_ids = shadows.iter().map(|shadow| shadow.client_id.to_string());
        let client_ids = Vec::from_iter(client_ids);
        let is_whole = self.collect(cut, Some(client_ids)).await?;
        self.node.no_death_since(death)?;
        let finish = |shadow: Shadow| async move {
            let (client_id, began, mut received) =
                (shadow.client_id, shadow.began, shadow.received);
            let id = client_id.clone();
            if self
                .with_store(move |store, _| store.has_long_queue(&id))
                .await?
            {
                self.copy_pages(&client_id, began, &mut received).await?;
            }
            let after = received.after;
            let (id, calendar) = (client_id.clone(), self.calendar);
            let copy = self.with_store(move |store, _| {
                Ok(encode_session(
                    &store.copy_after(&id, cut, is_whole, after)?,
                    calendar.now_ms(),
                ))
            });
            let copy = copy.await?;
            self.node
                .adopt(&client_id, began, cut, (&copy, received), &shadow.groups)
                .await?;
            self.node
                .propose(&client_id, began, Stage::Moved)
                .await
                .map(drop)
        };
        let ends: Vec<_> = stream::iter(shadows)
            .map(finish)
            .buffer_unordered(AT_ONCE)
            .collect()
            .await;
        ends.into_iter().collect()
    }

    /// Begins a session's hand-over, and copies its queue if that `is_long`. Returns the filters for its shadow too.
    async fn freeze(
        &self,
        client_id: CompactString,
        is_long: bool,
    ) -> Outcome<(Shadow, Vec<Filter>)> {
        let own = self.node.freeze(&client_id).await?;
        if own.from != self.dead || self.node.died_at(self.dead) != Some(self.died_at) {
            return Err(HandOverError::Ended);
        }
        let id = client_id.clone();
        let Some(filters) = self.with_store(move |store, _| store.filters(&id)).await? else {
            self.node
                .propose(&client_id, own.began, Stage::Missing)
                .await?;
            return Err(HandOverError::Missing);
        };
        let groups = groups_of(&filters);
        let mut received = Received::default();
        if is_long {
            self.copy_pages(&client_id, own.began, &mut received)
                .await?;
        }
        let shadow = Shadow {
            client_id,
            began: own.began,
            groups,
            received,
        };
        Ok((shadow, filters))
    }

    /// Moves the messages for the dead node that were matched below the index `below` into the orphaned store, from the
    /// outboxes of this node and of the members that `awaited` lists. Returns whether no other member can have such
    /// messages. If so, they may be queued for the clients in `only` alone.
    async fn collect(&self, below: u64, only: Option<Vec<String>>) -> Outcome<bool> {
        self.release().await?;
        let (dead, awaited) = (self.dead, self.node.awaited());
        let mut outcome = Ok(());
        let mut unsettled = 0;
        for member in awaited.iter().copied().chain([self.proposer.me()]) {
            outcome = outcome.and(self.collect_from(member, below, &mut unsettled).await);
        }
        let is_heard = |node: &NodeId| *node == dead || awaited.contains(node);
        let is_whole = self.node.senders().iter().all(is_heard);
        // also without new pages, since late messages may have waited for the end of a hand-over
        self.queue_undelivered(only.filter(|_| is_whole)).await?;
        outcome.map(|()| is_whole)
    }

    /// Collects from all members, and from the adopters of the dead ones. No session is left here, so whatever those adopters
    /// forward later is for other nodes.
    async fn collect_last(&self) -> Outcome<()> {
        let (to, index) = (self.dead, self.proposer.with_tables(Machine::applied));
        let awaited = self.node.awaited();
        if self.collect(index, None).await? {
            return Ok(());
        }
        let mut absent = self.node.senders();
        absent.retain(|node| *node != to && !awaited.contains(node));
        for dead in absent {
            let adopter = self
                .proposer
                .with_tables(|tables| tables.adopter_if_dead(dead));
            let adopter = adopter.ok_or(HandOverError::ThirdNode)?;
            self.ask(adopter, Question::Delivered { dead, to, index })
                .await?;
        }
        (self.node.awaited() == awaited)
            .then_some(())
            .ok_or(HandOverError::ThirdNode)
    }

    /// Answers another adopter's [`Question::Delivered`]. It is boxed because it may ask this node in turn.
    pub(super) fn deliver_all_to(&self, to: NodeId, index: u64) -> BoxFuture<'_, Outcome<()>> {
        Box::pin(async move {
            self.proposer.applied_here(index).await;
            self.queue_undelivered(None).await?;
            self.deliver_to(to).await
        })
    }

    async fn collect_from(&self, member: NodeId, below: u64, unsettled: &mut usize) -> Outcome<()> {
        let (dead, mut shard, mut receipt) = (self.dead, 0, None);
        loop {
            let question = Question::Collect {
                dead,
                shard,
                receipt,
                below,
            };
            let Response::OutboxPage(entries, last) = self.ask(member, question).await? else {
                return Ok(());
            };
            *unsettled += usize::from(last.is_some());
            self.receive(member, entries).await?;
            if *unsettled >= UNSETTLED_PAGES_MAX {
                self.queue_undelivered(None).await?;
                *unsettled = 0;
            }
            (shard, receipt) = (shard + usize::from(last.is_none()), last);
        }
    }

    /// Puts a page of `sender`'s outbox into the dead node's store.
    async fn receive(&self, sender: NodeId, entries: Packed) -> Outcome<()> {
        let holder = &self.node.holder;
        for mut batch in entries.unpack(self.calendar)? {
            holder.exchange.blank_fenced_wills(sender, &mut batch);
            // outboxes are collected one after the other, so a will could get behind its client's later messages
            self.count_dropped_wills(holder.exchange.drop_superseded_wills(&mut batch));
            self.with_store(move |store, targets| store.receive(batch, targets))
                .await?;
        }
        Ok(())
    }

    /// Sends the dead node's outboxes to their target nodes, or to the adopters of dead targets. Returns whether all
    /// outboxes are empty.
    pub(super) async fn deliver(&self) -> bool {
        let mut are_empty = true;
        let others = self.proposer.others().into_iter();
        for member in others.chain([self.proposer.me()]) {
            are_empty &= self.deliver_to(member).await.is_ok();
        }
        are_empty
    }

    async fn deliver_to(&self, to: NodeId) -> Outcome<()> {
        let adopter = self
            .proposer
            .with_tables(|tables| tables.adopter_if_dead(to));
        let _turn = self.delivering.lock().await;
        let mut page = Vec::new();
        loop {
            page = self
                .with_store(move |store, _| store.parcels(to.0.get(), &page))
                .await?;
            if page.is_empty() {
                return Ok(());
            }
            // what is forwarded to all members has no session on one whose adoption is finalised
            let is_relayed = |entry: &OutboxEntry| entry.only.is_some() && entry.groups.is_empty();
            if page.iter().all(is_relayed) && self.proposer.is_adopted(to) {
                continue;
            }
            let (dead, entries) = (self.dead, Packed::new(&page, self.calendar));
            self.ask(
                adopter.unwrap_or(to),
                Question::Deliver { dead, to, entries },
            )
            .await?;
        }
    }

    async fn propose_adopted(&self, is_finalised: bool) -> Outcome<u64> {
        let (node, died_at) = (self.dead, self.died_at);
        let adopted = Entry::Adopted {
            node,
            died_at,
            is_wound_up: is_finalised,
        };
        let proposing = self.proposer.propose(&adopted, STEP_MAX);
        self.node.await_done(proposing).await
    }

    /// Sends a request to a member, which may be this node itself.
    async fn ask(&self, member: NodeId, question: Question) -> Outcome<Response> {
        if member == self.proposer.me() {
            self.node.answer(member, question).await
        } else {
            self.node.ask_peer(member, &question).await
        }
    }

    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut dyn OrphanedStore, &ForwardTargets) -> io::Result<T> + Send + 'static,
    ) -> Outcome<T> {
        let (answer, mut answered) = oneshot::channel();
        lock(&self.calls).push(Box::new(move |store, targets| {
            if !answer.is_closed() {
                drop(answer.send(work(store, targets)?));
            }
            Ok(())
        }));
        // this node's adoptions use one blocking thread at a time, because Raft needs the others
        let done = tokio::select! {
            biased;
            done = &mut answered => done,
            _turn = self.node.store_turn.lock() => {
                self.run_calls().await;
                answered.await
            }
        };
        done.map_err(|_| HandOverError::Unreachable)
    }

    /// Calls that follow a failed one are dropped.
    async fn run_calls(&self) {
        let calls = std::mem::take(&mut *lock(&self.calls));
        let targets = self.proposer.with_tables(|tables| ForwardTargets {
            heir: self.proposer.me().0.get(),
            members: tables
                .nodes()
                .filter(|row| row.node != self.dead)
                .map(|row| row.node.0.get())
                .collect(),
            index: tables.applied(),
        });
        let Some(mut store) = lock(&self.store).take() else {
            return self.has_failed.store(true, Ordering::Relaxed);
        };
        let run = move || {
            let mut calls = calls.into_iter();
            calls
                .try_for_each(|call| call(&mut *store, &targets))
                .map(|()| store)
        };
        match run_blocking(run).await {
            Ok(store) => *lock(&self.store) = Some(store),
            Err(error) => {
                reached("an adoption is interrupted");
                // a call also fails when the node has taken its store back
                if self.goes_on() {
                    log::warn!(node = self.name.as_str(), error:% = error; "closed the store of a dead node after an error; retrying unless that node returns");
                }
            }
        }
    }
}
