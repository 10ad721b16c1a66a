// SPDX-License-Identifier: Apache-2.0
//! Moves each delayed message down to its next queue, and publishes it from the last.
//!
//! A message leaves a queue in the commit that gives it a new place, as a will does. The shard takes the turns of all its queues in
//! order, also when it is behind, so messages are published in the order of their due times.

use compact_str::CompactString;
use corqtt_codec::expires_at_ms;
use corqtt_session::{DropReason, Frame, Outgoing, Unsent};

use super::accept::BYTES_PER_WORK;
use crate::delayed::Entry;
use crate::delayed::entry::Turn;
use crate::delayed::queues::Place;
use crate::event_loop::budget::WORK_MAX;
use crate::flows::sinks::Sender;
use crate::observe::feed::Client;
use crate::routed::Source;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// The work of a turn that delayed messages may take, and that of one step apart from its deliveries.
const DELAYED_WORK: i64 = WORK_MAX / 4;
const STEP_WORK: i64 = 4;
/// No further step is added to a batch of so many operations, which keeps the commits of clients short.
const OPERATIONS_MAX: usize = 8192;
/// A step that cannot be taken is tried again after this long, if nothing else wakes the shard.
const RETRY_MS: u64 = 20;

impl Shard {
    /// Called once per turn.
    #[inline]
    pub(crate) fn continue_delayed(&mut self) {
        if !self.delayed.is_empty() {
            self.with_exact_work(DELAYED_WORK, Self::take_delayed_turns);
        }
    }

    #[inline(never)]
    fn take_delayed_turns(&mut self) {
        self.watch_delay_claims();
        if self.delayed.due(self.now.wall_ms).is_none() {
            return;
        }
        // Without a lease, another node may have adopted the queues. A node that stops has no subscribers for long.
        let mut goes_on =
            self.lifecycle.is_listening() && self.has_all_routes() && !self.has_full_path_to_peer();
        while goes_on
            && !self.budget.is_spent()
            && let Some((turn, queue)) = self.delayed.due(self.now.wall_ms)
        {
            self.budget.spend(STEP_WORK);
            goes_on = self.has_room_for_step() && self.take_delayed_turn(queue, turn);
        }
        let pause_ms = if goes_on { 0 } else { RETRY_MS };
        self.delayed.retry_at(self.now.mono_ms + pause_ms);
    }

    fn has_room_for_step(&mut self) -> bool {
        self.persistence.pager_mut().report_unwritten();
        let (unwritten, unwritten_max) = self.persistence.pager().unwritten();
        self.persistence.batch().operation_count() < OPERATIONS_MAX
            && unwritten < unwritten_max
            && !self.persistence.is_stalled()
            && !self.outbound.is_local_stream_full()
            && !self.fan_outs.is_full_for_broker()
    }

    /// Returns false if the turn has to wait for a page or a claim.
    fn take_delayed_turn(&mut self, queue: SessionSlot, turn: Turn) -> bool {
        let Some((own, level)) = self.delayed.place(queue).cloned() else {
            return false;
        };
        let first = self.sessions[queue].session.peek(0);
        let first = first.filter(|first| {
            !self.hand_overs.is_moving(queue) && Entry::turn_of(first.message, level) == turn
        });
        let Some(first) = first else {
            // the message is on disk, has been cancelled, or is leaving with its queue
            self.refresh_delay_queue(queue);
            return self.delayed.first_turn(queue) != Some(turn);
        };
        let topic = CompactString::new(first.message.topic.as_str());
        let below = Entry::read(first.message, first.ids).and_then(|entry| {
            let next = entry.schedule.level_after(level)?;
            Some((next, entry.turn(next)))
        });
        match below {
            Some((level, turn)) => self.move_down(queue, &(own, level), turn),
            None => self.publish_due(queue, &topic),
        }
    }

    fn move_down(&mut self, from: SessionSlot, place: &Place, turn: Turn) -> bool {
        let to = self.delay_queue_for(place, turn);
        let is_claimed = self.delayed.is_claimed(to);
        if is_claimed && let Some(first) = self.pop_delayed(from) {
            let mut frame = Frame::default();
            let mut outgoing = Outgoing::held(&first.message, &mut frame);
            self.append_delayed(to, turn, &mut outgoing, first.ids());
        }
        is_claimed
    }

    fn publish_due(&mut self, queue: SessionSlot, topic: &str) -> bool {
        let has_spools = !self.lacks_spool_for(topic);
        // removed first, so that the message's own bytes leave room in its tenant's quota
        if has_spools
            && let Some(first) = self.pop_delayed(queue)
            && !self.drops_for_deleted_tenant(topic)
        {
            match Entry::read(first.message.as_ref(), first.ids()) {
                Some(entry) if self.node.withdrawals().covers(&entry) => {
                    self.metrics.count_drop(DropReason::LoginWithdrawn);
                }
                Some(entry) => self.publish_entry(entry),
                None => {
                    log::error!(topic = topic; "a delayed message cannot be read, and is dropped");
                    self.metrics.count_drop(DropReason::SessionEnded);
                }
            }
        }
        has_spools
    }

    fn publish_entry(&mut self, entry: Entry<'_>) {
        let expiry_secs = self.config.mqtt.capabilities.expiry_secs(entry.expiry_secs);
        let message =
            entry.to_message(expiry_secs.map(|secs| expires_at_ms(secs, self.now.wall_ms)));
        let client = (!entry.client_id.is_empty()).then_some(Client {
            id: entry.client_id,
            username: entry.username,
        });
        self.feed_due(client, &message);
        self.copy_birth(&message.as_ref(), Source::Broker);
        let user = entry.is_user_proved.then_some(entry.username);
        self.publish_as(Sender::Will(entry.client_id, user, 0), &message, None);
        self.node.delayed().count_published();
        crate::crash_point("due");
    }

    fn pop_delayed(&mut self, queue: SessionSlot) -> Option<Unsent> {
        let state = &mut self.sessions[queue].session;
        let first = state.lend(0)?;
        state.give_up(first.seq);
        self.budget
            .spend((first.message.as_ref().size() / BYTES_PER_WORK) as i64);
        self.record_changes(queue);
        // the removal looks like an acknowledgement, which may be committed without the copies in flight
        self.persistence.batch_mut().end_hold();
        self.refresh_delay_queue(queue);
        Some(first)
    }
}
