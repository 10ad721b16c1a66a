// SPDX-License-Identifier: Apache-2.0
//! A founder sets the cluster's protocol level, and the leader raises it; see [`crate::level`].

use super::hello::level_of;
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
        level_of(&self.peers, node).is_some_and(|level| level >= needed)
    }

    /// Sets the highest protocol level before any node can join a new cluster. There is no older member yet, so the first
    /// client gets every guarantee.
    pub(super) async fn begin_at_supported_level(&self) {
        let level = Entry::ProtocolLevel(ProtocolLevel::SUPPORTED);
        self.propose_until_committed(&level).await;
    }

    /// Raises the level to the highest that all `members` speak. A member without a link may run any release, so the level
    /// cannot rise until that member is back or removed.
    pub(super) async fn raise_protocol_level(
        &self,
        members: &[NodeRow],
    ) -> Result<(), RaftFailure> {
        let others = members.iter().filter(|row| row.node != self.me);
        let level = others
            .map(|row| level_of(&self.peers, row.node).unwrap_or_default())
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
