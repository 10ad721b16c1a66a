// SPDX-License-Identifier: Apache-2.0
//! What a flow remembers of the topics that its target does not take.

use std::collections::HashMap;
use std::time::Duration;

use corqtt_codec::Message;
use corqtt_platform::backoff::Backoff;
use xxhash_rust::xxh3::xxh3_64;

/// How long the messages of a topic at which the target keeps closing are set aside untried.
const HOLD_OFF: Backoff = Backoff {
    min: Duration::from_secs(30),
    max: Duration::from_secs(600),
};
const FORBIDDEN_MAX: usize = 4096;

fn key(message: &Message) -> u64 {
    xxh3_64(message.topic.as_bytes())
}

/// By topic, the smallest message that was tried since the target last accepted one. The flow's window bounds it.
#[derive(Debug, Default)]
pub(super) struct Tried(HashMap<u64, usize>);

impl Tried {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn record_size(&mut self, message: &Message) {
        let bytes = self.0.entry(key(message)).or_insert(usize::MAX);
        *bytes = message.size().min(*bytes);
    }

    /// Whether the message has a new topic, or is smaller than those of its topic.
    pub(super) fn differs(&self, message: &Message) -> bool {
        self.0
            .get(&key(message))
            .is_none_or(|bytes| message.size() < *bytes)
    }
}

/// The topics of which a message was set aside, and none like it accepted since.
#[derive(Debug, Default)]
pub(super) struct Forbidden(HashMap<u64, Record>);

#[derive(Debug, Default)]
struct Record {
    bytes: usize,
    closes: u32,
    held_until_ms: u64,
}

impl Forbidden {
    pub(super) fn has(&self, message: &Message) -> bool {
        self.find(message).is_some()
    }

    pub(super) fn causes_close(&self, message: &Message) -> bool {
        self.find(message).is_some_and(|record| record.closes > 0)
    }

    pub(super) fn is_held(&self, message: &Message, now_ms: u64) -> bool {
        self.find(message)
            .is_some_and(|record| now_ms < record.held_until_ms)
    }

    pub(super) fn note_refusal(&mut self, message: &Message) {
        self.record(message);
    }

    /// One such message may be at fault by its content, so the hold-off begins with the second.
    pub(super) fn note_close(&mut self, message: &Message, now_ms: u64) {
        let record = self.record(message);
        if let Some(earlier) = record.closes.checked_sub(1) {
            record.held_until_ms = now_ms + HOLD_OFF.pause(earlier).as_millis() as u64;
        }
        record.closes = record.closes.saturating_add(1);
    }

    pub(super) fn note_acceptance(&mut self, message: &Message) {
        if self.has(message) {
            self.0.remove(&key(message));
        }
    }

    /// A much smaller message is not alike, since the size may have been the cause.
    fn find(&self, message: &Message) -> Option<&Record> {
        if self.0.is_empty() {
            return None;
        }
        self.0
            .get(&key(message))
            .filter(|record| 2 * message.size() >= record.bytes)
    }

    fn record(&mut self, message: &Message) -> &mut Record {
        if self.0.len() >= FORBIDDEN_MAX {
            self.0.clear();
        }
        let record = self.0.entry(key(message)).or_default();
        record.bytes = message.size();
        record
    }
}
