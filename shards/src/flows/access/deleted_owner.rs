// SPDX-License-Identifier: Apache-2.0
//! Ends the sessions of deleted users: all of them when an operator deletes the user, and otherwise the one whose client id
//! another user takes with a Clean Start.

use corqtt_codec::{Connect, ReasonCode, namespace};
use corqtt_port::auth::{Identity, Verdict};

use crate::mqtt::pending::{Admitted, Claiming, Pending, Replacing, connect_of};
use crate::net::connection::Stage;
use crate::net::reason::{Close, Denial, OTHER_USER, OTHER_USER_OR_SOURCE, Why};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

/// The most session slots that one turn examines for a deletion.
const SLOTS_PER_TURN: usize = 512;

impl Shard {
    /// Continues the running pass over the sessions.
    pub(super) fn end_sessions_of_deleted_users(&mut self) {
        for _ in 0..SLOTS_PER_TURN {
            let slot_count = self.sessions.slot_count();
            let Some(session) = self.access.deletions_mut().next_slot(slot_count) else {
                return;
            };
            let client_id = self.sessions[session].session.client_id();
            if self
                .access
                .deletions()
                .covers(client_id, self.owner(session))
            {
                self.end_session_of_deleted_user(session);
                if self.budget.is_half_spent() {
                    return;
                }
            }
        }
    }

    fn end_session_of_deleted_user(&mut self, session: SessionSlot) {
        let connection = self.sessions[session].connection;
        let is_connecting = self.connections.is_connecting(connection);
        if is_connecting || self.hand_overs.is_moving(session) || !self.fence.is_current() {
            return self.access.deletions_mut().skip();
        }
        let client_id = self.sessions[session].client_id();
        let username = self.sessions[session].session.username().map(Into::into);
        let cause = "the user was deleted".into();
        self.disconnect_deleted_user(session, Why::Denied(Box::new(Denial { username, cause })));
        // a clean session has ended with its connection
        if let Some(session) = self.sessions.find(&client_id) {
            self.end_unwanted_session(session);
        }
    }

    /// Handles a CONNECT whose client id belongs to another user, here or on another node. With Clean Start, asks the auth
    /// provider whether that user was deleted, unless it has asked already; otherwise refuses.
    pub(crate) fn meet_other_user(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        packet: &[u8],
        admitted: Admitted,
    ) {
        if !connect.clean_start
            || admitted.replacing != Replacing::NotAsked
            || self.takes_reserved_id(connect, &admitted)
        {
            // the session may be on another node, so only the client's own source is known
            let why = match namespace::split_user(admitted.owner(connect).username).0 {
                Some(_) => OTHER_USER_OR_SOURCE,
                None => OTHER_USER,
            };
            return self.refuse(slot, connect, ReasonCode::NOT_AUTHORIZED, why);
        }
        let client_id = admitted.client_id(connect);
        let owner = self.sessions.find(client_id).map(|at| self.owner(at));
        let owner = owner.unwrap_or_default();
        let owner = Identity {
            login: owner.login,
            ..self.identity(slot, client_id, owner.username)
        };
        let claiming = Claiming {
            packet: self.limits.memory().keep(packet, None),
            admitted,
        };
        let key = self.connections.key(slot);
        match self.access.ask_owner_deleted(key, owner) {
            Some(verdict) => self.owner_answered(slot, claiming, verdict),
            None => {
                let connection = &mut self.connections[slot];
                connection.wait_for(Pending::Owner(claiming));
                connection.stage = Stage::Connecting;
            }
        }
    }

    /// Continues with the auth provider's verdict on whether the session's owner was deleted.
    pub(crate) fn owner_answered(
        &mut self,
        slot: ConnectionSlot,
        claiming: Claiming,
        verdict: Verdict,
    ) {
        let Claiming {
            packet,
            mut admitted,
        } = claiming;
        let Some(connect) = connect_of(&packet) else {
            return;
        };
        let deleted = match verdict {
            Verdict::Grant(grant) => grant.username,
            Verdict::Refuse { reason, cause } => {
                let username = admitted.owner(&connect).name();
                return self.deny(slot, &connect, username, reason, cause);
            }
            _ => None,
        };
        let Some(deleted) = deleted else {
            return self.refuse(slot, &connect, ReasonCode::NOT_AUTHORIZED, OTHER_USER);
        };
        let client_id = admitted.client_id(&connect);
        log::info!(client = client_id, owner = namespace::split_user(Some(&deleted)).1; "Clean Start ends the session of a deleted user");
        if let Some(session) = self.sessions.find(client_id)
            && self.login_key(session) == Some(&deleted)
        {
            let why = Why::Broker("its user was deleted, and another user takes its client id");
            self.disconnect_deleted_user(session, why);
        }
        if self.cluster.is_on() {
            admitted.replacing = Replacing::ClaimingAs(deleted);
        } else {
            // look the session up again, because a clean one has just ended with its connection
            if let Some(session) = self.sessions.find(client_id)
                && self.login_key(session) == Some(&deleted)
            {
                self.drop_unwanted_session(session);
            }
            admitted.replacing = Replacing::Done;
        }
        self.take_client_id(slot, &connect, &packet, admitted);
    }

    /// The cluster has ended the deleted user's session, so the client can claim the client id under its own name.
    pub(crate) fn session_replaced(&mut self, slot: ConnectionSlot, mut claiming: Claiming) {
        claiming.admitted.replacing = Replacing::Done;
        if let Some(connect) = connect_of(&claiming.packet) {
            self.take_client_id(slot, &connect, &claiming.packet, claiming.admitted);
        }
    }

    /// Closes the session's connection, unless it is closing already. Its last rules judge its will.
    fn disconnect_deleted_user(&mut self, session: SessionSlot, why: Why) {
        let connection = self.sessions[session].connection;
        if connection != ConnectionSlot::NONE {
            let close = Close {
                reason: Some(self.obscured_reason(ReasonCode::NOT_AUTHORIZED)),
                why,
                keep_will: true,
            };
            self.close_now(connection, close);
        }
    }
}
