// SPDX-License-Identifier: Apache-2.0
//! With `full: refuse`, keeps a part of the buffer for the Kafka topics that work while another one is blocked.
//!
//! `drop-oldest` needs no reserve, since a blocked topic has the oldest records.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use corqtt_port::bridge::Backlog;
use corqtt_settings::BufferFull;

use super::config::Config;

/// The reserve is `1 / PARTS` of the buffer.
const PARTS: u64 = 4;

/// Written by the producers' thread, read by the shards.
#[derive(Debug)]
pub(super) struct Reserve {
    config: Arc<Config>,
    backlog: Arc<Backlog>,
    /// The reserve begins at this size of the backlog.
    start_bytes: u64,
    /// Each Kafka topic and whether it is blocked, in the order of the buffer's queues.
    topics: Vec<(String, AtomicBool)>,
}

impl Reserve {
    pub(super) fn new(config: Arc<Config>, backlog: Arc<Backlog>) -> Self {
        let (routes, capacity) = (&config.routes, config.capacity_bytes());
        let names = [routes.default_topic.as_str()].into_iter();
        let names = names.chain(routes.other_topics());
        let topics = names.map(|name| (name.to_owned(), false.into())).collect();
        let start_bytes = match config.buffer.limits.full {
            BufferFull::Refuse => capacity - capacity / PARTS,
            BufferFull::DropOldest => u64::MAX,
        };
        Self {
            config,
            backlog,
            start_bytes,
            topics,
        }
    }

    /// `are_up` says for each queue whether Kafka accepts its records. While none is up, all may use the whole buffer.
    pub(super) fn update(&self, are_up: impl Iterator<Item = bool> + Clone) {
        let is_any_up = are_up.clone().any(|is_up| is_up);
        for ((_, is_blocked), is_up) in self.topics.iter().zip(are_up) {
            is_blocked.store(is_any_up && !is_up, Relaxed);
        }
    }

    /// Whether `bytes` more may wait for the Kafka topic of a publish to `mqtt_topic`, or of another event.
    pub(super) fn admits(&self, mqtt_topic: Option<&str>, bytes: usize) -> bool {
        if self.backlog.total_bytes() + bytes as u64 <= self.start_bytes {
            return true;
        }
        let routes = &self.config.routes;
        let route = mqtt_topic.and_then(|topic| routes.find_for(topic));
        let topic = route.map_or(&routes.default_topic, |route| &route.topic);
        let mut topics = self.topics.iter();
        !topics.any(|(name, is_blocked)| name == topic && is_blocked.load(Relaxed))
    }
}
