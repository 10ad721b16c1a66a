// SPDX-License-Identifier: Apache-2.0
//! One direction of a bridge's topic rule.

use corqtt_codec::namespace::ALL_TENANTS;
use corqtt_codec::{QoS, SHARE_PREFIX, TopicFilter, TopicName};

/// Leaves room for a client id and a prefix within the store's longest key.
const FILTER_BYTES_MAX: usize = 32 << 10;

/// Takes the messages of a filter at one broker, and exchanges the start of their topics for the other.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    source: String,
    target: String,
    strip: String,
    add: String,
    qos: QoS,
}

impl Rule {
    pub(crate) fn new(filter: &str, strip: &str, add: &str, qos: QoS) -> Result<Self, String> {
        if let Some(prefix) = [strip, add]
            .iter()
            .find(|prefix| prefix.contains(['+', '#']))
        {
            return Err(format!(
                "the prefix {prefix:?} has a wildcard; move that part into filter"
            ));
        }
        let (source, target) = (format!("{strip}{filter}"), format!("{add}{filter}"));
        for whole in [&source, &target] {
            if whole.is_empty() {
                return Err(
                    "a rule needs a filter, or both prefixes; write \"#\" in quotes".to_owned(),
                );
            }
            if whole.len() > FILTER_BYTES_MAX {
                return Err("the filter is longer than 32 KiB".to_owned());
            }
            if TopicFilter::parse(whole).is_err() {
                return Err(format!(
                    "{whole:?} is no topic filter; + and # take a whole level, # is the last, and no slash is added to a prefix"
                ));
            }
        }
        Ok(Self {
            source,
            target,
            strip: without_group(strip),
            add: without_group(add),
            qos,
        })
    }

    /// A local prefix among a tenant's topics.
    pub(crate) fn in_tenant(tenant: &str, prefix: &str) -> String {
        let rest = without_group(prefix);
        format!(
            "{}{ALL_TENANTS}{tenant}/{rest}",
            &prefix[..prefix.len() - rest.len()]
        )
    }

    /// What the bridge subscribes to.
    #[inline]
    pub fn source(&self) -> TopicFilter<'_> {
        TopicFilter::trusted(&self.source)
    }

    /// What the forwarded topics match.
    pub fn target(&self) -> TopicFilter<'_> {
        TopicFilter::trusted(&self.target)
    }

    pub const fn qos(&self) -> QoS {
        self.qos
    }

    /// The two parts of a topic's name at the other broker. As in mosquitto, the first matching rule with a prefix decides.
    #[inline]
    pub fn map<'a>(rules: &'a [Self], topic: TopicName<'a>) -> Option<[&'a str; 2]> {
        let (name, mut unchanged) = (topic.as_str(), None);
        for rule in rules.iter().filter(|rule| rule.source().matches(topic)) {
            if !rule.strip.is_empty() || !rule.add.is_empty() {
                return Some([&rule.add, name.strip_prefix(&rule.strip).unwrap_or(name)]);
            }
            unchanged = Some(["", name]);
        }
        unchanged
    }

    /// The topic that this rule would forward as `topic`.
    pub fn unmap(&self, topic: TopicName<'_>) -> Option<String> {
        let rest = topic.as_str().strip_prefix(&self.add)?;
        let original = [&self.strip, rest].concat();
        self.source()
            .matches(TopicName::trusted(&original))
            .then_some(original)
    }
}

/// Topics do not have the `$share/GROUP/` of their subscription.
fn without_group(prefix: &str) -> String {
    let shared = prefix
        .strip_prefix(SHARE_PREFIX)
        .and_then(|rest| rest.split_once('/'));
    shared.map_or(prefix, |(_, rest)| rest).to_owned()
}
