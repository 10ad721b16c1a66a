// SPDX-License-Identifier: Apache-2.0
//! The SQL source on PostgreSQL.

use sqlx::postgres::{PgConnectOptions, PgConnection, PgRow};
use sqlx::{ConnectOptions, Row as _, SqlStr};

use super::sql::{Dialect, Dsn, Row, Sql};
use crate::settings::side_file::Block;

/// The error for a name that the database's encoding cannot hold. No row has that name, and the source is well.
const UNTRANSLATABLE_CHARACTER: &str = "22P05";

pub(in crate::auth) fn read(
    root: &mut Block<'_>,
    _timeout: std::time::Duration,
) -> Sql<PgConnection> {
    let mut block = root.take("dsn").block();
    let dsn = Dsn::read(&mut block, 5432);
    let mut options = PgConnectOptions::new_without_pgpass()
        .host(&dsn.host)
        .port(dsn.port)
        .database(&dsn.database)
        .username(&dsn.user)
        .application_name("corqtt")
        // PgBouncer refuses this parameter, and the lookups read no floats
        .extra_float_digits(None)
        .disable_statement_logging();
    if let Some(password) = &dsn.password {
        options = options.password(password);
    }
    // left from a MySQL file; comqtt ignores it too
    block.take("charset");
    let modes = "disable, allow, prefer, require, verify-ca or verify-full";
    if let Some(mode) = block.take("sslmode").parse(modes, |name| name.parse().ok()) {
        options = options.ssl_mode(mode);
    }
    if let Some(authority) = block.take("sslrootcert").path() {
        options = options.ssl_root_cert(authority);
    }
    Sql::read(root, &mut block, options)
}

impl Dialect for PgConnection {
    const BEGIN: &str = "BEGIN";

    fn parameter(number: usize) -> String {
        format!("${number}")
    }

    fn number(value: i64) -> String {
        format!("'{value}'")
    }

    fn text(column: &str) -> String {
        format!("CAST({column} AS text)")
    }

    fn comparable(column: &str) -> String {
        Self::text(column)
    }

    async fn run(&mut self, statement: SqlStr, parameters: &[&str]) -> sqlx::Result<Vec<Row>> {
        let columns = |row: PgRow| Ok((row.try_get_unchecked(0)?, row.try_get_unchecked(1)?));
        let query = parameters
            .iter()
            .fold(sqlx::query(statement), |query, text| query.bind(*text));
        query.try_map(columns).fetch_all(self).await
    }

    fn select([first, second]: [&str; 2], table: &str, key: &str) -> String {
        // the cast of the key lets it be an integer or a UUID; an index on `text` or `varchar` is still used
        format!(
            "SELECT CAST({first} AS text), CAST({second} AS text) FROM {table} WHERE CAST({key} AS text) = $1"
        )
    }

    fn place(options: &PgConnectOptions) -> String {
        format!(
            "PostgreSQL at {}:{}",
            options.get_host(),
            options.get_port()
        )
    }

    async fn fetch(&mut self, statement: SqlStr, key: &str) -> sqlx::Result<Vec<Row>> {
        match self.run(statement, &[key]).await {
            Err(sqlx::Error::Database(error))
                if error.code().as_deref() == Some(UNTRANSLATABLE_CHARACTER) =>
            {
                Ok(Vec::new())
            }
            rows => rows,
        }
    }
}
