// SPDX-License-Identifier: Apache-2.0
//! What a connection waits for before its next packet is decoded.

use std::sync::Arc;

use bytes::Bytes;
use corqtt_codec::{Connect, Packet, Version, decode};
use corqtt_port::auth::{Grant, Owner};
use corqtt_session::Opening;

use crate::access::table::Granted;
use crate::mqtt::filters::Subscribing;
use crate::tenants::awaited::AwaitedRounds;
use crate::tenants::member::Reservation;

/// The packet that a connection is stopped at, and what that packet waits for.
#[derive(Debug)]
pub(crate) enum Pending {
    /// CONNECT waits for auth, or for the client's next AUTH packet.
    Connect {
        packet: Box<[u8]>,
        assigned: Option<Box<str>>,
    },
    /// CONNECT has passed its login on another shard, and is decoded again on the shard of its user name.
    Moved(Box<Grant>),
    /// CONNECT waits until the remaining input of its client's old connection is read, or for room in its tenant's quotas.
    Behind {
        packet: Box<[u8]>,
        admitted: Admitted,
    },
    /// CONNECT waits to hear whether the user who owns its session was deleted.
    Owner(Claiming),
    /// CONNECT waits for the cluster.
    Claim(Claiming),
    /// CONNACK waits for the store, for an earlier will of its client to arrive, or for the row of its retained will.
    Open(Box<Terms>),
    /// AUTH of a connected client waits for the auth provider's verdict.
    Auth,
    /// SUBSCRIBE or UNSUBSCRIBE waits for auth, or for the next turn.
    Subscribe(Subscribing),
    /// PUBLISH waits for auth; its alias is resolved already.
    Publish { packet: Bytes, topic: Box<str> },
    /// PUBLISH waits until the filters that match it are looked up.
    LookUp { packet: Bytes, topic: Box<str> },
    /// A retained PUBLISH waits in the carry until its client's own new subscription has got the message that it replaces.
    Retain,
    /// A PUBLISH of `packet_bytes` waits in the carry until all shards and nodes know its connection's routes. `searched` is as
    /// in [`Held`].
    Routes {
        packet_bytes: usize,
        searched: usize,
    },
    /// PUBLISH waits for room on its way to a peer or to the store.
    Held(Held),
    /// CONNECT is refused, and the connection is about to close. The client id and user name are for operators.
    Refused(Box<str>, Option<Box<str>>),
}

impl Pending {
    /// The client id and user name in a CONNECT that waits or is refused.
    pub(crate) fn names(&self) -> Option<(&str, Option<&str>)> {
        let packet = match self {
            Self::Refused(client_id, username) => return Some((client_id, username.as_deref())),
            Self::Connect { packet, .. } | Self::Behind { packet, .. } => &packet[..],
            Self::Owner(claiming) | Self::Claim(claiming) => &claiming.packet[..],
            Self::Open(_)
            | Self::Moved(_)
            | Self::Auth
            | Self::Subscribe(_)
            | Self::Publish { .. }
            | Self::LookUp { .. }
            | Self::Retain
            | Self::Routes { .. }
            | Self::Held(_) => return None,
        };
        connect_of(packet).map(|connect| (connect.client_id, connect.username))
    }
}

/// The settings of a connection, as negotiated by its CONNECT.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) opening: Opening,
    pub(crate) session_present: bool,
    pub(crate) clean_start: bool,
    pub(crate) assigned: Option<Box<str>>,
    /// The client id of CONNECT, if the user name has replaced it.
    pub(crate) sent_id: Option<Box<str>>,
    pub(crate) keep_alive_secs: u16,
    /// CONNACK names the keep-alive or the session expiry, because it differs from what the client asked for.
    pub(crate) sends_keep_alive: bool,
    pub(crate) sends_expiry: bool,
    /// The client is a bridge of another corqtt.
    pub(crate) sends_broker_id: bool,
    /// See [`Admitted::earlier_wills`].
    pub(crate) earlier_wills: Vec<u64>,
    pub(crate) authentication: Option<(Box<str>, Box<[u8]>)>,
}

/// A client that has passed its login.
#[derive(Debug, Default)]
pub(crate) struct Admitted {
    pub(crate) assigned: Option<Box<str>>,
    /// The user name, if it replaces the client id.
    pub(crate) imposed: Option<Box<str>>,
    pub(crate) authentication: Option<(Box<str>, Box<[u8]>)>,
    /// `None` if authentication is off.
    pub(crate) granted: Option<Box<Granted>>,
    /// The connection's number on this node, which the claim assigns; 0 before that, and without a cluster.
    pub(crate) number: u64,
    /// Ids of the client's earlier wills, which must not be published after its CONNACK.
    pub(crate) earlier_wills: Vec<u64>,
    pub(crate) replacing: Replacing,
    /// `None` outside a tenant.
    pub(crate) tenant: Option<Box<Reservation>>,
}

/// How far a Clean Start has come with ending the session of another user.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Replacing {
    #[default]
    NotAsked,
    /// The client id is being claimed under this login key of a deleted user, which ends that user's session on any node.
    ClaimingAs(Arc<str>),
    Done,
}

impl Admitted {
    /// Replaces the client id, if there is an `id`.
    pub(crate) fn impose(&mut self, connect: &Connect<'_>, id: Option<Box<str>>) {
        if id.is_some() {
            // [MQTT5-3.2.2-16] CONNACK names the id only to a client that has sent none
            self.assigned = id.clone().filter(|_| connect.client_id.is_empty());
            self.imposed = id;
        }
    }

    /// The client id of CONNECT, if it has one that the user name has replaced.
    pub(crate) fn replaced_id<'a>(&self, connect: &Connect<'a>) -> Option<&'a str> {
        let (sent, imposed) = (connect.client_id, self.imposed.as_deref()?);
        (!sent.is_empty() && sent != imposed).then_some(sent)
    }

    /// Qualified, once the client has entered a tenant.
    pub(crate) fn client_id<'a>(&'a self, connect: &Connect<'a>) -> &'a str {
        match &self.tenant {
            Some(reservation) => &reservation.client_id,
            None => (self.imposed.as_deref())
                .or(self.assigned.as_deref())
                .unwrap_or(connect.client_id),
        }
    }

    /// Whether the CONNECT has had to wait for room in its tenant's quotas.
    pub(crate) fn has_awaited_quota(&self) -> bool {
        self.tenant
            .as_ref()
            .is_some_and(|held| held.rounds != AwaitedRounds::NONE)
    }

    /// The key that identifies the client's user when the client id is claimed.
    pub(crate) fn claim_key<'a>(&'a self, connect: &Connect<'a>) -> Option<&'a str> {
        match &self.replacing {
            Replacing::ClaimingAs(key) => Some(key),
            Replacing::NotAsked | Replacing::Done => {
                self.owner(connect).key(self.client_id(connect))
            }
        }
    }

    /// The user name and login of the client of `connect`.
    pub(crate) fn owner<'a>(&'a self, connect: &Connect<'a>) -> Owner<'a> {
        let granted = self.granted.as_deref();
        let username = granted.and_then(|granted| granted.username.as_deref());
        Owner {
            username: username.or(connect.username),
            login: granted.map(|granted| granted.login),
        }
    }
}

/// A CONNECT that waits until it may take its client id: for the cluster, or for the check of the session's owner.
#[derive(Debug)]
pub(crate) struct Claiming {
    /// Counts against `memory-max`.
    pub(crate) packet: Bytes,
    pub(crate) admitted: Admitted,
}

/// A PUBLISH that waits for room. It is authorized, and its topic alias is resolved.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) packet: Bytes,
    pub(crate) topic: Box<str>,
    /// Bytes behind the PUBLISH that have been searched for acknowledgements and pings.
    pub(crate) searched: usize,
}

/// Decodes a CONNECT again, after it had to wait.
pub(crate) fn connect_of(packet: &[u8]) -> Option<Connect<'_>> {
    let (frame, _) = corqtt_codec::frame_of(packet, u32::MAX, Version::V311).ok()??;
    match decode(frame, Version::V5) {
        Ok(Packet::Connect(connect)) => Some(connect),
        _ => None,
    }
}
