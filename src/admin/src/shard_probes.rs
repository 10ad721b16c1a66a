// SPDX-License-Identifier: Apache-2.0
//! Sends probes to the shards, and waits for their answers.

use corqtt_port::mailbox::Sender;
use corqtt_shards::{Probe, ReplyTo};
use futures_channel::oneshot;
use tokio::time::timeout;

use super::shard_requests::{NoReply, REPLY_MAX};

/// The shards' mailboxes for probes.
#[derive(Debug, Default)]
pub(crate) struct ShardProbes(pub(crate) Vec<Sender<Probe>>);

impl ShardProbes {
    pub(crate) fn shards(&self) -> std::ops::Range<usize> {
        0..self.0.len()
    }

    /// Sends the probe at once, also if the result is awaited later.
    pub(crate) fn ask<T>(
        &self,
        shard: usize,
        probe: impl FnOnce(ReplyTo<T>) -> Probe,
    ) -> impl Future<Output = Result<T, NoReply>> {
        let (reply_to, answer) = oneshot::channel();
        if let Some(mailbox) = self.0.get(shard) {
            mailbox.push(probe(reply_to));
        }
        async move {
            timeout(REPLY_MAX, answer)
                .await
                .ok()
                .and_then(Result::ok)
                .ok_or(NoReply(shard))
        }
    }

    /// For a probe without an answer.
    pub(crate) fn tell_each(&self, probe: impl Fn() -> Probe) {
        self.0.iter().for_each(|mailbox| mailbox.push(probe()));
    }

    /// The answers of all shards, by shard number.
    pub(crate) async fn ask_each<T>(
        &self,
        probe: impl Fn(ReplyTo<T>) -> Probe,
    ) -> Result<Vec<T>, NoReply> {
        let asked: Vec<_> = self.shards().map(|shard| self.ask(shard, &probe)).collect();
        let mut answers = Vec::new();
        for answer in asked {
            answers.push(answer.await?);
        }
        Ok(answers)
    }

    /// The shard that has a client's session, and its answer.
    pub(crate) async fn ask_owner<T>(
        &self,
        probe: impl Fn(ReplyTo<Option<T>>) -> Probe,
    ) -> Result<Option<(usize, T)>, NoReply> {
        let mut answers = self.ask_each(probe).await?.into_iter().enumerate();
        Ok(answers.find_map(|(shard, answer)| Some((shard, answer?))))
    }
}
