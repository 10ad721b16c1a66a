// SPDX-License-Identifier: Apache-2.0
//! Spares a link the large payloads that many moving queues have in common.
//!
//! The old holder gives each large payload of a page a digest. The new holder remembers the latest ones, and names them when it
//! asks for a page. The old holder leaves those out, and so keeps no state.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use corqtt_port::locks::lock;
use corqtt_port::paging::MovingPage;
use tokio::time::Instant;

/// The sizes of the payloads that get a digest. Hashing a larger one would hold up Raft.
const PAYLOAD_BYTES: RangeInclusive<usize> = 64 << 10..=16 << 20;
/// The new holder remembers this much, and forgets a payload that no page has had for `REMEMBERED_FOR`.
const RECENT_BYTES_MAX: usize = 32 << 20;
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

pub(crate) type Digest = [u8; 16];
/// The digests of a page's large payloads, each with the position of its message.
pub(super) type Digests = Vec<(usize, Digest)>;

#[derive(Debug, Default)]
pub(super) struct Payloads {
    /// Its secret keys keep a publisher from making two payloads with the same digest.
    hasher: RandomState,
    /// The least recently used first.
    recent: Mutex<VecDeque<Recent>>,
}

#[derive(Debug)]
struct Recent {
    digest: Digest,
    payload: Bytes,
    used_at: Instant,
}

/// The old holder.
impl Payloads {
    /// Empties the payloads that the new holder has named as `known`.
    pub(super) fn leave_out(&self, page: &mut MovingPage, known: &[Digest]) -> Digests {
        let mut digests = Digests::new();
        for (position, each) in page.messages.iter_mut().enumerate() {
            if let Some(message) = &mut each.message
                && PAYLOAD_BYTES.contains(&message.payload.len())
            {
                let digest = self.digest(&message.payload);
                digests.push((position, digest));
                if known.contains(&digest) {
                    Arc::make_mut(message).payload = Bytes::new();
                }
            }
        }
        digests
    }

    fn digest(&self, payload: &[u8]) -> Digest {
        let mut hasher = self.hasher.build_hasher();
        hasher.write_usize(payload.len());
        hasher.write(payload);
        let first_half = hasher.finish();
        hasher.write_u8(0);
        ((u128::from(first_half) << 64) | u128::from(hasher.finish())).to_le_bytes()
    }
}

/// The new holder.
impl Payloads {
    /// The payloads to name in a question. The caller holds them until the answer, since other pages may displace them here.
    pub(super) fn known(&self) -> BTreeMap<Digest, Bytes> {
        let recent = lock(&self.recent);
        let known = recent
            .iter()
            .map(|each| (each.digest, each.payload.clone()));
        known.collect()
    }

    /// Puts back what the old holder has left out, and remembers the page's large payloads. `None`: the digests do not fit.
    pub(super) fn put_back(
        &self,
        page: &mut MovingPage,
        digests: &[(usize, Digest)],
        known: &BTreeMap<Digest, Bytes>,
    ) -> Option<()> {
        for &(position, digest) in digests {
            let message = page.messages.get_mut(position)?.message.as_mut()?;
            if message.payload.is_empty() {
                Arc::make_mut(message).payload = known.get(&digest)?.clone();
            }
            self.remember(digest, message.payload.clone());
        }
        Some(())
    }

    fn remember(&self, digest: Digest, payload: Bytes) {
        let mut recent = lock(&self.recent);
        recent.retain(|each| each.digest != digest);
        recent.push_back(Recent {
            digest,
            payload,
            used_at: Instant::now(),
        });
        let mut bytes: usize = recent.iter().map(|each| each.payload.len()).sum();
        while let Some(oldest) = recent.pop_front_if(|_| bytes > RECENT_BYTES_MAX) {
            bytes -= oldest.payload.len();
        }
    }

    pub(super) fn forget_old(&self) {
        lock(&self.recent).retain(|each| each.used_at.elapsed() < REMEMBERED_FOR);
    }
}

#[cfg(test)]
mod tests {
    use corqtt_codec::{Message, QoS};
    use corqtt_port::handover::{Delivery, TransferredMessage};

    use super::*;

    const LARGE_BYTES: usize = *PAYLOAD_BYTES.start();

    /// A page whose payloads are given as (filler, size).
    fn page(payloads: &[(u8, usize)]) -> MovingPage {
        let queued = |(seq, &(filler, bytes)): (u64, &(u8, usize))| TransferredMessage {
            seq,
            message: Some(Arc::new(Message {
                payload: vec![filler; bytes].into(),
                ..Message::placeholder()
            })),
            delivery: Delivery {
                qos: QoS::AtLeastOnce,
                retain: false,
                ids: None,
                group: None,
            },
            packet_id: None,
            is_released: false,
        };
        MovingPage::new(9, true, (1..).zip(payloads).map(queued).collect())
    }

    /// Moves a page, checks that it arrives whole, and returns the sizes of its payloads on the way.
    fn sent(old: &Payloads, new: &Payloads, payloads: &[(u8, usize)]) -> Vec<usize> {
        let (mut moving, known) = (page(payloads), new.known());
        let digests = old.leave_out(&mut moving, &Vec::from_iter(known.keys().copied()));
        let messages = moving
            .messages
            .iter()
            .filter_map(|each| each.message.as_ref());
        let sizes = messages.map(|message| message.payload.len()).collect();
        assert_eq!(new.put_back(&mut moving, &digests, &known), Some(()));
        assert!(moving.messages == page(payloads).messages);
        sizes
    }

    #[test]
    fn only_a_large_payload_that_the_new_holder_has_is_left_out() {
        let (old, new) = (Payloads::default(), Payloads::default());
        assert_eq!(
            sent(&old, &new, &[(1, LARGE_BYTES), (1, 5)]),
            [LARGE_BYTES, 5]
        );
        let next = [(1, 0), (1, 5), (2, LARGE_BYTES), (1, LARGE_BYTES)];
        assert_eq!(sent(&old, &new, &next), [0, 5, LARGE_BYTES, 0]);
    }

    #[test]
    fn the_least_recently_used_payload_makes_room() {
        let new = Payloads::default();
        let half = Bytes::from(vec![0; RECENT_BYTES_MAX / 2]);
        for number in [1, 2, 1, 3] {
            new.remember([number; 16], half.clone());
        }
        assert!(new.known().into_keys().eq([[1; 16], [3; 16]]));
    }

    #[test]
    fn a_payload_that_is_neither_sent_nor_known_is_an_error() {
        let (new, digests) = (Payloads::default(), [(0, [1; 16])]);
        assert_eq!(
            new.put_back(&mut page(&[(0, 0)]), &digests, &new.known()),
            None
        );
    }
}
