// SPDX-License-Identifier: Apache-2.0
//! Finds and reads the claims of a verified token.

use std::collections::HashMap;
use std::sync::Arc;

use corqtt_topics::acl::{Matching, Rules};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::source::stored_rules::Json;

/// The members of a JSON object. Their values stay text, since most are never read, and rules may repeat a filter.
#[derive(serde::Deserialize)]
pub(super) struct Claims(HashMap<String, Box<RawValue>>);

/// A claim is there, but does not have the form that its use needs.
pub(super) struct Unreadable;

impl Claims {
    /// The claim of exactly this name, or else the member at this path into objects. A member's own name may have dots, and
    /// the longest name goes first. `None` if there is no such claim, or it is `null`.
    pub(super) fn read<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Unreadable> {
        if let Some(claim) = self.0.get(path) {
            return parse(claim.get());
        }
        for (dot, _) in path.rmatch_indices('.') {
            if let Some(parent) = self.0.get(&path[..dot])
                && let Some(members) = parse::<Self>(parent.get())?
                && let Some(found) = members.read(&path[dot + 1..])?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// An object from filter to access, or such an object as JSON in a string.
    pub(super) fn rules(
        &self,
        path: &str,
        matching: Matching,
    ) -> Result<Option<Arc<Rules>>, Unreadable> {
        let rules = match self.read::<Json>(path)? {
            Some(Json::Other(Value::String(text))) => parse::<Json>(&text)?,
            other => other,
        };
        let compile = |rules: Json| rules.readable_rules(matching).ok_or(Unreadable);
        rules.map(compile).transpose()
    }

    /// A list of texts, or one text.
    pub(super) fn texts(&self, path: &str) -> Result<Vec<String>, Unreadable> {
        Ok(match self.read::<Value>(path)? {
            None => Vec::new(),
            Some(Value::String(name)) => vec![name],
            Some(list) => serde_json::from_value(list).map_err(|_| Unreadable)?,
        })
    }
}

/// A role, group or organization in a claim.
pub(super) struct Named<'a> {
    pub(super) name: &'a str,
    /// What the provider says about it, if the claim is an object.
    pub(super) details: Option<&'a Map<String, Value>>,
}

/// Reads a text, an object from name to details, or a list of these. Details must be objects, so that `{"admin": false}` gives
/// no role.
pub(super) fn named(claim: &Value) -> Result<Vec<Named<'_>>, Unreadable> {
    let items = match claim {
        Value::Array(items) => items.as_slice(),
        only => std::slice::from_ref(only),
    };
    let mut found = Vec::new();
    for item in items {
        match item {
            Value::String(name) => found.push(Named {
                name,
                details: None,
            }),
            Value::Object(members) => {
                for (name, details) in members {
                    let details = Some(details.as_object().ok_or(Unreadable)?);
                    found.push(Named { name, details });
                }
            }
            _ => return Err(Unreadable),
        }
    }
    Ok(found)
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<Option<T>, Unreadable> {
    serde_json::from_str(json).map_err(|_| Unreadable)
}
