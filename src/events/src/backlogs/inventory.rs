// SPDX-License-Identifier: Apache-2.0
//! The sizes of each node's backlogs, in a record that Raft replicates and that outlives the node.
//!
//! The key is `backlog/` and the node's Raft id. The value is an [`Inventory`] as JSON, or empty if there is no backlog.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use corqtt_cluster::{NodeId, Proposer, RecordError};
use corqtt_port::kernel::wall_ms;
use serde::{Deserialize, Serialize};

use crate::size::Size;

const KEY_PREFIX: &str = "backlog/";
/// The values of [`Item::source`]. A webhook's name follows [`WEBHOOK`].
pub(super) const KAFKA: &str = "kafka";
pub(super) const WEBHOOK: &str = "webhook/";
pub(super) const DEAD_LETTERS: &str = "dead-letters";

#[derive(Debug, Serialize, Deserialize)]
pub struct Inventory {
    pub node: String,
    /// When the items last changed (ms since 1970).
    pub at_ms: u64,
    pub items: Vec<Item>,
}

/// One backlog that is not empty.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub source: String,
    pub size: Size,
    /// Why a hand-over has left it. `None` if the node has tried none.
    pub cause: Option<String>,
}

/// An inventory in the cluster's records.
#[derive(Debug)]
pub struct Recorded {
    pub inventory: Inventory,
    /// Its node is no longer a member, so nobody sends these backlogs.
    pub is_lost: bool,
    id: NodeId,
    version: u64,
}

impl Inventory {
    pub(super) fn new(node: &str, items: Vec<Item>) -> Self {
        Self {
            node: node.to_owned(),
            at_ms: wall_ms(),
            items,
        }
    }

    /// Makes this the inventory of this node, unless the recorded one has the same items.
    pub(super) async fn record(&self, cluster: &Proposer) -> Result<(), RecordError> {
        let key = key(cluster.me());
        loop {
            let record = cluster.record(&key);
            let known = record.as_ref().and_then(|record| decode(&record.value));
            if known.map(|known| known.items).unwrap_or_default() == self.items {
                return Ok(());
            }
            let value = match self.items.is_empty() {
                true => Vec::new(),
                false => serde_json::to_vec(self).expect("texts and numbers are always valid JSON"),
            };
            let replaces = record.map_or(0, |record| record.version);
            if cluster.set_record(&key, value, replaces).await?.is_some() {
                return Ok(());
            }
        }
    }
}

/// For example "300 events for the webhook backend, 1 dead letter (node1 has no room)".
impl fmt::Display for Inventory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, item) in self.items.iter().enumerate() {
            let (comma, count) = (if at == 0 { "" } else { ", " }, item.size.count);
            let plural = if count == 1 { "" } else { "s" };
            match item.source.strip_prefix(WEBHOOK) {
                Some(name) => write!(f, "{comma}{count} event{plural} for the webhook {name}")?,
                None if item.source == KAFKA => {
                    write!(f, "{comma}{count} record{plural} for Kafka")?
                }
                None => write!(f, "{comma}{count} dead letter{plural}")?,
            }
            if let Some(cause) = &item.cause {
                write!(f, " ({cause})")?;
            }
        }
        Ok(())
    }
}

impl Recorded {
    /// Forgets a loss, on all nodes.
    ///
    /// # Errors
    /// The cluster cannot take the change now.
    pub async fn forget_loss(&self, cluster: &Proposer) -> Result<(), RecordError> {
        let key = key(self.id);
        let emptied = cluster.set_record(&key, Vec::new(), self.version).await;
        emptied.map(drop)
    }
}

/// The inventories of all nodes that have a backlog, or had one when they were removed.
pub fn all(cluster: &Proposer) -> Vec<Recorded> {
    // the records are read first, so that a node that joins meanwhile does not look removed
    let records = cluster.records_after(KEY_PREFIX, 0).into_iter();
    let members = cluster.status().members.into_iter();
    let members = BTreeSet::from_iter(members.map(|member| member.row.node));
    let recorded = records.filter_map(|(key, record)| {
        let id = NodeId(key.strip_prefix(KEY_PREFIX)?.parse().ok()?);
        Some(Recorded {
            inventory: decode(&record.value)?,
            is_lost: !members.contains(&id),
            id,
            version: record.version,
        })
    });
    recorded.collect()
}

/// The inventories of removed nodes that no operator has dismissed.
pub fn losses(cluster: &Proposer) -> impl Iterator<Item = Inventory> + use<> {
    let lost = all(cluster).into_iter().filter(|recorded| recorded.is_lost);
    lost.map(|recorded| recorded.inventory)
}

pub(super) fn bytes_by_node(cluster: &Proposer) -> BTreeMap<NodeId, u64> {
    let bytes = |Recorded { id, inventory, .. }| {
        (id, inventory.items.iter().map(|item| item.size.bytes).sum())
    };
    all(cluster).into_iter().map(bytes).collect()
}

fn key(node: NodeId) -> String {
    format!("{KEY_PREFIX}{}", node.0)
}

fn decode(value: &[u8]) -> Option<Inventory> {
    serde_json::from_slice(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = r#"{"node":"n3","at_ms":7,"items":[
        {"source":"webhook/backend","size":{"count":300,"bytes":9000},"cause":null},
        {"source":"kafka","size":{"count":2,"bytes":60},"cause":null},
        {"source":"dead-letters","size":{"count":1,"bytes":90},"cause":"n1 has no room"}]}"#;

    #[test]
    fn a_stored_inventory_is_read_and_put_into_words() {
        assert_eq!(
            decode(STORED.as_bytes()).expect("an inventory").to_string(),
            "300 events for the webhook backend, 2 records for Kafka, 1 dead letter (n1 has no room)"
        );
    }
}
