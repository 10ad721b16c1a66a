// SPDX-License-Identifier: Apache-2.0
//! Why a node of a cluster sends its clients away, and where to.

use std::sync::Arc;

/// Why a node takes no clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// An operator has drained it: it goes on as a member, with its sessions.
    Drained,
    /// It stops, and comes back with its sessions.
    Stopping,
    /// It leaves its cluster for good.
    Leaving,
}

/// What a shard tells its clients. Each replaces the one before; while the node departs, one comes every second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directions {
    /// `None`: clients are welcome.
    pub departure: Option<Departure>,
    /// The `server-reference` of each other node that takes clients.
    pub references: Vec<Arc<str>>,
}
