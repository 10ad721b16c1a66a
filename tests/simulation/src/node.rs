// SPDX-License-Identifier: Apache-2.0
//! A simulated node: the real shards and cluster tasks, run turn by turn on the node's own clock.

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use anyhow::Context;
use corqtt_cluster::{
    Bootstrap, CoreError, CoreSettings, Credentials, GossipSettings, Gossiping, Identity, NodeId,
    OnApplied, Opened, Peers, Proposer, RaftNode, StopMode, Surroundings,
};
use corqtt_node::cluster::{self, ClusterMailboxes};
use corqtt_port::auth::Anonymous;
use corqtt_port::claims::LeaseGrant;
use corqtt_port::doubles::Dice;
use corqtt_port::kernel::simulated::{self, Clocks};
use corqtt_port::mailbox::{self, Sender};
use corqtt_port::replica::ReplicaState;
use corqtt_port::store::{Answer, Batch, Memory, Store, Token};
use corqtt_quic::Endpoint;
use corqtt_quic::doubles::Socket;
use corqtt_settings::{ListenerSettings, ListenerSocket, Settings};
use corqtt_shards::{Admission, Config, Ports, Shard, ToShard};
use corqtt_store::simulated::{Disk, Disks, SimulatedWriter};
use corqtt_topics::ShardId;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::consensus::{Log, Reach, Replica};
use super::network::{SendQueue, address};
use super::presence::Gossip;
use super::{BoxFuture, lock};

/// Simulated clocks start far in the future, so that the kernel timers that a shard sets never fire.
const BEGAN_NS: u64 = 1 << 60;
const WALL_NS: u64 = 1_766_000_000 * 1_000_000_000;
/// The most turns that a shard takes in one step.
const TURNS_MAX: usize = 16;
/// The longest time that a [`SlowStore`] takes to answer.
const STORE_MS: u64 = 20;
/// Longer than any step: a node that lags by more than this was paused.
const STOPPED: Duration = Duration::from_millis(50);
const GOSSIP_PORT: u16 = 7946;
const LINKS_PORT: u16 = 8946;

/// What all nodes of a world share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) send_queue: SendQueue,
    pub(super) gossip: Gossip,
    pub(super) log: Log,
    pub(super) identity: Identity,
    pub(super) settings: Settings,
    /// The number of peers that each node has.
    pub(super) peers: usize,
    /// The nodes' wall clocks differ by less than a tenth of a lease, as the manual requires.
    pub(super) clocks_agree: bool,
}

/// A node, with the state that outlives its processes.
pub(super) struct Node {
    pub(super) number: usize,
    pub(super) id: NodeId,
    directory: PathBuf,
    shared: Shared,
    dice: Dice,
    /// Nanoseconds on the node's clock per millisecond of simulated time.
    rate_ns: u64,
    /// How far the node's wall clock is ahead.
    pub(super) ahead_ns: u64,
    /// The node is paused until this time.
    pub(super) stopped_until_ms: u64,
    /// The last time at which the node had no valid lease.
    pub(super) cut_off_ms: u64,
    process: Option<Process>,
    /// `None`: sessions end with the process.
    disk: Option<Disk>,
    /// All nodes' disks, if nodes can adopt each other's stores.
    disks: Option<Arc<Disks>>,
    /// The node is never started again.
    pub(super) is_lost: bool,
    /// The number of processes that the node has had.
    pub(super) starts: u64,
}

impl Node {
    /// Creates a node with a random Raft id, without starting it.
    pub(super) fn new(
        number: usize,
        directory: &Path,
        shared: Shared,
        mut dice: Dice,
    ) -> anyhow::Result<Self> {
        let directory = directory.join(format!("n{number}"));
        std::fs::create_dir_all(&directory)?;
        let id = dice.roll() | 1;
        let line = format!("{id:016x} 0 {:016x}\n", 0);
        std::fs::write(directory.join("node"), line)?;
        // clocks that do not agree drift by up to 2 % and differ by up to a minute
        let (drift_ns, ahead_max_ns) = match shared.clocks_agree {
            true => (500, 60_000_000),
            false => (20_000, 60_000_000_000),
        };
        Ok(Self {
            number,
            id: NodeId::new(id).context("it is odd")?,
            directory,
            shared,
            rate_ns: 1_000_000 - drift_ns + dice.roll() % (2 * drift_ns),
            ahead_ns: dice.roll() % ahead_max_ns,
            dice,
            stopped_until_ms: 0,
            cut_off_ms: 0,
            process: None,
            disk: None,
            disks: None,
            is_lost: false,
            starts: 0,
        })
    }

    /// Gives the node a store that outlives its processes, and sets its `holder-timeout`.
    pub(super) fn give_disk(
        &mut self,
        disks: &Arc<Disks>,
        are_shared: bool,
        holder_timeout: Duration,
    ) {
        self.disk = Some(disks.0[self.number].clone());
        self.disks = are_shared.then(|| disks.clone());
        if let Some(cluster) = &mut self.shared.settings.cluster {
            cluster.holder_timeout = holder_timeout;
        }
    }

    /// Switches this thread's clocks and log label to this node. Returns the time on the node's clock since the run began.
    fn take_thread(&self, now_ms: u64) -> u64 {
        let passed_ns = now_ms * self.rate_ns;
        simulated::set(Clocks {
            boottime_ns: BEGAN_NS + passed_ns,
            wall_ns: WALL_NS + self.ahead_ns + passed_ns,
        });
        super::log_as(self.number, now_ms);
        passed_ns
    }

    /// Starts a new process of the node.
    pub(super) fn start(&mut self, now_ms: u64) -> anyhow::Result<()> {
        let began_ns = self.take_thread(now_ms);
        self.starts += 1;
        let mut settings = self.shared.settings.clone();
        let path = self.directory.join("clients");
        let _ = std::fs::remove_file(&path);
        settings.listeners = vec![ListenerSettings {
            id: "unix".to_owned(),
            socket: ListenerSocket::Unix(path),
            is_named: true,
            proxy_protocol_from: Vec::new(),
            connections_max: None,
            auth: None,
            allowed_origins: Vec::new(),
        }];
        settings.raft_dir.clone_from(&self.directory);
        let founds = self.number == 0;
        self.process = Some(Process::start(self, &settings, founds, began_ns)?);
        Ok(())
    }

    /// Ends the node's process as `kill -9` does. Returns whether it had one.
    pub(super) fn kill(&mut self, now_ms: u64) -> bool {
        let Some(process) = self.process.take() else {
            return false;
        };
        if let Some(writer) = process.writer {
            self.take_thread(now_ms);
            writer.kill();
            super::log_as(super::WORLD, now_ms);
        }
        drop(process.shards);
        process.runtime.shutdown_background();
        true
    }

    /// Whether the node's process has found out that another node adopted its store.
    pub(super) fn is_adopted(&self) -> bool {
        let writer = self.process.as_ref().and_then(|of| of.writer.as_ref());
        writer.is_some_and(|writer| writer.is_refused)
    }

    pub(super) const fn has_process(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn runs(&self, now_ms: u64) -> bool {
        self.process.is_some() && self.stopped_until_ms <= now_ms
    }

    /// Whether clients can connect.
    pub(super) fn is_open(&self) -> bool {
        let process = self.process.as_ref();
        process.is_some_and(|process| matches!(process.opening, Opening::Open))
    }

    pub(super) fn connect(&self) -> std::io::Result<UnixStream> {
        let stream = UnixStream::connect(self.directory.join("clients"))?;
        stream.set_nonblocking(true)?;
        Ok(stream)
    }

    pub(super) fn bring(&self, from: SocketAddr, bytes: Vec<u8>) {
        if let Some(process) = &self.process {
            process.surroundings.socket.bring(from, bytes);
        }
    }

    /// Closes the link that this node dialled to `other`. The node will dial again.
    pub(super) fn unlink(&self, other: NodeId) {
        let peers = self.process.as_ref();
        let peers = peers.and_then(|process| lock(&process.surroundings.peers).clone());
        if let Some(link) = peers.and_then(|peers| peers.link(other)) {
            link.close("simulated");
        }
    }

    /// The handle for queries to the node's cluster state; `None` without a process.
    pub(super) fn proposer(&self) -> Option<&Proposer> {
        Some(&self.process.as_ref()?.proposer)
    }

    /// Whether the node runs and lacks a link to some peer.
    pub(super) fn lacks_link(&self) -> bool {
        let linked = self.process.as_ref().map(|of| of.copies.linked_streams());
        linked.is_some_and(|linked| linked.len() < self.shared.peers)
    }

    /// The digests of the node's retained messages.
    pub(super) fn retained(&self) -> Option<Vec<u64>> {
        let process = self.process.as_ref()?;
        Some(process.copies.digests()?.sums())
    }

    /// Runs the node for one step.
    pub(super) fn turn(&mut self, now_ms: u64, reaches: Reach<'_>) {
        if !self.runs(now_ms) {
            if self.process.is_some() {
                // a paused node cannot renew its lease
                self.cut_off_ms = now_ms;
            }
            return;
        }
        let passed_ns = self.take_thread(now_ms);
        if let Some(process) = &mut self.process {
            process.turn(passed_ns, now_ms, reaches, &mut self.dice);
            if !process.lease.is_current() {
                self.cut_off_ms = now_ms;
            }
        }
    }
}

/// The phases of a process's start, up to accepting clients.
enum Opening {
    Joining(mpsc::Receiver<()>),
    /// The shards exchange the subscriptions of their restored sessions.
    Restoring(Replies),
    /// The shards open their listeners.
    Listening(Replies),
    Open,
}

struct Replies {
    receiver: mailbox::Receiver<ShardId>,
    left: usize,
}

impl Replies {
    fn ask(inboxes: &[Sender<ToShard>], ask: fn(Sender<ShardId>) -> ToShard) -> Self {
        let (reply, receiver) = mailbox::blocking();
        for inbox in inboxes {
            inbox.push(ask(reply.clone()));
        }
        let left = inboxes.len();
        Self { receiver, left }
    }

    fn are_there(&mut self) -> bool {
        let mut arrived = Vec::new();
        self.receiver.drain(&mut arrived);
        self.left -= arrived.len();
        self.left == 0
    }
}

struct Process {
    runtime: Runtime,
    /// The process's start, on the runtime's clock and on the node's clock (ns).
    began: (Instant, u64),
    surroundings: Arc<SimulatedSurroundings>,
    shards: Vec<Shard>,
    inboxes: Vec<Sender<ToShard>>,
    stores: Vec<Arc<Mutex<PendingBatch>>>,
    /// Replaces `stores` if the node has a disk.
    writer: Option<SimulatedWriter>,
    copies: Arc<ReplicaState>,
    lease: Arc<LeaseGrant>,
    proposer: Proposer,
    opening: Opening,
    /// The cluster task ends when this is dropped.
    _stop: oneshot::Sender<StopMode>,
}

impl Process {
    fn start(
        node: &mut Node,
        settings: &Settings,
        founds: bool,
        began_ns: u64,
    ) -> anyhow::Result<Self> {
        let mut config = corqtt_node::config(&settings.clone().into(), &mut Vec::new())?;
        let mut opened = node.disk.as_mut().map(Disk::open).transpose()?;
        let mut newest = 0;
        if let Some(opened) = &mut opened {
            opened.serve(&mut config);
            newest = opened.newest_stamp();
        }
        let config = Arc::new(config);
        let copies = ReplicaState::shared(newest, node.dice.roll());
        let copies = Arc::new(copies.with_route_index(config.shards, config.hash_seed));
        let mut mailboxes = ClusterMailboxes::new()?;
        let lease = mailboxes.lease.clone();
        let (inboxes, receivers): (Vec<_>, Vec<_>) = (0..config.shards)
            .map(|_| mailbox::polled())
            .collect::<Result<Vec<_>, _>>()?
            .into_iter()
            .unzip();
        // without a disk, half of the processes get a `SlowStore`; the others get one that answers at once
        let is_slow = node.dice.roll().is_multiple_of(2);
        let stores: Vec<Arc<Mutex<PendingBatch>>> =
            inboxes.iter().map(|_| Arc::default()).collect();
        let started = opened.zip(node.disk.clone()).map(|(opened, disk)| {
            SimulatedWriter::start(
                opened,
                disk,
                corqtt_node::owner(&config),
                &inboxes,
                Dice::new(node.dice.roll()),
            )
        });
        let (writer, restored) = started.transpose()?.unzip();
        mailboxes.pagers = writer
            .as_ref()
            .map(SimulatedWriter::pagers)
            .unwrap_or_default();
        let mut restored = restored.into_iter().flatten();
        let admission = Arc::new(Admission::new(&config));
        let clients = Arc::default();
        let mut shards = Vec::new();
        for (number, inbox) in (0..).zip(receivers) {
            let store = stores[usize::from(number)].clone();
            let to_all = inboxes.iter().chain(&mailboxes.senders);
            let ports = Ports {
                auth: Box::new(Anonymous),
                store: match &writer {
                    Some(writer) => writer.store(number),
                    None if is_slow => Box::new(SlowStore(store)),
                    None => Box::new(Memory),
                },
                claims: Some(mailboxes.claims.clone()),
                lease: Some(mailboxes.lease.clone()),
                copies: copies.clone(),
                events: None,
                inbox,
                shards: to_all.clone().cloned().collect(),
                marks: to_all.cloned().collect(),
                admission: admission.clone(),
                clients: Arc::clone(&clients),
                restored: Some(restored.next().unwrap_or_else(corqtt_node::nothing)),
            };
            shards.push(Shard::new(ShardId(number), config.clone(), ports)?);
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()?;
        let (joined, joining) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let surroundings = SimulatedSurroundings::new(node);
        let (began, proposer) = runtime.block_on(async {
            let began = Instant::now();
            let opened = join(
                node,
                settings,
                founds,
                &config,
                &inboxes,
                mailboxes,
                &copies,
                &surroundings,
                joined,
            );
            let (opened, proposer) = opened.await?;
            tokio::spawn(opened.run(stopped));
            anyhow::Ok((began, proposer))
        })?;
        Ok(Self {
            runtime,
            began: (began, began_ns),
            surroundings,
            shards,
            inboxes,
            stores,
            writer,
            copies,
            lease,
            proposer,
            opening: Opening::Joining(joining),
            _stop: stop,
        })
    }

    fn turn(&mut self, passed_ns: u64, now_ms: u64, reaches: Reach<'_>, dice: &mut Dice) {
        // the seed picks which of the process's threads runs first
        let count = self.shards.len() + 1;
        let first = dice.roll() as usize % count;
        for thread in (0..count).map(|offset| (first + offset) % count) {
            match self.shards.get_mut(thread) {
                Some(shard) => turn_shard(shard),
                None => self.turn_cluster(passed_ns, reaches),
            }
        }
        for (store, inbox) in self.stores.iter().zip(&self.inboxes) {
            let mut pending = lock(store);
            if let Some(token) = pending.token
                && *pending
                    .due_ms
                    .get_or_insert_with(|| now_ms + dice.roll() % STORE_MS)
                    <= now_ms
            {
                *pending = PendingBatch::default();
                inbox.push(ToShard::Store(Answer::Kept(token)));
            }
        }
        if let Some(writer) = &mut self.writer {
            writer.turn(now_ms);
        }
        self.open();
    }

    fn turn_cluster(&self, passed_ns: u64, reaches: Reach<'_>) {
        let (began, began_ns) = self.began;
        let now = began + Duration::from_nanos(passed_ns - began_ns);
        let replica = lock(&self.surroundings.replica).clone();
        self.runtime.block_on(async {
            let passed = now.saturating_duration_since(Instant::now());
            if passed > STOPPED {
                // the node was paused: all overdue timers fire at once
                tokio::time::advance(passed).await;
            }
            if let Some(replica) = replica {
                replica.turn(reaches);
            }
            pin!(sleep_until(now)).await;
        });
    }

    fn open(&mut self) {
        let next = match &mut self.opening {
            Opening::Joining(joining) => joining
                .try_recv()
                .is_ok()
                .then(|| Opening::Restoring(Replies::ask(&self.inboxes, ToShard::Restored))),
            Opening::Restoring(replies) => replies
                .are_there()
                .then(|| Opening::Listening(Replies::ask(&self.inboxes, ToShard::Listen))),
            Opening::Listening(replies) => replies.are_there().then_some(Opening::Open),
            Opening::Open => None,
        };
        if let Some(next) = next {
            self.opening = next;
        }
    }
}

fn turn_shard(shard: &mut Shard) {
    for _ in 0..TURNS_MAX {
        let waits = shard.arm();
        let polled = shard.poll_kernel(Some(Duration::ZERO));
        polled.expect("its epoll descriptor is open");
        shard.turn();
        if waits && !shard.has_events() {
            return;
        }
    }
}

#[expect(clippy::too_many_arguments, reason = "what a process is made of")]
async fn join(
    node: &Node,
    settings: &Settings,
    founds: bool,
    config: &Config,
    inboxes: &[Sender<ToShard>],
    mailboxes: ClusterMailboxes,
    copies: &Arc<ReplicaState>,
    surroundings: &SimulatedSurroundings,
    joined: mpsc::Sender<()>,
) -> anyhow::Result<(Opened, Proposer)> {
    let of_cluster = settings.cluster.as_ref().context("it is of a cluster")?;
    let name = format!("n{}", node.number);
    let credentials = Credentials {
        secrets: vec!["a secret of simulated nodes".to_owned()],
        certificates: Some(node.shared.identity.clone()),
    };
    let core = cluster::core_settings(of_cluster, &name, &node.directory, credentials)?;
    let core = CoreSettings {
        gossip: address(node.number, GOSSIP_PORT),
        gossip_advertise: None,
        links: address(node.number, LINKS_PORT),
        links_advertise: None,
        bootstrap: if founds {
            Bootstrap::Force
        } else {
            Bootstrap::No
        },
        ..core
    };
    let of_node = cluster::Node {
        name: &name,
        directory: &node.directory,
        inboxes: inboxes.to_vec(),
        owner: Arc::new(corqtt_node::owner(config)),
        connect_timeout: settings.limits.connect_timeout,
        drain_timeout: settings.limits.drain_timeout,
        replica: copies.clone(),
        calendar: config.calendar,
        cpu: None,
        orphaned_stores: node.disks.clone().map(|disks| disks as _),
    };
    let member = cluster::member(of_node, &mailboxes, of_cluster, joined)?;
    let (rows, ear, carrier) = (member.rows(), member.ear(), member.carrier());
    let opened = corqtt_cluster::begin(core, rows, ear, carrier, surroundings).await?;
    let proposer = opened.proposer();
    cluster::attend(&member, &proposer, mailboxes, config.shards.into());
    Ok((opened, proposer))
}

/// The batch that a [`SlowStore`] has not answered yet.
#[derive(Debug, Default)]
struct PendingBatch {
    token: Option<Token>,
    due_ms: Option<u64>,
}

/// A store that answers after a delay, and stores nothing.
struct SlowStore(Arc<Mutex<PendingBatch>>);

impl Store for SlowStore {
    fn records(&self) -> bool {
        true
    }

    fn put(&mut self, batch: Batch) -> Option<Token> {
        lock(&self.0).token = Some(batch.token);
        None
    }
}

/// A process's simulated socket, Raft and gossip.
struct SimulatedSurroundings {
    number: usize,
    shared: Shared,
    socket: Arc<Socket>,
    seed: [u8; 32],
    replica: Mutex<Option<Arc<Replica>>>,
    peers: Mutex<Option<Arc<Peers>>>,
}

impl SimulatedSurroundings {
    fn new(node: &mut Node) -> Arc<Self> {
        let from = address(node.number, LINKS_PORT);
        let send_queue = node.shared.send_queue.clone();
        let post = Box::new(move |to, bytes: &[u8]| send_queue.put(from, to, bytes));
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&node.dice.roll().to_le_bytes());
        Arc::new(Self {
            number: node.number,
            shared: node.shared.clone(),
            socket: Socket::new(from, post),
            seed,
            replica: Mutex::default(),
            peers: Mutex::default(),
        })
    }
}

impl Surroundings for SimulatedSurroundings {
    fn endpoint(&self, _: &CoreSettings, identity: &Identity) -> Result<Endpoint, CoreError> {
        let endpoint = Endpoint::simulated(self.socket.clone(), self.seed, identity);
        Ok(endpoint.expect("a socket that cannot fail"))
    }

    fn raft<'a>(
        &'a self,
        me: NodeId,
        _: &'a Path,
        peers: Arc<Peers>,
        on_applied: OnApplied,
    ) -> BoxFuture<'a, Result<RaftNode, CoreError>> {
        let replica = self.shared.log.open(me, on_applied);
        *lock(&self.replica) = Some(replica.clone());
        *lock(&self.peers) = Some(peers.clone());
        Box::pin(async move { Ok(RaftNode::over(me, peers, replica)) })
    }

    fn gossip(&self, settings: GossipSettings) -> BoxFuture<'_, Result<Gossiping, CoreError>> {
        let joined = self.shared.gossip.join(self.number, settings);
        Box::pin(async { Ok(joined) })
    }
}
