// SPDX-License-Identifier: Apache-2.0
//! A message as points in the line protocol.

use std::borrow::Cow;
use std::fmt::Write;

use corqtt_settings::sinks::{Cast, Column, InfluxTarget, Selection, Source};
use corqtt_shards::sinks::Stamped;
use jiff::tz::TimeZone;
use xxhash_rust::xxh3::xxh3_64;

use super::passed_on::push_lines;
use super::syntax::{Places, push_field_key, push_measurement, push_string, push_tags};
use crate::json::Members;
use crate::reading::{PLAIN_MEMBER, Reading, select};
use crate::value::Value;

/// Bounds on what one payload can make of itself. Each field repeats the names of the objects around it.
const DEPTH_MAX: usize = 16;
const FIELDS_MAX: usize = 1024;
const KEY_BYTES_MAX: usize = 1024;

/// Writes the points of one message.
pub(crate) struct Points<'a> {
    target: &'a InfluxTarget,
    zone: &'a TimeZone,
    places: Places,
}

impl<'a> Points<'a> {
    pub(crate) fn new(target: &'a InfluxTarget, zone: &'a TimeZone) -> Self {
        Self {
            target,
            zone,
            places: Places::default(),
        }
    }

    /// Returns 0 if the message gives no point. After an error, `out` ends with a part of a line.
    pub(crate) fn push_all(
        &mut self,
        selection: &Selection,
        message: (Stamped<'_>, &[u8]),
        out: &mut String,
    ) -> Result<usize, String> {
        select(selection, message, |reading| {
            let start = out.len();
            match self.target.takes_lines {
                true => push_lines(self.target, reading, message.1, out)?,
                false => self.push(reading, out)?,
            }
            Ok(out.len() - start)
        })
    }

    fn push(&mut self, reading: &mut Reading<'_>, out: &mut String) -> Result<(), String> {
        let (target, start) = (self.target, out.len());
        let measurement =
            name(reading, &target.measurement).and_then(|name| push_measurement(&name, out));
        measurement.map_err(|why| format!("measurement: {why}"))?;
        push_tags(target, reading, out)?;
        let series_end = out.len();
        let Fields { names, .. } = push_fields(target, reading, out)?;
        let local = reading.local(self.zone);
        let time_ns = reading
            .value(&target.time)
            .and_then(|value| match value.plain()? {
                Value::Null => Err("the message has none".to_owned()),
                value => i64::try_from(value.time(local)?.as_nanosecond())
                    .map_err(|_| value.is_no("time between the years 1678 and 2261")),
            });
        let time_ns = time_ns.map_err(|why| format!("time: {why}"))?;
        if let Some(index) = reading.item_index() {
            self.places
                .keep_apart(index, (start..series_end, time_ns), &names, out);
        }
        let _ = writeln!(out, " {time_ns}");
        Ok(())
    }
}

fn name(reading: &mut Reading<'_>, source: &Source) -> Result<String, String> {
    match reading.get(source)?.text()? {
        name if name.is_empty() => Err("the message has none".to_owned()),
        name if name.len() > KEY_BYTES_MAX => Err("the name is too long".to_owned()),
        name => Ok(name.into_owned()),
    }
}

fn push_fields<'o>(
    target: &'o InfluxTarget,
    reading: &mut Reading<'_>,
    out: &'o mut String,
) -> Result<Fields<'o>, String> {
    let value_name = target
        .field_name
        .as_ref()
        .map(|source| name(reading, source));
    let mut fields = Fields {
        out,
        tags: &target.tags,
        value_name: value_name
            .transpose()
            .map_err(|why| format!("field-name: {why}"))?,
        names: Vec::new(),
    };
    for field in &target.fields {
        let pushed = reading
            .value(field)
            .and_then(|value| fields.push(&field.name, value, field.cast));
        pushed.map_err(|why| format!("field {}: {why}", field.name))?;
    }
    if let Some(object) = &target.fields_from {
        let columns = target
            .tags
            .iter()
            .chain(&target.fields)
            .chain([&target.time]);
        let others = columns
            .map(|column| &column.source)
            .chain([&target.measurement])
            .chain(&target.field_name);
        let taken: Vec<_> = others
            .filter_map(|source| member_name(object, source))
            .collect();
        match reading.get(object)?.plain()? {
            Value::Nested(json) => fields.push_members(json, &mut String::new(), &taken, 1)?,
            text @ Value::Text(_) => return Err(text.is_no("JSON object, number or switch")),
            value => fields.push(PLAIN_MEMBER, value, None)?,
        }
    }
    match fields.names.len() {
        0 => Err("the message gives no field".to_owned()),
        _ => Ok(fields),
    }
}

/// The field that `source` would be, if it lies in `object`.
fn member_name(object: &Source, source: &Source) -> Option<String> {
    let below = match (object, source) {
        (Source::Payload, Source::Path(path)) => path,
        (Source::Path(start), Source::Path(path)) | (Source::Item(start), Source::Item(path)) => {
            path.strip_prefix(&**start)?
        }
        _ => return None,
    };
    Some(below.join("_"))
}

struct Fields<'a> {
    out: &'a mut String,
    tags: &'a [Column],
    value_name: Option<String>,
    /// The hash of each field's name.
    names: Vec<u64>,
}

impl Fields<'_> {
    /// A number is a float unless `cast` says otherwise, because a sensor's 21 follows its 20.5.
    fn push(&mut self, name: &str, value: Value<'_>, cast: Option<Cast>) -> Result<(), String> {
        let value = match cast {
            Some(Cast::String) => value,
            _ => value.plain()?,
        };
        let cast = match (&value, cast) {
            (Value::Null, _) => return Ok(()),
            (Value::Number(_), None) => Cast::Float,
            (Value::Bool(_), None) => Cast::Boolean,
            (_, cast) => cast.unwrap_or(Cast::String),
        };
        if self.names.len() == FIELDS_MAX {
            return Err(format!("the payload has more than {FIELDS_MAX} fields"));
        }
        let name = self
            .value_name
            .as_deref()
            .filter(|_| name == PLAIN_MEMBER)
            .unwrap_or(name);
        let mut name = Cow::Borrowed(name);
        // InfluxDB would drop this field or the earlier one of its name, or a query would take it for the tag
        while name == "time"
            || self.tags.iter().any(|tag| tag.name == name)
            || self.names.contains(&xxh3_64(name.as_bytes()))
        {
            if name.len() > KEY_BYTES_MAX {
                return Err("the payload repeats a name too often".to_owned());
            }
            name = format!("payload_{name}").into();
        }
        push_field_key(&name, self.names.is_empty(), self.out)?;
        self.names.push(xxh3_64(name.as_bytes()));
        let _ = match cast {
            Cast::Float => self.out.write_str(value.number()?.trim_start_matches('+')),
            Cast::Integer => write!(self.out, "{}i", value.integer()?),
            Cast::Boolean => write!(self.out, "{}", value.boolean()?),
            Cast::String | Cast::Epoch(_) => {
                push_string(&value.text()?, self.out);
                Ok(())
            }
        };
        Ok(())
    }

    /// Joins nested names with `_`. `taken` are the members that other keys use.
    fn push_members(
        &mut self,
        json: &str,
        name: &mut String,
        taken: &[String],
        depth: usize,
    ) -> Result<(), String> {
        let start = name.len();
        for (own, json) in Members::read(json)?.0 {
            name.truncate(start);
            name.push_str(&own);
            if depth > DEPTH_MAX || name.len() > KEY_BYTES_MAX {
                return Err(
                    "the payload is nested too deeply, or a name in it is too long".to_owned(),
                );
            }
            match Value::of_json(json.get())? {
                _ if taken.contains(name) => {}
                Value::Nested(json) => {
                    name.push('_');
                    self.push_members(json, name, taken, depth + 1)?;
                }
                value => self.push(name, value, None)?,
            }
        }
        Ok(())
    }
}
