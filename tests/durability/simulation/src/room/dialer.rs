// SPDX-License-Identifier: Apache-2.0
//! A client's connection, and its attempts to get one.

use super::super::client::{Connect, Packet, Wire};
use super::super::world::World;
use super::record::{QUOTA_EXCEEDED, Record, Refusal, Request};

/// The range of the pause between two attempts.
const RETRY_MS: (u64, u64) = (50, 400);

/// What a CONNECT asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) is_persistent: bool,
    pub(super) has_session: bool,
    pub(super) receive_maximum: u16,
}

impl Terms {
    pub(super) const CLEAN: Self = Self {
        is_persistent: false,
        has_session: false,
        receive_maximum: u16::MAX,
    };
}

#[derive(Debug)]
pub(super) struct Dialer {
    pub(super) client_id: String,
    wire: Option<Wire>,
    is_accepted: bool,
    /// The last CONNECT, and its time.
    asked: (Request, u64),
    retries_ms: u64,
}

impl Dialer {
    pub(super) const fn new(client_id: String) -> Self {
        Self {
            client_id,
            wire: None,
            is_accepted: false,
            asked: (Request::NewSession, 0),
            retries_ms: 0,
        }
    }

    /// The connection, once it is accepted.
    pub(super) fn wire(&mut self) -> Option<&mut Wire> {
        self.wire.as_mut().filter(|_| self.is_accepted)
    }

    pub(super) const fn is_open(&self) -> bool {
        self.wire.is_some()
    }

    pub(super) const fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    /// Sends a CONNECT, unless the client has a connection, its last attempt is recent, or the node does not listen.
    pub(super) fn dial(&mut self, world: &mut World, node: usize, terms: Terms) {
        if self.is_open() || world.now_ms < self.retries_ms || !world.nodes[node].is_open() {
            return;
        }
        self.retries_ms = world.now_ms + world.between(RETRY_MS);
        let Ok(mut wire) = world.nodes[node].connect().map(Wire::new) else {
            return;
        };
        log::debug!("{} connects to n{node}: {terms:?}", self.client_id);
        let connect = Connect {
            client_id: &self.client_id,
            clean_start: !terms.is_persistent,
            expiry_secs: if terms.is_persistent { u32::MAX } else { 0 },
            will: None,
            retains_will: false,
        };
        wire.connect_receiving(&connect, terms.receive_maximum);
        let request = match terms.has_session {
            true => Request::Resume,
            false => Request::NewSession,
        };
        (self.wire, self.asked) = (Some(wire), (request, world.now_ms));
    }

    pub(super) fn close(&mut self) {
        if self.wire.take().is_some() {
            log::debug!("{} has no connection any more", self.client_id);
        }
        self.is_accepted = false;
    }

    /// The packets that have arrived. Records a refused CONNECT.
    pub(super) fn receive(&mut self, record: &mut Record) -> Vec<Packet> {
        let mut packets = Vec::new();
        for packet in self.wire.as_mut().map(Wire::receive).unwrap_or_default() {
            if let Some(Packet::Connected(reason, _)) = packet {
                log::debug!("{} gets CONNACK {reason:#04x}", self.client_id);
                self.is_accepted = reason == 0;
                self.note_answer(self.asked, reason, record);
            }
            match packet {
                Some(packet) => packets.push(packet),
                None => self.close(),
            }
        }
        packets
    }

    /// Records the answer to a request that was sent at this time, if a limit has refused it.
    pub(super) fn note_answer(
        &self,
        (request, asked_ms): (Request, u64),
        reason: u8,
        record: &mut Record,
    ) {
        if reason == QUOTA_EXCEEDED {
            record.refusals.push(Refusal {
                client_id: self.client_id.clone(),
                request,
                asked_ms,
            });
        }
    }
}
