// SPDX-License-Identifier: Apache-2.0
//! Messages that sessions hold, and how much memory that takes.
//!
//! A message is held once however many sessions of a shard have it in their queues or in flight; each of them adds an
//! entry. What is held is counted per thread, since all sessions of a shard live on its thread: so nothing has to be
//! handed in where a message goes, and nothing is looked through to know the sum.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;

use compact_str::CompactString;
use corqtt_codec::{Message, MessageRef, Payload, QoS, TopicName};

use crate::SHARED_PAYLOAD_BYTES_MIN;

/// What a session spends on a message beside the message itself (bytes).
pub(crate) const ENTRY_BYTES: usize = 64;
/// What a message takes beside its topic, properties and payload (bytes).
const MESSAGE_BYTES: usize = 128;

thread_local! {
    static BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Bytes of memory that the sessions of this thread hold in their queues, in flight, for packet ids, as wills and as topic
/// aliases, and what else is [`Counted`]. Payloads that are shared by counting are not among them: their buffers may be held
/// elsewhere too.
#[must_use]
pub fn held_bytes() -> usize {
    BYTES.get()
}

/// Bytes that are counted ([`held_bytes`]) as long as this lives, on the thread where it was made and has to stay.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Counted {
    bytes: usize,
    stays: PhantomData<Rc<()>>,
}

impl Counted {
    pub(crate) const NOTHING: Self = Self {
        bytes: 0,
        stays: PhantomData,
    };

    /// So many more.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        BYTES.set(BYTES.get() + bytes);
        Self {
            bytes,
            stays: PhantomData,
        }
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Clone for Counted {
    fn clone(&self) -> Self {
        Self::new(self.bytes)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        BYTES.set(BYTES.get() - self.bytes);
    }
}

/// A session's hold on a message.
#[derive(Debug)]
pub struct Held(Rc<Stored>);

/// A message, with buffers that serve one after the other.
#[derive(Debug, Default)]
struct Stored {
    /// Others have it too: then it is this one, and the fields up to `retain` mean nothing.
    shared: Option<Arc<Message>>,
    topic: CompactString,
    /// Properties, and behind them the payload.
    rest: Vec<u8>,
    properties_bytes: usize,
    expires_at_ms: Option<u64>,
    qos: QoS,
    retain: bool,
    /// As counted.
    bytes: usize,
}

/// So many messages that nobody holds any more wait for the next ones, each with buffers of at most so many bytes.
/// Messages come and go in the order of their acknowledgements, which allocators serve slowly; and the last one given back
/// is the next one used, so that it is in the cache.
pub(crate) const SPARE_MAX: usize = 2048;
pub(crate) const SPARE_BYTES_MAX: usize = 512;

thread_local! {
    static SPARE: RefCell<Vec<Rc<Stored>>> = const { RefCell::new(Vec::new()) };
}

impl Held {
    /// Copies a message, but for a payload that is shared by counting.
    pub(crate) fn new(message: &MessageRef<'_>) -> Self {
        if message.payload.bytes.len() >= SHARED_PAYLOAD_BYTES_MIN {
            return Self::shared(Arc::new(message.to_message()));
        }
        Self::fill(message.size(), |stored| {
            stored.topic.clear();
            stored.topic.push_str(message.topic.as_str());
            stored.rest.clear();
            stored.rest.extend_from_slice(message.properties);
            stored.rest.extend_from_slice(message.payload.bytes);
            stored.properties_bytes = message.properties.len();
            stored.expires_at_ms = message.expires_at_ms;
            stored.qos = message.qos;
            stored.retain = message.retain;
        })
    }

    /// Holds a message that others have too.
    #[must_use]
    pub fn shared(message: Arc<Message>) -> Self {
        let payload_bytes = message.payload.len();
        let counted_apart = if payload_bytes >= SHARED_PAYLOAD_BYTES_MIN {
            payload_bytes
        } else {
            0
        };
        Self::fill(message.size() - counted_apart, |stored| {
            stored.shared = Some(message);
        })
    }

    fn fill(size: usize, fill: impl FnOnce(&mut Stored)) -> Self {
        let mut held = SPARE.with_borrow_mut(Vec::pop).unwrap_or_default();
        let stored = Rc::get_mut(&mut held).expect("nobody else has what is spare or new");
        fill(stored);
        // buffers may be larger than what they hold now
        stored.bytes = MESSAGE_BYTES + size.max(stored.rest.capacity());
        BYTES.set(BYTES.get() + stored.bytes + ENTRY_BYTES);
        Self(held)
    }

    /// The borrowed view.
    #[inline]
    #[must_use]
    pub fn as_ref(&self) -> MessageRef<'_> {
        let stored = &*self.0;
        if let Some(message) = &stored.shared {
            return Message::as_ref(message);
        }
        let (properties, payload) = stored.rest.split_at(stored.properties_bytes);
        MessageRef {
            topic: TopicName::trusted(&stored.topic),
            qos: stored.qos,
            retain: stored.retain,
            properties,
            expires_at_ms: stored.expires_at_ms,
            payload: Payload::borrowed(payload),
        }
    }

    /// The message for those who are no sessions.
    pub(crate) fn to_shared(&self) -> Arc<Message> {
        let shared = self.0.shared.clone();
        shared.unwrap_or_else(|| Arc::new(self.as_ref().to_message()))
    }
}

impl Clone for Held {
    fn clone(&self) -> Self {
        BYTES.set(BYTES.get() + ENTRY_BYTES);
        Self(self.0.clone())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        BYTES.set(BYTES.get() - ENTRY_BYTES);
        let Some(stored) = Rc::get_mut(&mut self.0) else {
            return;
        };
        BYTES.set(BYTES.get() - stored.bytes);
        stored.shared = None;
        if stored.topic.capacity() + stored.rest.capacity() <= SPARE_BYTES_MAX {
            // there is none any more while the thread ends
            _ = SPARE.try_with(|spare| {
                let mut spare = spare.borrow_mut();
                if spare.len() < SPARE_MAX {
                    spare.push(self.0.clone());
                }
            });
        }
    }
}

/// Subscription identifiers that go with a message: thousands of one client's filters may match it.
#[derive(Debug)]
pub(crate) struct HeldIds {
    ids: Box<[u32]>,
    stays: PhantomData<Rc<()>>,
}

impl HeldIds {
    pub(crate) fn new(ids: Box<[u32]>) -> Self {
        BYTES.set(BYTES.get() + size_of_val(&*ids));
        Self {
            ids,
            stays: PhantomData,
        }
    }

    pub(crate) const fn as_slice(&self) -> &[u32] {
        &self.ids
    }
}

impl Clone for HeldIds {
    fn clone(&self) -> Self {
        Self::new(self.ids.clone())
    }
}

impl Drop for HeldIds {
    fn drop(&mut self) {
        BYTES.set(BYTES.get() - size_of_val(&*self.ids));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(payload_bytes: usize) -> Message {
        MessageRef {
            topic: TopicName::trusted("topic"),
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: &[],
            expires_at_ms: None,
            payload: Payload::borrowed(&vec![b'x'; payload_bytes]),
        }
        .to_message()
    }

    #[test]
    fn a_message_is_counted_once_and_each_hold_on_it() {
        let before = held_bytes();
        let first = Held::new(&message(1000).as_ref());
        assert_eq!(held_bytes() - before, MESSAGE_BYTES + 1005 + ENTRY_BYTES);
        let others: Vec<_> = (0..9).map(|_| first.clone()).collect();
        drop(first);
        assert_eq!(
            held_bytes() - before,
            MESSAGE_BYTES + 1005 + 9 * ENTRY_BYTES
        );
        drop(others);
        assert_eq!(held_bytes(), before);
    }

    #[test]
    fn a_will_is_counted_until_it_is_published() {
        let before = held_bytes();
        let will = crate::Will::of(message(5000), 0, None);
        assert!(held_bytes() - before >= 5005);
        let copy = will.clone();
        assert!(held_bytes() - before >= 2 * 5005);
        drop(copy);
        let now = crate::Now {
            mono_ms: 0,
            wall_ms: 0,
        };
        drop(will.into_message(now));
        assert_eq!(held_bytes(), before);
    }

    #[test]
    fn a_payload_that_is_shared_by_counting_is_counted_where_it_was_made() {
        let before = held_bytes();
        let large = Held::shared(Arc::new(message(SHARED_PAYLOAD_BYTES_MIN)));
        assert_eq!(held_bytes() - before, MESSAGE_BYTES + 5 + ENTRY_BYTES);
        drop(large);
        assert_eq!(held_bytes(), before);
    }

    #[test]
    fn a_message_is_what_it_was_whatever_its_buffers_held_before() {
        let view = |message: &MessageRef<'_>| message.to_message();
        for payload_bytes in [400, 7, 0, SPARE_BYTES_MAX, SHARED_PAYLOAD_BYTES_MIN, 7] {
            let mut stored = message(payload_bytes);
            stored.topic = "t".repeat(payload_bytes % 50 + 1).into();
            stored.properties = vec![b'p'; payload_bytes % 9].into();
            stored.expires_at_ms = Some(payload_bytes as u64).filter(|at| at % 2 == 1);
            stored.retain = payload_bytes == 7;
            let held = Held::new(&stored.as_ref());
            assert_eq!(view(&held.as_ref()), stored);
            assert_eq!(*held.to_shared(), stored);
            let shared = Held::shared(Arc::new(stored.clone()));
            assert_eq!(view(&shared.as_ref()), stored);
        }
    }

    #[test]
    fn as_much_memory_stays_as_may() {
        let held = |_| Held::new(&message(100).as_ref());
        drop((0..SPARE_MAX + 100).map(held).collect::<Vec<_>>());
        drop(Held::new(&message(SPARE_BYTES_MAX + 1).as_ref()));
        SPARE.with_borrow(|spare| {
            // the last one took one of them and grew
            assert_eq!(spare.len(), SPARE_MAX - 1);
            assert!(
                spare
                    .iter()
                    .all(|stored| stored.rest.capacity() <= SPARE_BYTES_MAX)
            );
        });
    }
}
