// SPDX-License-Identifier: Apache-2.0
//! The fault of `--broken-link`: two nodes lose each other, and no healing ends that. The scenario's invariants must hold, and
//! its cluster must settle, all the same.
//!
//! The link may lose only one direction, and may flap before it stays broken. From five nodes on, two links may break.

use corqtt_port::doubles::Dice;

use super::network::Network;

/// From the break of a link until both ends have relayed it. If only one direction is lost, one end notices 3 s after the other.
pub(super) const RELAYED_WITHIN_MS: u64 = 9_000;
/// A link first breaks within this time after the cluster is founded.
const BREAKS_WITHIN_MS: u64 = 3_000;
const FLAPS: [u64; 4] = [0, 0, 1, 2];
/// A flapping link is down, and then up, for at most this long: long enough to be relayed, and to become direct again.
const FLAP_MS_MAX: u64 = 12_000;
/// With this many nodes, the ends of two broken links have a relay left even when a node is lost.
const NODES_FOR_TWO: usize = 5;

#[derive(Debug)]
struct Change {
    at_ms: u64,
    from: usize,
    to: usize,
    is_one_way: bool,
    is_broken: bool,
}

/// The changes that have yet to happen.
#[derive(Debug, Default)]
pub(super) struct BrokenLinks(Vec<Change>);

impl BrokenLinks {
    pub(super) fn draw(mut dice: Dice, nodes: usize, now_ms: u64) -> Self {
        let count = 1 + dice.roll() % 2 * u64::from(nodes >= NODES_FOR_TWO);
        let mut changes = Vec::new();
        for _ in 0..count {
            let from = dice.roll() as usize % nodes;
            let to = (from + 1 + dice.roll() as usize % (nodes - 1)) % nodes;
            let is_one_way = dice.roll().is_multiple_of(3);
            let mut at_ms = now_ms + dice.roll() % BREAKS_WITHIN_MS;
            for change in 0..=2 * FLAPS[dice.roll() as usize % FLAPS.len()] {
                changes.push(Change {
                    at_ms,
                    from,
                    to,
                    is_one_way,
                    is_broken: change.is_multiple_of(2),
                });
                at_ms += dice.roll() % FLAP_MS_MAX;
            }
        }
        Self(changes)
    }

    /// Makes the changes that are due.
    pub(super) fn turn(&mut self, network: &mut Network, now_ms: u64) {
        for change in self.0.extract_if(.., |change| change.at_ms <= now_ms) {
            log::info!("{change:?}");
            network.set_broken(change.from, change.to, change.is_broken);
            if !change.is_one_way {
                network.set_broken(change.to, change.from, change.is_broken);
            }
        }
    }

    /// Ends the flapping, which leaves the links broken.
    pub(super) fn finish(&mut self, network: &mut Network) {
        self.turn(network, u64::MAX);
    }

    /// Mends the links for good.
    pub(super) fn mend(&mut self, network: &mut Network) {
        self.0.clear();
        network.mend_broken();
    }
}
