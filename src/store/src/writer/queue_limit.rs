// SPDX-License-Identifier: Apache-2.0
//! The default of `queued-bytes`: a share of the disk's room, plus an allowance for the queues that came from other nodes.
//!
//! Neither a restart nor a session's move may drop acknowledged messages. The share thus never falls, and is stored.

use std::sync::atomic::Ordering::Relaxed;

use super::Writer;
use super::free_space::low_bytes;
use crate::engine::Engine;
use crate::reserve::Reserve;
use crate::stored_number;

/// Keys in [`Table::Meta`](crate::engine::Table::Meta) for the room and the allowance. A store may lack them.
const ROWS: [&[u8]; 2] = [b"queue-room", b"queue-allowance"];

/// `queued-bytes`, where it has its default.
#[derive(Debug)]
pub(crate) struct QueueLimit {
    /// The number of stores that share the disk.
    stores: u64,
    /// The most space that those stores could have had. Their queues get half of it.
    room_bytes: u64,
    /// What was queued at the start, without the allowance.
    least_bytes: u64,
    allowance_bytes: u64,
    /// The part of the allowance that is from before the start. Its queues are not known any more.
    earlier_bytes: u64,
    /// The values of [`ROWS`] that the store has.
    stored: [u64; 2],
}

impl QueueLimit {
    /// Called before `reserve` is allocated. A store without one is in Redis, and gets `memory_max`. Returns `None` if there
    /// is nothing to derive a limit from.
    pub(crate) fn at_start(
        engine: &dyn Engine,
        reserve: Option<&Reserve>,
        stores: u8,
        memory_max: u64,
        queued_bytes: u64,
    ) -> Option<Self> {
        // the restore reports a store that cannot be read
        let stored = ROWS.map(|name| stored_number(engine, name).ok().flatten().unwrap_or(0));
        let stores = u64::from(stores);
        let room_bytes = match (reserve, stored[0]) {
            (None, _) => memory_max.saturating_mul(2),
            (Some(reserve), 0) => first_room(reserve, stores * engine.bytes())?,
            // the store may have been copied to a smaller disk
            (Some(reserve), room) => reserve.disk().map_or(room, |(_, total)| room.min(total)),
        };
        (room_bytes > 0).then_some(Self {
            stores,
            room_bytes,
            least_bytes: queued_bytes.saturating_sub(stored[1]),
            allowance_bytes: stored[1],
            earlier_bytes: stored[1],
            stored,
        })
    }

    /// The limit without the allowance.
    pub(crate) fn share_bytes(&self) -> u64 {
        (self.room_bytes / 2 / self.stores).max(self.least_bytes)
    }

    /// The shares of the other stores on the disk, whose copies the arriving queues replace. Without copies, those of the two
    /// other nodes of a usual cluster.
    fn allowance_bytes_max(&self) -> u64 {
        self.share_bytes().saturating_mul((self.stores - 1).max(2))
    }

    const fn values(&self) -> [u64; 2] {
        [self.room_bytes, self.allowance_bytes]
    }

    /// The rows that the next commit has to write.
    pub(super) fn changed_rows(&self) -> impl Iterator<Item = (&'static [u8], u64)> {
        let rows = ROWS.into_iter().zip(self.values()).zip(self.stored);
        rows.filter_map(|((name, value), stored)| (value != stored).then_some((name, value)))
    }

    pub(super) const fn rows_are_stored(&mut self) {
        self.stored = self.values();
    }
}

/// The room of stores that take `used_bytes`, if no earlier start has measured it.
fn first_room(reserve: &Reserve, used_bytes: u64) -> Option<u64> {
    match reserve.disk() {
        // a share of so little room would drop acknowledged messages, whereas a full disk refuses new ones
        Some((free, total)) if free < low_bytes(total) + reserve.bytes() => Some(total),
        _ => Some(reserve.free_bytes()? + used_bytes),
    }
}

impl Writer {
    /// Follows a disk that gains room. The store's own rows count as room, so writing them changes nothing.
    pub(super) fn raise_queue_limit_for_room(&mut self, free_bytes: u64) {
        if let Some(limit) = &mut self.queue_limit {
            let room = free_bytes + self.metrics.used_bytes.load(Relaxed);
            limit.room_bytes = limit.room_bytes.max(room);
        }
        self.report_queue_limit();
    }

    /// Brings the allowance up to date, and returns it. The shards get the queued bytes without it: one number cannot show
    /// them an arrival before its allowance.
    pub(super) fn update_allowance(&mut self, queued_bytes: u64) -> u64 {
        let Some(limit) = &mut self.queue_limit else {
            return 0;
        };
        limit.earlier_bytes = limit.earlier_bytes.min(queued_bytes);
        let allowance = limit.earlier_bytes + self.arrivals.bytes();
        let allowance = allowance.min(limit.allowance_bytes_max());
        limit.allowance_bytes = allowance;
        // the shards trim what exceeds the limit, so that must first follow any space that has been freed
        if queued_bytes.saturating_sub(allowance) > limit.share_bytes() {
            self.measure_free_space();
        }
        self.report_queue_limit();
        allowance
    }

    fn report_queue_limit(&self) {
        if let Some(limit) = &self.queue_limit {
            let (share, allowance) = (limit.share_bytes(), limit.allowance_bytes);
            let in_force = share.saturating_add(allowance);
            self.metrics.queued_bytes_max.store(in_force, Relaxed);
            self.usage.raise_limit(share);
            self.usage
                .set_has_allowance(allowance < limit.allowance_bytes_max());
        }
    }
}
