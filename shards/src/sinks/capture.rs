// SPDX-License-Identifier: Apache-2.0
//! Gives each sink a stamped copy of the messages that it selects, on the shard that accepts them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use corqtt_codec::{MessageRef, Publish, QoS, TopicFilter, TopicName, namespace};
use corqtt_port::kernel;
use corqtt_port::store::IntentRecord;
use corqtt_session::DropReason;
use corqtt_topics::Publisher;
use smallvec::SmallVec;

use super::{Id, Stamped, queue_topic};
use crate::persist::forwards::Forward;
use crate::route::fan_outs::Next;
use crate::route::routed::{Routed, Source};
use crate::route::waiter::Waiter;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// A stamp's time is unique in the cluster, because its lowest bits are the node's rank and the shard.
const SHARD_BITS: u32 = 6;
const TICK_BITS: u32 = 5 + SHARD_BITS;
/// A clock that has been set back by more than this is followed (ticks; about a second).
const AHEAD_MAX: u64 = 1 << 19;

/// What one sink selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capture {
    topic: Arc<str>,
    filters: Arc<[String]>,
}

impl Capture {
    /// `filters` are valid, and qualified where they are a tenant's. `None`: the client id is not a sink's.
    #[must_use]
    pub fn new(client_id: &str, filters: &[String]) -> Option<Self> {
        Some(Self {
            topic: queue_topic(client_id)?.into(),
            filters: filters.into(),
        })
    }

    fn selects(&self, topic: TopicName<'_>) -> bool {
        let mut filters = self.filters.iter();
        filters.any(|filter| TopicFilter::trusted(filter).matches(topic))
    }
}

/// The sinks, as one shard knows them.
#[derive(Debug, Default)]
pub(crate) struct Captures {
    /// Each with the id of its last copy.
    sinks: Vec<(Capture, Id)>,
    last_tick: u64,
}

impl Captures {
    pub(crate) fn select(&self, topic: TopicName<'_>) -> bool {
        self.sinks.iter().any(|(sink, _)| sink.selects(topic))
    }

    /// The topics of the copies that a message would have.
    pub(crate) fn topics_for(&self, topic: TopicName<'_>) -> SmallVec<[Arc<str>; 2]> {
        let selecting = self.sinks.iter().filter(|(sink, _)| sink.selects(topic));
        selecting.map(|(sink, _)| sink.topic.clone()).collect()
    }

    fn next_id(&mut self, topic: &str) -> Option<Id> {
        let mut sinks = self.sinks.iter_mut();
        let (_, last) = sinks.find(|(sink, _)| *sink.topic == *topic)?;
        last.number += 1;
        Some(*last)
    }

    fn next_time_ns(&mut self, now_ns: u64, node_rank: u8, shard: u8) -> u64 {
        let tick = now_ns >> TICK_BITS;
        let is_taken = (tick..tick + AHEAD_MAX).contains(&self.last_tick);
        self.last_tick = if is_taken { self.last_tick + 1 } else { tick };
        self.last_tick << TICK_BITS | u64::from(node_rank) << SHARD_BITS | u64::from(shard)
    }
}

/// Who has published a message.
#[derive(Clone, Copy)]
pub(crate) enum Sender<'a> {
    Client(SessionSlot, Publisher),
    /// A client's id, and the cluster-wide id of its will or 0.
    Will(&'a str, u64),
    Operator,
    Broker,
}

impl Shard {
    pub(crate) fn set_sinks(&mut self, wanted: &[Capture]) {
        let Captures { sinks, last_tick } = self.observers.take_captures();
        let numbered = wanted.iter().map(|sink| {
            let known = sinks.iter().find(|(known, _)| known.topic == sink.topic);
            let first = || Id {
                origin: self.router.random(),
                number: 0,
            };
            (sink.clone(), known.map_or_else(first, |(_, last)| *last))
        });
        let sinks: Vec<_> = numbered.collect();
        if !sinks.is_empty() {
            self.observers.set_captures(Captures { sinks, last_tick });
        }
    }

    /// Routes the sinks' copies of a message that was just `routed`, and makes its acknowledgement wait for them too.
    /// Returns the intent records of a client's copies, for [`Self::acknowledge_with_copies`].
    pub(crate) fn copy_to_sinks(
        &mut self,
        message: &MessageRef<'_>,
        sender: Sender<'_>,
        routed: &mut Routed,
    ) -> Vec<IntentRecord> {
        let mut intents = Vec::new();
        let Some(captures) = self.observers.captures() else {
            return intents;
        };
        // a publisher that is refused sends its message again, or gives it up
        let is_told = matches!(sender, Sender::Client(..)) && message.qos > QoS::AtMostOnce;
        let topics = captures.topics_for(message.topic);
        if topics.is_empty() || routed.refused && is_told {
            return intents;
        }
        let node_rank = self.limits.admission().node_rank().load(Relaxed);
        let at_ns = captures.next_time_ns(kernel::wall_ns(), node_rank, self.me.0);
        for topic in topics {
            let next = self.observers.captures().and_then(|of| of.next_id(&topic));
            let id = match sender {
                // another node may publish the same will
                Sender::Will(_, number @ 1..) => Some(Id { origin: 0, number }),
                _ => next,
            };
            let (own, written) = namespace::split_topic(message.topic.as_str());
            let (client_id, publisher, source) = match sender {
                Sender::Client(session, publisher) => {
                    let client_id = self.sessions[session].session.client_id();
                    (client_id, publisher, Source::Operator)
                }
                Sender::Will(client_id, _) => (client_id, Publisher::default(), Source::Broker),
                Sender::Operator => ("", Publisher::default(), Source::Operator),
                Sender::Broker => ("", Publisher::default(), Source::Broker),
            };
            let stamp = id.and_then(|id| {
                let stamped = Stamped {
                    id,
                    at_ns,
                    topic: written,
                    publisher: namespace::split_id(client_id).1,
                    tenant: own.map(namespace::tenant),
                    properties: message.properties,
                };
                stamped.write()
            });
            let Some(stamp) = stamp else {
                self.metrics.count_drop(DropReason::TooLarge);
                continue;
            };
            let copy = MessageRef {
                topic: TopicName::trusted(&topic),
                // QoS 0 would not wait, and QoS 1 would reach the sink before a QoS 2 publisher's packet id is stored
                qos: message.qos.max(QoS::AtLeastOnce),
                retain: false,
                properties: stamp.as_bytes(),
                expires_at_ms: None,
                payload: message.payload,
            };
            let mut of_copy = self.route(copy, publisher, source, None, || Next::Nothing);
            if is_told {
                routed.matched |= of_copy.matched;
                intents.extend(of_copy.intent.take().map(|intent| *intent));
            }
            self.join_copy(of_copy, routed);
        }
        intents
    }

    /// As [`Self::acknowledge_later`]. Also forwards the copies with these `intents` after the next commit, and waits for the
    /// sinks' shards, which may refuse them.
    pub(crate) fn acknowledge_with_copies(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        mut routed: Routed,
        intents: Vec<IntentRecord>,
        more: u16,
    ) -> Option<Waiter> {
        let (qos, id) = (publish.qos, publish.packet_id);
        if intents.is_empty() && more == 0 {
            self.acknowledge(slot, qos, id, routed);
            return None;
        }
        let answers: u32 = intents.iter().map(|of| of.receivers().count_ones()).sum();
        routed.stored |= answers > 0;
        routed.needs_commit |= answers > 0;
        let waiter = self.acknowledge_later(slot, qos, id, routed, more + answers as u16);
        for intent in intents {
            self.persistence.push_intent(&intent, None);
            self.persistence.forward(Forward {
                intent,
                waiter,
                recorded: true,
                retained: None,
                label: None,
            });
        }
        waiter
    }

    /// Adds what a copy waits for to what its message waits for.
    fn join_copy(&mut self, mut copy: Routed, routed: &mut Routed) {
        self.forward_with_own_intent(&mut copy);
        if let Some(receipt) = copy.receipt {
            self.persistence.receipts_mut().close(receipt);
        }
        routed.awaited.extend(copy.awaited);
        routed.outboxes |= copy.outboxes;
        routed.stored |= copy.stored;
        routed.needs_commit |= copy.stored;
        routed.refused |= copy.refused;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const NOW_NS: u64 = 1_800_000_000_000_000_000;

    #[test]
    fn all_shards_of_all_nodes_stamp_one_moment_with_different_times() {
        let mut times = BTreeSet::new();
        for (node_rank, shard) in (0..32).flat_map(|node| (0..64).map(move |shard| (node, shard))) {
            let mut captures = Captures::default();
            times.extend((0..5).map(|_| captures.next_time_ns(NOW_NS, node_rank, shard)));
        }
        assert_eq!(times.len(), 32 * 64 * 5);
        assert!(times.iter().all(|time| time.abs_diff(NOW_NS) < 20_000));
    }

    #[test]
    fn a_clock_that_is_set_back_far_is_followed() {
        let mut captures = Captures::default();
        let first = captures.next_time_ns(NOW_NS, 0, 0);
        assert!(captures.next_time_ns(NOW_NS - 1_000_000, 0, 0) > first);
        assert!(captures.next_time_ns(NOW_NS - 5_000_000_000, 0, 0) < first);
    }
}
