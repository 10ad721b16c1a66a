// SPDX-License-Identifier: Apache-2.0
//! A sink's columns with the types of its table, and its rows for COPY.

use corqtt_settings::sinks::{Cast, Column, PostgresTarget, Source};
use jiff::tz::TimeZone;

use super::field::{Field, Kind};
use super::names::{identifier, literal, table_name};
use crate::reading::Reading;

/// The name, source and type of each column of a sink without `columns`. It takes every message.
pub(super) const DEFAULT: [(&str, Source, &str); 6] = [
    ("time", Source::Arrived, "timestamptz NOT NULL"),
    ("topic", Source::Topic, "text NOT NULL"),
    ("publisher", Source::Publisher, "text"),
    ("tenant", Source::Tenant, "text"),
    ("payload", Source::PayloadIfText, "text"),
    ("binary_payload", Source::PayloadIfBinary, "bytea"),
];

/// The table's columns, each as its name, its base type, and whether a row needs it. A trigger may fill any column.
pub(super) fn describe(target: &PostgresTarget) -> String {
    format!(
        "SELECT attname, CASE typbasetype WHEN 0 THEN atttypid ELSE typbasetype END, \
         attnotnull AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL \
         AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = attrelid AND NOT tgisinternal) \
         FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type ON pg_type.oid = atttypid \
         WHERE attrelid = {}::regclass AND attnum > 0 AND NOT attisdropped",
        literal(&table_name(&target.table))
    )
}

pub(crate) struct Layout {
    columns: Vec<(Column, Kind)>,
    zone: TimeZone,
}

impl Layout {
    /// Every column is text, for want of the table.
    pub(crate) fn untyped(target: &PostgresTarget, zone: TimeZone) -> Self {
        let columns = match target.columns.is_empty() {
            true => DEFAULT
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
        let all = described.iter().filter_map(|row| row.as_array());
        for (column, kind) in &mut layout.columns {
            let named = |name: &str| all.clone().find(|[own, _, _]| own == name);
            let found = named(&column.name).or_else(|| named(&column.name.to_lowercase()));
            let [name, oid, _] = found.ok_or_else(|| {
                format!(
                    "the table {table} has no column {}; add it, or change columns",
                    column.name
                )
            })?;
            (column.name, *kind) = (name.clone(), Kind::of(oid));
            let is_time =
                column.source == Source::Arrived || matches!(column.cast, Some(Cast::Epoch(_)));
            if is_time && kind.is_number_or_switch() {
                return Err(format!(
                    "the column {name} gets a time; make it a timestamptz"
                ));
            }
        }
        let is_filled = |name: &String| layout.columns.iter().any(|(of, _)| of.name == *name);
        match all
            .clone()
            .find(|[name, _, is_needed]| is_needed == "t" && !is_filled(name))
        {
            Some([name, ..]) => Err(format!(
                "the column {name} of {table} is NOT NULL and gets no value; add it to columns, or give it a default"
            )),
            None => Ok(layout),
        }
    }

    /// The server reads the binary format in half the time.
    pub(super) fn is_binary(&self) -> bool {
        self.columns.iter().all(|(_, kind)| kind.is_binary())
    }

    pub(super) fn copy_statement(&self, target: &PostgresTarget) -> String {
        let names: Vec<_> = self
            .columns
            .iter()
            .map(|(of, _)| identifier(&of.name))
            .collect();
        let format = if self.is_binary() { "binary" } else { "text" };
        format!(
            "COPY {} ({}) FROM STDIN (FORMAT {format})",
            table_name(&target.table),
            names.join(", ")
        )
    }

    /// Each column's name and value.
    pub(crate) fn fields<'a>(
        &'a self,
        mut reading: Reading<'a>,
    ) -> impl Iterator<Item = Result<(&'a str, Field<'a>), String>> {
        self.columns.iter().map(move |(column, kind)| {
            let field = reading
                .value(column)
                .and_then(|value| kind.field(value, &self.zone));
            field
                .map(|field| (&*column.name, field))
                .map_err(|why| format!("column {}: {why}", column.name))
        })
    }

    /// After an error, `out` ends with a part of the row.
    pub(super) fn push_row(&self, reading: Reading<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        let mut fields = self.fields(reading);
        if self.is_binary() {
            out.extend_from_slice(&(self.columns.len() as u16).to_be_bytes());
            return fields.try_for_each(|named| named.map(|(_, field)| field.push_binary(out)));
        }
        for named in fields {
            named?.1.push_text(out);
            out.push(b'\t');
        }
        out.pop();
        out.push(b'\n');
        Ok(())
    }
}
