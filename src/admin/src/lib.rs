// SPDX-License-Identifier: Apache-2.0
//! The admin thread, which does the work for operators: HTTP, the `$SYS` timer, systemd's watchdog, and other nodes' requests
//! for statistics and for the admin API.
//!
//! It sends its requests to the shards through mailboxes, so a slow HTTP caller never delays an MQTT client.

mod guard;
pub mod http;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, anyhow};
use axum::Extension;
use corqtt_bridges::MqttBridges;
use corqtt_cluster::{AdminRequest, Proposer};
use corqtt_events::dead_letters::DeadLetters;
use corqtt_events::{Spools, kafka};
use corqtt_metrics::delay_queues::keep_dropping_withdrawn;
use corqtt_metrics::history::History;
use corqtt_metrics::shard_probes::ShardProbes;
pub use corqtt_metrics::shard_queries::Phase;
use corqtt_metrics::shard_queries::{ANSWER_MAX, ShardQueries};
use corqtt_metrics::snapshot::Node;
use corqtt_metrics::sys_topics::{Mosquitto, System};
use corqtt_platform::logging::LogHandle;
use corqtt_platform::notify::Notifier;
use corqtt_port::mailbox::Sender;
use corqtt_settings::agreement::Agreement;
use corqtt_settings::{AuthWay, HttpSettings, Settings, take_reloaded};
use corqtt_shards::{Clients, Listener, Place, Probe, listen_alone, open_each};
use corqtt_store::{PersistentCounters, Snapshots, StoreMetrics};
use corqtt_tls::ListenerCertificates;
use futures_util::future::join;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::guard::Guard;
use crate::http::api::local::totals;
use crate::http::api::{REQUESTS, comparison, peers, traces};
use crate::http::{Access, LocalCallers, Login, LoginTask, Maxima, NodeSources, Sources, problems};
use crate::http::{ApiState, Files};

/// How long shutdown waits for the thread. After that, the process exits without it.
const END_MAX: Duration = Duration::from_secs(2);
/// How long the startup server waits at its end for the requests of the connections that it has accepted.
const LAST_ANSWERS_MAX: Duration = Duration::from_secs(1);

/// Everything that the admin thread needs to start.
pub struct Parts {
    pub probes: Vec<Sender<Probe>>,
    /// The same mailboxes, for metrics and `$SYS`. Test doubles add delays here.
    pub metric_probes: Vec<Sender<Probe>>,
    pub clients: Arc<Clients>,
    pub sys_topic_interval: Duration,
    pub has_mosquitto_sys_topics: bool,
    pub api: ApiState,
    pub dead_letters: Arc<DeadLetters>,
    pub spools: Arc<Spools>,
    pub mqtt_bridges: Arc<MqttBridges>,
    pub has_dashboard: bool,
    pub http: Option<Http>,
    /// The metrics of authentication; `None` if it is off.
    pub auth: Option<Arc<corqtt_auth::Metrics>>,
    /// The admin API's handle to authentication; `None` if it is off.
    pub auth_admin: Option<Arc<corqtt_auth::Admin>>,
    pub notifier: Arc<Notifier>,
    /// `None` in an embedded broker.
    pub log: Option<LogHandle>,
    /// The broker's phase when the thread starts.
    pub phase: Phase,
    /// The handle to the cluster; `None` on a single node.
    pub cluster: Option<Proposer>,
    /// The peers' requests to the admin API; `None` on a single node.
    pub peer_requests: Option<tokio::sync::mpsc::Receiver<AdminRequest>>,
    /// The store's metrics; `None` with `storage-way: memory`.
    pub store: Option<Arc<StoreMetrics>>,
    /// `None` with `storage-way: memory`.
    pub snapshots: Option<Snapshots>,
    /// The Kafka bridge's metrics, if there is a bridge.
    pub bridge: Option<Arc<kafka::Metrics>>,
    /// The counters that the store persists across restarts; `None` without a store.
    pub counters: Option<Arc<PersistentCounters>>,
    /// Whether `counters` continue from their stored values (`restore-sys-info-restart`).
    pub resumes_counters: bool,
    /// The effective settings, with secrets masked.
    pub settings: watch::Sender<serde_json::Value>,
    pub maxima: Maxima,
}

/// The HTTP interface, bound to its addresses but not serving yet.
pub struct Http {
    listeners: Vec<(TcpListener, SocketAddr)>,
    access: Access,
    guard: Guard,
    login_task: LoginTask,
}

impl Http {
    /// Reads the files of the `dashboard` block, for `--check`.
    ///
    /// # Errors
    /// When a file cannot be used, or `dashboard.allowed-origins` is invalid.
    pub fn check(http: &HttpSettings, settings: &Settings) -> anyhow::Result<()> {
        Access::new(http, &settings.login, LocalCallers::NeedLogin)?;
        Guard::open(&settings.login).map(drop)
    }

    /// Binds the addresses, and reads the files of the `dashboard` block. `mqtt` are the listeners for MQTT clients.
    ///
    /// # Errors
    /// When an address cannot be resolved or bound, a file cannot be used, or `dashboard.allowed-origins` is invalid.
    pub fn bind(
        http: &HttpSettings,
        settings: &Settings,
        mqtt: &[Listener],
    ) -> anyhow::Result<Self> {
        let is_anonymous = settings
            .listeners
            .iter()
            .all(|listener| listener.auth.unwrap_or(settings.auth.way) == AuthWay::Anonymous);
        let is_local = mqtt.iter().all(|listener| match &listener.bound.place {
            Place::Ip(address) => address.ip().is_loopback(),
            Place::Unix(_) => true,
        });
        let address = &http.address;
        let resolved = address
            .resolve()
            .with_context(|| format!("listener http: {address} cannot be resolved"))?;
        let opened = open_each(resolved, |address| listen_alone("http", address));
        let opened = opened.map_err(|error| {
            anyhow!("{error}; --http=HOST:PORT names one, --http=off does without")
        })?;
        let bound = Vec::from_iter(opened.iter().map(|(_, bound)| *bound));
        let listeners = opened
            .into_iter()
            .map(|(fd, bound)| (TcpListener::from(fd), bound))
            .collect();
        let (guard, login_task) = Guard::open(&settings.login)?;
        let local_callers = LocalCallers::new(&settings.login, is_anonymous && is_local, &bound);
        Ok(Self {
            listeners,
            access: Access::new(http, &settings.login, local_callers)?,
            guard,
            login_task,
        })
    }

    /// Answers health checks on a thread of its own while the broker starts, which may take long after a crash.
    ///
    /// # Errors
    /// When the process has no thread or file descriptor left.
    pub fn serve_during_start(&self) -> io::Result<StartupServer> {
        let listeners = self
            .listeners
            .iter()
            .map(|(listener, _)| listener.try_clone());
        let listeners = listeners.collect::<io::Result<Vec<_>>>()?;
        let (app, tls) = (http::starting(), self.guard.certificates());
        let runtime = new_runtime()?;
        let (started, over) = oneshot::channel::<()>();
        let answer = move || {
            runtime.block_on(async {
                match listeners.into_iter().map(into_async_listener).collect() {
                    Ok(listeners) => {
                        // each connection has a copy of the router, and so of `in_use`
                        let (connections, in_use) = watch::channel(());
                        let app = app.layer(Extension(in_use));
                        let accepting = http::serve(listeners, tls, app, Arc::default());
                        let accepting = tokio::spawn(accepting);
                        // returns when the `StartupServer` is dropped
                        let _ = over.await;
                        accepting.abort();
                        let _ = timeout(LAST_ANSWERS_MAX, connections.closed()).await;
                    }
                    Err(error) => {
                        log::warn!(error:% = error; "cannot serve health checks during the start")
                    }
                }
            });
            // drop the connections that have sent no request
            runtime.shutdown_background();
        };
        let thread = corqtt_port::threads::spawn("meanwhile", answer)?;
        Ok(StartupServer {
            started: Some(started),
            thread: Some(thread),
        })
    }

    /// The certificates for HTTPS; `None` for plain HTTP.
    pub const fn certificates(&self) -> Option<&ListenerCertificates> {
        self.guard.tls.as_ref()
    }

    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.listeners.iter().map(|(_, address)| *address)
    }
}

fn into_async_listener(listener: TcpListener) -> io::Result<tokio::net::TcpListener> {
    listener.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(listener)
}

fn new_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// The thread that answers HTTP until the admin thread does. Dropping this stops the thread. Later callers wait in the
/// listeners' backlog for the admin thread.
#[derive(Debug)]
pub struct StartupServer {
    started: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for StartupServer {
    fn drop(&mut self) {
        drop(self.started.take());
        // a panic in the thread would have ended the process already
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// The main thread's handle to the admin thread.
#[derive(Debug)]
pub struct AdminThread {
    thread: JoinHandle<()>,
    /// Signals that the thread has collected the shards' metrics at the start of a drain, or has timed out on that.
    counted: mpsc::Receiver<()>,
    ended: mpsc::Receiver<()>,
    phase: watch::Sender<Phase>,
    settings: watch::Sender<serde_json::Value>,
    /// The certificate and login state of HTTP; `None` if HTTP is off.
    guard: Option<Guard>,
    files: Arc<Files>,
    agreement: Arc<Agreement>,
}

impl AdminThread {
    /// Starts the thread. When this returns, HTTP is served if it is on, and the `$SYS` topics are published unless a shard
    /// did not answer within `ANSWER_MAX`.
    ///
    /// # Errors
    /// When the process has no thread or file descriptor left.
    pub fn start(parts: Parts) -> anyhow::Result<Self> {
        let (phase, phases) = watch::channel(parts.phase);
        let (ready, started) = mpsc::sync_channel(1);
        let (counting, counted) = mpsc::sync_channel(1);
        let (ending, ended) = mpsc::sync_channel(1);
        let attached = Vec::from_iter(parts.http.iter().flat_map(Http::addresses));
        let settings = parts.settings.clone();
        let (files, agreement) = (parts.api.files.clone(), parts.api.agreement.clone());
        let is_open = attached.iter().any(|address| !address.ip().is_loopback());
        let guard = parts.http.as_ref().map(|http| http.guard.clone());
        let is_https = guard.as_ref().and_then(Guard::certificates).is_some();
        let thread = corqtt_port::threads::spawn("admin", move || {
            run(parts, phases, &ready, &counting);
            // the main thread may have stopped waiting
            let _ = ending.send(());
        })
        .context("the admin thread cannot be started")?;
        started
            .recv()
            .unwrap_or_else(|_| Err(io::Error::other("it ended")))
            .context("the admin thread failed during its start")?;
        for address in attached {
            log::info!(address:% = address, id = "http", protocol = "http"; "attached listener");
        }
        if is_open && !is_https {
            log::info!(
                "HTTP logins from other machines are not encrypted; dashboard.tls turns on HTTPS"
            );
        }
        Ok(Self {
            thread,
            counted,
            ended,
            phase,
            settings,
            guard,
            files,
            agreement,
        })
    }

    pub fn files(&self) -> &Files {
        &self.files
    }

    pub fn agreement(&self) -> &Agreement {
        &self.agreement
    }

    /// The login state of HTTP; `None` if HTTP is off.
    pub fn login(&self) -> Option<&Login> {
        self.guard.as_ref().map(|guard| &*guard.login)
    }

    /// Returns a closure with which any thread can switch the phase from `Joining` to `Serving`. The closure returns false
    /// if the phase was not `Joining`, for example because the shutdown has begun.
    pub fn serving(&self) -> impl FnOnce() -> bool + Send + 'static {
        let phase = self.phase.clone();
        move || {
            phase.send_if_modified(|phase| {
                let joined = *phase == Phase::Joining;
                if joined {
                    *phase = Phase::Serving;
                }
                joined
            })
        }
    }

    /// Makes the API show those of the `newer` settings that SIGHUP has applied.
    pub fn show_reloaded(&self, newer: &serde_json::Value) {
        self.settings
            .send_modify(|shown| take_reloaded(shown, newer));
    }

    /// Whether the broker accepts clients.
    pub fn is_serving(&self) -> bool {
        *self.phase.borrow() == Phase::Serving
    }

    /// Enters the drain phase, in which `/readyz` fails. Waits up to `ANSWER_MAX` for the admin thread to update the
    /// persistent counters from the shards.
    pub fn drain(&self) {
        self.phase.send_replace(Phase::Draining);
        // do not let a stuck shard delay the drain
        let _ = self.counted.recv_timeout(ANSWER_MAX);
    }

    /// Tells the thread to end, and waits up to `END_MAX` for it.
    pub fn stop(self) {
        self.phase.send_replace(Phase::Over);
        if self.ended.recv_timeout(END_MAX).is_ok() {
            // a panic in the thread would have ended the process already
            let _ = self.thread.join();
        }
    }
}

fn run(
    parts: Parts,
    phases: watch::Receiver<Phase>,
    ready: &mpsc::SyncSender<io::Result<()>>,
    counting: &mpsc::SyncSender<()>,
) {
    let runtime = match new_runtime() {
        Ok(runtime) => runtime,
        Err(error) => return drop(ready.send(Err(error))),
    };
    let mut over = phases.clone();
    let sources = match runtime.block_on(begin(parts, phases)) {
        Ok(sources) => sources,
        Err(error) => return drop(ready.send(Err(error))),
    };
    // `AdminThread::start` waits for this message
    drop(ready.send(Ok(())));
    runtime.block_on(async {
        // `wait_for` fails only if the `AdminThread` was dropped, which also means shutdown
        let ends = |phase: &Phase| matches!(phase, Phase::Draining | Phase::Over);
        let _ = over.wait_for(ends).await;
        let _ = join(
            sources.queries.count(),
            timeout(ANSWER_MAX, totals::store(&sources)),
        )
        .await;
        let _ = counting.send(());
        let _ = over.wait_for(|phase| *phase == Phase::Over).await;
    });
    // drop the remaining tasks without waiting for them
    runtime.shutdown_background();
}

/// Publishes `$SYS` for the first time, and then spawns the thread's tasks.
async fn begin(parts: Parts, phases: watch::Receiver<Phase>) -> io::Result<Arc<Sources>> {
    let node = Node::start(parts.clients, parts.counters, parts.resumes_counters);
    let queries = Arc::new(ShardQueries::new(
        ShardProbes(parts.metric_probes),
        node,
        phases,
    ));
    let mosquitto = parts
        .has_mosquitto_sys_topics
        .then(|| Mosquitto::new(parts.store.clone()));
    let mut system = System::new(queries.clone(), parts.cluster.clone(), mosquitto);
    if system.publish().await
        && let Err(silent) = queries.settle().await
    {
        log::warn!("the $SYS topics may appear late: {silent}");
    }
    tokio::spawn(system.keep_publishing(parts.sys_topic_interval));
    if let Some(within) = parts.notifier.watchdog() {
        tokio::spawn(watch_over(queries.clone(), parts.notifier, within));
    }
    if let Some(cluster) = &parts.cluster {
        tokio::spawn(queries.clone().answer_peers(cluster.statistics_asked()));
    }
    if let Some((admin, cluster)) = parts.auth_admin.clone().zip(parts.cluster.clone()) {
        tokio::spawn(admin.follow(cluster));
    }
    let login = parts.http.as_ref().map(|http| http.guard.login.clone());
    let sources = Sources::new(NodeSources {
        shards: ShardProbes(parts.probes),
        queries: queries.clone(),
        history: History::start(queries.clone(), parts.store.clone()),
        log_lines_dropped: Box::new(move || parts.log.as_ref().map_or(0, LogHandle::lines_dropped)),
        store: parts.store,
        backup: http::BackupSource::new(parts.snapshots),
        bridge: parts.bridge,
        evicted: Arc::default(),
        cluster: parts.cluster,
        auth: parts.auth,
        has_dashboard: parts.has_dashboard,
        api: parts.api,
        mqtt_bridges: Some(parts.mqtt_bridges),
        auth_admin: parts.auth_admin,
        login: login.unwrap_or_else(|| Arc::new(Login::closed())),
        settings: parts.settings.subscribe(),
        maxima: parts.maxima,
        dead_letters: Some(parts.dead_letters.clone()),
        spools: parts.spools,
        growth: corqtt_events::growth::Growth::default(),
        losses: http::losses::Losses::default(),
    });
    tokio::spawn(parts.dead_letters.clone().watch_room());
    tokio::spawn(parts.dead_letters.watch_tenants());
    tokio::spawn(problems::watch_losses(sources.clone()));
    tokio::spawn(http::outputs::keep_sampling(sources.clone()));
    if let Some(node) = sources.api.node_state() {
        tokio::spawn(keep_dropping_withdrawn(
            sources.shards.clone(),
            node.clone(),
        ));
    }
    tokio::spawn(totals::keep_storing(sources.clone()));
    tokio::spawn(traces::maintain(sources.clone()));
    // Peers forward admin API requests to this node even if it has no HTTP listener.
    if let Some(requests) = parts.peer_requests {
        tokio::spawn(peers::serve(sources.clone(), REQUESTS, requests));
        tokio::spawn(comparison::keep_comparing(sources.clone()));
        tokio::spawn(http::api::retries::keep_forwarding(sources.clone()));
    }
    if let Some(Http {
        listeners,
        access,
        guard,
        login_task,
    }) = parts.http
    {
        tokio::spawn(login_task.run(sources.cluster.clone()));
        let listeners = listeners
            .into_iter()
            .map(|(listener, _)| into_async_listener(listener));
        let listeners = listeners.collect::<io::Result<_>>()?;
        let evicted = sources.evicted.clone();
        let app = http::router(sources.clone(), access);
        tokio::spawn(http::serve(listeners, guard.certificates(), app, evicted));
    }
    Ok(sources)
}

/// Resets systemd's watchdog for as long as every shard answers, and throughout a start and a drain.
async fn watch_over(queries: Arc<ShardQueries>, notifier: Arc<Notifier>, within: Duration) {
    // reset at least twice per watchdog timeout, as sd_watchdog_enabled(3) recommends, with a margin for slow shards
    let every = (within / 2).saturating_sub(ANSWER_MAX).max(within / 4);
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // shards may be reading a large store before they serve, and stop one by one in a drain, which has its own deadline
        match queries.phase() {
            Phase::Serving => match queries.snapshot().await {
                Ok(_) => notifier.alive(),
                Err(silent) => {
                    log::error!("not resetting the service manager's watchdog: {silent}")
                }
            },
            Phase::Joining | Phase::Draining | Phase::Over => notifier.alive(),
        }
    }
}
