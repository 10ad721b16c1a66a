// SPDX-License-Identifier: Apache-2.0
//! What becomes of the backlog of a group that has no member and is not declared. Stored segments are *parked*: taken out of the
//! routes, and kept for a day, or for good if the group was declared.

use corqtt_codec::{TopicFilter, Version, namespace};
use corqtt_port::handover::Filter;
use corqtt_session::{Cause, Outgoing};

use super::admit::may_wait;
use super::segments::SUBSCRIPTION;
use crate::groups::group::Group;
use crate::groups::job::JobRecord;
use crate::groups::segments::{DECLARED_MARK, Kind, Segment};
use crate::routed::Routed;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// Where other shards' reports or routes take part, a group must have had no member for this long.
const MEMBERLESS_MS: u64 = 5000;
const PARKED_MS: u64 = 24 * 3600 * 1000;

impl Shard {
    /// Parks or ends the segments of a group that has had no member for long enough. Returns whether that may yet happen without
    /// a change of the routes.
    pub(super) fn end_if_memberless(&mut self, group: &mut Group) -> bool {
        let (members, segments) = (&group.members, group.segments.all());
        let was_declared = self.has_marked_segment(group);
        let is_kept = was_declared
            || segments.iter().any(|&Segment { session, .. }| {
                let state = &self.sessions[session].session;
                state.is_persistent() && state.queue_len() + self.groups.lent_count(session) > 0
            });
        let (mut remotes, reachable) = (members.remotes.iter(), self.reachable());
        // Each shard that parks outdates the reports, so the shards would park one after the other, each with its own wait.
        // Parking drops nothing, and the wait gives the members time to be reported.
        let needs_no_reports = is_kept
            && self.cluster.is_on()
            && members.online_total() == 0
            && (was_declared || remotes.all(|(stream, ..)| reachable.contains(*stream)));
        let has_only_segments = |(stream, _, all): &(_, u32, u32)| {
            group.remotes.sum(*stream, |report| report.segments) == *all
        };
        let now_ms = self.now.mono_ms;
        let is_over = self
            .parking_ends_ms(group)
            .is_some_and(|at_ms| at_ms <= now_ms);
        let is_memberless = (group.segments.count_subscribed() > 0 || is_over)
            && members.count == 0
            && !members.has_others
            && !self.groups.is_declared(&group.filter)
            && (needs_no_reports || members.remotes.iter().all(has_only_segments));
        let may_end = self.groups.is_on()
            && self.may_change_backlog()
            && !segments
                .iter()
                .any(|each| self.hand_overs.is_moving(each.session));
        if !is_memberless || !may_end {
            group.times.memberless_ms = None;
            return is_memberless;
        }
        // outboxes may still bring messages that were acknowledged for the group
        let waits = match is_kept {
            true => self.cluster.is_on(),
            false => {
                !members.remotes.is_empty()
                    || self.cluster.is_on() && group.segments.home().is_some()
            }
        };
        let wait_ms = u64::from(waits) * MEMBERLESS_MS;
        if *group.times.memberless_ms.get_or_insert(now_ms) + wait_ms > now_ms {
            return true;
        }
        match is_kept && !is_over {
            true => self.park_segments(group, was_declared),
            false => self.drop_backlog(group),
        }
        false
    }

    /// When the parked backlog of a group that was never declared ends (monotonic ms). It lasts while any route to the group does.
    pub(super) fn parking_ends_ms(&self, group: &Group) -> Option<u64> {
        let ends = group.segments.has_parked()
            && group.members.remotes.is_empty()
            && self.may_change_backlog()
            && !self.has_marked_segment(group);
        Some(group.times.parked_ms.filter(|_| ends)? + PARKED_MS)
    }

    fn drop_backlog(&mut self, group: &mut Group) {
        let mut dropped = 0;
        self.end_ownership(group);
        while let Some(session) = group.segments.all().first().map(|first| first.session) {
            dropped += self.end_segment(group, session);
        }
        group.times.parked_ms = None;
        if dropped > 0 {
            let shown = namespace::written(None, &group.filter);
            log::warn!(group = &*shown, messages = dropped; "a shared group has no member left, so its backlog is dropped; declare it in mqtt.shared.declared to keep it");
            self.record_subject_cause(Cause::GroupDeserted, dropped, &group.filter, "no member");
        }
    }

    /// Whether the session is a stored segment of a group that is or was declared.
    pub(crate) fn is_segment_of_declared_group(&self, session: SessionSlot) -> bool {
        self.sessions[session].session.qualified_user() == Some(DECLARED_MARK)
    }

    pub(super) fn has_marked_segment(&self, group: &Group) -> bool {
        let mut segments = group.segments.all().iter();
        segments.any(|segment| self.is_segment_of_declared_group(segment.session))
    }

    /// Other shards count too, since their messages may be transferred here.
    pub(super) fn is_or_was_declared(&self, group: &Group) -> bool {
        self.groups.is_declared(&group.filter)
            || self.has_marked_segment(group)
            || group
                .remotes
                .any(|report| report.is_declared || report.was_declared)
    }

    /// Marks the segments that are older than the group's declaration, or than the mark.
    pub(super) fn mark_segments(&mut self, group: &Group) {
        if !self.is_or_was_declared(group) {
            return;
        }
        for &Segment { session, .. } in group.segments.all() {
            if self.sessions[session].session.is_persistent()
                && !self.is_segment_of_declared_group(session)
                && !self.hand_overs.is_moving(session)
            {
                self.sessions[session]
                    .session
                    .set_username(Some(DECLARED_MARK));
                self.store_terms(session, Version::V5, u32::MAX, false);
            }
        }
    }

    fn park_segments(&mut self, group: &mut Group, was_declared: bool) {
        self.set_parked(group, true);
        let messages = self.count_waiting(group, |_| true);
        let shown = namespace::written(None, &group.filter);
        if !was_declared {
            log::warn!(group = &*shown, messages = messages; "a shared group has no member left, so it takes no messages; its backlog stays for a day; declare it in mqtt.shared.declared to keep it");
        } else if messages > 0 {
            log::warn!(group = &*shown, messages = messages; "a shared group is no longer declared and has no member, so it takes no messages; its backlog stays until a member takes it or ctl groups purges it");
        }
    }

    /// Puts parked segments back into the routes if the group has a member, or is declared again.
    pub(super) fn resume_if_wanted(&mut self, group: &mut Group) {
        if group.segments.has_parked() && self.is_wanted(group) {
            self.set_parked(group, false);
        }
    }

    /// Whether the group has a member on any shard, or is declared.
    pub(super) fn is_wanted(&self, group: &Group) -> bool {
        let members = &group.members;
        members.count > 0
            || members.online_total() > 0
            || members.has_others
            || self.groups.is_declared(&group.filter)
    }

    fn set_parked(&mut self, group: &mut Group, is_parked: bool) {
        let Ok(filter) = TopicFilter::parse_qualified(&group.filter) else {
            return;
        };
        for segment in group.segments.all_mut() {
            segment.is_parked = is_parked;
            match is_parked {
                true => self.router.unsubscribe(segment.session, filter),
                false => self.router.subscribe(segment.session, filter, SUBSCRIPTION),
            };
        }
        group.times.memberless_ms = None;
        group.times.parked_ms = is_parked.then_some(self.now.mono_ms);
        self.spread_interest();
    }

    /// The subscription of a parked segment, which its next holder needs.
    pub(crate) fn parked_filter(&self, session: SessionSlot) -> Option<Filter> {
        let group = self.groups.get(self.groups.filter_of(session)?)?;
        let mut segments = group.segments.all().iter();
        segments
            .any(|segment| segment.session == session && segment.is_parked)
            .then(|| Filter {
                filter: (&*group.filter).into(),
                subscription: SUBSCRIPTION,
                wants_retained: false,
            })
    }

    /// Takes a message that was routed here before the group's segments were parked. Returns false if none is.
    pub(crate) fn admit_to_parked(
        &mut self,
        filter: &str,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) -> bool {
        let group = self.groups.get(filter);
        let admits =
            group.is_some_and(|group| group.segments.has_parked()) && may_wait(outgoing.message());
        if admits {
            let record = JobRecord::new(self.now);
            self.enqueue(filter, (Kind::Main, true), record, outgoing, routed);
        }
        admits
    }
}
