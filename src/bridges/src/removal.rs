// SPDX-License-Identifier: Apache-2.0
//! Which bridges and sinks a node runs after a reload.
//!
//! A node keeps running what other nodes still have. Otherwise one node's outdated file would keep its clients' messages from a
//! sink, or make a bridge unsubscribe at the remote.

use std::collections::{BTreeMap, BTreeSet};

use corqtt_settings::Settings;

use super::order::Order;

/// Whether another node has the bridge or sink with this key, such as `sinks.archive`.
pub type IsElsewhere<'a> = &'a dyn Fn(&str) -> bool;

/// The names that the other nodes have in a list such as `sinks`, if enough of so many members have answered.
pub type NamesAtPeers<'a> = &'a dyn Fn(&str, usize) -> Option<BTreeSet<String>>;

pub(super) struct Wanted {
    /// By their keys in the settings.
    orders: BTreeMap<String, Order>,
    /// The keys that the settings no longer have.
    kept: Vec<String>,
}

impl Wanted {
    pub(super) fn new(settings: &Settings) -> Self {
        let (mut orders, kept) = (BTreeMap::new(), Vec::new());
        for bridge in &settings.mqtt_bridges {
            let key = format!("mqtt.bridges.{}", bridge.name);
            orders.insert(key, Order::Run(bridge.clone().into()));
        }
        for sink in &settings.sinks {
            let key = format!("sinks.{}", sink.name);
            orders.insert(key, Order::RunSink(sink.clone().into()));
        }
        Self { orders, kept }
    }

    pub(super) fn orders(&self) -> impl Iterator<Item = &Order> {
        self.orders.values()
    }

    pub(super) fn replace(&mut self, settings: &Settings, is_elsewhere: IsElsewhere<'_>) {
        let old = std::mem::replace(self, Self::new(settings)).orders;
        let is_added = |(key, _): &(&String, &Order)| !old.contains_key(*key);
        let added = self.orders.iter().filter(is_added);
        let is_sink = |order: &Order| order.sink().is_some();
        let added = Vec::from_iter(added.map(|(_, order)| order.clone()));
        for (key, order) in old {
            // after a rename, both would forward each message
            let may_be_renamed = added.iter().any(|new| is_sink(new) == is_sink(&order));
            if !may_be_renamed && !self.orders.contains_key(&key) && is_elsewhere(&key) {
                log::info!(key = key.as_str(); "a removed bridge or sink keeps running until the other nodes have removed it too");
                self.kept.push(key.clone());
                self.orders.insert(key, order);
            }
        }
    }

    /// Drops what no node has any more. Returns whether there was any.
    pub(super) fn release(&mut self, is_elsewhere: IsElsewhere<'_>) -> bool {
        let released = self.kept.extract_if(.., |key| !is_elsewhere(key));
        released.filter_map(|key| self.orders.remove(&key)).count() > 0
    }
}
