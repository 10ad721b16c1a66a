// SPDX-License-Identifier: Apache-2.0
//! The way of a publish: match, local subscribers, shared groups, other shards (design: one walk answers all).

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_codec::{Message, MessageId, MessageRef, Payload, QoS, ReasonCode, TopicName};
use corqtt_port::ConnectionKey;
use corqtt_port::claims::Said;
use corqtt_port::routes::{
    Batch, Item, Label, PASSED_ON_MAX, Publish, SUPERSEDED_WILL_TOPIC, Serial,
};
use corqtt_port::store::{Op, Owed};
use corqtt_session::{
    Delivered, DropReason, Frame, Grant, Leftover, Outgoing, QueueFull, Receipt,
    SHARED_PAYLOAD_BYTES_MIN, Will,
};
use corqtt_topics::{
    Asker, Choice, ClientKey, GROUPS_AT_ONCE, GroupsLeft, Matches, Publisher, ShardId, Stamp, Step,
};
use smallvec::SmallVec;

use crate::access::Reading;
use crate::background::{FanOut, Job, Next};
use crate::keeping::{Forward, bits};
use crate::lanes::Waiter;
use crate::limits::Limited;
use crate::outbox::Away;
use crate::shard::{Owing, SMALL_STEPS_PER_LOOK, Shard, WORK_MAX};
use crate::shares::Retainable;
use crate::store_backlog::BROADCAST_SUBSCRIBERS_MIN;
use crate::wires::{Close, NONE, Stage, Why};

/// Deliveries made at once; more go on in later turns.
const FAN_OUT_INLINE: usize = 4096;
/// Bytes that go out with them, at least two each time: the kernel copies them, and TLS encrypts them.
const FAN_OUT_BYTES: usize = 2 << 20;

/// Why a client before 5.0 is closed instead of acknowledged.
pub(crate) const REFUSED: &str =
    "a message that a full queue (queue-full: reject) or a limit on retained messages refused";

/// Filters, groups and nodes of the trie that are looked at for what one delivery costs.
const LOOKED_AT_PER_WORK: usize = 4;

// another shard does an item at once, with all groups in it
const _: () = assert!(GROUPS_AT_ONCE <= FAN_OUT_INLINE);

/// So many clients get a message of this size in one step.
#[inline]
pub(crate) fn fan_out_step(message_bytes: usize) -> usize {
    if message_bytes <= FAN_OUT_BYTES / FAN_OUT_INLINE {
        FAN_OUT_INLINE
    } else {
        (FAN_OUT_BYTES / message_bytes).max(2)
    }
}

/// So many bytes to one client are as much work as another delivery: the kernel copies them.
const BYTES_PER_WORK: usize = 1024;

/// The same for a topic or a filter: it is compared, hashed or copied.
pub(crate) const NAME_BYTES_PER_WORK: usize = 256;

/// What it costs to put a message aside until it is known who wants it, in packets or deliveries.
const LOOK_UP_WORK: i64 = 8;

/// What keeping a retained message costs, in packets or deliveries.
const RETAIN_WORK: i64 = 16;

/// So many members of a group are passed over for one message, because they have just ended or have no room.
const PASSED_OVER_MAX: usize = 64;

/// Messages of a queue that are redispatched, or ended, at once.
const REDISPATCHED_MAX: usize = 256;

/// Where a message comes from, for going on with its source after a large fan-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A client's PUBLISH.
    Client(ConnectionKey),
    /// Another shard's batch.
    Shard(ShardId),
    /// The broker itself: wills and `$SYS`.
    Broker,
    /// An operator, who can be refused as a client can.
    Operator,
    /// An operator who removes a retained message. No subscriber gets the empty message.
    Removal,
}

impl Source {
    /// Who it is where filters are looked up in several steps.
    pub(crate) fn asker(self) -> Asker {
        let (slot, generation) = match self {
            Self::Client(key) => (key.slot, key.generation),
            // no connection has this slot
            Self::Shard(shard) => (NONE, u32::from(shard.0)),
            Self::Broker | Self::Operator | Self::Removal => (NONE, NONE),
        };
        Asker {
            id: u64::from(generation) << 32 | u64::from(slot),
            is_patient: matches!(self, Self::Client(_)),
        }
    }
}

/// A will that another node may publish too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NamedWill {
    name: u64,
    /// The plain subscribers of this node have had it.
    is_known: bool,
    /// What it is retained as, if not as of now.
    stamp: Option<Stamp>,
}

/// What became of a message so far.
#[derive(Debug, Default)]
pub(crate) struct Routed {
    /// (lane, item) whose mark the publisher waits for.
    pub(crate) owed: SmallVec<[(u8, u64); 2]>,
    /// Those of the lanes, a bit each, whose first item of these is only a copy of what is retained.
    pub(crate) copies: u64,
    /// Persistent sessions of this shard have it: the publisher waits for the store's next batch.
    pub(crate) stored: bool,
    /// Only for these sessions, and not longer than until they have done with it.
    pub(crate) receipt: Option<Receipt>,
    /// Something else is in that batch too: it is waited for in any case.
    pub(crate) strict: bool,
    /// Who gets it without being kept says by this that its client has it: until then its former place lasts.
    pub(crate) lent: Receipt,
    /// Somebody will.
    pub(crate) is_lent: bool,
    /// It has a place in the queue of a session that is away, and stays there if no member who is connected has room for it.
    pub(crate) has_place: bool,
    /// Members whose queue is full are passed over.
    pub(crate) wants_room: bool,
    /// Shards that get it when its record is kept.
    pub(crate) held: Option<Box<Owed>>,
    /// It is the broker's own, and the batch that gathers ends what the store had of it until now: a will, or a message that
    /// a session leaves over.
    pub(crate) moves: bool,
    /// This shard is owed it by a record, and says in one commit with all that comes of it that it has it.
    pub(crate) is_owed: bool,
    /// It is QoS 2 of a publisher that is kept, and others have it: it gets past a store without room. Were it refused now, its
    /// publisher would repeat it (before 5.0), and that would be a new message to them.
    pub(crate) is_let_in: bool,
    /// Somebody wants it.
    pub(crate) matched: bool,
    /// A full queue refused it, or it could not be retained, and its publisher is to be told.
    pub(crate) refused: bool,
    /// It goes on in later turns; the source waits.
    pub(crate) continues: bool,
    /// It came from another node, where so many had passed it on, this one among them.
    pub(crate) passed_on: u8,
    /// What it is retained as, on whichever shard.
    pub(crate) retained: Option<Stamp>,
    /// Lanes, a bit each, in whose outbox the publisher waits for it.
    pub(crate) posted: u64,
    /// See [`Publish::index`].
    pub(crate) index: u64,
    pub(crate) label: Option<Arc<Label>>,
    /// It came from another node, and this shard commits its serial: all that comes of it is in that commit, or recorded there.
    pub(crate) is_marked: bool,
    /// Its name, if it is a will that is published here and has one; else 0.
    pub(crate) will: u64,
    /// Its copies for offline sessions may wait in the store's backlog.
    pub(crate) is_broadcast: bool,
    /// Some of them do: its publisher waits behind the backlog.
    pub(crate) is_deferred: bool,
}

impl Routed {
    /// The serial of a will, for an entry that is to carry it.
    pub(crate) fn will_serial(&self, is_carried: bool) -> Option<Serial> {
        (is_carried && self.will != 0).then(|| Serial::of_will(self.will))
    }

    /// The one client that it is for, if it is relayed.
    #[inline]
    pub(crate) fn only(&self) -> Option<&Arc<str>> {
        self.label.as_ref()?.only.as_ref()
    }

    /// Its publisher may hear of it at once.
    #[inline]
    pub(crate) fn is_done(&self) -> bool {
        let waits = self.stored | self.continues | self.refused | (self.posted != 0);
        !waits && self.owed.is_empty() && self.receipt.is_none() && self.held.is_none()
    }

    /// The reason for PUBACK or PUBREC `[MQTT5-3.4.2-1] [MQTT5-3.5.2-1]`.
    pub(crate) const fn reason(&self) -> ReasonCode {
        if self.refused {
            ReasonCode::QUOTA_EXCEEDED
        } else if self.matched {
            ReasonCode::SUCCESS
        } else {
            ReasonCode::NO_MATCHING_SUBSCRIBERS
        }
    }
}

/// Whose messages go to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Former {
    /// A session that its client has left.
    Member { session: u32, generation: u32 },
    /// One that is over; `is_one_commit`: the batch that tells the store so waits for the last of them.
    Ended { is_one_commit: bool },
}

impl Former {
    fn member(self) -> Option<ClientKey> {
        match self {
            Self::Member { session, .. } => Some(ClientKey(session)),
            Self::Ended { .. } => None,
        }
    }
}

/// The removal of a retained message.
fn cleared(message: Arc<Message>) -> Arc<Message> {
    Arc::new(Message {
        payload: bytes::Bytes::new(),
        expires_at_ms: None,
        ..Arc::unwrap_or_clone(message)
    })
}

/// The message goes to that shard when its record is kept.
fn hold_back(
    outgoing: &mut Outgoing<'_>,
    publisher: Publisher,
    shard: u8,
    plain: bool,
    groups: &[&str],
    routed: &mut Routed,
    of: u8,
) {
    let Some(id) = outgoing.id() else { return };
    let bit = ShardId(shard).bit();
    let (index, only) = (routed.index, routed.only().cloned());
    let owed = routed.held.get_or_insert_with(|| {
        Box::new(Owed {
            id,
            message: outgoing.keep(),
            publisher: publisher.client_id_hash,
            shards: 0,
            plain: 0,
            of,
            groups: Vec::new(),
            retained: None,
            index,
            only,
        })
    });
    owed.shards |= bit;
    if plain {
        owed.plain |= bit;
    }
    let groups = groups.iter().map(|group| ((*group).into(), ShardId(shard)));
    owed.groups.extend(groups);
}

impl Shard {
    /// Looks for the filters that match a message; false if that goes on in a later turn. `goes_on`: it has begun in an
    /// earlier one.
    #[inline]
    pub(crate) fn look_up(&mut self, topic: TopicName<'_>, source: Source, goes_on: bool) -> bool {
        match self.topics.look_up(topic, source.asker(), goes_on) {
            Step::Last => true,
            Step::More { nodes } => {
                self.work -= LOOK_UP_WORK + (nodes / LOOKED_AT_PER_WORK) as i64;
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
        publisher.rng = self.random();
        let mut matches = self.matches.take().unwrap_or_default();
        matches.groups_max = fan_out_step(message.size());
        if source == Source::Removal {
            *matches = Matches::default();
        } else {
            // [MQTT-4.5.0-1] [MQTT5-4.5.0-1]
            self.topics.matches(message.topic, publisher, &mut matches);
        }
        if will.is_some_and(|will| will.is_known) {
            matches.hits.clear();
            matches.shards &= !self.config.here();
        }
        self.work -= (matches.looked_at / LOOKED_AT_PER_WORK) as i64;
        let kept_away = matches.shards_persistent & !self.config.here();
        if kept_away != 0
            && self.keeping.records
            && message.qos > QoS::AtMostOnce
            && source != Source::Broker
            && matches.groups_left.is_none()
            && !self.outboxes_have_room(kept_away)
        {
            self.matches = Some(matches);
            return Routed {
                refused: true,
                ..Routed::default()
            };
        }
        let copies = matches.hits.len() + matches.groups.len();
        let kept = message.retain || !matches.is_empty();
        let shared = self.share_payload(&message, kept, source != Source::Broker);
        let mut message = message;
        if let Some(bytes) = &shared {
            message.payload = Payload::shared(bytes);
        }
        let mut routed = Routed {
            matched: !matches.is_empty(),
            // nobody waits for what the broker says itself
            strict: source == Source::Broker,
            moves: source == Source::Broker,
            will: will.map_or(0, |will| will.name),
            index: match message.qos {
                QoS::AtMostOnce => 0,
                _ => self.applied(),
            },
            ..Routed::default()
        };
        let mut frame = std::mem::take(&mut self.frame);
        let id = self.keeping.name(self.me);
        let mut outgoing = Outgoing::new(message, &mut frame);
        outgoing.set_single(copies <= 1);
        outgoing.set_accepted(source == Source::Broker);
        outgoing.set_id(id);
        // [MQTT-3.3.1-5] [MQTT5-3.3.1-5] [MQTT-3.3.1-12] [MQTT5-3.3.1-8]
        let retained = (message.retain && self.config.capabilities.retain)
            .then(|| {
                self.retain(
                    &mut outgoing,
                    publisher,
                    will.and_then(|will| will.stamp),
                    &mut routed,
                )
            })
            .flatten();
        routed.retained = retained;
        if self.lanes.len() > 1 || !matches.groups.is_empty() {
            self.route_away(&mut outgoing, &matches, publisher, retained, &mut routed);
        }
        if self.is_owed_here(&outgoing, &matches, publisher, &routed) {
            let (me, of) = (self.me.0, self.config.shards);
            hold_back(&mut outgoing, publisher, me, true, &[], &mut routed, of);
            // they get it from there; groups that are left go on from here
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
        self.frame = frame;
        self.matches = Some(matches);
        routed
    }

    /// What the broker moves goes to so many here that it takes several turns. Until all of them have it this shard owes it to
    /// them, as to another shard: it comes back on the shard's own lane, and one after the other in a commit of its own. Whether
    /// their sessions are kept is not looked at: there may be hundreds of thousands.
    fn is_owed_here(
        &self,
        outgoing: &Outgoing<'_>,
        matches: &Matches,
        publisher: Publisher,
        routed: &Routed,
    ) -> bool {
        matches.hits.len() > fan_out_step(outgoing.message().size())
            && routed.moves
            && self.keeping.records
            && self.is_recorded(outgoing.message().qos, publisher, routed)
            && matches.hits.iter().any(|hit| hit.qos > QoS::AtMostOnce)
    }

    /// A large payload that somebody gets is put into a buffer that can be shared, and whose memory is counted for as
    /// long as anybody has it. `is_counted`: one that can be shared already is counted.
    #[inline]
    fn share_payload(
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
            None => Some(self.memory.large(payload.bytes.to_vec())),
            Some(bytes) => (!is_counted).then(|| self.memory.uncounted(bytes.clone())),
        }
    }

    /// Groups, other shards, and nodes; all of these have what is retained.
    fn route_away(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        matches: &Matches,
        publisher: Publisher,
        retained: Option<Stamp>,
        routed: &mut Routed,
    ) {
        let copies = retained.map_or(0, |_| self.copies.linked());
        let mut shards = matches.shards | copies;
        if shards & !self.config.here() != 0
            && corqtt_topics::is_system(outgoing.message().topic.as_str())
        {
            // each node says its own to its own clients
            shards &= self.config.here();
        }
        // a node that is not there keeps a message from nobody who is
        let there = self.there();
        let mut elsewhere = SmallVec::<[&str; 2]>::new();
        for group in &matches.groups {
            match group.choice {
                Choice::Local { client, .. } if self.has_ended(client) => {}
                Choice::Local { client, sub, .. } => {
                    let id = sub.id.map(std::num::NonZeroU32::get);
                    let grant = Grant {
                        // [MQTT5-4.8.2-3]
                        qos: sub.qos,
                        // [MQTT-3.3.1-9] [MQTT5-3.3.1-12] [MQTT5-3.3.1-13]
                        retain: sub.retain_as_published && outgoing.message().retain,
                        // [MQTT5-3.3.4-5] a copy of its own, with its own identifier
                        ids: id.as_slice(),
                        group: Some(&group.filter),
                    };
                    self.deliver(client, outgoing, grant, routed);
                }
                Choice::Shard { shard, .. }
                    if there & shard.bit() == 0
                        && (self.leave_to_shard(
                            &group.filter,
                            outgoing,
                            publisher,
                            there,
                            routed,
                        ) || self.deliver_to_group(
                            &group.filter,
                            outgoing,
                            publisher,
                            &[],
                            there,
                            routed,
                        )) =>
                {
                    elsewhere.push(&*group.filter);
                }
                Choice::Shard { shard, .. } => shards |= shard.bit(),
            }
        }
        let message = *outgoing.message();
        for shard in bits(shards) {
            let bit = ShardId(shard).bit();
            let mut groups = SmallVec::<[&str; 4]>::new();
            let mut waits = self.is_awaited(matches, ShardId(shard));
            for group in &matches.groups {
                if let Choice::Shard {
                    shard: chosen,
                    persistent,
                    ..
                } = group.choice
                    && chosen.0 == shard
                    && !elsewhere.contains(&&*group.filter)
                {
                    groups.push(&*group.filter);
                    waits |= persistent;
                }
            }
            let plain = matches.shards & bit != 0;
            let is_copy = copies & bit != 0;
            if is_copy && !waits {
                // not where a group's message is the first that goes there
                if routed.owed.iter().all(|(lane, _)| *lane != shard) {
                    routed.copies |= bit;
                }
                waits = true;
            }
            if self.holds_back(&message, publisher, shard, waits, routed) {
                hold_back(
                    outgoing,
                    publisher,
                    shard,
                    plain,
                    &groups,
                    routed,
                    self.config.shards,
                );
                continue;
            }
            // a shard compares it with pages that its subscribers still get
            let stamp = retained.filter(|_| plain || self.config.is_node(ShardId(shard)));
            self.send_away(
                shard,
                &message,
                outgoing.id(),
                publisher,
                plain,
                &groups,
                waits,
                stamp,
                routed,
            );
        }
        // it takes a while until one with many subscriptions is out of all groups
        for group in &matches.groups {
            if let Choice::Local { client, .. } = group.choice
                && self.has_ended(client)
                && !self.deliver_to_group(
                    &group.filter,
                    outgoing,
                    publisher,
                    &[client],
                    u64::MAX,
                    routed,
                )
            {
                self.drops.count(DropReason::SessionEnded);
            }
        }
    }

    /// The next of thousands of groups get a message; those that are left then.
    pub(crate) fn route_to_more(
        &mut self,
        left: GroupsLeft,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) -> Option<GroupsLeft> {
        let mut matches = self.matches.take().unwrap_or_default();
        let topic = outgoing.message().topic;
        matches.groups_max = fan_out_step(outgoing.message().size());
        self.topics
            .choose_more(left, topic, publisher, &mut matches);
        self.work -= (matches.groups.len() / LOOKED_AT_PER_WORK) as i64;
        self.route_away(outgoing, &matches, publisher, None, routed);
        let left = matches.groups_left;
        self.matches = Some(matches);
        if self.keeping.is_full && routed.held.take().is_some() {
            // without room there is no such record, and it does not go
            routed.refused = true;
        }
        self.move_apart(routed);
        left
    }

    /// What is to be kept by another shard is recorded before it goes there, where nobody would send it again after a crash:
    /// what the broker moves, and a QoS 2 message of a publisher that is kept, whose repeat counts for nothing. Others of
    /// such publishers do not overtake it.
    #[inline]
    fn holds_back(
        &self,
        message: &MessageRef<'_>,
        publisher: Publisher,
        shard: u8,
        waits: bool,
        routed: &Routed,
    ) -> bool {
        let qos = message.qos;
        self.keeping.records
            && !self.config.is_node(ShardId(shard))
            && (waits && self.is_recorded(qos, publisher, routed)
                || qos == QoS::ExactlyOnce
                    && (routed.passed_on > 0 || self.is_kept(publisher))
                    && self.keeping.is_forwarding(shard))
    }

    /// Whether there is to be a record of what other shards are still to get.
    fn is_recorded(&self, qos: QoS, publisher: Publisher, routed: &Routed) -> bool {
        qos == QoS::ExactlyOnce && self.is_kept(publisher)
            || routed.is_marked
            // without room it would be held up for as long
            || qos > QoS::AtMostOnce && routed.moves && !self.keeping.is_full
    }

    pub(crate) fn is_kept(&self, publisher: Publisher) -> bool {
        publisher
            .client
            .is_some_and(|client| self.sessions.slots[client.0 as usize].session.is_kept())
    }

    #[allow(
        clippy::too_many_arguments,
        reason = "the parts of one entry of a batch"
    )]
    pub(crate) fn send_away(
        &mut self,
        shard: u8,
        message: &MessageRef<'_>,
        id: Option<MessageId>,
        publisher: Publisher,
        plain: bool,
        groups: &[&str],
        waits: bool,
        retained: Option<Stamp>,
        routed: &mut Routed,
    ) {
        let is_node = self.config.is_node(ShardId(shard));
        if self.lanes[usize::from(shard)].is_due() {
            // all of them: what this shard's messages are to be retained as must not stay behind
            self.flush_lanes();
        }
        let waits = waits && message.qos > QoS::AtMostOnce;
        if is_node && self.keeping.records && message.qos > QoS::AtMostOnce {
            let away = Away {
                lane: ShardId(shard),
                message,
                publisher,
                plain,
                groups,
                waits,
                retained,
            };
            if self.post(&away, routed) {
                return;
            }
        }
        let publisher = publisher.client_id_hash;
        let is_there = self.there() & ShardId(shard).bit() != 0;
        let lane = &mut self.lanes[usize::from(shard)];
        let is_full = if is_node && is_there && message.qos > QoS::AtMostOnce {
            // backpressure bounds what clients add for a live peer
            (routed.moves || routed.passed_on > 0) && lane.is_overfull()
        } else {
            // what only clean sessions of a node that is gone want leaves room for what is kept for the others
            lane.is_full() || !is_there && !waits && lane.is_half_full()
        };
        if is_full && (is_node || message.qos == QoS::AtMostOnce) && routed.only().is_none() {
            self.counters.lane_full += 1;
            if is_node && retained.is_some() {
                self.copies.missed(ShardId(shard));
            }
            // a copy comes with the next comparison
            let is_wanted = plain || !groups.is_empty();
            let is_told = waits || is_there && message.qos > QoS::AtMostOnce;
            routed.refused |= is_wanted && is_told;
            return;
        }
        // nodes that pass messages on to each other could wait for each other for ever
        let is_passed_on = is_node && routed.passed_on > 0;
        let waits = waits && !is_passed_on;
        let name = id.map(|id| (id, false));
        let item = lane.push_publish(self.me, message, publisher, plain, groups, waits, name);
        let label = match routed.will_serial(true) {
            // a serial is between its sender and this node
            None => routed
                .label
                .clone()
                .filter(|label| !is_node || label.serial.is_none()),
            serial => Some(Arc::new(Label {
                serial,
                ..Label::default()
            })),
        };
        lane.label_last(routed.index, label);
        if routed.passed_on > 0 {
            lane.pass_on_last(routed.passed_on);
        }
        if let Some(stamp) = retained {
            lane.retain_last(stamp);
        }
        if waits {
            routed.owed.push((shard, item));
        }
    }

    /// The plain local subscribers. Where there are many of them, or groups are left, the message goes on in later turns, and
    /// `matches` with it.
    fn deliver_all(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        matches: &mut Matches,
        publisher: Publisher,
        source: Source,
        next: impl FnOnce() -> Next,
        routed: &mut Routed,
    ) {
        let retained = outgoing.message().retain;
        let step = fan_out_step(outgoing.message().size());
        let now = matches.hits.len().min(step);
        if matches.hits.len() >= BROADCAST_SUBSCRIBERS_MIN {
            // QoS 2, and what leaves another place in the store, need all their copies in one commit
            routed.is_broadcast = outgoing.message().qos == QoS::AtLeastOnce
                && !(routed.moves || routed.is_owed || routed.is_marked);
        }
        for hit in &matches.hits[..now] {
            let grant = Grant {
                qos: hit.qos,
                // [MQTT-3.3.1-9] [MQTT5-3.3.1-12] [MQTT5-3.3.1-13]
                retain: retained && hit.retain_as_published,
                ids: matches.subscription_ids(hit),
                group: None,
            };
            self.deliver(hit.client, outgoing, grant, routed);
        }
        if matches.hits.len() > now || matches.groups_left.is_some() {
            self.start_fan_out(outgoing, matches, publisher, source, next(), routed);
        }
    }

    fn start_fan_out(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        matches: &mut Matches,
        publisher: Publisher,
        source: Source,
        next: Next,
        routed: &mut Routed,
    ) {
        routed.continues = true;
        let mut is_kept = false;
        if let Source::Client(key) = source
            && let Some(slot) = self.wires.find(key)
        {
            let connection = &mut self.wires.slots[slot as usize];
            connection.fanning_out = true;
            let session = &self.sessions.slots[connection.session as usize].session;
            is_kept = session.is_kept();
        }
        // what tells a repeat is kept with all that it stands for, and a record lasts until all have the message
        let is_exactly_once = outgoing.message().qos == QoS::ExactlyOnce;
        let has_record = is_kept || matches!(source, Source::Shard(_));
        let is_one_commit =
            self.keeping.records && (routed.is_owed || has_record && is_exactly_once);
        if is_one_commit {
            self.keeping.begin();
        }
        self.fan_outs.push_back(FanOut {
            message: outgoing.keep(),
            id: outgoing.id(),
            position: matches
                .hits
                .len()
                .min(fan_out_step(outgoing.message().size())),
            // as they are: hundreds of thousands take long to copy, and longer to look at
            matches: std::mem::take(matches),
            begun: self.sessions.begun,
            publisher,
            source,
            next,
            is_accepted: outgoing.is_accepted(),
            is_one_commit,
            // what it began with has a receipt, the rest waits for the store
            routed: Routed {
                strict: true,
                moves: source == Source::Broker,
                is_let_in: routed.is_let_in || is_kept && is_exactly_once,
                retained: routed.retained,
                index: routed.index,
                label: routed.label.clone(),
                is_broadcast: routed.is_broadcast,
                ..Routed::default()
            },
        });
    }

    /// One client gets the message.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        client: ClientKey,
        outgoing: &mut Outgoing<'_>,
        grant: Grant<'_>,
        routed: &mut Routed,
    ) {
        self.work -= 1 + (outgoing.message().size() / BYTES_PER_WORK) as i64;
        let session = client.0;
        if let Some(tap) = self.sessions.operators.tap(session) {
            // A relayed message is a second copy for one client.
            if routed.only().is_none() {
                tap.push(|| outgoing.keep(), self.now.wall_ms);
            }
            return;
        }
        if (self.tenures.until > 0 || routed.only().is_some())
            && grant.group.is_none()
            && !self.takes(session, outgoing, routed)
        {
            return;
        }
        let qos = grant.qos.min(outgoing.message().qos);
        let mut is_postponed = false;
        if self.access.judges_deliveries(session) {
            match self.judge_delivery(session, outgoing.message().topic.as_str(), qos) {
                Reading::Allowed => {}
                Reading::Denied => return,
                Reading::Postponed => is_postponed = true,
            }
        }
        let keeps = self.keeping.records
            && qos > QoS::AtMostOnce
            && self.sessions.slots[session as usize].session.is_kept();
        if !keeps {
            // its acknowledgement is not that of a session before it, which the store does not have yet
            let lent = Some(routed.lent).filter(|_| qos == QoS::AtLeastOnce);
            outgoing.set_receipt(lent.unwrap_or_default());
        } else if !self.may_keep(qos, outgoing, routed) {
            return;
        }
        let connection = self.sessions.slots[session as usize].connection;
        // what counts as sent with QoS 2 is lost if the session turns out to be stranded
        let out = if connection == NONE
            || qos > QoS::AtMostOnce && (is_postponed || self.is_fenced(connection))
        {
            None
        } else {
            Some(self.wires.output(connection))
        };
        let slot = &mut self.sessions.slots[session as usize];
        let before = slot.session.inflight_len();
        let dropped = self.drops.total();
        let delivered = slot.session.deliver(
            outgoing,
            grant,
            out,
            &self.session_limits,
            &mut self.drops,
            self.now,
        );
        if delivered != Delivered::Sent {
            slot.activity.dropped += self.drops.total() - dropped;
        }
        // what is queued may have its packet id already, and wait for the store
        self.meter
            .inflight_changed(before, slot.session.inflight_len());
        let reached = matches!(delivered, Delivered::Sent | Delivered::Queued);
        if delivered != Delivered::Sent
            && let Some(limit) = slot.session.has_filled()
        {
            let client = slot.session.client_id();
            log::warn!(client = client, limit = limit; "its queue is full: from now on messages go as queue-full says, and are counted");
        }
        match delivered {
            Delivered::Sent => {
                self.counters.messages_sent += 1;
                if self
                    .wires
                    .is_early(connection, self.config.session.writes_pending_max)
                {
                    self.flush(connection);
                }
            }
            Delivered::Queued if grant.group.is_none() => {
                let seq = slot.session.last_seq();
                self.hand_overs.note_queued(session, seq, routed.index);
            }
            Delivered::Queued => {}
            Delivered::Dropped(DropReason::QueueFullRejected) => routed.refused = true,
            Delivered::Dropped(_) => {}
            Delivered::Disconnect => {
                let why = Why::Broker("the session's queue is full (queue-full: disconnect)");
                let close = Close {
                    reason: Some(ReasonCode::QUOTA_EXCEEDED),
                    why,
                    keep_will: true,
                };
                // who is still connecting comes to take what waits
                if connection != NONE && self.wires.slots[connection as usize].stage == Stage::Live
                {
                    self.close_soon(connection, close);
                }
            }
        }
        if keeps {
            if reached {
                routed.stored = true;
                match routed.receipt {
                    Some(receipt) if outgoing.message().qos == QoS::AtLeastOnce => {
                        self.keeping.expect(receipt);
                    }
                    _ => routed.strict = true,
                }
            }
            if routed.is_broadcast && connection == NONE && self.keeping.defer(session) {
                (routed.is_deferred, routed.strict) = (true, true);
                return;
            }
        } else if reached && qos == QoS::AtLeastOnce && routed.lent != Receipt::default() {
            self.keeping.expect(routed.lent);
            routed.is_lent = true;
        }
        self.note_news(session);
        // [MQTT5-3.3.4-5] a group's copy is one beside those of other filters, and does not stand for them
        if let Some(stamp) = routed.retained
            && connection != NONE
            && self.wires.slots[connection as usize].paging
            && reached
            && grant.group.is_none()
        {
            self.remember_live(connection, outgoing.message().topic, stamp);
        }
    }

    /// Before a session is given a message that its store is to keep. False: there is no room in the store.
    fn may_keep(&mut self, qos: QoS, outgoing: &mut Outgoing<'_>, routed: &mut Routed) -> bool {
        // what was accepted before only changes its place
        let is_let_in = routed.is_let_in || outgoing.is_accepted() && !self.keeping.is_behind();
        if self.keeping.is_full && !is_let_in {
            self.drops.count(DropReason::StoreFull);
            routed.refused = true;
            return false;
        }
        let mut receipt = Receipt::default();
        if qos == QoS::AtLeastOnce && outgoing.message().qos == qos && !routed.strict {
            receipt = *routed
                .receipt
                .get_or_insert_with(|| self.keeping.open_receipt());
        }
        outgoing.set_receipt(receipt);
        true
    }

    /// Registers an acknowledgement with everything that it waits for.
    pub(crate) fn await_answers(&mut self, routed: &Routed, waiter: Waiter) {
        let now_ns = self.meter.turns.now_ns();
        let mut copies = routed.copies;
        for (shard, item) in &routed.owed {
            let bit = ShardId(*shard).bit();
            let is_copy = copies & bit != 0;
            copies &= !bit;
            let shard = usize::from(*shard);
            self.lanes[shard].wait_for(*item, waiter, is_copy);
            self.meter.waits.lane(shard, *item, now_ns);
        }
        self.await_posted(routed.posted, waiter);
        match routed.receipt {
            Some(receipt) if !routed.strict => {
                if self.keeping.is_hurried() {
                    self.meter.waits.store(self.keeping.last_token(), now_ns);
                }
                self.keeping.wait_for_receipt(receipt, waiter);
            }
            receipt => {
                if let Some(receipt) = receipt {
                    self.keeping.close_receipt(receipt);
                }
                if routed.stored {
                    self.meter.waits.store(self.keeping.last_token(), now_ns);
                    self.keeping.wait_for(routed, waiter);
                }
            }
        }
    }

    /// The acknowledgement of a message that goes on waits for what its last step sent to other shards, too.
    pub(crate) fn await_more(&mut self, next: Next, routed: &mut Routed) {
        let owed = std::mem::take(&mut routed.owed);
        let posted = std::mem::take(&mut routed.posted);
        if let Next::Release(Waiter::Operator(ticket)) = next {
            self.sessions.operators.expect(ticket, 1);
            return self.await_order(
                ticket,
                &Routed {
                    owed,
                    posted,
                    ..Routed::default()
                },
            );
        }
        if let Next::Release(waiter) = next
            && let Waiter::Ack {
                session,
                generation,
                key,
            } = waiter
            && let Some(slot) = self.sessions.get(session, generation)
            && slot
                .session
                .owe_more(key, owed.len() as u16 + posted.count_ones() as u16)
        {
            self.await_posted(posted, waiter);
            let now_ns = self.meter.turns.now_ns();
            for (shard, item) in owed {
                let shard = usize::from(shard);
                self.lanes[shard].wait(item, waiter);
                self.meter.waits.lane(shard, item, now_ns);
            }
        }
    }

    /// Somebody's wait is over, or part of it.
    pub(crate) fn resolve(&mut self, waiters: &mut Vec<(Waiter, bool)>) {
        for (waiter, refused) in waiters.drain(..) {
            let waiter = match waiter {
                Waiter::Receipt(receipt) => match self.keeping.take_receipt(receipt) {
                    Some(waiter) => waiter,
                    // all its sessions have done with the message
                    None => continue,
                },
                waiter => waiter,
            };
            match waiter {
                Waiter::Ack {
                    session,
                    generation,
                    key,
                } => {
                    let Some(slot) = self.sessions.get(session, generation) else {
                        continue;
                    };
                    let mut connection = slot.connection;
                    // before 5.0 there is no way to refuse but to close without an acknowledgement; an earlier connection
                    // is closed already, and what waits behind its message is told
                    if refused
                        && !slot.session.version().is_v5()
                        && connection != NONE
                        && !slot.session.is_muted(key)
                    {
                        self.violation(connection, ReasonCode::QUOTA_EXCEEDED, REFUSED);
                        connection = NONE;
                    }
                    let Some(slot) = self.sessions.get(session, generation) else {
                        continue;
                    };
                    let out = if connection == NONE {
                        None
                    } else {
                        Some(self.wires.output(connection))
                    };
                    let error = refused.then_some(ReasonCode::QUOTA_EXCEEDED);
                    crate::crash_point(match slot.session.awaited(key) {
                        Some(4) => "puback",
                        Some(5) => "received",
                        Some(7) => "pubrel-kept",
                        _ => "suback",
                    });
                    let frees = slot.session.release(key, error, out);
                    self.freed_by_refusal(session, frees, waiter);
                    self.report_answer(session);
                    if connection != NONE {
                        self.resume(connection);
                        self.wake_pages(connection);
                    }
                }
                Waiter::Connect(key) => self.connect_is_kept(key),
                Waiter::Mark(to) => {
                    if let Some(upto) = self.keeping.take_mark(to) {
                        crate::crash_point("settled");
                        self.send_mark(to, upto, upto, true);
                    }
                }
                Waiter::Item { from, item } => self.item_is_kept(from, item, refused),
                Waiter::Given {
                    session,
                    generation,
                    seq,
                } => {
                    if !refused {
                        self.give_up(session, generation, seq);
                    }
                }
                Waiter::Settled(id) => {
                    if !refused {
                        self.settled(id);
                    }
                }
                Waiter::Operator(ticket) => self.confirm_order(ticket, refused),
                Waiter::Ban => self.ban_is_kept(),
                Waiter::Dropped => self.drop_is_kept(),
                Waiter::Will => self.will_is_kept(),
                Waiter::Reply(ticket) => self.reply_may_go(ticket),
                Waiter::Receipt(_) => {}
            }
        }
    }

    /// Notes what became of a session's acknowledgement; one that frees a packet id waits until that is kept.
    fn freed_by_refusal(&mut self, session: u32, frees: bool, waiter: Waiter) {
        self.note_news(session);
        if frees {
            self.keeping.wait(waiter);
        }
    }

    /// Items up to `upto` are done, those up to `kept` are kept.
    pub(crate) fn send_mark(&mut self, to: ShardId, upto: u64, kept: u64, is_awaited: bool) {
        let marked = &mut self.marked[usize::from(to.0)];
        marked.upto = marked.upto.max(upto);
        marked.kept = marked.kept.max(kept);
        let (upto, kept) = (marked.upto, marked.kept);
        let is_node = self.config.is_node(to);
        let refused = &mut self.refused[usize::from(to.0)];
        // a shard's publishers need not wait for a store that has no room; a node's stream tells it with what is kept
        let told = if is_node {
            refused.partition_point(|item| *item <= kept)
        } else {
            refused.len()
        };
        let refused = refused.drain(..told).collect();
        let mark = corqtt_port::routes::Mark {
            from: self.me,
            upto,
            kept,
            refused,
        };
        let lane = &self.marks[usize::from(to.0)];
        let mark = crate::lanes::ToShard::Mark(mark);
        if is_awaited {
            lane.push(mark);
        } else {
            lane.push_quietly(mark);
        }
    }

    /// A batch of another shard.
    pub(crate) fn handle_batch(&mut self, batch: Batch) {
        let from = usize::from(batch.from.0);
        if self.deferred[from].is_empty() {
            self.handle_items(batch, 0);
        } else {
            // a large fan-out of an earlier item is still under way; bounded by what the sender may have unmarked
            self.deferred[from].push_back((batch, 0));
        }
    }

    /// Goes on with batches that waited for a fan-out.
    pub(crate) fn continue_batches(&mut self, from: ShardId) {
        while let Some((batch, position)) = self.deferred[usize::from(from.0)].pop_front() {
            if !self.handle_items(batch, position) {
                break;
            }
            // while they waited there may have come many
            let is_over = self.work <= WORK_MAX / 2 || self.is_late_for_shards();
            if is_over && !self.deferred[usize::from(from.0)].is_empty() {
                self.runnable_batches |= from.bit();
                break;
            }
        }
    }

    /// Goes on with batches that a turn without work left stopped, and with one that waits for a look-up, of each shard in
    /// turn.
    pub(crate) fn continue_runnable_batches(&mut self) {
        let mut runnable = std::mem::take(&mut self.runnable_batches);
        if self.looking_up != 0 {
            let first = self.looks_next;
            let behind = self.looking_up.rotate_right(first).trailing_zeros();
            let shard = (first + behind) % u64::BITS;
            self.looks_next = (shard + 1) % u64::BITS;
            self.looking_up &= !(1 << shard);
            runnable |= 1 << shard;
        }
        while runnable != 0 {
            let from = ShardId(runnable.trailing_zeros() as u8);
            runnable &= runnable - 1;
            self.continue_batches(from);
        }
    }

    /// Handles items from `position` on; false if a large fan-out or the end of the turn's work stopped it.
    fn handle_items(&mut self, batch: Batch, position: usize) -> bool {
        let from = batch.from;
        let is_node = self.config.is_node(from);
        // a part of it may have been done in an earlier turn
        let mut heard = position > 0;
        for (index, item) in batch.items.iter().enumerate().skip(position) {
            let done = index - position;
            let looks = done.is_multiple_of(SMALL_STEPS_PER_LOOK);
            // this shard's own clients have their part of each turn
            if done > 0 && (self.work <= WORK_MAX / 2 || looks && self.is_late_for_shards()) {
                self.unkept[usize::from(from.0)].pause();
                self.runnable_batches |= from.bit();
                self.deferred[usize::from(from.0)].push_front((batch, index));
                return false;
            }
            self.work -= 1;
            match item {
                Item::Interest(interest) => {
                    heard = true;
                    self.topics.apply_interest(from, interest);
                }
                Item::Retain(message, stamp) => {
                    let unkept = &mut self.unkept[usize::from(from.0)];
                    (unkept.stored, unkept.strict) = (true, true);
                    if !self.retain_here(message.clone(), *stamp) {
                        let number = batch.first + index as u64;
                        self.refused[usize::from(from.0)].push(number);
                    }
                }
                Item::Publish(publish) if is_node && self.is_stale(from, publish.index) => {
                    self.drops.count(DropReason::Stranded);
                    self.refused[usize::from(from.0)].push(batch.first + index as u64);
                }
                Item::Publish(publish) => {
                    let message = batch.message(publish);
                    if publish.plain && !self.look_up(message.topic, Source::Shard(from), false) {
                        self.unkept[usize::from(from.0)].pause();
                        self.looking_up |= from.bit();
                        self.deferred[usize::from(from.0)].push_front((batch, index));
                        return false;
                    }
                    let groups = batch.name_of(&publish.groups);
                    let number = batch.first + index as u64;
                    let routed = self.handle_forwarded(message, publish, groups, from, number);
                    self.unkept[usize::from(from.0)].add(&routed, publish.is_owed);
                    if is_node {
                        self.owe_item(from, number, &routed);
                    }
                    if routed.refused {
                        self.refused[usize::from(from.0)].push(number);
                    }
                    if routed.continues {
                        self.deferred[usize::from(from.0)].push_front((batch, index + 1));
                        return false;
                    }
                }
            }
        }
        let first = batch.first;
        let upto = first + batch.items.len() as u64 - 1;
        // a node's lane has no turns in which it would come upon the mark
        let is_awaited = batch.is_awaited || is_node || self.draining.is_some();
        if heard {
            // what was matched without it, or is retained, is sent before they hear that it counts
            self.flush_lanes();
        }
        if !is_node {
            self.lanes[usize::from(from.0)].give_back(self.me, batch);
        }
        let unkept = std::mem::take(&mut self.unkept[usize::from(from.0)]);
        if is_node {
            if self.keeping.records && self.keeping.mark_waits(from, unkept.stored) {
                // any of them may be in what the store is still to have
                self.owe(from, first);
                self.keeping.wait(Waiter::Item { from, item: first });
            }
            if unkept.is_deferred {
                self.owe(from, first);
                let waiter = Waiter::Item { from, item: first };
                self.keeping.backlog.wait(waiter);
            }
            let kept = self.kept_of(from, upto);
            self.send_mark(from, upto, kept, is_awaited);
        } else {
            let is_kept = !self.keeping.records || self.keeping.is_marked(from, upto, unkept);
            let kept = if is_kept { upto } else { 0 };
            self.send_mark(from, upto, kept, is_awaited);
        }
        true
    }

    /// An item of another node went on to other shards: it is kept when they have it.
    fn owe_item(&mut self, from: ShardId, item: u64, routed: &Routed) {
        let mut copies = routed.copies;
        for (shard, sent) in &routed.owed {
            self.owe(from, item);
            let waiter = Waiter::Item { from, item };
            let bit = ShardId(*shard).bit();
            self.lanes[usize::from(*shard)].wait_for(*sent, waiter, copies & bit != 0);
            copies &= !bit;
        }
    }

    fn owing(&mut self, from: ShardId) -> &mut VecDeque<Owing> {
        &mut self.owing[usize::from(from.0 - self.config.shards - 1)]
    }

    fn owe(&mut self, from: ShardId, item: u64) {
        let owing = self.owing(from);
        let at = owing.partition_point(|owing| owing.item < item);
        match owing.get_mut(at) {
            Some(owing) if owing.item == item => owing.left += 1,
            _ => owing.insert(at, Owing { item, left: 1 }),
        }
    }

    /// Up to where the items of another node are kept that are done up to `upto`.
    fn kept_of(&mut self, from: ShardId, upto: u64) -> u64 {
        let first = self.owing(from).front();
        first.map_or(upto, |first| upto.min(first.item - 1))
    }

    /// A shard, or the store, has kept an item of another node, or refused it.
    fn item_is_kept(&mut self, from: ShardId, item: u64, is_refused: bool) {
        let owing = self.owing(from);
        let at = owing.partition_point(|owing| owing.item < item);
        if let Some(found) = owing.get_mut(at).filter(|owing| owing.item == item) {
            found.left -= 1;
        }
        while owing.front().is_some_and(|first| first.left == 0) {
            owing.pop_front();
        }
        if is_refused {
            let refused = &mut self.refused[usize::from(from.0)];
            let at = refused.partition_point(|known| *known < item);
            if refused.get(at) != Some(&item) {
                refused.insert(at, item);
            }
        }
        let upto = self.marked[usize::from(from.0)].upto;
        let kept = self.kept_of(from, upto);
        if kept > self.marked[usize::from(from.0)].kept {
            self.send_mark(from, upto, kept, true);
        }
    }

    /// A message that another shard matched against this one's interest.
    fn handle_forwarded(
        &mut self,
        message: MessageRef<'_>,
        publish: &Publish,
        groups: &str,
        from: ShardId,
        item: u64,
    ) -> Routed {
        let publisher = Publisher {
            client: None,
            client_id_hash: publish.publisher,
            rng: self.random(),
        };
        let mut matches = self.matches.take().unwrap_or_default();
        matches.clear();
        let is_node = self.config.is_node(from);
        let mut groups = groups;
        if let Some(name) = publish
            .will()
            .filter(|_| message.topic.as_str() == SUPERSEDED_WILL_TOPIC)
        {
            self.copies.superseded_wills().insert(name);
        } else if publish
            .will()
            .is_some_and(|name| (publish.plain || !groups.is_empty()) && self.is_superseded(name))
        {
            // its timestamp decides whether it is retained
            groups = "";
        } else if publish.plain {
            let among = if is_node { self.config.here() } else { 0 };
            self.topics
                .matches_plain(message.topic, publisher, among, &mut matches);
            self.work -= (matches.looked_at / LOOKED_AT_PER_WORK) as i64;
        }
        let copies = matches.hits.len() + usize::from(!groups.is_empty());
        let wanted = copies > 0 || matches.shards != 0 || publish.retained.is_some();
        let shared = self.share_payload(&message, wanted, !is_node);
        let mut message = message;
        if let Some(bytes) = &shared {
            message.payload = Payload::shared(bytes);
        }
        let mut frame = std::mem::take(&mut self.frame);
        let mut outgoing = Outgoing::new(message, &mut frame);
        outgoing.set_single(copies <= 1);
        let label = publish.label.as_deref();
        outgoing
            .set_accepted(publish.publisher == 0 || label.is_some_and(|label| label.is_accepted));
        outgoing.set_id(match publish.id {
            // a name of another node means nothing here
            None if is_node => self.keeping.name(self.me),
            id => id,
        });
        // its mark waits for the store, or until the sessions of its batch have done with their messages
        let strict = is_node || publish.is_owed;
        let receipt = self.unkept[usize::from(from.0)].receipt;
        let mut routed = Routed {
            strict,
            receipt: receipt.filter(|_| !strict),
            is_owed: publish.is_owed,
            // another node may have acknowledged it from its outbox; it soon hears that there is no room, and keeps the rest
            is_let_in: publish.is_owed && publish.publisher != 0
                || is_node
                || publish.passed_on > 0
                || label.is_some(),
            passed_on: publish.passed_on + u8::from(is_node),
            retained: publish.retained.as_deref().copied(),
            index: publish.index,
            label: publish.label.clone(),
            ..Routed::default()
        };
        if is_node
            && self.keeping.records
            && message.qos > QoS::AtMostOnce
            && let Some(serial) = publish.dedup_serial()
        {
            self.keeping.mark(serial, self.now.wall_ms);
            (routed.is_marked, routed.stored) = (true, true);
        }
        if is_node && let Some(stamp) = routed.retained {
            self.retain_copy(&mut outgoing, stamp, &mut routed);
        }
        self.work -= (groups.len() / NAME_BYTES_PER_WORK) as i64;
        // what a session left over is for one group, and nobody else
        let is_left_over = publish.publisher == 0
            && !publish.plain
            && publish.retained.is_none()
            && groups.split_terminator('\0').count() == 1;
        if let (Some(id), true) = (publish.id, publish.is_owed && is_left_over) {
            routed.lent = self.lend(Waiter::Settled(id));
        }
        for group in groups.split_terminator('\0') {
            self.deliver_from(from, group, &mut outgoing, publisher, &mut routed);
        }
        if routed.is_lent {
            self.receipt_done(routed.lent);
        } else {
            self.keeping.close_receipt(routed.lent);
        }
        if is_node {
            self.forward_here(&mut outgoing, &matches, publisher, &mut routed);
            self.record_item(from, item, &mut routed);
        } else {
            self.move_apart(&mut routed);
            // without room there is no such record
            routed.refused |= self.keeping.is_full && !routed.owed.is_empty();
        }
        self.deliver_all(
            &mut outgoing,
            &mut matches,
            publisher,
            Source::Shard(from),
            || Next::Batches { from, item },
            &mut routed,
        );
        // what is refused is owed until its publisher knows: after a crash its repeat would count as kept. The broker itself
        // has heard already, and another node frees no packet id here
        let is_over =
            !routed.refused || label.is_some() || publish.publisher == 0 && !self.keeping.is_full;
        if let (Some(id), true, true) = (publish.id, publish.is_owed, is_over && !routed.is_lent) {
            self.settled(id);
        }
        self.frame = frame;
        self.matches = Some(matches);
        routed
    }

    /// An item of another node goes on to other shards behind the commit that holds its serial, and is kept when they have it.
    fn record_item(&mut self, from: ShardId, item: u64, routed: &mut Routed) {
        let Some(owed) = routed.held.take() else {
            return;
        };
        for _ in bits(owed.receivers()) {
            self.owe(from, item);
        }
        if routed.is_marked {
            let (publisher, owed) = (None, owed.clone());
            self.keeping.push(Op::Owed { publisher, owed });
        }
        self.keeping.forward(Forward {
            owed: *owed,
            waiter: Some(Waiter::Item { from, item }),
            recorded: routed.is_marked,
            retained: routed.retained,
            label: routed.label.clone(),
        });
    }

    /// This shard has all that it was owed of a message.
    fn settled(&mut self, id: MessageId) {
        let shard = self.me;
        self.keeping.push(Op::Settled { id, shard });
    }

    /// What a session that is not kept says when it has done with a message that has another place until then.
    /// The first to say so is who gives it away: [`Self::receipt_done`].
    fn lend(&mut self, waiter: Waiter) -> Receipt {
        let receipt = self.keeping.open_receipt();
        self.keeping.set_waiter(receipt, waiter);
        self.keeping.expect(receipt);
        receipt
    }

    /// A shared group's message for which another shard or node chose this one; a node's stays on this node if it can.
    fn deliver_from(
        &mut self,
        from: ShardId,
        group: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        let (here, there) = (self.config.here(), self.there());
        // another node chose this one, and none of its shards
        let is_open = self.config.is_node(from);
        if is_open && self.leave_to_shard(group, outgoing, publisher, here, routed) {
            return;
        }
        let all = if routed.passed_on > PASSED_ON_MAX {
            here
        } else {
            u64::MAX
        };
        // its members here may have gone meanwhile
        let is_taken = if self.config.is_node(from) {
            let online = self.topics.online_lanes(group);
            let others = there & all & !here;
            // who sent it may have some, and chose this node among others
            let mut ways = [here, others & !from.bit(), others & from.bit()].into_iter();
            let online = ways.find(|among| among & online != 0);
            let mut among = [online.unwrap_or(here), here, there & all, all].into_iter();
            among.any(|among| self.deliver_to_group(group, outgoing, publisher, &[], among, routed))
        } else {
            // then this shard owes it to another one, since who sent it hears that it is kept
            routed.moves = true;
            let is_taken = self.deliver_to_group(group, outgoing, publisher, &[], all, routed);
            routed.moves = false;
            is_taken
        };
        if !is_taken {
            self.drops.count(DropReason::SessionEnded);
        }
    }

    /// A message of another node goes on to the other shards of this one.
    fn forward_here(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        matches: &Matches,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        let message = *outgoing.message();
        let shards = routed.only().map_or(u64::MAX, |only| {
            1 << (self.sessions.hash(only) % u64::from(self.config.shards))
        });
        for shard in bits(matches.shards & shards) {
            let waits = self.is_awaited(matches, ShardId(shard));
            if self.holds_back(&message, publisher, shard, waits, routed) {
                let of = self.config.shards;
                hold_back(outgoing, publisher, shard, true, &[], routed, of);
                continue;
            }
            let before = self.lanes[usize::from(shard)].last_will();
            self.send_away(
                shard,
                &message,
                outgoing.id(),
                publisher,
                true,
                &[],
                waits,
                routed.retained,
                routed,
            );
            // the next connection of a will's client waits until every subscriber's shard has the will
            let will = self.lanes[usize::from(shard)].last_will();
            if will > before && routed.owed.last() != Some(&(shard, will)) {
                routed.owed.push((shard, will));
            }
        }
    }

    /// The session is over, and its subscriptions go one after the other.
    fn has_ended(&self, client: ClientKey) -> bool {
        !self.sessions.slots[client.0 as usize].used
    }

    fn queue_takes(&self, client: ClientKey, outgoing: &Outgoing<'_>) -> bool {
        let session = &self.sessions.slots[client.0 as usize].session;
        session.has_room(outgoing.message(), &self.session_limits)
    }

    /// Whether a publisher waits for that shard or node: for its persistent sessions, and for all of a shard of this node
    /// where a full queue is to be told to the publisher.
    fn is_awaited(&self, matches: &Matches, shard: ShardId) -> bool {
        matches.shards_persistent & shard.bit() != 0 || self.hears_refusals(shard)
    }

    fn hears_refusals(&self, shard: ShardId) -> bool {
        let rejects = self.config.session.queue_full == QueueFull::Reject;
        rejects && self.config.here() & shard.bit() != 0
    }

    /// This node's shards, and the nodes whose links are up.
    fn there(&self) -> u64 {
        self.config.here() | self.copies.linked()
    }

    /// One member of a shared group gets the message; prefers members here, then those on the lanes of `among`, and of these
    /// nodes that are there. False: there is none.
    pub(crate) fn deliver_to_group(
        &mut self,
        full_filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        except: &[ClientKey],
        among: u64,
        routed: &mut Routed,
    ) -> bool {
        let there = self.there();
        [among & there, among & !there].into_iter().any(|among| {
            self.deliver_to_one(full_filter, outgoing, publisher, except, among, routed)
        })
    }

    fn deliver_to_one(
        &mut self,
        full_filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        except: &[ClientKey],
        among: u64,
        routed: &mut Routed,
    ) -> bool {
        let topic = outgoing.message().topic;
        let mut except = SmallVec::<[ClientKey; 4]>::from_slice(except);
        let choice = loop {
            let choice = self
                .topics
                .choose_member(full_filter, publisher, topic, &except, among);
            let is_fit = match choice {
                Some(Choice::Local { client, online, .. }) => {
                    !self.has_ended(client)
                        && (online || !routed.has_place)
                        && (!routed.wants_room || self.queue_takes(client, outgoing))
                }
                Some(Choice::Shard { online, .. }) => online || !routed.has_place,
                None => true,
            };
            match choice {
                choice if is_fit => break choice,
                Some(Choice::Local { client, .. }) if except.len() < PASSED_OVER_MAX => {
                    except.push(client);
                }
                _ => break None,
            }
        };
        match choice {
            Some(Choice::Local { client, sub, .. }) => {
                let filter: Arc<str> = full_filter.into();
                let id = sub.id.map(std::num::NonZeroU32::get);
                let grant = Grant {
                    qos: sub.qos,
                    retain: sub.retain_as_published && outgoing.message().retain,
                    ids: id.as_slice(),
                    group: Some(&filter),
                };
                self.deliver(client, outgoing, grant, routed);
                true
            }
            Some(Choice::Shard {
                shard, persistent, ..
            }) => {
                self.send_to_group(shard, persistent, full_filter, outgoing, publisher, routed);
                true
            }
            None => false,
        }
    }

    /// Another shard of `among` gets a shared group's message if it is its turn.
    fn leave_to_shard(
        &mut self,
        full_filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        among: u64,
        routed: &mut Routed,
    ) -> bool {
        let topic = outgoing.message().topic;
        let choice = self
            .topics
            .choose_shard(full_filter, publisher, topic, among);
        let Some(Choice::Shard {
            shard, persistent, ..
        }) = choice
        else {
            return false;
        };
        self.send_to_group(shard, persistent, full_filter, outgoing, publisher, routed);
        true
    }

    /// Another shard or node chooses the member.
    fn send_to_group(
        &mut self,
        shard: ShardId,
        persistent: bool,
        full_filter: &str,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        routed: &mut Routed,
    ) {
        let message = *outgoing.message();
        let groups = [full_filter];
        // what is lent is recorded for those too who are not kept
        let is_lent = routed.lent != Receipt::default();
        let waits = persistent || is_lent || self.hears_refusals(shard);
        if self.holds_back(&message, publisher, shard.0, waits, routed) {
            let of = self.config.shards;
            return hold_back(outgoing, publisher, shard.0, false, &groups, routed, of);
        }
        self.send_away(
            shard.0,
            &message,
            outgoing.id(),
            publisher,
            false,
            &groups,
            waits,
            None,
            routed,
        );
    }

    /// Messages that a member of a shared group leaves over go to another member (section 4.8.2 of 5.0); others end.
    /// A long queue takes several turns. The store has each of them all the time: it leaves a member that is still there in
    /// the commit that brings it to another one, or says which shard is still to get it, and a session that is over in the
    /// commit of all. Whoever is not kept gets it on loan: it leaves the store when that one's client has it. Not so one of
    /// QoS 2, which must not go to two clients, nor one that another node gets.
    pub(crate) fn redispatch(&mut self, mut left: Leftover, from: Former) {
        // since its last step the store may be full, say
        if let Former::Member {
            session,
            generation,
        } = from
            && self.keeps_place()
        {
            return self.take_back(session, generation, left);
        }
        let mut frame = Frame::default();
        for _ in 0..REDISPATCHED_MAX {
            let Some(unsent) = left.next() else {
                break;
            };
            self.work -= 1;
            let Some(group) = &unsent.group else {
                self.drops.count(DropReason::SessionEnded);
                continue;
            };
            let publisher = Publisher {
                client: None,
                client_id_hash: 0,
                rng: self.random(),
            };
            let id = self.keeping.name(self.me);
            let mut outgoing = Outgoing::held(&unsent.message, &mut frame);
            outgoing.set_accepted(true);
            outgoing.set_id(id);
            let lent = match from {
                Former::Member {
                    session,
                    generation,
                } if self.keeping.records => self.lend(Waiter::Given {
                    session,
                    generation,
                    seq: unsent.seq,
                }),
                _ => unsent.receipt,
            };
            let has_place = matches!(from, Former::Member { .. });
            // it stays in the batch where its former member gives it up
            let mut routed = Routed {
                strict: true,
                moves: true,
                has_place,
                wants_room: has_place || lent != Receipt::default(),
                index: self.applied(),
                lent,
                ..Routed::default()
            };
            let except: SmallVec<[ClientKey; 1]> = from.member().into_iter().collect();
            let mut give = |routed: &mut Routed| {
                let all = u64::MAX;
                self.deliver_to_group(group, &mut outgoing, publisher, &except, all, routed)
            };
            let mut is_taken = give(&mut routed);
            if !is_taken && !has_place && routed.wants_room {
                routed.wants_room = false;
                is_taken = give(&mut routed);
            }
            if let Some(owed) = routed.held.take() {
                self.move_away(*owed, None, None);
            }
            if has_place && (!is_taken || routed.refused) {
                self.keeping.close_receipt(lent);
                left.put_back(unsent);
                continue;
            }
            if !is_taken {
                self.drops.count(DropReason::SessionEnded);
            } else if routed.refused {
                // where it was lent from it still is, for the next start
                self.keeping.close_receipt(lent);
            }
            match routed.owed.first() {
                Some((shard, item)) if !routed.is_lent && lent != Receipt::default() => {
                    self.lanes[usize::from(*shard)].wait(*item, Waiter::Receipt(lent));
                }
                _ => self.receipt_done(lent),
            }
        }
        match from {
            _ if !left.is_empty() => self.jobs.push_back(Job::Redispatch { left, from }),
            Former::Member {
                session,
                generation,
            } => self.take_back(session, generation, left),
            Former::Ended {
                is_one_commit: true,
            } => self.keeping.complete(),
            Former::Ended { .. } => {}
        }
    }

    /// Whoever leaves keeps what it has: nobody can be given anything where the store or the memory has no room, and while the
    /// broker ends the others go too.
    pub(crate) fn keeps_place(&self) -> bool {
        self.session_limits.memory_full
            || self.keeping.records && (self.keeping.is_full || self.draining.is_some())
    }

    /// What nobody has taken of a session's messages for shared groups is its own again.
    fn take_back(&mut self, session: u32, generation: u32, left: Leftover) {
        if let Some(slot) = self.sessions.get(session, generation) {
            slot.session.take_back(left);
            if slot.connection != NONE {
                self.pump(session);
            }
        }
    }

    /// Another member has a message of that session.
    fn give_up(&mut self, session: u32, generation: u32, seq: u64) {
        if let Some(slot) = self.sessions.get(session, generation) {
            slot.session.give_up(seq);
            self.note_news(session);
        }
    }

    /// Publishes a will; whether the store is to have something of it.
    pub(crate) fn publish_will(&mut self, will: Will) -> bool {
        let (name, is_known, stamp) = (will.name, will.is_known, self.will_stamp(&will));
        let message = will.into_message(self.now);
        self.publish_own(
            &message,
            (name != 0).then_some(NamedWill {
                name,
                is_known,
                stamp,
            }),
        )
    }

    /// Publishes a message as the broker; whether the store is to have something of it.
    pub(crate) fn publish_own(&mut self, message: &Message, will: Option<NamedWill>) -> bool {
        let mut routed = self.route(
            message.as_ref(),
            Publisher::default(),
            Source::Broker,
            will,
            || Next::Nothing,
        );
        let is_stored = routed.stored || routed.held.is_some();
        if let Some(serial) = routed.will_serial(routed.matched) {
            self.say(Said::Marked(serial));
            if is_stored {
                self.keeping.mark(serial, self.now.wall_ms);
            }
        }
        if let Some(receipt) = routed.receipt {
            self.keeping.close_receipt(receipt);
        }
        if let Some(owed) = routed.held.take() {
            let label = routed.will_serial(true).map(|serial| Label {
                serial: Some(serial),
                ..Label::default()
            });
            self.move_away(*owed, routed.retained, label.map(Arc::new));
        }
        is_stored
    }

    /// What other shards are still to get of a message goes there behind a record of its own. To whoever gets it, it comes
    /// from the broker, which nobody can refuse.
    fn move_apart(&mut self, routed: &mut Routed) {
        if let Some(mut owed) = routed.held.take() {
            owed.id = self.keeping.name(self.me).unwrap_or(owed.id);
            owed.publisher = 0;
            self.move_away(*owed, routed.retained, None);
            (routed.stored, routed.strict) = (true, true);
        }
    }

    /// Something of the broker's own goes to other shards behind its record, and behind those of clients.
    fn move_away(&mut self, owed: Owed, retained: Option<Stamp>, label: Option<Arc<Label>>) {
        let recorded = !self.keeping.is_full;
        if recorded {
            let (publisher, owed) = (None, Box::new(owed.clone()));
            self.keeping.push(Op::Owed { publisher, owed });
        }
        self.keeping.forward(Forward {
            owed,
            waiter: None,
            recorded,
            retained,
            label,
        });
    }

    /// Tells the partition what became of a client. Publishers on other shards and nodes wait for persistent sessions.
    pub(crate) fn declare(&mut self, session: u32, persistent: bool, online: bool) {
        let client = ClientKey(session);
        self.topics
            .client_changed(client, persistent, online, &mut self.changes);
    }

    /// Tells the other shards what changed in the interest of this one.
    pub(crate) fn spread_interest(&mut self) {
        let interested = self.config.interested();
        for change in self.changes.drain(..) {
            let lanes = self.lanes.iter_mut().take(interested);
            for (shard, lane) in lanes.enumerate() {
                if shard != usize::from(self.me.0) {
                    lane.push_interest(self.me, change.clone());
                }
            }
        }
    }

    /// The other shards that have not confirmed the interest told so far.
    pub(crate) fn unconfirmed_interest(&self) -> SmallVec<[(u8, u64); 2]> {
        let behind = |(shard, lane): (usize, &crate::lanes::Lane)| {
            (lane.last_interest > lane.marked).then_some((shard as u8, lane.last_interest))
        };
        self.lanes.iter().enumerate().filter_map(behind).collect()
    }

    /// The shard that keeps a topic's retained message.
    pub(crate) fn retained_shard(&self, topic: &str) -> usize {
        (self.sessions.hash(topic) % u64::from(self.config.shards)) as usize
    }

    /// On this node; others get copies with that stamp. `None`: a limit refused it here, and they get none. Where another shard
    /// has the topic, that is not known yet.
    fn retain(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        publisher: Publisher,
        stamp: Option<Stamp>,
        routed: &mut Routed,
    ) -> Option<Stamp> {
        let stamp = stamp.unwrap_or_else(|| self.copies.stamp());
        let message = outgoing.keep();
        if let Some(client) = publisher.client {
            self.sessions.slots[client.0 as usize]
                .session
                .note_retained(message.topic.as_str(), stamp.time);
        }
        let shard = self.retained_shard(&message.topic);
        let is_system = corqtt_topics::is_system(&message.topic);
        // who subscribes to what the broker says of itself does not wait for it
        if !is_system {
            self.admission.shares.will_retain(shard);
        }
        if shard == usize::from(self.me.0) {
            if self.retain_here(message, stamp) {
                routed.stored |= self.keeping.records;
                routed.strict |= self.keeping.records;
            } else {
                routed.refused = true;
                return None;
            }
        } else {
            let qos = message.qos;
            let item = self.lanes[shard].push_retain(self.me, message, stamp);
            // kept, or refused by a limit: that shard knows, and behind its mark whoever subscribes gets it
            if qos > QoS::AtMostOnce {
                routed.owed.push((shard as u8, item));
            }
            // it goes at once, so that who subscribes now gets it. But a repeat after a crash is not retained again, so the
            // record says that it is to be, until that shard has heard of the record: behind what it retains. A will is no more
            // in the store from now on, whatever its QoS
            let is_moved = routed.moves && !is_system && !self.keeping.is_full;
            if self.keeping.records && (is_moved || self.is_recorded(qos, publisher, routed)) {
                let (shard, of) = (shard as u8, self.config.shards);
                hold_back(outgoing, publisher, shard, false, &[], routed, of);
                if let Some(owed) = &mut routed.held {
                    owed.retained = Some(stamp);
                }
            }
        }
        Some(stamp)
    }

    /// Another node retains a message, and so does this one, unless a limit here refuses it: that is not its publisher's matter.
    /// Its mark says that whoever subscribes here from then on gets it.
    fn retain_copy(&mut self, outgoing: &mut Outgoing<'_>, stamp: Stamp, routed: &mut Routed) {
        self.copies.saw(stamp);
        let mut message = outgoing.keep();
        let has_expired = |at_ms| at_ms <= self.now.wall_ms;
        if message.expires_at_ms.is_some_and(has_expired) {
            // what it replaced is over too
            message = cleared(message);
        }
        let shard = self.retained_shard(&message.topic);
        self.admission.shares.will_retain(shard);
        if shard == usize::from(self.me.0) {
            let is_kept = self.retain_here(message, stamp);
            routed.stored |= is_kept && self.keeping.records;
        } else {
            let item = self.lanes[shard].push_retain(self.me, message, stamp);
            routed.owed.push((shard as u8, item));
            routed.copies |= ShardId(shard as u8).bit();
        }
    }

    /// False: a limit leaves no room for it.
    fn retain_here(&mut self, message: Arc<Message>, stamp: Stamp) -> bool {
        self.work -= RETAIN_WORK;
        let is_system = corqtt_topics::is_system(&message.topic);
        let is_limited = self.is_retaining_limited(&message);
        if is_limited && let Err(limit) = self.room_for_retained(&message, stamp) {
            self.limited(limit, &message.topic);
            return false;
        }
        // what the broker says of itself is said anew after a restart
        let is_stored = self.keeping.records && !is_system;
        if is_stored && !message.payload.is_empty() && !self.keeping.may_retain() {
            self.drops.count(DropReason::StoreFull);
            return false;
        }
        // a removal takes less than what it removes; of nothing there may be any number
        if is_stored
            && message.payload.is_empty()
            && self.keeping.is_behind()
            && self
                .retained
                .get(TopicName::trusted(&message.topic), self.now.wall_ms)
                .is_none()
        {
            self.drops.count(DropReason::StoreFull);
            return false;
        }
        // the store takes what it is told, and is told only of what is newer than what was here
        if self.retained.set(message.clone(), stamp) && is_stored {
            self.keeping.retain(message, stamp);
        }
        self.share_retained();
        true
    }

    /// There are limits that a message may reach when it is retained.
    fn is_retaining_limited(&self, message: &Message) -> bool {
        let held = || self.admission.shares.retained().memory_bytes;
        let has_memory = || {
            !self.memory.is_limited()
                || self
                    .memory_for_retained(held(), message, message.size())
                    .is_ok()
        };
        !corqtt_topics::is_system(&message.topic)
            && (self.config.limits.retained() || !has_memory())
    }

    /// A retained message has expired: the store has it no longer than this shard.
    pub(crate) fn forget_stored(&mut self, message: Arc<Message>, stamp: Stamp) {
        if self.keeping.records && !corqtt_topics::is_system(&message.topic) {
            self.keeping.retain(cleared(message), stamp);
        }
    }

    fn room_for_retained(&self, message: &Message, stamp: Stamp) -> Result<(), Limited> {
        let (messages, bytes) = self.retained.growth(message, stamp);
        if (messages, bytes) == (0, 0) {
            return Ok(());
        }
        let held = self.admission.shares.retained();
        let exceeds = |held: u64, more: usize, maximum: u64| {
            maximum > 0 && more > 0 && held.saturating_add(more as u64) > maximum
        };
        let limits = &self.config.limits;
        if exceeds(held.messages, messages, limits.retained_messages_max) {
            return Err(Limited::RetainedMessages);
        }
        if exceeds(held.bytes, bytes, limits.retained_bytes_max) {
            return Err(Limited::RetainedBytes);
        }
        self.memory_for_retained(held.memory_bytes, message, bytes)
    }

    /// Tells the other shards how much is retained here.
    pub(crate) fn share_retained(&self) {
        let holds = Retainable {
            messages: self.retained.of_clients() as u64,
            bytes: self.retained.bytes_of_clients() as u64,
            memory_bytes: self.retained.memory_bytes() as u64,
        };
        let me = usize::from(self.me.0);
        self.admission.shares.set_retained(me, holds);
    }
}
