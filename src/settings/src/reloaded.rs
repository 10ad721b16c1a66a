// SPDX-License-Identifier: Apache-2.0
//! Which settings take effect at SIGHUP.

use serde_json::Value as Json;

use super::{Capabilities, LimitSettings, Settings};

/// When a changed setting takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Restart,
    Sighup,
    /// After SIGHUP, for the connections that begin from then on.
    NextConnect,
}

/// The keys that need no restart. The key of a list stands for the keys of its items too.
const RELOADED: [(&str, Effect); 27] = {
    use Effect::{NextConnect, Sighup};
    [
        ("mqtt.bridges", Sighup),
        ("sinks", Sighup),
        ("events.topics", Sighup),
        ("events.webhooks", Sighup),
        ("cluster.may-differ", Sighup),
        ("log.enable", Sighup),
        ("log.level", Sighup),
        ("mqtt.limits.queue-messages", Sighup),
        ("mqtt.limits.queue-bytes", Sighup),
        ("mqtt.limits.queue-full", Sighup),
        ("mqtt.limits.out-buffer", Sighup),
        ("mqtt.limits.publish-rate", Sighup),
        ("mqtt.limits.subscriptions", Sighup),
        ("mqtt.limits.topic-levels", Sighup),
        ("mqtt.limits.alias-bytes", Sighup),
        (
            "mqtt.options.capabilities.maximum-client-writes-pending",
            Sighup,
        ),
        ("mqtt.options.capabilities.maximum-inflight", Sighup),
        ("mqtt.options.capabilities.maximum-packet-size", NextConnect),
        ("mqtt.options.capabilities.receive-maximum", NextConnect),
        ("mqtt.options.capabilities.topic-alias-maximum", NextConnect),
        ("mqtt.options.capabilities.maximum-qos", NextConnect),
        (
            "mqtt.options.capabilities.wildcard-sub-available",
            NextConnect,
        ),
        ("mqtt.options.capabilities.sub-id-available", NextConnect),
        (
            "mqtt.options.capabilities.shared-sub-available",
            NextConnect,
        ),
        (
            "mqtt.options.capabilities.minimum-protocol-version",
            NextConnect,
        ),
        ("mqtt.options.capabilities.maximum-keepalive", NextConnect),
        (
            "mqtt.options.capabilities.maximum-session-expiry-interval",
            NextConnect,
        ),
    ]
};

impl Effect {
    pub(super) fn of(key: &str) -> Self {
        let key = key.split_once("[]").map_or(key, |(list, _)| list);
        let found = RELOADED.iter().find(|(listed, _)| *listed == key);
        found.map_or(Self::Restart, |(_, effect)| *effect)
    }
}

/// Replaces the parts of a document of the settings in force that SIGHUP applies with those that `newer` has.
pub fn take_reloaded(document: &mut Json, newer: &Json) {
    for (key, _) in RELOADED {
        let pointer = format!("/{}", key.replace('.', "/"));
        if let Some((old, new)) = document.pointer_mut(&pointer).zip(newer.pointer(&pointer)) {
            old.clone_from(new);
        }
    }
}

/// The keys and blocks that SIGHUP applies, and that `document` has.
pub(super) fn reloaded_keys(document: &Json) -> impl Iterator<Item = &'static str> {
    let keys = RELOADED.into_iter().map(|(key, _)| key);
    keys.filter(|key| {
        document
            .pointer(&format!("/{}", key.replace('.', "/")))
            .is_some()
    })
}

/// The settings of a broker that began with `before`, and has reloaded `now`.
pub(super) fn after_reload(before: &Settings, now: &Settings) -> Settings {
    let (mut after, new) = (before.clone(), &now.limits);
    take_reloaded(&mut after.in_force, &now.in_force);
    after.log.level = now.log.level;
    after.limits = LimitSettings {
        queue_messages: new.queue_messages,
        queue_bytes: new.queue_bytes,
        queue_full: new.queue_full,
        out_buffer_bytes: new.out_buffer_bytes,
        publishes_per_sec: new.publishes_per_sec,
        subscriptions: new.subscriptions,
        topic_levels: new.topic_levels,
        alias_bytes: new.alias_bytes,
        ..after.limits
    };
    after.capabilities = Capabilities {
        message_expiry_max_secs: before.capabilities.message_expiry_max_secs,
        shortens_retained: before.capabilities.shortens_retained,
        retain_available: before.capabilities.retain_available,
        ..now.capabilities
    };
    after
}
