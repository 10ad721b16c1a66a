// SPDX-License-Identifier: Apache-2.0
//! Finds a shard's longest stored queues for the store, which warns about `queued-bytes`.

use std::sync::mpsc;

use corqtt_port::longest_queues::LongestQueues;

use crate::event_loop::job::Job;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// The session slots that one step examines.
const STEP_SESSIONS: usize = 2048;

impl Shard {
    /// Adds the sessions from the slot `from` on to `longest`, and sends that after the last one.
    pub(crate) fn find_longest_queues(
        &mut self,
        from: usize,
        mut longest: LongestQueues,
        reply_to: mpsc::Sender<LongestQueues>,
    ) {
        let end = self.sessions.slot_count().min(from + STEP_SESSIONS);
        for index in from..end {
            let slot = &self.sessions[SessionSlot::new(index)];
            if slot.used && slot.session.is_paged() {
                let name = self.queue_name(SessionSlot::new(index));
                longest.offer(&name, slot.session.message_bytes() as u64);
            }
        }
        if end < self.sessions.slot_count() {
            self.jobs.push(Job::LongestQueues(end, longest, reply_to));
        } else {
            // the store may have stopped
            drop(reply_to.send(longest));
        }
    }
}
