// SPDX-License-Identifier: Apache-2.0
//! Gives waiting messages to the owners of their buckets, in a group that keeps the order of each key.

use corqtt_session::{LOOK_AHEAD_MESSAGES, Window};
use corqtt_topics::Strategy;

use super::dispatch::{Pass, is_for_any_shard};
use super::lend::{Reason, Waiting};
use crate::groups::buckets::{BucketSet, Candidate, bucket_of, is_ordered};
use crate::groups::group::{Group, Member};
use crate::groups::remotes::Remote;
use crate::groups::segments::{Kind, Tag};
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// The time within which a session's new node reports its buckets.
const MOVED_MS: u64 = 1000;

/// Where a candidate is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// The index of a member of this shard.
    Here(usize),
    /// The index of a remote, and of the candidate in its report.
    Remote(usize, usize),
}

/// The buckets of which each session of this shard, and each remote, has messages.
struct Holders {
    sessions: Vec<(SessionSlot, BucketSet)>,
    remotes: Vec<BucketSet>,
}

/// What one pass knows.
struct Plan {
    is_home: bool,
    /// The reports cover all connected members, so each shard that dispatches finds the same owners.
    is_complete: bool,
    members: Vec<Member>,
    /// Whether each of `members` has room.
    has_room: Vec<bool>,
    /// In the order of the candidates of [`Order::everywhere`](crate::groups::group::Order::everywhere).
    places: Vec<Place>,
    /// Made when it is first needed, which is after a change of members.
    holders: Option<Holders>,
}

impl Plan {
    fn has_any_room(&self, group: &Group) -> bool {
        self.places.iter().any(|place| match *place {
            Place::Here(at) => self.has_room[at],
            Place::Remote(remote, at) => group.remotes.all()[remote].has_credit(at),
        })
    }
}

impl Shard {
    pub(super) fn candidate_of(&self, member: Member, filter: &str) -> Candidate {
        let window = self.window_of(member.session, filter);
        Candidate {
            id: self.sessions[member.session].publisher,
            since_ms: window.map_or(u64::MAX, Window::since_ms),
        }
    }

    fn plan_dispatch(&mut self, group: &mut Group) -> Plan {
        let members = self.takers_of(group);
        let has_room = |member: &Member| self.backlog_room_of(*member, &group.filter) > 0;
        let has_room = Vec::from_iter(members.iter().map(has_room));
        let candidate = |member: &Member| self.candidate_of(*member, &group.filter);
        let mut candidates = Vec::from_iter(members.iter().map(candidate));
        let mut places = Vec::from_iter((0..members.len()).map(Place::Here));
        group.order.here.set_candidates(candidates.clone());
        for (index, remote) in group.remotes.all().iter().enumerate() {
            let theirs = &remote.report().candidates;
            candidates.extend(theirs);
            places.extend((0..theirs.len()).map(|at| Place::Remote(index, at)));
        }
        group.order.everywhere.set_candidates(candidates);
        Plan {
            is_home: self.home_of(&group.filter) == self.me,
            is_complete: self.knows_online_members(group),
            members,
            has_room,
            places,
            holders: None,
        }
    }

    pub(super) fn dispatch_in_order(&mut self, group: &mut Group) -> Pass {
        let pass = self.dispatch_segments_in_order(group);
        if pass == Pass::Complete && !group.remotes.all().iter().any(Remote::awaits_returns) {
            group.order.returning = BucketSet::default();
        }
        pass
    }

    fn dispatch_segments_in_order(&mut self, group: &mut Group) -> Pass {
        if group.order.moved_until_ms <= self.now.mono_ms {
            group.order.moved = BucketSet::default();
        }
        let segments = self.segments_to_serve(group);
        if segments.iter().all(|(_, kind)| *kind != Kind::Head) {
            group.order.left_at.clear();
        }
        if segments.is_empty() {
            return Pass::Complete;
        }
        let mut plan = self.plan_dispatch(group);
        let mut passed_over = BucketSet::default();
        let mut has_any_room = plan.has_any_room(group);
        for (segment, kind) in segments {
            // all of a head segment is in memory, and may have to go home
            let is_head = kind == Kind::Head;
            let mut position = 0;
            while is_head || has_any_room && position < LOOK_AHEAD_MESSAGES {
                let Some(waiting) = self.peek_dropping_stale(segment, position) else {
                    break;
                };
                let bucket = waiting.tag.bucket;
                if passed_over.contains(bucket) {
                    position += 1;
                } else if self.budget.is_spent() {
                    return Pass::Interrupted;
                } else if self.dispatch_to_owner(group, &mut plan, waiting, kind) {
                    has_any_room = plan.has_any_room(group);
                    if is_head && plan.is_home {
                        let last_seq = self.sessions[segment].session.last_seq();
                        group.order.left_at.insert(bucket, last_seq);
                    }
                } else {
                    passed_over.insert(bucket);
                    position += 1;
                }
            }
            // a later segment could overtake what was not looked at
            if position < self.sessions[segment].session.queue_len() {
                return Pass::Complete;
            }
        }
        Pass::Complete
    }

    /// Returns false if the message has to wait.
    fn dispatch_to_owner(
        &mut self,
        group: &mut Group,
        plan: &mut Plan,
        waiting: Waiting,
        kind: Kind,
    ) -> bool {
        let (strategy, bucket) = (group.members.strategy, waiting.tag.bucket);
        let is_sent_here = kind == Kind::Head && !plan.is_home;
        if is_sent_here && group.order.returning.contains(bucket) {
            return self.send_home(group, plan, waiting);
        }
        if is_sent_here || !is_for_any_shard(group, waiting.tag.declines) {
            let Some(owner) = group.order.here.owner(strategy, bucket) else {
                return is_sent_here && self.send_home(group, plan, waiting);
            };
            group.order.everywhere.doubt_exclusive();
            return self.dispatch_here(group, plan, waiting, owner, false);
        }
        // a former home has older messages
        let is_queued_elsewhere = plan.is_home
            && kind != Kind::Head
            && group.remotes.any(|report| report.queued.contains(bucket));
        let owner = group.order.everywhere.owner(strategy, bucket);
        let Some(owner) = owner.filter(|_| plan.is_complete && !is_queued_elsewhere) else {
            return false;
        };
        match plan.places[owner] {
            Place::Here(owner) => self.dispatch_here(group, plan, waiting, owner, true),
            Place::Remote(remote, candidate) => {
                let may_go = group.remotes.all()[remote].has_credit(candidate)
                    && (group.order.everywhere.is_exclusive(bucket)
                        || !self.is_held(group, plan, bucket, None, |other| other != remote));
                if may_go {
                    group.order.everywhere.set_exclusive(bucket);
                    let reason = Reason::Demand(Some(candidate));
                    self.send_to_remote(group, waiting, (remote, reason));
                }
                may_go
            }
        }
    }

    /// Sends a message to the member with the index `owner`, or if that may not read it to the next in rank. `is_everywhere`:
    /// the owner was chosen among all shards, so their messages of the bucket count too.
    fn dispatch_here(
        &mut self,
        group: &mut Group,
        plan: &mut Plan,
        waiting: Waiting,
        owner: usize,
        is_everywhere: bool,
    ) -> bool {
        let (strategy, bucket) = (group.members.strategy, waiting.tag.bucket);
        let may_read =
            |at: &usize| self.may_read(plan.members[*at].session, self.topic_of(waiting));
        let rank = |at: &usize| {
            let candidate = self.candidate_of(plan.members[*at], &group.filter);
            candidate.rank(strategy, bucket)
        };
        let next_in_rank = || (0..plan.members.len()).filter(may_read).max_by_key(rank);
        let Some(at) = Some(owner).filter(may_read).or_else(next_in_rank) else {
            return self.pass_on_unreadable(group, waiting);
        };
        let (member, has_room) = (plan.members[at], plan.has_room[at]);
        let is_known = at == owner && group.order.owners(is_everywhere).is_exclusive(bucket);
        // the session that a message has waited for here may have moved to another node since
        let mut is_held = || {
            group.remotes.any(|report| report.held.contains(bucket))
                || self.is_held(group, plan, bucket, Some(member), |_| is_everywhere)
        };
        if !has_room || !is_known && is_held() {
            return false;
        }
        self.send_to_member(&group.filter, waiting, member);
        plan.has_room[at] = self.room_of(member, &group.filter) > 0;
        if at == owner {
            group.order.owners(is_everywhere).set_exclusive(bucket);
        } else {
            group.order.here.doubt_exclusive();
            group.order.everywhere.doubt_exclusive();
            plan.holders = None;
        }
        true
    }

    /// Sends a message back to the home, once no session here has an earlier one of its bucket.
    fn send_home(&mut self, group: &mut Group, plan: &mut Plan, waiting: Waiting) -> bool {
        let mut remotes = group.remotes.all().iter();
        let home =
            remotes.position(|remote| remote.report().is_home && remote.has_room_on_the_way());
        let home = home.filter(|_| !self.is_held(group, plan, waiting.tag.bucket, None, |_| false));
        if let Some(home) = home {
            group.order.returning.insert(waiting.tag.bucket);
            self.send_to_remote(group, waiting, (home, Reason::Return));
        }
        home.is_some()
    }

    /// Whether a session of this shard other than `except`, or a remote whose index `counts`, has messages of the bucket.
    fn is_held(
        &self,
        group: &Group,
        plan: &mut Plan,
        bucket: u16,
        except: Option<Member>,
        counts: impl Fn(usize) -> bool,
    ) -> bool {
        let holders = plan.holders.get_or_insert_with(|| {
            let of_session = |session| {
                let mut buckets = BucketSet::default();
                self.add_inflight_buckets(group, session, &mut buckets);
                (session, buckets)
            };
            let of_remote = |remote: &Remote| {
                let mut buckets = remote.report().busy.clone();
                remote.add_uncovered(&mut buckets);
                buckets
            };
            Holders {
                sessions: group.members.holders().map(of_session).collect(),
                remotes: group.remotes.all().iter().map(of_remote).collect(),
            }
        });
        let except = except.map(|member| member.session);
        let (mut sessions, remotes) = (holders.sessions.iter(), holders.remotes.iter());
        group.order.moved.contains(bucket)
            || sessions.any(|(session, held)| Some(*session) != except && held.contains(bucket))
            || (remotes.enumerate()).any(|(at, held)| counts(at) && held.contains(bucket))
    }

    /// Adds the buckets of the group's messages that a session has in flight.
    pub(super) fn add_inflight_buckets(
        &self,
        group: &Group,
        session: SessionSlot,
        buckets: &mut BucketSet,
    ) {
        for (bucket, topic) in self.sessions[session].session.flights_of(&group.filter) {
            buckets.insert(known_bucket(group.members.strategy, bucket, topic));
        }
    }

    /// Notes the buckets that a session takes to another node.
    pub(crate) fn note_moved_buckets(&mut self, session: SessionSlot) {
        for filter in Vec::from_iter(self.sessions[session].session.groups().cloned()) {
            let strategy = self.groups.get(&filter).map(|group| group.members.strategy);
            if strategy.is_some_and(is_ordered) && self.holds_messages(session, &filter) {
                let mut group = self.groups.take(&filter);
                let mut moved = std::mem::take(&mut group.order.moved);
                self.add_inflight_buckets(&group, session, &mut moved);
                group.order.moved = moved;
                group.order.moved_until_ms = self.now.mono_ms + MOVED_MS;
                self.groups.put(group);
            }
        }
    }

    /// Adds the buckets of the messages in a segment; all, if only the store has some of those.
    pub(super) fn add_queued_buckets(&self, segment: SessionSlot, buckets: &mut BucketSet) {
        let state = &self.sessions[segment].session;
        if state.stored_range().is_some() {
            *buckets = BucketSet::all();
            return;
        }
        for peeked in (0..).map_while(|position| state.peek(position)) {
            buckets.insert(Tag::of_ids(peeked.ids).bucket);
        }
    }

    /// Moves the newest message of the head segment, which has come back, ahead of the later messages of its bucket.
    pub(super) fn place_returned(&mut self, group: &Group, head: SessionSlot, bucket: u16) {
        let Some(left_at) = group.order.left_at.get(&bucket) else {
            return;
        };
        let state = &mut self.sessions[head].session;
        let later = (0..)
            .map_while(|position| state.peek(position))
            .position(|each| each.seq <= *left_at && Tag::of_ids(each.ids).bucket == bucket);
        if let Some(position) = later {
            state.move_last_to(position);
        }
    }
}

/// The bucket of a message that a member has. A restart or a move loses the `noted` one, and with it a publisher's hash.
pub(super) fn known_bucket(strategy: Strategy, noted: Option<u16>, topic: Option<&str>) -> u16 {
    noted.unwrap_or_else(|| bucket_of(strategy, topic.unwrap_or_default(), 0))
}
