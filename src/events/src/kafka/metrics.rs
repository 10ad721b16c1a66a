// SPDX-License-Identifier: Apache-2.0
//! The bridge's counters and gauges.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use corqtt_settings::ineffective::Selector;

use super::config::Config;
use crate::delivery::{self, Health, Wording};

/// Why an attempt to deliver records failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// No connection, or no answer in time.
    Connection,
    Authentication,
    Authorization,
    MissingTopic,
    /// Kafka answered with an error that may pass.
    Kafka,
    /// Kafka held the next request back.
    Quota,
}

impl Cause {
    pub(super) const fn label(self) -> &'static str {
        WORDING.causes[self as usize]
    }
}

const WORDING: Wording = Wording {
    key: "brokers",
    // in the order of `Cause`
    causes: &[
        "connection",
        "authentication",
        "authorization",
        "missing_topic",
        "kafka",
        "quota",
    ],
    fails: "the Kafka bridge fails, retrying; records wait in its queue",
    works: "the bridge is connected to Kafka",
    refuses: "Kafka rejects records as too large or invalid, and they become dead letters; check max.message.bytes, segment.bytes and socket.request.max.bytes",
};

/// Written by the bridge's thread, read for `/metrics`.
#[derive(Debug)]
pub struct Metrics {
    /// It is up while Kafka takes records for all topics of the bridge.
    pub health: Health,
    pub(super) config: Config,
}

impl Metrics {
    pub(super) fn new(queue: Arc<delivery::Metrics>, config: Config) -> Self {
        let lanes = 1 + config.routes.other_topics.len();
        let health = Health::new(&WORDING, &config.kafka.brokers.join(","), queue, lanes);
        Self { health, config }
    }

    /// The rules and routes that no message can take.
    pub const fn selector(&self) -> &Selector {
        self.config.selector()
    }

    /// Why the bridge is not up, and the next step.
    pub fn failure(&self) -> String {
        let last = self.health.last_error().map(|(_, error)| error);
        format!(
            "its bridge {}",
            last.as_deref().unwrap_or("cannot reach Kafka")
        )
    }

    pub fn queue(&self) -> &delivery::Metrics {
        self.health.metrics()
    }

    /// The default topic and the brokers.
    pub fn place(&self) -> String {
        let brokers = self.config.kafka.brokers.join(", ");
        format!("topic {} at {brokers}", self.config.routes.default_topic)
    }

    /// Name, help text and value of each gauge.
    #[rustfmt::skip]
    pub fn gauges(&self) -> [(&'static str, &'static str, u64); 5] {
        [
            ("corqtt_bridge_up", "1 while Kafka takes records for all topics of the bridge", self.health.is_up().into()),
            ("corqtt_bridge_buffer_bytes", "bytes of records that wait for Kafka", self.queue().waiting_bytes()),
            ("corqtt_bridge_buffer_disk_bytes", "the part of these bytes that is stored", self.queue().stored_bytes()),
            ("corqtt_bridge_buffer_lost_bytes", "bytes of records that damage to their queue has cost since start", self.queue().lost_bytes.load(Relaxed)),
            ("corqtt_bridge_buffer_age_seconds", "age of the oldest record that waits for Kafka", self.queue().age_secs()),
        ]
    }
}
