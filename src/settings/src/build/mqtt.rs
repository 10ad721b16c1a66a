// SPDX-License-Identifier: Apache-2.0
//! The shards' block, and the limits of the node.

use corqtt_shards::MqttSettings;

use super::Builder;
use crate::value::read_bool;
use crate::view::View;
use crate::{Limit, LimitSettings, StorageSettings, StorageSync, StorageWay};

/// A lower `memory-max` has no room for even one client, so its unit was probably forgotten.
const MEMORY_BYTES_MIN: u64 = 1 << 20;

impl Builder<'_> {
    pub(super) fn mqtt(&mut self, storage: &StorageSettings) -> MqttSettings {
        let mut mqtt = MqttSettings::read(self.values);
        mqtt.session.store_lags = storage.sync != StorageSync::Always
            && matches!(storage.way, StorageWay::Redb | StorageWay::Fjall);
        self.add_single_groups(&mut mqtt.groups);
        let names = "mqtt.publisher-names";
        let filters = self.values.texts(names);
        // a filter that matches nothing leaves the names forgeable
        if filters
            .iter()
            .any(|filter| is_switch(filter) || has_placeholder(filter))
        {
            let text = "takes topic filters with + and #, such as [\"orders/#\"], or [\"#\"] for all topics";
            self.refuse(names, text);
        }
        mqtt
    }

    pub(super) fn limits(&mut self) -> LimitSettings {
        let limits = LimitSettings::read(self.values);
        let maximum_clients = "mqtt.options.capabilities.maximum-clients";
        if limits.connections != self.values.get(maximum_clients) {
            let text = "is the same limit as mqtt.limits.connections, which has another value; leave one out";
            self.refuse(maximum_clients, text);
        }
        if matches!(limits.memory_bytes, Limit::Max(max) if max < MEMORY_BYTES_MIN) {
            let text = "is too little for any client; name 1MiB or more, like 512MiB";
            self.refuse("mqtt.limits.memory-max", text);
        }
        limits
    }
}

fn is_switch(filter: &str) -> bool {
    filter.len() > 1 && read_bool(filter).is_some()
}

/// Whether a level is what stands for any text in access rules or in other programs, and is plain text here.
pub(super) fn has_placeholder(filter: &str) -> bool {
    filter.split('/').any(|level| {
        matches!(level, "*" | "%u" | "%c") || level.contains('{') && level.ends_with('}')
    })
}
