// SPDX-License-Identifier: Apache-2.0
//! The sessions of this shard that are moving to or from another node.

use std::collections::BTreeMap;
use std::sync::Arc;

use corqtt_codec::MessageId;
use corqtt_port::handover::{Filter, Reply, TransferredMessage};
use corqtt_port::paging::StoredRange;

use crate::slot::SessionSlot;

/// The hand-overs that a shard takes part in.
#[derive(Debug, Default)]
pub(crate) struct HandOvers {
    moving: BTreeMap<SessionSlot, Moving>,
    /// By the ticket of the cluster thread's request: how many confirmations, such as the store's or another shard's, the
    /// reply still waits for, and the reply.
    replies: BTreeMap<u64, (usize, Reply)>,
    /// By client id and the hand-over's first Raft index: the stored queue with the pages that have arrived.
    incoming: BTreeMap<(Arc<str>, u64), (MessageId, StoredRange)>,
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
    /// The end of the stored range when the session was copied; 0 if it had none.
    copied_upto: u64,
    /// The stored range is known to be committed up to this sequence number.
    committed_upto: u64,
}

impl HandOvers {
    /// Whether the session is in a hand-over. It then neither expires nor starts to give messages to other group members.
    pub(crate) fn is_moving(&self, session: SessionSlot) -> bool {
        self.moving.contains_key(&session)
    }

    /// Whether the session is a shadow with subscriptions.
    pub(crate) fn is_shadow(&self, session: SessionSlot) -> bool {
        let moving = self.moving.get(&session);
        moving.is_some_and(|moving| !moving.filters.is_empty())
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
    pub(crate) fn begin(&mut self, session: SessionSlot, began: u64, filters: Vec<Filter>) {
        self.moving.insert(
            session,
            Moving {
                began,
                filters,
                ..Moving::default()
            },
        );
    }

    pub(crate) fn takes_part(&self, session: SessionSlot, began: u64) -> bool {
        self.moving
            .get(&session)
            .is_some_and(|moving| moving.began == began)
    }

    pub(crate) fn take_filters(&mut self, session: SessionSlot) -> Vec<Filter> {
        std::mem::take(&mut self.moving.entry(session).or_default().filters)
    }

    /// Whether a message that a non-shared subscription queued during the hand-over was matched at or after the Raft index
    /// `cut`, and so belongs to the new holder.
    pub(crate) fn is_from(
        &self,
        session: SessionSlot,
        cut: u64,
        message: &TransferredMessage,
    ) -> bool {
        let taken = &self.moving[&session].taken;
        let found = taken.binary_search_by_key(&message.seq, |(seq, _)| *seq);
        found.is_ok_and(|at| taken[at].1 >= cut)
    }

    /// A page above `after` is asked for, of a range that ends at `last`. Returns where the page may end, and whether that much
    /// is committed. The cut is not proposed yet, so every message so far belongs to the old holder.
    pub(crate) fn read_before_cut(
        &mut self,
        session: SessionSlot,
        after: u64,
        last: u64,
    ) -> (u64, bool) {
        let moving = self.moving.entry(session).or_default();
        moving.taken.clear();
        if after < moving.committed_upto {
            (moving.committed_upto, true)
        } else {
            (last, false)
        }
    }

    pub(crate) fn note_committed(&mut self, session: SessionSlot, upto: u64) {
        self.moving.entry(session).or_default().committed_upto = upto;
    }

    pub(crate) fn note_copied(&mut self, session: SessionSlot, upto: u64) {
        self.moving.entry(session).or_default().copied_upto = upto;
    }

    pub(crate) fn copied_upto(&self, session: SessionSlot) -> u64 {
        self.moving[&session].copied_upto
    }

    /// The pages that have arrived in a hand-over. `new` names their queue if there are none yet.
    pub(crate) fn incoming(
        &mut self,
        client_id: Arc<str>,
        began: u64,
        new: MessageId,
    ) -> &mut (MessageId, StoredRange) {
        let incoming = self.incoming.entry((client_id, began));
        incoming.or_insert_with(|| (new, StoredRange::default()))
    }

    pub(crate) fn take_incoming(
        &mut self,
        client_id: Arc<str>,
        began: u64,
    ) -> Option<(MessageId, StoredRange)> {
        self.incoming.remove(&(client_id, began))
    }

    /// Holds a reply until [`HandOvers::confirm`] has been called `confirmations` times.
    pub(crate) fn defer_reply(&mut self, ticket: u64, confirmations: usize, reply: Reply) {
        self.replies.insert(ticket, (confirmations, reply));
    }

    /// Counts a confirmation, and returns the reply after its last one.
    pub(crate) fn confirm(&mut self, ticket: u64) -> Option<Reply> {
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
