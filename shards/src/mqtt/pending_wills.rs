// SPDX-License-Identifier: Apache-2.0
//! Wills that wait for the authority or for a commit.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use corqtt_port::ConnectionKey;
use corqtt_port::auth::Identity;
use corqtt_port::claims::Said;
use corqtt_session::Will;

use crate::mqtt::wills_in_transit::WillsInTransit;
use crate::slot::ConnectionSlot;

/// A shard's wills between their sessions and their subscribers.
#[derive(Debug, Default)]
pub(crate) struct Wills {
    /// For auth, with their clients; at most one per session.
    pub(super) waiting: HashMap<u32, (Identity, Will)>,
    pub(super) next: u32,
    /// Whose wait for a commit, in its order, and the index at which each was matched.
    pub(super) unkept: VecDeque<(Arc<str>, u64)>,
    /// By client, for those of both that are rows.
    pub(super) withheld: BTreeMap<Arc<str>, Withheld>,
    /// By client: the index of one that is committed, and whose row waits for a later one.
    pub(super) kept: BTreeMap<Arc<str>, u64>,
    pub(super) in_transit: WillsInTransit,
}

/// What the cluster hears of a client's wills when none of them is on its way any more.
#[derive(Debug, Default)]
pub(super) struct Withheld {
    pub(super) on_their_way: usize,
    pub(super) words: Vec<Said>,
}

impl Wills {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The lowest index at which one was matched whose row this shard has not given up.
    pub(crate) fn floor(&self) -> Option<u64> {
        let unkept = self.unkept.front().map(|(_, index)| index);
        self.kept.values().chain(unkept).min().copied()
    }

    /// What stands for a will in a question. No connection has this slot.
    pub(super) const fn key(number: u32) -> ConnectionKey {
        ConnectionSlot::NONE.key(number)
    }

    pub(crate) fn is_key(key: ConnectionKey) -> bool {
        ConnectionSlot::of(key) == ConnectionSlot::NONE
    }
}
