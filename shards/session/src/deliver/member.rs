// SPDX-License-Identifier: Apache-2.0
//! A session as a member of a shared group: how many messages it has room for, and those that it gives back.

use std::sync::Arc;

use corqtt_codec::{PacketId, QoS};

use super::inflight::{Flight, Step};
use super::{Extra, Grant, Unsent};
use crate::memberships::Memberships;
use crate::outgoing::Outgoing;
use crate::packet_ids::next_id;
use crate::{Limits, MemberMemory, Now, Receipt, Session, Window};

/// While memory is short, a member that holds this many bytes gets no more.
const FEW_BYTES: usize = 64 << 10;

impl Session {
    /// How many messages of `group` can go in flight now, apart from the room in the connection's output. `fixed` replaces the
    /// size of the [`Window`].
    #[inline(always)]
    pub fn room(
        &mut self,
        group: &Arc<str>,
        fixed: Option<u16>,
        limits: &Limits,
        now: Now,
    ) -> usize {
        if !self.connected {
            return 0;
        }
        let memberships = self
            .memberships
            .get_or_insert_with(|| Memberships::new(group));
        let has_reserved = memberships.reserved_len() > 0;
        let idle_count = memberships.conduct.idle_count;
        let window = memberships.window_mut(group);
        window.note_eligible(now);
        let size = idle_count + fixed.map_or_else(|| window.size(now.mono_ms), u32::from);
        let in_window = size.saturating_sub(window.held()) as usize;
        if !self.queue.is_empty() || self.resend != u32::from(self.fresh) {
            return 0;
        }
        if has_reserved && !self.skip_reserved_ids() {
            return 0;
        }
        if limits.member_memory != MemberMemory::Plentiful && self.lacks_member_memory(limits) {
            return 0;
        }
        let by_client = self.receive_maximum.saturating_sub(self.unacked);
        let by_broker = usize::from(limits.inflight_max).saturating_sub(self.outbound.len());
        in_window
            .min(by_client.saturating_sub(self.fresh).into())
            .min(by_broker)
    }

    #[cold]
    fn lacks_member_memory(&self, limits: &Limits) -> bool {
        let bytes = self.memberships.as_ref().map_or(0, |all| all.bytes());
        limits.member_memory == MemberMemory::Spent || bytes >= FEW_BYTES
    }

    /// Keeps the next packet id apart from those of returned messages, so that a late PUBACK acknowledges no other message of
    /// a group. Returns false if no id is left.
    #[cold]
    fn skip_reserved_ids(&mut self) -> bool {
        let Some(memberships) = &self.memberships else {
            return true;
        };
        if memberships.reserved_len() + self.outbound.len() >= usize::from(u16::MAX) {
            return false;
        }
        while memberships.is_reserved(self.next_packet_id)
            || self.outbound.contains(self.next_packet_id)
        {
            self.next_packet_id = next_id(self.next_packet_id);
        }
        true
    }

    /// The most messages in flight that the client and the broker allow.
    #[must_use]
    pub fn inflight_max(&self, limits: &Limits) -> u16 {
        self.receive_maximum.min(limits.inflight_max)
    }

    #[must_use]
    pub fn window(&self, group: &str) -> Option<&Window> {
        self.memberships.as_ref()?.window(group)
    }

    /// Whether the session has ever been considered for a message of a group.
    #[inline]
    #[must_use]
    pub const fn has_windows(&self) -> bool {
        self.memberships.is_some()
    }

    /// The groups that the session has a window for.
    pub fn groups(&self) -> impl Iterator<Item = &Arc<str>> {
        self.memberships.iter().flat_map(|all| all.groups())
    }

    /// Called after the session has left a group.
    pub fn prune_windows(&mut self, is_member: impl Fn(&str) -> bool) {
        if let Some(memberships) = &mut self.memberships {
            memberships.prune(is_member);
        }
    }

    /// Sets the time of the acknowledgements that follow.
    #[inline]
    pub fn set_ack_time(&mut self, now: Now) {
        if let Some(memberships) = &mut self.memberships {
            memberships.set_time(now.mono_ms);
        }
    }

    /// Sets the windows after a run of acknowledgements.
    #[inline]
    pub fn settle_acks(&mut self) {
        if let Some(memberships) = &mut self.memberships {
            memberships.settle_acks();
        }
    }

    /// For how long a member without a connection has been away.
    pub fn away_ms(&mut self, now: Now) -> u64 {
        let memberships = self.memberships.as_mut();
        memberships.map_or(0, |all| now.mono_ms - all.away_since_ms(now.mono_ms))
    }

    /// Whether a SUBACK or UNSUBACK has yet to be sent.
    #[must_use]
    pub fn is_subscribing(&self) -> bool {
        self.acks.has_subscriptions()
    }

    /// Follows [`Session::deliver`] to a member that had [room](Self::room). Gives the message its packet id if it was queued
    /// behind messages that wait for a commit.
    #[inline]
    pub fn begin_queued(&mut self) {
        if !self.queue.is_empty() {
            self.commit_next();
        }
    }

    /// Puts a QoS 2 message in flight in a session that is not durable. Its PUBLISH waits until [`Session::apply`] gets
    /// [`Effect::Publish`](crate::Effect::Publish) with the returned packet id. The session must have [room](Self::room).
    pub fn begin_unsent(&mut self, outgoing: &mut Outgoing<'_>, grant: &Grant<'_>) -> PacketId {
        let id = self.free_packet_id();
        let flight = Flight {
            message: Some(outgoing.hold()),
            extra: Extra::of(grant),
            qos: QoS::ExactlyOnce,
            retain: grant.retain,
            step: Step::Committing,
            sent_ms: 0,
            is_transferred: false,
            seq: self.note_enqueued(outgoing, grant, QoS::ExactlyOnce),
            receipt: Receipt::default(),
        };
        self.push_flight(id, flight);
        self.next_packet_id = next_id(id);
        self.resend += 1;
        self.fresh += 1;
        id
    }

    /// The messages of `group` in flight: each one's identifiers, its topic unless only its packet id is left, and whether it
    /// may go to another member. [Forgotten](Self::set_forgotten) jobs are left out.
    pub fn flights_of<'a>(
        &'a self,
        group: &'a str,
    ) -> impl Iterator<Item = (&'a [u32], Option<&'a str>, bool)> {
        let flights = self.outbound.iter().map(|(_, flight)| flight);
        let has_forgotten = self
            .memberships
            .as_ref()
            .is_some_and(|all| all.conduct.idle_count > 0);
        flights
            .filter(move |flight| flight.extra.group.as_deref() == Some(group))
            .filter(move |flight| !has_forgotten || flight.step != Step::ReleasedAgain)
            .map(|flight| {
                let message = flight.message.as_ref();
                let topic = message.map(|message| message.as_ref().topic.as_str());
                (flight.extra.ids(), topic, flight.may_return())
            })
    }

    /// Takes the messages in flight that may go to another member, oldest first, of the groups for which `goes` holds. The
    /// session must have no connection.
    pub fn return_flights(&mut self, goes: impl Fn(&str) -> bool) -> Vec<Unsent> {
        debug_assert!(!self.connected);
        if self.memberships.is_none() {
            return Vec::new();
        }
        let goes = |flight: &Flight| {
            flight.may_return() && flight.extra.group.as_deref().is_some_and(&goes)
        };
        let flights = self.outbound.iter();
        let ids = Vec::from_iter(flights.filter_map(|(id, flight)| goes(flight).then_some(id)));
        let mut returned = Vec::with_capacity(ids.len());
        for id in &ids {
            let Some(flight) = self.withdraw_flight(*id) else {
                continue;
            };
            self.note_dequeued(flight.seq);
            returned.extend(flight.into_unsent());
        }
        if self.durable {
            // the commit resolves these receipts
            for unsent in &mut returned {
                unsent.receipt = Receipt::default();
            }
        }
        if let Some(memberships) = &mut self.memberships {
            memberships.reserve_packet_ids(&ids);
        }
        returned
    }

    /// Whether the queue has messages of shared groups.
    #[must_use]
    pub fn has_shared_queued(&self) -> bool {
        self.stored_range().is_some_and(|range| range.shared > 0)
            || self.queue.iter().any(super::Queued::is_shared)
    }

    #[inline]
    pub(super) fn add_to_window(&mut self, group: &Arc<str>, id: PacketId, bytes: usize) {
        let memberships = self
            .memberships
            .get_or_insert_with(|| Memberships::new(group));
        memberships.handle_sent(group, id);
        if self.connected {
            memberships.add_bytes(bytes);
        }
    }

    #[inline]
    pub(super) fn acknowledge_in_window(
        &mut self,
        group: Option<&Arc<str>>,
        id: PacketId,
        bytes: usize,
    ) {
        if let Some(group) = group
            && let Some(memberships) = &mut self.memberships
        {
            memberships.remove_bytes(bytes);
            memberships.handle_acknowledged(group, id);
        }
    }

    /// Takes a message out of flight that this connection has not been sent.
    pub(super) fn withdraw_flight(&mut self, id: PacketId) -> Option<Flight> {
        let flight = self.outbound.remove(id)?;
        self.inflight_bytes -= flight.size();
        if let (Some(group), Some(memberships)) = (&flight.extra.group, &mut self.memberships) {
            memberships.remove_bytes(flight.size());
            memberships.handle_removed(group);
        }
        Some(flight)
    }
}
