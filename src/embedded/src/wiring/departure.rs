// SPDX-License-Identifier: Apache-2.0
//! The steps of a shutdown that concern the cluster.

use std::time::{Duration, Instant};

use corqtt_cluster::StopMode;
use corqtt_node::cluster::Cluster;
use corqtt_port::departure::Departure;
use corqtt_settings::Leave;
use corqtt_store::StoreThread;

use super::broker::Broker;

impl Broker {
    pub(super) fn follow_order_to_leave(&mut self) {
        if self
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.proposer().is_to_leave())
        {
            self.leave = Leave::Leave;
        }
    }

    pub(super) fn depart(&self, within: Duration) {
        if let Some(cluster) = &self.cluster {
            let departure = match self.leave {
                Leave::Leave => Departure::Leaving,
                Leave::Drain | Leave::Now => Departure::Stopping,
            };
            cluster.proposer().depart(departure, within);
        }
    }

    /// Gives sessions to other nodes. Returns whether this node can leave for good.
    pub(super) fn hand_over(&self, deadline: Instant) -> bool {
        if self.leave == Leave::Leave {
            return self.give_all(deadline);
        }
        self.give_connected(deadline);
        if let Some(cluster) = &self.cluster {
            cluster.vacate(deadline);
        }
        false
    }

    /// Hands all sessions and outboxes over to other nodes, and returns whether that succeeded. Leaves a quarter of the
    /// remaining time for the later steps.
    fn give_all(&self, deadline: Instant) -> bool {
        let within = deadline.saturating_duration_since(Instant::now()) * 3 / 4;
        let is_given = self
            .cluster
            .as_ref()
            .is_none_or(|cluster| cluster.give_all(within));
        if !is_given {
            log::error!(
                "this node has not left the cluster for good: it still has sessions, or messages for other nodes; start it again and let it leave when all others are up, or with a longer drain-timeout"
            );
        }
        is_given
    }

    /// Hands the sessions of connected clients over to other nodes. Leaves half of the remaining time for the later steps.
    fn give_connected(&self, deadline: Instant) {
        let within = deadline.saturating_duration_since(Instant::now()) / 2;
        if self
            .cluster
            .as_ref()
            .is_some_and(|cluster| !cluster.give_connected(within))
        {
            log::warn!(
                "not all sessions of connected clients were handed over in time: the rest stay with this node; raise drain-timeout"
            );
        }
    }

    /// Whether the clients are gone, and the shards' last commits wait for copies of the store that are out of reach. That is
    /// so on the last node of a cluster that stops.
    pub(super) fn is_stranded(&self) -> bool {
        self.clients.connected() == 0
            && self
                .store_thread
                .as_ref()
                .is_some_and(StoreThread::is_stranded)
    }
}

/// Returns false if the node was no longer a member.
pub(super) fn stop_cluster(cluster: Cluster, leaves: bool, deadline: Instant) -> bool {
    let left = || deadline.saturating_duration_since(Instant::now());
    cluster.hand_replicas_on(left() / 2);
    cluster.stop(if leaves {
        StopMode::Leaves(left())
    } else {
        StopMode::Stays
    })
}
