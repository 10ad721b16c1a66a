// SPDX-License-Identifier: Apache-2.0
//! The shard's subscription trie, its view of the node's route index, and the buffers with which one message after the other
//! is routed.
//!
//! A change of subscriptions may change the shard's interest. Such changes collect here until
//! [`Router::spread_changes`] makes them known, at the latest by the end of the turn.

use corqtt_codec::{MessageRef, TopicFilter, TopicName};
use corqtt_session::Frame;
use corqtt_topics::{
    Asker, Destinations, Interest, Matches, Partition, Publisher, RouteIndex, RouteReader, ShardId,
    Step, StreamSet, Subscription, Want,
};

use crate::route::outbound_streams::OutboundStreams;
use crate::slot::SessionSlot;
use crate::waiter::Waiter;

pub(crate) struct Router {
    topics: Partition,
    /// Finds the plain filters of other shards and peers. `topics` has those that no route index covers.
    routes: Option<Box<RouteReader>>,
    changes: Vec<Interest>,
    /// A reused buffer; `None` at first, and while a message is being routed with it.
    matches: Option<Box<Matches>>,
    frame: Frame,
    resolved: Vec<(Waiter, bool)>,
    /// State of xorshift64*; never 0.
    rng: u64,
}

impl Router {
    pub(crate) fn new(topics: Partition, routes: Option<RouteReader>, seed: u64) -> Self {
        Self {
            topics,
            routes: routes.map(Box::new),
            changes: Vec::new(),
            matches: None,
            frame: Frame::default(),
            resolved: Vec::new(),
            rng: seed | 1,
        }
    }

    #[inline]
    pub(crate) const fn topics(&self) -> &Partition {
        &self.topics
    }

    /// For example for shared groups and other shards' interest. Changes of this shard's subscriptions must go through the
    /// methods below.
    #[inline]
    pub(crate) const fn topics_mut(&mut self) -> &mut Partition {
        &mut self.topics
    }

    pub(crate) fn index(&self) -> Option<&RouteIndex> {
        self.routes.as_deref().map(RouteReader::index)
    }

    /// The estimated memory of the trie, and of this shard's part of the route index.
    pub(crate) fn memory_bytes(&self, me: ShardId) -> usize {
        self.topics.memory_bytes() + self.index().map_or(0, |index| index.memory_bytes(me))
    }

    /// One step of finding the filters of the trie that match `topic`. With many shards, most topics match none, and the
    /// route index can tell. `asks_index`: the message will be matched against the index anyway.
    #[inline]
    pub(crate) fn look_up(
        &mut self,
        topic: TopicName<'_>,
        asker: Asker,
        goes_on: bool,
        asks_index: impl FnOnce() -> bool,
    ) -> Step {
        self.topics.look_up_unless(topic, asker, goes_on, || {
            self.routes.as_mut().is_some_and(|routes| {
                asks_index() && self.changes.is_empty() && routes.rules_out_own(topic)
            })
        })
    }

    /// Finds all receivers of a message that was published on this shard.
    #[inline]
    pub(crate) fn matches(
        &mut self,
        message: &MessageRef<'_>,
        publisher: Publisher,
        out: &mut Matches,
    ) {
        self.topics.matches(message.topic, publisher, out);
        if let Some(routes) = &mut self.routes {
            add_routes(routes, message, StreamSet::ALL, out);
        }
    }

    /// Finds the subscribers outside shared groups: those of this shard, and the streams in `among` that have some.
    #[inline]
    pub(crate) fn matches_plain(
        &mut self,
        message: &MessageRef<'_>,
        publisher: Publisher,
        among: StreamSet,
        out: &mut Matches,
    ) {
        self.topics
            .matches_plain_among(message.topic, publisher, among, out);
        if !among.is_empty()
            && let Some(routes) = &mut self.routes
        {
            add_routes(routes, message, among, out);
        }
    }

    /// Where a message to `topic` may go.
    pub(crate) fn destinations(&mut self, topic: TopicName<'_>) -> Destinations {
        let mut to = self.topics.destinations(topic);
        if let Some(routes) = &mut self.routes {
            let (streams, persistent) = routes.find(topic);
            to.streams |= streams;
            to.persistent |= persistent;
        }
        to
    }

    /// A new subscription waits for each shard that is routing a retained message. This takes the shard off that list at the
    /// end of a turn, once the shards that store the topics have acknowledged its retained messages.
    #[inline]
    pub(crate) fn end_turn(&mut self, outbound: &OutboundStreams) {
        if let Some(routes) = &mut self.routes
            && routes.is_retaining()
            && !outbound.has_unconfirmed_retain()
        {
            routes.set_retaining(false);
        }
    }

    /// Adds or replaces a subscription. Returns whether it is new.
    pub(crate) fn subscribe(
        &mut self,
        session: SessionSlot,
        filter: TopicFilter<'_>,
        subscription: Subscription,
    ) -> bool {
        self.topics
            .subscribe(session.key(), filter, subscription, &mut self.changes)
    }

    /// Removes a subscription. Returns whether there was one.
    pub(crate) fn unsubscribe(&mut self, session: SessionSlot, filter: TopicFilter<'_>) -> bool {
        self.topics
            .unsubscribe(session.key(), filter, &mut self.changes)
    }

    /// Records whether a session is persistent and online. Publishers elsewhere wait for persistent sessions, and shared
    /// groups prefer members that are online.
    pub(crate) fn declare(&mut self, session: SessionSlot, is_persistent: bool, is_online: bool) {
        self.topics
            .client_changed(session.key(), is_persistent, is_online, &mut self.changes);
    }

    /// Takes a session out of up to `count_max` shared groups.
    pub(crate) fn leave_groups(&mut self, session: SessionSlot, count_max: usize) {
        self.topics
            .leave_groups_step(session.key(), count_max, &mut self.changes);
    }

    /// Ends up to `count_max` subscriptions of a session. Returns true if none is left.
    pub(crate) fn unsubscribe_some(&mut self, session: SessionSlot, count_max: usize) -> bool {
        self.topics
            .remove_client_step(session.key(), count_max, &mut self.changes)
    }

    /// The changes that [`Self::spread_changes`] has yet to make known.
    #[inline]
    pub(crate) fn changes(&self) -> &[Interest] {
        &self.changes
    }

    /// Makes the changes of this shard's interest known: through the route index where that covers the filter, or else
    /// through the stream to every other shard. The cluster's routes get all changes.
    pub(crate) fn spread_changes(&mut self, me: ShardId, outbound: &mut OutboundStreams) {
        let index = self.routes.as_deref().map(RouteReader::index);
        let mut has_added = false;
        for change in self.changes.drain(..) {
            if index.is_some_and(|index| index.apply(me, &change)) {
                has_added |= matches!(change.want, Want::Plain { any: true, .. });
            } else {
                outbound.push_interest_to_shards(&change);
            }
            outbound.push_interest_to_cluster(change);
        }
        if let Some(index) = index.filter(|_| has_added) {
            // these shards may have matched a retained message without the new filter, so SUBACK and the first page of
            // retained messages wait for their acks
            for shard in index.retaining() - StreamSet::of(me) {
                outbound[shard].push_interest(me, Interest::BARRIER);
            }
        }
    }

    /// Takes the reused buffer for matches. Returns a new one if there is none.
    #[inline]
    pub(crate) fn take_matches(&mut self) -> Box<Matches> {
        self.matches.take().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn put_matches(&mut self, matches: Box<Matches>) {
        self.matches = Some(matches);
    }

    /// Keeps the buffer of a finished fan-out if it is larger than the one that is here.
    pub(crate) fn offer_matches(&mut self, matches: Matches) {
        let room = |matches: &Matches| matches.hits.capacity();
        if room(&matches) > self.matches.as_deref().map_or(0, room) {
            self.matches = Some(Box::new(matches));
        }
    }

    /// The buffer in which a message is encoded once for all its subscribers.
    #[inline]
    pub(crate) const fn frame_mut(&mut self) -> &mut Frame {
        &mut self.frame
    }

    #[inline]
    pub(crate) fn take_frame(&mut self) -> Frame {
        std::mem::take(&mut self.frame)
    }

    #[inline]
    pub(crate) fn put_frame(&mut self, frame: Frame) {
        self.frame = frame;
    }

    /// An empty list for waiters whose wait is over, each with whether it was refused.
    #[inline]
    pub(crate) fn take_resolved(&mut self) -> Vec<(Waiter, bool)> {
        std::mem::take(&mut self.resolved)
    }

    #[inline]
    pub(crate) fn put_resolved(&mut self, resolved: Vec<(Waiter, bool)>) {
        self.resolved = resolved;
    }

    /// A pseudo-random number that is not fit for secrets.
    #[inline]
    pub(crate) const fn random(&mut self) -> u64 {
        self.rng ^= self.rng >> 12;
        self.rng ^= self.rng << 25;
        self.rng ^= self.rng >> 27;
        self.rng.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.changes.is_empty(), "a change of interest was not sent");
        assert!(self.resolved.is_empty(), "a waiter was not resolved");
    }
}

/// Adds the streams in `among` that the route index finds. Out of line, so that a node without an index pays one branch.
#[inline(never)]
fn add_routes(
    routes: &mut RouteReader,
    message: &MessageRef<'_>,
    among: StreamSet,
    out: &mut Matches,
) {
    if message.retain {
        routes.set_retaining(true);
    }
    routes.extend(message.topic, among, out);
}
