// SPDX-License-Identifier: Apache-2.0
//! Starts the broker in phases: bind, store, shards, cluster, and the admin thread (HTTP and `$SYS`).
//!
//! The MQTT and HTTP addresses are bound before the store is opened. Clients get in only after every shard has restored
//! its sessions, and in a cluster after the node has joined, or has started cut off with `minority-start`.

use std::sync::{Arc, Mutex, mpsc};

use anyhow::Context;
use corqtt_admin::http::{ApiState, ListenerInfo, Maxima};
use corqtt_admin::shard_queries::Phase;
use corqtt_admin::{self as admin, AdminThread, Http, StartupServer};
use corqtt_auth::{self as auth, Authority};
use corqtt_bridges::{self as bridges, Host, MqttBridges};
use corqtt_cluster::{
    forget_if_removed, is_member_directory, set_raft_files_aside, verify_raft_directory,
};
use corqtt_events::dead_letters::DeadLetters;
use corqtt_events::kafka::{self, KafkaSink};
use corqtt_events::{self as events, Events};
use corqtt_node::cluster::{self, Cluster, ClusterMailboxes};
use corqtt_node::quic_listener::QuicListeners;
use corqtt_node::{config, distinct, networks, nothing, owner, spare_cpu};
use corqtt_platform::logging::LogHandle;
use corqtt_platform::notify::{Notifier, SERVING};
use corqtt_platform::random;
use corqtt_platform::signals::Signals;
use corqtt_port::mailbox::{self, Receiver, Sender};
use corqtt_port::replica::ReplicaState;
use corqtt_port::store::Answer;
use corqtt_settings::{ExtendedSettings, Settings, StorageWay};
use corqtt_shards::{
    Admission, Clients, Config, Driven, Ports, Probe, Restored, Starting, ToShard,
    start_with_probes,
};
use corqtt_store::{self as store, Opened, StoreThread};
use corqtt_tls::ListenerCertificates;
use corqtt_topics::ShardId;

use super::broker::Broker;
use super::inboxes::open_to_clients;
use crate::ports::Edges;

impl Broker {
    /// Starts the broker. Clients can connect when this returns or, in a cluster, once the node has joined or
    /// `minority-start` lets them in.
    ///
    /// # Errors
    /// When a part cannot start, for example because an address is in use, or a CPU, a file or the store cannot be used.
    pub fn start(
        settings: &Settings,
        edges: Edges,
        notifier: &Arc<Notifier>,
        signals: &Signals,
        log: &LogHandle,
    ) -> anyhow::Result<Self> {
        Self::start_extended(&settings.clone().into(), edges, notifier, signals, log)
    }

    /// Like [`Broker::start`], and also applies the settings that only [`ExtendedSettings`] has.
    ///
    /// # Errors
    /// When a part cannot start, for example because an address is in use, or a CPU, a file or the store cannot be used.
    pub fn start_extended(
        settings: &ExtendedSettings,
        edges: Edges,
        notifier: &Arc<Notifier>,
        signals: &Signals,
        log: &LogHandle,
    ) -> anyhow::Result<Self> {
        let start_extension = notifier
            .starting()
            .context("cannot start the thread that extends systemd's start timeout")?;
        let raft_dir = &settings.raft_dir;
        anyhow::ensure!(
            settings.cluster.is_some() || !is_member_directory(raft_dir),
            "{} belongs to a node of a cluster, which would miss what the others have if it ran by itself; name its --members, or remove that directory",
            raft_dir.display()
        );
        let bridge = kafka::Config::of(settings)?;
        let of_events = events::Config::read(&settings.events)?;
        let auth = auth::Config::read(settings)?;
        // bind first, so that a second broker fails on the address before it touches the store or the Raft directory
        let (config, certificates, http) = bind(settings)?;
        forget_if_removed(raft_dir, || {
            let sessions = store::clear(&settings.base)?;
            log::warn!(sessions = sessions; "emptied the store of this node, which its cluster had removed");
            anyhow::Ok(())
        })
        .context("the data of this removed node cannot be deleted")?;
        if let Some(cluster) = &settings.cluster {
            replace_damaged_raft(settings, cluster.replace_dead)?;
        }
        // the startup server answers health checks while the store loads; without a store the start is fast
        let has_store = settings.storage.way != StorageWay::Memory;
        let startup_server = http.as_ref().filter(|_| has_store);
        let startup_server = startup_server.map(Http::serve_during_start).transpose();
        let startup_server = startup_server
            .context("cannot start the thread that answers health checks during the start")?;
        let (inboxes, receivers) =
            one_mailbox_each(config.shards).context("no file descriptor for a shard's inbox")?;
        let (probes, probed) =
            one_mailbox_each(config.shards).context("no file descriptor for a shard's probes")?;
        let bridge = bridge
            .map(|config| KafkaSink::start(config, &inboxes))
            .transpose()?;
        let mut events = Events::new(
            settings,
            probes.clone(),
            bridge.as_ref().map(KafkaSink::input),
            DeadLetters::open(settings)?,
        );
        events.apply(of_events)?;
        // open the store late, because opening it stops any other broker that uses the same Redis keys
        let (mut node, restored) = Node::with_store(settings, edges, config, inboxes)?;
        (node.bridge, node.probes) = (bridge, probes);
        node.authority = auth
            .map(|auth| Authority::start(auth, settings, &node.config.listeners, &node.inboxes))
            .transpose()?;
        let mailboxes = settings
            .cluster
            .is_some()
            .then(ClusterMailboxes::new)
            .transpose()?;
        if node.store_thread.is_none() && settings.cluster.is_none() {
            // without a store or a cluster, clients get in as soon as a shard runs, so signals must start a drain from
            // now on
            signals.wait_for_broker();
        }
        let admission = node.admission();
        let shards =
            node.start_shards(receivers, probed, restored, mailboxes.as_ref(), &admission)?;
        signals.wait_for_broker();
        let quic = QuicListeners::start(settings, &node.config, &node.inboxes)?;
        let (joined, joining) = mpsc::channel();
        node.cluster = node.start_cluster(mailboxes, joined)?;
        if node.cluster.is_none() && node.store_thread.is_some() {
            open_to_clients(&node.inboxes);
        }
        let mqtt_bridges = node.start_mqtt_bridges(admission.clone(), &events)?;
        let admin = node.start_admin(
            &events,
            admission,
            (http, startup_server),
            mqtt_bridges.clone(),
            notifier,
            log,
        )?;
        node.announce_ready(
            &admin,
            mqtt_bridges.clone(),
            &events,
            notifier,
            joining,
            start_extension,
        )?;
        Ok(Self {
            shards,
            inboxes: node.inboxes,
            probes: node.probes,
            clients: node.clients,
            certificates,
            admin,
            mqtt_bridges,
            _quic: quic,
            authority: node.authority,
            store_thread: node.store_thread,
            cluster: node.cluster,
            bridge: node.bridge,
            events: Mutex::new(Some(events)),
            leave: settings.leave,
        })
    }
}

/// Lets a node whose Raft directory is damaged begin as a new member, if it `may_replace` its former self.
fn replace_damaged_raft(settings: &ExtendedSettings, may_replace: bool) -> anyhow::Result<()> {
    // the cluster's start reports any other error
    let verified = verify_raft_directory(&settings.raft_dir).err();
    let Some(damage) = verified.filter(|of| of.kind() == std::io::ErrorKind::InvalidData) else {
        return Ok(());
    };
    anyhow::ensure!(
        may_replace,
        "{damage}; start this node with --replace-dead, and it joins its cluster anew"
    );
    store::retire(&settings.base, &damage.to_string())?;
    let aside = set_raft_files_aside(&settings.raft_dir)
        .context("the damaged files of the raft directory cannot be moved")?;
    log::warn!(damage:% = damage, files:% = aside.display(); "the raft directory is damaged: this node joins its cluster anew");
    Ok(())
}

type Mailboxes<T> = (Vec<Sender<T>>, Vec<Receiver<T>>);

fn one_mailbox_each<T>(shards: u8) -> rustix::io::Result<Mailboxes<T>> {
    (0..shards).map(|_| mailbox::polled()).collect()
}

/// Binds the MQTT and HTTP addresses, and returns the shards' configuration with the listeners in it.
fn bind(
    settings: &ExtendedSettings,
) -> anyhow::Result<(Config, Vec<ListenerCertificates>, Option<Http>)> {
    let mut certificates = Vec::new();
    let config = config(settings, &mut certificates)?;
    let http = settings
        .http
        .as_ref()
        .map(|http| Http::bind(http, settings, &config.listeners))
        .transpose()?;
    distinct(&config.listeners, http.iter().flat_map(Http::addresses))?;
    certificates.extend(http.as_ref().and_then(Http::certificates).cloned());
    Ok((config, certificates, http))
}

/// The state that the earlier phases of a start pass to the later ones.
struct Node<'a> {
    settings: &'a ExtendedSettings,
    edges: Edges,
    config: Arc<Config>,
    inboxes: Vec<Sender<ToShard>>,
    probes: Vec<Sender<Probe>>,
    replica: Arc<ReplicaState>,
    clients: Arc<Clients>,
    cluster: Option<Cluster>,
    authority: Option<Authority>,
    store_thread: Option<StoreThread>,
    bridge: Option<KafkaSink>,
}

impl<'a> Node<'a> {
    /// Opens the store and starts its thread. Also returns what each shard restores its sessions from.
    fn with_store(
        settings: &'a ExtendedSettings,
        edges: Edges,
        mut config: Config,
        inboxes: Vec<Sender<ToShard>>,
    ) -> anyhow::Result<(Self, Vec<Option<Restored>>)> {
        let mut opened = edges.open(settings)?;
        let mut newest = 0;
        if let Some(opened) = &mut opened {
            opened.serve(&mut config);
            opened.limit_queues(settings.stored_queues, settings.replicas);
            newest = opened.newest_stamp();
        }
        let replica = match settings.cluster {
            Some(_) => ReplicaState::shared(newest, random::draw()?),
            None => ReplicaState::new(newest),
        };
        let replica = Arc::new(replica.with_route_index(config.shards, config.hash_seed));
        let config = Arc::new(config);
        let (store_thread, mut restored) = match opened {
            Some(opened) => {
                let (store_thread, restored) = start_store(opened, &config, &inboxes)?;
                (Some(store_thread), restored.into_iter().map(Some).collect())
            }
            None => (None, Vec::new()),
        };
        // a cluster node's shards must wait for `ToShard::Listen`, and only a shard with a restore channel does
        restored.resize_with(inboxes.len(), || settings.cluster.is_some().then(nothing));
        let node = Self {
            settings,
            edges,
            config,
            inboxes,
            replica,
            probes: Vec::new(),
            clients: Arc::default(),
            cluster: None,
            authority: None,
            store_thread,
            bridge: None,
        };
        Ok((node, restored))
    }

    fn admission(&self) -> Arc<Admission> {
        let config = &self.config;
        let before_login = self.settings.packet_bytes_max_before_login();
        let mut admission = Admission::new(config).with_packet_bytes_max_before_login(before_login);
        for (number, listener) in (0..).zip(&config.listeners) {
            if let Some(tenant) = self.settings.sources.tenants.get(&listener.id) {
                admission = admission.with_listener_tenant(number, tenant);
            }
            if let Some(ranges) = self.settings.forwarded_from.get(&listener.id) {
                admission = admission.with_reverse_proxies(number, networks(ranges));
            }
        }
        if self.settings.cluster.is_none() {
            admission
                .broker_id()
                .get_or_init(|| bridges::single_broker_id(self.settings, config.hash_seed));
        }
        Arc::new(admission)
    }

    /// Starts a thread for each shard, and waits until all of them run.
    fn start_shards(
        &self,
        receivers: Vec<Receiver<ToShard>>,
        probes: Vec<Receiver<Probe>>,
        restored: Vec<Option<Restored>>,
        mailboxes: Option<&ClusterMailboxes>,
        admission: &Arc<Admission>,
    ) -> anyhow::Result<Vec<Driven>> {
        let Self {
            config, inboxes, ..
        } = self;
        let to_others = mailboxes.map_or(&[][..], |mailboxes| &mailboxes.senders);
        let mut starting = Vec::new();
        let parts = (0..config.shards).zip(receivers).zip(restored);
        for (((number, inbox), restored), probes) in parts.zip(probes) {
            let (mut auth, mut store, mut acks) = self.edges.ports(number, inboxes);
            acks.extend(to_others.iter().cloned());
            if let Some(store_thread) = &self.store_thread {
                store = store_thread.store(number);
            }
            if let Some(authority) = &self.authority {
                auth = authority.port(number);
            }
            let streams = inboxes.iter().chain(to_others).cloned();
            let ports = Ports {
                auth,
                store,
                claims: mailboxes.map(|mailboxes| mailboxes.claims.clone()),
                lease: mailboxes.map(|mailboxes| mailboxes.lease.clone()),
                copies: self.replica.clone(),
                events: None,
                inbox,
                shards: streams.collect(),
                marks: acks,
                admission: admission.clone(),
                clients: self.clients.clone(),
                restored,
            };
            starting.push(start_with_probes(
                ShardId(number),
                config,
                ports,
                Some(probes),
            )?);
        }
        let shards = starting.into_iter().map(Starting::wait);
        Ok(shards.collect::<Result<_, _>>()?)
    }

    /// Starts the cluster thread, in cluster mode. `joined` gets a message when clients may connect.
    fn start_cluster(
        &self,
        mailboxes: Option<ClusterMailboxes>,
        joined: mpsc::Sender<()>,
    ) -> anyhow::Result<Option<Cluster>> {
        let Self {
            settings, config, ..
        } = self;
        let (Some(of), Some(mut mailboxes)) = (&settings.cluster, mailboxes) else {
            return Ok(None);
        };
        mailboxes.pagers = self
            .store_thread
            .as_ref()
            .map(StoreThread::pagers)
            .unwrap_or_default();
        let node = cluster::Node {
            name: &settings.node_name,
            directory: &settings.raft_dir,
            inboxes: self.inboxes.clone(),
            owner: Arc::new(owner(config)),
            connect_timeout: settings.limits.connect_timeout,
            drain_timeout: settings.limits.drain_timeout,
            replica: self.replica.clone(),
            calendar: config.calendar,
            cpu: spare_cpu(&config.cpus),
            orphaned_stores: store::orphaned_stores(settings),
        };
        let replication = self
            .store_thread
            .as_ref()
            .and_then(|store| store.replication(settings));
        Cluster::start(
            of,
            settings.roster_file.as_deref(),
            replication,
            node,
            mailboxes,
            joined,
        )
        .map(Some)
    }

    fn start_mqtt_bridges(
        &self,
        admission: Arc<Admission>,
        events: &Events,
    ) -> anyhow::Result<Arc<MqttBridges>> {
        let host = Host {
            probes: self.probes.clone(),
            owner: Box::new(owner(&self.config)),
            cluster: self.cluster.as_ref().map(Cluster::proposer),
            admission,
            topic_levels_max: self.settings.limits.topic_levels.unwrap_or(0).into(),
            dead_letters: events.dead_letters(),
        };
        let bridges = MqttBridges::start(host, &self.settings.mqtt_bridges)?;
        if self.cluster.is_none() {
            bridges.await_subscriptions();
        }
        Ok(Arc::new(bridges))
    }

    /// Starts the admin thread, which takes over HTTP from the startup server.
    fn start_admin(
        &self,
        events: &Events,
        admission: Arc<Admission>,
        (http, startup_server): (Option<Http>, Option<StartupServer>),
        mqtt_bridges: Arc<MqttBridges>,
        notifier: &Arc<Notifier>,
        log: &LogHandle,
    ) -> anyhow::Result<AdminThread> {
        let Self {
            settings,
            config,
            cluster,
            authority,
            store_thread,
            bridge,
            ..
        } = self;
        let mqtt = config
            .listeners
            .iter()
            .map(|of| ListenerInfo::new(&of.id, settings.protocol_of(&of.id), &of.bound.place));
        let scheme = if settings.login.tls.is_some() {
            "https"
        } else {
            "http"
        };
        let api = http
            .iter()
            .flat_map(Http::addresses)
            .map(|address| ListenerInfo::new("http", scheme, &address));
        let listeners = mqtt.chain(api).collect();
        let edges = self.edges;
        AdminThread::start(admin::Parts {
            wrap_replies: Box::new(move |to| edges.replies(to)),
            inboxes: self.inboxes.clone(),
            clients: self.clients.clone(),
            sys_topic_interval: settings.sys_topic_interval,
            has_mosquitto_sys_topics: settings.has_mosquitto_sys_topics,
            dead_letters: events.dead_letters(),
            api: ApiState::new(
                settings.comqtt_api,
                self.probes.clone(),
                listeners,
                events.status(),
            )
            .with_drain_timeout(settings.limits.drain_timeout)
            .with_tenants(admission),
            mqtt_bridges,
            has_dashboard: settings.dashboard.is_some(),
            http,
            startup_server,
            auth: authority.as_ref().map(Authority::metrics),
            auth_admin: authority.as_ref().map(Authority::admin),
            notifier: notifier.clone(),
            log: log.clone(),
            cluster: cluster.as_ref().map(Cluster::proposer),
            phase: match cluster {
                Some(_) => Phase::Joining,
                None => Phase::Serving,
            },
            store: store_thread.as_ref().map(StoreThread::metrics),
            snapshots: store_thread.as_ref().map(StoreThread::snapshots),
            bridge: bridge.as_ref().map(KafkaSink::metrics),
            counters: store_thread.as_ref().map(StoreThread::counters),
            resumes_counters: settings.compatibilities.restore_sys_info_restart,
            settings: tokio::sync::watch::Sender::new(settings.in_force.clone()),
            maxima: Maxima {
                connections: config.limits.connections_max as u64,
                memory_bytes: config.limits.memory_bytes_max,
            },
        })
    }

    /// Tells the log and the service manager that the broker serves: now, or when it has joined its cluster.
    fn announce_ready(
        &self,
        admin: &AdminThread,
        mqtt_bridges: Arc<MqttBridges>,
        events: &Events,
        notifier: &Arc<Notifier>,
        joining: mpsc::Receiver<()>,
        start_extension: mpsc::Sender<()>,
    ) -> anyhow::Result<()> {
        let Self {
            settings,
            config,
            inboxes,
            cluster,
            ..
        } = self;
        let attached = config.listeners.iter().map(|listener| {
            let protocol = settings.protocol_of(&listener.id);
            (listener.id.clone(), listener.bound.place.clone(), protocol)
        });
        let attached: Vec<_> = attached.collect();
        let open_events = events.opener(cluster.as_ref().map(Cluster::proposer));
        let announce = move |notifier: &Notifier| {
            open_events();
            for (id, address, protocol) in &attached {
                log::info!(address:% = address, id = id, protocol = *protocol; "attached listener");
            }
            log::info!("server started");
            notifier.ready(SERVING);
        };
        if let Some(proposer) = cluster.as_ref().map(Cluster::proposer) {
            let of_cluster = settings.cluster.as_ref();
            let reference = of_cluster.and_then(|of| of.server_reference.clone());
            let (inboxes, notifier) = (inboxes.clone(), notifier.clone());
            let serving = admin.serving();
            let open = move || {
                // while this guard lives, systemd's start timeout keeps being extended
                let _start_extension = start_extension;
                // an error means that the node will never join, or is stopping
                if joining.recv().is_ok() {
                    open_to_clients(&inboxes);
                    mqtt_bridges.name_cluster();
                    mqtt_bridges.await_subscriptions();
                    if let Some(reference) = reference {
                        proposer.welcome(reference.to_string());
                    }
                    if serving() {
                        announce(&notifier);
                    }
                }
            };
            std::thread::Builder::new()
                .name("opening".to_owned())
                .spawn(open)
                .context("no thread to wait for the cluster")?;
        } else {
            announce(notifier);
        }
        Ok(())
    }
}

/// Starts the store thread. Also returns the channel from which each shard restores its sessions.
fn start_store(
    opened: Opened,
    config: &Config,
    inboxes: &[Sender<ToShard>],
) -> anyhow::Result<(StoreThread, Vec<Restored>)> {
    let (to_shards, restored) = store::channels(config.shards);
    let owner = owner(config);
    let reply_to = inboxes.iter().map(|inbox| {
        let inbox = inbox.clone();
        Box::new(move |answer: Answer| inbox.push(ToShard::Store(answer))) as _
    });
    let store_thread = opened.start(to_shards, owner, reply_to.collect())?;
    Ok((store_thread, restored))
}
