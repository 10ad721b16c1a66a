// SPDX-License-Identifier: Apache-2.0
//! The room for handshakes, from the first byte to the end of CONNECT, that go on beyond `connect-timeout`.
//!
//! They get only a part of the node's and of a listener's connections, and one address only a part of that. So slow callers
//! cannot keep out those that finish in time.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use corqtt_port::locks::lock;
use hashbrown::HashMap;

use crate::socket::listener::counted_address;

const SLOW_MAX: usize = 4096;
/// The slow handshakes' part of a limit on connections, and one address's part of the slow handshakes.
const PART: usize = 4;

/// What a slow handshake counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Scope {
    Node,
    /// The first of the listeners that share a name, and so a limit.
    Listener(usize),
    Address(Option<IpAddr>),
}

#[derive(Debug)]
pub(crate) struct SlowHandshakes {
    maximum: usize,
    /// By a listener's index, its scope and the limit of that.
    listeners: Vec<(Scope, usize)>,
    counts: Mutex<HashMap<Scope, usize, foldhash::fast::RandomState>>,
}

/// Counts one slow handshake until it is dropped.
#[derive(Debug)]
pub(crate) struct SlowPermit {
    room: Arc<SlowHandshakes>,
    scopes: [Scope; 3],
    /// No progress keeps the handshake beyond this time (monotonic ms).
    pub(crate) ends_ms: u64,
}

/// `connections_max` is 0 for no limit.
fn part_of(connections_max: usize) -> usize {
    match connections_max {
        0 => SLOW_MAX,
        _ => (connections_max / PART).clamp(1, SLOW_MAX),
    }
}

impl SlowHandshakes {
    /// Takes the node's limit on connections, and each listener's name and limit.
    pub(crate) fn new(connections_max: usize, named: &[(&str, usize)]) -> Self {
        let maximum = part_of(connections_max);
        let listeners = named.iter().map(|(id, limit)| {
            let first = named.iter().position(|(other, _)| other == id).unwrap_or(0);
            (Scope::Listener(first), part_of(*limit).min(maximum))
        });
        Self {
            maximum,
            listeners: listeners.collect(),
            counts: Mutex::default(),
        }
    }

    /// `None`: there is no room.
    pub(crate) fn take(
        self: &Arc<Self>,
        listener: u16,
        address: Option<IpAddr>,
        ends_ms: u64,
    ) -> Option<SlowPermit> {
        let of_listener @ (_, listener_max) = *self.listeners.get(usize::from(listener))?;
        let address = Scope::Address(address.map(counted_address));
        let limits = [
            (Scope::Node, self.maximum),
            of_listener,
            (address, listener_max.div_ceil(PART)),
        ];
        let mut counts = lock(&self.counts);
        let is_full = |(scope, limit): &(Scope, usize)| counts.get(scope) >= Some(limit);
        if limits.iter().any(is_full) {
            return None;
        }
        let scopes = limits.map(|(scope, _)| scope);
        for scope in scopes {
            *counts.entry(scope).or_default() += 1;
        }
        Some(SlowPermit {
            room: self.clone(),
            scopes,
            ends_ms,
        })
    }
}

impl Drop for SlowPermit {
    fn drop(&mut self) {
        let mut counts = lock(&self.room.counts);
        for scope in self.scopes {
            if let Some(count @ 2..) = counts.remove(&scope) {
                counts.insert(scope, count - 1);
            }
        }
    }
}
