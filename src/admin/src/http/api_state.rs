// SPDX-License-Identifier: Apache-2.0
//! What the API's handlers keep between requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use corqtt_events as events;
use corqtt_settings::agreement::Agreement;
use corqtt_settings::{Settings, StorageWay};
use corqtt_shards::delayed::DelayedUsage;
use corqtt_shards::hooks::HookMonitor;
use corqtt_shards::tenants::Tenants;
use corqtt_shards::{DeclaredGroup, NodeState};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore};
use utoipa::ToSchema;

use super::files::Files;
use super::peer_facts::PeerFacts;
use super::rebalancer::Rebalancer;
use super::scan_cache::ScanCache;
use super::totals::Totals;
use super::trace_table::TraceTable;

/// Live subscriptions that may be open at a time.
pub(super) const STREAMS_MAX: usize = 32;

#[derive(Debug)]
pub struct ApiState {
    /// The setting `comqtt-api`: the routes that differ from comqtt's answer as comqtt does.
    pub(super) is_comqtt: bool,
    pub(super) storage_way: StorageWay,
    pub(super) scans: ScanCache,
    pub(super) streams: Arc<Semaphore>,
    pub(super) traces: TraceTable,
    pub(super) listeners: Vec<ListenerInfo>,
    pub(super) events: Arc<events::Status>,
    /// `/readyz?rollout` has answered 200.
    pub(super) has_recovered: AtomicBool,
    /// Held while dead letters are sent again, so that none is sent twice.
    pub(super) resending: Mutex<()>,
    pub(super) rebalancer: Rebalancer,
    pub(super) drain_timeout: Duration,
    node_state: Option<Arc<NodeState>>,
    pub(super) hooks: Option<Arc<HookMonitor>>,
    /// One of these is held while a tenant is changed.
    pub(super) changing_tenant: [Mutex<()>; 32],
    /// Held while a ban is checked against its precondition, and stored.
    pub(super) changing_ban: Mutex<()>,
    pub(super) totals: Totals,
    pub(crate) files: Arc<Files>,
    pub(crate) agreement: Arc<Agreement>,
    pub(super) peer_facts: PeerFacts,
}

impl ApiState {
    pub fn new(
        settings: &Settings,
        agreement: Agreement,
        listeners: Vec<ListenerInfo>,
        events: Arc<events::Status>,
        node_state: Option<Arc<NodeState>>,
        hooks: Option<Arc<HookMonitor>>,
    ) -> Self {
        Self {
            is_comqtt: settings.comqtt_api,
            storage_way: settings.storage.way,
            scans: ScanCache::default(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            traces: TraceTable::default(),
            listeners,
            has_recovered: AtomicBool::new(false),
            resending: Mutex::default(),
            rebalancer: Rebalancer::default(),
            events,
            drain_timeout: settings.limits.drain_timeout,
            node_state,
            hooks,
            changing_tenant: Default::default(),
            changing_ban: Mutex::default(),
            totals: Totals::default(),
            files: Arc::default(),
            agreement: Arc::new(agreement),
            peer_facts: PeerFacts::default(),
        }
    }

    pub(super) fn tenants(&self) -> Option<&Tenants> {
        self.node_state.as_deref().map(NodeState::tenants)
    }

    pub(crate) const fn node_state(&self) -> Option<&Arc<NodeState>> {
        self.node_state.as_ref()
    }

    pub(super) fn delayed(&self) -> Option<&DelayedUsage> {
        self.node_state.as_deref().map(NodeState::delayed)
    }

    /// Each with its qualified filter; `None` while its tenant does not exist.
    pub(super) fn declared_groups(&self) -> impl Iterator<Item = (DeclaredGroup, Option<String>)> {
        let node = self.node_state.as_deref();
        node.into_iter().flat_map(NodeState::declared_groups)
    }

    pub(super) fn group_settings(&self) -> Arc<corqtt_shards::GroupSettings> {
        let node = self.node_state.as_deref();
        node.map(NodeState::group_settings).unwrap_or_default()
    }

    pub(super) fn declared_filters(&self) -> BTreeSet<String> {
        let all = self.declared_groups();
        all.filter_map(|(_, qualified)| qualified).collect()
    }
}

/// An address that a node listens on.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ListenerInfo {
    id: String,
    protocol: String,
    address: String,
}

impl ListenerInfo {
    pub fn new(id: &str, protocol: &str, address: &dyn ToString) -> Self {
        Self {
            id: id.to_owned(),
            protocol: protocol.to_owned(),
            address: address.to_string(),
        }
    }
}
