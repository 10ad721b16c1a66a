// SPDX-License-Identifier: Apache-2.0
//! The keys of an ordered group, hashed into buckets, and the member that each bucket belongs to.

use corqtt_topics::{Publisher, Strategy, scatter};
use serde::{Deserialize, Serialize};

pub(crate) const BUCKET_BITS: u32 = 12;
const BUCKETS: usize = 1 << BUCKET_BITS;
/// Stands for the bucket of a job whose key is not known. Such a job is alone in its group.
pub(crate) const ANY_BUCKET: u16 = BUCKETS as u16;
const WORDS: usize = BUCKETS / u64::BITS as usize;
const UNKNOWN: u32 = u32::MAX;

/// Whether the messages of one key go to one member, in order.
#[inline]
pub(crate) const fn is_ordered(strategy: Strategy) -> bool {
    matches!(
        strategy,
        Strategy::Sticky | Strategy::HashClient | Strategy::HashTopic
    )
}

/// Whether several buckets share a member's window.
#[inline]
pub(crate) const fn has_keys(strategy: Strategy) -> bool {
    matches!(strategy, Strategy::HashClient | Strategy::HashTopic)
}

/// The bucket of a message. Only the low bits of `publisher` count, so a bucket can stand in for that hash.
pub(crate) fn bucket_of(strategy: Strategy, topic: &str, publisher: u64) -> u16 {
    let key = match strategy {
        Strategy::HashClient => publisher,
        Strategy::HashTopic => Publisher::hash(topic),
        _ => 0,
    };
    (key % BUCKETS as u64) as u16
}

/// As [`bucket_of`], for a job with the `recorded` bucket of its publisher.
pub(crate) fn known_bucket(strategy: Strategy, topic: &str, recorded: Option<u16>) -> u16 {
    match (strategy, recorded) {
        (Strategy::HashClient, None) => ANY_BUCKET,
        _ => bucket_of(strategy, topic, recorded.unwrap_or(0).into()),
    }
}

#[derive(Debug)]
pub(crate) struct BucketSet([u64; WORDS + 1]);

impl BucketSet {
    pub(crate) const EMPTY: Self = Self([0; WORDS + 1]);

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    #[inline]
    pub(crate) const fn contains(&self, bucket: u16) -> bool {
        self.0[bucket as usize / 64 % (WORDS + 1)] >> (bucket % 64) & 1 == 1
    }

    #[inline]
    pub(crate) const fn insert(&mut self, bucket: u16) {
        self.0[bucket as usize / 64 % (WORDS + 1)] |= 1 << (bucket % 64);
    }
}

/// A connected member of an ordered group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidate {
    /// [`Publisher::hash`] of its client id.
    pub(crate) id: u64,
    /// When it began to take messages (calendar time).
    pub(crate) since_ms: u64,
}

impl Candidate {
    /// A bucket belongs to the candidate with the highest rank, so a change of members moves only the buckets that it must.
    pub(crate) const fn rank(self, strategy: Strategy, bucket: u16) -> (u64, u64) {
        match strategy {
            Strategy::Sticky => (!self.since_ms, self.id),
            _ => (scatter(self.id ^ scatter(bucket as u64)), self.id),
        }
    }
}

/// The owners of the buckets among some candidates.
#[derive(Debug, Default)]
pub(crate) struct Owners {
    candidates: Vec<Candidate>,
    /// By bucket: an index into `candidates`.
    owners: Vec<u32>,
}

impl Owners {
    pub(crate) fn set_candidates(&mut self, candidates: Vec<Candidate>) {
        if self.candidates != candidates {
            *self = Self {
                candidates,
                ..Self::default()
            };
        }
    }

    /// The index of the bucket's owner among the candidates.
    pub(crate) fn owner(&mut self, strategy: Strategy, bucket: u16) -> Option<usize> {
        self.owners.resize(BUCKETS, UNKNOWN);
        let owner = &mut self.owners[usize::from(bucket) % BUCKETS];
        if *owner == UNKNOWN {
            let candidates = (0..).zip(&self.candidates);
            (*owner, _) = candidates.max_by_key(|(_, each)| each.rank(strategy, bucket))?;
        }
        Some(*owner as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owners(strategy: Strategy, members: u64) -> Vec<usize> {
        let candidate = |number: u64| Candidate {
            id: Publisher::hash(&format!("worker-{number}")),
            since_ms: number,
        };
        let mut owners = Owners::default();
        owners.set_candidates((0..members).map(candidate).collect());
        let owner = |bucket| owners.owner(strategy, bucket).expect("a member");
        (0..BUCKETS as u16).map(owner).collect()
    }

    #[test]
    fn a_new_member_takes_its_share_and_nothing_else_moves() {
        let [before, after] = [3, 4].map(|members| owners(Strategy::HashTopic, members));
        let moved = Vec::from_iter(before.iter().zip(&after).filter(|(old, new)| old != new));
        assert!(moved.iter().all(|(_, new)| **new == 3));
        assert!((900..1150).contains(&moved.len()), "{}", moved.len());
    }

    #[test]
    fn a_sticky_group_stays_with_its_first_member() {
        assert!(owners(Strategy::Sticky, 5).iter().all(|owner| *owner == 0));
    }
}
