// SPDX-License-Identifier: Apache-2.0
//! What the tables know of the wills of a client that connects again.

use compact_str::CompactString;
use corqtt_wire::{is_deferred, will_name};

use super::{Machine, Output, WillRow, will_key};
use crate::entry::{NodeId, WillId};
use crate::level::ProtocolLevel;

/// A will that is still a row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingWill {
    pub(crate) id: WillId,
    /// The id that its copies carry.
    pub(crate) name: Option<u64>,
    /// The node that publishes it. `None`: there is none, or the will is deferred and so void when its client is back.
    pub(crate) publisher: Option<NodeId>,
}

impl Machine {
    pub(crate) fn orders_wills(&self) -> bool {
        self.state.protocol_level >= ProtocolLevel::ORDERED_WILLS
    }

    /// A client's wills on all nodes, and those that are due.
    pub(crate) fn pending_wills(&self, client_id: &str) -> Vec<PendingWill> {
        let nodes = self.state.nodes.keys();
        let live = nodes.filter_map(|node| self.state.wills.get(&will_key(*node, client_id)));
        let live = live.map(|will| (will, Some(will.id.node)));
        let due = self.state.due.get(client_id).into_iter().flatten();
        let pending = |(will, publisher): (&WillRow, Option<NodeId>)| PendingWill {
            id: will.id,
            name: will_name(&will.message),
            publisher: publisher.filter(|_| !is_deferred(&will.message)),
        };
        live.chain(due.map(|will| (will, will.sender)))
            .map(pending)
            .collect()
    }

    /// Nodes that have not confirmed the end of a connection that was taken over. Its will may not be a row yet.
    pub(crate) fn closing_nodes(&self, client_id: &str) -> Vec<NodeId> {
        let nodes = self.state.nodes.iter();
        let closing = nodes.filter(|(_, row)| row.taken.get(client_id).is_some());
        closing.map(|(node, _)| *node).collect()
    }

    /// A connection loses to one that was admitted without a claim, and so has not waited for its will.
    pub(super) fn will_too_late(
        &mut self,
        (node, connection): (NodeId, u64),
        client_id: &CompactString,
    ) {
        if node == self.me && self.orders_wills() {
            let client_id = client_id.clone();
            self.outputs.push(Output::WillTooLate {
                client_id,
                connection,
            });
        }
    }

    /// Removes the row of a will that is not due yet, so that the death of its node does not publish it.
    pub(super) fn drop_superseded(&mut self, id: WillId, client_id: &str) {
        let key = will_key(id.node, client_id);
        if self.orders_wills() && self.state.wills.get(&key).is_some_and(|will| will.id == id) {
            let will = self.state.wills.remove(&key);
            self.withdrawn(will);
        }
    }

    pub(super) fn withdrawn(&mut self, will: Option<WillRow>) {
        if let Some(will) = will.filter(|_| self.orders_wills())
            && let Some(name) = will_name(&will.message)
        {
            let client_id = will.client_id;
            self.outputs.push(Output::WillWithdrawn { client_id, name });
        }
    }
}
