// SPDX-License-Identifier: Apache-2.0
//! Counts the messages that a sink selects, but gets no copy of.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use corqtt_port::locks::lock;

use super::queue_topic;

/// Since the node has started.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Omitted {
    /// Empty messages that clear a retained one.
    pub clearing: u64,
    /// Retained messages that a bridge's remote has sent again.
    pub replayed: u64,
}

/// By the topic of a sink's copies. All shards of a node share it, and only retained messages take its lock.
#[derive(Debug, Default)]
pub struct Omissions(Mutex<BTreeMap<Arc<str>, Omitted>>);

impl Omissions {
    pub(crate) fn count(&self, topics: impl IntoIterator<Item = Arc<str>>, is_replay: bool) {
        let mut all = lock(&self.0);
        for topic in topics {
            let omitted = all.entry(topic).or_default();
            omitted.clearing += u64::from(!is_replay);
            omitted.replayed += u64::from(is_replay);
        }
    }

    /// `None`: the session with this client id is no sink's, or nothing was omitted.
    pub fn of(&self, client_id: &str) -> Option<Omitted> {
        lock(&self.0).get(&*queue_topic(client_id)?).copied()
    }
}
