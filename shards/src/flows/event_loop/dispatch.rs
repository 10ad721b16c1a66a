// SPDX-License-Identifier: Apache-2.0
//! Hands each message of another thread to its handler.

use crate::event_loop::message::ToShard;
use crate::shard::Shard;

impl Shard {
    pub(super) fn take_messages(&mut self) {
        self.inbox.fetch();
        self.continue_runnable_batches();
        // other threads get half of the budget, which leaves room for this shard's clients
        while !self.budget.is_half_spent() && !self.inbound.has_interrupted() {
            let Some(message) = self.inbox.pop() else {
                break;
            };
            match message {
                ToShard::Batch(batch) => self.handle_batch(batch),
                ToShard::Mark(ack) => self.handle_stream_ack(&ack),
                ToShard::Emptied(from, batch) => {
                    self.outbound[from].handle_emptied(batch);
                }
                ToShard::Connection(hand_off) => self.take_over_socket(*hand_off),
                ToShard::RetainedAsk(ask) => {
                    self.ask_retained(ask);
                    // checks the clock, because a page of long topics takes longer than its units of work suggest
                    if self.budget.is_late() {
                        break;
                    }
                }
                ToShard::RetainedPage(page) => self.handle_retained_page(page),
                ToShard::Auth(answer) => self.handle_verdict(answer),
                ToShard::Recheck => {
                    self.access.renew_all(self.now.mono_ms);
                    self.retry_all_declined();
                }
                ToShard::Deletion(deletion) => self.access.deletions_mut().push(deletion),
                ToShard::Store(answer) => self.handle_store(answer),
                ToShard::Told(message) => self.handle_cluster(message),
                ToShard::Difference(difference) => self.begin_repair(difference),
                ToShard::Unlinked(stream) => self.handle_unlinked(stream),
                ToShard::Lagging(stream, is_lagging) => {
                    self.outboxes.set_lagging(stream, is_lagging);
                }
                ToShard::Restored(reply) => self.lifecycle.await_restored(reply),
                // main has bound the addresses already, so this fails only for lack of descriptors or memory, or if another
                // process has begun to listen there since
                ToShard::Listen(reply) => {
                    if !self.lifecycle.is_draining() {
                        self.listen().unwrap_or_else(|errno| {
                            panic!(
                                "cannot listen on the addresses that were bound at start: {errno}"
                            )
                        });
                    }
                    reply.push(self.me);
                }
                ToShard::Directions(directions) => self.handle_directions(directions),
                ToShard::Drain(step, reply) => self.drain(step, reply),
                ToShard::Relayed(relayed) => self.handle_relayed(relayed.0, relayed.1),
            }
        }
    }

    pub(super) fn check_restored(&mut self) {
        if !self.lifecycle.awaits_restored() {
            return;
        }
        // with `minority-start`, a node opens before its first lease, and its routes are confirmed only with a majority
        let has_no_lease = self.fence.lease_until_ns() == Some(0);
        let skipped = self.config.routes_stream().filter(|_| has_no_lease);
        let is_skipped = |(stream, _): &(u8, u64)| skipped.is_some_and(|it| it.0 == *stream);
        if self.outbound.unconfirmed_interest().iter().all(is_skipped) {
            self.lifecycle.report_restored(self.me);
        }
    }
}
