// SPDX-License-Identifier: Apache-2.0
//! What the tables have of each member, for an operator who is about to give them up.

use compact_str::CompactString;

use super::Machine;
use crate::entry::NodeId;

/// The rows of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Census {
    /// Its raft id.
    pub node: NodeId,
    /// Its name.
    pub name: CompactString,
    /// Persistent sessions that it holds.
    pub sessions: usize,
    /// Filters that it wants.
    pub routes: usize,
    /// Wills of its clients that are not sent, due or not.
    pub wills: usize,
}

impl Machine {
    /// Of all members, by name; looks at all rows.
    pub(crate) fn census(&self) -> Vec<Census> {
        let members = self.state.nodes.iter().map(|(&node, row)| {
            let due = self.state.due.iter().flat_map(|(_, wills)| wills);
            let wills = self.state.wills.iter().map(|(_, will)| will).chain(due);
            Census {
                node,
                name: row.name.clone(),
                sessions: self.sessions_held_by(node),
                routes: row.routes.len(),
                wills: wills.filter(|will| will.id.node == node).count(),
            }
        });
        let mut members: Vec<_> = members.collect();
        members.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        members
    }

    /// Client ids that are banned.
    pub(crate) fn bans(&self) -> impl Iterator<Item = &CompactString> {
        self.state.bans.iter()
    }
}
