// SPDX-License-Identifier: Apache-2.0
//! A session's queue: QoS 1 and 2 messages that have no packet id yet, and what a full queue does.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_codec::{MessageRef, PacketId, QoS};

use super::paced::Paced;
use super::paging::Paged;
use super::{Delivered, Extra, Grant, Unsent, remaining_secs};
use crate::causes::DropReason;
use crate::drops::Drops;
use crate::held::{ENTRY_BYTES, Held};
use crate::journal::Delivery;
use crate::lazy::Empty;
use crate::outgoing::{Outgoing, Receipt};
use crate::session::{Filled, Fullness};
use crate::transfer::TransferredMessage;
use crate::{Limits, Now, QueueFull, Session};

/// Removing the oldest message never shrinks a queue's capacity below this many messages.
const QUEUE_ROOM_MIN: usize = 64;
/// How many expired messages one new message may push out of a full queue.
const EXPIRED_MAX: usize = 64;

/// A session's queue. Only a paged session's can have more than a head.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The oldest messages.
    pub(crate) head: VecDeque<Queued>,
    pub(super) paged: Option<Box<Paged>>,
    /// See [`StoredRange::lent_upto`](crate::StoredRange::lent_upto).
    pub(crate) lent_upto: u64,
    /// What was still due when the stored range's last page came.
    pub(super) overdue: Amount,
    pub(super) excess_bytes: usize,
    /// See [`Session::counted_bytes`]. It is lowered to the queue's size only when the queue grows again.
    pub(super) allowance_bytes: usize,
    /// See [`Session::gaps`].
    pub(super) gaps: u32,
    /// See [`Session::is_served`].
    pub(super) is_served: bool,
    /// [`Session::lend`] has taken a message, so `lent_upto` holds for messages outside shared groups too.
    pub(super) lends_any: bool,
    /// `None` until the connection's window has been full.
    pub(super) paced: Option<Box<Paced>>,
}

impl Empty for Queue {
    const EMPTY: &'static Self = &Self {
        head: VecDeque::new(),
        paged: None,
        lent_upto: 0,
        overdue: Amount::NONE,
        excess_bytes: 0,
        allowance_bytes: 0,
        gaps: 0,
        is_served: false,
        lends_any: false,
        paced: None,
    };
}

impl Queue {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.head.is_empty() && self.paged.is_none()
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.head.len() + self.paged.as_ref().map_or(0, |paged| paged.len())
    }

    /// The messages that are in memory, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Queued> {
        let tail = self.paged.iter().flat_map(|paged| paged.tail());
        self.head.iter().chain(tail)
    }

    #[inline]
    pub(crate) fn push_back(&mut self, queued: Queued) {
        match &mut self.paged {
            // the store cannot bring back a message without a sequence number
            Some(paged) if queued.seq > 0 => paged.push_back(queued),
            _ => self.head.push_back(queued),
        }
    }

    /// Whether there is a stored range, and nothing keeps the session from asking for a page of it.
    pub(super) fn may_ask(&self, in_flight: usize) -> bool {
        let paged = self.paged.as_ref();
        paged.is_some_and(|paged| paged.may_ask(in_flight))
    }
}

/// A number of messages and their size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    messages: usize,
    bytes: usize,
}

impl Amount {
    pub(super) const NONE: Self = Self {
        messages: 0,
        bytes: 0,
    };

    pub(super) const fn is_none(self) -> bool {
        self.messages == 0 && self.bytes == 0
    }

    pub(super) const fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

/// A message that waits in a session's queue.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(super) message: Held,
    pub(super) extra: Extra,
    /// The bytes that the message counts in the queue, cached so that summing up a long queue touches no message.
    size: u32,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    /// The message's sequence number in the session and in the store; 0 if a durable session does not store the message.
    pub(crate) seq: u64,
    pub(super) receipt: Receipt,
}

const _: () = assert!(size_of::<Queued>() == 64);

/// The bytes that a message and its subscription identifiers count in a queue. A message has about 256 MiB at most, and a
/// matching subscription adds four bytes, so the sum fits a `u32`.
fn queued_bytes(message: &MessageRef<'_>, ids: &[u32]) -> usize {
    message.size() + size_of_val(ids)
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

impl Queued {
    pub(crate) fn to_transferred(&self) -> TransferredMessage {
        TransferredMessage {
            seq: self.seq,
            message: Some(self.message.to_shared()),
            delivery: self.extra.delivery(self.qos, self.retain),
            packet_id: None,
            is_released: false,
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

    /// The shared subscription (full filter) that chose this session for the message.
    pub(crate) const fn group(&self) -> Option<&Arc<str>> {
        self.extra.group.as_ref()
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.extra.group.is_some()
    }
}

impl Session {
    /// Adds a message to the queue, also while the client is disconnected `[MQTT-3.1.2-5]`. A full queue acts as
    /// [`QueueFull`] says.
    pub(super) fn enqueue(
        &mut self,
        outgoing: &mut Outgoing<'_>,
        grant: &Grant<'_>,
        qos: QoS,
        limits: &Limits,
        drops: &mut Drops,
        now: Now,
    ) -> Delivered {
        if self.over {
            return Delivered::dropped(DropReason::SessionEnded, drops);
        }
        let size = queued_bytes(&outgoing.message, grant.ids);
        if self.lacks_memory(limits) || self.queue_is_full(size, limits) {
            // expired messages would otherwise fill the queue of a disconnected client
            self.drop_expired(EXPIRED_MAX, drops, now);
        }
        if self.filled == Filled::Never
            && let Some(by) = self.full_by(size, limits)
        {
            self.filled = Filled::Unreported(by);
        }
        // nothing else bounds the broker's own messages, such as wills, so those get only twice the limit
        let is_taken = outgoing.accepted
            && (outgoing.transfer && self.is_paged
                || limits.queue_full == QueueFull::Reject
                    && (outgoing.acknowledged || !self.queue_holds(size, limits, 2)));
        if self.lacks_memory(limits)
            && !is_taken
            && let Some(refused) = self.make_room(size, limits, drops)
        {
            return refused;
        }
        let never_fits = limits.queue_bytes_max > 0 && size > limits.queue_bytes_max;
        if !is_taken && self.queue_is_full(size, limits) {
            match limits.queue_full {
                // do not drop old messages for a message that exceeds the whole queue
                QueueFull::DropOldest if !never_fits => {
                    let new = Amount {
                        messages: 1,
                        bytes: size,
                    };
                    self.make_way(new, new, limits, drops);
                }
                QueueFull::DropOldest | QueueFull::DropNew => {
                    return Delivered::dropped(DropReason::QueueFullNew, drops);
                }
                QueueFull::Reject => {
                    return Delivered::dropped(DropReason::QueueFullRejected, drops);
                }
                QueueFull::Disconnect => {
                    drops.count(DropReason::QueueFullNew);
                    return Delivered::Disconnect;
                }
            }
        }
        // [MQTT-4.5.0-1] [MQTT5-4.5.0-1] the message joins the session state, whether the client is connected or not
        self.push_queue(outgoing, grant, qos);
        Delivered::Queued
    }

    #[inline(always)]
    pub(super) fn push_queue(&mut self, outgoing: &mut Outgoing<'_>, grant: &Grant<'_>, qos: QoS) {
        let size = queued_bytes(&outgoing.message, grant.ids);
        let allowance_bytes = self.allowance_bytes() + usize::from(outgoing.transfer) * size;
        self.queue.allowance_bytes = allowance_bytes;
        self.queue_bytes += size;
        let seq = self.note_enqueued(outgoing, grant, qos);
        let message = outgoing.hold();
        if !self.connected && self.queue.is_empty() {
            // a broadcast gives each session of a fleet one message, and a queue would begin with room for four
            self.queue.head.reserve_exact(1);
        }
        self.queue.push_back(Queued {
            message,
            extra: Extra::of(grant),
            size: size as u32,
            qos,
            retain: grant.retain,
            seq,
            receipt: outgoing.receipt,
        });
    }

    /// The name of the setting that the queue reached when it was full for the first time. Returns `Some` only once per
    /// session.
    #[inline]
    pub fn has_filled(&mut self) -> Option<&'static str> {
        let Filled::Unreported(by) = self.filled else {
            return None;
        };
        self.filled = Filled::Reported;
        Some(by.setting())
    }

    /// Drops up to `max` expired messages from the front of the queue `[MQTT5-3.3.2-5]`. Returns how many were dropped.
    pub fn drop_expired(&mut self, max: usize, drops: &mut Drops, now: Now) -> usize {
        for dropped in 0..max {
            let first = self.queue.head.front();
            let expires_at_ms = first.and_then(|queued| queued.message().expires_at_ms);
            if expires_at_ms.is_none_or(|at_ms| remaining_secs(at_ms, now).is_some()) {
                return dropped;
            }
            self.drop_oldest();
            drops.count(DropReason::Expired);
        }
        max
    }

    /// Drops up to `max` messages from the front of the queue, as far as they are in memory and their sequence numbers are at
    /// most `upto`. Returns how many were dropped.
    pub fn purge(&mut self, upto: u64, max: usize) -> usize {
        let count = self
            .queue
            .head
            .iter()
            .take(max)
            .take_while(|queued| queued.seq <= upto)
            .count();
        for _ in 0..count {
            self.drop_oldest();
        }
        count
    }

    /// Whether the queue must not grow, because memory is full and the queue would grow there.
    const fn lacks_memory(&self, limits: &Limits) -> bool {
        limits.memory_full && !self.is_paged
    }

    /// Drops the oldest messages until the `coming` ones fit, but no more than what is `due` for new messages. A queue that
    /// was beyond its limits before thus keeps its length. Messages that only the store has are dropped when they are read.
    pub(super) fn make_way(
        &mut self,
        mut due: Amount,
        coming: Amount,
        limits: &Limits,
        drops: &mut Drops,
    ) {
        let exceeds = |amount: usize, max: usize| max > 0 && amount > max;
        while due.messages > 0
            && exceeds(
                self.queue.len() + coming.messages,
                limits.queue_messages_max,
            )
            || due.bytes > 0 && exceeds(self.queue_bytes + coming.bytes, limits.queue_bytes_max)
        {
            let before = self.queue_bytes;
            if !self.drop_oldest() {
                if let Some(paged) = self.paged_mut() {
                    paged.postpone_drops(due);
                }
                return;
            }
            drops.count(DropReason::QueueFullOldest);
            due.messages = due.messages.saturating_sub(1);
            due.bytes = due.bytes.saturating_sub(before - self.queue_bytes);
        }
    }

    #[inline]
    fn allowance_bytes(&self) -> usize {
        self.queue.allowance_bytes.min(self.queue_bytes)
    }

    /// The queue's size without its allowance, which is what transfers have brought, or the queue's least size since then.
    #[must_use]
    pub fn counted_bytes(&self) -> usize {
        self.queue_bytes - self.allowance_bytes()
    }

    /// Whether the queue has an allowance, and nobody reads it.
    #[inline]
    #[must_use]
    pub fn has_unread_allowance(&self) -> bool {
        !self.connected && self.allowance_bytes() > 0 && !self.queue.is_served
    }

    /// Declares that the whole queue has come from another node.
    pub fn set_transferred(&mut self) {
        if self.queue_bytes > 0 {
            self.queue.allowance_bytes = self.queue_bytes;
        }
        for (_, flight) in self.outbound.iter_mut() {
            flight.is_transferred = true;
        }
    }

    /// Restores the allowance of all messages. Those in flight are the oldest, and get their part first.
    pub(super) fn restore_allowance(&mut self, mut bytes: usize) {
        for (_, flight) in self.outbound.iter_mut() {
            // the stored allowance is rounded
            flight.is_transferred = 2 * bytes > flight.size();
            bytes = bytes.saturating_sub(flight.size());
        }
        self.queue.allowance_bytes = bytes;
    }

    /// The bytes in flight that [`Self::drop_oldest_flights`] can drop.
    #[must_use]
    pub fn droppable_flight_bytes(&self) -> usize {
        self.droppable_flights().map(|(_, bytes)| bytes).sum()
    }

    /// Drops the oldest messages that an offline client has left unacknowledged, until `bytes` are free. Returns their bytes.
    pub fn drop_oldest_flights(&mut self, bytes: usize, drops: &mut Drops) -> usize {
        let mut dropped = 0;
        for (id, size) in Vec::from_iter(self.droppable_flights()) {
            if dropped < bytes
                && let Some(flight) = self.withdraw_flight(id)
            {
                dropped += size;
                self.note_unreceived(flight.seq, flight.receipt);
                drops.count(DropReason::QueueFullOldest);
            }
        }
        dropped
    }

    /// A QoS 2 message has to stay, because its client may remember the packet id and ignore the next message with that id.
    fn droppable_flights(&self) -> impl Iterator<Item = (PacketId, usize)> {
        let flights = (!self.connected).then(|| self.outbound.iter());
        let flights = flights.into_iter().flatten();
        flights
            .filter(|(_, flight)| flight.qos == QoS::AtLeastOnce && !flight.is_transferred)
            .map(|(id, flight)| (id, flight.size()))
    }

    /// Drops the oldest message of the queue. Returns false if the head is empty.
    pub(super) fn drop_oldest(&mut self) -> bool {
        let Some(queued) = self.pop_queue() else {
            return false;
        };
        self.note_unreceived(queued.seq, queued.receipt);
        true
    }

    /// Handles a new message of `size` bytes while memory is full, when no queue may grow. Returns `None` if older messages
    /// were dropped to make room, or else the outcome for the refused message.
    fn make_room(&mut self, size: usize, limits: &Limits, drops: &mut Drops) -> Option<Delivered> {
        let dropped = match limits.queue_full {
            QueueFull::DropOldest if self.queue_bytes >= size => {
                // count each entry's overhead too, or one large message would displace far too many small ones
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
        if self.lacks_memory(limits) {
            Some(Fullness::Memory)
        } else if messages_max > 0 && self.queue.len() >= messages_max {
            Some(Fullness::Messages)
        } else {
            let is_full = self.queue_is_full(size, limits);
            is_full.then_some(Fullness::Bytes)
        }
    }

    /// Whether the queue can take the message, with one subscription identifier, without dropping another message.
    #[must_use]
    pub fn has_room(&self, message: &MessageRef<'_>, limits: &Limits) -> bool {
        !self.lacks_memory(limits) && !self.queue_is_full(message.size() + size_of::<u32>(), limits)
    }

    fn queue_is_full(&self, size: usize, limits: &Limits) -> bool {
        self.queue_holds(size, limits, 1)
    }

    /// Whether a message of `size` bytes would take the queue beyond `times` times its limits.
    fn queue_holds(&self, size: usize, limits: &Limits, times: usize) -> bool {
        let (messages, bytes) = (limits.queue_messages_max, limits.queue_bytes_max);
        (messages > 0 && self.queue.len() >= messages.saturating_mul(times))
            || (bytes > 0 && self.queue_bytes + size > bytes.saturating_mul(times))
    }

    pub(super) fn pop_queue(&mut self) -> Option<Queued> {
        let head = &mut self.queue.head;
        let queued = head.pop_front()?;
        self.queue_bytes -= queued.size();
        let (left, room) = (head.len(), head.capacity());
        if left < room / 8 && room > QUEUE_ROOM_MIN {
            head.shrink_to((2 * left).max(QUEUE_ROOM_MIN));
        }
        Some(queued)
    }
}
