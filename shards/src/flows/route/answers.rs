// SPDX-License-Identifier: Apache-2.0
//! What an acknowledgement waits for.
//!
//! A waiter is released by its last answer, so a count that is too low acknowledges early. [`Answers`] therefore counts each
//! wait in the step that registers it, and no flow sums waits by itself.

use corqtt_topics::ShardId;

use crate::persist::ack_wait::{AckWait, Writes, ack_wait};
use crate::persist::forwards::Forward;
use crate::route::fan_outs::Next;
use crate::routed::Routed;
use crate::shard::Shard;
use crate::waiter::Waiter;

/// The waits that were registered for one waiter, and that its own count lacks so far. No answer comes before the flow
/// returns.
#[derive(Debug)]
#[must_use = "the waiter is released early unless `close` or `extend` follows"]
pub(crate) struct Answers {
    waiter: Waiter,
    count: u16,
}

impl Answers {
    /// For a waiter that has at least one answer due.
    #[inline]
    pub(crate) const fn new(waiter: Waiter) -> Self {
        Self { waiter, count: 0 }
    }

    /// Counts one answer that the caller has to give to the returned waiter.
    #[inline]
    pub(crate) const fn expect_answer(&mut self) -> Waiter {
        self.count += 1;
        self.waiter
    }

    /// Waits for everything that routing a message has begun, except its intent record.
    #[inline]
    pub(crate) fn await_routed(&mut self, shard: &mut Shard, routed: &Routed) {
        self.await_receivers(shard, routed);
        self.await_writes(shard, routed);
        if routed.is_fanning_out() {
            shard.fan_outs.set_next(Next::Release(self.expect_answer()));
        }
    }

    /// Waits until the message is durable at the other shards and peers, or in the peers' outboxes.
    #[inline]
    pub(crate) fn await_receivers(&mut self, shard: &mut Shard, routed: &Routed) {
        let mut copies = routed.retained_copies;
        for &(stream, item) in &routed.awaited {
            let stream = ShardId(stream);
            shard.outbound[stream].wait_for(item, self.expect_answer(), copies.remove(stream));
            shard.metrics.waits_for_stream(stream, item);
        }
        for stream in routed.outboxes {
            shard.await_outbox(stream, self.expect_answer());
        }
    }

    #[inline]
    fn await_writes(&mut self, shard: &mut Shard, routed: &Routed) {
        let persistence = &mut shard.persistence;
        // `true`: a message that has added operations waits, even if the store has caught up
        let wait = ack_wait(Writes::of(routed), true);
        let is_held = matches!(wait, AckWait::Receipt(_)) && persistence.batch().is_held();
        if wait != AckWait::Nothing && !is_held {
            let token = persistence.batch().last_token();
            shard.metrics.waits_for_store(token);
        }
        match wait {
            AckWait::Receipt(receipt) => {
                return persistence.wait_for_receipt(receipt, self.expect_answer());
            }
            AckWait::Backlog => persistence.backlog_mut().wait(self.expect_answer()),
            AckWait::Commit => persistence.wait(self.expect_answer()),
            AckWait::Nothing => {}
        }
        if let Some(unused) = routed.receipt {
            persistence.receipts_mut().close(unused);
        }
    }

    /// Forwards a message after the next commit, and waits for each shard with subscribers.
    pub(crate) fn await_forward(&mut self, shard: &mut Shard, mut forward: Forward) {
        for _ in 0..forward.intent.receivers().count_ones() {
            forward.waiter = Some(self.expect_answer());
        }
        shard.persistence.forward(forward);
    }

    /// Waits until every shard and node has applied this shard's interest so far.
    pub(crate) fn await_interest(&mut self, shard: &mut Shard) {
        for one in shard.outbound.unconfirmed_interest() {
            shard.await_interest(&[one], self.expect_answer());
        }
    }

    /// Adds the waits to those that the waiter has.
    #[inline]
    pub(crate) fn extend(self, shard: &mut Shard) {
        if self.count > 0 {
            shard.expect_answers(self.waiter, self.count);
        }
    }

    /// Replaces one answer that is due by the waits. Without any wait, that may release the waiter.
    #[inline]
    pub(crate) fn close(mut self, shard: &mut Shard) {
        if self.count == 0 {
            return shard.resolve_with(|_, resolved| resolved.push((self.waiter, false)));
        }
        self.count -= 1;
        self.extend(shard);
    }
}
