// SPDX-License-Identifier: Apache-2.0
//! Takes the broker down: clients first, then the cluster, the store, the events and the bridge.
//!
//! In a complete drain the store stops after the shards, so that it commits everything that was acknowledged. An abrupt
//! stop ends the store while the shards still run.

use std::time::{Duration, Instant};

use corqtt_cluster::StopMode;
use corqtt_events::Events;
use corqtt_port::departure::Departure;
use corqtt_settings::Leave;
use corqtt_shards::{DrainStep, ToShard};
use corqtt_store::StoreThread;

use super::broker::Broker;
use super::inboxes::Asked;

/// How long the store may take to commit acknowledged data in an abrupt stop, such as after the drain timeout.
const STORE_ENDS_WITHIN: Duration = Duration::from_secs(5);
/// The error of [`Broker::drain`] for a node that is no longer a member.
const NOT_IN_CLUSTER: &str = "because it is not in its cluster";
const TIMED_OUT: &str = "at drain-timeout with connections left, or a store that had not answered";
const STRANDED_POLL: Duration = Duration::from_millis(50);

impl Broker {
    /// Shuts the broker down: publishes the wills that neither the store nor the cluster keeps, then disconnects the clients.
    /// With `--leave=now` in a cluster it does neither, and other nodes publish the replicated wills. An operator's HTTP
    /// request to leave the cluster overrides `--leave`.
    ///
    /// # Errors
    /// A phrase that completes "server stopped ...", for example when `timeout` passed with connections still open.
    pub fn drain(mut self, timeout: Duration) -> Result<(), &'static str> {
        let deadline = Instant::now() + timeout;
        if self
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.proposer().is_to_leave())
        {
            self.leave = Leave::Leave;
        }
        let is_abrupt = self.leave == Leave::Now && self.cluster.is_some();
        let bridge = self.bridge.take();
        let mut events = self.events().take().expect("a broker is drained once");
        let drained = self.drain_clients(&events, timeout, deadline);
        // the events and the bridge stop last, because they report every disconnect
        let deadline = if is_abrupt { Instant::now() } else { deadline };
        events.stop(deadline);
        if let Some(bridge) = bridge {
            bridge.stop(deadline);
        }
        drained
    }

    fn drain_clients(
        self,
        events: &Events,
        timeout: Duration,
        deadline: Instant,
    ) -> Result<(), &'static str> {
        self.admin.drain();
        if self.leave == Leave::Now && self.cluster.is_some() {
            return self.end_now();
        }
        self.mqtt_bridges.stop();
        let mut leaves = self.leave == Leave::Leave;
        if let Some(cluster) = &self.cluster {
            let departure = match self.leave {
                Leave::Leave => Departure::Leaving,
                Leave::Drain | Leave::Now => Departure::Stopping,
            };
            cluster.proposer().depart(departure, timeout / 2);
        }
        if !self.begin(DrainStep::Wills).wait(Some(deadline)) {
            return self.time_out();
        }
        if leaves {
            leaves = self.give_all(deadline);
        } else {
            self.give_connected(deadline);
            if let Some(cluster) = &self.cluster {
                cluster.vacate(deadline);
            }
        }
        let mut closing = self.begin(DrainStep::Close);
        while !closing.wait(Some(deadline.min(Instant::now() + STRANDED_POLL)))
            && !self.is_stranded()
        {
            if Instant::now() >= deadline {
                return self.time_out();
            }
        }
        events.settle();
        self.admin.stop();
        if let Some(store_thread) = &self.store_thread {
            store_thread.flush_to_copies(STORE_ENDS_WITHIN);
        }
        if let Some(cluster) = &self.cluster {
            cluster.hand_replicas_on(deadline.saturating_duration_since(Instant::now()) / 2);
        }
        let stop_mode = if leaves {
            StopMode::Leaves(deadline.saturating_duration_since(Instant::now()))
        } else {
            StopMode::Stays
        };
        let was_out = self.cluster.is_some_and(|cluster| !cluster.stop(stop_mode));
        if let Some(store_thread) = &self.store_thread {
            store_thread.stop_serving();
        }
        if !closing.wait(Some(Instant::now() + STORE_ENDS_WITHIN)) {
            return Err(TIMED_OUT);
        }
        let ended = self.shards.into_iter().all(|shard| shard.join().is_ok());
        if let Some(store_thread) = self.store_thread {
            store_thread.stop();
        }
        if was_out {
            Err(NOT_IN_CLUSTER)
        } else if !ended {
            Err("after a shard had failed")
        } else if self.leave == Leave::Leave && !leaves {
            Err("as a member still: its store is needed")
        } else {
            Ok(())
        }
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

    /// Stops at once, instead of a drain or after one has timed out: gives the store `STORE_ENDS_WITHIN` to commit what was
    /// acknowledged, and tells the cluster that this node stops but stays a member. The clients' connections close when the
    /// process exits.
    fn end_now(self) -> Result<(), &'static str> {
        if let Some(store_thread) = self.store_thread {
            store_thread.stop_within(STORE_ENDS_WITHIN);
        }
        match self.cluster.map(|cluster| cluster.stop(StopMode::Stays)) {
            Some(false) => Err(NOT_IN_CLUSTER),
            Some(true) | None => Ok(()),
        }
    }

    fn time_out(self) -> Result<(), &'static str> {
        // report the timeout, which matters more than an error of the cluster
        let _ = self.end_now();
        Err(TIMED_OUT)
    }

    /// Whether the clients are gone, and the shards' last commits wait for copies of the store that are out of reach. That is
    /// so on the last node of a cluster that stops.
    fn is_stranded(&self) -> bool {
        self.clients.connected() == 0
            && self
                .store_thread
                .as_ref()
                .is_some_and(StoreThread::is_stranded)
    }

    fn begin(&self, step: DrainStep) -> Asked {
        Asked::new(&self.inboxes, |reply| ToShard::Drain(step, reply))
    }
}
