// SPDX-License-Identifier: Apache-2.0
//! The ids of the messages that a sink has written, as ranges.
//!
//! A highest number for each origin would not do: messages can overtake each other, and the late one would be lost. Forgetting
//! a range can only let a late repeat through.
//!
//! Format 1 is the byte 1, and then the list of [`Range`]s in postcard.

use corqtt_shards::sinks::Id;
use serde::{Deserialize, Serialize};

const FORMAT: u8 = 1;
/// Ranges beyond these are forgotten, unless they are recent. Each commit writes them all.
const RANGES_KEPT: usize = 512;
/// A crash repeats the messages of less than a second, which are far fewer batches than this.
const RECENT_BATCHES: u64 = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Range {
    origin: u64,
    first: u64,
    last: u64,
    /// The last batch that has extended it.
    batch: u64,
}

/// Sorted by origin and first number. Ranges of one origin neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress(Vec<Range>);

impl Progress {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let ranges: Vec<Range> = postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?;
        let is_sorted = ranges.is_sorted_by_key(|range| (range.origin, range.first));
        is_sorted.then_some(Self(ranges))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(&self.0, vec![FORMAT])
            .expect("writing to a vector cannot fail")
    }

    pub(crate) fn contains(&self, Id { origin, number }: Id) -> bool {
        let at = (self.0).partition_point(|range| (range.origin, range.first) <= (origin, number));
        self.0[..at]
            .last()
            .is_some_and(|range| range.origin == origin && range.last >= number)
    }

    /// Returns false if the id was there before.
    pub(crate) fn insert(&mut self, Id { origin, number }: Id, batch: u64) -> bool {
        let ranges = &mut self.0;
        let at = ranges.partition_point(|range| (range.origin, range.first) <= (origin, number));
        let before = at.checked_sub(1).filter(|at| ranges[*at].origin == origin);
        if before.is_some_and(|before| ranges[before].last >= number) {
            return false;
        }
        let mut joined = Range {
            origin,
            first: number,
            last: number,
            batch,
        };
        if ranges
            .get(at)
            .is_some_and(|next| next.origin == origin && next.first - 1 == number)
        {
            joined.last = ranges.remove(at).last;
        }
        match before.map(|before| &mut ranges[before]) {
            Some(before) if before.last + 1 == number => {
                (before.last, before.batch) = (joined.last, batch);
            }
            _ => ranges.insert(at, joined),
        }
        true
    }

    /// Forgets the oldest ranges; first those of origins that have a later one.
    pub(crate) fn prune(&mut self, batch: u64) {
        let ranges = &mut self.0;
        let excess = ranges.len().saturating_sub(RANGES_KEPT);
        let is_last = |at: usize| {
            ranges
                .get(at + 1)
                .is_none_or(|next| next.origin != ranges[at].origin)
        };
        let mut old: Vec<_> = (0..ranges.len())
            .filter(|at| excess > 0 && batch.saturating_sub(ranges[*at].batch) > RECENT_BATCHES)
            .collect();
        old.sort_by_key(|at| (is_last(*at), ranges[*at].batch));
        old.truncate(excess);
        old.sort_unstable();
        let mut indices = 0..;
        ranges.retain(|_| {
            indices
                .next()
                .is_none_or(|at| old.binary_search(&at).is_err())
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn format_1_stays_as_it_is() {
        let bytes = [1, 1, 0x81, 1, 2, 3, 9];
        let mut progress = Progress::default();
        for number in [3, 2] {
            assert!(progress.insert(
                Id {
                    origin: 129,
                    number
                },
                9
            ));
        }
        assert_eq!(progress.encode(), bytes);
        assert_eq!(Progress::decode(&bytes), Some(progress));
        assert_eq!(Progress::decode(&[2, 0]), None);
    }

    #[test]
    fn ids_in_any_order_are_new_exactly_once() {
        let (mut progress, mut model) = (Progress::default(), BTreeSet::new());
        for step in 0..5000_u64 {
            let drawn = xxh3_64(&step.to_le_bytes());
            let id = Id {
                origin: drawn % 3,
                number: (drawn >> 8) % 100 + [0, u64::MAX - 99][drawn as usize % 3 % 2],
            };
            assert_eq!(progress.contains(id), model.contains(&id));
            assert_eq!(progress.insert(id, 1), model.insert(id));
        }
        assert_eq!(progress.0.len(), 3);
    }

    #[test]
    fn many_gaps_cost_neither_a_recent_id_nor_a_quiet_origin() {
        let (mut progress, quiet) = (
            Progress::default(),
            Id {
                origin: 1,
                number: 1,
            },
        );
        let id = |batch: u64, at: u64| Id {
            origin: 2,
            number: 100 * batch + 2 * at,
        };
        progress.insert(quiet, 0);
        for batch in 1..=1000 {
            assert!((0..2).all(|at| progress.insert(id(batch, at), batch)));
            progress.prune(batch);
        }
        assert_eq!(progress.0.len(), RANGES_KEPT);
        assert!(!progress.insert(quiet, 1001) && !progress.insert(id(900, 0), 1001));
    }
}
