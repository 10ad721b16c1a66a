// SPDX-License-Identifier: Apache-2.0
//! Broker to client: sends a message at once or queues it, and moves messages from the queue into the in-flight window.

mod inflight;
mod jobs;
mod member;
mod paced;
mod paging;
mod queue;
mod retry;
mod rewritten;
mod scan;
mod segment;
mod sink;
mod spool;

use std::sync::Arc;

use corqtt_codec::{
    MessageId, MessageRef, PACKET_BYTES_MAX, PacketId, PublishHeader, QoS, TopicName,
};

pub(crate) use self::inflight::Flight;
use self::inflight::Step;
pub(crate) use self::jobs::Conduct;
pub use self::jobs::{DoneJob, HeldJob};
pub use self::paging::{PAGED_ENTRY_BYTES, StoredRange, WantedPage};
pub(crate) use self::queue::{Queue, Queued};
pub use self::retry::RETRY_TOPIC;
pub use self::segment::{LOOK_AHEAD_MESSAGES, Peeked};
pub use self::sink::SinkCopy;
use crate::causes::DropReason;
use crate::drops::Drops;
use crate::held::{Held, HeldIds};
use crate::journal::Delivery;
use crate::outgoing::{Frame, Outgoing, Receipt};
use crate::{Limits, Now, Output, Session, SessionKind};

/// A message below this size always fits the largest MQTT packet, even with the header's properties and subscription
/// identifiers.
const ALWAYS_FITS_BYTES: usize = PACKET_BYTES_MAX as usize / 2;

/// The options that a client's matching subscriptions give to one message.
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
    /// The PUBLISH was encoded into the connection's output.
    Sent,
    /// The message was queued. A durable session may already have given it a packet id, but has not sent it.
    Queued,
    /// The message was dropped, and the drop is counted.
    Dropped(DropReason),
    /// The message was dropped and counted, and the subscriber is to be disconnected ([`crate::QueueFull::Disconnect`]).
    Disconnect,
}

impl Delivered {
    /// Counts the drop.
    #[inline(always)]
    fn dropped(reason: DropReason, drops: &mut Drops) -> Self {
        drops.count(reason);
        Self::Dropped(reason)
    }
}

/// A message's subscription identifiers and shared group. Most messages have neither, and then nothing is allocated.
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

    #[inline(always)]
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

/// A message that was taken out of a session undelivered, see [`Leftover`](crate::Leftover).
#[derive(Debug)]
pub struct Unsent {
    pub message: Held,
    /// The message's sequence number in the session; 0 if a durable session does not store the message.
    pub seq: u64,
    /// The shared subscription whose other members may get the message; `None` if no other member may.
    pub group: Option<Arc<str>>,
    /// Links the message to a waiter, such as the publisher's acknowledgement; 0 (none) if the session was durable.
    pub receipt: Receipt,
    ids: Option<HeldIds>,
    qos: QoS,
    retain: bool,
}

impl Unsent {
    /// Its subscription identifiers, and behind them the record of a job.
    #[must_use]
    pub fn ids(&self) -> &[u32] {
        self.ids.as_ref().map_or(&[], HeldIds::as_slice)
    }
}

/// The fields of a PUBLISH that differ from one transmission of a message to the next.
#[derive(Clone, Copy)]
struct PublishFields {
    qos: QoS,
    packet_id: Option<PacketId>,
    dup: bool,
    expiry_secs: Option<u32>,
}

impl PublishFields {
    /// The first transmission has no DUP `[MQTT-4.3.2-1] [MQTT-4.3.3-1] [MQTT5-4.3.2-2] [MQTT5-4.3.3-2]`.
    #[inline(always)]
    const fn first(qos: QoS, packet_id: Option<PacketId>, expiry_secs: Option<u32>) -> Self {
        Self {
            qos,
            packet_id,
            dup: false,
            expiry_secs,
        }
    }
}

impl Session {
    /// Writes a message to `out`, queues it or drops it. `out` is the connection's output; `None` if there is no connection,
    /// or nothing is to be written to it now.
    #[inline(always)]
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
                return Delivered::dropped(DropReason::Expired, drops);
            };
            expiry_secs = Some(left);
        }
        let out = if self.connected { out } else { None };
        if qos == QoS::AtMostOnce {
            let Some(out) = out else {
                return Delivered::dropped(DropReason::Offline, drops);
            };
            if let Some(reason) = too_slow(out, limits) {
                return Delivered::dropped(reason, drops);
            }
            // [MQTT-4.3.1-1] [MQTT5-4.3.1-1] QoS 0 has no packet id and no DUP, and the session holds no copy
            let fields = PublishFields::first(qos, None, expiry_secs);
            return self.send(outgoing, &grant, fields, out, limits, drops);
        }
        let is_written = out.is_some();
        // In a durable session, a message that could be sent now may still pass through the queue, only to have its packet
        // id committed. Such a message is accepted even if memory is full or its expiry interval is 0.
        let is_instant = expiry_secs == Some(0);
        let passes = (limits.memory_full || is_instant)
            && self.queue.is_empty()
            && self.resend == u32::from(self.fresh)
            && self.may_begin_granted(&grant, limits)
            && out
                .as_deref()
                .is_some_and(|out| too_slow(out, limits).is_none());
        // [MQTT-4.6.0-5] [MQTT-4.6.0-6] [MQTT5-4.6.0-5] [MQTT5-4.6.0-6] send at once only if no earlier message waits, on
        // any topic
        if let Some(out) = out
            && self.queue.is_empty()
            && self.resend == 0
            // a durable session commits a QoS 2 packet id before the PUBLISH is written
            && !(self.durable && qos == QoS::ExactlyOnce)
            && self.may_begin_granted(&grant, limits)
            && too_slow(out, limits).is_none()
        {
            let packet_id = self.free_packet_id();
            let fields = PublishFields::first(qos, Some(packet_id), expiry_secs);
            let sent = self.send(outgoing, &grant, fields, out, limits, drops);
            if sent == Delivered::Sent {
                self.track_sent(outgoing, &grant, qos, packet_id, now);
            }
            return sent;
        }
        if is_instant && !passes {
            return Delivered::dropped(DropReason::Expired, drops);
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
            // drop expired messages from the front until one message has got its packet id
            while self.may_commit(limits) && !self.commit_unless_expired(drops, now) {}
        }
        delivered
    }

    /// Puts a message that was written without passing through the queue into the in-flight window.
    #[inline(always)]
    fn track_sent(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        qos: QoS,
        packet_id: PacketId,
        now: Now,
    ) {
        // a clean session never resends, so it holds only messages that another member of a shared group may need
        let holds = self.is_persistent() || grant.group.is_some();
        let seq = self.note_enqueued(outgoing, grant, qos);
        let message = holds.then(|| outgoing.hold());
        let extra = if holds {
            Extra::of(grant)
        } else {
            Extra::default()
        };
        let flight = Flight {
            message,
            extra,
            qos,
            retain: grant.retain,
            step: Step::Published,
            sent_ms: now.mono_ms as u32,
            is_transferred: false,
            seq,
            receipt: outgoing.receipt,
        };
        if let Some(journal) = self.journal() {
            journal.begun(seq, packet_id);
        }
        self.begin(packet_id, flight);
    }

    /// Assigns the next sequence number to a message and, in a durable session, records the message for the store. Returns
    /// the sequence number, or 0 if a durable session does not store the message.
    #[inline(always)]
    fn note_enqueued(&mut self, outgoing: &mut Outgoing<'_>, grant: &Grant<'_>, qos: QoS) -> u64 {
        let seq = self.next_seq;
        self.next_seq += 1;
        let (true, Some(id)) = (self.durable, outgoing.id) else {
            // sequence number 0 keeps a message that is not stored out of the journal
            return if self.durable { 0 } else { seq };
        };
        self.journal_enqueued((seq, id), outgoing, grant, qos);
        seq
    }

    #[inline(never)]
    fn journal_enqueued(
        &mut self,
        (seq, id): (u64, MessageId),
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        qos: QoS,
    ) {
        // the session and the store share one copy of the message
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
    }

    #[inline(always)]
    fn send(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        fields: PublishFields,
        out: &mut Output,
        limits: &Limits,
        drops: &mut Drops,
    ) -> Delivered {
        let mut topic = outgoing.message.topic;
        let PublishFields {
            qos,
            packet_id,
            dup,
            expiry_secs,
        } = fields;
        // Made anew for the two calls below, so that a plain delivery keeps the fields in registers.
        let fields = || PublishFields {
            qos,
            packet_id,
            dup,
            expiry_secs,
        };
        if topic.as_str().starts_with('$') {
            let Some(own) = self.view.of_tenant(topic.as_str()) else {
                return self.send_in_view(outgoing, grant, fields(), out, limits, drops);
            };
            topic = TopicName::trusted(own);
            // counted in this branch, so that it costs other clients nothing
            if !dup {
                out.meter(outgoing.message.payload.bytes.len());
            }
        }
        match &self.topics {
            None if self.is_plain(outgoing, grant, fields()) => {
                outgoing.write_plain(topic, self.version, qos, grant.retain, packet_id, out);
                Delivered::Sent
            }
            Some(own) if own.rewriting.is_some() => {
                self.send_rewritten(topic, outgoing, grant, fields(), out, limits, drops)
            }
            _ => self.send_as(topic, outgoing, grant, fields(), out, limits, drops),
        }
    }

    /// Whether a PUBLISH needs nothing of this client's own, apart from its topic.
    #[inline(always)]
    fn is_plain(&self, outgoing: &Outgoing<'_>, grant: &Grant<'_>, fields: PublishFields) -> bool {
        !fields.dup
            && (!self.version.is_v5()
                || has_no_identifier(grant.ids) && fields.expiry_secs.is_none())
            && self.takes_any_size(outgoing)
    }

    #[inline(always)]
    fn takes_any_size(&self, outgoing: &Outgoing<'_>) -> bool {
        self.packet_bytes_max == u32::MAX && outgoing.message.size() < ALWAYS_FITS_BYTES
    }

    /// Sends a message of a `$` topic to a client outside the tenants, or to a sink, which gets no other topic.
    #[inline(never)]
    fn send_in_view(
        &mut self,
        outgoing: &Outgoing<'_>,
        grant: &Grant<'_>,
        fields: PublishFields,
        out: &mut Output,
        limits: &Limits,
        drops: &mut Drops,
    ) -> Delivered {
        if self.kind == SessionKind::Sink {
            SinkCopy::write(&outgoing.message, fields.packet_id, out);
            return Delivered::Sent;
        }
        let mut buffer = String::new();
        let Some(topic) = self.view.show(outgoing.message.topic.as_str(), &mut buffer) else {
            return Delivered::dropped(DropReason::NotAuthorized, drops);
        };
        let (properties, mut frame) = (self.shown_properties(&outgoing.message), Frame::default());
        let shown = properties.as_deref().map(|properties| {
            Outgoing::new(
                MessageRef {
                    properties,
                    ..outgoing.message
                },
                &mut frame,
            )
        });
        self.send_as(
            TopicName::trusted(topic),
            shown.as_ref().unwrap_or(outgoing),
            grant,
            fields,
            out,
            limits,
            drops,
        )
    }

    /// Encodes a PUBLISH for this client alone, with its alias, subscription identifiers and limit of size.
    #[expect(clippy::too_many_arguments, reason = "those of `send`, and the topic")]
    #[inline(never)]
    fn send_as(
        &mut self,
        topic: TopicName<'_>,
        outgoing: &Outgoing<'_>,
        grant: &Grant<'_>,
        fields: PublishFields,
        out: &mut Output,
        limits: &Limits,
        drops: &mut Drops,
    ) -> Delivered {
        let message = &outgoing.message;
        let is_v5 = self.version.is_v5();
        let is_any_size = self.takes_any_size(outgoing);
        let ids = grant
            .ids
            .split(|word| *word > Peeked::IDENTIFIER_MAX)
            .next();
        let mut header = PublishHeader {
            version: self.version,
            // [MQTT-3.3.1-3] [MQTT5-3.3.1-3] independent of the DUP flag of the publisher's packet
            dup: fields.dup,
            qos: fields.qos,
            retain: grant.retain,
            // [MQTT-3.3.2-3] [MQTT5-3.3.2-3] the name that was matched
            topic: Some(topic),
            packet_id: fields.packet_id,
            properties: if is_v5 { message.properties } else { &[] },
            message_expiry_secs: if is_v5 { fields.expiry_secs } else { None },
            topic_alias: None,
            // [MQTT5-3.3.4-3] [MQTT5-3.3.4-4] [MQTT5-3.3.4-5]
            subscription_ids: ids.filter(|_| is_v5).unwrap_or_default(),
            payload_bytes: message.payload.bytes.len(),
        };
        // [MQTT5-3.1.2-24] [MQTT5-3.1.2-25] The size is checked without an alias, so that the result does not depend on
        // earlier messages. A message that came in the largest possible packet may need more here: a property length, or its
        // topic in place of an alias.
        let packet_bytes_max = self.packet_bytes_max.min(PACKET_BYTES_MAX) as usize;
        if !is_any_size && header.packet_bytes() > packet_bytes_max {
            if !fields.dup && self.view.of_tenant(message.topic.as_str()).is_some() {
                out.unmeter(header.payload_bytes);
            }
            return Delivered::dropped(DropReason::TooLarge, drops);
        }
        if self.topic_alias_maximum > 0 {
            let aliases = &mut self.topics.get_or_insert_default().aliases;
            let topic = topic.as_str();
            if let Some(alias) = aliases.known(topic) {
                header.topic_alias = Some(alias);
                header.topic = None;
            } else if let Some(alias) =
                aliases.free(topic, self.topic_alias_maximum, limits.alias_bytes())
            {
                header.topic_alias = Some(alias);
                // if the new alias makes the packet too large, leave it out; a later message may introduce it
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

    /// An upper bound on the messages that have a packet id and are still to be sent on this connection.
    #[must_use]
    pub const fn resend_len(&self) -> usize {
        self.resend as usize
    }

    /// Whether [`Session::pump`] may have work now, such as a due PUBREL, or a waiting message for which the in-flight
    /// limits have room. Does not look at the connection's output.
    #[inline]
    #[must_use]
    pub fn wants_pump(&mut self, limits: &Limits) -> bool {
        if self.resend > 0
            && let Some(wants) = self.wants_resend(limits)
        {
            return wants;
        }
        !self.queue.is_empty()
            && self.may_begin(limits)
            && (!self.queue.head.is_empty() || self.queue.may_ask(self.outbound.len()))
    }

    /// Sends waiting messages: first those that an earlier connection left in flight, in their original order
    /// `[MQTT-4.4.0-1] [MQTT5-4.4.0-1] [MQTT-4.6.0-1] [MQTT5-4.6.0-1]`, then the queue. Stops at the client's Receive
    /// Maximum or `inflight_max`, at a full output, at a PUBLISH that waits for the store, or after looking at
    /// `messages_max` messages. Returns how many PUBLISH packets were written.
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
                    // the next PUBLISH must wait, so give more queued messages their packet ids, which the store then
                    // commits together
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

    /// Sends the next message of the queue. `None`: the queue is empty or must wait. `Some(false)`: the message was dropped,
    /// or waits for the commit of its packet id.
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
        let next = self.queue.head.front()?.message();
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
        let fields = PublishFields::first(qos, Some(packet_id), expiry_secs);
        let sent = self.send(&mut outgoing, &grant, fields, out, limits, drops);
        if sent != Delivered::Sent {
            self.note_unreceived(seq, receipt);
            return Some(false);
        }
        if let Some(journal) = self.journal() {
            journal.begun(seq, packet_id);
        }
        let holds = self.is_persistent() || extra.group.is_some();
        let flight = Flight {
            message: holds.then_some(message),
            extra: if holds { extra } else { Extra::default() },
            qos,
            retain,
            step: Step::Published,
            sent_ms: now.mono_ms as u32,
            is_transferred: false,
            seq,
            receipt,
        };
        self.begin(packet_id, flight);
        Some(true)
    }
}

#[inline(always)]
fn has_no_identifier(ids: &[u32]) -> bool {
    ids.first().is_none_or(|id| *id > Peeked::IDENTIFIER_MAX)
}

/// While memory is full, a client counts as slow if more bytes than this wait for its socket. A fast reader normally stays
/// below this size, because the shard flushes an output at a little under half of it.
const SLOW_READER_BYTES: usize = 256 * 1024;

/// If the client reads too slowly to be sent more, the limit that its output has reached.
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
    /// Whether a QoS 0 message would be dropped now.
    #[must_use]
    pub fn is_full(&self, limits: &Limits) -> bool {
        too_slow(self, limits).is_some()
    }

    /// Whether the bytes and messages that wait for the socket are within a quarter of their limits.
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

/// The seconds until `expires_at_ms`, and at least 1; `None` if it has passed `[MQTT5-3.3.2-5] [MQTT5-3.3.2-6]`.
///
/// They are rounded to the nearest second. Another shard or node may have set the time by a clock that is a little ahead, and
/// rounding up would then give more than the publisher's interval.
#[inline]
fn remaining_secs(expires_at_ms: u64, now: Now) -> Option<u32> {
    let left_ms = expires_at_ms
        .checked_sub(now.wall_ms)
        .filter(|left| *left > 0)?;
    Some(u32::try_from((left_ms.saturating_add(500) / 1000).max(1)).unwrap_or(u32::MAX))
}
