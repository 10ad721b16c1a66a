// SPDX-License-Identifier: Apache-2.0
//! A client across its connections.
//!
//! The session uses one connection at a time. The client waits for the outcome of every CONNECT that it has sent, then
//! continues on one of those connections. Packets on the others are ignored, as if lost in transit.

use super::super::client::{Connect, Packet, Wire};
use super::super::world::World;
use super::record::{Component, Connection, Fresh, Message, Record, overlap};
use super::roles::ROLES;
use super::session::{OpenConnection, Session};

/// No session expires within a run.
const EXPIRY_SECS: u32 = 3_600;
const WILL_TOPIC: &str = "w/0";

/// How a client leaves a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Departure {
    Disconnect,
    Close,
    /// The socket stays open until the broker closes it.
    Silence,
}

#[derive(Debug)]
pub(super) struct Client {
    number: usize,
    /// The node that the client connects to next, and the earliest time for that.
    pub(super) node: usize,
    pub(super) comes_ms: u64,
    /// The client reads nothing before this time, so that messages pile up in flight.
    pub(super) reads_ms: u64,
    session: Session,
    line: Option<OpenConnection>,
    connecting: Vec<OpenConnection>,
    abandoned: Vec<OpenConnection>,
    /// The first connection of the last attempt that was accepted. The nodes of earlier connections no longer hold the
    /// session.
    accepted: Option<usize>,
}

impl Client {
    pub(super) fn new(number: usize, node: usize, reuses_ids: bool) -> Self {
        Self {
            number,
            node,
            comes_ms: 0,
            reads_ms: 0,
            session: Session::new(number, reuses_ids),
            line: None,
            connecting: Vec::new(),
            abandoned: Vec::new(),
            accepted: None,
        }
    }

    pub(super) const fn is_connected(&self) -> bool {
        self.line.is_some()
    }

    pub(super) const fn is_connecting(&self) -> bool {
        !self.connecting.is_empty()
    }

    /// Why the client has not settled: it is not connected, is connected twice, or awaits an answer.
    pub(super) fn why_unsettled(&self) -> Option<String> {
        if !self.is_connected() {
            return Some(format!("is not let in at n{}", self.node));
        }
        if let Some(other) = self.abandoned.first() {
            return Some(format!("is connected twice: c{} stays", other.connection));
        }
        Some(format!("waits for {}", self.session.awaited()?))
    }

    /// Sends a CONNECT, if that node listens.
    pub(super) fn connect(
        &mut self,
        world: &World,
        node: usize,
        has_will: bool,
        record: &mut Record,
    ) {
        let to = &world.nodes[node];
        let Some(Ok(stream)) = to.is_open().then(|| to.connect()) else {
            return;
        };
        let (client, role) = (self.number, &ROLES[self.number]);
        let (connection, number) = (record.connections.len(), record.messages.len());
        let payload = format!("m{number}");
        let mut wire = Wire::new(stream);
        wire.connect(&Connect {
            retains_will: false,
            client_id: role.client_id,
            clean_start: role.is_clean,
            expiry_secs: if role.is_clean { 0 } else { EXPIRY_SECS },
            will: has_will.then_some((WILL_TOPIC, &payload, 2)),
        });
        let line = OpenConnection {
            connection,
            wire,
            inbound: Vec::new(),
        };
        self.session.log(&line, format_args!("connects to n{node}"));
        record.connections.push(Connection {
            client,
            node,
            asked_ms: world.now_ms,
            ..Connection::default()
        });
        if has_will {
            self.session.log(&line, format_args!("has will {payload}"));
            record.messages.push(Message {
                number,
                client,
                topic: WILL_TOPIC,
                qos: 2,
                is_will: true,
                sent: vec![(world.now_ms, connection)],
                ..Message::default()
            });
        }
        self.connecting.push(line);
    }

    pub(super) fn leave(&mut self, how: Departure, record: &mut Record, now_ms: u64) {
        let Some(mut line) = self.line.take() else {
            return;
        };
        self.session.log(&line, format_args!("leaves: {how:?}"));
        let connection = &mut record.connections[line.connection];
        connection.left_ms = Some(now_ms);
        match how {
            Departure::Disconnect => {
                line.wire.disconnect();
                connection.has_sent_disconnect = true;
                self.abandoned.push(line);
            }
            Departure::Close => connection.ended_ms = Some(now_ms),
            Departure::Silence => self.abandoned.push(line),
        }
    }

    pub(super) fn publish(
        &mut self,
        topic: &'static str,
        qos: u8,
        record: &mut Record,
        now_ms: u64,
    ) {
        if let Some(line) = &mut self.line {
            self.session.publish(line, topic, qos, record, now_ms);
        }
    }

    /// Reads the packets that have arrived, and answers them.
    pub(super) fn receive(&mut self, record: &mut Record, now_ms: u64) {
        self.abandoned
            .retain_mut(|line| read(&self.session, line, record, now_ms));
        let mut are_decided = self.is_connecting();
        for line in &mut self.connecting {
            let is_open = read(&self.session, line, record, now_ms);
            are_decided &= !is_open || record.connections[line.connection].answered.is_some();
        }
        if are_decided {
            self.choose_connection(record, now_ms);
        }
        if let Some(line) = self.line.as_mut().filter(|_| self.reads_ms <= now_ms) {
            let is_open = read(&self.session, line, record, now_ms);
            for packet in std::mem::take(&mut line.inbound) {
                self.session.handle(line, packet, record, now_ms);
            }
            if !is_open {
                self.line = None;
            }
        }
    }

    /// Picks the connection to continue on, once every CONNECT has had its outcome.
    fn choose_connection(&mut self, record: &mut Record, now_ms: u64) {
        let mut lines = std::mem::take(&mut self.connecting);
        let (first, is_race) = (lines[0].connection, lines.len() > 1);
        let mut is_fresh = false;
        for line in &lines {
            is_fresh |= self.learn(line.connection, first, record, now_ms);
        }
        lines.retain(|line| record.connections[line.connection].accepted_ms().is_some());
        if !lines.is_empty() {
            self.accepted = Some(first);
        }
        lines.retain(|line| record.connections[line.connection].ended_ms.is_none());
        // after a race with a fresh start, either connection may belong to the discarded session, so both are abandoned
        if !(is_race && is_fresh)
            && let Some(mut line) = lines.pop()
        {
            self.node = record.connections[line.connection].node;
            self.session.resume(&mut line, record, now_ms);
            self.line = Some(line);
        }
        for line in lines {
            record.connections[line.connection].left_ms = Some(now_ms);
            self.abandoned.push(line);
        }
    }

    /// Updates the session by the outcome of a CONNECT, in the attempt that began with connection `first`. Returns
    /// whether a persistent session may have started fresh.
    fn learn(&mut self, connection: usize, first: usize, record: &mut Record, now_ms: u64) -> bool {
        let own = &record.connections[connection];
        let Some(accepted) = self.accepted.filter(|_| !ROLES[self.number].is_clean) else {
            self.session.reset();
            return false;
        };
        if own.is_present || own.is_refused() {
            return false;
        }
        // the claim of a CONNECT that failed may have been applied all the same
        let since = || {
            record
                .connections_of(self.number)
                .filter(|(at, _)| *at >= accepted)
        };
        let failed = since().find(|(at, other)| *at >= first || other.accepted_ms().is_none());
        let asked_ms = failed.map_or(own.asked_ms, |(_, other)| other.asked_ms);
        let timeouts = record.timeouts().filter(|(component, during)| {
            overlap(during, &(asked_ms..now_ms))
                && since().any(|(_, other)| *component == Component::Node(other.node))
        });
        let allowed_ms = timeouts.map(|(_, during)| during.start.max(asked_ms)).min();
        match (own.answered, allowed_ms) {
            (Some(_), _) => self.session.reset(),
            (None, Some(_)) => self.session.doubt(record),
            (None, None) => return false,
        }
        let has_filters = !ROLES[self.number].filters.is_empty();
        record.fresh.push(Fresh {
            client: self.number,
            connection,
            since_ms: allowed_ms.unwrap_or(asked_ms),
            subscribed_ms: if has_filters { u64::MAX } else { now_ms },
            is_allowed: allowed_ms.is_some(),
        });
        true
    }
}

/// Records CONNACK, DISCONNECT and a close, and buffers all other packets. Returns whether the connection is still open.
fn read(session: &Session, line: &mut OpenConnection, record: &mut Record, now_ms: u64) -> bool {
    let connection = &mut record.connections[line.connection];
    if connection.ended_ms.is_some() {
        return false;
    }
    for packet in line.wire.receive() {
        match packet {
            Some(Packet::Connected(reason, is_present)) => {
                session.log(
                    line,
                    format_args!("gets CONNACK {reason:#04x}, present: {is_present}"),
                );
                connection.answered = Some((now_ms, reason));
                connection.is_present = is_present;
            }
            Some(Packet::Disconnect(reason)) => {
                session.log(line, format_args!("gets DISCONNECT {reason:#04x}"));
                connection.dismissed = Some(reason);
            }
            Some(packet) => line.inbound.push(packet),
            None => {
                session.log(line, format_args!("is closed"));
                connection.ended_ms = Some(now_ms);
            }
        }
    }
    connection.ended_ms.is_none()
}
