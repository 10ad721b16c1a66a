// SPDX-License-Identifier: Apache-2.0
//! A client's PUBACK, PUBREC, PUBREL and PUBCOMP (sections 3.4 to 3.7).

use corqtt_codec::packet_type::{PUBACK, PUBREC, PUBREL};
use corqtt_codec::{PacketId, QoS, ReasonCode};
use corqtt_session::{Receipt, Violation};

use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The first byte of a PUBACK.
pub(crate) const PUBACK_FIRST: u8 = PUBACK << 4;
/// The most PUBACKs that the fast path handles at once, before the turn's budget is checked again.
const PUBACKS_MAX: usize = 64;

impl Shard {
    /// The fast path for a run of 4-byte PUBACKs, which refills the in-flight window once for all of them. Returns the bytes
    /// that it has used. The rest is for [`Self::handle_packet`].
    pub(crate) fn handle_pubacks(&mut self, slot: ConnectionSlot, bytes: &[u8]) -> usize {
        let session = self.connections[slot].session;
        let state = &mut self.sessions[session].session;
        let before = state.inflight_len();
        state.set_ack_time(self.now);
        let mut count = 0;
        let (packets, _) = bytes.as_chunks::<4>();
        for packet in &packets[..packets.len().min(PUBACKS_MAX)] {
            let [PUBACK_FIRST, 2, high, low] = *packet else {
                break;
            };
            let Some(id) = PacketId::new(u16::from_be_bytes([high, low])) else {
                break;
            };
            crate::crash_point("publish-sent");
            if self
                .handle_puback(session, id, ReasonCode::SUCCESS)
                .is_err()
            {
                break;
            }
            count += 1;
        }
        if count > 0 {
            let connection = &mut self.connections[slot];
            connection.acked = connection.acked.saturating_add(count as u8);
            self.metrics.count_packets(count);
            self.budget.spend(count as i64);
            let [.., high, low] = packets[count - 1];
            if let Some(last) = PacketId::new(u16::from_be_bytes([high, low])) {
                self.pace_by_acks(session, count, last);
            }
            self.record_changes(session);
            self.acks_handled(slot, session, before, true);
        }
        4 * count
    }

    /// Handles one PUBACK. If the message has a receipt, its publisher's acknowledgement may be waiting for the subscribers'
    /// PUBACKs instead of for a commit.
    #[inline(always)]
    fn handle_puback(
        &mut self,
        session: SessionSlot,
        id: PacketId,
        reason: ReasonCode,
    ) -> Result<(), Violation> {
        let state = &mut self.sessions[session].session;
        let receipt = state.handle_puback(id, reason, self.metrics.session_drops_mut())?;
        if let Some(receipt) = receipt
            && receipt != Receipt::default()
        {
            self.receipt_done(receipt);
        }
        Ok(())
    }

    #[inline]
    fn pace_by_acks(&mut self, session: SessionSlot, count: usize, last: PacketId) {
        let state = &mut self.sessions[session].session;
        if state.is_paced() {
            state.pace_by_acks(count, last, self.now);
            if state.is_held_back() {
                self.watch_silence(session);
            }
        }
    }

    /// Uses the room that acknowledgements have made in the in-flight window: for queued messages if `may_pump`, and for the
    /// next page of retained messages. `before` is the earlier number of messages in flight.
    #[inline]
    fn acks_handled(
        &mut self,
        slot: ConnectionSlot,
        session: SessionSlot,
        before: usize,
        may_pump: bool,
    ) {
        let entry = &mut self.sessions[session];
        if may_pump {
            entry.activity.note_ack();
        }
        let state = &mut entry.session;
        state.settle_acks();
        self.metrics.inflight_changed(before, state.inflight_len());
        if may_pump && state.wants_pump(&self.config.mqtt.session) {
            self.pump(session);
        }
        self.wake_pages(slot);
        self.wake_groups_of(session);
    }

    #[inline]
    pub(crate) fn handle_ack(
        &mut self,
        slot: ConnectionSlot,
        kind: u8,
        id: PacketId,
        reason: ReasonCode,
    ) {
        let session = self.connections[slot].session;
        let state = &mut self.sessions[session].session;
        let before = state.inflight_len();
        state.set_ack_time(self.now);
        crate::crash_point(match kind {
            PUBACK | PUBREC => "publish-sent",
            PUBREL => "pubrec-sent",
            _ => "pubcomp",
        });
        match (reason.is_error(), kind) {
            (true, PUBACK) => self.handle_refused_job(session, (id, QoS::AtLeastOnce), reason),
            (true, PUBREC) => self.handle_refused_job(session, (id, QoS::ExactlyOnce), reason),
            _ => {}
        }
        let (state, mut waits) = (&mut self.sessions[session].session, None);
        match kind {
            PUBACK => {
                if let Err(broken) = self.handle_puback(session, id, reason) {
                    return self.violation(slot, broken.reason, broken.text);
                }
                let connection = &mut self.connections[slot];
                connection.acked = connection.acked.saturating_add(1);
                self.pace_by_acks(session, 1, id);
            }
            PUBREC => {
                let out = self.connections.output(slot);
                if let Err(broken) =
                    state.handle_pubrec(id, reason, out, self.metrics.session_drops_mut())
                {
                    return self.violation(slot, broken.reason, broken.text);
                }
                if reason.is_error() {
                    self.pace_by_acks(session, 1, id);
                }
            }
            PUBREL => {
                let out = self.connections.output(slot);
                waits = state.handle_pubrel(id, out);
            }
            _ => {
                if let Err(broken) = state.handle_pubcomp(id) {
                    return self.violation(slot, broken.reason, broken.text);
                }
                let connection = &mut self.connections[slot];
                connection.acked = connection.acked.saturating_add(1);
                self.pace_by_acks(session, 1, id);
            }
        }
        self.record_changes(session);
        self.count_session_drops(session, "");
        // PUBCOMP waits for the commit that frees the packet id, which was recorded just above
        if let Some(key) = waits {
            self.persistence.wait(self.sessions.waiter(session, key));
        }
        self.acks_handled(slot, session, before, kind != PUBREL);
    }
}
