// SPDX-License-Identifier: Apache-2.0
//! Bridges to other MQTT brokers and sinks, on a thread of their own. docs/internals/mqtt-bridges.md has the design.
//!
//! ```text
//!  shard: persistent session ◄── socket pair ──► relay ◄── TCP, TLS or WebSocket ──► remote: persistent session
//! ```

// What only the parts that are left out use stays, and the linker drops it.
#![cfg_attr(not(feature = "full"), allow(unused))]

mod ack_order;
mod client;
mod conflicts;
mod crossings;
mod deadlines;
mod dial;
mod driver;
mod flow;
mod handshake;
mod host;
mod identity;
mod letters;
mod limits;
mod link;
mod local;
mod mapping;
mod order;
mod pacing;
mod placement;
mod proxy;
mod relay;
mod releases;
mod remote;
mod removal;
mod repeats;
mod requests;
mod retained;
mod retried;
#[cfg(feature = "full")]
mod sink;
mod status;
mod subscriptions;
mod task;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use anyhow::Context;
use corqtt_events::dead_letters::{Content, DeadLetter, Receivers};
use corqtt_events::delivery::Health;
use corqtt_platform::delivery::NotAccepted;
use corqtt_port::locks::lock;
use corqtt_shards::{BridgeRequest, Probe, SessionKind};
use futures_channel::oneshot;
use futures_util::future::BoxFuture;
use ring::digest::{SHA256, digest};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

pub use self::client::{ClientError, LocalClient};
pub use self::host::Host;
pub use self::identity::single_site_id;
use self::letters::Resend;
use self::order::Order;
use self::removal::Wanted;
pub use self::removal::{IsElsewhere, NamesAtPeers};
use self::status::Skip;
use self::status::Status;
pub use self::status::{BridgeKind, BridgeReport, BridgeState, BridgeTraffic};
use self::task::Task;
use corqtt_settings::Settings;
use corqtt_settings::bridges::MqttBridgeSettings;
use corqtt_settings::reload::Outcome;
use corqtt_settings::sinks::SinkSettings;

/// How long a start, a reload or a shutdown waits for the bridges.
const SETTLE_MAX: Duration = Duration::from_secs(4);
/// How long an operator's dead letter waits for its turn and for the remote.
const RESEND_MAX: Duration = Duration::from_secs(12);
/// How long a dead letter waits for its bridge to connect.
const RECONNECT_MAX: Duration = Duration::from_secs(4);

/// The handle to one bridge's task.
#[derive(Clone)]
struct Bridge {
    orders: watch::Sender<Order>,
    report: watch::Sender<BridgeReport>,
    health: Arc<Health>,
    resends: mpsc::Sender<Resend>,
}

impl Bridge {
    fn order(&self, order: Order) {
        self.report.send_modify(|report| report.is_settled = false);
        self.orders.send_replace(order);
    }
}

/// The bridges and sinks of this node.
pub struct MqttBridges {
    host: Arc<Host>,
    /// Starts with the first bridge. The thread ends when the sender is dropped.
    thread: OnceLock<(Handle, mpsc::UnboundedSender<Task>)>,
    /// By the client id of the local session.
    by_id: Mutex<BTreeMap<Arc<str>, Bridge>>,
    wanted: Mutex<Wanted>,
    is_stopping: watch::Sender<bool>,
}

impl MqttBridges {
    /// The bridges stand by until the broker has an id.
    pub fn start(host: Host, settings: &Settings) -> anyhow::Result<Arc<Self>> {
        let bridges = Arc::new(Self {
            host: Arc::new(host),
            thread: OnceLock::new(),
            by_id: Mutex::default(),
            wanted: Mutex::new(Wanted::new(settings)),
            is_stopping: watch::Sender::new(false),
        });
        bridges.apply(&lock(&bridges.wanted))?;
        bridges.host.dead_letters.add_receivers(&bridges);
        Ok(bridges)
    }

    /// Names the broker after its cluster, which the node has joined.
    #[cfg(feature = "full")]
    pub fn name_cluster(&self) {
        let cluster = self
            .host
            .cluster
            .as_ref()
            .and_then(|cluster| cluster.status().cluster);
        self.host
            .node_state
            .broker_id()
            .get_or_init(|| short_hash(&cluster.map_or(0, u64::from).to_string()));
    }

    /// Waits until the bridges collect messages, so that the first ones after the start are forwarded too.
    pub fn await_subscriptions(&self) {
        self.send_configured();
        self.settle(&self.all());
    }

    fn send_configured(&self) {
        let by_id = lock(&self.by_id);
        let client_ids: Arc<[_]> = by_id.keys().cloned().collect();
        for shard in &self.host.probes {
            shard.push(Probe::Bridge(BridgeRequest::Configured(client_ids.clone())));
        }
    }

    /// Adds, changes and removes bridges and sinks. `None`: there neither were nor are any.
    pub fn reload(&self, settings: &Settings, is_elsewhere: IsElsewhere<'_>) -> Option<Outcome> {
        let mut wanted = lock(&self.wanted);
        wanted.replace(settings, is_elsewhere);
        self.run(&wanted)
    }

    /// Ends the bridges and sinks that this node has kept running only for other nodes, once those have removed them too.
    pub fn finish_removals(&self, is_elsewhere: IsElsewhere<'_>) -> Option<Outcome> {
        let mut wanted = lock(&self.wanted);
        wanted.release(is_elsewhere).then(|| self.run(&wanted))?
    }

    /// In a cluster, lets the shards retire the sessions of the bridges and sinks that no node has.
    #[cfg(feature = "full")]
    pub fn retire_sessions(&self, names_at_peers: NamesAtPeers<'_>) {
        let status = self.host.cluster.as_ref().map(|cluster| cluster.status());
        let Some(status) = status.filter(|status| status.is_current()) else {
            return;
        };
        let mut elsewhere = Vec::<Arc<str>>::new();
        for (block, kind) in [
            ("mqtt.bridges", SessionKind::Bridge),
            ("sinks", SessionKind::Sink),
        ] {
            let Some(names) = names_at_peers(block, status.members.len()) else {
                return;
            };
            elsewhere.extend(names.iter().map(|name| Arc::from(kind.id(name))));
        }
        let elsewhere: Arc<[_]> = elsewhere.into();
        for shard in &self.host.probes {
            // this is repeated twice a second, so it waits for the shard's sweep
            shard.push_quietly(Probe::Bridge(BridgeRequest::Elsewhere(elsewhere.clone())));
        }
    }

    fn run(&self, wanted: &Wanted) -> Option<Outcome> {
        let sinks = wanted.orders().filter_map(Order::sink);
        let captures: Arc<[_]> = SinkSettings::captures(sinks.map(|sink| &**sink)).into();
        for shard in &self.host.probes {
            shard.push(Probe::Bridge(BridgeRequest::Sinks(captures.clone())));
        }
        match self.apply(wanted) {
            Ok(ordered) => {
                self.send_configured();
                self.settle(&ordered);
                // the removed ones have now left their sessions
                self.send_configured();
                (!ordered.is_empty()).then(|| Outcome::taken_over("bridges", "broker"))
            }
            Err(error) => Some(Outcome::kept("bridges", "broker", format!("{error:#}"))),
        }
    }

    /// A client for the program that embeds the broker. It runs on the bridges' thread.
    pub fn local_client(&self) -> anyhow::Result<LocalClient> {
        let (client, task) = LocalClient::new(self.host.clone(), self.is_stopping.subscribe());
        self.thread()?.0.spawn(task);
        Ok(client)
    }

    /// Takes over `topic-levels`, for each bridge's next local connection.
    pub fn limit_topic_levels(&self, max: usize) {
        let relaxed = std::sync::atomic::Ordering::Relaxed;
        self.host.topic_levels_max.store(max, relaxed);
    }

    /// Closes the connections to the remotes. The local ones end with those of all other clients.
    pub fn stop(&self) {
        self.is_stopping.send_replace(true);
        let all = self.all();
        for bridge in &all {
            bridge.order(Order::Stop);
        }
        self.settle(&all);
    }

    /// Each bridge, with its queue if this node has that.
    pub async fn reports(&self) -> Vec<BridgeReport> {
        let reports = self.all().into_iter().map(|bridge| async move {
            let mut report = bridge.report.borrow().clone();
            report.add_health(&bridge.health);
            let shard = &self.host.shard_of(&report.session);
            if let Some(session) = local::describe_session(shard, &report.session).await {
                report.queued = (session.details.queued + session.details.inflight) as u64;
                report.queued_bytes = session.queued_bytes as u64;
                report.queue_dropped = session.details.dropped;
            }
            if let Some(omitted) = self.host.node_state.sink_omissions().of(&report.session) {
                report.outbound.add_skipped(Skip::NoRule, omitted.clearing);
                report
                    .outbound
                    .add_skipped(Skip::Duplicate, omitted.replayed);
            }
            report
        });
        futures_util::future::join_all(reports).await
    }

    /// Sends a dead letter to the remote of a bridge or sink that this node runs, at QoS 1 and without its expiry.
    ///
    /// # Errors
    /// Why the remote may not have the message.
    pub async fn resend(&self, source: &str, mut letter: DeadLetter) -> Result<(), NotAccepted> {
        if let Content::Message {
            qos,
            expires_at_ms,
            retry_id,
            ..
        } = &mut letter.content
        {
            (*qos, *expires_at_ms, *retry_id) = (1, None, None);
        }
        // before 5.0, that is how a remote refuses a message
        let closed = "the remote has closed the connection, or has not answered";
        let answer = self.send(source, letter, false).await;
        answer.unwrap_or_else(|| Err(NotAccepted::Refused(closed.to_owned())))
    }

    /// Whether this node runs the bridge or the sink of a source of dead letters.
    pub fn runs(&self, source: &str) -> bool {
        let bridge = self.of_source(source);
        bridge.is_some_and(|bridge| bridge.report.borrow().state != BridgeState::Standby)
    }

    /// `None`: there is no answer.
    async fn send(
        &self,
        source: &str,
        letter: DeadLetter,
        is_retry: bool,
    ) -> Option<Result<(), NotAccepted>> {
        let (kind, _) = source.split_once('/').unwrap_or_default();
        let down = Err(NotAccepted::Failed(format!("the {kind} is not connected")));
        let Some(bridge) = self.of_source(source) else {
            return Some(down);
        };
        // the letter before this one may have cost the connection
        let mut report = bridge.report.subscribe();
        let connected = report.wait_for(|report| report.state == BridgeState::Connected);
        if !matches!(timeout(RECONNECT_MAX, connected).await, Ok(Ok(_))) {
            return Some(down);
        }
        let (reply_to, answer) = oneshot::channel();
        let resend = Resend {
            letter,
            is_retry,
            reply_to,
        };
        let answered = async {
            bridge.resends.send(resend).await.ok()?;
            answer.await.ok()
        };
        // a retry waits as long as a message of the queue would
        tokio::select! {
            answer = answered => answer,
            () = sleep(RESEND_MAX), if !is_retry => None,
            _ = report.wait_for(|report| report.state == BridgeState::Standby) => None,
        }
    }

    fn of_source(&self, source: &str) -> Option<Bridge> {
        let mut all = self.all().into_iter();
        all.find(|bridge| source == bridge.report.borrow().source())
    }

    /// Precedes the resending of a dead letter, which may have been set aside before a rule gave it its topic.
    ///
    /// # Errors
    /// There still is no such rule.
    pub fn apply_rules(&self, source: &str, letter: &mut DeadLetter) -> Result<(), NotAccepted> {
        let name = source.strip_prefix("bridge/");
        let all = self.all();
        let bridge = all.iter().find_map(|task| match &*task.orders.borrow() {
            Order::Run(bridge) if Some(&*bridge.name) == name => Some(bridge.clone()),
            _ => None,
        });
        letters::apply_rules(bridge.as_deref(), letter)
    }

    /// The settings with which a sink runs.
    pub fn sink(&self, name: &str) -> Option<Arc<SinkSettings>> {
        let by_id = lock(&self.by_id);
        let task = by_id.get(&*SessionKind::Sink.id(name))?;
        task.orders.borrow().sink().cloned()
    }

    /// Returns the bridges that have got an order.
    fn apply(&self, wanted: &Wanted) -> anyhow::Result<Vec<Bridge>> {
        let with_id = |order| Some((Order::local_id(order)?, order));
        let wanted = BTreeMap::from_iter(wanted.orders().filter_map(with_id));
        let mut by_id = lock(&self.by_id);
        for (client_id, &order) in &wanted {
            if let Some(bridge) = by_id.get(client_id) {
                bridge.order(order.clone());
                continue;
            }
            let (resend_to, resends) = mpsc::channel(1);
            let status = Status::new(order, self.host.node_state.outputs());
            let bridge = Bridge {
                resends: resend_to,
                orders: watch::Sender::new(order.clone()),
                report: status.report().clone(),
                health: status.health().clone(),
            };
            let task = Task {
                host: self.host.clone(),
                orders: bridge.orders.subscribe(),
                resends,
                left_open: Vec::new(),
                identity: None,
                ceded: None,
                status: status.into(),
            };
            let started = self.thread()?.1.send(task);
            started.ok().context("the bridges' thread has ended")?;
            by_id.insert(client_id.clone(), bridge);
        }
        let ordered = by_id.values().cloned().collect();
        for (_, removed) in by_id.extract_if(.., |client_id, _| !wanted.contains_key(client_id)) {
            removed.order(Order::Remove);
        }
        Ok(ordered)
    }

    fn settle(&self, bridges: &[Bridge]) {
        let Some((runtime, _)) = self.thread.get() else {
            return;
        };
        let settled = async {
            for bridge in bridges {
                let mut reports = bridge.report.subscribe();
                drop(reports.wait_for(|report| report.is_settled).await);
            }
        };
        // a late bridge goes on by itself
        let _ = runtime.block_on(async { timeout(SETTLE_MAX, settled).await });
    }

    fn thread(&self) -> anyhow::Result<&(Handle, mpsc::UnboundedSender<Task>)> {
        if let Some(thread) = self.thread.get() {
            return Ok(thread);
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("no runtime for the bridges")?;
        let (handle, (tasks, mut new_tasks)) =
            (runtime.handle().clone(), mpsc::unbounded_channel());
        // a sink's driver cannot leave its thread
        let run = move || {
            LocalSet::new().block_on(&runtime, async {
                while let Some(task) = new_tasks.recv().await {
                    spawn_local(Task::run(task));
                }
            });
        };
        corqtt_port::threads::spawn("mqtt-bridge", run).context("no thread for the bridges")?;
        Ok(self.thread.get_or_init(|| (handle, tasks)))
    }

    fn all(&self) -> Vec<Bridge> {
        lock(&self.by_id).values().cloned().collect()
    }
}

impl Receivers for MqttBridges {
    fn retry<'a>(
        &'a self,
        source: &'a str,
        letter: &'a DeadLetter,
    ) -> BoxFuture<'a, Option<Result<(), NotAccepted>>> {
        Box::pin(async move {
            let letter = self.runs(source).then(|| letter.clone())?;
            let is_silent = || Err(NotAccepted::Failed("there is no answer".to_owned()));
            let answer = self.send(source, letter, true).await;
            Some(answer.unwrap_or_else(is_silent))
        })
    }
}

impl fmt::Debug for MqttBridges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MqttBridges").finish_non_exhaustive()
    }
}

/// The id of a broker outside a cluster. The store keeps the seed across restarts, and the names tell apart sites that were
/// made from one disk image.
pub fn single_broker_id(settings: &Settings, hash_seed: u64) -> String {
    let client_id = settings
        .mqtt_bridges
        .first()
        .map_or("", |bridge| &bridge.client_id);
    short_hash(&format!("{hash_seed} {} {client_id}", settings.node_name))
}

fn short_hash(text: &str) -> String {
    hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..8])
}

/// The errors in the files that the bridges name.
pub fn check(bridges: &[MqttBridgeSettings]) -> impl Iterator<Item = anyhow::Error> {
    bridges.iter().filter_map(|bridge| {
        dial::check_files(bridge)
            .with_context(|| format!("bridge {}", bridge.name))
            .err()
    })
}
