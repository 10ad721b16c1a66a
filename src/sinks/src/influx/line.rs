// SPDX-License-Identifier: Apache-2.0
//! A message as a point in the line protocol.

use std::fmt::Write;

use corqtt_settings::sinks::{Cast, Column, InfluxTarget, Source};
use corqtt_shards::sinks::Stamped;
use jiff::tz::TimeZone;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::json::Members;
use crate::reading::{PLAIN_MEMBER, Reading};
use crate::shown;
use crate::value::Value;

/// Bounds on what one payload can make of itself. Each field repeats the names of the objects around it.
const DEPTH_MAX: usize = 16;
const FIELDS_MAX: usize = 1024;
const KEY_BYTES_MAX: usize = 1024;

/// Appends the point to `out`, and returns a hash of the names and types of its fields. After an error, `out` ends with a
/// part of the line.
pub(crate) fn push_point(
    target: &InfluxTarget,
    zone: &TimeZone,
    (stamp, payload): (Stamped<'_>, &[u8]),
    out: &mut String,
) -> Result<u64, String> {
    let mut reading = Reading::new(stamp, payload);
    let about = |what: &str, column: &Column, why| format!("{what} {}: {why}", column.name);
    push_key(&target.measurement, &[',', ' '], out)?;
    for tag in &target.tags {
        let text = reading.value(tag).and_then(Value::text);
        let pushed = text.and_then(|text| push_tag(&tag.name, &text, out));
        pushed.map_err(|why| about("tag", tag, why))?;
    }
    let mut fields = Fields {
        out,
        count: 0,
        shape: 0,
    };
    for field in &target.fields {
        let pushed = reading
            .value(field)
            .and_then(|value| fields.push(&field.name, value, field.cast));
        pushed.map_err(|why| about("field", field, why))?;
    }
    if target.fields.is_empty() {
        let others = target.tags.iter().chain([&target.time]);
        let taken: Vec<_> = others
            .filter_map(|of| match &of.source {
                Source::Path(path) => Some(path.join("_")),
                _ => None,
            })
            .collect();
        match Value::Payload(payload).plain()? {
            Value::Nested(json) => fields.push_members(json, &mut String::new(), &taken, 1)?,
            text @ Value::Text(_) => return Err(text.is_no("JSON object, number or switch")),
            value => fields.push(PLAIN_MEMBER, value, None)?,
        }
    }
    let Fields { count, shape, .. } = fields;
    if count == 0 {
        return Err("the message gives no field".to_owned());
    }
    let time_ns = reading
        .value(&target.time)
        .and_then(|value| match value.plain()? {
            Value::Null => Err("the message has none".to_owned()),
            value => i64::try_from(value.time(zone)?.as_nanosecond())
                .map_err(|_| value.is_no("time between the years 1678 and 2261")),
        });
    let _ = writeln!(out, " {}", time_ns.map_err(|why| format!("time: {why}"))?);
    Ok(shape)
}

/// The protocol has no empty tag.
fn push_tag(name: &str, text: &str, out: &mut String) -> Result<(), String> {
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
        self.out.push(if self.count == 1 { ' ' } else { ',' });
        // the server would take a quote in a field's key for the start of a string
        push_key(name, &[',', '=', ' ', '"'], self.out)?;
        let (kind, _) = match cast {
            Cast::Float => (
                0,
                write!(self.out, "={}", value.number()?.trim_start_matches('+')),
            ),
            Cast::Integer => (1, write!(self.out, "={}i", value.integer()?)),
            Cast::Boolean => (2, write!(self.out, "={}", value.boolean()?)),
            Cast::String | Cast::Epoch(_) => {
                self.out.push_str("=\"");
                push_escaped(&value.text()?, &['"', '\\'], self.out);
                (3, self.out.write_char('"'))
            }
        };
        self.shape = self
            .shape
            .wrapping_add(xxh3_64_with_seed(name.as_bytes(), kind));
        Ok(())
    }

    /// Joins nested names with `_`. `taken` are the members that are tags or the time.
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
                // InfluxDB would drop this field
                value if name == "time" => self.push("payload_time", value, None)?,
                value => self.push(name, value, None)?,
            }
        }
        Ok(())
    }
}
