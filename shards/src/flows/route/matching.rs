// SPDX-License-Identifier: Apache-2.0
//! Matches a published message once, against local subscribers, shared groups, other shards and other nodes.

use std::sync::Arc;

use corqtt_codec::{Message, MessageRef, Payload, QoS, TopicName, namespace};
use corqtt_port::claims::ToCluster;
use corqtt_port::routes::Label;
use corqtt_session::{DropReason, Outgoing, SHARED_PAYLOAD_BYTES_MIN, Will};
use corqtt_topics::{
    Choice, GroupHit, GroupsLeft, Matches, Publisher, ShardId, Stamp, Step, StreamSet,
};
use smallvec::SmallVec;

use crate::flows::sinks::Sender;
use crate::observe::feed::Client;
use crate::route::fan_outs::{Next, fan_out_step};
use crate::routed::{Destination, NamedWill, Progress, Routed, Source};
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// Examining this many filters, groups or trie nodes costs one unit of the turn's work budget.
pub(super) const LOOKED_AT_PER_WORK: usize = 4;
/// Units of the turn's work budget that a look-up in the trie costs each time it has to continue in a later turn.
const LOOK_UP_WORK: i64 = 8;

/// What is left to do for one shared group of a message.
enum GroupRoute {
    Done,
    /// Another member than the chosen one has got the message, so the chosen stream must not list the group.
    Diverted,
    /// The message has yet to go to this shard or peer.
    Stream(ShardId),
}

impl Shard {
    /// Does one step of finding the filters that match `topic`. Returns false if the look-up needs a later turn. `goes_on`:
    /// the look-up began in an earlier turn.
    #[inline]
    pub(crate) fn look_up(&mut self, topic: TopicName<'_>, source: Source, goes_on: bool) -> bool {
        let asks_index = || !matches!(source, Source::Shard(from) if !self.config.is_node(from));
        match self
            .router
            .look_up(topic, source.asker(), goes_on, asks_index)
        {
            Step::Last => true,
            Step::More { nodes } => {
                self.budget
                    .spend(LOOK_UP_WORK + (nodes / LOOKED_AT_PER_WORK) as i64);
                false
            }
        }
    }

    /// Routes a message that was published here.
    pub(crate) fn route(
        &mut self,
        message: MessageRef<'_>,
        mut publisher: Publisher,
        source: Source,
        will: Option<NamedWill>,
        next: impl FnOnce() -> Next,
    ) -> Routed {
        // The Raft index is read before the match, because other shards change the route index meanwhile. A later index
        // could count as after a session's hand-over although the match lacks the session's new shard. Neither node would
        // then keep the message.
        let index = match message.qos {
            QoS::AtMostOnce => 0,
            _ => self.fence.applied(),
        };
        publisher.rng = self.router.random();
        let mut matches = self.router.take_matches();
        self.find_receivers(&message, publisher, source, will, &mut matches);
        if source != Source::Broker
            && (self.persistence.is_full() && self.full_store_refuses(&message, &matches)
                || !self.peers_have_room(message.qos, &matches))
        {
            self.router.put_matches(matches);
            return Routed::refusal();
        }
        let copies = matches.hits.len() + matches.groups.len();
        let is_wanted = message.retain || !matches.is_empty();
        let shared = self.share_payload(&message, is_wanted, source != Source::Broker);
        let mut message = message;
        if let Some(bytes) = &shared {
            message.payload = Payload::shared(bytes);
        }
        let mut routed = Routed {
            matched: !matches.is_empty(),
            moves: source.moves(),
            will: will.map_or(0, |will| will.name),
            index,
            ..Routed::default()
        };
        if source == Source::Broker {
            // there is no publisher that subscribers' PUBACKs could release before the commit
            routed.require_commit();
        }
        let mut frame = self.router.take_frame();
        let id = self.persistence.next_message_id(self.me);
        let mut outgoing = Outgoing::new(message, &mut frame);
        outgoing.set_single(copies <= 1);
        outgoing.set_accepted(source == Source::Broker);
        outgoing.set_id(id);
        // [MQTT-3.3.1-5] [MQTT5-3.3.1-5] [MQTT-3.3.1-12] [MQTT5-3.3.1-8]
        if message.retain && self.config.mqtt.capabilities.retain {
            let stamp = will.and_then(|will| will.stamp);
            routed.retained = self.retain(&mut outgoing, publisher, source, stamp, &mut routed);
        }
        let retained = routed.retained;
        if self.outbound.has_others() || !matches.groups.is_empty() {
            self.route_to_groups_and_streams(
                &mut outgoing,
                &matches,
                publisher,
                retained,
                &mut routed,
            );
        }
        if self.needs_intent_for_self(&outgoing, &matches, publisher, &routed) {
            self.add_to_intent(
                Destination::plain(self.me, true),
                &mut outgoing,
                publisher,
                &mut routed,
            );
            // the local subscribers get it through this shard's stream to itself; the remaining groups continue below
            matches.hits.clear();
        }
        self.deliver_all(
            &mut outgoing,
            &mut matches,
            publisher,
            source,
            next,
            &mut routed,
        );
        if matches.groups.is_empty() && !routed.is_fanning_out() {
            routed.progress = Progress::Repeatable;
        }
        self.router.put_frame(frame);
        self.router.put_matches(matches);
        routed
    }

    #[inline]
    fn find_receivers(
        &mut self,
        message: &MessageRef<'_>,
        publisher: Publisher,
        source: Source,
        will: Option<NamedWill>,
        matches: &mut Matches,
    ) {
        matches.groups_max = fan_out_step(message.size());
        if source == Source::Removal {
            *matches = Matches::default();
        } else {
            // [MQTT-4.5.0-1] [MQTT5-4.5.0-1]
            self.router.matches(message, publisher, matches);
        }
        if let Some(will) = will {
            matches.hits.retain(|hit| {
                !will.is_known
                    && (Some(hit.client) != will.skipped
                        || self
                            .queues_own_will(SessionSlot::of(hit.client), hit.qos.min(message.qos)))
            });
            if will.is_known {
                matches.keep_streams(!self.config.local_shards());
            }
        }
        self.budget
            .spend((matches.looked_at / LOOKED_AT_PER_WORK) as i64);
    }

    /// Whether a session whose client is [past its will](NamedWill::skipped) takes that will at `qos`. If so, the will and all
    /// later messages stay in the queue for the next connection.
    #[cold]
    fn queues_own_will(&mut self, session: SessionSlot, qos: QoS) -> bool {
        let state = &mut self.sessions[session].session;
        let is_stored = qos > QoS::AtMostOnce && state.is_durable();
        if is_stored {
            state.set_receive_maximum(0);
        }
        is_stored
    }

    /// Makes room in the outboxes that the message needs. False: the message has to be refused.
    #[inline]
    fn peers_have_room(&mut self, qos: QoS, matches: &Matches) -> bool {
        let needs_outboxes = self.config.nodes > 0
            && qos > QoS::AtMostOnce
            && self.persistence.has_store()
            && matches.groups_left.is_none();
        !needs_outboxes
            || self.outboxes_have_room(matches.persistent_streams() - self.config.local_shards())
    }

    /// Whether a message without a publisher, such as a will, has too many local subscribers for one turn and needs an intent
    /// record for them. The message then returns through the shard's stream to itself. The sessions are not checked for being
    /// stored, because there may be hundreds of thousands.
    fn needs_intent_for_self(
        &self,
        outgoing: &Outgoing<'_>,
        matches: &Matches,
        publisher: Publisher,
        routed: &Routed,
    ) -> bool {
        matches.hits.len() > fan_out_step(outgoing.message().size())
            && routed.is_move()
            && self.persistence.has_store()
            && self.needs_intent(outgoing.message().qos, publisher, routed)
            && matches.hits.iter().any(|hit| hit.qos > QoS::AtMostOnce)
    }

    /// Puts a large payload that is `wanted` into a shared buffer, which counts against `memory-max` while any reference
    /// lives. Returns `None` if the payload stays as it is. `is_counted`: a payload that is shared already is also counted
    /// already.
    #[inline]
    pub(super) fn share_payload(
        &self,
        message: &MessageRef<'_>,
        wanted: bool,
        is_counted: bool,
    ) -> Option<bytes::Bytes> {
        let payload = message.payload;
        if payload.bytes.len() < SHARED_PAYLOAD_BYTES_MIN || !wanted {
            return None;
        }
        match payload.shared {
            None => Some(self.limits.memory().large(payload.bytes.to_vec())),
            Some(bytes) => (!is_counted).then(|| self.limits.memory().uncounted(bytes.clone())),
        }
    }

    /// Routes a message to shared groups, other shards and peers. Every linked peer gets a retained message outside `$SYS`.
    fn route_to_groups_and_streams(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        matches: &Matches,
        publisher: Publisher,
        retained: Option<Stamp>,
        routed: &mut Routed,
    ) {
        let for_peers = retained.filter(|stamp| !self.are_copies_deferred(*stamp));
        let copies = for_peers.map_or(StreamSet::EMPTY, |_| {
            self.cluster.replica().linked_streams()
        });
        let mut shards = matches.streams() | copies;
        if !(shards - self.config.local_shards()).is_empty()
            && corqtt_topics::is_node_local(outgoing.message().topic.as_str())
        {
            // each node publishes its `$SYS` topics to its own clients only
            shards &= self.config.local_shards();
        }
        let mut elsewhere = SmallVec::<&str, 2>::new();
        for group in &matches.groups {
            match self.route_to_group(group, matches, outgoing, publisher, routed) {
                GroupRoute::Done => {}
                GroupRoute::Diverted => elsewhere.push(&*group.filter),
                GroupRoute::Stream(shard) => shards.insert(shard),
            }
        }
        for stream in shards {
            let mut groups = SmallVec::<&str, 4>::new();
            let mut waits = self.is_awaited(matches, stream);
            for group in &matches.groups {
                if let Choice::Shard {
                    shard, persistent, ..
                } = group.choice
                    && shard == stream
                    && !elsewhere.contains(&&*group.filter)
                {
                    groups.push(&*group.filter);
                    waits |= persistent;
                }
            }
            if copies.contains(stream) && !waits {
                // `retained_copies` describes a stream's first awaited item, so leave it if a group's message came first
                if routed.awaited.iter().all(|(other, _)| *other != stream.0) {
                    routed.retained_copies.insert(stream);
                }
                waits = true;
            }
            let plain = matches.streams().contains(stream);
            let to = Destination {
                shared: None,
                stream,
                plain,
                groups: &groups,
                waits,
                // a peer retains the message under this timestamp; a shard uses it to skip older retained messages that it is
                // still sending to new subscribers
                retained: match self.config.is_node(stream) {
                    true => for_peers,
                    false => retained.filter(|_| plain),
                },
            };
            self.forward(to, outgoing, publisher, routed);
        }
        // an ended session with many subscriptions stays in its groups for a while, so choose again without it
        for group in &matches.groups {
            if let Choice::Local { client, .. } = group.choice
                && self.has_ended(client)
                && !elsewhere.contains(&&*group.filter)
                && !self.deliver_to_group(
                    &group.filter,
                    outgoing,
                    publisher,
                    &[client],
                    StreamSet::ALL,
                    routed,
                )
            {
                self.metrics.count_drop(DropReason::SessionEnded);
            }
        }
    }

    /// Follows the match's choice of a member for one shared group, or chooses again if that member is out of reach.
    fn route_to_group(
        &mut self,
        group: &GroupHit,
        matches: &Matches,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> GroupRoute {
        if self.route_to_home(&group.filter, outgoing, publisher, routed) {
            return GroupRoute::Diverted;
        }
        let shard = match group.choice {
            Choice::Shard { shard, .. } => shard,
            Choice::Local { client, sub, .. } => {
                if !self.has_ended(client) {
                    let may_be_persistent = matches.has_persistent_group();
                    self.deliver_to_member(
                        (client, sub),
                        &group.filter,
                        may_be_persistent,
                        outgoing,
                        publisher,
                        routed,
                    );
                }
                return GroupRoute::Done;
            }
        };
        let is_node_local = corqtt_topics::is_node_local(outgoing.message().topic.as_str());
        let qos = outgoing.message().qos;
        let mut choose_again = |this: &mut Self, among| {
            this.leave_to_shard(&group.filter, outgoing, publisher, among, routed)
                || this.deliver_to_group(&group.filter, outgoing, publisher, &[], among, routed)
        };
        if !self.config.is_node(shard) {
            return GroupRoute::Stream(shard);
        }
        let reachable = self.reachable();
        // A group prefers a connected member on a peer that keeps up to one on a lagging peer, and that to one on a peer that is
        // down. QoS 0 stays with a lagging peer, since nothing else keeps the order of its keys.
        let keeping_up = reachable - self.outboxes.lagging();
        let is_avoided = !keeping_up.contains(shard)
            && qos > QoS::AtMostOnce
            && !(keeping_up & self.router.topics().online_streams(&group.filter)).is_empty();
        let mut preferred = [if is_avoided { keeping_up } else { reachable }, reachable]
            .into_iter()
            .take_while(|among| !among.contains(shard));
        if is_node_local {
            // a `$SYS` message goes to a member on this node, or to none
            choose_again(self, self.config.local_shards());
            GroupRoute::Done
        } else if preferred.any(|among| choose_again(self, among)) {
            GroupRoute::Diverted
        } else {
            GroupRoute::Stream(shard)
        }
    }

    /// Routes a message to the next of its shared groups, when it matches too many for one step. Returns the groups that are
    /// still left.
    pub(crate) fn route_to_more(
        &mut self,
        left: GroupsLeft,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> Option<GroupsLeft> {
        let mut matches = self.router.take_matches();
        let topic = outgoing.message().topic;
        matches.groups_max = fan_out_step(outgoing.message().size());
        self.router
            .topics_mut()
            .choose_more(left, topic, publisher, &mut matches);
        self.budget
            .spend((matches.groups.len() / LOOKED_AT_PER_WORK) as i64);
        self.route_to_groups_and_streams(outgoing, &matches, publisher, None, routed);
        let left = matches.groups_left;
        self.router.put_matches(matches);
        if self.persistence.is_full() && routed.intent.take().is_some() {
            // a full store cannot write the intent record, so the message is not forwarded
            routed.refused = true;
        }
        self.forward_with_own_intent(routed);
        left
    }

    /// Publishes a will, which is retained with `stamp` or else as of now. Returns whether that may add anything to this
    /// shard's open store batch.
    pub(crate) fn publish_will(
        &mut self,
        client_id: &str,
        will: Will,
        stamp: Option<Stamp>,
    ) -> bool {
        let (name, is_known) = (will.name, will.is_known);
        let username = will.username.clone().unwrap_or_default();
        let proved_user = namespace::split_user(will.is_user_proved.then_some(&*username)).1;
        let message = will.into_message(self.now);
        let client = Client {
            id: client_id,
            username: &username,
        };
        let is_spooled = self.feed_will(client, &message);
        let own = self.sessions.find(client_id);
        let skipped = own.filter(|own| self.lifecycle.is_past_will(self.sessions[*own].connection));
        self.publish_as(
            Sender::Will(client_id, proved_user, name),
            &message,
            Some(NamedWill {
                name,
                is_known,
                stamp: stamp.filter(|_| name != 0),
                skipped: skipped.map(SessionSlot::key),
            }),
        ) || is_spooled
    }

    /// Publishes a message as the broker.
    pub(crate) fn publish_own(&mut self, message: &Message) {
        self.publish_as(Sender::Broker, message, None);
    }

    /// Returns whether the message may add anything to this shard's open store batch.
    pub(crate) fn publish_as(
        &mut self,
        sender: Sender<'_>,
        message: &Message,
        will: Option<NamedWill>,
    ) -> bool {
        let mut routed = self.route(
            message.as_ref(),
            Publisher::default(),
            Source::Broker,
            will,
            || Next::Nothing,
        );
        self.copy_to_sinks(&message.as_ref(), sender, &mut routed);
        // the later steps of a fan-out may store copies too
        let may_store_later = routed.is_fanning_out()
            && message.qos > QoS::AtMostOnce
            && self.persistence.has_store();
        let is_stored = routed.stored || routed.intent.is_some() || may_store_later;
        if let Some(serial) = routed.will_serial(routed.matched) {
            self.cluster.send(ToCluster::Marked(serial));
            if is_stored {
                self.persistence.push_watermark(serial, self.now.wall_ms);
            }
        }
        if let Some(receipt) = routed.receipt {
            self.persistence.receipts_mut().close(receipt);
        }
        if let Some(intent) = routed.intent.take() {
            let label = routed.will_serial(true).map(|serial| Label {
                serial: Some(serial),
                ..Label::default()
            });
            self.forward_with_intent(*intent, &routed, routed.retained, label.map(Arc::new));
        }
        is_stored
    }
}
