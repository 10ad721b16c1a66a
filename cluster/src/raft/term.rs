// SPDX-License-Identifier: Apache-2.0
//! Raft's term, which begins with the time of its election.
//!
//! Nodes that are restored from disk images have forgotten their latest terms. A plain counter would give those numbers out
//! again, and two different entries would then have the same id.

use corqtt_port::kernel::wall_ms;
use openraft::vote::RaftTerm;
use serde::{Deserialize, Serialize};

/// The low bits count elections. The others are calendar time (ms), or 0 in the terms of releases up to 0.7.0.
const COUNT_BITS: u32 = 20;
/// A clock that is behind the last term adds up to this much to its time (ms), so that a repeat is unlikely even then.
const STEP_MAX_MS: u64 = 1000;

#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[serde(transparent)]
pub(crate) struct Term(pub(crate) u64);

impl Term {
    /// The elections up to this term, won or not.
    pub(super) const fn elections(self) -> u64 {
        self.0 % (1 << COUNT_BITS)
    }

    fn next_at(self, now_ms: u64) -> Self {
        let last_ms = self.0 >> COUNT_BITS;
        let at_ms = match now_ms > last_ms {
            true => now_ms,
            false => last_ms + 1 + now_ms % STEP_MAX_MS,
        };
        Self((at_ms << COUNT_BITS) + self.elections() + 1)
    }
}

impl RaftTerm for Term {
    fn next(&self) -> Self {
        self.next_at(wall_ms())
    }

    fn as_u64(&self) -> Option<u64> {
        Some(self.0)
    }
}

/// openraft's tests make terms from numbers.
#[cfg(test)]
impl From<u64> for Term {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn a_restored_node_elects_above_all_terms_that_it_has_forgotten() {
        let image = Term(7).next_at(NOW_MS);
        let forgotten = (1..50).fold(image, |term, second| term.next_at(NOW_MS + 1000 * second));
        let restored = image.next_at(NOW_MS + 60_000);
        assert!(restored > forgotten);
        assert_eq!([image, restored].map(Term::elections), [8, 9]);
    }

    #[test]
    fn terms_rise_and_differ_although_the_clock_is_behind() {
        let image = Term(7).next_at(NOW_MS);
        let [forgotten, restored] = [5_000, 5_001].map(|now_ms| image.next_at(now_ms));
        assert!(forgotten > image && restored > image);
        assert_ne!(forgotten, restored);
    }
}
