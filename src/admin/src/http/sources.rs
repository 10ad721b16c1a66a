// SPDX-License-Identifier: Apache-2.0
//! The state that all handlers share.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use axum::extract::{FromRef, State};
use corqtt_bridges::{BridgeReport, MqttBridges};
use corqtt_cluster::Proposer;
use corqtt_events::Spools;
use corqtt_events::dead_letters::DeadLetters;
use corqtt_events::growth::Growth;
use corqtt_metrics::history::History;
use corqtt_metrics::maxima::Maxima;
use corqtt_metrics::shard_probes::ShardProbes;
use corqtt_metrics::shard_queries::{Phase, ShardQueries};
use corqtt_settings::agreement::Profile;
use corqtt_store::StoreMetrics;
use serde_json::Value;
use tokio::sync::watch;

use super::api_state::ApiState;
use super::backup_source::BackupSource;
use super::error::Failure;
use super::login::{Login, LoginState};
use super::losses::Losses;
use super::scope::Scope;

/// The extractor for a handler that takes no tenant.
pub(crate) type Shared = State<Arc<Sources>>;

/// Where handlers get their data, and the tenant that their request names.
pub(crate) struct Sources {
    node: Arc<NodeSources>,
    pub(crate) scope: Scope,
}

impl Deref for Sources {
    type Target = NodeSources;

    fn deref(&self) -> &NodeSources {
        &self.node
    }
}

/// What all requests share.
pub(crate) struct NodeSources {
    pub(crate) shards: ShardProbes,
    pub(crate) queries: Arc<ShardQueries>,
    /// The setting `dashboard-enable`.
    pub(crate) has_dashboard: bool,
    pub(crate) history: Arc<History>,
    /// Log lines that were dropped since start.
    pub(crate) log_lines_dropped: Box<dyn Fn() -> u64 + Send + Sync>,
    /// The store's metrics, if it has any.
    pub(crate) store: Option<Arc<StoreMetrics>>,
    pub(crate) backup: BackupSource,
    /// The Kafka bridge's metrics, if there is a bridge.
    pub(crate) bridge: Option<Arc<corqtt_events::kafka::Metrics>>,
    /// Connections that were closed to make room for newer ones.
    pub(crate) evicted: Arc<AtomicU64>,
    /// `None` on a single node.
    pub(crate) cluster: Option<Proposer>,
    /// `None` if authentication is off.
    pub(crate) auth: Option<Arc<corqtt_auth::Metrics>>,
    /// `None` if authentication is off.
    pub(crate) auth_admin: Option<Arc<corqtt_auth::Admin>>,
    /// The settings in force, with secrets masked.
    pub(crate) settings: watch::Receiver<Value>,
    pub(crate) maxima: Maxima,
    pub(crate) api: ApiState,
    pub(crate) mqtt_bridges: Option<Arc<MqttBridges>>,
    pub(crate) login: Arc<Login>,
    pub(crate) dead_letters: Option<Arc<DeadLetters>>,
    pub(crate) spools: Arc<Spools>,
    pub(crate) growth: Growth,
    pub(crate) losses: Losses,
}

impl Sources {
    pub(crate) fn new(node: NodeSources) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::new(node),
            scope: Scope::default(),
        })
    }

    pub(crate) fn with_scope(&self, scope: Scope) -> Arc<Self> {
        Arc::new(Self {
            node: self.node.clone(),
            scope,
        })
    }

    /// Also true while a cluster node still serves for `drain-delay`.
    pub(crate) fn is_shutting_down(&self) -> bool {
        matches!(self.queries.phase(), Phase::Draining | Phase::Over)
            || self
                .cluster
                .as_ref()
                .is_some_and(Proposer::is_shutting_down)
    }

    pub(crate) async fn bridge_reports(&self) -> Vec<BridgeReport> {
        match &self.mqtt_bridges {
            Some(bridges) => bridges.reports().await,
            None => Vec::new(),
        }
    }

    /// The settings as the API shows them, with the founder's timeouts.
    pub(crate) fn settings_in_force(&self) -> Value {
        let mut settings = self.settings.borrow().clone();
        if let Some(timeouts) = self
            .cluster
            .as_ref()
            .and_then(Proposer::overriding_timeouts)
        {
            for (key, time) in [
                ("lease", timeouts.lease),
                ("dead-node-timeout", timeouts.dead_node),
            ] {
                settings["cluster"][key] = Value::String(match time.subsec_millis() {
                    0 => format!("{}s", time.as_secs()),
                    _ => format!("{}ms", time.as_millis()),
                });
            }
        }
        settings
    }

    /// What must be the same on all nodes, as this one has it now.
    pub(super) fn profile(&self) -> Profile {
        let settings = self.settings.borrow();
        self.api.agreement.profile(
            |to| {
                self.auth_admin
                    .iter()
                    .for_each(|auth| auth.add_compared(to))
            },
            &settings,
        )
    }

    /// The cluster, or the 404 that a single node answers on a cluster route.
    pub(crate) fn proposer(&self) -> Result<&Proposer, Failure> {
        self.cluster.as_ref().ok_or_else(|| {
            Failure::not_found(
                "this broker is a node by itself; --members and --raft-bootstrap make a cluster",
            )
        })
    }
}

impl FromRef<Arc<Sources>> for LoginState {
    fn from_ref(sources: &Arc<Sources>) -> Self {
        Self {
            login: sources.login.clone(),
            cluster: sources.cluster.clone(),
        }
    }
}

/// This node's name; empty on a single node.
pub(crate) fn own_name(sources: &Sources) -> String {
    let Some(status) = sources.cluster.as_ref().map(|cluster| cluster.status()) else {
        return String::new();
    };
    let mut members = status.members.into_iter();
    let own = members.find(|member| member.row.node == status.node);
    own.map(|member| member.row.name.into()).unwrap_or_default()
}
