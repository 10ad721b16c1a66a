// SPDX-License-Identifier: Apache-2.0
//! Claims a client id in the cluster before CONNACK, and ends connections and sessions that have moved to another node.

use std::sync::Arc;

use corqtt_codec::{Connect, ReasonCode};
use corqtt_port::ConnectionKey;
use corqtt_port::auth::Owner;
use corqtt_port::claims::{Claim, FromCluster, ToCluster, Verdict};
use corqtt_session::DropReason;

use crate::flows::persist::restore::will_of;
use crate::limited::Limited;
use crate::mqtt::pending::{Admitted, Claiming, Pending, Replacing, connect_of};
use crate::mqtt::stored_wills::Places;
use crate::mqtt::will_owner::WillOwner;
use crate::net::connection::Stage;
use crate::net::reason::{Close, RESERVED_ID, Refused};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, SessionSlot};
use crate::waiter::Waiter;

/// A CONNECT waits for an election, or for its session to arrive, for this many times `connect-timeout`. By default that
/// outlasts a dead node's adoption, and `holder-timeout`.
const CLAIM_TIMEOUTS: u64 = 4;
pub(crate) const WAITED_TOO_LONG: &str =
    "an election, or the wait for its session on another node, did not end in time";

impl Shard {
    /// Asks the cluster for the client id of a CONNECT.
    pub(crate) fn claim(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        packet: &[u8],
        admitted: Admitted,
    ) {
        let client_id = admitted.client_id(connect);
        // a claim in the name of a deleted user only ends that user's session, so it has no will and no expiry interval
        let is_own = !matches!(admitted.replacing, Replacing::ClaimingAs(_));
        let request = if is_own && connect.will.is_some() {
            ToCluster::ClaimWithWill
        } else {
            ToCluster::Claim
        };
        self.cluster.send(request(Claim {
            shard: self.me,
            connection: self.connections.key(slot),
            client_id: client_id.into(),
            username: admitted.claim_key(connect).map(Into::into),
            is_reserved: self.takes_reserved_id(connect, &admitted),
            clean_start: connect.clean_start,
            expiry_secs: if is_own {
                self.expiry_secs(connect).0
            } else {
                0
            },
        }));
        let connection = &mut self.connections[slot];
        connection.wait_for(Pending::Claim(Claiming {
            packet: self.limits.memory().keep(packet, None),
            admitted,
        }));
        connection.stage = Stage::Connecting;
    }

    /// Tells the cluster that this node holds a session, after a restore or a hand-over.
    pub(crate) fn declare_held(&mut self, session: SessionSlot) {
        if self.cluster.is_on() {
            let username = self.login_key(session).map(Into::into);
            let slot = &mut self.sessions[session];
            slot.is_held = true;
            let request = ToCluster::Held {
                client_id: slot.client_id(),
                username,
                expiry_secs: slot.session.session_expiry_secs(),
            };
            self.cluster.send(request);
        }
    }

    /// Handles a message from the cluster thread.
    pub(crate) fn handle_cluster(&mut self, message: FromCluster) {
        match message {
            FromCluster::Verdict {
                connection,
                client_id,
                verdict,
            } => self.claim_answered(connection, client_id, verdict),
            FromCluster::Taken { client_id, number } => {
                if let Some(session) = self.sessions.find(&client_id)
                    && self.sessions[session].number <= number
                {
                    self.handle_input_behind_routes(session);
                    self.close_taken(session);
                }
            }
            FromCluster::EarlierWills { connection, names } => {
                if let Some(slot) = self.connections.find(connection)
                    && let Some(Pending::Claim(claiming)) =
                        self.connections[slot].pending.as_deref_mut()
                {
                    claiming.admitted.earlier_wills = names;
                }
            }
            FromCluster::WillCommitted(connection) => {
                self.confirm_will(connection, Places::CLUSTER)
            }
            FromCluster::WillsDropped { count } => {
                let drops = self.metrics.drops_mut();
                drops.add(DropReason::WillSuperseded, count as u64);
            }
            FromCluster::WillTooLate { client_id, number } => {
                self.drop_late_will(&client_id, number)
            }
            FromCluster::Ask(ticket, ask) => self.handle_ask(ticket, ask),
            FromCluster::Fresh { client_id, epoch } => {
                self.begin_forwarding(client_id, epoch, None)
            }
            FromCluster::Ended {
                client_id,
                epoch,
                fate,
            } => {
                if let Some(session) = self.sessions.find(&client_id) {
                    self.close_taken(session);
                }
                // closing a connection that never got its CONNACK may have ended the session already
                if let Some(session) = self.sessions.find(&client_id) {
                    self.give_up_session(session, epoch, fate);
                }
                self.cluster.await_dropped(client_id, epoch);
                if self.persistence.has_store() && self.persistence.lags() {
                    self.persistence.wait(Waiter::Dropped);
                } else {
                    self.cluster.handle_dropped();
                }
            }
            FromCluster::Will {
                client_id,
                username,
                will,
                number,
                is_known,
                held_since_ms,
            } => {
                let owner = WillOwner::new(client_id.clone(), Owner::decode(username.as_deref()));
                let mut will = will_of(&will);
                (will.is_known, will.held_since_ms) = (is_known, held_since_ms);
                self.send_will(will, owner);
                self.announce_behind_wills(&client_id, ToCluster::WillSent { number });
            }
            FromCluster::Ban { client_id, banned } => self.handle_agreed_ban(&client_id, banned),
            FromCluster::Over { number, wills } => {
                for client_id in wills {
                    self.forget_will(&client_id);
                }
                let slots = self.sessions.iter_from(0);
                let over: Vec<SessionSlot> = slots
                    .filter(|(_, slot)| slot.used && slot.connection != ConnectionSlot::NONE)
                    .filter(|(_, slot)| slot.number <= number)
                    .map(|(session, _)| session)
                    .collect();
                let why = "the cluster goes on without this node";
                for session in over {
                    self.close_lost(session, ReasonCode::USE_ANOTHER_SERVER, why);
                }
            }
        }
    }

    /// Closes the session's connection as taken over, usually because its client id has connected to another node
    /// `[MQTT-3.1.4-2] [MQTT5-3.1.4-3]`.
    pub(crate) fn close_taken(&mut self, session: SessionSlot) {
        let connection = self.sessions[session].connection;
        if connection != ConnectionSlot::NONE {
            self.handle_throttled_input(connection);
        }
        let why = "its client id is connected to another node";
        self.close_lost(session, ReasonCode::SESSION_TAKEN_OVER, why);
    }

    fn close_lost(&mut self, session: SessionSlot, reason: ReasonCode, why: &'static str) {
        let connection = self.sessions[session].connection;
        if connection != ConnectionSlot::NONE {
            self.close_now(connection, Close::by_broker(reason, why));
        }
    }

    fn claim_answered(&mut self, key: ConnectionKey, client_id: Arc<str>, verdict: Verdict) {
        let claiming = self.take_claim(key);
        self.handle_home_verdict(&client_id, matches!(verdict, Verdict::Granted { .. }));
        if let Verdict::Granted {
            number,
            clean_start,
        } = verdict
        {
            match claiming {
                Some((slot, claiming))
                    if matches!(claiming.admitted.replacing, Replacing::ClaimingAs(_)) =>
                {
                    self.give_back(client_id, number, clean_start);
                    self.session_replaced(slot, claiming);
                }
                Some((slot, claiming)) => {
                    if !self.claim_granted(slot, claiming, number) {
                        self.give_back(client_id, number, clean_start);
                    }
                }
                None => self.give_back(client_id, number, clean_start),
            }
            return;
        }
        let Some((slot, Claiming { packet, admitted })) = claiming else {
            return;
        };
        let Some(connect) = connect_of(&packet) else {
            return;
        };
        let why = match verdict {
            Verdict::Again if self.still_waits(slot) => {
                return self.take_client_id(slot, &connect, &packet, admitted);
            }
            Verdict::OtherUser => return self.meet_other_user(slot, &connect, &packet, admitted),
            Verdict::Reserved => {
                let (reason, why) = (ReasonCode::NOT_AUTHORIZED, RESERVED_ID);
                return self.refuse_admitted(slot, &connect, &admitted, &Refused { reason, why });
            }
            Verdict::Again => WAITED_TOO_LONG,
            Verdict::HeldElsewhere => {
                "another node holds its client id or its session, and cannot hand it over now"
            }
            Verdict::Unknown => {
                let reason = ReasonCode::SERVER_UNAVAILABLE;
                let why = "the cluster did not agree on its client id in time";
                return self.refuse_admitted(slot, &connect, &admitted, &Refused { reason, why });
            }
            Verdict::Granted { .. } => unreachable!("a grant was handled above"),
            Verdict::Behind => {
                self.limited_client(Limited::ClusterBehind, slot);
                "too much waits to be said to the cluster"
            }
        };
        self.close_admitted(slot, &connect, &admitted, why);
    }

    /// Until when a CONNECT may wait for the cluster (monotonic ms). Full memory leaves it only `connect-timeout`.
    pub(crate) fn claim_deadline_ms(&self, slot: ConnectionSlot) -> u64 {
        let timeout_ms = self.config.mqtt.limits.connect_timeout.as_millis() as u64;
        let more = if self.limits.is_memory_full() {
            0
        } else {
            CLAIM_TIMEOUTS - 1
        };
        self.connections[slot].clock_ms + more * timeout_ms
    }

    /// Whether a claim is worth repeating: there is time before its deadline, and the client is still there or has sent more
    /// than CONNECT. A claim for a client that has given up would end that client's next connection.
    fn still_waits(&mut self, slot: ConnectionSlot) -> bool {
        let claim_ms = self.config.mqtt.limits.connect_timeout.as_millis() as u64 / 5;
        let has_time = self.now.mono_ms + claim_ms < self.claim_deadline_ms(slot);
        has_time && !self.is_abandoned(slot)
    }

    fn claim_granted(&mut self, slot: ConnectionSlot, claiming: Claiming, number: u64) -> bool {
        let Claiming { packet, admitted } = claiming;
        let Some(connect) = connect_of(&packet) else {
            return false;
        };
        let admitted = Admitted { number, ..admitted };
        // the wait may have used up `connect-timeout`, and the session has yet to be stored
        let store_ms = self.config.mqtt.limits.connect_timeout.as_millis() as u64 / 2;
        let deadline_ms = &mut self.connections[slot].clock_ms;
        *deadline_ms = (self.now.mono_ms + store_ms).max(*deadline_ms);
        self.connection_deadline(slot, self.connections[slot].clock_ms);
        let lives = self.admit_client(slot, &connect, admitted);
        if self.connections[slot].stage != Stage::Lingering {
            // decodes the packets that came after CONNECT
            self.connections.make_ready(slot);
        }
        lives
    }

    /// Releases a granted client id that is not used, for example because the claiming connection has ended or is refused.
    /// The cluster counts that connection as the client's latest, so any earlier one is closed too.
    fn give_back(&mut self, client_id: Arc<str>, number: u64, clean_start: bool) {
        let before = self.sessions.find(&client_id);
        let before = before.filter(|at| self.sessions[*at].number < number);
        if let Some(session) = before {
            self.close_taken(session);
        }
        if let Some(session) = before
            && self.sessions.find(&client_id) == before
        {
            if clean_start {
                self.drop_session(session);
            } else {
                self.sessions[session].number = number;
            }
        }
        if self.sessions.find(&client_id).is_none() {
            let client_id = client_id.clone();
            self.cluster.send(ToCluster::Ended { client_id, number });
        }
        self.cluster
            .send(ToCluster::Disconnected { client_id, number });
    }

    /// Takes the pending claim of a connection, unless the connection has ended or is closing.
    fn take_claim(&mut self, key: ConnectionKey) -> Option<(ConnectionSlot, Claiming)> {
        let slot = self.connections.find(key)?;
        let connection = &mut self.connections[slot];
        if connection.closing {
            return None;
        }
        match connection.pending.take().map(|pending| *pending) {
            Some(Pending::Claim(claiming)) => {
                connection.asking = false;
                Some((slot, claiming))
            }
            other => {
                connection.pending = other.map(Box::new);
                None
            }
        }
    }
}
