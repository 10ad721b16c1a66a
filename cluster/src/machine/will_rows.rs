// SPDX-License-Identifier: Apache-2.0
//! The tables of wills: those of running incarnations, and the due ones, which are assigned to a live node to publish.

use std::collections::BTreeMap;

use compact_str::CompactString;
use corqtt_wire::{is_deferred, will_date_ms};
use serde::{Deserialize, Serialize};

use super::output::Output;
use super::table::{TableMetrics, metrics, sum};
use super::{Machine, rendezvous};
use crate::entry::{NodeId, Will, WillId};
use crate::level::ProtocolLevel;

/// A replicated will. The client's own node publishes it, or another node does after that node's death.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct WillRow {
    pub(super) id: WillId,
    pub(super) client_id: CompactString,
    pub(super) delay_secs: u32,
    pub(super) message: Vec<u8>,
    /// The node that is assigned to publish the will once it is due; `None` while no node is assigned.
    pub(super) sender: Option<NodeId>,
}

/// The most wills that can wait to be published for one client; the oldest is dropped beyond that.
pub(super) const DUE_MAX: usize = 16;

impl Machine {
    /// The size and digest of all wills, due or not.
    #[must_use]
    pub fn will_metrics(&self) -> TableMetrics {
        let due = TableMetrics {
            rows: self.state.due.iter().map(|(_, wills)| wills.len()).sum(),
            digest: self.state.due.digest,
        };
        sum([metrics(&self.state.wills), due].into_iter())
    }

    /// The retained wills of all clients, due or not, by client id. Only a retained will has a date.
    pub(crate) fn retained_wills(&self) -> BTreeMap<CompactString, Will> {
        self.due_retained_wills_and(|_| true)
    }

    /// The retained wills that are due or deferred. Their connections have ended, so no store need have them.
    pub(crate) fn held_retained_wills(&self) -> BTreeMap<CompactString, Will> {
        self.due_retained_wills_and(is_deferred)
    }

    fn due_retained_wills_and(
        &self,
        is_wanted: fn(&[u8]) -> bool,
    ) -> BTreeMap<CompactString, Will> {
        let due = self.state.due.iter().flat_map(|(_, wills)| wills);
        let others = self.state.wills.iter().map(|(_, will)| will);
        let rows = due.chain(others.filter(|row| is_wanted(&row.message)));
        let mut rows: Vec<_> = rows
            .filter(|row| will_date_ms(&row.message).is_some())
            .collect();
        // the newest will of a client stays
        rows.sort_unstable_by_key(|row| row.id.index);
        let will = |row: &WillRow| Will {
            delay_secs: row.delay_secs,
            message: row.message.clone(),
        };
        rows.into_iter()
            .map(|row| (row.client_id.clone(), will(row)))
            .collect()
    }

    /// Updates the due wills of a client that has connected again. If the session resumes (`goes_on`), the delayed wills are
    /// cancelled `[MQTT5-3.1.3-9]`. Otherwise the old session has ended, and they lose their delay. A will without a delay
    /// stays due.
    pub(super) fn update_due(&mut self, client_id: &str, goes_on: bool) {
        let Some(mut wills) = self.state.due.remove(client_id) else {
            return;
        };
        wills.retain_mut(|will| {
            if will.delay_secs == 0 {
                return true;
            }
            if goes_on {
                self.unassign(will);
            } else {
                self.drop_delay(will);
            }
            !goes_on
        });
        self.put_due(client_id.into(), wills);
    }

    pub(super) fn will(&mut self, id: WillId, client_id: CompactString, will: Option<Will>) {
        let key = will_key(id.node, &client_id);
        let Some(will) = will else {
            self.state.wills.remove(&key);
            return;
        };
        self.will_announced(&client_id, &will);
        let row = WillRow {
            id,
            client_id,
            delay_secs: will.delay_secs,
            message: will.message,
            sender: None,
        };
        self.state.wills.insert(key, row);
    }

    /// Removes a due will that was published or cancelled, whichever node reports that. The report may come from a node that
    /// was assigned to the will and then wrongly declared dead. The node that is assigned now need not publish the will
    /// again.
    pub(super) fn will_sent(&mut self, id: WillId, client_id: &str) {
        let Some(mut wills) = self.state.due.remove(client_id) else {
            return;
        };
        if let Some(at) = wills.iter().position(|will| will.id == id) {
            let will = wills.remove(at);
            self.unassign(&will);
        }
        self.put_due(client_id.into(), wills);
    }

    pub(super) fn make_due(&mut self, will: WillRow) {
        self.state.bypasses.handle_due(&will);
        let client_id = will.client_id.clone();
        let mut wills = self.state.due.remove(&client_id).unwrap_or_default();
        if wills.len() >= DUE_MAX {
            self.unassign(&wills.remove(0));
        }
        wills.push(will);
        self.put_due(client_id, wills);
    }

    /// Assigns a live node, if there is one, to each due will whose publisher is missing or not live.
    pub(super) fn assign_wills(&mut self) {
        let nodes = self.state.nodes.iter();
        let live: Vec<NodeId> = nodes
            .filter(|(_, row)| row.is_live())
            .map(|(node, _)| *node)
            .collect();
        let is_orphaned = |will: &WillRow| will.sender.is_none_or(|sender| !live.contains(&sender));
        let orphaned = |wills: &Vec<WillRow>| wills.iter().any(is_orphaned);
        for client_id in self.state.due.names(orphaned) {
            let Some(mut wills) = self.state.due.remove(&client_id) else {
                continue;
            };
            // only the node of a client that has returned knows whether it has its CONNACK, and so whether to retain the will
            let returned_at = (self.client(&client_id).and_then(|row| row.connected))
                .map(|(node, _)| node)
                .filter(|node| live.contains(node))
                .filter(|_| self.state.protocol_level >= ProtocolLevel::WILLS_FOLLOW_CLIENTS);
            let sender = returned_at.or_else(|| rendezvous(&live, &client_id));
            for will in &mut wills {
                if is_orphaned(will) {
                    self.unassign(will);
                    will.sender = sender;
                    self.outputs.extend(self.due_output(will));
                }
            }
            self.put_due(client_id, wills);
        }
    }

    /// Puts back a client's due wills after they were taken out of the table. An empty list gets no row.
    pub(super) fn put_due(&mut self, client_id: CompactString, wills: Vec<WillRow>) {
        if !wills.is_empty() {
            self.state.due.insert(client_id, wills);
        }
    }

    /// Removes the delay of a due will.
    pub(super) fn drop_delay(&mut self, will: &mut WillRow) {
        will.delay_secs = 0;
        self.outputs.extend(self.due_output(will));
    }

    /// Cancels the publishing of a due will, if this node was assigned to it.
    fn unassign(&mut self, will: &WillRow) {
        if will.sender == Some(self.me) {
            self.outputs.push(Output::WillVoid { id: will.id });
        }
    }

    /// The due wills that this node is assigned to publish.
    pub(super) fn own_due(&self) -> impl Iterator<Item = &WillRow> {
        let is_own = |will: &WillRow| will.sender == Some(self.me);
        let clients = self.state.due.names(|wills| wills.iter().any(is_own));
        let wills = clients.into_iter().filter_map(|id| self.state.due.get(&id));
        wills.flatten().filter(move |will| is_own(will))
    }

    /// The output that has this node publish `will`; `None` if this node is not assigned to it.
    pub(super) fn due_output(&self, will: &WillRow) -> Option<Output> {
        if will.sender != Some(self.me) {
            return None;
        }
        let incarnation = self.state.nodes.get(&self.me)?.incarnation?;
        Some(Output::WillDue {
            boot: incarnation,
            id: will.id,
            client_id: will.client_id.clone(),
            will: Will {
                delay_secs: will.delay_secs,
                message: will.message.clone(),
            },
        })
    }
}

/// The key includes the node, because a client can have a will on each node.
pub(super) fn will_key(node: NodeId, client_id: &str) -> CompactString {
    compact_str::format_compact!("{:016x}{client_id}", node.0)
}
