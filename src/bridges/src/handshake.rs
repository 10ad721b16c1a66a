// SPDX-License-Identifier: Apache-2.0
//! CONNECT, CONNACK and DISCONNECT, towards either broker.

use std::io;
use std::num::NonZeroU16;

use corqtt_codec::{
    ConnAck, Connect, Disconnect, Message, PACKET_BYTES_MAX, Packet, PublishProperties, QoS,
    ReasonCode, TopicName, Version, Will,
};
use corqtt_shards::{VIA_PROPERTY, lasting_connect};

use super::limits::Limits;
use super::link::{Incoming, Link};
use super::status::shown;

/// An MQTT 3 CONNACK with return code 1, which is no valid packet in 5.0.
const WRONG_VERSION: [u8; 4] = [0x20, 2, 0, 1];

/// What a broker has said in its CONNACK.
pub(super) struct Accepted {
    pub(super) has_session: bool,
    pub(super) limits: Limits,
    pub(super) keep_alive_secs: Option<u16>,
    pub(super) session_expiry_secs: Option<u32>,
    pub(super) server_reference: Option<String>,
    /// The broker's name in [`VIA_PROPERTY`], if it is a corqtt.
    pub(super) broker_id: Option<String>,
}

pub(super) enum Failure {
    /// The code, and its description for the log.
    Refused(ReasonCode, String),
    Io(io::Error),
    NoMqtt,
}

/// The CONNECT of a session that never expires, with a will of `0` if there is a state topic.
pub(super) fn connect<'a>(
    version: Version,
    client_id: &'a str,
    state_topic: Option<&'a str>,
) -> Connect<'a> {
    Connect {
        will: state_topic.map(|topic| Will {
            qos: QoS::AtLeastOnce,
            retain: true,
            topic: TopicName::trusted(topic),
            payload: b"0",
            delay_secs: 0,
            properties: PublishProperties::EMPTY,
        }),
        ..lasting_connect(version, client_id)
    }
}

pub(super) fn disconnect() -> Packet<'static> {
    Packet::Disconnect(Disconnect::new(ReasonCode::NORMAL_DISCONNECTION))
}

/// The message that replaces the will of [`connect`].
pub(super) fn state_message(topic: &str, state: &'static str) -> Message {
    Message {
        topic: topic.into(),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: Box::default(),
        expires_at_ms: None,
        payload: state.into(),
    }
}

/// Sends CONNECT and waits for CONNACK. Later packets stay in the link's input.
pub(super) async fn perform(link: &mut Link, connect: Connect<'_>) -> Result<Accepted, Failure> {
    let version = connect.version;
    link.send(&Packet::Connect(connect));
    loop {
        link.exchange().await.map_err(Failure::Io)?;
        let rest = link.input.rest();
        if rest.starts_with(&WRONG_VERSION) {
            let reason = ReasonCode::UNSUPPORTED_PROTOCOL_VERSION;
            return Err(Failure::Refused(reason, describe(reason, None)));
        }
        if rest.first().is_some_and(|first| *first != WRONG_VERSION[0]) {
            return Err(Failure::NoMqtt);
        }
        match link.input.next_packet() {
            Ok(None) => {}
            Ok(Some(Incoming::Other(packet))) => {
                return match &*packet {
                    Packet::ConnAck(ack) => accepted(ack, version),
                    _ => Err(Failure::NoMqtt),
                };
            }
            _ => return Err(Failure::NoMqtt),
        }
    }
}

fn accepted(ack: &ConnAck<'_>, version: Version) -> Result<Accepted, Failure> {
    let told = &ack.properties;
    if ack.reason.is_error() {
        let text = describe(ack.reason, told.reason_string) + &referral(told.server_reference);
        return Err(Failure::Refused(ack.reason, text));
    }
    let inflight_max = usize::from(told.receive_maximum.map_or(u16::MAX, NonZeroU16::get));
    Ok(Accepted {
        has_session: ack.session_present,
        limits: Limits {
            version,
            inflight_max,
            qos2_inflight_max: inflight_max,
            qos_max: told.maximum_qos.unwrap_or(QoS::ExactlyOnce),
            retain: told.retain_available.unwrap_or(true),
            packet_bytes_max: told
                .maximum_packet_size
                .unwrap_or(u32::MAX)
                .min(PACKET_BYTES_MAX),
            levels_max: None,
        },
        session_expiry_secs: told.session_expiry_secs,
        server_reference: told.server_reference.map(shown),
        keep_alive_secs: told.server_keep_alive_secs.filter(|secs| *secs > 0),
        broker_id: told
            .user_properties
            .iter()
            .find(|(name, _)| *name == VIA_PROPERTY)
            .map(|(_, id)| id.to_owned()),
    })
}

/// The bridge does not follow a Server Reference: it would take its password to any host that the remote names.
pub(super) fn referral(reference: Option<&str>) -> String {
    reference.map_or_else(String::new, |server| {
        format!(", and names the server {:?}", shown(server))
    })
}

/// A reason code for people, with the start of the broker's Reason String.
pub(super) fn describe(reason: ReasonCode, text: Option<&str>) -> String {
    let text = text.map(|text| format!(" ({:?})", shown(text)));
    format!(
        "{reason} {}{}",
        reason.name().replace('-', " "),
        text.unwrap_or_default()
    )
}

/// Whether an acknowledgement with this reason objects to its message. Any other error is a failure.
pub(super) const fn is_refusal(reason: ReasonCode) -> bool {
    matches!(
        reason,
        ReasonCode::UNSPECIFIED_ERROR
            | ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR
            | ReasonCode::NOT_AUTHORIZED
            | ReasonCode::TOPIC_NAME_INVALID
            | ReasonCode::PACKET_TOO_LARGE
            | ReasonCode::PAYLOAD_FORMAT_INVALID
            | ReasonCode::RETAIN_NOT_SUPPORTED
            | ReasonCode::QOS_NOT_SUPPORTED
    )
}
