// SPDX-License-Identifier: Apache-2.0
//! The table of routes: the filters that each node has subscribers for.

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

use super::Machine;
use super::output::Output;
use super::table::{TableMetrics, metrics, sum};
use crate::entry::{Incarnation, NodeId, Want};

/// A node's interest in one filter.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct RouteRow {
    pub(super) want: Want,
    /// The incarnation that announced the route.
    pub(super) incarnation: Incarnation,
}

impl Want {
    /// The interest that remains when the node dies. A plain route remains if it is `persistent`. Of a shared subscription
    /// group, the `kept` and `offline` members remain, and all count as offline.
    pub(super) const fn after_death(self) -> Option<Self> {
        match self {
            Self::Plain { persistent: true } => Some(self),
            Self::Plain { persistent: false } => None,
            Self::Group {
                kept: online_persistent,
                offline,
                persistent,
                ..
            } => {
                let offline = u32::saturating_add(offline, online_persistent);
                if offline == 0 {
                    return None;
                }
                Some(Self::Group {
                    clean: 0,
                    kept: 0,
                    offline,
                    persistent,
                })
            }
        }
    }
}

impl Machine {
    /// The size and digest of all nodes' routes.
    #[must_use]
    pub fn route_metrics(&self) -> TableMetrics {
        sum(self.state.nodes.values().map(|node| metrics(&node.routes)))
    }

    pub(super) fn route(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        filter: CompactString,
        want: Option<Want>,
    ) {
        let Some(row) = self.state.nodes.get_mut(&node) else {
            return;
        };
        let old = match want {
            Some(want) => row
                .routes
                .insert(filter.clone(), RouteRow { want, incarnation }),
            None => row.routes.remove(&filter),
        };
        if node != self.me && old.map(|old| old.want) != want {
            self.outputs.push(Output::Route { node, filter, want });
        }
    }

    pub(super) fn drop_routes(&mut self, node: NodeId) {
        let Some(row) = self.state.nodes.get_mut(&node) else {
            return;
        };
        for filter in std::mem::take(&mut row.routes).names(|_| true) {
            if node != self.me {
                let want = None;
                self.outputs.push(Output::Route { node, filter, want });
            }
        }
    }
}
