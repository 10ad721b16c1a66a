// SPDX-License-Identifier: Apache-2.0
//! Connects the cluster thread to this process: its settings, its CPU and the shards' mailboxes.
//!
//! ```text
//!  shards ── lanes ──► cluster thread: Member ──► tables, peers
//!  shards ◄─ inboxes ─ cluster thread: Member ◄── tables, peers
//! ```

mod roster;
pub(crate) mod secrets;
#[cfg(test)]
pub(crate) mod tests;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use anyhow::Context;
use corqtt_cluster::{
    Bootstrap, Core, CoreEvent, CoreSettings, Credentials, Farewell, HandOvers, JoinPolicy,
    MEMBERS_MAX, Mailboxes, Member, MemberSettings, Proposer, RaftTiming, Shards, Timeouts,
};
use corqtt_port::calendar::Calendar;
use corqtt_port::claims::{FromCluster, Lease, ToCluster};
use corqtt_port::copies::{Copies, Difference};
use corqtt_port::departure::Directions;
use corqtt_port::estate::Estates;
use corqtt_port::lane;
use corqtt_port::lane::{Receiver, Sender};
use corqtt_port::routes::{Batch, Mark};
use corqtt_shards::ToShard;
use corqtt_topics::ShardId;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::thread::{CpuSet, sched_setaffinity};

use self::roster::RosterFile;
use crate::polled;
use crate::random;
use crate::reload::Outcome;
use crate::restart;
use crate::settings::{ClusterSettings, LinkTlsSettings, RaftBootstrap};
use crate::tls;

/// Lanes to other nodes: to all that a cluster may have, and to some that come before others are quite gone.
pub(crate) const NODES_MAX: u8 = 15;
const _: () = assert!(NODES_MAX as usize >= MEMBERS_MAX + 2);
/// The identity of nodes that were not given a secret; they link on loopback only.
const NO_SECRET: &str = "corqtt: no secret, on loopback only";

/// The ends of what shards send to the tables and to other nodes.
#[derive(Debug)]
pub(crate) struct Lanes {
    /// As shards number them behind themselves: the tables, then the nodes.
    pub(crate) senders: Vec<Sender<ToShard>>,
    receivers: Vec<Receiver<ToShard>>,
    /// Of what is asked and said of clients.
    pub(crate) claims: Sender<ToCluster>,
    said: Receiver<ToCluster>,
    /// How long the shards may trust the tables.
    pub(crate) lease: Arc<Lease>,
}

impl Lanes {
    /// Those of a node.
    ///
    /// # Errors
    /// When the process has no file descriptor left.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let lanes = (0..=NODES_MAX).map(|_| lane::polled());
        let lanes = lanes.collect::<Result<Vec<_>, _>>();
        let lanes = lanes.context("no file descriptor for the lanes to other nodes")?;
        let (senders, receivers) = lanes.into_iter().unzip();
        let (claims, said) =
            lane::polled().context("no file descriptor for the lane to the cluster")?;
        Ok(Self {
            senders,
            receivers,
            claims,
            said,
            lease: Arc::default(),
        })
    }
}

/// A node of a cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    core: Core,
    hand_overs: Arc<HandOvers>,
    member: Arc<Member>,
    files: Files,
    /// Those in force; their `Debug` shows no secret.
    credentials: Mutex<Credentials>,
    roster_file: Option<RosterFile>,
}

/// Where what this node proves itself with comes from.
#[derive(Debug)]
struct Files {
    secret: Option<PathBuf>,
    tls: Option<LinkTlsSettings>,
}

type Owner = Arc<dyn Fn(&str) -> usize + Send + Sync>;

/// What a node's cluster needs to know of the node.
pub(crate) struct Node<'a> {
    pub(crate) name: &'a str,
    /// What it keeps of its cluster.
    pub(crate) directory: &'a Path,
    pub(crate) inboxes: Vec<Sender<ToShard>>,
    /// Which shard a client id belongs to.
    pub(crate) owner: Owner,
    /// How long a client waits for its CONNACK.
    pub(crate) connect_timeout: Duration,
    /// How long one that is sent away has to come back, before its will is sent.
    pub(crate) drain_timeout: Duration,
    /// What its shards know of retained messages.
    pub(crate) copies: Arc<Copies>,
    /// What expires here does so by it.
    pub(crate) calendar: Calendar,
    /// One that no shard has, for the cluster's thread.
    pub(crate) cpu: Option<usize>,
    /// The other nodes' stores, if it can open them.
    pub(crate) estates: Option<Arc<dyn Estates>>,
}

/// The shards' inboxes.
#[derive(Clone)]
struct Inboxes(Vec<Sender<ToShard>>);

impl Shards for Inboxes {
    fn batch(&self, shard: ShardId, batch: Batch) {
        self.0[usize::from(shard.0)].push(ToShard::Batch(batch));
    }

    fn mark(&self, shard: ShardId, mark: Mark) {
        self.0[usize::from(shard.0)].push(ToShard::Mark(mark));
    }

    fn difference(&self, shard: ShardId, difference: Difference) {
        self.0[usize::from(shard.0)].push(ToShard::Difference(difference));
    }

    fn unlinked(&self, shard: ShardId, lane: ShardId) {
        self.0[usize::from(shard.0)].push(ToShard::Unlinked(lane));
    }
}

impl Mailboxes for Inboxes {
    fn tell(&self, shard: ShardId, told: FromCluster) {
        self.0[usize::from(shard.0)].push(ToShard::Told(told));
    }

    fn direct(&self, shard: ShardId, directions: Directions) {
        self.0[usize::from(shard.0)].push(ToShard::Directions(directions));
    }
}

impl Cluster {
    /// Begins; `tell` hears once when clients may come: this node is a member, its rows are in the tables, and it may
    /// trust them; with `minority-start` also if it is cut off. It is dropped if that will never be: then the process is sent SIGTERM.
    ///
    /// # Errors
    /// When an address, a directory or the secret cannot be used.
    pub(crate) fn start(
        settings: &ClusterSettings,
        roster_file: Option<&Path>,
        node: Node<'_>,
        lanes: Lanes,
        tell: mpsc::Sender<()>,
    ) -> anyhow::Result<Self> {
        let files = Files {
            secret: settings.secret_file.clone(),
            tls: settings.tls.clone(),
        };
        let credentials = credentials(&files)?;
        let roster_file = roster_file.map(RosterFile::open).transpose()?;
        let roster = roster_file.as_ref().map(RosterFile::roster);
        let (cpu, shards) = (node.cpu, node.inboxes.len());
        let core = core_settings(settings, node.name, node.directory, credentials.clone())?;
        let member = member(node, &lanes, settings, tell)?;
        let timing = RaftTiming::new(settings.raft_timeout);
        let policy = JoinPolicy {
            needs_majority: settings.bootstrap_majority,
            replaces_dead: settings.replace_dead,
        };
        let (rows, ear, carrier) = (member.rows(), rejoining(member.ear()), member.carrier());
        let core = Core::start_with_roster(core, timing, policy, roster, rows, ear, carrier)?;
        let proposer = core.proposer();
        if let Some(file) = &roster_file {
            proposer.spawn(file.clone().follow());
        }
        if let Some(cpu) = cpu {
            proposer.spawn(async move { pin(cpu) });
        }
        let hand_overs = attend(&member, &proposer, lanes, shards);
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
    pub(crate) fn reload(&self) -> Option<Outcome> {
        if self.files.secret.is_none() && self.files.tls.is_none() {
            return None;
        }
        Some(self.change_credentials("secrets and certificates", |_| credentials(&self.files)))
    }

    /// The files of `cluster.tls`.
    pub(crate) fn certificate_files(&self) -> Vec<PathBuf> {
        let tls = self.files.tls.iter();
        tls.flat_map(|tls| [&tls.ca_cert, &tls.node_cert, &tls.node_key])
            .cloned()
            .collect()
    }

    /// Reads the certificates of links again, and keeps the secrets that are in force. `None`: there are none.
    pub(crate) fn reload_certificates(&self) -> Option<Outcome> {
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
        let in_force = self.credentials.lock();
        let mut in_force = in_force.unwrap_or_else(PoisonError::into_inner);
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
    pub(crate) fn exclusion(&self) -> Option<&str> {
        self.member.exclusion()
    }

    /// Who knows the cluster, as this node sees it.
    pub(crate) fn proposer(&self) -> Proposer {
        self.core.proposer()
    }

    /// Has other nodes take this one's sessions and what its outboxes hold. False: not all of that happened `within` that time.
    pub(crate) fn give_all(&self, within: Duration) -> bool {
        let hand_overs = self.hand_overs.clone();
        self.give(within, async move { hand_overs.give_all().await })
            .is_some()
    }

    /// Has other nodes take the sessions of the connected clients, if they can. False: time ran out.
    pub(crate) fn give_connected(&self, within: Duration) -> bool {
        let hand_overs = self.hand_overs.clone();
        self.give(within, async move { hand_overs.give_connected().await })
            .is_some()
    }

    /// With a roster, prepares this node never to come back: other nodes take what it keeps, and at its stop its vote. A
    /// quarter of the time is left for what comes behind.
    pub(crate) fn vacate(&self, deadline: Instant) {
        let (Some(file), None) = (&self.roster_file, self.exclusion()) else {
            return;
        };
        // it may have changed just before the signal; its errors are logged by the task that follows it
        let _ = file.refresh();
        let left = || deadline.saturating_duration_since(Instant::now());
        let hand_overs = self.hand_overs.clone();
        let is_empty = self.give(left() * 3 / 4, async move { hand_overs.vacate().await });
        if is_empty.is_none() {
            log::warn!(
                "not all sessions and messages were handed over in time: the rest stay in this node's store; raise drain-timeout before you scale it away"
            );
        }
        self.proposer()
            .step_down_at_stop(is_empty == Some(true), left());
    }

    /// `None`: time ran out.
    fn give<T: Send + 'static>(
        &self,
        within: Duration,
        giving: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (done, is_done) = mpsc::channel();
        let giving = self.proposer().spawn(async move {
            // nobody listens any more if it took too long
            let _ = done.send(giving.await);
        });
        let outcome = is_done.recv_timeout(within).ok();
        giving.abort();
        outcome
    }

    /// Tells the others that this node is gone, for good if it is to leave, and ends. False if it was none of them any more.
    pub(crate) fn stop(self, farewell: Farewell) -> bool {
        self.member.expect_stop();
        self.core.stop(farewell);
        !self.member.is_out()
    }
}

/// The member of a node whose cluster thread has not started yet; `tell` as for [`Cluster::start`].
///
/// # Errors
/// When there are no random numbers, or too many shards.
pub(crate) fn member(
    node: Node<'_>,
    lanes: &Lanes,
    settings: &ClusterSettings,
    tell: mpsc::Sender<()>,
) -> anyhow::Result<Arc<Member>> {
    let settings = MemberSettings {
        shards: u8::try_from(node.inboxes.len()).context("more shards than lanes")?,
        nodes: NODES_MAX,
        process: random::draw()?,
        owner: node.owner,
        connect_timeout: node.connect_timeout,
        drain_timeout: node.drain_timeout,
        link_stall: settings.link_stall,
        holder_timeout: settings.holder_timeout,
        minority_start: settings.minority_start,
        lease: lanes.lease.clone(),
        copies: node.copies,
        calendar: node.calendar,
        estates: node.estates,
        ready: tell,
        stop_broker,
    };
    // what shards said before they were started is what their store had
    let mut restored = Vec::new();
    lanes.said.drain(&mut restored);

    Ok(Member::new(settings, Inboxes(node.inboxes), restored))
}

/// The cluster thread has started: from now on it passes what the `shards` send on their lanes to the member.
pub(crate) fn attend(
    member: &Arc<Member>,
    proposer: &Proposer,
    lanes: Lanes,
    shards: usize,
) -> Arc<HandOvers> {
    let hand_overs = member.attend(proposer);
    for (lane, receiver) in (shards as u8..).zip(lanes.receivers) {
        let (member, lane) = (member.clone(), ShardId(lane));
        proposer.spawn(each(receiver, move |message| match message {
            ToShard::Batch(batch) => member.handle_batch(lane, &batch),
            ToShard::Mark(mark) => member.handle_mark(lane, &mark),
            other => log::error!(lane = lane.0; "not for another node: {other:?}"),
        }));
    }
    let member = member.clone();
    proposer.spawn(each(lanes.said, move |said| member.handle_said(said)));
    hand_overs
}

/// Passes events to `ear`, but restarts the process when the node is to join again.
fn rejoining(mut ear: impl FnMut(CoreEvent)) -> impl FnMut(CoreEvent) {
    move |event| match event {
        CoreEvent::Rejoin => {
            log::info!(
                "this node was removed from the cluster, and the roster lists it: it restarts to join as a new member"
            );
            let error = restart::begin_anew();
            log::error!(error:% = error; "this process cannot restart: start it again");
        }
        event => ear(event),
    }
}

fn stop_broker() {
    // main takes it, as from anybody else
    if let Err(error) = kill(Pid::this(), Signal::SIGTERM) {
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

pub(crate) fn core_settings(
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
    })
}

/// The thread that this is called on stays on a CPU.
fn pin(cpu: usize) {
    let mut only = CpuSet::new();
    only.set(cpu);
    if let Err(error) = sched_setaffinity(None, &only) {
        log::warn!(cpu = cpu, error:% = error; "the cluster's thread cannot have a CPU of its own");
    }
}

/// Handles what comes through a lane, on the thread that this is spawned on.
async fn each<T>(receiver: Receiver<T>, handle: impl FnMut(T)) {
    if let Err(error) = polled::each(receiver, handle).await {
        panic!("the cluster's thread cannot wait for the shards: {error}");
    }
}
