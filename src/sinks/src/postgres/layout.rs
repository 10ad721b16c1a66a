// SPDX-License-Identifier: Apache-2.0
//! A sink's columns with the types of its table, and its rows in the format of their statement.

use std::io::Write;
use std::time::Duration;

use corqtt_settings::sinks::{Cast, Column, DEFAULT_COLUMNS, PostgresTarget, Source};
use jiff::tz::TimeZone;

use super::field::{Field, Kind};
use super::names::{literal, table_name};
use crate::reading::Reading;

/// How far a row's time may be from its message's arrival to count as the present.
const TIMELY: Duration = Duration::from_hours(1);

/// The table's columns, each as its name, its base type, whether a row needs it, its type's category, its type in SQL,
/// [`equal_nulls`], and whether row-level security applies to the sink. A trigger may fill any column.
pub(super) fn describe(target: &PostgresTarget) -> String {
    format!(
        "SELECT attname, CASE typbasetype WHEN 0 THEN atttypid ELSE typbasetype END, \
         attnotnull AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL \
         AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = attrelid AND NOT tgisinternal), \
         typcategory, pg_catalog.format_type(atttypid, atttypmod), {}, pg_catalog.row_security_active(attrelid) \
         FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type ON pg_type.oid = atttypid \
         WHERE attrelid = {}::regclass AND attnum > 0 AND NOT attisdropped",
        equal_nulls(&target.unique),
        literal(&table_name(&target.table))
    )
}

/// Whether a column allows NULL, and the index on the `unique` columns is `NULLS NOT DISTINCT`. The flag is read from JSON,
/// since servers before version 15 lack it.
fn equal_nulls(unique: &[String]) -> String {
    if unique.is_empty() {
        return "false".to_owned();
    }
    let spellings = unique
        .iter()
        .flat_map(|name| [literal(name), literal(&name.to_lowercase())]);
    format!(
        "NOT attnotnull AND EXISTS (SELECT FROM pg_catalog.pg_index i WHERE indrelid = attrelid AND indisvalid AND indpred IS NULL \
         AND to_jsonb(i) @> '{{\"indnullsnotdistinct\": true, \"indnkeyatts\": {count}}}' AND {count} = (\
         SELECT count(*) FROM pg_catalog.pg_attribute part WHERE part.attrelid = indrelid \
         AND part.attnum = ANY ((indkey::int2[])[0:{count} - 1]) AND part.attname IN ({})))",
        Vec::from_iter(spellings).join(", "),
        count = unique.len()
    )
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// Of COPY. The server reads it in half the time of text.
    Binary,
    Text,
    /// For an INSERT: each row is a comma and an object, whose members are texts under the columns' positions. The row
    /// of an item also has the number of its `message`.
    Json,
}

impl Format {
    pub(super) fn json_array(rows: &[u8]) -> String {
        format!(
            "[{}]",
            String::from_utf8_lossy(rows.get(1..).unwrap_or_default())
        )
    }
}

pub(crate) struct Layout {
    columns: Vec<(Column, Kind)>,
    /// Each column's type in SQL.
    types: Vec<String>,
    /// Each column's answer to [`equal_nulls`].
    equal_nulls: Vec<bool>,
    pub(super) format: Format,
    zone: TimeZone,
}

impl Layout {
    /// Every column is text, for want of the table.
    pub(crate) fn untyped(target: &PostgresTarget, zone: TimeZone) -> Self {
        let columns = match target.columns.is_empty() {
            true => DEFAULT_COLUMNS
                .map(|(name, source, _)| Column::new(name, source))
                .into(),
            false => target.columns.clone(),
        };
        let kind = |column: Column| match column.source {
            Source::PayloadIfBinary => (column, Kind::Bytes),
            _ => (column, Kind::Text),
        };
        Self {
            columns: columns.into_iter().map(kind).collect(),
            types: Vec::new(),
            equal_nulls: Vec::new(),
            format: Format::Json,
            zone,
        }
    }

    /// `described` is the answer to [`describe`].
    ///
    /// # Errors
    /// Why the table would take no message.
    pub(super) fn new(
        target: &PostgresTarget,
        zone: TimeZone,
        described: &[Vec<String>],
    ) -> Result<Self, String> {
        let (mut layout, table) = (Self::untyped(target, zone), &target.table);
        let all = described.iter().filter_map(|row| row.as_array::<7>());
        for (column, kind) in &mut layout.columns {
            let named = |name: &str| all.clone().find(|[own, ..]| own == name);
            let found = named(&column.name).or_else(|| named(&column.name.to_lowercase()));
            let [name, oid, _, category, in_sql, has_equal_nulls, _] = found.ok_or_else(|| {
                format!(
                    "the table {table} has no column {}; add it, or change columns",
                    column.name
                )
            })?;
            (column.name, *kind) = (
                name.clone(),
                Kind::of(oid.parse().unwrap_or_default(), category),
            );
            layout.types.push(in_sql.clone());
            layout.equal_nulls.push(has_equal_nulls == "t");
            let is_time =
                column.source == Source::Arrived || matches!(column.cast, Some(Cast::Epoch(_)));
            if is_time && kind.is_number_or_switch() {
                return Err(format!(
                    "the column {name} gets a time; make it a timestamptz"
                ));
            }
        }
        // COPY is not allowed under row-level security
        let is_secured = all.clone().any(|[.., is_secured]| is_secured == "t");
        if target.unique.is_empty() && !is_secured {
            let is_binary = layout.columns.iter().all(|(_, kind)| kind.is_binary());
            layout.format = if is_binary {
                Format::Binary
            } else {
                Format::Text
            };
        }
        let is_filled = |name: &String| layout.columns.iter().any(|(own, _)| own.name == *name);
        match all
            .clone()
            .find(|[name, _, is_needed, ..]| is_needed == "t" && !is_filled(name))
        {
            Some([name, ..]) => Err(format!(
                "the column {name} of {table} is NOT NULL and gets no value; add it to columns, or give it a default"
            )),
            None => Ok(layout),
        }
    }

    /// Of the columns, as the table has them.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|(column, _)| &*column.name)
    }

    /// Of a column, by its name in the settings.
    pub(super) fn position(&self, name: &str) -> usize {
        let find = |name: &str| self.names().position(|own| own == name);
        find(name)
            .or_else(|| find(&name.to_lowercase()))
            .unwrap_or_default()
    }

    /// Whether the unique index takes two NULLs in this column as the same value.
    pub(super) fn has_equal_nulls(&self, at: usize) -> bool {
        self.equal_nulls[at]
    }

    /// A query that only reads rows in [`Format::Json`] as their types.
    pub(super) fn trial(&self) -> String {
        let values = (0..self.columns.len()).map(|at| self.value_in_sql(at));
        format!(
            "SELECT ROW({})::text FROM {}",
            Vec::from_iter(values).join(", "),
            self.records()
        )
    }

    /// Reads each text as COPY would. A cast would cut one that is too long.
    pub(super) fn records(&self) -> String {
        let typed = self
            .types
            .iter()
            .enumerate()
            .map(|(at, in_sql)| match self.is_json(at) {
                true => format!("\"{at}\" text"),
                false => format!("\"{at}\" {in_sql}"),
            });
        format!(
            "ROWS FROM (pg_catalog.jsonb_to_recordset($1::text::jsonb) AS ({}, message bigint)) WITH ORDINALITY",
            Vec::from_iter(typed).join(", ")
        )
    }

    /// `jsonb_to_recordset` would take the text of JSON for a JSON string.
    pub(super) fn value_in_sql(&self, at: usize) -> String {
        match self.is_json(at) {
            true => format!("\"{at}\"::{}", self.types[at]),
            false => format!("\"{at}\""),
        }
    }

    fn is_json(&self, at: usize) -> bool {
        matches!(self.columns[at].1, Kind::Json | Kind::Jsonb)
    }

    /// Gives `take` each column's position, name and value.
    pub(crate) fn read_fields(
        &self,
        reading: &mut Reading<'_>,
        mut take: impl FnMut(usize, &str, Field<'_>),
    ) -> Result<(), String> {
        let local = reading.local(&self.zone);
        for (at, (column, kind)) in self.columns.iter().enumerate() {
            let field = reading
                .value(column)
                .and_then(|value| kind.field(value, local));
            take(
                at,
                &column.name,
                field.map_err(|why| format!("column {}: {why}", column.name))?,
            );
        }
        Ok(())
    }

    /// Whether the row has a value near its message's arrival in each column of times.
    pub(super) fn is_timely(&self, reading: &mut Reading<'_>) -> bool {
        let (local, arrived_ns) = (reading.local(&self.zone), reading.stamp.at_ns);
        self.columns.iter().all(|(column, kind)| {
            let distance_max = match kind {
                Kind::Timestamp => TIMELY,
                Kind::Date => TIMELY + Duration::from_hours(24),
                _ => return true,
            };
            let time = (reading.value(column)).and_then(|value| value.plain()?.time(local));
            time.is_ok_and(|time| {
                time.as_nanosecond().abs_diff(arrived_ns.into()) <= distance_max.as_nanos()
            })
        })
    }

    /// Returns the row's size. After an error, `out` ends with a part of the row.
    pub(crate) fn push_row(
        &self,
        reading: &mut Reading<'_>,
        message: usize,
        out: &mut Vec<u8>,
    ) -> Result<usize, String> {
        let start = out.len();
        match self.format {
            Format::Binary => {
                out.extend_from_slice(&(self.columns.len() as u16).to_be_bytes());
                self.read_fields(reading, |_, _, field| field.push_binary(out))?;
            }
            Format::Text => {
                self.read_fields(reading, |at, _, field| {
                    out.extend((at > 0).then_some(b'\t'));
                    field.push_text(out);
                })?;
                out.push(b'\n');
            }
            Format::Json => {
                self.read_fields(reading, |at, _, field| {
                    let _ = write!(out, ",{}\"{at}\":", if at == 0 { "{" } else { "" });
                    let _ = serde_json::to_writer(&mut *out, &field.text());
                })?;
                if reading.item_index().is_some() {
                    let _ = write!(out, ",\"message\":{message}");
                }
                out.push(b'}');
            }
        }
        Ok(out.len() - start)
    }
}
