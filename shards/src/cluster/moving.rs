// SPDX-License-Identifier: Apache-2.0
//! The sessions of this shard that are moving to or from another node.

use std::collections::BTreeMap;

use corqtt_port::handover::{Carried, Filter, Reply};

use crate::slot::SessionSlot;

/// The hand-overs that a shard takes part in.
#[derive(Debug, Default)]
pub(crate) struct HandOvers {
    /// By slot of the session.
    pub(super) moving: BTreeMap<SessionSlot, Moving>,
    /// By ticket: what is replied after so many answers of the store, other shards and the tables.
    pub(super) replies: BTreeMap<u64, (usize, Reply)>,
}

/// A session that is frozen, or the shadow of one.
#[derive(Debug, Default)]
pub(super) struct Moving {
    pub(super) began: u64,
    /// (sequence number, index) of what its plain subscriptions have taken since, ascending.
    pub(super) taken: Vec<(u64, u64)>,
    /// Of a shadow: all subscriptions of the session.
    pub(super) filters: Vec<Filter>,
}

impl Moving {
    /// Whether a message is the new holder's.
    pub(super) fn is_from(&self, cut: u64, carried: &Carried) -> bool {
        let found = self
            .taken
            .binary_search_by_key(&carried.seq, |(seq, _)| *seq);
        found.is_ok_and(|at| self.taken[at].1 >= cut)
    }
}

impl HandOvers {
    /// Nothing of that session expires or goes to other members now.
    pub(crate) fn is_moving(&self, session: SessionSlot) -> bool {
        self.moving.contains_key(&session)
    }

    /// A plain subscription has queued a message that was matched at that index.
    pub(crate) fn note_queued(&mut self, session: SessionSlot, seq: u64, index: u64) {
        if let Some(moving) = self.moving.get_mut(&session) {
            moving.taken.push((seq, index));
        }
    }

    /// The session has a connection again, or is over.
    pub(crate) fn forget(&mut self, session: SessionSlot) {
        self.moving.remove(&session);
    }
}
