// SPDX-License-Identifier: Apache-2.0
//! Gives each sink a stamped copy of the messages that it selects, on the shard that accepts them.

use std::sync::atomic::Ordering::Relaxed;

use corqtt_codec::{MessageRef, Publish, QoS, TopicName, namespace};
use corqtt_port::kernel;
use corqtt_port::store::IntentRecord;
use corqtt_session::{DropReason, SessionKind};
use corqtt_topics::Publisher;

use crate::persist::forwards::Forward;
use crate::route::fan_outs::Next;
use crate::routed::{Routed, Source};
use crate::shard::Shard;
use crate::sinks::capture::Capture;
use crate::sinks::stamp::{Id, Stamped};
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::waiter::Waiter;

/// Who has published a message.
#[derive(Clone, Copy)]
pub(crate) enum Sender<'a> {
    Client(SessionSlot, Publisher),
    /// A client's id, the user name that its login has proved, and the cluster-wide id of its will or 0.
    Will(&'a str, Option<&'a str>, u64),
    Operator,
    Broker,
}

impl Shard {
    pub(crate) fn set_sinks(&mut self, wanted: &[Capture]) {
        let mut captures = self.observers.take_captures();
        captures.replace(wanted, || self.router.random());
        if !wanted.is_empty() {
            self.observers.set_captures(captures);
        }
    }

    pub(crate) fn expect_replays(&mut self, bridge: &str) {
        if let Some(captures) = self.observers.captures() {
            captures.replays.expect(bridge);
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
        let is_replay = match sender {
            Sender::Client(session, _) => {
                let state = &self.sessions[session].session;
                let client_id = state.client_id();
                state.kind() == SessionKind::Bridge
                    && captures.replays.record_and_check_replay(client_id, message)
            }
            _ => false,
        };
        // an empty one only clears the retained message
        if is_replay || message.retain && message.payload.bytes.is_empty() {
            self.node.sink_omissions().count(topics, is_replay);
            return intents;
        }
        let reads_username = captures.read_username();
        let node_rank = self.node.node_rank().load(Relaxed);
        let at_ns = captures.next_time_ns(kernel::wall_ns(), node_rank, self.me.0);
        let (own, written) = namespace::split_topic(message.topic.as_str());
        // what nobody can refuse must not fill a sink, except for wills
        let may_drop = !matches!(sender, Sender::Will(..))
            && (message.qos == QoS::AtMostOnce || corqtt_topics::is_system(written));
        for topic in topics {
            if may_drop
                && self
                    .observers
                    .gates()
                    .is_some_and(|gates| gates.drop_copy(&topic, message.topic))
            {
                continue;
            }
            let next = self
                .observers
                .captures()
                .and_then(|sinks| sinks.next_id(&topic));
            let id = match sender {
                // another node may publish the same will
                Sender::Will(.., number @ 1..) => Some(Id { origin: 0, number }),
                _ => next,
            };
            let (client_id, publisher, source) = match sender {
                Sender::Client(session, publisher) => {
                    let client_id = self.sessions[session].session.client_id();
                    (client_id, publisher, Source::Operator)
                }
                Sender::Will(client_id, ..) => (client_id, Publisher::default(), Source::Broker),
                Sender::Operator => ("", Publisher::default(), Source::Operator),
                Sender::Broker => ("", Publisher::default(), Source::Broker),
            };
            let username = match sender {
                _ if !reads_username => None,
                Sender::Client(session, _) => self.publisher_names(session).username,
                Sender::Will(_, username, _) => username,
                Sender::Operator | Sender::Broker => None,
            };
            let stamp = id.and_then(|id| {
                let stamped = Stamped {
                    id,
                    at_ns,
                    topic: written,
                    publisher: namespace::split_id(client_id).1,
                    username,
                    tenant: own.map(namespace::tenant),
                    properties: message.properties,
                };
                let mut stamp = stamped.write()?;
                if let Some(own) = own {
                    stamp.response_topic(TopicName::trusted(own)).ok()?;
                }
                Some(stamp)
            });
            let Some(stamp) = stamp else {
                self.metrics.count_drop(DropReason::CopyTooLarge);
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

    /// As [`Self::acknowledge`]. Also forwards the copies with these `intents` after the next commit, and waits for the
    /// sinks' shards, which may refuse them. With `awaits_caller`, the caller has to resolve the returned waiter.
    pub(crate) fn acknowledge_with_copies(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        mut routed: Routed,
        intents: Vec<IntentRecord>,
        awaits_caller: bool,
    ) -> Option<Waiter> {
        let (qos, id) = (publish.qos, publish.packet_id);
        if intents.is_empty() && !awaits_caller {
            self.acknowledge(slot, qos, id, routed);
            return None;
        }
        if intents.iter().any(|intent| intent.receivers() != 0) {
            routed.add_write();
        }
        let mut answers = self.acknowledge_later(slot, qos, id, routed, true);
        for intent in intents {
            self.persistence.push_intent(&intent, None);
            let forward = Forward {
                intent,
                waiter: None,
                recorded: true,
                retained: None,
                label: None,
                passed_on: 0,
            };
            match &mut answers {
                Some(answers) => answers.await_forward(self, forward),
                None => self.persistence.forward(forward),
            }
        }
        let mut answers = answers?;
        let waiter = awaits_caller.then(|| answers.expect_answer());
        answers.close(self);
        waiter
    }

    /// Adds what a copy waits for to what its message waits for.
    pub(crate) fn join_copy(&mut self, mut copy: Routed, routed: &mut Routed) {
        self.forward_with_own_intent(&mut copy);
        if let Some(receipt) = copy.receipt {
            self.persistence.receipts_mut().close(receipt);
        }
        routed.awaited.extend(copy.awaited);
        routed.outboxes |= copy.outboxes;
        if copy.stored {
            routed.add_write();
        }
        routed.refused |= copy.refused;
    }
}
