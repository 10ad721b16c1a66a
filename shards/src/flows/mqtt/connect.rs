// SPDX-License-Identifier: Apache-2.0
//! Checks a CONNECT, finds its shard and asks for its login, or refuses it (section 3.1).

use std::sync::Arc;

use corqtt_codec::{
    ConnAck, ConnAckProperties, Connect, Frame, Packet, ReasonCode, Version, decode, encode,
    namespace,
};
use corqtt_port::auth::Verdict;
use corqtt_port::kernel;
use corqtt_port::store::{self, CLIENT_ID_BYTES_MAX};
use corqtt_session::Will;

use crate::access::privileges::Privileges;
use crate::delayed::Delay;
use crate::flows::net::decode::NOT_CONNECT;
use crate::limited::Limited;
use crate::mqtt::pending::{Admitted, Pending};
use crate::net::connection::Stage;
use crate::net::reason::{Close, Refused, Why};
use crate::node::connect_rate::Caller;
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

/// Units of the turn's work budget that any CONNECT costs.
const CONNECT_WORK: i64 = 32;
/// Bytes of a CONNECT per further unit of work, because each property is parsed.
const CONNECT_BYTES_PER_WORK: usize = 64;
pub(crate) const DELAYED_WILL: &str = "its will is for $delayed";

/// Units of work for a CONNECT of this size.
pub(crate) const fn connect_work(bytes: usize) -> i64 {
    CONNECT_WORK + (bytes / CONNECT_BYTES_PER_WORK) as i64
}

pub(crate) fn stored_will(will: &Will) -> store::Will {
    store::Will {
        message: Arc::new(will.message.clone()),
        delay_secs: will.delay_secs,
        expiry_secs: will.expiry_secs,
        name: will.name,
    }
}

/// The client's will, unless it is for a bridge's state topic. No CONNECT is refused for such a will: the rules judge the
/// client's own when it is sent, and any other is ignored.
#[inline]
pub(crate) fn will_of<'a, 'b>(connect: &'a Connect<'b>) -> Option<&'a corqtt_codec::Will<'b>> {
    let is_state = |id: &str| id == connect.client_id || !id.is_empty() && !id.contains('/');
    let will = connect.will.as_ref();
    will.filter(|will| {
        !corqtt_topics::bridge_of_state_topic(will.topic.as_str()).is_some_and(is_state)
            && !Privileges::of_client_id(connect.client_id).has_state_will()
    })
}

impl Shard {
    /// The shard that owns a client id, or a retained topic.
    #[inline]
    pub(crate) fn shard_of(&self, name: &str) -> u64 {
        self.sessions.shard_hash(name) % u64::from(self.config.shards)
    }

    /// Handles a connection's first packet. `rest` is all unhandled input, beginning with that packet of `size` bytes.
    pub(crate) fn handle_connect(
        &mut self,
        slot: ConnectionSlot,
        frame: Frame<'_>,
        size: usize,
        rest: &[u8],
    ) {
        // a first packet of another type has closed the connection already, at its first byte
        let connect = match decode(frame, Version::V5) {
            Ok(Packet::Connect(connect)) => connect,
            Ok(_) => {
                let why = Why::Client(NOT_CONNECT);
                return self.connections.close_soon(slot, Close::silent(why));
            }
            Err(error) => return self.refuse_malformed(slot, frame, error),
        };
        // [MQTT5-1.5.5-1] only 5.0 demands the shortest form of the length
        if connect.version.is_v5()
            && let Err(error) = corqtt_codec::frame_len(rest)
        {
            return self.refuse_malformed(slot, frame, error);
        }
        self.budget.spend(connect_work(size));
        let connection = &mut self.connections[slot];
        connection.version = connect.version;
        connection.has_bytes_after_connect = rest.len() > size;
        if connection.connect_number == 0 {
            connection.connect_number = self.node.limits.next_connect_number();
            self.set_connack_deadline(slot);
            // counted once, on the accepting shard, and before any other check can refuse a well-formed CONNECT
            if !self.is_within_connect_rate(slot, &connect) {
                let reason = ReasonCode::CONNECTION_RATE_EXCEEDED;
                return self.refuse_limited(slot, &connect, Limited::ConnectRate, reason);
            }
        }
        // before the login, so that a banned address costs no password hash
        if let Some(why) = self
            .node
            .bans
            .refusal(None, None, self.connections[slot].peer.ip())
        {
            return self.refuse(slot, &connect, ReasonCode::BANNED, why);
        }
        let Some(privileges) = self.connections[slot].privileges.at_connect(&connect) else {
            let why = "client ids that begin with $bridge: belong to the broker's own bridges";
            return self.refuse(slot, &connect, ReasonCode::CLIENT_IDENTIFIER_NOT_VALID, why);
        };
        self.connections[slot].privileges = privileges;
        if let Some(refused) = self.departure_refusal() {
            return self.turn_away(slot, &connect, &refused);
        }
        if let Some(Pending::Moved(grant)) = self.connections[slot].pending.take().map(|it| *it) {
            return self.connect_verdict(
                slot,
                &connect,
                &rest[..size],
                None,
                Verdict::Grant(grant),
            );
        }
        let assigned = match self.check_connect(slot, &connect) {
            Ok(assigned) => assigned,
            Err(refused) => {
                if refused.reason == ReasonCode::TOPIC_NAME_INVALID {
                    self.limited_client(Limited::TopicLevels, slot);
                }
                return self.refuse(slot, &connect, refused.reason, refused.why);
            }
        };
        let client_id = assigned.as_deref().unwrap_or(connect.client_id);
        let owner = self.shard_of(client_id);
        if owner != u64::from(self.me.0) {
            log::debug!(client = client_id, from = self.me.0, to = owner; "client goes to its shard");
            return self.hand_over_socket(slot, owner, rest, None);
        }
        if let Err(limit) = self.memory_for_client(client_id) {
            return self.refuse_limited(slot, &connect, limit, ReasonCode::QUOTA_EXCEEDED);
        }
        let Some(question) = self.connect_question(slot, &connect, client_id) else {
            let mut admitted = Admitted {
                assigned,
                ..Admitted::default()
            };
            match self.imposed_id(slot, &connect, None) {
                Ok(id) => admitted.impose(&connect, id),
                Err(cause) => {
                    let reason = ReasonCode::NOT_AUTHORIZED;
                    return self.deny(slot, &connect, connect.username, reason, cause.into());
                }
            }
            return self.enter_tenant(slot, &connect, &rest[..size], admitted);
        };
        match self.access.ask(question) {
            Some(verdict) => self.connect_verdict(slot, &connect, &rest[..size], assigned, verdict),
            None => {
                let packet = rest[..size].into();
                let connection = &mut self.connections[slot];
                connection.wait_for(Pending::Connect { packet, assigned });
                connection.stage = Stage::Connecting;
            }
        }
    }

    fn is_within_connect_rate(&self, slot: ConnectionSlot, connect: &Connect<'_>) -> bool {
        let connection = &self.connections[slot];
        let rate = self
            .node
            .limits
            .connect_rate()
            .filter(|_| connection.privileges.is_limited());
        rate.is_none_or(|rate| {
            let tenant = self.node.tenants().of_listener(connection.listener);
            rate.take(
                Caller::of(connect, connection.peer.ip()),
                tenant,
                self.now.mono_ms,
            )
        })
    }

    /// A CONNECT that cannot be decoded: closed, with CONNACK where the client can understand one
    /// `[MQTT-3.1.4-1] [MQTT5-3.1.4-1]`.
    fn refuse_malformed(
        &mut self,
        slot: ConnectionSlot,
        frame: Frame<'_>,
        error: corqtt_codec::DecodeError,
    ) {
        let connection = &mut self.connections[slot];
        let version = corqtt_codec::connect_version(frame);
        if frame.packet_type() == 1 {
            let answer = match version {
                Ok(version) => {
                    connection.version = version;
                    // [MQTT-3.1.4-1] a client before 5.0 gets no CONNACK
                    version.is_v5()
                }
                Err(unknown) => {
                    let level = frame.body.strip_prefix(b"\0\x04MQTT");
                    connection.version = Version::V311;
                    // [MQTT-3.1.2-1] [MQTT5-3.1.2-1] an unknown protocol name gets no CONNACK; [MQTT-3.1.2-2]
                    // [MQTT5-3.1.2-2] an unknown protocol level does
                    let is_ours = level.is_some() || frame.body.starts_with(b"\0\x06MQIsdp");
                    is_ours && unknown.reason() == ReasonCode::UNSUPPORTED_PROTOCOL_VERSION
                }
            };
            if answer {
                let ack = ConnAck {
                    session_present: false,
                    reason: error.reason(),
                    properties: ConnAckProperties::default(),
                };
                let version = connection.version;
                encode(
                    &Packet::ConnAck(ack),
                    version,
                    self.connections.output(slot).bytes_mut(),
                );
            }
        }
        self.close_as_malformed(slot, error);
    }

    /// Checks a well-formed CONNECT `[MQTT5-3.1.4-2]`. Returns the id with which the client logs in, if that is not its own:
    /// its user name, or an assigned one.
    fn check_connect(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
    ) -> Result<Option<Box<str>>, Refused> {
        let capabilities = &self.config.mqtt.capabilities;
        let refused = |reason, why| Err(Refused { reason, why });
        if connect.version < capabilities.minimum_version {
            return refused(
                ReasonCode::UNSUPPORTED_PROTOCOL_VERSION,
                "its version is below minimum-protocol-version",
            );
        }
        if let Some(will) = will_of(connect) {
            // [MQTT5-3.2.2-12]
            if will.qos > capabilities.maximum_qos {
                return refused(
                    ReasonCode::QOS_NOT_SUPPORTED,
                    "the QoS of its will is above maximum-qos",
                );
            }
            // [MQTT5-3.2.2-13]
            if will.retain && !capabilities.retain {
                return refused(
                    ReasonCode::RETAIN_NOT_SUPPORTED,
                    "its will is retained and retain-available is off",
                );
            }
            let levels_max = self.config.mqtt.limits.topic_levels_max;
            if levels_max > 0 && will.topic.level_count() > levels_max {
                return refused(
                    ReasonCode::TOPIC_NAME_INVALID,
                    "the topic of its will has too many levels",
                );
            }
            if corqtt_topics::is_system(will.topic.as_str()) {
                return refused(ReasonCode::NOT_AUTHORIZED, "its will is for $SYS");
            }
            if Delay::is_in(will.topic.as_str()) {
                return refused(ReasonCode::TOPIC_NAME_INVALID, DELAYED_WILL);
            }
            let below_tenant = will.topic.as_str().strip_prefix(namespace::ALL_TENANTS);
            let below_tenant = below_tenant.and_then(|rest| Some(rest.split_once('/')?.1));
            if self.is_reserved_for_births(below_tenant.unwrap_or(will.topic.as_str())) {
                let why = "its will is for $sparkplug/certificates";
                return refused(ReasonCode::NOT_AUTHORIZED, why);
            }
        }
        if let Some(method) = connect.authentication_method
            // [MQTT5-4.12.0-1]
            && !self.access.knows_method(method)
        {
            return refused(
                ReasonCode::BAD_AUTHENTICATION_METHOD,
                "its authentication method is not known",
            );
        }
        if let Some(name) = self.id_before_login(slot, connect) {
            return Ok(Some(name.into()));
        }
        if namespace::split_id(connect.client_id).0.is_some() {
            return refused(
                ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
                "its client id has the form that the broker keeps for tenants",
            );
        }
        if connect.client_id.is_empty() {
            // [MQTT-3.1.3-7] 3.1 has no empty client ids
            let allowed = match connect.version {
                Version::V31 => false,
                Version::V311 => connect.clean_start,
                Version::V5 => true,
            };
            if !allowed && !self.listener_imposes_id(slot) {
                // [MQTT-3.1.3-8] [MQTT-3.1.3-9]
                return refused(
                    ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
                    "its client id is empty",
                );
            }
            // [MQTT-3.1.3-6] [MQTT5-3.1.3-6]
            return Ok(Some(self.assign_client_id()));
        }
        // [MQTT-3.1.3-5] [MQTT5-3.1.3-5] a long id is refused only if it cannot be stored; even 3.1 clients exceed the 23
        // characters of their specification
        if self.persistence.has_store()
            && connect.client_id.len() > CLIENT_ID_BYTES_MAX
            && self.expiry_secs(connect).0 > 0
        {
            // [MQTT5-3.1.3-8]
            return refused(
                ReasonCode::CLIENT_IDENTIFIER_NOT_VALID,
                "its client id is longer than 65,526 bytes, and its session would have to be kept",
            );
        }
        Ok(None)
    }

    /// A client id that nobody has and that belongs to this shard.
    fn assign_client_id(&mut self) -> Box<str> {
        // whoever knows an assigned id can take over its session, so the next id must not be predictable
        let secret = kernel::random().unwrap_or_else(|_| self.router.random());
        loop {
            // [MQTT5-3.2.2-16]
            let id = format!("auto-{secret:016X}{:08X}", self.router.random() as u32);
            let owner = self.shard_of(&id);
            if owner == u64::from(self.me.0) && self.sessions.find(&id).is_none() {
                return id.into();
            }
        }
    }

    /// Sends CONNACK with an error, if the client's version has a code for it, and closes the connection
    /// `[MQTT-3.2.2-5] [MQTT5-3.2.2-7]`.
    pub(crate) fn refuse(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        reason: ReasonCode,
        why: &'static str,
    ) {
        self.keep_refused_names(slot, connect.client_id, connect);
        self.refuse_why(slot, Some(connect), reason, Why::Broker(why));
    }

    /// As [`Shard::refuse`], because a limit is reached.
    pub(crate) fn refuse_limited(
        &mut self,
        slot: ConnectionSlot,
        connect: &Connect<'_>,
        limit: Limited,
        reason: ReasonCode,
    ) {
        self.limited_client(limit, slot);
        self.keep_refused_names(slot, connect.client_id, connect);
        self.refuse_why(slot, Some(connect), reason, Why::Limit(limit));
    }

    /// Keeps the client's names for the log and for operators.
    pub(crate) fn keep_refused_names(
        &mut self,
        slot: ConnectionSlot,
        client_id: &str,
        connect: &Connect<'_>,
    ) {
        let refused = Pending::Refused(client_id.into(), connect.username.map(Into::into));
        self.connections[slot].pending = Some(Box::new(refused));
    }

    /// Ends a CONNECT that failed for a cause that will pass, without CONNACK. MQTT.js and mosquitto_sub give up for good
    /// after any refusing CONNACK, but try again after a close. `reason` is only counted and logged.
    pub(crate) fn close_unanswered(
        &mut self,
        slot: ConnectionSlot,
        reason: ReasonCode,
        why: &'static str,
    ) {
        self.connections
            .close_soon(slot, Close::by_broker(reason, why));
    }

    /// The reason code to send. With `obscure-not-authorized`, Not authorized becomes Unspecified error.
    pub(crate) fn obscured_reason(&self, reason: ReasonCode) -> ReasonCode {
        let is_obscure = self.config.mqtt.options.obscure_not_authorized;
        if is_obscure && reason == ReasonCode::NOT_AUTHORIZED {
            ReasonCode::UNSPECIFIED_ERROR
        } else {
            reason
        }
    }

    /// As [`Shard::refuse`]. Without `connect`, the CONNACK has no Reason String.
    pub(crate) fn refuse_why(
        &mut self,
        slot: ConnectionSlot,
        connect: Option<&Connect<'_>>,
        reason: ReasonCode,
        why: Why,
    ) {
        let version = self.connections[slot].version;
        let is_bad_login =
            reason == ReasonCode::BAD_USER_NAME_OR_PASSWORD && matches!(why, Why::Denied(_));
        // as in comqtt, a client before 5.0 gets return code 5 for a wrong password
        let hides_login = !version.is_v5() || self.config.mqtt.options.obscure_not_authorized;
        let sent_reason = self.obscured_reason(if is_bad_login && hides_login {
            ReasonCode::NOT_AUTHORIZED
        } else {
            reason
        });
        // [MQTT-3.2.2-6] before 5.0 no return code fits a will's refused QoS, RETAIN flag or level count, so there is no
        // CONNACK
        let has_no_return_code = !version.is_v5()
            && matches!(
                reason,
                ReasonCode::QOS_NOT_SUPPORTED
                    | ReasonCode::RETAIN_NOT_SUPPORTED
                    | ReasonCode::TOPIC_NAME_INVALID
            );
        if !has_no_return_code {
            // a Reason String would reveal what `obscure-not-authorized` hides
            let is_obscure =
                self.config.mqtt.options.obscure_not_authorized && matches!(why, Why::Broker(_));
            // [MQTT5-3.1.2-29] CONNACK may always have a Reason String, but only a client that asks gets one
            let asking =
                connect.filter(|connect| connect.request_problem_information && !is_obscure);
            let text = asking.and_then(|_| why.reason_string());
            let bytes_max = connect.and_then(|connect| connect.maximum_packet_size);
            let reference = self.next_reference(reason);
            let reference = reference.as_deref();
            let ack = |reason_string, server_reference| {
                // [MQTT-3.2.2-4] [MQTT5-3.2.2-6] no session present with an error
                Packet::ConnAck(ConnAck {
                    session_present: false,
                    reason: sent_reason,
                    properties: ConnAckProperties {
                        reason_string,
                        server_reference,
                        ..ConnAckProperties::default()
                    },
                })
            };
            let out = self.connections.output(slot).bytes_mut();
            let before = out.len();
            encode(&ack(text.as_deref(), reference), version, out);
            // [MQTT5-3.2.2-19] if the packet is too large, drop the Reason String first, then the Server Reference
            for reference in [reference, None] {
                if bytes_max.is_some_and(|bytes_max| out.len() - before > bytes_max as usize) {
                    out.truncate(before);
                    encode(&ack(None, reference), version, out);
                }
            }
        }
        // no DISCONNECT carries this reason, because the connection is not live
        let close = Close::with_reason(reason, why);
        self.connections.close_soon(slot, close);
    }
}
