// SPDX-License-Identifier: Apache-2.0
//! The batch that collects operations for the next commit.
//!
//! A QoS 1 message that its subscriber acknowledges while the batch is open is taken out again, and never written.
//! [`CommitDelay`] holds a batch for that purpose. Any operation other than such a message, an acknowledgement, or a
//! client's leaving or plain return ends the hold. So does a message for a slow client, and any wait for the commit that subscribers'
//! acknowledgements cannot end.
//! In a cluster, [`GroupCommit`] may keep the messages for slow clients a little longer.

use std::sync::Arc;

use corqtt_codec::QoS;
use corqtt_port::paging::QueueOp;
use corqtt_port::store::{Batch, Op, Ops, Token};
use corqtt_session::Change;

use crate::persist::commit_delay::{CommitDelay, Decision};
use crate::persist::group_commit::GroupCommit;
use crate::persist::in_flight::InFlight;
use crate::slot::SessionSlot;

/// With this many operations in the batch, the store counts as far behind. A healthy store sees far fewer.
const OPERATIONS_MAX: usize = 1 << 18;
/// With this many bytes of retained messages and wills in the batch, the store counts as far behind.
const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// With this many retained messages in the batch, further ones are refused, except for removals. The limit is needed because
/// those from other shards and nodes are never held.
const RETAINED_MAX: usize = 100_000;

/// The token of a commit that something waits for.
///
/// The queues for a commit require this type, and only [`OpenBatch::await_commit`] makes one, so no wait can forget to end
/// the commit delay. The exception is the wait of a receipt, which subscribers' acknowledgements can end too.
#[derive(Clone, Copy, Debug)]
pub(super) struct Awaited(Token);

impl Awaited {
    pub(crate) const fn token(self) -> Token {
        self.0
    }
}

pub(crate) struct OpenBatch {
    token: Token,
    ops: Ops,
    /// The messages in `ops` that an acknowledgement can still take out.
    in_flight: InFlight,
    /// The transfers that have joined `in_flight`, with their sequence numbers. The store hears only of those that it gets.
    sent_transfers: Vec<(SessionSlot, Arc<str>, u64)>,
    delay: CommitDelay,
    group: GroupCommit,
    /// Atomic changes that span several turns and are not complete. The batch cannot leave before they are.
    incomplete: u32,
    /// Retained messages in `ops`.
    retained: usize,
    /// Bytes of the retained messages and wills in `ops`.
    message_bytes: usize,
}

impl OpenBatch {
    pub(crate) fn new(is_cluster: bool) -> Self {
        Self {
            token: Token(1),
            ops: Ops::default(),
            in_flight: InFlight::default(),
            sent_transfers: Vec::new(),
            delay: CommitDelay::default(),
            group: GroupCommit::new(is_cluster),
            incomplete: 0,
            retained: 0,
            message_bytes: 0,
        }
    }

    pub(crate) const fn token(&self) -> Token {
        self.token
    }

    /// The token that covers all operations so far: this batch's, or the previous one's while this batch is unused.
    pub(crate) fn last_token(&self) -> Token {
        Token(if self.is_unused() {
            self.token.0 - 1
        } else {
            self.token.0
        })
    }

    /// Returns [`Self::last_token`] for something that waits for that commit, and ends the hold of this batch.
    pub(super) fn await_commit(&mut self) -> Awaited {
        self.end_hold();
        Awaited(self.last_token())
    }

    /// Makes the batch leave whole and without a delay, unless it is unused.
    pub(crate) fn end_hold(&mut self) {
        if !self.is_unused() {
            self.flush_soon();
        }
    }

    const fn flush_soon(&mut self) {
        self.delay.end();
        self.group.end();
    }

    /// The client with this hash of its id has published a message that is in the batch.
    #[inline]
    pub(crate) fn note_publisher(&mut self, publisher: u64, now_ms: u64) {
        self.group.handle_message(publisher, now_ms);
    }

    /// Operations in the batch.
    pub(crate) fn operation_count(&self) -> usize {
        self.ops.len()
    }

    /// Operations that were added, including those that were taken out again.
    pub(crate) fn position_count(&self) -> usize {
        self.ops.slots()
    }

    pub(super) fn is_unused(&self) -> bool {
        self.position_count() == 0 && self.ops.queue_ops().is_empty()
    }

    /// Whether the batch has grown so large that the shard refuses what would add more, such as persistent clients.
    pub(crate) fn is_overfull(&self) -> bool {
        self.ops.len() >= OPERATIONS_MAX || self.message_bytes >= MESSAGE_BYTES_MAX
    }

    pub(crate) const fn has_room_for_retained(&self) -> bool {
        self.retained < RETAINED_MAX && self.message_bytes < MESSAGE_BYTES_MAX
    }

    /// Whether the commit delay still holds the batch for subscribers' acknowledgements.
    pub(crate) const fn is_held(&self) -> bool {
        !self.delay.is_over()
    }

    /// Starts a change that takes several turns and must be in one commit. The batch stays until [`Self::end_atomic`].
    pub(crate) const fn begin_atomic(&mut self) {
        self.incomplete += 1;
    }

    pub(crate) const fn end_atomic(&mut self) {
        self.incomplete = self.incomplete.saturating_sub(1);
    }

    /// Whether the batch is in use and has no incomplete atomic change.
    pub(super) fn is_complete(&self) -> bool {
        self.incomplete == 0 && !self.is_unused()
    }

    /// Whether the batch is in use and has an incomplete atomic change.
    pub(super) fn is_incomplete(&self) -> bool {
        self.incomplete > 0 && !self.is_unused()
    }

    /// Whether [`Self::poll`] would say [`Decision::Flush`] whatever the time is.
    pub(super) fn wants_flush(&self) -> bool {
        self.delay.is_over() && self.group.deadline_ms().is_none() || self.ops.is_empty()
    }

    /// Adds an operation that no acknowledgement can cancel.
    pub(crate) fn push(&mut self, op: Op) {
        self.ops.push(op);
        self.flush_soon();
    }

    /// Adds an operation that nobody waits for. Like an acknowledgement, it leaves with the next commit, or when it is due.
    pub(crate) fn push_unawaited(&mut self, op: Op) {
        self.ops.push(op);
    }

    pub(crate) fn push_queue_op(&mut self, op: QueueOp) {
        self.push_sent_transfers();
        self.ops.push_queue_op(op);
        self.flush_soon();
    }

    /// As [`QueueOp::Transferred`], for the QoS 1 message in flight that is added next. The hold goes on.
    pub(crate) fn note_sent_transfer(
        &mut self,
        session: SessionSlot,
        client_id: Arc<str>,
        seq: u64,
    ) {
        self.sent_transfers.push((session, client_id, seq));
    }

    fn push_sent_transfers(&mut self) {
        for (session, client_id, seq) in std::mem::take(&mut self.sent_transfers) {
            if self.in_flight.contains(session, seq) {
                self.ops
                    .push_queue_op(QueueOp::Transferred { client_id, seq });
            }
        }
    }

    /// Counts a retained message of that size against the batch's limits.
    pub(super) const fn count_retained(&mut self, bytes: usize) {
        self.retained += 1;
        self.message_bytes += bytes;
    }

    /// See [`Ops::set_urgent`].
    pub(crate) fn set_urgent(&mut self) {
        if !self.is_unused() {
            self.ops.set_urgent();
        }
    }

    /// See [`Ops::require_sync`].
    pub(crate) fn require_sync(&mut self) {
        if !self.is_unused() {
            self.ops.require_sync();
        }
    }

    /// Counts a will of that size against the batch's limits.
    pub(super) const fn count_will(&mut self, bytes: usize) {
        self.message_bytes += bytes;
    }

    /// Whether an acknowledgement can still take this message out.
    pub(crate) fn is_in_flight(&self, session: SessionSlot, seq: u64) -> bool {
        self.in_flight.contains(session, seq)
    }

    /// Adds a change from a session's journal, or cancels the message that the change dequeues. A job that `is_lent` counts as
    /// in flight without a packet id.
    ///
    /// `client_id` clones an `Arc`, so it is called only for a change that is added.
    #[inline(always)]
    pub(crate) fn push_change(
        &mut self,
        session: SessionSlot,
        client_id: impl FnOnce() -> Arc<str>,
        (change, is_lent): (Change, bool),
        now_ms: u64,
    ) {
        match &change {
            Change::Enqueued {
                seq,
                delivery,
                packet_id,
                ..
            } if is_lent || packet_id.is_some() && delivery.qos == QoS::AtLeastOnce => {
                let position = self.position_count();
                self.in_flight.insert(session, *seq, position as u32);
                self.delay.handle_sent(session, *seq, position, now_ms);
            }
            Change::Dequeued { seq } => {
                return self.push_dequeued(session, client_id, *seq, now_ms);
            }
            _ => self.flush_soon(),
        }
        self.ops.push(Op::Changed {
            client_id: client_id(),
            change,
        });
    }

    /// Cancels the message `seq` if it is in flight in this batch, and otherwise adds its removal. Neither ends the hold.
    #[inline]
    pub(crate) fn push_dequeued(
        &mut self,
        session: SessionSlot,
        client_id: impl FnOnce() -> Arc<str>,
        seq: u64,
        now_ms: u64,
    ) {
        let cancelled = self.in_flight.remove(session, seq).map(|at| at as usize);
        self.delay
            .handle_acknowledged(session, seq, cancelled, self.position_count(), now_ms);
        let Some(position) = cancelled else {
            self.ops.push(Op::Changed {
                client_id: client_id(),
                change: Change::Dequeued { seq },
            });
            return;
        };
        if let Some(Op::Changed {
            change: Change::Enqueued { message, .. },
            ..
        }) = self.ops.take(position)
        {
            corqtt_session::recycle(message);
        }
    }

    /// What to do with the batch now. A batch whose operations were all cancelled is not held.
    pub(super) fn poll(&mut self, now_ms: u64) -> Decision {
        match self
            .delay
            .poll(now_ms, self.position_count(), &self.in_flight)
        {
            Decision::Hold if self.ops.is_empty() => Decision::Flush,
            Decision::Flush if !self.ops.is_empty() && self.group.poll(now_ms) => Decision::Hold,
            decision => decision,
        }
    }

    /// When to [poll](Self::poll) next (monotonic ms).
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        if self.delay.is_over() {
            return self.group.deadline_ms();
        }
        self.delay.deadline_ms(self.in_flight.is_empty())
    }

    /// Takes all operations, and opens the next batch.
    pub(super) fn take_all(&mut self, now_ms: u64) -> Batch {
        self.group.begin(now_ms);
        self.delay.begin(self.position_count());
        self.push_sent_transfers();
        self.in_flight.clear();
        (self.retained, self.message_bytes) = (0, 0);
        let ops = std::mem::take(&mut self.ops);
        self.close(ops)
    }

    /// Takes the acknowledgements of stored messages, if there are any. The messages in flight move on to the next batch. If
    /// they were written too, their acknowledgements would need another commit, and so on for ever.
    pub(super) fn take_acks(&mut self, now_ms: u64) -> Option<Batch> {
        self.delay.begin(self.position_count());
        self.sent_transfers
            .retain(|(session, _, seq)| self.in_flight.contains(*session, *seq));
        let staying = self.in_flight.take_from(&mut self.ops);
        let acks = std::mem::replace(&mut self.ops, staying);
        // starts the clock for the messages that stay
        self.delay
            .poll(now_ms, self.position_count(), &self.in_flight);
        (!acks.is_empty()).then(|| self.close(acks))
    }

    const fn close(&mut self, ops: Ops) -> Batch {
        let token = self.token;
        self.token.0 += 1;
        Batch { token, ops }
    }
}

#[cfg(test)]
mod tests {
    use corqtt_codec::{Message, MessageId, PacketId};
    use corqtt_session::Delivery;

    use super::*;

    #[test]
    fn a_transfer_in_flight_keeps_the_hold_and_is_marked_only_if_it_is_written() {
        let (mut batch, session) = (OpenBatch::new(false), SessionSlot::new(0));
        let client_id = || Arc::<str>::from("member");
        for seq in [1, 2] {
            let change = Change::Enqueued {
                seq,
                id: MessageId::default(),
                message: Arc::new(Message::placeholder()),
                delivery: Delivery {
                    qos: QoS::AtLeastOnce,
                    retain: false,
                    ids: None,
                    group: None,
                },
                packet_id: PacketId::new(seq as u16),
            };
            batch.note_sent_transfer(session, client_id(), seq);
            batch.push_change(session, client_id, (change, false), 1);
        }
        batch.push_dequeued(session, client_id, 1, 1);
        assert!(batch.is_held());
        let ops = batch.take_all(1).ops;
        let marks = ops.queue_ops();
        assert!(matches!(marks, [(_, QueueOp::Transferred { seq: 2, .. })]));
    }
}
