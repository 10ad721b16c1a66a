// SPDX-License-Identifier: Apache-2.0
//! Broker to client: delivery, the queue, messages in flight and their acknowledgements (sections 4.3, 4.4, 4.9).

use std::sync::Arc;

use corqtt_codec::{
    MessageRef, PACKET_BYTES_MAX, PacketId, PublishHeader, QoS, ReasonCode, encode_ack,
};

use crate::alias::OutboundAliases;
use crate::drops::{DropReason, Drops};
use crate::held::{ENTRY_BYTES, Held, HeldIds};
use crate::inbound::Violation;
use crate::journal::{Delivery, Effect};
use crate::outgoing::{Frame, Outgoing, Receipt};
use crate::packet_ids::next_id;
use crate::session::{Filled, Fullness};
use crate::transfer::TransferredMessage;
use crate::{Limits, Now, Output, QueueFull, Session};

const PUBREL: u8 = 6;
/// A queue keeps room for so many messages.
const QUEUE_ROOM_MIN: usize = 64;
/// A message below it fits any packet: its header has a topic, a few properties and subscription identifiers besides.
const ALWAYS_FITS_BYTES: usize = PACKET_BYTES_MAX as usize / 2;
/// Expired messages that a new one may push out of a full queue.
const EXPIRED_MAX: usize = 64;

/// What a subscription gives a message on its way to one client.
#[derive(Clone, Copy, Debug)]
pub struct Grant<'a> {
    /// Highest QoS that the client was granted.
    pub qos: QoS,
    /// The RETAIN flag to send.
    pub retain: bool,
    /// Subscription identifiers, all that matched `[MQTT5-3.3.4-3]`.
    pub ids: &'a [u32],
    /// The shared subscription (full filter) that chose this client.
    pub group: Option<&'a Arc<str>>,
}

/// What became of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivered {
    /// Encoded into the output.
    Sent,
    /// In the session's queue.
    Queued,
    /// Gone, counted.
    Dropped(DropReason),
    /// Gone, counted; the subscriber is to be disconnected ([`QueueFull::Disconnect`]).
    Disconnect,
}

/// A message that a session has begun to send.
#[derive(Debug)]
pub(crate) struct Flight {
    /// `None` once PUBREC came: only the packet id is left `[MQTT-4.3.3-1]`, or where nobody will need it again.
    message: Option<Held>,
    extra: Extra,
    qos: QoS,
    retain: bool,
    step: Step,
    /// Its name in the session, and in the store.
    pub(crate) seq: u64,
    receipt: Receipt,
}

/// How far a message in flight is.
///
/// ```text
///  on one connection:    Published ──PUBREC──► Released ──PUBCOMP──►
///                          │   ▲                │
///  a new connection:       ▼   │ resent         ▼         resent
///                       PublishDue           ReleaseDue ─────────► ReleasedAgain ──PUBCOMP──►
///                          └───────────PUBREC───────────────────────────▲
/// ```
///
/// Where a store keeps the session, QoS 2 begins with `Committing`, then `FirstDue`; PUBREC leads to `Releasing` (or
/// `ReleasingAgain`) first, and PUBCOMP to `Freeing`: each until the store has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The packet id is not kept yet.
    Committing,
    /// PUBLISH is to be sent for the first time.
    FirstDue,
    /// PUBLISH is to be sent again.
    PublishDue,
    /// PUBLISH was sent on this connection.
    Published,
    /// PUBLISH was sent on this connection, PUBREC came and is not kept yet.
    Releasing,
    /// The same, but PUBLISH was sent on an earlier one.
    ReleasingAgain,
    /// PUBLISH and PUBREL were sent on this connection.
    Released,
    /// PUBREL is to be sent again.
    ReleaseDue,
    /// PUBREL was sent on this connection, PUBLISH on an earlier one.
    ReleasedAgain,
    /// PUBCOMP came; that the packet id is free is not kept yet.
    Freeing,
}

impl Step {
    /// It counts against the client's Receive Maximum: its PUBLISH was sent on this connection (section 4.9 of 5.0).
    const fn counts(self) -> bool {
        matches!(self, Self::Published | Self::Releasing | Self::Released)
    }

    /// Its PUBLISH was sent, on whatever connection, and its exchange is not over.
    const fn was_sent(self) -> bool {
        !matches!(self, Self::Committing | Self::FirstDue | Self::Freeing)
    }

    const fn is_released(self) -> bool {
        matches!(
            self,
            Self::Released | Self::ReleaseDue | Self::ReleasedAgain
        )
    }
}

/// A message that waits in a session's queue.
#[derive(Debug)]
pub(crate) struct Queued {
    message: Held,
    extra: Extra,
    /// What it counts in its queue (bytes): a hundred thousand messages take long to look at.
    size: u32,
    qos: QoS,
    retain: bool,
    /// Its name in the session, and in the store.
    pub(crate) seq: u64,
    receipt: Receipt,
}

const _: () = assert!(size_of::<Queued>() == 64);

/// What a message counts in a queue, with the identifiers that go with it. Both are bounded by the largest packets.
fn queued_bytes(message: &MessageRef<'_>, ids: &[u32]) -> usize {
    message.size() + size_of_val(ids)
}

/// What few messages have; nothing is allocated for the others.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extra {
    ids: Option<HeldIds>,
    group: Option<Arc<str>>,
}

impl From<Delivery> for Extra {
    fn from(delivery: Delivery) -> Self {
        Self {
            ids: delivery.ids.map(HeldIds::new),
            group: delivery.group,
        }
    }
}

impl Extra {
    fn delivery(&self, qos: QoS, retain: bool) -> Delivery {
        Delivery {
            qos,
            retain,
            ids: self.ids.as_ref().map(|ids| ids.as_slice().into()),
            group: self.group.clone(),
        }
    }

    #[inline]
    fn of(grant: &Grant<'_>) -> Self {
        Self {
            ids: (!grant.ids.is_empty()).then(|| HeldIds::new(grant.ids.into())),
            group: grant.group.cloned(),
        }
    }

    #[inline]
    fn ids(&self) -> &[u32] {
        self.ids.as_ref().map_or(&[], HeldIds::as_slice)
    }
}

/// A message that a session's end leaves over.
#[derive(Debug)]
pub struct Unsent {
    /// The message.
    pub message: Held,
    /// Its number in the session.
    pub seq: u64,
    /// The shared subscription that it was chosen for; `None`: it ends with the session.
    pub group: Option<Arc<str>>,
    /// What it came with, if no store kept the session.
    pub receipt: Receipt,
    ids: Option<HeldIds>,
    qos: QoS,
    retain: bool,
}

impl From<Unsent> for Queued {
    fn from(unsent: Unsent) -> Self {
        let extra = Extra {
            ids: unsent.ids,
            group: unsent.group,
        };
        Self {
            size: queued_bytes(&unsent.message.as_ref(), extra.ids()) as u32,
            message: unsent.message,
            extra,
            qos: unsent.qos,
            retain: unsent.retain,
            seq: unsent.seq,
            receipt: unsent.receipt,
        }
    }
}

impl Flight {
    pub(crate) fn to_transferred(&self, id: PacketId) -> TransferredMessage {
        TransferredMessage {
            seq: self.seq,
            message: self.message.as_ref().map(Held::to_shared),
            delivery: self.extra.delivery(self.qos, self.retain),
            packet_id: Some(id),
        }
    }

    /// A new connection has been sent nothing yet; whether PUBREL is what it must be sent
    /// `[MQTT5-4.3.3-5] [MQTT5-4.3.3-6]`.
    pub(crate) fn resume(&mut self) -> bool {
        self.step = match self.step {
            Step::PublishDue | Step::Published => Step::PublishDue,
            Step::Released | Step::ReleaseDue | Step::ReleasedAgain => Step::ReleaseDue,
            Step::Releasing | Step::ReleasingAgain => Step::ReleasingAgain,
            step @ (Step::Committing | Step::FirstDue | Step::Freeing) => step,
        };
        self.step == Step::ReleaseDue
    }

    pub(crate) fn restored(seq: u64, message: Held, delivery: Delivery) -> Self {
        Self {
            message: Some(message),
            qos: delivery.qos,
            retain: delivery.retain,
            extra: delivery.into(),
            step: Step::PublishDue,
            seq,
            receipt: Receipt::default(),
        }
    }

    /// PUBREC had come when a store kept it.
    pub(crate) fn release(&mut self) {
        self.message = None;
        self.extra = Extra::default();
        self.step = Step::ReleaseDue;
    }

    pub(crate) fn into_unsent(self) -> Option<Unsent> {
        // [MQTT5-4.8.2-5] a started QoS 2 message stays with its member
        let begun = !matches!(self.step, Step::Committing | Step::FirstDue);
        let group = self.extra.group;
        Some(Unsent {
            message: self.message?,
            seq: self.seq,
            group: group.filter(|_| self.qos == QoS::AtLeastOnce || !begun),
            receipt: self.receipt,
            ids: self.extra.ids,
            qos: self.qos,
            retain: self.retain,
        })
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.extra.group.is_some()
    }
}

impl Queued {
    pub(crate) fn to_transferred(&self) -> TransferredMessage {
        TransferredMessage {
            seq: self.seq,
            message: Some(self.message.to_shared()),
            delivery: self.extra.delivery(self.qos, self.retain),
            packet_id: None,
        }
    }

    pub(crate) fn into_unsent(self) -> Unsent {
        Unsent {
            message: self.message,
            seq: self.seq,
            group: self.extra.group,
            receipt: self.receipt,
            ids: self.extra.ids,
            qos: self.qos,
            retain: self.retain,
        }
    }

    pub(crate) fn message(&self) -> MessageRef<'_> {
        self.message.as_ref()
    }

    pub(crate) const fn size(&self) -> usize {
        self.size as usize
    }

    pub(crate) fn restored(seq: u64, message: Held, delivery: Delivery) -> Self {
        let ids = delivery.ids.as_deref().unwrap_or_default();
        Self {
            size: queued_bytes(&message.as_ref(), ids) as u32,
            message,
            qos: delivery.qos,
            retain: delivery.retain,
            extra: delivery.into(),
            seq,
            receipt: Receipt::default(),
        }
    }

    /// The shared group that chose this member for it (full filter).
    pub(crate) const fn group(&self) -> Option<&Arc<str>> {
        self.extra.group.as_ref()
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.extra.group.is_some()
    }
}

impl Session {
    /// One more PUBLISH stays within the client's Receive Maximum `[MQTT5-3.3.4-9] [MQTT5-4.9.0-2]`.
    #[inline]
    fn may_resend(&self, limits: &Limits) -> bool {
        self.unacked < self.receive_maximum.min(limits.inflight_max)
    }

    /// The same for a new message, which takes a packet id too: one is free then, since there are 65,535.
    #[inline]
    fn may_begin(&self, limits: &Limits) -> bool {
        self.unacked < self.receive_maximum
            && self.outbound.len() < usize::from(limits.inflight_max)
    }

    /// Hands a message to the client: written to `out` (that of its connection; `None` without one, or if that is not to
    /// be written now), or queued.
    #[inline]
    pub fn deliver(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        grant: Grant<'_>,
        out: Option<&mut Output>,
        limits: &Limits,
        drops: &mut Drops,
        now: Now,
    ) -> Delivered {
        // [MQTT-3.8.4-6] [MQTT5-3.8.4-8]
        let qos = grant.qos.min(outgoing.message.qos);
        // [MQTT5-3.3.2-5]
        let mut expiry_secs = None;
        if let Some(expires_at_ms) = outgoing.message.expires_at_ms {
            let at_once = (expires_at_ms == corqtt_codec::EXPIRES_AT_ONCE).then_some(0);
            let Some(left) = at_once.or_else(|| remaining_secs(expires_at_ms, now)) else {
                drops.count(DropReason::Expired);
                return Delivered::Dropped(DropReason::Expired);
            };
            expiry_secs = Some(left);
        }
        let out = if self.connected { out } else { None };
        if qos == QoS::AtMostOnce {
            let Some(out) = out else {
                drops.count(DropReason::Offline);
                return Delivered::Dropped(DropReason::Offline);
            };
            if let Some(reason) = too_slow(out, limits) {
                drops.count(reason);
                return Delivered::Dropped(reason);
            }
            // [MQTT-4.3.1-1] [MQTT5-4.3.1-1] without packet id and DUP, and nothing is kept
            return self.send(
                outgoing,
                &grant,
                qos,
                None,
                false,
                expiry_secs,
                out,
                limits,
                drops,
            );
        }
        let is_written = out.is_some();
        // it passes through the queue only for its packet id, and a full memory does not keep it out
        let is_instant = expiry_secs == Some(0);
        let passes = (limits.memory_full || is_instant)
            && self.queue.is_empty()
            && self.resend == self.fresh
            && self.may_begin(limits)
            && out
                .as_deref()
                .is_some_and(|out| too_slow(out, limits).is_none());
        // [MQTT-4.6.0-5] [MQTT-4.6.0-6] [MQTT5-4.6.0-5] [MQTT5-4.6.0-6] behind what waits already, on every topic
        if let Some(out) = out
            && self.queue.is_empty()
            && self.resend == 0
            // its packet id is kept before PUBLISH is written
            && !(self.durable && qos == QoS::ExactlyOnce)
            && self.may_begin(limits)
            && too_slow(out, limits).is_none()
        {
            let packet_id = self.free_packet_id();
            // without DUP: [MQTT-4.3.2-1] [MQTT-4.3.3-1] [MQTT5-4.3.2-2] [MQTT5-4.3.3-2]
            let sent = self.send(
                outgoing,
                &grant,
                qos,
                Some(packet_id),
                false,
                expiry_secs,
                out,
                limits,
                drops,
            );
            if sent == Delivered::Sent {
                // a clean session never resends: its message needs no keeping
                let holds = self.is_persistent() || grant.group.is_some();
                let seq = self.note_enqueued(outgoing, &grant, qos);
                let message = holds.then(|| outgoing.hold());
                let extra = if holds {
                    Extra::of(&grant)
                } else {
                    Extra::default()
                };
                let flight = Flight {
                    message,
                    extra,
                    qos,
                    retain: grant.retain,
                    step: Step::Published,
                    seq,
                    receipt: outgoing.receipt,
                };
                if let Some(journal) = self.journal() {
                    journal.begun(seq, packet_id);
                }
                self.begin(packet_id, flight);
            }
            return sent;
        }
        if is_instant && !passes {
            drops.count(DropReason::Expired);
            return Delivered::Dropped(DropReason::Expired);
        }
        let delivered = if passes {
            let limits = &Limits {
                memory_full: false,
                ..limits.clone()
            };
            self.enqueue(outgoing, &grant, qos, limits, drops, now)
        } else {
            self.enqueue(outgoing, &grant, qos, limits, drops, now)
        };
        if delivered == Delivered::Queued && is_written {
            if is_instant && self.may_commit(limits) {
                self.commit_next();
            }
            // those that have expired before it make room
            while self.may_commit(limits) && !self.commit_unless_expired(drops, now) {}
        }
        delivered
    }

    /// A store is to have this message; its name in it, 0 without one.
    #[inline]
    fn note_enqueued(&mut self, outgoing: &mut Outgoing<'_>, grant: &Grant<'_>, qos: QoS) -> u64 {
        let seq = self.next_seq;
        self.next_seq += 1;
        let (true, Some(id)) = (self.durable, outgoing.id) else {
            // the journal is silent about a message that the store was not given
            return if self.durable { 0 } else { seq };
        };
        // the session and the store share it
        let message = outgoing.share();
        if let Some(journal) = self.journal() {
            let delivery = Delivery {
                qos,
                retain: grant.retain,
                ids: (!grant.ids.is_empty()).then(|| grant.ids.into()),
                group: grant.group.cloned(),
            };
            journal.enqueued(seq, id, message, delivery);
        }
        seq
    }

    /// The next message of the queue is of QoS 2 and may be given its packet id, which a store keeps before PUBLISH is
    /// written. One of QoS 1 behind such lines up with them, or each change of QoS would take a commit of its own; a shared
    /// group's stays where another member can get it. Not while an earlier connection's messages are still to be resent.
    #[inline]
    fn may_commit(&self, limits: &Limits) -> bool {
        self.durable
            && self.connected
            && self.resend == self.fresh
            && usize::from(self.unacked) + self.fresh < usize::from(self.receive_maximum)
            && self.outbound.len() < usize::from(limits.inflight_max)
            && self.queue.front().is_some_and(|queued| {
                queued.qos == QoS::ExactlyOnce || self.fresh > 0 && !queued.is_shared()
            })
    }

    /// Gives the next message of the queue its packet id, unless it has expired `[MQTT5-3.3.2-5]`: then it goes, and that is
    /// false.
    fn commit_unless_expired(&mut self, drops: &mut Drops, now: Now) -> bool {
        let is_alive = self.drop_expired(1, drops, now) == 0;
        if is_alive {
            self.commit_next();
        }
        is_alive
    }

    /// Gives the next message of the queue its packet id.
    fn commit_next(&mut self) {
        let Some(queued) = self.pop_queue() else {
            return;
        };
        let id = self.free_packet_id();
        let waits = queued.qos == QoS::ExactlyOnce;
        if let Some(journal) = self.journal() {
            journal.begun(queued.seq, id);
            if waits {
                journal.after(Effect::Publish(id));
            }
        }
        let flight = Flight {
            message: Some(queued.message),
            extra: queued.extra,
            qos: queued.qos,
            retain: queued.retain,
            step: if waits {
                Step::Committing
            } else {
                Step::FirstDue
            },
            seq: queued.seq,
            receipt: queued.receipt,
        };
        self.outbound.push(id, flight);
        self.next_packet_id = next_id(id);
        self.resend += 1;
        self.fresh += 1;
    }

    /// The changes that came with it are kept: a PUBREL is written to `out` (that of its connection, `None` without
    /// one), a PUBLISH is sent by the next [`Session::pump`], a packet id is free.
    pub fn apply(&mut self, effect: Effect, out: Option<&mut Output>) {
        let (Effect::Publish(id) | Effect::Release(id) | Effect::Free(id)) = effect;
        let Some(flight) = self.outbound.get_mut(id) else {
            return;
        };
        match (effect, flight.step) {
            (Effect::Publish(_), Step::Committing) => flight.step = Step::FirstDue,
            (Effect::Free(_), Step::Freeing) => _ = self.outbound.remove(id),
            (Effect::Release(_), Step::Releasing | Step::ReleasingAgain) => {
                let Some(out) = out.filter(|_| self.connected) else {
                    flight.step = Step::ReleaseDue;
                    return;
                };
                flight.step = match flight.step {
                    Step::Releasing => Step::Released,
                    _ => Step::ReleasedAgain,
                };
                // [MQTT-4.6.0-4] [MQTT5-4.6.0-4] effects come in the order of the PUBRECs
                let version = self.version;
                encode_ack(PUBREL, id, ReasonCode::SUCCESS, version, out.bytes_mut());
            }
            // it has ended meanwhile
            _ => {}
        }
    }

    /// The next packet id that no message in flight has `[MQTT-2.3.1-4] [MQTT5-2.2.1-4] [MQTT-4.3.2-1]
    /// [MQTT-4.3.3-1] [MQTT5-4.3.2-1] [MQTT5-4.3.3-1]`. It stays the next until it is used, so that ids run on without
    /// gaps.
    #[inline]
    fn free_packet_id(&mut self) -> PacketId {
        debug_assert!(self.outbound.len() < 65_535);
        while self.outbound.contains(self.next_packet_id) {
            self.next_packet_id = next_id(self.next_packet_id);
        }
        self.next_packet_id
    }

    /// A PUBLISH with this id was written: unacknowledged from now on
    /// `[MQTT-4.3.2-1] [MQTT-4.3.3-1] [MQTT5-4.3.2-3] [MQTT5-4.3.3-3]`.
    #[inline]
    fn begin(&mut self, id: PacketId, flight: Flight) {
        self.outbound.push(id, flight);
        self.unacked += 1;
        self.next_packet_id = next_id(id);
    }

    #[allow(
        clippy::too_many_arguments,
        reason = "the parts of one PUBLISH, passed on by the two callers below and above"
    )]
    #[inline]
    fn send(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        qos: QoS,
        packet_id: Option<PacketId>,
        dup: bool,
        expiry_secs: Option<u32>,
        out: &mut Output,
        limits: &Limits,
        drops: &mut Drops,
    ) -> Delivered {
        let message = outgoing.message;
        let is_v5 = self.version.is_v5();
        let plain = !dup
            && self.topic_alias_maximum == 0
            && (!is_v5 || (grant.ids.is_empty() && expiry_secs.is_none()));
        let is_any_size = self.packet_bytes_max == u32::MAX && message.size() < ALWAYS_FITS_BYTES;
        if plain && is_any_size && !outgoing.single {
            let key = (is_v5, qos, grant.retain);
            if outgoing.frame.key != Some(key) {
                outgoing.frame.encode(&message, key, self.version);
            }
            outgoing.frame.copy_to(packet_id, &message, out);
            out.count_message();
            return Delivered::Sent;
        }
        let mut header = PublishHeader {
            version: self.version,
            // [MQTT-3.3.1-3] [MQTT5-3.3.1-3] as the caller says, whatever the publisher's was
            dup,
            qos,
            retain: grant.retain,
            // [MQTT-3.3.2-3] [MQTT5-3.3.2-3] the name that was matched
            topic: Some(message.topic),
            packet_id,
            properties: if is_v5 { message.properties } else { &[] },
            message_expiry_secs: if is_v5 { expiry_secs } else { None },
            topic_alias: None,
            // [MQTT5-3.3.4-3] [MQTT5-3.3.4-4] [MQTT5-3.3.4-5]
            subscription_ids: if is_v5 { grant.ids } else { &[] },
            payload_bytes: message.payload.bytes.len(),
        };
        // [MQTT5-3.1.2-24] [MQTT5-3.1.2-25] judged without an alias, so that it does not depend on history. What came in the
        // largest packet that there is may need a larger one here: with a property length, or its topic for an alias
        let packet_bytes_max = self.packet_bytes_max.min(PACKET_BYTES_MAX) as usize;
        if !is_any_size && header.packet_bytes() > packet_bytes_max {
            drops.count(DropReason::TooLarge);
            return Delivered::Dropped(DropReason::TooLarge);
        }
        if self.topic_alias_maximum > 0 {
            let aliases = self
                .outbound_aliases
                .get_or_insert_with(Box::<OutboundAliases>::default);
            let topic = message.topic.as_str();
            if let Some(alias) = aliases.known(topic) {
                header.topic_alias = Some(alias);
                header.topic = None;
            } else if let Some(alias) =
                aliases.free(topic, self.topic_alias_maximum, limits.alias_bytes())
            {
                header.topic_alias = Some(alias);
                // with the alias it might be too large: then it goes without, and the next one may introduce it
                if header.packet_bytes() <= packet_bytes_max {
                    aliases.learn(topic, alias);
                } else {
                    header.topic_alias = None;
                }
            }
        }
        header.encode(out.bytes_mut());
        out.push_payload(message.payload);
        out.count_message();
        Delivered::Sent
    }

    /// `[MQTT-3.1.2-5]` also for a client that is away.
    fn enqueue(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        qos: QoS,
        limits: &Limits,
        drops: &mut Drops,
        now: Now,
    ) -> Delivered {
        if self.over {
            drops.count(DropReason::SessionEnded);
            return Delivered::Dropped(DropReason::SessionEnded);
        }
        let size = queued_bytes(&outgoing.message, grant.ids);
        if limits.memory_full || self.queue_is_full(size, limits) {
            // they make no room by themselves while the client is away
            self.drop_expired(EXPIRED_MAX, drops, now);
        }
        if self.filled == Filled::Never
            && let Some(by) = self.full_by(size, limits)
        {
            self.filled = Filled::Unreported(by);
        }
        // what cannot be refused
        let is_taken = outgoing.accepted
            && limits.queue_full == QueueFull::Reject
            && !self.queue_holds(size, limits, 2);
        if limits.memory_full
            && !is_taken
            && let Some(refused) = self.make_room(size, limits, drops)
        {
            return refused;
        }
        let never_fits = limits.queue_bytes_max > 0 && size > limits.queue_bytes_max;
        while !is_taken && self.queue_is_full(size, limits) {
            match limits.queue_full {
                // what could not make room for it must not go for it
                QueueFull::DropOldest if !never_fits => {
                    self.drop_oldest();
                    drops.count(DropReason::QueueFullOldest);
                }
                QueueFull::DropOldest | QueueFull::DropNew => {
                    drops.count(DropReason::QueueFullNew);
                    return Delivered::Dropped(DropReason::QueueFullNew);
                }
                QueueFull::Reject => {
                    drops.count(DropReason::QueueFullRejected);
                    return Delivered::Dropped(DropReason::QueueFullRejected);
                }
                QueueFull::Disconnect => {
                    drops.count(DropReason::QueueFullNew);
                    return Delivered::Disconnect;
                }
            }
        }
        // [MQTT-4.5.0-1] [MQTT5-4.5.0-1] the session has it, connected or not
        self.queue_bytes += size;
        let seq = self.note_enqueued(outgoing, grant, qos);
        let message = outgoing.hold();
        self.queue.push_back(Queued {
            message,
            extra: Extra::of(grant),
            size: size as u32,
            qos,
            retain: grant.retain,
            seq,
            receipt: outgoing.receipt,
        });
        Delivered::Queued
    }

    /// Once, when the queue was full for the first time, so that messages go as [`QueueFull`] says: the setting that it
    /// reached.
    #[inline]
    pub fn has_filled(&mut self) -> Option<&'static str> {
        let Filled::Unreported(by) = self.filled else {
            return None;
        };
        self.filled = Filled::Reported;
        Some(by.setting())
    }

    /// Messages at the front of the queue that have expired go, at most so many `[MQTT5-3.3.2-5]`. Returns how many.
    pub fn drop_expired(&mut self, max: usize, drops: &mut Drops, now: Now) -> usize {
        for dropped in 0..max {
            let first = self.queue.front();
            let expires_at_ms = first.and_then(|queued| queued.message().expires_at_ms);
            if expires_at_ms.is_none_or(|at_ms| remaining_secs(at_ms, now).is_some()) {
                return dropped;
            }
            self.drop_oldest();
            drops.count(DropReason::Expired);
        }
        max
    }

    /// The oldest message of the queue goes. False: there is none.
    fn drop_oldest(&mut self) -> bool {
        let Some(queued) = self.pop_queue() else {
            return false;
        };
        self.note_unreceived(queued.seq, queued.receipt);
        true
    }

    /// The node's memory is full, and so is every queue: at most as much comes in as goes.
    fn make_room(&mut self, size: usize, limits: &Limits, drops: &mut Drops) -> Option<Delivered> {
        let dropped = match limits.queue_full {
            QueueFull::DropOldest if self.queue_bytes >= size => {
                // with what each of them takes beside its bytes: a large one is not worth all of a hundred thousand small ones
                let held = |session: &Self| session.queue_bytes + session.queue.len() * ENTRY_BYTES;
                let upto = held(self).saturating_sub(size + ENTRY_BYTES);
                while held(self) > upto && self.drop_oldest() {
                    drops.count(DropReason::MemoryMax);
                }
                return None;
            }
            QueueFull::DropOldest | QueueFull::DropNew => Delivered::Dropped(DropReason::MemoryMax),
            QueueFull::Reject => Delivered::Dropped(DropReason::QueueFullRejected),
            QueueFull::Disconnect => Delivered::Disconnect,
        };
        drops.count(DropReason::MemoryMax);
        Some(dropped)
    }

    fn full_by(&self, size: usize, limits: &Limits) -> Option<Fullness> {
        let messages_max = limits.queue_messages_max;
        if limits.memory_full {
            Some(Fullness::Memory)
        } else if messages_max > 0 && self.queue.len() >= messages_max {
            Some(Fullness::Messages)
        } else {
            let is_full = self.queue_is_full(size, limits);
            is_full.then_some(Fullness::Bytes)
        }
    }

    /// A message may come into the queue, with a subscription identifier, and no other one has to go for it.
    #[must_use]
    pub fn has_room(&self, message: &MessageRef<'_>, limits: &Limits) -> bool {
        !limits.memory_full && !self.queue_is_full(message.size() + size_of::<u32>(), limits)
    }

    fn queue_is_full(&self, size: usize, limits: &Limits) -> bool {
        self.queue_holds(size, limits, 1)
    }

    /// Whether the queue would hold more than so many times what it may.
    fn queue_holds(&self, size: usize, limits: &Limits, times: usize) -> bool {
        let (messages, bytes) = (limits.queue_messages_max, limits.queue_bytes_max);
        (messages > 0 && self.queue.len() >= messages.saturating_mul(times))
            || (bytes > 0 && self.queue_bytes + size > bytes.saturating_mul(times))
    }

    fn pop_queue(&mut self) -> Option<Queued> {
        let queued = self.queue.pop_front()?;
        self.queue_bytes -= queued.size();
        let (left, room) = (self.queue.len(), self.queue.capacity());
        if left < room / 8 && room > QUEUE_ROOM_MIN {
            self.queue.shrink_to((2 * left).max(QUEUE_ROOM_MIN));
        }
        Some(queued)
    }

    /// True when [`Session::pump`] has something that may be sent now: something waits, and the client's Receive
    /// Maximum has room for it.
    #[inline]
    #[must_use]
    pub fn wants_pump(&mut self, limits: &Limits) -> bool {
        if self.resend > 0
            && let Some(wants) = self.wants_resend(limits)
        {
            return wants;
        }
        !self.queue.is_empty() && self.may_begin(limits)
    }

    /// The same for what an earlier connection began, if there is any.
    fn wants_resend(&mut self, limits: &Limits) -> Option<bool> {
        let may_resend = self.may_resend(limits);
        // PUBREL needs no room [MQTT5-3.3.4-10] [MQTT5-4.9.0-3]
        let releases_due = self.releases_due;
        let (_, flight) = self.outbound.oldest_of_last(&mut self.resend)?;
        Some(match flight.step {
            Step::Committing => releases_due || self.may_commit(limits),
            Step::PublishDue | Step::FirstDue => may_resend || releases_due,
            _ => true,
        })
    }

    /// Sends what waits: first what an earlier connection began, in its original order `[MQTT-4.4.0-1]
    /// [MQTT5-4.4.0-1] [MQTT-4.6.0-1] [MQTT5-4.6.0-1]`, then the queue; as far as Receive Maximum and out-buffer
    /// allow, and looking at no more than `messages_max` messages. Returns how many PUBLISH packets were written.
    pub fn pump(
        &mut self,
        out: &mut Output,
        frame: &mut Frame,
        limits: &Limits,
        drops: &mut Drops,
        messages_max: usize,
        now: Now,
    ) -> usize {
        self.pump_allowed(|_, _| true, out, frame, limits, drops, messages_max, now)
    }

    /// As [`Session::pump`]; a message whose topic `may_read` refuses is dropped and counted.
    #[expect(clippy::too_many_arguments, reason = "those of `pump`, and the judge")]
    pub fn pump_allowed(
        &mut self,
        may_read: impl Fn(&Self, &str) -> bool,
        out: &mut Output,
        frame: &mut Frame,
        limits: &Limits,
        drops: &mut Drops,
        messages_max: usize,
        now: Now,
    ) -> usize {
        let mut written = 0;
        if !self.connected {
            return 0;
        }
        for _ in 0..messages_max {
            if too_slow(out, limits).is_some() {
                break;
            }
            let sent = if self.resend > 0 {
                let sent = self.resend_next(&may_read, out, frame, limits, drops, now);
                match sent {
                    // these wait for the store together
                    None if self.may_commit(limits) => {
                        self.commit_unless_expired(drops, now);
                        Some(false)
                    }
                    sent => sent,
                }
            } else {
                self.send_queued(&may_read, out, frame, limits, drops, now)
            };
            match sent {
                None => break,
                Some(publish) => written += usize::from(publish),
            }
        }
        written
    }

    /// Sends the next message of the queue. `None`: it must wait, or there is none. False: it was dropped.
    fn send_queued(
        &mut self,
        may_read: impl Fn(&Self, &str) -> bool,
        out: &mut Output,
        frame: &mut Frame,
        limits: &Limits,
        drops: &mut Drops,
        now: Now,
    ) -> Option<bool> {
        if !self.may_begin(limits) {
            return None;
        }
        let next = self.queue.front()?.message();
        let expires_at_ms = next.expires_at_ms;
        if !may_read(self, next.topic.as_str()) {
            drops.count(DropReason::NotAuthorized);
            self.drop_oldest();
            return Some(false);
        }
        // [MQTT5-3.3.2-5]
        let mut expiry_secs = None;
        if let Some(expires_at_ms) = expires_at_ms {
            expiry_secs = remaining_secs(expires_at_ms, now);
            if expiry_secs.is_none() {
                drops.count(DropReason::Expired);
                self.drop_oldest();
                return Some(false);
            }
        }
        if self.may_commit(limits) {
            self.commit_next();
            return Some(false);
        }
        let queued = self.pop_queue()?;
        let packet_id = self.free_packet_id();
        let Queued {
            message,
            extra,
            qos,
            retain,
            seq,
            receipt,
            ..
        } = queued;
        let mut outgoing = Outgoing::new(message.as_ref(), frame);
        let grant = Grant {
            qos,
            retain,
            ids: extra.ids(),
            group: None,
        };
        let sent = self.send(
            &mut outgoing,
            &grant,
            qos,
            Some(packet_id),
            false,
            expiry_secs,
            out,
            limits,
            drops,
        );
        if sent != Delivered::Sent {
            self.note_unreceived(seq, receipt);
            return Some(false);
        }
        if let Some(journal) = self.journal() {
            journal.begun(seq, packet_id);
        }
        let group = extra.group.is_some();
        let holds = self.is_persistent() || group;
        let flight = Flight {
            message: holds.then_some(message),
            extra: if holds { extra } else { Extra::default() },
            qos,
            retain,
            step: Step::Published,
            seq,
            receipt,
        };
        self.begin(packet_id, flight);
        Some(true)
    }

    /// Resends the oldest message that this connection has not been sent; only a new connection has such
    /// `[MQTT5-4.4.0-1]`. `None`: it must wait. True: a PUBLISH.
    fn resend_next(
        &mut self,
        may_read: impl Fn(&Self, &str) -> bool,
        out: &mut Output,
        frame: &mut Frame,
        limits: &Limits,
        drops: &mut Drops,
        now: Now,
    ) -> Option<bool> {
        let may_resend = self.may_resend(limits);
        let Some((id, flight)) = self.outbound.oldest_of_last(&mut self.resend) else {
            return Some(false);
        };
        let first = flight.step == Step::FirstDue;
        let may_be_known = !first && flight.qos == QoS::ExactlyOnce;
        match flight.step {
            Step::Committing => return self.send_releases(out),
            Step::PublishDue | Step::FirstDue if !may_resend => return self.send_releases(out),
            Step::PublishDue | Step::FirstDue => {}
            Step::ReleaseDue => {
                flight.step = Step::ReleasedAgain;
                self.resend -= 1;
                let version = self.version;
                encode_ack(PUBREL, id, ReasonCode::SUCCESS, version, out.bytes_mut());
                return Some(false);
            }
            // its PUBREC came before its turn
            Step::Published
            | Step::Releasing
            | Step::ReleasingAgain
            | Step::Released
            | Step::ReleasedAgain
            | Step::Freeing => {
                self.resend -= 1;
                return Some(false);
            }
        }
        self.resend -= 1;
        self.fresh -= usize::from(first && self.fresh > 0);
        let (qos, retain, extra) = (flight.qos, flight.retain, flight.extra.clone());
        let seq = flight.seq;
        let Some(message) = flight.message.clone() else {
            debug_assert!(false, "a session that is resumed kept its messages");
            self.outbound.remove(id);
            return Some(false);
        };
        let expires_at_ms = message.as_ref().expires_at_ms;
        let mut expiry_secs = expires_at_ms.and_then(|at_ms| remaining_secs(at_ms, now));
        if expires_at_ms.is_some() && expiry_secs.is_none() {
            if first && expires_at_ms != Some(corqtt_codec::EXPIRES_AT_ONCE) {
                // [MQTT5-3.3.2-5] it has its packet id, but the client has seen nothing of it
                self.finish(id);
                drops.count(DropReason::Expired);
                return Some(false);
            }
            // [MQTT5-4.3.3-7] delivery had begun, so expiry no longer ends it
            expiry_secs = Some(0);
        }
        flight.step = Step::Published;
        let mut outgoing = Outgoing::new(message.as_ref(), frame);
        let grant = Grant {
            qos,
            retain,
            ids: extra.ids(),
            group: None,
        };
        // [MQTT-3.3.1-1] [MQTT5-3.3.1-1] DUP on every redelivery
        let sent = if may_read(self, message.as_ref().topic.as_str()) {
            self.send(
                &mut outgoing,
                &grant,
                qos,
                Some(id),
                !first,
                expiry_secs,
                out,
                limits,
                drops,
            )
        } else {
            drops.count(DropReason::NotAuthorized);
            Delivered::Dropped(DropReason::NotAuthorized)
        };
        if sent == Delivered::Sent {
            self.unacked += 1;
            return Some(true);
        }
        // [MQTT5-3.1.2-25] too large for this connection, or forbidden to it: as if it had been completed
        if may_be_known {
            // the client may hold it since an earlier connection, and its id until PUBREL comes
            if let Some(flight) = self.outbound.get_mut(id) {
                flight.step = Step::PublishDue;
            }
            let settled = self.handle_pubrec(id, ReasonCode::SUCCESS, out, drops);
            debug_assert!(settled.is_ok(), "a QoS 2 message that is in flight");
        } else {
            self.outbound.remove(id);
            self.note_dequeued(seq);
        }
        Some(false)
    }

    /// Every PUBREL that this connection has still to be sent: they do not wait behind a PUBLISH for which the client
    /// has no place `[MQTT5-3.3.4-10] [MQTT5-4.9.0-3]`. All at once, since it happens once in a connection and each is
    /// four bytes. `None`: there was none.
    fn send_releases(&mut self, out: &mut Output) -> Option<bool> {
        if !std::mem::take(&mut self.releases_due) {
            return None;
        }
        let version = self.version;
        for (id, flight) in self.outbound.iter_mut() {
            if flight.step == Step::ReleaseDue {
                flight.step = Step::ReleasedAgain;
                encode_ack(PUBREL, id, ReasonCode::SUCCESS, version, out.bytes_mut());
            }
        }
        Some(false)
    }

    /// PUBACK: the message is the client's, or refused by it, and not sent again to anybody `[MQTT5-4.4.0-2]
    /// [MQTT5-4.8.2-6]`. Unknown ids are ignored: PUBACK has no answer to carry 0x92. The receipt that the message came
    /// with; `None`: there was no such message.
    ///
    /// # Errors
    /// [`Violation`] if the message with this id is of QoS 2.
    #[inline]
    pub fn handle_puback(
        &mut self,
        id: PacketId,
        reason: ReasonCode,
        drops: &mut Drops,
    ) -> Result<Option<Receipt>, Violation> {
        let Some(outbound) = self.outbound.if_used() else {
            return Ok(None);
        };
        let Some(position) = outbound.position(id) else {
            return Ok(None);
        };
        match outbound.at(position) {
            Some(flight) if flight.qos == QoS::AtLeastOnce && flight.step.was_sent() => {}
            Some(flight) if flight.step.was_sent() => return Err(OTHER_ACK),
            _ => return Ok(None),
        }
        if reason.is_error() {
            drops.count(DropReason::RefusedByClient);
        }
        Ok(self.finish_at(position))
    }

    /// The packet id is free again.
    fn finish(&mut self, id: PacketId) -> Option<Receipt> {
        self.finish_at(self.outbound.position(id)?)
    }

    #[inline]
    fn finish_at(&mut self, position: usize) -> Option<Receipt> {
        let flight = self.outbound.if_used()?.remove_at(position)?;
        if flight.step.counts() {
            self.unacked -= 1;
        }
        self.note_dequeued(flight.seq);
        Some(flight.receipt)
    }

    /// PUBREC: on success the message is the client's and PUBREL follows `[MQTT-4.3.3-1] [MQTT5-4.3.3-4]`; on an
    /// error the exchange is over `[MQTT5-4.4.0-2] [MQTT5-4.8.2-6]`.
    ///
    /// # Errors
    /// [`Violation`] if the message with this id is of QoS 1.
    pub fn handle_pubrec(
        &mut self,
        id: PacketId,
        reason: ReasonCode,
        out: &mut Output,
        drops: &mut Drops,
    ) -> Result<(), Violation> {
        let answer = match self.outbound.get_mut(id) {
            Some(flight) if flight.qos == QoS::ExactlyOnce && flight.step.was_sent() => {
                if reason.is_error() {
                    drops.count(DropReason::RefusedByClient);
                    self.finish(id);
                    return Ok(());
                }
                flight.message = None;
                flight.extra = Extra::default();
                let seq = flight.seq;
                let step = match flight.step {
                    // PUBREL will come
                    Step::Releasing | Step::ReleasingAgain => return Ok(()),
                    // [MQTT5-4.3.3-5] [MQTT5-4.3.3-6] unacknowledged until PUBCOMP, and no PUBLISH any more
                    Step::Published if self.durable => Step::Releasing,
                    Step::PublishDue if self.durable => Step::ReleasingAgain,
                    Step::Published | Step::Released => Step::Released,
                    // what was due is settled by the PUBREL below
                    _ => Step::ReleasedAgain,
                };
                flight.step = step;
                if matches!(step, Step::Releasing | Step::ReleasingAgain) {
                    if let Some(journal) = self.journal() {
                        journal.released(seq);
                        journal.after(Effect::Release(id));
                    }
                    return Ok(());
                }
                ReasonCode::SUCCESS
            }
            Some(flight) if flight.step.was_sent() => return Err(OTHER_ACK),
            _ if reason.is_error() => return Ok(()),
            // [MQTT5-3.6.2-1] section 3.6.2.1: the id is not known
            _ => ReasonCode::PACKET_IDENTIFIER_NOT_FOUND,
        };
        // [MQTT-2.3.1-6] [MQTT5-2.2.1-5] the id is the same; [MQTT-4.6.0-4] [MQTT5-4.6.0-4] at once, so in the order of the
        // PUBRECs
        encode_ack(PUBREL, id, answer, self.version, out.bytes_mut());
        Ok(())
    }

    /// PUBCOMP: the packet id is free, once that is kept. Whether there was such a message.
    ///
    /// # Errors
    /// [`Violation`] if the message with this id has had no PUBREL.
    pub fn handle_pubcomp(&mut self, id: PacketId) -> Result<bool, Violation> {
        let flight = match self.outbound.get_mut(id) {
            Some(flight) if flight.step.is_released() => flight,
            Some(flight) if flight.step.was_sent() => return Err(OTHER_ACK),
            _ => return Ok(false),
        };
        if !self.durable {
            return Ok(self.finish(id).is_some());
        }
        let (seq, counted) = (flight.seq, flight.step.counts());
        flight.step = Step::Freeing;
        self.unacked -= u16::from(counted);
        if let Some(journal) = self.journal() {
            journal.dequeued(seq);
            journal.after(Effect::Free(id));
        }
        Ok(true)
    }
}

/// `[MQTT-4.8.0-1] [MQTT5-4.13.1-1]` An id that is in flight, in another exchange or another step of it; unknown ids are
/// none (sections 3.6.2.1 and 4.3.3 of 5.0).
const OTHER_ACK: Violation = Violation::new(
    ReasonCode::PROTOCOL_ERROR,
    "an acknowledgement of another kind than its message has next",
);

/// While memory is full, a client for which more than this waits is slow. What one turn writes is offered to the kernel
/// before it is so much.
const SLOW_READER_BYTES: usize = 256 * 1024;

/// Why nothing more is written for a client that reads too slowly: so much waits for its socket.
#[inline]
fn too_slow(out: &Output, limits: &Limits) -> Option<DropReason> {
    if out.len() > limits.out_buffer_bytes_max {
        Some(DropReason::OutBuffer)
    } else if out.messages() >= limits.writes_pending_max {
        Some(DropReason::WritesPending)
    } else if limits.memory_full && out.len() > SLOW_READER_BYTES {
        Some(DropReason::MemoryMax)
    } else {
        None
    }
}

impl Output {
    /// So little waits for the socket that a quarter of what the limits allow is not reached.
    #[must_use]
    pub fn has_room(&self, limits: &Limits) -> bool {
        let bytes_max = if limits.memory_full {
            limits.out_buffer_bytes_max.min(SLOW_READER_BYTES)
        } else {
            limits.out_buffer_bytes_max
        };
        self.len() <= bytes_max / 4 && self.messages() <= limits.writes_pending_max / 4
    }
}

/// Whole seconds until `expires_at_ms`, rounded up; `None` if it has passed `[MQTT5-3.3.2-5] [MQTT5-3.3.2-6]`.
#[inline]
fn remaining_secs(expires_at_ms: u64, now: Now) -> Option<u32> {
    let left_ms = expires_at_ms
        .checked_sub(now.wall_ms)
        .filter(|left| *left > 0)?;
    Some(u32::try_from(left_ms.div_ceil(1000)).unwrap_or(u32::MAX))
}
