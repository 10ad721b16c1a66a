// SPDX-License-Identifier: Apache-2.0
//! The messages that a session gives up.

use std::collections::VecDeque;

use corqtt_codec::PacketId;

use crate::Held;
use crate::deliver::{Flight, Queued, Unsent};
use crate::outgoing::Receipt;

/// A session's undelivered messages, oldest first. There may be 100,000, so consume them in steps: dropping all at once is
/// slow.
#[derive(Debug, Default)]
pub struct Leftover {
    pub(crate) flights: VecDeque<(PacketId, Option<Flight>)>,
    pub(crate) queue: VecDeque<Queued>,
    /// Messages that no other member of their shared group accepted, and that were [put back](Self::put_back).
    pub(crate) returned: VecDeque<Queued>,
    /// The session was durable. An acknowledgement that waits on a message's receipt is then released by the store's commit,
    /// so the iterator leaves the receipts out.
    pub(crate) durable: bool,
}

impl Leftover {
    /// Messages that a durable session has left in the store, each with its sequence number.
    pub fn of_page(messages: impl Iterator<Item = (u64, Held, crate::Delivery)>) -> Self {
        let queued = |(seq, message, delivery)| Queued::restored(seq, message, delivery);
        Self::of_queue(messages.map(queued).collect(), true)
    }

    pub(crate) fn of_queue(queue: VecDeque<Queued>, durable: bool) -> Self {
        Self {
            queue,
            durable,
            ..Self::default()
        }
    }

    /// Whether no entries are left; messages that were put back do not count. The iterator skips in-flight entries that hold
    /// no message, so it may yield nothing although this is false.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.flights.is_empty() && self.queue.is_empty()
    }

    /// Whether any remaining message belongs to a shared group.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        let mut flights = self
            .flights
            .iter()
            .filter_map(|(_, flight)| flight.as_ref());
        flights.any(Flight::is_shared) || self.queue.iter().any(Queued::is_shared)
    }

    /// Sets aside a message that no member accepted, until [`Self::begin_again`].
    pub fn put_back(&mut self, unsent: Unsent) {
        self.returned.push_back(unsent.into());
    }

    /// Moves the messages that were put back to the front of the remaining queue.
    pub fn begin_again(&mut self) {
        if !self.returned.is_empty() {
            self.returned.append(&mut self.queue);
            self.queue = std::mem::take(&mut self.returned);
        }
    }
}

impl Iterator for Leftover {
    type Item = Unsent;

    fn next(&mut self) -> Option<Unsent> {
        let mut begun = None;
        while begun.is_none()
            && let Some((_, flight)) = self.flights.pop_front()
        {
            begun = flight.and_then(Flight::into_unsent);
        }
        let mut unsent = match begun {
            Some(unsent) => unsent,
            None => self.queue.pop_front()?.into_unsent(),
        };
        if self.durable {
            unsent.receipt = Receipt::default();
        }
        Some(unsent)
    }
}
