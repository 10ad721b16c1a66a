// SPDX-License-Identifier: Apache-2.0
//! Users and rules in two SQL tables, in comqtt's layout: what MySQL and PostgreSQL have in common.
//!
//! - A lookup is one text in one message, with its own time limit. Nothing is prepared, because a pooler may send the next
//!   message to another server connection.
//! - The names of tables and columns come from the operator and enter the SQL as they are. Every other text enters it through
//!   [`Database::literal`].
//! - The database compares a key by the column's type and collation, which lets it use the index. It may therefore find other
//!   spellings, so every lookup also selects the key that the row holds.

mod database;
mod edit;
mod pool;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use corqtt_topics::acl::{Matching, Permission, Rules};
use tokio::time::Instant;

pub(super) use self::database::{Answer, Database, Dsn, Error, Fault};
use self::pool::{Pool, Row, Select};
use corqtt_settings::side_file::Block;
pub(super) use corqtt_tls::database::{SslMode, Tls, TlsFiles};

use super::stored_rules::{self, DENY, StoredRule};
use super::{
    Account, Accounts, COMQTT_MATCHING, Failure, Forbidden, Logins, Lookup, Source, read_matching,
    text_or,
};
use crate::password::{Scheme, Stored};

pub(crate) struct Sql<D: Database> {
    pool: Arc<Pool<D>>,
    timeout: Duration,
    users: Table,
    rules: Table,
    scheme: Scheme,
    matching: Matching,
}

/// The names of a table, its key column and its two other columns.
struct Table {
    name: String,
    key: String,
    columns: [String; 2],
    /// The column that names a user's tenant.
    tenant: Option<String>,
    /// The names that a SELECT gives to the key and the columns.
    labels: &'static [&'static str],
}

impl Table {
    /// The list of a SELECT. `first` stands for the first column.
    fn labelled<D: Database>(&self, first: &str) -> String {
        let columns = [&self.key, first, &self.columns[1]]
            .into_iter()
            .chain(self.tenant.as_deref());
        let items = columns
            .zip(self.labels)
            .map(|(column, label)| format!("{} AS {label}", D::text(column)));
        items.collect::<Vec<_>>().join(", ")
    }
}

/// The rows of the rules table that the database finds for a key.
#[derive(Default)]
struct RuleRows {
    /// The key's rules, each with the spelling of the key in its row.
    own: Vec<(Arc<str>, StoredRule)>,
    /// Rules under a spelling that belongs to no user.
    unowned: Vec<StoredRule>,
}

impl<D: Database> Sql<D> {
    /// Reads all but the keys of `dsn` that `database` was made from.
    pub(super) fn read(
        root: &mut Block<'_>,
        dsn: &mut Block<'_>,
        database: D,
        timeout: Duration,
        warnings: &mut Vec<String>,
    ) -> Self {
        let (mut auth, mut acl) = (root.take("auth").block(), root.take("acl").block());
        let differs = |(key, number)| {
            let field = acl.take(key);
            field.is_present() && field.text().is_some_and(|text| text.trim() != number)
        };
        if [("subscribe", "1"), ("publish", "2"), ("pubsub", "3")]
            .map(differs)
            .contains(&true)
        {
            warnings.push("acl.publish, acl.subscribe and acl.pubsub are ignored, as in comqtt: in the table, 1 means subscribe, 2 publish and 3 both; check its rows, and remove these keys".to_owned());
        }
        warnings.extend(database.tls().warning().map(str::to_owned));
        let tenant = auth.take("tenant-column").text();
        let labels = &[
            "corqtt_user",
            "corqtt_password",
            "corqtt_allow",
            "corqtt_tenant",
        ];
        let users = Table {
            name: text_or(&mut auth, "table", "auth"),
            key: text_or(&mut auth, "user-column", "username"),
            columns: [
                text_or(&mut auth, "password-column", "password"),
                text_or(&mut auth, "allow-column", "allow"),
            ],
            labels: &labels[..3 + usize::from(tenant.is_some())],
            tenant,
        };
        let rules = Table {
            name: text_or(&mut acl, "table", "acl"),
            key: text_or(&mut acl, "user-column", "username"),
            columns: [
                text_or(&mut acl, "topic-column", "topic"),
                text_or(&mut acl, "access-column", "access"),
            ],
            tenant: None,
            labels: &["corqtt_user", "corqtt_topic", "corqtt_access"],
        };
        Self {
            pool: Arc::new(Pool::read(dsn, database, timeout)),
            timeout,
            users,
            rules,
            scheme: Scheme::read(&mut auth, Scheme::Unnamed),
            matching: read_matching(root, COMQTT_MATCHING),
        }
    }

    /// When the caller gives up a request that begins now.
    fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    async fn rows(&self, table: &Table, key: &str, deadline: Instant) -> Result<Vec<Row>, Failure> {
        let columns = table.labelled::<D>(&table.columns[0]);
        let literal = self.pool.database().literal(key);
        let select = Select {
            body: format!(
                "{columns} FROM {} WHERE {} = {literal}",
                table.name, table.key
            ),
            labels: table.labels,
            has_ascii_key: key.is_ascii(),
        };
        self.pool.fetch(select, deadline).await
    }

    /// The first row that spells the key as it was asked for counts, unless another is of a different tenant. A key that a row
    /// holds is therefore never an alias.
    async fn find_account(&self, key: &str, deadline: Instant) -> Result<Account, Failure> {
        let rows = self.rows(&self.users, key, deadline).await?;
        let mut exact = rows.iter().filter(|row| spelling(row) == Some(key));
        Ok(match (exact.next(), rows.first().map(spelling)) {
            (Some(row), _) if exact.any(|other| tenant_of(other) != tenant_of(row)) => {
                Account::Forbidden(Forbidden::Ambiguous)
            }
            (Some(row), _) => {
                let password = row[1].as_deref();
                let password = password.map_or(Stored::Unusable, |text| self.scheme.stored(text));
                Account::new(is_true(row[2].as_deref()), password)
                    .in_tenant(tenant_of(row).as_deref())
            }
            (None, Some(Some(other))) => Account::Alias(other.into()),
            (None, Some(None)) => Account::Forbidden(Forbidden::Malformed),
            (None, None) => Account::Unknown,
        })
    }

    /// Rows under another spelling are read again after their owners. If their user was deleted between the two queries,
    /// the users table would give that spelling, and so its rules, to `key`.
    async fn find_rules(&self, key: &str, deadline: Instant) -> Result<RuleRows, Failure> {
        let mut rows = self.rows(&self.rules, key, deadline).await?;
        loop {
            let found = self.sort_by_owner(key, &rows, deadline).await?;
            if rows.iter().all(|row| spelling(row) == Some(key)) {
                return Ok(found);
            }
            let again = self.rows(&self.rules, key, deadline).await?;
            if BTreeSet::from_iter(&again) == BTreeSet::from_iter(&rows) {
                return Ok(found);
            }
            if Instant::now() >= deadline {
                let text = "a user's rules changed during every lookup until the timeout";
                return Err(Failure::new(text));
            }
            rows = again;
        }
    }

    /// A rule under another spelling of `key` belongs to the user whom the users table finds for that spelling.
    async fn sort_by_owner(
        &self,
        key: &str,
        rows: &[Row],
        deadline: Instant,
    ) -> Result<RuleRows, Failure> {
        let own: Arc<str> = key.into();
        let mut owners = HashMap::from([(own.clone(), Some(own))]);
        let mut found = RuleRows::default();
        for row in rows {
            let rule = stored_rules::of_bytes(row[1].as_deref(), row[2].as_deref());
            let Some(spelling) = spelling(row).map(Arc::<str>::from) else {
                found.unowned.push(rule);
                continue;
            };
            if !owners.contains_key(&spelling) {
                let owner = match self.find_account(&spelling, deadline).await? {
                    Account::Unknown => None,
                    Account::Alias(owner) => Some(owner),
                    Account::Allowed(_)
                    | Account::InTenant(_)
                    | Account::Forbidden(_)
                    | Account::ForbiddenIn(_) => Some(spelling.clone()),
                };
                owners.insert(spelling.clone(), owner);
            }
            match owners[&spelling].as_deref() {
                Some(owner) if owner == key => found.own.push((spelling, rule)),
                Some(_) => {}
                None => found.unowned.push(rule),
            }
        }
        Ok(found)
    }
}

/// The pool's tasks outlive a reload, and the new source may need the server connections that the old pool holds.
impl<D: Database> Drop for Sql<D> {
    fn drop(&mut self) {
        self.pool.shut_down();
    }
}

impl<D: Database> Source for Sql<D> {
    fn matching(&self) -> Option<Matching> {
        Some(self.matching)
    }

    fn place(&self) -> String {
        self.pool.database().place()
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
            let RuleRows { own, unowned } = self.find_rules(key, self.deadline()).await?;
            // a rule without an owner may have been meant for this key: it grants nothing, and what it forbids holds
            let denies = unowned
                .into_iter()
                .filter(|(_, access)| Permission::from_number(*access) != Permission::ReadWrite)
                .map(|(filter, _)| (filter, DENY));
            let all: Vec<_> = own
                .into_iter()
                .map(|(_, rule)| rule)
                .chain(denies)
                .collect();
            Ok(stored_rules::compile(&all, self.matching))
        })
    }
}

impl<D: Database> Accounts for Sql<D> {
    fn has_tenants(&self) -> bool {
        self.users.tenant.is_some()
    }

    fn scheme(&self) -> &Scheme {
        &self.scheme
    }

    fn account<'a>(&'a self, key: &'a str) -> Lookup<'a, Account> {
        Box::pin(self.find_account(key, self.deadline()))
    }
}

/// The tenant in a row of the users table. A CHAR column pads it with spaces.
fn tenant_of(row: &Row) -> Option<String> {
    Some(
        String::from_utf8_lossy(row.get(3)?.as_deref()?)
            .trim_end()
            .to_owned(),
    )
}

/// The key as a row holds it; `None` if it is NULL, or no text that MQTT could carry. A collation may ignore NUL.
fn spelling(row: &Row) -> Option<&str> {
    str::from_utf8(row[0].as_deref()?)
        .ok()
        .filter(|key| !key.contains('\0'))
}

/// An integer other than 0, a boolean of PostgreSQL, or a BIT(1) of MySQL, each as text.
fn is_true(value: Option<&[u8]>) -> bool {
    let text = str::from_utf8(value.unwrap_or_default());
    let text = text.unwrap_or_default().trim();
    matches!(text, "true" | "\x01") || text.parse::<i128>().is_ok_and(|number| number != 0)
}
