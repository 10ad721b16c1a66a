// SPDX-License-Identifier: Apache-2.0
//! The metrics of presence events, webhooks and dead letters.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use corqtt_events::dead_letters::DeadLetters;
use corqtt_events::delivery::Metrics;
use corqtt_events::{Status, Webhook};
use corqtt_shards::outputs::Output;

use super::Kind::{Counter, Gauge};
use super::Page;

type OfWebhook = fn(&Webhook, &Metrics) -> u64;

#[rustfmt::skip]
const GAUGES: [(&str, &str, OfWebhook); 6] = [
    ("corqtt_webhook_buffer_lost_bytes", "bytes of events that damage to their queue has cost since start", |_, queue| queue.lost_bytes.load(Relaxed)),
    ("corqtt_webhook_up", "0 if the webhook's last request has failed, or some client's events keep failing", |webhook, _| (!webhook.is_failing()).into()),
    ("corqtt_webhook_buffer_bytes", "bytes of events that wait for the receiver", |webhook, queue| queue.waiting_bytes() + webhook.waiting().bytes()),
    ("corqtt_webhook_buffer_disk_bytes", "the part of these bytes that is stored", |webhook, queue| queue.stored_bytes() + if queue.output().is_stored() { webhook.waiting().bytes() } else { 0 }),
    ("corqtt_webhook_buffer_age_seconds", "age of the oldest event that waits for the receiver", |webhook, _| webhook.backlog_age_secs()),
    ("corqtt_webhook_waiting_clients", "clients whose events fail while those of others arrive", |webhook, _| webhook.waiting().client_count() as u64),
];

/// `None` if events are off.
pub fn of_events(status: &Status) -> Option<String> {
    let all = status.webhooks()?;
    let label = |webhook: &Webhook| webhook.endpoint().settings().name.clone();
    let webhooks = Vec::from_iter(all.iter().map(|webhook| (label(webhook), webhook)));
    let mut page = Page(String::new());
    #[rustfmt::skip]
    let of_node = [
        ("corqtt_events_held_bytes", Gauge, "bytes of events that wait until their client's connect is recorded", status.held_bytes.load(Relaxed)),
        ("corqtt_events_dropped_total", Counter, "events dropped before they reached a queue", status.dropped.load(Relaxed)),
        ("corqtt_events_unrecorded_total", Counter, "connections for which a crash would give no node_down", status.unrecorded.load(Relaxed)),
        ("corqtt_events_node_down_total", Counter, "disconnects that this node has reported as node_down", status.node_down.load(Relaxed)),
        ("corqtt_events_topics_buffer_bytes", Gauge, "bytes of events that wait to be published", status.topics.waiting_bytes()),
    ];
    page.rows(of_node);
    let name = "corqtt_events_topics_total";
    let help = "events for $SYS topics, by what became of them";
    page.counters(name, help, "outcome", status.topics.outcomes());
    let name = "corqtt_webhook_events_total";
    let help = "events for the webhook, by what became of them";
    page.family(name, Counter, help);
    for (label, webhook) in &webhooks {
        for (outcome, count) in webhook.health().metrics().outcomes() {
            page.sample(name, &[("webhook", label), ("outcome", outcome)], count);
        }
    }
    let name = "corqtt_webhook_errors_total";
    page.family(name, Counter, "failed attempts to send or store events");
    for (label, webhook) in &webhooks {
        for (cause, count) in webhook.health().errors() {
            page.sample(name, &[("webhook", label), ("cause", cause)], count);
        }
    }
    for (name, help, value) in GAUGES {
        page.family(name, Gauge, help);
        for (label, webhook) in &webhooks {
            let queue = webhook.health().metrics();
            page.sample(name, &[("webhook", label)], value(webhook, queue));
        }
    }
    Some(page.0)
}

/// A constant, which stays for the alerts that read it.
pub fn of_lost_backlogs() -> String {
    let mut page = Page(String::new());
    let help = "always 0, since a node's backlogs are in its store";
    page.single("corqtt_cluster_backlog_lost_messages", Gauge, help, 0_u64);
    page.0
}

/// `name_of` gives the name that operators see.
pub fn of_dead_letters(store: &DeadLetters, name_of: fn(&Output) -> String) -> String {
    let (mut page, sizes) = (Page(String::new()), store.sizes(|_| None));
    let bytes: u64 = sizes.values().map(|size| size.bytes).sum();
    let count: u64 = sizes.values().map(|size| size.count).sum();
    let name = "corqtt_dead_letters_dropped_total";
    let help = "dead letters that have made room in an output with drop-oldest";
    page.single(name, Counter, help, store.dropped());
    let help = "size of all dead letters";
    page.single("corqtt_dead_letters_bytes", Gauge, help, bytes);
    let help = "messages, events and jobs that were set aside";
    page.single("corqtt_dead_letters", Gauge, help, count);
    let name = "corqtt_dead_letters_used_ratio";
    let help = "part of their room that an output's dead letters use; dead-letters stands for the sources without a share";
    page.family(name, Gauge, help);
    let rooms = store.rooms().into_iter();
    // the groups of a deleted tenant and of its successor have the same name for a moment
    let parts = BTreeMap::from_iter(rooms.map(|room| (name_of(&room.output), room.used_part())));
    for (output, part) in &parts {
        page.sample(name, &[("output", output)], part);
    }
    page.0
}
