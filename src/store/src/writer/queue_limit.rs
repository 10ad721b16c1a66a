// SPDX-License-Identifier: Apache-2.0
//! The default of `queued-bytes`. It never falls while the broker runs, since that would drop acknowledged messages.

use std::sync::atomic::Ordering::Relaxed;

use super::Writer;
use super::free_space::low_bytes;
use crate::reserve::Reserve;

/// The default for a store of `store_bytes`, one of `stores` on its disk, before `reserve` is allocated. It is 0 if the file
/// system reports no free space.
pub(crate) fn at_start(reserve: &Reserve, stores: u8, store_bytes: u64) -> u64 {
    let stores = u64::from(stores);
    let of_room = (reserve.free_bytes()).map_or(0, |free| free / stores + store_bytes);
    // a share of so little room would drop acknowledged messages, whereas a full disk refuses new ones
    let nearly_full =
        (reserve.disk()).filter(|(free, total)| *free < low_bytes(*total) + reserve.bytes());
    of_room.max(nearly_full.map_or(0, |(_, total)| total / stores)) / 2
}

/// `queued-bytes`, where it is derived from the room on the disk.
#[derive(Debug)]
pub(super) struct QueueLimit {
    /// The number of stores that share the disk.
    stores: u8,
    share_bytes: u64,
    adopted_bytes: u64,
}

impl QueueLimit {
    pub(super) const fn new(stores: u8, at_start: u64) -> Self {
        Self {
            stores,
            share_bytes: at_start,
            adopted_bytes: 0,
        }
    }

    /// Adopted queues take the place of this node's copy of them. They add one share at most, so that adoptions cannot add up
    /// to more than the disk holds.
    fn bytes(&self) -> u64 {
        self.share_bytes + self.adopted_bytes.min(self.share_bytes)
    }
}

impl Writer {
    /// Follows a disk that gains room. The store's own rows count as room, so writing
    /// them changes nothing.
    pub(super) fn raise_queue_limit_for_room(&mut self, free_bytes: u64) {
        let room = free_bytes + self.metrics.used_bytes.load(Relaxed);
        self.raise_queue_limit(|limit| {
            limit.share_bytes = limit.share_bytes.max(room / 2 / u64::from(limit.stores));
        });
    }

    pub(super) fn raise_queue_limit_for_adoption(&mut self, queued_bytes: u64) {
        self.raise_queue_limit(|limit| limit.adopted_bytes += queued_bytes);
    }

    fn raise_queue_limit(&mut self, raise: impl FnOnce(&mut QueueLimit)) {
        if let Some(limit) = &mut self.queue_limit {
            raise(limit);
            self.metrics.queued_bytes_max.store(limit.bytes(), Relaxed);
            self.usage.raise_limit(limit.bytes());
        }
    }
}
