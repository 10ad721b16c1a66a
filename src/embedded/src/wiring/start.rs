// SPDX-License-Identifier: Apache-2.0
//! Starts the broker in phases: bind, store, shards, cluster, and the admin thread (HTTP and `$SYS`).
//!
//! The MQTT and HTTP addresses are bound before the store is opened. Clients get in only after every shard has restored
//! its sessions, and in a cluster after the node has joined, or has started cut off with `minority-start`.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use anyhow::Context;
use corqtt_auth::{self as auth, Authority};
#[cfg(feature = "full")]
use corqtt_events::kafka;
use corqtt_events::{self as events, Events};
#[cfg(feature = "full")]
use corqtt_node::cluster::ClusterMailboxes;
#[cfg(feature = "full")]
use corqtt_node::quic_listener::QuicListeners;
use corqtt_platform::logging::LogHandle;
use corqtt_platform::notify::Notifier;
use corqtt_platform::signals::Signals;
use corqtt_port::mailbox::{self, Receiver, Sender};
use corqtt_port::threads;
use corqtt_settings::{Settings, is_member_directory};
use corqtt_shards::{Config, Driven, Listener, NodeState, Place, Probe};

use super::broker::Broker;
use super::hook_set::HookSet;
use super::inboxes::{await_restore, open_to_clients};
#[cfg(feature = "full")]
use super::joining::Joining;
use super::node::{Node, ToCluster};
#[cfg(feature = "full")]
use super::services::Startup;
use crate::ports::Edges;

/// Which parts a broker may have. The feature `full` does not decide that, since any crate of a build may turn it on.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Form {
    /// A single broker without the admin thread.
    Small,
    #[cfg(feature = "full")]
    Whole,
}

/// What a broker has that is not embedded in another program.
#[derive(Clone, Copy)]
pub struct Process<'a> {
    pub notifier: &'a Arc<Notifier>,
    pub signals: &'a Signals,
    pub log: &'a LogHandle,
}

impl Broker {
    /// Starts the broker. Clients can connect when this returns or, in a cluster, once the node has joined or
    /// `minority-start` lets them in.
    ///
    /// # Errors
    /// When a part cannot start, for example because an address is in use, or a CPU, a file or the store cannot be used.
    pub(crate) fn launch(
        settings: &Settings,
        form: Form,
        edges: Edges,
        process: Option<Process<'_>>,
        mut hooks: Option<HookSet>,
    ) -> anyhow::Result<Self> {
        let notifier = process.map_or_else(
            || Arc::new(Notifier::silent()),
            |process| process.notifier.clone(),
        );
        let start_extension = notifier
            .starting()
            .context("cannot start the thread that extends systemd's start timeout")?;
        let (mark, files) = (settings.mark_of_new_store(), Files::read(settings)?);
        // bind first, so that a second broker fails on the address before it touches the store or the Raft directory
        let mut certificates = Vec::new();
        let config = corqtt_node::config(settings, &mut certificates)?;
        let mut addresses = Vec::from_iter(config.listeners.iter().filter_map(address_of));
        #[cfg(not(feature = "full"))]
        corqtt_node::distinct(&config.listeners, std::iter::empty())?;
        #[cfg(feature = "full")]
        let startup = Startup::begin(settings, &config, &mut certificates, &mut addresses)?;
        let running = run_shards(settings, edges, config, files, process, hooks.as_mut())?;
        // without the mark, `--check` only says more
        drop(mark.map(std::fs::File::create));
        let (events, mut node, node_state) = (running.events, running.node, running.node_state);
        #[cfg(feature = "full")]
        let quic = QuicListeners::start(settings, &node.config, &node.inboxes)?;
        #[cfg(feature = "full")]
        let joining = {
            let (joined, joining) = std::sync::mpsc::channel();
            node.cluster = node.start_cluster(running.mailboxes, startup.notices, joined)?;
            node.cluster
                .iter()
                .for_each(|cluster| events.join(cluster.proposer()));
            joining
        };
        let opens_now = settings.cluster.is_none() && node.store_thread.is_some();
        if opens_now {
            await_restore(&node.inboxes);
        }
        // nobody who has had a CONNACK is told that the broker is starting
        #[cfg(feature = "full")]
        drop(startup.server);
        if opens_now {
            open_to_clients(&node.inboxes);
        }
        let outputs = node_state.outputs().clone();
        let mqtt_bridges = node.start_mqtt_bridges(node_state.clone(), &events)?;
        let announce = node.announcement(&events, notifier.clone());
        let announce = move || {
            #[cfg(feature = "full")]
            drop(startup.attempt);
            announce();
        };
        #[cfg(not(feature = "full"))]
        announce();
        #[cfg(feature = "full")]
        let admin = if form == Form::Small {
            announce();
            None
        } else {
            let admin = node.start_admin(
                &events,
                node_state,
                startup.http,
                mqtt_bridges.clone(),
                (&notifier, process.map(|process| process.log)),
                hooks.map(|hooks| hooks.monitor),
            )?;
            let joining = Joining::new(joining, notifier, start_extension);
            node.open_when_joined(&admin, mqtt_bridges.clone(), joining, announce)?;
            Some(admin)
        };
        Ok(Self {
            shards: running.shards,
            inboxes: node.inboxes,
            probes: node.probes,
            clients: node.clients,
            certificates,
            addresses,
            #[cfg(feature = "full")]
            admin,
            mqtt_bridges,
            #[cfg(feature = "full")]
            _quic: quic,
            authority: node.authority,
            store_thread: node.store_thread,
            #[cfg(feature = "full")]
            cluster: node.cluster,
            events: Mutex::new(Some(events)),
            leave: settings.leave,
            outputs,
            mqtt: node.config.mqtt.clone(),
        })
    }
}

/// What the files of the settings say. They are read before anything starts.
struct Files {
    #[cfg(feature = "full")]
    kafka: Option<kafka::Config>,
    events: events::Config,
    auth: Option<auth::Config>,
}

impl Files {
    fn read(settings: &Settings) -> anyhow::Result<Self> {
        anyhow::ensure!(
            settings.cluster.is_some() || !is_member_directory(&settings.raft_dir),
            "{} belongs to a node of a cluster, which would miss what the others have if it ran by itself; name its --members, or remove that directory",
            settings.raft_dir.display()
        );
        Ok(Self {
            #[cfg(feature = "full")]
            kafka: kafka::Config::of(settings)?,
            events: events::Config::read(&settings.events)?,
            auth: auth::Config::read(settings)?,
        })
    }
}

/// A node whose store and shards run.
struct Running<'a> {
    shards: Vec<Driven>,
    node_state: Arc<NodeState>,
    #[cfg(feature = "full")]
    mailboxes: Option<ClusterMailboxes>,
    node: Node<'a>,
    events: Events,
}

/// Starts the events, the store and authentication, and then the shards that use them.
fn run_shards<'a>(
    settings: &'a Settings,
    edges: Edges,
    config: Config,
    mut files: Files,
    process: Option<Process<'_>>,
    hooks: Option<&mut HookSet>,
) -> anyhow::Result<Running<'a>> {
    let (inboxes, receivers) =
        one_mailbox_each(config.shards).context("no file descriptor for a shard's inbox")?;
    let (probes, probed) =
        one_mailbox_each(config.shards).context("no file descriptor for a shard's probes")?;
    let to_halt = probes.clone();
    threads::at_halt(move || to_halt.iter().for_each(|shard| shard.push(Probe::Halt)));
    let mut events = Events::new(settings, probes.clone())?;
    #[cfg(feature = "full")]
    files
        .kafka
        .map(|config| events.add_kafka(config))
        .transpose()?;
    if let Some(hooks) = hooks {
        hooks.attach(&probes, files.auth.as_mut(), &mut events)?;
    }
    events.apply(files.events)?;
    // open the store late, because opening it stops any other broker that uses the same Redis keys
    let (mut node, restored) = Node::with_store(settings, edges, config, inboxes)?;
    node.probes = probes;
    let start_auth = |auth| Authority::start(auth, settings, &node.config.listeners, &node.inboxes);
    node.authority = files.auth.map(start_auth).transpose()?;
    #[cfg(feature = "full")]
    let mailboxes = settings
        .cluster
        .is_some()
        .then(ClusterMailboxes::new)
        .transpose()?;
    #[cfg(feature = "full")]
    let to_cluster = mailboxes.as_ref().map(ToCluster::from);
    #[cfg(not(feature = "full"))]
    let to_cluster = None::<ToCluster>;
    let drain_at_signals = || {
        if let Some(process) = process {
            process.signals.wait_for_broker();
        }
    };
    if node.store_thread.is_none() && settings.cluster.is_none() {
        // without a store or a cluster, clients get in as soon as a shard runs
        drain_at_signals();
    }
    let node_state = node.node_state(events.spools().outputs().clone());
    events.dead_letters().connect(node_state.clone());
    let shards = node.start_shards(
        receivers,
        probed,
        restored,
        to_cluster.as_ref(),
        &node_state,
    )?;
    drain_at_signals();
    anyhow::ensure!(!threads::is_broken(), "the store has failed");
    Ok(Running {
        shards,
        node_state,
        #[cfg(feature = "full")]
        mailboxes,
        node,
        events,
    })
}

fn address_of(listener: &Listener) -> Option<(String, SocketAddr)> {
    match listener.bound.place {
        Place::Ip(address) => Some((listener.id.clone(), address)),
        Place::Unix(_) => None,
    }
}

type Mailboxes<T> = (Vec<Sender<T>>, Vec<Receiver<T>>);

fn one_mailbox_each<T>(shards: u8) -> rustix::io::Result<Mailboxes<T>> {
    (0..shards).map(|_| mailbox::polled()).collect()
}
