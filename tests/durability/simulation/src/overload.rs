// SPDX-License-Identifier: Apache-2.0
//! A crowd of clients that overloads the cluster, and what must hold afterwards.
//!
//! Each client begins a session, moves it to the next node, and ends it there. A refused client tries again. In the end
//! all clients must have been served, the log must be idle, and the leader must never have had more than a few
//! proposals per node waiting.

use super::client::{Connect, Packet, Wire};
use super::world::World;

const CLIENTS: usize = 90;
const RETRY_MS: (u64, u64) = (200, 600);
/// The log is idle once it has had no new entry for this long.
const QUIET_MS: u64 = 1_500;
/// The time after the healing within which the crowd must be served and the log idle.
pub(super) const SETTLE_MS: u64 = 15_000;
/// Per node, the leader may hold a batch, the node's rows, a membership entry, and one proposal given up at a leader change.
const WAITING_PER_NODE_MAX: usize = 4;

/// What a client's next connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Begin,
    Move,
    End,
}

#[derive(Debug)]
struct Client {
    id: String,
    node: usize,
    /// `None` once the client has ended its session.
    step: Option<Step>,
    wire: Option<Wire>,
    comes_ms: u64,
}

/// Empty until [`Self::arrive`].
#[derive(Debug, Default)]
pub(super) struct Crowd {
    clients: Vec<Client>,
    sessions_lost: usize,
    /// The log's last index, and when that entry was first seen (ms).
    log_end: (u64, u64),
}

impl Crowd {
    pub(super) fn arrive(&mut self, world: &World) {
        let client = |number| Client {
            id: format!("crowd{number}"),
            node: number % world.nodes.len(),
            step: Some(Step::Begin),
            wire: None,
            comes_ms: world.now_ms,
        };
        self.clients = (0..CLIENTS).map(client).collect();
    }

    pub(super) fn turn(&mut self, world: &mut World) {
        if self.log_end.0 != world.log.last() {
            self.log_end = (world.log.last(), world.now_ms);
        }
        for client in &mut self.clients {
            let step = client.step;
            let is_present = client.turn(world);
            self.sessions_lost +=
                usize::from(step == Some(Step::Move) && is_present == Some(false));
        }
    }

    /// Clients that did not find their session at the next node.
    pub(super) const fn sessions_lost(&self) -> usize {
        self.sessions_lost
    }

    /// Why the cluster has not recovered from the crowd. `None` if it has, or if no crowd came.
    pub(super) fn why_unsettled(&self, world: &World) -> Option<String> {
        let waiting = self
            .clients
            .iter()
            .filter(|client| client.step.is_some())
            .count();
        let peak = world.log.waiting_peak();
        if self.clients.is_empty() {
            None
        } else if peak > WAITING_PER_NODE_MAX * world.nodes.len() {
            Some(format!("overload: {peak} proposals waited at the leader"))
        } else if waiting > 0 {
            Some(format!("overload: {waiting} clients are not let in"))
        } else {
            let is_busy = world.now_ms < self.log_end.1 + QUIET_MS;
            is_busy.then(|| "overload: the log does not come to rest".to_owned())
        }
    }
}

impl Client {
    /// Returns Session Present if the client is accepted in this step.
    fn turn(&mut self, world: &mut World) -> Option<bool> {
        let step = self.step?;
        let Some(wire) = &mut self.wire else {
            if self.comes_ms <= world.now_ms {
                self.connect(step, world);
            }
            return None;
        };
        let Some(Packet::Connected(0, is_present)) = wire.receive().into_iter().next()? else {
            self.wire = None;
            self.comes_ms = world.now_ms + world.between(RETRY_MS);
            return None;
        };
        wire.disconnect();
        self.wire = None;
        self.step = match step {
            Step::Begin => {
                self.node = world.next_node(self.node);
                Some(Step::Move)
            }
            Step::Move => Some(Step::End),
            Step::End => None,
        };
        Some(is_present)
    }

    fn connect(&mut self, step: Step, world: &mut World) {
        if world.nodes[self.node].is_lost {
            self.node = world.next_node(self.node);
        }
        let Ok(stream) = world.nodes[self.node].connect() else {
            self.comes_ms = world.now_ms + world.between(RETRY_MS);
            return;
        };
        self.wire.insert(Wire::new(stream)).connect(&Connect {
            retains_will: false,
            client_id: &self.id,
            clean_start: step == Step::End,
            expiry_secs: if step == Step::End { 0 } else { 600 },
            will: None,
        });
    }
}
