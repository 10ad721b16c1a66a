// SPDX-License-Identifier: Apache-2.0
//! Puts a message on the stream to another shard or node, behind an intent record where it needs one.

use std::sync::Arc;

use corqtt_codec::{MessageId, MessageRef, QoS};
use corqtt_port::routes::Label;
use corqtt_port::store::{Op, Owed};
use corqtt_session::{Outgoing, QueueFull};
use corqtt_topics::{Matches, Publisher, ShardId, Stamp};

use crate::cluster::post::PeerMessage;
use crate::persist::forwards::Forward;
use crate::route::routed::Routed;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// The message goes to that shard when its record is kept.
pub(crate) fn add_to_intent(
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
    let intent = routed.intent.get_or_insert_with(|| {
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
    intent.shards |= bit;
    if plain {
        intent.plain |= bit;
    }
    let groups = groups.iter().map(|group| ((*group).into(), ShardId(shard)));
    intent.groups.extend(groups);
}

impl Shard {
    /// Tells the other shards what changed in the interest of this one.
    pub(crate) fn spread_interest(&mut self) {
        for change in self.router.drain_changes() {
            self.outbound.push_interest(&change);
        }
    }

    /// What is to be kept by another shard is recorded before it goes there, where nobody would send it again after a crash:
    /// what the broker moves, and a QoS 2 message of a publisher that is kept, whose repeat counts for nothing. Others of
    /// such publishers do not overtake it.
    #[inline]
    pub(super) fn waits_for_intent(
        &self,
        message: &MessageRef<'_>,
        publisher: Publisher,
        shard: u8,
        waits: bool,
        routed: &Routed,
    ) -> bool {
        let qos = message.qos;
        self.persistence.has_store()
            && !self.config.is_node(ShardId(shard))
            && (waits && self.needs_intent(qos, publisher, routed)
                || qos == QoS::ExactlyOnce
                    && (routed.passed_on > 0 || self.has_stored_session(publisher))
                    && self.persistence.forwards().has_any_for(shard))
    }

    /// Whether there is to be a record of what other shards are still to get.
    pub(crate) fn needs_intent(&self, qos: QoS, publisher: Publisher, routed: &Routed) -> bool {
        qos == QoS::ExactlyOnce && self.has_stored_session(publisher)
            || routed.has_watermark
            // without room it would be held up for as long
            || qos > QoS::AtMostOnce && routed.is_move && !self.persistence.is_full()
    }

    pub(crate) fn has_stored_session(&self, publisher: Publisher) -> bool {
        publisher
            .client
            .is_some_and(|client| self.sessions[SessionSlot::of(client)].session.is_kept())
    }

    #[allow(
        clippy::too_many_arguments,
        reason = "the parts of one entry of a batch"
    )]
    pub(crate) fn send_to_stream(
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
        if self.outbound[ShardId(shard)].is_due() {
            // all of them: what this shard's messages are to be retained as must not stay behind
            self.outbound.flush();
        }
        let waits = waits && message.qos > QoS::AtMostOnce;
        if is_node && self.persistence.has_store() && message.qos > QoS::AtMostOnce {
            let for_peer = PeerMessage {
                stream: ShardId(shard),
                message,
                publisher,
                plain,
                groups,
                waits,
                retained,
            };
            if self.post_to_outbox(&for_peer, routed) {
                return;
            }
        }
        let publisher = publisher.client_id_hash;
        let is_linked = self.reachable() & ShardId(shard).bit() != 0;
        let stream = &mut self.outbound[ShardId(shard)];
        let is_full = if is_node && is_linked && message.qos > QoS::AtMostOnce {
            // backpressure bounds what clients add for a live peer
            (routed.is_move || routed.passed_on > 0) && stream.is_overfull()
        } else {
            // what only clean sessions of a node that is gone want leaves room for what is kept for the others
            stream.is_full() || !is_linked && !waits && stream.is_half_full()
        };
        if is_full && (is_node || message.qos == QoS::AtMostOnce) && routed.only().is_none() {
            self.metrics.count_stream_full();
            if is_node && retained.is_some() {
                self.cluster.replica().missed(ShardId(shard));
            }
            // a copy comes with the next comparison
            let is_wanted = plain || !groups.is_empty();
            let is_reported = waits || is_linked && message.qos > QoS::AtMostOnce;
            routed.refused |= is_wanted && is_reported;
            return;
        }
        // nodes that pass messages on to each other could wait for each other for ever
        let is_passed_on = is_node && routed.passed_on > 0;
        let waits = waits && !is_passed_on;
        let name = id.map(|id| (id, false));
        let item = stream.push_publish(self.me, message, publisher, plain, groups, waits, name);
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
        stream.label_last(routed.index, label);
        if routed.passed_on > 0 {
            stream.pass_on_last(routed.passed_on);
        }
        if let Some(stamp) = retained {
            stream.retain_last(stamp);
        }
        if waits {
            routed.awaited.push((shard, item));
        }
    }

    /// Whether a publisher waits for that shard or node: for its persistent sessions, and for all of a shard of this node
    /// where a full queue is to be told to the publisher.
    pub(super) fn is_awaited(&self, matches: &Matches, shard: ShardId) -> bool {
        matches.shards_persistent & shard.bit() != 0 || self.hears_refusals(shard)
    }

    pub(super) fn hears_refusals(&self, shard: ShardId) -> bool {
        let rejects = self.config.session.queue_full == QueueFull::Reject;
        rejects && self.config.local_shards() & shard.bit() != 0
    }

    /// This node's shards, and the nodes whose links are up.
    pub(super) fn reachable(&self) -> u64 {
        self.config.local_shards() | self.cluster.replica().linked()
    }

    /// What other shards are still to get of a message goes there behind a record of its own. To whoever gets it, it comes
    /// from the broker, which nobody can refuse.
    pub(super) fn forward_with_own_intent(&mut self, routed: &mut Routed) {
        if let Some(mut intent) = routed.intent.take() {
            intent.id = self
                .persistence
                .next_message_id(self.me)
                .unwrap_or(intent.id);
            intent.publisher = 0;
            self.forward_with_intent(*intent, routed.retained, None);
            (routed.stored, routed.needs_commit) = (true, true);
        }
    }

    /// Something of the broker's own goes to other shards behind its record, and behind those of clients.
    pub(super) fn forward_with_intent(
        &mut self,
        intent: Owed,
        retained: Option<Stamp>,
        label: Option<Arc<Label>>,
    ) {
        let recorded = !self.persistence.is_full();
        if recorded {
            let (publisher, intent) = (None, Box::new(intent.clone()));
            self.persistence.push(Op::Owed {
                publisher,
                owed: intent,
            });
        }
        self.persistence.forward(Forward {
            intent,
            waiter: None,
            recorded,
            retained,
            label,
        });
    }
}
