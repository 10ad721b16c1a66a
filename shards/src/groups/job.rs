// SPDX-License-Identifier: Apache-2.0
//! What a group knows of a job beside its message, and the one encoding of that.
//!
//! Every release stores and moves a queue entry's subscription identifiers unchanged, so a record is encoded as such words:
//!
//! | Word | Format 1, of release 0.6.0 | Format 2, of release 0.7.0 | Format 3 |
//! |---|---|---|---|
//! | 1 | The time of arrival | The same | The same |
//! | 2 | The bucket in 12 bits, and above it the declines; left out if 0 | The same, always present | The same |
//! | 3 | | The flags, and 2 in the highest 8 bits | The same, so that release 0.7.0 reads the words that it knows; the refusal in bits 8 to 15 |
//! | 4 | | The ticket | The same |
//! | 5 | | The attempts in the low 16 bits; left out if 0 | The same |
//! | 6 and 7 | | The time of the first attempt, which is no longer read | 0, or left out |
//! | 8 | | | The time of the first decline; left out if 0 |
//!
//! In a member's copy the record follows the subscription's identifier, and is told from it by its first word, which is larger
//! than any identifier.

use corqtt_session::{Now, Peeked};
use serde::{Deserialize, Serialize, Serializer};
use smallvec::SmallVec;

use super::buckets::BUCKET_BITS;
use crate::config::GroupSettings;

/// A job that has come back this often is a *suspect*, and is given out alone.
const SUSPECT_ATTEMPTS: u16 = GroupSettings::ATTEMPTS_MIN - 1;
const VERSION: u32 = 2;
const VERSION_SHIFT: u32 = 24;
const LACKS_BUCKET: u32 = 1;
const IS_COPY: u32 = 2;
const REFUSAL_SHIFT: u32 = 8;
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
    /// In a group that keeps no order: the calendar time since which no connected member may get the job. Otherwise 0.
    pub(crate) declined_secs: u32,
    /// How often a member's connection has ended while it held the job.
    pub(crate) attempts: u16,
    /// The reason code with which a member has refused the job; 0 if none has.
    pub(crate) refusal: u8,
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
        self.attempts > 0 || self.declined_secs > 0 || old.contains(&self.arrived_secs)
    }

    /// For a job that has left its member.
    pub(crate) const fn without_loan(mut self) -> Self {
        (self.ticket, self.is_copy) = (0, false);
        self
    }

    /// Whether the job is given out alone.
    #[inline]
    pub(crate) const fn is_suspect(self) -> bool {
        self.attempts >= SUSPECT_ATTEMPTS
    }

    /// Whether the job has come back after it was given out alone.
    #[inline]
    pub(crate) const fn has_failed_alone(self) -> bool {
        self.attempts > SUSPECT_ATTEMPTS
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
            declined_secs: word(7),
            attempts: word(4) as u16,
            refusal: (word(2) >> REFUSAL_SHIFT) as u8,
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
        let flags = (u32::from(self.bucket.is_none()) * LACKS_BUCKET)
            | (u32::from(self.is_copy) * IS_COPY)
            | (u32::from(self.refusal) << REFUSAL_SHIFT);
        let (attempts, declined) = (u32::from(self.attempts), self.declined_secs);
        let (time, version) = (self.arrived_secs.max(NO_TIME), VERSION << VERSION_SHIFT);
        let words = [
            time,
            key,
            version | flags,
            self.ticket,
            attempts,
            0,
            0,
            declined,
        ];
        let len = match (key, flags | self.ticket, attempts, declined) {
            (_, _, _, 1..) => 8,
            (_, _, 1.., _) => 5,
            (_, 1.., ..) => 4,
            (1.., ..) => 2,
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
    fn all_formats_keep_their_words() {
        let record = |bucket, declines, attempts, ticket| JobRecord {
            arrived_secs: SECS,
            bucket,
            declines,
            declined_secs: 0,
            attempts,
            refusal: 0,
            ticket,
            is_copy: ticket > 0,
        };
        let declined = JobRecord {
            declined_secs: SECS + 1,
            ..record(Some(0), 0, 0, 0)
        };
        let refused = JobRecord {
            refusal: 0x83,
            ..record(Some(0), 0, 0, 0)
        };
        for (job, words) in [
            (record(Some(0), 0, 0, 0), &[SECS][..]),
            (record(Some(4095), 63, 0, 0), &[SECS, 0x3_ffff]),
            (record(Some(7), 0, 0, 9), &[SECS, 7, 0x0200_0002, 9]),
            (record(None, 0, 19, 0), &[SECS, 0, 0x0200_0001, 0, 19]),
            (declined, &[SECS, 0, 0x0200_0000, 0, 0, 0, 0, SECS + 1]),
            (refused, &[SECS, 0, 0x0200_8300, 0]),
        ] {
            assert_eq!(*job.words(), *words);
            assert_eq!(JobRecord::of_entry(words), job);
        }
        let format_2 = [SECS, 0, 0x0200_0001, 0, 0x1_0013, 0x1a3, 0x185c_5000];
        assert_eq!(JobRecord::of_entry(&format_2), record(None, 0, 19, 0));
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
