// SPDX-License-Identifier: Apache-2.0
//! The table of members: joining, death and removal.

use std::collections::BTreeMap;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

use super::Machine;
use super::clients::{ClientRow, Fate};
use super::output::{Output, Refusal, Verdict};
use super::routes::RouteRow;
use super::table::Table;
use super::will_rows::WillRow;
use crate::entry::{Incarnation, NodeId};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) name: CompactString,
    /// The node's last incarnation; `None` until the node first announces its rows.
    pub(super) incarnation: Option<Incarnation>,
    /// The node's last incarnation has ended.
    pub(super) is_dead: bool,
    /// The index of the last entry that ended an incarnation of this node; 0 if none has.
    pub(super) died_at: u64,
    /// The dead node's store has no more messages for other nodes, and other nodes have none for it.
    pub(super) is_finalised: bool,
    /// The leader has not heard the node for `holder-timeout`, or for 1.1 leases if that is longer.
    pub(super) is_down: bool,
    /// The next expected part of the node's [`crate::Rows::Series`]; `None` when no series is under way.
    pub(super) part: Option<u32>,
    /// The sequence number of the next expected delta.
    pub(super) delta: u64,
    pub(super) routes: Table<RouteRow>,
    /// Sessions that the node must delete from its store, until it confirms with [`Delta::Ended`]. By client id: the index
    /// of the entry that ended the session there (for an aborted hand-over, its first entry), and why.
    pub(super) ended: Table<(u64, Fate)>,
    /// Connections that the node must close because their clients connected elsewhere, until it confirms with
    /// [`Delta::Disconnected`] or begins another incarnation. By client id: the connection's number.
    pub(super) taken: Table<u64>,
    /// Verdicts that the node may not have received yet, by claim number. The node has all verdicts below `answered`.
    pub(super) claims: BTreeMap<u64, Verdict>,
    pub(super) answered: u64,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRow {
    pub node: NodeId,
    pub name: CompactString,
    /// The node's last incarnation; `None` until the node first announces its rows.
    pub boot: Option<Incarnation>,
    /// The node has announced all its rows, and has not died since.
    pub is_live: bool,
    /// The node's last incarnation has ended.
    pub is_dead: bool,
}

impl Node {
    pub(super) const fn is_live(&self) -> bool {
        self.incarnation.is_some() && self.part.is_none() && !self.is_dead
    }

    /// The refusal of an entry that names another incarnation.
    pub(super) const fn other_boot(&self) -> Refusal {
        Refusal::OtherBoot {
            current: self.incarnation,
        }
    }

    fn row(&self, id: NodeId) -> NodeRow {
        NodeRow {
            node: id,
            name: self.name.clone(),
            boot: self.incarnation,
            is_live: self.is_live(),
            is_dead: self.is_dead,
        }
    }
}

impl Machine {
    /// All members, ordered by id.
    pub fn nodes(&self) -> impl Iterator<Item = NodeRow> {
        self.state.nodes.iter().map(|(id, node)| node.row(*id))
    }

    /// The member with this id.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<NodeRow> {
        self.state.nodes.get(&id).map(|node| node.row(id))
    }

    pub(super) fn join(&mut self, node: NodeId, name: CompactString) -> Result<(), Refusal> {
        let is_full = self.state.nodes.len() >= self.state.protocol_level.members_max();
        if is_full && !self.state.nodes.contains_key(&node) {
            return Err(Refusal::Full);
        }
        let mut others = self.state.nodes.iter();
        if let Some((other, _)) = others.find(|(id, row)| **id != node && row.name == name) {
            return Err(Refusal::NameTaken(*other));
        }
        self.state.nodes.entry(node).or_default().name = name;
        self.outputs.push(Output::Members);
        Ok(())
    }

    /// Whether this is a member's current incarnation, and has not ended.
    pub(super) fn is_running(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let row = self.state.nodes.get(&node);
        row.is_some_and(|row| row.incarnation == Some(incarnation) && !row.is_dead)
    }

    /// The row of `node`, if the given incarnation is its current one and has not ended.
    pub(super) fn current(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Result<&mut Node, Refusal> {
        let row = self.state.nodes.get_mut(&node).ok_or(Refusal::NoMember)?;
        if row.incarnation != Some(incarnation) || row.is_dead {
            return Err(row.other_boot());
        }
        Ok(row)
    }

    /// Ends a node's incarnation: aborts its hand-overs, removes its connections and the routes that no persistent session
    /// needs, and makes its wills due.
    pub(super) fn end_incarnation(&mut self, node: NodeId) {
        self.abort_hand_overs_of(node);
        let Some(row) = self.state.nodes.get_mut(&node) else {
            return;
        };
        row.is_dead = true;
        row.died_at = self.state.applied;
        row.part = None;
        for filter in row
            .routes
            .names(|route| route.want.after_death() != Some(route.want))
        {
            let Some(RouteRow { want, incarnation }) = row.routes.remove(&filter) else {
                continue;
            };
            let want = want.after_death();
            if let Some(want) = want {
                row.routes
                    .insert(filter.clone(), RouteRow { want, incarnation });
            }
            if node != self.me {
                self.outputs.push(Output::Route { node, filter, want });
            }
        }
        let is_here = |row: &ClientRow| row.connected.is_some_and(|(at, _)| at == node);
        for client_id in self.state.clients.names(is_here) {
            if let Some((_, connection)) = self.client(&client_id).and_then(|row| row.connected) {
                self.disconnected(node, &client_id, connection);
            }
        }
        self.outputs.push(Output::Members);
        for key in self.state.wills.names(|will| will.id.node == node) {
            if let Some(will) = self.state.wills.remove(&key) {
                self.make_due(will);
            }
        }
        self.assign_wills();
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        if self.state.nodes.get(&node).is_some_and(|row| !row.is_dead) {
            self.end_incarnation(node);
        }
        self.abort_hand_overs_of(node);
        self.drop_routes(node);
        self.state.bypasses.forget(node);
        self.state.records.remove(&super::placement::key(node));
        if self.state.nodes.remove(&node).is_none() {
            return;
        }
        for client_id in self.held_by(node) {
            self.state.clients.remove(&client_id);
        }
        // the node's sessions have ended, and the end of a session ends its will's delay
        let waits = |will: &WillRow| will.id.node == node && will.delay_secs > 0;
        for client_id in self.state.due.names(|wills| wills.iter().any(waits)) {
            let mut wills = self.state.due.remove(&client_id).unwrap_or_default();
            for will in wills.iter_mut().filter(|will| waits(will)) {
                self.drop_delay(will);
            }
            self.put_due(client_id, wills);
        }
        if node != self.me {
            self.outputs.push(Output::Removed { node });
        }
        self.outputs.push(Output::Members);
    }
}
