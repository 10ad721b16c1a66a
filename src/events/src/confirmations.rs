// SPDX-License-Identifier: Apache-2.0
//! Delays the Kafka bridge's confirmation of a shard's batch while the sequencer holds one of its entries.

use std::collections::BTreeMap;

/// A shard and the number of one of its batches.
pub(super) type BatchId = (usize, u64);

#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// By shard: the last batch that was confirmed, and the last that is awaited.
    awaited: BTreeMap<usize, (u64, u64)>,
    /// The number of held entries of each batch that has any.
    held: BTreeMap<BatchId, usize>,
}

impl Confirmations {
    pub(super) fn expect(&mut self, (shard, number): BatchId) {
        self.awaited.entry(shard).or_default().1 = number;
    }

    pub(super) fn hold(&mut self, batch: BatchId) {
        *self.held.entry(batch).or_default() += 1;
    }

    pub(super) fn release(&mut self, batch: BatchId) {
        match self.held.get_mut(&batch) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.held.remove(&batch)),
        }
    }

    /// For each shard that has got further, the batch up to which no entry is held.
    pub(super) fn take_due(&mut self) -> impl Iterator<Item = BatchId> {
        self.awaited
            .iter_mut()
            .filter_map(|(&shard, (confirmed, awaited))| {
                let first_held = self.held.range((shard, 0)..(shard + 1, 0)).next();
                let upto = first_held.map_or(*awaited, |((_, number), _)| number - 1);
                (upto > std::mem::replace(confirmed, upto)).then_some((shard, upto))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_held_entry_delays_the_later_batches_of_its_shard_only() {
        let mut all = Confirmations::default();
        for batch in [(0, 1), (0, 2), (0, 3), (1, 7)] {
            all.expect(batch);
        }
        all.hold((0, 2));
        all.hold((0, 2));
        assert!(all.take_due().eq([(0, 1), (1, 7)]));
        all.release((0, 2));
        assert_eq!(all.take_due().count(), 0);
        all.release((0, 2));
        assert!(all.take_due().eq([(0, 3)]));
    }
}
