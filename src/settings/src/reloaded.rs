// SPDX-License-Identifier: Apache-2.0
//! Which settings take effect at SIGHUP.

use serde_json::Value as Json;

use super::table::{Effect, ROWS};
use super::{Capabilities, LimitSettings, Settings};

const RELOADED_LISTS: [&str; 3] = ["mqtt.bridges", "sinks", "events.webhooks"];

/// The keys that need no restart. The key of a list stands for the keys of its items too.
fn reloaded() -> impl Iterator<Item = (&'static str, Effect)> {
    let rows = ROWS.iter().filter(|row| row.effect != Effect::Restart);
    let lists = RELOADED_LISTS.map(|list| (list, Effect::Sighup));
    (rows.filter_map(|row| Some((row.key?, row.effect)))).chain(lists)
}

pub(super) fn effect_of(key: &str) -> Effect {
    let key = key.split_once("[]").map_or(key, |(list, _)| list);
    let found = reloaded().find(|(listed, _)| *listed == key);
    found.map_or(Effect::Restart, |(_, effect)| effect)
}

/// Replaces the parts of a document of the settings in force that SIGHUP applies with those that `newer` has.
pub fn take_reloaded(document: &mut Json, newer: &Json) {
    for (key, _) in reloaded() {
        let pointer = format!("/{}", key.replace('.', "/"));
        if let Some((old, new)) = document.pointer_mut(&pointer).zip(newer.pointer(&pointer)) {
            old.clone_from(new);
        }
    }
}

/// The keys and blocks that SIGHUP applies, and that `document` has.
pub(super) fn reloaded_keys(document: &Json) -> impl Iterator<Item = &'static str> {
    let keys = reloaded().map(|(key, _)| key);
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
