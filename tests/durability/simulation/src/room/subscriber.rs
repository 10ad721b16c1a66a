// SPDX-License-Identifier: Apache-2.0
//! A client with a persistent session. It mostly acknowledges nothing, so that its queue stays long while it moves.

use anyhow::ensure;

use super::super::client::{PUBACK, PUBCOMP, PUBREC, PUBREL, Packet, SUBACK};
use super::super::history::matches;
use super::super::world::World;
use super::dialer::{Dialer, Terms};
use super::record::{Record, Request};

pub(super) const GROUP_TOPIC: &str = "jobs";
const GROUP: &str = "$share/workers/jobs";
/// Some topics are listed twice, so that queues differ in length.
pub(super) const TOPICS: [&str; 9] = [
    "t/0",
    "t/0",
    "t/1",
    "t/2",
    "t/3",
    "all",
    "all",
    GROUP_TOPIC,
    GROUP_TOPIC,
];

#[derive(Debug)]
pub(super) struct Role {
    client_id: &'static str,
    pub(super) filters: &'static [&'static str],
}

/// The last one may end its session, which leaves the group's messages to the one before it.
pub(super) const ROLES: [Role; 6] = [
    Role::new("long", &["t/0", "all"]),
    Role::new("both", &["t/1", "all"]),
    Role::new("short", &["t/2", "all"]),
    Role::new("single", &["t/3"]),
    Role::new("member-a", &[GROUP]),
    Role::new("member-b", &[GROUP]),
];

impl Role {
    const fn new(client_id: &'static str, filters: &'static [&'static str]) -> Self {
        Self { client_id, filters }
    }

    /// The members of the group are one receiver.
    fn receiver(&self) -> &'static str {
        match self.filters {
            [GROUP] => GROUP,
            _ => self.client_id,
        }
    }
}

/// Those who should each get one copy of a message.
pub(super) fn receivers(topic: &str) -> Vec<&'static str> {
    let subscribes = |role: &&Role| role.filters.iter().any(|filter| matches(filter, topic));
    let mut all = Vec::from_iter(ROLES.iter().filter(subscribes).map(Role::receiver));
    all.dedup();
    all
}

/// Why a subscriber connects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It acknowledges nothing.
    Stall,
    Read,
    /// Its Clean Start ends the session, and it never returns.
    End,
}

#[derive(Debug)]
pub(super) struct Subscriber {
    role: &'static Role,
    dialer: Dialer,
    /// The node that the client tries until it is let in.
    wanted_node: Option<usize>,
    purpose: Purpose,
    has_session: bool,
    /// The filters that are granted, and when the next one was sent.
    subscribed: (usize, u64),
}

impl Subscriber {
    pub(super) fn new(role: &'static Role, node: usize) -> Self {
        Self {
            role,
            dialer: Dialer::new(role.client_id.to_owned()),
            wanted_node: Some(node),
            purpose: Purpose::Stall,
            has_session: false,
            subscribed: (0, 0),
        }
    }

    /// The client's id and the node, while its queue may be on its way there.
    pub(super) fn arrival(&self) -> Option<(&'static str, usize)> {
        Some((self.role.client_id, self.wanted_node?))
    }

    fn is_busy(&self) -> bool {
        self.wanted_node.is_some() || self.purpose == Purpose::End
    }

    /// Does nothing while the client is connecting, or after its end.
    pub(super) fn connect(&mut self, node: usize, purpose: Purpose) {
        if !self.is_busy() {
            self.dialer.close();
            (self.wanted_node, self.purpose) = (Some(node), purpose);
        }
    }

    pub(super) fn leave(&mut self) {
        if !self.is_busy() {
            self.dialer.close();
        }
    }

    pub(super) const fn is_connected(&self) -> bool {
        self.dialer.is_accepted()
    }

    pub(super) fn turn(&mut self, world: &mut World, record: &mut Record) -> anyhow::Result<()> {
        for packet in self.dialer.receive(record) {
            self.handle(packet, record, world.now_ms)?;
        }
        if let Some(node) = self.wanted_node {
            let terms = Terms {
                is_persistent: self.purpose != Purpose::End,
                has_session: self.has_session && self.purpose != Purpose::End,
                receive_maximum: if self.purpose == Purpose::Read { 20 } else { 2 },
            };
            self.dialer.dial(world, node, terms);
        }
        Ok(())
    }

    fn handle(&mut self, packet: Packet, record: &mut Record, now_ms: u64) -> anyhow::Result<()> {
        let client_id = self.role.client_id;
        match packet {
            Packet::Connected(0, _) if self.purpose == Purpose::End => {
                self.wanted_node = None;
                self.dialer.close();
            }
            Packet::Connected(0, is_present) => {
                ensure!(
                    is_present || !self.has_session,
                    "present: {client_id} has lost its session at {now_ms} ms"
                );
                self.has_session = true;
                self.subscribe_next(now_ms);
            }
            Packet::Answer {
                kind: SUBACK,
                reason,
                ..
            } => {
                let asked = (Request::Subscribe, self.subscribed.1);
                self.dialer.note_answer(asked, reason, record);
                self.subscribed.0 += usize::from(reason < 0x80);
                self.subscribe_next(now_ms);
            }
            Packet::Answer {
                kind: PUBREL,
                packet_id,
                ..
            } => self.answer(PUBCOMP, packet_id),
            Packet::Publish {
                payload,
                qos,
                packet_id,
                ..
            } => {
                let number: usize = str::from_utf8(&payload)?.trim().parse()?;
                log::debug!("{client_id} gets m{number}");
                record.messages[number].reached.insert(self.role.receiver());
                self.answer(if qos == 1 { PUBACK } else { PUBREC }, packet_id);
            }
            _ => {}
        }
        Ok(())
    }

    fn subscribe_next(&mut self, now_ms: u64) {
        self.subscribed.1 = now_ms;
        match (self.role.filters.get(self.subscribed.0), self.dialer.wire()) {
            (Some(filter), Some(wire)) => wire.subscribe(1, filter, 2),
            (Some(_), None) => {}
            (None, _) => self.wanted_node = None,
        }
    }

    fn answer(&mut self, kind: u8, packet_id: u16) {
        if let Some(wire) = self.dialer.wire().filter(|_| self.purpose == Purpose::Read) {
            wire.answer(kind, packet_id);
        }
    }

    pub(super) fn why_unsettled(&self) -> Option<String> {
        let (client_id, node) = self.arrival()?;
        Some(format!("{client_id} is not let in at n{node}"))
    }
}
