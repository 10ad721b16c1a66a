// SPDX-License-Identifier: Apache-2.0
//! Sets and raises the cluster's protocol level; see [`crate::level`].

use super::shared::{Shared, TRY_MAX};
use crate::entry::{Entry, NodeId};
use crate::level::ProtocolLevel;
use crate::machine::{Machine, NodeRow};
use crate::raft::RaftFailure;

impl Shared {
    /// Whether the node is linked and speaks the cluster's protocol level. An older node may have joined just as the level
    /// was raised.
    pub(super) fn can_follow(&self, node: NodeId) -> bool {
        let needed = self.raft.look(Machine::protocol_level);
        self.peers.level(node).is_some_and(|level| level >= needed)
    }

    /// Sets the highest protocol level before any node can join a new cluster. There is no older member yet, so the first
    /// client gets every guarantee.
    pub(super) async fn begin_at_supported_level(&self) {
        let level = Entry::ProtocolLevel(ProtocolLevel::SUPPORTED);
        self.propose_until_committed(&level).await;
    }

    /// Whether the tables are at a level at which this release may write to them. A snapshot of a lower level lacks tables.
    pub(super) fn has_minimum_level(&self) -> bool {
        self.raft.look(Machine::protocol_level) >= ProtocolLevel::MINIMUM
    }

    /// Raises the level that an older release has stored. Absent members need not agree, since they are refused until they
    /// speak it. Every node does this, because a leader of the previous release may wait for those members.
    pub(super) async fn raise_to_minimum_level(&self) {
        let level = ProtocolLevel::MINIMUM;
        self.propose_until_committed(&Entry::ProtocolLevel(level))
            .await;
        log::info!(protocol_level = level.0; "protocol level raised: an older release has stored a lower one");
    }

    /// Raises the level to the highest that all `members` speak. A member without a link may run the previous release, so the
    /// level cannot rise until that member is back or removed.
    pub(super) async fn raise_protocol_level(
        &self,
        members: &[NodeRow],
    ) -> Result<(), RaftFailure> {
        let others = members.iter().filter(|row| row.node != self.me);
        let level = others
            .map(|row| self.peers.level(row.node).unwrap_or(ProtocolLevel::MINIMUM))
            .fold(ProtocolLevel::SUPPORTED, Ord::min);
        // `members` is empty until a founder has its own row
        if !members.is_empty() && level > self.raft.look(Machine::protocol_level) {
            let raised = Entry::ProtocolLevel(level);
            self.raft.propose_as_leader(&raised, TRY_MAX).await?;
            log::info!(protocol_level = level.0; "protocol level raised: all members support it");
        }
        Ok(())
    }
}
