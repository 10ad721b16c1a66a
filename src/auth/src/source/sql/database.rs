// SPDX-License-Identifier: Apache-2.0
//! What the SQL source needs from a database.

use std::time::Duration;

use corqtt_settings::side_file::Block;

use super::Tls;
use crate::source::Failure;

/// A server, its dialect and its protocol.
pub(crate) trait Database: Send + Sync + 'static {
    /// Dropping it closes the socket.
    type Connection: Send;

    /// What and where it is, for the log.
    fn place(&self) -> String;
    fn tls(&self) -> &Tls;

    /// A literal for any text. It holds no quote or backslash of `text`, so no mode of the server can read it as code.
    fn literal(&self, text: &str) -> String;
    /// A literal that fits integer and boolean columns.
    fn number(value: i64) -> String;
    /// An expression that gives a column as text.
    fn text(column: &str) -> String;
    /// A condition that holds if the column has exactly the bytes of `text`, whatever its type and collation.
    fn is_exactly(&self, column: &str, text: &str) -> String;

    async fn connect(&self) -> Result<Self::Connection, Error>;
    /// Sets up a new connection. Returns once the server itself has answered, and not only a pooler in front of it.
    async fn prepare(&self, connection: &mut Self::Connection) -> Result<(), Error>;
    /// Runs `SELECT body`. The server ends the statement after `limit`.
    async fn select(
        connection: &mut Self::Connection,
        body: &str,
        limit: Duration,
    ) -> Result<Answer, Error>;
    /// Runs the statements as one transaction. The server stops waiting for a lock after about `limit`.
    async fn change(
        connection: &mut Self::Connection,
        statements: &[String],
        limit: Duration,
    ) -> Result<(), Error>;
    /// Says goodbye, without which the server logs a lost connection.
    async fn close(connection: Self::Connection);
}

/// The result of a SELECT.
#[derive(Default)]
pub(crate) struct Answer {
    /// The names of the columns.
    pub(crate) labels: Vec<String>,
    /// Each value as text; `None` is NULL.
    pub(crate) rows: Vec<Vec<Option<Vec<u8>>>>,
}

pub(crate) struct Error {
    pub(crate) fault: Fault,
    pub(crate) failure: Failure,
}

/// Errors, sorted by what the pool does about them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The server ended the statement at its time limit.
    TimeLimit,
    /// The server takes no more connections.
    Full,
    /// The key column's type cannot hold the key.
    UnfitValue,
    /// A text does not fit a character set. That text may be the key, unless the key is ASCII.
    UnfitCharacter,
    Other,
}

impl Error {
    pub(crate) fn new(fault: Fault, text: impl Into<String>) -> Self {
        let failure = Failure::new(text.into());
        Self { fault, failure }
    }
}

impl<E: std::error::Error + 'static> From<E> for Error {
    fn from(error: E) -> Self {
        Self {
            fault: Fault::Other,
            failure: Failure::of(&error),
        }
    }
}

/// The keys of `dsn` that both databases have.
pub(crate) struct Dsn {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) database: String,
    pub(crate) user: String,
    pub(crate) password: Option<String>,
}

impl Dsn {
    /// TCP keep-alive probes begin after this time, before firewalls commonly forget an idle connection.
    pub(crate) const KEEPALIVE: Duration = Duration::from_secs(60);

    /// The default of `sslmode` verifies nothing, and a stricter one could lock out a site that works.
    pub(crate) fn require_sslmode(dsn: &Block<'_>) {
        if dsn.has("sslrootcert") && !dsn.has("sslmode") {
            dsn.refuse("sslmode is required with sslrootcert; write verify-full or verify-ca to verify the database, or prefer not to");
        }
    }

    pub(crate) fn read(dsn: &mut Block<'_>, default_port: u16) -> Self {
        let host = dsn.take("host").text();
        let host = host.as_deref().unwrap_or("localhost");
        Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: dsn
                .take("port")
                .number(1..=u16::MAX)
                .unwrap_or(default_port),
            database: dsn.take("schema").required().text().unwrap_or_default(),
            user: dsn.take("login-name").required().text().unwrap_or_default(),
            password: dsn.take("login-password").text(),
        }
    }
}
