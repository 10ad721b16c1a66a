// SPDX-License-Identifier: Apache-2.0
//! Recognises a QoS 2 PUBLISH that the remote repeats after its own PUBREL.
//!
//! `[MQTT-4.3.3-1]` forbids that, but mosquitto 2.0.11 does it after a restart, for each message without a PUBCOMP. Such a
//! repeat has DUP, and the packet id and content of a recent message. Only a remote that reuses packet ids soon could send a
//! new message that looks the same, so the first reuse switches the check off.

use std::collections::HashMap;

use corqtt_codec::{PacketId, Publish, QoS, TopicName};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A message is recent for this many further ones, well before packet ids that count up wrap around.
const RECENT_MESSAGES: u64 = 16_384;

/// The same for equal messages.
pub(super) fn fingerprint(topic: &str, payload: &[u8]) -> u64 {
    xxh3_64_with_seed(payload, xxh3_64(topic.as_bytes()))
}

/// The recent QoS 2 messages of one session at the remote.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    /// The hash of each message, and its number in `messages`.
    by_id: HashMap<PacketId, (u64, u64)>,
    messages: u64,
    reuses_ids: bool,
}

impl Repeats {
    /// Notes a PUBLISH, and returns whether it repeats a recent one.
    pub(super) fn record_and_check_repeat(&mut self, id: PacketId, publish: &Publish<'_>) -> bool {
        self.messages += 1;
        if publish.qos != QoS::ExactlyOnce || self.reuses_ids {
            return false;
        }
        let topic = publish.topic.map_or("", TopicName::as_str);
        let hash = fingerprint(topic, publish.payload);
        match self.by_id.insert(id, (hash, self.messages)) {
            Some((earlier, number)) if self.messages - number < RECENT_MESSAGES => {
                self.reuses_ids = !publish.dup || earlier != hash;
                !self.reuses_ids
            }
            _ => false,
        }
    }
}
