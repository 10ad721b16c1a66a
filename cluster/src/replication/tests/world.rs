// SPDX-License-Identifier: Apache-2.0
//! Nodes with the real replication and openraft, on one runtime with paused time. One [`Machine`] stands for the main Raft.
//!
//! Only the store of the first node is written to.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use corqtt_port::doubles::Dice;
use corqtt_port::locks::lock;
use futures_util::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::disk::{Disk, Engine, Rows};
use crate::entry::{self, Entry, Incarnation, NodeId, Timeouts};
use crate::machine::{Answer, Machine, Placement, ReplicaId, Role};
use crate::replication::{
    LocalStores, LogWriter, MainRaft, Readiness, ReplicaLog, Replication, ReplicationSettings,
    View, WriteError, find_replica, find_returned,
};
use crate::testing::Directory;

pub(super) const OWNER: usize = 0;
const TICK: Duration = Duration::from_millis(100);
const DEAD_NODE: Duration = Duration::from_secs(3);

pub(super) fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1).expect("not 0")
}

pub(super) struct Shared {
    pub(super) tables: Machine,
    pub(super) dice: Dice,
    /// Nodes that do not reach the main Raft, and pairs of nodes without a link.
    pub(super) cut_off: BTreeSet<NodeId>,
    pub(super) unlinked: BTreeSet<(NodeId, NodeId)>,
    /// Whoever may write to the store does so all the time.
    pub(super) is_busy: bool,
    /// The pause between two such commits, and the longest delay of a request or an answer (ms).
    pub(super) pause: Duration,
    pub(super) delay_ms: u64,
    /// How many requests each node has had from the first one.
    pub(super) asked: BTreeMap<NodeId, usize>,
    pub(super) allows_restarts: bool,
    pub(super) acknowledged: Rows,
    pub(super) after_proposal: fn(&mut Self),
    running: BTreeMap<NodeId, Arc<Replication>>,
}

impl Shared {
    pub(super) fn apply(&mut self, entry: Entry) -> Answer {
        self.tables.apply(self.tables.applied() + 1, entry)
    }

    fn is_linked(&self, one: NodeId, other: NodeId) -> bool {
        [(one, other), (other, one)]
            .iter()
            .all(|pair| self.running.contains_key(&pair.0) && !self.unlinked.contains(pair))
    }

    fn is_heard(&self, node: NodeId) -> bool {
        self.running.contains_key(&node) && !self.cut_off.contains(&node)
    }

    pub(super) fn declare_dead(&mut self, node: NodeId) {
        if let Some(boot) = self.tables.node(node).and_then(|row| row.boot) {
            self.apply(Entry::NodeDead { node, boot });
        }
    }

    pub(super) fn announce(&mut self, node: NodeId) -> Answer {
        let rows = entry::Rows::Series {
            part: 0,
            is_last: true,
            sessions: Vec::new(),
            deltas: Vec::new(),
        };
        let boot = Incarnation(self.tables.applied());
        self.apply(Entry::Rows { node, boot, rows })
    }
}

/// The tasks that stand for the replicas' threads. A panic in one would end a broker, so it fails the test.
type Tasks = Arc<Mutex<JoinSet<()>>>;

struct Links(NodeId, Arc<Mutex<Shared>>, Tasks);

impl Links {
    async fn delay(&self) {
        let limit = lock(&self.1).delay_ms;
        let delay = lock(&self.1).dice.roll() % (limit + 1);
        sleep(Duration::from_millis(delay)).await;
    }
}

impl MainRaft for Links {
    fn propose(&self, entry: Entry) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.delay().await;
            let mut shared = lock(&self.1);
            if shared.is_heard(self.0) {
                shared.apply(entry);
                (shared.after_proposal)(&mut shared);
            }
        })
    }

    fn ask(&self, node: NodeId, request: Vec<Bytes>, _: bool) -> BoxFuture<'_, Option<Bytes>> {
        let peer = move || {
            let shared = lock(&self.1);
            shared
                .is_linked(self.0, node)
                .then(|| shared.running[&node].clone())
        };
        Box::pin(async move {
            *lock(&self.1).asked.entry(node).or_default() += usize::from(self.0 == id(OWNER));
            self.delay().await;
            let answer = peer()?.answer(request.concat().into()).await;
            self.delay().await;
            peer().and(answer).map(Into::into)
        })
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> io::Result<()> {
        lock(&self.2).spawn(task);
        Ok(())
    }
}

pub(super) struct Node {
    pub(super) disk: Arc<Disk>,
    pub(super) directory: PathBuf,
    pub(super) zone: Option<String>,
    pub(super) is_leaving: bool,
    /// The id of the primary's log, while the node is down.
    primary: Option<ReplicaId>,
    heard_at: Instant,
    live_at: Instant,
    linked_at: BTreeMap<NodeId, Instant>,
    writing: JoinSet<()>,
}

pub(super) struct World {
    shared: Arc<Mutex<Shared>>,
    tasks: Tasks,
    pub(super) nodes: Vec<Node>,
    directory: Directory,
}

/// Runs `test` on so many nodes, once all stores have their copies.
pub(super) fn run(nodes: usize, seed: u64, test: impl AsyncFnOnce(&mut World)) {
    let mut shared = Shared {
        tables: Machine::new(id(99)),
        dice: Dice::new(seed),
        cut_off: BTreeSet::new(),
        unlinked: BTreeSet::new(),
        is_busy: true,
        pause: TICK / 5,
        delay_ms: 9,
        asked: BTreeMap::new(),
        allows_restarts: true,
        after_proposal: |_| (),
        acknowledged: Rows::new(),
        running: BTreeMap::new(),
    };
    let timeouts = Timeouts {
        dead_node: DEAD_NODE,
        lease: DEAD_NODE / 3,
    };
    shared.apply(Entry::Founded {
        cluster: NonZeroU64::MIN,
        timeouts,
    });
    shared.apply(shared.tables.replicas_entry(3));
    let mut world = World {
        shared: Arc::new(Mutex::new(shared)),
        tasks: Tasks::default(),
        nodes: Vec::new(),
        directory: Directory::new(),
    };
    crate::testing::run(async {
        tokio::time::pause();
        (0..nodes).for_each(|_| world.add(None));
        world.await_copies().await;
        test(&mut world).await;
    });
    world.shared().running.clear();
}

impl World {
    pub(super) fn shared(&self) -> MutexGuard<'_, Shared> {
        lock(&self.shared)
    }

    pub(super) fn placement(&self) -> Placement {
        self.shared().tables.placement(id(OWNER)).0
    }

    pub(super) fn replica_on(&self, node: usize) -> Option<ReplicaId> {
        self.placement()
            .replicas
            .iter()
            .find(|(_, copy)| copy.node == id(node))
            .map(|(id, _)| *id)
    }

    /// Names the replica on `node` as the store's leader.
    pub(super) fn name(&self, node: usize) -> Answer {
        let (mut placement, version) = self.shared().tables.placement(id(OWNER));
        placement.name(self.replica_on(node).expect("a replica"));
        self.shared().apply(placement.entry(id(OWNER), version))
    }

    pub(super) fn replication(&self, node: usize) -> Option<Arc<Replication>> {
        self.shared().running.get(&id(node)).cloned()
    }

    pub(super) fn add(&mut self, zone: Option<&str>) {
        let node = self.nodes.len();
        self.shared().apply(Entry::Joined {
            node: id(node),
            name: node.to_string().into(),
        });
        self.nodes.push(Node {
            disk: Arc::default(),
            directory: self.directory.path().join(node.to_string()),
            zone: zone.map(Into::into),
            is_leaving: false,
            primary: None,
            heard_at: Instant::now(),
            live_at: Instant::now(),
            linked_at: BTreeMap::new(),
            writing: JoinSet::new(),
        });
        self.start(node);
    }

    /// Starts a node that is down, in the way of a broker.
    pub(super) fn start(&mut self, at: usize) {
        if self.replication(at).is_some() {
            return;
        }
        let node = &mut self.nodes[at];
        let disk = node.disk.clone();
        disk.lose_unsynced();
        disk.wants_restart.store(false, Ordering::Relaxed);
        if let Some((id, directory, note)) = find_returned(&node.directory) {
            *lock(&disk.own) = lock(&disk.followers).remove(&directory).expect("an engine");
            node.primary = Some(id);
            std::fs::remove_file(note).expect("a note");
        }
        *lock(&disk.writer) = node.primary.map(|id| {
            let log = ReplicaLog::open(&find_replica(&node.directory, id).expect("a directory"))
                .expect("a log");
            let mut writer = LogWriter::new(id, log.clone());
            disk.own()
                .catch_up(&log, log.last_index())
                .expect("the log's tail");
            let entry = writer.append_locally(disk.own().push(0).1).expect("room");
            disk.own()
                .catch_up(&log, entry.index())
                .expect("that entry");
            writer.serve();
            writer
        });
        let settings = ReplicationSettings {
            last_resort: None,
            directory: node.directory.clone(),
            replicas: None,
            zone: node.zone.clone(),
            was_replicated: node.primary.is_some(),
        };
        let replication = Replication::new(settings, disk.clone());
        node.linked_at.clear();
        node.writing
            .spawn(keep_writing(self.shared.clone(), replication.clone(), disk));
        self.shared().running.insert(id(at), replication);
    }

    /// Cuts a node's power.
    pub(super) async fn kill(&mut self, at: usize) {
        let Some(replication) = self.shared().running.remove(&id(at)) else {
            return;
        };
        let node = &mut self.nodes[at];
        node.writing.shutdown().await;
        replication.stop().await;
        node.primary = lock(&node.disk.writer).take().map(|writer| writer.id());
    }

    /// Kills a node and deletes its stores. It stays the same member.
    pub(super) async fn wipe(&mut self, at: usize) {
        self.kill(at).await;
        let node = &mut self.nodes[at];
        (node.disk, node.primary) = Default::default();
        std::fs::remove_dir_all(&node.directory).expect("a directory");
    }

    pub(super) fn unlink(&self, one: usize, others: impl IntoIterator<Item = usize>) {
        self.shared()
            .unlinked
            .extend(others.into_iter().map(|other| (id(one), id(other))));
    }

    /// Does what the cluster threads would: declares deaths, announces nodes, and makes views.
    async fn tick(&mut self) {
        sleep(TICK).await;
        while let Some(ended) = lock(&self.tasks).try_join_next() {
            ended.expect("no replica panics");
        }
        for at in 0..self.nodes.len() {
            if let Some(Err(failed)) = self.nodes[at].writing.try_join_next() {
                std::panic::resume_unwind(failed.into_panic());
            }
            if self.nodes[at].disk.wants_restart.load(Ordering::Relaxed)
                && self.shared().allows_restarts
                && self.replication(at).is_some()
            {
                self.kill(at).await;
                self.start(at);
            }
            self.tend(at);
        }
    }

    fn tend(&mut self, at: usize) {
        let (mut shared, me, now) = (lock(&self.shared), id(at), Instant::now());
        let Some(mut view) = View::new(me, &shared.tables) else {
            return;
        };
        let (own, node) = (view.own().clone(), &mut self.nodes[at]);
        if own.row.is_live {
            node.live_at = now;
        }
        if !shared.is_heard(me) {
            node.linked_at.clear();
            if now >= node.heard_at + DEAD_NODE {
                shared.declare_dead(me);
            }
            return;
        }
        (node.heard_at, view.is_leaving) = (now, node.is_leaving);
        let replication = shared.running[&me].clone();
        if own
            .placement
            .replicas
            .get(&own.placement.leader)
            .is_some_and(|copy| copy.role == Role::Lost)
        {
            shared.declare_dead(me);
        } else if !own.row.is_live && *replication.readiness().borrow() == Readiness::Ready {
            shared.announce(me);
        }
        for (other, peer) in view.nodes.iter_mut().filter(|(other, _)| **other != me) {
            let linked_at = self.nodes[at].linked_at.entry(*other).or_insert(now);
            match shared.is_linked(me, *other) {
                true => *linked_at = now,
                false => peer.unlinked_for = Some(now - *linked_at),
            }
            peer.silence = peer.unlinked_for.unwrap_or_default();
            peer.dead_for = now - self.nodes[other.0.get() as usize - 1].live_at;
        }
        // a node's tables lag now and then
        if !shared.dice.roll().is_multiple_of(4) {
            let main: Arc<dyn MainRaft> =
                Arc::new(Links(me, self.shared.clone(), self.tasks.clone()));
            replication.update(&main, view).expect("a task");
        }
    }

    pub(super) async fn pass(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.tick().await;
        }
    }

    pub(super) async fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(200);
        while !holds(self) {
            assert!(
                Instant::now() < deadline,
                "it did not happen that {what}: {:?}",
                View::new(id(OWNER), &self.shared().tables)
            );
            self.tick().await;
        }
    }

    pub(super) fn commits(&self) -> usize {
        self.shared().acknowledged.len()
    }

    pub(super) async fn await_commits(&mut self, count: usize) {
        let wanted = self.commits() + count;
        self.until("commits go on", |world| world.commits() >= wanted)
            .await;
    }

    /// Waits until every running node is live, and leads its store with three current voters.
    pub(super) async fn await_copies(&mut self) {
        self.until("all stores are complete", |world| {
            let shared = world.shared();
            shared.running.iter().all(|(node, replication)| {
                let (placement, _) = shared.tables.placement(*node);
                let roles = placement.replicas.values().map(|copy| copy.role);
                shared.tables.node(*node).is_some_and(|row| row.is_live)
                    && roles.eq([Role::Voter; 3])
                    && replication.leads(*node)
                    && replication
                        .local_status()
                        .iter()
                        .all(|store| store.survives_loss)
            })
        })
        .await;
    }

    /// Ends all faults, and checks that all copies of the store become equal, with every acknowledged commit.
    pub(super) async fn assert_whole(&mut self) {
        for at in 0..self.nodes.len() {
            self.nodes[at].disk.is_full.store(false, Ordering::Relaxed);
            self.start(at);
        }
        self.shared().cut_off.clear();
        self.shared().unlinked.clear();
        self.shared().is_busy = true;
        self.pass(10).await;
        self.await_copies().await;
        self.await_commits(1).await;
        self.shared().is_busy = false;
        self.until("the copies are equal", |world| {
            let copy = |at: usize| {
                let directory = find_replica(&world.nodes[at].directory, world.replica_on(at)?)?;
                Some(
                    lock(&world.nodes[at].disk.followers)
                        .get(&directory)?
                        .rows(),
                )
            };
            (1..world.nodes.len())
                .filter_map(copy)
                .eq(vec![world.nodes[OWNER].disk.own().rows(); 2])
        })
        .await;
        let (rows, mut shared) = (self.nodes[OWNER].disk.own().rows(), self.shared());
        assert!(
            shared
                .acknowledged
                .iter()
                .all(|(at, value)| rows.get(at) == Some(value))
        );
        shared.is_busy = true;
    }
}

/// Writes to the store whenever this node leads it, as its owner or its adopter.
async fn keep_writing(shared: Arc<Mutex<Shared>>, replication: Arc<Replication>, disk: Arc<Disk>) {
    loop {
        let pause = lock(&shared).pause;
        sleep(pause).await;
        let led = replication
            .led_replicas()
            .into_iter()
            .find(|replica| replica.owner == id(OWNER));
        let Some(replica) = led.filter(|_| lock(&shared).is_busy) else {
            continue;
        };
        let is_owner = disk
            .writer()
            .is_some_and(|writer| writer.id() == replica.id());
        let engine = if is_owner {
            disk.own()
        } else {
            lock(&disk.followers)[&replica.directory].clone()
        };
        let value = lock(&shared).dice.roll();
        let committing = commit(&replica.writer, &engine, is_owner, value);
        if let Ok(Ok(at)) = tokio::time::timeout(2 * DEAD_NODE, committing).await {
            assert_eq!(
                lock(&shared).acknowledged.insert(at, value),
                None,
                "commit {at} was lost"
            );
        }
    }
}

async fn commit(
    writer: &LogWriter,
    engine: &Engine,
    is_owner: bool,
    value: u64,
) -> Result<u64, WriteError> {
    let mut writer = writer.caught_up().await?;
    engine
        .catch_up(writer.log(), writer.first_read_index())
        .map_err(WriteError::Log)?;
    let (at, rows) = engine.push(value);
    let entry = writer.append(writer.leader().await?, rows).await?;
    if is_owner {
        engine
            .catch_up(writer.log(), entry.index())
            .map_err(WriteError::Log)?;
    }
    writer.committed(entry).await.map(|()| at)
}
