// SPDX-License-Identifier: Apache-2.0
//! Finds the messages that the queues from other nodes have in common.

use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::num::NonZeroUsize;

use corqtt_codec::{Message, MessageId};
use lru::LruCache;

/// A digest takes about a tenth of this part of the memory for pages.
const MEMORY_BYTES_PER_DIGEST: usize = 1 << 10;
/// The same message arrives with slightly different expiry times, because each page converts them between two clocks.
const EXPIRY_STEP_MS: u64 = 250;

#[derive(Debug)]
pub(crate) struct Arrivals {
    /// By digest: the id under which a recent message came first. Messages move without ids.
    first_ids: LruCache<[u64; 2], MessageId>,
    /// Its secret keys keep a publisher from making two messages with the same digest.
    hasher: RandomState,
}

impl Arrivals {
    pub(crate) fn new(page_memory_bytes: usize) -> Self {
        let digests = NonZeroUsize::new(page_memory_bytes / MEMORY_BYTES_PER_DIGEST);
        Self {
            first_ids: LruCache::sparse(digests.unwrap_or(NonZeroUsize::MIN)),
            hasher: RandomState::new(),
        }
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

    /// Frees the digests' memory.
    pub(crate) fn clear(&mut self) {
        if !self.first_ids.is_empty() {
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
}
