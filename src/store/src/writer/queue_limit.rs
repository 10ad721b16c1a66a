// SPDX-License-Identifier: Apache-2.0
//! `queued-bytes` as it is in force. Only new messages can take the queues beyond it.

use std::sync::atomic::Ordering::Relaxed;

use corqtt_port::paging::{QueueOp, QueueUsage, ToPager};

use super::free_space::low_bytes;
use super::{Waiting, Writer};
use crate::reserve::Reserve;
use crate::room::{DiskShare, disk_usage};

/// The limit of the queued bytes outside the [allowance](crate::queues::Allowance).
#[derive(Debug, Default)]
pub(crate) struct QueueLimit {
    /// The setting, or its default; 0 for no limit.
    bytes: u64,
    /// `None` unless the limit is derived from a disk's room.
    share: Option<DiskShare>,
    /// More than `bytes` while the queues are, without new messages being the cause. It then follows them down.
    in_force: u64,
    /// What new messages have added beyond `in_force`, and the shards have yet to trim.
    excess_bytes: u64,
}

impl QueueLimit {
    pub(crate) fn fixed(bytes: u64) -> Self {
        Self {
            bytes,
            ..Self::default()
        }
    }

    /// The default for a store on a disk.
    pub(crate) fn of_disk(reserve: &Reserve, share: DiskShare) -> Self {
        let mut limit = Self {
            share: Some(share),
            ..Self::default()
        };
        limit.follow_room(room_at_start(reserve).unwrap_or(0));
        limit
    }

    /// Begins `extra_bytes` above the setting, as far as the queues need that.
    pub(crate) const fn starting_above(mut self, extra_bytes: u64) -> Self {
        self.in_force = self.bytes.saturating_add(extra_bytes);
        self
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    fn follow_room(&mut self, room_bytes: u64) {
        if let Some(share) = self.share {
            self.bytes = self.bytes.max(share.queue_bytes(room_bytes));
        }
    }

    /// Takes the bytes that count against the limit, and what new messages have added to them since the last call. Returns
    /// how far the limit in force is above the setting.
    fn update(&mut self, counted_bytes: u64, published_bytes: u64) -> u64 {
        // the margin lets messages pass through to connected clients without displacing queued ones
        let needed = counted_bytes + QueueUsage::margin(self.in_force);
        let earlier = counted_bytes.saturating_sub(self.excess_bytes + published_bytes);
        self.in_force = self.in_force.min(needed).max(earlier).max(self.bytes);
        self.excess_bytes = counted_bytes.saturating_sub(self.in_force);
        self.in_force - self.bytes
    }
}

/// The disk's free space, and what the stores have of it already.
fn room_at_start(reserve: &Reserve) -> Option<u64> {
    match reserve.disk() {
        // a share of so little room would drop acknowledged messages, whereas a full disk refuses new ones
        Some((free, total)) if free < low_bytes(total) + reserve.bytes() => Some(total),
        Some((free, total)) => Some(total.min(free + disk_usage(reserve.directory()))),
        None => reserve.free_bytes(),
    }
}

impl Writer {
    /// Follows a disk that gains room. The store's own rows and its reserve count as room, as they do at the start.
    pub(super) fn raise_queue_limit_for_room(&mut self, free_bytes: u64, disk_bytes: u64) {
        let reserve = self.reserve.as_ref().filter(|own| own.is_allocated());
        let own_bytes = self.metrics.used_bytes.load(Relaxed) + reserve.map_or(0, Reserve::bytes);
        self.queue_limit
            .follow_room(disk_bytes.min(free_bytes + own_bytes));
    }

    /// Tells the shards that the queued bytes show the trimming in these batches.
    pub(super) fn report_trimmed(&self, batches: &[Waiting]) {
        for (_, op) in batches
            .iter()
            .flat_map(|waiting| waiting.batch.ops.queue_ops())
        {
            if let QueueOp::Trimmed(bytes) = op {
                self.usage.end_trimming(*bytes);
            }
        }
    }

    /// Tells the shards and the metrics how the queues stand to the limit, after new messages have added `published_bytes`.
    pub(super) fn report_queue_limit(&mut self, published_bytes: u64) {
        if self.queue_limit.bytes == 0 {
            return;
        }
        let stored_bytes = self.index.queues.bytes();
        let allowance = self.index.allowance.bytes().min(stored_bytes);
        let counted_bytes = self.usage.with_outputs_reserved(stored_bytes - allowance);
        let queued_bytes = counted_bytes + allowance;
        // the shards trim what exceeds the limit, so that must first follow any space that has been freed
        if self.queue_limit.share.is_some() && counted_bytes > self.queue_limit.in_force {
            self.measure_free_space();
        }
        let exempt_bytes = allowance + self.queue_limit.update(counted_bytes, published_bytes);
        let limit = self.queue_limit.bytes;
        let metric = &self.metrics.queued_bytes_max;
        metric.store(limit.saturating_add(exempt_bytes), Relaxed);
        let was_near = self.usage.is_near(limit);
        self.usage.raise_limit(limit);
        // one number, so that no shard sees a transfer before its allowance
        self.usage
            .set_queued_bytes(queued_bytes.saturating_sub(exempt_bytes));
        if self.usage.is_near(limit) && !was_near {
            for pager in &self.pagers {
                pager.push(ToPager::NearLimit);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_messages_do_not_raise_the_limit() {
        let mut limit = QueueLimit::fixed(1600);
        assert_eq!(limit.update(1500, 1500), 0);
        assert_eq!(limit.update(2000, 500), 0);
        assert_eq!(limit.update(2000, 0), 0);
        assert_eq!(limit.excess_bytes, 400);
    }

    #[test]
    fn queues_above_a_lowered_limit_lose_only_what_new_messages_add() {
        let mut limit = QueueLimit::fixed(1600);
        assert_eq!(limit.update(3200, 0), 1600);
        assert_eq!(limit.update(3300, 100), 1600);
        assert_eq!(limit.excess_bytes, 100);
    }

    #[test]
    fn the_limit_follows_the_queues_down_to_the_setting_and_not_up_again() {
        let mut limit = QueueLimit::fixed(1600);
        limit.update(3200, 0);
        assert_eq!(limit.update(2000, 0), 2000 + 3200 / 16 - 1600);
        assert_eq!(limit.update(1000, 0), 0);
        assert_eq!(limit.update(3200, 2200), 0);
    }

    #[test]
    fn an_allowance_that_ends_before_its_bytes_are_gone_causes_no_excess() {
        let mut limit = QueueLimit::fixed(1600);
        limit.update(1000, 1000);
        limit.update(2500, 0);
        assert_eq!(limit.excess_bytes, 0);
    }
}
