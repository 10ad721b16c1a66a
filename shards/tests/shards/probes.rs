// SPDX-License-Identifier: Apache-2.0
//! Sends probes to shards, as the admin thread does.

use std::pin::Pin;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use futures_channel::oneshot;

use super::*;

pub(super) fn send<T>(
    to: &Sender<Probe>,
    probe: impl FnOnce(ReplyTo<T>) -> Probe,
) -> oneshot::Receiver<T> {
    let (reply_to, answer) = oneshot::channel();
    to.push(probe(reply_to));
    answer
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Waits for an answer. `None`: the shard has dropped the probe.
pub(super) fn wait<T>(mut answer: oneshot::Receiver<T>) -> Option<T> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let deadline = Instant::now() + DEADLINE;
    loop {
        if let Poll::Ready(answer) = Pin::new(&mut answer).poll(&mut Context::from_waker(&waker)) {
            return answer.ok();
        }
        let left = deadline.saturating_duration_since(Instant::now());
        assert!(!left.is_zero(), "the shard does not answer");
        thread::park_timeout(left);
    }
}

impl Broker {
    pub(super) fn ask<T>(&self, shard: usize, probe: impl FnOnce(ReplyTo<T>) -> Probe) -> T {
        wait(send(&self.probes[shard], probe)).expect("an answer")
    }

    /// The answers of all shards, by shard number.
    pub(super) fn ask_each<T>(&self, probe: impl Fn(ReplyTo<T>) -> Probe) -> Vec<T> {
        let asked = Vec::from_iter(self.probes.iter().map(|shard| send(shard, &probe)));
        let answers = asked.into_iter().map(wait);
        answers.map(|answer| answer.expect("an answer")).collect()
    }

    /// Sends an order to all shards, and returns how many carried it out. Checks that the others answered `NotHere`.
    pub(super) fn order(&self, probe: impl Fn(ReplyTo<Outcome>) -> Probe) -> usize {
        let mut outcomes = self.ask_each(probe);
        outcomes.retain(|outcome| *outcome != Outcome::NotHere);
        assert!(
            outcomes.iter().all(|outcome| *outcome == Outcome::Done),
            "{outcomes:?}"
        );
        outcomes.len()
    }
}

/// A shard whose turns the test runs.
pub(super) struct SteppedShard {
    shard: Shard,
    probes: Probes,
    to_probes: Sender<Probe>,
}

impl SteppedShard {
    pub(super) fn new(number: u8, config: Arc<Config>, ports: Ports) -> Self {
        let mut shard = Shard::new(ShardId(number), config, ports).expect("a shard");
        let (to_probes, mailbox) = mailbox::polled().expect("an eventfd");
        let probes = shard.take_probes_from(mailbox).expect("a polled mailbox");
        Self {
            shard,
            probes,
            to_probes,
        }
    }

    /// Whether the shard would wait now.
    pub(super) fn arm(&mut self) -> bool {
        self.shard.arm()
    }

    pub(super) fn poll(&mut self, wait: Duration) {
        let polled = self.shard.poll_kernel(Some(wait));
        polled.expect("the epoll descriptor");
    }

    pub(super) const fn has_events(&self) -> bool {
        self.shard.has_events()
    }

    /// One turn, with the events of the last [`Self::poll`].
    pub(super) fn turn(&mut self) {
        self.shard.turn(&mut self.probes);
    }

    pub(super) fn poll_and_turn(&mut self) {
        self.poll(Duration::ZERO);
        self.turn();
    }

    pub(super) fn send<T>(&self, probe: impl FnOnce(ReplyTo<T>) -> Probe) -> oneshot::Receiver<T> {
        send(&self.to_probes, probe)
    }

    /// Runs one turn, and returns the metrics from its start. `None`: the turn did not get to the probe.
    pub(super) fn measured_turn(&mut self) -> Option<ShardMetrics> {
        let mut answer = send(&self.to_probes, Probe::Metrics);
        self.poll_and_turn();
        let metrics = answer.try_recv().expect("the shard keeps the probe");
        metrics.map(|metrics| *metrics)
    }
}
