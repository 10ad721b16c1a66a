// SPDX-License-Identifier: Apache-2.0
//! Reuses the allocations of small messages that were copied for the store or an outbox, and acknowledged soon after.
//!
//! Thousands of such messages are allocated and then freed at a time, which is more than the allocator's per-thread cache
//! holds.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use corqtt_codec::{Message, MessageRef};

use crate::held::{SPARE_BYTES_MAX, SPARE_MAX};

thread_local! {
    static SPARE: RefCell<Vec<Arc<Message>>> = const { RefCell::new(Vec::new()) };
}

/// As `Arc::new(message.to_message())`, in the memory of a [recycled](recycle) message if there is one.
#[must_use]
pub fn share(message: &MessageRef<'_>) -> Arc<Message> {
    let Some(mut shared) = SPARE.with_borrow_mut(Vec::pop) else {
        return Arc::new(message.to_message());
    };
    let spare = Arc::make_mut(&mut shared);
    let payload = refill(std::mem::take(&mut spare.payload), message.payload.bytes);
    *spare = Message {
        topic: message.topic.as_str().into(),
        qos: message.qos,
        retain: message.retain,
        properties: message.properties.into(),
        expires_at_ms: message.expires_at_ms,
        payload: payload.unwrap_or_else(|| message.payload.to_bytes()),
    };
    shared
}

/// Copies `bytes` into `buffer`, if nobody else has the buffer. Only a buffer of the same length is reused: a message may be
/// held for long, and only its length is counted as memory.
fn refill(buffer: Bytes, bytes: &[u8]) -> Option<Bytes> {
    let mut buffer = buffer.try_into_mut().ok()?;
    if (buffer.len(), buffer.capacity()) != (bytes.len(), bytes.len()) {
        return None;
    }
    buffer.copy_from_slice(bytes);
    Some(buffer.freeze())
}

/// Drops a message, and keeps its memory for [`share`] if it is small, nobody else has it, and the pool has room.
pub fn recycle(message: Arc<Message>) {
    if Arc::strong_count(&message) == 1 && message.size() <= SPARE_BYTES_MAX {
        SPARE.with_borrow_mut(|spare| {
            if spare.len() < SPARE_MAX {
                spare.push(message);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use corqtt_codec::Payload;

    use super::*;

    fn shared(payload: &[u8]) -> Arc<Message> {
        let placeholder = Message::placeholder();
        let payload = Payload::borrowed(payload);
        share(&MessageRef {
            payload,
            ..placeholder.as_ref()
        })
    }

    #[test]
    fn a_recycled_message_takes_the_next_one() {
        let first = shared(b"one");
        let addresses = (Arc::as_ptr(&first), first.payload.as_ptr());
        recycle(first);
        let second = shared(b"two");
        assert_eq!((Arc::as_ptr(&second), second.payload.as_ptr()), addresses);
        assert_eq!(second.payload, "two");
        recycle(second);
        assert_eq!(shared(b"three").payload, "three");
    }

    #[test]
    fn what_somebody_else_has_is_not_overwritten() {
        let message = shared(b"one");
        recycle(message.clone());
        assert_eq!(shared(b"two").payload, "two");
        let payload = message.payload.clone();
        recycle(message);
        assert_eq!(shared(b"six").payload, "six");
        assert_eq!(payload, "one");
    }
}
