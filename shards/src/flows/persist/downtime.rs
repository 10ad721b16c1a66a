// SPDX-License-Identifier: Apache-2.0
//! Ages what was restored at the start, once the store knows how long the machine was off.

use corqtt_port::paging::Downtime;
use corqtt_port::store::Op;

use crate::event_loop::job::Job;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// One step looks at so many sessions or retained messages.
const STEP: usize = 256;

impl Shard {
    pub(crate) fn age_sessions(&mut self, downtime: Downtime, from: usize) {
        let end = self.sessions.slot_count().min(from + STEP);
        for session in (from..end).map(SessionSlot::new) {
            let entry = &mut self.sessions[session];
            if !entry.used || !entry.session.is_durable() || self.hand_overs.is_moving(session) {
                continue;
            }
            // the store ages queued messages as it reads them
            entry.session.page_all_out(0);
            entry.session.doubt_expiry();
            let ago_ms = entry.session.left_ago_ms(self.now);
            let left_at_ms = self.now.wall_ms.saturating_sub(ago_ms);
            if entry.connection == ConnectionSlot::NONE && left_at_ms <= downtime.before_ms {
                entry.session.age_flights(|message| downtime.aged(message));
                let will = entry.session.take_will();
                entry
                    .session
                    .restore_left(will, ago_ms + downtime.ms, self.now);
                let (client_id, at_ms) =
                    (entry.client_id(), left_at_ms.saturating_sub(downtime.ms));
                self.schedule_session(session);
                self.persistence.push(Op::Left { client_id, at_ms });
            }
            self.doubt_delay_queue(session);
            self.ask_for_page(session);
        }
        self.jobs.push(match end < self.sessions.slot_count() {
            true => Job::AgeSessions(downtime, end),
            false => Job::AgeRetained(downtime, "".into()),
        });
    }

    pub(crate) fn age_retained(&mut self, downtime: Downtime, from: &str) {
        let (changed, next) = self.retained.change_expiry(from, STEP, |message, stamp| {
            (stamp.time <= downtime.before_stamp).then(|| downtime.aged(message))
        });
        for (message, stamp) in changed {
            self.persistence.push_retained(message, stamp);
        }
        if let Some(next) = next {
            self.jobs.push(Job::AgeRetained(downtime, next));
        }
    }
}
