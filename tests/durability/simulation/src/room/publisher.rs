// SPDX-License-Identifier: Apache-2.0
//! A client with a clean session that publishes at one node, and sends no message twice.

use std::collections::{BTreeMap, BTreeSet};

use super::super::client::{PUBCOMP, PUBREC, PUBREL, Packet};
use super::super::world::World;
use super::dialer::{Dialer, Terms};
use super::record::{Message, Record, Request};

const INFLIGHT_MAX: usize = 10;

#[derive(Debug)]
pub(super) struct Publisher {
    node: usize,
    dialer: Dialer,
    last_id: u16,
    /// The numbers of the unfinished messages, by packet id.
    inflight: BTreeMap<u16, usize>,
}

impl Publisher {
    pub(super) fn new(node: usize) -> Self {
        Self {
            node,
            dialer: Dialer::new(format!("publisher-{node}")),
            last_id: 0,
            inflight: BTreeMap::new(),
        }
    }

    /// Does nothing without a connection, or with [`INFLIGHT_MAX`] messages in flight.
    pub(super) fn publish(
        &mut self,
        (topic, qos): (&'static str, u8),
        payload_bytes: u64,
        record: &mut Record,
        now_ms: u64,
    ) {
        let has_room = self.inflight.len() < INFLIGHT_MAX;
        let Some(wire) = self.dialer.wire().filter(|_| has_room) else {
            return;
        };
        let (number, width) = (record.messages.len(), payload_bytes as usize);
        log::debug!("n{} gets m{number} for {topic}, QoS {qos}", self.node);
        self.last_id += 1;
        wire.publish(self.last_id, topic, qos, false, &format!("{number:width$}"));
        self.inflight.insert(self.last_id, number);
        record.messages.push(Message {
            topic,
            sent_ms: now_ms,
            answer: None,
            reached: BTreeSet::new(),
        });
    }

    pub(super) fn turn(&mut self, world: &mut World, record: &mut Record) {
        for packet in self.dialer.receive(record) {
            if let Packet::Answer {
                kind,
                packet_id,
                reason,
            } = packet
                && let Some(number) = self.inflight.remove(&packet_id)
                && kind != PUBCOMP
            {
                log::debug!("m{number} is answered with {reason:#04x}");
                let message = &mut record.messages[number];
                message.answer = Some(reason);
                let asked = (Request::Publish, message.sent_ms);
                self.dialer.note_answer(asked, reason, record);
                if kind == PUBREC
                    && reason < 0x80
                    && let Some(wire) = self.dialer.wire()
                {
                    wire.answer(PUBREL, packet_id);
                    self.inflight.insert(packet_id, number);
                }
            }
        }
        if !self.dialer.is_open() {
            self.inflight.clear();
            self.dialer.dial(world, self.node, Terms::CLEAN);
        }
    }

    pub(super) fn why_unsettled(&self) -> Option<String> {
        let client_id = &self.dialer.client_id;
        if !self.dialer.is_accepted() {
            return Some(format!("{client_id} is not let in"));
        }
        let number = self.inflight.values().next()?;
        Some(format!("{client_id} has no answer to m{number}"))
    }
}
