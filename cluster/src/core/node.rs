// SPDX-License-Identifier: Apache-2.0
//! One node's life in its cluster: opens sockets and Raft, runs the cluster's tasks, and shuts them down.
//!
//! The simulation runs this code on its own runtime, without a cluster thread.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use corqtt_port::locks::lock;
use corqtt_quic::{Endpoint, Identity};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::accept::{self, Answering};
use super::admin::Admin;
use super::announce::{Announcer, Pushed};
use super::broken_links::BrokenLinks;
use super::callers::Callers;
use super::detector::Detector;
use super::event::{CoreEvent, OnEvent, OwnRows, Provide};
use super::handle::Proposer;
use super::hello::Hello;
use super::local_node::LocalNode;
use super::metrics::{LinkTotals, Statistics};
use super::recovery;
use super::settings::{Bootstrap, CoreError, CoreSettings, failed};
use super::shared::{Shared, ToSettle};
use super::starts::StartNotices;
use super::strangers::{Door, Strangers};
use super::surroundings::{OnApplied, Presence, Surroundings};
use crate::carrier::Carrier;
use crate::entry::{Entry, Incarnation};
use crate::gossip::{Event, NodeMetadata, Settings as GossipSettings};
use crate::lease::Lease;
use crate::level::ProtocolLevel;
use crate::machine::Output;
use crate::raft::{Applied, Batcher, Peers};

/// How many peers that have dialled this node may wait to be dialled back. Further ones wait for room.
const CALLED_MAX: usize = 64;
/// The time limit for each of four steps of a stopping node: announcing its last deltas, proposing its own death, stopping
/// its replicas, and closing its links.
const GOODBYE_MAX: Duration = Duration::from_secs(2);
/// How long a stopping node waits for the last deltas of its shards.
const LAST_DELTAS_WAIT: Duration = Duration::from_millis(20);

/// The link endpoint and gossip, which present this node's credentials to peers. Both are dropped with the cluster thread.
#[derive(Debug)]
pub(super) struct Ends {
    pub(super) endpoint: Weak<Endpoint>,
    pub(super) gossip: Weak<dyn Presence>,
}

/// What becomes of a node's membership when it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// The node stays a member, and is expected back.
    Stays,
    /// The node leaves for good, if there are other members, they agree within this time, and it holds no session. Otherwise
    /// it stays a member and logs why.
    Leaves(Duration),
}

/// A node whose sockets are bound and whose Raft is open, ready for [`Self::run`].
#[derive(derive_more::Debug)]
#[debug("Opened {{ .. }}")]
pub struct Opened {
    shared: Arc<Shared>,
    carrier: Arc<dyn Carrier>,
    endpoint: Arc<Endpoint>,
    gossip: Arc<dyn Presence>,
    events: mpsc::Receiver<Event>,
    local_node: LocalNode,
    died: watch::Receiver<Incarnation>,
    provide: Provide,
    pushed: mpsc::UnboundedSender<Pushed>,
    deltas: mpsc::UnboundedReceiver<Pushed>,
    start_notices: Option<StartNotices>,
}

/// Binds the sockets and opens Raft, on the caller's runtime. [`crate::Core::start`] does the same on a new thread, and
/// describes the arguments.
///
/// # Errors
/// An address, the credentials or the Raft directory cannot be used.
pub async fn begin(
    mut settings: CoreSettings,
    start_notices: Option<StartNotices>,
    rows: impl FnMut() -> OwnRows + Send + 'static,
    on_event: impl FnMut(CoreEvent) + Send + 'static,
    carrier: Arc<dyn Carrier>,
    surroundings: &dyn Surroundings,
) -> Result<Opened, CoreError> {
    let on_event: OnEvent = Box::new(on_event);
    recovery::resume(&settings.directory).map_err(failed)?;
    let local_node = LocalNode::begin(&settings.directory).map_err(failed)?;
    if local_node.cluster.is_none() && super::damage::has_files_aside(&settings.directory) {
        settings.bootstrap = Bootstrap::No;
    }
    let me = local_node.node;
    let identity = settings.credentials.identity().map_err(failed)?;
    let identity = identity.of_node(me.0.get());
    let endpoint = surroundings.endpoint(&settings, &identity)?;
    let peers = Arc::new(Peers::default());
    let on_event = Arc::new(Mutex::new(on_event));
    let lease = Arc::new(Mutex::new(Lease::new(settings.timeouts.lease)));
    let (on_applied, applied, died) = follow_applied(on_event.clone(), lease.clone());
    log::info!(directory:% = settings.directory.display(); "setup raft");
    let raft = surroundings
        .raft(me, &settings.directory, peers.clone(), on_applied)
        .await?;
    let cluster = raft.look(|tables| tables.cluster()).or(local_node.cluster);
    let bound = endpoint.address().map_err(failed)?;
    let metadata = NodeMetadata {
        cluster,
        node: me,
        boot: local_node.incarnation,
        links: links_address(&settings, bound),
        founds: cluster.is_none() && settings.bootstrap != Bootstrap::No,
        leaves: false,
        tags: settings.tags.clone(),
    };
    let links = metadata.links;
    let strangers = Strangers::default();
    let gossip = gossip_settings(&settings, metadata, identity, strangers.clone());
    let (gossip, events) = surroundings.gossip(gossip).await?;
    log::info!(node = settings.name.as_str(), gossip:% = gossip.address(), links:% = links; "local member");
    let hello = Mutex::new(Hello {
        node: me,
        name: settings.name.clone(),
        cluster,
        links,
        level: ProtocolLevel::SUPPORTED,
    });
    let shared = Arc::new(Shared {
        may_repair: watch::Sender::new(settings.roster.is_none()),
        detector: Mutex::new(Detector::new(settings.timeouts, Instant::now())),
        settings,
        me,
        batcher: Batcher::new(raft.clone()),
        raft,
        peers,
        hello,
        heard: Mutex::default(),
        checks: watch::Sender::default(),
        starts: Mutex::default(),
        totals: LinkTotals::default(),
        broken_links: BrokenLinks::default(),
        callers: Callers::default(),
        statistics: Statistics::default(),
        admin: Admin::default(),
        strangers,
        hand_overs: OnceLock::new(),
        reception: watch::Sender::default(),
        seen: Mutex::default(),
        join_failures: Mutex::default(),
        lease,
        on_event,
        carrier: Arc::downgrade(&carrier),
        leaves: AtomicBool::new(false),
        step_down: Mutex::default(),
        changing_members: tokio::sync::Mutex::default(),
        applied,
        shards_applied: watch::Sender::new(0),
        announced: watch::Sender::new(None),
        queued_bytes: AtomicUsize::new(0),
        tickets: Mutex::new(0),
    });
    log::info!("cluster node created");
    let (pushed, deltas) = mpsc::unbounded_channel();
    Ok(Opened {
        shared,
        carrier,
        endpoint: Arc::new(endpoint),
        gossip,
        events,
        local_node,
        died,
        provide: Box::new(rows),
        pushed,
        deltas,
        start_notices,
    })
}

/// Raft's callback, with watches of the applied index and of this node's last incarnation that was declared dead.
fn follow_applied(
    on_event: Arc<Mutex<OnEvent>>,
    lease: Arc<Mutex<Lease>>,
) -> (
    OnApplied,
    watch::Receiver<u64>,
    watch::Receiver<Incarnation>,
) {
    let (set_applied, applied) = watch::channel(0);
    let (set_died, died) = watch::channel(Incarnation(0));
    let on_applied = move |applied: Applied| {
        for output in &applied.outputs {
            if let Output::Died { boot: incarnation } = output {
                lock(&lease).handle_over();
                set_died.send_replace(*incarnation);
            }
        }
        let index = applied.index;
        lock(&on_event)(CoreEvent::Applied(applied));
        set_applied.send_replace(index);
    };
    (Box::new(on_applied), applied, died)
}

fn gossip_settings(
    settings: &CoreSettings,
    metadata: NodeMetadata,
    identity: Identity,
    strangers: Strangers,
) -> GossipSettings {
    GossipSettings {
        name: settings.name.clone(),
        bind: settings.gossip,
        advertise: settings.gossip_advertise,
        card: metadata,
        identity,
        secrets: settings.credentials.secrets.clone(),
        on_stranger: Arc::new(move |from, error| {
            if strangers.should_log(from, Door::Gossip, Instant::now()) {
                log::warn!(address:% = from, error:% = error; "gossip refused a caller: it does not prove that it knows the cluster's secret");
            }
        }),
        queue_depth: settings.queue_depth,
    }
}

/// The address that peers are told to dial. A wildcard address is useless to them, so gossip's IP address replaces it.
fn links_address(settings: &CoreSettings, bound: SocketAddr) -> SocketAddr {
    match settings.links_advertise {
        Some(address) => address,
        None if bound.ip().is_unspecified() => {
            let gossip = settings.gossip_advertise.unwrap_or(settings.gossip);
            SocketAddr::new(gossip.ip(), bound.port())
        }
        None => bound,
    }
}

impl Opened {
    /// A handle for proposals and for reading the cluster's state.
    #[must_use]
    pub fn proposer(&self) -> Proposer {
        Proposer {
            pushed: self.pushed.clone(),
            shared: self.shared.clone(),
            runtime: Handle::current(),
        }
    }

    pub(super) fn ends(&self) -> Ends {
        Ends {
            endpoint: Arc::downgrade(&self.endpoint),
            gossip: Arc::downgrade(&self.gossip),
        }
    }

    /// Runs the cluster's tasks until `stopped` fires, and then shuts them down and informs the other nodes.
    pub async fn run(self, stopped: oneshot::Receiver<StopMode>) {
        let (shared, endpoint, gossip) = (self.shared, self.endpoint, self.gossip);
        // only proposers push deltas, and they have their own senders
        drop(self.pushed);
        let local_node = Arc::new(Mutex::new(self.local_node));
        let to_settle = shared.announced.subscribe();
        let mut announced = to_settle.clone();
        let (calling, called) = mpsc::channel(CALLED_MAX);
        let mut tasks = JoinSet::new();
        let answers = Answering {
            carrier: self.carrier.clone(),
            shared: shared.clone(),
        };
        tasks.spawn(accept::accept(endpoint.clone(), answers, calling));
        tasks.spawn(
            shared
                .clone()
                .dial_discovered_nodes(self.events, called, endpoint.clone()),
        );
        tasks.spawn(shared.clone().keep_joining_gossip(gossip.clone()));
        tasks.spawn(shared.clone().time_checks());
        tasks.spawn(shared.clone().remember());
        tasks.spawn(shared.clone().keep_directing());
        tasks.spawn(
            shared
                .clone()
                .publish_cluster_id(gossip.clone(), local_node.clone()),
        );
        tasks.spawn(shared.clone().log_leaders());
        tasks.spawn(shared.clone().watch_link_health());
        let batching = shared.clone();
        tasks.spawn(async move { batching.batcher.run().await });
        tasks.spawn(shared.clone().keep_lease());
        tasks.spawn(shared.clone().follow_shards());
        tasks.spawn(shared.clone().lead());
        tasks.spawn(shared.clone().detect_failures());
        tasks.spawn(shared.clone().close_links_to_failed());
        tasks.spawn(shared.clone().settle(to_settle));
        if let Some(replication) = shared.settings.replication.clone() {
            tasks.spawn(shared.clone().serve_replicas(replication));
        }
        let rows = Announcer {
            shared: shared.clone(),
            local_node: local_node.clone(),
            died: self.died,
            deltas: self.deltas,
            taken: 0,
            confirmations: Vec::new(),
            provide: Mutex::new(self.provide),
            gossip: gossip.clone(),
            start_notices: self.start_notices,
        };
        let announcing = tasks.spawn(rows.run());
        // a dropped sender also means stop
        let mode = stopped.await.unwrap_or(StopMode::Stays);
        if shared.is_led() && !announcing.is_finished() {
            // announce the last deltas first, or other nodes would publish this node's already published wills again
            sleep(LAST_DELTAS_WAIT).await;
            let last = *lock(&shared.tickets);
            let is_announced = |announced: &Option<ToSettle>| {
                announced.as_ref().map_or(0, |announced| announced.ticket) >= last
            };
            let _ = timeout(GOODBYE_MAX, announced.wait_for(is_announced)).await;
        }
        // stop announcing first, so that the death proposed below does not begin a new incarnation
        announcing.abort();
        let incarnation = lock(&local_node).incarnation;
        shared.say_goodbye(incarnation, mode).await;
        let stop = async {
            tasks.shutdown().await;
            if let Some(replication) = &shared.settings.replication {
                // a replica may be stuck on its disk
                let _ = timeout(GOODBYE_MAX, replication.stop()).await;
            }
            shared.raft.stop().await;
            gossip.leave().await;
            shared.peers.clear();
        };
        // close the endpoint first, or the tasks would drop their links without telling the peers that this node stops
        let _ = tokio::join!(biased; timeout(GOODBYE_MAX, endpoint.close()), stop);
        // the handler may hold a proposer, and would keep this node's memory and files in a process that goes on
        *lock(&shared.on_event) = Box::new(drop);
    }
}

impl Shared {
    fn is_led(&self) -> bool {
        self.is_member() && self.raft.leader().is_some()
    }

    /// Leaves the cluster or steps down if that was asked for, and tells the members that this incarnation has ended.
    async fn say_goodbye(&self, incarnation: Incarnation, mode: StopMode) {
        if let StopMode::Leaves(within) = mode {
            match self.leave(within).await {
                Ok(()) => log::info!("this node has left the cluster for good"),
                Err(cause) => log::error!("this node has not left the cluster for good: {cause}"),
            }
        }
        let step_down = *lock(&self.step_down);
        if let Some(plan) = step_down {
            self.step_down(incarnation, plan).await;
        }
        let over = Entry::death(self.me, incarnation);
        let has_stepped_down =
            step_down.is_some() && self.raft.look(|tables| tables.died_at(self.me).is_some());
        if self.is_led() && !has_stepped_down {
            let _ = self.raft.propose(&over, GOODBYE_MAX).await;
        }
    }
}
