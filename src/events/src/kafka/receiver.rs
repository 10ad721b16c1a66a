// SPDX-License-Identifier: Apache-2.0
//! One Kafka broker as a [`Receiver`]: one request for the first records of the partitions that it leads.

use corqtt_platform::delivery::{NotAccepted, Reply};
use corqtt_port::kernel::wall_ms;

use super::client::{Failure, Fit, Leader, Outcome, Request};
use super::config::Config;
use super::letters::letter_of;
use super::metrics::Cause;
use super::record::{Item, record};
use crate::dead_letters::NewLetter;
use crate::delivery::{Health, Receiver};

/// Each batch is for one partition of `topic`.
#[derive(Debug)]
pub(super) struct LeaderReceiver<'r, 'a> {
    pub(super) leader: &'r mut Leader<'a>,
    pub(super) config: &'r Config,
    pub(super) health: &'r Health,
    pub(super) topic: &'r str,
    pub(super) source: &'r str,
}

impl<'i, 'a, 'loan> Receiver<&'i Item<'a, 'loan>> for LeaderReceiver<'_, '_> {
    type Failure = Failure;

    fn source(&self) -> &str {
        self.source
    }

    async fn send(&mut self, batches: &[&[&'i Item<'a, 'loan>]]) -> Vec<Reply<Failure>> {
        self.produce(batches).await.unwrap_or_else(|failure| {
            let failed = |(batch, items): (usize, &&[_])| {
                Reply::new(
                    batch,
                    items.len(),
                    Err(NotAccepted::Failed(failure.clone())),
                )
            };
            batches.iter().enumerate().map(failed).collect()
        })
    }

    fn letter(&mut self, item: &&'i Item<'a, 'loan>, reason: String) -> NewLetter {
        letter_of(item.origin, item.event_bytes, reason)
    }
}

impl LeaderReceiver<'_, '_> {
    async fn produce(
        &mut self,
        batches: &[&[&Item<'_, '_>]],
    ) -> Result<Vec<Reply<Failure>>, Failure> {
        let mut request = self.leader.ready().await?;
        self.fill(&mut request, batches);
        let answer = self.leader.produce(self.topic, &request).await?;
        // records still flow, so the bridge stays up
        if !answer.throttle.is_zero() {
            self.health.count_error(Cause::Quota.label());
            if self.health.is_line_due("quota") {
                log::warn!(topic = self.topic, pause:? = answer.throttle; "Kafka throttles the bridge; records wait in the bridge's queue; raise producer_byte_rate or request_percentage for the bridge's user or the client id corqtt");
            }
        }
        let reply = |((partition, count), outcome)| {
            let is_its = |items: &&[&Item<'_, '_>]| items[0].partition.get() == partition;
            let batch = batches.iter().position(is_its)?;
            let answer = self.sort(outcome, &batches[batch][..count])?;
            Some(Reply::new(batch, count, answer))
        };
        let outcomes = request.counts().zip(answer.outcomes);
        Ok(outcomes.filter_map(reply).collect())
    }

    fn fill(&self, request: &mut Request, batches: &[&[&Item<'_, '_>]]) {
        for batch in batches {
            for item in *batch {
                let mut record = record(item, self.config);
                if item.is_restamped.get() {
                    record.timestamp_ms = wall_ms();
                }
                match request.push(item.partition.get(), record) {
                    Fit::Added => {}
                    Fit::BatchFull => break,
                    Fit::RequestFull => return,
                }
            }
        }
    }

    /// `None`: the same records go again at once, in another form.
    fn sort(
        &self,
        outcome: Outcome,
        sent: &[&Item<'_, '_>],
    ) -> Option<Result<(), NotAccepted<Failure>>> {
        match outcome {
            Outcome::Answered(answer) => return Some(answer),
            Outcome::RequestTooLarge => {}
            // if the time of sending is refused as well, the clocks disagree
            Outcome::BadTimestamps(positions, failure) if !restamp(sent, &positions) => {
                return Some(Err(NotAccepted::Failed(failure)));
            }
            Outcome::BadTimestamps(_, failure) => {
                if self.health.is_line_due("timestamps") {
                    log::warn!(topic = self.topic, error = failure.error; "Kafka refuses the timestamps of records, which get the time of sending instead; check the topic's message.timestamp limits");
                }
            }
        }
        self.health.metrics().count_retried(sent.len());
        None
    }
}

/// Marks the items at `positions`, or all if there is none. Returns whether any of them was not marked yet.
fn restamp(batch: &[&Item<'_, '_>], positions: &[usize]) -> bool {
    let is_new = |item: &&&Item<'_, '_>| !item.is_restamped.replace(true);
    let named = positions.iter().filter_map(|at| batch.get(*at));
    let marked = match positions.is_empty() {
        true => batch.iter().filter(is_new).count(),
        false => named.filter(is_new).count(),
    };
    marked > 0
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use corqtt_port::bridge::{Action, Entry};

    use super::*;
    use crate::delivery::Origin;

    #[test]
    fn a_record_is_restamped_once_and_then_waits() {
        let items = [0, 1, 2].map(|offset| Item {
            offset,
            entry: Entry {
                at_ms: 1,
                client_id: "c1",
                username: "",
                action: Action::Disconnect { cause: "" },
            },
            origin: Origin { node: "n1", offset },
            event_bytes: &[],
            sequence: None,
            node: "n1",
            tenant: "",
            route: None,
            topic: "t",
            partition: Cell::new(0),
            is_restamped: Cell::new(false),
        });
        let batch = items.each_ref();
        let marks = || batch.map(|item| item.is_restamped.get());
        assert!(restamp(&batch, &[0, 2, 9]));
        assert_eq!(marks(), [true, false, true]);
        assert!(!restamp(&batch, &[0, 2]));
        assert!(restamp(&batch, &[]));
        assert_eq!(marks(), [true; 3]);
        assert!(!restamp(&batch, &[]));
    }
}
