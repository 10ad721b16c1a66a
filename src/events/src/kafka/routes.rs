// SPDX-License-Identifier: Apache-2.0
//! Routes: which Kafka topic a publish goes to, and with which key and value.

use corqtt_codec::{FilterSet, TopicName};
use corqtt_port::bridge::Entry;

/// The routes of the file, and the topic of everything that takes none.
#[derive(Debug)]
pub(super) struct Routes {
    pub(super) default_topic: String,
    /// The other Kafka topics that routes lead to, each once. Each has a lane, in this order.
    pub(super) other_topics: Vec<String>,
    routes: Vec<Route>,
    filters: FilterSet,
}

#[derive(Debug)]
pub(super) struct Route {
    /// A valid MQTT filter.
    pub(super) filter: String,
    pub(super) topic: String,
    /// `None`: comqtt's key.
    pub(super) key: Option<KeyTemplate>,
    pub(super) value: Value,
}

/// The form of a record's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Json,
    /// The payload alone, and headers.
    Raw,
}

impl Routes {
    pub(super) fn new(default_topic: String, routes: Vec<Route>) -> Self {
        let mut other_topics = Vec::from_iter(routes.iter().map(|route| route.topic.clone()));
        other_topics.retain(|name| *name != default_topic);
        other_topics.sort_unstable();
        other_topics.dedup();
        Self {
            default_topic,
            other_topics,
            filters: FilterSet::new(routes.iter().map(|route| &route.filter)),
            routes,
        }
    }

    /// The first route that matches a valid MQTT topic name.
    #[inline]
    pub(super) fn find(&self, topic: &str) -> Option<&Route> {
        self.routes
            .get(self.filters.first_match(TopicName::trusted(topic))?)
    }
}

/// A route's `key`: text with placeholders.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyTemplate(String);

impl KeyTemplate {
    /// `None` if a `%` begins no known placeholder.
    pub(super) fn parse(text: &str) -> Option<Self> {
        expand(text, [""; 4]).map(|_| Self(text.to_owned()))
    }

    /// The key of a publish of `entry` to `topic`.
    pub(super) fn fill(&self, entry: &Entry<'_>, topic: &str, tenant: &str) -> String {
        expand(&self.0, [entry.client_id, entry.username, topic, tenant]).expect("it was parsed")
    }
}

fn expand(mut text: &str, [client_id, username, topic, tenant]: [&str; 4]) -> Option<String> {
    let bytes = text.len() + client_id.len() + username.len() + topic.len() + tenant.len();
    let mut key = String::with_capacity(bytes);
    while let Some((before, rest)) = text.split_once('%') {
        let (letter, rest) = rest.split_at_checked(1)?;
        key.push_str(before);
        key.push_str(match letter {
            "c" => client_id,
            "u" => username,
            "t" => topic,
            "n" => tenant,
            "%" => "%",
            _ => return None,
        });
        text = rest;
    }
    Some(key + text)
}
