// SPDX-License-Identifier: Apache-2.0
//! Sends a peer the retained messages that it may lack: those in the hash buckets whose digests differ between the two nodes.
//!
//! At most one such repair runs for a peer at a time.

use std::sync::{Arc, Weak};

use corqtt_port::replica::Difference;
use corqtt_topics::{Parts, ShardId};
use tokio::time::Instant;

use super::state::{Exchange, wait_until};
use crate::entry::NodeId;

/// The longest assumed delay between giving a retained message its timestamp and adding it to the digests (ns).
const UNCOUNTED_MAX: u64 = 10 * 1_000_000_000;

impl Exchange {
    /// Handles a comparison with `peer`, and has the shards send it their messages in the differing buckets `parts`. `at` is
    /// the newest retained-message timestamp before the comparison. Returns whether the peer is in sync: no bucket has
    /// differed in every comparison since the peer was last in sync, or since its link came up.
    pub(super) fn differs(&self, peer: NodeId, at: u64, parts: Parts, members: &[NodeId]) -> bool {
        let mut state = self.state();
        // each new link gets the tombstones (remembered deletions): the peer may have lost them in a restart while an absent
        // node still needs them
        let mut sends_tombstones = !state.sent_tombstones.contains(&peer);
        let (since, left) = (state.differing)
            .entry(peer)
            .or_insert_with(|| (at, parts.clone()));
        left.intersect(&parts);
        let (since, is_equal) = (*since, left.is_empty());
        if is_equal {
            state.differing.remove(&peer);
            // a message stamped just before the comparison may not have been in the digests yet
            let equal_at = since.saturating_sub(UNCOUNTED_MAX);
            state.equal_at.insert(peer, equal_at);
            let equal_at = |node| state.equal_at.get(node).copied().unwrap_or(0);
            let passed = members.iter().map(equal_at).min();
            // all members know of the deletions up to this time; 0 if the tables list no other member yet
            self.replica.set_passed(passed.unwrap_or(0));
            let epochs = self.replica.tombstone_epochs();
            (state.syncs).handle_sync(peer, members, epochs, Instant::now());
            self.compared.notify_waiters();
        }
        if parts.is_empty() && !sends_tombstones {
            return is_equal;
        }
        let is_sent = |parts: &Weak<Parts>| parts.strong_count() == 0;
        if !state.lacking.get(&peer).is_none_or(is_sent) {
            return is_equal;
        }
        let Some(slot) = state.slots.get(&peer).copied() else {
            return is_equal;
        };
        sends_tombstones &= state.sent_tombstones.insert(peer);
        let parts = Arc::new(parts);
        state.lacking.insert(peer, Arc::downgrade(&parts));
        for shard in 0..self.shards {
            let difference = Difference {
                lane: self.stream_id(slot),
                parts: parts.clone(),
                tells_removals: sends_tombstones,
            };
            self.to.difference(ShardId(shard), difference);
        }
        is_equal
    }

    /// Waits until the retained messages of each linked peer have been found in sync at least once.
    pub async fn has_retained(&self) {
        let has_all = || {
            let linked = self.replica.linked_streams();
            let state = self.state();
            state.slots.iter().all(|(peer, slot)| {
                !linked.contains(self.stream_id(*slot)) || state.equal_at.contains_key(peer)
            })
        };
        wait_until(&self.compared, has_all).await;
    }
}
