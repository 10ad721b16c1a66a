// SPDX-License-Identifier: Apache-2.0
//! What the replicas know of their cluster, and how they reach it.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use compact_str::CompactString;
use futures_util::future::BoxFuture;

use crate::entry::{Entry, NodeId};
use crate::machine::{Machine, NodeRow, Placement};

/// The main Raft and the links. Tests replace them.
pub(crate) trait MainRaft: Send + Sync {
    /// Proposes an entry once. Only a later [`View`] tells whether it took effect.
    fn propose(&self, entry: Entry) -> BoxFuture<'_, ()>;

    /// Sends a request to another node's [`crate::Replication`]. One that `is_background` yields to all other traffic.
    fn ask(
        &self,
        node: NodeId,
        request: Vec<Bytes>,
        is_background: bool,
    ) -> BoxFuture<'_, Option<Bytes>>;

    /// Runs a task that blocks on the disk, and so needs a thread of its own.
    fn spawn(&self, task: BoxFuture<'static, ()>) -> io::Result<()>;
}

/// A member, and the placement of its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeView {
    pub(crate) row: NodeRow,
    pub(crate) is_finalised: bool,
    pub(crate) placement: Placement,
    /// The version of the placement's record.
    pub(crate) version: u64,
    /// How long neither gossip nor a link has heard the member.
    pub(crate) silence: Duration,
    /// The member has said within `dead-node-timeout` that it is starting.
    pub(crate) is_starting: bool,
    /// How long the member has been dead while this node had a leader.
    pub(crate) dead_for: Duration,
    /// The same for a missing link; `None` while there is one, and for this node itself.
    pub(crate) unlinked_for: Option<Duration>,
}

impl NodeView {
    /// A member that is linked.
    fn new(tables: &Machine, row: NodeRow) -> Self {
        let (placement, version) = tables.placement(row.node);
        Self {
            is_finalised: tables.is_finalised(row.node),
            row,
            placement,
            version,
            silence: Duration::ZERO,
            is_starting: false,
            dead_for: Duration::ZERO,
            unlinked_for: None,
        }
    }

    pub(super) const fn is_linked(&self) -> bool {
        self.unlinked_for.is_none()
    }

    pub(super) fn entry(&self, placement: &Placement) -> Entry {
        placement.entry(self.row.node, self.version)
    }
}

/// The cluster at one moment. The first view of a process is at least as new as any of an earlier process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) me: NodeId,
    pub(crate) cluster: NonZeroU64,
    /// All members, including this node.
    pub(crate) nodes: BTreeMap<NodeId, NodeView>,
    /// How many replicas each store is to have.
    pub(crate) replicas: usize,
    /// `dead-node-timeout`.
    pub(crate) dead_node: Duration,
    /// See [`Machine::merged_from`].
    pub(crate) merged_from: Option<u64>,
    pub(crate) is_stopping: bool,
    /// This node is leaving for good.
    pub(crate) is_leaving: bool,
}

impl View {
    /// A view in which all members are linked. `None` unless `me` is a member.
    pub(crate) fn new(me: NodeId, tables: &Machine) -> Option<Self> {
        let own = tables.node(me)?;
        Some(Self {
            me,
            cluster: tables.cluster()?,
            nodes: tables
                .nodes()
                .map(|row| (row.node, NodeView::new(tables, row)))
                .collect(),
            replicas: tables.replicas().into(),
            dead_node: tables.timeouts()?.dead_node,
            merged_from: tables.merged_from(&own.name),
            is_stopping: false,
            is_leaving: false,
        })
    }

    pub(super) fn own(&self) -> &NodeView {
        &self.nodes[&self.me]
    }

    pub(super) fn is_member(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    pub(super) fn is_linked(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(NodeView::is_linked)
    }

    pub(super) fn name_of(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |member| &member.row.name)
    }

    pub(super) fn zone_of(&self, node: NodeId) -> Option<&CompactString> {
        self.nodes.get(&node)?.placement.zone.as_ref()
    }
}
