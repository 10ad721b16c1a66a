// SPDX-License-Identifier: Apache-2.0
//! Decides which long queues of a dead node the adopter's disk has room for.
//!
//! A queue takes its room twice until its session has moved. An adoption that fills the disk moves nothing, and makes the
//! node refuse publishers, so a queue that does not fit stays in the dead node's store.

use crate::replication::FREE_BYTES_MIN;

/// About the most that a replica's log keeps of a queue that has been applied.
const LOG_BYTES: u64 = 32 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    Now,
    /// Not together with the queues that the batch has already.
    InLaterBatch,
    No,
}

/// The disk space that one batch of an adoption may take.
#[derive(Debug)]
pub(super) struct Room {
    bytes: u64,
    taken_bytes: u64,
}

impl Room {
    /// `free_bytes` is `None` if the stores are not on this node's disk.
    pub(super) fn new(free_bytes: Option<u64>) -> Self {
        Self {
            bytes: free_bytes.map_or(u64::MAX, |free| free.saturating_sub(FREE_BYTES_MIN)),
            taken_bytes: 0,
        }
    }

    /// Takes the room for a queue if it fits. A queue whose client waits gets any chance, since reading frees its room.
    pub(super) fn take(&mut self, queue_bytes: u64, is_awaited: bool) -> Fit {
        let fits = |bytes: u64| bytes + u64::from(!is_awaited) * bytes.min(LOG_BYTES) <= self.bytes;
        if fits(self.taken_bytes + queue_bytes) {
            self.taken_bytes += queue_bytes;
            Fit::Now
        } else if fits(queue_bytes) {
            Fit::InLaterBatch
        } else {
            Fit::No
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_takes_the_queues_that_fit_together() {
        let mut room = Room::new(Some(FREE_BYTES_MIN + 100));
        let fits = [30, 30, 60, 20].map(|bytes| room.take(bytes, false));
        assert_eq!(fits, [Fit::Now, Fit::InLaterBatch, Fit::No, Fit::Now]);
    }

    #[test]
    fn a_waiting_client_may_have_all_the_room() {
        let mut room = Room::new(Some(FREE_BYTES_MIN + 100));
        assert_eq!(
            [101, 100].map(|bytes| room.take(bytes, true)),
            [Fit::No, Fit::Now]
        );
    }
}
