// SPDX-License-Identifier: Apache-2.0
//! Hands each message of another thread to the flow that it is for.

use crate::shard::Shard;
use crate::shard::budget::WORK_MAX;
use crate::shard::message::ToShard;

/// Waits that end count as one packet.
const RESOLVED_PER_WORK: usize = 4;

impl Shard {
    pub(super) fn take_messages(&mut self) {
        self.inbox.drain(&mut self.taken);
        self.messages.extend(self.taken.drain(..));
        self.continue_runnable_batches();
        // what other shards send leaves room for what clients send
        while self.work > WORK_MAX / 2 && self.runnable_batches == 0 {
            let Some(message) = self.messages.pop_front() else {
                break;
            };
            match message {
                ToShard::Batch(batch) => self.handle_batch(batch),
                ToShard::Mark(mark) => {
                    let mut resolved = std::mem::take(&mut self.resolved);
                    let from = usize::from(mark.from.0);
                    self.lanes[from].handle_ack(&mark, &mut resolved);
                    self.handle_outbox_ack(&mark, &mut resolved);
                    let now_ns = self.metrics.turns.now_ns();
                    self.metrics.waits.marked(from, mark.upto, now_ns);
                    // after a slow commit there may be hundreds of thousands
                    self.work -= (resolved.len() / RESOLVED_PER_WORK) as i64;
                    self.resolve(&mut resolved);
                    self.resolved = resolved;
                    self.resume_repairs(mark.from);
                }
                ToShard::Emptied(from, batch) => {
                    self.lanes[usize::from(from.0)].handle_emptied(batch);
                }
                ToShard::Connection(hand_off) => self.take_over_socket(*hand_off),
                ToShard::RetainedAsk(ask) => {
                    self.ask_retained(ask);
                    // topics can be long
                    if self.is_late() {
                        break;
                    }
                }
                ToShard::RetainedPage(page) => self.handle_retained_page(page),
                ToShard::Auth(answer) => self.handle_verdict(answer),
                ToShard::Recheck => self.access.renew_all(self.now.mono_ms),
                ToShard::Store(answer) => self.handle_store(answer),
                ToShard::Bridge(message) => self.handle_bridge(message),
                ToShard::Told(told) => self.handle_told(told),
                ToShard::Difference(difference) => self.survey(difference),
                ToShard::Unlinked(lane) => self.handle_unlinked(lane),
                ToShard::Restored(reply) => self.restored_reply = Some(reply),
                // its addresses were bound before: only descriptors can be missing, or a port that somebody took to listen meanwhile
                ToShard::Listen(reply) => {
                    if self.draining.is_none() {
                        self.listen().unwrap_or_else(|errno| panic!("cannot listen any more on the addresses that were free at the start: {errno}"));
                    }
                    reply.push(self.me);
                }
                ToShard::Admin(query) => self.handle_admin(query),
                ToShard::Directions(directions) => self.handle_directions(directions),
                ToShard::Drain(step, reply) => self.drain(step, reply),
                ToShard::Relayed(relayed) => self.handle_relayed(relayed.0, relayed.1),
            }
        }
    }

    pub(super) fn check_restored(&mut self) {
        if self.restored_reply.is_some()
            && self.unconfirmed_interest().is_empty()
            && let Some(reply) = self.restored_reply.take()
        {
            reply.push(self.me);
        }
    }
}
