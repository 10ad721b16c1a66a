// SPDX-License-Identifier: Apache-2.0
//! What the clients of the `--keeping` scenario did and saw, in simulated time. A client is an index into the roles.

use std::ops::Range;

use super::super::faults::Fault;
use super::roles::{Audience, audiences};

/// The longest time for which a node trusts its tables after its last lease was granted.
pub(super) const LEASE_MAX_MS: u64 = 1_200;
/// The time within which a node notices a closed socket.
const NOTICED_MS: u64 = 50;

/// A connection, from its CONNECT on.
#[derive(Debug, Default)]
pub(super) struct Connection {
    pub(super) client: usize,
    pub(super) node: usize,
    pub(super) asked_ms: u64,
    /// The time and reason code of CONNACK.
    pub(super) answered: Option<(u64, u8)>,
    pub(super) is_present: bool,
    /// When the client stopped reading and writing on the connection.
    pub(super) left_ms: Option<u64>,
    /// When either side closed the socket.
    pub(super) ended_ms: Option<u64>,
    /// The client sent DISCONNECT.
    pub(super) has_sent_disconnect: bool,
    /// The reason code of the broker's DISCONNECT.
    pub(super) dismissed: Option<u8>,
}

impl Connection {
    pub(super) fn accepted_ms(&self) -> Option<u64> {
        succeeded_ms(self.answered)
    }

    pub(super) fn is_refused(&self) -> bool {
        self.answered.is_some() && self.accepted_ms().is_none()
    }
}

fn succeeded_ms(answered: Option<(u64, u8)>) -> Option<u64> {
    answered.and_then(|(at_ms, reason)| (reason < 0x80).then_some(at_ms))
}

/// A publish or a will. Its payload holds its number, and messages are numbered in the order of their first sending.
#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) number: usize,
    pub(super) client: usize,
    pub(super) topic: &'static str,
    pub(super) qos: u8,
    pub(super) packet_id: u16,
    pub(super) is_will: bool,
    /// The time and connection of each attempt to send the message; never empty.
    pub(super) sent: Vec<(u64, usize)>,
    /// The time and reason code of PUBACK or PUBREC.
    pub(super) answered: Option<(u64, u8)>,
    /// The message was sent again to a session that may have started fresh, so it may arrive twice.
    pub(super) is_doubted: bool,
    pub(super) arrivals: Vec<Arrival>,
}

impl Message {
    pub(super) fn sent_ms(&self) -> u64 {
        self.sent[0].0
    }

    pub(super) fn acked_ms(&self) -> Option<u64> {
        succeeded_ms(self.answered)
    }

    /// The arrivals that a client of `to` passed to its application, which excludes QoS 2 repeats.
    pub(super) fn deliveries(&self, to: &Audience) -> impl Iterator<Item = &Arrival> {
        let all = self.arrivals.iter();
        all.filter(|each| each.taken_for.is_none() && to.clients.contains(&each.client))
    }
}

/// A PUBLISH that a client read.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) client: usize,
    pub(super) connection: usize,
    pub(super) at_ms: u64,
    /// The arrival's position among all messages that the client read.
    pub(super) position: usize,
    pub(super) packet_id: u16,
    /// The unreleased QoS 2 message that had the same packet id. The client took this arrival for a repeat of that one.
    pub(super) taken_for: Option<usize>,
}

/// A session that started fresh, or may have done so without a CONNACK that told its client.
#[derive(Debug)]
pub(super) struct Fresh {
    pub(super) client: usize,
    /// The connection whose CONNECT caused the fresh start.
    pub(super) connection: usize,
    /// The earliest time at which the fresh start can have happened.
    pub(super) since_ms: u64,
    /// When the client had all its SUBACKs again; `u64::MAX` until then.
    pub(super) subscribed_ms: u64,
    /// The fresh start was legitimate: a node that may have held the session was down for `holder-timeout`.
    pub(super) is_allowed: bool,
}

/// A component that can have an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Component {
    /// A node without a process or without a lease.
    Node(usize),
    Link(usize, usize),
}

/// The events of a run. Entries refer to each other by their indexes in these vectors.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) holder_timeout_ms: u64,
    /// Nodes can open each other's stores.
    pub(super) is_shared: bool,
    pub(super) connections: Vec<Connection>,
    pub(super) messages: Vec<Message>,
    pub(super) fresh: Vec<Fresh>,
    pub(super) outages: Vec<(Component, Range<u64>)>,
    pub(super) faults: Vec<(u64, Fault)>,
    pub(super) healed_ms: u64,
}

pub(super) const fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start <= other.end && other.start <= one.end
}

impl Record {
    /// Each message, paired with each audience that subscribes to its topic.
    pub(super) fn expected(&self) -> impl Iterator<Item = (&Message, Audience)> {
        self.messages.iter().flat_map(|message| {
            let all = audiences(message.topic).into_iter();
            all.map(move |audience| (message, audience))
        })
    }

    /// A client's connections with their indexes.
    pub(super) fn connections_of(
        &self,
        client: usize,
    ) -> impl DoubleEndedIterator<Item = (usize, &Connection)> {
        let all = self.connections.iter().enumerate();
        all.filter(move |(_, connection)| connection.client == client)
    }

    /// A client's legitimate fresh starts.
    pub(super) fn fresh_of(&self, client: usize) -> impl Iterator<Item = &Fresh> {
        let all = self.fresh.iter();
        all.filter(move |subscription| subscription.client == client && subscription.is_allowed)
    }

    pub(super) fn note_outage(&mut self, component: Component, step: Range<u64>) {
        match self
            .outages
            .iter_mut()
            .rfind(|(other, _)| *other == component)
        {
            Some((_, known)) if known.end == step.start => known.end = step.end,
            _ => self.outages.push((component, step)),
        }
    }

    /// The periods in which a component may count as down for `holder-timeout`. Other nodes learn of its return with a
    /// delay.
    pub(super) fn timeouts(&self) -> impl Iterator<Item = (Component, Range<u64>)> {
        self.outages.iter().filter_map(|(component, during)| {
            let since_ms = during.start + self.holder_timeout_ms - LEASE_MAX_MS;
            (since_ms <= during.end).then_some((*component, since_ms..during.end + LEASE_MAX_MS))
        })
    }

    /// Whether the messages of a replaced session may be forwarded during `times`, by its returning node or by an adopter.
    fn may_forward(&self, times: &Range<u64>) -> bool {
        self.timeouts().any(|(_, during)| {
            let since_ms = if self.is_shared {
                during.start
            } else {
                during.end - LEASE_MAX_MS
            };
            overlap(times, &(since_ms..during.end))
        })
    }

    /// Whether a message that was matched during `matched` may rightly be lost to fresh starts. It may if no client of
    /// `to` was subscribed then or when it was forwarded, or if it was in flight with QoS 2.
    pub(super) fn is_given_up(
        &self,
        message: &Message,
        to: &Audience,
        matched: &Range<u64>,
    ) -> bool {
        let was_unsubscribed = |client: &usize| {
            let mut all = self.fresh_of(*client);
            all.any(|fresh| {
                let without = fresh.since_ms..fresh.subscribed_ms;
                overlap(matched, &without)
                    || matched.start < without.start && self.may_forward(&without)
            })
        };
        let was_in_flight = |fresh: &Fresh| {
            // an earlier connection can get messages until the CONNECT that caused the fresh start has had its outcome
            let cause = &self.connections[fresh.connection];
            let latest_ms = cause.answered.map(|(at_ms, _)| at_ms).or(cause.ended_ms);
            self.connections_of(fresh.client).any(|(at, connection)| {
                let until_ms = connection
                    .ended_ms
                    .unwrap_or(u64::MAX)
                    .min(latest_ms.unwrap_or(fresh.since_ms));
                at < fresh.connection
                    && !connection.is_refused()
                    && matched.start <= until_ms + NOTICED_MS
            })
        };
        let mut fresh = to.clients.iter().flat_map(|client| self.fresh_of(*client));
        to.clients.iter().all(was_unsubscribed)
            || message.qos.min(to.qos) == 2 && fresh.any(was_in_flight)
    }
}
