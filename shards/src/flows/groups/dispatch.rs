// SPDX-License-Identifier: Apache-2.0
//! Gives waiting messages to the members and shards that have room, in a group that keeps no order.

use corqtt_topics::Strategy;

use super::lend::Waiting;
use crate::groups::group::{Group, Member};
use crate::groups::segments::Kind;
use crate::groups::transfer::DECLINES_MAX;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// How many messages may be passed over because only busy members may read them.
const PASSED_OVER_MAX: usize = 256;
/// The most declined messages on their way to one shard.
const DECLINED_UNCOVERED_MAX: usize = 1024;

/// Why a pass over the backlog has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    /// Nothing that waits can go now.
    Complete,
    /// The next messages are being read from the store.
    AwaitsPage,
    /// The turn's budget is spent.
    Interrupted,
}

impl Shard {
    /// The segments whose messages may go now, in their order.
    pub(super) fn segments_to_serve(&self, group: &Group) -> Vec<(SessionSlot, Kind)> {
        let may_go = |(session, kind): &(SessionSlot, Kind)| {
            let state = &self.sessions[*session].session;
            kind.is_served()
                && state.queue_len() > 0
                && !self.hand_overs.is_moving(*session)
                && (!state.is_durable()
                    || self.may_change_backlog() && !self.persistence.batch().is_overfull())
        };
        let segments = group.segments.all().iter();
        Vec::from_iter(
            segments
                .map(|each| (each.session, each.kind))
                .filter(may_go),
        )
    }

    pub(super) fn dispatch_freely(&mut self, group: &mut Group) -> Pass {
        let segments = self.segments_to_serve(group);
        if segments.is_empty() {
            return Pass::Complete;
        }
        let mut takers = self.takers_of(group);
        let prefetch = |member: &Member| self.prefetch_of(*member, &group.filter) as usize;
        let needed: usize = takers.iter().map(prefetch).sum();
        let mut left = self.count_waiting(group, Kind::is_served);
        takers.retain(|member| self.backlog_room_of(*member, &group.filter) > 0);
        for (segment, _) in segments {
            let mut position = 0;
            while position < PASSED_OVER_MAX
                && let Some(waiting) = self.peek_dropping_stale(segment, position)
            {
                if self.budget.is_spent() {
                    return Pass::Interrupted;
                }
                // what this shard's members will take soon is given only to a member that would otherwise idle
                let gives_ahead = left > needed;
                if self.dispatch_to_member(group, waiting, &mut takers)
                    || self.pass_on_unreadable(group, waiting)
                    || self.dispatch_to_remote(group, waiting, gives_ahead)
                {
                    left = left.saturating_sub(1);
                } else if takers.is_empty() && waiting.record.declines == 0 {
                    return Pass::Complete;
                } else {
                    position += 1;
                }
            }
            if position == 0 && self.sessions[segment].session.queue_len() > 0 {
                return Pass::AwaitsPage;
            }
        }
        Pass::Complete
    }

    /// `takers` are the members with room.
    fn dispatch_to_member(
        &mut self,
        group: &mut Group,
        waiting: Waiting,
        takers: &mut Vec<Member>,
    ) -> bool {
        if waiting.record.is_suspect() {
            return self.dispatch_suspect(group, waiting, takers);
        }
        let first = match group.members.strategy {
            Strategy::Random => self.router.random() as u32 as usize,
            _ => group.turn,
        };
        let Some(message) = self.message_of(waiting) else {
            return false;
        };
        let mut turns = (0..takers.len()).map(|step| (first + step) % takers.len());
        let Some(at) = turns.find(|at| self.may_get(takers[*at], &message)) else {
            return false;
        };
        self.send_to_member(&group.filter, waiting, takers[at]);
        group.turn = at + 1;
        if self.backlog_room_of(takers[at], &group.filter) == 0 {
            takers.remove(at);
            group.turn = at;
        }
        true
    }

    fn dispatch_to_remote(
        &mut self,
        group: &mut Group,
        waiting: Waiting,
        gives_ahead: bool,
    ) -> bool {
        if !is_for_any_shard(group, waiting.record.declines) {
            return false;
        }
        let remotes = group.remotes.all();
        let mut turns = (0..remotes.len()).map(|step| (group.remote_turn + step) % remotes.len());
        let Some(at) = turns.find(|at| remotes[*at].wants_message(gives_ahead)) else {
            return false;
        };
        group.remote_turn = at + 1;
        // a shard that has asked for the message begins a new round
        let declines = 0;
        self.send_to_remote(group, waiting, (at, declines));
        true
    }

    /// Passes a message that no connected member of this shard may read on to the next shard, or after a full round to the
    /// declined ones. Returns false if it stays.
    fn pass_on_unreadable(&mut self, group: &mut Group, waiting: Waiting) -> bool {
        let (online, message) = (&group.members.online, self.message_of(waiting));
        if online.is_empty()
            || message.is_none_or(|message| online.iter().any(|each| self.may_get(*each, &message)))
            || !self.knows_online_members(group)
        {
            return false;
        }
        let remotes = group.remotes.all();
        let others = || (0..remotes.len()).filter(|at| remotes[*at].report().online > 0);
        let next = others().find(|at| remotes[*at].id() > self.groups.id());
        let declines = waiting.record.declines;
        match next.or_else(|| others().next()) {
            Some(next) if usize::from(declines) < others().count() && declines < DECLINES_MAX => {
                let remote = &remotes[next];
                if !remote.has_room_on_the_way() || remote.uncovered_len() >= DECLINED_UNCOVERED_MAX
                {
                    return false;
                }
                self.send_to_remote(group, waiting, (next, declines + 1));
            }
            _ => self.move_to_declined(group, waiting),
        }
        true
    }
}

/// A message that another shard has declined stays with the members that it has come to, or it would be asked for and declined
/// again and again.
pub(super) fn is_for_any_shard(group: &Group, declines: u8) -> bool {
    declines == 0 || group.members.online.is_empty()
}
