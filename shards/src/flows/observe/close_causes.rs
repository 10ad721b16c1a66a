// SPDX-License-Identifier: Apache-2.0
//! Finds the cause for the end of a connection.

use corqtt_codec::{ErrorKind, ReasonCode};
use corqtt_session::Cause;
use corqtt_transport::TransportError;
use corqtt_transport::tls::HandshakeFailure;

use crate::flows::cluster::redirect::SHUTTING_DOWN;
use crate::flows::groups::holding::ACK_TIMEOUT;
use crate::flows::mqtt::connect::DELAYED_WILL;
use crate::flows::net::decode::{NOT_CONNECT, SPEAKS_HTTP, SPEAKS_PROXY, SPEAKS_TLS};
use crate::net::reason::{
    Close, OTHER_USER, OTHER_USER_OR_SOURCE, RESERVED_ID, TENANT_AT_QUOTA, TENANT_SUSPENDED, Why,
};

/// How the texts about a CONNECT's will begin.
const ITS_WILL: &str = "its will";
/// How the text about a role that the users file lacks begins.
const ITS_ROLE: &str = "its role \"";

/// `None` for a port check, a DISCONNECT, and what an operator has asked for.
pub(crate) fn cause_of(close: &Close, was_live: bool) -> Option<Cause> {
    Some(match &close.why {
        Why::Disconnected(reason) if reason.is_error() => Cause::ConnectionLost,
        Why::Client(_) | Why::Transport(_) | Why::Layers(_) if was_live => Cause::ConnectionLost,
        Why::Client(SPEAKS_TLS) => Cause::TlsOnPlain,
        Why::Client(SPEAKS_PROXY) => Cause::ProxyUnexpected,
        Why::Client(SPEAKS_HTTP) => Cause::HttpOnMqtt,
        Why::Client(NOT_CONNECT) => Cause::NotMqtt,
        Why::Disconnected(_) | Why::Client(_) | Why::Transport(_) => return None,
        Why::Layers(error) => of_handshake(error),
        Why::Limit(limit) => return limit.cause(),
        Why::Malformed(error, _) if was_live && error.kind == ErrorKind::TopicName => {
            Cause::TopicInvalid
        }
        Why::Malformed(error, _) => match error.reason() {
            ReasonCode::PACKET_TOO_LARGE => Cause::PacketTooLarge,
            _ if was_live => Cause::ProtocolError,
            _ => Cause::NotMqtt,
        },
        Why::Denied(denial) if denial.cause.starts_with(ITS_ROLE) => Cause::RoleUnknown,
        Why::Denied(_) if was_live => Cause::AccessEnded,
        Why::Denied(denial) if denial.is_of_broken_token() => Cause::TokenRefused,
        Why::Denied(denial) => of_login(close.reason, &denial.cause),
        Why::Broker(text) => return of_broker(close.reason, text, was_live),
    })
}

fn of_handshake(error: &TransportError) -> Cause {
    match error {
        TransportError::Proxy(_) => Cause::ProxyInvalid,
        TransportError::Tls(error) => match error.handshake_failure() {
            Some(HandshakeFailure::PlainMqtt) => Cause::MqttOnTls,
            Some(HandshakeFailure::ProxyHeader) => Cause::ProxyUnexpected,
            Some(HandshakeFailure::NotTls) => Cause::NotMqtt,
            Some(HandshakeFailure::CaUnknown) => Cause::CaUnknown,
            Some(HandshakeFailure::Rejected) => Cause::CertificateRejected,
            Some(HandshakeFailure::OutOfDate) => Cause::CertificateOutOfDate,
            Some(HandshakeFailure::NoClientCertificate) => Cause::CertificateMissing,
            Some(HandshakeFailure::BadClientCertificate) => Cause::CertificateInvalid,
            _ => Cause::TlsFailed,
        },
        _ => Cause::WebSocketFailed,
    }
}

/// An auth provider gives only a reason code and a text, so the text's subject selects the next step.
fn of_login(reason: Option<ReasonCode>, text: &str) -> Cause {
    match reason {
        Some(ReasonCode::SERVER_UNAVAILABLE | ReasonCode::SERVER_BUSY) => Cause::LoginUnchecked,
        _ if text.starts_with(ITS_WILL) => Cause::WillForbidden,
        _ if text.starts_with(OTHER_USER) => Cause::IdOfOtherUser,
        _ if text.contains("the token") || text.contains("valid token") => Cause::TokenRefused,
        _ if text.starts_with("the certificate") => Cause::CertificateInvalid,
        _ if text.contains("tenant") => Cause::TenantUnknown,
        _ => Cause::LoginRefused,
    }
}

fn of_broker(reason: Option<ReasonCode>, text: &str, was_live: bool) -> Option<Cause> {
    Some(match (reason.unwrap_or(ReasonCode::PROTOCOL_ERROR), text) {
        (_, TENANT_SUSPENDED) => Cause::TenantSuspended,
        (_, ACK_TIMEOUT) => Cause::AckTimeout,
        (_, TENANT_AT_QUOTA) => Cause::TenantFull,
        (_, OTHER_USER | OTHER_USER_OR_SOURCE) => Cause::IdOfOtherUser,
        (_, RESERVED_ID) => Cause::IdReserved,
        (_, DELAYED_WILL) => Cause::WillDelayed,
        (_, SHUTTING_DOWN)
        | (
            ReasonCode::ADMINISTRATIVE_ACTION
            | ReasonCode::SERVER_SHUTTING_DOWN
            | ReasonCode::USE_ANOTHER_SERVER
            | ReasonCode::SERVER_MOVED,
            _,
        ) => return None,
        (ReasonCode::BANNED, _) => Cause::Banned,
        (ReasonCode::SESSION_TAKEN_OVER, _) => Cause::DuplicateId,
        (ReasonCode::KEEP_ALIVE_TIMEOUT, _) => Cause::KeepAliveTimeout,
        (ReasonCode::SERVER_UNAVAILABLE | ReasonCode::SERVER_BUSY, _) => Cause::Unavailable,
        (ReasonCode::CLIENT_IDENTIFIER_NOT_VALID, _) => Cause::IdInvalid,
        (
            ReasonCode::QUOTA_EXCEEDED
            | ReasonCode::RECEIVE_MAXIMUM_EXCEEDED
            | ReasonCode::TOPIC_NAME_INVALID
            | ReasonCode::PACKET_TOO_LARGE,
            _,
        ) => Cause::ClientLimit,
        (
            ReasonCode::UNSUPPORTED_PROTOCOL_VERSION
            | ReasonCode::BAD_AUTHENTICATION_METHOD
            | ReasonCode::QOS_NOT_SUPPORTED
            | ReasonCode::RETAIN_NOT_SUPPORTED
            | ReasonCode::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED
            | ReasonCode::SUBSCRIPTION_IDENTIFIERS_NOT_SUPPORTED
            | ReasonCode::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED,
            _,
        ) => Cause::Unsupported,
        (
            ReasonCode::NOT_AUTHORIZED
            | ReasonCode::BAD_USER_NAME_OR_PASSWORD
            | ReasonCode::UNSPECIFIED_ERROR,
            _,
        ) => match was_live {
            true => Cause::AccessEnded,
            false => of_login(reason, text),
        },
        _ => Cause::ProtocolError,
    })
}
