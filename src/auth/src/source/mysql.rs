// SPDX-License-Identifier: Apache-2.0
//! The SQL source on MySQL and MariaDB.
//!
//! A lookup needs only two settings of the session, the character set and autocommit. Proxies that share server
//! connections track both.

mod connection;
mod login;

use std::time::Duration;

use corqtt_settings::side_file::Block;

use self::connection::Connection;
use super::sql::{Answer, Database, Dsn, Error, Sql, SslMode, Tls, TlsFiles};

const MODES: &str = "disable, prefer, require, verify-ca or verify-full";
const UTF8: &str = "utf8mb4";

pub(crate) struct MySql {
    dsn: Dsn,
    charset: String,
    tls: Tls,
}

pub(crate) fn read(
    root: &mut Block<'_>,
    timeout: Duration,
    warnings: &mut Vec<String>,
) -> Sql<MySql> {
    let mut block = root.take("dsn").block();
    let dsn = Dsn::read(&mut block, 3306);
    let charset = block
        .take("charset")
        .parse("a character set like utf8mb4", charset);
    Dsn::require_sslmode(&block);
    let mode = block.take("sslmode").parse(MODES, |name| {
        SslMode::parse(name).filter(|mode| *mode != SslMode::Allow)
    });
    let mode = mode.unwrap_or(SslMode::Prefer);
    let database = MySql {
        dsn,
        charset: charset.unwrap_or_else(|| UTF8.to_owned()),
        tls: Tls::read(&mut block, mode, TlsFiles::default()),
    };
    Sql::read(root, &mut block, database, timeout, warnings)
}

/// The first of a list, as Go's driver takes it.
fn charset(list: &str) -> Option<String> {
    let first = list.split(',').next()?.trim().to_ascii_lowercase();
    // in these two, the server would send `?` for a character of four bytes, and a deny would miss its topic
    if matches!(first.as_str(), "utf8" | "utf8mb3") {
        return Some(UTF8.to_owned());
    }
    let is_name = !first.is_empty() && first.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_name.then_some(first)
}

impl Database for MySql {
    type Connection = Connection;

    fn place(&self) -> String {
        format!("MySQL at {}:{}", self.dsn.host, self.dsn.port)
    }

    fn tls(&self) -> &Tls {
        &self.tls
    }

    fn literal(&self, text: &str) -> String {
        format!("_{} x'{}'", self.charset, hex::encode(text))
    }

    fn number(value: i64) -> String {
        value.to_string()
    }

    /// The text protocol sends every type as text. A cast would replace the bytes of a binary column that are not UTF-8.
    fn text(column: &str) -> String {
        column.to_owned()
    }

    fn is_exactly(&self, column: &str, text: &str) -> String {
        let (charset, bytes) = (&self.charset, hex::encode(text));
        format!("CAST(CONVERT({column} USING {charset}) AS BINARY) = x'{bytes}'")
    }

    async fn connect(&self) -> Result<Connection, Error> {
        login::open(&self.dsn, &self.tls).await
    }

    async fn prepare(&self, connection: &mut Connection) -> Result<(), Error> {
        let names = format!("SET NAMES {}", self.charset);
        connection.query(&names).await?;
        // on a server whose default is 0, the connection would keep reading the snapshot of its first lookup
        connection.query("SET autocommit = 1").await.map(drop)
    }

    /// MariaDB reads the first comment and MySQL the second.
    async fn select(
        connection: &mut Connection,
        body: &str,
        limit: Duration,
    ) -> Result<Answer, Error> {
        let limit_ms = limit.as_millis().max(1);
        let limit_secs = format!("{}.{:03}", limit_ms / 1000, limit_ms % 1000);
        let query = format!(
            "/*M!100102 SET STATEMENT max_statement_time = {limit_secs} FOR */ SELECT /*+ MAX_EXECUTION_TIME({limit_ms}) */ {body}"
        );
        connection.query(&query).await
    }

    async fn change(
        connection: &mut Connection,
        statements: &[String],
        limit: Duration,
    ) -> Result<(), Error> {
        let limit_secs = limit.as_secs().max(1);
        for variable in ["lock_wait_timeout", "innodb_lock_wait_timeout"] {
            let set = format!("SET SESSION {variable} = {limit_secs}");
            connection.query(&set).await?;
        }
        connection.query("START TRANSACTION").await?;
        for statement in statements {
            connection.query(statement).await?;
        }
        connection.query("COMMIT").await.map(drop)
    }

    async fn close(connection: Connection) {
        connection.quit().await;
    }
}
