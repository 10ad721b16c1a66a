// SPDX-License-Identifier: Apache-2.0
//! A CONNECT whose client id belongs to another user: refused, unless that user was deleted and the client has a Clean
//! Start.

use corqtt_codec::{Connect, ReasonCode, namespace};
use corqtt_port::auth::{Identity, Verdict};

use crate::flows::mqtt::accept::OTHER_USER;
use crate::mqtt::pending::{Admitted, Claiming, Pending, Replacing, connect_of};
use crate::net::connection::Stage;
use crate::net::reason::{Close, Why};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};

impl Shard {
    /// Handles a CONNECT whose client id belongs to another user, here or on another node. With Clean Start, asks the auth
    /// provider whether that user was deleted, unless it has asked already; otherwise refuses.
    pub(crate) fn meet_other_user(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        packet: &[u8],
        admitted: Admitted,
    ) {
        if !connect.clean_start || admitted.replacing != Replacing::NotAsked {
            return self.refuse(slot, connect, ReasonCode::NOT_AUTHORIZED, OTHER_USER);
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
            self.disconnect_deleted_user(session);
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

    /// Closes the session's connection without its will, unless the connection is closing already. A delayed will is refused
    /// when the auth provider is asked about it.
    fn disconnect_deleted_user(&mut self, session: SessionSlot) {
        let connection = self.sessions[session].connection;
        if connection != ConnectionSlot::NONE {
            let close = Close {
                reason: Some(self.obscured_reason(ReasonCode::NOT_AUTHORIZED)),
                why: Why::Broker("its user was deleted, and another user takes its client id"),
                keep_will: false,
            };
            self.close_now(connection, close);
        }
    }
}
