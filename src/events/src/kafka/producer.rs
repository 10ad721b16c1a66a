// SPDX-License-Identifier: Apache-2.0
//! The producers: each borrows entries from one lane and delivers them to Kafka.
//!
//! A partition has one outstanding request at a time, and the next [`Loan`] is taken only when all of this one is delivered
//! or rejected. That keeps the order within a partition through retries.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_platform::backoff::Backoff;
use corqtt_platform::delivery::NotAccepted;
use futures_util::future::{join, join_all};
use tokio::sync::mpsc;

use super::client::{Failure, Kafka, METADATA_AGE_MAX};
use super::config::Config;
use super::letters::{self, Resend};
use super::metrics::Cause;
use super::partitioner::Partitioner;
use super::receiver::LeaderReceiver;
use super::record::Item;
use crate::dead_letters::{DeadLetter, DeadLetters};
use crate::delivery::{Exporter, Health, Lender, Loan, Pass, Reader, Receiver, Sender, Sequence};

const LOAN_BYTES: usize = 1 << 20;
/// After a loan smaller than [`LINGER_BELOW_BYTES`] the producer waits this long, so that requests are not tiny.
const LINGER: Duration = Duration::from_millis(10);
const LINGER_BELOW_BYTES: usize = 256 << 10;
const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(50),
    max: Duration::from_secs(2),
};

/// Runs a producer for each lane, and one for the dead letters that are sent again.
pub(super) async fn run(
    config: &Config,
    health: &Health,
    dead_letters: &DeadLetters,
    readers: &[Reader],
    mut resends: mpsc::Receiver<Resend>,
) {
    let sender = |reader| Sender::new(reader, health, dead_letters, BACKOFF);
    let senders = Vec::from_iter(readers.iter().map(sender));
    let producer = |sender| Producer::new(config, sender);
    let resend = async {
        let mut producer = producer(&senders[0]);
        while let Some((letter, reply_to)) = resends.recv().await {
            let _ = reply_to.send(producer.resend(&letter).await);
        }
    };
    join(
        join_all(
            senders
                .iter()
                .map(|sender| sender.reader.feed(producer(sender))),
        ),
        resend,
    )
    .await;
}

#[derive(Debug)]
struct Producer<'a> {
    config: &'a Config,
    sender: &'a Sender<'a, Reader>,
    probe_after: Duration,
    kafka: Kafka<'a>,
    /// By topic. A queue has entries for several topics only if the routes changed since they were stored.
    partitioners: HashMap<&'a str, Partitioner>,
    /// Failures since the last record was sent.
    failures: u32,
}

impl Exporter<Loan> for Producer<'_> {
    fn loan_bytes(&self) -> usize {
        LOAN_BYTES
    }

    async fn deliver(&mut self, loan: &Loan) {
        let (sender, routes) = (self.sender, &self.config.routes);
        let items = loan.decode(|offset, stored| Item::new(offset, stored, routes));
        let mut pending = VecDeque::from_iter(&items);
        sender
            .repeat(async |_| self.pass(loan, &mut pending).await)
            .await;
        self.probe_after = METADATA_AGE_MAX;
    }

    fn linger(&self, loan: &Loan) -> Duration {
        if loan.bytes() < LINGER_BELOW_BYTES {
            LINGER
        } else {
            Duration::ZERO
        }
    }

    fn probe_after(&self) -> Duration {
        self.probe_after
    }

    /// Asks for the queue's topic.
    async fn probe(&mut self) {
        let routes = &self.config.routes;
        let topic = match self.sender.reader.lane() {
            0 => &routes.default_topic,
            lane => &routes.other_topics[lane - 1],
        };
        self.probe_after = match self.kafka.leaders(topic).await {
            Err(failure) => {
                self.failed(topic, &failure);
                BACKOFF.pause(self.failures - 1)
            }
            Ok(_) => {
                self.failures = 0;
                self.sender.report_answer();
                METADATA_AGE_MAX
            }
        };
    }
}

impl<'a> Producer<'a> {
    fn new(config: &'a Config, sender: &'a Sender<'a, Reader>) -> Self {
        Self {
            config,
            sender,
            probe_after: Duration::ZERO,
            kafka: Kafka::new(&config.kafka),
            partitioners: HashMap::new(),
            failures: 0,
        }
    }

    /// Sends until each entry is in Kafka, a dead letter or dropped by its queue, or until an attempt fails.
    async fn pass(&mut self, loan: &Loan, pending: &mut VecDeque<&Item<'a, '_>>) -> Pass {
        let mut pass = Pass::Fruitless;
        loop {
            self.sender
                .forget_dropped(pending, |item| item.offset < loan.dropped_below());
            let Some(topic) = pending.front().map(|item| item.topic) else {
                return Pass::Done;
            };
            let before = pending.len();
            let outcome = self.attempt(topic, loan, pending).await;
            if pending.len() < before {
                (self.failures, pass) = (0, Pass::Partial);
            }
            if let Err(failure) = outcome {
                self.failed(topic, &failure);
                return pass;
            }
        }
    }

    /// Makes one attempt, and a second one on a new connection, since an idle one can die unnoticed.
    async fn resend(&mut self, letter: &DeadLetter) -> Result<(), NotAccepted> {
        let entry = letters::entry_of(letter)
            .ok_or_else(|| NotAccepted::Refused("it is no record for Kafka".to_owned()))?;
        let item = Item::new(0, entry, &self.config.routes);
        let mut answer = self.send_alone(&item).await;
        if matches!(answer, Err(NotAccepted::Failed(_))) {
            self.kafka.forget_leaders();
            self.kafka.disconnect();
            answer = self.send_alone(&item).await;
        }
        answer.map_err(|answer| answer.map_failure(|failure| failure.error))?;
        self.sender.health.metrics().sent.fetch_add(1, Relaxed);
        Ok(())
    }

    async fn send_alone(&mut self, item: &Item<'a, '_>) -> Result<(), NotAccepted<Failure>> {
        let leaders = self.kafka.leaders(item.topic).await;
        let leaders = leaders.map_err(NotAccepted::Failed)?;
        let partitioner = self.partitioners.entry(item.topic).or_default();
        let own = leaders[partitioner.assign(item, self.config, leaders.len())];
        let found = self.kafka.brokers().find(|(id, _)| **id == own);
        let mut receiver = LeaderReceiver {
            leader: found
                .ok_or_else(|| NotAccepted::Failed(Failure::no_leader()))?
                .1,
            config: self.config,
            health: self.sender.health,
            topic: item.topic,
            source: &source_of(item.topic),
        };
        loop {
            if let Some(reply) = receiver.send(&[&[item]]).await.pop() {
                return reply.answer;
            }
        }
    }

    /// Sends the pending entries for `topic`, to all brokers at once. What is left stays in `pending`, in order.
    async fn attempt(
        &mut self,
        topic: &'a str,
        loan: &Loan,
        pending: &mut VecDeque<&Item<'a, '_>>,
    ) -> Result<(), Failure> {
        let (config, sender, source) = (self.config, self.sender, &*source_of(topic));
        let leaders = self.kafka.leaders(topic).await;
        let leaders =
            leaders.inspect_err(|_| sender.health.metrics().count_retried(pending.len()))?;
        let mut partitions = Vec::from_iter(leaders.iter().map(|_| Sequence::default()));
        let partitioner = self.partitioners.entry(topic).or_default();
        pending.retain(|item| {
            if item.topic == topic {
                let at = partitioner.assign(item, config, leaders.len());
                partitions[at].pending.push_back(*item);
            }
            item.topic != topic
        });
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for (partition, leader) in partitions.iter_mut().zip(leaders) {
            if !partition.pending.is_empty() {
                by_leader.entry(leader).or_default().push(partition);
            }
        }

        let sends = self.kafka.brokers().filter_map(|(id, leader)| {
            let (partitions, health) = (by_leader.remove(id)?, sender.health);
            let mut receiver = LeaderReceiver {
                leader,
                config,
                health,
                topic,
                source,
            };
            let is_dropped = |item: &&Item<'_, '_>| item.offset < loan.dropped_below();
            Some(async move { sender.advance(&mut receiver, partitions, is_dropped).await })
        });
        let mut results = join_all(sends).await;
        if !by_leader.is_empty() {
            results.push(Err(Failure::no_leader()));
        }
        results.push(
            sender
                .set_aside(source, &mut partitions)
                .await
                .map_err(Failure::from),
        );
        pending.extend(partitions.into_iter().flat_map(|each| each.pending));
        pending.make_contiguous().sort_by_key(|item| item.offset);
        results.into_iter().collect()
    }

    fn failed(&mut self, topic: &str, failure: &Failure) {
        self.kafka.forget_leaders();
        if failure.cause == Cause::Connection {
            self.kafka.disconnect();
        }
        self.failures = self.failures.saturating_add(1);
        if self.failures > failure.usual_count() {
            if matches!(
                failure.cause,
                Cause::Connection | Cause::MissingTopic | Cause::Kafka
            ) {
                self.kafka.change_contact();
            }
            let problem = failure.problem(topic, &self.config.kafka.brokers);
            self.sender.report_failure(problem);
        }
    }
}

/// A topic's name among the sources of dead letters.
fn source_of(topic: &str) -> String {
    format!("kafka/{topic}")
}
