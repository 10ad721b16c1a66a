// SPDX-License-Identifier: Apache-2.0
//! MySQL's connection phase: the greeting, TLS, and the exchange of an authentication plugin of mysql_common.

use corqtt_platform::dial;
use mysql_common::auth::plugins::{AuthProc, ChallengeResponsePlugin, Context};
use mysql_common::collations::CollationId;
use mysql_common::constants::{CapabilityFlags, DEFAULT_MAX_ALLOWED_PACKET};
use mysql_common::io::ParseBuf;
use mysql_common::packets::{
    AuthPlugin, AuthSwitchRequest, HandshakePacket, HandshakeResponse, SslRequest,
};
use mysql_common::proto::MySerialize;
use rustix::net::sockopt;

use super::connection::{Connection, OK, unexpected};
use crate::source::sql::{Dsn, Error, Fault, SslMode, Tls};

/// The first bytes of the server's packets during authentication.
const MORE_DATA: u8 = 0x01;
const SWITCH_PLUGIN: u8 = 0xfe;
const PACKET_BYTES_MAX: u32 = DEFAULT_MAX_ALLOWED_PACKET as u32;

/// Without `CLIENT_MULTI_STATEMENTS` and `CLIENT_LOCAL_FILES`, a query is one statement with one result.
const CAPABILITIES: CapabilityFlags = CapabilityFlags::CLIENT_PROTOCOL_41
    .union(CapabilityFlags::CLIENT_LONG_PASSWORD)
    .union(CapabilityFlags::CLIENT_SECURE_CONNECTION)
    .union(CapabilityFlags::CLIENT_TRANSACTIONS)
    .union(CapabilityFlags::CLIENT_CONNECT_WITH_DB)
    .union(CapabilityFlags::CLIENT_PLUGIN_AUTH)
    .union(CapabilityFlags::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA);

pub(super) async fn open(dsn: &Dsn, tls: &Tls) -> Result<Connection, Error> {
    let socket = dial::connect((dsn.host.as_str(), dsn.port)).await?;
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, Dsn::KEEPALIVE)?;
    let mut connection = Connection::new(socket);

    let greeting = connection.receive().await?;
    let greeting: HandshakePacket<'_> = ParseBuf(&greeting).parse(())?;
    let offered = greeting.capabilities();
    let mut capabilities = offered & CAPABILITIES;
    let is_encrypted =
        tls.mode() != SslMode::Disable && offered.contains(CapabilityFlags::CLIENT_SSL);
    if is_encrypted {
        capabilities |= CapabilityFlags::CLIENT_SSL;
        let collation = CollationId::UTF8MB4_GENERAL_CI as u8;
        let request = SslRequest::new(capabilities, PACKET_BYTES_MAX, collation);
        connection.send(&serialized(&request)).await?;
        connection = connection.encrypt(tls, &dsn.host).await?;
    } else if tls.mode() >= SslMode::Require {
        let text = "the server does not offer TLS, which dsn.sslmode requires";
        return Err(Error::new(Fault::Other, text));
    }

    // the server switches to the user's own plugin if that is another one
    let plugin = match greeting.auth_plugin() {
        Some(AuthPlugin::CachingSha2Password) => AuthPlugin::CachingSha2Password,
        _ => AuthPlugin::MysqlNativePassword,
    };
    let mut secrets = Secrets {
        password: dsn.password.as_deref().unwrap_or_default().as_bytes(),
        scramble: greeting.nonce(),
        is_encrypted,
    };
    let mut exchange = begin(&plugin)?;
    let proof = exchange.run(&secrets, &secrets.scramble)?;
    let response = HandshakeResponse::new(
        proof.data(),
        greeting.server_version_parsed().unwrap_or_default(),
        Some(dsn.user.as_bytes()),
        Some(dsn.database.as_bytes()),
        Some(plugin),
        capabilities,
        None,
        PACKET_BYTES_MAX,
    );
    connection.send(&serialized(&response)).await?;
    loop {
        let packet = connection.receive().await?;
        let reply = match packet.split_first() {
            Some((&OK, _)) => return Ok(connection),
            Some((&MORE_DATA, challenge)) => exchange.run(&secrets, challenge)?,
            Some((&SWITCH_PLUGIN, _)) => {
                let switch: AuthSwitchRequest<'_> = ParseBuf(&packet).parse(())?;
                exchange = begin(&switch.auth_plugin())?;
                secrets.scramble = switch.plugin_data().to_vec();
                exchange.run(&secrets, &secrets.scramble)?
            }
            _ => return Err(unexpected()),
        };
        if let Some(reply) = reply.data() {
            connection.send(reply).await?;
        }
    }
}

/// The plugins that are left out include those that send the password in the clear.
fn begin(plugin: &AuthPlugin<'_>) -> Result<AuthProc, Error> {
    use AuthPlugin::{CachingSha2Password, MysqlNativePassword, Sha256Password};
    if matches!(
        plugin,
        CachingSha2Password | MysqlNativePassword | Sha256Password
    ) {
        return Ok(AuthProc::init(plugin)?);
    }
    let text = format!(
        "the server asks for the authentication plugin {}; give the broker's user caching_sha2_password or mysql_native_password",
        String::from_utf8_lossy(plugin.as_bytes())
    );
    Err(Error::new(Fault::Other, text))
}

fn serialized(packet: &impl MySerialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    packet.serialize(&mut bytes);
    bytes
}

/// What a plugin needs to answer a challenge.
struct Secrets<'a> {
    password: &'a [u8],
    scramble: Vec<u8>,
    is_encrypted: bool,
}

impl Context for &Secrets<'_> {
    fn pass(&self) -> &[u8] {
        self.password
    }

    fn is_ipc_transport(&self) -> bool {
        false
    }

    fn is_tls_transport(&self) -> bool {
        self.is_encrypted
    }

    fn scramble(&self) -> &[u8] {
        &self.scramble
    }

    fn server_key_pem(&self) -> Option<&[u8]> {
        None
    }
}
