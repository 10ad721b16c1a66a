// SPDX-License-Identifier: Apache-2.0
//! Starts the broker's parts and connects them.

use std::sync::{Arc, mpsc};

use anyhow::Context;
use corqtt_cluster::is_member_directory;
use corqtt_port::copies::Copies;
use corqtt_port::lane;
use corqtt_port::lane::Sender;
use corqtt_port::store::Answer;
use corqtt_shards::{Admission, Clients, Config, Ports, Restored, Starting, ToShard, start};
use corqtt_topics::ShardId;

use super::broker::Broker;
use super::config::{config, nothing, owner};
use super::inboxes::open_to_clients;
use super::listeners::distinct;
use super::placement::spare_cpu;
use crate::auth::{self, Authority};
use crate::bridge::{self, Bridge};
use crate::cluster::{self, Cluster, Lanes};
use crate::edge::http::Maxima;
use crate::edge::shard_queries::Phase;
use crate::edge::{self, Edge, Http};
use crate::logging::LogHandle;
use crate::notify::{Notifier, SERVING};
use crate::ports::Edges;
use crate::random;
use crate::settings::{Settings, StorageWay};
use crate::signals::Signals;
use crate::store::{self, Keeper, Opened};

impl Broker {
    /// Starts everything; clients can connect when it returns, or, in a cluster, when this node is in it.
    ///
    /// # Errors
    /// When an address is taken, a CPU cannot be had, or the process runs out of something.
    pub fn start(
        settings: &Settings,
        edges: Edges,
        notifier: &Arc<Notifier>,
        signals: &Signals,
        log: &LogHandle,
    ) -> anyhow::Result<Self> {
        let asking = notifier
            .starting()
            .context("no thread to ask the service manager for time")?;
        let raft_dir = &settings.raft_dir;
        anyhow::ensure!(
            settings.cluster.is_some() || !is_member_directory(raft_dir),
            "{} belongs to a node of a cluster, which would miss what the others have if it ran by itself; name its --members, or remove that directory",
            raft_dir.display()
        );
        let bridge = bridge::Config::of(settings)?;
        let mut certificates = Vec::new();
        let auth = auth::Config::read(settings)?;
        // a second broker is told of the address that is taken before it makes or opens anything
        let mut config = config(settings, &mut certificates)?;
        let http = settings.http.as_ref().map(Http::bind).transpose()?;
        distinct(&config.listeners, http.as_ref())?;
        // without a store it is there at once
        let has_store = settings.storage.way != StorageWay::Memory;
        let meanwhile = http.as_ref().filter(|_| has_store);
        let meanwhile = meanwhile.map(Http::answer_meanwhile).transpose();
        let meanwhile = meanwhile.context("nothing to answer HTTP while the broker starts")?;
        let (mut inboxes, mut receivers) = (Vec::new(), Vec::new());
        for _ in 0..config.shards {
            let (sender, receiver) =
                lane::polled().context("no file descriptor for a shard's inbox")?;
            inboxes.push(sender);
            receivers.push(receiver);
        }
        let bridge = bridge
            .map(|config| Bridge::start(config, &inboxes))
            .transpose()?;
        // late: it ends a broker that has the same redis
        let mut opened = edges.open(settings)?;
        let mut newest = 0;
        if let Some(opened) = &mut opened {
            opened.serve(&mut config);
            newest = opened.newest_stamp();
        }
        let copies = Arc::new(match settings.cluster {
            Some(_) => Copies::shared(newest, random::draw()?),
            None => Copies::new(newest),
        });
        let config = Arc::new(config);
        let admission = Arc::new(Admission::new(&config));
        let clients = Arc::new(Clients::default());
        let (keeper, mut restored) = match opened {
            Some(opened) => {
                let (keeper, restored) = keep(opened, &config, &inboxes)?;
                (Some(keeper), restored.into_iter().map(Some).collect())
            }
            None => (None, Vec::new()),
        };
        let authority =
            auth.map(|auth| Authority::start(auth, settings, &config.listeners, &inboxes));
        let authority = authority.transpose()?;
        // in a cluster nobody listens before this node is in it
        restored.resize_with(inboxes.len(), || settings.cluster.is_some().then(nothing));
        let lanes = settings.cluster.is_some().then(Lanes::new).transpose()?;
        let to_others = lanes.iter().flat_map(|lanes| lanes.senders.clone());
        let to_others: Vec<_> = to_others.collect();
        let claims = lanes.as_ref().map(|lanes| lanes.claims.clone());
        let lease = lanes.as_ref().map(|lanes| lanes.lease.clone());
        if keeper.is_none() && settings.cluster.is_none() {
            // clients get in as soon as a shard runs
            signals.wait_for_broker();
        }
        let mut starting = Vec::new();
        let parts = (0..config.shards).zip(receivers).zip(restored);
        for ((number, inbox), restored) in parts {
            let (mut auth, mut store, mut marks) = edges.ports(number, &inboxes);
            marks.extend(to_others.iter().cloned());
            if let Some(keeper) = &keeper {
                store = keeper.store(number);
            }
            if let Some(authority) = &authority {
                auth = authority.port(number);
            }
            let lanes_of = inboxes.iter().chain(&to_others).cloned();
            let ports = Ports {
                auth,
                store,
                claims: claims.clone(),
                lease: lease.clone(),
                copies: copies.clone(),
                events: None,
                inbox,
                shards: lanes_of.collect(),
                marks,
                admission: admission.clone(),
                clients: clients.clone(),
                restored,
            };
            starting.push(start(ShardId(number), &config, ports)?);
        }
        let shards = starting
            .into_iter()
            .map(Starting::wait)
            .collect::<Result<Vec<_>, _>>()?;
        signals.wait_for_broker();
        let (joined, joining) = mpsc::channel();
        let cluster = match (&settings.cluster, lanes) {
            (Some(of), Some(lanes)) => {
                let name = &settings.node_name;
                let node = cluster::Node {
                    name,
                    directory: &settings.raft_dir,
                    inboxes: inboxes.clone(),
                    owner: Arc::new(owner(&config)),
                    connect_timeout: settings.limits.connect_timeout,
                    drain_timeout: settings.limits.drain_timeout,
                    copies,
                    calendar: config.calendar,
                    cpu: spare_cpu(&config.cpus),
                    estates: store::estates(settings),
                };
                Some(Cluster::start(of, node, lanes, joined)?)
            }
            _ => None,
        };
        if cluster.is_none() && keeper.is_some() {
            open_to_clients(&inboxes);
        }
        let attached = config.listeners.iter().map(|listener| {
            let protocol = settings.protocol_of(&listener.id);
            (listener.id.clone(), listener.bound.place.clone(), protocol)
        });
        let attached: Vec<_> = attached.collect();
        let tell = move |notifier: &Notifier| {
            for (id, place, protocol) in &attached {
                log::info!(address:% = place, id = id, protocol = *protocol; "attached listener");
            }
            log::info!("server started");
            notifier.ready(SERVING);
        };
        let edge = Edge::start(edge::Parts {
            edges,
            inboxes: inboxes.clone(),
            clients,
            sys_topic_interval: settings.sys_topic_interval,
            http,
            meanwhile,
            auth: authority.as_ref().map(Authority::metrics),
            notifier: notifier.clone(),
            log: log.clone(),
            cluster: cluster.as_ref().map(Cluster::proposer),
            phase: match &cluster {
                Some(_) => Phase::Joining,
                None => Phase::Serving,
            },
            store: keeper.as_ref().map(Keeper::numbers),
            bridge: bridge.as_ref().map(Bridge::metrics),
            lasting: keeper.as_ref().map(Keeper::lasting),
            counters_go_on: settings.compatibilities.restore_sys_info_restart,
            settings: settings.in_force.clone(),
            maxima: Maxima {
                connections: config.limits.connections_max as u64,
                memory_bytes: config.limits.memory_bytes_max,
            },
        })?;
        if let Some(proposer) = cluster.as_ref().map(Cluster::proposer) {
            let of_cluster = settings.cluster.as_ref();
            let reference = of_cluster.and_then(|of| of.server_reference.clone());
            let (inboxes, notifier) = (inboxes.clone(), notifier.clone());
            let serving = edge.serving();
            let open = move || {
                // until then more time is asked for
                let _asking = asking;
                // else it never will be in it, or stops before
                if joining.recv().is_ok() {
                    open_to_clients(&inboxes);
                    if let Some(reference) = reference {
                        proposer.welcome(reference.to_string());
                    }
                    if serving() {
                        tell(&notifier);
                    }
                }
            };
            std::thread::Builder::new()
                .name("opening".to_owned())
                .spawn(open)
                .context("no thread to wait for the cluster")?;
        } else {
            tell(notifier);
        }
        Ok(Self {
            shards,
            inboxes,
            certificates,
            edge,
            authority,
            keeper,
            cluster,
            bridge,
            leave: settings.leave,
        })
    }
}

/// Starts the store's thread; what each shard takes its sessions from.
fn keep(
    opened: Opened,
    config: &Config,
    inboxes: &[Sender<ToShard>],
) -> anyhow::Result<(Keeper, Vec<Restored>)> {
    let (to_shards, restored) = store::channels(config.shards);
    let owner = owner(config);
    let tell = inboxes.iter().map(|inbox| {
        let inbox = inbox.clone();
        Box::new(move |answer: Answer| inbox.push(ToShard::Store(answer))) as _
    });
    let keeper = opened.start(to_shards, owner, tell.collect())?;
    Ok((keeper, restored))
}
