// SPDX-License-Identifier: Apache-2.0
//! Connects the cluster thread to this process: its settings, its CPU and the shards' mailboxes.
//!
//! ```text
//!  shards ─ mailboxes ─► cluster thread: Member ──► tables, peers
//!  shards ◄─ inboxes ─── cluster thread: Member ◄── tables, peers
//! ```

pub mod attempt;
pub mod output_levels;
pub mod quota_rounds;
pub mod roster;
pub mod secrets;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use anyhow::Context;
use corqtt_cluster::{
    Bootstrap, Core, CoreEvent, CoreSettings, Credentials, HandOvers, JoinPolicy, Mailboxes,
    Member, MemberSettings, Proposer, ProtocolLevel, RaftTiming, Replication, Shards, StartNotices,
    StopMode, Timeouts,
};
use corqtt_port::calendar::Calendar;
use corqtt_port::claims::{FromCluster, LeaseGrant, ToCluster};
use corqtt_port::departure::Directions;
use corqtt_port::locks::lock;
use corqtt_port::mailbox::{self, Receiver, Sender};
use corqtt_port::orphan::OrphanedStores;
use corqtt_port::paging::{MoveReply, ToPager};
use corqtt_port::replica::{Difference, ReplicaState};
use corqtt_port::routes::{Batch, CumulativeAck};
use corqtt_shards::ToShard;
use corqtt_topics::ShardId;

use rustix::thread::{CpuSet, sched_setaffinity};

use self::roster::RosterFile;
use corqtt_platform::activity::Activity;
use corqtt_platform::ending;
use corqtt_platform::memory;
use corqtt_platform::polled;
use corqtt_platform::random;
use corqtt_settings::reload::Outcome;
use corqtt_settings::{ClusterSettings, LinkTlsSettings, RaftBootstrap};
use corqtt_tls as tls;

/// The number of streams to peers: enough for the largest cluster, and for nodes that join before others are fully removed.
pub(crate) const NODES_MAX: u8 = ProtocolLevel::SUPPORTED.members_max() as u8 + 3;
/// The secret of nodes that have no secret file. Such nodes link on loopback only.
const NO_SECRET: &str = "corqtt: no secret, on loopback only";

/// The mailboxes from the shards to the cluster thread, and the lease that they share.
#[derive(Debug)]
pub struct ClusterMailboxes {
    /// One mailbox per stream, numbered after the shards: first the stream to the replicated tables, then those to peers.
    pub senders: Vec<Sender<ToShard>>,
    receivers: Vec<Receiver<ToShard>>,
    /// The mailbox for claims and other requests about clients. `requests` is its receiver.
    pub claims: Sender<ToCluster>,
    requests: Receiver<ToCluster>,
    /// Until when the shards may trust the replicated tables.
    pub lease: Arc<LeaseGrant>,
    /// The shards' mailboxes for pages; none without a store. `page_replies` is the mailbox for their replies.
    pub pagers: Vec<Sender<ToPager>>,
    page_replies: (Sender<PageReply>, Receiver<PageReply>),
}

/// A ticket and the reply to its step.
type PageReply = (u64, MoveReply);

impl ClusterMailboxes {
    /// Creates the mailboxes of one node.
    ///
    /// # Errors
    /// When the process has no file descriptor left.
    pub fn new() -> anyhow::Result<Self> {
        let mailboxes = (0..=NODES_MAX).map(|_| mailbox::polled());
        let mailboxes = mailboxes.collect::<Result<Vec<_>, _>>();
        let mailboxes = mailboxes.context("no file descriptor for the mailboxes to other nodes")?;
        let (senders, receivers) = mailboxes.into_iter().unzip();
        let (claims, requests) =
            mailbox::polled().context("no file descriptor for the cluster thread's mailbox")?;
        Ok(Self {
            senders,
            receivers,
            claims,
            requests,
            lease: Arc::default(),
            pagers: Vec::new(),
            page_replies: mailbox::polled()
                .context("no file descriptor for the pages of moving sessions")?,
        })
    }
}

/// The main thread's handle to the cluster thread.
#[derive(Debug)]
pub struct Cluster {
    core: Core,
    hand_overs: Arc<HandOvers>,
    member: Arc<Member>,
    files: Files,
    /// The credentials in force. Their `Debug` shows no secret.
    credentials: Mutex<Credentials>,
    roster_file: Option<RosterFile>,
}

/// A node whose cluster thread has yet to start. It tells its peers so, which keeps them from adopting its sessions.
#[derive(Debug)]
pub struct Starting {
    files: Files,
    core: CoreSettings,
    notices: StartNotices,
}

impl Starting {
    /// `directory` is the Raft directory.
    ///
    /// # Errors
    /// When the secret or a certificate cannot be used, or there is no thread.
    pub fn begin(settings: &ClusterSettings, name: &str, directory: &Path) -> anyhow::Result<Self> {
        let core = offline_settings(settings, name, directory)?;
        let mut activity = Activity::new();
        let notices = StartNotices::begin(core.clone(), move || activity.has_worked())
            .context("cannot start the thread that tells the peers of this start")?;
        Ok(Self {
            files: Files::of(settings),
            core,
            notices,
        })
    }
}

/// The files with which this node authenticates to its peers.
#[derive(Debug)]
struct Files {
    secret: Option<PathBuf>,
    tls: Option<LinkTlsSettings>,
}

impl Files {
    fn of(settings: &ClusterSettings) -> Self {
        Self {
            secret: settings.secret_file.clone(),
            tls: settings.tls.clone(),
        }
    }
}

type Owner = Arc<dyn Fn(&str) -> usize + Send + Sync>;

/// What the cluster thread needs to know about this node.
pub struct Node {
    pub inboxes: Vec<Sender<ToShard>>,
    /// Maps a client id to the index of its shard.
    pub owner: Owner,
    /// `connect-timeout`: the longest that a client waits for its CONNACK.
    pub connect_timeout: Duration,
    /// How long a client that a drain disconnects has to reconnect before its will is published.
    pub drain_timeout: Duration,
    /// The retained-message and link state that the shards share.
    pub replica: Arc<ReplicaState>,
    /// The clock by which sessions and messages expire.
    pub calendar: Calendar,
    /// A CPU without a shard, to pin the cluster thread to.
    pub cpu: Option<usize>,
    /// Access to the stores of dead nodes, for adoption. `None` unless the store is Redis.
    pub orphaned_stores: Option<Arc<dyn OrphanedStores>>,
}

/// The shards' inboxes.
#[derive(Clone)]
struct Inboxes(Vec<Sender<ToShard>>);

impl Shards for Inboxes {
    fn batch(&self, shard: ShardId, batch: Batch) {
        self.0[usize::from(shard.0)].push(ToShard::Batch(batch));
    }

    fn mark(&self, shard: ShardId, ack: CumulativeAck) {
        self.0[usize::from(shard.0)].push(ToShard::Mark(ack));
    }

    fn difference(&self, shard: ShardId, difference: Difference) {
        self.0[usize::from(shard.0)].push(ToShard::Difference(difference));
    }

    fn unlinked(&self, shard: ShardId, stream: ShardId) {
        self.0[usize::from(shard.0)].push(ToShard::Unlinked(stream));
    }

    fn lagging(&self, shard: ShardId, stream: ShardId, is_lagging: bool) {
        self.0[usize::from(shard.0)].push(ToShard::Lagging(stream, is_lagging));
    }
}

impl Mailboxes for Inboxes {
    fn tell(&self, shard: ShardId, message: FromCluster) {
        self.0[usize::from(shard.0)].push(ToShard::Told(message));
    }

    fn direct(&self, shard: ShardId, directions: Directions) {
        self.0[usize::from(shard.0)].push(ToShard::Directions(directions));
    }
}

impl Cluster {
    /// Starts the cluster thread. `ready` gets one message when clients may connect: the node is a member, has announced its
    /// rows, holds a lease and has waited for its peers' retained messages, or it is cut off and has `minority-start`. If
    /// the node can never become ready, `ready` is dropped and the broker drains.
    ///
    /// # Errors
    /// When something that the cluster needs cannot be used, such as an address, the Raft directory or the roster file.
    pub fn start(
        settings: &ClusterSettings,
        Starting {
            files,
            mut core,
            notices,
        }: Starting,
        roster_file: Option<&Path>,
        replication: Option<Arc<Replication>>,
        node: Node,
        mailboxes: ClusterMailboxes,
        ready: mpsc::Sender<()>,
    ) -> anyhow::Result<Self> {
        let credentials = core.credentials.clone();
        let roster_file = roster_file.map(RosterFile::open).transpose()?;
        core.roster = roster_file.as_ref().map(RosterFile::roster);
        core.replication = replication;
        let (cpu, shards) = (node.cpu, node.inboxes.len());
        let member = member(node, &mailboxes, settings, ready)?;
        let (rows, ear, carrier) = (member.rows(), rejoining(member.ear()), member.carrier());
        let core = Core::start(core, Some(notices), rows, ear, carrier)?;
        let proposer = core.proposer();
        if let Some(file) = &roster_file {
            proposer.spawn(file.clone().follow());
        }
        if let Some(cpu) = cpu {
            proposer.spawn(async move { pin(cpu) });
        }
        let hand_overs = spawn_mailbox_tasks(&member, &proposer, mailboxes, shards);
        Ok(Self {
            core,
            hand_overs,
            member,
            files,
            credentials: Mutex::new(credentials),
            roster_file,
        })
    }

    /// Reads the secret and the certificates of links again; `None`: there are no such files.
    pub fn reload(&self) -> Option<Outcome> {
        if self.files.secret.is_none() && self.files.tls.is_none() {
            return None;
        }
        Some(self.change_credentials("secrets and certificates", |_| credentials(&self.files)))
    }

    /// The cluster secrets in force.
    pub fn secrets(&self) -> Vec<String> {
        lock(&self.credentials).secrets.clone()
    }

    /// The files of `cluster.tls`.
    pub fn certificate_files(&self) -> Vec<PathBuf> {
        let tls = self.files.tls.iter();
        tls.flat_map(|tls| [&tls.ca_cert, &tls.node_cert, &tls.node_key])
            .cloned()
            .collect()
    }

    /// Reads the certificates of links again, and keeps the secrets that are in force. `None`: links use no certificates.
    pub fn reload_certificates(&self) -> Option<Outcome> {
        let tls = self.files.tls.as_ref()?;
        Some(self.change_credentials("certificates", |in_force| {
            Ok(Credentials {
                secrets: in_force.secrets.clone(),
                certificates: Some(tls::identity(tls).context("cluster.tls")?),
            })
        }))
    }

    fn change_credentials(
        &self,
        what: &'static str,
        read: impl FnOnce(&Credentials) -> anyhow::Result<Credentials>,
    ) -> Outcome {
        let mut in_force = lock(&self.credentials);
        let changed = read(&in_force).and_then(|read| {
            self.core.change_credentials(&read)?;
            *in_force = read;
            Ok(())
        });
        match changed {
            Ok(()) => Outcome::taken_over(what, "cluster"),
            Err(error) => Outcome::kept(what, "cluster", format!("{error:#}")),
        }
    }

    /// Why this node cannot stay in the cluster, once that is known.
    pub fn exclusion(&self) -> Option<&str> {
        self.member.exclusion()
    }

    /// A handle through which other threads query and change the cluster.
    pub fn proposer(&self) -> Proposer {
        self.core.proposer()
    }

    /// Hands this node's sessions and outboxes over to other nodes. Returns false if that did not finish in time.
    pub fn give_all(&self, within: Duration) -> bool {
        let hand_overs = self.hand_overs.clone();
        self.run_within(within, async move { hand_overs.give_all().await })
            .is_some()
    }

    /// Hands the sessions of connected clients over to other nodes, where possible. Returns false if time ran out.
    pub fn give_connected(&self, within: Duration) -> bool {
        let hand_overs = self.hand_overs.clone();
        self.run_within(within, async move { hand_overs.give_connected().await })
            .is_some()
    }

    pub const fn has_roster(&self) -> bool {
        self.roster_file.is_some()
    }

    /// Prepares for this node never coming back: hands its sessions and messages over, and arranges to give up its vote when
    /// it stops. Does nothing without `cluster.roster-file`, or if the node is out of the cluster. Leaves a quarter of the
    /// remaining time for the later steps.
    pub fn vacate(&self, deadline: Instant) {
        let (Some(file), None) = (&self.roster_file, self.exclusion()) else {
            return;
        };
        // the roster may have changed just before the signal; `RosterFile::follow` logs any error
        let _ = file.refresh();
        let left = || deadline.saturating_duration_since(Instant::now());
        let hand_overs = self.hand_overs.clone();
        let is_empty = self.run_within(left() * 3 / 4, async move { hand_overs.vacate().await });
        if is_empty.is_none() {
            log::warn!(
                "not all sessions and messages were handed over in time: the rest stay in this node's store; raise drain-timeout before you scale it away"
            );
        }
        self.proposer()
            .step_down_at_stop(is_empty == Some(true), left());
    }

    /// If this node leaves for good, waits until other nodes have replaced its copies of their stores.
    pub fn hand_replicas_on(&self, within: Duration) {
        let proposer = self.proposer();
        if self
            .run_within(within, async move { proposer.hand_replicas_on().await })
            .is_none()
        {
            log::warn!(
                "other nodes have not replaced this node's copies in time, and go on with that; wait for /readyz?copies=complete before you stop another node"
            );
        }
    }

    /// Runs `giving` on the cluster thread and waits for it. Cancels it and returns `None` after `within`.
    fn run_within<T: Send + 'static>(
        &self,
        within: Duration,
        giving: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (done, is_done) = mpsc::channel();
        let giving = self.proposer().spawn(async move {
            // after a timeout the receiver is gone
            let _ = done.send(giving.await);
        });
        let outcome = is_done.recv_timeout(within).ok();
        giving.abort();
        outcome
    }

    /// Tells the peers that this node stops or leaves, and ends the cluster thread. Returns false if the node was no longer
    /// a member.
    pub fn stop(self, stop_mode: StopMode) -> bool {
        self.member.expect_stop();
        self.core.stop(stop_mode);
        !self.member.is_out()
    }
}

/// Creates the [`Member`], before the cluster thread starts. `ready` is as for [`Cluster::start`].
///
/// # Errors
/// When there are no random numbers, or too many shards.
pub fn member(
    node: Node,
    mailboxes: &ClusterMailboxes,
    settings: &ClusterSettings,
    ready: mpsc::Sender<()>,
) -> anyhow::Result<Arc<Member>> {
    const GIVING_PART: u64 = 8;
    let settings = MemberSettings {
        shards: u8::try_from(node.inboxes.len()).context("too many shards")?,
        nodes: NODES_MAX,
        process: random::draw()?,
        owner: node.owner,
        connect_timeout: node.connect_timeout,
        drain_timeout: node.drain_timeout,
        link_stall: settings.link_stall,
        holder_timeout: settings.holder_timeout,
        giving_bytes_max: memory::share(GIVING_PART),
        minority_start: settings.minority_start,
        lease: mailboxes.lease.clone(),
        copies: node.replica,
        calendar: node.calendar,
        estates: node.orphaned_stores,
        ready,
        stop_broker,
    };
    // the requests that the shards have queued so far describe the sessions that they restored
    let mut restored = Vec::new();
    mailboxes.requests.drain(&mut restored);

    Ok(Member::new(settings, Inboxes(node.inboxes), restored))
}

/// Spawns the tasks that pass the shards' messages to `member` on the cluster thread. `shards` is the number of shards.
pub fn spawn_mailbox_tasks(
    member: &Arc<Member>,
    proposer: &Proposer,
    mailboxes: ClusterMailboxes,
    shards: usize,
) -> Arc<HandOvers> {
    let hand_overs = member.attend(proposer);
    let (reply_to, replies) = mailboxes.page_replies;
    hand_overs.move_in_pages(mailboxes.pagers, reply_to);
    let asker = hand_overs.clone();
    proposer.spawn(for_each_message(replies, move |(ticket, reply)| {
        asker.handle_move_reply(ticket, reply)
    }));
    for (stream, receiver) in (shards as u8..).zip(mailboxes.receivers) {
        let (member, stream) = (member.clone(), ShardId(stream));
        proposer.spawn(for_each_message(receiver, move |message| match message {
            ToShard::Batch(batch) => member.handle_batch(stream, &batch),
            ToShard::Mark(ack) => member.handle_ack(stream, &ack),
            other => log::error!(lane = stream.0; "unexpected message in the mailbox to a peer: {other:?}"),
        }));
    }
    let member = member.clone();
    proposer.spawn(for_each_message(mailboxes.requests, move |request| {
        member.handle_request(request)
    }));
    hand_overs
}

/// Wraps the event handler `ear`. [`CoreEvent::Rejoin`] restarts the process instead, so that a removed node joins again.
fn rejoining(mut ear: impl FnMut(CoreEvent)) -> impl FnMut(CoreEvent) {
    move |event| match event {
        CoreEvent::Rejoin => {
            log::info!(
                "this node restarts to join as a new member: it was removed and the roster lists it, or its raft directory is damaged"
            );
            ending::restart("it has to join its cluster as a new member".to_owned());
        }
        event => ear(event),
    }
}

fn stop_broker() {
    if let Err(error) = ending::drain() {
        panic!("the broker cannot stop itself: {error}");
    }
}

fn credentials(files: &Files) -> anyhow::Result<Credentials> {
    let secrets = match &files.secret {
        Some(path) => secrets::read(path)?,
        None => vec![NO_SECRET.to_owned()],
    };
    let certificates = files.tls.as_ref().map(tls::identity).transpose();
    Ok(Credentials {
        secrets,
        certificates: certificates.context("cluster.tls")?,
    })
}

/// What a process needs to send notices for this node, before or without its cluster thread.
///
/// # Errors
/// When the secret or a certificate cannot be used.
pub fn offline_settings(
    settings: &ClusterSettings,
    name: &str,
    directory: &Path,
) -> anyhow::Result<CoreSettings> {
    core_settings(
        settings,
        name,
        directory,
        credentials(&Files::of(settings))?,
    )
}

pub fn core_settings(
    settings: &ClusterSettings,
    name: &str,
    directory: &Path,
    credentials: Credentials,
) -> anyhow::Result<CoreSettings> {
    let socket = |port| SocketAddr::new(settings.bind_ip, port);
    let advertise = |port| SocketAddr::new(settings.advertise_ip, port);
    let tags = settings.tags.iter();
    let tags = tags.map(|(name, text)| (name.into(), text.into()));
    Ok(CoreSettings {
        name: name.into(),
        directory: directory.to_owned(),
        gossip: socket(settings.gossip_port),
        gossip_advertise: Some(advertise(settings.advertise_port)),
        links: socket(settings.peer_port),
        links_advertise: Some(advertise(settings.peer_port)),
        seeds: settings.members.iter().map(ToString::to_string).collect(),
        tags: tags.collect(),
        queue_depth: usize::try_from(settings.queue_depth).unwrap_or(usize::MAX),
        bootstrap: match settings.raft_bootstrap {
            RaftBootstrap::No => Bootstrap::No,
            RaftBootstrap::Yes => Bootstrap::IfNone,
            RaftBootstrap::Force => Bootstrap::Force,
        },
        credentials,
        timeouts: Timeouts {
            dead_node: settings.dead_node_timeout,
            lease: settings.lease,
        },
        forget_node: settings.node_forget_timeout,
        holder_timeout: settings.holder_timeout,
        timing: RaftTiming::new(settings.raft_timeout),
        join_policy: JoinPolicy {
            needs_majority: settings.bootstrap_majority,
            replaces_dead: settings.replace_dead,
        },
        roster: None,
        replication: None,
    })
}

/// Pins the calling thread to `cpu`.
fn pin(cpu: usize) {
    let mut only = CpuSet::new();
    only.set(cpu);
    if let Err(error) = sched_setaffinity(None, &only) {
        log::warn!(cpu = cpu, error:% = error; "cannot pin the cluster thread to its CPU");
    }
}

/// Calls `handle` for each message of a mailbox, on the runtime that this is spawned on.
async fn for_each_message<T>(receiver: Receiver<T>, handle: impl FnMut(T)) {
    if let Err(error) = polled::each(receiver, handle).await {
        panic!("the cluster's thread cannot wait for the shards: {error}");
    }
}
