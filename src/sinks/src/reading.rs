// SPDX-License-Identifier: Apache-2.0
//! Takes the values of columns from one message.

use corqtt_settings::sinks::{Cast, Column, Source};
use corqtt_shards::sinks::Stamped;
use jiff::Timestamp;

use crate::json::{self, Members};
use crate::value::{Value, trimmed, utf8};

/// The member that a plain payload stands for.
pub(crate) const PLAIN_MEMBER: &str = "value";

pub(crate) struct Reading<'a> {
    stamp: Stamped<'a>,
    payload: &'a [u8],
    /// The payload's, once a path has needed them.
    members: Option<Members<'a>>,
}

impl<'a> Reading<'a> {
    pub(crate) const fn new(stamp: Stamped<'a>, payload: &'a [u8]) -> Self {
        Self {
            stamp,
            payload,
            members: None,
        }
    }

    /// What the message lacks is [`Value::Null`].
    pub(crate) fn value(&mut self, column: &Column) -> Result<Value<'a>, String> {
        let Stamped { at_ns, topic, .. } = self.stamp;
        let text =
            |text: Option<&'a str>| text.map_or(Value::Null, |text| Value::Text(text.into()));
        let is_text = |payload| utf8(payload).is_ok() && !payload.contains(&0);
        let value = match &column.source {
            Source::Arrived => {
                let time = Timestamp::from_nanosecond(at_ns.into());
                return Ok(time.map_or(Value::Null, Value::Time));
            }
            Source::Topic => text(Some(topic)),
            Source::Level(index) => text(topic.split(['/']).nth(*index)),
            Source::Path(path) => self.at(path)?,
            Source::Property(name) => text(self.stamp.user_property(name)),
            Source::Publisher => text(Some(self.stamp.publisher).filter(|id| !id.is_empty())),
            Source::Tenant => text(self.stamp.tenant),
            Source::PayloadIfText if !is_text(self.payload) => Value::Null,
            Source::PayloadIfBinary if is_text(self.payload) => Value::Null,
            Source::Payload | Source::PayloadIfText | Source::PayloadIfBinary => {
                Value::Payload(self.payload)
            }
        };
        match column.cast {
            Some(Cast::Epoch(unit_ns)) if value != Value::Null => {
                value.plain()?.epoch(unit_ns).map(Value::Time)
            }
            _ => Ok(value),
        }
    }

    fn at(&mut self, path: &[String]) -> Result<Value<'a>, String> {
        let members = match &self.members {
            Some(members) => members,
            None => {
                let text = trimmed(self.payload)?;
                if !json::is_nested(text) {
                    let value = Value::Payload(self.payload).plain()?;
                    return match value {
                        Value::Number(_) | Value::Bool(_) if path == [PLAIN_MEMBER] => Ok(value),
                        _ => Err(value.is_no("JSON object")),
                    };
                }
                self.members.insert(Members::read(text)?)
            }
        };
        let mut names = path.iter();
        let mut found = names.next().and_then(|name| members.get(name));
        for name in names {
            found = match found.filter(|json| json::is_nested(json)) {
                Some(json) => Members::read(json)?.get(name),
                None => None,
            };
        }
        found.map_or(Ok(Value::Null), Value::of_json)
    }
}
