// SPDX-License-Identifier: Apache-2.0
//! Only new messages cost room. From one rest to the next, no more is dropped than the new messages explain.

use super::super::limits::Limits;
use super::super::observer::Observer;
use super::super::record::Record;
use super::super::subscriber::receivers;

/// A new copy may be dropped on both nodes of a move, and a message that three queues share frees its room only with its last copy.
const DROPS_PER_COPY_MAX: u64 = 3;

/// The state at a rest.
#[derive(Debug)]
pub(in super::super) struct Baseline {
    at_ms: u64,
    published: usize,
    dropped: u64,
    /// The messages beyond `queue-messages`, which go when their queue gets its next message.
    overdue: u64,
}

impl Baseline {
    pub(in super::super) fn new(
        limits: &Limits,
        record: &Record,
        observer: &Observer,
        now_ms: u64,
    ) -> Self {
        let messages_max = limits.queue_messages.unwrap_or(u64::MAX);
        Self {
            at_ms: now_ms,
            published: record.messages.len(),
            dropped: observer.dropped_for_room(),
            overdue: observer.total(|session| session.queued.saturating_sub(messages_max)),
        }
    }

    pub(in super::super) fn check(&self, record: &Record, observer: &Observer) -> Option<String> {
        let new = record.messages[self.published..].iter();
        let copies: u64 = new
            .map(|message| receivers(message.topic).len() as u64)
            .sum();
        let overdue = if copies > 0 { self.overdue } else { 0 };
        let dropped = observer.dropped_for_room() - self.dropped;
        (dropped > copies * DROPS_PER_COPY_MAX + overdue).then(|| {
            let since_ms = self.at_ms;
            format!("evicted: {dropped} messages were dropped for {copies} new ones, after the rest at {since_ms} ms")
        })
    }
}
