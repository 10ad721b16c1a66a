// SPDX-License-Identifier: Apache-2.0
//! The network between nodes: it delays, reorders, drops and duplicates datagrams, and can be cut between any two nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use corqtt_port::doubles::Dice;

use super::node::node_at;
use crate::simulation::lock;

#[derive(Debug)]
pub(super) struct Datagram {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    pub(super) bytes: Vec<u8>,
}

/// The datagrams that all sockets have sent since the last step.
#[derive(Clone, Debug, Default)]
pub(super) struct Outbox(Arc<Mutex<Vec<Datagram>>>);

impl Outbox {
    pub(super) fn put(&self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        let bytes = bytes.to_vec();
        let mut waiting = lock(&self.0);
        waiting.push(Datagram { from, to, bytes });
    }

    fn take(&self) -> Vec<Datagram> {
        let mut waiting = lock(&self.0);
        std::mem::take(&mut waiting)
    }
}

#[derive(Debug)]
pub(super) struct Network {
    dice: Dice,
    pub(super) outbox: Outbox,
    /// By arrival time (ms), then by order of sending.
    on_way: BTreeMap<(u64, u64), Datagram>,
    sent: u64,
    /// The longest delay of a datagram.
    delay_max_ms: u64,
    /// The percentage of datagrams that are dropped. The same percentage is duplicated.
    pub(super) troubled: u64,
    /// The pairs of nodes that cannot reach each other, the smaller number first.
    cut: BTreeSet<(usize, usize)>,
}

impl Network {
    pub(super) fn new(mut dice: Dice) -> Self {
        Self {
            delay_max_ms: 1 + dice.roll() % 20,
            troubled: 0,
            dice,
            outbox: Outbox::default(),
            on_way: BTreeMap::new(),
            sent: 0,
            cut: BTreeSet::new(),
        }
    }

    /// Cuts or restores the network between two nodes, in both directions.
    pub(super) fn set_cut(&mut self, one: usize, other: usize, is_cut: bool) {
        let pair = (one.min(other), one.max(other));
        if is_cut {
            self.cut.insert(pair);
        } else {
            self.cut.remove(&pair);
        }
    }

    pub(super) fn mend(&mut self) {
        self.cut.clear();
        self.troubled = 0;
    }

    pub(super) fn reaches(&self, one: usize, other: usize) -> bool {
        !self.cut.contains(&(one.min(other), one.max(other)))
    }

    /// Schedules the newly sent datagrams, and returns those that arrive by `now_ms`.
    pub(super) fn carry(&mut self, now_ms: u64) -> Vec<Datagram> {
        for datagram in self.outbox.take() {
            let is_lost = self.dice.roll() % 100 < self.troubled;
            let copies = 1 + u64::from(self.dice.roll() % 100 < self.troubled);
            let (from, to) = (node_at(datagram.from), node_at(datagram.to));
            if is_lost || !self.reaches(from, to) {
                continue;
            }
            for _ in 0..copies {
                self.sent += 1;
                let due_ms = now_ms + 1 + self.dice.roll() % self.delay_max_ms;
                let copy = Datagram {
                    bytes: datagram.bytes.clone(),
                    ..datagram
                };
                self.on_way.insert((due_ms, self.sent), copy);
            }
        }
        let later = self.on_way.split_off(&(now_ms + 1, 0));
        let due = std::mem::replace(&mut self.on_way, later).into_values();
        // a cut also drops the datagrams that were in flight
        due.filter(|each| !self.cut.contains(&pair(each))).collect()
    }
}

fn pair(datagram: &Datagram) -> (usize, usize) {
    let (from, to) = (node_at(datagram.from), node_at(datagram.to));
    (from.min(to), from.max(to))
}
