// SPDX-License-Identifier: Apache-2.0
//! A set of streams, small enough to be passed by value.

use std::fmt;
use std::ops::{BitAnd, BitAndAssign, BitOr, BitOrAssign, Not, Sub};

use crate::interest::ShardId;

/// A set of streams to shards and nodes, each numbered below [`Self::CAPACITY`].
///
/// It is two words rather than a `u128`, so that the compiler drops the work on the upper word for sets of local shards.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct StreamSet {
    /// Streams 0 to 63.
    low: u64,
    /// Streams 64 to 127.
    high: u64,
}

impl StreamSet {
    /// How many streams a shard may have.
    pub const CAPACITY: u8 = 128;
    /// No stream.
    pub const EMPTY: Self = Self::from_words(0, 0);
    /// Every stream.
    pub const ALL: Self = Self::from_words(u64::MAX, u64::MAX);

    /// The set of one stream.
    #[inline]
    #[must_use]
    pub const fn of(stream: ShardId) -> Self {
        debug_assert!(stream.0 < Self::CAPACITY);
        if stream.0 < 64 {
            Self::from_words(stream.bit(), 0)
        } else {
            Self::from_words(0, stream.bit())
        }
    }

    /// The set with a stream for each [`ShardId::bit`] in `bits`.
    #[inline]
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self::from_words(bits, 0)
    }

    /// The [`ShardId::bit`] of each stream below 64 in the set. The shards of this node all have numbers below 64.
    #[inline]
    #[must_use]
    pub const fn low_bits(self) -> u64 {
        self.low
    }

    /// The set that has the bits of `low` as streams 0 to 63, and the bits of `high` as streams 64 to 127.
    #[inline]
    #[must_use]
    pub const fn from_words(low: u64, high: u64) -> Self {
        Self { low, high }
    }

    #[inline]
    pub(crate) const fn high_bits(self) -> u64 {
        self.high
    }

    #[inline]
    #[must_use]
    pub const fn contains(self, stream: ShardId) -> bool {
        let word = if stream.0 < 64 { self.low } else { self.high };
        word & stream.bit() != 0
    }

    #[inline]
    pub const fn insert(&mut self, stream: ShardId) {
        *self.word_mut(stream) |= stream.bit();
    }

    /// Returns whether the stream was in the set.
    #[inline]
    pub const fn remove(&mut self, stream: ShardId) -> bool {
        let was_in = self.contains(stream);
        *self.word_mut(stream) &= !stream.bit();
        was_in
    }

    #[inline]
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.low | self.high == 0
    }

    #[inline]
    #[must_use]
    pub const fn len(self) -> usize {
        // the usual set is empty, and counting bits takes a dozen instructions on a generic x86-64
        if self.is_empty() {
            return 0;
        }
        (self.low.count_ones() + self.high.count_ones()) as usize
    }

    /// The streams in ascending order.
    #[inline]
    pub const fn iter(self) -> Streams {
        Streams(self)
    }

    #[inline]
    const fn word_mut(&mut self, stream: ShardId) -> &mut u64 {
        debug_assert!(stream.0 < Self::CAPACITY);
        if stream.0 < 64 {
            &mut self.low
        } else {
            &mut self.high
        }
    }
}

impl BitOr for StreamSet {
    type Output = Self;

    #[inline]
    fn bitor(self, other: Self) -> Self {
        Self::from_words(self.low | other.low, self.high | other.high)
    }
}

impl BitAnd for StreamSet {
    type Output = Self;

    #[inline]
    fn bitand(self, other: Self) -> Self {
        Self::from_words(self.low & other.low, self.high & other.high)
    }
}

impl Sub for StreamSet {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        Self::from_words(self.low & !other.low, self.high & !other.high)
    }
}

impl Not for StreamSet {
    type Output = Self;

    #[inline]
    fn not(self) -> Self {
        Self::ALL - self
    }
}

impl BitOrAssign for StreamSet {
    #[inline]
    fn bitor_assign(&mut self, other: Self) {
        *self = *self | other;
    }
}

impl BitAndAssign for StreamSet {
    #[inline]
    fn bitand_assign(&mut self, other: Self) {
        *self = *self & other;
    }
}

impl FromIterator<ShardId> for StreamSet {
    fn from_iter<T: IntoIterator<Item = ShardId>>(streams: T) -> Self {
        let streams = streams.into_iter();
        streams.fold(Self::EMPTY, |set, stream| set | Self::of(stream))
    }
}

impl IntoIterator for StreamSet {
    type Item = ShardId;
    type IntoIter = Streams;

    #[inline]
    fn into_iter(self) -> Streams {
        self.iter()
    }
}

impl fmt::Debug for StreamSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = self.iter().map(|stream| stream.0);
        f.debug_set().entries(numbers).finish()
    }
}

/// The streams of a [`StreamSet`] in ascending order.
#[derive(Clone, Debug)]
#[must_use]
pub struct Streams(StreamSet);

impl Iterator for Streams {
    type Item = ShardId;

    #[inline]
    fn next(&mut self) -> Option<ShardId> {
        let StreamSet { low, high } = self.0;
        if low != 0 {
            self.0.low = low & (low - 1);
            Some(ShardId(low.trailing_zeros() as u8))
        } else if high != 0 {
            self.0.high = high & (high - 1);
            Some(ShardId(64 + high.trailing_zeros() as u8))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::hash::mix;

    fn drawn(seed: u64) -> BTreeSet<ShardId> {
        let stream = |draw| ShardId(mix(seed << 8 | draw) as u8 % StreamSet::CAPACITY);
        (0..seed % 40).map(stream).collect()
    }

    #[test]
    fn a_stream_set_agrees_with_an_ordered_set() {
        for seed in 0..200 {
            let (a, b) = (drawn(seed), drawn(seed + 1013));
            let set = |streams: &BTreeSet<ShardId>| streams.iter().copied().collect::<StreamSet>();
            assert!(set(&a).iter().eq(a.iter().copied()));
            assert_eq!((set(&a).len(), set(&a).is_empty()), (a.len(), a.is_empty()));
            assert_eq!(set(&a) | set(&b), set(&(&a | &b)));
            assert_eq!(set(&a) & set(&b), set(&(&a & &b)));
            assert_eq!(set(&a) - set(&b), set(&(&a - &b)));
            let (mut model, mut changed) = (a.clone(), set(&a));
            for stream in (0..StreamSet::CAPACITY).map(ShardId) {
                assert_eq!((!set(&a)).contains(stream), !a.contains(&stream));
                if b.contains(&stream) {
                    model.insert(stream);
                    changed.insert(stream);
                } else {
                    assert_eq!(changed.remove(stream), model.remove(&stream));
                }
                assert_eq!(changed, set(&model));
            }
        }
    }

    #[test]
    fn bits_stand_for_the_streams_below_64() {
        let set: StreamSet = [0, 63, 64, 127].map(ShardId).into_iter().collect();
        assert_eq!(set.low_bits(), ShardId(0).bit() | ShardId(63).bit());
        assert_eq!(format!("{:?}", StreamSet::from_bits(0b101)), "{0, 2}");
    }
}
