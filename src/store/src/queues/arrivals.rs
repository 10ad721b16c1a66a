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

/// A queue after a commit in which it took messages from another node. With a size of 0, any queue that is gone.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arrival {
    pub(super) queue_id: u64,
    /// With each body in full, although it may be shared.
    pub(super) bytes: u64,
    /// The size of those of the commit's messages that had arrived before.
    pub(super) repeated_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sizes {
    /// The messages that came first with this queue, and all entries.
    new_bytes: u64,
    repeated_bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Arrivals {
    /// By queue id, until the queue is gone.
    queues: HashMap<u64, Sizes, foldhash::fast::RandomState>,
    total: Sizes,
    /// The repeated messages, each counted once. They outlast the queue with which they came first.
    shared_bytes: u64,
    /// By digest: the id under which a recent message came first, and whether it has come again. Messages move without ids.
    first_ids: LruCache<[u64; 2], (MessageId, bool)>,
    /// Its secret keys keep a publisher from making two messages with the same digest.
    hasher: RandomState,
}

impl Arrivals {
    pub(crate) fn new(page_memory_bytes: usize) -> Self {
        let digests = NonZeroUsize::new(page_memory_bytes / MEMORY_BYTES_PER_DIGEST);
        Self {
            queues: HashMap::default(),
            total: Sizes::default(),
            shared_bytes: 0,
            first_ids: LruCache::sparse(digests.unwrap_or(NonZeroUsize::MIN)),
            hasher: RandomState::new(),
        }
    }

    /// An estimate of what the queues that are still there have brought. A shared message counts twice at most.
    pub(crate) const fn bytes(&self) -> u64 {
        self.total.new_bytes + self.shared_bytes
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
        let (first, is_shared) = self.first_ids.get_or_insert_mut(digest, || (id, false));
        if *first != id && !std::mem::replace(is_shared, true) {
            self.shared_bytes += message.size() as u64;
        }
        *first
    }

    pub(crate) fn committed(&mut self, arrivals: &[Arrival]) {
        for arrival in arrivals {
            let before = self.queues.remove(&arrival.queue_id).unwrap_or_default();
            self.total.new_bytes -= before.new_bytes;
            self.total.repeated_bytes -= before.repeated_bytes;
            if arrival.bytes > 0 {
                let repeated_bytes = before.repeated_bytes + arrival.repeated_bytes;
                let new_bytes = arrival.bytes.saturating_sub(repeated_bytes);
                self.total.new_bytes += new_bytes;
                self.total.repeated_bytes += repeated_bytes;
                // the queues that shared these messages before may all be gone
                self.shared_bytes = self.shared_bytes.max(repeated_bytes);
                let sizes = Sizes {
                    new_bytes,
                    repeated_bytes,
                };
                self.queues.insert(arrival.queue_id, sizes);
            }
        }
        self.shared_bytes = self.shared_bytes.min(self.total.repeated_bytes);
        if self.queues.is_empty() && !self.first_ids.is_empty() {
            self.first_ids = LruCache::sparse(self.first_ids.cap());
        }
    }
}

impl Arrival {
    pub(super) fn gone(queue_id: u64) -> Self {
        Self {
            queue_id,
            ..Self::default()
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
    fn shared_messages_count_until_their_last_queue_is_gone() {
        let message = Message {
            payload: vec![0; 999].into(),
            ..Message::placeholder()
        };
        let mut arrivals = Arrivals::new(1 << 20);
        for queue_id in 1..=100 {
            let is_repeated = arrivals.first_id(id(queue_id), &message) != id(queue_id);
            arrivals.committed(&[Arrival {
                queue_id,
                bytes: 1010,
                repeated_bytes: 1000 * u64::from(is_repeated),
            }]);
        }
        assert_eq!(arrivals.bytes(), 2 * 1000 + 100 * 10);
        arrivals.committed(&Vec::from_iter((0..100).map(Arrival::gone)));
        assert_eq!(arrivals.bytes(), 1010);
        arrivals.committed(&[Arrival::gone(100)]);
        assert_eq!(arrivals.bytes(), 0);
    }
}
