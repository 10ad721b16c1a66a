// SPDX-License-Identifier: Apache-2.0
//! Sends probes to the shards, and waits for their answers.

use std::time::Duration;

use corqtt_port::mailbox::Sender;
use corqtt_shards::{Outcome, Probe, ReplyTo};
use futures_channel::oneshot;
use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

/// How long an answer may take. This is long, because a publish or a ban may wait for the store and for other nodes.
pub const REPLY_MAX: Duration = Duration::from_secs(15);
const DECLARED_PERIOD: Duration = Duration::from_millis(2);

/// A shard that did not answer within [`REPLY_MAX`].
#[derive(Clone, Copy, Debug)]
pub struct NoReply(pub usize);

/// The shards' mailboxes for probes.
#[derive(Clone, Debug, Default)]
pub struct ShardProbes(pub Vec<Sender<Probe>>);

impl ShardProbes {
    pub const fn count(&self) -> usize {
        self.0.len()
    }

    /// For a probe without an answer.
    pub fn send_without_answer(&self, shard: usize, probe: Probe) {
        if let Some(mailbox) = self.0.get(shard) {
            mailbox.push(probe);
        }
    }

    /// Returns the channel of the answer, for a caller with a deadline of its own.
    pub fn send<T>(
        &self,
        shard: usize,
        probe: impl FnOnce(ReplyTo<T>) -> Probe,
    ) -> oneshot::Receiver<T> {
        let (reply_to, answer) = oneshot::channel();
        self.send_without_answer(shard, probe(reply_to));
        answer
    }

    /// Sends the probe at once, also if the result is awaited later.
    pub fn ask<T>(
        &self,
        shard: usize,
        probe: impl FnOnce(ReplyTo<T>) -> Probe,
    ) -> impl Future<Output = Result<T, NoReply>> {
        let answer = self.send(shard, probe);
        async move {
            let answer = timeout(REPLY_MAX, answer).await;
            answer.ok().and_then(Result::ok).ok_or(NoReply(shard))
        }
    }

    /// The answers of all shards, by shard number.
    pub async fn ask_each<T>(
        &self,
        probe: impl Fn(ReplyTo<T>) -> Probe,
    ) -> Result<Vec<T>, NoReply> {
        let asked = Vec::from_iter((0..self.count()).map(|shard| self.ask(shard, &probe)));
        try_join_all(asked).await
    }

    /// Returns when each declared group takes the messages of every shard.
    pub async fn await_declared(&self) -> Result<(), NoReply> {
        while self.ask_each(Probe::AwaitsDeclared).await?.contains(&true) {
            sleep(DECLARED_PERIOD).await;
        }
        Ok(())
    }

    /// The shard that has a client's session, and its answer.
    pub async fn ask_owner<T>(
        &self,
        probe: impl Fn(ReplyTo<Option<T>>) -> Probe,
    ) -> Result<Option<(usize, T)>, NoReply> {
        let mut answers = self.ask_each(probe).await?.into_iter().enumerate();
        Ok(answers.find_map(|(shard, answer)| Some((shard, answer?))))
    }

    /// Sends an order to all shards, and returns the outcome at the one that it concerns.
    pub async fn order(
        &self,
        probe: impl Fn(ReplyTo<Outcome>) -> Probe,
    ) -> Result<Outcome, NoReply> {
        let mut outcomes = self.ask_each(probe).await?.into_iter();
        let concerned = outcomes.find(|outcome| *outcome != Outcome::NotHere);
        Ok(concerned.unwrap_or(Outcome::NotHere))
    }
}
