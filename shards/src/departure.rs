// SPDX-License-Identifier: Apache-2.0
//! What clients are told by a node that does not serve them any more (MQTT 5.0, section 4.11).

use std::sync::Arc;

use corqtt_codec::ReasonCode;
use corqtt_port::departure::{Departure, Directions};

use crate::shard::Shard;
use crate::wires::{Close, Why};

pub(crate) const SHUTTING_DOWN: &str = "the broker is shutting down";
const LEAVING: &str = "this node leaves its cluster";

/// One shard's part in sending clients away.
#[derive(Debug, Default)]
pub(crate) struct Departing {
    directions: Directions,
    /// References given so far: the other nodes take turns.
    referred: usize,
}

impl Shard {
    pub(crate) fn handle_directions(&mut self, directions: Directions) {
        self.departing.directions = directions;
    }

    /// How a connection ends because this node departs; [`Shard::close`] adds the Server Reference.
    ///
    /// It publishes no will: one with a delay stays with a session that goes on, any other is dropped.
    pub(crate) fn farewell(&self, slot: u32) -> Close {
        let session = self.wires.slots[slot as usize].session;
        let session = self.sessions.slots.get(session as usize);
        let persistent = session
            .map(|of| &of.session)
            .filter(|of| of.is_persistent());
        let directions = &self.departing.directions;
        let can_follow = persistent.is_none() && !directions.references.is_empty();
        let (reason, why) = match directions.departure {
            Some(Departure::Leaving) => (ReasonCode::SERVER_MOVED, LEAVING),
            Some(Departure::Stopping) if can_follow => {
                (ReasonCode::USE_ANOTHER_SERVER, "shutting down")
            }
            Some(Departure::Stopping) | None => (ReasonCode::SERVER_SHUTTING_DOWN, "shutting down"),
        };
        Close {
            reason: Some(reason),
            why: Why::Broker(why),
            keep_will: persistent.is_some_and(|session| session.will_waits()),
        }
    }

    /// What a CONNECT is refused with because this node departs; `None`: it does not.
    pub(crate) fn unwelcome(&self) -> Option<(ReasonCode, &'static str)> {
        match self.departing.directions.departure {
            Some(Departure::Leaving) => Some((ReasonCode::SERVER_MOVED, LEAVING)),
            None if self.draining.is_none() => None,
            Some(Departure::Stopping) | None => {
                Some((ReasonCode::SERVER_UNAVAILABLE, SHUTTING_DOWN))
            }
        }
    }

    /// The Server Reference for the next client that is told `reason`.
    pub(crate) fn next_reference(&mut self, reason: ReasonCode) -> Option<Arc<str>> {
        let references = &self.departing.directions.references;
        if !points_elsewhere(reason) || references.is_empty() {
            return None;
        }
        // shards with one client each do not all name the same node
        let turn = self.departing.referred + usize::from(self.me.0);
        self.departing.referred += 1;
        Some(references[turn % references.len()].clone())
    }
}

/// The connection ends because the server goes away, not for anything that its client did.
pub(crate) fn is_going_away(reason: ReasonCode) -> bool {
    reason == ReasonCode::SERVER_SHUTTING_DOWN || points_elsewhere(reason)
}

const fn points_elsewhere(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::USE_ANOTHER_SERVER | ReasonCode::SERVER_MOVED
    )
}
