// SPDX-License-Identifier: Apache-2.0
//! Warns when the queues near `queued-bytes`, and names the longest. Only the shards know those without reading the store.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use corqtt_port::longest_queues::LongestQueues;
use corqtt_port::mailbox::Sender;
use corqtt_port::paging::ToPager;

use crate::metrics::StoreMetrics;

/// The least time between two requests to the shards, each of which costs a pass over all sessions.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct QueueWarning {
    /// The shards' answers to the open request, and those that have come.
    request: Option<(mpsc::Receiver<LongestQueues>, LongestQueues)>,
    /// `None` while the metrics name no queues, and no request is open.
    requested_at: Option<Instant>,
    warned_at: Option<Instant>,
}

impl QueueWarning {
    /// Called in each turn of the store thread.
    pub(super) fn poll(
        &mut self,
        metrics: &StoreMetrics,
        pagers: &[Sender<ToPager>],
        now: Instant,
    ) {
        let is_due = |last: Option<Instant>, interval| last.is_none_or(|at| at + interval <= now);
        if let Some(longest) = self.poll_answers() {
            if metrics.is_near_queued_bytes() && is_due(self.warned_at, WARNING_INTERVAL) {
                self.warned_at = Some(now);
                let queued_bytes = metrics.queued_bytes.load(Relaxed);
                let limit = metrics.queued_bytes_max.load(Relaxed);
                log::warn!(queued_bytes = queued_bytes, limit = limit, longest:% = longest; "the stored queues are near queued-bytes, where queue-full applies to the longest; raise the limit, or end abandoned sessions");
            }
            *metrics.longest_queues() = longest;
        }
        if self.request.is_some() || !is_due(self.requested_at, REQUEST_INTERVAL) {
            return;
        }
        if metrics.is_near_queued_bytes() {
            let (reply_to, answers) = mpsc::channel();
            for pager in pagers {
                pager.push(ToPager::FindLongest(reply_to.clone()));
            }
            self.request = Some((answers, LongestQueues::default()));
            self.requested_at = Some(now);
        } else if self.requested_at.take().is_some() {
            *metrics.longest_queues() = LongestQueues::default();
        }
    }

    /// The node's longest queues, once the last shard has answered.
    fn poll_answers(&mut self) -> Option<LongestQueues> {
        let (answers, longest) = self.request.as_mut()?;
        loop {
            match answers.try_recv() {
                Ok(of_shard) => longest.merge(&of_shard),
                Err(TryRecvError::Empty) => return None,
                Err(TryRecvError::Disconnected) => {
                    return self.request.take().map(|(_, longest)| longest);
                }
            }
        }
    }
}
