// SPDX-License-Identifier: Apache-2.0
//! A message as points in the line protocol.

use std::collections::HashSet;
use std::fmt::Write;

use corqtt_settings::sinks::{Cast, ITEM_TAG, InfluxTarget, Selection, Source};
use corqtt_shards::sinks::Stamped;
use jiff::tz::TimeZone;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::passed_on::push_lines;
use crate::json::Members;
use crate::reading::{PLAIN_MEMBER, Reading, select};
use crate::shown;
use crate::value::Value;

/// Bounds on what one payload can make of itself. Each field repeats the names of the objects around it.
const DEPTH_MAX: usize = 16;
const FIELDS_MAX: usize = 1024;
const KEY_BYTES_MAX: usize = 1024;

/// Writes the points of one message.
pub(crate) struct Points<'a> {
    target: &'a InfluxTarget,
    zone: &'a TimeZone,
    /// A hash of the names and types of their fields.
    pub(super) shape: u64,
    /// A hash of the series and time of each item so far.
    places: HashSet<u64>,
}

impl<'a> Points<'a> {
    pub(crate) fn new(target: &'a InfluxTarget, zone: &'a TimeZone) -> Self {
        Self {
            target,
            zone,
            shape: 0,
            places: HashSet::new(),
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
        self.shape = self.shape.wrapping_add(push_fields(target, reading, out)?);
        let time_ns = reading
            .value(&target.time)
            .and_then(|value| match value.plain()? {
                Value::Null => Err("the message has none".to_owned()),
                value => i64::try_from(value.time(self.zone)?.as_nanosecond())
                    .map_err(|_| value.is_no("time between the years 1678 and 2261")),
            });
        let time_ns = time_ns.map_err(|why| format!("time: {why}"))?;
        if let Some(index) = reading.item_index()
            && !self.places.insert(xxh3_64_with_seed(
                &out.as_bytes()[start..series_end],
                time_ns as u64,
            ))
        {
            out.insert_str(series_end, &format!(",{ITEM_TAG}={index}"));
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

pub(super) fn push_measurement(name: &str, out: &mut String) -> Result<(), String> {
    match name.starts_with('#') {
        true => Err("a name that begins with # would make the line a comment".to_owned()),
        false => push_key(name, &[',', ' '], out),
    }
}

pub(super) fn push_tags(
    target: &InfluxTarget,
    reading: &mut Reading<'_>,
    out: &mut String,
) -> Result<(), String> {
    target.tags.iter().try_for_each(|tag| {
        let text = reading.value(tag).and_then(Value::text);
        let pushed = text.and_then(|text| push_tag(&tag.name, &text, out));
        pushed.map_err(|why| format!("tag {}: {why}", tag.name))
    })
}

/// Returns a hash of the fields' names and types.
fn push_fields(
    target: &InfluxTarget,
    reading: &mut Reading<'_>,
    out: &mut String,
) -> Result<u64, String> {
    let value_name = target
        .field_name
        .as_ref()
        .map(|source| name(reading, source));
    let mut fields = Fields {
        out,
        value_name: value_name
            .transpose()
            .map_err(|why| format!("field-name: {why}"))?,
        count: 0,
        shape: 0,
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
            .map(|of| &of.source)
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
    match fields.count {
        0 => Err("the message gives no field".to_owned()),
        _ => Ok(fields.shape),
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

pub(super) fn push_field_key(name: &str, is_first: bool, out: &mut String) -> Result<(), String> {
    out.push(if is_first { ' ' } else { ',' });
    // InfluxDB would drop this field
    let name = if name == "time" { "payload_time" } else { name };
    // the server would take a quote in a field's key for the start of a string
    push_key(name, &[',', '=', ' ', '"'], out)?;
    out.push('=');
    Ok(())
}

pub(super) fn push_string(text: &str, out: &mut String) {
    out.push('"');
    push_escaped(text, &['"', '\\'], out);
    out.push('"');
}

/// The protocol has no empty tag.
pub(super) fn push_tag(name: &str, text: &str, out: &mut String) -> Result<(), String> {
    if !text.is_empty() {
        out.push(',');
        push_key(name, &[',', '=', ' '], out)?;
        out.push('=');
        push_key(text, &[',', '=', ' '], out)?;
    }
    Ok(())
}

/// The protocol cannot escape a backslash in a key, so one before a delimiter would change the line's meaning.
fn push_key(key: &str, delimiters: &[char], out: &mut String) -> Result<(), String> {
    let is_open = |(at, _): (usize, &str)| {
        let next = key[at + 1..].chars().next();
        next.is_none_or(|next| delimiters.contains(&next))
    };
    if key.is_empty() || key.contains('\0') || key.match_indices('\\').any(is_open) {
        return Err(format!(
            "the line protocol cannot write {:?}",
            shown(key, 40)
        ));
    }
    push_escaped(key, delimiters, out);
    Ok(())
}

fn push_escaped(text: &str, special: &[char], out: &mut String) {
    for character in text.chars() {
        match character {
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' if special.contains(&' ') => out.push_str("\\t"),
            _ if special.contains(&character) => out.extend(['\\', character]),
            _ => out.push(character),
        }
    }
}

struct Fields<'a> {
    out: &'a mut String,
    value_name: Option<String>,
    count: usize,
    shape: u64,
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
        self.count += 1;
        if self.count > FIELDS_MAX {
            return Err(format!("the payload has more than {FIELDS_MAX} fields"));
        }
        let name = self
            .value_name
            .as_deref()
            .filter(|_| name == PLAIN_MEMBER)
            .unwrap_or(name);
        push_field_key(name, self.count == 1, self.out)?;
        let (kind, _) = match cast {
            Cast::Float => (
                0,
                self.out.write_str(value.number()?.trim_start_matches('+')),
            ),
            Cast::Integer => (1, write!(self.out, "{}i", value.integer()?)),
            Cast::Boolean => (2, write!(self.out, "{}", value.boolean()?)),
            Cast::String | Cast::Epoch(_) => {
                push_string(&value.text()?, self.out);
                (3, Ok(()))
            }
        };
        self.shape = self
            .shape
            .wrapping_add(xxh3_64_with_seed(name.as_bytes(), kind));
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
