// SPDX-License-Identifier: Apache-2.0
//! Tells the operator how the producers fare: one line when a failure begins, and one when it is over.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::config::Config;
use super::metrics::{Cause, Metrics};

/// The time between two lines about something that goes on happening.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// Lets a recurring line through once a minute.
#[derive(Debug, Default)]
pub(super) struct Throttle(Option<Instant>);

impl Throttle {
    pub(super) fn is_due(&mut self) -> bool {
        let is_due = self.0.is_none_or(|last| last.elapsed() >= REPEAT_AFTER);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Starting,
    Up,
    Failing(Cause),
}

/// The state of every producer. Producers that fail for the same reason share a line.
#[derive(Debug)]
pub(super) struct Health {
    config: Arc<Config>,
    metrics: Arc<Metrics>,
    /// By queue.
    states: Vec<State>,
    rejections: Throttle,
}

impl Health {
    pub(super) fn new(config: Arc<Config>, metrics: Arc<Metrics>, queues: usize) -> Self {
        Self {
            config,
            metrics,
            states: vec![State::Starting; queues],
            rejections: Throttle::default(),
        }
    }

    /// Kafka answered the producer of `queue`.
    pub(super) fn succeeded(&mut self, queue: usize) {
        let before = std::mem::replace(&mut self.states[queue], State::Up);
        if before != State::Up && self.states.iter().all(|state| *state == State::Up) {
            self.metrics.is_up.store(true, Relaxed);
            log::info!(brokers = self.config.kafka.brokers.join(","); "the bridge is connected to Kafka");
        }
    }

    /// The producer of `queue` cannot reach `topic`.
    pub(super) fn failed(&mut self, queue: usize, topic: &str, cause: Cause, error: &str) {
        self.metrics.count_error(cause);
        self.metrics.is_up.store(false, Relaxed);
        let state = State::Failing(cause);
        let is_known = match cause {
            Cause::MissingTopic => self.states[queue] == state,
            _ => self.states.contains(&state),
        };
        self.states[queue] = state;
        if is_known {
            return;
        }
        let brokers = self.config.kafka.brokers.join(",");
        match cause {
            Cause::Connection => {
                log::warn!(brokers = brokers, error = error; "cannot reach Kafka, retrying; records wait in the bridge's buffer");
            }
            Cause::Authentication => {
                log::error!(brokers = brokers, error = error; "Kafka refuses the bridge's SASL authentication, retrying; check mechanism, username and password in kafka-options.sasl");
            }
            Cause::MissingTopic => {
                log::error!(topic = topic; "the Kafka topic does not exist and is not created automatically; create it, its records wait in the bridge's buffer");
            }
            Cause::Kafka | Cause::Disk => {
                log::warn!(topic = topic, error = error; "Kafka cannot take records now, retrying; they wait in the bridge's buffer");
            }
        }
    }

    /// Kafka refused so many records for good.
    pub(super) fn rejected(&mut self, topic: &str, error: &str, records: usize) {
        let records = records as u64;
        let total = self.metrics.rejected.fetch_add(records, Relaxed) + records;
        if self.rejections.is_due() {
            log::error!(topic = topic, error = error, total = total; "Kafka rejects records, which are dropped; check the topic's ACL and max.message.bytes");
        }
    }
}
