// SPDX-License-Identifier: Apache-2.0
//! The user name as the client id, for a listener or a role with `username-as-client-id`.
//!
//! A certificate, a token or SCRAM names the user only during the login, and a role is known only then. The connection may
//! therefore move to another shard after its login, and takes the grant with it.

use corqtt_codec::{Connect, ReasonCode, namespace};
use corqtt_port::auth::{Grant, LoginKey};
use corqtt_port::store::CLIENT_ID_BYTES_MAX;
use corqtt_transport::Carry;

use crate::access::privileges::Privileges;
use crate::mqtt::pending::Admitted;
use crate::net::reason::{OTHER_USER, RESERVED_ID, without_token};
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

const NO_NAME: &str =
    "it has no user name, which username-as-client-id needs; give it one, or use another listener";
const UNFIT_NAME: &str = "its user name is a token, too long or reserved, and username-as-client-id would make it the client id";

fn as_client_id(username: Option<&str>) -> Result<&str, &'static str> {
    let name = username.filter(|name| !name.is_empty()).ok_or(NO_NAME)?;
    let fits = name.len() <= CLIENT_ID_BYTES_MAX
        && without_token(name) == name
        && namespace::split_id(name).0.is_none()
        && Privileges::of_client_id(name) == Privileges::Client;
    fits.then_some(name).ok_or(UNFIT_NAME)
}

impl Shard {
    pub(crate) fn listener_imposes_id(&self, slot: ConnectionSlot) -> bool {
        let connection = &self.connections[slot];
        let listener = self.config.listeners.get(usize::from(connection.listener));
        listener.is_some_and(|listener| listener.username_as_client_id)
            && connection.privileges.needs_login()
    }

    /// The user name of CONNECT, if the listener makes it the client id. Most logins confirm it, and so need no second move.
    pub(crate) fn id_before_login<'a>(
        &self,
        slot: ConnectionSlot,
        connect: &Connect<'a>,
    ) -> Option<&'a str> {
        let username = connect.username.filter(|_| self.listener_imposes_id(slot));
        as_client_id(username).ok()
    }

    /// The id that replaces the one with which the client has logged in, if any. `Err` is the cause of its refusal.
    pub(crate) fn imposed_id(
        &self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        grant: Option<&Grant>,
    ) -> Result<Option<Box<str>>, &'static str> {
        if !grant.is_some_and(|grant| grant.username_as_client_id)
            && !self.listener_imposes_id(slot)
        {
            return Ok(None);
        }
        // such a login has proved the id that it was asked about, and no user name
        if grant.is_some_and(|grant| grant.key == LoginKey::ClientId) {
            return Ok(self.id_before_login(slot, connect).map(Into::into));
        }
        let username = grant
            .and_then(|grant| grant.username.as_deref())
            .or(connect.username);
        as_client_id(namespace::split_user(username).1).map(|name| Some(name.into()))
    }

    /// Why the client's id is another user's, as far as this shard knows.
    pub(crate) fn why_id_is_taken(
        &self,
        connect: &Connect<'_>,
        admitted: &Admitted,
    ) -> Option<&'static str> {
        if !self.access.is_on() {
            return None;
        }
        // in a cluster the client may own the session on another node, which its claim shows
        if !self.cluster.is_on() && self.takes_reserved_id(connect, admitted) {
            return Some(RESERVED_ID);
        }
        let key = self.login_key(self.sessions.find(admitted.client_id(connect))?)?;
        (Some(key) != admitted.claim_key(connect)).then_some(OTHER_USER)
    }

    /// Whether the client's id is reserved for another user, and this shard has no session under it that the client owns.
    pub(crate) fn takes_reserved_id(&self, connect: &Connect<'_>, admitted: &Admitted) -> bool {
        let client_id = admitted.client_id(connect);
        let is_owner = || {
            let key = (self.sessions.find(client_id)).and_then(|session| self.login_key(session));
            key.is_some() && key == admitted.owner(connect).key(client_id)
        };
        (admitted.granted.as_ref()).is_some_and(|granted| granted.is_id_reserved) && !is_owner()
    }

    /// Sends a connection whose login is granted to `owner`, the shard of its imposed id.
    pub(crate) fn move_with_grant(
        &mut self,
        slot: ConnectionSlot,
        owner: u64,
        packet: &[u8],
        grant: Box<Grant>,
    ) {
        // the verdict has come through the mailbox, so all input behind the CONNECT is in the carry
        let behind: &[u8] = match &self.connections[slot].carry {
            Carry::Empty => &[],
            Carry::Small(bytes) | Carry::Large { bytes, .. } => bytes,
        };
        let bytes = [packet, behind].concat();
        self.hand_over_socket(slot, owner, &bytes, Some(grant));
    }

    /// As [`Shard::enter_tenant`], for a client whose id may have changed since `memory-max` was checked.
    pub(crate) fn enter_as_user(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        packet: &[u8],
        admitted: Admitted,
    ) {
        match admitted
            .imposed
            .as_deref()
            .map(|id| self.memory_for_client(id))
        {
            Some(Err(limit)) => {
                self.refuse_limited(slot, connect, limit, ReasonCode::QUOTA_EXCEEDED)
            }
            Some(Ok(())) | None => self.enter_tenant(slot, connect, packet, admitted),
        }
    }
}
