// SPDX-License-Identifier: Apache-2.0
//! A session's in-flight window: messages that have a packet id, their acknowledgements, and their redelivery on a new
//! connection (sections 4.3, 4.4, 4.9).

use std::sync::Arc;

use corqtt_codec::packet_type::PUBREL;
use corqtt_codec::{Message, PacketId, QoS, ReasonCode, encode_ack};

use super::{Delivered, Extra, Grant, PublishFields, Unsent, remaining_secs};
use crate::causes::DropReason;
use crate::drops::Drops;
use crate::held::Held;
use crate::inbound::Violation;
use crate::journal::{Delivery, Effect};
use crate::outgoing::{Frame, Outgoing, Receipt};
use crate::packet_ids::next_id;
use crate::transfer::TransferredMessage;
use crate::{Limits, Now, Output, Session, SessionKind};

const SINK_INFLIGHT_MIN: usize = 8192;

/// A message in flight: it has a packet id, and its acknowledgement flow is not complete.
#[derive(Debug)]
pub(crate) struct Flight {
    /// `None` after PUBREC, when only the packet id is left `[MQTT-4.3.3-1]`, or if the message can never be sent again.
    /// A group's message stays until PUBCOMP, since many clients begin a job at PUBREL.
    pub(super) message: Option<Held>,
    pub(super) extra: Extra,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) step: Step,
    /// The low half of the monotonic time at which PUBLISH, or a resumed job's PUBREL, was last sent (ms).
    pub(super) sent_ms: u32,
    /// See [`Session::set_transferred`].
    pub(super) is_transferred: bool,
    /// The message's sequence number in the session and in the store; 0 if a durable session does not store the message.
    pub(crate) seq: u64,
    pub(super) receipt: Receipt,
}

/// The state of a message in flight.
///
/// ```text
///  on one connection:    Published ──PUBREC──► Released ──PUBCOMP──►
///                          │   ▲                │
///  a new connection:       ▼   │ resent         ▼         resent
///                       PublishDue           ReleaseDue ─────────► ReleasedAgain ──PUBCOMP──►
///                          └───────────PUBREC───────────────────────────▲
/// ```
///
/// In a durable session, a QoS 2 message also waits for three commits: in `Committing` before `FirstDue`, in `Releasing` or
/// `ReleasingAgain` after PUBREC, and in `Freeing` after PUBCOMP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The packet id is not durable yet, so PUBLISH waits.
    Committing,
    /// PUBLISH is to be sent for the first time.
    FirstDue,
    /// PUBLISH is to be sent with DUP, because an earlier connection may have had it.
    PublishDue,
    /// PUBLISH was sent on this connection.
    Published,
    /// PUBLISH was sent on this connection. PUBREC came and is not durable yet, so PUBREL waits.
    Releasing,
    /// As `Releasing`, but PUBLISH was sent on an earlier connection.
    ReleasingAgain,
    /// PUBLISH and PUBREL were sent on this connection.
    Released,
    /// PUBREL is to be sent on a new connection, whether or not an earlier one had it.
    ReleaseDue,
    /// PUBREL was sent on this connection, PUBLISH on an earlier one.
    ReleasedAgain,
    /// PUBCOMP came. The packet id stays in use until that is durable.
    Freeing,
}

impl Step {
    /// Whether the message counts against the client's Receive Maximum: its PUBLISH was sent on this connection, and PUBCOMP
    /// has not come (section 4.9 of 5.0).
    pub(super) const fn counts(self) -> bool {
        matches!(self, Self::Published | Self::Releasing | Self::Released)
    }

    /// Whether the PUBLISH may have been sent, on any connection, and the exchange is not complete.
    const fn was_sent(self) -> bool {
        !matches!(self, Self::Committing | Self::FirstDue | Self::Freeing)
    }

    /// Whether this connection has been sent the PUBLISH or the PUBREL, and PUBACK or PUBCOMP has not come.
    pub(super) const fn awaits_client(self) -> bool {
        self.counts() || matches!(self, Self::ReleasedAgain)
    }

    pub(super) const fn has_pubrec(self) -> bool {
        self.is_released() || matches!(self, Self::Releasing | Self::ReleasingAgain | Self::Freeing)
    }

    const fn is_released(self) -> bool {
        matches!(
            self,
            Self::Released | Self::ReleaseDue | Self::ReleasedAgain
        )
    }
}

impl Flight {
    #[inline]
    pub(crate) fn size(&self) -> usize {
        self.message.as_ref().map_or(0, Held::size)
    }

    pub(crate) fn to_transferred(&self, id: PacketId) -> TransferredMessage {
        TransferredMessage {
            seq: self.seq,
            message: (self.message.as_ref())
                .filter(|_| !self.step.has_pubrec() || self.is_shared())
                .map(Held::to_shared),
            delivery: self.extra.delivery(self.qos, self.retain),
            packet_id: Some(id),
            is_released: self.step.has_pubrec() || self.message.is_none(),
        }
    }

    /// Resets the step for a new connection, which has been sent nothing yet. Returns whether PUBREL must be resent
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
            sent_ms: 0,
            is_transferred: false,
            seq,
            receipt: Receipt::default(),
        }
    }

    /// Marks a restored message as having had its PUBREC, so that only PUBREL is resent.
    pub(crate) fn release(&mut self) {
        let is_shared = self.is_shared();
        // a node of release 0.7.0 hands a job over without its message
        self.message
            .take_if(|message| !is_shared || super::jobs::is_placeholder(&message.as_ref()));
        self.step = Step::ReleaseDue;
    }

    /// Whether the message may go to another member of its shared group.
    pub(super) fn may_return(&self) -> bool {
        // [MQTT5-4.8.2-5] a QoS 2 message whose PUBLISH was sent must not
        self.qos == QoS::AtLeastOnce || matches!(self.step, Step::Committing | Step::FirstDue)
    }

    pub(crate) fn into_unsent(self) -> Option<Unsent> {
        let may_return = self.may_return();
        let group = self.extra.group;
        Some(Unsent {
            message: self.message?,
            seq: self.seq,
            group: group.filter(|_| may_return),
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

impl Session {
    #[inline(always)]
    pub(crate) fn push_flight(&mut self, id: PacketId, flight: Flight) {
        let bytes = flight.size();
        self.inflight_bytes += bytes;
        if let Some(group) = &flight.extra.group {
            self.add_to_window(group, id, bytes);
        }
        self.outbound.push(id, flight);
    }

    /// Whether one more PUBLISH stays within `inflight_max` and the connection's quota.
    #[inline]
    fn may_resend(&self, limits: &Limits) -> bool {
        self.has_quota() && self.may_add(self.unacked.into(), limits)
    }

    /// Whether `inflight_max` allows more than `count` messages. A sink reads ahead while it writes a batch, so a low
    /// limit that is meant for devices would slow it.
    // not forced inline, which would cost a QoS 0 delivery registers
    #[inline]
    fn may_add(&self, count: usize, limits: &Limits) -> bool {
        count < usize::from(limits.inflight_max)
            || count < SINK_INFLIGHT_MIN && self.kind == SessionKind::Sink
    }

    /// Whether a new message may go in flight. If so, a packet id is free, because `inflight_max` is at most 65,535.
    #[inline]
    pub(super) fn may_begin(&self, limits: &Limits) -> bool {
        self.has_quota() && self.may_add(self.outbound.len(), limits)
    }

    /// As [`Self::may_begin`]. A shared group's message has been admitted by the member's window, and ignores the subscriber's.
    #[inline(always)]
    pub(super) fn may_begin_granted(&self, grant: &Grant<'_>, limits: &Limits) -> bool {
        (self.has_quota() || grant.group.is_some() && self.unacked < self.receive_maximum)
            && self.may_add(self.outbound.len(), limits)
    }

    /// Whether the queue's next message may get a packet id that is committed before its PUBLISH is written, as QoS 2
    /// requires in a durable session. A QoS 1 message behind such messages joins them, or each change of QoS would cost
    /// another commit. A shared group's QoS 1 message stays in the queue, where another member can still get it. False while
    /// an earlier connection's messages are still to be resent.
    #[inline]
    pub(super) fn may_commit(&self, limits: &Limits) -> bool {
        self.durable
            && self.connected
            && self.resend == u32::from(self.fresh)
            && self.fresh < self.receive_maximum.saturating_sub(self.unacked)
            && self.may_add(self.outbound.len(), limits)
            && self.queue.head.front().is_some_and(|queued| {
                queued.qos == QoS::ExactlyOnce || self.fresh > 0 && !queued.is_shared()
            })
    }

    /// Calls [`Self::commit_next`], unless the queue's next message has expired `[MQTT5-3.3.2-5]`. Returns false if the
    /// message was dropped as expired.
    pub(super) fn commit_unless_expired(&mut self, drops: &mut Drops, now: Now) -> bool {
        let is_alive = self.drop_expired(1, drops, now) == 0;
        if is_alive {
            self.commit_next();
        }
        is_alive
    }

    /// Moves the queue's next message into the in-flight window without sending it, and records its packet id for the store.
    pub(super) fn commit_next(&mut self) {
        let Some(queued) = self.pop_queue() else {
            return;
        };
        let id = self.free_packet_id();
        // a member that is not durable only waits for its earlier messages, and no commit would release this one
        let waits = queued.qos == QoS::ExactlyOnce && self.durable;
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
            sent_ms: 0,
            is_transferred: false,
            seq: queued.seq,
            receipt: queued.receipt,
        };
        self.push_flight(id, flight);
        self.next_packet_id = next_id(id);
        self.resend += 1;
        self.fresh += 1;
    }

    /// Carries out an effect whose changes are durable now: writes a PUBREL or a retry to `out`, lets the next [`Session::pump`] send a
    /// PUBLISH, or frees a packet id. `out` is the connection's output, or `None` without a connection.
    pub fn apply(&mut self, effect: Effect, out: Option<&mut Output>) {
        let (Effect::Publish(id) | Effect::Release(id) | Effect::Free(id)) = effect;
        let Some(flight) = self.outbound.get_mut(id) else {
            return;
        };
        match (effect, flight.step) {
            (Effect::Publish(_), Step::Committing) => {
                flight.step = Step::FirstDue;
                if self.kind == SessionKind::Bridge
                    && let Some(out) = out
                {
                    self.send_retry(id, out);
                }
            }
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
            // the message is in another step by now, so the effect no longer applies
            _ => {}
        }
    }

    /// The next packet id that no message in flight has `[MQTT-2.3.1-4] [MQTT5-2.2.1-4] [MQTT-4.3.2-1]
    /// [MQTT-4.3.3-1] [MQTT5-4.3.2-1] [MQTT5-4.3.3-1]`. It stays the next until it is used, so that ids run on without
    /// gaps.
    #[inline]
    pub(super) fn free_packet_id(&mut self) -> PacketId {
        debug_assert!(self.outbound.len() < 65_535);
        while self.outbound.contains(self.next_packet_id) {
            self.next_packet_id = next_id(self.next_packet_id);
        }
        self.next_packet_id
    }

    /// Adds a message to the in-flight window after its PUBLISH was written. It is unacknowledged from now on
    /// `[MQTT-4.3.2-1] [MQTT-4.3.3-1] [MQTT5-4.3.2-3] [MQTT5-4.3.3-3]`.
    #[inline(always)]
    pub(super) fn begin(&mut self, id: PacketId, flight: Flight) {
        self.push_flight(id, flight);
        self.unacked += 1;
        self.next_packet_id = next_id(id);
    }

    /// As [`Session::wants_pump`], for the in-flight messages that this connection has not been sent; `None` if there are
    /// none.
    pub(super) fn wants_resend(&mut self, limits: &Limits) -> Option<bool> {
        let may_resend = self.may_resend(limits);
        // PUBREL does not count against Receive Maximum [MQTT5-3.3.4-10] [MQTT5-4.9.0-3]
        let releases_due = self.releases_due;
        let awaits_job = self.awaited_flight().is_some();
        let (_, flight) = self.outbound.oldest_of_last(&mut self.resend)?;
        Some(match flight.step {
            Step::Committing => releases_due || self.may_commit(limits),
            Step::PublishDue | Step::ReleaseDue if awaits_job => false,
            Step::PublishDue | Step::FirstDue => may_resend || releases_due,
            _ => true,
        })
    }

    /// Sends the oldest in-flight message that this connection has not been sent. A message is sent again only on a new
    /// connection `[MQTT5-4.4.0-1]`. `None`: the message must wait. `Some(true)`: a PUBLISH was written.
    pub(super) fn resend_next(
        &mut self,
        may_read: impl Fn(&Self, &str) -> bool,
        out: &mut Output,
        frame: &mut Frame,
        limits: &Limits,
        drops: &mut Drops,
        now: Now,
    ) -> Option<bool> {
        let may_resend = self.may_resend(limits);
        let awaits_job = self.awaited_flight().is_some();
        let Some((id, flight)) = self.outbound.oldest_of_last(&mut self.resend) else {
            return Some(false);
        };
        let first = flight.step == Step::FirstDue;
        let may_be_known = !first && flight.qos == QoS::ExactlyOnce;
        match flight.step {
            Step::Committing => return self.send_releases(out),
            Step::PublishDue | Step::ReleaseDue if awaits_job => return None,
            Step::PublishDue | Step::FirstDue if !may_resend => return self.send_releases(out),
            Step::PublishDue | Step::FirstDue => {}
            Step::ReleaseDue => {
                (flight.step, flight.sent_ms) = (Step::ReleasedAgain, now.mono_ms as u32);
                self.resend -= 1;
                let version = self.version;
                encode_ack(PUBREL, id, ReasonCode::SUCCESS, version, out.bytes_mut());
                return Some(false);
            }
            // nothing to resend: the client's PUBREC came first, or PUBREL was already sent or waits for the store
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
        self.fresh -= u16::from(first && self.fresh > 0);
        let (qos, retain, extra) = (flight.qos, flight.retain, flight.extra.clone());
        let seq = flight.seq;
        let Some(message) = flight.message.clone() else {
            debug_assert!(false, "a resumed session holds its in-flight messages");
            self.outbound.remove(id);
            return Some(false);
        };
        let expires_at_ms = message.as_ref().expires_at_ms;
        let mut expiry_secs = expires_at_ms.and_then(|at_ms| remaining_secs(at_ms, now));
        if expires_at_ms.is_some() && expiry_secs.is_none() {
            // a message with an expiry interval of 0 was accepted as if it had been sent at once
            let is_instant = first && expires_at_ms == Some(corqtt_codec::EXPIRES_AT_ONCE);
            // [MQTT5-4.3.3-7] a QoS 2 delivery that has begun is completed
            if !may_be_known && !is_instant {
                // [MQTT5-3.3.2-5] A QoS 1 message expires even after it was sent, against [MQTT5-4.4.0-1]: its first
                // PUBLISH may have gone into a dead link, and a late command does harm.
                let receipt = flight.receipt;
                self.withdraw_flight(id);
                self.note_unreceived(seq, receipt);
                drops.count(DropReason::Expired);
                return Some(false);
            }
            expiry_secs = Some(0);
        }
        (flight.step, flight.sent_ms) = (Step::Published, now.mono_ms as u32);
        let mut outgoing = Outgoing::new(message.as_ref(), frame);
        let grant = Grant {
            qos,
            retain,
            ids: extra.ids(),
            group: None,
        };
        // [MQTT-3.3.1-1] [MQTT5-3.3.1-1] DUP on every redelivery
        let sent = if may_read(self, message.as_ref().topic.as_str()) {
            let fields = PublishFields {
                dup: !first,
                ..PublishFields::first(qos, Some(id), expiry_secs)
            };
            self.send(&mut outgoing, &grant, fields, out, limits, drops)
        } else {
            Delivered::dropped(DropReason::NotAuthorized, drops)
        };
        if sent == Delivered::Sent {
            self.unacked += 1;
            return Some(true);
        }
        // [MQTT5-3.1.2-25] the message is too large for this connection, or access rules forbid it: treat it as delivered
        if may_be_known {
            // the client may have the message from an earlier connection, and then holds its packet id until PUBREL
            if let Some(flight) = self.outbound.get_mut(id) {
                flight.step = Step::PublishDue;
            }
            let settled = self.handle_pubrec(id, ReasonCode::SUCCESS, out, drops);
            debug_assert!(settled.is_ok(), "a QoS 2 message that is in flight");
        } else {
            self.withdraw_flight(id);
            self.note_dequeued(seq);
        }
        Some(false)
    }

    /// Resends all due PUBRELs, which must not wait behind a PUBLISH that Receive Maximum blocks
    /// `[MQTT5-3.3.4-10] [MQTT5-4.9.0-3]`. Writing all PUBRELs at once is cheap: this happens at most once per connection,
    /// and a PUBREL has four bytes. `None` if no PUBREL was due.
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

    /// PUBACK: the client has accepted or refused the message, which is not sent again to anybody
    /// `[MQTT5-4.4.0-2] [MQTT5-4.8.2-6]`. Returns the message's receipt, or `None` if no PUBLISH with this packet id is
    /// outstanding. An unknown id is ignored, because PUBACK has no response that could carry 0x92.
    ///
    /// # Errors
    /// [`Violation`] if the outstanding PUBLISH with this id is of QoS 2.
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
        Ok(self.finish_at(id, position))
    }

    /// Removes a message from the in-flight window, which frees its packet id. Returns the message's receipt.
    pub(super) fn finish(&mut self, id: PacketId) -> Option<Receipt> {
        self.finish_at(id, self.outbound.position(id)?)
    }

    #[inline]
    fn finish_at(&mut self, id: PacketId, position: usize) -> Option<Receipt> {
        let flight = self.outbound.if_used()?.remove_at(position)?;
        let bytes = flight.size();
        self.inflight_bytes -= bytes;
        if flight.is_shared() && flight.step.counts() {
            self.note_job_done(flight.sent_ms);
        }
        if flight.step.counts() {
            self.unacked -= 1;
        }
        self.acknowledge_in_window(flight.extra.group.as_ref(), id, bytes);
        self.note_dequeued(flight.seq);
        Some(flight.receipt)
    }

    /// PUBREC: on success the message is the client's and PUBREL follows `[MQTT-4.3.3-1] [MQTT5-4.3.3-4]`; on an
    /// error the exchange is over `[MQTT5-4.4.0-2] [MQTT5-4.8.2-6]`.
    ///
    /// # Errors
    /// [`Violation`] if the outstanding PUBLISH with this id is of QoS 1.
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
                if !flight.is_shared() {
                    self.inflight_bytes -= flight.size();
                    (flight.message, flight.extra.ids) = (None, None);
                }
                let seq = flight.seq;
                let step = match flight.step {
                    // a repeated PUBREC: PUBREL follows when the first PUBREC is durable
                    Step::Releasing | Step::ReleasingAgain => return Ok(()),
                    // [MQTT5-4.3.3-5] [MQTT5-4.3.3-6] unacknowledged until PUBCOMP, and no PUBLISH any more
                    Step::Published if self.durable => Step::Releasing,
                    Step::PublishDue if self.durable => Step::ReleasingAgain,
                    Step::Published | Step::Released => Step::Released,
                    // PUBLISH was sent on an earlier connection; the PUBREL below replaces any resend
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
        // [MQTT-2.3.1-6] [MQTT5-2.2.1-5] PUBREL has the packet id of the PUBREC; [MQTT-4.6.0-4] [MQTT5-4.6.0-4] each PUBREL
        // is written at once, so the PUBRELs keep the order of the PUBRECs
        encode_ack(PUBREL, id, answer, self.version, out.bytes_mut());
        Ok(())
    }

    /// Replaces each message in flight that has an expiry time by its `aged` copy.
    pub fn age_flights(&mut self, aged: impl Fn(&Message) -> Message) {
        for (_, flight) in self.outbound.iter_mut() {
            if let Some(held) = &mut flight.message
                && Held::as_ref(held).expires_at_ms.is_some()
            {
                *held = Held::shared(Arc::new(aged(&held.to_shared())));
            }
        }
    }

    /// Whether a QoS 2 message in flight still lacks its PUBREC. Many clients pass such a message on only at its PUBREL.
    #[must_use]
    pub fn owes_pubrel(&self) -> bool {
        let mut flights = self.outbound.iter();
        flights.any(|(_, flight)| flight.qos == QoS::ExactlyOnce && !flight.step.has_pubrec())
    }

    /// PUBCOMP: frees the packet id, in a durable session only after the commit. Returns false if no PUBLISH with this
    /// packet id is outstanding.
    ///
    /// # Errors
    /// [`Violation`] if a PUBLISH with this id is outstanding, and its PUBREL is neither sent nor due.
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
        let sent_ms = (counted && flight.is_shared()).then_some(flight.sent_ms);
        let bytes = flight.size();
        self.inflight_bytes -= bytes;
        (flight.message, flight.extra.ids) = (None, None);
        flight.step = Step::Freeing;
        let group = flight.extra.group.take();
        self.acknowledge_in_window(group.as_ref(), id, bytes);
        self.unacked -= u16::from(counted);
        if let Some(sent_ms) = sent_ms {
            self.note_job_done(sent_ms);
        }
        if let Some(journal) = self.journal() {
            journal.dequeued(seq);
            journal.after(Effect::Free(id));
        }
        Ok(true)
    }
}

/// `[MQTT-4.8.0-1] [MQTT5-4.13.1-1]` An acknowledgement of the wrong type for the QoS or step of its in-flight message. An
/// unknown packet id is no violation (sections 3.6.2.1 and 4.3.3 of 5.0).
const OTHER_ACK: Violation = Violation::new(
    ReasonCode::PROTOCOL_ERROR,
    "an acknowledgement of another kind than its message has next",
);
