// SPDX-License-Identifier: Apache-2.0
//! Where a shard stands between its start and its end.
//!
//! ```text
//!  restoring ─► open ─► draining: wills ─► draining: close ─► finished
//! ```
//!
//! The thread that orders a step waits for its answer. A drain may begin before the shard is open.

use std::collections::BTreeSet;

use corqtt_port::ConnectionKey;
use corqtt_port::mailbox::Sender;
use corqtt_topics::ShardId;

use crate::event_loop::message::DrainStep;
use crate::slot::ConnectionSlot;

/// Publishes are accepted for this long after a drain has begun (ms). Later ones are not acknowledged.
const LAST_PUBLISHES_MS: u64 = 1000;
/// When no client of the shard has read a byte for this long, a drain stops waiting for clients with queued messages (ms).
const STALL_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    /// The reply address of `ToShard::Restored`. It is answered once the other shards and the cluster's routes know which
    /// filters this shard has subscribers for. A node that starts without its cluster does not wait for the routes.
    restored_reply: Option<Sender<ShardId>>,
    /// The shards know each other's interest: clients may connect, and timers fire.
    is_open: bool,
    drain_step: Option<DrainStep>,
    /// When the first step of the drain began (monotonic ms).
    drain_began_ms: u64,
    drain_reply: Option<Sender<ShardId>>,
    /// Connections that are closed once they have their queued messages; `None` until the drain begins to close connections.
    flushing: Option<Vec<ConnectionKey>>,
    /// The shard's total of sent bytes when it last grew during the drain, and the time of that (monotonic ms).
    bytes_sent: u64,
    progress_ms: u64,
    /// The connections that are still open although the drain has published their wills. No slot is reused in a drain.
    past_will: BTreeSet<ConnectionSlot>,
    is_finished: bool,
    is_halted: bool,
}

impl Lifecycle {
    pub(crate) fn await_restored(&mut self, reply: Sender<ShardId>) {
        self.restored_reply = Some(reply);
    }

    pub(crate) const fn awaits_restored(&self) -> bool {
        self.restored_reply.is_some()
    }

    pub(crate) fn report_restored(&mut self, me: ShardId) {
        if let Some(reply) = self.restored_reply.take() {
            reply.push(me);
        }
    }

    pub(crate) const fn open(&mut self) {
        self.is_open = true;
    }

    pub(crate) const fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether new clients may connect.
    pub(crate) const fn is_listening(&self) -> bool {
        self.is_open && !self.is_draining()
    }

    pub(crate) fn begin_drain_step(
        &mut self,
        step: DrainStep,
        reply: Sender<ShardId>,
        now_ms: u64,
    ) {
        if self.drain_step.replace(step).is_none() {
            self.drain_began_ms = now_ms;
        }
        self.drain_reply = Some(reply);
    }

    pub(crate) const fn drain_step(&self) -> Option<DrainStep> {
        self.drain_step
    }

    #[inline]
    pub(crate) const fn is_draining(&self) -> bool {
        self.drain_step.is_some()
    }

    /// Answers main, once per step. The last step ends the shard.
    pub(crate) fn finish_drain_step(&mut self, me: ShardId) {
        if let Some(reply) = self.drain_reply.take() {
            reply.push(me);
            self.is_finished = self.drain_step == Some(DrainStep::Close);
        }
    }

    pub(crate) const fn halt(&mut self) {
        self.is_halted = true;
    }

    pub(crate) const fn is_finished(&self) -> bool {
        self.is_finished | self.is_halted
    }

    /// Whether PUBLISH packets are still accepted. They stop soon after a drain begins, or busy publishers would keep it
    /// from ending.
    #[inline]
    pub(crate) const fn takes_publishes(&self, now_ms: u64) -> bool {
        !self.has_drained_for(LAST_PUBLISHES_MS, now_ms)
    }

    #[inline]
    pub(crate) const fn has_drained_for(&self, span_ms: u64, now_ms: u64) -> bool {
        self.is_draining() && now_ms >= self.drain_began_ms + span_ms
    }

    pub(crate) fn note_will(&mut self, slot: ConnectionSlot) {
        self.past_will.insert(slot);
    }

    #[inline(never)]
    pub(crate) fn is_past_will(&self, slot: ConnectionSlot) -> bool {
        self.past_will.contains(&slot)
    }

    /// Takes the connections that the drain keeps open for their queued messages; `None` the first time.
    /// [`Lifecycle::set_flushing`] puts back those that remain. The stall timeout restarts if `bytes_sent` has grown.
    pub(crate) const fn take_flushing(
        &mut self,
        bytes_sent: u64,
        now_ms: u64,
    ) -> Option<Vec<ConnectionKey>> {
        if self.flushing.is_none() || bytes_sent > self.bytes_sent {
            (self.bytes_sent, self.progress_ms) = (bytes_sent, now_ms);
        }
        self.flushing.take()
    }

    pub(crate) fn set_flushing(&mut self, connections: Vec<ConnectionKey>) {
        self.flushing = Some(connections);
    }

    /// Whether the drain has ordered every connection to close.
    pub(crate) fn has_closed_all(&self) -> bool {
        self.flushing.as_ref().is_some_and(Vec::is_empty)
    }

    /// Whether a drain has waited long enough for clients that read nothing.
    pub(crate) const fn has_stalled(&self, now_ms: u64) -> bool {
        now_ms >= self.progress_ms + STALL_MS
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.is_draining() || self.drain_reply.is_none());
        assert!(self.is_draining() || self.flushing.is_none());
        assert!(!self.is_finished || self.has_closed_all());
    }
}

#[cfg(test)]
mod tests {
    use corqtt_port::mailbox;

    use super::*;

    #[test]
    fn each_step_of_a_drain_is_answered_once_and_the_last_ends_the_shard() {
        let (reply, replies) = mailbox::blocking();
        let (mut lifecycle, mut answers) = (Lifecycle::default(), Vec::new());
        for (step, now_ms) in [(DrainStep::Wills, 100), (DrainStep::Close, 900)] {
            assert!(!lifecycle.is_finished());
            lifecycle.begin_drain_step(step, reply.clone(), now_ms);
            lifecycle.finish_drain_step(ShardId(3));
            lifecycle.finish_drain_step(ShardId(3));
        }
        assert!(lifecycle.is_finished());
        replies.drain(&mut answers);
        assert_eq!(answers, [ShardId(3); 2]);
        assert!(lifecycle.takes_publishes(99 + LAST_PUBLISHES_MS));
        assert!(!lifecycle.takes_publishes(100 + LAST_PUBLISHES_MS));
    }

    #[test]
    fn a_drain_waits_as_long_as_clients_read() {
        let mut lifecycle = Lifecycle::default();
        for (bytes_sent, now_ms) in [(10, 0), (20, 5000), (20, 9000)] {
            lifecycle.take_flushing(bytes_sent, now_ms);
            lifecycle.set_flushing(Vec::new());
        }
        assert!(!lifecycle.has_stalled(4999 + STALL_MS));
        assert!(lifecycle.has_stalled(5000 + STALL_MS));
    }
}
