// SPDX-License-Identifier: Apache-2.0
//! Splits JSON into its members without converting them, so that a number keeps all its digits.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// A JSON string, which is borrowed unless it has escapes.
#[derive(Deserialize)]
pub(crate) struct Text<'a>(#[serde(borrow)] pub(crate) Cow<'a, str>);

/// The members of an object, or the items of an array under their indices.
pub(crate) struct Members<'a>(pub(crate) Vec<(Cow<'a, str>, &'a RawValue)>);

impl<'a> Members<'a> {
    pub(crate) fn read(json: &'a str) -> Result<Self, String> {
        serde_json::from_str(json).map_err(invalid)
    }

    /// Of several members with one name the last counts, as in JavaScript.
    pub(crate) fn get(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.0.iter().rfind(|(own, _)| own == name)?;
        Some(value.get())
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(crate) fn invalid(error: serde_json::Error) -> String {
    format!("the payload is not JSON: {error}")
}

/// The one JSON value in `text`, without the space around it.
pub(crate) fn whole(text: &str) -> Result<&str, String> {
    serde_json::from_str::<&RawValue>(text)
        .map(RawValue::get)
        .map_err(invalid)
}

pub(crate) fn items(array: &str) -> Result<Vec<&RawValue>, String> {
    serde_json::from_str(array).map_err(invalid)
}

/// What lies at `path` below `json`.
pub(crate) fn descend<'a>(
    mut json: Option<&'a str>,
    path: &[String],
) -> Result<Option<&'a str>, String> {
    for name in path {
        json = match json.filter(|json| is_nested(json)) {
            Some(json) => Members::read(json)?.get(name),
            None => None,
        };
    }
    Ok(json)
}

pub(crate) fn is_nested(json: &str) -> bool {
    json.starts_with(['{', '['])
}

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self(Vec::with_capacity(8)))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((Text(name), value)) = map.next_entry()? {
            self.0.push((name, value));
        }
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while let Some(value) = items.next_element()? {
            self.0.push((self.0.len().to_string().into(), value));
        }
        Ok(self)
    }
}
