// SPDX-License-Identifier: Apache-2.0
//! Founds the home of an ordered group, and sends it the group's new jobs.

use std::sync::Arc;

use corqtt_codec::{Message, MessageId, MessageRef, TopicFilter};
use corqtt_port::routes::TRANSFER;
use corqtt_session::{DropReason, Frame, Outgoing};
use corqtt_topics::{Matches, Publisher, Strategy, StreamSet, scatter};

use super::admit::may_wait;
use super::dispatch::Pass;
use super::segments::{CLAIM_MS, SUBSCRIPTION};
use crate::flows::route::deliver::plain_grant;
use crate::groups::buckets::{bucket_of, is_ordered};
use crate::groups::group::Group;
use crate::groups::home::{Job, address_of, is_address, is_sole_copy, unwrap, wrap};
use crate::groups::job::JobRecord;
use crate::groups::segments::Kind;
use crate::groups::table::Sending;
use crate::routed::{Destination, Move, Routed};
use crate::shard::Shard;

/// A node leaves the claim of a home to the group's preferred node for this long, since a second claim would move the home.
const PREFERENCE_MS: u64 = 2000;
/// Pending jobs wait while the outbox to their home has this many bytes to send.
const UNSENT_BYTES_MAX: u64 = 4 << 20;

/// Founding.
impl Shard {
    pub(super) fn is_ordered_group(&self, filter: &str) -> bool {
        self.groups.has_ordered() && is_ordered(self.config.mqtt.groups.strategy_of(filter))
    }

    pub(super) fn has_route_to_home(&mut self, filter: &str) -> bool {
        let sending = self.find_home(filter);
        let has_route = !sending.matches.is_empty();
        self.groups.put_sending(sending);
        has_route
    }

    /// Whether an ordered group is in the routes without a home, and that would be on this shard if it were on this node.
    pub(super) fn lacks_home(&mut self, filter: &str) -> bool {
        self.is_ordered_group(filter)
            && (self.groups.is_declared(filter) || self.router.topics().group(filter).is_some())
            && self.shard_of(&Kind::home_id(filter)) == u64::from(self.me.0)
            && !self.has_route_to_home(filter)
    }

    /// Founds the home of a group that needs one, or gives the home its route. Returns whether that is not done yet.
    pub(super) fn found_home(&mut self, group: &mut Group) -> bool {
        if group.segments.home().is_some() {
            return self.route_home(group);
        }
        if !self.lacks_home(&group.filter) {
            group.times.homeless_ms = None;
            return false;
        }
        let now_ms = self.now.mono_ms;
        let since_ms = *group.times.homeless_ms.get_or_insert(now_ms);
        // segments alone would keep each other's group alive
        if !self.is_wanted(group) || !self.groups.is_on() || !self.may_keep_declared() {
            return true;
        }
        if !self.cluster.is_on() {
            self.segment_for(group, (Kind::Home, true));
            return self.route_home(group);
        }
        if (self.is_preferred_node(&group.filter) || since_ms + PREFERENCE_MS <= now_ms)
            && group
                .times
                .claimed_ms
                .is_none_or(|at_ms| at_ms + CLAIM_MS <= now_ms)
        {
            let id = Arc::from(Kind::home_id(&group.filter));
            group.times.claimed_ms = Some(now_ms);
            self.claim_without_client(&id);
            self.groups.begin_claim(id, group.filter.clone());
        }
        true
    }

    /// Spreads the homes over the nodes, by rendezvous hashing.
    fn is_preferred_node(&self, filter: &str) -> bool {
        let (replica, key) = (self.cluster.replica(), Publisher::hash(filter));
        let peers = replica.staying_streams().iter();
        let mut peers = peers.filter_map(|stream| replica.nodes().behind(stream));
        peers.all(|peer| scatter(key ^ peer) < scatter(key ^ replica.nodes().own()))
    }

    /// Takes the cluster's verdict on a claim without a connection, which may be that of a home.
    pub(crate) fn handle_home_verdict(&mut self, client_id: &str, is_granted: bool) {
        if let Some(filter) = self.groups.end_claim(client_id)
            && is_granted
            && self.sessions.find(client_id).is_none()
        {
            let mut group = self.groups.take(&filter);
            self.segment_for(&mut group, (Kind::Home, true));
            self.groups.put(group);
        }
    }

    /// Subscribes the home to its address. Other nodes acknowledge jobs on the strength of that route, so the home has to be
    /// durable first. Returns whether that is not done yet.
    fn route_home(&mut self, group: &mut Group) -> bool {
        let Some(home) = group.segments.home() else {
            return false;
        };
        let topics = self.router.topics();
        if topics
            .subscriptions(home.key())
            .any(|(filter, _)| is_address(filter))
        {
            group.home_commit = None;
            return false;
        }
        if self.hand_overs.is_moving(home) {
            return true;
        }
        let address = address_of(&group.filter);
        let address = TopicFilter::trusted(&address);
        let commit = *group.home_commit.get_or_insert_with(|| {
            self.record_subscription(home, address, SUBSCRIPTION, false);
            self.persistence.batch().last_token()
        });
        let waits = self.cluster.is_on()
            && self.persistence.has_store()
            && self.persistence.store().durable() < commit;
        if !waits {
            group.home_commit = None;
            self.router.subscribe(home, address, SUBSCRIPTION);
            self.spread_interest();
        }
        waits
    }
}

/// New jobs.
impl Shard {
    /// Sends a message that was published here to its group's home. Returns false if the group keeps no order.
    #[inline]
    pub(crate) fn route_to_home(
        &mut self,
        filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> bool {
        self.groups.has_ordered() && self.submit_job(filter, outgoing, publisher, routed)
    }

    #[inline(never)]
    fn submit_job(
        &mut self,
        filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> bool {
        let Some(record) = self.new_ordered_job(filter, outgoing.message(), publisher) else {
            return false;
        };
        let segments = self.groups.get(filter).map(|group| group.segments.all());
        let mut pending = segments.into_iter().flatten().rev();
        let pending = pending.find(|segment| segment.kind == Kind::Pending && segment.is_own);
        let waiting = pending.map(|segment| self.sessions[segment.session].session.queue_len());
        let mut sending = self.find_home(filter);
        if sending.matches.is_empty() || waiting > Some(0) {
            self.enqueue(filter, (Kind::Pending, true), record, outgoing, routed);
        } else {
            let mut of_job = Routed {
                index: routed.index,
                moves: routed.moves,
                ignores_full_store: routed.ignores_full_store,
                // as for a persistent subscriber, the member's PUBACK may spare the commit
                safe_after: routed.safe_after,
                receipt: routed.receipt.take(),
                ..Routed::default()
            };
            // jobs that were pending may still wait for their intent records
            if waiting.is_some() && !self.persistence.forwards().is_empty() {
                of_job.moves = Move::ToAnyMember;
            }
            let (message, is_accepted) = (*outgoing.message(), outgoing.is_accepted());
            let job = Job { message, record };
            self.send_home(&mut sending, &job, (publisher, is_accepted), &mut of_job);
            (routed.receipt, routed.safe_after) = (of_job.receipt.take(), of_job.safe_after);
            routed.stored |= std::mem::take(&mut of_job.stored);
            self.join_copy(of_job, routed);
        }
        self.groups.put_sending(sending);
        true
    }

    /// Whether a new job needs this node's store: for its home, or to wait for one.
    pub(super) fn stores_for_home(&mut self, filter: &str) -> bool {
        let sending = self.find_home(filter);
        let stores = sending.matches.is_empty() || self.has_stored_subscriber(&sending.matches);
        self.groups.put_sending(sending);
        stores
    }

    /// Takes a job that has come for a home which is not here. An empty home may end while a job is on its way, and be founded
    /// again on any node. That home's owner pulls the job.
    #[cold]
    pub(crate) fn admit_homeless(
        &mut self,
        message: &MessageRef<'_>,
        id: Option<MessageId>,
        routed: &mut Routed,
    ) {
        let mut home = Matches::default();
        let (publisher, all) = (Publisher::default(), StreamSet::ALL);
        self.router
            .matches_plain(message, publisher, all, &mut home);
        // a home that has moved has got the other copy; a relayed job follows all routes too
        let has_copy = !is_sole_copy(message) || routed.only_recipient().is_some();
        let Some(job) = unwrap(message).filter(|_| home.is_empty() || !has_copy) else {
            return;
        };
        let groups = self.router.topics().groups_from(0);
        let found = groups
            .map(|(_, view)| view.filter().clone())
            .find(|filter| {
                self.is_ordered_group(filter) && address_of(filter) == message.topic.as_str()
            });
        let Some(filter) = found else {
            return self.metrics.count_drop(DropReason::GroupDeserted);
        };
        let mut frame = Frame::default();
        let mut outgoing = Outgoing::new(job.message, &mut frame);
        outgoing.set_single(true);
        outgoing.set_transfer();
        outgoing.set_id(id);
        self.enqueue(
            &filter,
            (Kind::Main, true),
            job.record,
            &mut outgoing,
            routed,
        );
    }

    /// The record for a new message; `None` if that is no job of an ordered group.
    pub(super) fn new_ordered_job(
        &self,
        filter: &str,
        message: &MessageRef<'_>,
        publisher: Publisher,
    ) -> Option<JobRecord> {
        let strategy = self.router.topics().group(filter)?.strategy();
        let key = (message.topic.as_str(), publisher.client_id_hash);
        // a job has its topic anyway, so it has the key of every strategy
        (is_ordered(strategy) && may_wait(message) && self.groups.is_on()).then(|| JobRecord {
            bucket: Some(bucket_of(Strategy::HashClient, key.0, key.1)),
            ..JobRecord::new(self.now)
        })
    }

    /// Matches the address of a group's home. While the home moves, two nodes have a route for it.
    fn find_home(&mut self, filter: &str) -> Box<Sending> {
        let mut sending = self.groups.take_sending();
        if sending.filter != filter {
            filter.clone_into(&mut sending.filter);
            sending.probe = Some(Message {
                topic: address_of(filter).into(),
                qos: SUBSCRIPTION.qos,
                ..Message::placeholder()
            });
        }
        if let Sending {
            probe: Some(probe),
            matches,
            ..
        } = &mut *sending
        {
            let (publisher, all) = (Publisher::default(), StreamSet::ALL);
            self.router
                .matches_plain(&probe.as_ref(), publisher, all, matches);
        }
        sending
    }

    /// Routes a job to what [`Self::find_home`] has found. The flag says that no publisher can be told of a refusal.
    fn send_home(
        &mut self,
        sending: &mut Sending,
        job: &Job<'_>,
        (publisher, is_accepted): (Publisher, bool),
        routed: &mut Routed,
    ) {
        let address = sending.probe.as_ref().map_or("", |probe| &probe.topic);
        let hits = &sending.matches.hits;
        let routes = sending.matches.streams().iter().count() + usize::from(!hits.is_empty());
        let Some(message) = wrap(job, (address, routes == 1), &mut sending.properties) else {
            self.metrics.count_drop(DropReason::CopyTooLarge);
            routed.refused = true;
            return;
        };
        let mut frame = Frame::default();
        let mut outgoing = Outgoing::new(message, &mut frame);
        outgoing.set_single(true);
        outgoing.set_accepted(is_accepted);
        if publisher.client_id_hash == TRANSFER {
            outgoing.set_transfer();
        }
        outgoing.set_id(self.persistence.next_message_id(self.me));
        for stream in sending.matches.streams() {
            self.forward(
                Destination::plain(stream, true),
                &mut outgoing,
                publisher,
                routed,
            );
        }
        for hit in &sending.matches.hits {
            let grant = plain_grant(&sending.matches, hit, false);
            self.deliver(hit.client, &mut outgoing, grant, routed);
        }
    }

    /// Sends the pending jobs to their home, each in the commit that removes it here. `None`: none is left.
    pub(super) fn send_pending(&mut self, group: &Group) -> Option<Pass> {
        let (mut pass, mut sending) = (None, None);
        for segment in group.segments.all() {
            let session = segment.session;
            if segment.kind != Kind::Pending || self.sessions[session].session.queue_len() == 0 {
                continue;
            }
            let sending = sending.get_or_insert_with(|| self.find_home(&group.filter));
            while !self.hand_overs.is_moving(session)
                && self.home_takes_pending(&sending.matches)
                && let Some(waiting) = self.peek_dropping_stale(session, 0)
            {
                if self.budget.is_spent() {
                    pass = Some(Pass::Interrupted);
                    break;
                }
                let Some(lent) = self.take_waiting(waiting) else {
                    break;
                };
                let publisher = Publisher {
                    client_id_hash: TRANSFER,
                    ..Publisher::default()
                };
                let mut routed = Routed {
                    moves: Move::ToAnyMember,
                    ..self.routed_as_transfer()
                };
                let job = Job::of_entry(lent.message.message.as_ref(), lent.message.ids());
                self.send_home(sending, &job, (publisher, true), &mut routed);
                self.forward_with_own_intent(&mut routed);
                self.remove_moved(&lent);
                self.budget.spend(1);
            }
            if self.sessions[session].session.queue_len() > 0 {
                pass = pass.or(Some(Pass::Complete));
                break;
            }
        }
        if let Some(sending) = sending {
            self.groups.put_sending(sending);
        }
        pass
    }

    /// Whether pending jobs wait only for a moment: for a home that is being founded, or for room on the way to it.
    pub(super) fn home_is_near(&mut self, group: &Group) -> bool {
        let sending = self.find_home(&group.filter);
        let is_near = (sending.matches.streams() - self.reachable()).is_empty()
            && self.may_change_backlog()
            && (!sending.matches.is_empty() || group.members.online_total() > 0);
        self.groups.put_sending(sending);
        is_near
    }

    fn home_takes_pending(&self, home: &Matches) -> bool {
        let has_room = |stream| {
            let peer = self.cluster.replica().nodes().behind(stream);
            self.reachable().contains(stream)
                && !self.outbound[stream].is_half_full()
                && peer.is_none_or(|peer| self.outboxes.takes_more(peer, UNSENT_BYTES_MAX))
        };
        !home.is_empty()
            && self.may_change_backlog()
            && !self.persistence.is_full()
            && !self.persistence.batch().is_overfull()
            && home.streams().iter().all(has_room)
    }
}
