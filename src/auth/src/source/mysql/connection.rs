// SPDX-License-Identifier: Apache-2.0
//! Sends MySQL's packets over a socket, and runs text queries. mysql_common encodes and parses the packets.

use bytes::BytesMut;
use mysql_common::Value;
use mysql_common::constants::{CapabilityFlags, Command};
use mysql_common::io::ParseBuf;
use mysql_common::packets::{Column, ErrPacket};
use mysql_common::proto::codec::PacketCodec;
use mysql_common::value::{TextValue, ValueDeserializer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::source::sql::{Answer, Error, Fault, Tls};

/// The first bytes of the server's packets.
pub(super) const OK: u8 = 0x00;
const EOF: u8 = 0xfe;
const ERR: u8 = 0xff;
/// A row that begins with the byte of [`EOF`] is longer than this.
const EOF_BYTES_MAX: usize = 8;
const READ_BYTES: usize = 4096;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(crate) struct Connection {
    stream: Box<dyn Stream>,
    /// Checks the sequence number of each packet, so the rest of one answer cannot pass for the next answer.
    codec: PacketCodec,
    received: BytesMut,
}

impl Connection {
    pub(super) fn new(socket: TcpStream) -> Self {
        Self {
            stream: Box::new(socket),
            codec: PacketCodec::default(),
            received: BytesMut::new(),
        }
    }

    pub(super) async fn encrypt(mut self, tls: &Tls, host: &str) -> Result<Self, Error> {
        // bytes that came before the handshake must not pass for the verified server's
        if !self.received.is_empty() {
            return Err(unexpected());
        }
        self.stream = Box::new(tls.connect(host, self.stream).await?);
        Ok(self)
    }

    /// Runs one statement. One without a result gives an empty answer.
    pub(super) async fn query(&mut self, text: &str) -> Result<Answer, Error> {
        self.command(Command::COM_QUERY, text).await?;
        let mut answer = Answer::default();
        let head = self.receive().await?;
        if head.first() == Some(&OK) {
            return Ok(answer);
        }
        while let Some(packet) = self.receive_until_eof().await? {
            let column: Column = ParseBuf(&packet).parse(())?;
            answer.labels.push(column.name_str().into_owned());
        }
        while let Some(packet) = self.receive_until_eof().await? {
            let (mut rest, mut row) = (ParseBuf(&packet), Vec::new());
            while !rest.is_empty() {
                row.push(match rest.parse::<ValueDeserializer<TextValue>>(())?.0 {
                    Value::Bytes(bytes) => Some(bytes),
                    _ => None,
                });
            }
            answer.rows.push(row);
        }
        Ok(answer)
    }

    pub(super) async fn quit(mut self) {
        // the socket is closed in any case
        let _ = self.command(Command::COM_QUIT, "").await;
    }

    async fn command(&mut self, command: Command, text: &str) -> Result<(), Error> {
        self.codec.reset_seq_id();
        self.send(&[&[command as u8], text.as_bytes()].concat())
            .await
    }

    pub(super) async fn send(&mut self, mut packet: &[u8]) -> Result<(), Error> {
        let mut framed = BytesMut::new();
        self.codec.encode(&mut packet, &mut framed)?;
        self.stream.write_all(&framed).await?;
        Ok(self.stream.flush().await?)
    }

    /// The next packet. An error packet gives the server's error.
    pub(super) async fn receive(&mut self) -> Result<Vec<u8>, Error> {
        let mut packet = Vec::new();
        while !self.codec.decode(&mut self.received, &mut packet)? {
            self.received.reserve(READ_BYTES);
            if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(Error::new(Fault::Other, "the server closed the connection"));
            }
        }
        match packet.first() {
            Some(&ERR) => Err(server_error(&packet)),
            _ => Ok(packet),
        }
    }

    async fn receive_until_eof(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let packet = self.receive().await?;
        let is_eof = packet.first() == Some(&EOF) && packet.len() <= EOF_BYTES_MAX;
        Ok((!is_eof).then_some(packet))
    }
}

pub(super) fn unexpected() -> Error {
    let text = "the server sent an unexpected packet; check that dsn.host and dsn.port name MySQL";
    Error::new(Fault::Other, text)
}

fn server_error(packet: &[u8]) -> Error {
    // an error in place of the greeting has no SQLSTATE
    let mut form = CapabilityFlags::empty();
    form.set(
        CapabilityFlags::CLIENT_PROTOCOL_41,
        packet.get(3) == Some(&b'#'),
    );
    let Ok(ErrPacket::Error(error)) = ParseBuf(packet).parse(form) else {
        return unexpected();
    };
    let code = error.error_code();
    let fault = match code {
        // ER_STATEMENT_TIMEOUT of MariaDB, ER_QUERY_TIMEOUT of MySQL
        1969 | 3024 => Fault::TimeLimit,
        // ER_CON_COUNT_ERROR, ER_TOO_MANY_USER_CONNECTIONS, ER_USER_LIMIT_REACHED
        1040 | 1203 | 1226 => Fault::Full,
        // ER_CANT_AGGREGATE_2COLLATIONS, ER_INVALID_CHARACTER_STRING, ER_CANNOT_CONVERT_STRING, ER_IMPOSSIBLE_STRING_CONVERSION
        1267 | 1300 | 3854 | 3988 => Fault::UnfitCharacter,
        _ => Fault::Other,
    };
    Error::new(fault, format!("error {code}: {}", error.message_str()))
}
