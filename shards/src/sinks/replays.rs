// SPDX-License-Identifier: Apache-2.0
//! Recognises the retained messages that a bridge's remote sends again for a new subscription. Sinks have had them.

use std::hash::BuildHasher;

use corqtt_codec::MessageRef;
use foldhash::HashMap;
use foldhash::quality::RandomState;

/// For one bridge. A topic beyond these gives a row at each replay.
const TOPICS_MAX: usize = 1 << 18;

#[derive(Debug, Default)]
pub(crate) struct Replays {
    /// By client id and the hash of a topic.
    bridges: HashMap<Box<str>, HashMap<u64, Last>>,
    hasher: RandomState,
}

/// Hashes of payloads. Before 5.0, a remote sets RETAIN only on a replay, so any message may be the retained one.
#[derive(Debug, Default)]
struct Last {
    any: u64,
    retained: u64,
    is_replay_due: bool,
}

impl Replays {
    pub(crate) fn expect(&mut self, bridge: &str) {
        let topics = self.bridges.get_mut(bridge).into_iter().flatten();
        topics.for_each(|(_, last)| last.is_replay_due = true);
    }

    /// Notes a bridge's message. Only a topic's first after [`Self::expect`] can be a replay, so a reading may well repeat.
    pub(crate) fn record_and_check_replay(
        &mut self,
        bridge: &str,
        message: &MessageRef<'_>,
    ) -> bool {
        let topic = self.hasher.hash_one(message.topic.as_str());
        let payload = self.hasher.hash_one(message.payload.bytes);
        let topics = match self.bridges.get_mut(bridge) {
            Some(topics) => topics,
            None => self.bridges.entry(bridge.into()).or_default(),
        };
        if topics.len() >= TOPICS_MAX && !topics.contains_key(&topic) {
            return false;
        }
        let last = topics.entry(topic).or_default();
        let is_replay = std::mem::take(&mut last.is_replay_due)
            && message.retain
            && [last.any, last.retained].contains(&payload);
        last.any = payload;
        if message.retain {
            last.retained = payload;
        }
        is_replay
    }
}
