// SPDX-License-Identifier: Apache-2.0
//! The handle through which the rest of the node uses its replicas.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use corqtt_port::integrity::Scan;
use corqtt_port::locks::lock;
use corqtt_port::orphan::OrphanedStore;
use futures_util::future::join_all;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::protocol::{self, NODE};
use super::replica::{Follower, Host, LocalReplica};
use super::status::{Readiness, Report, Reports, StoreStatus};
use super::storage::{LocalStores, ReplicationSettings};
use super::supervisor::{Registry, Supervisor};
use super::view::{MainRaft, View};
use super::writer::LogWriter;
use crate::entry::NodeId;
use crate::raft::wire::written;

/// How long another node may take to report on the stores that it leads.
const REPORT_MAX: Duration = Duration::from_secs(1);

/// Replicates a node's store to other nodes, and keeps replicas of theirs. See [`crate::CoreSettings::replication`].
#[derive(derive_more::Debug)]
#[debug("Replication {{ .. }}")]
pub struct Replication {
    stores: Arc<dyn LocalStores>,
    /// `cluster.replicas`, if it is set.
    pub(crate) replicas: Option<u8>,
    /// The directory of the node's own store, which holds that of the replicas.
    pub(crate) store_directory: PathBuf,
    damaged_copies: Arc<AtomicUsize>,
    /// Whether this process has started without its store, because that is damaged.
    pub(crate) is_own_damaged: bool,
    /// Taken by the first view.
    settings: Mutex<Option<ReplicationSettings>>,
    started: Mutex<Option<Started>>,
    registry: Arc<Registry>,
    readiness: watch::Sender<Readiness>,
}

struct Started {
    main: Arc<dyn MainRaft>,
    views: watch::Sender<Arc<View>>,
    ended: oneshot::Receiver<()>,
}

impl Replication {
    /// Nothing runs until the node has caught up with its cluster.
    #[must_use]
    pub fn new(settings: ReplicationSettings, stores: Arc<dyn LocalStores>) -> Arc<Self> {
        let readiness = if settings.was_replicated {
            Readiness::Unconfirmed
        } else {
            Readiness::Confirmed
        };
        Arc::new(Self {
            stores,
            replicas: settings.replicas,
            store_directory: settings
                .directory
                .parent()
                .map(Into::into)
                .unwrap_or_default(),
            damaged_copies: Arc::new(usize::from(settings.last_resort.is_some()).into()),
            is_own_damaged: settings.last_resort.is_some(),
            settings: Mutex::new(Some(settings)),
            started: Mutex::default(),
            registry: Arc::default(),
            readiness: watch::Sender::new(readiness),
        })
    }

    pub(crate) fn readiness(&self) -> watch::Receiver<Readiness> {
        self.readiness.subscribe()
    }

    /// Passes a view to the replicas. The first one starts them.
    pub(crate) fn update(&self, main: &Arc<dyn MainRaft>, view: View) -> io::Result<()> {
        let mut started = lock(&self.started);
        if let Some(started) = &*started {
            started.views.send_replace(Arc::new(view));
        } else if let Some(settings) = lock(&self.settings).take() {
            let (views, (ends, ended)) = (watch::Sender::new(Arc::new(view)), oneshot::channel());
            let host = Host {
                main: main.clone(),
                stores: self.stores.clone(),
                views: views.subscribe(),
            };
            let supervisor = Supervisor::new(
                host,
                settings,
                self.registry.clone(),
                self.readiness.clone(),
                self.damaged_copies.clone(),
            );
            main.spawn(Box::pin(async move {
                supervisor.run().await;
                drop(ends);
            }))?;
            *started = Some(Started {
                main: main.clone(),
                views,
                ended,
            });
        }
        Ok(())
    }

    /// For a node that is stopping: tells its store whether it is still worth waiting for a majority.
    pub(crate) fn check_stranded(&self, is_member: bool) {
        if let Some(writer) = self.stores.writer() {
            let reaches_majority = |replica: Arc<LocalReplica>| replica.reaches_majority();
            let is_stranded = !is_member || !self.replica(&writer).is_some_and(reaches_majority);
            writer.update(|progress| progress.is_stranded = is_stranded);
        }
    }

    fn replica(&self, writer: &LogWriter) -> Option<Arc<LocalReplica>> {
        lock(&self.registry).get(&writer.id())?.0.upgrade()
    }

    /// Stops all replicas.
    pub(crate) async fn stop(&self) {
        self.check_stranded(false);
        let ended = lock(&self.started).take().map(|started| started.ended);
        if let Some(ended) = ended {
            drop(ended.await);
        }
    }

    /// Answers the request of another node. `None`: it is malformed, or this node has no such replica open.
    pub(crate) async fn answer(&self, request: Bytes) -> Option<Vec<u8>> {
        let to = protocol::receiver(&request)?;
        if to == NODE {
            return Some(written(&self.reports()));
        }
        let (reply, response) = oneshot::channel();
        lock(&self.registry)
            .get(&to)?
            .1
            .try_send((request, reply))
            .ok()?;
        Some(written(&response.await.ok()?))
    }

    /// The replicas that this node leads.
    pub(super) fn led_replicas(&self) -> Vec<Arc<LocalReplica>> {
        let registry = lock(&self.registry);
        let open = registry.values().filter_map(|(weak, _)| weak.upgrade());
        open.filter(|replica| replica.leads()).collect()
    }

    /// Whether this node may write to the store of `owner` now.
    pub(crate) fn leads(&self, owner: NodeId) -> bool {
        self.led_replicas()
            .iter()
            .any(|replica| replica.owner == owner)
    }

    /// Opens the store of a dead node that this node leads. Blocks.
    pub(crate) fn adopt(&self, owner: NodeId, name: &str) -> io::Result<Box<dyn OrphanedStore>> {
        let replica = self
            .led_replicas()
            .into_iter()
            .find(|replica| replica.owner == owner);
        let found =
            replica.and_then(|replica| Some((replica.engine.clone()?, replica.writer.clone())));
        let (engine, writer) =
            found.ok_or_else(|| io::Error::other("this node no longer leads the store"))?;
        engine.adopt(writer.for_adopter().map_err(io::Error::other)?, name)
    }

    /// How long ago this node's copy of a store last had all commits. `None` if it has not since this process began.
    #[must_use]
    pub fn copy_age(&self, owner: NodeId) -> Option<Duration> {
        let registry = lock(&self.registry);
        let mut replicas = registry.values().filter_map(|(weak, _)| weak.upgrade());
        let current_at = replicas
            .find(|replica| replica.owner == owner)?
            .following()
            .current_at;
        current_at.map(|at| at.elapsed())
    }

    /// Whether the node's own store has a log.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.stores.writer().is_some()
    }

    /// Reads the logs of all replicas on this node, and the engines of its followers. A damaged one is then replaced. Blocks.
    ///
    /// # Errors
    /// When a file cannot be read for another reason.
    pub fn verify(&self, scan: &mut Scan) -> io::Result<()> {
        let open = Vec::from_iter(lock(&self.registry).values().map(|entry| entry.0.clone()));
        for replica in open {
            let parts = replica
                .upgrade()
                .map(|open| (open.writer.log().clone(), open.engine.clone()));
            let Some((log, engine)) = parts else { continue };
            let verified = log.verify(scan);
            match verified.and_then(|()| engine.map_or(Ok(()), |engine| engine.verify(scan))) {
                Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// How many damaged copies this node has, including its own store.
    #[must_use]
    pub fn damaged_copies(&self) -> usize {
        self.damaged_copies.load(Ordering::Relaxed)
    }

    fn reports(&self) -> Reports {
        let mut reports = Reports::new();
        for replica in self.led_replicas() {
            let own = Follower {
                is_current: true,
                ..Follower::default()
            };
            let followers = replica.followers();
            for (id, peer) in followers.iter().chain([(&replica.id(), &own)]) {
                let report = Report {
                    lag_bytes: peer.lag_bytes,
                    is_current: peer.is_current,
                    is_full: peer.is_full,
                };
                reports.insert(*id, report);
            }
        }
        reports
    }

    fn view(&self) -> Option<(Arc<View>, Arc<dyn MainRaft>)> {
        lock(&self.started)
            .as_ref()
            .map(|started| (started.views.borrow().clone(), started.main.clone()))
    }

    /// The stores that this node is to write to: its own, and those that it adopts.
    #[must_use]
    pub fn local_status(&self) -> Vec<StoreStatus> {
        let Some((view, _)) = self.view() else {
            return Vec::new();
        };
        let reports = self.reports();
        let led = view
            .nodes
            .values()
            .filter(|owner| owner.placement.leading_node().unwrap_or(owner.row.node) == view.me);
        led.map(|owner| StoreStatus::new(&view, owner, &reports))
            .collect()
    }

    /// The stores of all members, as their leaders report them. Empty until this node has caught up with its cluster.
    pub async fn status(&self) -> Vec<StoreStatus> {
        let Some((view, main)) = self.view() else {
            return Vec::new();
        };
        let leads = |node: &&NodeId| {
            view.nodes
                .values()
                .any(|owner| owner.placement.leading_node() == Some(**node))
        };
        let others = view
            .nodes
            .keys()
            .filter(|node| **node != view.me)
            .filter(leads);
        let ask = |node: &NodeId| {
            timeout(
                REPORT_MAX,
                main.ask(*node, vec![written(&NODE).into()], false),
            )
        };
        let asking: Vec<_> = others.map(ask).collect();
        let mut reports = self.reports();
        for answer in join_all(asking).await.into_iter().flatten().flatten() {
            reports.extend(postcard::from_bytes::<Reports>(&answer).unwrap_or_default());
        }
        let mut stores: Vec<_> = view
            .nodes
            .values()
            .map(|owner| StoreStatus::new(&view, owner, &reports))
            .collect();
        stores.sort_by(|one, other| one.node.cmp(&other.node));
        stores
    }
}
