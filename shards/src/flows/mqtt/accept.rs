// SPDX-License-Identifier: Apache-2.0
//! Gives an accepted CONNECT its session: take-over, resume and CONNACK (sections 3.1.4 and 3.2).

use std::num::NonZeroU16;

use corqtt_codec::{
    ConnAck, ConnAckProperties, Connect, Packet, PropertiesBuf, QoS, ReasonCode, Version, encode,
};
use corqtt_port::ConnectionKey;
use corqtt_port::kernel::wall_ms;
use corqtt_port::store::{self, Op};
use corqtt_session::{Opening, Session, View, Will};

use crate::access::privileges::Privileges;
use crate::access::table::Method;
use crate::bridge::{ALL_TENANTS_PROPERTY, VIA_PROPERTY};
use crate::event_loop::job::Job;
use crate::flows::cluster::redirect::SHUTTING_DOWN;
use crate::flows::mqtt::connect::{stored_will, will_of};
use crate::flows::net::deadline::keep_alive_ms;
use crate::flows::tenants::quotas::Room;
use crate::limits::announced::aliases_max;
use crate::mqtt::pending::{Admitted, Pending, Terms};
use crate::mqtt::problems::shortened;
use crate::net::connection::{Connection, Stage};
use crate::net::connections::CARRY_BYTES;
use crate::net::reason::{Close, OTHER_USER, Refused, TENANT_AT_QUOTA, TENANT_SUSPENDED};
use crate::shard::Shard;
use crate::slot::{ConnectionSlot, RouteMark, SessionSlot};
use crate::waiter::Waiter;

/// A CONNECT counts as older than another if it was read at most this many CONNECTs earlier. The bound is needed because
/// `connect_number` wraps, and connections live for years.
const LATE_MAX: u32 = 1 << 20;
/// Only a connection younger than this (ms), and than half of `connect-timeout`, waits for the unread input of its client's
/// old connection. A CONNECT above `CARRY_BYTES` does not wait.
const UNREAD_INPUT_WAIT_MS: u64 = 1000;
/// This much unread input may have closed TCP's receive window, which begins at 64 KiB or less.
const FULL_WINDOW_BYTES: u64 = 32 << 10;
const STORE_BEHIND: &str = "the store is far behind, and would have to keep its session";

/// When the unread input of a client's old connection will be read.
pub(crate) enum UnreadInput {
    /// In the next turns.
    Soon,
    /// After the store's next commit.
    BehindStore,
}

fn has_property(connect: &Connect<'_>, wanted: &str) -> bool {
    let properties = &connect.user_properties;
    !properties.is_empty() && properties.iter().any(|(name, _)| name == wanted)
}

/// The id under which operators look for a client that was not admitted: qualified in a tenant, and never an assigned one.
fn operators_id<'a>(connect: &Connect<'a>, admitted: &'a Admitted) -> &'a str {
    let reservation = admitted.tenant.as_ref();
    reservation.map_or(connect.client_id, |reservation| &reservation.client_id)
}

impl Shard {
    /// The slot of a client's connection, [`ConnectionSlot::NONE`] without one.
    fn connection_of(&self, client_id: &str) -> ConnectionSlot {
        let session = self.sessions.find(client_id);
        session.map_or(ConnectionSlot::NONE, |at| self.sessions[at].connection)
    }

    /// When the unread input of the client's old, hung-up connection will be read; `None` if there is nothing to wait for.
    /// That input may end with DISCONNECT, which discards the will.
    ///
    /// A FIN can wait behind a closed window. A live client can keep its window closed too, so only a caller that
    /// `has_deadline` waits for such a connection, or for one that has sent packets behind its CONNECT.
    pub(crate) fn unread_input(
        &mut self,
        client_id: &str,
        has_deadline: bool,
    ) -> Option<UnreadInput> {
        let old = self.connection_of(client_id);
        let connection = self.connections.get(old)?;
        if connection.closing {
            return None;
        }
        if connection.paused {
            // a connection that is paused because its client reads nothing will never be read to its end
            let goes_on =
                connection.stage == Stage::Live && self.is_paused_by_long_batch(connection.session);
            let has_more = goes_on && self.connections.has_hung_up(old);
            return has_more.then_some(UnreadInput::BehindStore);
        }
        // a client need not wait for CONNACK, and its next CONNECT may be read before it has closed
        let is_pipelined = has_deadline && connection.has_bytes_after_connect;
        if matches!(connection.pending.as_deref(), Some(Pending::Open(_))) {
            let has_more = is_pipelined || self.connections.has_hung_up(old);
            return has_more.then_some(UnreadInput::BehindStore);
        }
        if connection.stage != Stage::Live {
            return None;
        }
        if self.stop_awaiting_routes_of(old) {
            return Some(UnreadInput::Soon);
        }
        let connection = &self.connections[old];
        let goes_on = connection.fanning_out
            || connection.is_held()
            || matches!(connection.pending.as_deref(), Some(Pending::Retain));
        let is_read = !connection.decoding_waits() && !self.is_fenced(old);
        let connection = &self.connections[old];
        // routes that were confirmed in this turn have released a PUBLISH that is not handled yet
        let was_held =
            has_deadline && self.sessions[connection.session].awaited_routes != RouteMark::NONE;
        let awaits_turn = (is_pipelined || was_held) && is_read && connection.ready;
        let is_full =
            has_deadline && is_read && self.connections[old].unread_bytes() >= FULL_WINDOW_BYTES;
        let has_more = (is_read || goes_on) && self.connections.has_hung_up(old);
        if has_more && is_read {
            self.connections.make_ready(old);
        }
        (has_more || is_full || awaits_turn).then_some(UnreadInput::Soon)
    }

    /// Continues with a CONNECT that has passed its login. May first wait for the unread input of the client's old
    /// connection.
    pub(crate) fn open_session(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        packet: &[u8],
        admitted: Admitted,
    ) {
        let old = self.connection_of(admitted.client_id(connect));
        if self.reads_on_overdraft(old) {
            let key = self.hold_connect(slot, packet, admitted);
            return self.jobs.push(Job::Packet(key));
        }
        if self.is_leaving_slowly(old) {
            // a takeover would lose its messages, and publish its will
            let key = self.hold_connect(slot, packet, admitted);
            return self.access.tenancy().wait(key);
        }
        // the connection's start is not stored, so it is estimated from the CONNECT deadline, which is at least
        // `connect-timeout` after the start
        let timeout_ms = self.config.mqtt.limits.connect_timeout.as_millis() as u64;
        let begun_ms = self.connections[slot].clock_ms.saturating_sub(timeout_ms);
        let wait_ms = UNREAD_INPUT_WAIT_MS.min(timeout_ms / 2);
        let may_wait = self.now.mono_ms < begun_ms + wait_ms && packet.len() <= CARRY_BYTES;
        let client_id = admitted.client_id(connect);
        // a session that is resumed can get the reply to a held request, so that request keeps waiting for half of the time
        let awaits_routes = !connect.clean_start
            && self.now.mono_ms < begun_ms + wait_ms / 2
            && self.is_held_for_routes(old);
        let unread = match (may_wait, awaits_routes) {
            (true, true) => Some(UnreadInput::Soon),
            (true, false) => self.unread_input(client_id, true),
            (false, _) => None,
        };
        if let Some(unread) = unread {
            let key = self.hold_connect(slot, packet, admitted);
            return match unread {
                UnreadInput::Soon => self.jobs.push(Job::Packet(key)),
                UnreadInput::BehindStore => self.persistence.wait(Waiter::Connect(key)),
            };
        }
        self.take_client_id(slot, connect, packet, admitted);
    }

    /// Keeps a CONNECT until a [`Job::Packet`] tries it again.
    fn hold_connect(
        &mut self,
        slot: ConnectionSlot,
        packet: &[u8],
        admitted: Admitted,
    ) -> ConnectionKey {
        let connection = &mut self.connections[slot];
        connection.wait_for(Pending::Behind {
            packet: packet.into(),
            admitted,
        });
        connection.stage = Stage::Connecting;
        self.connections.key(slot)
    }

    /// Admits the client, or in a cluster claims its client id, unless it is refused. A Clean Start on another user's
    /// session first asks whether that user was deleted.
    pub(crate) fn take_client_id(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        packet: &[u8],
        mut admitted: Admitted,
    ) {
        match self.refusal(slot, connect, &admitted) {
            Some(refused) if refused.why == OTHER_USER => {
                return self.meet_other_user(slot, connect, packet, admitted);
            }
            Some(refused) => return self.refuse_admitted(slot, connect, &admitted, &refused),
            None => {}
        }
        // before the claim, because a granted claim ends the other connection
        if self.is_outdated(slot, admitted.client_id(connect)) {
            // before CONNACK there is no DISCONNECT
            let why = "a later connection has its client id";
            return self.violation(slot, ReasonCode::SESSION_TAKEN_OVER, why);
        }
        // a claim for a client that has given up would end that client's next connection
        if admitted.has_awaited_quota() && self.is_abandoned(slot) {
            let why = "its client gave up while the cluster looked for room in its tenant's quotas";
            return self.close_admitted(slot, connect, &admitted, why);
        }
        match admitted
            .tenant
            .as_mut()
            .map_or(Room::Taken, |reservation| self.reserve(reservation))
        {
            Room::Full => {
                let (reason, why) = (ReasonCode::QUOTA_EXCEEDED, TENANT_AT_QUOTA);
                self.refuse_admitted(slot, connect, &admitted, &Refused { reason, why });
            }
            Room::Asked => {
                let key = self.hold_connect(slot, packet, admitted);
                self.access.tenancy().wait(key);
            }
            Room::Taken if self.cluster.is_on() => self.claim(slot, connect, packet, admitted),
            Room::Taken => _ = self.admit_client(slot, connect, admitted),
        }
    }

    /// Refuses a client under its qualified id, so that operators find the refusal in its tenant.
    pub(crate) fn refuse_admitted(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        admitted: &Admitted,
        refused: &Refused,
    ) {
        if matches!(refused.why, SHUTTING_DOWN | STORE_BEHIND) {
            return self.close_admitted(slot, connect, admitted, refused.why);
        }
        self.refuse(slot, connect, refused.reason, refused.why);
        self.keep_admitted_names(slot, connect, admitted);
    }

    /// As [`Shard::refuse_admitted`], for a cause that will pass; see [`Shard::close_unanswered`].
    pub(crate) fn close_admitted(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        admitted: &Admitted,
        why: &'static str,
    ) {
        self.keep_admitted_names(slot, connect, admitted);
        self.close_unanswered(slot, ReasonCode::SERVER_UNAVAILABLE, why);
    }

    /// As [`Shard::keep_refused_names`], with the user that a token or a certificate has named.
    fn keep_admitted_names(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        admitted: &Admitted,
    ) {
        let username = admitted.owner(connect).name().map(Into::into);
        let refused = Pending::Refused(operators_id(connect, admitted).into(), username);
        self.connections[slot].pending = Some(Box::new(refused));
    }

    /// Why the client may not connect now, if there is a reason.
    fn refusal(
        &self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        admitted: &Admitted,
    ) -> Option<Refused> {
        let refused = |reason, why| Some(Refused { reason, why });
        // the wills have been published already, so this client's will never would be
        if self.lifecycle.is_draining() {
            return refused(ReasonCode::SERVER_UNAVAILABLE, SHUTTING_DOWN);
        }
        if self.persistence.batch().is_overfull() && self.expiry_secs(connect).0 > 0 {
            return refused(ReasonCode::SERVER_UNAVAILABLE, STORE_BEHIND);
        }
        if admitted
            .tenant
            .as_ref()
            .is_some_and(|reservation| !reservation.is_tenant_active())
        {
            return refused(ReasonCode::NOT_AUTHORIZED, TENANT_SUSPENDED);
        }
        let client_id = admitted.client_id(connect);
        let username = admitted.owner(connect).name();
        let address = self.connections[slot].peer.ip();
        if let Some(why) = self.ban_refusal(client_id, username, address) {
            return refused(ReasonCode::BANNED, why);
        }
        // a session that came back after the failure would have messages that its client has given up
        let is_stored = |session: SessionSlot| self.sessions[session].session.is_durable();
        if self.persistence.is_unwritable()
            && (self.expiry_secs(connect).0 > 0
                || self.sessions.find(client_id).is_some_and(is_stored))
        {
            let why = "the store cannot be written, and would have to keep or end its session";
            return refused(ReasonCode::SERVER_UNAVAILABLE, why);
        }
        let why = self.why_id_is_taken(connect, admitted)?;
        refused(ReasonCode::NOT_AUTHORIZED, why)
    }

    /// Whether this CONNECT must not take over the client's other, open connection. That holds if nothing follows this
    /// CONNECT, and either the other connection's CONNECT was read later, or the client has already closed this connection.
    fn is_outdated(&mut self, slot: ConnectionSlot, client_id: &str) -> bool {
        let other = self.connection_of(client_id);
        let ends = |other: &Connection| other.closing || other.stage == Stage::Lingering;
        if self.connections.get(other).is_none_or(ends) || self.connections.has_hung_up(other) {
            return false;
        }
        let other = &self.connections[other];
        let connection = &self.connections[slot];
        let ahead = other.connect_number.wrapping_sub(connection.connect_number);
        let is_late = (1..=LATE_MAX).contains(&ahead);
        is_late && !self.has_more_than_connect(slot) || self.is_abandoned(slot)
    }

    /// Closes the client's older connection, and resumes, replaces or creates its session. Returns false if the client is
    /// refused.
    pub(crate) fn admit_client(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        admitted: Admitted,
    ) -> bool {
        if let Some(refused) = self.refusal(slot, connect, &admitted) {
            self.refuse_admitted(slot, connect, &admitted, &refused);
            return false;
        }
        let (client_id, number) = (admitted.client_id(connect), admitted.number);
        let username = admitted.owner(connect).username;
        let forwards = self.persistence.forwards().len();
        let earlier = self.sessions.find(client_id);
        if let Some(existing) = earlier {
            self.take_over(existing, slot);
        }
        // the take-over may have published a will that is forwarded only after a commit; CONNACK then waits too, so that the
        // client's next messages follow the will
        let will_waits = self.persistence.forwards().len() > forwards;
        // a clean session has ended with its connection
        let existing = earlier.and_then(|_| self.sessions.find(client_id));
        if let Some(existing) = existing
            && connect.clean_start
        {
            // [MQTT-3.1.2-6] [MQTT-3.1.4-3] [MQTT5-3.1.2-4] [MQTT5-3.1.4-4] the cluster needs no report: claiming the client
            // id with Clean Start has ended the session there
            self.drop_session(existing);
        }
        // whether a former session's end is not durable yet, whatever has ended it
        let ended = self.persistence.is_ending(self.sessions.hash(client_id));
        let existing = if connect.clean_start { None } else { existing };
        // [MQTT-3.2.2-1] [MQTT-3.2.2-2] [MQTT-3.2.2-3] [MQTT5-3.2.2-2] [MQTT5-3.2.2-3]
        let session_present = existing.is_some();
        let session = match existing {
            // [MQTT-3.1.2-4] [MQTT5-3.1.2-5]
            Some(session) => session,
            // [MQTT5-3.1.2-6]
            None => {
                let session = Session::new(client_id, username);
                let session = self.sessions.add(session);
                let hash = self.sessions[session].hash;
                self.limits.rates_mut().begin(session, hash);
                session
            }
        };
        let claimed = number > 0;
        let lasting_terms = existing.and_then(|session| self.lasting_terms(session));
        let sent_id = admitted.replaced_id(connect).map(|id| shortened(id).into());
        self.attach(session, slot, connect, &admitted);
        self.join_tenant(session, admitted.tenant);
        let connection = &mut self.connections[slot];
        connection.session = session;
        connection.stage = Stage::Connecting;
        if let Some(granted) = admitted.granted {
            self.log_in(session, *granted);
        }
        let mut terms = self.connack_terms(
            connect,
            session_present,
            admitted.assigned,
            admitted.authentication,
        );
        (terms.earlier_wills, terms.sent_id) = (admitted.earlier_wills, sent_id);
        if self.sessions[session].session.view() != View::Plain {
            let will = terms.opening.will.take();
            terms.opening.will = will.and_then(|will| self.qualify_will(session, will));
        }
        let persistent = terms.opening.session_expiry_secs > 0;
        let of_session = &mut self.sessions[session];
        // this node stays the holder of a resumed session, even if the session now ends with this connection
        of_session.is_held = claimed && (persistent || of_session.is_held);
        let is_stored = self.store_connect(session, &terms, lasting_terms, ended);
        self.secure_will(session, slot, &mut terms.opening);
        let waiter = Waiter::Connect(self.connections.key(slot));
        if is_stored || will_waits {
            self.persistence.wait(waiter);
        }
        let client_id = self.sessions[session].session.client_id();
        let waits = is_stored || will_waits || self.wills.await_arrival(client_id, waiter);
        if waits || self.wills.stored_mut().hold_connack(slot) {
            self.connections[slot].wait_for(Pending::Open(Box::new(terms)));
            return true;
        }
        self.finish_connect(slot, terms);
        true
    }

    /// Frees a session for its client's `new` connection, and closes the old one if there is one.
    fn take_over(&mut self, session: SessionSlot, new: ConnectionSlot) {
        let old = self.sessions[session].connection;
        if old == ConnectionSlot::NONE {
            self.hand_overs.forget(session);
            return self.catch_up(session);
        }
        self.follow_fan_out(old, new);
        self.skip_throttled_input(old);
        // [MQTT-3.1.4-2] [MQTT5-3.1.4-3]
        let why = "another connection took its client id over";
        self.close_now(old, Close::by_broker(ReasonCode::SESSION_TAKEN_OVER, why));
    }

    /// Makes the admitted client's connection and user those of the session.
    fn attach(
        &mut self,
        session: SessionSlot,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        admitted: &Admitted,
    ) {
        let entry = &mut self.sessions[session];
        entry.connection = slot;
        entry.number = admitted.number;
        // before the will is announced, which must not yield to the messages of its own connection
        entry.connected_at_wall_ms = wall_ms() as u32;
        entry.session.set_username(admitted.owner(connect).username);
        let sees_all =
            !entry.privileges.needs_login() && has_property(connect, ALL_TENANTS_PROPERTY);
        entry.session.set_sees_all_tenants(sees_all);
    }

    /// Stores what a CONNECT changes of its session. Returns whether CONNACK has to wait for the next commit. `ended`: the
    /// end of the client's former session is not durable yet.
    fn store_connect(
        &mut self,
        session: SessionSlot,
        terms: &Terms,
        lasting_terms: Option<store::Terms>,
        ended: bool,
    ) -> bool {
        let persistent = terms.opening.session_expiry_secs > 0;
        let needs_store = self.persistence.has_store()
            && (persistent || ended || self.sessions[session].session.is_durable());
        let is_changed =
            needs_store && !self.store_plain_return(session, lasting_terms, &terms.opening);
        if is_changed {
            if persistent {
                self.make_durable(session);
            }
            self.store_session(session, &terms.opening, !terms.session_present);
        }
        let has_new_filters = terms.session_present && self.rewrite_subscriptions(session);
        is_changed || has_new_filters
    }

    /// The terms of a session that never expires, has no will, and needs no commit to survive a crash.
    fn lasting_terms(&self, session: SessionSlot) -> Option<store::Terms> {
        let state = &self.sessions[session].session;
        let lasts = state.is_durable()
            && state.session_expiry_secs() == u32::MAX
            && !state.has_will()
            && !self.wills.stored().is_undecided(state.client_id())
            && self.persistence.is_settled();
        lasts.then(|| self.terms_to_store(session, state.version(), u32::MAX))
    }

    /// Returns true if a CONNECT changes nothing of its session's [lasting terms](Self::lasting_terms). The store then
    /// learns only that the client is back, and CONNACK need not wait for that.
    fn store_plain_return(
        &mut self,
        session: SessionSlot,
        lasting_terms: Option<store::Terms>,
        opening: &Opening,
    ) -> bool {
        let Some(terms) = lasting_terms.filter(|terms| {
            opening.will.is_none()
                && *terms
                    == self.terms_to_store(session, opening.version, opening.session_expiry_secs)
        }) else {
            return false;
        };
        let client_id = self.sessions[session].client_id();
        self.persistence.batch_mut().push_unawaited(Op::Session {
            client_id,
            terms,
            fresh: false,
        });
        true
    }

    fn terms_to_store(
        &self,
        session: SessionSlot,
        version: Version,
        expiry_secs: u32,
    ) -> store::Terms {
        store::Terms {
            username: self.owner(session).encode(),
            version,
            expiry_secs,
        }
    }

    /// Stores the session's settings and will from its CONNECT, if it is a stored session. `fresh`: the session is new.
    fn store_session(&mut self, session: SessionSlot, opening: &Opening, fresh: bool) {
        // a client that never gets its CONNACK must find the session unchanged, so the longer of the old and the new expiry
        // is stored until CONNACK is sent
        let state = &self.sessions[session].session;
        let expiry_secs = opening.session_expiry_secs.max(state.session_expiry_secs());
        if !self.store_terms(session, opening.version, expiry_secs, fresh) {
            return;
        }
        let will = opening.will.as_deref().map(stored_will);
        if will.is_some() || !fresh {
            let client_id = self.sessions[session].client_id();
            self.store_will(client_id, will);
        }
    }

    /// Stores the session's settings. Returns false, and does nothing, if the session is not a stored one.
    pub(crate) fn store_terms(
        &mut self,
        session: SessionSlot,
        version: Version,
        expiry_secs: u32,
        fresh: bool,
    ) -> bool {
        if !self.sessions[session].session.is_durable() {
            return false;
        }
        let terms = self.terms_to_store(session, version, expiry_secs);
        let client_id = self.sessions[session].client_id();
        self.persistence.push(Op::Session {
            client_id,
            terms,
            fresh,
        });
        true
    }

    /// Stores a stored session's settings, will and time of leaving as they are in memory, such as after a CONNECT that got
    /// no CONNACK.
    pub(crate) fn store_as_before(&mut self, session: SessionSlot) {
        let state = &self.sessions[session].session;
        let (version, expiry_secs) = (state.version(), state.session_expiry_secs());
        let will = state.will().map(stored_will);
        let at_ms = self.now.wall_ms - state.left_ago_ms(self.now).min(self.now.wall_ms);
        if self.store_terms(session, version, expiry_secs, false) {
            let client_id = self.sessions[session].client_id();
            self.store_will(client_id.clone(), will);
            self.persistence.push(Op::Left { client_id, at_ms });
        }
    }

    /// The Session Expiry Interval that is granted, and the one that the client asks for (s).
    pub(crate) fn expiry_secs(&self, connect: &Connect<'_>) -> (u32, u32) {
        let wanted = match connect.version {
            Version::V5 => connect.session_expiry_secs.unwrap_or(0),
            // before 5.0 a client without Clean Session asks for a session that never ends
            _ if connect.clean_start => 0,
            _ => u32::MAX,
        };
        let maximum = self.config.mqtt.capabilities.session_expiry_max_secs;
        let is_granted =
            wanted <= maximum || !Privileges::of_client_id(connect.client_id).is_limited();
        (if is_granted { wanted } else { maximum }, wanted)
    }

    fn connack_terms(
        &self,
        connect: &Connect<'_>,
        session_present: bool,
        assigned: Option<Box<str>>,
        authentication: Option<(Box<str>, Box<[u8]>)>,
    ) -> Terms {
        let capabilities = &self.config.mqtt.capabilities;
        let (session_expiry_secs, wanted_expiry) = self.expiry_secs(connect);
        let keep_alive_max = capabilities.keep_alive_max_secs;
        let too_long = keep_alive_max > 0
            && (connect.keep_alive_secs == 0 || connect.keep_alive_secs > keep_alive_max);
        // a client before 5.0 cannot be told a different keep-alive
        let sends_keep_alive = too_long
            && connect.version.is_v5()
            && Privileges::of_client_id(connect.client_id).is_limited();
        let keep_alive_secs = if sends_keep_alive {
            // [MQTT5-3.1.2-21] [MQTT5-3.2.2-21]
            keep_alive_max
        } else {
            // [MQTT5-3.2.2-22]
            connect.keep_alive_secs
        };
        let opening = Opening {
            version: connect.version,
            session_expiry_secs,
            receive_maximum: connect.receive_maximum.get(),
            packet_bytes_max: connect.maximum_packet_size.unwrap_or(u32::MAX),
            topic_alias_maximum: match self.config.mqtt.session.topic_alias_maximum {
                0 => 0,
                _ => connect.topic_alias_maximum,
            },
            problem_information: connect.request_problem_information,
            will: will_of(connect)
                .map(Will::new)
                .or_else(|| self.state_will(connect))
                .map(|mut will| {
                    will.expiry_secs = self.config.mqtt.capabilities.expiry_secs(will.expiry_secs);
                    Box::new(will)
                }),
        };
        Terms {
            opening,
            session_present,
            clean_start: connect.clean_start,
            assigned,
            sent_id: None,
            keep_alive_secs,
            sends_keep_alive,
            sends_expiry: session_expiry_secs != wanted_expiry,
            sends_broker_id: connect.version.is_v5() && has_property(connect, VIA_PROPERTY),
            earlier_wills: Vec::new(),
            authentication,
        }
    }

    /// Continues a CONNECT whose wait for a commit, for an earlier will or for its own will is over.
    pub(crate) fn connect_is_durable(&mut self, key: ConnectionKey) {
        let Some(slot) = self.connections.find(key) else {
            return;
        };
        let connection = &mut self.connections[slot];
        match connection.pending.take().map(|pending| *pending) {
            Some(Pending::Open(_)) if self.lifecycle.is_draining() && !connection.closing => {
                self.close_unanswered(slot, ReasonCode::SERVER_UNAVAILABLE, SHUTTING_DOWN);
            }
            Some(Pending::Open(terms)) if !connection.closing => {
                let client_id = self.sessions[connection.session].client_id();
                let waits = self.wills.await_arrival(&client_id, Waiter::Connect(key))
                    || self.wills.stored_mut().hold_connack(slot);
                let connection = &mut self.connections[slot];
                if waits {
                    connection.pending = Some(Box::new(Pending::Open(terms)));
                    return;
                }
                connection.asking = false;
                crate::crash_point("connack");
                self.finish_connect(slot, *terms);
                self.connections.make_ready(slot);
            }
            Some(behind @ Pending::Behind { .. }) => {
                connection.pending = Some(Box::new(behind));
                self.jobs.push(Job::Packet(key));
            }
            other => connection.pending = other.map(Box::new),
        }
    }

    fn finish_connect(&mut self, slot: ConnectionSlot, mut terms: Terms) {
        let version = self.connections[slot].version;
        // [MQTT-3.1.4-4] [MQTT-3.2.0-1] [MQTT5-3.1.4-5] [MQTT5-3.2.0-1] before anything else
        let connack_bytes = self.write_connack(slot, version, &terms);
        // [MQTT5-3.1.2-24] a client that has no room for its CONNACK cannot be served
        if connack_bytes > terms.opening.packet_bytes_max as usize {
            let why = "its Maximum Packet Size is below that of its CONNACK";
            return self.violation(slot, ReasonCode::PACKET_TOO_LARGE, why);
        }
        let connection = &mut self.connections[slot];
        let session = connection.session;
        connection.stage = Stage::Live;
        match connection.privileges.is_limited() {
            true => self.metrics.client_came(),
            false => self.metrics.own_connection_began(),
        }
        connection.set_keep_alive(terms.keep_alive_secs);
        connection.clock_ms = self.now.mono_ms;
        if let Some(span) = keep_alive_ms(terms.keep_alive_secs) {
            let at = self.now.mono_ms + span;
            self.connection_deadline(slot, at);
        }
        if let Some((method, _)) = &terms.authentication {
            self.access.set_method(slot, Method::new(method.clone()));
        }
        let mut is_will_announced = false;
        if let Some(will) = &mut terms.opening.will
            && self.is_will_replicated(will)
        {
            // by `secure_will`
            is_will_announced = true;
            let number = self.sessions[session].number;
            will.name = self.cluster.replica().will_id(number);
            will.retained_after_ns = self.cluster.replica().stamp().time;
        }
        if !terms.earlier_wills.is_empty() {
            let client_id = self.sessions[session].client_id();
            self.supersede_wills(client_id, std::mem::take(&mut terms.earlier_wills));
        }
        if self.cluster.is_on() {
            self.sessions[session].has_assigned_id = terms.assigned.is_some();
        }
        let expiry_secs = terms.opening.session_expiry_secs;
        let state = &mut self.sessions[session].session;
        let was_longer = state.session_expiry_secs() > expiry_secs;
        state.open(terms.opening);
        state.begin_pace(terms.keep_alive_secs, self.now);
        if was_longer {
            self.store_terms(session, version, expiry_secs, false);
        }
        if !is_will_announced {
            self.announce_will(session);
        }
        self.declare(session, expiry_secs > 0, true);
        self.spread_interest();
        let state = &self.sessions[session].session;
        let peer = self.connections[slot].peer;
        log::debug!(client = state.client_id(), remote:% = peer, protocol = version as u8, clean = terms.clean_start; "client connected");
        self.record_connect(slot, terms.clean_start, terms.session_present);
        self.sessions[session].activity.set_sent_id(terms.sent_id);
        self.report_connected(slot, terms.clean_start);
        if self.connections[slot].fd.is_none() {
            self.open_sink(slot);
        }
        self.inherit_queue(session);
        self.resume_jobs(session);
        // [MQTT-4.6.0-4] [MQTT5-4.6.0-4] retransmissions go out at once, before a commit can release newer packets
        self.send_queued(session);
        self.take_up_pages(slot, session);
    }

    /// Writes CONNACK, unless it exceeds the client's Maximum Packet Size. Returns its size in either case.
    fn write_connack(&mut self, slot: ConnectionSlot, version: Version, terms: &Terms) -> usize {
        self.connections[slot].announcement = self.limits.announcements().latest();
        let capabilities = &self.config.mqtt.capabilities;
        let limits = &self.config.mqtt.session;
        let mut via = PropertiesBuf::new();
        if terms.sends_broker_id
            && let Some(id) = self.node.broker_id().get()
        {
            // an id that is no MQTT string is left out
            let _ = via.user_property(VIA_PROPERTY, id);
        }
        let properties = if version.is_v5() {
            ConnAckProperties {
                session_expiry_secs: terms
                    .sends_expiry
                    .then_some(terms.opening.session_expiry_secs),
                receive_maximum: NonZeroU16::new(limits.receive_maximum)
                    .filter(|maximum| maximum.get() != u16::MAX),
                // [MQTT5-3.2.2-9]
                maximum_qos: Some(capabilities.maximum_qos)
                    .filter(|maximum| *maximum < QoS::ExactlyOnce),
                retain_available: (!capabilities.retain).then_some(false),
                maximum_packet_size: Some(capabilities.packet_bytes_max)
                    .filter(|bytes| *bytes != 0),
                // [MQTT5-3.1.3-7]
                assigned_client_id: terms.assigned.as_deref(),
                topic_alias_maximum: Some(aliases_max(limits)).filter(|maximum| *maximum != 0),
                wildcard_subscription_available: (!capabilities.wildcards).then_some(false),
                subscription_ids_available: (!capabilities.subscription_ids).then_some(false),
                shared_subscription_available: (!capabilities.shared).then_some(false),
                server_keep_alive_secs: terms.sends_keep_alive.then_some(terms.keep_alive_secs),
                authentication_method: terms.authentication.as_ref().map(|(method, _)| &**method),
                authentication_data: terms.authentication.as_ref().map(|(_, data)| &**data),
                user_properties: via.user_properties(),
                ..ConnAckProperties::default()
            }
        } else {
            ConnAckProperties::default()
        };
        let ack = ConnAck {
            session_present: terms.session_present,
            reason: ReasonCode::SUCCESS,
            properties,
        };
        let out = self.connections.output(slot).bytes_mut();
        let before = out.len();
        encode(&Packet::ConnAck(ack), version, out);
        let bytes = out.len() - before;
        if bytes > terms.opening.packet_bytes_max as usize {
            out.truncate(before);
        }
        bytes
    }
}
