// SPDX-License-Identifier: Apache-2.0
//! The notes of `--check` on what has changed since release 0.7.0 for queues, outputs, groups and clusters. A new site gets none.

use corqtt_codec::Version;
use corqtt_settings::{Settings, StorageWay};
use corqtt_topics::Strategy;

/// Below this `memory-max`, the store takes so much that small retained messages get less than three quarters.
const SMALL_MEMORY_BYTES: u64 = 1200 << 20;

pub(super) fn notes(settings: &Settings, has_kafka: bool) -> Vec<String> {
    if !settings.may_have_run() {
        return Vec::new();
    }
    let mut notes = of_broker(settings, has_kafka);
    notes.extend(of_bridges(settings));
    notes.extend(of_windows(settings));
    notes
}

/// Any client can set an expiry or make a group, so the settings cannot show that a site has none.
fn of_broker(settings: &Settings, has_kafka: bool) -> Vec<String> {
    let groups = &settings.mqtt.groups;
    let has_webhook = !settings.events.webhooks.is_empty();
    let has_receiver = has_kafka
        || has_webhook
        || !settings.sinks.is_empty()
        || (settings.mqtt_bridges.iter()).any(|bridge| !bridge.outbound.is_empty());
    let memory_max = corqtt_platform::memory::limit(settings.limits.memory_bytes);
    let notes = [
        (
            true,
            "a QoS 1 message that has expired is no longer sent again; if a client needs that, give it a longer expiry or QoS 2",
        ),
        (
            groups.attempts_max > 0 || groups.attempts_maxima.values().any(|max| *max > 0),
            "a shared group's job becomes a dead letter after max-attempts, or after ack-timeout if no worker may get it, even if no other job succeeds; \
             so an outage that crashes every worker sets jobs aside, unless you write mqtt.shared.max-attempts: 0",
        ),
        (
            has_receiver,
            "a message that an output's receiver refuses becomes a dead letter at once, and loses its place in the order if it is accepted later; \
             dead letters that fill half of their output's share stop its queue, so delete or resend them, or give the output drop-oldest",
        ),
        (
            settings.names("events.dead-letter-bytes"),
            "events.dead-letter-bytes now limits only the dead letters of sources without a share, such as groups that are not declared, and drops none; \
             those of an output take up to half of its share of queued-bytes",
        ),
        (
            has_webhook,
            "a webhook stays up while its receiver answers 400, 413 or 422; alert on corqtt_dead_letters, and let the receiver answer 401 to a wrong signature",
        ),
        (
            has_kafka,
            "a refused login, a missing ACL and a missing topic of Kafka are now logged as WARN; alert on corqtt_bridge_up instead of ERROR lines",
        ),
        (
            (1..SMALL_MEMORY_BYTES).contains(&memory_max)
                && settings.storage.way != StorageWay::Memory,
            "retained messages leave a part of memory-max to the store; raise it if they take more than a third of it",
        ),
        (
            settings.cluster.is_some()
                && settings.replicas != Some(1)
                && matches!(settings.storage.way, StorageWay::Redb | StorageWay::Fjall),
            "a node is now declared dead before dead-node-timeout if its disk or a shard hangs, or if it is silent for 1.1 leases and its clients go to other nodes; \
             its sessions are then adopted, and its clients' wills are published",
        ),
        (
            settings.cluster.is_some(),
            "corqtt_cluster_backlog_lost_messages now stays 0, and ctl backlogs has no --dismiss; remove both from alerts and scripts",
        ),
    ];
    let applying = notes.into_iter().filter(|(applies, _)| *applies);
    applying.map(|(_, note)| note.to_owned()).collect()
}

fn of_bridges(settings: &Settings) -> Vec<String> {
    let mut notes = Vec::new();
    for bridge in &settings.mqtt_bridges {
        let (name, rules) = (&bridge.name, &bridge.outbound);
        if !rules.is_empty() && bridge.version != Some(Version::V5) {
            notes.push(format!("bridge {name}: over MQTT 3, each message at which the remote closes costs six connections; leave forbidden topics out of its rules"));
        }
    }
    notes
}

/// Names the written windows that keys share.
fn of_windows(settings: &Settings) -> impl Iterator<Item = String> {
    let groups = &settings.mqtt.groups;
    let shared = groups.windows.iter().filter(|(name, window)| {
        let strategy = groups.strategies.get(name).unwrap_or(&groups.strategy);
        *window > 1 && matches!(strategy, Strategy::HashClient | Strategy::HashTopic)
    });
    shared.map(|(name, window)| {
        format!("group {name}: one key takes at most half of the window of {window}; a worker that acknowledges only full batches needs a window of two batches")
    })
}
