// SPDX-License-Identifier: Apache-2.0
//! Moves a persistent session to the node that its client connects to. The new holder drives the hand-over:
//!
//! ```text
//!  log           new holder                          old holder
//!  Freeze   ◄─── proposes
//!                asks for the filters ─────────────► closes the connection, goes on queueing
//!                subscribes, and waits until all nodes know
//!  Cut      ◄─── proposes
//!                asks for the copy ────────────────► waits for what was matched below the cut, commits, copies that
//!                commits the copy and its own part
//!  Moved    ◄─── proposes                            drops the session
//! ```
//!
//! Each message carries the log index at which its node matched it against the routes. The *cut* is the index of the `Cut`
//! entry: messages matched below it belong to the old holder, later ones to the new holder.
//!
//! Only a log entry ends a hand-over. A node that sees that a hand-over cannot go on proposes to abort it. Other entries
//! abort it too, such as a Clean Start, the session's expiry, or the end of either node's incarnation.

mod adopter;
mod bridge_order;
mod bypass;
mod give;
mod horizon;
mod invariants;
mod orphans;
mod outbox_page;
mod pages;
mod payloads;
mod room;
mod spools;
mod stop;
mod take;
mod waits;
mod wills;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::calendar::Calendar;
use corqtt_port::claims::{FromCluster, LeaseGrant};
use corqtt_port::handover::{Ask, Left, Reply, Step};
use corqtt_port::locks::lock;
use corqtt_port::orphan::OrphanedStores;
use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use crate::bytes_at_once;
use crate::core::{HAND_OVER, HandOverService, Proposer};
use crate::entry::{ClientEntry, Entry, NodeId, Stage};
use crate::exchange::Exchange;
use crate::machine::{Answer, Machine, Move};
use crate::own::{OwnClients, OwnWills};
use crate::raft::{Agreed, network, wire};
use crate::tick::next_tick;

/// How many sessions a node takes at a time. The same limit applies to each adoption, and to a node that gives its sessions
/// away.
const AT_ONCE: usize = 256;
/// The time limit for one step: a proposal, a request to the other node, or a commit.
const STEP_MAX: Duration = Duration::from_secs(10);
/// The polling period for conditions that are normally met within milliseconds.
const MOMENT: Duration = Duration::from_millis(2);
/// The period of the background tasks that clean up after hand-overs and look for dead nodes. Also the pause between an
/// adopter's attempts.
const TIDY_PERIOD: Duration = Duration::from_secs(1);
/// After a peer reports a full store, the shards hold back their outbox entries for that peer for this long.
const FULL_FOR: Duration = Duration::from_secs(3);

/// The parts of a node that hand-overs need.
#[derive(derive_more::Debug)]
#[debug("Holder {{ .. }}")]
pub struct Holder {
    /// The number of shards.
    pub shards: usize,
    /// Maps a client id to the shard that owns it.
    pub owner: Arc<dyn Fn(&str) -> usize + Send + Sync>,
    /// Sends a message to a shard's mailbox. Must not block.
    pub tell: Box<dyn Fn(usize, FromCluster) + Send + Sync>,
    pub clients: Arc<Mutex<OwnClients>>,
    pub wills: Arc<Mutex<OwnWills>>,
    /// Says until when this node may trust its tables.
    pub lease: Arc<LeaseGrant>,
    /// The clock by which this node's sessions and messages expire.
    pub calendar: Calendar,
    /// Hand-overs stop waiting for a member that has been unreachable or lagging for this long.
    pub holder_timeout: Duration,
    /// The share of `memory-max` for the encoded sessions that are being handed over.
    pub giving_bytes_max: usize,
    /// Receives the messages from other nodes.
    pub exchange: Arc<Exchange>,
    /// Opens the orphaned stores of dead nodes; `None` if the store engine is not shared between nodes.
    pub estates: Option<Arc<dyn OrphanedStores>>,
}

/// Runs a node's hand-overs and adoptions on the cluster thread.
#[derive(Debug)]
pub struct HandOvers {
    proposer: Proposer,
    holder: Holder,
    tickets: AtomicU64,
    /// The tasks that wait for a shard's reply, by the request's ticket.
    asking: Mutex<BTreeMap<u64, oneshot::Sender<Reply>>>,
    /// The clients whose sessions are being moved to this node.
    taking: Mutex<BTreeSet<CompactString>>,
    permits: Arc<Semaphore>,
    /// A hand-over that no client waits for needs one of these too, which leaves permits for the others.
    background_permits: Semaphore,
    pages: pages::Pages,
    waits: waits::Waits,
    /// Sessions that are being moved away from this node, by the hand-over's first index and the client id.
    giving: Mutex<BTreeMap<(u64, CompactString), give::Giving>>,
    horizon: horizon::Horizon,
    bypass: bypass::Bypass,
    bridge_order: bridge_order::BridgeOrder,
    /// The shards can drop all their forwarding records once all messages matched below this log index have arrived.
    forwarding_until: AtomicU64,
    is_tidying: AtomicBool,
    will_wait: Mutex<wills::DueWillWait>,
    /// A log index by which this node's current incarnation had begun.
    begun_by: AtomicU64,
    /// When each peer last reported that its store is full.
    full: Mutex<BTreeMap<NodeId, Instant>>,
    /// The running adoptions, by dead node.
    adoptions: Mutex<BTreeMap<NodeId, Weak<adopter::Adopter>>>,
    store_turn: tokio::sync::Mutex<()>,
}

/// A request between nodes. The order of the variants and their fields is part of the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// New holder to old: freeze the session, and send the first page of its filters.
    Filters {
        client_id: CompactString,
        began: u64,
    },
    /// New holder to old: send the first page of the session's copy.
    Copy {
        client_id: CompactString,
        began: u64,
        cut: u64,
    },
    /// Never sent. It keeps the numbers of the later variants.
    Unused,
    /// Send the log index below which all messages that you matched for me have arrived. The answer may wait briefly for
    /// that index to reach `wanted`.
    Floor { wanted: u64 },
    /// The sender's store is full. Repeated about every second while that lasts and the sender has a lease.
    Pause,
    /// From a node that stops or leaves: take this session.
    Take { client_id: CompactString },
    /// From an adopter: send the next page of a shard's outbox for the dead node. [`Response::Done`] means that there is no
    /// such shard.
    Collect {
        dead: NodeId,
        shard: usize,
        receipt: outbox_page::Receipt,
        below: u64,
    },
    /// From an adopter: a page of the dead node's outbox for `to`. That is the receiver itself, or another dead node that
    /// the receiver adopts.
    Deliver {
        dead: NodeId,
        to: NodeId,
        entries: outbox_page::Packed,
    },
    /// Send the next page of the last answer.
    PageOf {
        client_id: CompactString,
        began: u64,
        offset: usize,
    },
    /// The client has claimed its id at `index`: answer when the wills of its earlier connections that you publish have
    /// arrived.
    Wills {
        client_id: CompactString,
        index: u64,
    },
    /// To the leader: is that member silent for you too?
    Silent { node: NodeId },
    /// Answer when all messages that `from` matched below `index` have arrived.
    Arrived { from: NodeId, index: u64 },
    /// Old holder to new: publish again the wills that you have received from `node` and that its bypass at `index` has
    /// invalidated (see `bypass.rs`).
    Reissue { node: NodeId, index: u64 },
    /// New holder to old: send the page of the session's stored range above the sequence number `after`. `cut` is `None`
    /// until the cut is proposed.
    Queue {
        client_id: CompactString,
        began: u64,
        after: u64,
        cut: Option<u64>,
    },
    /// From an adopter: which clients of the dead node wait at your node?
    Waiting { dead: NodeId },
    /// From the adopter of `to`, which has applied the log up to `index`: answer when you have too, and have delivered the
    /// dead node's outbox for `to`.
    Delivered {
        dead: NodeId,
        to: NodeId,
        index: u64,
    },
    /// To the leader: has that member been silent for this long?
    SilentFor { node: NodeId, time: Duration },
    /// The sender gives everything away: choose it no more as the home of an ordered group.
    Leaving,
    /// As [`Self::Queue`], without the `known` payloads. The page follows the digests of its large payloads.
    QueueExcept {
        client_id: CompactString,
        began: u64,
        after: u64,
        cut: Option<u64>,
        known: Vec<payloads::Digest>,
    },
}

/// The successful answer to a [`Question`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Page {
        #[serde(with = "bytes_at_once")]
        bytes: Vec<u8>,
        is_last: bool,
    },
    Floor(u64),
    OutboxPage(outbox_page::Packed, outbox_page::Receipt),
    Done,
    /// As `Page`, for the first page of the filters or the copy of a session that has a stored range.
    PageWithQueue {
        #[serde(with = "bytes_at_once")]
        bytes: Vec<u8>,
        is_last: bool,
    },
    Clients(Vec<CompactString>),
    /// The node's newest timestamp of a retained message (ns).
    Stamp(u64),
}

/// Why a hand-over cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum HandOverError {
    #[error("the holder no longer has the session")]
    Missing,
    #[error("an entry has ended the hand-over")]
    Ended,
    #[error("one of the two nodes is cut off from the cluster")]
    CutOff,
    #[error("the session's holder cannot be reached")]
    Unreachable,
    #[error("a node that may have messages for the session cannot be reached")]
    ThirdNode,
    #[error("this node has no room for the session")]
    NoRoom,
    #[error("a step took too long")]
    Slow,
    #[error("the holder's answer cannot be decoded")]
    Unreadable,
}

type Outcome<T> = Result<T, HandOverError>;

impl HandOverService for HandOvers {
    fn respond(self: Arc<Self>, peer: NodeId, request: &[u8]) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move {
            let response = self.answer(peer, network::read(request).ok()?).await;
            Some(wire::written(&response))
        })
    }

    fn clients_waiting_for(&self, holder: NodeId) -> usize {
        self.waits.clients_of(holder)
    }

    fn awaits_shards(&self) -> bool {
        self.is_tidying.load(Ordering::Relaxed)
    }

    fn unadopted_for_room(&self) -> Vec<String> {
        self.adoptions_without_room()
    }

    fn hold_bridge(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.await_bridge_order().await })
    }
}

impl HandOvers {
    /// Starts answering the peers' requests, and spawns the background tasks.
    #[must_use]
    pub fn start(proposer: &Proposer, holder: Holder) -> Arc<Self> {
        let hand_overs = Arc::new(Self {
            proposer: proposer.clone(),
            holder,
            tickets: AtomicU64::new(0),
            asking: Mutex::default(),
            taking: Mutex::default(),
            permits: Arc::new(Semaphore::new(AT_ONCE)),
            background_permits: Semaphore::new(AT_ONCE - AT_ONCE / 8),
            pages: pages::Pages::default(),
            waits: waits::Waits::default(),
            giving: Mutex::default(),
            horizon: horizon::Horizon::default(),
            bypass: bypass::Bypass::default(),
            bridge_order: bridge_order::BridgeOrder::default(),
            forwarding_until: AtomicU64::new(0),
            is_tidying: AtomicBool::new(false),
            will_wait: Mutex::default(),
            begun_by: AtomicU64::new(0),
            full: Mutex::default(),
            adoptions: Mutex::default(),
            store_turn: tokio::sync::Mutex::default(),
        });
        proposer.answer_with(Arc::<Self>::downgrade(&hand_overs));
        proposer.spawn(hand_overs.clone().watch_silence());
        proposer.spawn(hand_overs.clone().run_periodic_work());
        proposer.spawn(hand_overs.clone().keep_tidy());
        if hand_overs.holder.estates.is_some() || proposer.replication().is_some() {
            proposer.spawn(hand_overs.clone().watch_dead_nodes());
        }
        hand_overs
    }

    /// Passes a shard's reply to the task that waits for it.
    pub fn handle_reply(&self, ticket: u64, reply: Reply) {
        if let Some(asking) = lock(&self.asking).remove(&ticket) {
            // the task may have stopped waiting
            let _ = asking.send(reply);
        }
    }

    /// Tells the shards who the members are and which messages have arrived, so that they drop the outboxes and forwarding
    /// records that are no longer needed. Call it only when this node has caught up with the log. The request is sent at
    /// once; the future yields what the shards still have.
    pub fn tidy(&self) -> impl Future<Output = Left> + use<> {
        let members = self.proposer.others();
        let mut full = lock(&self.full);
        full.retain(|_, reported_at| reported_at.elapsed() < FULL_FOR);
        let replies = self.ask_shards(&Ask::Tidy {
            members: members.iter().map(|node| node.0.get()).collect(),
            full: full.keys().map(|node| node.0.get()).collect(),
            wound_up: self.note_finalised(&members),
            arrived: self.horizon.arrived(),
            applied: self.proposer.with_tables(Machine::applied),
        });
        async {
            let replies = replies.await.into_iter();
            replies.fold(Left::default(), |left, reply| match reply {
                Reply::Left(more) => Left {
                    until: left.until.max(more.until),
                    may_send: left.may_send || more.may_send,
                    is_full: left.is_full || more.is_full,
                },
                _ => left,
            })
        }
    }

    /// A node that catches up after a bypass declines its lease, but has applied the log. It has to [`Self::tidy`] too, or an
    /// outbox that a full peer has paused would never deliver the messages that the node waits for.
    fn has_current_tables(&self) -> bool {
        self.holder.lease.is_current()
            || self.is_catching_up() && self.proposer.status().is_current()
    }

    async fn answer(self: &Arc<Self>, peer: NodeId, question: Question) -> Outcome<Response> {
        let answering = async {
            match question {
                Question::Filters { client_id, began } => self.give_filters(client_id, began).await,
                Question::Copy {
                    client_id,
                    began,
                    cut,
                } => self.give_copy(&client_id, began, cut).await,
                Question::Unused => Err(HandOverError::Unreadable),
                Question::PageOf {
                    client_id,
                    began,
                    offset,
                } => self.page(began, &client_id, offset),
                Question::Queue {
                    client_id,
                    began,
                    after,
                    cut,
                } => self.give_page(&client_id, began, after, cut, None).await,
                Question::QueueExcept {
                    client_id,
                    began,
                    after,
                    cut,
                    known,
                } => {
                    self.give_page(&client_id, began, after, cut, Some(&known))
                        .await
                }
                Question::Floor { wanted } => {
                    Ok(Response::Floor(self.floor(Some(peer), wanted).await))
                }
                Question::Collect {
                    dead,
                    shard,
                    receipt,
                    below,
                } => Ok(self.give_outbox_page(dead, shard, receipt, below).await),
                Question::Deliver { dead, to, entries } => {
                    self.take_outbox_page(dead, to, entries).await
                }
                Question::Waiting { dead } => Ok(Response::Clients(self.waiting_for(dead))),
                Question::Delivered { dead, to, index } => {
                    done(self.adopter(dead)?.deliver_all_to(to, index).await)
                }
                Question::Pause => {
                    lock(&self.full).insert(peer, Instant::now());
                    if self.has_current_tables() {
                        self.tidy().await;
                    }
                    Ok(Response::Done)
                }
                Question::Wills { client_id, index } => self.confirm_wills(&client_id, index).await,
                Question::Silent { node } if self.is_silent(node) => Ok(Response::Done),
                Question::SilentFor { node, time } if self.silent_for(node) >= time => {
                    Ok(Response::Done)
                }
                Question::Silent { .. } | Question::SilentFor { .. } => {
                    Err(HandOverError::ThirdNode)
                }
                Question::Arrived { from, index } => done(self.await_arrival(&[from], index).await),
                Question::Reissue { node, index } => done(self.reissue_wills(node, index).await),
                Question::Leaving => {
                    self.holder.exchange.handle_peer_leaving(peer);
                    Ok(Response::Done)
                }
                Question::Take { .. } if self.proposer.is_shutting_down() => {
                    Err(HandOverError::NoRoom)
                }
                Question::Take { client_id } => {
                    let _permit = self.background_permits.acquire().await;
                    done(self.take(&client_id).await)
                }
            }
        };
        in_time(answering).await
    }

    /// The periodic work that may wait long for peers: aborts stuck hand-overs, and finds out up to which log index all
    /// messages have arrived.
    async fn run_periodic_work(self: Arc<Self>) {
        loop {
            next_tick(TIDY_PERIOD).await;
            if self.holder.lease.is_current() {
                self.abort_stuck().await;
                self.advance_horizon(self.forwarding_until.load(Ordering::Relaxed))
                    .await;
            }
        }
    }

    /// The periodic work that must be punctual: peers resume sending to a node with a full store unless that node repeats
    /// [`Question::Pause`] within `FULL_FOR`.
    async fn keep_tidy(self: Arc<Self>) {
        loop {
            next_tick(TIDY_PERIOD).await;
            self.watch_links();
            self.pages.forget_old_waiting();
            self.pages.payloads.forget_old();
            if self.has_current_tables() {
                self.is_tidying.store(true, Ordering::Relaxed);
                let left = self.tidy().await;
                self.is_tidying.store(false, Ordering::Relaxed);
                self.forwarding_until.store(left.until, Ordering::Relaxed);
                self.horizon.note_full(left.is_full);
                if left.is_full {
                    let members = self.proposer.others().into_iter();
                    let pauses = members.map(|peer| self.ask_peer(peer, &Question::Pause));
                    // failures are ignored: a peer that cannot be reached sends no messages either
                    let _ = timeout(TIDY_PERIOD, join_all(pauses)).await;
                }
            } else {
                self.horizon.excuse_lags();
            }
        }
    }

    /// Aborts hand-overs to this node that no task drives any more, and hand-overs from this node whose new holder is
    /// unreachable.
    async fn abort_stuck(&self) {
        let me = self.proposer.me();
        let is_stuck = |(client_id, running): &(&CompactString, &Move)| {
            running.to == me && !lock(&self.taking).contains(*client_id)
                || running.from == me && !self.is_linked(running.to)
        };
        let stuck: Vec<_> = self.proposer.with_tables(|tables| {
            let stuck = tables.moves().filter(is_stuck);
            stuck
                .map(|(client_id, running)| (client_id.clone(), running.began))
                .collect()
        });
        join_all(
            stuck
                .iter()
                .map(|(client_id, began)| self.propose(client_id, *began, Stage::Void)),
        )
        .await;
    }

    /// Spawns a task that waits for the end of a hand-over, and then unfreezes the session if this node is its holder.
    fn thaw_at_end(self: &Arc<Self>, client_id: CompactString, began: u64) {
        let this = self.clone();
        self.proposer.spawn(async move {
            this.proposer
                .await_tables(|tables| tables.move_begun_at(&client_id, began).is_none())
                .await;
            lock(&this.giving).remove(&(began, client_id.clone()));
            this.discard_pages(&client_id, began);
            if this.holds(&client_id) {
                this.ask_step(&client_id, began, Step::Thaw).await;
            }
        });
    }

    /// Proposes a stage of a hand-over. Returns the entry's index once this node has applied it.
    async fn propose(&self, client_id: &str, began: u64, stage: Stage) -> Outcome<u64> {
        if cfg!(debug_assertions) {
            self.assert_may_propose(client_id, began, stage);
        }
        let client_id = client_id.into();
        self.agree(ClientEntry::HandOver {
            client_id,
            began,
            stage,
        })
        .await
    }

    async fn agree(&self, entry: ClientEntry) -> Outcome<u64> {
        self.await_done(self.proposer.propose_batched(entry, STEP_MAX, STEP_MAX))
            .await
    }

    /// Commits an entry without effect, and returns its index. All messages so far were matched below it.
    async fn next_index(&self) -> Outcome<u64> {
        let entry = Entry::ProtocolLevel(self.proposer.protocol_level());
        self.await_done(self.proposer.propose(&entry, STEP_MAX))
            .await
    }

    /// Waits until this node has applied a proposal, and returns its index. Fails if the state machine refused it.
    async fn await_done<E>(
        &self,
        proposing: impl Future<Output = Result<Agreed, E>>,
    ) -> Outcome<u64> {
        in_time(async {
            let agreed = proposing.await.map_err(|_| HandOverError::CutOff)?;
            let is_done =
                self.proposer.applied_here(agreed.index).await && agreed.answer == Answer::Done;
            is_done.then_some(agreed.index).ok_or(HandOverError::Ended)
        })
        .await
    }

    fn move_begun_at(&self, client_id: &str, began: u64) -> Option<Move> {
        self.proposer
            .with_tables(|tables| tables.move_begun_at(client_id, began))
    }

    fn holds(&self, client_id: &str) -> bool {
        self.proposer
            .with_tables(|tables| tables.holder_of(client_id))
            == Some(self.proposer.me())
    }

    fn died_at(&self, node: NodeId) -> Option<u64> {
        self.proposer.with_tables(|tables| tables.died_at(node))
    }

    /// Has the client's shard take a step of a running hand-over. Entries are applied on this same thread, so the shard gets
    /// the step before any notice of the hand-over's end.
    async fn request_step(&self, client_id: &str, began: u64, step: Step) -> Outcome<Reply> {
        if self.move_begun_at(client_id, began).is_none() {
            return Err(HandOverError::Ended);
        }
        if cfg!(debug_assertions) {
            self.assert_may_step(client_id, began, &step);
        }
        let is_new_holders = matches!(step, Step::Shadow(_) | Step::Adopt { .. });
        match timeout(STEP_MAX, self.ask_step(client_id, began, step)).await {
            Ok(Reply::Missing) => Err(HandOverError::Missing),
            Ok(Reply::Refused) => Err(HandOverError::NoRoom),
            Ok(reply) => {
                // the new holder does not check the reply: it takes `Ok` for success, and has the old copy deleted
                debug_assert!(
                    !is_new_holders || reply == Reply::Done,
                    "{client_id}: {reply:?}"
                );
                Ok(reply)
            }
            Err(_) => Err(HandOverError::Slow),
        }
    }

    fn ask_step(
        &self,
        client_id: &str,
        began: u64,
        step: Step,
    ) -> impl Future<Output = Reply> + use<> {
        let (shard, client_id) = ((self.holder.owner)(client_id), client_id.into());
        self.ask_shard(
            shard,
            Ask::Step {
                client_id,
                began,
                step,
            },
        )
    }

    fn ask_shards(&self, ask: &Ask) -> impl Future<Output = Vec<Reply>> + use<> {
        join_all((0..self.holder.shards).map(|shard| self.ask_shard(shard, ask.clone())))
    }

    /// Sends the request at once, not when the returned future is first polled.
    fn ask_shard(&self, shard: usize, ask: Ask) -> impl Future<Output = Reply> + use<> {
        let ticket = self.tickets.fetch_add(1, Ordering::Relaxed);
        let (reply, replied) = oneshot::channel();
        lock(&self.asking).insert(ticket, reply);
        (self.holder.tell)(shard, FromCluster::Ask(ticket, ask));
        async { replied.await.unwrap_or(Reply::Refused) }
    }

    async fn ask_peer(&self, peer: NodeId, question: &Question) -> Outcome<Response> {
        let asking = self
            .proposer
            .peers()
            .ask(peer, HAND_OVER, question, STEP_MAX);
        asking.await.unwrap_or(Err(HandOverError::Unreachable))
    }

    fn is_linked(&self, peer: NodeId) -> bool {
        self.proposer.peers().link(peer).is_some()
    }
}

fn done<T>(outcome: Outcome<T>) -> Outcome<Response> {
    outcome.map(|_| Response::Done)
}

async fn in_time<T>(step: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    timeout(STEP_MAX, step)
        .await
        .unwrap_or(Err(HandOverError::Slow))
}
