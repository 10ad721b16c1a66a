// SPDX-License-Identifier: Apache-2.0
//! Creates, fills and ends the segments of a backlog.

use std::sync::Arc;

use corqtt_codec::{QoS, SHARE_PREFIX, TopicFilter, Version};
use corqtt_port::claims::{Claim, ToCluster};
use corqtt_port::store::NAMES_BYTES_MAX;
use corqtt_session::{DropReason, Frame, Grant, Outgoing, Session};
use corqtt_topics::Subscription;
use smallvec::SmallVec;

use crate::groups::buckets::is_ordered;
use crate::groups::group::Group;
use crate::groups::home::Job;
use crate::groups::job::JobRecord;
use crate::groups::segments::{DECLARED_MARK, Kind, Segment};
use crate::routed::Routed;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// An empty segment ends after this long.
const IDLE_MS: u64 = 10_000;
/// A claim of a segment's id is repeated after this long.
pub(super) const CLAIM_MS: u64 = 1000;
/// That of each segment.
pub(super) const SUBSCRIPTION: Subscription = Subscription::new(QoS::ExactlyOnce);

impl Shard {
    /// Whether messages of the group wait on this shard, apart from those that are not served.
    pub(super) fn has_waiting(&self, filter: &str) -> bool {
        let group = self.groups.get(filter);
        group.is_some_and(|group| self.count_waiting(group, Kind::is_served) > 0)
    }

    pub(super) fn count_waiting(&self, group: &Group, counts: impl Fn(Kind) -> bool) -> usize {
        let segments = group.segments.all().iter();
        segments
            .filter(|segment| counts(segment.kind))
            .map(|segment| self.sessions[segment.session].session.queue_len())
            .sum()
    }

    /// Adds a message to a segment of the `place`: a kind, and whether it has to be persistent.
    #[inline(never)]
    pub(super) fn enqueue(
        &mut self,
        filter: &str,
        place: (Kind, bool),
        record: JobRecord,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) {
        let mut group = self.groups.take(filter);
        let at = self.segment_for(&mut group, place);
        self.append_to_segment(&mut group, at, record, outgoing, routed);
        self.groups.put(group);
    }

    /// As [`Self::enqueue`], for the segment with this index. Returns that segment, unless the message was dropped or refused.
    pub(super) fn append_to_segment(
        &mut self,
        group: &mut Group,
        at: usize,
        record: JobRecord,
        outgoing: &mut Outgoing<'_>,
        routed: &mut Routed,
    ) -> Option<SessionSlot> {
        let segment = &mut group.segments.all_mut()[at];
        let (session, kind) = (segment.session, segment.kind);
        let state = &self.sessions[session].session;
        let last_seq = state.last_seq();
        if state.queue_len() == 0 {
            segment.oldest_secs = Some(record.arrived_secs).filter(|secs| *secs > 0);
        }
        segment.used_ms = self.now.mono_ms;
        let grant = Grant {
            qos: QoS::ExactlyOnce,
            retain: false,
            ids: &record.words(),
            group: Some(&group.filter),
        };
        if !kind.is_served() || kind == Kind::Inherited && record.declines > 0 {
            // no member may ever take these, so they get no allowance, and a queue that drops may drop them
            let mut frame = Frame::default();
            let mut limited = Outgoing::new(*outgoing.message(), &mut frame);
            limited.set_acknowledged();
            limited.set_id(outgoing.id());
            self.deliver(session.key(), &mut limited, grant, routed);
        } else {
            self.deliver(session.key(), outgoing, grant, routed);
        }
        (self.sessions[session].session.last_seq() > last_seq).then_some(session)
    }

    /// The index of the segment that takes messages for the `place`, which is created if there is none.
    pub(super) fn segment_for(&mut self, group: &mut Group, place: (Kind, bool)) -> usize {
        let (kind, is_persistent) = place;
        // in an ordered group, another node's segment may have later jobs
        let needs_own = matches!(kind, Kind::Head | Kind::Pending)
            || kind == Kind::Main && is_ordered(group.members.strategy);
        let takes = |segment: &Segment| {
            let state = &self.sessions[segment.session].session;
            segment.kind == kind
                && (segment.is_own || !needs_own)
                && (state.is_persistent() || !is_persistent)
                && !self.hand_overs.is_moving(segment.session)
        };
        match group.segments.all().iter().rposition(takes) {
            Some(at) => at,
            None => self.create_segment(group, place, self.now.wall_ms),
        }
    }

    /// A home must be created on the shard of its id, and in a cluster after its claim.
    #[cold]
    pub(super) fn create_segment(
        &mut self,
        group: &mut Group,
        place: (Kind, bool),
        stamp: u64,
    ) -> usize {
        let client_id = self.draw_id(|random| place.0.segment_id(&group.filter, stamp, random));
        self.add_segment(group, client_id, place, true)
    }

    /// An id that belongs to this shard.
    pub(crate) fn draw_id(&mut self, id_of: impl Fn(u64) -> String) -> Arc<str> {
        loop {
            let id = id_of(self.router.random());
            if self.shard_of(&id) == u64::from(self.me.0) {
                return id.into();
            }
        }
    }

    pub(super) fn add_segment(
        &mut self,
        group: &mut Group,
        client_id: Arc<str>,
        (kind, is_persistent): (Kind, bool),
        is_own: bool,
    ) -> usize {
        let expiry_secs = if is_persistent { u32::MAX } else { 0 };
        let mark = (is_persistent && self.is_or_was_declared(group)).then_some(DECLARED_MARK);
        let mut state = Session::restored(&client_id, mark, Version::V5, expiry_secs);
        if is_own && kind <= Kind::Front {
            state.pin_queue();
        }
        state.set_served(true);
        let session = self.sessions.add(state);
        self.groups.add_segment(session, group.filter.clone());
        self.declare(session, is_persistent, false);
        let fits = client_id.len() + group.filter.len() <= NAMES_BYTES_MAX;
        if is_persistent && fits && self.persistence.has_store() {
            self.make_durable(session);
            self.store_terms(session, Version::V5, expiry_secs, true);
        }
        if let Ok(filter) = TopicFilter::parse_qualified(&group.filter) {
            self.router.subscribe(session, filter, SUBSCRIPTION);
            self.record_subscription(session, filter, SUBSCRIPTION, false);
        }
        self.spread_interest();
        self.join_tenant(session, None);
        let is_claimed = is_persistent && self.cluster.is_on() && kind != Kind::Home;
        if is_persistent {
            self.declare_held(session);
        }
        if is_claimed {
            self.claim_without_client(&client_id);
        }
        group.segments.insert(Segment {
            session,
            client_id,
            kind,
            is_own,
            is_parked: false,
            oldest_secs: None,
            used_ms: self.now.mono_ms,
            kept_ms: None,
            claimed_ms: is_claimed.then_some(self.now.mono_ms),
        })
    }

    /// Asks the cluster for the row of a segment or a spool. The claim has no connection, so a grant only gives the session its number.
    pub(crate) fn claim_without_client(&self, client_id: &Arc<str>) {
        self.cluster.send(ToCluster::Claim(Claim {
            shard: self.me,
            connection: ConnectionSlot::NONE.key(0),
            client_id: client_id.clone(),
            username: None,
            is_reserved: false,
            clean_start: false,
            expiry_secs: u32::MAX,
        }));
    }

    /// The subscriptions that are no client's. A parked segment has none to its group, and a home gets one to its address.
    pub(crate) fn count_segment_subscriptions(&self) -> usize {
        let segments = self.groups.iter().flat_map(|group| group.segments.all());
        let topics = self.router.topics();
        segments
            .map(|segment| topics.subscriptions(segment.session.key()).count())
            .sum()
    }

    /// Whether the cluster has yet to learn of a segment, which a node that leaves must hand over too.
    pub(crate) fn has_unclaimed_segment(&self) -> bool {
        let mut segments = self.groups.iter().flat_map(|group| group.segments.all());
        segments.any(|segment| segment.claimed_ms.is_some())
    }

    /// Looks at a session that was restored or has moved here with its subscriptions, which may be a segment or a member.
    pub(crate) fn attach_restored_to_groups(&mut self, session: SessionSlot) {
        if !self.router.topics().is_member(session.key()) {
            return;
        }
        let entry = &mut self.sessions[session];
        let Some(kind) = Kind::of_id(entry.session.client_id()) else {
            // the client may still acknowledge messages that have returned, whose packet ids were not stored
            let elsewhere = self.router.random() as u16;
            return entry.session.go_on_with_packet_id(elsewhere);
        };
        let mut subscriptions = self.router.topics().subscriptions(session.key());
        let Some((filter, _)) = subscriptions.find(|(filter, _)| filter.starts_with(SHARE_PREFIX))
        else {
            return;
        };
        let mut group = self.groups.take(filter);
        self.groups.add_segment(session, group.filter.clone());
        group.segments.insert(Segment {
            session,
            client_id: entry.client_id(),
            kind,
            is_own: false,
            is_parked: false,
            oldest_secs: None,
            used_ms: self.now.mono_ms,
            kept_ms: None,
            claimed_ms: None,
        });
        group.is_stale = true;
        self.groups.put(group);
    }

    /// Takes a session that ends or has moved out of its backlog, if it is a segment.
    pub(crate) fn detach_segment(&mut self, session: SessionSlot) {
        if let Some(filter) = self.groups.filter_of(session).cloned() {
            let mut group = self.groups.take(&filter);
            group.segments.remove(session);
            self.groups.remove_segment(session);
            self.groups.put(group);
        }
    }

    /// Drops and counts the messages of a segment that is about to end, which would otherwise go back to their group.
    pub(crate) fn empty_segment(&mut self, session: SessionSlot, reason: DropReason) -> u64 {
        let state = &mut self.sessions[session].session;
        let count = state.queue_len() as u64;
        state.take_range();
        for unsent in state.into_unsent() {
            self.receipt_done(unsent.receipt);
        }
        self.metrics.drops_mut().add(reason, count);
        count
    }

    /// Ends a segment of a group that is being served. Returns the number of its messages, which are dropped.
    pub(super) fn end_segment(&mut self, group: &mut Group, session: SessionSlot) -> u64 {
        group.segments.remove(session);
        self.groups.remove_segment(session);
        let dropped = self.empty_segment(session, DropReason::GroupDeserted);
        self.end_session(session);
        dropped
    }

    /// At shutdown, gives the messages that no store keeps to the members' own queues, here and on other nodes.
    pub(crate) fn dissolve_unstored_segments(&mut self) {
        let segments = self.groups.iter().flat_map(|group| group.segments.all());
        for session in Vec::from_iter(segments.map(|segment| segment.session)) {
            if !self.sessions[session].session.is_durable() && !self.hand_overs.is_moving(session) {
                self.end_session(session);
            }
        }
    }

    /// A page of a session's queue has come, which may be a segment's.
    pub(crate) fn handle_segment_page(&mut self, session: SessionSlot) {
        if let Some(filter) = self.groups.filter_of(session).cloned() {
            let mut group = self.groups.take(&filter);
            for segment in group.segments.all_mut() {
                self.update_oldest_arrival(segment);
            }
            self.groups.put(group);
        }
    }

    fn update_oldest_arrival(&self, segment: &mut Segment) {
        let state = &self.sessions[segment.session].session;
        let first = state
            .peek(0)
            .map(|first| Job::of_entry(first.message, first.ids));
        segment.oldest_secs = match first.map(|job| job.record.arrived_secs) {
            Some(secs @ 1..) => Some(secs),
            Some(0) => {
                (segment.oldest_secs).or_else(|| Some(JobRecord::new(self.now).arrived_secs))
            }
            None => segment.oldest_secs.filter(|_| state.queue_len() > 0),
        };
    }

    /// For how long a segment's oldest message has waited, as far as that is known; `None` if it has none.
    pub(crate) fn waited_secs(&self, segment: &Segment) -> Option<u32> {
        let now_secs = JobRecord::new(self.now).arrived_secs;
        (self.sessions[segment.session].session.queue_len() > 0)
            .then(|| now_secs.saturating_sub(segment.oldest_secs.unwrap_or(now_secs)))
    }

    /// Stores what has left the segments, pages them, repeats their claims, and ends idle ones. The home stays, and
    /// one persistent segment of each `kept` kind. Returns when that is due again.
    pub(super) fn tend_segments(&mut self, group: &mut Group, kept: &[Kind]) -> Option<u64> {
        let now_ms = self.now.mono_ms;
        let mut session_for = |kind: &Kind| {
            let at = self.segment_for(group, (*kind, true));
            group.segments.all()[at].session
        };
        let kept = SmallVec::<_, 2>::from_iter(kept.iter().map(&mut session_for));
        let has_takers = group.members.online_total() > 0;
        let (mut idle, mut due_ms) = (Vec::new(), None::<u64>);
        let mut due_by = |at_ms: u64| due_ms = Some(due_ms.map_or(at_ms, |ms| ms.min(at_ms)));
        for segment in group.segments.all_mut() {
            let session = segment.session;
            segment.claimed_ms =
                (segment.claimed_ms).filter(|_| self.sessions[session].number == 0);
            if self.hand_overs.is_moving(session) {
                due_by(now_ms + CLAIM_MS);
                continue;
            }
            if let Some(claimed_ms) = &mut segment.claimed_ms {
                if *claimed_ms + CLAIM_MS <= now_ms {
                    *claimed_ms = now_ms;
                    self.claim_without_client(&segment.client_id);
                }
                due_by(*claimed_ms + CLAIM_MS);
            }
            self.update_oldest_arrival(segment);
            let state = &mut self.sessions[session].session;
            let is_empty = state.queue_len() == 0;
            // the first page is also read for the age of its messages
            let is_served = has_takers && segment.kind.is_served()
                || !is_empty && matches!(segment.kind, Kind::Pending | Kind::Refused)
                || !is_empty && segment.oldest_secs.is_none();
            if state.is_served() != is_served {
                state.set_served(is_served);
                self.page_all_out(session);
            }
            self.record_changes(session);
            self.ask_for_page(session);
            let idle_ms = segment.used_ms.max(*segment.kept_ms.get_or_insert(now_ms)) + IDLE_MS;
            if !is_empty || self.groups.lent_count(session) > 0 {
                segment.used_ms = now_ms;
            } else if kept.contains(&session) || segment.kind == Kind::Home {
                segment.kept_ms = None;
            } else if idle_ms > now_ms {
                due_by(idle_ms);
            } else if self.may_change_backlog() {
                idle.push(session);
            } else {
                due_by(now_ms + CLAIM_MS);
            }
        }
        for session in idle {
            self.end_segment(group, session);
        }
        due_ms
    }

    /// Whether the routes are complete, and no other node may have adopted this node's segments.
    pub(super) fn may_change_backlog(&self) -> bool {
        self.lifecycle.is_open() && self.fence.is_current()
    }
}
