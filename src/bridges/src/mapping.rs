// SPDX-License-Identifier: Apache-2.0
//! Turns a PUBLISH from one broker into the message for the other: its topic, and the brokers that it has passed.

use bytes::Bytes;
use corqtt_codec::{Message, PropertiesBuf, Publish, PublishProperties};
use corqtt_settings::bridges::Rule;
use corqtt_shards::VIA_PROPERTY;

use super::status::Skip;

/// One direction of a bridge.
pub(super) struct Mapping {
    rules: Vec<Rule>,
    /// The name of the broker that the messages come from, if it has one.
    source: Option<String>,
    /// `source` as an encoded user property.
    via: PropertiesBuf,
}

impl Mapping {
    pub(super) const fn new(rules: Vec<Rule>) -> Self {
        Self {
            rules,
            source: None,
            via: PropertiesBuf::new(),
        }
    }

    pub(super) fn set_source(&mut self, broker_id: Option<&str>) {
        self.via = PropertiesBuf::new();
        self.source = broker_id
            .filter(|id| self.via.user_property(VIA_PROPERTY, id).is_ok())
            .map(str::to_owned);
    }

    pub(super) fn apply(&self, publish: &Publish<'_>, now_ms: u64) -> Result<Message, Skip> {
        let topic = publish.topic.ok_or(Skip::InvalidTopic)?;
        let parts = Rule::map(&self.rules, topic).ok_or(Skip::NoRule)?;
        self.convert(publish, parts, now_ms)
    }

    /// As [`Self::apply`], with the `parts` of the topic for the other broker.
    pub(super) fn convert(
        &self,
        publish: &Publish<'_>,
        parts: [&str; 2],
        now_ms: u64,
    ) -> Result<Message, Skip> {
        let properties = publish.properties.forwarded();
        if (self.source.as_ref()).is_some_and(|source| has_passed(&properties, source)) {
            return Err(Skip::Loop);
        }
        Ok(Message {
            topic: parts.into_iter().collect(),
            qos: publish.qos,
            retain: publish.retain,
            properties: [&*properties, self.via.as_bytes()].concat().into(),
            expires_at_ms: publish
                .properties
                .message_expiry_secs
                .map(|secs| now_ms + u64::from(secs) * 1000),
            payload: Bytes::copy_from_slice(publish.payload),
        })
    }

    /// Whether a message from [`Self::apply`] had passed a broker before it came to its source.
    pub(super) fn came_through(&self, message: &Message, broker_id: &str) -> bool {
        let earlier = message.properties.strip_suffix(self.via.as_bytes());
        has_passed(earlier.unwrap_or(&message.properties), broker_id)
    }
}

/// Removes the mark that a message has passed this broker, so that it may return there.
pub(super) fn unmark(message: &mut Message, broker_id: &str) {
    /// The property's id, and the lengths of its two strings.
    const FRAMING_BYTES: usize = 5;
    let all = &message.properties;
    let properties = PublishProperties::from_forwarded(all).user_properties();
    let mut pairs = properties.iter();
    if let Some((name, id)) = pairs.find(|pair| *pair == (VIA_PROPERTY, broker_id)) {
        let end = id.as_ptr().addr() + id.len() - all.as_ptr().addr();
        let start = end - id.len() - name.len() - FRAMING_BYTES;
        message.properties = [&all[..start], &all[end..]].concat().into();
    }
}

fn has_passed(properties: &[u8], broker_id: &str) -> bool {
    !properties.is_empty()
        && PublishProperties::from_forwarded(properties)
            .user_properties()
            .iter()
            .any(|pair| pair == (VIA_PROPERTY, broker_id))
}
