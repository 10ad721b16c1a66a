// SPDX-License-Identifier: Apache-2.0
//! A node's shares of a tenant's quotas, which its rounds change.

use std::sync::atomic::{AtomicBool, AtomicU64};

use corqtt_port::tenants::Quota;

#[derive(Debug, Default)]
pub(super) struct Share {
    pub(crate) ceiling: AtomicU64,
    pub(super) claim: AtomicU64,
    pub(crate) wanted: AtomicU64,
    /// The part of this node's use that waiting CONNECTs and moving sessions have reserved.
    pub(super) reserved: AtomicU64,
    /// This node's use without the reservations, when it last asked its peers.
    pub(super) confirmed_at_claim: AtomicU64,
    /// How many times in a row the peers' answers have shown the quota as used up.
    pub(super) times_used_up: AtomicU64,
    /// What the peers used in the last round, without their reservations.
    pub(super) elsewhere: AtomicU64,
}

#[derive(Debug, Default)]
pub(super) struct Shares {
    pub(super) by_quota: [Share; Quota::SHARED],
    /// The nodes that took part in the last round.
    pub(crate) nodes: AtomicU64,
    pub(super) begun: AtomicU64,
    pub(super) finished: AtomicU64,
    pub(super) is_due: AtomicBool,
    /// The size of the QoS 1 and 2 messages that were published here since the last round.
    pub(super) published: AtomicU64,
    /// The most queued bytes that a peer may count for this node.
    pub(super) reported: AtomicU64,
    /// The queued bytes that peers have freed since the running round's claim.
    pub(super) freed: AtomicU64,
    /// The size of the messages that were retained here, and that some peer does not count yet.
    pub(super) retained_in_transit: AtomicU64,
}
