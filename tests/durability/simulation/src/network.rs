// SPDX-License-Identifier: Apache-2.0
//! The network between nodes: it delays, reorders, drops and duplicates datagrams, and can be cut between any two nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use corqtt_port::doubles::Dice;

use crate::lock;

#[derive(Debug)]
pub(super) struct Datagram {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    pub(super) bytes: Vec<u8>,
}

/// The datagrams that all sockets have sent since the last step.
#[derive(Clone, Debug, Default)]
pub(super) struct SendQueue(Arc<Mutex<Vec<Datagram>>>);

impl SendQueue {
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
    pub(super) send_queue: SendQueue,
    /// By arrival time (ms), then by order of sending.
    in_flight: BTreeMap<(u64, u64), Datagram>,
    sent: u64,
    /// The longest delay of a datagram.
    delay_max_ms: u64,
    /// The percentage of datagrams that are dropped. The same percentage is duplicated.
    pub(super) loss_percent: u64,
    /// The pairs of nodes that cannot reach each other, the smaller number first.
    cut: BTreeSet<(usize, usize)>,
    /// The senders and receivers whose datagrams are dropped even after [`Self::mend`].
    broken: BTreeSet<(usize, usize)>,
}

impl Network {
    pub(super) fn new(mut dice: Dice) -> Self {
        Self {
            delay_max_ms: 1 + dice.roll() % 20,
            loss_percent: 0,
            dice,
            send_queue: SendQueue::default(),
            in_flight: BTreeMap::new(),
            sent: 0,
            cut: BTreeSet::new(),
            broken: BTreeSet::new(),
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
        self.loss_percent = 0;
    }

    /// Breaks or restores the network from one node to another.
    pub(super) fn set_broken(&mut self, from: usize, to: usize, is_broken: bool) {
        if is_broken {
            self.broken.insert((from, to));
        } else {
            self.broken.remove(&(from, to));
        }
    }

    pub(super) fn mend_broken(&mut self) {
        self.broken.clear();
    }

    /// Whether datagrams pass in both directions.
    pub(super) fn reaches(&self, one: usize, other: usize) -> bool {
        self.passes(one, other) && self.passes(other, one)
    }

    fn passes(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from.min(to), from.max(to))) && !self.broken.contains(&(from, to))
    }

    /// Schedules the newly sent datagrams, and returns those that arrive by `now_ms`.
    pub(super) fn carry(&mut self, now_ms: u64) -> Vec<Datagram> {
        for datagram in self.send_queue.take() {
            let is_lost = self.dice.roll() % 100 < self.loss_percent;
            let copies = 1 + u64::from(self.dice.roll() % 100 < self.loss_percent);
            let (from, to) = (node_at(datagram.from), node_at(datagram.to));
            if is_lost || !self.passes(from, to) {
                continue;
            }
            for _ in 0..copies {
                self.sent += 1;
                let due_ms = now_ms + 1 + self.dice.roll() % self.delay_max_ms;
                let copy = Datagram {
                    bytes: datagram.bytes.clone(),
                    ..datagram
                };
                self.in_flight.insert((due_ms, self.sent), copy);
            }
        }
        let later = self.in_flight.split_off(&(now_ms + 1, 0));
        let due = std::mem::replace(&mut self.in_flight, later).into_values();
        // a cut also drops the datagrams that were in flight
        due.filter(|each| self.passes(node_at(each.from), node_at(each.to)))
            .collect()
    }
}

/// The number of the node with this address.
pub(super) fn node_at(address: SocketAddr) -> usize {
    match address.ip() {
        IpAddr::V4(ip) => usize::from(ip.octets()[3]),
        IpAddr::V6(_) => usize::MAX,
    }
}

pub(super) fn address(node: usize, port: u16) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, node as u8), port).into()
}
