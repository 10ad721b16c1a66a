// SPDX-License-Identifier: Apache-2.0
//! Finds the retained changes that cross while the bridge is connected: one arrives while the other is not acknowledged yet.

use std::collections::HashMap;

use super::flow::Position;

const TOPICS_MAX: usize = 1 << 16;

/// The retained changes of one direction that may be unacknowledged.
#[derive(Debug, Default)]
pub(super) struct OpenChanges {
    /// By the hash of the local topic: the place in the flow, and the hash of the payload.
    topics: HashMap<u64, (u64, u64)>,
    /// Where the flow ended at the last round.
    round_end: u64,
}

impl OpenChanges {
    /// Notes the change that `flow` gets next.
    pub(super) fn add(&mut self, topic: u64, payload: u64, flow: Position) {
        if self.topics.len() < TOPICS_MAX || self.topics.contains_key(&topic) {
            self.topics.insert(topic, (flow.next, payload));
        }
    }

    /// The payload of the topic's unacknowledged change.
    pub(super) fn get(&self, topic: u64, flow: Position) -> Option<u64> {
        let (place, payload) = self.topics.get(&topic)?;
        (*place >= flow.oldest).then_some(*payload)
    }

    /// The topics and their payloads, as of the last round.
    pub(super) fn all(&self) -> impl Iterator<Item = (u64, u64)> {
        (self.topics.iter()).map(|(topic, (_, payload))| (*topic, *payload))
    }

    /// Forgets what is acknowledged. Returns whether any message of the flow has waited since the round before.
    pub(super) fn end_round(&mut self, flow: Position) -> bool {
        self.topics.retain(|_, (place, _)| *place >= flow.oldest);
        flow.oldest < std::mem::replace(&mut self.round_end, flow.next)
    }
}
