// SPDX-License-Identifier: Apache-2.0
//! The statement that takes a sink's rows: a COPY, an INSERT, or an upsert.
//!
//! An upsert gives the same table and the same count however the messages are divided into batches. It answers with the number
//! of messages that have changed the table.

use corqtt_settings::sinks::PostgresTarget;

use super::layout::{Format, Layout};
use super::names::{identifier, table_name};

pub(super) struct Statement<'a> {
    layout: &'a Layout,
    target: &'a PostgresTarget,
    table: String,
    /// Of the columns, quoted.
    names: Vec<String>,
    /// The positions of the unique columns.
    keys: Vec<usize>,
}

impl<'a> Statement<'a> {
    pub(super) fn new(layout: &'a Layout, target: &'a PostgresTarget) -> Self {
        Self {
            layout,
            target,
            table: table_name(&target.table),
            names: layout.names().map(identifier).collect(),
            keys: Vec::from_iter(target.unique.iter().map(|name| layout.position(name))),
        }
    }

    pub(super) fn text(&self, has_one_row_each: bool) -> String {
        let (table, all) = (&self.table, self.names.join(", "));
        match (self.layout.format, &self.target.keep_last_by) {
            (Format::Binary, _) => format!("COPY {table} ({all}) FROM STDIN (FORMAT binary)"),
            (Format::Text, _) => format!("COPY {table} ({all}) FROM STDIN (FORMAT text)"),
            // as COPY does, it fills an identity column that the sink names
            (Format::Json, _) if self.keys.is_empty() => format!(
                "INSERT INTO {table} ({all}) OVERRIDING SYSTEM VALUE SELECT {} FROM {}",
                self.list_all(|at| self.layout.value_in_sql(at)),
                self.layout.records()
            ),
            (Format::Json, None) => self.keep_first(has_one_row_each),
            (Format::Json, Some(time)) => self.keep_last(self.layout.position(time)),
        }
    }

    fn keep_first(&self, has_one_row_each: bool) -> String {
        let insert = format!(
            "SELECT {} FROM corqtt_sent sent {} DO NOTHING",
            self.list_all(sent),
            self.on_conflict()
        );
        match has_one_row_each {
            true => format!(
                "WITH {}, {} SELECT count(*) FROM corqtt_stored",
                self.sent_rows(),
                self.stored_rows(&insert)
            ),
            false => self.upsert("ordinality", "true", &insert),
        }
    }

    fn keep_last(&self, time: usize) -> String {
        let (key, names) = (self.key(), &self.names);
        let keeps = |at: usize| self.target.merges && !self.keys.contains(&at);
        let values = self.list_all(|at| match keeps(at) {
            true => format!(
                "first_value({0}) OVER (PARTITION BY {key} ORDER BY {0} IS NULL, sent.ordinality DESC)",
                sent(at)
            ),
            false => sent(at),
        });
        let changes = self.list_all(|at| match keeps(at) {
            true => format!("{0} = coalesce(excluded.{0}, known.{0})", names[at]),
            false => format!("{0} = excluded.{0}", names[at]),
        });
        let (new, old) = (sent(time), format!("known.{}", names[time]));
        // one statement cannot change a row twice, and another writer may have changed it since the statement began
        let insert = format!(
            "SELECT DISTINCT ON ({key}) {values} FROM corqtt_fresh sent ORDER BY {key}, sent.ordinality DESC \
             {} DO UPDATE SET {changes} WHERE {old} IS NULL OR {old} <= excluded.{}",
            self.on_conflict(),
            names[time]
        );
        self.upsert(
            &format!("{new} DESC NULLS LAST, ordinality DESC"),
            &format!("coalesce({old} > {new}, {old} IS NOT NULL)"),
            &insert,
        )
    }

    /// A row is *fresh* unless the table has one with its key that `wins`, or an earlier one of the batch is better by `rank`.
    fn upsert(&self, rank: &str, wins: &str, insert: &str) -> String {
        let is_same = |at: &usize| format!("known.{} = {}", self.names[*at], sent(*at));
        let is_same = Vec::from_iter(self.keys.iter().map(is_same)).join(" AND ");
        // with `= earliest`, the planner would expect one row, and might scan the table for each
        format!(
            "WITH {}, corqtt_fresh AS (SELECT * FROM (\
             SELECT *, min(ordinality) OVER (PARTITION BY {} ORDER BY {rank} ROWS UNBOUNDED PRECEDING) AS earliest \
             FROM corqtt_sent sent) sent \
             WHERE ordinality <= earliest AND NOT EXISTS (SELECT FROM {} known WHERE {is_same} AND {wins})), {} \
             SELECT count(DISTINCT message) FROM corqtt_fresh WHERE EXISTS (SELECT FROM corqtt_stored)",
            self.sent_rows(),
            self.key(),
            self.table,
            self.stored_rows(insert)
        )
    }

    /// `apart` keeps the rows with a NULL in their key apart, since only the index knows whether NULLs are equal.
    fn sent_rows(&self) -> String {
        let value = |at: usize| self.layout.value_in_sql(at);
        format!(
            "corqtt_sent AS (SELECT {}, ordinality, coalesce(message, ordinality) AS message, \
             CASE WHEN num_nulls({}) > 0 THEN ordinality END AS apart FROM {})",
            self.list_all(|at| format!("{} AS \"{at}\"", value(at))),
            self.list_keys(value),
            self.layout.records()
        )
    }

    fn stored_rows(&self, insert: &str) -> String {
        let (table, all) = (&self.table, self.names.join(", "));
        format!("corqtt_stored AS (INSERT INTO {table} AS known ({all}) {insert} RETURNING 1)")
    }

    fn key(&self) -> String {
        format!("{}, sent.apart", self.list_keys(sent))
    }

    fn on_conflict(&self) -> String {
        let names = self.list_keys(|at| self.names[at].clone());
        format!("ON CONFLICT ({names})")
    }

    fn list_all(&self, form: impl Fn(usize) -> String) -> String {
        Vec::from_iter((0..self.names.len()).map(form)).join(", ")
    }

    fn list_keys(&self, form: impl Fn(usize) -> String) -> String {
        Vec::from_iter(self.keys.iter().copied().map(form)).join(", ")
    }
}

/// A column of the rows that the sink has sent.
fn sent(position: usize) -> String {
    format!("sent.\"{position}\"")
}
