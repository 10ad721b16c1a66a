// SPDX-License-Identifier: Apache-2.0
//! Connects to PostgreSQL as `sslmode` says.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use ring::digest;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres::{Client, Config, Connection, Error, Socket, config};
use x509_parser::oid_registry::{
    OID_PKCS1_SHA384WITHRSA, OID_PKCS1_SHA512WITHRSA, OID_SIG_ECDSA_WITH_SHA384,
    OID_SIG_ECDSA_WITH_SHA512,
};
use x509_parser::parse_x509_certificate;

use super::{SslMode, Tls};

/// The caller has to run the connection.
pub async fn connect_postgres(
    config: &Config,
    tls: &Tls,
) -> Result<(Client, Connection<Socket, Stream>), Error> {
    use config::SslMode::{Disable, Prefer, Require};
    // only on demand, since a proxy that ends TLS breaks it
    let binds = config.get_channel_binding() == config::ChannelBinding::Require;
    let open = async |mode| {
        config
            .clone()
            .ssl_mode(mode)
            .connect(Connector(tls.clone(), binds))
            .await
    };
    // as in libpq, `allow` and `prefer` try the other way if pg_hba.conf has no line for the first
    let (first, second) = match tls.mode() {
        SslMode::Disable => (Disable, None),
        SslMode::Allow => (Disable, Some(Prefer)),
        SslMode::Prefer => (Prefer, Some(Disable)),
        SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => (Require, None),
    };
    match (open(first).await, second) {
        (Err(error), Some(second))
            if error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION) =>
        {
            open(second).await.map_err(|_| error)
        }
        (opened, _) => opened,
    }
}

/// With whether logins are bound to the channel.
struct Connector(Tls, bool);

impl MakeTlsConnect<Socket> for Connector {
    type Stream = Stream;
    type TlsConnect = Handshake;
    type Error = Infallible;

    fn make_tls_connect(&mut self, host: &str) -> Result<Handshake, Infallible> {
        Ok(Handshake {
            tls: self.0.clone(),
            host: host.to_owned(),
            binds: self.1,
        })
    }
}

struct Handshake {
    tls: Tls,
    host: String,
    binds: bool,
}

impl TlsConnect<Socket> for Handshake {
    type Stream = Stream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Stream>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            self.tls
                .connect(&self.host, socket)
                .await
                .map(|stream| Stream(stream, self.binds))
        })
    }
}

pub struct Stream(tokio_rustls::client::TlsStream<Socket>, bool);

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        let chain = self.0.get_ref().1.peer_certificates().filter(|_| self.1);
        let hash = chain.and_then(|chain| end_point_hash(chain.first()?));
        hash.map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

/// RFC 5929, section 4.1: the hash function of the certificate's signature, and at least SHA-256.
fn end_point_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, fields) = parse_x509_certificate(certificate).ok()?;
    let signature = &fields.signature_algorithm.algorithm;
    let function = if [OID_PKCS1_SHA384WITHRSA, OID_SIG_ECDSA_WITH_SHA384].contains(signature) {
        &digest::SHA384
    } else if [OID_PKCS1_SHA512WITHRSA, OID_SIG_ECDSA_WITH_SHA512].contains(signature) {
        &digest::SHA512
    } else {
        &digest::SHA256
    };
    Some(digest::digest(function, certificate).as_ref().to_vec())
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
