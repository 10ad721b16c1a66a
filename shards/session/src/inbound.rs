// SPDX-License-Identifier: Apache-2.0
//! Client to broker: PUBLISH with aliases and Receive Maximum, QoS 2 exchanges, and acknowledgements in order.

use crate::lazy::Empty;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use corqtt_codec::packet_type::{PUBACK, PUBCOMP, PUBREC, SUBACK};
use corqtt_codec::{
    Packet, PacketId, Publish, QoS, ReasonCode, SubAck, TopicName, UserProperties, encode,
    encode_ack,
};

use crate::{Limits, Output, Session};

/// The client broke a protocol rule or exceeded a quota. The connection is closed, with a reason code in MQTT 5.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client sent {text} ({reason})")]
pub struct Violation {
    /// The reason code for DISCONNECT.
    pub reason: ReasonCode,
    /// For the log: what the client did.
    pub text: &'static str,
}

impl Violation {
    #[must_use]
    pub const fn new(reason: ReasonCode, text: &'static str) -> Self {
        Self { reason, text }
    }
}

/// A topic, from the packet or from an alias.
#[derive(Clone, Debug)]
pub enum PublishTopic<'a> {
    /// The packet has the topic name.
    Named(TopicName<'a>),
    /// The packet has only an alias for this topic name.
    Aliased(Arc<str>),
}

impl PublishTopic<'_> {
    #[inline]
    #[must_use]
    pub fn name(&self) -> TopicName<'_> {
        match self {
            Self::Named(name) => *name,
            Self::Aliased(name) => TopicName::trusted(name),
        }
    }
}

/// What to do with a PUBLISH.
#[derive(Clone, Debug)]
pub enum Inbound<'a> {
    /// Route the message, then call [`Session::acknowledge`].
    Route(PublishTopic<'a>),
    /// A repeat of a QoS 2 message that is known `[MQTT-4.3.3-2] [MQTT5-4.3.3-10]`: nothing to route, call
    /// [`Session::acknowledge_repeat`].
    Repeat,
}

/// A QoS 2 message of the client between PUBLISH and PUBREL.
#[derive(Debug)]
pub(crate) struct Received {
    /// Counts against our Receive Maximum on this connection.
    pub(crate) counted: bool,
}

/// Identifies a waiting acknowledgement; valid while its session lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckKey {
    sequence: u32,
    subscription: bool,
}

/// Waiting acknowledgements, in the order of their packets. SUBACK and UNSUBACK have a separate order. An acknowledgement is
/// sent when all its answers (from the store, shards or peers) have come and all earlier acknowledgements are sent.
#[derive(Debug, Default)]
pub struct AckRing {
    publishes: VecDeque<Waiting<PublishAck>>,
    first: u32,
    /// An index of the waiting PUBRECs. Built at the first look-up by packet id, and dropped when no PUBREC waits.
    pubrecs: Option<Box<PubRecs>>,
    /// `None` while none waits, since most clients subscribe only once.
    subscriptions: Option<Box<SubscriptionAcks>>,
    /// As `first`, for `subscriptions`.
    first_subscription: u32,
}

impl Empty for AckRing {
    const EMPTY: &'static Self = &Self {
        publishes: VecDeque::new(),
        first: 0,
        pubrecs: None,
        subscriptions: None,
        first_subscription: 0,
    };
}

/// The [`PubRecs`] index is discarded once an entry's offset reaches this value, so that its `u32` offsets never wrap.
const OFFSET_MAX: u32 = 1 << 31;

/// The waiting PUBRECs by packet id. Thousands may be refused at once, and each refusal looks up the later PUBRECs with its
/// id.
#[derive(Debug, Default)]
struct PubRecs {
    /// The sequence number from which `offsets` count.
    base: u32,
    offsets: BTreeSet<(PacketId, u32)>,
}

#[derive(Debug, Default)]
struct SubscriptionAcks {
    waiting: VecDeque<Waiting<SubscriptionAck>>,
    /// The total length of the waiting acknowledgements' reason codes.
    bytes: usize,
}

#[derive(Debug)]
struct Waiting<T> {
    /// How many confirmations from the store, shards or peers the acknowledgement still waits for.
    pending: u16,
    /// The acknowledgement is never sent: its connection is gone, or is being closed because an MQTT 3 message was refused.
    muted: bool,
    ack: T,
}

#[derive(Clone, Copy, Debug)]
struct PublishAck {
    packet_type: u8,
    id: PacketId,
    reason: ReasonCode,
    /// Set for a PUBACK or PUBCOMP that ends an exchange which counts against our Receive Maximum.
    counts: bool,
}

impl PublishAck {
    fn is_pubrec(&self) -> bool {
        self.packet_type == PUBREC
    }
}

#[derive(Debug)]
struct SubscriptionAck {
    id: PacketId,
    unsubscribe: bool,
    codes: Box<[u8]>,
}

/// In [`AckRing::len`], this many reason codes of waiting SUBACKs and UNSUBACKs count as one more acknowledgement. A single
/// packet can have hundreds of thousands of codes.
const CODES_PER_ACK: usize = 64;

impl AckRing {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        let weight = |acks: &SubscriptionAcks| acks.waiting.len() + acks.bytes / CODES_PER_ACK;
        self.publishes.len() + self.subscriptions.as_deref().map_or(0, weight)
    }

    pub(crate) const fn has_subscriptions(&self) -> bool {
        self.subscriptions.is_some()
    }

    /// The indices of the later PUBRECs with the same packet id as the PUBREC at `index`.
    fn same_behind(&mut self, index: usize) -> Vec<usize> {
        let (first, publishes) = (self.first, &self.publishes);
        let pubrecs = self.pubrecs.get_or_insert_with(|| {
            let waiting = (0..)
                .zip(publishes)
                .filter(|(_, each)| each.ack.is_pubrec());
            Box::new(PubRecs {
                base: first,
                offsets: waiting
                    .map(|(offset, each)| (each.ack.id, offset))
                    .collect(),
            })
        });
        let left = first.wrapping_sub(pubrecs.base);
        let (id, offset) = (publishes[index].ack.id, left + index as u32);
        let behind = pubrecs.offsets.range((id, offset + 1)..=(id, u32::MAX));
        behind.map(|(_, offset)| (offset - left) as usize).collect()
    }

    #[inline]
    fn push(&mut self, waiting: Waiting<PublishAck>) -> u32 {
        let sequence = self.first.wrapping_add(self.publishes.len() as u32);
        if let Some(pubrecs) = &mut self.pubrecs
            && waiting.ack.is_pubrec()
        {
            let offset = sequence.wrapping_sub(pubrecs.base);
            pubrecs.offsets.insert((waiting.ack.id, offset));
        }
        self.publishes.push_back(waiting);
        sequence
    }

    /// Removes the oldest PUBACK, PUBREC or PUBCOMP, if it waits for no more confirmations.
    fn pop(&mut self) -> Option<Waiting<PublishAck>> {
        let done = self.publishes.pop_front_if(|first| first.pending == 0)?;
        if let Some(pubrecs) = &mut self.pubrecs {
            let offset = self.first.wrapping_sub(pubrecs.base);
            pubrecs.offsets.remove(&(done.ack.id, offset));
            if pubrecs.offsets.is_empty() || offset >= OFFSET_MAX {
                // the next look-up rebuilds the index
                self.pubrecs = None;
            }
        }
        self.first = self.first.wrapping_add(1);
        Some(done)
    }

    /// For the end of a connection.
    pub(crate) fn mute(&mut self) {
        self.publishes.shrink_to_fit();
        for waiting in &mut self.publishes {
            waiting.muted = true;
        }
        if let Some(acks) = &mut self.subscriptions {
            for waiting in &mut acks.waiting {
                waiting.muted = true;
            }
        }
    }
}

impl Session {
    /// PUBLISH from the client: aliases, QoS 2 repeats, flow control. Does not acknowledge.
    ///
    /// # Errors
    /// The client broke a protocol rule or exceeded a quota; the connection is to be closed.
    #[inline(always)]
    pub fn handle_publish<'a>(
        &mut self,
        publish: &Publish<'a>,
        limits: &Limits,
    ) -> Result<Inbound<'a>, Violation> {
        let topic = match (publish.topic, publish.properties.topic_alias) {
            (Some(name), None) => PublishTopic::Named(name),
            (name, alias) => self.resolve_alias(name, alias, limits)?,
        };
        let Some(id) = publish.packet_id else {
            return Ok(Inbound::Route(topic));
        };
        // [MQTT5-3.3.4-7] By section 4.9, every PUBCOMP raises a client's send quota, even one for a message of an earlier
        // connection. Allow that many more messages, up to a total of twice our Receive Maximum.
        let maximum = limits.receive_maximum;
        let quota = maximum.saturating_add(self.received_credit.min(maximum));
        let full = self.received_unacked >= quota && self.version.is_v5();
        // [MQTT-4.3.2-2] [MQTT5-4.3.2-5] ids of QoS 1 are not remembered, and DUP is not looked at
        let mut inbound = Inbound::Route(topic);
        if publish.qos == QoS::ExactlyOnce
            && let Some(received) = self.inbound.get_mut(id)
        {
            // [MQTT-4.3.3-2] [MQTT5-4.3.3-10] the same id again is the same message until PUBREL
            inbound = Inbound::Repeat;
            if received.counted {
                return Ok(inbound);
            }
            received.counted = true;
        }
        if full && !self.is_quota_waived {
            return Err(RECEIVE_MAXIMUM);
        }
        // an MQTT 3 client has no Receive Maximum and could leave 65,535 QoS 2 messages without PUBREL, so limit their
        // number while memory is full
        if limits.memory_full && self.inbound.len() >= usize::from(maximum.max(FEW_RECEIVED)) {
            return Err(FEWER_RECEIVED);
        }
        self.received_unacked = self.received_unacked.saturating_add(1);
        Ok(inbound)
    }

    /// For a store that may lose its last commits: frees the packet id of this PUBLISH if the session wrongly still has it
    /// from an earlier connection's QoS 2 message. A real repeat has DUP `[MQTT-3.3.1-1] [MQTT5-3.3.1-1]`, so without DUP
    /// the message is new, and the store has lost the PUBREL. Returns whether the id was freed. Call
    /// [`Self::handle_publish`] afterwards.
    pub fn free_again(&mut self, publish: &Publish<'_>) -> bool {
        let Some(id) = publish.packet_id else {
            return false;
        };
        let is_first = publish.qos == QoS::ExactlyOnce && !publish.dup;
        // only an id from an earlier connection can be stale
        let is_lost = |received: &mut Received| !received.counted;
        if !is_first || !self.inbound.get_mut(id).is_some_and(is_lost) {
            return false;
        }
        self.inbound.remove(id);
        if let Some(journal) = self.journal() {
            journal.freed(id);
        }
        true
    }

    fn resolve_alias<'a>(
        &mut self,
        name: Option<TopicName<'a>>,
        alias: Option<u16>,
        limits: &Limits,
    ) -> Result<PublishTopic<'a>, Violation> {
        let Some(alias) = alias else {
            return Err(Violation::new(
                ReasonCode::PROTOCOL_ERROR,
                "a PUBLISH without topic and alias",
            ));
        };
        // [MQTT5-3.2.2-17] [MQTT5-3.2.2-18] [MQTT5-3.3.2-9] [MQTT5-3.3.2-12]
        if alias == 0 || alias > limits.topic_alias_maximum {
            return Err(Violation::new(
                ReasonCode::TOPIC_ALIAS_INVALID,
                "a topic alias that is 0 or above the maximum",
            ));
        }
        let aliases = self.inbound_aliases.get_or_insert_default();
        match name {
            Some(name) => {
                let set = aliases.set(alias, name.as_str(), limits.alias_bytes());
                set.map_err(|exceeds| {
                    if limits.memory_full {
                        let text = "its topic aliases grow while memory-max is reached";
                        Violation::new(exceeds.reason, text)
                    } else {
                        exceeds
                    }
                })?;
                Ok(PublishTopic::Named(name))
            }
            None => match aliases.topic(alias) {
                Some(topic) => Ok(PublishTopic::Aliased(topic.clone())),
                // section 3.3.2.3.4: the receiver has no mapping
                None => Err(Violation::new(
                    ReasonCode::PROTOCOL_ERROR,
                    "a topic alias that was never set",
                )),
            },
        }
    }

    /// Acknowledges a routed PUBLISH: PUBACK or PUBREC is sent once `pending` answers from the store, shards or peers have
    /// come ([`Session::release`]) `[MQTT-4.3.2-2] [MQTT5-4.3.2-4] [MQTT5-4.3.3-8]`. Returns the key for those answers;
    /// `None` if `pending` is 0 or the QoS is 0.
    #[inline]
    pub fn acknowledge(
        &mut self,
        qos: QoS,
        id: Option<PacketId>,
        reason: ReasonCode,
        pending: u16,
        out: &mut Output,
    ) -> Option<AckKey> {
        // [MQTT-3.3.4-1] [MQTT5-3.3.4-1]
        let id = id?;
        let packet_type = if qos == QoS::ExactlyOnce {
            // An error code ends the exchange [MQTT5-4.3.3-9]. MQTT 3 cannot send the error, so PUBREL will still come.
            // The message's expiry does not end the exchange [MQTT5-4.3.3-13].
            if !(reason.is_error() && self.version.is_v5()) {
                self.inbound.push(id, Received { counted: true });
                if let Some(journal) = self.journal() {
                    journal.received(id);
                }
            }
            PUBREC
        } else {
            PUBACK
        };
        self.push_ack(
            PublishAck {
                packet_type,
                id,
                reason,
                counts: packet_type == PUBACK,
            },
            pending,
            out,
        )
    }

    /// Sends PUBREC for a repeated QoS 2 PUBLISH, after the first PUBREC if that still waits.
    pub fn acknowledge_repeat(&mut self, id: PacketId, out: &mut Output) {
        self.push_ack(
            PublishAck {
                packet_type: PUBREC,
                id,
                reason: ReasonCode::SUCCESS,
                counts: false,
            },
            0,
            out,
        );
    }

    /// PUBREL: frees the client's packet id and sends PUBCOMP, also for an unknown id `[MQTT-4.3.3-2] [MQTT5-4.3.3-11]
    /// [MQTT5-4.3.3-12]`. In a durable session the PUBCOMP for a known id waits for the commit: the returned key then needs
    /// one answer.
    #[inline]
    pub fn handle_pubrel(&mut self, id: PacketId, out: &mut Output) -> Option<AckKey> {
        let mut pending = 0;
        let (reason, counts) = match self.inbound.remove(id) {
            Some(received) => {
                if let Some(journal) = self.journal() {
                    journal.freed(id);
                    pending = 1;
                }
                (ReasonCode::SUCCESS, received.counted)
            }
            // [MQTT5-3.7.2-1]
            None => (ReasonCode::PACKET_IDENTIFIER_NOT_FOUND, false),
        };
        self.push_ack(
            PublishAck {
                packet_type: PUBCOMP,
                id,
                reason,
                counts,
            },
            pending,
            out,
        )
    }

    #[inline(always)]
    fn push_ack(&mut self, ack: PublishAck, pending: u16, out: &mut Output) -> Option<AckKey> {
        // [MQTT-4.6.0-2] [MQTT-4.6.0-3] [MQTT5-4.6.0-2] [MQTT5-4.6.0-3] never overtake a waiting acknowledgement
        if pending == 0 && self.acks.publishes.is_empty() {
            self.write_ack(ack, out);
            return None;
        }
        let sequence = self.acks.push(Waiting {
            pending,
            muted: false,
            ack,
        });
        (pending > 0).then_some(AckKey {
            sequence,
            subscription: false,
        })
    }

    #[inline(always)]
    fn write_ack(&mut self, ack: PublishAck, out: &mut Output) {
        // section 4.9 of 5.0: a message counts against Receive Maximum until PUBACK, PUBCOMP, or a PUBREC with an error
        let is_refusal = ack.packet_type == PUBREC && ack.reason.is_error() && self.version.is_v5();
        if ack.counts || is_refusal {
            self.received_unacked = self.received_unacked.saturating_sub(1);
        } else if ack.packet_type == PUBCOMP {
            self.received_credit = self.received_credit.saturating_add(1);
        }
        // [MQTT-2.3.1-6] [MQTT5-2.2.1-5] the id is that of the acknowledged packet; without properties, Maximum Packet Size
        // cannot be exceeded
        encode_ack(
            ack.packet_type,
            ack.id,
            ack.reason,
            self.version,
            out.bytes_mut(),
        );
    }

    /// Sends SUBACK or UNSUBACK once `pending` answers from the store, shards or peers have come ([`Session::release`]).
    /// `codes` has a reason code per filter. Returns the key for those answers; `None` if `pending` is 0.
    pub fn acknowledge_subscription(
        &mut self,
        id: PacketId,
        unsubscribe: bool,
        codes: &[u8],
        pending: u16,
        out: &mut Output,
    ) -> Option<AckKey> {
        if pending == 0 && self.acks.subscriptions.is_none() {
            write_suback(id, unsubscribe, codes, self.version, out);
            return None;
        }
        let first = self.acks.first_subscription;
        let acks = self.acks.subscriptions.get_or_insert_with(Box::default);
        let sequence = first.wrapping_add(acks.waiting.len() as u32);
        let ack = SubscriptionAck {
            id,
            unsubscribe,
            codes: codes.into(),
        };
        acks.bytes += codes.len();
        acks.waiting.push_back(Waiting {
            pending,
            muted: false,
            ack,
        });
        (pending > 0).then_some(AckKey {
            sequence,
            subscription: true,
        })
    }

    /// The packet type of a waiting acknowledgement. An UNSUBACK is reported as SUBACK.
    #[inline]
    #[must_use]
    pub fn awaited(&self, key: AckKey) -> Option<u8> {
        if key.subscription {
            return Some(SUBACK);
        }
        let index = key.sequence.wrapping_sub(self.acks.first) as usize;
        let waiting = self.acks.publishes.get(index)?;
        Some(waiting.ack.packet_type)
    }

    /// The number of answers (from the store, shards or peers) that a PUBACK, PUBREC or PUBCOMP still waits for, and its
    /// reason code so far.
    #[must_use]
    pub fn waiting_ack(&self, key: AckKey) -> Option<(u16, ReasonCode)> {
        let index = key.sequence.wrapping_sub(self.acks.first) as usize;
        let waiting = self.acks.publishes.get(index).filter(|_| !key.subscription);
        waiting.map(|waiting| (waiting.pending, waiting.ack.reason))
    }

    /// Whether the client will never see this acknowledgement: its connection is gone or an MQTT 3 message was refused, and
    /// the client has not repeated the message on a newer connection. True for a key that no longer waits, and always false
    /// for SUBACK and UNSUBACK.
    #[must_use]
    pub fn is_muted(&mut self, key: AckKey) -> bool {
        if key.subscription {
            return false;
        }
        let index = key.sequence.wrapping_sub(self.acks.first) as usize;
        let Some(first) = self.acks.publishes.get(index) else {
            return true;
        };
        // after a refusal, and always at QoS 1, the same packet id belongs to a new message
        let may_repeat = first.ack.is_pubrec() && !first.ack.reason.is_error();
        first.muted
            && (!may_repeat || {
                let again = self.acks.same_behind(index);
                again.into_iter().all(|at| self.acks.publishes[at].muted)
            })
    }

    /// Whether the acknowledgement no longer waits: it was sent, or discarded, for example because its connection is gone.
    #[must_use]
    pub fn has_left(&self, key: AckKey) -> bool {
        let first = match (&self.acks.subscriptions, key.subscription) {
            (Some(_), true) => self.acks.first_subscription,
            (None, true) => return true,
            (_, false) => self.acks.first,
        };
        // sequence numbers wrap; fewer than half of them are ever waiting
        (key.sequence.wrapping_sub(first) as i32) < 0
    }

    /// The number of answers (from the store, shards or peers) that a SUBACK or UNSUBACK still waits for.
    #[must_use]
    pub fn answers_pending(&self, key: AckKey) -> u16 {
        let waiting = self.acks.subscriptions.as_ref().and_then(|acks| {
            let index = key.sequence.wrapping_sub(self.acks.first_subscription) as usize;
            acks.waiting.get(index)
        });
        waiting.map_or(0, |waiting| waiting.pending)
    }

    /// Makes a waiting PUBACK, PUBREC or PUBCOMP wait for `answers` more confirmations. Returns false if the acknowledgement
    /// no longer waits.
    pub fn await_more(&mut self, key: AckKey, answers: u16) -> bool {
        let index = key.sequence.wrapping_sub(self.acks.first) as usize;
        match self.acks.publishes.get_mut(index) {
            Some(waiting) if !key.subscription => {
                waiting.pending = waiting.pending.saturating_add(answers);
                true
            }
            _ => false,
        }
    }

    /// Counts one answer for a waiting acknowledgement, and writes all acknowledgements that are now ready to `out`. `error`
    /// replaces the reason code, except in SUBACK and UNSUBACK; in MQTT 3 the acknowledgement is then never sent. A key that
    /// no longer waits is ignored.
    ///
    /// Returns true if the acknowledgement now waits for one more answer, from the store. The packet id of a refused QoS 2
    /// message must be free in the store before the client can reuse it.
    pub fn release(
        &mut self,
        key: AckKey,
        error: Option<ReasonCode>,
        mut out: Option<&mut Output>,
    ) -> bool {
        let mut frees = false;
        if key.subscription {
            let ring = &mut *self.acks;
            let Some(acks) = &mut ring.subscriptions else {
                return false;
            };
            let index = key.sequence.wrapping_sub(ring.first_subscription) as usize;
            let Some(waiting) = acks.waiting.get_mut(index) else {
                return false;
            };
            waiting.pending = waiting.pending.saturating_sub(1);
            while let Some(done) = acks.waiting.pop_front_if(|first| first.pending == 0) {
                ring.first_subscription = ring.first_subscription.wrapping_add(1);
                acks.bytes -= done.ack.codes.len();
                if !done.muted
                    && let Some(out) = out.as_deref_mut()
                {
                    write_suback(
                        done.ack.id,
                        done.ack.unsubscribe,
                        &done.ack.codes,
                        self.version,
                        out,
                    );
                }
            }
            ring.subscriptions.take_if(|acks| acks.waiting.is_empty());
            return false;
        }
        let index = key.sequence.wrapping_sub(self.acks.first) as usize;
        let Some(waiting) = self.acks.publishes.get_mut(index) else {
            return false;
        };
        waiting.pending = waiting.pending.saturating_sub(1);
        if let Some(error) = error {
            // [MQTT-4.8.0-2] MQTT 3 has no negative acknowledgement; the caller closes the connection instead
            let muted = !self.version.is_v5();
            waiting.muted |= muted;
            // act only on the first refusal: by the time a second shard refuses, the client may have reused the packet id
            let is_known = waiting.ack.reason.is_error();
            waiting.ack.reason = error;
            if waiting.ack.is_pubrec() && !is_known {
                let id = waiting.ack.id;
                let was_known = self.inbound.remove(id).is_some();
                // repeats of the message that came meanwhile are refused too
                for at in self.acks.same_behind(index) {
                    let later = &mut self.acks.publishes[at];
                    later.ack.reason = error;
                    later.muted |= muted;
                }
                if was_known && let Some(journal) = self.journal() {
                    journal.freed(id);
                    frees = true;
                    self.acks.publishes[index].pending += 1;
                }
            }
        }
        while let Some(done) = self.acks.pop() {
            if !done.muted
                && let Some(out) = out.as_deref_mut()
            {
                self.write_ack(done.ack, out);
            }
        }
        if self.acks.publishes.is_empty() && self.acks.publishes.capacity() > 256 {
            self.acks.publishes.shrink_to(0);
        }
        frees
    }
}

/// While memory is full, a client may still have this many QoS 2 messages without PUBREL, or Receive Maximum if that is
/// more.
const FEW_RECEIVED: u16 = 1024;

/// The violation of a client with too many QoS 2 messages without PUBREL while memory is full.
pub const FEWER_RECEIVED: Violation = Violation::new(
    ReasonCode::QUOTA_EXCEEDED,
    "more QoS 2 messages without PUBREL than receive-maximum while memory-max is reached",
);

const RECEIVE_MAXIMUM: Violation = Violation::new(
    ReasonCode::RECEIVE_MAXIMUM_EXCEEDED,
    "more unacknowledged messages than our Receive Maximum",
);

fn write_suback(
    id: PacketId,
    unsubscribe: bool,
    codes: &[u8],
    version: corqtt_codec::Version,
    out: &mut Output,
) {
    let ack = SubAck {
        // [MQTT-2.3.1-7] [MQTT-3.8.4-2] [MQTT-3.10.4-4] [MQTT5-2.2.1-6] [MQTT5-3.8.4-2] [MQTT5-3.10.4-5]
        packet_id: id,
        // [MQTT5-3.9.2-1] [MQTT5-3.11.2-1] no Reason String, which could exceed the client's Maximum Packet Size
        reason_string: None,
        // [MQTT5-3.9.2-2] [MQTT5-3.11.2-2]
        user_properties: UserProperties::EMPTY,
        codes,
    };
    let packet = if unsubscribe {
        Packet::UnsubAck(ack)
    } else {
        Packet::SubAck(ack)
    };
    encode(&packet, version, out.bytes_mut());
}
