// SPDX-License-Identifier: Apache-2.0
//! Lists and changes the users and rules in SQL. A change is one transaction, and touches only rows that a lookup of
//! exactly its key would use.

use std::collections::BTreeSet;

use tokio::time::Instant;

use super::{Database, Row, RuleRows, Select, Sql, Table, is_true, spelling, tenant_of};
use crate::edit::{Edit, Listed};
use crate::source::{Account, Editable, Failure, Forbidden, Lookup};

/// The statements of a change; `None` if it updates something that does not exist, or replaces a user that it may not.
type Plan = Option<Vec<String>>;

impl<D: Database> Editable for Sql<D> {
    fn users(&self) -> Lookup<'_, Vec<Listed>> {
        Box::pin(async move {
            let columns = self.users.labelled::<D>("NULL");
            let select = Select {
                body: format!("{columns} FROM {}", self.users.name),
                labels: self.users.labels,
                has_ascii_key: true,
            };
            let user = |row: Row| {
                let name = String::from_utf8_lossy(row[0].as_deref()?).into_owned();
                Some((name, is_true(row[2].as_deref()), tenant_of(&row)))
            };
            let rows = self.pool.scan(select, self.deadline()).await?;
            Ok(rows.into_iter().filter_map(user).collect())
        })
    }

    fn own_rules<'a>(&'a self, key: &'a str) -> Lookup<'a, Vec<(String, i64)>> {
        Box::pin(async move {
            let found = self.find_rules(key, self.deadline()).await?;
            Ok(found.own.into_iter().map(|(_, rule)| rule).collect())
        })
    }

    fn edit<'a>(&'a self, key: &'a str, edit: &'a Edit) -> Lookup<'a, bool> {
        Box::pin(async move {
            let deadline = self.deadline();
            let Some(statements) = self.plan(key, edit, deadline).await? else {
                return Ok(false);
            };
            if statements.is_empty() {
                return Ok(true);
            }
            match self.pool.change(statements, deadline).await {
                Ok(()) => Ok(true),
                Err(_) if self.is_forestalled(key, edit, deadline).await => Ok(false),
                Err(failure) => Err(failure),
            }
        })
    }
}

impl<D: Database> Sql<D> {
    /// Whether another writer has added the user since the plan, so that the table's unique key refuses this one.
    async fn is_forestalled(&self, key: &str, edit: &Edit, deadline: Instant) -> bool {
        let Edit::PutUser {
            password,
            may_replace: false,
            ..
        } = edit
        else {
            return false;
        };
        let rows = self
            .rows(&self.users, key, deadline)
            .await
            .unwrap_or_default();
        rows.iter()
            .any(|row| row[1].as_deref() != Some(password.as_bytes()))
    }

    async fn plan(&self, key: &str, edit: &Edit, deadline: Instant) -> Result<Plan, Failure> {
        let (users, rules) = (&self.users, &self.rules);
        let account = async || self.find_account(key, deadline).await;
        let rule_rows = async || self.find_rules(key, deadline).await;
        Ok(match edit {
            Edit::PutUser {
                password,
                allow,
                may_replace,
                ..
            } => Some(match account().await? {
                Account::Unknown => {
                    vec![self.insert(users, key, password, (*allow).into(), edit.tenant())]
                }
                Account::Alias(other) => return Err(taken_for(&other)),
                _ if !may_replace => return Ok(None),
                _ => self.update_user(key, edit),
            }),
            Edit::UpdateUser { .. } => {
                exists(&account().await?).then(|| self.update_user(key, edit))
            }
            Edit::Changeover { .. } => None,
            Edit::DeleteUserOf(tenant)
                if account().await? == Account::Forbidden(Forbidden::Ambiguous) =>
            {
                let rows = self.rows(users, key, deadline).await?;
                let is_own = |row: &Row| {
                    spelling(row) == Some(key) && tenant_of(row).as_ref() == Some(tenant)
                };
                users
                    .tenant
                    .as_ref()
                    .filter(|_| rows.iter().any(is_own))
                    .map(|column| {
                        let of_tenant = self.pool.database().is_exactly(column, tenant);
                        vec![delete(
                            users,
                            &format!("{} AND {of_tenant}", self.key_condition(users, key)),
                        )]
                    })
            }
            Edit::DeleteUser | Edit::DeleteUserOf(_) => {
                let mut statements = self.delete_rules(&rule_rows().await?, None);
                if exists(&account().await?) {
                    statements.push(delete(users, &self.key_condition(users, key)));
                }
                Some(statements)
            }
            Edit::PutRule { filter, access } | Edit::UpdateRule { filter, access } => {
                let found = rule_rows().await?;
                let conditions = self.rule_conditions(&found, Some(filter));
                let set = format!("{} = {}", rules.columns[1], D::number(*access));
                match edit {
                    _ if !conditions.is_empty() => Some(
                        conditions
                            .iter()
                            .map(|condition| update(rules, &set, condition))
                            .collect(),
                    ),
                    Edit::PutRule { .. } => match account().await? {
                        Account::Alias(other) => return Err(taken_for(&other)),
                        Account::Unknown if !found.unowned.is_empty() => {
                            let text =
                                "the rules table holds this name in another spelling; use that one";
                            return Err(Failure::new(text));
                        }
                        _ => Some(vec![self.insert(rules, key, filter, *access, None)]),
                    },
                    _ => None,
                }
            }
            Edit::DeleteRule { filter } => {
                Some(self.delete_rules(&rule_rows().await?, Some(filter)))
            }
        })
    }

    /// Deletes the rule with `filter`, or all rules.
    fn delete_rules(&self, found: &RuleRows, filter: Option<&str>) -> Vec<String> {
        let conditions = self.rule_conditions(found, filter).into_iter();
        conditions
            .map(|condition| delete(&self.rules, &condition))
            .collect()
    }

    fn insert(
        &self,
        table: &Table,
        key: &str,
        text: &str,
        number: i64,
        tenant: Option<&str>,
    ) -> String {
        let database = self.pool.database();
        let mut columns = [table.key.as_str(), &table.columns[0], &table.columns[1]].join(", ");
        let mut values = [
            database.literal(key),
            database.literal(text),
            D::number(number),
        ]
        .join(", ");
        if let Some((column, name)) = table.tenant.as_ref().zip(tenant) {
            columns = format!("{columns}, {column}");
            values = format!("{values}, {}", database.literal(name));
        }
        format!("INSERT INTO {} ({columns}) VALUES ({values})", table.name)
    }

    fn update_user(&self, key: &str, edit: &Edit) -> Vec<String> {
        let database = self.pool.database();
        let (password, allow) = edit.new_login();
        let values = [
            password.map(|password| database.literal(password)),
            allow.map(|allow| D::number(allow.into())),
            edit.new_tenant()
                .map(|name| name.map_or_else(|| "NULL".to_owned(), |name| database.literal(name))),
        ];
        let set =
            |(column, value): (&String, Option<String>)| Some(format!("{column} = {}", value?));
        let columns = self.users.columns.iter().chain(&self.users.tenant);
        let sets: Vec<_> = columns.zip(values).filter_map(set).collect();
        if sets.is_empty() {
            return Vec::new();
        }
        let condition = self.key_condition(&self.users, key);
        vec![update(&self.users, &sets.join(", "), &condition)]
    }

    /// The first comparison uses the index, and the second leaves out other spellings.
    fn key_condition(&self, table: &Table, key: &str) -> String {
        let (database, column) = (self.pool.database(), &table.key);
        let (literal, exact) = (database.literal(key), database.is_exactly(column, key));
        format!("{column} = {literal} AND {exact}")
    }

    /// A condition for each spelling under which the key has a rule with `filter`, or any rule.
    fn rule_conditions(&self, found: &RuleRows, filter: Option<&str>) -> Vec<String> {
        let rows = found.own.iter();
        let rows = rows.filter(|(_, (own, _))| filter.is_none_or(|filter| filter == own));
        let spellings: BTreeSet<&str> = rows.map(|(spelling, _)| &**spelling).collect();
        let condition = |spelling| {
            let of_key = self.key_condition(&self.rules, spelling);
            let Some(filter) = filter else {
                return of_key;
            };
            let of_filter = self
                .pool
                .database()
                .is_exactly(&self.rules.columns[0], filter);
            format!("{of_key} AND {of_filter}")
        };
        spellings.into_iter().map(condition).collect()
    }
}

const fn exists(account: &Account) -> bool {
    !matches!(account, Account::Unknown | Account::Alias(_))
}

fn update(table: &Table, set: &str, condition: &str) -> String {
    format!("UPDATE {} SET {set} WHERE {condition}", table.name)
}

fn delete(table: &Table, condition: &str) -> String {
    format!("DELETE FROM {} WHERE {condition}", table.name)
}

fn taken_for(user: &str) -> Failure {
    Failure::new(format!(
        "the database takes this name for the user {user:?}; use that spelling, or another name"
    ))
}
