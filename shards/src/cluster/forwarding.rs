// SPDX-License-Identifier: Apache-2.0
//! The forwarding records of sessions that have moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use corqtt_port::handover::Tenure;

use crate::slot::SessionSlot;

/// Client id and [`Tenure::until`].
type Key = (Arc<str>, u64);

/// The tenures of a shard's clients.
#[derive(Debug, Default)]
pub(crate) struct ForwardingRecords {
    /// Each with the slot that stands in for its session in the partition, if it has filters.
    pub(super) all: BTreeMap<Key, (Tenure, Option<SessionSlot>)>,
    pub(super) stand_ins: BTreeMap<SessionSlot, Key>,
    /// The highest `until` among them; 0: there is none.
    pub(crate) until: u64,
    /// Peers whose messages from below an index have outlived the tenures: (raft id, that index).
    pub(crate) wound_up: Vec<(u64, u64)>,
}

impl ForwardingRecords {
    /// What was matched below this index is not for that client's session here.
    pub(super) fn since(&self, client_id: &Arc<str>) -> u64 {
        let mut own = self
            .all
            .range((client_id.clone(), 0)..=(client_id.clone(), u64::MAX));
        own.next_back().map_or(0, |((_, until), _)| *until)
    }

    pub(crate) fn is_stand_in(&self, slot: SessionSlot) -> bool {
        self.stand_ins.contains_key(&slot)
    }
}
