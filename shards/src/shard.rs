// SPDX-License-Identifier: Apache-2.0
//! A shard and its turn.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::Display;
use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::ConnectionKey;
use corqtt_port::auth::{Answer, Auth};
use corqtt_port::calendar::Calendar;
use corqtt_port::claims::{Lease, Said};
use corqtt_port::copies::Copies;
use corqtt_port::events::Event;
use corqtt_port::kernel::{self, boottime_ns};
use corqtt_port::lane::{Receiver, Sender};
use corqtt_port::store::Store;
use corqtt_session::{Drops, Frame, Now};
use corqtt_topics::acl::Action;
use corqtt_topics::{Interest, Matches, Partition, Retained, ShardId};
use corqtt_transport::{Carry, Transport};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use crate::access::{Access, Rules, names_of};
use crate::admission::Admission;
use crate::background::{FanOut, Job};
use crate::backpressure::Paths;
use crate::bans::Bans;
use crate::config::Config;
use crate::copies::Surveying;
use crate::departure::Departing;
use crate::events::Observers;
use crate::handover::HandOvers;
use crate::keeping::{Keeping, Unkept};
use crate::lanes::{DrainStep, Lane, ToShard, Waiter};
use crate::layers::{HANDSHAKES_PART, LayerScratch, Layered};
use crate::limits::{LimitCounts, Limited, PublishRates};
use crate::listener::Peer;
use crate::memory::Memory;
use crate::numbers::{self, Clients, Meter};
use crate::outbox::Outboxes;
use crate::restore::Restored;
use crate::retain::{Late, Pages};
use crate::router::Source;
use crate::sessions::Sessions;
use crate::tenures::Tenures;
use crate::wheel::{TICK_MS, Timer, Wheel};
use crate::wills::Wills;
use crate::wires::{Close, Flushed, NONE, Stage, Why, Wires};

/// Bytes of one read, behind the room for what an earlier read left over.
pub(crate) const READ_BYTES: usize = 64 * 1024;
/// Room in front of a read for what an earlier one left over.
pub(crate) const CARRY_BYTES: usize = 16 * 1024;
/// Packets and deliveries of a turn; at some 50 to 100 ns each this is well below a millisecond.
pub(crate) const WORK_MAX: i64 = 8_000;
/// The part of a turn that goes to connections in the middle of a large packet: some 512 KiB, and what comes of them.
pub(crate) const BULK_WORK: i64 = 2_000;
/// The same in time, but for the last packet.
pub(crate) const BULK_NS: u64 = 100_000;
/// What clients that are connected get of a turn in any case, and what is retained for them.
const SERVED_WORK: i64 = 500;
/// What a TLS handshake may lead to at once: CONNECT and what is behind it in the same record.
const HANDSHAKES_WORK: i64 = 500;
/// Sockets written to in a turn; at one to two microseconds each this is well below a millisecond.
const FLUSHES_MAX: usize = 512;
/// What is counted in work or sockets costs several times as much when the kernel has to wake whoever waits at the other
/// end, or on a slow machine: each half of a turn, taking in and giving out, also ends when it has lasted this long.
const HALF_TURN_NS: u64 = 500_000;
/// Sockets written to, or timers, between two looks at the clock.
const STEPS_PER_LOOK: usize = 8;
/// Small steps between two looks at the clock: items of another shard, retained messages.
pub(crate) const SMALL_STEPS_PER_LOOK: usize = 32;
/// What one connection is worth between two looks at the clock.
pub(crate) const WORK_PER_LOOK: i64 = 256;
/// Connections closed in each half of a turn even if it has lasted long enough.
const CLOSES_MIN: usize = 2;
/// What all of them take of each half (ns): while thousands end at once, the kernel does more for the others in each close(2) than for
/// the one that it is about.
const CLOSES_NS: u64 = 200_000;
/// Waits that end count as one packet.
const RESOLVED_PER_WORK: usize = 4;
/// Sockets accepted in a turn; at some ten microseconds each this is below a millisecond.
const ACCEPTS_MAX: usize = 64;
/// Timers that fire in a turn even if it has no work or time left.
const TIMERS_MIN: usize = 64;
/// A turn that is so late was not kept from beginning by work (ms).
pub(crate) const STOPPED_MS: u64 = 1000;
/// Events taken from the kernel in a turn.
const EVENTS_MAX: usize = 512;
/// Large fan-outs under way; above this no more publishes are decoded.
const FAN_OUTS_MAX: usize = 16;
/// The kernel takes so long for so many bytes that the clock is looked at.
const LARGE_FLUSH_BYTES: u64 = 256 * 1024;
/// After so long a session whose timer had to wait is looked at again (milliseconds).
const SESSION_PAUSE_MS: u64 = 50;
/// What closing a connection costs, in packets or deliveries: mostly the kernel's part.
pub(crate) const CLOSE_WORK: i64 = 128;
/// How long a listener rests when the process has no file descriptor left (ms).
const ACCEPT_PAUSE_MS: u64 = 100;

const KEY_INBOX: u64 = u64::MAX;
const KEY_TIMER: u64 = u64::MAX - 1;
const KEY_LISTENER: u64 = u64::MAX - 1024;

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
pub(crate) struct Owing {
    pub(crate) item: u64,
    /// Shards, and the store, that have not kept it.
    pub(crate) left: u32,
}

#[derive(Debug)]
struct Listening {
    id: Arc<str>,
    /// Its place in the configuration.
    number: u16,
    fd: OwnedFd,
    /// Monotonic ms until which it rests, 0: it listens.
    paused_until_ms: u64,
    /// The last accept failed.
    is_failing: bool,
}

/// One core's part of the broker.
pub struct Shard {
    pub(crate) me: ShardId,
    pub(crate) config: Arc<Config>,
    pub(crate) now: Now,
    pub(crate) wires: Wires,
    pub(crate) sessions: Sessions,
    pub(crate) topics: Partition,
    pub(crate) retained: Retained,
    pub(crate) lanes: Vec<Lane>,
    pub(crate) marks: Vec<Sender<ToShard>>,
    pub(crate) wheel: Wheel,
    /// Serves one publish after the other.
    pub(crate) matches: Option<Box<Matches>>,
    pub(crate) changes: Vec<Interest>,
    pub(crate) frame: Frame,
    pub(crate) drops: Drops,
    pub(crate) counters: Counters,
    pub(crate) meter: Meter,
    pub(crate) access: Access,
    pub(crate) keeping: Keeping,
    pub(crate) bans: Bans,
    pub(crate) outboxes: Outboxes,
    pub(crate) paths: Paths,
    pub(crate) hand_overs: HandOvers,
    pub(crate) tenures: Tenures,
    pub(crate) claims: Option<Sender<Said>>,
    pub(crate) lease: Option<Arc<Lease>>,
    pub(crate) copies: Arc<Copies>,
    /// What other nodes may lack of the retained messages and is not sent yet; it goes on when their lanes have room.
    pub(crate) surveys: Vec<Surveying>,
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
    pub(crate) unkept: Vec<Unkept>,
    /// Per node: items of its stream that other shards or the store still owe something for, ascending.
    pub(crate) owing: Vec<VecDeque<Owing>>,
    /// Connections with something to read or decode.
    pub(crate) ready: VecDeque<u32>,
    /// The same in the middle of a TLS handshake.
    handshaking: VecDeque<u32>,
    /// The same in the middle of a large packet: they come after the others, and thousands of them delay nobody else.
    bulk: VecDeque<u32>,
    /// Connections that end with this turn, and why.
    pub(crate) closing: VecDeque<(ConnectionKey, Close)>,
    pub(crate) fan_outs: VecDeque<FanOut>,
    /// Those that are over and whose sources wait for the commit.
    pub(crate) fanned_out: Vec<FanOut>,
    pub(crate) jobs: VecDeque<Job>,
    pub(crate) wills: Wills,
    /// Connections with subscriptions that still get retained messages, by slot.
    pub(crate) pages: HashMap<u32, Pages>,
    /// Those of sessions without a connection, by session.
    pub(crate) left_pages: HashMap<u32, Pages>,
    /// Those of them that may go on.
    pub(crate) page_ready: VecDeque<u32>,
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
    accepts: usize,
    pub(crate) scratch: Vec<u8>,
    pub(crate) layer_scratch: LayerScratch,
    pub(crate) rng: u64,
    pub(crate) departing: Departing,
    pub(crate) draining: Option<DrainStep>,
    /// Monotonic ms.
    draining_since_ms: u64,
    drain_reply: Option<Sender<ShardId>>,
    /// Who waits until the other shards know this one's interest.
    restored_reply: Option<Sender<ShardId>>,
    /// The shards know the interest of each other; clients may come, timers fire.
    opened: bool,
    /// While the broker goes down: those who are told goodbye when they have got what waits for them.
    farewells: Option<Vec<ConnectionKey>>,
    /// Bytes sent when they were looked at last with progress, and when (monotonic ms).
    pub(crate) farewell_progress: (u64, u64),
    finished: bool,
    listeners: Vec<Listening>,
    epoll: OwnedFd,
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
    half_ends_ns: u64,
    flush_list: Vec<u32>,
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
            .map(|(lane, to)| Lane::new(to, lane_count, config.is_node(lane)))
            .collect();
        let mut shard = Self {
            me,
            now,
            wires: Wires::default(),
            sessions: Sessions::new(config.hash_seed),
            topics,
            retained: match ports.copies.digests() {
                Some(digests) => Retained::shared(digests.clone()),
                None => Retained::new(),
            },
            copies: ports.copies,
            surveys: Vec::new(),
            lanes,
            marks: ports.marks,
            wheel: Wheel::new(now.mono_ms),
            matches: None,
            changes: Vec::new(),
            frame: Frame::default(),
            drops: Drops::default(),
            counters: Counters::default(),
            meter: Meter::new(usize::from(config.lanes()), ports.clients),
            access: Access::new(ports.auth),
            bans: Bans::default(),
            outboxes: Outboxes::new(seed),
            paths: Paths::default(),
            hand_overs: HandOvers::default(),
            tenures: Tenures::default(),
            keeping: Keeping::new(ports.store, &config),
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
            unkept: vec![Unkept::default(); usize::from(config.lanes())],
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
            departing: Departing::default(),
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

    /// Opens all listeners.
    fn listen(&mut self) -> rustix::io::Result<()> {
        self.opened = true;
        let config = self.config.clone();
        for (index, listener) in config.listeners.iter().enumerate() {
            let Some(fd) = listener.bound.open(self.me.0)? else {
                continue;
            };
            let key = KEY_LISTENER + self.listeners.len() as u64;
            epoll::add(&self.epoll, &fd, EventData::new_u64(key), EventFlags::IN)?;
            self.listeners.push(Listening {
                id: listener.id.as_str().into(),
                number: index as u16,
                fd,
                paused_until_ms: 0,
                is_failing: false,
            });
        }
        Ok(())
    }

    /// Whether new clients may come.
    pub(crate) const fn is_listening(&self) -> bool {
        self.opened && self.draining.is_none()
    }

    /// The one descriptor to wait for: readable when [`Shard::poll_kernel`] would find something.
    #[must_use]
    pub fn epoll_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }

    /// True once the shard has been drained: the thread may end.
    #[must_use]
    pub const fn is_finished(&self) -> bool {
        self.finished
    }

    /// Prepares for waiting. False: there is work already, take a turn at once.
    pub fn arm(&mut self) -> bool {
        self.waits = !self.has_work() && {
            self.set_timer();
            self.inbox.arm()
        };
        self.waits
    }

    fn has_work(&self) -> bool {
        let ready = !self.ready.is_empty() || !self.handshaking.is_empty() || !self.bulk.is_empty();
        ((ready || self.has_due_publishers()) && !self.lane_is_full())
            || !self.messages.is_empty()
            || self.runnable_batches | self.looking_up != 0
            || !self.wires.dirty.is_empty()
            || !self.fan_outs.is_empty()
            || !self.fanned_out.is_empty()
            || !self.jobs.is_empty()
            || !self.due.is_empty()
            || !self.closing.is_empty()
            || !self.page_ready.is_empty()
            || !self.late.is_empty()
            || self.keeping.has_due()
            || self.keeping.wants_commit()
            || self.keeping.backlog.has_due()
            || self.outboxes.has_more
            || self.access.has_renewals()
            || self.finished
    }

    fn set_timer(&mut self) {
        let next = [self.wheel.next_ms(), self.keeping.looks_at_ms()];
        let Some(next_ms) = next.into_iter().flatten().min().filter(|_| self.opened) else {
            return;
        };
        // an earlier one may stay: it wakes the shard once for nothing, which is cheaper than setting it each time
        if next_ms < self.timer_ms || self.timer_ms <= self.now.mono_ms {
            let at = Timespec {
                tv_sec: (next_ms / 1000) as i64,
                tv_nsec: ((next_ms % 1000) * 1_000_000) as i64,
            };
            let spec = Itimerspec {
                it_interval: Timespec {
                    tv_sec: 0,
                    tv_nsec: 0,
                },
                it_value: at,
            };
            // fails only for a malformed time
            if timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &spec).is_ok() {
                self.timer_ms = next_ms;
            }
        }
    }

    /// Asks the kernel what is ready, and waits for it at most `wait` (whole milliseconds; `None`: as long as it takes).
    /// [`Shard::arm`] came before a wait.
    ///
    /// # Errors
    /// If the epoll descriptor is broken, which ends the process.
    pub fn poll_kernel(&mut self, wait: Option<Duration>) -> rustix::io::Result<()> {
        self.events_buffer.clear();
        // one that does not fit is as long as any
        let timeout = wait.and_then(|wait| Timespec::try_from(wait).ok());
        let result = epoll::wait(
            &self.epoll,
            rustix::buffer::spare_capacity(&mut self.events_buffer),
            timeout.as_ref(),
        );
        match result {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(errno) => Err(errno),
        }
    }

    /// The last [`Shard::poll_kernel`] found something.
    #[must_use]
    pub const fn has_events(&self) -> bool {
        !self.events_buffer.is_empty()
    }

    /// One turn: everything that is ready goes in, everything that came of it goes out.
    pub fn turn(&mut self) {
        self.inbox.disarm();
        // a turn follows at once, or when the timer says so
        let due_ms = if self.waits {
            self.timer_ms
        } else {
            self.now.mono_ms
        };
        let now_ns;
        (self.now, now_ns) = clocks(self.config.calendar);
        self.meter.turns.begin(now_ns, numbers::thread_cpu_ns);
        self.half_ends_ns = now_ns + HALF_TURN_NS;
        self.work = WORK_MAX;
        if self.now.mono_ms > due_ms.saturating_add(STOPPED_MS) {
            self.went_on_ms = self.now.mono_ms;
        }
        self.look_at_fence();
        self.layer_scratch.handshakes = Duration::ZERO;
        self.accepts = ACCEPTS_MAX;
        let woken = !self.events_buffer.is_empty();
        let events = std::mem::take(&mut self.events_buffer);
        for event in &events {
            self.handle_event(event.data.u64(), event.flags);
        }
        self.events_buffer = events;
        self.take_messages();
        self.continue_kept();
        self.fire_timers();
        self.continue_fan_outs();
        self.handle_late();
        self.continue_jobs();
        self.renew_rules();
        self.observe_paths();
        if self.paths.is_active() {
            self.with_work(SERVED_WORK, Self::release_publishers);
        }
        self.with_work(SERVED_WORK, Self::serve_ready);
        self.with_work(HANDSHAKES_WORK, Self::serve_handshakes);
        self.serve_bulk();
        self.with_work(SERVED_WORK, Self::continue_paging);
        self.close_connections();
        self.continue_backlog();
        self.commit();
        let busy = woken || self.work < WORK_MAX;
        self.tend_outboxes();
        self.tend_wills_in_transit();
        self.flush_lanes();
        self.flush_dirty();
        self.close_connections();
        self.commit();
        // what came of connections that ended only now
        self.flush_lanes();
        self.flush_events();
        if self.paths.is_active() {
            // a batch that has left for the store makes room
            self.observe_paths();
        }
        self.watch_memory();
        self.check_restored();
        self.check_drained();
        let turns = &mut self.meter.turns;
        turns.end(boottime_ns(), busy, numbers::thread_cpu_ns);
    }

    fn handle_event(&mut self, key: u64, flags: EventFlags) {
        match key {
            // edge-triggered: each wake-up is an event of its own, and its counter is not looked at
            KEY_INBOX => {}
            KEY_TIMER => self.timer_ms = u64::MAX,
            key if key >= KEY_LISTENER => self.accept((key - KEY_LISTENER) as usize),
            key => {
                let (slot, generation) = (key as u32, (key >> 32) as u32);
                let Some(connection) = self.wires.slots.get_mut(slot as usize) else {
                    return;
                };
                if connection.generation != generation || connection.stage == Stage::Free {
                    return;
                }
                if flags.intersects(
                    EventFlags::IN | EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR,
                ) {
                    connection.readable = true;
                    connection.hangup |=
                        flags.intersects(EventFlags::RDHUP | EventFlags::HUP | EventFlags::ERR);
                    self.make_ready(slot);
                }
                if flags.contains(EventFlags::OUT) {
                    let connection = &mut self.wires.slots[slot as usize];
                    if connection.write_blocked {
                        connection.write_blocked = false;
                        if !connection.dirty {
                            connection.dirty = true;
                            self.wires.dirty.push(slot);
                        }
                    }
                }
            }
        }
    }

    /// Puts a connection on the ready list.
    #[inline]
    pub(crate) fn make_ready(&mut self, slot: u32) {
        let connection = &mut self.wires.slots[slot as usize];
        if !connection.ready {
            connection.ready = true;
            // the costly half of its handshake is done, and is not to be for nothing
            let is_answered = connection.take_answered();
            match connection.carry {
                Carry::Large { .. } => self.bulk.push_back(slot),
                _ if is_answered => self.handshaking.push_front(slot),
                _ if connection.is_handshaking() => self.handshaking.push_back(slot),
                _ => self.ready.push_back(slot),
            }
        }
    }

    /// A large packet is there as a whole: it is the first of its kind in the next turn.
    pub(crate) fn make_next(&mut self, slot: u32) {
        let connection = &mut self.wires.slots[slot as usize];
        if !connection.ready {
            connection.ready = true;
            self.bulk.push_front(slot);
        }
    }

    fn accept(&mut self, index: usize) {
        if self.draining.is_some() {
            return;
        }
        let mut accepted = 0;
        while self.accepts > 0 {
            // what is left waits in the kernel, whose event comes again
            if accepted > 0 && accepted % STEPS_PER_LOOK == 0 && self.is_late() {
                return;
            }
            accepted += 1;
            self.accepts -= 1;
            let listener = &mut self.listeners[index];
            let flags = rustix::net::SocketFlags::NONBLOCK | rustix::net::SocketFlags::CLOEXEC;
            match rustix::net::acceptfrom_with(&listener.fd, flags) {
                Ok((fd, peer)) => {
                    if std::mem::take(&mut listener.is_failing) {
                        log::info!(listener:% = listener.id; "listener goes on");
                    }
                    let number = listener.number;
                    // a client of a unix socket has no name of its own
                    let peer = peer
                        .and_then(|peer| SocketAddr::try_from(peer).ok())
                        // 192.0.2.7 and not ::ffff:192.0.2.7, whatever the listener's address is
                        .map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()))
                        .map_or(Peer::Unix, Peer::Ip);
                    let layers = self.config.listeners[usize::from(number)].layers(peer.ip());
                    // whom a load balancer speaks for is counted once it says so
                    let address = if layers.proxy { None } else { peer.ip() };
                    if !self.admit(number, address, peer) {
                        continue;
                    }
                    let timeout = self.config.limits.connect_timeout;
                    // the turn may have begun before the client came, and nobody is closed too early
                    let now_ms = boottime_ns().div_ceil(1_000_000);
                    let deadline_ms = now_ms + timeout.as_millis() as u64;
                    match Transport::new(&layers) {
                        Ok(transport) => {
                            let layers = transport.map(|each| Box::new(Layered::new(each)));
                            let counted = address.is_some();
                            self.adopt(fd, layers, peer, number, deadline_ms, counted);
                        }
                        Err(error) => {
                            self.admission.leave(number, address);
                            log::warn!(remote:% = peer, error:% = error; "connection refused");
                        }
                    }
                }
                Err(Errno::AGAIN | Errno::INTR) => return,
                // accept(2): what became of the connection before it was accepted
                Err(
                    Errno::CONNABORTED
                    | Errno::NETDOWN
                    | Errno::PROTO
                    | Errno::NOPROTOOPT
                    | Errno::HOSTDOWN
                    | Errno::NONET
                    | Errno::HOSTUNREACH
                    | Errno::OPNOTSUPP
                    | Errno::NETUNREACH
                    | Errno::PERM,
                ) => {}
                Err(errno) => {
                    // out of descriptors or memory: rest, or the level-triggered event would come at once again
                    if !std::mem::replace(&mut listener.is_failing, true) {
                        log::warn!(listener:% = listener.id, error:% = errno; "listener pauses: accept failed");
                    }
                    self.counters.limited.count(Limited::Descriptors);
                    listener.paused_until_ms = self.now.mono_ms + ACCEPT_PAUSE_MS;
                    let _ = epoll::delete(&self.epoll, &listener.fd);
                    let tick = Wheel::tick_of(listener.paused_until_ms);
                    self.wheel.insert(tick, Timer::Accept);
                    return;
                }
            }
        }
    }

    /// A connection was accepted: is there room for it? If not it is counted, and closed by dropping it.
    pub(crate) fn admit(
        &mut self,
        listener: u16,
        address: Option<IpAddr>,
        peer: impl Display,
    ) -> bool {
        let admitted = self
            .memory_for_connection()
            .and_then(|()| self.admission.admit(listener, address));
        if let Err(limit) = admitted {
            self.meter.connection_refused(limit);
            self.limited(limit, peer);
        }
        admitted.is_ok()
    }

    /// Registers a socket; it belongs to this shard from now on.
    pub(crate) fn adopt(
        &mut self,
        fd: OwnedFd,
        layers: Option<Box<Layered>>,
        peer: Peer,
        listener: u16,
        deadline_ms: u64,
        address_counted: bool,
    ) -> Option<u32> {
        let slot = self
            .wires
            .add(fd, layers, peer, listener, deadline_ms, address_counted);
        let key = self.wires.key(slot);
        let data = EventData::new_u64(u64::from(key.slot) | u64::from(key.generation) << 32);
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        let fd = self.wires.slots[slot as usize].fd.as_ref();
        let added = fd.map(|fd| epoll::add(&self.epoll, fd, data, flags));
        if let Some(Err(errno)) = added {
            log::warn!(remote:% = peer, error:% = errno; "connection refused: it cannot be watched");
            self.forget(slot);
            return None;
        }
        self.connection_deadline(slot, deadline_ms);
        Some(slot)
    }

    /// Takes a socket out of the epoll set, to hand it to another shard.
    pub(crate) fn unwatch(&mut self, slot: u32) -> Option<OwnedFd> {
        let fd = self.wires.slots[slot as usize].fd.take()?;
        let _ = epoll::delete(&self.epoll, &fd);
        Some(fd)
    }

    /// Frees a slot; the socket closes.
    pub(crate) fn forget(&mut self, slot: u32) {
        let connection = &self.wires.slots[slot as usize];
        let address = connection.peer.ip().filter(|_| connection.address_counted);
        self.admission.leave(connection.listener, address);
        if connection.stage == Stage::Lingering {
            self.meter.lingered();
        }
        self.wires.remove(slot);
        self.access.forget_method(slot);
    }

    fn take_messages(&mut self) {
        self.inbox.drain(&mut self.taken);
        self.messages.extend(self.taken.drain(..));
        self.continue_runnable_batches();
        // what other shards send leaves room for what clients send
        while self.work > WORK_MAX / 2 && self.runnable_batches == 0 {
            let Some(message) = self.messages.pop_front() else {
                break;
            };
            match message {
                ToShard::Batch(batch) => self.handle_batch(batch),
                ToShard::Mark(mark) => {
                    let mut resolved = std::mem::take(&mut self.resolved);
                    let from = usize::from(mark.from.0);
                    self.lanes[from].handle_mark(&mark, &mut resolved);
                    self.parcels_are_marked(&mark, &mut resolved);
                    let now_ns = self.meter.turns.now_ns();
                    self.meter.waits.marked(from, mark.upto, now_ns);
                    // after a slow commit there may be hundreds of thousands
                    self.work -= (resolved.len() / RESOLVED_PER_WORK) as i64;
                    self.resolve(&mut resolved);
                    self.resolved = resolved;
                    self.resume_surveys(mark.from);
                }
                ToShard::Emptied(from, batch) => {
                    self.lanes[usize::from(from.0)].handle_emptied(batch);
                }
                ToShard::Connection(hand_off) => self.take_over_socket(*hand_off),
                ToShard::RetainedAsk(ask) => {
                    self.ask_retained(ask);
                    // topics can be long
                    if self.is_late() {
                        break;
                    }
                }
                ToShard::RetainedPage(page) => self.handle_retained_page(page),
                ToShard::Auth(answer) => self.handle_verdict(answer),
                ToShard::Recheck => self.access.renew_all(self.now.mono_ms),
                ToShard::Store(answer) => self.handle_store(answer),
                ToShard::Bridge(message) => self.handle_bridge(message),
                ToShard::Told(told) => self.handle_told(told),
                ToShard::Difference(difference) => self.survey(difference),
                ToShard::Unlinked(lane) => self.handle_unlinked(lane),
                ToShard::Restored(reply) => self.restored_reply = Some(reply),
                // its addresses were bound before: only descriptors can be missing, or a port that somebody took to listen meanwhile
                ToShard::Listen(reply) => {
                    if self.draining.is_none() {
                        self.listen().unwrap_or_else(|errno| panic!("cannot listen any more on the addresses that were free at the start: {errno}"));
                    }
                    reply.push(self.me);
                }
                ToShard::Admin(query) => self.handle_admin(query),
                ToShard::Directions(directions) => self.handle_directions(directions),
                ToShard::Drain(step, reply) => self.drain(step, reply),
                ToShard::Relayed(relayed) => self.handle_relayed(relayed.0, relayed.1),
            }
        }
    }

    fn fire_timers(&mut self) {
        // what is due after a start waits until the shards know whom the others have for it
        if !self.opened {
            return;
        }
        let mut due = std::mem::take(&mut self.due);
        // behind those that an earlier turn left
        self.wheel.advance(self.now.mono_ms, &mut due);
        let now = Wheel::tick_now(self.now.mono_ms);
        let (mut fired, mut sessions) = (0, 0);
        for timer in &due {
            let late = fired % STEPS_PER_LOOK == 0 && self.is_late();
            if (self.work <= 0 || late) && fired >= TIMERS_MIN {
                break;
            }
            fired += 1;
            self.work -= 1;
            match *timer {
                Timer::Connection(slot) => {
                    let connection = self.wires.slots.get_mut(slot as usize);
                    if connection.is_some_and(|connection| connection.timer.fires(now)) {
                        self.connection_timer(slot);
                    }
                }
                Timer::Session(slot) => {
                    let session = self.sessions.slots.get_mut(slot as usize);
                    if session.is_some_and(|session| session.timer.fires(now)) {
                        // it may have a will, or end with hundreds of subscriptions
                        if self.publishes_many() || sessions > 0 && self.is_late() {
                            self.session_deadline(slot, self.now.mono_ms + SESSION_PAUSE_MS);
                        } else {
                            sessions += 1;
                            if !self.puts_off_expiry(slot) {
                                self.session_timer(slot);
                            }
                        }
                    }
                }
                Timer::Access(session) => self.access_timer(session),
                Timer::Accept => self.resume_listeners(),
                Timer::SendAway => self.send_clients_away(),
                Timer::Publish => self.resume_publishers(),
                Timer::Lease => self.lease_timer(),
                Timer::Sweep => self.sweep(),
            }
        }
        due.drain(..fired);
        self.due = due;
    }

    fn resume_listeners(&mut self) {
        for (index, listener) in self.listeners.iter_mut().enumerate() {
            if listener.paused_until_ms != 0 && listener.paused_until_ms <= self.now.mono_ms {
                listener.paused_until_ms = 0;
                let key = EventData::new_u64(KEY_LISTENER + index as u64);
                match epoll::add(&self.epoll, &listener.fd, key, EventFlags::IN) {
                    Ok(()) => {}
                    Err(errno) => {
                        log::warn!(listener:% = listener.id, error:% = errno; "listener stays paused");
                        listener.paused_until_ms = self.now.mono_ms + ACCEPT_PAUSE_MS;
                        let tick = Wheel::tick_of(listener.paused_until_ms);
                        self.wheel.insert(tick, Timer::Accept);
                    }
                }
            }
        }
    }

    fn sweep(&mut self) {
        self.retained.set_passed(self.copies.passed());
        let now_ms = self.now.wall_ms;
        let expired = self
            .retained
            .expire_step(SWEEP_ENTRIES, SWEEP_BYTES, now_ms);
        // a step is short, so the next one comes soon where there was something to do
        let pause_ms = if expired.is_empty() {
            SWEEP_MS
        } else {
            TICK_MS
        };
        if !expired.is_empty() {
            self.share_retained();
        }
        for (message, stamp) in expired {
            self.forget_stored(message, stamp);
        }
        self.drop_expired();
        self.judge_memory();
        self.tell_limits();
        self.wheel
            .insert(Wheel::tick_of(self.now.mono_ms + pause_ms), Timer::Sweep);
    }

    /// Messages that have expired do not fill queues of clients that are away. Some sessions each time.
    fn drop_expired(&mut self) {
        let mut left = EXPIRED_MAX;
        for _ in 0..self.sessions.slots.len().min(SWEEP_ENTRIES) {
            self.expired_at = (self.expired_at + 1) % self.sessions.slots.len();
            let slot = &mut self.sessions.slots[self.expired_at];
            if !slot.used {
                continue;
            }
            let dropped = slot.session.drop_expired(left, &mut self.drops, self.now);
            if dropped > 0 {
                self.note_news(self.expired_at as u32);
            }
            left -= dropped;
            if left == 0 {
                break;
            }
        }
    }

    /// Nothing more is decoded until a shard has caught up; its mark is on its way. Who waits for another node, or for the
    /// cluster's tables, waits for that alone.
    fn lane_is_full(&self) -> bool {
        let near = self.lanes.iter().take(usize::from(self.config.shards));
        near.into_iter().any(Lane::is_full)
    }

    /// Does a part of the turn with so much work at least, whatever the parts before it took.
    fn with_work(&mut self, least: i64, part: impl FnOnce(&mut Self)) {
        let given = (least - self.work).max(0);
        self.work += given;
        part(self);
        self.work -= given;
    }

    fn serve_ready(&mut self) {
        // those that are put back while this runs are served in the next turn
        for _ in 0..self.ready.len() {
            if self.stops_serving() {
                break;
            }
            let Some(slot) = self.ready.pop_front() else {
                break;
            };
            self.wires.slots[slot as usize].ready = false;
            self.serve(slot);
            if self.is_late() {
                break;
            }
        }
    }

    /// Who is not connected yet does not keep those waiting who are, but gets a small part of every turn.
    fn serve_handshakes(&mut self) {
        for _ in 0..self.handshaking.len() {
            let had_part = self.layer_scratch.handshakes >= HANDSHAKES_PART;
            if self.stops_serving() || had_part && self.is_late() {
                break;
            }
            let Some(slot) = self.handshaking.pop_front() else {
                break;
            };
            self.wires.slots[slot as usize].ready = false;
            self.serve(slot);
        }
    }

    /// Large packets on their way: with a small part of a turn, which they get in every turn.
    fn serve_bulk(&mut self) {
        let before = self.work;
        if self.bulk.is_empty() || before < -BULK_WORK {
            // the last of the others was a large one itself
            return;
        }
        self.work = BULK_WORK;
        let ends_ns = boottime_ns() + BULK_NS;
        for _ in 0..self.bulk.len() {
            if self.stops_serving() {
                break;
            }
            let Some(slot) = self.bulk.pop_front() else {
                break;
            };
            self.wires.slots[slot as usize].ready = false;
            self.serve(slot);
            // one packet may have two hundred thousand properties
            if boottime_ns() >= ends_ns {
                break;
            }
        }
        self.work += before - BULK_WORK;
    }

    pub(crate) fn stops_serving(&self) -> bool {
        self.work <= 0 || self.lane_is_full() || self.fan_outs.len() >= FAN_OUTS_MAX
    }

    /// Its own too: on that it sends itself what takes several turns. What is to be retained goes first: who has seen a message
    /// and asks what is retained then does not get an older one.
    pub(crate) fn flush_lanes(&mut self) {
        for lane in self.lanes.iter_mut().filter(|lane| lane.retains) {
            lane.flush();
        }
        for lane in &mut self.lanes {
            lane.flush();
        }
    }

    /// So many messages of its own still go to thousands of clients that more of them have to wait: clients are served
    /// meanwhile.
    pub(crate) fn publishes_many(&self) -> bool {
        let is_own = |job: &&FanOut| matches!(job.source, Source::Broker);
        self.fan_outs.iter().filter(is_own).count() >= FAN_OUTS_MAX / 2
    }

    /// This half of the turn has lasted long enough.
    pub(crate) fn is_late(&self) -> bool {
        boottime_ns() >= self.half_ends_ns
    }

    /// What other shards send has lasted long enough: clients get the rest of this half.
    pub(crate) fn is_late_for_shards(&self) -> bool {
        boottime_ns() + HALF_TURN_NS / 4 >= self.half_ends_ns
    }

    fn flush_dirty(&mut self) {
        // what queues refill is work of its own, or a busy shard would never come to it
        self.work = WORK_MAX / 2;
        let mut list = std::mem::take(&mut self.flush_list);
        let count = self.wires.dirty.len().min(FLUSHES_MAX);
        if count > 0 {
            self.half_ends_ns = boottime_ns() + HALF_TURN_NS;
        }
        list.extend(self.wires.dirty.drain(..count));
        let mut flushed = 0;
        for slot in &list {
            let before = self.wires.bytes_sent;
            self.wires.slots[*slot as usize].dirty = false;
            self.flush(*slot);
            flushed += 1;
            let is_large = self.wires.bytes_sent - before >= LARGE_FLUSH_BYTES;
            if (is_large || flushed % STEPS_PER_LOOK == 0) && self.is_late() {
                break;
            }
        }
        // the others are the first of the next turn
        let left = list.drain(..).skip(flushed);
        self.wires.dirty.splice(..0, left);
        self.flush_list = list;
    }

    /// Offers a connection's output to the kernel, and refills it from the session's queue.
    pub(crate) fn flush(&mut self, slot: u32) {
        let connection = &self.wires.slots[slot as usize];
        // who is refused gets its CONNACK with the goodbye
        let is_refused = connection.closing && connection.stage != Stage::Live;
        if is_refused || self.is_fenced(slot) {
            return;
        }
        let before = self.wires.bytes_sent;
        let flushed = self.wires.flush(slot);
        let is_moving = self.wires.bytes_sent > before;
        if self.draining.is_some() && is_moving {
            self.lingers_on(slot);
        }
        match flushed {
            Flushed::All => {
                self.resume(slot);
                let connection = &self.wires.slots[slot as usize];
                if connection.stage == Stage::Lingering {
                    self.wires.end_output(slot);
                }
                if self.wires.slots[slot as usize].paging {
                    self.wake_pages(slot);
                }
                let connection = &self.wires.slots[slot as usize];
                if connection.stage == Stage::Live
                    && self.sessions.slots[connection.session as usize]
                        .session
                        .wants_pump(&self.config.session)
                {
                    let session = connection.session;
                    if self.work > 0 {
                        self.pump(session);
                    } else {
                        self.wires.output(slot);
                    }
                }
            }
            Flushed::Blocked => self.wires.count_output(slot, is_moving, self.now.mono_ms),
            Flushed::Broken(why) => {
                let stage = self.wires.slots[slot as usize].stage;
                if stage == Stage::Lingering {
                    self.forget(slot);
                } else if stage == Stage::Live
                    && matches!(why, Why::Transport(_))
                    && self.wires.has_hung_up(slot)
                {
                    // what it sent before may end with DISCONNECT
                    self.wires.drop_output(slot);
                    self.make_ready(slot);
                } else {
                    let close = Close {
                        reason: None,
                        why,
                        keep_will: true,
                    };
                    self.close_soon(slot, close);
                }
            }
        }
    }

    /// Sends what a session has waiting, as far as its client can take it.
    pub(crate) fn pump(&mut self, session: u32) {
        if !self.is_held_back(session) {
            self.send_queued(session);
        }
    }

    /// The same for a session that may have to wait: who comes back gets what was begun before anything that follows from it.
    pub(crate) fn send_queued(&mut self, session: u32) {
        let slot = &mut self.sessions.slots[session as usize];
        if slot.connection == NONE || !slot.session.wants_pump(&self.config.session) {
            return;
        }
        let connection = slot.connection;
        if self.is_fenced(connection) {
            return;
        }
        let acl = match self.access.rules(session) {
            Rules::Unknown | Rules::Unrestricted => None,
            Rules::Acl(acl) => Some(&**acl),
            Rules::Lapsed(_) => return,
        };
        let slot = &mut self.sessions.slots[session as usize];
        let out = self.wires.output(connection);
        let limits = &self.session_limits;
        let before = slot.session.inflight_len();
        let sent = slot.session.pump_allowed(
            |session, topic| {
                acl.is_none_or(|acl| acl.judge(Action::Read, topic, names_of(session)).allowed)
            },
            out,
            &mut self.frame,
            limits,
            &mut self.drops,
            PUMP_MAX,
            self.now,
        );
        let after = slot.session.inflight_len();
        self.meter.inflight_changed(before, after);
        self.counters.messages_sent += sent as u64;
        self.work -= sent as i64;
        self.note_news(session);
    }

    pub(crate) fn close_connections(&mut self) {
        if self.closing.is_empty() {
            return;
        }
        let ends_ns = self.half_ends_ns.min(boottime_ns() + CLOSES_NS);
        let has_time = |closed| closed < CLOSES_MIN || boottime_ns() < ends_ns;
        let mut closed = 0;
        while closed == 0 || (self.work > 0 && has_time(closed)) {
            let Some((key, close)) = self.closing.pop_front() else {
                return;
            };
            closed += 1;
            self.work -= CLOSE_WORK;
            if let Some(slot) = self.wires.find(key)
                && self.wires.slots[slot as usize].closing
            {
                if close.keep_will && self.has_will(slot) && self.publishes_many() {
                    return self.closing.push_front((key, close));
                }
                self.close(slot, &close);
            }
        }
    }

    fn has_will(&self, slot: u32) -> bool {
        let session = self.wires.slots[slot as usize].session;
        let slot = self.sessions.slots.get(session as usize);
        slot.is_some_and(|slot| slot.session.has_will())
    }

    /// Ends a connection soon; until then nothing of it is handled any more. The first reason counts.
    pub(crate) fn close_soon(&mut self, slot: u32, close: Close) {
        let connection = &mut self.wires.slots[slot as usize];
        if connection.stage == Stage::Free || connection.closing {
            return;
        }
        connection.closing = true;
        self.closing.push_back((self.wires.key(slot), close));
    }

    /// Ends a connection now; the reason of an end that is due already counts.
    pub(crate) fn close_now(&mut self, slot: u32, close: Close) {
        let close = if self.wires.slots[slot as usize].closing {
            let key = self.wires.key(slot);
            let due = self.closing.iter().position(|(due, _)| *due == key);
            due.and_then(|at| self.closing.remove(at))
                .map_or(close, |(_, due)| due)
        } else {
            close
        };
        self.close(slot, &close);
    }

    fn drain(&mut self, step: DrainStep, reply: Sender<ShardId>) {
        if self.draining.replace(step).is_none() {
            self.draining_since_ms = self.now.mono_ms;
        }
        match step {
            DrainStep::Wills => {
                for listener in self.listeners.drain(..) {
                    // main holds a unix socket open: it would stay in the set, and nobody shall wait in its queue
                    let _ = epoll::delete(&self.epoll, &listener.fd);
                    let _ = rustix::net::shutdown(&listener.fd, rustix::net::Shutdown::Both);
                }
                self.publish_wills(0);
                self.drain_reply = Some(reply);
            }
            // as soon as nothing is on its way any more
            DrainStep::Close => self.drain_reply = Some(reply),
        }
    }

    /// While the broker goes down, clients that publish on and on would keep it from getting done.
    pub(crate) fn takes_publishes(&self) -> bool {
        self.draining.is_none() || self.now.mono_ms < self.draining_since_ms + LAST_PUBLISHES_MS
    }

    /// Work that was begun, and that clients are to get before they are told goodbye.
    fn delivers(&self) -> bool {
        !self.fan_outs.is_empty()
            || !self.fanned_out.is_empty()
            || !self.jobs.is_empty()
            || !self.wills.is_empty()
            || !self.messages.is_empty()
            || self.keeping.forwards()
            || self.outboxes.holds_back() && !self.keeping.is_full
            || self.deferred.iter().any(|batches| !batches.is_empty())
    }

    /// Whether a client still gets what ends with this process: what a store has comes after the next start.
    pub(crate) fn awaits_more(&self, slot: u32) -> bool {
        let connection = &self.wires.slots[slot as usize];
        if connection.stage != Stage::Live || connection.closing {
            return false;
        }
        let session = &self.sessions.slots[connection.session as usize].session;
        !session.is_kept() && (session.queue_len() > 0 || self.wires.output_len(slot) > 0)
    }

    /// Goodbye to all who have what waited for them; to the others later, or when nobody takes anything any more.
    fn say_goodbyes(&mut self) {
        let now_ms = self.now.mono_ms;
        let left = match self.farewells.take() {
            Some(left) => left,
            None => {
                self.farewell_progress = (self.wires.bytes_sent, now_ms);
                self.wires
                    .in_use()
                    .map(|slot| self.wires.key(slot))
                    .collect()
            }
        };
        if self.wires.bytes_sent > self.farewell_progress.0 {
            self.farewell_progress = (self.wires.bytes_sent, now_ms);
        }
        let is_over = now_ms >= self.farewell_progress.1 + FAREWELL_SILENCE_MS;
        let (mut later, mut missed) = (Vec::new(), (0, 0));
        for key in left {
            let Some(slot) = self.wires.find(key) else {
                continue;
            };
            if self.awaits_more(slot) {
                if !is_over {
                    later.push(key);
                    continue;
                }
                let session = self.wires.slots[slot as usize].session;
                missed.0 += 1;
                missed.1 += self.sessions.slots[session as usize].session.queue_len();
            }
            self.say_goodbye(slot);
        }
        if missed.0 > 0 {
            log::warn!(clients = missed.0, messages = missed.1; "clients that read nothing for 10 s do not get what waited for them");
        }
        self.farewells = Some(later);
    }

    /// Everybody was told.
    fn has_said_goodbye(&self) -> bool {
        self.farewells.as_ref().is_some_and(Vec::is_empty)
    }

    fn say_goodbye(&mut self, slot: u32) {
        if self.wires.slots[slot as usize].stage == Stage::Lingering {
            return;
        }
        let close = self.farewell(slot);
        self.close_soon(slot, close);
    }

    fn check_restored(&mut self) {
        if self.restored_reply.is_some()
            && self.unconfirmed_interest().is_empty()
            && let Some(reply) = self.restored_reply.take()
        {
            reply.push(self.me);
        }
    }

    fn check_drained(&mut self) {
        match self.draining {
            None => {}
            Some(DrainStep::Wills) => {
                if !self.delivers()
                    && let Some(reply) = self.drain_reply.take()
                {
                    reply.push(self.me);
                }
            }
            Some(DrainStep::Close) => {
                if !self.has_said_goodbye() && !self.delivers() {
                    self.say_goodbyes();
                }
                if self.wires.count() == 0
                    && self.has_said_goodbye()
                    && self.keeping.is_settled()
                    && let Some(reply) = self.drain_reply.take()
                {
                    reply.push(self.me);
                    self.finished = true;
                }
            }
        }
    }

    /// Makes sure that the wheel looks at a connection not later than `at_ms`.
    pub(crate) fn connection_deadline(&mut self, slot: u32, at_ms: u64) {
        let tick = Wheel::tick_of(at_ms.min(self.now.mono_ms + LOOK_AGAIN_MS));
        if self.wires.slots[slot as usize].timer.needs(tick) {
            self.wheel.insert(tick, Timer::Connection(slot));
        }
    }

    /// Makes sure that the wheel looks at a session not later than `at_ms`.
    pub(crate) fn session_deadline(&mut self, session: u32, at_ms: u64) {
        let tick = Wheel::tick_of(at_ms.min(self.now.mono_ms + LOOK_AGAIN_MS));
        if self.sessions.slots[session as usize].timer.needs(tick) {
            self.wheel.insert(tick, Timer::Session(session));
        }
    }

    /// A number that nobody can guess well (xorshift64*), for choices among members and for client ids.
    pub(crate) fn random(&mut self) -> u64 {
        self.rng ^= self.rng >> 12;
        self.rng ^= self.rng << 25;
        self.rng ^= self.rng >> 27;
        self.rng.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }
}

/// An entry of the wheel is no further away than this (ms). An earlier one does not take a later one out, so a slot
/// that is used again and again gathers entries until then.
pub(crate) const LOOK_AGAIN_MS: u64 = 10 * 60 * 1000;
/// How often retained messages are looked through for expired ones (ms).
const SWEEP_MS: u64 = 1000;
/// While the broker goes down, messages are taken for so long. Those that come later are not acknowledged.
const LAST_PUBLISHES_MS: u64 = 1000;
/// While the broker goes down: when nobody has taken a byte for so long, those who have more to get are told goodbye.
pub(crate) const FAREWELL_SILENCE_MS: u64 = 10_000;
/// Expired messages that go out of queues each time.
const EXPIRED_MAX: usize = 1000;
/// How many are looked at each time, and bytes of those that are removed.
const SWEEP_ENTRIES: usize = 2000;
const SWEEP_BYTES: usize = 4 << 20;
/// Messages sent from a session's queue at once.
const PUMP_MAX: usize = 256;

/// Both clocks, once per turn; the first also in nanoseconds.
fn clocks(calendar: Calendar) -> (Now, u64) {
    let mono_ns = boottime_ns();
    let mono_ms = mono_ns / 1_000_000;
    let now = Now {
        mono_ms,
        wall_ms: calendar.at(mono_ms),
    };
    (now, mono_ns)
}

const _: () = assert!(TICK_MS <= ACCEPT_PAUSE_MS);
const _: () = assert!(size_of::<MaybeUninit<epoll::Event>>() <= 16);
