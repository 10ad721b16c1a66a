// SPDX-License-Identifier: Apache-2.0
//! The phases of a start that need the feature `full`: the cluster, and the admin thread with HTTP and `$SYS`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};

use anyhow::Context;
use corqtt_admin::http::{ApiState, ListenerInfo, Maxima};
use corqtt_admin::{self as admin, AdminThread, Http, Phase, StartupServer};
use corqtt_auth::Authority;
use corqtt_bridges::MqttBridges;
use corqtt_cluster::{forget_if_removed, set_raft_files_aside, verify_raft_directory};
use corqtt_events::Events;
use corqtt_node::cluster::attempt::Attempt;
use corqtt_node::cluster::{
    self, Cluster, ClusterMailboxes, Starting, output_levels, quota_rounds,
};
use corqtt_node::{distinct, owner, spare_cpu};
use corqtt_platform::logging::LogHandle;
use corqtt_platform::notify::Notifier;
use corqtt_settings::ListenerSocket::{Quic, Tcp, Tls, Ws, Wss};
use corqtt_settings::agreement::Agreement;
use corqtt_settings::compared::Compared;
use corqtt_settings::{Settings, StorageWay, side_file};
use corqtt_shards::hooks::HookMonitor;
use corqtt_shards::{Config, Listener, NodeState};
use corqtt_store::{self as store, StoreThread};
use corqtt_tls::ListenerCertificates;

use super::inboxes::{await_restore, open_to_clients};
use super::joining::Joining;
use super::node::{Node, ToCluster};

/// What a node runs while it starts.
pub(super) struct Startup {
    pub(super) attempt: Option<Attempt>,
    /// Keeps the peers from adopting this node's sessions.
    pub(super) notices: Option<Starting>,
    /// Answers health checks while the store loads. Without a store the start is fast.
    pub(super) server: Option<StartupServer>,
    pub(super) http: Option<Http>,
}

impl Startup {
    /// Binds HTTP, whose certificates and addresses it appends, and prepares the Raft directory.
    pub(super) fn begin(
        settings: &Settings,
        config: &Config,
        certificates: &mut Vec<ListenerCertificates>,
        addresses: &mut Vec<(String, SocketAddr)>,
    ) -> anyhow::Result<Self> {
        let bind = |http| Http::bind(http, settings, &config.listeners);
        let http = settings.http.as_ref().map(bind).transpose()?;
        let bound = || http.iter().flat_map(Http::addresses);
        distinct(&config.listeners, bound())?;
        addresses.extend(bound().map(|address| ("http".to_owned(), address)));
        certificates.extend(http.as_ref().and_then(Http::certificates).cloned());
        let (cluster, raft_dir) = (settings.cluster.as_ref(), &settings.raft_dir);
        let announce = |cluster| Starting::begin(cluster, &settings.node_name, raft_dir);
        let notices = cluster.map(announce).transpose()?;
        prepare_raft(settings)?;
        let server = http
            .as_ref()
            .filter(|_| settings.storage.way != StorageWay::Memory)
            .map(Http::serve_during_start)
            .transpose()
            .context("cannot start the thread that answers health checks during the start")?;
        Ok(Self {
            attempt: cluster.map(|cluster| Attempt::begin(raft_dir, cluster.dead_node_timeout)),
            notices,
            server,
            http,
        })
    }
}

/// Clears the data of a node that was removed, and sets a damaged Raft directory aside.
fn prepare_raft(settings: &Settings) -> anyhow::Result<()> {
    forget_if_removed(&settings.raft_dir, || {
        let sessions = store::clear(settings)?;
        log::warn!(sessions = sessions; "emptied the store of this node, which its cluster had removed");
        anyhow::Ok(())
    })
    .context("the data of this removed node cannot be deleted")?;
    settings.cluster.as_ref().map_or(Ok(()), |cluster| {
        replace_damaged_raft(settings, cluster.replace_dead)
    })
}

/// Lets a node whose Raft directory is damaged begin as a new member, if it `may_replace` its former self.
fn replace_damaged_raft(settings: &Settings, may_replace: bool) -> anyhow::Result<()> {
    // the cluster's start reports any other error
    let verified = verify_raft_directory(&settings.raft_dir).err();
    let Some(damage) = verified.filter(|error| error.kind() == std::io::ErrorKind::InvalidData)
    else {
        return Ok(());
    };
    anyhow::ensure!(
        may_replace,
        "{damage}; start this node with --replace-dead, and it joins its cluster anew"
    );
    store::retire(settings, &damage.to_string())?;
    let aside = set_raft_files_aside(&settings.raft_dir)
        .context("the damaged files of the raft directory cannot be moved")?;
    log::warn!(damage:% = damage, files:% = aside.display(); "the raft directory is damaged: this node joins its cluster anew");
    Ok(())
}

/// What this node must agree on with the others, apart from the files of its auth sources.
fn settings_to_compare(settings: &Settings) -> Compared {
    let mut compared = settings.compared.clone();
    // the engines may differ, but a node without a store loses what the others keep
    let has_store = settings.storage.way != StorageWay::Memory;
    compared.insert("storage-way".to_owned(), &has_store.to_string());
    for listener in &settings.listeners {
        if let Tcp(address) | Ws(address) | Tls(address, _) | Wss(address, _) | Quic(address, _) =
            &listener.socket
        {
            let key = format!("mqtt.listeners.{}.loopback-only", listener.id);
            compared.insert(key, &address.is_loopback().to_string());
        }
    }
    // a pipe cannot be read twice
    let file = settings.bridge.as_ref().map(|kafka| &kafka.file);
    let read = |file: &PathBuf| side_file::read_yaml(file).ok();
    let text = file.filter(|file| file.is_file()).and_then(read);
    if let Some(tree) = text.as_deref().and_then(side_file::tree) {
        compared.add_file("bridge-path", tree);
    }
    compared
}

impl From<&ClusterMailboxes> for ToCluster {
    fn from(all: &ClusterMailboxes) -> Self {
        Self {
            senders: all.senders.clone(),
            claims: all.claims.clone(),
            lease: all.lease.clone(),
        }
    }
}

impl Node<'_> {
    /// Starts the cluster thread, in cluster mode. `joined` gets a message when clients may connect.
    pub(super) fn start_cluster(
        &self,
        mailboxes: Option<ClusterMailboxes>,
        starting: Option<Starting>,
        joined: mpsc::Sender<()>,
    ) -> anyhow::Result<Option<Cluster>> {
        let Self {
            settings, config, ..
        } = self;
        let (Some(cluster), Some(mut mailboxes), Some(starting)) =
            (&settings.cluster, mailboxes, starting)
        else {
            return Ok(None);
        };
        mailboxes.pagers = self
            .store_thread
            .as_ref()
            .map(StoreThread::pagers)
            .unwrap_or_default();
        let node = cluster::Node {
            inboxes: self.inboxes.clone(),
            owner: Arc::new(owner(config)),
            connect_timeout: settings.mqtt.limits.connect_timeout,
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
        let cluster = Cluster::start(
            cluster,
            starting,
            settings.roster_file.as_deref(),
            replication,
            node,
            mailboxes,
            joined,
        )?;
        cluster.proposer().set_drain_delay(settings.drain_delay);
        Ok(Some(cluster))
    }

    /// Starts the admin thread, which serves HTTP from now on, and the quotas' rounds, which share its requests to peers.
    pub(super) fn start_admin(
        &self,
        events: &Events,
        node_state: Arc<NodeState>,
        http: Option<Http>,
        mqtt_bridges: Arc<MqttBridges>,
        (notifier, log): (&Arc<Notifier>, Option<&LogHandle>),
        hooks: Option<Arc<HookMonitor>>,
    ) -> anyhow::Result<AdminThread> {
        let Self {
            settings,
            config,
            cluster,
            authority,
            store_thread,
            ..
        } = self;
        let mqtt = config.listeners.iter().map(|Listener { id, bound, .. }| {
            ListenerInfo::new(id, settings.protocol_of(id), &bound.place)
        });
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
        let proposer = cluster.as_ref().map(Cluster::proposer);
        let peer_requests = proposer
            .as_ref()
            .map(|proposer| quota_rounds::start(proposer, node_state.clone(), self.probes.clone()));
        if let Some(proposer) = &proposer {
            output_levels::start(proposer, events.spools().outputs().clone());
        }
        let agreement = Agreement::new(settings_to_compare(settings));
        if let Some(cluster) = cluster {
            agreement.set_secrets(&cluster.secrets());
        }
        AdminThread::start(admin::Parts {
            probes: self.probes.clone(),
            metric_probes: self.edges.delayed(self.probes.clone()),
            clients: self.clients.clone(),
            sys_topic_interval: settings.sys_topic_interval,
            has_mosquitto_sys_topics: settings.has_mosquitto_sys_topics,
            dead_letters: events.dead_letters(),
            spools: events.spools().clone(),
            api: ApiState::new(
                settings,
                agreement,
                listeners,
                events.status(),
                Some(node_state),
                hooks,
            ),
            mqtt_bridges,
            has_dashboard: settings.has_dashboard,
            http,
            auth: authority.as_ref().map(Authority::metrics),
            auth_admin: authority.as_ref().map(Authority::admin),
            notifier: notifier.clone(),
            log: log.cloned(),
            cluster: proposer,
            peer_requests,
            phase: match cluster {
                Some(_) => Phase::Joining,
                None => Phase::Serving,
            },
            store: store_thread.as_ref().map(StoreThread::metrics),
            snapshots: store_thread.as_ref().map(StoreThread::snapshots),
            bridge: events.kafka_metrics(),
            counters: store_thread.as_ref().map(StoreThread::counters),
            resumes_counters: settings.resumes_counters,
            settings: tokio::sync::watch::Sender::new(settings.in_force.clone()),
            maxima: Maxima {
                connections: config.mqtt.limits.connections_max as u64,
                memory_bytes: config.mqtt.limits.memory_bytes_max,
            },
        })
    }

    /// Lets clients in and calls `announce`: now, or on a thread of its own when the node has joined its cluster.
    pub(super) fn open_when_joined(
        &self,
        admin: &AdminThread,
        mqtt_bridges: Arc<MqttBridges>,
        mut joining: Joining,
        announce: impl FnOnce() + Send + 'static,
    ) -> anyhow::Result<()> {
        let Some(proposer) = self.cluster.as_ref().map(Cluster::proposer) else {
            announce();
            return Ok(());
        };
        let reference = self
            .settings
            .cluster
            .as_ref()
            .and_then(|cluster| cluster.server_reference.clone());
        let (inboxes, serving) = (self.inboxes.clone(), admin.serving());
        let open = move || {
            if joining.wait(&proposer) {
                await_restore(&inboxes);
                open_to_clients(&inboxes);
                mqtt_bridges.name_cluster();
                mqtt_bridges.await_subscriptions();
                if let Some(reference) = reference {
                    proposer.welcome(reference.to_string());
                }
                if serving() {
                    announce();
                }
            }
        };
        corqtt_port::threads::spawn("opening", open)
            .map(drop)
            .context("no thread to wait for the cluster")
    }
}
