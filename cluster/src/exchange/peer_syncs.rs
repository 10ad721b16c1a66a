// SPDX-License-Identifier: Apache-2.0
//! Decides from the times at which the members were in sync which tombstones are obsolete.
//!
//! A peer that is in sync has every deletion that this node had at the sync before. It may have them only in memory, so
//! they count at a third sync on the same link, which shows that the peer has not crashed meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use corqtt_port::tombstone_epochs::TombstoneEpochs;
use tokio::time::Instant;

use crate::entry::NodeId;

/// Syncs count only this far apart. A tombstone thus stays for twice as long, for messages that are still on their way.
const GAP_MIN: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct PeerSyncs(BTreeMap<NodeId, Syncs>);

#[derive(Debug, Default)]
struct Syncs {
    last_at: Option<Instant>,
    /// The epochs that began at the last two syncs on the current link, the older one first.
    epochs: [u32; 2],
    /// The peer has stored the deletions of all earlier epochs.
    stored_below: u32,
}

impl PeerSyncs {
    /// `members` are all other members, including those that are down.
    pub(super) fn handle_sync(
        &mut self,
        peer: NodeId,
        members: &[NodeId],
        epochs: &TombstoneEpochs,
        now: Instant,
    ) {
        let syncs = self.0.entry(peer).or_default();
        if syncs.last_at.is_none_or(|at| at + GAP_MIN <= now) {
            let [older, newer] = syncs.epochs;
            syncs.stored_below = syncs.stored_below.max(older);
            (syncs.last_at, syncs.epochs) = (Some(now), [newer, epochs.advance()]);
        }
        self.0.retain(|node, _| members.contains(node));
        let stored_below = |node| self.0.get(node).map_or(0, |syncs| syncs.stored_below);
        epochs.set_obsolete_below(members.iter().map(stored_below).min().unwrap_or(0));
    }

    pub(super) fn handle_link_lost(&mut self, peer: NodeId) {
        if let Some(syncs) = self.0.get_mut(&peer) {
            (syncs.last_at, syncs.epochs) = (None, [0; 2]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Node {
        syncs: PeerSyncs,
        epochs: TombstoneEpochs,
        members: Vec<NodeId>,
        now: Instant,
    }

    fn id(number: u64) -> NodeId {
        NodeId::new(number).expect("not 0")
    }

    impl Node {
        fn with_two_peers() -> Self {
            Self {
                syncs: PeerSyncs::default(),
                epochs: TombstoneEpochs::default(),
                members: vec![id(1), id(2)],
                now: Instant::now(),
            }
        }

        /// How many syncs with `peers`, each after `gap`, make a tombstone of the current epoch obsolete.
        fn syncs_needed(&mut self, peers: &[u64], gap: Duration) -> Option<u32> {
            let epoch = self.epochs.current();
            (1..100).find(|_| {
                self.sync(peers, gap);
                epoch < self.epochs.obsolete_below()
            })
        }

        fn sync(&mut self, peers: &[u64], gap: Duration) {
            self.now += gap;
            for peer in peers {
                (self.syncs).handle_sync(id(*peer), &self.members, &self.epochs, self.now);
            }
        }
    }

    #[test]
    fn a_tombstone_is_obsolete_after_three_syncs_that_span_a_minute() {
        let mut node = Node::with_two_peers();
        assert_eq!(node.syncs_needed(&[1, 2], GAP_MIN), Some(3));
        assert_eq!(node.syncs_needed(&[1, 2], GAP_MIN / 10), Some(30));
    }

    #[test]
    fn a_member_that_is_away_holds_tombstones_until_it_is_removed() {
        let mut node = Node::with_two_peers();
        assert_eq!(node.syncs_needed(&[1, 2], GAP_MIN), Some(3));
        assert_eq!(node.syncs_needed(&[1], GAP_MIN), None);
        node.members.pop();
        assert_eq!(node.syncs_needed(&[1], GAP_MIN), Some(3));
    }

    #[test]
    fn syncs_before_a_lost_link_do_not_count() {
        let mut node = Node::with_two_peers();
        for _ in 0..10 {
            node.sync(&[1, 2], GAP_MIN);
            node.sync(&[1, 2], GAP_MIN);
            node.syncs.handle_link_lost(id(2));
        }
        assert_eq!(node.epochs.obsolete_below(), 0);
    }
}
