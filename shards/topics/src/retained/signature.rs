// SPDX-License-Identifier: Apache-2.0
//! A topic's levels in one word, by which a scan rules out most topics without reading them.
//!
//! A signature is a Bloom filter of each level with its depth, and of the number of levels. A filter's signature leaves out
//! what its wildcards leave open, so every matching topic has all of its bits.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::hash::scatter;

/// With five levels, about one topic in 200 has the bits of a level that it lacks.
const BITS_PER_LEVEL: u32 = 5;
/// Further levels are left out, since they would set nearly all bits.
const LEVELS_MAX: usize = 16;

#[derive(Clone, Copy, Debug)]
pub(super) struct Signature(u64);

impl Signature {
    /// The signature of a topic, or of a filter without `$share/GROUP/`.
    pub(super) fn of(subject: &str) -> Self {
        let mut levels = subject.as_bytes().split(|byte| *byte == b'/');
        let mut word = 0;
        for depth in 0..LEVELS_MAX as u64 {
            match levels.next() {
                None => return Self(word | bits(scatter(depth))),
                Some(b"#") => break,
                Some(b"+") => {}
                Some(level) => word |= bits(xxh3_64_with_seed(level, depth)),
            }
        }
        Self(word)
    }

    /// False if the topic with this signature cannot match the filter.
    pub(super) const fn may_match(self, filter: Self) -> bool {
        self.0 & filter.0 == filter.0
    }
}

fn bits(hash: u64) -> u64 {
    (0..BITS_PER_LEVEL).fold(0, |word, bit| word | 1 << (hash >> (6 * bit) & 63))
}
