// SPDX-License-Identifier: Apache-2.0
//! The SQL source on MySQL and MariaDB.

use sqlx::mysql::{
    MySqlConnectOptions, MySqlConnection, MySqlDatabaseError, MySqlRow, MySqlSslMode,
};
use sqlx::{ConnectOptions, Row as _, SqlStr};

use super::sql::{Dialect, Dsn, Row, Sql};
use crate::settings::side_file::Block;

/// Errors for a name that the column's character set cannot hold. No row has that name, and the source is well.
const UNCOMPARABLE_NAME: [u16; 4] = [1267, 1300, 3854, 3988];

pub(in crate::auth) fn read(
    root: &mut Block<'_>,
    _timeout: std::time::Duration,
) -> Sql<MySqlConnection> {
    let mut block = root.take("dsn").block();
    let dsn = Dsn::read(&mut block, 3306);
    let mut options = MySqlConnectOptions::new()
        .host(&dsn.host)
        .port(dsn.port)
        .database(&dsn.database)
        .username(&dsn.user)
        // proxies and hosted variants refuse these changes to the session, and the lookups need none of them
        .pipes_as_concat(false)
        .no_engine_substitution(false)
        .timezone(None)
        .disable_statement_logging();
    if let Some(password) = &dsn.password {
        options = options.password(password);
    }
    if let Some(charset) = block
        .take("charset")
        .parse("a character set like utf8mb4", charset)
    {
        options = options.charset(&charset);
    }
    let modes = "disable, prefer, require, verify-ca or verify-full";
    if let Some(mode) = block.take("sslmode").parse(modes, ssl_mode) {
        options = options.ssl_mode(mode);
    }
    if let Some(authority) = block.take("sslrootcert").path() {
        options = options.ssl_ca(authority);
    }
    Sql::read(root, &mut block, options)
}

/// The first of a list, as Go's driver takes it.
fn charset(list: &str) -> Option<String> {
    let first = list.split(',').next()?.trim();
    let is_name = !first.is_empty() && first.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_name.then(|| first.to_owned())
}

/// The values of libpq, so that both databases have the same key.
fn ssl_mode(name: &str) -> Option<MySqlSslMode> {
    Some(match name {
        "disable" => MySqlSslMode::Disabled,
        "prefer" => MySqlSslMode::Preferred,
        "require" => MySqlSslMode::Required,
        "verify-ca" => MySqlSslMode::VerifyCa,
        "verify-full" => MySqlSslMode::VerifyIdentity,
        _ => return None,
    })
}

impl Dialect for MySqlConnection {
    const BEGIN: &str = "SET autocommit = 0";

    fn parameter(_number: usize) -> String {
        "?".to_owned()
    }

    fn number(value: i64) -> String {
        value.to_string()
    }

    fn text(column: &str) -> String {
        format!("CAST({column} AS CHAR)")
    }

    fn comparable(column: &str) -> String {
        column.to_owned()
    }

    async fn run(&mut self, statement: SqlStr, parameters: &[&str]) -> sqlx::Result<Vec<Row>> {
        let columns = |row: MySqlRow| Ok((row.try_get_unchecked(0)?, row.try_get_unchecked(1)?));
        let query = parameters
            .iter()
            .fold(sqlx::query(statement), |query, text| query.bind(*text));
        query.try_map(columns).fetch_all(self).await
    }

    fn select([first, second]: [&str; 2], table: &str, key: &str) -> String {
        format!("SELECT CAST({first} AS CHAR), CAST({second} AS CHAR) FROM {table} WHERE {key} = ?")
    }

    fn place(options: &MySqlConnectOptions) -> String {
        format!("MySQL at {}:{}", options.get_host(), options.get_port())
    }

    async fn fetch(&mut self, statement: SqlStr, key: &str) -> sqlx::Result<Vec<Row>> {
        match self.run(statement, &[key]).await {
            Err(error) if is_uncomparable_name(&error) && !key.is_ascii() => Ok(Vec::new()),
            rows => rows,
        }
    }
}

fn is_uncomparable_name(error: &sqlx::Error) -> bool {
    let error = error
        .as_database_error()
        .and_then(|error| error.try_downcast_ref::<MySqlDatabaseError>());
    error.is_some_and(|error| UNCOMPARABLE_NAME.contains(&error.number()))
}
