// SPDX-License-Identifier: Apache-2.0
//! A sink's columns with the types of its table, and rows in the text format of COPY.

use std::borrow::Cow;
use std::io::Write;

use corqtt_settings::sinks::{Cast, Column, PostgresTarget, Source};
use jiff::tz::TimeZone;
use tokio_postgres::types::Type;

use super::names::{identifier, literal, table_name};
use crate::reading::Reading;
use crate::value::Value;

/// The name, source and type of each column of a sink without `columns`. It takes every message.
pub(super) const DEFAULT: [(&str, Source, &str); 6] = [
    ("time", Source::Arrived, "timestamptz NOT NULL"),
    ("topic", Source::Topic, "text NOT NULL"),
    ("publisher", Source::Publisher, "text"),
    ("tenant", Source::Tenant, "text"),
    ("payload", Source::PayloadIfText, "text"),
    ("binary_payload", Source::PayloadIfBinary, "bytea"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Boolean,
    /// With the largest value.
    Integer(i64),
    Number,
    Time,
    Json,
    Bytes,
    /// Also every type that only the server can read.
    Text,
}

impl Kind {
    fn of(oid: &str) -> Self {
        match oid.parse().ok().and_then(Type::from_oid) {
            Some(Type::BOOL) => Self::Boolean,
            Some(Type::INT2) => Self::Integer(i16::MAX.into()),
            Some(Type::INT4) => Self::Integer(i32::MAX.into()),
            Some(Type::INT8) => Self::Integer(i64::MAX),
            Some(Type::FLOAT4 | Type::FLOAT8 | Type::NUMERIC) => Self::Number,
            Some(Type::TIMESTAMPTZ | Type::TIMESTAMP | Type::DATE) => Self::Time,
            Some(Type::JSON | Type::JSONB) => Self::Json,
            Some(Type::BYTEA) => Self::Bytes,
            _ => Self::Text,
        }
    }

    /// The value as the server reads it; `None` is NULL.
    fn text<'a>(self, value: Value<'a>, zone: &TimeZone) -> Result<Option<Cow<'a, str>>, String> {
        let value = match self {
            Self::Json | Self::Bytes | Self::Text => value,
            _ => value.plain()?,
        };
        Ok(Some(match (self, value) {
            (_, Value::Null) => return Ok(None),
            (Self::Boolean, value) => Value::Bool(value.boolean()?).text()?,
            (Self::Integer(max), value) => match value.integer()? {
                integer if (-max - 1..=max).contains(&integer) => integer.to_string().into(),
                _ => return Err(value.is_no("integer in the column's range")),
            },
            (Self::Number, Value::Number(digits)) => digits.into(),
            (Self::Number, value) => value.number()?.to_owned().into(),
            (Self::Time, value) => format!("{:.6}", value.time(zone)?).into(),
            (Self::Json, value) => value.json()?,
            (Self::Bytes, Value::Payload(bytes)) => format!("\\x{}", hex::encode(bytes)).into(),
            (Self::Bytes, value) => format!("\\x{}", hex::encode(&*value.text()?)).into(),
            (Self::Text, value) => value.text()?,
        }))
    }
}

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
            if is_time && matches!(kind, Kind::Boolean | Kind::Integer(_) | Kind::Number) {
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

    pub(super) fn copy_statement(&self, target: &PostgresTarget) -> String {
        let names: Vec<_> = self
            .columns
            .iter()
            .map(|(of, _)| identifier(&of.name))
            .collect();
        format!(
            "COPY {} ({}) FROM STDIN",
            table_name(&target.table),
            names.join(", ")
        )
    }

    /// Each column's name and value.
    pub(crate) fn cells<'a>(
        &'a self,
        mut reading: Reading<'a>,
    ) -> impl Iterator<Item = Result<(&'a str, Option<Cow<'a, str>>), String>> {
        self.columns.iter().map(move |(column, kind)| {
            let text = reading
                .value(column)
                .and_then(|value| kind.text(value, &self.zone));
            text.map(|text| (&*column.name, text))
                .map_err(|why| format!("column {}: {why}", column.name))
        })
    }

    /// After an error, `out` ends with a part of the row.
    pub(super) fn push_row(&self, reading: Reading<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        for cell in self.cells(reading) {
            match cell?.1 {
                Some(text) => push_escaped(text.as_bytes(), out),
                None => out.extend_from_slice(b"\\N"),
            }
            out.push(b'\t');
        }
        out.pop();
        out.push(b'\n');
        Ok(())
    }
}

fn push_escaped(mut text: &[u8], out: &mut Vec<u8>) {
    while let Some(at) = text
        .iter()
        .position(|byte| matches!(byte, b'\\' | b'\t' | b'\n' | b'\r'))
    {
        out.extend_from_slice(&text[..at]);
        let _ = write!(out, "{}", text[at].escape_ascii());
        text = &text[at + 1..];
    }
    out.extend_from_slice(text);
}
