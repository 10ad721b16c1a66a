// SPDX-License-Identifier: Apache-2.0
//! One direction of a bridge, from a PUBLISH of the *source* to the PUBACK or PUBREC of the *sink*. No input or output.
//!
//! * A message has the same packet id on both connections.
//! * The source gets its acknowledgements in order, each after the sink's.
//! * A message that goes on at QoS 0 counts as acknowledged when the sink answers a later ping.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::num::NonZeroU16;

use corqtt_codec::packet_type::{PUBACK, PUBREC};
use corqtt_codec::{Message, Packet, PacketId, QoS, ReasonCode, Version, encode};

use super::limits::Limits;
use super::pacing::{BACKOFF, Rate};
use super::releases::write;
use super::status::{Counts, Skip};

/// The memory for acknowledged messages, and again for QoS 0 messages.
pub(super) const BYTES_MAX: usize = 8 << 20;
/// What a message costs beside its content.
const ENTRY_BYTES: usize = size_of::<Entry>() + 32;
/// No message is added to an output of this size, so that acknowledgements and pings do not wait long.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// A sink that closes so soon after a PUBLISH may have closed because of it.
const BLAME_MS: u64 = 5000;
/// After so many such closes, a message is sent alone.
const CLOSES_ALONE: u8 = 2;
/// After so many, it is a *suspect*: a different message is tried, and if that passes, the next close skips the suspect.
const CLOSES_SUSPECT: u8 = 4;
/// Without a different message, a suspect is sent again at this interval.
const SUSPECT_PAUSE_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Due,
    /// Waits for the packet of this type.
    Sent(u8),
    /// Waits for the answer to the ping with this number.
    Unconfirmed(u64),
    Done,
}

#[derive(Debug)]
struct Entry {
    id: PacketId,
    /// The type of the acknowledgement that the source waits for.
    ack: Option<u8>,
    message: Message,
    step: Step,
    dup: bool,
    closes: u8,
    sent_ms: u64,
}

impl Entry {
    fn is_qos0(&self) -> bool {
        self.ack.is_none() && self.message.qos == QoS::AtMostOnce
    }

    const fn is_in_flight(&self) -> bool {
        matches!(self.step, Step::Sent(_) | Step::Unconfirmed(_))
    }
}

/// The broker that a flow sends to.
pub(super) struct Sink<'a> {
    pub(super) limits: &'a Limits,
    /// QoS 2 messages between PUBREC and PUBCOMP.
    pub(super) unreleased: usize,
    /// Whether this broker has had the message before.
    pub(super) has_seen: &'a dyn Fn(&Message) -> bool,
    pub(super) output: &'a mut Vec<u8>,
}

/// After any `handle_*`, call [`Flow::send`] and then [`Flow::acknowledge`].
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The messages that have had their turn, oldest first. None before `cursor` is due.
    begun: VecDeque<Entry>,
    cursor: usize,
    waiting: VecDeque<Entry>,
    /// The content of the messages that are not done, by [`Entry::is_qos0`].
    bytes: [usize; 2],
    qos0_count: usize,
    inflight: usize,
    qos2_inflight: usize,
    pings_sent: u64,
    pings_answered: u64,
    needs_ping: bool,
    rate: Rate,
    /// The pauses for lack of room since a message was last accepted.
    refusals: u32,
    paused_until_ms: u64,
    /// The sink has accepted another message since the first became a suspect.
    takes_others: bool,
    counts: Counts,
}

impl Flow {
    pub(super) fn new(messages_per_sec: Option<u64>) -> Self {
        Self {
            rate: Rate::new(messages_per_sec),
            ..Self::default()
        }
    }

    /// Takes a PUBLISH of the source. Without `id`, nobody waits for an acknowledgement.
    pub(super) fn handle_publish(
        &mut self,
        qos: QoS,
        id: Option<PacketId>,
        dup: bool,
        message: Result<Message, Skip>,
    ) {
        let ack = id.map(|_| {
            if qos == QoS::ExactlyOnce {
                PUBREC
            } else {
                PUBACK
            }
        });
        let id = id.unwrap_or(PacketId(NonZeroU16::MAX));
        // MQTT 3 brokers may repeat a message on the same connection, and its PUBREL must not overtake the copy
        if dup
            && ack == Some(PUBREC)
            && self
                .entries()
                .any(|entry| entry.id == id && entry.ack == ack)
        {
            return;
        }
        let (message, step) = match message {
            Ok(message) => (message, Step::Due),
            Err(why) => {
                self.counts.skipped[why as usize] += 1;
                if ack.is_none() {
                    return;
                }
                (Message::placeholder(), Step::Done)
            }
        };
        let entry = Entry {
            id,
            ack,
            message,
            step,
            dup,
            closes: 0,
            sent_ms: 0,
        };
        if step == Step::Due {
            self.bytes[usize::from(entry.is_qos0())] += entry.message.size();
            self.qos0_count += usize::from(entry.is_qos0());
        }
        self.waiting.push_back(entry);
    }

    /// Takes a PUBACK or PUBREC of the sink. Returns a QoS 2 message that now waits for PUBREL.
    pub(super) fn handle_ack(
        &mut self,
        kind: u8,
        id: PacketId,
        reason: ReasonCode,
        now_ms: u64,
    ) -> Option<Message> {
        let at = self
            .begun
            .iter()
            .position(|entry| entry.id == id && entry.step == Step::Sent(kind))?;
        self.inflight -= 1;
        self.qos2_inflight -= usize::from(kind == PUBREC);
        let entry = &mut self.begun[at];
        // some brokers answer a repeated QoS 2 message with this code
        let is_known =
            reason == ReasonCode::PACKET_IDENTIFIER_IN_USE && entry.dup && kind == PUBREC;
        if !reason.is_error() || is_known {
            return Some(self.accept(at, now_ms)).filter(|_| kind == PUBREC);
        }
        if entry.ack.is_none() {
            self.finish(at);
        } else if is_temporary(reason) {
            (entry.step, entry.dup, self.cursor) = (Step::Due, false, 0);
            self.counts.postponed += 1;
            if self.paused_until_ms <= now_ms {
                self.paused_until_ms = now_ms + BACKOFF.pause(self.refusals).as_millis() as u64;
                self.refusals = self.refusals.saturating_add(1);
            }
        } else {
            self.skip(at, Skip::Refused);
        }
        None
    }

    pub(super) fn handle_pingresp(&mut self, now_ms: u64) {
        self.pings_answered = self.pings_sent.min(self.pings_answered + 1);
        for at in 0..self.begun.len() {
            if self.begun[at].step == Step::Unconfirmed(self.pings_answered) {
                self.inflight -= 1;
                self.accept(at, now_ms);
            }
        }
    }

    /// The connection to the sink has ended. `may_blame`: the sink has closed it, and a message may be the cause.
    pub(super) fn handle_sink_lost(&mut self, may_blame: bool, now_ms: u64) {
        self.begun.append(&mut self.waiting);
        let takes_others = std::mem::take(&mut self.takes_others);
        for at in 0..self.begun.len() {
            let entry = &mut self.begun[at];
            if entry.is_in_flight() {
                let is_blamed = may_blame && now_ms < entry.sent_ms + BLAME_MS;
                (entry.step, entry.dup) = (Step::Due, true);
                entry.closes = entry.closes.saturating_add(is_blamed.into());
                if is_blamed && takes_others && at == 0 {
                    self.skip(at, Skip::Undeliverable);
                }
            } else if entry.step == Step::Due && entry.is_qos0() {
                self.skip(at, Skip::Offline);
            }
        }
        self.begun.retain(|entry| entry.ack.is_some());
        (self.cursor, self.inflight, self.qos2_inflight) = (0, 0, 0);
        (self.pings_answered, self.needs_ping) = (self.pings_sent, false);
    }

    /// The connection to the source has ended. The source sends again what it has no acknowledgement for.
    pub(super) fn handle_source_lost(&mut self) {
        self.begun.append(&mut self.waiting);
        for at in 0..self.begun.len() {
            if self.begun[at].ack.is_some() && self.begun[at].step == Step::Due {
                self.finish(at);
            }
            self.begun[at].ack = None;
        }
    }

    pub(super) fn ping(&mut self, output: &mut Vec<u8>) {
        encode(&Packet::PingReq, Version::V5, output);
        (self.pings_sent, self.needs_ping) = (self.pings_sent + 1, false);
    }

    /// Writes as many messages as the sink's limits and the rate allow.
    pub(super) fn send(&mut self, sink: &mut Sink<'_>, now_ms: u64) {
        while self.paused_until_ms <= now_ms
            && sink.output.len() < OUTPUT_BYTES_MAX
            && self.rate.next_ms() <= now_ms
            && let Some(at) = self.next_due(now_ms)
            && self.has_room(sink, at)
        {
            self.transmit(at, sink, now_ms);
            if at + 1 == self.begun.len() {
                self.begun
                    .pop_back_if(|entry| entry.step == Step::Done && entry.ack.is_none());
            }
        }
        if self.needs_ping && self.pings_sent == self.pings_answered {
            self.ping(sink.output);
        }
    }

    /// Writes the acknowledgements that are due to the source.
    pub(super) fn acknowledge(&mut self, output: &mut Vec<u8>) {
        while let Some((kind, id)) = self.poll_ack() {
            write(kind, id, output);
        }
    }

    /// The type and packet id of the next acknowledgement for the source.
    pub(super) fn poll_ack(&mut self) -> Option<(u8, PacketId)> {
        while let Some(entry) = self.begun.pop_front_if(|entry| entry.step == Step::Done) {
            self.cursor = self.cursor.saturating_sub(1);
            self.takes_others = false;
            if let Some(kind) = entry.ack {
                return Some((kind, entry.id));
            }
        }
        None
    }

    /// When the rate allows the next message, if one waits for that.
    pub(super) fn poll_timeout(&self, now_ms: u64) -> Option<u64> {
        Some(self.rate.next_ms()).filter(|at_ms| *at_ms > now_ms && !self.is_empty())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.begun.is_empty() && self.waiting.is_empty()
    }

    pub(super) const fn inflight(&self) -> usize {
        self.inflight
    }

    /// The message at which the sink keeps closing.
    pub(super) fn suspect(&self) -> Option<&Message> {
        let first = self
            .begun
            .front()
            .filter(|entry| entry.step == Step::Due && entry.closes >= CLOSES_SUSPECT);
        first.map(|entry| &entry.message)
    }

    /// Whether the sink has no room at present.
    pub(super) const fn is_refused(&self) -> bool {
        self.refusals > 0
    }

    /// The memory of the messages that the source keeps a copy of.
    pub(super) fn bytes(&self) -> usize {
        self.bytes[0] + (self.begun.len() + self.waiting.len() - self.qos0_count) * ENTRY_BYTES
    }

    pub(super) const fn qos0_bytes(&self) -> usize {
        self.bytes[1] + self.qos0_count * ENTRY_BYTES
    }

    /// The QoS 2 messages that a sink may have got without acknowledging them.
    pub(super) fn repeated_ids(&self) -> impl Iterator<Item = PacketId> {
        self.entries()
            .filter(|entry| entry.dup && entry.ack == Some(PUBREC))
            .map(|entry| entry.id)
    }

    pub(super) fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.begun.iter().chain(&self.waiting)
    }

    /// The index in `begun` of the message to send next.
    fn next_due(&mut self, now_ms: u64) -> Option<usize> {
        loop {
            if self.cursor == self.begun.len() {
                self.begun.push_back(self.waiting.pop_front()?);
            }
            if self.begun[self.cursor].step == Step::Due {
                break;
            }
            self.cursor += 1;
        }
        let (first, next) = (&self.begun[0], &self.begun[self.cursor]);
        if self.inflight > 0 && (self.is_refused() || first.closes.max(next.closes) >= CLOSES_ALONE)
        {
            return None;
        }
        if self.cursor > 0
            || first.closes < CLOSES_SUSPECT
            || self.takes_others
            || first.sent_ms + SUSPECT_PAUSE_MS <= now_ms
        {
            return Some(self.cursor);
        }
        self.begun.append(&mut self.waiting);
        let suspect = &self.begun[0].message;
        // a message like the suspect would prove nothing about the suspect, and would overtake it
        let differs =
            |other: &Message| other.topic != suspect.topic || other.size() < suspect.size();
        self.begun.iter().position(|entry| {
            entry.step == Step::Due && entry.closes < CLOSES_SUSPECT && differs(&entry.message)
        })
    }

    /// `[MQTT5-3.3.4-7]`
    fn has_room(&self, sink: &Sink<'_>, at: usize) -> bool {
        self.inflight + sink.unreleased < sink.limits.inflight_max && self.qos2_inflight + sink.unreleased < sink.limits.qos2_inflight_max
            // later messages hold the window, and their PUBREL comes only after this one is acknowledged
            || at == 0 && self.inflight == 0 && sink.unreleased <= self.begun.iter().filter(|entry| entry.step == Step::Done && entry.sent_ms > 0).count()
    }

    fn transmit(&mut self, at: usize, sink: &mut Sink<'_>, now_ms: u64) {
        let entry = &mut self.begun[at];
        if (sink.has_seen)(&entry.message) {
            return self.skip(at, Skip::Loop);
        }
        let qos =
            match sink
                .limits
                .publish(&entry.message, entry.id, entry.dup, now_ms, sink.output)
            {
                Ok(qos) => qos,
                Err(why) => return self.skip(at, why),
            };
        self.rate.take(now_ms);
        entry.sent_ms = now_ms;
        entry.step = match qos {
            QoS::AtMostOnce if entry.ack.is_none() => {
                self.counts.forwarded += u64::from(entry.is_qos0());
                return drop(self.finish(at));
            }
            QoS::AtMostOnce => Step::Unconfirmed(self.pings_sent + 1),
            QoS::AtLeastOnce => Step::Sent(PUBACK),
            QoS::ExactlyOnce => Step::Sent(PUBREC),
        };
        self.needs_ping |= qos == QoS::AtMostOnce;
        self.inflight += 1;
        self.qos2_inflight += usize::from(qos == QoS::ExactlyOnce);
    }

    fn accept(&mut self, at: usize, now_ms: u64) -> Message {
        self.counts.forwarded += u64::from(self.begun[at].ack.is_some());
        self.takes_others = at > 0 && self.suspect().is_some();
        if self.paused_until_ms <= now_ms {
            self.refusals = 0;
        }
        self.finish(at)
    }

    fn skip(&mut self, at: usize, why: Skip) {
        self.counts.skipped[why as usize] += 1;
        self.finish(at);
    }

    fn finish(&mut self, at: usize) -> Message {
        let entry = &mut self.begun[at];
        self.bytes[usize::from(entry.is_qos0())] -= entry.message.size();
        self.qos0_count -= usize::from(entry.is_qos0());
        entry.step = Step::Done;
        std::mem::replace(&mut entry.message, Message::placeholder())
    }
}

/// Whether a broker that gives this reason may take the same message later.
const fn is_temporary(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::QUOTA_EXCEEDED
            | ReasonCode::PACKET_IDENTIFIER_IN_USE
            | ReasonCode::SERVER_BUSY
            | ReasonCode::SERVER_UNAVAILABLE
            | ReasonCode::RECEIVE_MAXIMUM_EXCEEDED
            | ReasonCode::MESSAGE_RATE_TOO_HIGH
    )
}
