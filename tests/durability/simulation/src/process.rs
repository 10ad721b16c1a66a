// SPDX-License-Identifier: Apache-2.0
//! One run of a simulated node: the real shards, store and cluster tasks, turn by turn.

use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use anyhow::Context;
use corqtt_cluster::{Bootstrap, CoreSettings, Credentials, Proposer, StopMode};
use corqtt_node::cluster::{self, ClusterMailboxes, quota_rounds};
use corqtt_port::auth::Anonymous;
use corqtt_port::claims::LeaseGrant;
use corqtt_port::doubles::Dice;
use corqtt_port::mailbox::{self, Sender};
use corqtt_port::replica::ReplicaState;
use corqtt_port::store::{Answer, Batch, Memory, Store, Token};
use corqtt_settings::Settings;
use corqtt_shards::{Census, NodeState, Ports, Probe, Probes, Shard, ToShard};
use corqtt_store::simulated::{Disk, Disks, SimulatedStore, SteppedWriter};
use corqtt_topics::ShardId;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::clock::{catch_up, run_until};
use super::consensus::Reach;
use super::delays::Delays;
use super::lock;
use super::network::address;
use super::surroundings::{GOSSIP_PORT, LINKS_PORT, Shared, SimulatedSurroundings};
use super::threads::Threads;

/// The most turns that a shard takes in one step.
const TURNS_MAX: usize = 16;
/// The longest time that a [`SlowStore`] takes to answer.
const STORE_MS: u64 = 20;
/// With a disk, a step has two turns of each Tokio runtime, this far apart. An entry then crosses a node in one step.
const HALF_TURN: Duration = Duration::from_millis(1);

/// Where a process keeps its sessions.
pub(super) enum Backing<'a> {
    Nothing,
    /// Rows in memory, and those of all nodes if they can be adopted.
    Rows(&'a mut Disk, Option<Arc<Disks>>),
    /// A replicated store on the process's disk.
    Files(&'static Threads),
}

/// Which node a process is of.
pub(super) struct Start<'a> {
    pub(super) number: usize,
    pub(super) directory: &'a Path,
    pub(super) shared: &'a Shared,
    pub(super) settings: &'a Settings,
    pub(super) founds: bool,
    pub(super) may_delay: bool,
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

pub(super) struct Process {
    runtime: Runtime,
    /// The process's start on the runtime's clock.
    began: Instant,
    pub(super) surroundings: Arc<SimulatedSurroundings>,
    shards: Vec<(Shard, Probes)>,
    inboxes: Vec<Sender<ToShard>>,
    to_probes: Vec<Sender<Probe>>,
    delays: Delays,
    /// What the shards send to peers is delayed.
    pub(super) is_delayed: bool,
    slow_stores: Vec<Arc<Mutex<PendingBatch>>>,
    /// Replaces `slow_stores`. Either `writer` or one of `threads` commits to it.
    store: Option<SimulatedStore>,
    writer: Option<SteppedWriter>,
    threads: Option<&'static Threads>,
    pub(super) pages_read: usize,
    pub(super) copies: Arc<ReplicaState>,
    pub(super) lease: Arc<LeaseGrant>,
    pub(super) proposer: Proposer,
    pub(super) node_state: Arc<NodeState>,
    opening: Opening,
    /// The cluster task ends when this is dropped.
    _stop: oneshot::Sender<StopMode>,
}

impl Process {
    pub(super) fn start(
        start: &Start<'_>,
        mut backing: Backing<'_>,
        dice: &mut Dice,
    ) -> anyhow::Result<Self> {
        let settings = start.settings;
        let mut config = corqtt_node::config(settings, &mut Vec::new())?;
        let mut opened = match &mut backing {
            Backing::Nothing => None,
            Backing::Rows(disk, _) => Some(disk.open()?),
            Backing::Files(_) => corqtt_store::open(settings, 0)?,
        };
        let mut newest = 0;
        if let Some(opened) = &mut opened {
            opened.serve(&mut config);
            if start.shared.limits_stored_queues {
                opened.limit_queues(settings);
            }
            newest = opened.newest_stamp();
        }
        let config = Arc::new(config);
        let copies = ReplicaState::shared(newest, dice.roll());
        let copies = Arc::new(copies.with_route_index(config.shards, config.hash_seed));
        let mut mailboxes = ClusterMailboxes::new()?;
        let lease = mailboxes.lease.clone();
        let (inboxes, receivers): (Vec<_>, Vec<_>) = (0..config.shards)
            .map(|_| mailbox::polled())
            .collect::<Result<Vec<_>, _>>()?
            .into_iter()
            .unzip();
        // without a store, half of the processes get a `SlowStore`; the others get one that answers at once
        let is_slow = dice.roll().is_multiple_of(2);
        let slow_stores: Vec<Arc<Mutex<PendingBatch>>> =
            inboxes.iter().map(|_| Arc::default()).collect();
        let (owner, mut writer, mut threads, mut orphaned_stores) =
            (corqtt_node::owner(&config), None, None, None);
        let (store, restored) = match (backing, opened) {
            (Backing::Rows(disk, disks), Some(opened)) => {
                let dice = Dice::new(dice.roll());
                let (stepped, store, restored) =
                    SteppedWriter::start(opened, disk.clone(), &owner, &inboxes, dice)?;
                (writer, orphaned_stores) = (Some(stepped), disks.map(|disks| disks as _));
                (Some(store), restored)
            }
            (Backing::Files(files), Some(opened)) => {
                let (store, restored) = SimulatedStore::start(opened, files, &owner, &inboxes)?;
                threads = Some(files);
                (Some(store), restored)
            }
            _ => (None, Vec::new()),
        };
        mailboxes.pagers = store
            .as_ref()
            .map(SimulatedStore::pagers)
            .unwrap_or_default();
        let mut restored = restored.into_iter();
        let node_state = Arc::new(NodeState::new(&config));
        let clients = Arc::default();
        let (mut shards, mut to_probes) = (Vec::new(), Vec::new());
        let (mut delays, mut streams) = (Delays::default(), mailboxes.senders.clone());
        // the first stream leads to the cluster state
        for stream in streams.iter_mut().skip(1).filter(|_| start.may_delay) {
            *stream = delays.add(stream.clone());
        }
        for (number, inbox) in (0..).zip(receivers) {
            let slow = slow_stores[usize::from(number)].clone();
            let to_all = inboxes.iter().chain(&mailboxes.senders);
            let ports = Ports {
                auth: Box::new(Anonymous),
                store: match &store {
                    Some(store) => store.store(number),
                    None if is_slow => Box::new(SlowStore(slow)),
                    None => Box::new(Memory),
                },
                claims: Some(mailboxes.claims.clone()),
                lease: Some(mailboxes.lease.clone()),
                copies: copies.clone(),
                inbox,
                shards: inboxes.iter().chain(&streams).cloned().collect(),
                marks: to_all.cloned().collect(),
                admission: node_state.clone(),
                clients: Arc::clone(&clients),
                restored: Some(
                    restored
                        .next()
                        .unwrap_or_else(corqtt_node::nothing_to_restore),
                ),
            };
            let mut shard = Shard::new(ShardId(number), config.clone(), ports)?;
            let (sender, receiver) = mailbox::polled()?;
            let probes = shard.take_probes_from(receiver)?;
            shards.push((shard, probes));
            to_probes.push(sender);
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()?;
        let (joined, joining) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let surroundings = SimulatedSurroundings::new(start.number, start.shared, dice);
        let name = format!("n{}", start.number);
        let of_cluster = settings.cluster.as_ref().context("it is of a cluster")?;
        let of_node = cluster::Node {
            inboxes: inboxes.clone(),
            owner: Arc::new(owner),
            connect_timeout: settings.mqtt.limits.connect_timeout,
            drain_timeout: settings.limits.drain_timeout,
            replica: copies.clone(),
            calendar: config.calendar,
            cpu: None,
            orphaned_stores,
        };
        let (began, proposer) = runtime.block_on(async {
            let began = Instant::now();
            let core = CoreSettings {
                replication: store.as_ref().and_then(|store| store.replication(settings)),
                ..core_settings(start, &name)?
            };
            let member = cluster::member(of_node, &mailboxes, of_cluster, joined)?;
            let (rows, ear, carrier) = (member.rows(), member.ear(), member.carrier());
            let begin = corqtt_cluster::begin(core, None, rows, ear, carrier, &*surroundings);
            let opened = begin.await?;
            let proposer = opened.proposer();
            cluster::spawn_mailbox_tasks(&member, &proposer, mailboxes, config.shards.into());
            // there is no admin API to take the other requests
            drop(quota_rounds::start(
                &proposer,
                node_state.clone(),
                to_probes.clone(),
            ));
            tokio::spawn(opened.run(stopped));
            anyhow::Ok((began, proposer))
        })?;
        Ok(Self {
            runtime,
            began,
            surroundings,
            shards,
            inboxes,
            to_probes,
            delays,
            is_delayed: false,
            slow_stores,
            store,
            writer,
            threads,
            pages_read: 0,
            copies,
            lease,
            proposer,
            node_state,
            opening: Opening::Joining(joining),
            _stop: stop,
        })
    }

    /// Ends the process as `kill -9` does.
    pub(super) fn kill(self) {
        if let Some(writer) = self.writer {
            writer.kill();
        }
        drop(self.shards);
        self.runtime.shutdown_background();
    }

    /// Whether the process has found out that another node adopted its rows.
    pub(super) fn is_refused(&self) -> bool {
        self.writer.as_ref().is_some_and(|writer| writer.is_refused)
    }

    /// Adds an entry to the list of bans, as the admin API does.
    pub(super) fn ban(&self, entry: &str) {
        for shard in &self.to_probes {
            let (reply_to, _) = futures_channel::oneshot::channel();
            shard.push(Probe::SetBan(entry.into(), true, reply_to));
        }
    }

    /// Tells the shards whether the store is full, as its writer does.
    pub(super) fn report_full(&self, is_full: bool) {
        for inbox in &self.inboxes {
            inbox.push(ToShard::Store(Answer::Full(is_full)));
        }
    }

    pub(super) fn scrub(&self) {
        if let (Some(store), Some(threads)) = (&self.store, self.threads) {
            store.scrub(threads, self.proposer.replication().cloned());
        }
    }

    pub(super) fn census(&self) -> Census {
        let mut census = Census::default();
        for (shard, _) in &self.shards {
            shard.add_to_census(&mut census);
        }
        census
    }

    /// Whether clients can connect.
    pub(super) const fn is_open(&self) -> bool {
        matches!(self.opening, Opening::Open)
    }

    /// Runs until the process is `age` old. While its disk `is_stalled`, the threads that use the disk get no turn.
    pub(super) fn turn(
        &mut self,
        age: Duration,
        now_ms: u64,
        is_stalled: bool,
        reaches: Reach<'_>,
        dice: &mut Dice,
    ) {
        let threads = self.threads.filter(|_| !is_stalled);
        let first_age = age.saturating_sub(threads.map_or(Duration::ZERO, |_| HALF_TURN));
        // the seed picks which of the process's threads runs first
        let count = self.shards.len() + 1;
        let first = dice.roll() as usize % count;
        for thread in (0..count).map(|offset| (first + offset) % count) {
            match self.shards.get_mut(thread) {
                Some((shard, probes)) => turn_shard(shard, probes),
                None => self.turn_cluster(first_age, reaches),
            }
            self.delays.turn(now_ms, self.is_delayed);
        }
        if let Some(threads) = threads {
            threads.turn(first_age, dice);
            threads.turn(age, dice);
            if threads.has_ended() {
                return;
            }
            self.runtime.block_on(run_until(self.began + age));
        }
        for (store, inbox) in self.slow_stores.iter().zip(&self.inboxes) {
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
        let is_fenced = self.writer.as_ref().is_some_and(SteppedWriter::is_fenced);
        if let Some(store) = self.store.as_mut().filter(|_| !is_fenced && !is_stalled) {
            self.pages_read += store.read_pages();
        }
        if let Some(writer) = &mut self.writer {
            writer.turn(now_ms);
        }
        self.open();
    }

    fn turn_cluster(&self, age: Duration, reaches: Reach<'_>) {
        let (now, replica) = (self.began + age, self.surroundings.replica());
        self.runtime.block_on(async {
            catch_up(now).await;
            if let Some(replica) = replica {
                replica.turn(reaches);
            }
            run_until(now).await;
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

fn turn_shard(shard: &mut Shard, probes: &mut Probes) {
    for _ in 0..TURNS_MAX {
        let waits = shard.arm();
        let polled = shard.poll_kernel(Some(Duration::ZERO));
        polled.expect("its epoll descriptor is open");
        shard.turn(probes);
        if waits && !shard.has_events() {
            return;
        }
    }
}

pub(super) fn core_settings(start: &Start<'_>, name: &str) -> anyhow::Result<CoreSettings> {
    let of_cluster = start
        .settings
        .cluster
        .as_ref()
        .context("it is of a cluster")?;
    let credentials = Credentials {
        secrets: vec!["a secret of simulated nodes".to_owned()],
        certificates: Some(start.shared.identity.clone()),
    };
    Ok(CoreSettings {
        gossip: address(start.number, GOSSIP_PORT),
        gossip_advertise: None,
        links: address(start.number, LINKS_PORT),
        links_advertise: None,
        bootstrap: if start.founds {
            Bootstrap::Force
        } else {
            Bootstrap::No
        },
        ..cluster::core_settings(of_cluster, name, start.directory, credentials)?
    })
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
