// SPDX-License-Identifier: Apache-2.0
//! Keeps outdated copies of wills away from the shards, and out of the stores of dead nodes.

use corqtt_port::routes::{Batch, Item, Publish};

use super::state::Exchange;
use crate::core::Proposer;
use crate::entry::NodeId;

impl Exchange {
    /// From now on wills from peers are checked against this node's tables.
    pub(crate) fn set_tables(&self, tables: Proposer) {
        let _ = self.tables.set(tables);
    }

    /// Whether the client of the will with this id has connected again.
    pub(crate) fn is_superseded(&self, will_id: u64) -> bool {
        self.replica.superseded_wills().contains(will_id)
    }

    /// The newest timestamp that this node has issued or seen, so none of its retained wills is later.
    pub(crate) fn newest_stamp_ns(&self) -> u64 {
        self.replica.newest()
    }

    /// Makes this node's next timestamps later than a peer's [`Self::newest_stamp_ns`].
    pub(crate) fn pass_stamp(&self, stamp_ns: u64) {
        self.replica.saw(self.replica.stamp_at(stamp_ns));
    }

    /// Drops the superseded wills from a batch that goes into a dead node's store, where no shard checks them. Returns how
    /// many were dropped.
    pub(crate) fn drop_superseded_wills(&self, batch: &mut Batch) -> usize {
        let is_late = |item: &mut Item| matches!(item, Item::Publish(publish) if publish.will().is_some_and(|id| self.is_superseded(id)));
        batch.items.extract_if(.., is_late).count()
    }

    /// Withholds from plain subscribers the copies of wills that `peer` routed before a hand-over went on without that peer,
    /// if the wills will be sent again (see `machine/bypass.rs`). A withheld copy does not make the next copy count as a
    /// repeat.
    pub(crate) fn blank_fenced_wills(&self, peer: NodeId, batch: &mut Batch) {
        let copy_of = |item: &Item| match item {
            Item::Publish(publish) => fenceable(publish).map(|name| (name, publish.index)),
            Item::Interest(_) | Item::Retain { .. } => None,
        };
        let copies: Vec<(u64, u64)> = batch.items.iter().filter_map(copy_of).collect();
        let Some(tables) = self.tables.get().filter(|_| !copies.is_empty()) else {
            return;
        };
        let void = tables.with_tables(|tables| tables.fenced_copies(peer, &copies));
        for item in &mut batch.items {
            if let Item::Publish(publish) = item
                && fenceable(publish).is_some_and(|name| void.contains(&(name, publish.index)))
            {
                publish.blank();
            }
        }
    }
}

/// The will's id, if `publish` is a will with QoS 1 or 2 for plain subscribers. Only such copies can be withheld.
fn fenceable(publish: &Publish) -> Option<u64> {
    publish
        .will()
        .filter(|_| publish.plain && publish.index > 0)
}
