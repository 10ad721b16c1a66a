// SPDX-License-Identifier: Apache-2.0
//! Stores or refuses a delayed message of a client or an operator. Rewrites, rules and hooks have seen its real topic before,
//! and its publisher's names are added once, before it is stored.

use std::sync::Arc;

use bytes::Bytes;
use compact_str::CompactString;
use corqtt_codec::{Message, MessageRef, Publish, QoS, ReasonCode, TopicName, namespace};
use corqtt_port::inspect::Refusal;
use corqtt_port::kernel::wall_ms;
use corqtt_session::{Frame, Outgoing};

use crate::caller::{Outcome, ReplyTo, reply};
use crate::delayed::{Delay, DelayedId, Entry, Schedule, SourceHash};
use crate::observe::feed::Client;
use crate::routed::{Routed, Source};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::waiter::Waiter;

/// Storing this many bytes costs one unit of the turn's work budget.
pub(super) const BYTES_PER_WORK: usize = 1024;

/// A message that asks for a delay.
struct Offer<'a> {
    delay: Delay,
    message: MessageRef<'a>,
    expiry_secs: Option<u32>,
    publisher: Client<'a>,
    is_user_proved: bool,
    source: Option<SourceHash>,
    /// The message must not enter a queue that the cluster would not adopt.
    needs_claim: bool,
}

struct Stored {
    queue: SessionSlot,
    id: DelayedId,
    /// Calendar time.
    due_ms: u64,
    due_unix_ms: u64,
}

/// Why a message is not stored.
enum NotStored {
    Unclaimed,
    NoRoom,
}

impl Shard {
    /// The delay of a connection's current PUBLISH, and its topic as it is written. No later packet has changed its alias.
    #[inline(never)]
    pub(crate) fn delay_of<'a>(
        &'a self,
        slot: ConnectionSlot,
        publish: &Publish<'a>,
    ) -> Option<(Delay, &'a str)> {
        let state = &self.sessions[self.connections[slot].session].session;
        let written = match publish.topic {
            Some(topic) => topic.as_str(),
            None => state.topic_of_alias(publish.properties.topic_alias?, false)?,
        };
        Some((Delay::split(written).ok()?.0, written))
    }

    /// Stores a client's delayed message, and acknowledges it after the commit. `packet` is the PUBLISH, and the buffer of a
    /// large one.
    #[inline(never)]
    pub(crate) fn accept_delayed(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        message: MessageRef<'_>,
        packet: (&[u8], Option<&Bytes>),
    ) {
        let (session, topic) = (self.connections[slot].session, message.topic);
        let (delay, written) = (self.delay_of(slot, publish)).expect("its topic was split before");
        let written = CompactString::new(written);
        // once the message is due, nobody can be refused any more
        if publish.qos > QoS::AtMostOnce
            && let Some(output) = self.output_refusing_topic(session, topic)
        {
            self.note_refusing_output(session, output);
            return self.acknowledge(slot, publish.qos, publish.packet_id, Routed::refusal());
        }
        let state = &self.sessions[session].session;
        let [client_id, username] =
            [state.client_id(), Client::from(state).username].map(CompactString::new);
        let offer = Offer {
            delay,
            message,
            expiry_secs: publish.properties.message_expiry_secs,
            publisher: Client {
                id: &client_id,
                username: &username,
            },
            is_user_proved: self.publisher_names(session).username.is_some(),
            source: Some(SourceHash::of(
                namespace::split_user(state.qualified_user())
                    .0
                    .unwrap_or_default(),
            )),
            // a held PUBLISH is lost if its client leaves, which it may do at once after QoS 0
            needs_claim: publish.qos > QoS::AtMostOnce,
        };
        match self.store_delayed(&offer) {
            Ok(stored) => self.acknowledge_delayed(slot, publish, topic, &stored),
            Err(NotStored::Unclaimed) => {
                self.delayed.hold_publisher(self.connections.key(slot));
                self.hold_publish(slot, topic, packet);
            }
            Err(NotStored::NoRoom) => self.refuse_delayed(
                slot,
                publish,
                TopicName::trusted(&written),
                ReasonCode::QUOTA_EXCEEDED,
                "a delayed message for which there is no room",
            ),
        }
    }

    /// Refuses a PUBLISH below `$delayed/`. `why` is for the log.
    #[cold]
    pub(crate) fn refuse_delayed(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        written: TopicName<'_>,
        reason: ReasonCode,
        why: &'static str,
    ) {
        if publish.qos == QoS::AtMostOnce || self.connections[slot].version.is_v5() {
            return self.refuse_publish(slot, publish, written, reason);
        }
        // [MQTT-4.8.0-2] before 5.0 there is no way to refuse but to close without an acknowledgement
        self.publish_refused(self.connections[slot].session, written.as_str(), reason);
        self.violation(slot, reason, why);
    }

    fn acknowledge_delayed(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        stored: &Stored,
    ) {
        let session = self.connections[slot].session;
        let past = self.sessions[session].activity.past.get_or_insert_default();
        past.delayed.add(stored.due_ms);
        self.trace_decision(session, "delayed", topic.as_str(), |_| {
            format!("id={}", stored.id)
        });
        let mut routed = Routed {
            matched: true,
            ..Routed::default()
        };
        if self.persistence.has_store() {
            routed.add_write();
        }
        self.acknowledge(slot, publish.qos, publish.packet_id, routed);
    }

    /// Stores an operator's delayed message, and answers when it is durable. Returns its id and its due time (Unix ms).
    pub(super) fn delay_by_order(
        &mut self,
        message: Arc<Message>,
        delay: Delay,
        to: ReplyTo<Outcome>,
    ) -> Option<(DelayedId, u64)> {
        let message = self.name_operator(message);
        let secs_until = |at_ms: u64| at_ms.saturating_sub(wall_ms()).div_ceil(1000).max(1);
        let offer = Offer {
            delay,
            message: Message::as_ref(&message),
            expiry_secs: (message.expires_at_ms)
                .map(|at_ms| secs_until(at_ms).try_into().unwrap_or(u32::MAX)),
            publisher: Client {
                id: "",
                username: "",
            },
            is_user_proved: false,
            source: None,
            needs_claim: false,
        };
        let stored = self
            .admit_order(&message, Source::Operator)
            .and_then(|_| self.store_delayed(&offer).map_err(|_| Refusal::DelayedFull));
        match stored {
            Ok(Stored {
                queue,
                id,
                due_unix_ms,
                ..
            }) => {
                let waiter = Waiter::Operator(self.begin_order(to, None));
                match self.delayed.is_claimed(queue) {
                    true => self.await_delayed(waiter),
                    false => self.delayed.hold_order(waiter),
                }
                Some((id, due_unix_ms))
            }
            Err(refusal) => {
                reply(to, Outcome::Refused(refusal));
                None
            }
        }
    }

    /// Answers the waiter when what the queues have now is durable.
    pub(super) fn await_delayed(&mut self, waiter: Waiter) {
        match self.persistence.has_store() {
            true => self.persistence.wait(waiter),
            false => self.resolve_with(|_, resolved| resolved.push((waiter, false))),
        }
    }

    fn store_delayed(&mut self, offer: &Offer<'_>) -> Result<Stored, NotStored> {
        // The turn may have begun before the publisher sent the message. A pause between these two reads makes it later.
        let unix_ms = wall_ms();
        let now_ms = self.config.calendar.now_ms();
        let by_unix_time = matches!(offer.delay, Delay::UntilUnixSecs(_))
            && (self.config.nodes == 0 || self.cluster.replica().has_unix_delays());
        let schedule = match by_unix_time {
            true => Schedule::by_unix_time(offer.delay, unix_ms),
            false => Schedule::new(offer.delay, now_ms, unix_ms),
        };
        let entry = Entry {
            id: DelayedId {
                stamp: self.node.withdrawals().next_stamp(now_ms),
                random: self.router.random() as u32,
            },
            schedule,
            client_id: offer.publisher.id,
            username: offer.publisher.username,
            is_user_proved: offer.is_user_proved,
            source: offer.source,
            expiry_secs: offer.expiry_secs,
            message: offer.message,
        };
        let (encoded, mut frame) = (entry.encode(), Frame::default());
        let outgoing = &mut Outgoing::new(entry.stored(&encoded), &mut frame);
        let bytes = outgoing.message().size();
        self.budget.spend(2 + (bytes / BYTES_PER_WORK) as i64);
        let own = namespace::split_topic(offer.message.topic.as_str()).0;
        let own = own.unwrap_or_default();
        if !self.has_room_for_delayed(own, bytes) {
            return Err(NotStored::NoRoom);
        }
        let level = entry.schedule.first_level();
        let turn = entry.turn(level);
        let queue = self.delay_queue_for(&(own.into(), level), turn);
        if offer.needs_claim && !self.delayed.is_claimed(queue) {
            return Err(NotStored::Unclaimed);
        }
        if !self.tenant_takes(queue, outgoing, false, &Routed::default()) {
            return Err(NotStored::NoRoom);
        }
        self.append_delayed(queue, turn, outgoing, entry.ids());
        let (due_ms, due_unix_ms) = match by_unix_time {
            true => (now_ms + (schedule.due_ms - unix_ms), schedule.due_ms),
            false => (schedule.due_ms, self.config.calendar.shown(schedule.due_ms)),
        };
        Ok(Stored {
            queue,
            id: entry.id,
            due_ms,
            due_unix_ms,
        })
    }
}
