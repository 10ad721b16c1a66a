// SPDX-License-Identifier: Apache-2.0
//! This node in its cluster: where its shards' lanes to the tables and to other nodes end.
//!
//! ```text
//!  shards ── lanes ──► cluster's thread: Exchange ──► Proposer (interest), streams (messages)
//!  shards ◄─ inboxes ─ cluster's thread: Exchange ◄── CoreEvent (tables), streams (messages)
//! ```

mod claims;
pub(crate) mod secrets;
mod wills;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::time::Duration;

use anyhow::Context;
use corqtt_cluster::{
    Boot, Bootstrap, Carried, Carrier, ClientEntry, Core, CoreEvent, CoreSettings, Credentials,
    Delta, Exchange, Farewell, HandOvers, Holder, MEMBERS_MAX, Output, OwnClients, OwnRows,
    OwnWills, Proposer, RaftTiming, Shards, Timeouts, Will, encode_will,
};
use corqtt_port::calendar::Calendar;
use corqtt_port::claims::{Lease, Said, Told};
use corqtt_port::copies::{Copies, Difference};
use corqtt_port::estate::Estates;
use corqtt_port::handover::Fate;
use corqtt_port::kernel::boottime_ns;
use corqtt_port::lane::{self, Receiver, Sender};
use corqtt_port::routes::{Batch, Mark};
use corqtt_shards::ToShard;
use corqtt_topics::ShardId;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::thread::{CpuSet, sched_setaffinity};
use tokio::time::timeout;

use crate::polled;
use crate::random;
use crate::reload::Outcome;
use crate::settings::{ClusterSettings, LinkTlsSettings, RaftBootstrap};
use crate::tls;

/// Lanes to other nodes: to all that a cluster may have, and to some that come before others are quite gone.
pub(crate) const NODES_MAX: u8 = 15;
const _: () = assert!(NODES_MAX as usize >= MEMBERS_MAX + 2);
/// Between two tries of a claim, and two looks at the lease.
const RETRY: Duration = Duration::from_millis(100);
/// A node that starts lets clients in without all retained messages after so long.
const RETAINED_WITHIN: Duration = Duration::from_secs(5);
/// With `minority-start`, a node is cut off at its start when it has no lease after so long; a founder asks its seeds first.
const CUT_OFF_AFTER: Duration = Duration::from_secs(10);
/// The identity of nodes that were not given a secret; they link on loopback only.
const NO_SECRET: &str = "corqtt: no secret, on loopback only";

/// The ends of what shards send to the tables and to other nodes.
#[derive(Debug)]
pub(crate) struct Lanes {
    /// As shards number them behind themselves: the tables, then the nodes.
    pub(crate) senders: Vec<Sender<ToShard>>,
    receivers: Vec<Receiver<ToShard>>,
    /// Of what is asked and said of clients.
    pub(crate) claims: Sender<Said>,
    said: Receiver<Said>,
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
    is_out: Arc<AtomicBool>,
    is_stopping: Arc<AtomicBool>,
    files: Files,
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

/// What runs on the cluster's thread for the shards.
pub(crate) struct Member {
    exchange: Arc<Exchange>,
    clients: Arc<Mutex<OwnClients>>,
    wills: Arc<Mutex<OwnWills>>,
    /// See [`Node::drain_timeout`].
    drain_timeout: Duration,
    lease: Arc<Lease>,
    inboxes: Vec<Sender<ToShard>>,
    /// Which shard a client id belongs to.
    owner: Owner,
    /// How long a claim may take.
    claim_max: Duration,
    /// Not there while the thread begins.
    proposer: OnceLock<Proposer>,
    hand_overs: OnceLock<Arc<HandOvers>>,
    estates: Option<Arc<dyn Estates>>,
    calendar: Calendar,
    /// Sessions that began anew elsewhere, and by which claim. They wait for the lease: their messages go by today's routes.
    stranded: Mutex<Vec<(Box<str>, u64)>>,
    /// Who waits until clients may come; gone when they may.
    waiting: Mutex<Waiting>,
    /// It is none of the cluster any more, or never will be.
    is_out: Arc<AtomicBool>,
    /// It tells the others itself that this start is over.
    is_stopping: Arc<AtomicBool>,
}

#[derive(Default)]
struct Waiting {
    /// It looks whether it has what the others retain.
    is_comparing: bool,
    tell: Option<mpsc::Sender<()>>,
}

/// The shards' inboxes.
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

impl Cluster {
    /// Begins; `tell` hears once when clients may come: this node is a member, its rows are in the tables, and it may
    /// trust them; with `minority-start` also if it is cut off. It is dropped if that will never be: then the process is sent SIGTERM.
    ///
    /// # Errors
    /// When an address, a directory or the secret cannot be used.
    pub(crate) fn start(
        settings: &ClusterSettings,
        node: Node<'_>,
        lanes: Lanes,
        tell: mpsc::Sender<()>,
    ) -> anyhow::Result<Self> {
        let files = Files {
            secret: settings.secret_file.clone(),
            tls: settings.tls.clone(),
        };
        let credentials = credentials(&files)?;
        let cpu = node.cpu;
        let core = core_settings(settings, node.name, node.directory, credentials)?;
        let member = Member::new(node, &lanes, settings.link_stall, tell)?;
        let timing = RaftTiming::new(settings.raft_timeout);
        let core = Core::start_with(core, timing, member.rows(), member.ear(), member.carrier())?;
        let proposer = core.proposer();
        if let Some(cpu) = cpu {
            proposer.spawn(async move { pin(cpu) });
        }
        let hand_overs = member.attend(&proposer, lanes, settings);
        Ok(Self {
            core,
            hand_overs,
            is_out: member.is_out.clone(),
            is_stopping: member.is_stopping.clone(),
            files,
        })
    }

    /// Reads the secret and the certificates of links again; `None`: there are no such files.
    pub(crate) fn reload(&self) -> Option<Outcome> {
        let (what, of) = ("secrets and certificates", "cluster");
        if self.files.secret.is_none() && self.files.tls.is_none() {
            return None;
        }
        let read = credentials(&self.files);
        let changed = read.and_then(|read| Ok(self.core.change_credentials(&read)?));
        Some(match changed {
            Ok(()) => Outcome::taken_over(what, of),
            Err(error) => Outcome::kept(what, of, format!("{error:#}")),
        })
    }

    /// Who knows the cluster, as this node sees it.
    pub(crate) fn proposer(&self) -> Proposer {
        self.core.proposer()
    }

    /// Has other nodes take this one's sessions and what its outboxes hold. False: not all of that happened `within` that time.
    pub(crate) fn give_all(&self, within: Duration) -> bool {
        let (hand_overs, (done, is_done)) = (self.hand_overs.clone(), mpsc::channel());
        let giving = self.proposer().spawn(async move {
            hand_overs.give_all().await;
            // nobody listens any more if it took too long
            let _ = done.send(());
        });
        let is_done = is_done.recv_timeout(within).is_ok();
        giving.abort();
        is_done
    }

    /// Tells the others that this node is gone, for good if it is to leave, and ends. False if it was none of them any more.
    pub(crate) fn stop(self, farewell: Farewell) -> bool {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.core.stop(farewell);
        !self.is_out.load(Ordering::Acquire)
    }
}

impl Member {
    /// Of a node whose thread is to begin; `tell` as for [`Cluster::start`].
    ///
    /// # Errors
    /// When there are no random numbers, or too many shards.
    pub(crate) fn new(
        node: Node<'_>,
        lanes: &Lanes,
        link_stall: Duration,
        tell: mpsc::Sender<()>,
    ) -> anyhow::Result<Arc<Self>> {
        let Node {
            inboxes,
            owner,
            connect_timeout,
            drain_timeout,
            copies,
            calendar,
            estates,
            ..
        } = node;
        let shards = u8::try_from(inboxes.len()).context("more shards than lanes")?;
        let ends = Box::new(Inboxes(inboxes.clone()));
        let store = random::draw()?;
        let exchange = Exchange::new(shards, NODES_MAX, store, copies, calendar, link_stall, ends);
        let mut clients = OwnClients::new();
        // what shards said before they were started is what their store had
        let mut restored = Vec::new();
        lanes.said.drain(&mut restored);
        for said in restored {
            match said {
                Said::Marked(serial) => _ = exchange.intake().note(serial),
                said => hold(&mut clients, said),
            }
        }
        exchange.intake().guard(lanes.lease.clone());
        let waiting = Waiting {
            tell: Some(tell),
            ..Waiting::default()
        };
        Ok(Arc::new(Self {
            exchange,
            clients: Arc::new(Mutex::new(clients)),
            wills: Arc::default(),
            drain_timeout,
            lease: lanes.lease.clone(),
            inboxes,
            owner,
            // before the shard gives up on the client
            claim_max: connect_timeout / 2,
            proposer: OnceLock::new(),
            hand_overs: OnceLock::new(),
            estates,
            calendar,
            stranded: Mutex::default(),
            waiting: Mutex::new(waiting),
            is_out: Arc::default(),
            is_stopping: Arc::default(),
        }))
    }

    /// What the cluster is told of this node at the beginning of each of its starts.
    pub(crate) fn rows(self: &Arc<Self>) -> impl FnMut() -> OwnRows + Send + use<> {
        let member = self.clone();
        move || {
            let mut deltas = member.exchange.routes();
            deltas.extend(lock(&member.wills).rows());
            let mut clients = lock(&member.clients);
            deltas.extend(clients.take_early());
            OwnRows {
                sessions: clients.sessions().collect(),
                deltas,
            }
        }
    }

    /// Hears what happens in the cluster.
    pub(crate) fn ear(self: &Arc<Self>) -> impl FnMut(CoreEvent) + Send + use<> {
        let member = self.clone();
        move |event| member.handle_event(event)
    }

    /// What the links carry.
    pub(crate) fn carrier(&self) -> Arc<dyn Carrier> {
        Arc::new(Carried(self.exchange.clone()))
    }

    /// The thread has begun: from now on what the shards say is handled there.
    pub(crate) fn attend(
        self: &Arc<Self>,
        proposer: &Proposer,
        lanes: Lanes,
        settings: &ClusterSettings,
    ) -> Arc<HandOvers> {
        let inboxes = self.inboxes.clone();
        let holder = Holder {
            shards: inboxes.len(),
            owner: self.owner.clone(),
            tell: Box::new(move |shard, told| inboxes[shard].push(ToShard::Told(told))),
            clients: self.clients.clone(),
            wills: self.wills.clone(),
            lease: self.lease.clone(),
            calendar: self.calendar,
            exchange: self.exchange.clone(),
            estates: self.estates.clone(),
            holder_timeout: settings.holder_timeout,
        };
        let hand_overs = self
            .hand_overs
            .get_or_init(|| HandOvers::start(proposer, holder));
        let _ = self.proposer.set(proposer.clone());
        // what was applied meanwhile
        proposer.applied(self.lease.applied());
        for (lane, receiver) in (self.inboxes.len() as u8..).zip(lanes.receivers) {
            let member = self.clone();
            let lane = ShardId(lane);
            proposer.spawn(each(receiver, move |message| member.handle(lane, message)));
        }
        let listening = self.clone();
        proposer.spawn(each(lanes.said, move |said| listening.handle_said(said)));
        if settings.minority_start {
            proposer.spawn(self.clone().open_cut_off());
        }
        hand_overs.clone()
    }

    fn handle(&self, lane: ShardId, message: ToShard) {
        let exchange = &self.exchange;
        match message {
            ToShard::Batch(batch) if exchange.is_of_tables(lane) => {
                let Some(proposer) = self.proposer.get() else {
                    return;
                };
                exchange.interest(&batch, |deltas| proposer.push(deltas));
            }
            ToShard::Batch(batch) => {
                let applied = self.lease.applied();
                if !exchange.publish(lane, &batch, applied) {
                    log::error!(lane = lane.0; "messages for a node that is not there");
                }
            }
            ToShard::Mark(mark) => self.has_applied(exchange.marked_by_shard(lane, &mark)),
            other => log::error!(lane = lane.0; "not for another node: {other:?}"),
        }
    }

    fn handle_said(self: &Arc<Self>, said: Said) {
        let Some(proposer) = self.proposer.get() else {
            return;
        };
        match said {
            Said::Claim(claim) => self.claim(proposer, claim),
            Said::Disconnected { client_id, number } => {
                lock(&self.clients).disconnected(&client_id, number);
                proposer.push(vec![Delta::Disconnected {
                    client_id: (*client_id).into(),
                    connection: number,
                }]);
            }
            held @ Said::Held { .. } => hold(&mut lock(&self.clients), held),
            Said::Marked(serial) => _ = self.exchange.intake().note(serial),
            Said::Reply(ticket, reply) => {
                if let Some(hand_overs) = self.hand_overs.get() {
                    hand_overs.handle_reply(ticket, reply);
                }
            }
            Said::Ended { client_id, number } => {
                let (row, _) = proposer.client(&client_id);
                let me = proposer.me();
                let ended = lock(&self.clients).ended(me, &client_id, number, row.as_ref());
                if let Some(delta) = ended {
                    proposer.push(vec![delta]);
                }
            }
            Said::Will {
                client_id,
                username,
                will,
            } => {
                let will = will.map(|will| Will {
                    delay_secs: will.delay_secs,
                    message: encode_will(&will, username.as_deref()),
                });
                let push = |said| proposer.push(vec![said]);
                lock(&self.wills).say((*client_id).into(), will, push);
            }
            Said::WillDeferred { client_id, number } => {
                self.defer_will(proposer, client_id, number)
            }
            Said::WillKept { index } => lock(&self.wills).handle_kept(index),
            Said::WillSent { number } => self.will_is_over(proposer, number),
            Said::Ban { client_id, banned } => {
                let (member, asking) = (self.clone(), proposer.clone());
                proposer.spawn(async move { member.ban(&asking, &client_id, banned).await });
            }
            Said::Dropped { client_id, epoch } => {
                lock(&self.clients).dropped(&client_id, epoch);
                proposer.push(vec![Delta::Ended {
                    client_id: (*client_id).into(),
                    epoch,
                }]);
            }
        }
    }

    /// Proposes a ban, or its end; all nodes hear of it when it is applied.
    async fn ban(&self, proposer: &Proposer, client_id: &str, banned: bool) {
        let entry = ClientEntry::Ban {
            client_id: client_id.into(),
            is_banned: banned,
        };
        let proposing = proposer.propose_batched(entry, self.queued_max(), self.claim_max);
        if let Err(error) = proposing.await {
            log::warn!(client = client_id, banned = banned, error:% = error; "a ban was not agreed on in time");
            let banned = proposer.is_banned(client_id);
            self.tell(client_id, |client_id| Told::Ban { client_id, banned });
        }
    }

    /// Tells the shard that a client id belongs to.
    fn tell(&self, client_id: &str, told: impl FnOnce(Arc<str>) -> Told) {
        let told = told(client_id.into());
        self.inboxes[(self.owner)(client_id)].push(ToShard::Told(told));
    }

    fn handle_output(self: &Arc<Self>, output: &Output) {
        match output {
            Output::Taken {
                client_id,
                boot,
                connection,
            } => {
                let number = *connection;
                if lock(&self.clients).boot() == Some(*boot) {
                    self.tell(client_id, |client_id| Told::Taken { client_id, number });
                }
            }
            // what the log says of former starts is looked up when this one begins
            Output::Ended {
                client_id,
                epoch,
                fate,
            } if lock(&self.clients).boot().is_some() => {
                self.end_session(client_id, *epoch, *fate);
            }
            Output::Fresh { client_id, epoch } if lock(&self.clients).boot().is_some() => {
                let epoch = *epoch;
                self.tell(client_id, |client_id| Told::Fresh { client_id, epoch });
            }
            Output::WillDue {
                boot,
                id,
                client_id,
                will,
            } if lock(&self.clients).boot() == Some(*boot) => {
                self.will_is_due(*id, client_id, will);
            }
            Output::WillVoid { id } => lock(&self.wills).is_void(*id),
            Output::Died { boot } => self.is_dead(*boot),
            Output::Ban {
                client_id,
                is_banned,
            } => {
                let banned = *is_banned;
                self.tell(client_id, |client_id| Told::Ban { client_id, banned });
            }
            _ => {}
        }
    }

    fn end_session(&self, client_id: &str, epoch: u64, fate: Fate) {
        if fate == Fate::Stranded && !self.lease.is_current() {
            self.exchange.intake().set_informed(false);
            return lock(&self.stranded).push((client_id.into(), epoch));
        }
        self.tell(client_id, |client_id| Told::Ended {
            client_id,
            epoch,
            fate,
        });
    }

    /// This node has caught up: the shards hear what waited for that, before they or its peers go on.
    fn hand_on_stranded(&self) {
        let fate = Fate::Stranded;
        for (client_id, epoch) in std::mem::take(&mut *lock(&self.stranded)) {
            self.tell(&client_id, |client_id| Told::Ended {
                client_id,
                epoch,
                fate,
            });
        }
        self.exchange.intake().set_informed(true);
    }

    /// The cluster took a start of this node for dead.
    fn is_dead(&self, boot: Boot) {
        let mut clients = lock(&self.clients);
        if clients.boot() == Some(boot) {
            if !self.is_stopping.load(Ordering::Relaxed) {
                log::error!("the cluster took this node for dead: its clients have to come again");
            }
            // nobody waits any more until this node has applied something
            self.lease.revoke();
            // its next start looks up what became of its sessions
            self.exchange.intake().set_informed(false);
            lock(&self.stranded).clear();
            let number = clients.end();
            let mut wills = vec![Vec::new(); self.inboxes.len()];
            for client_id in lock(&self.wills).end() {
                wills[(self.owner)(&client_id)].push(client_id.as_str().into());
            }
            for (inbox, wills) in self.inboxes.iter().zip(wills) {
                inbox.push(ToShard::Told(Told::Over { number, wills }));
            }
        }
    }

    fn has_applied(&self, index: u64) {
        self.lease.set_applied(index);
        if let Some(proposer) = self.proposer.get() {
            proposer.applied(index);
        }
    }

    fn handle_event(self: &Arc<Self>, event: CoreEvent) {
        match event {
            CoreEvent::Begun { boot, ended } => {
                // its death may have been in a snapshot, which has only what is alive
                let before = lock(&self.clients).boot();
                if let Some(before) = before.filter(|before| *before != boot) {
                    self.is_dead(before);
                }
                lock(&self.clients).begin(boot);
                self.exchange.intake().handle_begun(self.lease.applied());
                self.exchange.intake().set_informed(true);
                for (client_id, epoch, fate) in ended {
                    self.end_session(&client_id, epoch, fate);
                }
                if let Some(hand_overs) = self.hand_overs.get() {
                    // nobody needs to know what is left
                    drop(hand_overs.tidy());
                }
            }
            CoreEvent::Applied(applied) => {
                let index = self.exchange.apply(applied.index, &applied.outputs);
                // behind it, so that wills go to whoever wants them since
                for output in &applied.outputs {
                    self.handle_output(output);
                }
                self.has_applied(index);
            }
            // after a stop, the first one of a new start may be over already
            CoreEvent::Lease(until_ns) if until_ns > boottime_ns() => {
                self.hand_on_stranded();
                self.lease.extend(until_ns);
                self.may_open();
            }
            CoreEvent::Settled(ticket) => {
                lock(&self.wills).handle_settled(ticket);
                self.exchange.settled(ticket);
            }
            CoreEvent::Directions(directions) => {
                for inbox in &self.inboxes {
                    inbox.push(ToShard::Directions(directions.clone()));
                }
            }
            CoreEvent::Out(why) => {
                log::error!("the broker stops, because this node is not in the cluster: {why}");
                lock(&self.waiting).tell = None;
                self.is_out.store(true, Ordering::Release);
                // main takes it, as from anybody else
                if let Err(error) = kill(Pid::this(), Signal::SIGTERM) {
                    panic!("the broker cannot stop itself: {error}");
                }
            }
            _ => {}
        }
    }

    /// Its rows are in the tables, and it may trust them.
    fn may_open(self: &Arc<Self>) {
        if !std::mem::replace(&mut lock(&self.waiting).is_comparing, true) {
            tokio::spawn(self.clone().open());
        }
    }

    /// Clients may come though nobody can be asked, but only those whose sessions end with them.
    async fn open_cut_off(self: Arc<Self>) {
        tokio::time::sleep(CUT_OFF_AFTER).await;
        let mut waiting = lock(&self.waiting);
        if !self.lease.is_current()
            && let Some(tell) = waiting.tell.take()
        {
            log::warn!(
                "this node starts without its cluster, as minority-start says: only clean sessions are let in, and QoS 1 and 2 wait"
            );
            lock(&self.clients).let_in_early();
            // nobody listens any more if the broker stops
            let _ = tell.send(());
        }
    }

    /// Clients may come, once this node has what the others retain.
    async fn open(self: Arc<Self>) {
        let compared = self.exchange.has_retained();
        if timeout(RETAINED_WITHIN, compared).await.is_err() {
            log::warn!("clients come before all retained messages of the other nodes are here");
        }
        if let Some(tell) = lock(&self.waiting).tell.take() {
            // nobody listens any more if the broker stops
            let _ = tell.send(());
        }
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

pub(crate) fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    // nothing here stops halfway, and a panic ends the process
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

fn hold(clients: &mut OwnClients, said: Said) {
    if let Said::Held {
        client_id,
        username,
        expiry_secs,
    } = said
    {
        let user = username.as_deref().map(Into::into);
        clients.hold((*client_id).into(), user, expiry_secs);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;
    use std::net::{TcpListener, UdpSocket};
    use std::time::Instant;

    use corqtt_cluster::{Applied, CoreStatus, MemberStatus, NodeId, NodeRow, Tags};
    use corqtt_port::{ConnectionKey, claims};

    use super::*;
    use crate::settings::Settings;

    /// What a node sees of a cluster of these, itself the first, where nobody leads.
    pub(crate) fn status_of(names: &[&str]) -> CoreStatus {
        let id = |id| NodeId::new(id).expect("it is not 0");
        let members = (1..).zip(names).map(|(number, name)| MemberStatus {
            row: NodeRow {
                node: id(number),
                name: (*name).into(),
                boot: Some(Boot(1)),
                is_live: true,
                is_dead: false,
            },
            votes: true,
            gossip: None,
            links: None,
            is_linked: false,
            tags: Tags::default(),
        });
        CoreStatus {
            node: id(1),
            cluster: None,
            leader: None,
            members: members.collect(),
            applied: 0,
            lease_until_ns: None,
        }
    }

    /// A node without shards: what they would be told comes here.
    struct Alone {
        cluster: Cluster,
        claims: Sender<Said>,
        inbox: Receiver<ToShard>,
    }

    impl Alone {
        fn start(directory: &Path, name: &str, ports: &[u16], at: usize) -> Self {
            let seeds = ports[..NODES].iter().filter(|port| **port != ports[at]);
            let seeds: Vec<_> = seeds.map(|port| format!("127.0.0.1:{port}")).collect();
            let flags = [
                format!("--gossip-port={}", ports[at]),
                format!("--peer-port={}", ports[NODES + at]),
                format!("--members={}", seeds.join(",")),
                format!("--raft-bootstrap={}", at == 0),
            ];
            let args = crate::args::parse(flags.iter().map(Into::into)).expect("flags");
            let settings = Settings::load(&args, []).expect("settings");
            let settings = settings.cluster.expect("it is of a cluster");
            let (sender, inbox) = lane::blocking();
            let node = Node {
                name,
                directory: &directory.join(name),
                inboxes: vec![sender],
                owner: Arc::new(|_| 0),
                connect_timeout: Duration::from_secs(20),
                drain_timeout: Duration::ZERO,
                copies: Arc::new(Copies::shared(0, at as u64 + 1)),
                calendar: Calendar::begin(),
                cpu: None,
                estates: None,
            };
            let lanes = Lanes::new().expect("lanes");
            let claims = lanes.claims.clone();
            let (tell, _) = mpsc::channel();
            let cluster = Cluster::start(&settings, node, lanes, tell).expect("it starts");
            Self {
                cluster,
                claims,
                inbox,
            }
        }

        /// One of two could not go.
        fn has_voters(&self, count: usize) {
            let deadline = Instant::now() + Duration::from_secs(40);
            let votes = || {
                let members = self.cluster.proposer().status().members;
                members.iter().filter(|member| member.votes).count()
            };
            while votes() < count {
                assert!(Instant::now() < deadline, "{count} nodes vote");
                let moment = Duration::from_millis(20);
                self.inbox.wait(&mut Vec::new(), Some(moment));
            }
        }

        /// What becomes of a client whose session ends with it.
        fn verdict(&self, client_id: &str) -> claims::Verdict {
            self.claims.push(Said::Claim(claims::Claim {
                shard: ShardId(0),
                connection: ConnectionKey {
                    slot: 0,
                    generation: 0,
                },
                client_id: client_id.into(),
                username: None,
                clean_start: true,
                expiry_secs: 0,
            }));
            let mut told = Vec::new();
            loop {
                self.inbox.wait(&mut told, Some(Duration::from_secs(40)));
                assert!(!told.is_empty(), "it is answered");
                let verdict = told.drain(..).find_map(|message| match message {
                    ToShard::Told(Told::Verdict { verdict, .. }) => Some(verdict),
                    _ => None,
                });
                if let Some(verdict) = verdict {
                    return verdict;
                }
            }
        }

        /// The last thing that its shard hears of a ban is this one.
        fn hears(&self, client_id: &str, banned: bool) {
            let deadline = Instant::now() + Duration::from_secs(40);
            let (mut told, mut last) = (Vec::new(), None);
            while last != Some(banned) {
                let left = deadline.saturating_duration_since(Instant::now());
                assert!(!left.is_zero(), "it hears that {client_id} is {banned}");
                self.inbox.wait(&mut told, Some(left));
                for message in told.drain(..) {
                    if let ToShard::Told(Told::Ban {
                        client_id: of,
                        banned,
                    }) = message
                        && *of == *client_id
                    {
                        last = Some(banned);
                    }
                }
            }
        }
    }

    const NODES: usize = 3;

    /// One of gossip for each node, and then one of links.
    fn free_ports() -> Vec<u16> {
        let mut found = BTreeSet::new();
        while found.len() < 2 * NODES {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            let address = listener.local_addr().expect("it has one");
            if UdpSocket::bind(address).is_ok() {
                found.insert(address.port());
            }
        }
        found.into_iter().collect()
    }

    /// What runs on the cluster's thread, without that thread, in the node's first start; and its shard's inbox.
    fn begun() -> (Arc<Member>, Receiver<ToShard>) {
        let (sender, inbox) = lane::blocking();
        let node = Node {
            name: "a",
            directory: Path::new(""),
            inboxes: vec![sender],
            owner: Arc::new(|_| 0),
            connect_timeout: Duration::ZERO,
            drain_timeout: Duration::ZERO,
            copies: Arc::new(Copies::shared(0, 1)),
            calendar: Calendar::begin(),
            cpu: None,
            estates: None,
        };
        let lanes = Lanes::new().expect("lanes");
        let (tell, _) = mpsc::channel();
        let member = Member::new(node, &lanes, Duration::ZERO, tell).expect("one shard");
        member.handle_event(CoreEvent::Begun {
            boot: Boot(1),
            ended: Vec::new(),
        });
        (member, inbox)
    }

    /// The cluster takes it for dead.
    fn bury(member: &Arc<Member>) {
        member.handle_event(CoreEvent::Applied(Applied {
            is_anew: false,
            index: 1,
            outputs: vec![Output::Died { boot: Boot(1) }],
        }));
    }

    #[test]
    fn a_node_that_was_taken_for_dead_has_no_lease_any_more() {
        let (member, _inbox) = begun();
        member.lease.extend(u64::MAX);
        bury(&member);
        assert!(!member.lease.is_current());
    }

    #[test]
    fn shards_are_told_which_wills_others_send() {
        let (member, inbox) = begun();
        for (client_id, ticket) in [("known", 1), ("new", 2)] {
            let will = Will {
                delay_secs: 0,
                message: Vec::new(),
            };
            lock(&member.wills).say(client_id.into(), Some(will), |_| ticket);
        }
        member.handle_event(CoreEvent::Settled(1));
        bury(&member);
        let mut told = Vec::new();
        inbox.drain(&mut told);
        let [ToShard::Told(told)] = &told[..] else {
            panic!("one thing: {told:?}");
        };
        let (number, wills) = (0, vec!["known".into()]);
        assert_eq!(*told, Told::Over { number, wills });
    }

    #[test]
    fn a_ban_reaches_every_node_also_one_that_was_not_there() {
        let directory = std::env::temp_dir().join(format!("corqtt-bans-{}", std::process::id()));
        let ports = free_ports();
        let start = |at: usize| {
            let name = ["a", "b", "c"][at];
            Alone::start(&directory, name, &ports, at)
        };
        let (first, second) = (start(0), start(1));
        let ban = |node: &Alone, banned| {
            let client_id = "bad".into();
            node.claims.push(Said::Ban { client_id, banned });
        };
        ban(&first, true);
        for node in [&first, &second] {
            node.hears("bad", true);
        }
        let third = start(2);
        third.hears("bad", true);
        first.has_voters(NODES);
        assert!(second.cluster.stop(Farewell::Stays));
        ban(&third, false);
        for node in [&first, &third] {
            node.hears("bad", false);
        }
        let second = start(1);
        second.hears("bad", false);
        for node in [third, second, first] {
            assert!(node.cluster.stop(Farewell::Stays));
        }
        std::fs::remove_dir_all(&directory).expect("it is there");
    }

    #[test]
    fn nobody_is_let_in_while_too_much_waits_for_the_cluster() {
        let directory = std::env::temp_dir().join(format!("corqtt-behind-{}", std::process::id()));
        let ports = free_ports();
        let second = Alone::start(&directory, "b", &ports, 1);
        let will = Will {
            delay_secs: 0,
            message: vec![0; 65 << 20],
        };
        // nobody leads yet
        second.cluster.proposer().push(vec![Delta::Will {
            client_id: "large".into(),
            will: Some(will),
        }]);
        assert_eq!(second.verdict("c"), claims::Verdict::Behind);
        let first = Alone::start(&directory, "a", &ports, 0);
        let deadline = Instant::now() + Duration::from_secs(40);
        while !matches!(second.verdict("c"), claims::Verdict::Granted { .. }) {
            assert!(Instant::now() < deadline, "it is let in");
            let moment = Duration::from_millis(20);
            second.inbox.wait(&mut Vec::new(), Some(moment));
        }
        for node in [second, first] {
            assert!(node.cluster.stop(Farewell::Stays));
        }
        std::fs::remove_dir_all(&directory).expect("it is there");
    }
}
