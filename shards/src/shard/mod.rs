// SPDX-License-Identifier: Apache-2.0
//! A shard: its parts, and how they are built.

pub(crate) mod background;
pub(crate) mod budget;
pub(crate) mod driver;
pub(crate) mod inbox;
pub(crate) mod job;
pub(crate) mod message;
pub(crate) mod poller;
pub(crate) mod shutdown;
pub(crate) mod sweep;
pub(crate) mod timeouts;
pub(crate) mod turn;
pub(crate) mod wheel;

use std::collections::{HashMap, HashSet, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::Arc;

use corqtt_port::auth::{Answer, Auth};
use corqtt_port::claims::{Lease, Said};
use corqtt_port::copies::Copies;
use corqtt_port::events::Event;
use corqtt_port::lane::{Receiver, Sender};
use corqtt_port::store::Store;
use corqtt_port::{ConnectionKey, kernel};
use corqtt_session::{Drops, Frame, Now};
use corqtt_topics::{Interest, Matches, Partition, Retained, ShardId};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};

use crate::access::Access;
use crate::access::ban_list::Bans;
use crate::cluster::departure::Redirects;
use crate::cluster::forwarding::ForwardingRecords;
use crate::cluster::moving::HandOvers;
use crate::cluster::outbox::Outboxes;
use crate::config::Config;
use crate::limits::admission::Admission;
use crate::limits::limited::LimitCounts;
use crate::limits::memory::Memory;
use crate::limits::paths::Paths;
use crate::limits::publish_rates::PublishRates;
use crate::mqtt::pending_wills::Wills;
use crate::mqtt::sessions::Sessions;
use crate::net::connections::Connections;
use crate::net::layers::LayerScratch;
use crate::net::read::{CARRY_BYTES, READ_BYTES};
use crate::net::reason::Close;
use crate::observe::metrics::{Clients, Metrics};
use crate::observe::observers::Observers;
use crate::persist::persistence::{BatchWrites, Persistence};
use crate::persist::restore::Restored;
use crate::retained::pages::{Late, Pages};
use crate::route::fan_outs::FanOut;
use crate::route::stream::Stream;
use crate::route::waiter::Waiter;
use crate::shard::job::{Job, Repair};
use crate::shard::message::{DrainStep, ToShard};
use crate::shard::poller::{EVENTS_MAX, KEY_INBOX, KEY_TIMER};
use crate::shard::sweep::SWEEP_MS;
use crate::shard::turn::clocks;
use crate::shard::wheel::{Timer, Wheel};
use crate::slot::{ConnectionSlot, SessionSlot};

/// A shard's edges.
pub struct Ports {
    /// Who may do what.
    pub auth: Box<dyn Auth>,
    /// What is kept.
    pub store: Box<dyn Store>,
    /// Who knows whose a client id is; `None`: there is no cluster.
    pub claims: Option<Sender<Said>>,
    /// How long the tables may be trusted; `None`: there is no cluster.
    pub lease: Option<Arc<Lease>>,
    /// What all shards know of retained messages; the same for each.
    pub copies: Arc<Copies>,
    /// Who wants to know what happens.
    pub events: Option<Sender<Event>>,
    /// Everything that arrives.
    pub inbox: Receiver<ToShard>,
    /// The inboxes of all shards, by number; by its own a shard sends itself what takes several turns.
    pub shards: Vec<Sender<ToShard>>,
    /// As `shards`, for marks.
    pub marks: Vec<Sender<ToShard>>,
    /// Who may come in; the same for all shards.
    pub admission: Arc<Admission>,
    /// Connected clients of the whole process.
    pub clients: Arc<Clients>,
    /// What its store kept, up to the end of the channel; the shard does not listen before it is told to. `None`: there
    /// is nothing to wait for.
    pub restored: Option<Restored>,
}

impl std::fmt::Debug for Ports {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ports").finish_non_exhaustive()
    }
}

/// Counters that no other place keeps. Single writer: the shard.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) bytes_received: u64,
    pub(crate) packets_received: u64,
    pub(crate) messages_received: u64,
    pub(crate) messages_sent: u64,
    pub(crate) lane_full: u64,
    /// Messages that were handed on late, to a session that had moved.
    pub(crate) relayed: u64,
    /// Sessions that other nodes copied here.
    pub(crate) adopted: u64,
    pub(crate) limited: LimitCounts,
}

/// What was marked to another shard, by item numbers of its stream.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Marked {
    pub(crate) upto: u64,
    pub(crate) kept: u64,
}

/// An item of another node that is not kept yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingItem {
    pub(crate) item: u64,
    /// Shards, and the store, that have not kept it.
    pub(crate) left: u32,
}

#[derive(Debug)]
pub(crate) struct Listening {
    pub(crate) id: Arc<str>,
    /// Its place in the configuration.
    pub(crate) number: u16,
    pub(crate) fd: OwnedFd,
    /// Monotonic ms until which it rests, 0: it listens.
    pub(crate) paused_until_ms: u64,
    /// The last accept failed.
    pub(crate) is_failing: bool,
}

/// One core's part of the broker.
pub struct Shard {
    pub(crate) me: ShardId,
    pub(crate) config: Arc<Config>,
    pub(crate) now: Now,
    pub(crate) connections: Connections,
    pub(crate) sessions: Sessions,
    pub(crate) topics: Partition,
    pub(crate) retained: Retained,
    pub(crate) lanes: Vec<Stream>,
    pub(crate) marks: Vec<Sender<ToShard>>,
    pub(crate) wheel: Wheel,
    /// Serves one publish after the other.
    pub(crate) matches: Option<Box<Matches>>,
    pub(crate) changes: Vec<Interest>,
    pub(crate) frame: Frame,
    pub(crate) drops: Drops,
    pub(crate) counters: Counters,
    pub(crate) metrics: Metrics,
    pub(crate) access: Access,
    pub(crate) persistence: Persistence,
    pub(crate) bans: Bans,
    pub(crate) outboxes: Outboxes,
    pub(crate) paths: Paths,
    pub(crate) hand_overs: HandOvers,
    pub(crate) forwarding: ForwardingRecords,
    pub(crate) claims: Option<Sender<Said>>,
    pub(crate) lease: Option<Arc<Lease>>,
    pub(crate) copies: Arc<Copies>,
    /// What other nodes may lack of the retained messages and is not sent yet; it goes on when their lanes have room.
    pub(crate) repairs: Vec<Repair>,
    /// Sessions that were ended elsewhere, by which claim, and that a store may still have.
    pub(crate) dropping: VecDeque<(Arc<str>, u64)>,
    /// Connections that are not decoded before the lease is there again.
    pub(crate) held: Vec<ConnectionKey>,
    /// What was decided of their publishes meanwhile.
    pub(crate) held_answers: Vec<Answer>,
    /// Since when (monotonic ms) this node is cut off from its cluster, as of this turn.
    pub(crate) cut_off_since_ms: Option<u64>,
    /// No session expires by the wheel before (monotonic ms).
    pub(crate) expires_from_ms: u64,
    /// Connections that are neither read nor written until then.
    pub(crate) fenced: HashSet<ConnectionKey>,
    /// Slots that were looked through for others, since this node is cut off for too long.
    pub(crate) swept: usize,
    /// The wheel has an entry for the next look at the lease.
    pub(crate) looks_at_lease: bool,
    /// The driver was told to wait for an event or the timer.
    waits: bool,
    pub(crate) events: Option<Box<Observers>>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) publish_rates: PublishRates,
    pub(crate) memory: Memory,
    /// As configured, but for what changes.
    pub(crate) session_limits: corqtt_session::Limits,
    pub(crate) resolved: Vec<(Waiter, bool)>,
    /// Per shard: what the last mark to it said.
    pub(crate) marked: Vec<Marked>,
    /// Per shard: items of its stream that a full queue or a limit refused and that are not marked yet, ascending.
    pub(crate) refused: Vec<Vec<u64>>,
    /// Per lane: what the store is still to have of the batch that is handled.
    pub(crate) unkept: Vec<BatchWrites>,
    /// Per node: items of its stream that other shards or the store still owe something for, ascending.
    pub(crate) owing: Vec<VecDeque<PendingItem>>,
    /// Connections with something to read or decode.
    pub(crate) ready: VecDeque<ConnectionSlot>,
    /// The same in the middle of a TLS handshake.
    pub(crate) handshaking: VecDeque<ConnectionSlot>,
    /// The same in the middle of a large packet: they come after the others, and thousands of them delay nobody else.
    pub(crate) bulk: VecDeque<ConnectionSlot>,
    /// Connections that end with this turn, and why.
    pub(crate) closing: VecDeque<(ConnectionKey, Close)>,
    pub(crate) fan_outs: VecDeque<FanOut>,
    /// Those that are over and whose sources wait for the commit.
    pub(crate) fanned_out: Vec<FanOut>,
    pub(crate) jobs: VecDeque<Job>,
    pub(crate) wills: Wills,
    /// Connections with subscriptions that still get retained messages, by slot.
    pub(crate) pages: HashMap<ConnectionSlot, Pages>,
    /// Those of sessions without a connection, by session.
    pub(crate) left_pages: HashMap<SessionSlot, Pages>,
    /// Those of them that may go on.
    pub(crate) page_ready: VecDeque<ConnectionSlot>,
    pub(crate) paging_number: u64,
    pub(crate) deferred: Vec<VecDeque<(corqtt_port::routes::Batch, usize)>>,
    /// Who asks for retained messages behind those, and what was answered to this one's clients.
    pub(crate) late: Vec<Late>,
    /// The session slot whose queue was looked at last for expired messages.
    expired_at: usize,
    /// Shards, a bit each, whose deferred batches go on in the next turn: this one had no work left.
    pub(crate) runnable_batches: u64,
    /// Those whose next message waits until it is known who wants it: other messages go on meanwhile.
    pub(crate) looking_up: u64,
    /// Whose turn it is among these.
    pub(crate) looks_next: u32,
    /// Work left in this turn.
    pub(crate) work: i64,
    /// Sockets that this turn may still accept.
    pub(crate) accepts: usize,
    pub(crate) scratch: Vec<u8>,
    pub(crate) layer_scratch: LayerScratch,
    pub(crate) rng: u64,
    pub(crate) redirects: Redirects,
    pub(crate) draining: Option<DrainStep>,
    /// Monotonic ms.
    draining_since_ms: u64,
    drain_reply: Option<Sender<ShardId>>,
    /// Who waits until the other shards know this one's interest.
    restored_reply: Option<Sender<ShardId>>,
    /// The shards know the interest of each other; clients may come, timers fire.
    pub(crate) opened: bool,
    /// While the broker goes down: those who are told goodbye when they have got what waits for them.
    farewells: Option<Vec<ConnectionKey>>,
    /// Bytes sent when they were looked at last with progress, and when (monotonic ms).
    pub(crate) farewell_progress: (u64, u64),
    finished: bool,
    pub(crate) listeners: Vec<Listening>,
    pub(crate) epoll: OwnedFd,
    timer: OwnedFd,
    /// When the kernel's timer fires (ms), `u64::MAX`: not set.
    timer_ms: u64,
    /// The process, or the machine, last went on after it had been stopped (monotonic ms).
    pub(crate) went_on_ms: u64,
    inbox: Receiver<ToShard>,
    /// Taken from the inbox, to be handled in their order.
    pub(crate) messages: VecDeque<ToShard>,
    taken: Vec<ToShard>,
    events_buffer: Vec<epoll::Event>,
    due: Vec<Timer>,
    /// When the half of the turn under way is to end ([`boottime_ns`]).
    pub(crate) half_ends_ns: u64,
    pub(crate) flush_list: Vec<ConnectionSlot>,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard")
            .field("id", &self.me)
            .finish_non_exhaustive()
    }
}

impl Shard {
    /// Builds a shard and its descriptors on the thread that will run it.
    ///
    /// # Errors
    /// When the process has no file descriptor left, or a listener cannot be opened.
    pub fn new(me: ShardId, config: Arc<Config>, ports: Ports) -> rustix::io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let timer = timerfd_create(
            TimerfdClockId::Boottime,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )?;
        if let Some(fd) = ports.inbox.fd() {
            epoll::add(
                &epoll,
                fd,
                EventData::new_u64(KEY_INBOX),
                EventFlags::IN | EventFlags::ET,
            )?;
        }
        epoll::add(
            &epoll,
            &timer,
            EventData::new_u64(KEY_TIMER),
            EventFlags::IN | EventFlags::ET,
        )?;
        let (now, _) = clocks(config.calendar);
        let seed = kernel::random()?;
        let mut topics = Partition::new(me, config.lanes(), config.hash_seed, config.strategy);
        for (group, strategy) in &config.group_strategies {
            topics.set_group_strategy(group, *strategy);
        }
        topics.set_nodes(ports.copies.nodes().clone());
        let lane_count = ports.shards.len();
        let lanes = (0..).map(ShardId).zip(ports.shards);
        let lanes = lanes
            .map(|(lane, to)| Stream::new(to, lane_count, config.is_node(lane)))
            .collect();
        let mut shard = Self {
            me,
            now,
            connections: Connections::default(),
            sessions: Sessions::new(config.hash_seed),
            topics,
            retained: match ports.copies.digests() {
                Some(digests) => Retained::shared(digests.clone()),
                None => Retained::new(),
            },
            copies: ports.copies,
            repairs: Vec::new(),
            lanes,
            marks: ports.marks,
            wheel: Wheel::new(now.mono_ms),
            matches: None,
            changes: Vec::new(),
            frame: Frame::default(),
            drops: Drops::default(),
            counters: Counters::default(),
            metrics: Metrics::new(usize::from(config.lanes()), ports.clients),
            access: Access::new(ports.auth),
            bans: Bans::default(),
            outboxes: Outboxes::new(seed),
            paths: Paths::default(),
            hand_overs: HandOvers::default(),
            forwarding: ForwardingRecords::default(),
            persistence: Persistence::new(ports.store, &config),
            claims: ports.claims,
            lease: ports.lease,
            cut_off_since_ms: None,
            expires_from_ms: 0,
            fenced: HashSet::new(),
            swept: 0,
            looks_at_lease: false,
            waits: false,
            dropping: VecDeque::new(),
            held: Vec::new(),
            held_answers: Vec::new(),
            events: Observers::of(ports.events),
            admission: ports.admission,
            publish_rates: PublishRates::new(config.limits.publishes_per_sec),
            memory: Memory::new(config.limits.memory_bytes_max),
            session_limits: config.session.clone(),
            resolved: Vec::new(),
            marked: vec![Marked::default(); usize::from(config.lanes())],
            refused: (0..config.lanes()).map(|_| Vec::new()).collect(),
            unkept: vec![BatchWrites::default(); usize::from(config.lanes())],
            owing: (0..config.nodes).map(|_| VecDeque::new()).collect(),
            ready: VecDeque::new(),
            handshaking: VecDeque::new(),
            bulk: VecDeque::new(),
            closing: VecDeque::new(),
            fan_outs: VecDeque::new(),
            fanned_out: Vec::new(),
            jobs: VecDeque::new(),
            wills: Wills::default(),
            pages: HashMap::new(),
            left_pages: HashMap::new(),
            page_ready: VecDeque::new(),
            paging_number: 0,
            deferred: (0..config.lanes()).map(|_| VecDeque::new()).collect(),
            runnable_batches: 0,
            looking_up: 0,
            looks_next: 0,
            work: 0,
            accepts: 0,
            scratch: vec![0; CARRY_BYTES + READ_BYTES],
            layer_scratch: LayerScratch::new(),
            rng: seed | 1,
            late: Vec::new(),
            expired_at: 0,
            redirects: Redirects::default(),
            draining: None,
            draining_since_ms: 0,
            drain_reply: None,
            farewells: None,
            farewell_progress: (0, 0),
            finished: false,
            listeners: Vec::new(),
            restored_reply: None,
            opened: false,
            epoll,
            timer,
            timer_ms: u64::MAX,
            went_on_ms: 0,
            inbox: ports.inbox,
            messages: VecDeque::new(),
            taken: Vec::new(),
            events_buffer: Vec::with_capacity(EVENTS_MAX),
            due: Vec::new(),
            half_ends_ns: 0,
            flush_list: Vec::new(),
            config,
        };
        shard
            .wheel
            .insert(Wheel::tick_of(now.mono_ms + SWEEP_MS), Timer::Sweep);
        match ports.restored {
            Some(restored) => shard.restore(&restored),
            None => shard.listen()?,
        }
        Ok(shard)
    }

    /// A number that nobody can guess well (xorshift64*), for choices among members and for client ids.
    pub(crate) fn random(&mut self) -> u64 {
        self.rng ^= self.rng >> 12;
        self.rng ^= self.rng << 25;
        self.rng ^= self.rng >> 27;
        self.rng.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }
}
