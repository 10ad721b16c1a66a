// SPDX-License-Identifier: Apache-2.0
//! The default of `queued-bytes` after the start. It never falls, since that would drop acknowledged messages.

use std::sync::atomic::Ordering::Relaxed;

use super::Writer;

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
    /// Follows a disk that gains room, as after a start on a nearly full one. The store's own rows count as room, so writing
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
