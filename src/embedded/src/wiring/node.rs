// SPDX-License-Identifier: Apache-2.0
//! The phases of a start that every broker has: the store, the shards and the bridges.

use std::sync::Arc;

use corqtt_auth::Authority;
use corqtt_bridges::{self as bridges, Host, MqttBridges};
use corqtt_events::Events;
#[cfg(feature = "full")]
use corqtt_node::cluster::Cluster;
use corqtt_node::{nothing_to_restore, owner};
use corqtt_platform::notify::{Notifier, SERVING};
use corqtt_platform::random;
use corqtt_port::claims::{self, LeaseGrant};
use corqtt_port::mailbox::{Receiver, Sender};
use corqtt_port::replica::ReplicaState;
use corqtt_port::store::Answer;
use corqtt_settings::Settings;
use corqtt_settings::sinks::SinkSettings;
use corqtt_shards::outputs::Outputs;
use corqtt_shards::{
    Clients, Config, Driven, NodeState, Ports, Probe, Restored, Starting, ToShard,
};
use corqtt_store::{self as store, Opened, StoreThread};
use corqtt_topics::ShardId;

use crate::ports::Edges;

/// The shards' ends of the ways to the cluster thread.
pub(super) struct ToCluster {
    pub(super) senders: Vec<Sender<ToShard>>,
    pub(super) claims: Sender<claims::ToCluster>,
    pub(super) lease: Arc<LeaseGrant>,
}

/// The state that the earlier phases of a start pass to the later ones.
pub(super) struct Node<'a> {
    pub(super) settings: &'a Settings,
    pub(super) edges: Edges,
    pub(super) config: Arc<Config>,
    pub(super) inboxes: Vec<Sender<ToShard>>,
    pub(super) probes: Vec<Sender<Probe>>,
    pub(super) replica: Arc<ReplicaState>,
    pub(super) clients: Arc<Clients>,
    #[cfg(feature = "full")]
    pub(super) cluster: Option<Cluster>,
    pub(super) authority: Option<Authority>,
    pub(super) store_thread: Option<StoreThread>,
}

impl<'a> Node<'a> {
    /// Opens the store and starts its thread. Also returns what each shard restores its sessions from.
    pub(super) fn with_store(
        settings: &'a Settings,
        edges: Edges,
        mut config: Config,
        inboxes: Vec<Sender<ToShard>>,
    ) -> anyhow::Result<(Self, Vec<Option<Restored>>)> {
        let mut opened = edges.open(settings)?;
        let mut newest = 0;
        if let Some(opened) = &mut opened {
            opened.serve(&mut config);
            opened.limit_queues(settings);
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
                let (store_thread, restored) = start_store(opened, &config, &replica, &inboxes)?;
                (Some(store_thread), restored.into_iter().map(Some).collect())
            }
            None => (None, Vec::new()),
        };
        // a cluster node's shards must wait for `ToShard::Listen`, and only a shard with a restore channel does
        restored.resize_with(inboxes.len(), || {
            settings.cluster.is_some().then(nothing_to_restore)
        });
        let node = Self {
            settings,
            edges,
            config,
            inboxes,
            replica,
            probes: Vec::new(),
            clients: Arc::default(),
            #[cfg(feature = "full")]
            cluster: None,
            authority: None,
            store_thread,
        };
        Ok((node, restored))
    }

    pub(super) fn node_state(&self, outputs: Arc<Outputs>) -> Arc<NodeState> {
        let config = &self.config;
        self.settings.configure_outputs(&outputs);
        let node_state = NodeState::new(config).with_outputs(outputs);
        if self.settings.cluster.is_none() {
            node_state
                .broker_id()
                .get_or_init(|| bridges::single_broker_id(self.settings, config.hash_seed));
        }
        Arc::new(node_state.with_sinks(SinkSettings::captures(&self.settings.sinks)))
    }

    /// Starts a thread for each shard, and waits until all of them run.
    pub(super) fn start_shards(
        &self,
        receivers: Vec<Receiver<ToShard>>,
        probes: Vec<Receiver<Probe>>,
        restored: Vec<Option<Restored>>,
        mailboxes: Option<&ToCluster>,
        node_state: &Arc<NodeState>,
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
                inbox,
                shards: streams.collect(),
                marks: acks,
                admission: node_state.clone(),
                clients: self.clients.clone(),
                restored,
            };
            starting.push(corqtt_shards::start(
                ShardId(number),
                config,
                ports,
                probes,
            )?);
        }
        let shards = starting.into_iter().map(Starting::wait);
        Ok(shards.collect::<Result<_, _>>()?)
    }

    pub(super) fn start_mqtt_bridges(
        &self,
        node_state: Arc<NodeState>,
        events: &Events,
    ) -> anyhow::Result<Arc<MqttBridges>> {
        let stored_seed = self.store_thread.as_ref().map(|_| self.config.hash_seed);
        let host = Host {
            probes: self.probes.clone(),
            owner: Box::new(owner(&self.config)),
            #[cfg(feature = "full")]
            cluster: self.cluster.as_ref().map(Cluster::proposer),
            node_state,
            site_id: (self.settings.cluster.is_none())
                .then(|| bridges::single_site_id(self.settings, stored_seed)),
            topic_levels_max: self.settings.mqtt.limits.topic_levels_max.into(),
            dead_letters: events.dead_letters(),
        };
        let bridges = MqttBridges::start(host, self.settings)?;
        if self.settings.cluster.is_none() {
            bridges.await_subscriptions();
        }
        Ok(bridges)
    }

    /// Returns what tells the events, the log and the service manager that the broker serves.
    pub(super) fn announcement(
        &self,
        events: &Events,
        notifier: Arc<Notifier>,
    ) -> impl FnOnce() + Send + use<> {
        let attached = self.config.listeners.iter().map(|listener| {
            let protocol = self.settings.protocol_of(&listener.id);
            (listener.id.clone(), listener.bound.place.clone(), protocol)
        });
        let (attached, open_events): (Vec<_>, _) = (
            attached.collect(),
            events.opener(Box::new(owner(&self.config))),
        );
        move || {
            open_events();
            for (id, address, protocol) in &attached {
                log::info!(address:% = address, id = id, protocol = *protocol; "attached listener");
            }
            log::info!("server started");
            notifier.ready(SERVING);
        }
    }
}

/// Starts the store thread. Also returns the channel from which each shard restores its sessions.
fn start_store(
    opened: Opened,
    config: &Config,
    replica: &ReplicaState,
    inboxes: &[Sender<ToShard>],
) -> anyhow::Result<(StoreThread, Vec<Restored>)> {
    let (to_shards, restored) = store::channels(config.shards);
    let owner = owner(config);
    let reply_to = inboxes.iter().map(|inbox| {
        let inbox = inbox.clone();
        Box::new(move |answer: Answer| inbox.push(ToShard::Store(answer))) as _
    });
    let epochs = replica.tombstone_epochs().clone();
    let store_thread = opened.start(to_shards, owner, reply_to.collect(), epochs)?;
    Ok((store_thread, restored))
}
