// SPDX-License-Identifier: Apache-2.0
//! The one handle through which shards reach what they share.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use corqtt_codec::namespace;
use corqtt_port::locks::lock;

use crate::config::{Config, DeclaredGroup, GroupSettings};
use crate::delayed::{DelayedUsage, Withdrawals};
use crate::limited::Limited;
use crate::node::admission::ConnectionLimits;
use crate::node::ban_table::BanTable;
use crate::node::flush_locks::FlushLocks;
use crate::node::holders::Holders;
use crate::node::log_rate::Lines;
use crate::node::shares::Shares;
use crate::outputs::Outputs;
use crate::sinks::{Capture, Omissions};
use crate::socket::slow_handshakes::SlowHandshakes;
use crate::tenants::Tenants;

/// What all shards of a node share: the limits on its connections, its bans and tenants, and the settings that it started with.
#[derive(Debug)]
pub struct NodeState {
    pub(crate) limits: ConnectionLimits,
    pub(crate) slow_handshakes: Arc<SlowHandshakes>,
    pub(crate) bans: BanTable,
    tenants: Tenants,
    pub(crate) lines: Lines,
    pub(crate) shares: Shares,
    pub(crate) holders: Holders,
    pub(crate) flush_locks: FlushLocks,
    broker_id: OnceLock<String>,
    node_rank: AtomicU8,
    pub(crate) sinks: Vec<Capture>,
    sink_omissions: Omissions,
    outputs: Arc<Outputs>,
    delayed: DelayedUsage,
    withdrawals: Withdrawals,
    /// For other threads; a shard has these in its own settings.
    groups: Mutex<Arc<GroupSettings>>,
    group_reloads: AtomicU64,
}

impl NodeState {
    /// The limits of `config`, with no connection counted.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let listeners = config.listeners.iter();
        let listeners = Vec::from_iter(listeners.map(|each| (&*each.id, each.connections_max)));
        let mut tenants = Tenants::new(config.nodes > 0);
        for (index, listener) in (0..).zip(&config.listeners) {
            if let Some(name) = &listener.tenant {
                tenants.add_listener(index, name);
            }
        }
        Self {
            limits: ConnectionLimits::new(config),
            slow_handshakes: Arc::new(SlowHandshakes::new(
                config.mqtt.limits.connections_max,
                &listeners,
            )),
            bans: BanTable::default(),
            tenants,
            lines: Lines::default(),
            shares: Shares::new(config.shards),
            holders: Holders::new(config.shards, config.hash_seed),
            flush_locks: FlushLocks::new(config.shards),
            broker_id: OnceLock::new(),
            node_rank: AtomicU8::new(0),
            sinks: Vec::new(),
            sink_omissions: Omissions::default(),
            outputs: Arc::default(),
            delayed: DelayedUsage::default(),
            withdrawals: Withdrawals::default(),
            groups: Mutex::new(Arc::new(config.mqtt.groups.clone())),
            group_reloads: AtomicU64::new(0),
        }
    }

    #[inline]
    #[must_use]
    pub const fn tenants(&self) -> &Tenants {
        &self.tenants
    }

    /// The shards need their sinks before the first message.
    #[must_use]
    pub fn with_sinks(self, sinks: Vec<Capture>) -> Self {
        Self { sinks, ..self }
    }

    /// The exporters have the table before the shards exist.
    #[must_use]
    pub fn with_outputs(self, outputs: Arc<Outputs>) -> Self {
        Self { outputs, ..self }
    }

    #[inline]
    #[must_use]
    pub const fn outputs(&self) -> &Arc<Outputs> {
        &self.outputs
    }

    #[must_use]
    pub const fn delayed(&self) -> &DelayedUsage {
        &self.delayed
    }

    #[must_use]
    pub const fn withdrawals(&self) -> &Withdrawals {
        &self.withdrawals
    }

    pub const fn sink_omissions(&self) -> &Omissions {
        &self.sink_omissions
    }

    /// The settings of shared groups that are in force.
    #[must_use]
    pub fn group_settings(&self) -> Arc<GroupSettings> {
        lock(&self.groups).clone()
    }

    pub(crate) fn reload_groups(&self, new: &GroupSettings) {
        let mut groups = lock(&self.groups);
        if **groups != *new {
            *groups = Arc::new(new.clone());
            self.group_reloads.fetch_add(1, Ordering::Release);
        }
    }

    /// Rises whenever [`Self::declared_groups`] may have changed.
    pub(crate) fn declarations(&self) -> u64 {
        self.tenants.changes() + self.group_reloads.load(Ordering::Acquire)
    }

    /// The declared groups, each with its qualified filter; `None` while its tenant does not exist.
    pub fn declared_groups(&self) -> impl Iterator<Item = (DeclaredGroup, Option<String>)> {
        let qualify = |DeclaredGroup { filter, tenant, .. }: &DeclaredGroup| {
            Some(match tenant {
                Some(name) => namespace::qualify(self.tenants().named(name)?.namespace(), filter),
                None => namespace::qualify_across(filter).unwrap_or_else(|| filter.clone()),
            })
        };
        let all = self.group_settings().declared.clone().into_iter();
        all.map(move |declared| {
            let qualified = qualify(&declared);
            (declared, qualified)
        })
    }

    /// This node's position among the members of its cluster, below 32.
    #[must_use]
    pub const fn node_rank(&self) -> &AtomicU8 {
        &self.node_rank
    }

    /// The name of this broker or its cluster in [`crate::VIA_PROPERTY`].
    #[must_use]
    pub const fn broker_id(&self) -> &OnceLock<String> {
        &self.broker_id
    }

    /// Connections of all shards.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.limits.connections()
    }

    /// Counts an accepted connection. `address` is `None` if there is none, or a proxy has yet to give it.
    ///
    /// # Errors
    /// The limit that the connection would exceed. Nothing is counted then.
    pub fn admit(&self, listener: u16, address: Option<IpAddr>) -> Result<(), Limited> {
        self.limits.admit(listener, address)
    }

    /// Counts the address of a connection that was admitted without one.
    ///
    /// # Errors
    /// `ConnectionsPerIp` if the address has too many connections. The address is not counted then.
    pub fn admit_address(&self, address: IpAddr) -> Result<(), Limited> {
        self.limits.admit_address(address)
    }

    /// Uncounts a connection that has ended. Pass `address` only if it was counted.
    pub fn leave(&self, listener: u16, address: Option<IpAddr>) {
        self.limits.leave(listener, address);
    }
}
