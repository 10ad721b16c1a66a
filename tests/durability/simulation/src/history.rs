// SPDX-License-Identifier: Apache-2.0
//! What the clients did and saw, in simulated time. The invariants are checked against this record.

use std::collections::BTreeMap;
use std::ops::Range;

/// Topics below this prefix hold one device's retained will, or what the device retains after its CONNACK.
pub(super) const STATUS: &str = "status/";

/// A connection, from its CONNECT on.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) client_id: String,
    pub(super) node: usize,
    /// Which of the node's processes had the connection, counted from 1.
    pub(super) start: u64,
    pub(super) asked_ms: u64,
    /// CONNACK came, with success.
    pub(super) accepted_ms: Option<u64>,
    pub(super) ended_ms: Option<u64>,
    /// The client sent DISCONNECT, so there is no will if the broker has read it.
    pub(super) has_sent_disconnect: bool,
    /// The broker may not have read the client's last packets: it sent DISCONNECT itself, or the client closed the
    /// socket with requests unanswered.
    pub(super) is_unread: bool,
    /// The connection has a will on a topic below `w/`.
    pub(super) has_will: bool,
    /// The session outlives the connection.
    pub(super) is_persistent: bool,
    /// The connection was made after the healing, to check the final state.
    pub(super) is_probe: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Subscription {
    /// An index into [`History::connections`].
    pub(super) connection: usize,
    pub(super) filter: String,
    pub(super) qos: u8,
    pub(super) asked_ms: u64,
    /// SUBACK came, with success.
    pub(super) accepted_ms: Option<u64>,
    /// The node had no lease at some time between SUBSCRIBE and SUBACK, so other nodes may not know the filter yet.
    pub(super) is_unsure: bool,
    /// UNSUBSCRIBE was sent.
    pub(super) ended_ms: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct Publish {
    pub(super) connection: usize,
    pub(super) topic: String,
    pub(super) qos: u8,
    pub(super) retain: bool,
    /// The payload is empty, which removes the topic's retained message.
    pub(super) is_removal: bool,
    pub(super) sent_ms: u64,
    /// The time and reason code of PUBACK or PUBREC.
    pub(super) answered: Option<(u64, u8)>,
}

/// Identifies a received message: a publish by its index, or a will by the index of its connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    Publish(usize),
    Will(usize),
}

#[derive(Clone, Debug)]
pub(super) struct Received {
    pub(super) connection: usize,
    pub(super) what: What,
    pub(super) topic: String,
    pub(super) retain: bool,
}

/// The events of a run. Entries refer to each other by their indexes in these vectors.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) connections: Vec<Connection>,
    pub(super) subscriptions: Vec<Subscription>,
    pub(super) publishes: Vec<Publish>,
    pub(super) received: Vec<Received>,
    /// The killed processes: node, process number and time.
    pub(super) kills: Vec<(usize, u64, u64)>,
    /// The periods in which a node had no lease: node, first time and last time.
    cut_offs: Vec<(usize, u64, u64)>,
    /// The times at which some node had no link to a peer.
    pub(super) unlinked: Vec<Range<u64>>,
    /// When the log first had the will of a connection.
    pub(super) committed_wills: BTreeMap<usize, u64>,
    /// The nodes' wall clocks differ by less than a tenth of a lease.
    pub(super) clocks_agree: bool,
    /// When the first fault happened.
    pub(super) first_fault_ms: u64,
    /// The time from which there was no more fault.
    pub(super) healed_ms: u64,
}

impl History {
    /// The connection was accepted, and has not ended.
    pub(super) fn is_live(&self, connection: usize) -> bool {
        let connection = &self.connections[connection];
        connection.accepted_ms.is_some() && connection.ended_ms.is_none()
    }

    /// When the process that had the connection was killed, if it was.
    pub(super) fn killed_ms(&self, connection: usize) -> Option<u64> {
        let Connection { node, start, .. } = self.connections[connection];
        let mut kills = self.kills.iter();
        let found = kills.find(|(other, which, _)| (*other, *which) == (node, start))?;
        Some(found.2)
    }

    /// Records a period in which a node had no lease.
    pub(super) fn note_cut_off(&mut self, node: usize, since_ms: u64, until_ms: u64) {
        let mut known = self.cut_offs.iter_mut().rev();
        match known.find(|(other, ..)| *other == node) {
            Some((_, _, last_ms)) if *last_ms >= since_ms => *last_ms = until_ms,
            _ => self.cut_offs.push((node, since_ms, until_ms)),
        }
    }

    /// Records a step in which some node had no link to a peer.
    pub(super) fn note_unlinked(&mut self, step: Range<u64>) {
        match self.unlinked.last_mut() {
            Some(last) if last.end == step.start => last.end = step.end,
            _ => self.unlinked.push(step),
        }
    }

    /// The beginning of the node's first period without a lease that overlaps `at_ms`.
    pub(super) fn cut_off_since_ms(&self, node: usize, at_ms: Range<u64>) -> Option<u64> {
        let mut known = self.cut_offs.iter();
        let found = known.find(|(other, since_ms, until_ms)| {
            *other == node && *since_ms < at_ms.end && *until_ms >= at_ms.start
        });
        found.map(|(_, since_ms, _)| *since_ms)
    }

    /// How often a connection received a message, not counting deliveries with the RETAIN flag.
    pub(super) fn times(&self, connection: usize, what: &What) -> usize {
        let all = self.received.iter();
        all.filter(|each| each.connection == connection && each.what == *what && !each.retain)
            .count()
    }
}

/// A hash of the history, by which two runs of one seed are compared.
pub(super) fn trace(history: &impl std::fmt::Debug) -> u64 {
    // FNV-1a
    let step = |sum: u64, byte: u8| (sum ^ u64::from(byte)).wrapping_mul(0x100_0000_01B3);
    format!("{history:?}")
        .bytes()
        .fold(0xCBF2_9CE4_8422_2325, step)
}

/// Whether a filter matches a topic. A `$share/GROUP/` prefix is ignored.
pub(super) fn matches(filter: &str, topic: &str) -> bool {
    let filter = match filter.strip_prefix("$share/") {
        Some(rest) => rest.split_once('/').map_or("", |(_, filter)| filter),
        None => filter,
    };
    let mut levels = topic.split('/');
    for wanted in filter.split('/') {
        match (wanted, levels.next()) {
            ("#", _) => return true,
            ("+", Some(_)) => {}
            (wanted, Some(level)) if wanted == level => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}
