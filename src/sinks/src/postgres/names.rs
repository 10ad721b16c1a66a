// SPDX-License-Identifier: Apache-2.0
//! Quotes the names that the settings give. Nothing from a message is ever part of a statement.

pub(super) const PROGRESS_TABLE: &str = "corqtt_sink_progress";

pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Of `TABLE` or `SCHEMA.TABLE`.
pub(super) fn table_name(table: &str) -> String {
    let parts: Vec<_> = table.splitn(2, '.').map(identifier).collect();
    parts.join(".")
}

/// The table of progress, which lies in the schema of the sink's `table`.
pub(super) fn progress_name(table: &str) -> String {
    match table.split_once('.') {
        Some((schema, _)) => format!("{}.{PROGRESS_TABLE}", identifier(schema)),
        None => PROGRESS_TABLE.to_owned(),
    }
}
