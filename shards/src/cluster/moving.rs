// SPDX-License-Identifier: Apache-2.0
//! The sessions of this shard that are moving to or from another node.

use std::collections::BTreeMap;

use corqtt_port::handover::{Filter, Reply, TransferredMessage};

use crate::slot::SessionSlot;

/// The hand-overs that a shard takes part in.
#[derive(Debug, Default)]
pub(crate) struct HandOvers {
    moving: BTreeMap<SessionSlot, Moving>,
    /// By the ticket of the cluster thread's request: how many confirmations, such as the store's or another shard's, the
    /// reply still waits for, and the reply.
    replies: BTreeMap<u64, (usize, Reply)>,
}

/// A session that moves: the disconnected original on the old node, or its placeholder (*shadow*) on the new node.
#[derive(Debug, Default)]
struct Moving {
    began: u64,
    /// (sequence number, Raft index) of each message that the session's non-shared subscriptions have queued since it joined
    /// the hand-over, ascending.
    taken: Vec<(u64, u64)>,
    /// For a shadow: all subscriptions of the session.
    filters: Vec<Filter>,
}

impl Moving {
    /// Whether a message is in `taken` and was matched at or after the Raft index `cut`, and so belongs to the new holder.
    fn is_from(&self, cut: u64, message: &TransferredMessage) -> bool {
        let found = self
            .taken
            .binary_search_by_key(&message.seq, |(seq, _)| *seq);
        found.is_ok_and(|at| self.taken[at].1 >= cut)
    }
}

impl HandOvers {
    /// Whether the session is in a hand-over. It then neither expires nor starts to give messages to other group members.
    pub(crate) fn is_moving(&self, session: SessionSlot) -> bool {
        self.moving.contains_key(&session)
    }

    /// Records, for a session that moves, that a non-shared subscription has queued message `seq`, which was matched at the
    /// Raft index `index`.
    pub(crate) fn note_queued(&mut self, session: SessionSlot, seq: u64, index: u64) {
        if let Some(moving) = self.moving.get_mut(&session) {
            moving.taken.push((seq, index));
        }
    }

    /// Ends the session's part in a hand-over.
    pub(crate) fn forget(&mut self, session: SessionSlot) {
        self.moving.remove(&session);
    }

    /// Adds a session to the hand-over that began at the Raft index `began`. `filters` are the session's subscriptions on
    /// the new node, and empty on the old node.
    pub(super) fn begin(&mut self, session: SessionSlot, began: u64, filters: Vec<Filter>) {
        self.moving.insert(
            session,
            Moving {
                began,
                taken: Vec::new(),
                filters,
            },
        );
    }

    pub(super) fn takes_part(&self, session: SessionSlot, began: u64) -> bool {
        self.moving
            .get(&session)
            .is_some_and(|moving| moving.began == began)
    }

    pub(super) fn take_filters(&mut self, session: SessionSlot) -> Vec<Filter> {
        std::mem::take(&mut self.moving.entry(session).or_default().filters)
    }

    /// Whether a message that a non-shared subscription queued during the hand-over was matched at or after the Raft index
    /// `cut`, and so belongs to the new holder.
    pub(super) fn is_from(
        &self,
        session: SessionSlot,
        cut: u64,
        message: &TransferredMessage,
    ) -> bool {
        self.moving[&session].is_from(cut, message)
    }

    /// Holds a reply until [`HandOvers::confirm`] has been called `confirmations` times.
    pub(super) fn defer_reply(&mut self, ticket: u64, confirmations: usize, reply: Reply) {
        self.replies.insert(ticket, (confirmations, reply));
    }

    /// Counts a confirmation, and returns the reply after its last one.
    pub(super) fn confirm(&mut self, ticket: u64) -> Option<Reply> {
        let (left, _) = self.replies.get_mut(&ticket)?;
        *left -= 1;
        if *left > 0 {
            return None;
        }
        self.replies.remove(&ticket).map(|(_, reply)| reply)
    }

    pub(crate) fn assert_invariants(&self) {
        assert!(self.replies.values().all(|(left, _)| *left > 0));
    }
}
