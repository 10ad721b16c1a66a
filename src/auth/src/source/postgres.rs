// SPDX-License-Identifier: Apache-2.0
//! The SQL source on PostgreSQL.
//!
//! Every request is one simple query, which is one transaction. It leaves nothing in the session, so PgBouncer may pool by
//! session, transaction or statement.

use std::env;
use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

use corqtt_settings::side_file::Block;
use corqtt_tls::database::{SSL_MODES, connect_postgres};
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio_postgres::error::{ErrorPosition, SqlState};
use tokio_postgres::{Client, Config, SimpleQueryMessage};

use super::sql::{Answer, Database, Dsn, Error, Fault, Sql, SslMode, Tls, TlsFiles};

/// The class of SQLSTATE for a value that does not fit its type.
const DATA_EXCEPTION: &str = "22";

pub(crate) struct Postgres {
    config: Config,
    tls: Tls,
    place: String,
    server: (String, u16),
    timeout: Duration,
}

pub(crate) struct Connection {
    client: Client,
    /// The one task that owns the socket. Dropping the set ends it.
    driver: JoinSet<()>,
}

/// libpq's environment variables only fill in what the file leaves out.
pub(crate) fn read(
    root: &mut Block<'_>,
    timeout: Duration,
    warnings: &mut Vec<String>,
) -> Sql<Postgres> {
    let mut block = root.take("dsn").block();
    let dsn = Dsn::read(&mut block, 5432);
    let mut config = Config::new();
    config
        .host(&dsn.host)
        .port(dsn.port)
        .dbname(&dsn.database)
        .user(&dsn.user)
        .application_name("corqtt")
        .keepalives_idle(Dsn::KEEPALIVE);
    if let Some(password) = dsn.password.or_else(|| variable("PGPASSWORD")) {
        config.password(password);
    }
    if let Some(options) = variable("PGOPTIONS") {
        config.options(options);
    }
    // left from a MySQL file; comqtt ignores it too
    block.take("charset");
    if variable("PGSSLMODE").is_none() {
        Dsn::require_sslmode(&block);
    }
    let mode = block.take("sslmode").parse(SSL_MODES, SslMode::parse);
    let mode = mode.unwrap_or_else(|| {
        let named = variable("PGSSLMODE").and_then(|name| SslMode::parse(&name));
        named.map_or(SslMode::Prefer, |named| named.max(SslMode::Prefer))
    });
    let path = |name| variable(name).map(PathBuf::from);
    let files = TlsFiles {
        authorities: path("PGSSLROOTCERT"),
        identity: path("PGSSLCERT").zip(path("PGSSLKEY")),
    };
    let database = Postgres {
        config,
        tls: Tls::read(&mut block, mode, files),
        place: format!("PostgreSQL at {}:{}", dsn.host, dsn.port),
        server: (dsn.host, dsn.port),
        timeout,
    };
    Sql::read(root, &mut block, database, timeout, warnings)
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

impl Database for Postgres {
    type Connection = Connection;

    fn place(&self) -> String {
        self.place.clone()
    }

    fn tls(&self) -> &Tls {
        &self.tls
    }

    /// The literal has no type, so it takes that of the column which it is compared with.
    fn literal(&self, text: &str) -> String {
        let mut literal = "E'".to_owned();
        for character in text.chars() {
            if matches!(character, '\'' | '\\') || character.is_ascii_control() {
                let _ = write!(literal, "\\x{:02x}", u32::from(character));
            } else {
                literal.push(character);
            }
        }
        literal + "'"
    }

    fn number(value: i64) -> String {
        format!("'{value}'")
    }

    fn text(column: &str) -> String {
        format!("CAST({column} AS text)")
    }

    fn is_exactly(&self, column: &str, text: &str) -> String {
        let (column, text) = (Self::text(column), self.literal(text));
        format!("{column} COLLATE \"C\" = {text}")
    }

    async fn connect(&self) -> Result<Connection, Error> {
        let mut config = self.config.clone();
        // the library tries the addresses in turn, each for this long
        let addresses = lookup_host(self.server.clone()).await;
        if let Ok(count @ 2..) = u32::try_from(addresses.map_or(0, Iterator::count)) {
            config.connect_timeout(self.timeout / count);
        }
        let (client, socket) = connect_postgres(&config, &self.tls).await.map_err(sort)?;
        let mut driver = JoinSet::new();
        // the client's next request reports a broken connection
        driver.spawn_local(async move { drop(socket.await) });
        Ok(Connection { client, driver })
    }

    /// PgBouncer completes a login by itself, and assigns a server connection only to a query.
    async fn prepare(&self, connection: &mut Connection) -> Result<(), Error> {
        connection
            .client
            .batch_execute("SELECT 1")
            .await
            .map_err(sort)
    }

    async fn select(
        connection: &mut Connection,
        body: &str,
        limit: Duration,
    ) -> Result<Answer, Error> {
        let query = limited(&format!("SELECT {body}"), limit);
        let mut answer = Answer::default();
        for message in connection.client.simple_query(&query).await.map_err(sort)? {
            match message {
                SimpleQueryMessage::RowDescription(columns) => {
                    let names = columns.iter().map(|column| column.name().to_owned());
                    answer.labels.extend(names);
                }
                SimpleQueryMessage::Row(row) => {
                    let values = (0..row.len()).map(|at| Ok(row.try_get(at)?.map(Vec::from)));
                    answer.rows.push(values.collect::<Result<_, Error>>()?);
                }
                _ => {}
            }
        }
        Ok(answer)
    }

    async fn change(
        connection: &mut Connection,
        statements: &[String],
        limit: Duration,
    ) -> Result<(), Error> {
        let query = limited(&statements.join("; "), limit);
        connection.client.batch_execute(&query).await.map_err(sort)
    }

    async fn close(Connection { client, mut driver }: Connection) {
        drop(client);
        driver.join_next().await;
    }
}

/// PgBouncer refuses `statement_timeout` as a start-up parameter, and a plain SET would stay for its other clients.
fn limited(statements: &str, limit: Duration) -> String {
    let limit_ms = limit.as_millis().max(1);
    format!("SET LOCAL statement_timeout = {limit_ms}; {statements}")
}

fn sort(error: tokio_postgres::Error) -> Error {
    let Some(reply) = error.as_db_error() else {
        return error.into();
    };
    // only the parser gives a position, so the value at fault is a literal and not something in a row
    let is_of_literal = matches!(reply.position(), Some(ErrorPosition::Original(_)));
    let fault = match reply.code() {
        &SqlState::QUERY_CANCELED => Fault::TimeLimit,
        &SqlState::TOO_MANY_CONNECTIONS => Fault::Full,
        // PgBouncer has one code for all its errors
        _ if reply.message().starts_with("no more connections allowed") => Fault::Full,
        &SqlState::UNTRANSLATABLE_CHARACTER => Fault::UnfitCharacter,
        code if is_of_literal && code.code().starts_with(DATA_EXCEPTION) => Fault::UnfitValue,
        _ => Fault::Other,
    };
    // the reply's detail may quote a row with its password
    Error::new(fault, reply.message())
}
