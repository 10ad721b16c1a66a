// SPDX-License-Identifier: Apache-2.0
//! Recognises the retained messages that a bridge's remote sends again for a new subscription. Sinks have had them.

use std::hash::BuildHasher;

use corqtt_codec::MessageRef;
use foldhash::HashMap;
use foldhash::quality::RandomState;

/// For one bridge. A topic beyond these gives a row at each replay.
const TOPICS_MAX: usize = 1 << 18;

#[derive(Debug, Default)]
pub(super) struct Replays {
    /// By client id and the hash of a topic: the hash of its last payload, and whether a replay is due.
    bridges: HashMap<Box<str>, HashMap<u64, (u64, bool)>>,
    hasher: RandomState,
}

impl Replays {
    pub(super) fn expect(&mut self, bridge: &str) {
        let topics = self.bridges.get_mut(bridge).into_iter().flatten();
        topics.for_each(|(_, (_, is_due))| *is_due = true);
    }

    /// Notes a bridge's message. Only a topic's first after [`Self::expect`] can be a replay, so a reading may well repeat.
    pub(super) fn note(&mut self, bridge: &str, message: &MessageRef<'_>) -> bool {
        let topic = self.hasher.hash_one(message.topic.as_str());
        let payload = self.hasher.hash_one(message.payload.bytes);
        let topics = match self.bridges.get_mut(bridge) {
            Some(topics) => topics,
            None => self.bridges.entry(bridge.into()).or_default(),
        };
        (topics.len() < TOPICS_MAX || topics.contains_key(&topic))
            && topics.insert(topic, (payload, false)) == Some((payload, true))
            && message.retain
    }
}
