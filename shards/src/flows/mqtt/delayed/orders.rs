// SPDX-License-Identifier: Apache-2.0
//! What operators ask of the delay queues. They read a queue as any other, with [`Probe::ReadQueue`](crate::Probe).

use std::sync::Arc;

use corqtt_codec::Message;
use corqtt_session::DropReason;

use crate::caller::{Outcome, ReplyTo, reply};
use crate::delayed::{Delay, DelayedId};
use crate::shard::Shard;
use crate::slot::SessionSlot;

#[derive(Debug)]
pub enum DelayRequest {
    /// Stores a message that has its real topic.
    Publish {
        message: Arc<Message>,
        delay: Delay,
        /// Gets the id and the due time (Unix ms) at once, unless the message is refused.
        name_to: ReplyTo<Option<(DelayedId, u64)>>,
        /// Is answered when the message is durable.
        reply_to: ReplyTo<Outcome>,
    },
    /// The queues with messages in a namespace, or outside the tenants.
    Queues(Option<Arc<str>>, ReplyTo<Vec<DelayQueueReport>>),
    /// How many delayed messages this shard has taken from a client, and when the last is due (Unix ms), if that is yet to come.
    OfClient(Arc<str>, ReplyTo<Option<(u64, u64)>>),
    /// Removes messages, by their sequence numbers and sizes, that were read after the report was made.
    Cancel {
        read: DelayQueueReport,
        messages: Vec<(u64, usize)>,
        reason: DropReason,
        reply_to: ReplyTo<Cancelled>,
    },
    /// Whether a client may still be connected whom a ban or a change of the users keeps out.
    IsDisconnecting(ReplyTo<bool>),
    /// A stamp above those of all messages that this node has taken.
    Stamp(ReplyTo<u64>),
}

#[derive(Clone, Debug)]
pub struct DelayQueueReport {
    pub id: Arc<str>,
    /// A message only moves to lower levels.
    pub level: u8,
    pub count: u64,
    pub last_seq: u64,
    /// Changes with each cancellation. A stored range cannot tell whether it still has a message, and would count it off twice.
    pub version: QueueVersion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueVersion(u32, u32);

#[derive(Debug)]
pub enum Cancelled {
    /// So many were still in the queue. The version is for the next request.
    Done(u64, QueueVersion),
    /// Another cancellation came in between, so the messages have to be read again.
    Outdated(QueueVersion),
    /// The queue is moving or has ended, or the node has no lease.
    Unavailable,
}

impl Shard {
    pub(crate) fn handle_delay_request(&mut self, request: DelayRequest) {
        match request {
            DelayRequest::Publish {
                message,
                delay,
                name_to,
                reply_to,
            } => reply(name_to, self.delay_by_order(message, delay, reply_to)),
            DelayRequest::OfClient(client_id, to) => reply(to, self.delayed_by(&client_id)),
            DelayRequest::Queues(namespace, to) => {
                let wanted = namespace.as_deref().unwrap_or_default();
                let queues = Vec::from_iter(self.delayed.sessions().filter(|queue| {
                    self.sessions[*queue].session.queue_len() > 0
                        && (self.delayed.place(*queue)).is_some_and(|(own, _)| own == wanted)
                }));
                let reports = queues
                    .into_iter()
                    .map(|queue| self.report_delay_queue(queue));
                reply(to, reports.collect());
            }
            DelayRequest::Cancel {
                read,
                messages,
                reason,
                reply_to,
            } => reply(reply_to, self.cancel_delayed(&read, &messages, reason)),
            DelayRequest::IsDisconnecting(to) => {
                self.enforce_new_bans();
                reply(to, self.jobs.enforces_bans() || self.access.is_rechecking());
            }
            DelayRequest::Stamp(to) => {
                reply(to, self.node.withdrawals().next_stamp(self.now.wall_ms));
            }
        }
    }

    fn delayed_by(&mut self, client_id: &str) -> Option<(u64, u64)> {
        let sent = self.activity_of(client_id)?.past.as_ref()?.delayed;
        let last_due_ms = self.config.calendar.shown(sent.last_due_ms);
        (sent.last_due_ms > self.now.wall_ms).then_some((sent.count, last_due_ms))
    }

    fn report_delay_queue(&mut self, queue: SessionSlot) -> DelayQueueReport {
        let entry = &mut self.sessions[queue];
        DelayQueueReport {
            id: entry.client_id(),
            level: self.delayed.place(queue).map_or(0, |(_, level)| *level),
            count: entry.session.queue_len() as u64,
            last_seq: entry.session.last_seq(),
            version: QueueVersion(entry.generation, entry.session.gaps()),
        }
    }

    fn cancel_delayed(
        &mut self,
        read: &DelayQueueReport,
        messages: &[(u64, usize)],
        reason: DropReason,
    ) -> Cancelled {
        let queue = self.sessions.find(&read.id);
        let Some(queue) = queue.filter(|queue| self.may_purge(*queue)) else {
            return Cancelled::Unavailable;
        };
        let before = self.report_delay_queue(queue);
        if before.version != read.version {
            return Cancelled::Outdated(before.version);
        }
        for &(seq, bytes) in messages {
            self.sessions[queue].session.remove(seq, bytes, false);
        }
        self.budget.spend(messages.len() as i64);
        self.record_changes(queue);
        self.persistence.batch_mut().require_sync();
        self.refresh_delay_queue(queue);
        let after = self.report_delay_queue(queue);
        let count = before.count - after.count;
        self.metrics.drops_mut().add(reason, count);
        Cancelled::Done(count, after.version)
    }
}
