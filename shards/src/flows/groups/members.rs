// SPDX-License-Identifier: Apache-2.0
//! A group's members on this shard: who they are, and what each has room for and may read.

use std::num::NonZeroU32;
use std::sync::Arc;

use corqtt_codec::MessageRef;
use corqtt_session::{Outgoing, Window};

use crate::access::table::Rules;
use crate::flows::access::judge::{judge_read, names_of};
use crate::groups::buckets::is_ordered;
use crate::groups::group::{Group, Member, Members};
use crate::groups::report::Report;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// The room of a member at QoS 0 while it reads its output.
const UNACKNOWLEDGED_ROOM: usize = 256;
/// A member whose input waits to be read gets no more than this from a backlog. That input is likely to be acknowledgements, and
/// messages in flight cost more the longer they stay.
const UNREAD_HELD_MAX: u32 = 128;
/// Looking at this many members costs one unit of the turn's work budget.
const MEMBERS_PER_WORK: u32 = 8;

impl Shard {
    /// How many messages of the group the member can be sent now.
    #[inline(always)]
    pub(super) fn room_of(&mut self, member: Member, filter: &Arc<str>) -> usize {
        self.room_within(member, filter, self.config.mqtt.groups.window(filter))
    }

    /// `fixed` replaces the window that adapts.
    #[inline(always)]
    fn room_within(&mut self, member: Member, filter: &Arc<str>, fixed: Option<u16>) -> usize {
        let (session, limits) = (member.session, self.limits.session());
        let entry = &mut self.sessions[session];
        let slot = entry.connection;
        let Some(connection) = self.connections.get(slot) else {
            return 0;
        };
        let room = entry.session.room(filter, fixed, limits, self.now);
        let out = connection.out.as_deref();
        let room = match member.acknowledges() {
            true if out.is_none_or(|out| !out.is_full(limits)) => room,
            false if entry.session.is_connected() && out.is_none_or(|out| out.has_room(limits)) => {
                UNACKNOWLEDGED_ROOM
            }
            _ => 0,
        };
        let is_held_up = connection.closing
            || connection.overflows
            || self.is_paused_by_long_batch(session)
            || self.access.judges_deliveries(session)
                && matches!(self.access.rules(session), Rules::Lapsed(_))
            || self.is_fenced(slot)
            || self.sessions[session].session.apart_since_ms().is_some()
                && self.stays_apart(session, filter);
        if is_held_up { 0 } else { room }
    }

    /// As [`Self::room_of`], for messages that have waited. Those follow the member's SUBACK.
    pub(super) fn backlog_room_of(&mut self, member: Member, filter: &Arc<str>) -> usize {
        self.backlog_room_within(member, filter, self.config.mqtt.groups.window(filter))
    }

    pub(super) fn backlog_room_within(
        &mut self,
        member: Member,
        filter: &Arc<str>,
        fixed: Option<u16>,
    ) -> usize {
        let room = self.room_within(member, filter, fixed);
        let entry = &self.sessions[member.session];
        let awaits_commit =
            self.persistence.pager().job_copies().is_full() && entry.session.is_durable();
        if room == 0 || entry.session.is_subscribing() || awaits_commit {
            0
        } else if self.connections[entry.connection].ready {
            let held = entry.session.window(filter).map_or(0, Window::held);
            room.min(UNREAD_HELD_MAX.saturating_sub(held) as usize)
        } else {
            room
        }
    }

    /// Whether the member's rules and its Maximum Packet Size allow the message.
    #[inline(always)]
    pub(super) fn may_get(&self, member: Member, message: &MessageRef<'_>) -> bool {
        let (session, options) = (member.session, member.subscription);
        let state = &self.sessions[session].session;
        state.takes_size_of(message, options.qos, options.id.map(NonZeroU32::get))
            && (!self.access.judges_deliveries(session)
                || self.rules_allow(session, message.topic.as_str()))
    }

    #[inline(never)]
    pub(crate) fn rules_allow(&self, session: SessionSlot, topic: &str) -> bool {
        let Rules::Acl(acl) = self.access.rules(session) else {
            return true;
        };
        let names = names_of(&self.sessions[session].session);
        judge_read(acl, topic, names, self.limits.options()).allowed
    }

    #[inline(always)]
    pub(super) fn member_takes(
        &mut self,
        member: Member,
        filter: &Arc<str>,
        message: &MessageRef<'_>,
    ) -> bool {
        (member.acknowledges() || !self.needs_acknowledgements(filter))
            && self.room_of(member, filter) > 0
            && self.may_get(member, message)
    }

    /// Counts a copy that the store has to write anew. Gives the member's newest message its packet id, if it was queued behind
    /// messages that wait for a commit.
    #[inline(always)]
    pub(super) fn finish_handing(&mut self, member: Member, outgoing: &Outgoing<'_>) {
        if outgoing.is_transfer()
            && outgoing.id().is_some()
            && self.sessions[member.session].session.is_durable()
        {
            let copies = self.persistence.pager_mut().job_copies_mut();
            copies.add(outgoing.message().size());
        }
        let state = &mut self.sessions[member.session].session;
        if member.acknowledges() && state.queue_len() > 0 {
            let before = state.inflight_len();
            state.begin_queued();
            self.metrics.inflight_changed(before, state.inflight_len());
            self.record_changes(member.session);
        }
    }

    /// Has all groups served, since a limit of the shard no longer holds their members up.
    #[cold]
    pub(crate) fn wake_all_groups(&mut self) {
        for (_, group) in self.router.topics().groups_from(0) {
            self.groups.wake(group.filter());
        }
    }

    /// Has the groups of a session served, since it may have more room.
    #[inline]
    pub(crate) fn wake_groups_of(&mut self, session: SessionSlot) {
        if !self.groups.are_at_rest()
            && let Some(entry) = self.sessions.get(session)
        {
            for filter in entry.session.groups() {
                self.groups.wake_unless_at_rest(filter);
            }
        }
    }

    pub(super) fn window_of(&self, session: SessionSlot, filter: &str) -> Option<&Window> {
        self.sessions[session].session.window(filter)
    }

    pub(super) fn holds_messages(&self, session: SessionSlot, filter: &str) -> bool {
        let window = self.window_of(session, filter);
        window.is_some_and(|window| window.held() > 0)
    }

    /// What a member does in about half a second.
    pub(super) fn prefetch_of(&self, member: Member, filter: &str) -> u32 {
        let window = self.window_of(member.session, filter);
        window.map_or(0, |window| window.recent(self.now.mono_ms).div_ceil(4))
    }

    /// Reads the group's members from the routes.
    pub(super) fn refresh_members(&mut self, group: &mut Group) {
        let before = std::mem::take(&mut group.members);
        let members = &mut group.members;
        members.strategy = self.config.mqtt.groups.strategy_of(&group.filter);
        if let Some(view) = self.router.topics().group(&group.filter) {
            members.remotes = view.remotes().collect();
            for position in 0..view.member_count() {
                let (client, subscription) = view.member(position);
                let session = SessionSlot::of(client);
                if self.groups.is_segment(session) {
                    continue;
                }
                let member = Member {
                    session,
                    subscription,
                };
                members.count += 1;
                members.acknowledges |= member.acknowledges();
                match position < view.online_count() {
                    true => members.online.push(member),
                    false => members.absent.push(session),
                }
            }
            self.budget
                .spend((view.member_count() / MEMBERS_PER_WORK).into());
        }
        members.online.sort_by_key(|member| member.session);
        // a client that has unsubscribed still finishes what it holds
        let former = before.online.iter().map(|member| member.session);
        members.absent.extend(former.chain(before.absent.clone()));
        members.absent.sort();
        members.absent.dedup();
        let Members { online, absent, .. } = members;
        absent.retain(|session| {
            let found = online.binary_search_by_key(session, |member| member.session);
            found.is_err() && self.holds_messages(*session, &group.filter)
        });
        group.times.broadcast_ms = None;
        if group.members.online_total() > before.online_total() {
            group.times.retry_declined_soon();
        }
    }

    /// The connected members that may take from the backlog. Those at QoS 0 may only if the group has no other kind, was never
    /// declared, and has no stored backlog.
    pub(super) fn takers_of(&self, group: &Group) -> Vec<Member> {
        let (members, reachable) = (&group.members, self.reachable());
        let has_no_other = !group.has_acknowledging_member()
            && !self.is_or_was_declared(group)
            && !self.has_stored_backlog(group)
            && members.remotes.iter().all(|(stream, _, all)| {
                let count = |report: &Report| report.members + report.segments;
                !reachable.contains(*stream) || group.remotes.sum(*stream, count) == *all
            });
        let online = members.online.iter().copied();
        Vec::from_iter(online.filter(|member| member.acknowledges() || has_no_other))
    }

    /// Whether the backlog is stored for members that acknowledge. An ordered group stores its jobs for any member.
    fn has_stored_backlog(&self, group: &Group) -> bool {
        // a parked segment is in no route
        let mut segments = group.segments.all().iter();
        !is_ordered(group.members.strategy)
            && (self.is_group_persistent(&group.filter)
                || segments.any(|each| self.sessions[each.session].session.is_persistent()))
    }

    /// Whether a stored backlog waits on any shard, and the group has no member that may take it.
    #[inline(never)]
    pub(super) fn has_stranded_backlog(&self, filter: &str) -> bool {
        self.groups.get(filter).is_some_and(|group| {
            !group.has_acknowledging_member()
                && self.has_stored_backlog(group)
                && (self.has_waiting(filter)
                    || group.remotes.any(|report| report.waited_secs.is_some()))
        })
    }
}
