// SPDX-License-Identifier: Apache-2.0
//! Compares the topic levels that a sink reads, such as `topic.2`, with those that its filters admit.

use corqtt_codec::namespace::ALL_TENANTS;
use serde_json::Value as Json;

use super::{Quoted, Selector, items, text, without_group};
use crate::sinks::{Column, Source};

const COUNTING: &str = "the first level is topic.1, and the last is topic.-1";

pub(super) fn check(sink: &Json, selector: &mut Selector) {
    let filters = Vec::from_iter(items(&sink["topics"]).map(|filter| as_published(text(filter))));
    let is_impossible = |source: &Source, values: &[&str]| {
        !filters.is_empty() && !filters.iter().any(|filter| admits(filter, source, values))
    };
    let present = items(&sink["only"]["has"]).map(|source| (text(source), None));
    let equal = entries(&sink["only"]["equals"]).map(|(source, values)| (source, Some(values)));
    for (name, values) in present.chain(equal) {
        let values = Vec::from_iter(values.into_iter().flat_map(|values| values.split('\n')));
        let what = match Source::read(name) {
            Ok(source) if is_impossible(&source, &[]) => name.to_owned(),
            Ok(source) if is_impossible(&source, &values) => {
                format!("{} as {name}", Quoted(&values.join(" or ")))
            }
            _ => continue,
        };
        selector.add_fault(&format!(
            "skips every message: only asks for {what}, which no topic of its filters has; correct one of them; {COUNTING}"
        ));
    }
    for list in ["columns", "tags", "fields"] {
        for (name, source) in entries(&sink[list]) {
            if Column::read(name, source).is_ok_and(|column| is_impossible(&column.source, &[])) {
                let text = format!(
                    "never has a value for {list}.{name}: no topic of its filters has {source}; correct one of them; {COUNTING}"
                );
                selector.add(text, false);
            }
        }
    }
}

/// A sink reads the topic as its client wrote it, without `$tenants/NAME/`.
fn as_published(filter: &str) -> &str {
    let filter = without_group(filter);
    match filter.strip_prefix(ALL_TENANTS) {
        Some(below) => below.split_once('/').map_or("#", |(_, rest)| rest),
        None => filter,
    }
}

/// Whether a topic that matches `filter` can give `source` one of `values`, or any value if there are none.
fn admits(filter: &str, source: &Source, values: &[&str]) -> bool {
    let is_open = filter.ends_with('#');
    let level = match *source {
        Source::Level(index) => filter.split('/').nth(index),
        Source::LevelFromEnd(index) if !is_open => filter.rsplit('/').nth(index),
        _ => return true,
    };
    match level {
        None => is_open,
        Some("+" | "#") => true,
        Some(level) => values.is_empty() || values.contains(&level),
    }
}

fn entries(map: &Json) -> impl Iterator<Item = (&str, &str)> {
    let pairs = map.as_object().into_iter().flatten();
    pairs.map(|(key, value)| (key.as_str(), text(value)))
}
