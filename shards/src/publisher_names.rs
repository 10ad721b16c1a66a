// SPDX-License-Identifier: Apache-2.0
//! The user properties in which the broker names a message's publisher, and the topics that get them.

use corqtt_codec::{FilterSet, TopicName, namespace, replace_user_properties};
use corqtt_port::auth::{LoginKey, Owner, Proof};

const CLIENT_ID_PROPERTY: &str = "corqtt-client-id";
const USERNAME_PROPERTY: &str = "corqtt-username";
const AUTH_SOURCE_PROPERTY: &str = "corqtt-auth-source";

/// Who has published a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PublisherNames<'a> {
    /// Without a tenant's namespace.
    pub(crate) client_id: &'a str,
    /// `None` unless the login has proved it.
    pub(crate) username: Option<&'a str>,
    /// The source of that user, unless it is the default one.
    pub(crate) auth_source: Option<&'a str>,
}

impl<'a> PublisherNames<'a> {
    /// The HTTP API. No client can have an id with this prefix, and no bridge a name with `$`.
    pub(crate) const API: Self = Self {
        client_id: "$bridge:$api",
        username: None,
        auth_source: None,
    };

    #[inline]
    pub(crate) fn of(client_id: &'a str, owner: Owner<'a>) -> Self {
        // the white list admits a client without looking at its password
        let is_proved = owner.login.is_some_and(|login| {
            login.key == LoginKey::Username
                && matches!(
                    login.proof,
                    Proof::Password | Proof::Certificate | Proof::Token
                )
        });
        let (auth_source, username) = namespace::split_user(owner.username.filter(|_| is_proved));
        // a token's claim can be longer than any MQTT string
        let username = username.filter(|name| (1..=usize::from(u16::MAX)).contains(&name.len()));
        Self {
            client_id: namespace::split_id(client_id).1,
            username,
            auth_source: username.and(auth_source),
        }
    }

    /// A message's forwarded `properties`, with these names in place of any that its publisher has sent.
    #[inline]
    pub(crate) fn stamp(self, properties: &[u8]) -> Vec<u8> {
        let pairs = [
            (CLIENT_ID_PROPERTY, Some(self.client_id)),
            (USERNAME_PROPERTY, self.username),
            (AUTH_SOURCE_PROPERTY, self.auth_source),
        ];
        // departs from [MQTT5-3.3.2-17], for the topics that the operator lists
        replace_user_properties(properties, pairs)
    }
}

/// The filters of `mqtt.publisher-names`. Each selects its topics in all tenants, unless it begins with `$tenants/`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamedTopics {
    selectors: Vec<Selector>,
    in_all_tenants: FilterSet,
    qualified: FilterSet,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Selector {
    filter: String,
    is_qualified: bool,
}

impl NamedTopics {
    /// `filters` are valid, and not shared.
    #[must_use]
    pub fn new(filters: &[String]) -> Self {
        let selector = |written: &String| {
            let qualified = namespace::qualify_across(written);
            Selector {
                is_qualified: qualified.is_some(),
                filter: qualified.unwrap_or_else(|| written.clone()),
            }
        };
        let selectors = Vec::from_iter(filters.iter().map(selector));
        let [in_all_tenants, qualified] = [false, true].map(|is_qualified| {
            let own = (selectors.iter()).filter(|each| each.is_qualified == is_qualified);
            FilterSet::new(own.map(|each| &each.filter))
        });
        Self {
            selectors,
            in_all_tenants,
            qualified,
        }
    }

    #[inline]
    pub(crate) const fn is_empty(&self) -> bool {
        self.selectors.is_empty()
    }

    /// `topic` is qualified.
    #[inline]
    pub(crate) fn selects(&self, topic: &str) -> bool {
        let (_, written) = namespace::split_topic(topic);
        self.in_all_tenants.matches(TopicName::trusted(written))
            || self.qualified.matches(TopicName::trusted(topic))
    }

    /// The filters that apply to the clients of a namespace, or to those without one, as they would write them.
    pub(crate) fn filters_in(&self, own: Option<&str>) -> Vec<String> {
        let in_namespace = |each: &Selector| {
            if !each.is_qualified {
                return Some(each.filter.clone());
            }
            let (wanted, rest) = namespace::split_topic(&each.filter);
            let (wanted, own) = (wanted.map(namespace::tenant), namespace::tenant(own?));
            match wanted {
                None => Some("#".to_owned()),
                Some(name) => (name == own || name == "+").then(|| rest.to_owned()),
            }
        };
        self.selectors.iter().filter_map(in_namespace).collect()
    }
}

#[cfg(test)]
mod tests {
    use corqtt_codec::TopicFilter;

    use super::*;

    #[test]
    fn a_filter_selects_what_it_matches_in_every_tenant() {
        let topics = ["a", "a/", "a/b", "ab", "a/b/c", "/", "/a", "$a", "$a/b"];
        for filter in ["#", "+", "/#", "a", "a/#", "a/+", "+/b", "a/+/#", "$a/#"] {
            let anywhere = NamedTopics::new(&[filter.to_owned()]);
            let in_acme = NamedTopics::new(&[format!("$tenants/acme/{filter}")]);
            for topic in topics {
                let is_match = TopicFilter::trusted(filter).matches(TopicName::trusted(topic));
                let of = |tenant| namespace::qualify(&namespace::of(tenant, 1), topic);
                let found = [topic, &of("acme"), &of("bolt")]
                    .map(|topic| (anywhere.selects(topic), in_acme.selects(topic)));
                let expected = [(is_match, false), (is_match, is_match), (is_match, false)];
                assert_eq!(found, expected, "{filter} {topic}");
            }
        }
    }
}
