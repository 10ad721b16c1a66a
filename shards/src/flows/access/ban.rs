// SPDX-License-Identifier: Apache-2.0
//! Bans and disconnects clients on an operator's order.

use std::net::IpAddr;
use std::sync::Arc;

use corqtt_codec::ReasonCode;
use corqtt_port::claims::ToCluster;
use corqtt_port::inspect::Refusal;
use corqtt_port::store::Op;

use crate::access::ban_list::Order;
use crate::caller::{Outcome, ReplyTo, reply};
use crate::event_loop::job::Job;
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::waiter::Waiter;

/// The session slots that one step checks against the bans.
const STEP_SESSIONS: usize = 512;

impl Shard {
    /// Restores a stored ban. A cluster node ignores it, because the cluster state has the current bans.
    pub(crate) fn restore_ban(&mut self, client_id: Arc<str>) {
        if !self.cluster.is_on() {
            self.change_ban(&client_id, true);
        }
    }

    /// Bans or unbans a client id that belongs to this shard. The operator gets `Done` when the change is durable, or in a
    /// cluster agreed.
    pub(crate) fn ban(&mut self, client_id: &str, banned: bool, reply_to: ReplyTo<Outcome>) {
        let owner = self.shard_of(client_id);
        let is_there = self.access.bans().contains(client_id);
        let is_one = (1..=usize::from(u16::MAX)).contains(&client_id.len());
        let outcome = if !is_one || owner != u64::from(self.me.0) || (!banned && !is_there) {
            Outcome::NotHere
        } else if banned && !is_there && self.access.bans().is_full() {
            Outcome::Refused(Refusal::Quota)
        } else {
            if banned != is_there {
                let client_id: Arc<str> = client_id.into();
                if self.cluster.is_on() {
                    self.access.bans_mut().await_cluster(Order {
                        client_id: client_id.clone(),
                        banned,
                        reply_to,
                    });
                    return self.cluster.send(ToCluster::Ban { client_id, banned });
                }
                self.change_ban(&client_id, banned);
                if self.persistence.has_store() {
                    self.persistence.push(Op::Ban { client_id, banned });
                }
            }
            if self.persistence.has_store() && self.persistence.lags() {
                self.access.bans_mut().await_store(reply_to);
                return self.persistence.wait(Waiter::Ban);
            }
            Outcome::Done
        };
        reply(reply_to, outcome);
    }

    fn change_ban(&mut self, client_id: &Arc<str>, banned: bool) {
        self.access.bans_mut().set(client_id, banned);
        self.node.bans.set(client_id, banned);
        self.node.tenants().set(client_id, banned);
        self.node.withdrawals().set(client_id, banned);
        if banned {
            self.disconnect(client_id, "its client id was banned");
        }
    }

    /// Applies the cluster's ban state of a client id, which the Raft log stores. If the proposal of an operator's order has
    /// failed or timed out, the cluster reports the unchanged state.
    pub(crate) fn handle_agreed_ban(&mut self, client_id: &Arc<str>, banned: bool) {
        if banned != self.access.bans().contains(client_id) {
            self.change_ban(client_id, banned);
        }
        self.access.bans_mut().handle_agreed(client_id, banned);
    }

    /// Why a ban keeps a client out, if one does. The client id is qualified, and belongs to this shard.
    pub(crate) fn ban_refusal(
        &self,
        client_id: &str,
        username: Option<&str>,
        address: Option<IpAddr>,
    ) -> Option<&'static str> {
        match self.access.bans().contains(client_id) {
            true => Some("its client id is banned"),
            false => self.node.bans.refusal(Some(client_id), username, address),
        }
    }

    /// Checks the connected clients if any shard has added to the node's ban table.
    pub(crate) fn enforce_new_bans(&mut self) {
        if self.access.bans_mut().has_new(self.node.bans.added()) {
            self.jobs.push(Job::Bans(0));
        }
    }

    pub(crate) fn disconnect_banned(&mut self, from: usize) {
        let end = self.sessions.slot_count().min(from + STEP_SESSIONS);
        for session in (from..end).map(SessionSlot::new) {
            let slot = &self.sessions[session];
            let (id, username) = (slot.session.client_id(), slot.session.username());
            if let Some(connection) = self.connections.get(slot.connection)
                && let Some(why) = self
                    .node
                    .bans
                    .refusal(Some(id), username, connection.peer.ip())
            {
                self.violation(slot.connection, ReasonCode::ADMINISTRATIVE_ACTION, why);
            }
        }
        if end < self.sessions.slot_count() {
            self.jobs.push(Job::Bans(end));
        }
    }

    /// Closes a client's connection with 0x98 Administrative action. Returns false if the client has no session here.
    pub(crate) fn disconnect(&mut self, client_id: &str, why: &'static str) -> bool {
        let Some(session) = self.sessions.find(client_id) else {
            return false;
        };
        let connection = self.sessions[session].connection;
        if connection != ConnectionSlot::NONE {
            self.violation(connection, ReasonCode::ADMINISTRATIVE_ACTION, why);
        }
        true
    }
}
