// SPDX-License-Identifier: Apache-2.0
//! The producers: each borrows entries from one queue of the buffer and delivers them to Kafka.
//!
//! A partition has one outstanding request at a time, and the next [`Loan`] is taken only when all of this one is delivered
//! or rejected. That keeps the order within a partition through retries.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_platform::backoff::Backoff;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::client::{Failure, Kafka, METADATA_AGE_MAX};
use super::config::Config;
use super::health::Health;
use super::metrics::{Cause, Metrics};
use super::partitioner::Partitioner;
use super::record::Presence;
use super::reserve::Reserve;
use super::sender::{Item, Partition, Sender};
use crate::buffer::{Exporter, Loan, Reader};

const LOAN_BYTES: usize = 1 << 20;
/// After a loan smaller than [`LINGER_BELOW_BYTES`] the producer waits this long, so that requests are not tiny.
const LINGER: Duration = Duration::from_millis(10);
const LINGER_BELOW_BYTES: usize = 256 << 10;
const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(50),
    max: Duration::from_secs(2),
};

/// What the producers share.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) config: Arc<Config>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) reserve: Arc<Reserve>,
}

/// Runs a producer for each of the buffer's queues.
pub(super) async fn run(parts: &Parts, readers: &[Reader]) {
    let (config, metrics) = (parts.config.clone(), parts.metrics.clone());
    let health = RefCell::new(Health::new(
        config,
        metrics,
        parts.reserve.clone(),
        readers.len(),
    ));
    join_all(
        readers
            .iter()
            .map(|reader| reader.feed(Producer::new(parts, &health, reader))),
    )
    .await;
}

#[derive(Debug)]
struct Producer<'a> {
    parts: &'a Parts,
    health: &'a RefCell<Health>,
    reader: &'a Reader,
    probe_after: Duration,
    kafka: Kafka<'a>,
    /// By topic. A queue has entries for several topics only if the routes changed since they were stored.
    partitioners: HashMap<&'a str, Partitioner>,
    /// Failures by cause since the last record was sent.
    failures: HashMap<Cause, u32>,
}

impl Exporter for Producer<'_> {
    fn loan_bytes(&self) -> usize {
        LOAN_BYTES
    }

    async fn deliver(&mut self, loan: &Loan) {
        self.produce(loan).await;
        self.probe_after = METADATA_AGE_MAX;
        if loan.bytes() < LINGER_BELOW_BYTES {
            sleep(LINGER).await;
        }
    }

    fn probe_after(&self) -> Duration {
        self.probe_after
    }

    async fn probe(&mut self) {
        self.probe_after = self.check_topic().await;
    }
}

impl<'a> Producer<'a> {
    fn new(parts: &'a Parts, health: &'a RefCell<Health>, reader: &'a Reader) -> Self {
        Self {
            parts,
            health,
            reader,
            probe_after: Duration::ZERO,
            kafka: Kafka::new(&parts.config.kafka),
            partitioners: HashMap::new(),
            failures: HashMap::new(),
        }
    }

    /// Asks for the queue's topic. Returns the time until the next probe.
    async fn check_topic(&mut self) -> Duration {
        let routes = &self.parts.config.routes;
        let others = routes.other_topics();
        let own = self
            .reader
            .queue
            .checked_sub(1)
            .and_then(|at| others.get(at));
        let topic = own.copied().unwrap_or(&routes.default_topic);
        match self.kafka.leaders(topic).await {
            Err(failure) => self.failed(topic, &failure),
            Ok(_) => {
                self.succeeded();
                METADATA_AGE_MAX
            }
        }
    }

    /// Returns when each entry is in Kafka, rejected by it, or dropped by the buffer.
    async fn produce(&mut self, loan: &Loan) {
        let items = self.items(loan);
        let mut pending: Vec<_> = items.iter().collect();
        loop {
            let head = loan.dropped_below();
            let dropped = pending.drain(..pending.partition_point(|item| item.offset < head));
            self.reader.count_dropped(dropped.count() as u64);
            let Some(topic) = pending.first().map(|item| item.topic) else {
                return;
            };
            let was_stopping = self.reader.is_stopping();
            let Err(failure) = self.attempt(topic, &mut pending).await else {
                self.succeeded();
                continue;
            };
            let retried = &self.parts.metrics.buffer.retried;
            retried.fetch_add(pending.len() as u64, Relaxed);
            let pause = self.failed(topic, &failure);
            if was_stopping && self.is_lasting(failure.cause) {
                self.reader.give_up();
            }
            self.reader.pause(pause, was_stopping).await;
        }
    }

    fn items<'loan>(&self, loan: &'loan Loan) -> Vec<Item<'a, 'loan>> {
        let routes = &self.parts.config.routes;
        self.reader.decode(loan, |offset, stored| {
            let presence = Presence::of(&stored.event, stored.origin.map(|origin| origin.node));
            let entry = stored.event.into_written().into();
            let route = routes.find(&entry);
            Item {
                offset,
                entry,
                presence,
                route,
                topic: route.map_or(&routes.default_topic, |route| &route.topic),
                is_restamped: Cell::new(false),
            }
        })
    }

    /// Sends the pending entries for `topic`, to all brokers at once. What is left stays in `pending`, in order.
    async fn attempt(
        &mut self,
        topic: &'a str,
        pending: &mut Vec<&Item<'a, '_>>,
    ) -> Result<(), Failure> {
        let leaders = self.kafka.leaders(topic).await?;
        let (config, count, before) = (&*self.parts.config, leaders.len(), pending.len());
        let empty = |index| Partition {
            index,
            items: Vec::new(),
        };
        let mut partitions: Vec<_> = (0..).map(empty).take(count).collect();
        let partitioner = self.partitioners.entry(topic).or_default();
        for item in pending.extract_if(.., |item| item.topic == topic) {
            let at = partitioner.choose(&item.entry, item.presence, item.route, config, count);
            partitions[at].items.push(item);
        }
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for (partition, leader) in partitions.iter_mut().zip(leaders) {
            if !partition.items.is_empty() {
                by_leader.entry(leader).or_default().push(partition);
            }
        }

        let sender = Sender {
            config,
            metrics: &self.parts.metrics,
            health: self.health,
            topic,
        };
        let brokers = self.kafka.brokers();
        let sends =
            brokers.filter_map(|(id, leader)| Some(sender.send(leader, by_leader.remove(id)?)));
        let mut results = join_all(sends).await;
        if !by_leader.is_empty() {
            results.push(Err(Failure::no_leader()));
        }
        pending.extend(partitions.into_iter().flat_map(|each| each.items));
        pending.sort_by_key(|item| item.offset);
        if pending.len() < before {
            self.failures.clear();
        }
        results.into_iter().collect()
    }

    fn succeeded(&mut self) {
        self.failures.clear();
        self.health.borrow_mut().succeeded(self.reader.queue);
    }

    /// Returns the time to wait before the next attempt.
    fn failed(&mut self, topic: &str, failure: &Failure) -> Duration {
        let cause = failure.cause;
        self.kafka.forget_leaders();
        if cause == Cause::Connection {
            self.kafka.disconnect();
        }
        let times = self.failures.entry(cause).or_default();
        let pause = BACKOFF.pause(*times);
        *times = times.saturating_add(1);
        if self.is_lasting(cause) {
            if matches!(
                cause,
                Cause::Connection | Cause::MissingTopic | Cause::Kafka
            ) {
                self.kafka.change_contact();
            }
            let mut health = self.health.borrow_mut();
            health.failed(self.reader.queue, topic, failure);
        }
        pause
    }

    /// Whether `cause` has come up more often than it does with a healthy Kafka.
    fn is_lasting(&self, cause: Cause) -> bool {
        let usual = match cause {
            // a connection can die unnoticed while it is idle
            Cause::Connection => 1,
            // asking for a topic creates it, and leaders take a moment to start or change
            Cause::MissingTopic | Cause::Kafka => 5,
            Cause::Authentication | Cause::Authorization | Cause::Quota => 0,
        };
        self.failures
            .get(&cause)
            .is_some_and(|times| *times > usual)
    }
}
