// SPDX-License-Identifier: Apache-2.0
//! Describes a shard's part of the shared groups, one bounded step at a time.

use std::borrow::Cow;
use std::sync::Arc;

use corqtt_codec::{Message, QoS, namespace};
use corqtt_port::inspect::Scanned;
use corqtt_session::Window;
use corqtt_topics::{GroupView, Subscription};

use crate::groups::home::Job;
use crate::groups::job::JobRecord;
use crate::groups::segments::{Kind, Segment};
use crate::observe::group_report::{GroupPart, GroupSelection, MemberReport, SegmentReport};
use crate::observe::listing::{COPY_COST, Cost};
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// In [`GroupSelection::All`], the groups that are in no route have the places from this one on.
const FIRST_UNROUTED: u32 = 1 << 31;

impl Shard {
    /// The cursor's low half is the place of a group in the selection. Its high half counts that group's members that are done.
    pub(super) fn scan_groups(
        &self,
        selection: &GroupSelection,
        from: u64,
        cost: &mut Cost,
    ) -> Scanned<GroupPart> {
        let (first, mut position) = (from as u32, (from >> 32) as u32);
        let lists_members = matches!(selection, GroupSelection::Members(_));
        let (mut rows, mut next) = (Vec::new(), None);
        'groups: for (place, filter) in self.select_groups(selection, first) {
            let skipped = std::mem::take(&mut position) * u32::from(place == first);
            if cost.is_spent() {
                next = Some(place.into());
                break;
            }
            cost.add(1, 0);
            let Some(filter) = filter else { continue };
            let mut part = self.begin_group_part(filter, skipped == 0, cost);
            let Some(view) = self.router.topics().group(filter) else {
                rows.push(part);
                continue;
            };
            for at in skipped..view.member_count() {
                if cost.is_spent() && at > skipped {
                    next = Some(u64::from(at) << 32 | u64::from(place));
                    rows.push(part);
                    break 'groups;
                }
                let (client, subscription) = view.member(at);
                let session = SessionSlot::of(client);
                if !self.groups.is_segment(session) {
                    self.add_member_to_report(
                        &mut part,
                        (session, subscription),
                        lists_members,
                        cost,
                    );
                }
            }
            rows.push(part);
        }
        Scanned {
            matched: rows.len() as u64,
            rows,
            next,
        }
    }

    /// The places of a selection from `first` on, each with its group's filter if that is to be described.
    fn select_groups<'a>(
        &'a self,
        selection: &'a GroupSelection,
        first: u32,
    ) -> Box<dyn Iterator<Item = (u32, Option<&'a Arc<str>>)> + 'a> {
        let topics = self.router.topics();
        let parked = move |filter: &str| {
            let group = self.groups.get(filter)?;
            group.segments.has_parked().then_some(&group.filter)
        };
        let known = move |filter: &str| {
            topics
                .group(filter)
                .map(GroupView::filter)
                .or_else(|| parked(filter))
        };
        let filters: Box<dyn Iterator<Item = _>> = match selection {
            GroupSelection::All => {
                let routed = topics.groups_from(first).map(move |(slot, view)| {
                    let is_wanted = self.me.0 == 0
                        || view.member_count() > 0
                        || parked(view.filter()).is_some();
                    (slot, is_wanted.then_some(view.filter()))
                });
                let unrouted = (FIRST_UNROUTED..).zip(self.groups.iter());
                let unrouted = unrouted
                    .skip(first.saturating_sub(FIRST_UNROUTED) as usize)
                    .map(move |(place, group)| {
                        (
                            place,
                            parked(&group.filter).filter(|filter| topics.group(filter).is_none()),
                        )
                    });
                return Box::new(routed.chain(unrouted));
            }
            GroupSelection::WithSegments => {
                let groups = self.groups.iter().skip(first as usize);
                Box::new(
                    groups.map(|group| (!group.segments.all().is_empty()).then_some(&group.filter)),
                )
            }
            GroupSelection::Named(filters) => {
                let rest = filters.iter().skip(first as usize);
                Box::new(rest.map(move |filter| known(filter)))
            }
            GroupSelection::Members(filter) => Box::new(std::iter::once(known(filter))),
        };
        Box::new((first..).zip(filters))
    }

    fn begin_group_part(&self, filter: &Arc<str>, is_first: bool, cost: &mut Cost) -> GroupPart {
        let view = self.router.topics().group(filter);
        let group = self.groups.get(filter).filter(|_| is_first);
        let has_declined_key = group.is_some_and(|group| group.has_declined_key());
        let segments = group.iter().flat_map(|group| group.segments.all());
        let segments = Vec::from_iter(
            segments.map(|segment| self.describe_segment(segment, has_declined_key)),
        );
        cost.add((1 + segments.len()) * COPY_COST, filter.len());
        GroupPart {
            filter: filter.clone(),
            // a group without a route has only parked segments
            is_persistent: view.is_none_or(GroupView::is_persistent),
            is_online: view.is_some_and(GroupView::is_online),
            ack_timeout_secs: self.config.mqtt.groups.ack_timeout_of(filter).as_secs(),
            segments,
            member_count: 0,
            online_count: 0,
            held: 0,
            done_per_sec: 0.0,
            longest_hold: None,
            holding_long: 0,
            excluded: 0,
            members: Vec::new(),
        }
    }

    fn describe_segment(&self, segment: &Segment, has_declined_key: bool) -> SegmentReport {
        let state = &self.sessions[segment.session].session;
        // an ordered group keeps a declined job in its place, which is before the home
        let mut jobs = (0..).map_while(|position| state.peek(position));
        let holds_key = has_declined_key
            && segment.kind < Kind::Home
            && jobs.any(|job| JobRecord::of_entry(job.ids).declines > 0);
        let taken_ms = self.groups.taken_ms(segment.session);
        SegmentReport {
            client_id: segment.client_id.clone(),
            is_declined: segment.kind == Kind::Declined || holds_key,
            messages: state.queue_len() as u64,
            bytes: state.queue_bytes() as u64,
            age_secs: self.waited_secs(segment).unwrap_or(0).into(),
            taken_secs_ago: taken_ms.map(|at_ms| self.now.mono_ms.saturating_sub(at_ms) / 1000),
        }
    }

    fn add_member_to_report(
        &self,
        part: &mut GroupPart,
        (session, subscription): (SessionSlot, Subscription),
        is_listed: bool,
        cost: &mut Cost,
    ) {
        let (state, now_ms) = (&self.sessions[session].session, self.now.mono_ms);
        let window = state.window(&part.filter);
        let held = window.map_or(0, Window::held);
        let done_per_sec = window.map_or(0.0, |window| window.done_per_sec(now_ms));
        cost.add(2, part.filter.len());
        part.member_count += 1;
        part.online_count += u64::from(state.is_connected());
        part.held += u64::from(held);
        part.done_per_sec += done_per_sec;
        let client_id = namespace::split_id(state.client_id()).1;
        let held_secs = self
            .oldest_job(session, &part.filter)
            .map_or(0, |job| job.0);
        let holds_long = held_secs >= self.config.mqtt.groups.long_hold_secs(&part.filter).0;
        let is_excluded = state.is_connected()
            && subscription.qos == QoS::AtMostOnce
            && self.needs_acknowledgements(&part.filter);
        part.holding_long += u64::from(holds_long);
        part.excluded += u64::from(is_excluded);
        if held_secs > part.longest_hold.as_ref().map_or(0, |hold| hold.0) {
            part.longest_hold = Some((held_secs, client_id.into()));
        }
        if is_listed {
            let fixed = self.config.mqtt.groups.window(&part.filter).map(u32::from);
            let size = fixed.or_else(|| Some(window?.size(now_ms)));
            let size_max = state.inflight_max(self.limits.session()).into();
            let takes = state.is_connected() && subscription.qos > QoS::AtMostOnce;
            cost.add(COPY_COST, state.client_id().len());
            part.members.push(MemberReport {
                client_id: client_id.into(),
                is_online: state.is_connected(),
                is_persistent: state.is_persistent(),
                qos: subscription.qos,
                held,
                held_secs,
                holds_long,
                is_excluded,
                window: size.filter(|_| takes).map(|size| size.min(size_max)),
                done: window.map_or(0, Window::done),
                done_per_sec,
            });
        }
    }

    /// What operators know a session's queue by: its client id, or for a segment its group's filter in the form of one.
    pub(crate) fn queue_name(&self, session: SessionSlot) -> Cow<'_, str> {
        let Some(filter) = self.groups.filter_of(session) else {
            return self.sessions[session].session.client_id().into();
        };
        match namespace::of_subject(filter) {
            Some(own) => namespace::qualify_id(own, &namespace::written(Some(own), filter)).into(),
            None => namespace::written(None, filter),
        }
    }

    /// The subscribers of a filter that are no clients.
    pub(super) fn count_segments(&self, filter: &str) -> u64 {
        let group = self.groups.get(filter);
        group.map_or(0, |group| group.segments.count_subscribed() as u64)
    }
}

impl SegmentReport {
    /// The topic of a message in a segment's queue with these subscription identifiers, and when it joined its group (Unix
    /// time), if that is known.
    #[must_use]
    pub fn topic_and_arrival<'a>(message: &'a Message, ids: &[u32]) -> (&'a str, Option<u64>) {
        let Job { message, record } = Job::of_entry(message.as_ref(), ids);
        let arrived_secs = Some(record.arrived_secs.into()).filter(|secs| *secs > 0);
        (message.topic.as_str(), arrived_secs)
    }
}
