// SPDX-License-Identifier: Apache-2.0
//! Settings of the protocol: limits, capabilities, compatibilities and shared groups.

use std::collections::BTreeMap;

use corqtt_codec::PACKET_BYTES_MAX;

use super::{Builder, seconds, to};
use crate::choices::{Choice, GroupStrategy, QueueFull};
use crate::layers::Values;
use crate::{Capabilities, Compatibilities, Limit, LimitSettings, Problem, SharedSettings};

/// A lower `memory-max` has no room for even one client, so its unit was probably forgotten.
const MEMORY_BYTES_MIN: u64 = 1 << 20;

impl Builder<'_> {
    pub(super) fn shared(&mut self) -> SharedSettings {
        let values = self.values;
        let mut groups = BTreeMap::new();
        for (group, word) in values.map("mqtt.shared.groups") {
            let choices = GroupStrategy::CHOICES;
            if let Some(nth) = choices.iter().position(|choice| choice.name() == word) {
                groups.insert(group, GroupStrategy::nth(nth));
            } else {
                let names = choices.iter().map(Choice::name);
                let names = names.collect::<Vec<_>>().join(", ");
                let text =
                    format!("group {group}: {word:?} is no strategy; expected one of {names}");
                self.refuse("mqtt.shared.groups", text);
            }
        }
        let strategy = values.chosen("mqtt.shared.strategy", GroupStrategy::nth);
        SharedSettings { strategy, groups }
    }

    pub(super) fn limits(&mut self) -> LimitSettings {
        let values = self.values;
        let key = |name: &str| format!("mqtt.limits.{name}");
        let of_limits = limit(values, "mqtt.limits.connections");
        let maximum_clients = "mqtt.options.capabilities.maximum-clients";
        let of_capabilities = limit(values, maximum_clients);
        let connections = if of_limits == Limit::Derived {
            of_capabilities
        } else {
            of_limits
        };
        if connections != of_capabilities {
            let text = "is the same limit as mqtt.limits.connections, which has another value; leave one out";
            self.refuse(maximum_clients, text);
        }
        let memory_bytes = limit(values, &key("memory-max"));
        if matches!(memory_bytes, Limit::Max(max) if max < MEMORY_BYTES_MIN) {
            let text = "is too little for any client; name 1MiB or more, like 512MiB";
            self.refuse(&key("memory-max"), text);
        }
        LimitSettings {
            connections,
            connections_per_ip: values.above_zero(&key("connections-per-ip")),
            connects_per_sec: values.above_zero(&key("connect-rate")),
            connect_timeout: seconds(values, &key("connect-timeout")),
            queue_messages: values.above_zero(&key("queue-messages")),
            queue_bytes: values.above_zero(&key("queue-bytes")),
            queue_full: values.chosen(&key("queue-full"), QueueFull::nth),
            out_buffer_bytes: values.above_zero(&key("out-buffer")),
            publishes_per_sec: values.above_zero(&key("publish-rate")),
            subscriptions: values.above_zero(&key("subscriptions")),
            topic_levels: values.above_zero(&key("topic-levels")).map(to),
            retained_messages: values.above_zero(&key("retained-messages")),
            retained_bytes: values.above_zero(&key("retained-bytes")),
            alias_bytes: values.above_zero(&key("alias-bytes")),
            memory_bytes,
            store_bytes: values.above_zero(&key("store-bytes")),
            drain_timeout: seconds(values, &key("drain-timeout")),
        }
    }
}

pub(super) fn is_sparkplug_aware(values: &Values, problems: &mut Vec<Problem>) -> bool {
    let key = "mqtt.options.sparkplug-aware";
    if values.bool(key) && !values.bool("mqtt.options.capabilities.retain-available") {
        let text = "needs retained messages; leave out retain-available: false";
        problems.extend(values.problem(key, text));
    }
    values.bool(key)
}

/// The value of a limit whose default is derived, and for which 0 means no limit.
pub(super) fn limit(values: &Values, name: &str) -> Limit {
    match values.number(name) {
        None => Limit::Derived,
        Some(0) => Limit::None,
        Some(max) => Limit::Max(max),
    }
}

pub(super) fn capabilities(values: &Values) -> Capabilities {
    let key = |name: &str| format!("mqtt.options.capabilities.{name}");
    let number = |name: &str| values.number(&key(name)).unwrap_or_default();
    let above_zero = |name: &str| values.above_zero(&key(name));
    let bool = |name: &str| values.bool(&key(name));
    // round up to whole seconds, so that an interval below a second does not become 0, which has a special meaning
    let expiry = |name: &str| to::<u32>(seconds(values, &key(name)).as_secs_f64().ceil() as u64);
    let message_expiry = expiry("maximum-message-expiry-interval");
    Capabilities {
        message_expiry_max_secs: (message_expiry > 0).then_some(message_expiry),
        shortens_retained: message_expiry > 0
            && values
                .named(&key("maximum-message-expiry-interval"))
                .is_some(),
        session_expiry_max_secs: expiry("maximum-session-expiry-interval"),
        writes_pending_max: above_zero("maximum-client-writes-pending").map(to),
        packet_bytes_max: above_zero("maximum-packet-size").map_or(PACKET_BYTES_MAX, to),
        receive_maximum: to(number("receive-maximum")),
        topic_alias_maximum: to(number("topic-alias-maximum")),
        maximum_qos: to(number("maximum-qos")),
        retain_available: bool("retain-available"),
        wildcard_sub_available: bool("wildcard-sub-available"),
        sub_id_available: bool("sub-id-available"),
        shared_sub_available: bool("shared-sub-available"),
        minimum_protocol_version: to(number("minimum-protocol-version")),
        inflight_max: to(number("maximum-inflight")),
        keepalive_max_secs: above_zero("maximum-keepalive").map(to),
    }
}

pub(super) fn compatibilities(values: &Values) -> Compatibilities {
    let bool =
        |name: &str| values.bool(&format!("mqtt.options.capabilities.compatibilities.{name}"));
    Compatibilities {
        obscure_not_authorized: bool("obscure-not-authorized"),
        passive_client_disconnect: bool("passive-client-disconnect"),
        always_return_response: bool("always-return-response"),
        restore_sys_info_restart: bool("restore-sys-info-restart"),
        no_inherited_properties_on_ack: bool("no-inherited-properties-on-ack"),
    }
}
