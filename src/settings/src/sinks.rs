// SPDX-License-Identifier: Apache-2.0
//! The settings of sinks, which write messages to a database.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::namespace::{ALL_TENANTS, qualify_across};
use corqtt_shards::sinks::Capture;
use corqtt_shards::{QueueFull, SessionKind};
use url::Url;

use super::sources::EVERY_TENANT;
use super::value::Secret;

const SOURCES: &str = "arrived, topic, topic.N, payload, payload.PATH, item, item.PATH, property.NAME, constant.TEXT, publisher, username or tenant";

/// The tag that keeps apart the items of one message that would be one point.
pub const ITEM_TAG: &str = "item_index";

/// The name, source and type of each column of a sink without `columns`. It takes every message.
pub const DEFAULT_COLUMNS: [(&str, Source, &str); 6] = [
    ("time", Source::Arrived, "timestamptz NOT NULL"),
    ("topic", Source::Topic, "text NOT NULL"),
    ("publisher", Source::Publisher, "text"),
    ("tenant", Source::Tenant, "text"),
    ("payload", Source::PayloadIfText, "text"),
    ("binary_payload", Source::PayloadIfBinary, "bytea"),
];

/// One block of `sinks`.
#[derive(Clone, Debug, PartialEq)]
pub struct SinkSettings {
    pub name: String,
    pub queue_full: Option<QueueFull>,
    pub topics: Vec<String>,
    /// A tenant's name, or [`EVERY_TENANT`]. `None` selects the clients without one.
    pub tenant: Option<String>,
    pub selection: Selection,
    pub target: Target,
    pub time_zone: String,
    pub timeout: Duration,
    pub ca_cert: Option<PathBuf>,
    /// The client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Which rows or points a message gives. By default, each gives one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    pub each: Option<Items>,
    /// All have to hold.
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Items {
    /// At this path in the payload.
    Array(Vec<String>),
    /// The resolved records of RFC 8428.
    Senml,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    pub source: Source,
    /// None accepts every value but `null`.
    pub values: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Target {
    Postgres(PostgresTarget),
    Influx(Box<InfluxTarget>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct PostgresTarget {
    pub url: Secret,
    pub password_file: Option<PathBuf>,
    pub table: String,
    /// None selects the default layout.
    pub columns: Vec<Column>,
    /// The columns of a unique index. With any, rows are upserted.
    pub unique: Vec<String>,
    /// The column by which a later row replaces an earlier one. Without it, the first row stays.
    pub keep_last_by: Option<String>,
    /// A NULL in the later row leaves that column as it is.
    pub merges: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct InfluxTarget {
    /// Of the write API, with its query.
    pub url: Url,
    pub username: Option<String>,
    /// With that user's password, or else with a token.
    pub secret_file: Option<PathBuf>,
    pub measurement: Source,
    pub tags: Vec<Column>,
    pub fields: Vec<Column>,
    /// The object whose members all become fields.
    pub fields_from: Option<Source>,
    /// The name that the field `value` gets instead.
    pub field_name: Option<Source>,
    /// Payloads are line protocol.
    pub takes_lines: bool,
    pub time: Column,
}

impl SinkSettings {
    /// The client id of the sink's session.
    pub fn local_id(&self) -> Arc<str> {
        SessionKind::Sink.id(&self.name).into()
    }

    /// The database, without any secret.
    pub fn address(&self) -> String {
        let url = match &self.target {
            Target::Postgres(table) => table.url.expose(),
            Target::Influx(influx) => influx.url.as_str(),
        };
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let place = rest.split('?').next().unwrap_or_default();
        format!(
            "{scheme}://{}",
            place.rsplit('@').next().unwrap_or_default()
        )
    }

    /// What the shards need to know of these sinks.
    pub fn captures<'a>(sinks: impl IntoIterator<Item = &'a Self>) -> Vec<Capture> {
        let capture = |sink: &Self| {
            let reads_username = sink.reads(&Source::Username);
            Capture::new(&sink.local_id(), &sink.qualified_filters(), reads_username)
        };
        sinks.into_iter().filter_map(capture).collect()
    }

    fn reads(&self, source: &Source) -> bool {
        let has = |columns: &[Column]| columns.iter().any(|column| column.source == *source);
        let mut conditions = self.selection.conditions.iter();
        conditions.any(|condition| condition.source == *source)
            || match &self.target {
                Target::Postgres(table) => has(&table.columns),
                Target::Influx(influx) => {
                    has(&influx.tags)
                        || has(&influx.fields)
                        || influx.measurement == *source
                        || influx.field_name.as_ref() == Some(source)
                }
            }
    }

    pub(crate) fn qualified_filters(&self) -> Vec<String> {
        let in_tenant =
            |tenant: &str, filter| qualify_across(&format!("{ALL_TENANTS}{tenant}/{filter}"));
        let forms = self.topics.iter().flat_map(|filter| {
            match (self.tenant.as_deref(), qualify_across(filter)) {
                (None, _) => [Some(filter.clone()), None],
                (Some(EVERY_TENANT), Some(across)) => [Some(across), None],
                (Some(EVERY_TENANT), None) => [Some(filter.clone()), in_tenant("+", filter)],
                (Some(tenant), _) => [in_tenant(tenant, filter), None],
            }
        });
        forms.flatten().collect()
    }
}

/// A column, a tag or a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub source: Source,
    pub cast: Option<Cast>,
}

/// The part of a message that a column gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Arrived,
    Topic,
    /// Counted from 0.
    Level(usize),
    /// Counted from 0 at the last level.
    LevelFromEnd(usize),
    Payload,
    /// Member names and array indices in a JSON payload.
    Path(Vec<String>),
    /// As `Path`, in the item of [`Selection::each`]. An empty path is the item.
    Item(Vec<String>),
    Constant(String),
    Property(String),
    Publisher,
    Username,
    Tenant,
    /// Of the default layout, which has each payload in one of these two.
    PayloadIfText,
    PayloadIfBinary,
}

/// What follows ` as `.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cast {
    /// A time, as a count of so many nanoseconds since 1970.
    Epoch(u32),
    Integer,
    Float,
    Boolean,
    String,
}

const CASTS: [(&str, Cast); 8] = [
    ("epoch-s", Cast::Epoch(1_000_000_000)),
    ("epoch-ms", Cast::Epoch(1_000_000)),
    ("epoch-us", Cast::Epoch(1000)),
    ("epoch-ns", Cast::Epoch(1)),
    ("integer", Cast::Integer),
    ("float", Cast::Float),
    ("boolean", Cast::Boolean),
    ("string", Cast::String),
];

impl Column {
    pub fn new(name: &str, source: Source) -> Self {
        Self {
            name: name.to_owned(),
            source,
            cast: None,
        }
    }

    /// Reads `SOURCE` or `SOURCE as CAST`.
    ///
    /// # Errors
    /// What is expected.
    pub fn read(name: &str, text: &str) -> Result<Self, String> {
        let (text, cast) = match text.trim().rsplit_once(" as ") {
            Some((source, cast)) if !cast.contains('"') => {
                let known = CASTS.iter().find(|(known, _)| *known == cast.trim());
                let names = CASTS.map(|(name, _)| name).join(", ");
                let (_, cast) =
                    known.ok_or_else(|| format!("after \"as\", expected one of {names}"))?;
                (source.trim_end(), Some(*cast))
            }
            _ => (text.trim(), None),
        };
        Ok(Self {
            cast,
            ..Self::new(name, Source::read(text)?)
        })
    }
}

impl Source {
    /// # Errors
    /// What is expected.
    pub fn read(text: &str) -> Result<Self, String> {
        Ok(match (text, text.split_once('.')) {
            ("arrived", _) => Self::Arrived,
            ("topic", _) => Self::Topic,
            ("payload", _) => Self::Payload,
            ("item", _) => Self::Item(Vec::new()),
            ("publisher", _) => Self::Publisher,
            ("username", _) => Self::Username,
            ("tenant", _) => Self::Tenant,
            (_, Some(("topic", level))) => match level.parse::<isize>() {
                Ok(number @ 1..) => Self::Level(number.unsigned_abs() - 1),
                Ok(number @ ..=-1) => Self::LevelFromEnd(number.unsigned_abs() - 1),
                _ => {
                    return Err(
                        "the first level of a topic is topic.1, and the last is topic.-1"
                            .to_owned(),
                    );
                }
            },
            (_, Some(("payload", path))) => Self::Path(read_path(path)?),
            (_, Some(("item", path))) => Self::Item(read_path(path)?),
            (_, Some(("constant", text))) => {
                let quoted = text
                    .strip_prefix('"')
                    .and_then(|rest| rest.strip_suffix('"'));
                Self::Constant(quoted.unwrap_or(text).to_owned())
            }
            (_, Some(("property", name))) if !name.is_empty() => Self::Property(name.to_owned()),
            _ => return Err(format!("{text:?} is no source; expected {SOURCES}")),
        })
    }

    pub const fn is_of_item(&self) -> bool {
        matches!(self, Self::Item(_))
    }
}

fn read_path(mut text: &str) -> Result<Vec<String>, &'static str> {
    const EXPECTED: &str = "expected a path like payload.sensors.0.value; put a name with a dot or a bracket in double quotes";
    let mut path = Vec::new();
    loop {
        let (name, rest) = match text.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').ok_or(EXPECTED)?,
            None => match text.split_at(text.find(['.', '[']).unwrap_or(text.len())) {
                ("", _) => return Err(EXPECTED),
                ("*", _) => {
                    return Err(
                        "a path has no wildcard; name the array in each, as in each: payload.values, and write item.id",
                    );
                }
                parts => parts,
            },
        };
        path.push(name.to_owned());
        if rest.is_empty() {
            return Ok(path);
        }
        text = rest.strip_prefix('.').ok_or(EXPECTED)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_read_with_its_path_and_cast() {
        let read = |text| Column::read("c", text).map(|column| (column.source, column.cast));
        let path = |names: &[&str]| Source::Path(names.iter().map(|&name| name.into()).collect());
        assert_eq!(read("topic.2"), Ok((Source::Level(1), None)));
        assert_eq!(read("topic.-1"), Ok((Source::LevelFromEnd(0), None)));
        assert_eq!(
            read("constant.\"a as b\""),
            Ok((Source::Constant("a as b".into()), None))
        );
        assert_eq!(
            read("payload.switch:0.\"a.b as c\".0 as epoch-ms"),
            Ok((
                path(&["switch:0", "a.b as c", "0"]),
                Some(Cast::Epoch(1_000_000))
            ))
        );
        for wrong in [
            "topic.0",
            "payload.",
            "payload.values.*.id",
            "payload.a..b",
            "payload.a[0]",
            "payload.\"a",
            "payload as date",
            "value",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
