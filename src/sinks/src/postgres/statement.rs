// SPDX-License-Identifier: Apache-2.0
//! The statement that takes a sink's rows: a COPY, an INSERT, or an upsert.
//!
//! An upsert gives the same table and the same count however the messages are divided into batches. It answers with the number
//! of messages that have changed the table.

use corqtt_settings::sinks::PostgresTarget;

use super::layout::{Format, Layout};
use super::names::{identifier, table_name};

/// The most alternatives in a comparison of keys.
const NULL_PATTERNS_MAX: usize = 8;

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
            (Format::Json, Some(time)) if self.target.merges => {
                self.merge(self.layout.position(time))
            }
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
        let changes = self.list_all(|at| format!("{0} = excluded.{0}", names[at]));
        // one statement cannot change a row twice, and another writer may have changed it since the statement began
        let insert = format!(
            "SELECT DISTINCT ON ({key}) {} FROM corqtt_fresh sent ORDER BY {key}, sent.ordinality DESC \
             {} DO UPDATE SET {changes} WHERE {}",
            self.list_all(sent),
            self.on_conflict(),
            self.excluded_is_last(time)
        );
        self.upsert(&latest_first(time), &self.known_is_later(time), &insert)
    }

    /// A fresh row sets the columns that it has. Any other *fills* those for which neither the table nor an earlier row of the
    /// batch has a value.
    fn merge(&self, time: usize) -> String {
        let (key, names, is_last) = (self.key(), &self.names, self.excluded_is_last(time));
        let fills = self.list_all(|at| {
            format!(
                "{0} IS NOT NULL AND known.{1} IS NULL AND count({0}) OVER earlier = 1 AS fills_{at}",
                sent(at),
                names[at]
            )
        });
        let merged = Vec::from_iter((0..names.len()).filter(|at| !self.keys.contains(at)));
        let or_any = |form: &dyn Fn(usize) -> String| {
            String::from_iter(merged.iter().flat_map(|at| [" OR ".to_owned(), form(*at)]))
        };
        let useful = format!(
            "corqtt_useful AS (SELECT * FROM (SELECT sent.*, {fills}, NOT {} AND sent.ordinality <= \
             min(sent.ordinality) OVER (PARTITION BY {key} ORDER BY {} ROWS UNBOUNDED PRECEDING) AS is_fresh \
             FROM corqtt_sent sent LEFT JOIN {} known ON {} \
             WINDOW earlier AS (PARTITION BY {key} ORDER BY sent.ordinality ROWS UNBOUNDED PRECEDING)) sent WHERE is_fresh{})",
            self.known_is_later(time),
            latest_first(time),
            self.table,
            self.has_same_key(true),
            or_any(&|at| format!("fills_{at}"))
        );
        // if no row sets a column, a fresh one gives NULL, and any other a value that loses against the table's
        let values = self.list_all(|at| match merged.contains(&at) {
            true => format!(
                "first_value({0}) OVER (PARTITION BY {key} \
                 ORDER BY (is_fresh AND {0} IS NOT NULL OR fills_{at}) DESC, is_fresh DESC, sent.ordinality DESC)",
                sent(at)
            ),
            false => sent(at),
        });
        let changes = self.list_all(|at| {
            format!(
                "{0} = CASE WHEN {is_last} THEN coalesce(excluded.{0}, known.{0}) ELSE coalesce(known.{0}, excluded.{0}) END",
                names[at]
            )
        });
        let insert = format!(
            "SELECT DISTINCT ON ({key}) {values} FROM corqtt_useful sent ORDER BY {key}, sent.ordinality DESC \
             {} DO UPDATE SET {changes} WHERE {is_last}{}",
            self.on_conflict(),
            or_any(&|at| format!("known.{0} IS NULL AND excluded.{0} IS NOT NULL", names[at]))
        );
        format!(
            "WITH {}, {useful}, {} SELECT count(DISTINCT message) FROM corqtt_useful WHERE EXISTS (SELECT FROM corqtt_stored)",
            self.sent_rows(),
            self.stored_rows(&insert)
        )
    }

    fn known_is_later(&self, time: usize) -> String {
        format!(
            "coalesce(known.{0} > {1}, known.{0} IS NOT NULL)",
            self.names[time],
            sent(time)
        )
    }

    fn excluded_is_last(&self, time: usize) -> String {
        format!(
            "known.{0} IS NULL OR known.{0} <= excluded.{0}",
            self.names[time]
        )
    }

    /// A row is *fresh* unless the table has one with its key that `wins`, or an earlier one of the batch is better by `rank`.
    fn upsert(&self, rank: &str, wins: &str, insert: &str) -> String {
        let is_unbeaten = |matches_nulls| {
            let is_same = self.has_same_key(matches_nulls);
            format!(
                "NOT EXISTS (SELECT FROM {} known WHERE {is_same} AND {wins})",
                self.table
            )
        };
        // only the rows with a NULL in their key pay for the slower comparison
        let with_nulls = match self.has_equal_nulls() {
            true => format!(
                " AND (num_nulls({}) = 0 OR {})",
                self.list_keys(sent),
                is_unbeaten(true)
            ),
            false => String::new(),
        };
        // with `= earliest`, the planner would expect one row, and might scan the table for each
        format!(
            "WITH {}, corqtt_fresh AS (SELECT * FROM (\
             SELECT *, min(ordinality) OVER (PARTITION BY {} ORDER BY {rank} ROWS UNBOUNDED PRECEDING) AS earliest \
             FROM corqtt_sent sent) sent WHERE ordinality <= earliest AND {}{with_nulls}), {} \
             SELECT count(DISTINCT message) FROM corqtt_fresh WHERE EXISTS (SELECT FROM corqtt_stored)",
            self.sent_rows(),
            self.key(),
            is_unbeaten(false),
            self.stored_rows(insert)
        )
    }

    /// With `matches_nulls`, NULLs compare as in the unique index. Each pattern of NULLs is then an alternative of its own, since
    /// `IS NOT DISTINCT FROM` cannot use an index.
    fn has_same_key(&self, matches_nulls: bool) -> String {
        let mut patterns = vec!["true".to_owned()];
        for &at in &self.keys {
            let (known, sent) = (format!("known.{}", self.names[at]), sent(at));
            let mut tests = vec![format!("{known} = {sent}")];
            if matches_nulls && self.layout.has_equal_nulls(at) {
                tests.push(format!("{known} IS NULL AND {sent} IS NULL"));
            }
            if patterns.len() >= NULL_PATTERNS_MAX {
                tests = vec![format!("({})", tests.join(" OR "))];
            }
            let extended = patterns.iter().flat_map(|pattern| {
                tests
                    .iter()
                    .map(move |test| format!("{pattern} AND {test}"))
            });
            patterns = extended.collect();
        }
        format!("({})", patterns.join(" OR "))
    }

    fn has_equal_nulls(&self) -> bool {
        self.keys.iter().any(|at| self.layout.has_equal_nulls(*at))
    }

    /// `apart` keeps the rows with a NULL in their key apart, unless the index takes NULLs as equal.
    fn sent_rows(&self) -> String {
        let value = |at: usize| self.layout.value_in_sql(at);
        let apart = match self.has_equal_nulls() {
            true => "0".to_owned(),
            false => format!(
                "CASE WHEN num_nulls({}) > 0 THEN ordinality END",
                self.list_keys(value)
            ),
        };
        format!(
            "corqtt_sent AS (SELECT {}, ordinality, coalesce(message, ordinality) AS message, {apart} AS apart FROM {})",
            self.list_all(|at| format!("{} AS \"{at}\"", value(at))),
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

fn latest_first(time: usize) -> String {
    format!("{} DESC NULLS LAST, sent.ordinality DESC", sent(time))
}

/// A column of the rows that the sink has sent.
fn sent(position: usize) -> String {
    format!("sent.\"{position}\"")
}
