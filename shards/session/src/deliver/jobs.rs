// SPDX-License-Identifier: Apache-2.0
//! The jobs that a member of shared groups has in flight: for how long, and how they leave it without succeeding.

use std::sync::Arc;

use corqtt_codec::{
    Message, MessageId, MessageRef, PacketId, PublishHeader, QoS, TopicName, namespace,
};

use super::Unsent;
use super::inflight::{Flight, Step};
use crate::held::HeldIds;
use crate::journal::Journal;
use crate::memberships::Memberships;
use crate::{Now, Receipt, Session};

/// A shared group's message whose PUBLISH or PUBREL has been sent on the session's current or last connection, and that is not
/// acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct HeldJob<'a> {
    pub packet_id: PacketId,
    pub group: &'a Arc<str>,
    pub topic: &'a str,
    pub ids: &'a [u32],
    /// MQTT lets it go to another member.
    pub may_return: bool,
    /// This connection has been sent only its PUBREL.
    pub is_resumed: bool,
    pub held_ms: u64,
    /// A job that was sent later has been acknowledged.
    pub is_overtaken: bool,
}

/// The job that a member has acknowledged last on its connection.
#[derive(Clone, Copy, Debug)]
pub struct DoneJob {
    pub sent_ms_ago: u64,
    pub done_ms_ago: u64,
}

/// What a member has shown on its connection. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Conduct {
    /// [`Flight::sent_ms`] of the job that was acknowledged last, and the time of that acknowledgement.
    last_done: Option<(u32, u64)>,
    /// See [`Session::set_apart`].
    apart_since_ms: Option<u64>,
    /// See [`Session::resume_jobs`].
    resends_singly: bool,
    /// How many jobs in flight take no room in a window; see [`Session::set_forgotten`].
    pub(super) idle_count: u32,
}

/// Whether the message only stands in for one that is gone.
pub(super) fn is_placeholder(message: &MessageRef<'_>) -> bool {
    message.payload.bytes.is_empty() && message.to_message() == Message::placeholder()
}

fn elapsed_ms(since_ms: u32, now_ms: u64) -> u64 {
    (now_ms as u32).wrapping_sub(since_ms).into()
}

impl Session {
    /// Oldest first.
    pub fn held_jobs(&self, now: Now) -> impl Iterator<Item = HeldJob<'_>> {
        let last_done = self.last_done_job(now);
        self.outbound.iter().filter_map(move |(packet_id, flight)| {
            let held_ms = elapsed_ms(flight.sent_ms, now.mono_ms);
            Some(HeldJob {
                packet_id,
                group: (flight.extra.group.as_ref()).filter(|_| flight.step.awaits_client())?,
                topic: flight.message.as_ref()?.as_ref().topic.as_str(),
                ids: flight.extra.ids(),
                may_return: flight.may_return(),
                is_resumed: flight.step == Step::ReleasedAgain,
                held_ms,
                is_overtaken: last_done.is_some_and(|done| done.sent_ms_ago < held_ms),
            })
        })
    }

    #[must_use]
    pub fn last_done_job(&self, now: Now) -> Option<DoneJob> {
        let (sent_ms, done_ms) = self.memberships.as_ref()?.conduct.last_done?;
        let done_ms_ago = now.mono_ms.saturating_sub(done_ms);
        Some(DoneJob {
            sent_ms_ago: done_ms_ago + elapsed_ms(sent_ms, done_ms),
            done_ms_ago,
        })
    }

    #[inline]
    pub(super) fn note_job_done(&mut self, sent_ms: u32) {
        if let Some(memberships) = &mut self.memberships {
            memberships.conduct.last_done = Some((sent_ms, memberships.now_ms));
        }
    }

    /// Notes since when the member is to get no further job, so that one job can have it alone; `None` ends that.
    pub fn set_apart(&mut self, since_ms: Option<u64>) {
        if let Some(memberships) = &mut self.memberships {
            memberships.conduct.apart_since_ms = since_ms;
        }
    }

    #[inline]
    #[must_use]
    pub fn apart_since_ms(&self) -> Option<u64> {
        self.memberships.as_ref()?.conduct.apart_since_ms
    }

    /// Call this before anything is sent on a new connection. If `is_suspect` holds for the identifiers of any job in flight, each
    /// job is sent again only when the one before is complete, and the member is [set apart](Self::set_apart).
    pub fn resume_jobs(&mut self, is_suspect: impl Fn(&[u32]) -> bool, now: Now) {
        let (Some(memberships), Some(flights)) = (&mut self.memberships, self.outbound.if_used())
        else {
            return;
        };
        let conduct = &mut memberships.conduct;
        for (_, flight) in flights.iter_mut().filter(|(_, flight)| flight.is_shared()) {
            flight.sent_ms = now.mono_ms as u32;
            conduct.resends_singly |= is_suspect(flight.extra.ids());
        }
        if conduct.resends_singly {
            conduct.apart_since_ms = Some(now.mono_ms);
            self.releases_due = false;
        }
    }

    /// The job that has to be complete before the next one is sent again.
    #[inline]
    pub(super) fn awaited_flight(&self) -> Option<&Flight> {
        self.memberships
            .as_ref()
            .filter(|all| all.conduct.resends_singly)?;
        let mut flights = self.outbound.iter().map(|(_, flight)| flight);
        let oldest = flights.find(|flight| flight.is_shared())?;
        (oldest.step.awaits_client() || oldest.step == Step::ReleasingAgain).then_some(oldest)
    }

    /// Lets [`Session::pump`] send all jobs again, if one has kept the others waiting for `patience_ms` of its group.
    pub fn stop_resending_singly(&mut self, patience_ms: impl Fn(&str) -> u64, now: Now) {
        let is_over = self.awaited_flight().is_some_and(|flight| {
            let group = flight.extra.group.as_deref().unwrap_or_default();
            elapsed_ms(flight.sent_ms, now.mono_ms) >= patience_ms(group)
        });
        if let Some(memberships) = self.memberships.as_mut().filter(|_| is_over) {
            memberships.conduct.resends_singly = false;
        }
    }

    /// The QoS 2 jobs of earlier connections that only await their PUBCOMP, each with its group and the time since its PUBREL (ms).
    /// A new process of the client may never answer.
    pub fn resumed_jobs(&self, now: Now) -> impl Iterator<Item = (PacketId, &str, u64)> {
        let has_any = self.has_windows() && self.outbound.len() > self.unacked.into();
        let flights = self.outbound.iter().take_while(move |_| has_any);
        flights
            .filter(|(_, flight)| flight.step == Step::ReleasedAgain)
            .filter_map(move |(id, flight)| {
                let held_ms = elapsed_ms(flight.sent_ms, now.mono_ms);
                Some((id, flight.extra.group.as_deref()?, held_ms))
            })
    }

    /// Gives the room of so many [resumed jobs](Self::resumed_jobs) to new ones. Returns whether the room has grown.
    pub fn set_forgotten(&mut self, count: u32) -> bool {
        let memberships = self.memberships.as_mut();
        memberships.is_some_and(|all| std::mem::replace(&mut all.conduct.idle_count, count) < count)
    }

    /// Replaces the identifiers of a message in flight. The store keeps the former ones until [`Self::store_flights_again`].
    pub fn set_job_ids(&mut self, id: PacketId, ids: &[u32]) {
        if let Some(flight) = self.outbound.get_mut(id) {
            flight.extra.ids = Some(HeldIds::new(ids.into()));
        }
    }

    /// Replaces the stored messages in flight from `first` on by new rows with the same packet ids. A stored queue only grows at its
    /// end, so this does nothing while messages are queued behind them.
    pub fn store_flights_again(&mut self, first: PacketId, mut next_id: impl FnMut() -> MessageId) {
        if !self.durable || !self.queue.is_empty() {
            return;
        }
        let journal = self.journal.get_or_insert_with(Journal::begin);
        let flights = self.outbound.iter_mut().skip_while(|(id, _)| *id != first);
        for (packet_id, flight) in flights.filter(|(_, flight)| flight.seq > 0) {
            let (former, seq) = (flight.seq, self.next_seq);
            (flight.seq, self.next_seq) = (seq, seq + 1);
            if flight.step == Step::Freeing {
                continue;
            }
            let copy = flight.to_transferred(packet_id);
            let message = (copy.message).unwrap_or_else(|| Arc::new(Message::placeholder()));
            journal.dequeued(former);
            journal.enqueued(seq, next_id(), message, copy.delivery);
            journal.begun(seq, packet_id);
            if copy.is_released {
                journal.released(seq);
            }
        }
    }

    /// A copy of the job with this packet id.
    pub fn job(&mut self, id: PacketId) -> Option<Unsent> {
        self.outbound.get_mut(id)?.to_job(self.durable)
    }

    /// As [`Self::job`], for a PUBACK or a PUBREC with an error code. `qos` tells which of the two has come.
    pub fn refused_job(&mut self, id: PacketId, qos: QoS) -> Option<Unsent> {
        let flight = self.outbound.get_mut(id)?;
        let is_open = matches!(flight.step, Step::Published | Step::PublishDue);
        (is_open && flight.qos == qos).then(|| flight.to_job(self.durable))?
    }

    /// Ends a [refused job](Self::refused_job) as acknowledged.
    pub fn end_refused_job(&mut self, id: PacketId) {
        self.finish(id);
    }

    /// Takes a job away from a member whose connection is ending, or that has forgotten it. No PUBREL follows, since a client may
    /// begin the job at that. The client may thus keep the packet id, so further jobs do not get it.
    pub fn take_job(&mut self, id: PacketId) -> Option<Unsent> {
        let flight = self.withdraw_flight(id)?;
        self.note_dequeued(flight.seq);
        self.memberships.as_mut()?.reserve_packet_ids(&[id]);
        flight.to_job(self.durable)
    }

    /// Keeps the packet id of a QoS 2 job that was [taken](Self::take_job) from all further jobs. Returns the oldest such id if
    /// that has to make room.
    pub fn retire_packet_id(&mut self, id: PacketId) -> Option<PacketId> {
        let memberships = self.memberships.get_or_insert_with(Memberships::unnamed);
        memberships.retire_packet_id(id)
    }

    pub fn retired_packet_ids(&self) -> impl Iterator<Item = PacketId> {
        self.memberships.iter().flat_map(|all| all.retired_ids())
    }

    /// Takes the jobs that no other member may get `[MQTT5-4.8.2-5]` out of a session that ends.
    pub fn take_bound_jobs(&mut self) -> Vec<Unsent> {
        let flights = self.outbound.iter();
        let bound = flights.filter(|(_, flight)| flight.is_shared() && !flight.may_return());
        let ids = Vec::from_iter(bound.map(|(id, _)| id));
        ids.into_iter().filter_map(|id| self.take_job(id)).collect()
    }

    /// Whether a message is within the client's Maximum Packet Size, for a subscription with this QoS and identifier.
    #[inline(always)]
    #[must_use]
    pub fn takes_size_of(&self, message: &MessageRef<'_>, qos: QoS, id: Option<u32>) -> bool {
        self.packet_bytes_max == u32::MAX
            || self.packet_bytes(message, qos, id) <= self.packet_bytes_max as usize
    }

    #[inline(never)]
    fn packet_bytes(&self, message: &MessageRef<'_>, qos: QoS, id: Option<u32>) -> usize {
        let (topic, qos) = (message.topic.as_str(), qos.min(message.qos));
        let own = self.view.of_tenant(topic);
        let shown = own.map_or_else(|| namespace::written(None, topic), Into::into);
        let properties = own.map_or_else(|| self.shown_properties(message), |_| None);
        let header = PublishHeader {
            version: self.version,
            dup: false,
            qos,
            retain: false,
            topic: Some(TopicName::trusted(&shown)),
            packet_id: (qos > QoS::AtMostOnce).then_some(self.next_packet_id),
            properties: properties.as_deref().unwrap_or(message.properties),
            message_expiry_secs: message.expires_at_ms.map(|_| 0),
            topic_alias: None,
            subscription_ids: id.as_slice(),
            payload_bytes: message.payload.bytes.len(),
        };
        header.packet_bytes()
    }
}

impl Flight {
    /// `None` if the message is not a group's, or is gone.
    fn to_job(&self, is_durable: bool) -> Option<Unsent> {
        Some(Unsent {
            group: Some(self.extra.group.clone()?),
            message: self.message.clone()?,
            seq: self.seq,
            // the commit of a stored message resolves its receipt
            receipt: match !is_durable || self.seq == 0 {
                true => self.receipt,
                false => Receipt::default(),
            },
            ids: self.extra.ids.clone(),
            qos: self.qos,
            retain: self.retain,
        })
    }
}
