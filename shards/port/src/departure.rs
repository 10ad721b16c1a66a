// SPDX-License-Identifier: Apache-2.0
//! Why a cluster node redirects its clients, and to which nodes.

use std::sync::Arc;

/// Why a node takes no clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// An operator has drained the node. The node stays a member and keeps its sessions.
    Drained,
    /// The node stops, and will come back with its sessions.
    Stopping,
    /// The node leaves its cluster for good.
    Leaving,
}

/// Whether and where a shard redirects its clients. Each value replaces the previous one; while the node departs, a new
/// value comes every one to three seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directions {
    /// `None`: the node accepts clients.
    pub departure: Option<Departure>,
    /// The `server-reference` of each other node that has answered that it takes clients. Empty without a `departure`.
    pub references: Vec<Arc<str>>,
}
