// SPDX-License-Identifier: Apache-2.0
//! Gives out a *suspect*, a job that has come back twice, so that no other job is blamed when it fails again.
//!
//! A member that is *set apart* gets no job until it holds none. That empties members for a suspect, and leaves the suspect alone
//! with the one that gets it. A member that leaves a job open for good is set apart only for a time.

use std::collections::VecDeque;
use std::sync::Arc;

use super::lend::Waiting;
use crate::groups::group::{Group, Member};
use crate::groups::job::JobRecord;
use crate::groups::signal::Loan;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// For this long after a member has connected, a job that has failed alone lets those of other keys go first.
const YIELD_MS: u64 = 1000;

/// Whether a member with room can be sent a suspect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    Ready,
    /// It gets no job until it has finished its others.
    Draining,
    /// It may get other jobs.
    Unfit,
}

impl Shard {
    /// Sets the member apart, unless it is unfit.
    pub(super) fn readiness(&mut self, member: Member, filter: &Arc<str>) -> Readiness {
        let (session, now) = (member.session, self.now);
        let entry = &self.sessions[session];
        let readiness = match (
            self.is_busy(session, filter),
            entry.session.apart_since_ms(),
        ) {
            (false, _) => Readiness::Ready,
            (true, None) => Readiness::Draining,
            (true, Some(_)) if self.is_apart(session, filter) => return Readiness::Draining,
            (true, Some(_)) => return Readiness::Unfit,
        };
        self.sessions[session].session.set_apart(Some(now.mono_ms));
        readiness
    }

    /// Whether the loan of a job that has failed alone lets another in its member's `queue` go first. A fatal job would otherwise
    /// keep all other keys from a group's only member.
    #[cold]
    pub(super) fn yields_turn(
        &self,
        member: Member,
        filter: &str,
        loan: &Loan,
        queue: &VecDeque<Loan>,
    ) -> bool {
        let window = self.window_of(member.session, filter);
        let is_new = window.is_none_or(|it| it.since_ms() + YIELD_MS > self.now.wall_ms);
        let mut others = queue.iter().map(|other| other.record);
        others.any(|other| {
            (is_new || other.has_failed_alone()) && other.attempts < loan.record.attempts
        })
    }

    /// As `dispatch_to_member`. `takers` are the members with room.
    #[cold]
    pub(super) fn dispatch_suspect(
        &mut self,
        group: &mut Group,
        waiting: Waiting,
        takers: &mut Vec<Member>,
    ) -> bool {
        // the others need not drain if one is empty
        takers.sort_by_key(|member| self.holds_messages(member.session, &group.filter));
        let mut at = 0;
        while let Some(&member) = takers.get(at) {
            let segment = &self.sessions[waiting.segment].session;
            let peeked = segment.peek(waiting.position);
            let readiness = match peeked.is_some_and(|job| self.may_get(member, &job.message)) {
                true => self.readiness(member, &group.filter),
                false => Readiness::Unfit,
            };
            match readiness {
                Readiness::Unfit => at += 1,
                Readiness::Draining => _ = takers.remove(at),
                Readiness::Ready => {
                    self.send_to_member(&group.filter, waiting, takers.remove(at));
                    return true;
                }
            }
        }
        false
    }

    /// A member that has kept a suspect, as it must at QoS 2, gets the jobs of its last connection one at a time.
    #[inline]
    pub(crate) fn resume_jobs(&mut self, session: SessionSlot) {
        let is_suspect = |ids: &[u32]| JobRecord::of_copy(ids).is_some_and(JobRecord::is_suspect);
        self.sessions[session]
            .session
            .resume_jobs(is_suspect, self.now);
    }

    /// Whether a member that was set apart still gets no job. Ends that state if the member is empty.
    #[cold]
    pub(super) fn stays_apart(&mut self, session: SessionSlot, filter: &str) -> bool {
        if self.is_busy(session, filter) {
            return self.is_apart(session, filter);
        }
        let state = &mut self.sessions[session].session;
        // its suspect may be about to be sent
        if state.apart_since_ms() < Some(self.now.mono_ms) {
            state.set_apart(None);
        }
        false
    }

    /// The time is over once the member has acknowledged nothing for much longer than its jobs take.
    fn is_apart(&self, session: SessionSlot, filter: &str) -> bool {
        let state = &self.sessions[session].session;
        let Some(since_ms) = state.apart_since_ms() else {
            return false;
        };
        let (apart_ms, patience_ms) = (self.now.mono_ms - since_ms, self.patience_ms(filter));
        match state.last_done_job(self.now) {
            Some(done) => {
                let took_ms = done.sent_ms_ago - done.done_ms_ago;
                apart_ms.min(done.done_ms_ago) < patience_ms.max(2 * took_ms)
            }
            None => apart_ms < patience_ms,
        }
    }

    /// Whether the member holds a job that it has not left open for good.
    fn is_busy(&self, session: SessionSlot, filter: &str) -> bool {
        let (state, patience_ms) = (&self.sessions[session].session, self.patience_ms(filter));
        let mut jobs = state.held_jobs(self.now);
        state.resend_len() > 0 || jobs.any(|job| !job.is_overtaken || job.held_ms < patience_ms)
    }

    fn patience_ms(&self, filter: &str) -> u64 {
        self.config.mqtt.groups.long_hold_secs(filter).0 * 1000
    }
}
