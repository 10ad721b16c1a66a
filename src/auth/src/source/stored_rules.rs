// SPDX-License-Identifier: Apache-2.0
//! Reads the rules that a server or a token holds. No rule is skipped: the one that cannot be read may be a deny.

use std::fmt;
use std::sync::Arc;

use corqtt_topics::acl::{Matching, Permission, Rule, Rules};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;

use super::no_rules;

/// A filter and an access.
pub(super) type StoredRule = (String, i64);

/// The filter of a rule whose own is missing or not UTF-8. It is no topic filter, so [`Rules::new`] fails closed.
const UNREADABLE_FILTER: &str = "";
pub(super) const DENY: i64 = Permission::Deny as i64;

/// Reads a filter and a decimal access; `None` is NULL. An access that is no integer denies.
pub(super) fn of_bytes(filter: Option<&[u8]>, access: Option<&[u8]>) -> StoredRule {
    let [filter, access] = [filter, access].map(|bytes| str::from_utf8(bytes?).ok());
    let access = access.and_then(|text| text.trim().parse().ok());
    (
        filter.unwrap_or(UNREADABLE_FILTER).to_owned(),
        access.unwrap_or(DENY),
    )
}

pub(super) fn compile(stored: &[StoredRule], matching: Matching) -> Arc<Rules> {
    let rule = |(filter, access): &StoredRule| Rule::new(filter, Permission::from_number(*access));
    Arc::new(Rules::new(stored.iter().map(rule), matching))
}

/// A JSON value whose top-level object keeps members with the same name. [`Value`] keeps only the last of them.
#[derive(serde::Deserialize)]
#[serde(untagged)]
pub(super) enum Json {
    Object(Members<Value>),
    Other(Value),
}

impl Json {
    /// Reads an object from filter to integer, in which `null` denies its filter. Any other shape denies everything.
    pub(super) fn rules(&self, matching: Matching) -> Arc<Rules> {
        self.readable_rules(matching).unwrap_or_else(no_rules)
    }

    /// As [`Self::rules`], but `None` for another shape.
    pub(super) fn readable_rules(&self, matching: Matching) -> Option<Arc<Rules>> {
        let Self::Object(Members(members)) = self else {
            return None;
        };
        let rule = |(filter, access): &(String, Value)| match access {
            Value::Null => Some((filter.clone(), DENY)),
            _ => Some((filter.clone(), access.as_i64()?)),
        };
        let stored: Option<Vec<_>> = members.iter().map(rule).collect();
        Some(compile(&stored?, matching))
    }
}

/// All members of a JSON object, in the order of the text.
pub(super) struct Members<T>(pub(super) Vec<(String, T)>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Members<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Members<T> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
