// SPDX-License-Identifier: Apache-2.0
//! What a group knows of a job beside its message, and the one encoding of that.
//!
//! Every release stores and moves a queue entry's subscription identifiers unchanged, so a record is encoded as such words:
//!
//! | Word | Format 1, of release 0.6.0 | Format 2 |
//! |---|---|---|
//! | 1 | The time of arrival | The same |
//! | 2 | The bucket in 12 bits, and above it the declines; left out if 0 | The same, always present |
//! | 3 | | The flags, and the version in the highest 8 bits |
//! | 4 | | The ticket |
//! | 5 to 7 | | The attempts; left out if there are none |
//!
//! In a member's copy the record follows the subscription's identifier, and is told from it by its first word, which is larger
//! than any identifier.

use corqtt_session::{Attempts, Now, Peeked};
use serde::{Deserialize, Serialize, Serializer};
use smallvec::SmallVec;

use super::buckets::BUCKET_BITS;

const VERSION: u32 = 2;
const VERSION_SHIFT: u32 = 24;
const LACKS_BUCKET: u32 = 1;
const IS_COPY: u32 = 2;
/// Stands for an unknown time of arrival.
const NO_TIME: u32 = Peeked::IDENTIFIER_MAX + 1;

/// A record's words, with room for a subscription identifier.
pub(crate) type Words = SmallVec<u32, 8>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Vec<u32>")]
pub(crate) struct JobRecord {
    /// The calendar time of its arrival in the group; 0 if that is unknown.
    pub(crate) arrived_secs: u32,
    /// In an ordered group: the bucket of its publisher, which only `hash-client` uses. A store that completes a move after a crash does not know it.
    pub(crate) bucket: Option<u16>,
    /// How many shards, or members of an ordered group, could not be sent the message.
    pub(crate) declines: u8,
    pub(crate) attempts: Attempts,
    /// With a member of an ordered group: what its shard knows the loan by. Otherwise 0.
    pub(crate) ticket: u32,
    /// With a member of an ordered group: the group's owner has the job too.
    pub(crate) is_copy: bool,
}

impl JobRecord {
    /// For a job that arrives now in a group that keeps no order.
    #[inline]
    pub(crate) fn new(now: Now) -> Self {
        Self {
            arrived_secs: (now.wall_ms / 1000) as u32,
            bucket: Some(0),
            ..Self::default()
        }
    }

    /// Whether a new record could not stand in for this one.
    #[inline]
    pub(crate) fn has_history(self, now: Now) -> bool {
        let old = 1..Self::new(now).arrived_secs.saturating_sub(1);
        !self.attempts.is_none() || old.contains(&self.arrived_secs)
    }

    /// Whether the job has come back after it was given out alone.
    #[inline]
    pub(crate) const fn has_failed_alone(self) -> bool {
        self.attempts.lacks_evidence() || self.attempts.has_evidence()
    }

    /// The record of a segment's entry.
    #[inline]
    pub(crate) fn of_entry(words: &[u32]) -> Self {
        let word = |at: usize| words.get(at).copied().unwrap_or(0);
        let format_1 = Self {
            arrived_secs: if word(0) == NO_TIME { 0 } else { word(0) },
            bucket: (!words.is_empty()).then(|| (word(1) % (1 << BUCKET_BITS)) as u16),
            declines: (word(1) >> BUCKET_BITS) as u8,
            ..Self::default()
        };
        if word(2) >> VERSION_SHIFT != VERSION {
            return format_1;
        }
        Self {
            bucket: format_1.bucket.filter(|_| word(2) & LACKS_BUCKET == 0),
            attempts: Attempts::from_words([4, 5, 6].map(word)),
            ticket: word(3),
            is_copy: word(2) & IS_COPY != 0,
            ..format_1
        }
    }

    /// The record of a member's copy; `None` if it has none, since the job did not have to wait.
    #[inline]
    pub(crate) fn of_copy(words: &[u32]) -> Option<Self> {
        let first = words.iter().position(|word| *word >= NO_TIME)?;
        Some(Self::of_entry(&words[first..]))
    }

    /// The shortest encoding, which is that of format 1 for most jobs.
    #[inline]
    pub(crate) fn words(self) -> Words {
        let key = u32::from(self.bucket.unwrap_or(0)) | u32::from(self.declines) << BUCKET_BITS;
        let flags =
            (u32::from(self.bucket.is_none()) * LACKS_BUCKET) | (u32::from(self.is_copy) * IS_COPY);
        let [count, high, low] = self.attempts.to_words();
        let (time, version) = (self.arrived_secs.max(NO_TIME), VERSION << VERSION_SHIFT);
        let words = [time, key, version | flags, self.ticket, count, high, low, 0];
        let len = match (key, flags | self.ticket, count) {
            (_, _, 1..) => 7,
            (_, 1.., _) => 4,
            (1.., _, _) => 2,
            _ => 1,
        };
        Words::from(&words[..len])
    }
}

impl From<Vec<u32>> for JobRecord {
    fn from(words: Vec<u32>) -> Self {
        Self::of_entry(&words)
    }
}

impl Serialize for JobRecord {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.words().as_slice().serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECS: u32 = 1_800_000_000;

    #[test]
    fn both_formats_keep_their_words() {
        let record = |bucket, declines, attempts, ticket| JobRecord {
            arrived_secs: SECS,
            bucket,
            declines,
            attempts: Attempts::from_words(attempts),
            ticket,
            is_copy: ticket > 0,
        };
        for (job, words) in [
            (record(Some(0), 0, [0; 3], 0), &[SECS][..]),
            (record(Some(4095), 63, [0; 3], 0), &[SECS, 0x3_ffff]),
            (record(Some(7), 0, [0; 3], 9), &[SECS, 7, 0x0200_0002, 9]),
            (
                record(None, 0, [19, 5, 6], 0),
                &[SECS, 0, 0x0200_0001, 0, 19, 5, 6],
            ),
        ] {
            assert_eq!(*job.words(), *words);
            assert_eq!(JobRecord::of_entry(words), job);
        }
        assert_eq!(JobRecord::of_entry(&[]), JobRecord::default());
    }

    #[test]
    fn a_record_is_told_from_a_subscription_identifier() {
        let job = JobRecord::default();
        let mut words = job.words();
        assert_eq!(JobRecord::of_copy(&words), Some(job));
        words.insert(0, Peeked::IDENTIFIER_MAX);
        assert_eq!(JobRecord::of_copy(&words), Some(job));
        assert_eq!(JobRecord::of_copy(&words[..1]), None);
    }
}
