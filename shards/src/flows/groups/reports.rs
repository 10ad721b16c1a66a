// SPDX-License-Identifier: Apache-2.0
//! Tells the other shards of a group what waits here and what this shard wants, and takes their reports.

use corqtt_codec::Message;
use corqtt_topics::{ShardId, StreamSet};

use super::dispatch::{Pass, is_for_any_shard};
use crate::groups::buckets::is_ordered;
use crate::groups::group::{Group, Member};
use crate::groups::job::JobRecord;
use crate::groups::report::{Demand, Envelope, Report};
use crate::groups::segments::Kind;
use crate::shard::Shard;

const BROADCAST_MS: u64 = 1000;
/// The least time between two reports, and how many members add a millisecond to that.
const PAUSE_MS: u64 = 2;
const MEMBERS_PER_MS: usize = 200;
/// A shard stays in touch for this long after a message has passed its segments.
const ACTIVE_MS: u64 = 3000;
/// After this long, the reports so far are taken for all.
const PATIENCE_MS: u64 = 1000;
/// A shard with messages of its own asks for those of another only if they have waited this much longer, or if they are no
/// younger and that shard's [lag](Report::lag) is higher by this much.
const OLDER_SECS: u32 = 2;
const LAG_STEPS: u8 = 2;
/// The most messages that a shard asks for ahead, and the most bytes in its head segments.
const AHEAD_MAX: u32 = 8192;
const HEAD_BYTES_MAX: usize = 4 << 20;

impl Shard {
    /// Whether the reports cover the connected members on all reachable shards, or have failed to for too long.
    pub(super) fn knows_online_members(&self, group: &mut Group) -> bool {
        let reachable = self.reachable();
        let is_complete = group.members.remotes.iter().all(|(stream, online, _)| {
            !reachable.contains(*stream)
                || group.remotes.sum(*stream, |report| report.online) == *online
        });
        let (since_ms, now_ms) = (&mut group.times.incomplete_ms, self.now.mono_ms);
        if is_complete {
            *since_ms = None;
        }
        is_complete || *since_ms.get_or_insert(now_ms) + PATIENCE_MS <= now_ms
    }

    /// Whether this shard needs the others' reports.
    pub(super) fn asks_for_reports(&self, group: &Group) -> bool {
        let (members, segments) = (&group.members, group.segments.all());
        let has_takers = members.online_total() > 0;
        let is_active = has_takers
            && segments.iter().any(|segment| {
                segment.kind.is_served() && segment.used_ms + ACTIVE_MS > self.now.mono_ms
            });
        let may_be_memberless = (group.segments.count_subscribed() > 0
            || group.segments.has_parked() && !members.remotes.is_empty())
            && !self.is_wanted(group);
        // members at QoS 0 have to know of all others
        let has_unsure_members = !members.online.is_empty()
            && !members.acknowledges
            && group.remotes.any(|report| report.waited_secs.is_some());
        // a home is founded only for members
        let needs_home = group.times.homeless_ms.is_some() && !has_takers && !members.has_others;
        self.groups.is_on() && (is_active || may_be_memberless || has_unsure_members || needs_home)
    }

    /// Sends what the other shards do not know yet. Returns the time at which it may, if that is later.
    pub(super) fn send_reports(&mut self, group: &mut Group, pass: Pass) -> Option<u64> {
        let now_ms = self.now.mono_ms;
        let last_ms = group.times.broadcast_ms;
        let mut streams = StreamSet::EMPTY;
        if last_ms.is_none_or(|at_ms| at_ms + BROADCAST_MS <= now_ms)
            && self.asks_for_reports(group)
        {
            streams = group.members.remotes.iter().map(|each| each.0).collect();
            streams &= self.reachable() - StreamSet::of(self.me);
        }
        if streams.is_empty() && group.remotes.all().is_empty() {
            return None;
        }
        if now_ms < group.times.next_report_ms {
            return Some(group.times.next_report_ms);
        }
        let takers = self.takers_of(group);
        let (report, demand) = self.make_report(group, &takers, pass);
        let mut envelope = Envelope {
            group: group.filter.to_string(),
            sender: self.groups.id(),
            sender_shard: self.me.0,
            peer_stream: None,
            report,
            to: None,
        };
        if !streams.is_empty() {
            group.times.broadcast_ms = Some(now_ms);
            self.send_unrouted(streams, &envelope.encode());
        }
        for remote in group.remotes.all_mut() {
            let asks = group.source == Some(remote.id());
            let demand = Demand {
                arrived: remote.arrived(),
                ..if asks {
                    demand.clone()
                } else {
                    Demand::default()
                }
            };
            if remote.mark_reported(&envelope.report, &demand) {
                envelope.to = Some((remote.shard(), demand));
                self.send_unrouted(StreamSet::of(remote.stream()), &envelope.encode());
            }
        }
        group.times.next_report_ms = now_ms + PAUSE_MS + (takers.len() / MEMBERS_PER_MS) as u64;
        None
    }

    pub(super) fn send_unrouted(&mut self, streams: StreamSet, message: &Message) {
        for stream in streams {
            self.outbound.make_room(stream, false);
            self.outbound[stream].push_unrouted(self.me, &message.as_ref());
            self.budget.spend(1);
        }
    }

    fn make_report(
        &mut self,
        group: &mut Group,
        takers: &[Member],
        pass: Pass,
    ) -> (Report, Demand) {
        let members = &group.members;
        // a head segment has the oldest messages of other shards, which would otherwise be asked for again
        let head_is_stuck = self.lag_of(group, takers, |kind| kind == Kind::Head) >= LAG_STEPS;
        let waited_secs = self.longest_wait_secs(group, |kind| kind != Kind::Head || head_is_stuck);
        let report = Report {
            segments: group.segments.count_subscribed() as u32,
            members: members.count,
            online: members.online.len() as u32,
            acknowledges: members.acknowledges,
            is_declared: self.groups.is_declared(&group.filter),
            was_declared: self.has_marked_segment(group),
            waited_secs: waited_secs.or_else(|| self.longest_wait_secs(group, |_| true).map(|_| 0)),
            lag: self.lag_of(group, takers, Kind::is_served),
            ..Report::default()
        };
        let demand = match is_ordered(members.strategy) {
            true => Demand::default(),
            false => self.make_demand(group, takers, pass, report.lag),
        };
        // a shard that is about to go asks for nothing
        let stays = !self.lifecycle.is_draining() && !self.cluster.redirects().is_leaving();
        let segments = group.segments.all().iter();
        let heads = segments.filter(|segment| segment.kind == Kind::Head);
        let bytes = heads.map(|head| self.sessions[head.session].session.queue_bytes());
        match stays && bytes.sum::<usize>() < HEAD_BYTES_MAX {
            true => (report, demand),
            false => (report, Demand::default()),
        }
    }

    /// See [`Report::lag`]; for the segments of some kinds.
    fn lag_of(&self, group: &Group, takers: &[Member], counts: impl Fn(Kind) -> bool) -> u8 {
        let per_sec = |member: &Member| 2 * self.prefetch_of(*member, &group.filter) as usize;
        match (
            self.count_waiting(group, counts),
            takers.iter().map(per_sec).sum::<usize>(),
        ) {
            (0, _) => 0,
            (_, 0) => usize::BITS as u8,
            (waiting, per_sec) => (usize::BITS - (waiting / per_sec).leading_zeros()) as u8,
        }
    }

    /// The longest wait of a message that another shard could get, in the segments of some kinds.
    fn longest_wait_secs(&self, group: &Group, counts: impl Fn(Kind) -> bool) -> Option<u32> {
        let served = self.segments_to_serve(group);
        let segments = group.segments.all().iter().filter(|segment| {
            let first = self.sessions[segment.session].session.peek(0);
            counts(segment.kind)
                && served.contains(&(segment.session, segment.kind))
                && first.is_none_or(|first| {
                    is_for_any_shard(group, JobRecord::of_entry(first.ids).declines)
                })
        });
        segments.filter_map(|each| self.waited_secs(each)).max()
    }

    /// Chooses the shard to ask in a group that keeps no order, and says what is wanted from it.
    fn make_demand(&mut self, group: &mut Group, takers: &[Member], pass: Pass, lag: u8) -> Demand {
        let own_secs = self.longest_wait_secs(group, |kind| kind != Kind::Head);
        let oldest = group.remotes.all().iter().filter_map(|remote| {
            let is_near = !self.config.is_node(remote.stream());
            let is_asked = group.source == Some(remote.id());
            let secs = remote.report().waited_secs?;
            // the times are whole seconds, and up to a second old
            let lags = |own_secs| secs + 1 >= own_secs && remote.report().lag >= lag + LAG_STEPS;
            let is_older = own_secs.is_none_or(|own| secs >= own + OLDER_SECS || lags(own));
            Some((is_older, secs, is_asked, is_near, remote.id()))
        });
        let oldest = oldest.max();
        // while nothing waits anywhere the last source is kept, since it is the likeliest to have more
        group.source = oldest.map(|oldest| oldest.4).or(group.source);
        let (mut room, mut ahead) = (0, 0);
        for member in takers {
            room += self.backlog_room_of(*member, &group.filter) as u32;
            ahead += self.prefetch_of(*member, &group.filter);
        }
        if pass != Pass::Complete {
            room = 0;
        }
        if !oldest.map_or_else(|| own_secs.is_none(), |oldest| oldest.0)
            || self.persistence.is_full()
            || self.limits.is_memory_full()
        {
            ahead = 0;
        }
        let at_hand = self.count_waiting(group, |kind| kind == Kind::Head) as u32;
        Demand {
            now: room.saturating_sub(at_hand),
            ahead: ahead.min(AHEAD_MAX).saturating_sub(at_hand),
            ..Demand::default()
        }
    }

    /// Takes a report that has come on the stream `from`. That of a peer is passed on to the shards that it is for.
    pub(crate) fn handle_envelope(&mut self, from: ShardId, mut envelope: Envelope) {
        let filter = envelope.group.clone();
        let view = self.router.topics().group(&filter);
        let has_part = view.is_some_and(|view| view.member_count() > 0);
        let mut is_for_me = has_part || self.groups.get(&filter).is_some();
        if self.config.is_node(from) {
            let shards = match &envelope.to {
                Some((shard, _)) => StreamSet::of(ShardId(shard % self.config.shards)),
                None => {
                    let others = view.into_iter().flat_map(|view| view.remotes());
                    others.map(|each| each.0).chain([self.me]).collect()
                }
            };
            is_for_me &= shards.contains(self.me);
            envelope.peer_stream = Some(from.0);
            let others = (shards & self.config.local_shards()) - StreamSet::of(self.me);
            self.send_unrouted(others, &envelope.encode());
        }
        if !is_for_me || !self.groups.is_on() {
            return;
        }
        let stream = envelope.peer_stream.map_or(from, ShardId);
        let sender = (envelope.sender, stream, envelope.sender_shard);
        let news = (envelope.report, envelope.to.map(|(_, demand)| demand));
        let mut group = self.groups.take(&filter);
        let (me, now_ms) = (self.groups.id(), self.now.mono_ms);
        let was_upheld = group.remotes.any(Report::upholds_group);
        group.remotes.handle_report(me, sender, news, now_ms);
        // the routes may have lost the last member before this report, which leaves `Members::has_others` set
        group.is_stale |= was_upheld && !group.remotes.any(Report::upholds_group);
        self.groups.put(group);
    }
}
