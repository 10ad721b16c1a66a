// SPDX-License-Identifier: Apache-2.0
//! Lists and changes the users and rules in SQL. Each request has a connection of its own, and each change a transaction.

use sqlx::{AssertSqlSafe, SqlSafeStr};

use super::{Dialect, Row, Sql, Table, is_true};
use crate::auth::edit::Edit;
use crate::auth::source::{Editable, Failure, Lookup, listed_rule};

impl Table {
    /// Selects the rows of the key, which is parameter `first`; with `by_filter` only those of the filter behind it.
    fn condition<C: Dialect>(&self, first: usize, by_filter: bool) -> String {
        let equals =
            |column, number| format!("{} = {}", C::comparable(column), C::parameter(number));
        let of_key = equals(&self.key, first);
        if by_filter {
            format!("{of_key} AND {}", equals(&self.columns[0], first + 1))
        } else {
            of_key
        }
    }

    fn insert<C: Dialect>(&self, number: i64) -> String {
        let Self {
            name,
            key,
            columns: [text, integer],
        } = self;
        let values = [C::parameter(1), C::parameter(2), C::number(number)].join(", ");
        format!("INSERT INTO {name} ({key}, {text}, {integer}) VALUES ({values})")
    }

    fn update<C: Dialect>(&self, number: i64, by_filter: bool) -> String {
        let (column, condition) = (&self.columns[1], self.condition::<C>(1, by_filter));
        format!(
            "UPDATE {} SET {column} = {} WHERE {condition}",
            self.name,
            C::number(number)
        )
    }

    fn delete<C: Dialect>(&self, by_filter: bool) -> String {
        format!(
            "DELETE FROM {} WHERE {}",
            self.name,
            self.condition::<C>(1, by_filter)
        )
    }
}

async fn run<C: Dialect>(
    connection: &mut C,
    statement: String,
    parameters: &[&str],
) -> sqlx::Result<Vec<Row>> {
    connection
        .run(AssertSqlSafe(statement).into_sql_str(), parameters)
        .await
}

impl<C: Dialect> Sql<C> {
    async fn with_connection<T>(
        &self,
        work: impl AsyncFnOnce(&mut C) -> sqlx::Result<T>,
    ) -> Result<T, Failure> {
        let _permit = self.pool.permits.acquire().await;
        let mut connection = C::connect_with(&self.pool.options)
            .await
            .map_err(|error| Failure::of(&error))?;
        let done = work(&mut connection).await;
        // closing rolls back a transaction that has failed
        let _ = connection.close().await;
        done.map_err(|error| Failure::of(&error))
    }

    async fn apply(&self, db: &mut C, key: &str, edit: &Edit) -> sqlx::Result<bool> {
        let (users, rules) = (&self.users, &self.rules);
        match edit {
            Edit::PutUser { password, allow } => {
                if !self
                    .update_user(db, key, Some(password), Some(*allow))
                    .await?
                {
                    run(db, users.insert::<C>((*allow).into()), &[key, password]).await?;
                }
            }
            Edit::UpdateUser { password, allow } => {
                return self.update_user(db, key, password.as_deref(), *allow).await;
            }
            Edit::DeleteUser => {
                run(db, rules.delete::<C>(false), &[key]).await?;
                run(db, users.delete::<C>(false), &[key]).await?;
            }
            Edit::PutRule { filter, access } | Edit::UpdateRule { filter, access } => {
                let rows = db.fetch(self.rules_statement.clone(), key).await?;
                let exists = rows
                    .iter()
                    .any(|(listed, _)| listed.as_deref() == Some(filter.as_bytes()));
                let statement = match edit {
                    _ if exists => rules.update::<C>(*access, true),
                    Edit::PutRule { .. } => rules.insert::<C>(*access),
                    _ => return Ok(false),
                };
                run(db, statement, &[key, filter]).await?;
            }
            Edit::DeleteRule { filter } => {
                drop(run(db, rules.delete::<C>(true), &[key, filter]).await?)
            }
        }
        Ok(true)
    }

    /// Returns whether the user exists.
    async fn update_user(
        &self,
        db: &mut C,
        key: &str,
        password: Option<&str>,
        allow: Option<bool>,
    ) -> sqlx::Result<bool> {
        if db
            .fetch(self.account_statement.clone(), key)
            .await?
            .is_empty()
        {
            return Ok(false);
        }
        let Table { name, columns, .. } = &self.users;
        if let Some(password) = password {
            let condition = self.users.condition::<C>(2, false);
            let statement = format!(
                "UPDATE {name} SET {} = {} WHERE {condition}",
                columns[0],
                C::parameter(1)
            );
            run(db, statement, &[password, key]).await?;
        }
        if let Some(allow) = allow {
            run(db, self.users.update::<C>(allow.into(), false), &[key]).await?;
        }
        Ok(true)
    }
}

impl<C: Dialect> Editable for Sql<C> {
    fn users(&self) -> Lookup<'_, Vec<(String, bool)>> {
        Box::pin(async move {
            let Table { name, key, columns } = &self.users;
            let statement = format!(
                "SELECT {}, {} FROM {name}",
                C::text(key),
                C::text(&columns[1])
            );
            let rows = self
                .with_connection(async |db| run(db, statement, &[]).await)
                .await?;
            let user = |(name, allow): Row| {
                Some((
                    String::from_utf8_lossy(&name?).into_owned(),
                    allow.is_some_and(|allow| is_true(&allow)),
                ))
            };
            Ok(rows.into_iter().filter_map(user).collect())
        })
    }

    fn own_rules<'a>(&'a self, key: &'a str) -> Lookup<'a, Vec<(String, i64)>> {
        Box::pin(async move {
            let rows = self.pool.fetch(&self.rules_statement, key).await?;
            Ok(rows
                .into_iter()
                .filter_map(|(filter, access)| listed_rule(&filter?, &access?))
                .collect())
        })
    }

    fn edit<'a>(&'a self, key: &'a str, edit: &'a Edit) -> Lookup<'a, bool> {
        Box::pin(self.with_connection(async move |db| {
            run(db, C::BEGIN.to_owned(), &[]).await?;
            let exists = self.apply(db, key, edit).await?;
            run(db, "COMMIT".to_owned(), &[]).await?;
            Ok(exists)
        }))
    }
}
