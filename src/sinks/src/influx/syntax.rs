// SPDX-License-Identifier: Apache-2.0
//! The parts of a line, escaped so that no text changes its meaning.

use std::collections::HashSet;
use std::ops::Range;

use corqtt_settings::sinks::{ITEM_TAG, InfluxTarget};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::reading::Reading;
use crate::shown;
use crate::value::Value;

/// A hash of the series, time and name of each field of a message so far.
#[derive(Default)]
pub(super) struct Places(HashSet<u64>);

impl Places {
    /// Tags the point at the end of `out` with its `index`, if it would overwrite a field of an earlier one. `series` is its
    /// measurement and tags, and `names` are the hashes of its fields' names.
    pub(super) fn keep_apart(
        &mut self,
        index: usize,
        (series, time_ns): (Range<usize>, i64),
        names: &[u64],
        out: &mut String,
    ) {
        let point = xxh3_64_with_seed(&out.as_bytes()[series.clone()], time_ns.cast_unsigned());
        let places = names.iter().map(|name| point.wrapping_add(*name));
        match places.clone().any(|place| self.0.contains(&place)) {
            true => out.insert_str(series.end, &format!(",{ITEM_TAG}={index}")),
            false => self.0.extend(places),
        }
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

pub(super) fn push_field_key(name: &str, is_first: bool, out: &mut String) -> Result<(), String> {
    out.push(if is_first { ' ' } else { ',' });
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
