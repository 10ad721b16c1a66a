// SPDX-License-Identifier: Apache-2.0
//! The stored ranges of ended sessions, whose messages are still being passed on.

use std::collections::BTreeMap;

use corqtt_codec::MessageId;
use corqtt_port::paging::{StoredRange, Successor};

#[derive(Clone, Debug)]
pub(crate) struct EndedQueue {
    /// What is left. Only its sequence numbers are kept up to date.
    pub(crate) range: StoredRange,
    pub(crate) successor: Option<Successor>,
}

#[derive(Debug, Default)]
pub(crate) struct EndedQueues(BTreeMap<MessageId, EndedQueue>);

impl EndedQueues {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, id: MessageId) -> Option<&EndedQueue> {
        self.0.get(&id)
    }

    pub(crate) fn insert(&mut self, id: MessageId, queue: EndedQueue) {
        self.0.insert(id, queue);
    }

    pub(crate) fn remove(&mut self, id: MessageId) -> Option<EndedQueue> {
        self.0.remove(&id)
    }
}
