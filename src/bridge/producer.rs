// SPDX-License-Identifier: Apache-2.0
//! The producers: each takes leases from one queue of the buffer and delivers them to Kafka.
//!
//! A partition has one request on its way at a time, and the next lease is taken only when all of this one is
//! delivered or rejected. That keeps the order within a partition through retries.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_port::bridge::Entry;
use corqtt_port::lane::Sender;
use futures_util::future::join_all;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::buffer::Input;
use super::config::Config;
use super::health::Health;
use super::kafka::{Failure, Kafka, METADATA_AGE_MAX};
use super::metrics::{Cause, Metrics};
use super::partitioner::Partitioner;
use super::queue::Lease;
use super::record::record;
use super::routes::Route;

/// A batch ends with the record that brings it to this size, which is half of Kafka's default `max.message.bytes`.
const BATCH_BYTES: usize = 512 << 10;
/// After a lease smaller than [`LINGER_BELOW_BYTES`] the producer waits this long, so that requests are not tiny.
const LINGER: Duration = Duration::from_millis(10);
const LINGER_BELOW_BYTES: usize = 256 << 10;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// What the producers share.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) config: Arc<Config>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) buffer: Sender<Input>,
    pub(super) is_stopping: watch::Receiver<bool>,
}

/// Starts the thread with a producer for each of the buffer's queues.
pub(super) fn start(parts: Parts, queues: usize) -> io::Result<()> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    let run = move || {
        let health = Health::new(parts.config.clone(), parts.metrics.clone(), queues);
        let health = RefCell::new(health);
        let producers = (0..queues).map(|queue| Producer::new(&parts, &health, queue).run());
        runtime.block_on(join_all(producers));
    };
    let thread = std::thread::Builder::new().name("bridge-kafka".to_owned());
    thread.spawn(run).map(drop)
}

/// An entry of a lease, and where the current settings send it.
#[derive(Debug)]
struct Item<'a, 'lease> {
    offset: u64,
    entry: Entry<'lease>,
    route: Option<&'a Route>,
    topic: &'a str,
}

#[derive(Debug)]
struct Producer<'a> {
    parts: &'a Parts,
    health: &'a RefCell<Health>,
    queue: usize,
    kafka: Kafka<'a>,
    /// By topic. A queue has entries for several topics only if the routes changed since they were stored.
    partitioners: HashMap<&'a str, Partitioner>,
    /// Failures since the last success.
    failures: HashMap<Cause, u32>,
}

impl<'a> Producer<'a> {
    fn new(parts: &'a Parts, health: &'a RefCell<Health>, queue: usize) -> Self {
        Self {
            parts,
            health,
            queue,
            kafka: Kafka::new(&parts.config.kafka),
            partitioners: HashMap::new(),
            failures: HashMap::new(),
        }
    }

    /// Runs until the buffer has ended.
    async fn run(mut self) {
        let mut probe_at = Instant::now();
        loop {
            let (queue, (reply, mut next)) = (self.queue, oneshot::channel());
            self.parts.buffer.push(Input::Next { queue, reply });
            let lease = loop {
                match timeout_at(probe_at, &mut next).await {
                    Ok(Ok(lease)) => break lease,
                    Ok(Err(_)) => return,
                    Err(_) => {
                        let pause = self.probe().await;
                        probe_at = Instant::now() + pause;
                    }
                }
            };
            self.deliver(&lease).await;
            probe_at = Instant::now() + METADATA_AGE_MAX;
            if lease.entries.len() < LINGER_BELOW_BYTES {
                sleep(LINGER).await;
            }
        }
    }

    /// Asks for the queue's topic while there is nothing to send, so that a problem shows before records wait for it.
    /// Returns the time until the next probe.
    async fn probe(&mut self) -> Duration {
        let routes = &self.parts.config.routes;
        let others = routes.other_topics();
        let own = self.queue.checked_sub(1).and_then(|at| others.get(at));
        let topic = own.copied().unwrap_or_else(|| routes.default_topic());
        match self.kafka.partitions(topic).await {
            Err(Failure::Transient(cause, error)) => self.failed(topic, cause, &error),
            // a refusal is reported when it costs a record
            Ok(_) | Err(Failure::Batch(_) | Failure::Topic(_)) => {
                self.succeeded();
                METADATA_AGE_MAX
            }
        }
    }

    /// Returns when each entry is in Kafka, rejected by it, or dropped by the buffer.
    async fn deliver(&mut self, lease: &Lease) {
        let items = self.items(lease);
        let mut pending: Vec<_> = items.iter().collect();
        while let Some(topic) = pending.first().map(|item| item.topic) {
            let was_stopping = *self.parts.is_stopping.borrow();
            let Err((cause, error)) = self.attempt(topic, &mut pending, lease).await else {
                self.succeeded();
                continue;
            };
            let retried = &self.parts.metrics.retried;
            retried.fetch_add(pending.len() as u64, Relaxed);
            let pause = self.failed(topic, cause, &error);
            if was_stopping {
                if self.is_lasting(cause) {
                    self.parts.buffer.push(Input::Failed { queue: self.queue });
                }
                sleep(pause).await;
            } else {
                // a broker that begins to stop tries again at once
                let mut is_stopping = self.parts.is_stopping.clone();
                let _ = timeout(pause, is_stopping.wait_for(|is| *is)).await;
            }
        }
    }

    fn items<'lease>(&self, lease: &'lease Lease) -> Vec<Item<'a, 'lease>> {
        let routes = &self.parts.config.routes;
        let mut end = lease.offset;
        let items = Entry::all(&lease.entries).map(|(entry, bytes)| {
            let (offset, route) = (end, routes.find(&entry));
            end += bytes.len() as u64;
            Item {
                offset,
                entry,
                route,
                topic: route.map_or_else(|| routes.default_topic(), |route| &route.topic),
            }
        });
        let items = items.collect();
        let bytes = lease.offset + lease.entries.len() as u64 - end;
        if bytes > 0 {
            self.parts.metrics.count_error(Cause::Disk);
            log::error!(bytes = bytes; "a part of the bridge's buffer is damaged and is skipped");
        }
        items
    }

    /// Sends the pending entries for `topic`, to all partitions at once. What is left stays in `pending`, in order.
    async fn attempt<'items, 'lease>(
        &mut self,
        topic: &'a str,
        pending: &mut Vec<&'items Item<'a, 'lease>>,
        lease: &Lease,
    ) -> Result<(), (Cause, String)> {
        let count = self.kafka.partitions(topic).await;
        let head = lease.dropped_below();
        let dropped = pending.drain(..pending.partition_point(|item| item.offset < head));
        let backlog = &self.parts.metrics.backlog;
        backlog.count_dropped(dropped.count() as u64);

        let is_for_topic = |item: &mut &Item<'_, '_>| item.topic == topic;
        let count = match count {
            Ok(count) => count,
            Err(Failure::Transient(cause, error)) => return Err((cause, error)),
            Err(Failure::Batch(error) | Failure::Topic(error)) => {
                let records = pending.extract_if(.., is_for_topic).count();
                self.health.borrow_mut().rejected(topic, &error, records);
                return Ok(());
            }
        };
        let partitioner = self.partitioners.entry(topic).or_default();
        let mut partitions = vec![Vec::new(); count];
        for item in pending.extract_if(.., is_for_topic) {
            let at = partitioner.choose(&item.entry, item.route, &self.parts.config, count);
            partitions[at].push(item);
        }
        let used = partitions.iter_mut().enumerate();
        let used = used.filter(|(_, items)| !items.is_empty());
        let results = join_all(used.map(|(at, items)| self.send(topic, at, items))).await;
        pending.extend(partitions.into_iter().flatten());
        pending.sort_by_key(|item| item.offset);
        results.into_iter().collect()
    }

    /// Sends the entries of one partition, batch after batch; what is left stays in `items`. A batch that Kafka
    /// refuses is halved until the record at fault is alone.
    async fn send(
        &self,
        topic: &str,
        partition: usize,
        items: &mut Vec<&Item<'_, '_>>,
    ) -> Result<(), (Cause, String)> {
        let mut records_max = usize::MAX;
        while !items.is_empty() {
            let (mut records, mut bytes) = (Vec::with_capacity(items.len().min(records_max)), 0);
            for item in items.iter().take(records_max) {
                let record = record(&item.entry, item.route, &self.parts.config);
                bytes += record.approximate_size();
                records.push(record);
                if bytes >= BATCH_BYTES {
                    break;
                }
            }
            let count = records.len();
            match self.kafka.produce(topic, partition, records).await {
                Ok(()) => {
                    self.parts.metrics.sent.fetch_add(count as u64, Relaxed);
                    items.drain(..count);
                    records_max = records_max.saturating_mul(2);
                }
                Err(Failure::Batch(_)) if count > 1 => records_max = count / 2,
                Err(Failure::Batch(error)) => {
                    self.health.borrow_mut().rejected(topic, &error, 1);
                    items.remove(0);
                }
                Err(Failure::Topic(error)) => {
                    let records = std::mem::take(items).len();
                    self.health.borrow_mut().rejected(topic, &error, records);
                }
                Err(Failure::Transient(cause, error)) => return Err((cause, error)),
            }
        }
        Ok(())
    }

    fn succeeded(&mut self) {
        self.failures.clear();
        self.health.borrow_mut().succeeded(self.queue);
    }

    /// Returns the time to wait before the next attempt.
    fn failed(&mut self, topic: &str, cause: Cause, error: &str) -> Duration {
        self.kafka.disconnect();
        let times = self.failures.entry(cause).or_default();
        let pause = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(*times));
        *times = times.saturating_add(1);
        if self.is_lasting(cause) {
            let mut health = self.health.borrow_mut();
            health.failed(self.queue, topic, cause, error);
        }
        pause.min(BACKOFF_MAX)
    }

    /// Whether `cause` has come up more often than it does with a healthy Kafka.
    fn is_lasting(&self, cause: Cause) -> bool {
        let usual = match cause {
            // Kafka closes idle connections
            Cause::Connection => 1,
            // asking for a topic creates it, and leaders take a moment to start or change
            Cause::MissingTopic | Cause::Kafka => 5,
            Cause::Authentication | Cause::Disk => 0,
        };
        self.failures
            .get(&cause)
            .is_some_and(|times| *times > usual)
    }
}
