// SPDX-License-Identifier: Apache-2.0
//! What the shards of a node, and its part in a cluster, know together of other nodes: who they are, and of retained messages
//! which one is the newest, which nodes get copies, and where other nodes have others.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use corqtt_topics::{Digests, Nodes, Parts, ShardId, Stamp};

use crate::kernel::wall_ns;
use crate::outbox::Backlogs;
use crate::superseded::SupersededWills;

/// One for all shards of a node.
#[derive(Debug, Default)]
pub struct ReplicaState {
    /// The time of the newest stamp that this node has given or seen (ns).
    newest: AtomicU64,
    /// Drawn for this process; 0: there is no other node.
    origin: u64,
    /// Lanes of the nodes that get a copy of everything, a bit each.
    linked: AtomicU64,
    /// Those of them that missed one meanwhile.
    missed: AtomicU64,
    /// Every member has all removals up to this time (ns).
    passed: AtomicU64,
    digests: Option<Arc<Digests>>,
    nodes: Arc<Nodes>,
    backlogs: Backlogs,
    superseded_wills: SupersededWills,
}

impl ReplicaState {
    /// Of a node by itself, which gives stamps above `newest`.
    #[must_use]
    pub fn new(newest: u64) -> Self {
        Self {
            newest: newest.into(),
            ..Self::default()
        }
    }

    /// Of a node in a cluster; `origin` is like no other node's.
    #[must_use]
    pub fn shared(newest: u64, origin: u64) -> Self {
        Self {
            origin,
            digests: Some(Arc::default()),
            ..Self::new(newest)
        }
    }

    /// For a message that is published now: by the wall clock, but above everything that this node has seen, so that what was
    /// caused by another message is newer on every node, whatever their clocks say.
    pub fn stamp(&self) -> Stamp {
        let now_ns = wall_ns();
        let above = |newest: u64| now_ns.max(newest + 1);
        let given = self
            .newest
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |newest| {
                Some(above(newest))
            });
        Stamp {
            time: above(given.unwrap_or_else(|newest| newest)),
            origin: self.origin,
        }
    }

    /// For a message that counts as published at that time (ns).
    #[must_use]
    pub const fn stamp_at(&self, time: u64) -> Stamp {
        Stamp {
            time,
            origin: self.origin,
        }
    }

    /// Another node has given that stamp.
    pub fn saw(&self, stamp: Stamp) {
        self.newest.fetch_max(stamp.time, Ordering::Relaxed);
    }

    /// The time of the newest stamp so far (ns).
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.newest.load(Ordering::Relaxed)
    }

    /// The lanes of those who get a copy of what is retained, a bit each.
    #[inline]
    #[must_use]
    pub fn linked(&self) -> u64 {
        self.linked.load(Ordering::Acquire)
    }

    /// The node of a lane gets a copy from now on, or none any more.
    pub fn set_linked(&self, stream: ShardId, is_linked: bool) {
        if is_linked {
            self.linked.fetch_or(stream.bit(), Ordering::Release);
        } else {
            self.linked.fetch_and(!stream.bit(), Ordering::Release);
        }
    }

    /// The node of a lane did not get a copy, though it is there: the next comparison is due.
    pub fn missed(&self, stream: ShardId) {
        self.missed.fetch_or(stream.bit(), Ordering::Relaxed);
    }

    /// Whether it did not since this was asked last.
    pub fn take_missed(&self, stream: ShardId) -> bool {
        self.missed.fetch_and(!stream.bit(), Ordering::Relaxed) & stream.bit() != 0
    }

    /// Every member has all removals up to that time (ns).
    #[must_use]
    pub fn passed(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }

    /// As above.
    pub fn set_passed(&self, time: u64) {
        self.passed.store(time, Ordering::Relaxed);
    }

    /// Who is behind the lanes to other nodes.
    #[must_use]
    pub const fn nodes(&self) -> &Arc<Nodes> {
        &self.nodes
    }

    /// What waits for them.
    #[must_use]
    pub const fn backlogs(&self) -> &Backlogs {
        &self.backlogs
    }

    /// The id of the will of this process's connection with that number; never 0. The shard and the connection's claim both use it.
    #[must_use]
    pub fn will_id(&self, connection: u64) -> u64 {
        self.origin.wrapping_add(connection).max(1)
    }

    /// The wills that come too late.
    #[must_use]
    pub const fn superseded_wills(&self) -> &SupersededWills {
        &self.superseded_wills
    }

    /// What all shards retain; `None`: there is nobody to compare with.
    #[must_use]
    pub const fn digests(&self) -> Option<&Arc<Digests>> {
        self.digests.as_ref()
    }
}

/// Cluster to shard: another node has others in these parts, so what the shard has there goes to its lane. One at a time per
/// node. If it were dropped, the next comparison would find the same.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The node's.
    pub lane: ShardId,
    /// Held until all of it is sent.
    pub parts: Arc<Parts>,
    /// All removals go there too that not every member has.
    pub tells_removals: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_is_above_all_that_was_seen() {
        let replica = ReplicaState::new(5);
        let first = replica.stamp();
        // by now the wall clock is beyond 2020
        assert!(first.time > 1_577_836_800_000_000_000);
        let ahead = Stamp {
            time: first.time * 2,
            origin: 7,
        };
        replica.saw(ahead);
        replica.saw(first);
        let next = replica.stamp();
        assert_eq!(next.time, ahead.time + 1);
        assert!(replica.stamp() > next);
    }
}
