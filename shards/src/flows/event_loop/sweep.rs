// SPDX-License-Identifier: Apache-2.0
//! Periodic removal of expired retained and queued messages, obsolete tombstones and unused buffers. The sweep also checks
//! memory and logs limits.

use crate::event_loop::timers::SWEEP_MS;
use crate::event_loop::wheel::{TICK_MS, Timer};
use crate::shard::Shard;

/// Expired messages that one sweep removes from queues at most.
const EXPIRED_MAX: usize = 1000;
/// The most retained messages, tombstones and session slots that one sweep examines. It removes no further retained message
/// once it has removed `SWEEP_BYTES`.
const SWEEP_ENTRIES: usize = 2000;
const SWEEP_BYTES: usize = 4 << 20;

impl Shard {
    pub(super) fn sweep(&mut self) {
        self.retained.set_passed(self.cluster.replica().passed());
        let epochs = self.cluster.replica().tombstone_epochs();
        let (epoch, obsolete_below) = (epochs.current(), epochs.obsolete_below());
        let is_tidy = (self.retained).drop_tombstones(epoch, obsolete_below, SWEEP_ENTRIES);
        let now_ms = self.now.wall_ms;
        let expired = self
            .retained
            .expire_step(SWEEP_ENTRIES, SWEEP_BYTES, now_ms);
        // one sweep examines only some retained messages, so the next follows soon if this one found expired ones
        let pause_ms = if expired.is_empty() && is_tidy {
            SWEEP_MS
        } else {
            TICK_MS
        };
        if !expired.is_empty() {
            self.share_retained();
        }
        for (message, stamp) in expired {
            self.meter_retained(&message.topic, message.size(), 0);
            self.forget_stored(message, stamp);
        }
        self.drop_expired();
        self.persistence.pager_mut().resume_postponed();
        self.operators.tick(self.now.mono_ms);
        self.enforce_new_bans();
        self.watch_revocations();
        self.watch_tenants();
        self.declare_groups();
        self.tend_outputs();
        self.tend_delay_queues();
        self.retire_bridges_of_single_broker();
        self.outbound.shrink();
        self.limits.memory().spare_buffers().sweep();
        self.check_memory();
        self.log_limits();
        self.record_other_drops();
        self.timers
            .schedule(self.now.mono_ms + pause_ms, Timer::Sweep);
    }

    /// Drops expired messages from session queues, so that they do not fill the queues of offline clients. Each call
    /// continues with the session after the last one examined, and updates the sessions' rates and states.
    fn drop_expired(&mut self) {
        let mut left = EXPIRED_MAX;
        for _ in 0..self.sessions.slot_count().min(SWEEP_ENTRIES) {
            let session = self.sessions.next_to_sweep();
            if session.index() == 0 {
                self.operators.causes_mut().end_sweep_pass();
            }
            let slot = &mut self.sessions[session];
            if !slot.used {
                continue;
            }
            slot.sample_activity(self.now.mono_ms);
            let dropped =
                slot.session
                    .drop_expired(left, self.metrics.session_drops_mut(), self.now);
            if dropped > 0 {
                self.count_session_drops(session, "");
                self.record_changes(session);
            }
            // a stored range is read for its expired messages, and for a client whose page was postponed
            self.sessions[session].session.end_postponement();
            self.ask_for_page(session);
            self.meter(session);
            self.schedule_queue_clean_up(session);
            self.survey_session(session);
            self.inherit_queue(session);
            self.watch_member(session);
            left -= dropped;
            if left == 0 {
                break;
            }
        }
    }
}
