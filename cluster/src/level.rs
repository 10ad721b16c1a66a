// SPDX-License-Identifier: Apache-2.0
//! Protocol levels, which let a cluster be upgraded one node at a time.
//!
//! Each node advertises the highest level that it speaks in the hello of its links. The cluster's own level is replicated.
//! It starts at the founder's level, the leader raises it when every member speaks a higher one, and it never falls. A node
//! links to no node below the cluster's level, or below [`ProtocolLevel::MINIMUM`].
//!
//! Something new between nodes gets a constant with the next level, and is sent only once [`crate::Proposer::protocol_level`]
//! has reached it. That gate is deleted one release later, when [`ProtocolLevel::MINIMUM`] rises.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of entries and requests between nodes. Each level includes those below it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProtocolLevel(pub u8);

impl ProtocolLevel {
    /// The highest level that this release speaks.
    pub const SUPPORTED: Self = Self(11);
    /// The level of the previous release. A node refuses peers below it, and raises a stored level to it before it serves.
    pub const MINIMUM: Self = Self(10);
    /// Delay queues of format 2 move between the nodes.
    pub(crate) const UNIX_DELAYS: Self = Self(11);
    /// The nodes share the roles and common rules of their users files.
    pub const SHARED_ROLES: Self = Self(11);
    /// The leader declares a node dead before `dead-node-timeout`, on the members' reports of waiting clients and hung disks.
    pub(crate) const EARLY_DEATHS: Self = Self(11);
    /// A bridge's session may have a dead letter to retry.
    pub const QUEUED_RETRIES: Self = Self(11);
    /// A user's record may have an old password.
    pub const OLD_PASSWORDS: Self = Self(11);
    /// A session is handed over with the messages of its QoS 2 jobs that have had their PUBREC.
    pub(crate) const RELEASED_JOBS: Self = Self(11);
    /// A node answers a pre-vote. The peer's own level decides, since a restarted node may have stored a lower one.
    pub(crate) const PRE_VOTE: Self = Self(11);
    /// A page of a moving queue comes without the large payloads that its new holder has.
    pub(crate) const KNOWN_PAYLOADS: Self = Self(11);
}

/// The levels that have changed the state machine. They stay for good, because a stored log replays under the rules of its time.
impl ProtocolLevel {
    /// The level of nodes that advertise none, and of a log that has not set one yet.
    pub(crate) const INITIAL: Self = Self(1);
    /// A client that has logged in may take over a client id whose owner had not, as after authentication is turned on.
    pub(crate) const LOGIN_KEYS: Self = Self(2);
    /// The tables have records, recent wills and bypasses.
    pub(crate) const RECORDS: Self = Self(2);
    /// A client's earlier wills are published or dropped before its CONNACK.
    pub(crate) const ORDERED_WILLS: Self = Self(2);
    /// A cluster takes more members: see [`Self::members_max`].
    const LARGE_CLUSTERS: Self = Self(3);
    /// The tables have a ledger of the connections that presence events have reported.
    pub(crate) const LEDGER: Self = Self(6);
    /// A due will is assigned to the node that its client has connected to, if there is one.
    pub(crate) const WILLS_FOLLOW_CLIENTS: Self = Self(11);

    /// The largest number of members at this level.
    #[must_use]
    pub const fn members_max(self) -> usize {
        if self.0 < Self::LARGE_CLUSTERS.0 {
            12
        } else {
            32
        }
    }
}

impl Default for ProtocolLevel {
    fn default() -> Self {
        Self::INITIAL
    }
}

impl fmt::Display for ProtocolLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
