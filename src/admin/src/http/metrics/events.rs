// SPDX-License-Identifier: Apache-2.0
//! The metrics of presence events and webhooks.

use std::sync::atomic::Ordering::Relaxed;

use corqtt_events::Status;
use corqtt_events::buffer::Metrics;

use super::Kind::{Counter, Gauge};
use super::Page;

type OfBuffer = fn(&Metrics) -> u64;

#[rustfmt::skip]
const GAUGES: [(&str, &str, OfBuffer); 5] = [
    ("corqtt_webhook_buffer_lost_bytes", "bytes of events that damage to the buffer's file has cost since start", |of| of.lost_bytes.load(Relaxed)),
    ("corqtt_webhook_up", "0 if the webhook's last request has failed", |of| of.is_up.load(Relaxed).into()),
    ("corqtt_webhook_buffer_bytes", "bytes of events that wait for the receiver", |of| of.backlog.total_bytes()),
    ("corqtt_webhook_buffer_disk_bytes", "the part of these bytes that is on disk", |of| of.disk_bytes.load(Relaxed)),
    ("corqtt_webhook_buffer_age_seconds", "age of the oldest event that waits for the receiver", Metrics::age_secs),
];

/// `None` if events are off.
pub(in crate::http) fn of_events(status: &Status) -> Option<String> {
    let webhooks = status.webhooks()?;
    let webhooks: Vec<_> = webhooks
        .iter()
        .map(|of| (of.endpoint().settings().name.clone(), of.health()))
        .collect();
    let mut page = Page(String::new());
    #[rustfmt::skip]
    let of_node = [
        ("corqtt_events_held_bytes", Gauge, "bytes of events that wait until their client's connect is recorded", status.held_bytes.load(Relaxed)),
        ("corqtt_events_dropped_total", Counter, "events dropped before they reached a buffer", status.intake.dropped()),
        ("corqtt_events_unrecorded_total", Counter, "connections for which a crash would give no node_down", status.unrecorded.load(Relaxed)),
        ("corqtt_events_node_down_total", Counter, "disconnects that this node has reported as node_down", status.node_down.load(Relaxed)),
        ("corqtt_events_topics_buffer_bytes", Gauge, "bytes of events that wait to be published", status.topics.backlog.total_bytes()),
    ];
    for (name, kind, help, value) in of_node {
        page.family(name, kind, help);
        page.sample(name, &[], value);
    }
    let name = "corqtt_events_topics_total";
    page.family(
        name,
        Counter,
        "events for $SYS topics, by what became of them",
    );
    for (outcome, count) in status.topics.outcomes() {
        page.sample(name, &[("outcome", outcome)], count);
    }
    let name = "corqtt_webhook_events_total";
    page.family(
        name,
        Counter,
        "events for the webhook, by what became of them",
    );
    for (webhook, health) in &webhooks {
        for (outcome, count) in health.metrics().outcomes() {
            page.sample(name, &[("webhook", webhook), ("outcome", outcome)], count);
        }
    }
    let name = "corqtt_webhook_errors_total";
    page.family(name, Counter, "failed attempts to send or store events");
    for (webhook, health) in &webhooks {
        for (cause, count) in health.errors() {
            page.sample(name, &[("webhook", webhook), ("cause", cause)], count);
        }
    }
    for (name, help, value) in GAUGES {
        page.family(name, Gauge, help);
        for (webhook, health) in &webhooks {
            page.sample(name, &[("webhook", webhook)], value(health.metrics()));
        }
    }
    Some(page.0)
}
