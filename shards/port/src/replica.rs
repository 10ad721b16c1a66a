// SPDX-License-Identifier: Apache-2.0
//! State about peers that a node's shards and its cluster thread share, such as the clock of retained messages, the peers
//! that get copies of retained messages, the peers' outbox backlogs, and the route index.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use corqtt_topics::{Digests, Nodes, Parts, RouteIndex, ShardId, Stamp, StreamSet};

use crate::held_wills::{AGE_BITS, AGE_MS_MAX, HeldWills};
use crate::kernel::wall_ns;
use crate::outbox::Backlogs;
use crate::superseded::SupersededWills;
use crate::tombstone_epochs::TombstoneEpochs;

/// The state about peers and retained messages that all shards of a node share with the cluster thread.
#[derive(Debug, Default)]
pub struct ReplicaState {
    /// The newest timestamp of a retained message (a stamp) that this node has issued or seen (ns).
    newest: AtomicU64,
    /// A random id of this process, part of each stamp that it issues; 0 outside a cluster.
    origin: u64,
    /// The peers that get a copy of every retained message.
    linked: SharedSet,
    /// The peers that may have missed a copy since the last [`Self::take_missed`].
    missed: SharedSet,
    /// The peers that have said that they give everything away.
    leaving: SharedSet,
    /// Every member knows of all deletions of retained messages up to this time (ns).
    passed: AtomicU64,
    tombstone_epochs: Arc<TombstoneEpochs>,
    digests: Option<Arc<Digests>>,
    nodes: Arc<Nodes>,
    route_index: Option<Arc<RouteIndex>>,
    backlogs: Backlogs,
    superseded_wills: SupersededWills,
    held_wills: HeldWills,
    has_group_backlogs: AtomicBool,
    has_unix_delays: AtomicBool,
}

/// A [`StreamSet`] that threads share. Its streams change independently, so its two words need not be read at one instant.
#[derive(Debug, Default)]
struct SharedSet([AtomicU64; 2]);

impl SharedSet {
    /// The word in which [`ShardId::bit`] stands for `stream`.
    #[inline]
    const fn word(&self, stream: ShardId) -> &AtomicU64 {
        &self.0[(stream.0 >= 64) as usize]
    }

    #[inline]
    fn streams(&self) -> StreamSet {
        let [low, high] = &self.0;
        StreamSet::from_words(low.load(Ordering::Acquire), high.load(Ordering::Acquire))
    }

    fn set(&self, stream: ShardId, is_member: bool) {
        let word = self.word(stream);
        if is_member {
            word.fetch_or(stream.bit(), Ordering::Release);
        } else {
            word.fetch_and(!stream.bit(), Ordering::Release);
        }
    }
}

impl ReplicaState {
    /// The state of a node outside a cluster. New stamps are later than `newest` (ns).
    #[must_use]
    pub fn new(newest: u64) -> Self {
        Self {
            newest: newest.into(),
            ..Self::default()
        }
    }

    /// Whether this node has made the stamp since it started.
    #[must_use]
    pub const fn is_own(&self, stamp: Stamp) -> bool {
        stamp.origin & !AGE_MS_MAX == self.origin << AGE_BITS
    }

    /// The state of a node in a cluster. The low 40 bits of `origin` must differ from those of every other node.
    #[must_use]
    pub fn shared(newest: u64, origin: u64) -> Self {
        Self {
            origin,
            digests: Some(Arc::default()),
            ..Self::new(newest)
        }
    }

    /// Gives a node with several shards one [`RouteIndex`]. Without it, each shard's trie holds the filters of all other
    /// shards and peers. `hash_seed` must be secret from clients.
    #[must_use]
    pub fn with_route_index(self, shards: u8, hash_seed: u64) -> Self {
        Self {
            route_index: (shards > 1).then(|| Arc::new(RouteIndex::new(shards, hash_seed))),
            ..self
        }
    }

    /// The node's route index, if it has one.
    #[must_use]
    pub const fn route_index(&self) -> Option<&Arc<RouteIndex>> {
        self.route_index.as_ref()
    }

    /// The stamp for a message that is published now: the wall clock, but later than every stamp that this node has seen. A
    /// message that another message caused is thus the newer one on every node, even if the nodes' clocks differ.
    pub fn stamp(&self) -> Stamp {
        let now_ns = wall_ns();
        let above = |newest: u64| now_ns.max(newest + 1);
        let given = self
            .newest
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |newest| {
                Some(above(newest))
            });
        self.stamp_at(above(given.unwrap_or_else(|newest| newest)))
    }

    /// The stamp for a message that counts as published at `time` (ns).
    #[must_use]
    pub const fn stamp_at(&self, time: u64) -> Stamp {
        Stamp {
            time,
            origin: self.origin << AGE_BITS,
        }
    }

    /// Records a stamp, such as one from another node, so that this node's next stamps are later.
    pub fn saw(&self, stamp: Stamp) {
        self.newest.fetch_max(stamp.time, Ordering::Relaxed);
    }

    /// The time of the newest stamp that this node has issued or seen (ns).
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.newest.load(Ordering::Relaxed)
    }

    /// The peers that get a copy of every retained message.
    #[inline]
    #[must_use]
    pub fn linked_streams(&self) -> StreamSet {
        self.linked.streams()
    }

    /// Whether `stream` is one of [`Self::linked_streams`].
    #[inline]
    #[must_use]
    pub fn is_linked(&self, stream: ShardId) -> bool {
        self.linked.word(stream).load(Ordering::Acquire) & stream.bit() != 0
    }

    /// Sets whether the link to the peer behind `stream` is up and not stalled, so that the peer gets copies of retained
    /// messages.
    pub fn set_linked(&self, stream: ShardId, is_linked: bool) {
        self.linked.set(stream, is_linked);
    }

    /// The linked peers that are not leaving.
    #[must_use]
    pub fn staying_streams(&self) -> StreamSet {
        self.linked.streams() - self.leaving.streams()
    }

    pub fn set_peer_leaving(&self, stream: ShardId, is_leaving: bool) {
        self.leaving.set(stream, is_leaving);
    }

    /// Records that the peer behind `stream` may have missed a retained message, so that the two nodes compare their
    /// retained messages again.
    pub fn missed(&self, stream: ShardId) {
        self.missed
            .word(stream)
            .fetch_or(stream.bit(), Ordering::Relaxed);
    }

    /// Whether the peer behind `stream` may have missed a retained message since the last call.
    pub fn take_missed(&self, stream: ShardId) -> bool {
        let word = self.missed.word(stream);
        word.fetch_and(!stream.bit(), Ordering::Relaxed) & stream.bit() != 0
    }

    /// Every member knows of all deletions of retained messages up to this time (ns).
    #[must_use]
    pub fn passed(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }

    /// Sets the time that [`Self::passed`] returns.
    pub fn set_passed(&self, time: u64) {
        self.passed.store(time, Ordering::Relaxed);
    }

    /// Says which tombstones can be dropped.
    #[must_use]
    pub const fn tombstone_epochs(&self) -> &Arc<TombstoneEpochs> {
        &self.tombstone_epochs
    }

    /// Maps each stream to the node behind it.
    #[must_use]
    pub const fn nodes(&self) -> &Arc<Nodes> {
        &self.nodes
    }

    /// The sizes of the outboxes for peers that are down, stalled or full.
    #[must_use]
    pub const fn backlogs(&self) -> &Backlogs {
        &self.backlogs
    }

    /// The will id for the connection with this connection number; never 0. The shard and the connection's claim on its
    /// client id must name the will by the same id.
    #[must_use]
    pub fn will_id(&self, connection: u64) -> u64 {
        self.origin.wrapping_add(connection).max(1)
    }

    /// The wills that must not be delivered, because their clients have connected again.
    #[must_use]
    pub const fn superseded_wills(&self) -> &SupersededWills {
        &self.superseded_wills
    }

    /// The wills that the cluster has held up.
    #[must_use]
    pub const fn held_wills(&self) -> &HeldWills {
        &self.held_wills
    }

    /// Whether shared groups may have backlogs. False while a starting node does not know its cluster's protocol level.
    #[must_use]
    pub fn has_group_backlogs(&self) -> bool {
        self.has_group_backlogs.load(Ordering::Acquire)
    }

    pub fn allow_group_backlogs(&self) {
        self.has_group_backlogs.store(true, Ordering::Release);
    }

    /// Whether all members can take over a delay queue whose messages wait for a Unix time.
    #[must_use]
    pub fn has_unix_delays(&self) -> bool {
        self.has_unix_delays.load(Ordering::Acquire)
    }

    pub fn allow_unix_delays(&self) {
        self.has_unix_delays.store(true, Ordering::Release);
    }

    /// The digests of all shards' retained messages; `None` outside a cluster.
    #[must_use]
    pub const fn digests(&self) -> Option<&Arc<Digests>> {
        self.digests.as_ref()
    }
}

/// Cluster thread to shard: a peer's retained messages differ in some hash buckets, so the shard sends the peer its messages
/// in those buckets. Bounded: one per peer at a time. If it were dropped, the next comparison would find the same
/// difference.
#[derive(Clone, Debug)]
pub struct Difference {
    /// The stream to the peer.
    pub lane: ShardId,
    /// The hash buckets that differ. Each shard holds this `Arc` until it has sent everything, so the reference count tells
    /// the cluster thread when all shards are done.
    pub parts: Arc<Parts>,
    /// Whether to send all tombstones (records of deleted retained messages) that not every member has, not only those in
    /// `parts`.
    pub tells_removals: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_of_streams_that_are_64_apart_are_told_apart() {
        let replica = ReplicaState::new(0);
        let (near, far) = (ShardId(35), ShardId(99));
        replica.set_linked(far, true);
        replica.set_linked(near, false);
        assert_eq!(replica.linked_streams(), StreamSet::of(far));
        assert!(replica.is_linked(far));
        assert!(!replica.is_linked(near));
        replica.missed(far);
        assert!(!replica.take_missed(near));
        assert!(replica.take_missed(far));
        assert!(!replica.take_missed(far));
    }

    #[test]
    fn a_stamp_is_above_all_that_was_seen() {
        let replica = ReplicaState::new(5);
        let first = replica.stamp();
        // the wall clock is later than 2020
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
