// SPDX-License-Identifier: Apache-2.0
//! Tells since when the nodes that run have been able to serve. A node that stays down does not disturb them.

use super::super::delays::DELAY_MS;
use super::super::node::Node;
use super::super::world::World;

#[derive(Debug, Default)]
pub(super) struct Health {
    disturbed_ms: u64,
    stalled_ms: u64,
    /// Which start of each node runs; 0 if none does.
    running: Vec<u64>,
    /// When the last node died, while any is down.
    died_ms: Option<u64>,
}

impl Health {
    pub(super) fn turn(&mut self, world: &World) {
        let now_ms = world.now_ms;
        let start = |node: &Node| if node.has_process() { node.starts } else { 0 };
        let running = Vec::from_iter(world.nodes.iter().map(start));
        let has_changed = running != self.running;
        if has_changed {
            self.died_ms = running.contains(&0).then_some(now_ms);
            self.running = running;
        }
        let alive = Vec::from_iter(world.nodes.iter().filter(|node| node.has_process()));
        let serves = |node: &&Node| {
            let mut others = alive.iter().filter(|other| other.number != node.number);
            node.is_open()
                && node.runs(now_ms)
                && node
                    .delayed_until_ms
                    .is_none_or(|until_ms| until_ms == 0 || until_ms + DELAY_MS < now_ms)
                && node.links() == alive.len() - 1
                && others.all(|other| world.reaches(node.number, other.number))
        };
        if has_changed || world.network.loss_percent > 0 || !alive.iter().all(serves) {
            self.disturbed_ms = now_ms;
        }
        if world.log.is_held_up() || alive.iter().any(|node| node.cut_off_ms >= now_ms) {
            self.stalled_ms = now_ms;
        }
    }

    /// The last time at which a node died, started, was paused or delayed, or lacked a link.
    pub(super) const fn disturbed_ms(&self) -> u64 {
        self.disturbed_ms
    }

    /// The last time at which the log was held up, or a node had no lease.
    pub(super) const fn stalled_ms(&self) -> u64 {
        self.stalled_ms
    }

    pub(super) const fn has_node_down(&self) -> bool {
        self.died_ms.is_some()
    }

    /// Whether a job that was published at this time may be in the store of a node that is down.
    pub(super) fn may_be_away(&self, sent_ms: u64) -> bool {
        self.died_ms.is_some_and(|died_ms| sent_ms <= died_ms)
    }
}
