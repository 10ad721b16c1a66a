// SPDX-License-Identifier: Apache-2.0
//! The queues that came from other nodes since the start: how much they brought, and which messages they have in common.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::num::NonZeroUsize;

use corqtt_codec::{Message, MessageId};
use lru::LruCache;

/// A digest takes about a tenth of this part of the memory for pages.
const MEMORY_BYTES_PER_DIGEST: usize = 1 << 10;
/// The same message arrives with slightly different expiry times, because each page converts them between two clocks.
const EXPIRY_STEP_MS: u64 = 250;

/// A queue id with the size that the queue has after taking messages from another node, or with 0 if it is gone.
pub(crate) type Arrival = (u64, u64);

#[derive(Debug)]
pub(crate) struct Arrivals {
    /// By queue id, until the queue is gone. A message that several queues share counts for each.
    sizes: HashMap<u64, u64, foldhash::fast::RandomState>,
    bytes: u64,
    /// The id under which each recent message arrived first, by digest. Messages move without their ids.
    first_ids: LruCache<[u64; 2], MessageId>,
    /// Its secret keys keep a publisher from making two messages with the same digest.
    hasher: RandomState,
}

impl Arrivals {
    pub(crate) fn new(page_memory_bytes: usize) -> Self {
        let digests = NonZeroUsize::new(page_memory_bytes / MEMORY_BYTES_PER_DIGEST);
        Self {
            sizes: HashMap::default(),
            bytes: 0,
            first_ids: LruCache::sparse(digests.unwrap_or(NonZeroUsize::MIN)),
            hasher: RandomState::new(),
        }
    }

    /// What the queues that are still there have brought.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The id of an equal message that has arrived before, or else `id`. An id always stands for the same content, so it does
    /// not matter whether the store still has that message.
    pub(super) fn first_id(&mut self, id: MessageId, message: &Message) -> MessageId {
        let Message {
            topic,
            qos,
            retain,
            properties,
            expires_at_ms,
            payload,
        } = message;
        let expiry = expires_at_ms.map(|at_ms| at_ms / EXPIRY_STEP_MS);
        let mut hasher = self.hasher.build_hasher();
        (topic, qos.bits(), retain, properties, expiry, payload).hash(&mut hasher);
        let first_half = hasher.finish();
        hasher.write_u8(0);
        let digest = [first_half, hasher.finish()];
        *self.first_ids.get_or_insert(digest, || id)
    }

    pub(crate) fn committed(&mut self, arrivals: &[Arrival]) {
        for &(queue_id, bytes) in arrivals {
            let before = match bytes {
                0 => self.sizes.remove(&queue_id),
                _ => self.sizes.insert(queue_id, bytes),
            };
            self.bytes = self.bytes + bytes - before.unwrap_or(0);
        }
        if self.sizes.is_empty() && !self.first_ids.is_empty() {
            self.first_ids = LruCache::sparse(self.first_ids.cap());
        }
    }
}

#[cfg(test)]
mod tests {
    use corqtt_codec::QoS;

    use super::*;

    fn id(number: u64) -> MessageId {
        MessageId {
            number,
            ..MessageId::default()
        }
    }

    #[test]
    fn only_equal_messages_get_the_same_id() {
        let changes: [fn(&mut Message); 8] = [
            |_| {},
            |message| message.topic = "other".into(),
            |message| message.qos = QoS::AtLeastOnce,
            |message| message.retain = true,
            |message| message.properties = [1, 1].into(),
            |message| message.payload = vec![1, 1].into(),
            |message| message.expires_at_ms = Some(1000),
            |message| message.expires_at_ms = Some(2000),
        ];
        let mut arrivals = Arrivals::new(1 << 20);
        for round in 0..2 {
            for (number, change) in (0..).zip(changes) {
                let mut message = Message::placeholder();
                change(&mut message);
                let first = arrivals.first_id(id(100 * round + number), &message);
                assert_eq!(first, id(number));
            }
        }
    }

    #[test]
    fn a_queue_counts_with_its_last_size_until_it_is_gone() {
        let mut arrivals = Arrivals::new(0);
        arrivals.committed(&[(1, 10), (2, 200), (1, 30), (3, 0)]);
        assert_eq!(arrivals.bytes(), 230);
        arrivals.committed(&[(2, 0)]);
        assert_eq!(arrivals.bytes(), 30);
    }
}
