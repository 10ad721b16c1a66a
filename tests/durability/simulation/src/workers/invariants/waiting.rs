// SPDX-License-Identifier: Apache-2.0
//! No acknowledged QoS 1 job waits while a member that could take it has room, unless a connected member holds it.

use std::collections::BTreeSet;

use corqtt_topics::Strategy;

use super::super::group::{Group, Lifetime};
use super::super::health::Health;
use super::super::member::{Member, NOTICED_MS};
use super::super::record::{Job, Record};

/// How long a job may wait beside a member with room. A shard's lost report costs a second.
pub(in super::super) const PATIENCE_MS: u64 = 2_000;
/// A persistent member keeps its jobs for this long after it has left, or after its node's start.
pub(in super::super) const AWAY_MS: u64 = 3_000;

/// One group at one time.
pub(in super::super) struct Moment<'a> {
    pub(in super::super) group: &'a Group,
    pub(in super::super) members: Vec<&'a Member>,
    pub(in super::super) record: &'a Record,
    pub(in super::super) health: &'a Health,
    pub(in super::super) now_ms: u64,
}

impl Moment<'_> {
    pub(in super::super) fn check(&self) -> Option<String> {
        let (health, group) = (self.health, self.members.first()?.group);
        let sound_ms = health.stalled_ms().max(health.disturbed_ms() + AWAY_MS);
        if self.is_recent(sound_ms) || self.may_wait_for_node(group) {
            return None;
        }
        let held = self.members.iter().flat_map(|member| member.held());
        let held = BTreeSet::from_iter(held.map(|held| held.job));
        let mut waiting = self.record.jobs.iter().filter(|job| {
            job.group == group
                && job.qos == 1
                && job.is_owed()
                && job.acknowledged_ms.is_some_and(|ms| !self.is_recent(ms))
                && !held.contains(&job.number)
                && !health.may_be_away(job.sent_ms)
                && !self.members.iter().any(|each| self.may_keep(each, job))
        });
        waiting.find_map(|job| {
            let (member, now_ms) = (self.taker(job)?.number, self.now_ms);
            let job = job.story();
            Some(format!(
                "waiting: {job} waits at {now_ms} ms, while w{member} has room"
            ))
        })
    }

    /// Whether a node that is down may have an ordered group's home, or jobs that go before all others. It has neither if a job
    /// that was published since has reached a member.
    fn may_wait_for_node(&self, group: usize) -> bool {
        let is_later = |job: &&Job| job.group == group && job.sent_ms > self.health.disturbed_ms();
        let mut later = self.record.jobs.iter().filter(is_later);
        self.group.is_ordered()
            && self.health.has_node_down()
            && later.all(|job| job.arrivals.is_empty())
    }

    const fn is_recent(&self, at_ms: u64) -> bool {
        at_ms + PATIENCE_MS > self.now_ms
    }

    /// Whether the job may have been sent to a connection of the member that has ended a short while ago.
    fn may_keep(&self, member: &Member, job: &Job) -> bool {
        let away_ms = match member.profile.lifetime {
            Lifetime::Clean => 0,
            _ => AWAY_MS,
        };
        let left_ms = member.departures_ms().last();
        member.is_changing()
            || left_ms
                .is_some_and(|ms| job.sent_ms <= ms + NOTICED_MS && self.is_recent(ms + away_ms))
    }

    /// Whether a member has had room and got nothing for too long.
    fn is_idle(&self, member: &Member) -> bool {
        member.is_working()
            && member.unfinished() < self.group.least_room(&member.profile)
            && !self.is_recent(member.active_ms().max(member.changed_ms()))
    }

    /// An idle member that could take the job.
    fn taker(&self, job: &Job) -> Option<&Member> {
        let members = || self.members.iter().copied();
        let idle = members().find(|member| self.is_idle(member))?;
        if !self.group.is_ordered() {
            return Some(idle);
        }
        // any member that has left may hold the job's key, and any change may move it
        let changed_ms = members().map(Member::changed_ms).max()?;
        if self.is_recent(changed_ms + AWAY_MS) {
            return None;
        }
        let mut connected = members().filter(|member| member.is_connected());
        if connected.all(|member| self.is_idle(member) && member.unfinished() == 0) {
            return Some(idle);
        }
        let settled_ms = changed_ms.max(self.health.disturbed_ms()) + AWAY_MS;
        let mut others = self.record.jobs.iter();
        let sent = others.find(|other| {
            (other.group, other.key) == (job.group, job.key)
                && other.sent_ms > settled_ms
                && !other.arrivals.is_empty()
        })?;
        let owner = members().find(|owner| owner.number == sent.arrivals[0].member)?;
        // one of several keys takes only a part of the window
        let has_its_part = self.group.strategy != Strategy::Sticky
            && (owner.unfinished_jobs()).any(|held| self.record.jobs[held].key == job.key);
        (self.is_idle(owner) && !has_its_part).then_some(owner)
    }
}
