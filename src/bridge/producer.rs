// SPDX-License-Identifier: Apache-2.0
//! The producers: each borrows entries from one queue of the buffer and delivers them to Kafka.
//!
//! A partition has one outstanding request at a time, and the next [`Loan`] is taken only when all of this one is delivered
//! or rejected. That keeps the order within a partition through retries.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_port::bridge::Entry;
use corqtt_port::mailbox;
use futures_util::future::join_all;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::buffer::Input;
use super::config::Config;
use super::health::Health;
use super::kafka::{Failure, Kafka, METADATA_AGE_MAX};
use super::metrics::{Cause, Metrics};
use super::partitioner::Partitioner;
use super::queue::Loan;
use super::reserve::Reserve;
use super::sender::{Item, Partition, Sender};

/// After a loan smaller than [`LINGER_BELOW_BYTES`] the producer waits this long, so that requests are not tiny.
const LINGER: Duration = Duration::from_millis(10);
const LINGER_BELOW_BYTES: usize = 256 << 10;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// What the producers share.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) config: Arc<Config>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) reserve: Arc<Reserve>,
    pub(super) buffer: mailbox::Sender<Input>,
    pub(super) is_stopping: watch::Receiver<bool>,
}

/// Starts the thread with a producer for each of the buffer's queues.
pub(super) fn start(parts: Parts, queues: usize) -> io::Result<()> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    let run = move || {
        let (config, metrics) = (parts.config.clone(), parts.metrics.clone());
        let health = Health::new(config, metrics, parts.reserve.clone(), queues);
        let health = RefCell::new(health);
        let producers = (0..queues).map(|queue| Producer::new(&parts, &health, queue).run());
        runtime.block_on(join_all(producers));
    };
    let thread = std::thread::Builder::new().name("bridge-kafka".to_owned());
    thread.spawn(run).map(drop)
}

#[derive(Debug)]
struct Producer<'a> {
    parts: &'a Parts,
    health: &'a RefCell<Health>,
    queue: usize,
    kafka: Kafka<'a>,
    /// By topic. A queue has entries for several topics only if the routes changed since they were stored.
    partitioners: HashMap<&'a str, Partitioner>,
    /// Failures by cause since the last record was sent.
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
            let loan = loop {
                match timeout_at(probe_at, &mut next).await {
                    Ok(Ok(loan)) => break loan,
                    Ok(Err(_)) => return,
                    Err(_) => {
                        let pause = self.probe().await;
                        probe_at = Instant::now() + pause;
                    }
                }
            };
            self.deliver(&loan).await;
            probe_at = Instant::now() + METADATA_AGE_MAX;
            if loan.entries.len() < LINGER_BELOW_BYTES {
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
        match self.kafka.leaders(topic).await {
            Err(failure) => self.failed(topic, &failure),
            Ok(_) => {
                self.succeeded();
                METADATA_AGE_MAX
            }
        }
    }

    /// Returns when each entry is in Kafka, rejected by it, or dropped by the buffer.
    async fn deliver(&mut self, loan: &Loan) {
        let items = self.items(loan);
        let mut pending: Vec<_> = items.iter().collect();
        loop {
            let head = loan.dropped_below();
            let dropped = pending.drain(..pending.partition_point(|item| item.offset < head));
            let backlog = &self.parts.metrics.backlog;
            backlog.count_dropped(dropped.count() as u64);
            let Some(topic) = pending.first().map(|item| item.topic) else {
                return;
            };
            let was_stopping = *self.parts.is_stopping.borrow();
            let Err(failure) = self.attempt(topic, &mut pending).await else {
                self.succeeded();
                continue;
            };
            let retried = &self.parts.metrics.retried;
            retried.fetch_add(pending.len() as u64, Relaxed);
            let pause = self.failed(topic, &failure);
            if was_stopping {
                if self.is_lasting(failure.cause) {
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

    fn items<'loan>(&self, loan: &'loan Loan) -> Vec<Item<'a, 'loan>> {
        let routes = &self.parts.config.routes;
        let mut end = loan.offset;
        let items = Entry::all(&loan.entries).map(|(entry, bytes)| {
            let (offset, route) = (end, routes.find(&entry));
            end += bytes.len() as u64;
            Item {
                offset,
                entry,
                route,
                topic: route.map_or_else(|| routes.default_topic(), |route| &route.topic),
                is_restamped: Cell::new(false),
            }
        });
        let items = items.collect();
        let bytes = loan.offset + loan.entries.len() as u64 - end;
        if bytes > 0 {
            self.parts.metrics.count_error(Cause::Disk);
            log::error!(bytes = bytes; "a part of the bridge's buffer is damaged and is skipped");
        }
        items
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
            let at = partitioner.choose(&item.entry, item.route, config, count);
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
        self.health.borrow_mut().succeeded(self.queue);
    }

    /// Returns the time to wait before the next attempt.
    fn failed(&mut self, topic: &str, failure: &Failure) -> Duration {
        let cause = failure.cause;
        self.kafka.forget_leaders();
        if cause == Cause::Connection {
            self.kafka.disconnect();
        }
        let times = self.failures.entry(cause).or_default();
        let pause = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(*times));
        *times = times.saturating_add(1);
        if self.is_lasting(cause) {
            if matches!(
                cause,
                Cause::Connection | Cause::MissingTopic | Cause::Kafka
            ) {
                self.kafka.change_contact();
            }
            let mut health = self.health.borrow_mut();
            health.failed(self.queue, topic, failure);
        }
        pause.min(BACKOFF_MAX)
    }

    /// Whether `cause` has come up more often than it does with a healthy Kafka.
    fn is_lasting(&self, cause: Cause) -> bool {
        let usual = match cause {
            // a connection can die unnoticed while it is idle
            Cause::Connection => 1,
            // asking for a topic creates it, and leaders take a moment to start or change
            Cause::MissingTopic | Cause::Kafka => 5,
            Cause::Authentication | Cause::Authorization | Cause::Quota | Cause::Disk => 0,
        };
        self.failures
            .get(&cause)
            .is_some_and(|times| *times > usual)
    }
}
