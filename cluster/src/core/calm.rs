// SPDX-License-Identifier: Apache-2.0
//! Times the checks that find nothing to do in a calm cluster: each tick has one look at the cluster in place of all of theirs.

use std::sync::Arc;

use corqtt_port::kernel::boottime_ns;
use corqtt_port::locks::lock;

use super::handle::Proposer;
use super::shared::Shared;
use crate::entry::NodeId;
use crate::machine::NodeRow;
use crate::tick::{TICK, next_tick};

/// The cluster is calm once it has been healthy and unchanged for so many ticks.
const TICKS_TO_CALM: u64 = 10;
/// A calm cluster is checked once in so many ticks.
const TICKS_PER_CHECK: u64 = 5;

/// The leader and the applied index of a cluster in which nothing is amiss.
type Healthy = (NodeId, u64);

#[derive(Debug, Default)]
struct Calm {
    last: Option<Healthy>,
    unchanged_ticks: u64,
}

impl Calm {
    /// If the checks are due at this tick, returns whether the cluster is calm.
    fn handle_tick(&mut self, now: Option<Healthy>) -> Option<bool> {
        let is_unchanged = now.is_some() && now == self.last;
        self.last = now;
        self.unchanged_ticks = if is_unchanged {
            self.unchanged_ticks + 1
        } else {
            0
        };
        match self.unchanged_ticks.checked_sub(TICKS_TO_CALM) {
            None => Some(false),
            Some(calm_ticks) => calm_ticks.is_multiple_of(TICKS_PER_CHECK).then_some(true),
        }
    }
}

impl Shared {
    /// Waits for the next tick, or for about a second while the cluster stays calm. Returns whether it is calm.
    pub(super) async fn next_check(&self) -> bool {
        let mut checks = self.checks.subscribe();
        // the wait cannot fail: `self` has the sender
        let _ = checks.changed().await;
        *checks.borrow()
    }

    pub(super) async fn time_checks(self: Arc<Self>) {
        let mut calm = Calm::default();
        loop {
            next_tick(TICK).await;
            if let Some(is_calm) = calm.handle_tick(self.healthy()) {
                self.checks.send_replace(is_calm);
            }
        }
    }

    fn healthy(&self) -> Option<Healthy> {
        let has_lease = lock(&self.lease).until_ns() > Some(boottime_ns());
        let is_linked = |node| node == self.me || self.peers.link(node).is_some();
        let is_up = |row: NodeRow| row.is_live && is_linked(row.node);
        let is_healthy = has_lease
            && !self.is_shutting_down()
            && self.raft.look(|tables| tables.nodes().all(is_up));
        let leader = self.raft.leader().filter(|_| is_healthy)?;
        Some((leader, *self.applied.borrow()))
    }
}

impl Proposer {
    /// Waits until periodic checks are due: five times a second, or once while all members are up and the log stands still.
    pub async fn next_check(&self) {
        self.shared.next_check().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(leader: u64, applied: u64) -> Option<Healthy> {
        NodeId::new(leader).map(|leader| (leader, applied))
    }

    /// Which of 21 ticks with the same state have checks.
    fn checked(calm: &mut Calm, now: Option<Healthy>) -> Vec<u64> {
        Vec::from_iter((0..=20).filter(|_| calm.handle_tick(now).is_some()))
    }

    #[test]
    fn checks_thin_out_until_the_first_tick_after_any_change() {
        let mut calm = Calm::default();
        let thinning = Vec::from_iter((0..=10).chain([15, 20]));
        for now in [healthy(1, 7), healthy(1, 8), healthy(2, 8)] {
            assert_eq!(checked(&mut calm, now), thinning);
        }
        assert_eq!(checked(&mut calm, None), Vec::from_iter(0..=20));
    }
}
