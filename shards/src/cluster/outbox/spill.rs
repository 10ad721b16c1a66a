// SPDX-License-Identifier: Apache-2.0
//! Decides in each turn which entries are sent, and which are *spilled*: written to the store, whose commit then acknowledges the
//! publisher in place of the peer.

use corqtt_codec::{QoS, namespace};
use corqtt_port::routes::TRANSFER;
use corqtt_session::DropReason;
use corqtt_topics::ShardId;

use super::{
    Doubt, LAGGING_PART, Outbox, OutboxContext, Outboxes, WINDOW_BYTES, Withheld, bytes_max, steps,
};
use crate::config::Limits;
use crate::persist::persistence::Persistence;
use crate::route::outbound_streams::OutboundStreams;

/// While so many copies of broadcasts wait for the own store, the peers are likely to be as busy. Their acks are cumulative, so
/// an entry then waits only [`BROADCAST_STALL_MS`] for them.
const BROADCAST_COPIES_MIN: usize = 16 * 1024;
const BROADCAST_STALL_MS: u64 = 100;

/// Which entries of an outbox are spilled in this turn, by the calendar time at which they were posted.
#[derive(Clone, Copy, Debug)]
struct Spill {
    upto_ms: u64,
    /// Entries up to this time wait for the peer no longer, even if they were [`Withheld`]; `stalled_ms <= upto_ms`.
    stalled_ms: u64,
    /// The peer may refuse any entry, and not only a tenant's.
    queues_refuse: bool,
    is_lagging: bool,
}

impl Outboxes {
    /// Called once per turn. Spills the entries that are due, and sends those that may go. Also drops the oldest entries for a
    /// down or full peer if they have expired, and the entries for removed peers. `queues_refuse`: a peer may refuse any entry.
    pub(crate) fn advance(
        &mut self,
        me: ShardId,
        outbound: &mut OutboundStreams,
        now_ms: u64,
        queues_refuse: bool,
        context: OutboxContext<'_>,
    ) {
        let OutboxContext {
            limits,
            replica,
            persistence,
            drops,
            ..
        } = context;
        let mut has_more = false;
        for (&peer, outbox) in &mut self.peers {
            let mut linked = replica.linked_streams().iter();
            if outbox.is_removed {
                outbox.discard_gap(peer, persistence, drops);
                outbox.release_withheld(u64::MAX, persistence);
                has_more |= steps(|| {
                    let Some(entry) = outbox.remove(0, persistence) else {
                        return false;
                    };
                    drops.count(DropReason::NodeRemoved);
                    if let Some(waiter) = entry.waiter {
                        persistence.wait(waiter);
                    }
                    true
                });
            } else if !outbox.is_paused
                && let Some(stream) =
                    linked.find(|stream| replica.nodes().behind(*stream) == Some(peer))
            {
                let is_lagging = self.lagging.contains(stream);
                // what is spilled first is sent as accepted, so the peer cannot refuse it
                let spill =
                    Spill::for_linked(is_lagging, now_ms, queues_refuse, limits, persistence);
                has_more |= outbox.spill(spill, me, persistence);
                let window_bytes = match is_lagging {
                    true => WINDOW_BYTES.min(bytes_max(limits, persistence) / LAGGING_PART),
                    false => WINDOW_BYTES,
                };
                let stream = &mut outbound[stream];
                has_more |= steps(|| outbox.send_next(me, stream, window_bytes, persistence));
            } else {
                has_more |= outbox.spill(Spill::all(queues_refuse), me, persistence);
                has_more |= steps(|| outbox.expire_next(now_ms, persistence, drops));
            }
            if outbox.has_spilled() && persistence.pager().is_on() {
                outbox.page(peer, me, persistence);
            }
            let backlog = outbox.backlog(now_ms);
            if std::mem::replace(&mut outbox.reported, backlog) != backlog {
                let backlogs = replica.backlogs();
                backlogs.set(peer, me, backlog);
                outbox.others_bytes = backlogs.of(peer).bytes - backlog.bytes;
                outbox.warn(peer, bytes_max(limits, persistence));
            }
        }
        self.has_more = has_more;
    }
}

impl Spill {
    /// For a peer that is down, or whose store is full.
    const fn all(queues_refuse: bool) -> Self {
        Self {
            upto_ms: u64::MAX,
            stalled_ms: u64::MAX,
            queues_refuse,
            is_lagging: false,
        }
    }

    fn for_linked(
        is_lagging: bool,
        now_ms: u64,
        queues_refuse: bool,
        limits: &Limits,
        persistence: &Persistence,
    ) -> Self {
        let stalled_ms = now_ms.saturating_sub(limits.link_stall.as_millis() as u64);
        let upto_ms = if is_lagging {
            u64::MAX
        } else if !queues_refuse && persistence.backlog().copies() >= BROADCAST_COPIES_MIN {
            stalled_ms.max(now_ms.saturating_sub(BROADCAST_STALL_MS))
        } else {
            stalled_ms
        };
        Self {
            upto_ms,
            stalled_ms,
            queues_refuse,
            is_lagging,
        }
    }
}

impl Outbox {
    /// Returns whether work is left for the next turn.
    fn spill(&mut self, spill: Spill, me: ShardId, persistence: &mut Persistence) -> bool {
        self.release_withheld(spill.stalled_ms, persistence);
        steps(|| self.spill_next(spill, me, persistence))
    }

    /// Leaves the publishers of the withheld entries that were posted up to `upto_ms` to the store.
    fn release_withheld(&mut self, upto_ms: u64, persistence: &mut Persistence) {
        while let Some(oldest) = self.withheld.first_entry()
            && oldest.get().at_ms <= upto_ms
        {
            if let Some(waiter) = oldest.remove().waiter {
                persistence.wait(waiter);
            }
        }
    }

    /// Returns false if no entry is due, or the store is full.
    fn spill_next(&mut self, spill: Spill, me: ShardId, persistence: &mut Persistence) -> bool {
        let next = self.entries.get(self.spilled);
        if next.is_none_or(|entry| entry.record.at_ms > spill.upto_ms) || persistence.is_full() {
            return false;
        }
        self.store(self.spilled, me, persistence);
        let entry = &mut self.entries[self.spilled];
        let (record, waiter) = (&entry.record, entry.waiter.take());
        let was_accepted = std::mem::replace(&mut entry.is_accepted, true);
        let is_refusable = !was_accepted
            && self.spilled < self.sent
            && record.publisher > TRANSFER
            && (spill.queues_refuse || namespace::without_marker(&record.message.topic).is_some());
        if is_refusable {
            entry.doubt = Some(Doubt::Sent);
            self.doubts += 1;
        }
        let needs_peer = waiter.is_some() && record.retained.is_some()
            || is_refusable && (spill.is_lagging || record.message.qos == QoS::ExactlyOnce);
        if needs_peer && record.at_ms > spill.stalled_ms {
            let at_ms = record.at_ms;
            self.withheld.insert(record.id, Withheld { at_ms, waiter });
        } else if let Some(waiter) = waiter {
            persistence.wait(waiter);
        }
        self.spilled += 1;
        true
    }
}
