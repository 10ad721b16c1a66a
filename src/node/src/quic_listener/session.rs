// SPDX-License-Identifier: Apache-2.0
//! Wraps quinn's TLS sessions, because its connections tell neither the client's idle timeout nor whether their handshake was
//! completed.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicServerConfig;
use quinn_proto::coding::Codec;
use quinn_proto::crypto::{
    ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, ServerConfig, Session,
    UnsupportedVersion,
};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ConnectionId, Side, TransportError, VarInt};

/// The id of the transport parameter `max_idle_timeout` (RFC 9000, section 18.2).
const MAX_IDLE_TIMEOUT: u64 = 1;

/// What a handshake has found.
pub(super) struct Handshake {
    pub(super) is_complete: bool,
    /// The silence at which the client ends the connection; `None`: it never does.
    pub(super) idle_timeout: Option<Duration>,
}

impl Handshake {
    /// `None` before the ClientHello.
    pub(super) fn of(connection: &quinn::Connection) -> Option<Self> {
        Some(*connection.handshake_data()?.downcast::<Self>().ok()?)
    }
}

/// Starts sessions whose handshake data is a [`Handshake`].
pub(super) struct Sessions(pub(super) Arc<QuicServerConfig>);

impl ServerConfig for Sessions {
    fn initial_keys(&self, version: u32, id: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        self.0.initial_keys(version, id)
    }

    fn retry_tag(&self, version: u32, id: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        self.0.retry_tag(version, id, packet)
    }

    fn start_session(
        self: Arc<Self>,
        version: u32,
        parameters: &TransportParameters,
    ) -> Box<dyn Session> {
        Box::new(Wrapped(self.0.clone().start_session(version, parameters)))
    }
}

struct Wrapped(Box<dyn Session>);

impl Session for Wrapped {
    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        let parameters = self.0.transport_parameters().ok()??;
        Some(Box::new(Handshake {
            is_complete: !self.0.is_handshaking(),
            idle_timeout: idle_timeout(&parameters),
        }))
    }

    fn initial_keys(&self, id: &ConnectionId, side: Side) -> Keys {
        self.0.initial_keys(id, side)
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        self.0.peer_identity()
    }

    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        self.0.early_crypto()
    }

    fn early_data_accepted(&self) -> Option<bool> {
        self.0.early_data_accepted()
    }

    fn is_handshaking(&self) -> bool {
        self.0.is_handshaking()
    }

    fn read_handshake(&mut self, bytes: &[u8]) -> Result<bool, TransportError> {
        self.0.read_handshake(bytes)
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        self.0.transport_parameters()
    }

    fn write_handshake(&mut self, bytes: &mut Vec<u8>) -> Option<Keys> {
        self.0.write_handshake(bytes)
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        self.0.next_1rtt_keys()
    }

    fn is_valid_retry(&self, id: &ConnectionId, header: &[u8], payload: &[u8]) -> bool {
        self.0.is_valid_retry(id, header, payload)
    }

    fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        self.0.export_keying_material(output, label, context)
    }
}

/// The parameters have no getters, so this reads their encoding.
fn idle_timeout(parameters: &TransportParameters) -> Option<Duration> {
    let mut encoded = Vec::new();
    parameters.write(&mut encoded);
    let number = |bytes: &mut &[u8]| VarInt::decode(bytes).ok().map(VarInt::into_inner);
    let mut rest = encoded.as_slice();
    loop {
        let (id, length) = (number(&mut rest)?, number(&mut rest)?);
        let (mut value, behind) = rest.split_at_checked(length.try_into().ok()?)?;
        if id == MAX_IDLE_TIMEOUT {
            let timeout_ms = number(&mut value).filter(|ms| *ms > 0);
            return timeout_ms.map(Duration::from_millis);
        }
        rest = behind;
    }
}
