// SPDX-License-Identifier: Apache-2.0
//! What clients are told by a node that does not serve them any more, or that has too many (MQTT 5.0, section 4.11).

use std::sync::Arc;

use corqtt_codec::{Connect, ReasonCode};
use corqtt_port::departure::{Departure, Directions};

use crate::access::privileges::Privileges;
use crate::event_loop::wheel::{TICK_MS, Timer};
use crate::net::connection::Stage;
use crate::net::reason::{Close, Refused, Why};
use crate::observe::probe::Rebalancing;
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

pub(crate) const SHUTTING_DOWN: &str = "the broker is shutting down";
const LEAVING: &str = "this node leaves its cluster";
const DRAINED: &str = "this node is drained";
const REBALANCED: &str = "the cluster is rebalanced";
/// About how many clients a drained node disconnects per second, over all shards. The other nodes have to admit them.
const SENT_AWAY_PER_SEC: u64 = 1000;
/// The most connection slots that one timer tick searches for clients to disconnect.
const LOOKED_AT_MAX: usize = 4096;
/// For this long after the order to drain, a client stays connected while it has undelivered messages that no store holds
/// (ms).
const GRACE_MS: u64 = 10_000;

/// Whether the reason code says that the server goes away, rather than that the client did something.
pub(crate) fn is_going_away(reason: ReasonCode) -> bool {
    reason == ReasonCode::SERVER_SHUTTING_DOWN || points_elsewhere(reason)
}

const fn points_elsewhere(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::USE_ANOTHER_SERVER | ReasonCode::SERVER_MOVED
    )
}

impl Shard {
    pub(crate) fn handle_directions(&mut self, directions: Directions) {
        self.cluster.redirects_mut().set_directions(directions);
        if !self.cluster.redirects().is_sending_away() {
            self.send_clients_away();
        }
    }

    /// Disconnects one tick's share of a drained node's clients. It keeps cycling through the slots, so it also finds a
    /// client whose CONNECT was under way.
    pub(crate) fn send_clients_away(&mut self) {
        let now_ms = self.now.mono_ms;
        let Some(since_ms) = self.cluster.redirects_mut().drained_since_ms(now_ms) else {
            return;
        };
        let is_patient = now_ms < since_ms + GRACE_MS;
        let mut left = (SENT_AWAY_PER_SEC * TICK_MS / 1000 / u64::from(self.config.shards)).max(1);
        let slots = self.connections.slot_count();
        for _ in 0..slots.min(LOOKED_AT_MAX) {
            let slot = self.cluster.redirects_mut().next_slot(slots);
            let connection = &self.connections[slot];
            if connection.stage != Stage::Live
                || connection.closing
                || is_patient && self.awaits_more(slot)
            {
                continue;
            }
            let close = self.departure_close(slot);
            self.connections.close_soon(slot, close);
            left -= 1;
            if left == 0 {
                break;
            }
        }
        self.timers.schedule(now_ms + 1, Timer::SendAway);
    }

    /// See [`crate::Probe::Rebalance`].
    pub(crate) fn rebalance(&mut self, rebalancing: &Rebalancing, count: usize) -> Option<usize> {
        let next_connect = || self.node.limits.next_connect_number();
        let first_connect = self.cluster.redirects_mut().join_rebalancing(
            rebalancing.id,
            &rebalancing.references,
            next_connect,
        );
        let mut sent = 0;
        for _ in 0..LOOKED_AT_MAX {
            if sent == count {
                break;
            }
            let Some(slot) = self
                .cluster
                .redirects_mut()
                .next_slot_to_rebalance(self.connections.slot_count())
            else {
                return (sent > 0).then_some(sent);
            };
            // a later connection may be that of a client that has moved already
            let age = first_connect.wrapping_sub(self.connections[slot].connect_number);
            if age.cast_signed() > 0 && self.may_move(slot, rebalancing) {
                // unlike in a drain, a delayed will that would be due sooner is held back too
                let session = self.connections[slot].session;
                let state = &self.sessions[session].session;
                let due_secs = state
                    .will()
                    .map(|will| will.delay_secs.min(state.session_expiry_secs()));
                if due_secs.is_some_and(|secs| secs < rebalancing.absence_secs) {
                    self.defer_will(session);
                }
                let close = Close {
                    reason: Some(ReasonCode::USE_ANOTHER_SERVER),
                    why: Why::Broker(REBALANCED),
                    ..self.departure_close(slot)
                };
                self.connections.close_soon(slot, close);
                sent += 1;
            }
        }
        Some(sent)
    }

    /// Whether the client can be sent away without a lost message and without its will.
    fn may_move(&self, slot: ConnectionSlot, rebalancing: &Rebalancing) -> bool {
        let connection = &self.connections[slot];
        if connection.stage != Stage::Live
            || connection.closing
            || connection.privileges != Privileges::Client
        {
            return false;
        }
        let entry = &self.sessions[connection.session];
        let outlasts = entry.session.session_expiry_secs() >= rebalancing.absence_secs.max(1);
        (outlasts || rebalancing.moves_clean_sessions && !self.awaits_more(slot))
            && (entry.will_is_announced || !entry.session.has_will())
    }

    /// How a connection ends because this node departs; [`Shard::close`] adds the Server Reference.
    ///
    /// A delayed will stays with its persistent session. Any other will that the cluster state has is left to the cluster to
    /// publish, if the connection is live and not closing already.
    pub(crate) fn departure_close(&mut self, slot: ConnectionSlot) -> Close {
        let connection = &self.connections[slot];
        let session = self.sessions.get(connection.session);
        let persistent = session
            .map(|entry| &entry.session)
            .filter(|entry| entry.is_persistent());
        let is_persistent = persistent.is_some();
        let will_waits = persistent.is_some_and(|session| session.will_waits());
        if connection.stage == Stage::Live && !connection.closing && !will_waits {
            self.defer_will(connection.session);
        }

        let can_follow = !is_persistent && self.cluster.redirects().has_references();
        let (reason, why) = match self.cluster.redirects().departure() {
            Some(Departure::Drained) => (ReasonCode::USE_ANOTHER_SERVER, DRAINED),
            Some(Departure::Leaving) => (ReasonCode::SERVER_MOVED, LEAVING),
            Some(Departure::Stopping) if can_follow => {
                (ReasonCode::USE_ANOTHER_SERVER, "shutting down")
            }
            Some(Departure::Stopping) | None => (ReasonCode::SERVER_SHUTTING_DOWN, "shutting down"),
        };
        Close::by_broker(reason, why)
    }

    /// Why a departing node admits no client; `None` if the node is not departing.
    pub(crate) fn departure_refusal(&self) -> Option<Refused> {
        let (reason, why) = match self.cluster.redirects().departure() {
            Some(Departure::Drained) => (ReasonCode::USE_ANOTHER_SERVER, DRAINED),
            Some(Departure::Leaving) => (ReasonCode::SERVER_MOVED, LEAVING),
            None if !self.lifecycle.is_draining() => return None,
            Some(Departure::Stopping) | None => (ReasonCode::SERVER_UNAVAILABLE, SHUTTING_DOWN),
        };
        Some(Refused { reason, why })
    }

    /// Ends a CONNECT at a departing node. The client gets a CONNACK only if that can name another server.
    pub(crate) fn turn_away(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        refused: &Refused,
    ) {
        let can_follow = connect.version.is_v5() && self.cluster.redirects().has_references();
        if can_follow && points_elsewhere(refused.reason) {
            return self.refuse(slot, connect, refused.reason, refused.why);
        }
        self.keep_refused_names(slot, connect.client_id, connect);
        self.close_unanswered(slot, refused.reason, refused.why);
    }

    /// The Server Reference for the next client that is told `reason`.
    pub(crate) fn next_reference(&mut self, reason: ReasonCode) -> Option<Arc<str>> {
        if !points_elsewhere(reason) {
            return None;
        }
        self.cluster.redirects_mut().next_reference(self.me)
    }
}
