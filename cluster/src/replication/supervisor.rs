// SPDX-License-Identifier: Apache-2.0
//! Keeps the replicas on this node as the placements say, and founds or dissolves the group of the node's own store.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use corqtt_port::files::files;
use corqtt_port::kernel;
use corqtt_port::locks::lock;
use corqtt_port::simulation::reached;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::follower::{FREE_BYTES_MIN, Incoming};
use super::log::ReplicaLog;
use super::replica::{Host, LocalReplica};
use super::status::Readiness;
use super::storage::{self, ReplicationSettings, create_directory, find_replica};
use super::task;
use super::view::{NodeView, View};
use super::writer::LogWriter;
use crate::entry::NodeId;
use crate::machine::{Placement, ReplicaId, Role};
use crate::threads::run_blocking;

/// Requests that may wait for one replica. Its leader sends one at a time, except around an election.
const REQUESTS_MAX: usize = 4;
/// How long a new node waits for a second copy of its store before it takes clients.
const SECOND_COPY_WITHIN: Duration = Duration::from_secs(3);
/// The pause after a log could not be created, opened or detached.
const RETRY: Duration = Duration::from_secs(5);
/// How often the damaged copies are counted.
const COUNT_PERIOD: Duration = Duration::from_secs(2);
/// How often a node says that it waits for its operator.
const REMINDER_PERIOD: Duration = Duration::from_secs(600);
/// How often the replicas are looked at while one of them is starting.
const STARTING_PERIOD: Duration = Duration::from_millis(10);

/// The open replicas of this node, and their queues of requests. Removing one stops it.
pub(super) type Registry = Mutex<BTreeMap<ReplicaId, (Weak<LocalReplica>, mpsc::Sender<Incoming>)>>;

/// A replica's thread.
struct Running {
    owner: NodeId,
    began: Instant,
    /// Closed when the replica has stopped or failed, and its files are closed.
    ended: oneshot::Receiver<()>,
}

impl Running {
    fn has_ended(&mut self) -> bool {
        self.ended.try_recv() != Err(oneshot::error::TryRecvError::Empty)
    }
}

pub(super) struct Supervisor {
    host: Host,
    settings: ReplicationSettings,
    registry: Arc<Registry>,
    readiness: watch::Sender<Readiness>,
    running: BTreeMap<ReplicaId, Running>,
    /// When this process created the primary's log, and whether a placement has listed it since.
    founded: Option<(Instant, bool)>,
    retry_at: Instant,
    proposal: JoinSet<()>,
    /// Directories may be left that no placement lists.
    has_garbage: bool,
    damaged_copies: Arc<AtomicUsize>,
    counted_at: Instant,
}

impl Supervisor {
    pub(super) fn new(
        host: Host,
        settings: ReplicationSettings,
        registry: Arc<Registry>,
        readiness: watch::Sender<Readiness>,
        damaged_copies: Arc<AtomicUsize>,
    ) -> Self {
        Self {
            host,
            settings,
            registry,
            readiness,
            running: BTreeMap::new(),
            founded: None,
            retry_at: Instant::now(),
            proposal: JoinSet::new(),
            has_garbage: true,
            damaged_copies,
            counted_at: Instant::now(),
        }
    }

    /// Runs until the views end, and then stops all replicas.
    pub(super) async fn run(mut self) {
        let mut views = self.host.views.clone();
        loop {
            let view = views.borrow_and_update().clone();
            self.keep_own(&view).await;
            let is_starting = self.keep_followers(&view);
            self.collect_garbage(&view).await;
            self.count_damaged();
            let is_starting = is_starting || *self.readiness.borrow() < Readiness::Ready;
            let pause = if is_starting { STARTING_PERIOD } else { RETRY };
            if let Ok(Err(_)) = timeout(pause, views.changed()).await {
                break;
            }
        }
        lock(&self.registry).clear();
        for id in Vec::from_iter(self.running.keys().copied()) {
            self.stop(id).await;
        }
    }

    fn count_damaged(&mut self) {
        if self.counted_at.elapsed() >= COUNT_PERIOD {
            self.counted_at = Instant::now();
            let replicas = storage::list(&self.settings.directory);
            let damaged = replicas
                .filter_map(|found| storage::replica_damage(&found.2))
                .count();
            let own = usize::from(self.settings.last_resort.is_some());
            self.damaged_copies.store(own + damaged, Ordering::Relaxed);
        }
    }

    async fn stop(&mut self, id: ReplicaId) {
        lock(&self.registry).remove(&id);
        if let Some(mut running) = self.running.remove(&id)
            && !running.has_ended()
        {
            drop(running.ended.await);
        }
        self.has_garbage = true;
    }

    /// Proposes a changed placement, unless another one is on its way. The change is found to be due again until it is made.
    fn change(&mut self, owner: &NodeView, change: impl FnOnce(&mut Placement)) {
        while self.proposal.try_join_next().is_some() {}
        let mut next = owner.placement.clone();
        change(&mut next);
        if next != owner.placement && self.proposal.is_empty() {
            let (main, entry) = (self.host.main.clone(), owner.entry(&next));
            self.proposal
                .spawn(async move { main.propose(entry).await });
        }
    }

    fn set_readiness(&self, readiness: Readiness) -> bool {
        self.readiness
            .send_if_modified(|now| std::mem::replace(now, readiness) != readiness)
    }

    async fn keep_own(&mut self, view: &View) {
        let own = view.own();
        let mut replicas = own.placement.replicas.values();
        if replicas.any(|copy| copy.votes() && view.is_member(copy.node)) {
            return self.keep_replicated(view);
        }
        if let Some(last_resort) = &self.settings.last_resort {
            if Instant::now() >= self.retry_at {
                reached("a damaged store has no copy left");
                log::error!(
                    "this node's store is damaged and has no copy, so the node takes no clients; {last_resort}"
                );
                self.retry_at = Instant::now() + REMINDER_PERIOD;
            }
            return;
        }
        if !own.placement.replicas.is_empty() {
            if self.proposal.is_empty() {
                reached("no copy of a store is left");
                log::error!(
                    "no copy of this node's store is left: it goes on with what its own disk has"
                );
            }
            return self.change(own, |next| next.replicas.clear());
        }
        let is_founding = view.replicas > 1 && matches!(self.founded, Some((_, false)));
        let outcome = match self.host.stores.writer() {
            Some(primary) if is_founding => {
                let (id, zone) = (primary.id(), self.settings.zone.as_ref().map(Into::into));
                return self.change(own, |next| {
                    next.set(id, view.me, Role::Voter);
                    next.lead_alone(id);
                    next.zone = zone;
                });
            }
            _ if Instant::now() < self.retry_at => return,
            Some(primary) => match self.merged_from(view, primary.id()) {
                Some(cluster) => self.give_up(cluster).await,
                None => self.dissolve(&primary).await,
            },
            None if view.replicas > 1 && !view.is_stopping => self.found(view).await,
            None => Ok(()),
        };
        if let Err(error) = &outcome {
            log::error!(error:% = error; "cannot apply cluster.replicas to this node's store, retrying; check its disk");
            (self.retry_at, self.has_garbage) = (Instant::now() + RETRY, true);
        }
        if self.host.stores.writer().is_none() && (view.replicas == 1 || outcome.is_err()) {
            self.set_readiness(Readiness::Ready);
        }
    }

    fn keep_replicated(&mut self, view: &View) {
        let (own, primary) = (view.own(), self.host.stores.writer());
        let placement = &own.placement;
        let listed = primary.as_ref().filter(|own| placement.votes(own.id()));
        if let Some(primary) = listed {
            if let Some((_, is_listed)) = &mut self.founded {
                *is_listed = true;
            }
            if !self.running.contains_key(&primary.id()) {
                let replica = LocalReplica::new(
                    self.host.clone(),
                    view.me,
                    PathBuf::new(),
                    primary.clone(),
                    None,
                );
                self.start(own, primary.id(), || Ok(replica));
            }
        } else if let Some(primary) = &primary {
            lock(&self.registry).remove(&primary.id());
        }
        let Some(primary) = listed.filter(|own| placement.is_writer(own.id())) else {
            if self.set_readiness(Readiness::Unconfirmed)
                | std::mem::take(&mut self.settings.was_replicated)
            {
                reached("a node starts with a stale or missing store");
                log::warn!(
                    "this node's store is stale or missing: it takes no clients until it has caught up with the other copies"
                );
            }
            return;
        };
        if primary.progress().borrow().leader.is_none() {
            return;
        }
        let replicas = placement.replicas.values();
        let has_second = replicas.filter(|copy| copy.role == Role::Voter).count() > 1;
        let is_new = self
            .founded
            .is_some_and(|(at, _)| at.elapsed() < SECOND_COPY_WITHIN);
        let waits = is_new
            && !has_second
            && view.nodes.len() > 1
            && *self.readiness.borrow() < Readiness::Ready;
        self.set_readiness(if waits {
            Readiness::Confirmed
        } else {
            Readiness::Ready
        });
        let zone = self.settings.zone.as_ref().map(Into::into);
        self.change(own, |next| {
            (next.zone, next.is_leaving) = (zone, view.is_leaving);
            if own.row.is_live {
                next.returns = 0;
            }
            if view.replicas == 1 {
                next.replicas.clear();
            }
        });
    }

    /// Gives the node's own store a log. Its commits then wait until a placement lists it.
    async fn found(&mut self, view: &View) -> io::Result<()> {
        let id = kernel::random()?.max(1);
        let directory = create_directory(
            &self.settings.directory,
            view.cluster,
            id,
            view.name_of(view.me),
        )?;
        let primary = LogWriter::new(id, ReplicaLog::create(&directory, Some(id))?);
        let (stores, writer) = (self.host.stores.clone(), primary.clone());
        run_blocking(move || stores.set_writer(Some(writer))).await?;
        primary.serve();
        self.founded = Some((Instant::now(), false));
        log::info!("this node's store is replicated from now on");
        Ok(())
    }

    /// Takes the log from a store that no placement lists, as with one replica or after a recovery.
    async fn dissolve(&mut self, primary: &LogWriter) -> io::Result<()> {
        self.stop(primary.id()).await;
        primary.update(|progress| (progress.is_dissolved, progress.lacks_room) = (true, false));
        self.founded = None;
        let stores = self.host.stores.clone();
        run_blocking(move || stores.set_writer(None)).await?;
        log::info!("this node's store is no longer replicated");
        find_replica(&self.settings.directory, primary.id())
            .map_or(Ok(()), |path| files().remove_dir_all(&path))
    }

    /// The former cluster of the node's own store, if a recovery has taken that store over from a copy.
    fn merged_from(&self, view: &View, primary: ReplicaId) -> Option<u64> {
        view.merged_from.filter(|former| {
            let mut replicas = storage::list(&self.settings.directory);
            replicas.any(|(cluster, id, _)| (cluster, id) == (*former, primary))
        })
    }

    /// The cluster has the store's messages already, and would get them twice.
    async fn give_up(&mut self, cluster: u64) -> io::Result<()> {
        // an embedded broker runs on for a moment
        self.retry_at = Instant::now() + RETRY;
        let stores = self.host.stores.clone();
        run_blocking(move || stores.give_up(cluster)).await
    }

    fn is_primary(&self, id: ReplicaId) -> bool {
        self.host.stores.writer().is_some_and(|own| own.id() == id)
    }

    /// Returns whether a new replica has yet to be reported as created.
    fn keep_followers(&mut self, view: &View) -> bool {
        let mut is_starting = false;
        for owner in view.nodes.values() {
            let replicas = owner.placement.replicas.iter();
            for (&id, copy) in
                replicas.filter(|(_, copy)| copy.node == view.me && copy.role != Role::Lost)
            {
                let open = lock(&self.registry)
                    .get(&id)
                    .and_then(|(weak, _)| weak.upgrade());
                let (is_open, damage) =
                    (open.is_some(), open.and_then(|open| open.engine_damage()));
                let is_useless = damage.is_some() && !stays_when_damaged(view, owner, id);
                is_starting |= copy.role == Role::New;
                match self.running.get_mut(&id).map(Running::has_ended) {
                    _ if self.is_primary(id) => {}
                    None => self.start_follower(view, owner, id, copy.role == Role::New),
                    Some(has_ended)
                        if (has_ended || is_useless) && self.may_give_up(view, owner, id) =>
                    {
                        if let Some(damage) =
                            damage.filter(|_| !owner.placement.is_primary(owner.row.node, id))
                        {
                            self.host.stores.report_damage(&owner.row.name, &damage);
                        }
                        reached("a node gives up a replica that has failed");
                        self.change(owner, |next| next.lose(id));
                    }
                    Some(true) => self
                        .running
                        .retain(|other, running| *other != id || running.began.elapsed() < RETRY),
                    Some(false) if copy.role == Role::New && is_open => {
                        self.change(owner, |next| next.set(id, copy.node, Role::Learner));
                    }
                    Some(false) => {}
                }
            }
        }
        is_starting
    }

    /// Whether a replica that has failed is gone, or can be spared. Otherwise it is opened again, since its fault may pass.
    fn may_give_up(&self, view: &View, owner: &NodeView, id: ReplicaId) -> bool {
        let placement = &owner.placement;
        let is_there = |node| node != view.me && view.is_linked(node);
        let writer = placement.replicas.get(&placement.writer);
        !placement.replicas[&id].votes()
            || placement.is_primary(owner.row.node, id)
            || writer.is_some_and(|copy| copy.votes() && is_there(copy.node))
            || placement.can_take_over(owner.row.node, is_there)
            || storage::is_missing(&self.settings.directory, id)
    }

    /// Only a new replica is ever created. An empty one under the id of a voter could elect a leader that lacks entries.
    fn start_follower(&mut self, view: &View, owner: &NodeView, id: ReplicaId, is_new: bool) {
        let (host, parent) = (self.host.clone(), self.settings.directory.clone());
        let (row, cluster) = (owner.row.clone(), view.cluster);
        self.start(owner, id, move || {
            if is_new {
                let directory = create_directory(&parent, cluster, id, &row.name)?;
                host.stores.create(&directory)?;
                ReplicaLog::create(&directory, None)?;
            }
            let directory = find_replica(&parent, id)
                .ok_or_else(|| io::Error::other("its directory is missing"))?;
            let engine = host.stores.open(&directory)?;
            let writer = LogWriter::new(id, ReplicaLog::open(&directory)?);
            Ok(LocalReplica::new(
                host,
                row.node,
                directory,
                writer,
                Some(engine),
            ))
        });
    }

    fn start(
        &mut self,
        owner: &NodeView,
        id: ReplicaId,
        open: impl FnOnce() -> io::Result<LocalReplica> + Send + 'static,
    ) {
        let ((ends, ended), (sender, requests)) = (oneshot::channel(), mpsc::channel(REQUESTS_MAX));
        let (registry, name) = (self.registry.clone(), owner.row.name.clone());
        let (stores, parent) = (self.host.stores.clone(), self.settings.directory.clone());
        lock(&registry).insert(id, (Weak::new(), sender));
        let run = async move {
            let _ends = ends;
            let failure = match open().map(Arc::new) {
                Ok(replica) => {
                    lock(&registry)
                        .entry(id)
                        .and_modify(|(weak, _)| *weak = Arc::downgrade(&replica));
                    task::run(&replica, requests).await;
                    replica.failure()
                }
                Err(error) => Some(error.to_string()),
            };
            let damage = find_replica(&parent, id).and_then(|path| storage::replica_damage(&path));
            if let Some(damage) = damage.filter(|_| failure.is_some()) {
                stores.report_damage(&name, &damage);
            } else if let Some(error) = failure {
                log::error!(node = name.as_str(), error = error.as_str(); "a copy of a store cannot be used: it is replaced if the other copies suffice, and tried again if not; check the disk");
            }
        };
        if let Err(error) = self.host.main.spawn(Box::pin(run)) {
            return log::error!(error:% = error; "cannot start the thread for a copy of a store, retrying");
        }
        let running = Running {
            owner: owner.row.node,
            began: Instant::now(),
            ended,
        };
        self.running.insert(id, running);
    }

    /// Stops and deletes the replicas that no placement lists. Those of an earlier cluster stay, for `corqtt store dump`,
    /// and damaged ones for a while.
    async fn collect_garbage(&mut self, view: &View) {
        let primary = self.host.stores.writer().as_ref().map(LogWriter::id);
        self.running.retain(|id, running| {
            if primary == Some(*id)
                || view
                    .nodes
                    .get(&running.owner)
                    .is_some_and(|owner| owner.placement.keeps(*id))
            {
                return true;
            }
            lock(&self.registry).remove(id);
            self.has_garbage = true;
            !running.has_ended()
        });
        if !std::mem::take(&mut self.has_garbage) {
            return;
        }
        for (cluster, id, path) in storage::list(&self.settings.directory) {
            let is_used = primary == Some(id)
                || self.running.contains_key(&id)
                || view.nodes.values().any(|owner| owner.placement.keeps(id));
            if cluster != view.cluster.get() || is_used {
                continue;
            }
            if is_kept_aside(view, id, &path) {
                self.has_garbage = true;
            } else if let Err(error) = run_blocking(move || files().remove_dir_all(&path)).await {
                log::warn!(error:% = error; "cannot delete a copy of a store that is no longer needed; the next start tries again");
            }
        }
        if self.running.is_empty() {
            // this succeeds only if the directory is empty
            let _ = files().remove_dir(&self.settings.directory);
        }
    }
}

/// A damaged leader hands its store over by itself. A primary without another voter cannot, and would keep its owner from
/// going on with a repaired store.
fn stays_when_damaged(view: &View, owner: &NodeView, id: ReplicaId) -> bool {
    let placement = &owner.placement;
    placement.leader == id
        && (!placement.is_primary(owner.row.node, id)
            || placement.has_other_voter(id, |node| view.is_member(node)))
}

/// Whether a replica that no placement lists is damaged, and its store has too few voters to do without what is left of it. It
/// goes earlier only if its successor here, which an intact copy fills, needs the room.
fn is_kept_aside(view: &View, id: ReplicaId, path: &Path) -> bool {
    let is_its = |owner: &&NodeView| {
        path.ends_with(storage::directory_name(view.cluster, id, &owner.row.name))
    };
    let Some(owner) = view
        .nodes
        .values()
        .find(is_its)
        .filter(|owner| !owner.is_finalised)
    else {
        return false;
    };
    let replicas = || owner.placement.replicas.values();
    let voters = replicas().filter(|copy| copy.role == Role::Voter).count();
    let is_filling = replicas().any(|copy| copy.node == view.me && !copy.is_counted());
    let is_in_the_way = is_filling
        && files()
            .free_bytes(path)
            .is_some_and(|free| free < 2 * FREE_BYTES_MIN);
    voters < view.replicas.min(view.nodes.len())
        && !is_in_the_way
        && storage::replica_damage(path).is_some()
}
