// SPDX-License-Identifier: Apache-2.0
//! A session without a client as a segment of a shared group's backlog. The shard takes messages from anywhere in its head.

use corqtt_codec::{MessageRef, QoS};

use super::Unsent;
use crate::{Change, Receipt, Session, SessionKind};

/// A segment that is being served reads pages until its head has this many messages, or takes this much memory.
pub const LOOK_AHEAD_MESSAGES: usize = 4096;
pub(super) const LOOK_AHEAD_BYTES: usize = 2 << 20;

/// A message in the head of a queue.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Peeked<'a> {
    pub message: MessageRef<'a>,
    pub ids: &'a [u32],
    pub seq: u64,
}

impl Peeked<'_> {
    /// The largest Subscription Identifier. The first word above it begins a job's record, which no client is sent.
    pub const IDENTIFIER_MAX: u32 = 268_435_455;
}

impl Session {
    /// Whether the queue is being sent, to a client or to a group's members. Its front is then kept in memory.
    #[inline]
    #[must_use]
    pub fn is_served(&self) -> bool {
        self.connected || self.queue.is_served
    }

    pub fn set_served(&mut self, is_served: bool) {
        self.queue.is_served = is_served;
    }

    /// Keeps the whole queue in memory from now on, so that [`Self::move_last_to`] may reorder it. The queue must be empty.
    pub fn pin_queue(&mut self) {
        debug_assert!(self.queue.is_empty());
        self.queue.lent_upto = u64::MAX / 2;
    }

    /// Moves the newest message of a [pinned](Self::pin_queue) queue forward. The store keeps the order of arrival.
    pub fn move_last_to(&mut self, position: usize) {
        if let Some(last) = self.queue.head.pop_back() {
            let position = position.min(self.queue.head.len());
            self.queue.head.insert(position, last);
        }
    }

    #[inline]
    #[must_use]
    pub fn peek(&self, position: usize) -> Option<Peeked<'_>> {
        self.queue.head.get(position).map(|queued| Peeked {
            message: queued.message(),
            ids: queued.extra.ids(),
            seq: queued.seq,
        })
    }

    /// The newest message of the head.
    #[must_use]
    pub fn peek_last(&self) -> Option<Peeked<'_>> {
        self.peek(self.queue.head.len().checked_sub(1)?)
    }

    /// Whether the change adds a QoS 1 job to the home of an ordered group that is about to lend it. Only a home gets messages
    /// outside its shared subscription.
    #[inline]
    #[must_use]
    pub fn is_about_to_lend(&self, change: &Change) -> bool {
        self.kind == SessionKind::Segment
            && self.queue.is_served
            && self.queue.paged.is_none()
            && matches!(change, Change::Enqueued { delivery, .. }
                if delivery.qos == QoS::AtLeastOnce && delivery.group.is_none())
    }

    /// The receipt that [`Self::lend`] leaves to the commit.
    #[inline]
    #[must_use]
    pub fn stored_receipt(&self, position: usize) -> Receipt {
        let queued = self.queue.head.get(position).filter(|_| self.durable);
        queued.map_or_else(Receipt::default, |queued| queued.receipt)
    }

    /// Takes a message out of the head. The store keeps it until [`Session::give_up`].
    #[inline]
    pub fn lend(&mut self, position: usize) -> Option<Unsent> {
        let queued = match position {
            0 => self.pop_queue()?,
            _ => {
                let queued = self.queue.head.remove(position)?;
                self.queue_bytes -= queued.size();
                queued
            }
        };
        self.queue.lent_upto = self.queue.lent_upto.max(queued.seq);
        self.queue.lends_any = true;
        let mut unsent = queued.into_unsent();
        if self.durable {
            // the commit resolves this receipt
            unsent.receipt = Receipt::default();
        }
        Some(unsent)
    }

    /// Undoes [`Self::lend`].
    pub fn put_back(&mut self, unsent: Unsent) {
        let queued = super::Queued::from(unsent);
        let head = &mut self.queue.head;
        let position = head.iter().position(|later| later.seq > queued.seq);
        self.queue_bytes += queued.size();
        head.insert(position.unwrap_or(head.len()), queued);
    }
}
