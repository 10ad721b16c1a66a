// SPDX-License-Identifier: Apache-2.0
//! The client's session state (MQTT 5.0, section 4.1), which it resumes on its next connection.

use std::collections::{BTreeMap, BTreeSet};

use super::super::client::{PUBACK, PUBCOMP, PUBREC, PUBREL, Packet, SUBACK, Wire};
use super::record::{Arrival, Message, Record};
use super::roles::ROLES;

/// The most unfinished publishes of a client.
const INFLIGHT_MAX: usize = 10;
/// The packet id of a client's first SUBSCRIBE. No publish reaches this id.
const FILTER_ID: u16 = 60_000;

/// The client's side of a connection.
#[derive(Debug)]
pub(super) struct OpenConnection {
    pub(super) connection: usize,
    pub(super) wire: Wire,
    /// Packets after CONNACK that the session has not handled yet.
    pub(super) inbound: Vec<Packet>,
}

#[derive(Debug, Default)]
pub(super) struct Session {
    client: usize,
    /// The client takes the lowest free packet id, which exposes a broker that remembers released ids.
    reuses_ids: bool,
    last_id: u16,
    /// The packet id and message number of each unfinished publish, in the order of their first sending.
    inflight: Vec<(u16, usize)>,
    /// QoS 2 messages that await PUBREL, by packet id. The flag says that the broker may have forgotten the message.
    received: BTreeMap<u16, (usize, bool)>,
    /// Packet ids of the filters that have no SUBACK.
    unsubscribed: BTreeSet<u16>,
    arrivals: usize,
}

impl Session {
    pub(super) fn new(client: usize, reuses_ids: bool) -> Self {
        Self {
            client,
            reuses_ids,
            ..Self::default()
        }
    }

    /// The first packet that the session still awaits, if any.
    pub(super) fn awaited(&self) -> Option<String> {
        if !self.unsubscribed.is_empty() {
            return Some("SUBACK".to_owned());
        }
        if let Some((id, number)) = self.inflight.first() {
            return Some(format!("an answer to m{number}, id {id}"));
        }
        let (id, (number, _)) = self
            .received
            .iter()
            .find(|(_, (_, is_doubted))| !is_doubted)?;
        Some(format!("PUBREL of m{number}, id {id}"))
    }

    /// [MQTT5-3.2.2-5] Discards the state, because the broker has no session.
    pub(super) fn reset(&mut self) {
        self.inflight.clear();
        self.received.clear();
        self.subscribe_again();
    }

    /// Handles a lost CONNACK that may have had Session Present 0. The next CONNACK would not reveal that fresh start.
    pub(super) fn doubt(&mut self, record: &mut Record) {
        for (_, number) in &self.inflight {
            let message = &mut record.messages[*number];
            message.is_doubted |= message.answered.is_none();
        }
        for (_, is_doubted) in self.received.values_mut() {
            *is_doubted = true;
        }
        self.subscribe_again();
    }

    fn subscribe_again(&mut self) {
        self.unsubscribed = (FILTER_ID..)
            .take(ROLES[self.client].filters.len())
            .collect();
    }

    /// [MQTT5-4.4.0-1] [MQTT5-4.6.0-1] Resends the unanswered packets in their original order.
    pub(super) fn resume(&self, line: &mut OpenConnection, record: &mut Record, now_ms: u64) {
        for id in &self.unsubscribed {
            let (filter, qos) = ROLES[self.client].filters[usize::from(id - FILTER_ID)];
            line.wire.subscribe(*id, filter, qos);
        }
        for &(id, number) in &self.inflight {
            let message = &mut record.messages[number];
            if message.answered.is_some() {
                self.log(line, format_args!("releases m{number} again, id {id}"));
                line.wire.answer(PUBREL, id);
            } else {
                self.log(line, format_args!("publishes m{number} again, id {id}"));
                message.sent.push((now_ms, line.connection));
                line.wire
                    .publish_again(id, message.topic, message.qos, &format!("m{number}"));
            }
        }
    }

    /// Publishes a new message, unless [`INFLIGHT_MAX`] are in flight.
    pub(super) fn publish(
        &mut self,
        line: &mut OpenConnection,
        topic: &'static str,
        qos: u8,
        record: &mut Record,
        now_ms: u64,
    ) {
        if self.inflight.len() >= INFLIGHT_MAX {
            return;
        }
        let mut id = if self.reuses_ids { 1 } else { self.last_id + 1 };
        while self.inflight.iter().any(|(taken, _)| *taken == id) {
            id += 1;
        }
        self.last_id = id;
        let number = record.messages.len();
        self.log(
            line,
            format_args!("publishes m{number} to {topic}, QoS {qos}, id {id}"),
        );
        line.wire
            .publish(id, topic, qos, false, &format!("m{number}"));
        self.inflight.push((id, number));
        record.messages.push(Message {
            number,
            client: self.client,
            topic,
            qos,
            packet_id: id,
            sent: vec![(now_ms, line.connection)],
            ..Message::default()
        });
    }

    pub(super) fn handle(
        &mut self,
        line: &mut OpenConnection,
        packet: Packet,
        record: &mut Record,
        now_ms: u64,
    ) {
        match packet {
            Packet::Publish {
                payload,
                qos,
                packet_id,
                ..
            } => {
                let number = String::from_utf8_lossy(&payload[1..]).parse();
                let number: usize = number.expect("only numbers are published");
                let taken_for = self.handle_publish(line, number, qos, packet_id);
                self.arrivals += 1;
                record.messages[number].arrivals.push(Arrival {
                    client: self.client,
                    connection: line.connection,
                    at_ms: now_ms,
                    position: self.arrivals,
                    packet_id,
                    taken_for,
                });
            }
            Packet::Answer {
                kind: PUBREL,
                packet_id,
                ..
            } => {
                match self.received.remove(&packet_id) {
                    Some((number, _)) => self.log(line, format_args!("gets PUBREL of m{number}")),
                    None => self.log(line, format_args!("gets PUBREL of free id {packet_id}")),
                }
                line.wire.answer(PUBCOMP, packet_id);
            }
            Packet::Answer {
                kind: SUBACK,
                packet_id,
                reason,
            } => {
                self.log(line, format_args!("gets SUBACK {reason:#04x}"));
                if reason < 0x80
                    && self.unsubscribed.remove(&packet_id)
                    && self.unsubscribed.is_empty()
                {
                    for fresh in record
                        .fresh
                        .iter_mut()
                        .filter(|subscription| subscription.client == self.client)
                    {
                        fresh.subscribed_ms = fresh.subscribed_ms.min(now_ms);
                    }
                }
            }
            Packet::Answer {
                kind,
                packet_id,
                reason,
            } => {
                let Some(at) = self.inflight.iter().position(|(id, _)| *id == packet_id) else {
                    return self.log(line, format_args!("gets an answer to free id {packet_id}"));
                };
                let number = self.inflight[at].1;
                let name = match kind {
                    PUBACK => "PUBACK",
                    PUBREC => "PUBREC",
                    _ => "PUBCOMP",
                };
                self.log(line, format_args!("gets {name} {reason:#04x} of m{number}"));
                record.messages[number]
                    .answered
                    .get_or_insert((now_ms, reason));
                if kind == PUBREC && reason < 0x80 {
                    line.wire.answer(PUBREL, packet_id);
                } else {
                    self.inflight.remove(at);
                }
            }
            // `client::read` has already handled these
            Packet::Connected(..) | Packet::Disconnect(_) => {}
        }
    }

    /// Acknowledges a PUBLISH. Returns the earlier message if this one counts as its repeat [MQTT5-4.3.3-10].
    fn handle_publish(
        &mut self,
        line: &mut OpenConnection,
        number: usize,
        qos: u8,
        id: u16,
    ) -> Option<usize> {
        self.log(line, format_args!("gets m{number}, QoS {qos}, id {id}"));
        assert!(qos > 0, "m{number} came with QoS 0, which nobody asks for");
        if qos == 1 {
            line.wire.answer(PUBACK, id);
            return None;
        }
        line.wire.answer(PUBREC, id);
        let (known, is_doubted) = self.received.insert(id, (number, false))?;
        (known == number || !is_doubted).then_some(known)
    }

    pub(super) fn log(&self, line: &OpenConnection, what: std::fmt::Arguments<'_>) {
        log::debug!(
            "{} c{} {what}",
            ROLES[self.client].client_id,
            line.connection
        );
    }
}
