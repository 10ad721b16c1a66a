// SPDX-License-Identifier: Apache-2.0
//! What `reroute.rs` needs to know: which nodes have members of each shared group, and how far it has searched the streams
//! to a peer whose link is down.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;
use tokio::time::Instant;

use crate::entry::{NodeId, Want};

/// For each shared group: the other nodes that have members, and whether one of those members is connected.
#[derive(Debug, Default)]
pub(super) struct GroupRoutes(BTreeMap<CompactString, BTreeMap<NodeId, bool>>);

impl GroupRoutes {
    /// A node's route has changed. Plain filters are ignored.
    pub(super) fn update_route(&mut self, node: NodeId, filter: &str, want: Option<Want>) {
        if let Some(want @ Want::Group { .. }) = want {
            let nodes = self.0.entry(filter.into()).or_default();
            nodes.insert(node, is_online(want));
        } else if let Some(nodes) = self.0.get_mut(filter) {
            nodes.remove(&node);
            if nodes.is_empty() {
                self.0.remove(filter);
            }
        }
    }

    /// Whether a node has members of a group, connected or not.
    pub(super) fn has_members(&self, filter: &str, node: NodeId) -> bool {
        self.0
            .get(filter)
            .is_some_and(|nodes| nodes.contains_key(&node))
    }

    /// The nodes that have a connected member of a group.
    pub(super) fn online(&self, filter: &str) -> impl Iterator<Item = NodeId> {
        let nodes = self.0.get(filter).into_iter().flatten();
        nodes.filter_map(|(node, is_online)| is_online.then_some(*node))
    }
}

/// Whether a group's route counts a connected member.
pub(super) const fn is_online(want: Want) -> bool {
    matches!(want, Want::Group { clean, kept: online_persistent, .. } if clean > 0 || online_persistent > 0)
}

/// The link to a peer.
#[derive(Debug, Default)]
pub(super) enum LinkState {
    Up,
    /// The link is down, and the search for group messages to reroute has not begun yet.
    #[default]
    Lost,
    Down(Search),
}

/// The search for group messages in the streams to a peer whose link is down.
#[derive(Debug)]
pub(super) struct Search {
    pub(super) down_since: Instant,
    /// For each shard's stream, the last entry that was searched.
    pub(super) positions: Vec<u64>,
    /// Groups whose messages were left in the streams, because no other member was connected here or at a linked node.
    pub(super) left: BTreeSet<CompactString>,
}
