// SPDX-License-Identifier: Apache-2.0
//! Connects the replicated stores to the cluster thread: it shows them the tables, and holds the node back until its own
//! store may be used.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corqtt_port::departure::Departure;
use futures_util::future::{BoxFuture, try_join};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::time::{Instant, sleep, timeout};

use super::event::CoreEvent;
use super::handle::Proposer;
use super::records::RecordError;
use super::requests::REPLICA;
use super::shared::{RETRY, Shared, TRY_MAX};
use crate::entry::{Entry, NodeId};
use crate::machine::{Answer, Machine, NodeRow, Role};
use crate::raft::{Peers, RaftFailure, RaftNode, network};
use crate::replication::{MainRaft, Readiness, Replication, View};
use crate::tick::next_tick;

/// `cluster.replicas` of a new cluster with embedded stores.
pub const DEFAULT_REPLICAS: u8 = 3;
/// While views change, one is made this often. One is also made at once after a death or the change of a record.
const VIEW_PERIOD: Duration = Duration::from_millis(100);
/// Each view wakes all replicas. One that has not changed for `REST_AFTER` is therefore repeated only at the first check after
/// `REST_PERIOD`, and at each of the rare checks of a calm cluster.
const REST_AFTER: Duration = Duration::from_secs(2);
const REST_PERIOD: Duration = Duration::from_millis(900);

struct Links {
    raft: RaftNode,
    peers: Arc<Peers>,
    /// The CPUs of the process. A new thread would inherit the cluster thread's single one.
    cpus: Option<CpuSet>,
}

impl MainRaft for Links {
    fn propose(&self, entry: Entry) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // what a node decides without a majority must not wait in a log, and take effect when the majority is back
            if self.raft.confirmed_index(TRY_MAX).await.is_ok() {
                drop(self.raft.propose(&entry, TRY_MAX).await);
            }
        })
    }

    fn ask(
        &self,
        node: NodeId,
        mut request: Vec<Bytes>,
        is_background: bool,
    ) -> BoxFuture<'_, Option<Bytes>> {
        request.insert(0, network::head(REPLICA).into());
        Box::pin(async move {
            self.peers
                .link(node)?
                .request_bulk(request, is_background)
                .await
                .ok()
        })
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> io::Result<()> {
        if let Some(process) = corqtt_port::simulation::process() {
            process.spawn(task);
            return Ok(());
        }
        let cpus = self.cpus;
        let run = move || {
            if let Some(Err(error)) = cpus.map(|cpus| sched_setaffinity(None, &cpus)) {
                log::warn!(error:% = error; "a replica's thread has to share the cluster thread's CPU");
            }
            let mut builder = tokio::runtime::Builder::new_current_thread();
            let runtime = builder.enable_time().thread_name("replica-io").build();
            runtime
                .expect("only the driver for sockets can fail")
                .block_on(task);
        };
        corqtt_port::threads::spawn("replica", run).map(drop)
    }
}

/// Since when a condition has held for each member.
#[derive(Default)]
struct Since(BTreeMap<NodeId, Instant>);

impl Since {
    fn measure(&mut self, node: NodeId, holds: bool) -> Option<Duration> {
        if !holds {
            self.0.remove(&node);
        }
        holds.then(|| self.0.entry(node).or_insert_with(Instant::now).elapsed())
    }
}

impl Shared {
    pub(super) async fn serve_replicas(self: Arc<Self>, replication: Arc<Replication>) {
        let stopping = async {
            let mut reception = self.reception.subscribe();
            while !self.is_stopping() && reception.changed().await.is_ok() {}
            loop {
                if self.is_stopping() {
                    replication.check_stranded(self.is_member());
                }
                sleep(VIEW_PERIOD).await;
            }
        };
        let main: Arc<dyn MainRaft> = Arc::new(Links {
            raft: self.raft.clone(),
            peers: self.peers.clone(),
            cpus: sched_getaffinity(Some(rustix::process::getpid())).ok(),
        });
        let directories = [&replication.store_directory, &self.settings.directory];
        let serving = try_join(
            self.show_tables(&main, &replication),
            self.watch_disks(&*main, directories.map(Clone::clone)),
        );
        tokio::select! {
            biased;
            () = stopping => {}
            Err(error) = serving => {
                self.emit(CoreEvent::Out(format!("cannot start the thread that replicates the store: {error}")));
            }
        }
    }

    async fn show_tables(
        &self,
        main: &Arc<dyn MainRaft>,
        replication: &Replication,
    ) -> io::Result<()> {
        self.await_tables(|tables| tables.node(self.me)).await;
        // the tables of a restarted node are older than those that it has acted on
        let index = self.await_confirmed_index().await;
        self.await_applied(index).await;
        let (began, mut dead, mut unlinked) = (Instant::now(), Since::default(), Since::default());
        let version = |tables: &Machine| (tables.latest_record_version(), tables.last_death());
        let (mut last, mut changed_at, mut shown_at) = (None, began, began);
        let mut is_calm = false;
        loop {
            let shown = self.raft.look(version);
            if let Some(mut view) = self.raft.look(|tables| View::new(self.me, tables)) {
                // a node that is cut off must not blame the others when it returns
                let has_leader = self.working_leader().is_some();
                for since in [&mut dead, &mut unlinked] {
                    since
                        .0
                        .retain(|node, _| has_leader && view.nodes.contains_key(node));
                }
                for (&node, peer) in view.nodes.iter_mut().filter(|(node, _)| **node != self.me) {
                    peer.silence = self.silent_for(node, began, Instant::now());
                    peer.is_starting = self.is_starting(node, view.dead_node);
                    peer.dead_for = dead.measure(node, peer.row.is_dead).unwrap_or_default();
                    // the copies on a hung disk are as far out of reach as those behind a broken link
                    let is_away = self.peers.link(node).is_none()
                        || peer.row.is_dead && self.has_hung_disk(node);
                    peer.unlinked_for = unlinked.measure(node, is_away);
                }
                (view.is_stopping, view.is_leaving) = (self.is_stopping(), self.is_leaving());
                if last.as_ref() != Some(&view) {
                    (last, changed_at) = (Some(view.clone()), Instant::now());
                }
                if is_calm || changed_at.elapsed() < REST_AFTER || shown_at.elapsed() >= REST_PERIOD
                {
                    shown_at = Instant::now();
                    replication.update(main, view)?;
                }
            }
            let is_at_rest = changed_at.elapsed() >= REST_AFTER;
            let changed = self.await_tables(|tables| (version(tables) != shown).then_some(()));
            is_calm = tokio::select! {
                biased;
                changed = changed => match changed {
                    Some(()) => false,
                    None => return Ok(()),
                },
                is_calm = self.next_check(), if is_at_rest => is_calm,
                () = next_tick(VIEW_PERIOD), if !is_at_rest => false,
            };
        }
    }

    pub(super) async fn await_confirmed_index(&self) -> u64 {
        loop {
            match self.raft.confirmed_index(TRY_MAX).await {
                Ok(index) => return index,
                Err(_) => sleep(RETRY).await,
            }
        }
    }

    pub(super) fn is_leaving(&self) -> bool {
        let departure = self.reception.borrow().departure;
        departure == Some(Departure::Leaving) || self.is_stopping() && self.is_scaled_away()
    }

    /// Whether this node may begin an incarnation on its own store.
    pub(super) fn is_store_ready(&self) -> bool {
        self.settings
            .replication
            .as_ref()
            .is_none_or(|replication| {
                *replication.readiness().borrow() == Readiness::Ready
                    && !self.raft.look(|tables| tables.is_led_elsewhere(self.me))
            })
    }

    /// Waits until [`Self::is_store_ready`].
    ///
    /// # Errors
    /// A message for the operator, if the store is replicated and this process has no embedded store.
    pub(super) async fn await_store(&self) -> Result<(), String> {
        let Some(replication) = &self.settings.replication else {
            return match self.raft.look(|tables| tables.placement(self.me).0.replicas.is_empty()) {
                true => Ok(()),
                false => Err("its store is replicated, which this storage-way cannot do; start it with redb or fjall, and set cluster.replicas to 1 on all nodes before you change the store".to_owned()),
            };
        };
        let mut readiness = replication.readiness();
        while !self.is_store_ready() {
            // only a dead node's store can be led by a replica, which then gives it back
            let death = self.raft.look(|tables| {
                let (placement, _) = tables.placement(self.me);
                let leader = placement.replicas.get(&placement.leader);
                leader
                    .filter(|replica| replica.role == Role::Lost || replication.is_own_damaged)?;
                let incarnation = tables.node(self.me).filter(|row| !row.is_dead)?.boot?;
                Some(Entry::death(self.me, incarnation))
            });
            if let Some(death) = death {
                drop(self.raft.propose(&death, TRY_MAX).await);
            }
            drop(timeout(RETRY, readiness.changed()).await);
        }
        Ok(())
    }

    /// Sets `cluster.replicas` for a cluster that this node founds.
    pub(super) async fn begin_with_replicas(&self) {
        if let Some(replication) = &self.settings.replication {
            let replicas = replication.replicas.unwrap_or(DEFAULT_REPLICAS);
            let entry = self.raft.look(|tables| tables.replicas_entry(replicas));
            self.propose_until_committed(&entry).await;
        }
    }

    /// Makes the leader's `cluster.replicas` the cluster's, if the key is set.
    pub(super) async fn apply_replicas(&self) -> Result<(), RaftFailure> {
        let Some(replicas) = self
            .settings
            .replication
            .as_ref()
            .and_then(|own| own.replicas)
        else {
            return Ok(());
        };
        let entry = self.raft.look(|tables| {
            (tables.replicas() != replicas).then(|| tables.replicas_entry(replicas))
        });
        if let Some(entry) = entry {
            self.raft.propose_as_leader(&entry, TRY_MAX).await?;
            log::info!(replicas = replicas; "the leader's cluster.replicas applies from now on");
        }
        Ok(())
    }
}

impl Proposer {
    /// The replicas on this node; `None` without an embedded store.
    #[must_use]
    pub fn replication(&self) -> Option<&Arc<Replication>> {
        self.shared.settings.replication.as_ref()
    }

    /// Whether this node is a member that may not use its store yet.
    #[must_use]
    pub fn awaits_store(&self) -> bool {
        self.shared.is_member() && !self.shared.is_store_ready()
    }

    /// Whether a dead node's store has nothing left that is needed, so that its removal loses nothing.
    #[must_use]
    pub fn is_adopted(&self, node: NodeId) -> bool {
        self.with_tables(|tables| tables.is_finalised(node))
    }

    /// Whether the removal of a dead node would give up what its replicas can still save.
    #[must_use]
    pub fn awaits_adoption(&self, node: NodeId) -> bool {
        self.with_tables(|tables| tables.awaits_adoption(node))
    }

    /// Whether the running nodes have enough copies of a node's store to adopt it by themselves.
    #[must_use]
    pub fn is_adoptable(&self, node: NodeId) -> bool {
        self.with_tables(|tables| tables.is_adoptable_now(node))
    }

    /// The member with the last copy of a dead node's store, if that copy cannot prove that it is complete.
    #[must_use]
    pub fn last_copy(&self, node: NodeId) -> Option<NodeRow> {
        self.with_tables(|tables| tables.node(tables.last_copy(node)?.1))
    }

    /// Gives up all copies of a dead node's store but the [last](Self::last_copy), whose node then adopts it. Returns false
    /// if there is no such copy any more, or the node has returned.
    ///
    /// # Errors
    /// The cluster has not agreed. The error says whether it may still do so.
    pub async fn adopt_from_last_copy(&self, node: NodeId) -> Result<bool, RecordError> {
        let entry = self.with_tables(|tables| {
            let (mut placement, version) = tables.placement(node);
            placement.lead_alone(tables.last_copy(node)?.0);
            Some(placement.entry(node, version))
        });
        match entry {
            Some(entry) => Ok(self.propose_order(&entry).await?.answer == Answer::Done),
            None => Ok(false),
        }
    }

    /// If this node is leaving for good, waits until the other nodes' stores no longer count on its replicas.
    pub async fn hand_replicas_on(&self) {
        let is_needed = |tables: &Machine| {
            tables
                .nodes()
                .filter(|row| row.node != self.me() && !tables.is_finalised(row.node))
                .any(|row| {
                    let (placement, _) = tables.placement(row.node);
                    let mut copies = placement.replicas.values();
                    !placement.is_leaving && copies.any(|copy| copy.node == self.me())
                })
        };
        while self.shared.is_leaving()
            && self.shared.working_leader().is_some()
            && self.with_tables(is_needed)
        {
            sleep(VIEW_PERIOD).await;
        }
    }

    /// Whether a member has said within the last `dead-node-timeout` that it is starting, and is still waited for.
    pub fn is_starting(&self, node: NodeId) -> bool {
        (self.shared).is_starting(node, self.shared.timeouts().dead_node)
    }

    /// How long neither gossip nor a link has heard a member, counted from `since` at the earliest.
    pub(crate) fn silent_for(&self, node: NodeId, since: Instant) -> Duration {
        self.shared.silent_for(node, since, Instant::now())
    }
}
