// SPDX-License-Identifier: Apache-2.0
//! Users and rules in two SQL tables, in comqtt's layout: what MySQL and PostgreSQL have in common.
//!
//! The names of tables and columns come from the operator and enter the SQL as they are. A client's name is always bound.

mod edit;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use corqtt_topics::acl::{Matching, Rules};
use sqlx::{AssertSqlSafe, Connection, SqlSafeStr, SqlStr};
use tokio::sync::Semaphore;

use super::{Account, Accounts, Failure, Logins, Lookup, Source, read_matching, rule_of_bytes};
use crate::auth::password::{Scheme, Stored};
use crate::settings::side_file::Block;

const CONNECTIONS: usize = 20;
const CONNECTIONS_MAX: usize = 1_000_000;

/// Two columns as text; `None` is NULL.
pub(super) type Row = (Option<Vec<u8>>, Option<Vec<u8>>);

/// What differs between the databases.
pub(in crate::auth) trait Dialect: Connection {
    /// Begins a transaction, as a prepared statement.
    const BEGIN: &str;

    /// The placeholder of a parameter, counted from 1.
    fn parameter(number: usize) -> String;
    /// A literal that fits integer and boolean columns.
    fn number(value: i64) -> String;
    /// A column as text.
    fn text(column: &str) -> String;
    /// A column as it is compared with a text parameter.
    fn comparable(column: &str) -> String;
    /// Runs a statement that gives two columns, or no rows.
    async fn run(&mut self, statement: SqlStr, parameters: &[&str]) -> sqlx::Result<Vec<Row>>;
    /// Selects two columns as text, from the rows whose column `key` equals the one parameter.
    fn select(columns: [&str; 2], table: &str, key: &str) -> String;
    fn place(options: &Self::Options) -> String;
    async fn fetch(&mut self, statement: SqlStr, key: &str) -> sqlx::Result<Vec<Row>>;
}

pub(in crate::auth) struct Sql<C: Dialect> {
    pool: Pool<C>,
    account_statement: SqlStr,
    rules_statement: SqlStr,
    users: Table,
    rules: Table,
    scheme: Scheme,
    matching: Matching,
}

impl<C: Dialect> Sql<C> {
    /// Reads all but the keys of `dsn` that `options` were made from.
    pub(super) fn read(root: &mut Block<'_>, dsn: &mut Block<'_>, options: C::Options) -> Self {
        let (mut auth, mut acl) = (root.take("auth").block(), root.take("acl").block());
        for unused in ["publish", "subscribe", "pubsub"] {
            acl.take(unused);
        }
        let account_columns = [("password-column", "password"), ("allow-column", "allow")];
        let rules_columns = [("topic-column", "topic"), ("access-column", "access")];
        let users = Table::read(&mut auth, "auth", account_columns);
        let rules = Table::read(&mut acl, "acl", rules_columns);
        Self {
            pool: Pool::read(dsn, options),
            account_statement: users.select::<C>(),
            rules_statement: rules.select::<C>(),
            users,
            rules,
            scheme: Scheme::read(&mut auth, Scheme::Plain),
            matching: read_matching(root),
        }
    }
}

/// The names of a table, its key column and its two other columns.
struct Table {
    name: String,
    key: String,
    columns: [String; 2],
}

impl Table {
    /// `columns`: the key that names each, and its default.
    fn read(block: &mut Block<'_>, table: &str, columns: [(&'static str, &str); 2]) -> Self {
        let mut name =
            |key, default: &str| block.take(key).text().unwrap_or_else(|| default.to_owned());
        Self {
            name: name("table", table),
            key: name("user-column", "username"),
            columns: columns.map(|(key, default)| name(key, default)),
        }
    }

    fn select<C: Dialect>(&self) -> SqlStr {
        let [first, second] = &self.columns;
        AssertSqlSafe(Arc::<str>::from(C::select(
            [first, second],
            &self.name,
            &self.key,
        )))
        .into_sql_str()
    }
}

impl<C: Dialect> Source for Sql<C> {
    fn place(&self) -> String {
        C::place(&self.pool.options)
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn editable(&self) -> Option<&dyn super::Editable> {
        Some(self)
    }

    fn logins(&self) -> Logins<'_> {
        Logins::Stored(self)
    }

    fn rules<'a>(&'a self, key: &'a str) -> Lookup<'a, Arc<Rules>> {
        Box::pin(async move {
            let rows = self.pool.fetch(&self.rules_statement, key).await?;
            let rules = rows
                .into_iter()
                .filter_map(|(filter, access)| rule_of_bytes(&filter?, &access?));
            Ok(Arc::new(Rules::new(rules, self.matching)))
        })
    }
}

impl<C: Dialect> Accounts for Sql<C> {
    fn scheme(&self) -> &Scheme {
        &self.scheme
    }

    fn account<'a>(&'a self, key: &'a str) -> Lookup<'a, Account> {
        Box::pin(async move {
            let rows = self.pool.fetch(&self.account_statement, key).await?;
            Ok(rows
                .into_iter()
                .next()
                .map_or(Account::Unknown, |(password, allow)| {
                    let password =
                        password.map_or(Stored::Unusable, |value| self.scheme.stored(&value));
                    Account::new(allow.is_some_and(|allow| is_true(&allow)), password)
                }))
        })
    }
}

/// An integer other than 0, a boolean of PostgreSQL, or a BIT(1) of MySQL, each cast to text.
fn is_true(text: &[u8]) -> bool {
    let text = str::from_utf8(text).unwrap_or_default().trim();
    matches!(text, "true" | "\x01") || text.parse::<i128>().is_ok_and(|number| number != 0)
}

/// Connections to the database. The pool of sqlx is not used: it has no limit of idle connections, and it retries a refused
/// connection until its timeout, so that clients would wait and the log would not name the cause.
struct Pool<C: Dialect> {
    options: C::Options,
    permits: Semaphore,
    idle: RefCell<Vec<C>>,
    idle_max: usize,
    /// Lookups that wait for a permit.
    waiting: Cell<usize>,
}

impl<C: Dialect> Pool<C> {
    fn read(dsn: &mut Block<'_>, options: C::Options) -> Self {
        let mut count = |key| {
            dsn.take(key)
                .number(0..=CONNECTIONS_MAX)
                .unwrap_or(CONNECTIONS)
        };
        let open_max = Some(count("max-open-conns")).filter(|max| *max > 0);
        Self {
            options,
            permits: Semaphore::new(open_max.unwrap_or(CONNECTIONS_MAX)),
            idle: RefCell::default(),
            idle_max: count("max-idle-conns"),
            waiting: Cell::new(0),
        }
    }

    /// If this is dropped at its timeout, its connection is closed with it.
    async fn fetch(&self, statement: &SqlStr, key: &str) -> Result<Vec<Row>, Failure> {
        let waiting = Waiting::begin(&self.waiting);
        let _permit = self.permits.acquire().await;
        drop(waiting);
        // boxed, so that a lookup that waits is small
        let fetched = Box::pin(self.fetch_with_permit(statement, key)).await;
        fetched.map_err(|error| Failure::of(&error))
    }

    async fn fetch_with_permit(&self, statement: &SqlStr, key: &str) -> sqlx::Result<Vec<Row>> {
        let idle = self.idle.borrow_mut().pop();
        // the server may have closed an idle connection, so its error is not final
        if let Some(mut connection) = idle
            && let Ok(rows) = connection.fetch(statement.clone(), key).await
        {
            self.release(connection).await;
            return Ok(rows);
        }
        let mut connection = C::connect_with(&self.options).await?;
        let rows = connection.fetch(statement.clone(), key).await?;
        self.release(connection).await;
        Ok(rows)
    }

    async fn release(&self, connection: C) {
        if self.idle.borrow().len() < self.idle_max + self.waiting.get() {
            self.idle.borrow_mut().push(connection);
        } else {
            // the rows are here, whatever becomes of the goodbye
            let _ = connection.close().await;
        }
    }
}

/// Counts a lookup for as long as it waits.
struct Waiting<'a>(&'a Cell<usize>);

impl<'a> Waiting<'a> {
    fn begin(count: &'a Cell<usize>) -> Self {
        count.set(count.get() + 1);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

/// The keys of `dsn` that both databases have.
pub(super) struct Dsn {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) database: String,
    pub(super) user: String,
    pub(super) password: Option<String>,
}

impl Dsn {
    pub(super) fn read(dsn: &mut Block<'_>, default_port: u16) -> Self {
        Self {
            host: dsn
                .take("host")
                .text()
                .unwrap_or_else(|| "localhost".to_owned()),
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
