// SPDX-License-Identifier: Apache-2.0
//! Follows what the nodes hold and drop, after each step and across their processes.

use std::collections::BTreeMap;

use corqtt_shards::{Census, SessionUse};

use super::super::world::World;

#[derive(Debug, Default)]
struct Observed {
    /// A node that is down keeps its last one, since its store still has those queues.
    census: Census,
    /// The process that `census` is of.
    start: u64,
    /// What the node has dropped for lack of room in the last step.
    new_drops: u64,
}

#[derive(Debug)]
pub(super) struct Observer {
    nodes: Vec<Observed>,
    /// The drops of all processes, by reason.
    dropped: BTreeMap<&'static str, u64>,
}

/// Whether a queue's limit, `queued-bytes` or a quota is behind a reason for drops.
fn is_for_room(reason: &str) -> bool {
    reason.starts_with("queue-full")
}

impl Observer {
    pub(super) fn new(world: &World) -> Self {
        Self {
            nodes: world.nodes.iter().map(|_| Observed::default()).collect(),
            dropped: BTreeMap::new(),
        }
    }

    pub(super) fn turn(&mut self, world: &World) {
        for (node, observed) in world.nodes.iter().zip(&mut self.nodes) {
            observed.new_drops = 0;
            let Some(census) = node.census() else {
                continue;
            };
            if std::mem::replace(&mut observed.start, node.starts) != node.starts {
                observed.census.dropped.clear();
            }
            for (reason, count) in &census.dropped {
                let more = count - observed.census.dropped.get(reason).unwrap_or(&0);
                if more > 0 {
                    log::debug!("n{} has dropped {more}: {reason}", node.number);
                    *self.dropped.entry(reason).or_default() += more;
                    observed.new_drops += if is_for_room(reason) { more } else { 0 };
                }
            }
            observed.census = census;
        }
    }

    pub(super) const fn dropped(&self) -> &BTreeMap<&'static str, u64> {
        &self.dropped
    }

    pub(super) fn dropped_for_room(&self) -> u64 {
        let all = self.dropped.iter();
        all.filter(|(reason, _)| is_for_room(reason))
            .map(|(_, count)| count)
            .sum()
    }

    /// The nodes that have dropped messages for lack of room in the last step.
    pub(super) fn dropping_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].new_drops > 0)
    }

    pub(super) fn sessions_of(&self, node: usize) -> &[SessionUse] {
        &self.nodes[node].census.sessions
    }

    /// The sum of `measure` over the cluster's clients. One with a session on several nodes counts once.
    pub(super) fn total(&self, measure: impl Fn(&SessionUse) -> u64) -> u64 {
        let mut by_client = BTreeMap::<&str, u64>::new();
        for session in self.nodes.iter().flat_map(|node| &node.census.sessions) {
            let highest = by_client.entry(&session.client_id).or_default();
            *highest = measure(session).max(*highest);
        }
        by_client.values().sum()
    }

    pub(super) fn has_outbox_entries(&self) -> bool {
        self.nodes.iter().any(|node| node.census.has_outbox_entries)
    }
}
