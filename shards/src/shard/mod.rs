// SPDX-License-Identifier: Apache-2.0
//! A shard: its parts, and how they are built.

pub(crate) mod invariants;

use std::sync::Arc;

use corqtt_port::auth::Auth;
use corqtt_port::claims::{LeaseGrant, ToCluster};
use corqtt_port::kernel;
use corqtt_port::mailbox::{Receiver, Sender};
use corqtt_port::replica::ReplicaState;
use corqtt_port::store::Store;
use corqtt_session::Now;
use corqtt_topics::{Partition, Retained, RouteReader, ShardId, scatter};

use crate::access::table::Access;
use crate::cluster::fence::Fence;
use crate::cluster::forwarding::ForwardingRecords;
use crate::cluster::moving::HandOvers;
use crate::cluster::outbox::Outboxes;
use crate::cluster::port::ClusterPort;
use crate::config::Config;
use crate::delayed::queues::DelayQueues;
use crate::event_loop::budget::Budget;
use crate::event_loop::clocks::clocks;
use crate::event_loop::inbox::Inbox;
use crate::event_loop::job::Jobs;
use crate::event_loop::lifecycle::Lifecycle;
use crate::event_loop::message::ToShard;
use crate::event_loop::poller::Poller;
use crate::event_loop::timers::{SWEEP_MS, Timers};
use crate::event_loop::wheel::Timer;
use crate::groups::buckets::is_ordered;
use crate::groups::table::Groups;
use crate::limits::limiters::Limiters;
use crate::mqtt::held_wills::HeldWills;
use crate::mqtt::pending_wills::Wills;
use crate::mqtt::sessions::Sessions;
use crate::net::connections::Connections;
use crate::node::state::NodeState;
use crate::observe::metrics::{Clients, Metrics};
use crate::observe::observers::Observers;
use crate::observe::operators::Operators;
use crate::outputs::sessions::OutputSessions;
use crate::persist::persistence::Persistence;
use crate::persist::store_port::Restored;
use crate::retained::page_table::PageTable;
use crate::route::fan_outs::FanOuts;
use crate::route::inbound_streams::InboundStreams;
use crate::route::outbound_streams::OutboundStreams;
use crate::route::route_waits::RouteWaits;
use crate::route::router::Router;
use crate::sinks::readers::SinkReaders;

/// A shard's connections to the other threads.
pub struct Ports {
    /// The auth provider, which decides about logins and access.
    pub auth: Box<dyn Auth>,
    /// The store for sessions and retained messages.
    pub store: Box<dyn Store>,
    /// The cluster thread's mailbox, for claims of client ids, wills and bans; `None` without a cluster.
    pub claims: Option<Sender<ToCluster>>,
    /// How long this node may trust its copy of the cluster state; `None` without a cluster.
    pub lease: Option<Arc<LeaseGrant>>,
    /// The replica state: the state of links and retained messages, shared by all shards.
    pub copies: Arc<ReplicaState>,
    /// This shard's mailbox.
    pub inbox: Receiver<ToShard>,
    /// The mailbox that each of this shard's streams leads to, by stream number. The list includes this shard's own mailbox.
    pub shards: Vec<Sender<ToShard>>,
    /// Indexed like `shards`: where this shard sends the cumulative acks for each stream that it receives.
    pub marks: Vec<Sender<ToShard>>,
    /// What all shards of the node share, such as the limits on connections.
    pub admission: Arc<NodeState>,
    /// Counts the connected clients of the whole process.
    pub clients: Arc<Clients>,
    /// The stored state to restore. With `Some`, the shard listens only after [`ToShard::Listen`]; with `None`, at once.
    pub restored: Option<Restored>,
}

impl std::fmt::Debug for Ports {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ports").finish_non_exhaustive()
    }
}

/// One core's part of the broker.
///
/// Each field below `now` is a *part*: it owns some state, keeps it private and knows nothing of the shard. The methods of
/// `Shard` are the *flows* that call several parts.
pub struct Shard {
    pub(crate) me: ShardId,
    pub(crate) config: Arc<Config>,
    pub(crate) node: Arc<NodeState>,
    /// When this turn began.
    pub(crate) now: Now,

    pub(crate) budget: Budget,
    pub(crate) timers: Timers,
    pub(crate) poller: Poller,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) inbox: Inbox,
    pub(crate) jobs: Jobs,

    pub(crate) connections: Connections,
    pub(crate) sessions: Sessions,
    pub(crate) wills: Wills,
    pub(crate) held_wills: HeldWills,
    pub(crate) access: Access,

    pub(crate) router: Router,
    pub(crate) route_waits: RouteWaits,
    pub(crate) fan_outs: FanOuts,
    pub(crate) groups: Groups,
    pub(crate) outbound: OutboundStreams,
    pub(crate) inbound: InboundStreams,
    pub(crate) retained: Retained,
    pub(crate) pages: PageTable,
    pub(crate) persistence: Persistence,

    pub(crate) cluster: ClusterPort,
    pub(crate) fence: Fence,
    pub(crate) outboxes: Outboxes,
    pub(crate) hand_overs: HandOvers,
    pub(crate) forwarding: ForwardingRecords,

    pub(crate) limits: Limiters,
    pub(crate) outputs: OutputSessions,
    pub(crate) sink_readers: SinkReaders,
    pub(crate) delayed: DelayQueues,
    pub(crate) metrics: Metrics,
    pub(crate) observers: Observers,
    pub(crate) operators: Operators,
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard")
            .field("id", &self.me)
            .finish_non_exhaustive()
    }
}

impl Shard {
    /// Builds a shard and its descriptors on the thread that will run it.
    ///
    /// # Errors
    /// When a system call fails, for example because no file descriptor is left or a listener cannot be opened.
    pub fn new(me: ShardId, config: Arc<Config>, ports: Ports) -> rustix::io::Result<Self> {
        let poller = Poller::new(ports.inbox.fd())?;
        let (now, _) = clocks(config.calendar);
        let seed = kernel::random()?;
        let shared = &config.mqtt.groups;
        let mut topics =
            Partition::new(me, config.stream_count(), config.hash_seed, shared.strategy);
        for (group, strategy) in &shared.strategies {
            topics.set_group_strategy(group, *strategy);
        }
        let mut strategies = shared.strategies.values().copied().chain([shared.strategy]);
        topics.set_nodes(ports.copies.nodes().clone());
        let routes = ports.copies.route_index();
        let routes = routes.map(|index| RouteReader::new(index.clone(), me));
        let retained = match ports.copies.digests() {
            Some(digests) => Retained::shared(digests.clone()).among_shards(config.shards),
            None => Retained::new(),
        };
        let mut persistence = Persistence::new(ports.store, &config);
        if let Some(mailbox) = persistence.pager().fd() {
            poller.watch_pages(mailbox)?;
        }
        if ports.restored.is_none() {
            // arms the mailbox, as the end of a restore does
            persistence.pager_mut().fetch();
        }
        let node = ports.admission;
        let limits = Limiters::new(&config, persistence.pager().limits());
        let mut shard = Self {
            me,
            now,
            budget: Budget::default(),
            timers: Timers::new(now.mono_ms),
            poller,
            lifecycle: Lifecycle::default(),
            inbox: Inbox::new(ports.inbox),
            jobs: Jobs::default(),
            connections: Connections::new(),
            sessions: Sessions::new(config.hash_seed),
            wills: Wills::default(),
            held_wills: HeldWills::default(),
            access: Access::new(ports.auth),
            router: Router::new(topics, routes, seed),
            route_waits: RouteWaits::default(),
            fan_outs: FanOuts::default(),
            groups: Groups::new(scatter(seed), strategies.any(is_ordered)),
            outbound: OutboundStreams::new(me, ports.shards, &config, node.flush_locks.clone()),
            inbound: InboundStreams::new(me, ports.marks, |from| config.is_node(from)),
            retained,
            pages: PageTable::default(),
            persistence,
            cluster: ClusterPort::new(ports.claims, ports.copies),
            fence: Fence::new(ports.lease),
            outboxes: Outboxes::new(seed),
            hand_overs: HandOvers::default(),
            forwarding: ForwardingRecords::default(),
            observers: Observers::new(limits.options().is_sparkplug_aware),
            outputs: OutputSessions::default(),
            sink_readers: SinkReaders::default(),
            delayed: DelayQueues::default(),
            limits,
            metrics: Metrics::new(usize::from(config.stream_count()), ports.clients),
            operators: Operators::default(),
            config,
            node,
        };
        shard.tend_outputs();
        shard.set_sinks(&shard.node.sinks.clone());
        shard.timers.schedule(now.mono_ms + SWEEP_MS, Timer::Sweep);
        match ports.restored {
            Some(restored) => shard.restore(&restored),
            None => shard.listen()?,
        }
        shard.tend_delay_queues();
        Ok(shard)
    }
}
