// SPDX-License-Identifier: Apache-2.0
//! Finds the filters of sinks, webhooks and bridges that are valid but select nothing, and the tenants that settings name.
//!
//! It reads the document of the settings in force, so that the start, `--check` and a broker that has reloaded agree.
//! None of this stops a start: earlier releases accepted these settings.

mod levels;

use std::collections::BTreeSet;
use std::fmt;

use corqtt_codec::TopicFilter;
use corqtt_codec::namespace::{ALL_TENANTS, SHARE_PREFIX, is_name, qualify_across};
use corqtt_topics::is_system;
use serde_json::Value as Json;

use super::sources::EVERY_TENANT;

/// A bridge may have thousands of rules with the same mistake.
const FINDINGS_PER_SUBJECT_MAX: usize = 3;
const FILTER_CHARS_SHOWN_MAX: usize = 100;
const PRESENCE: &str = "$SYS/brokers/";
const STATISTICS: &str = "$SYS/broker/";
const BRIDGE_STATES: &str = "$SYS/broker/connection/+/state";

/// What a sink, a webhook, a bridge or a listener selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    pub kind: Kind,
    /// Such as `the sink archive`.
    pub subject: String,
    /// The tenants that it names, in `tenant` or in a filter. Only a running broker knows whether they exist.
    pub tenants: BTreeSet<String>,
    pub findings: Vec<Finding>,
    /// The filters for this broker's messages against which the settings say nothing, as clients would write them.
    pub subscriptions: Vec<Subscription>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Sink,
    Webhook,
    Bridge,
    Kafka,
    Listener,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    pub filter: String,
    /// A name, or [`EVERY_TENANT`].
    pub tenant: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Follows the subject, and ends with the next step.
    pub text: String,
    /// False if the setting may well be meant as it is written.
    pub is_fault: bool,
}

/// The selectors in a document of the settings in force. The Kafka bridge has a file of its own, and is not among them.
#[must_use]
pub fn selectors(settings: &Json) -> Vec<Selector> {
    let sinks = items(&settings["sinks"]).map(|sink| of_sink(sink, settings));
    let webhooks = items(&settings["events"]["webhooks"]).map(|hook| of_webhook(hook, settings));
    let bridges = items(&settings["mqtt"]["bridges"]).map(|bridge| of_bridge(bridge, settings));
    let listeners = items(&settings["mqtt"]["listeners"]).map(|listener| {
        let subject = format!("the listener at {}", text(&listener["address"]));
        Selector::new(Kind::Listener, subject, listener["tenant"].as_str())
    });
    (sinks.chain(webhooks).chain(bridges).chain(listeners)).collect()
}

fn of_list(kind: Kind, block: &Json, settings: &Json) -> Selector {
    let noun = match kind {
        Kind::Sink => "sink",
        _ => "webhook",
    };
    let (name, tenant) = (text(&block["name"]), block["tenant"].as_str());
    let mut selector = Selector::new(kind, format!("the {noun} {name}"), tenant);
    for filter in items(&block["topics"]).map(text) {
        selector.check_subscription(filter, tenant, settings);
    }
    selector
}

fn of_sink(sink: &Json, settings: &Json) -> Selector {
    let mut selector = of_list(Kind::Sink, sink, settings);
    levels::check(sink, &mut selector);
    selector
}

fn of_webhook(webhook: &Json, settings: &Json) -> Selector {
    let mut selector = of_list(Kind::Webhook, webhook, settings);
    let has_messages = items(&webhook["events"]).any(|event| event == "message.publish");
    if !has_messages && items(&webhook["topics"]).next().is_some() {
        selector.add_fault(
            "has topics, but gets no messages; add message.publish to its events, or remove topics",
        );
    }
    let has_tls = |key: &str| !text(&webhook["tls"][key]).is_empty();
    if text(&webhook["url"]).starts_with("http://")
        && (has_tls("ca-cert") || has_tls("client-cert"))
    {
        let text = "does not use its tls keys, and sends its events unencrypted; begin its url with https://, or remove tls";
        selector.add(text.to_owned(), false);
    }
    selector
}

fn of_bridge(bridge: &Json, settings: &Json) -> Selector {
    let (name, tenant) = (text(&bridge["name"]), bridge["tenant"].as_str());
    let mut selector = Selector::new(Kind::Bridge, format!("the bridge {name}"), tenant);
    for rule in items(&bridge["topics"]) {
        let behind = |prefix: &str| [text(&rule[prefix]), text(&rule["filter"])].concat();
        let (local, remote) = (behind("local-prefix"), behind("remote-prefix"));
        let local = without_group(&local);
        if rule["direction"] == "in" {
            selector.check_tenant_prefix(local, tenant);
        } else {
            selector.check_subscription(local, tenant, settings);
        }
        // only its spelling is known to be wrong at another broker
        if rule["direction"] != "out" {
            let remote = without_group(&remote);
            selector.add_unmatched(remote, misspelling(remote));
            selector.add_unlikely(remote, foreign_syntax(remote));
        }
    }
    selector
}

impl Selector {
    #[must_use]
    pub fn new(kind: Kind, subject: String, tenant: Option<&str>) -> Self {
        let named = tenant.filter(|tenant| *tenant != EVERY_TENANT);
        Self {
            kind,
            subject,
            tenants: named.map(str::to_owned).into_iter().collect(),
            findings: Vec::new(),
            subscriptions: Vec::new(),
        }
    }

    /// Checks a valid filter for this broker's messages, as far as no other setting matters.
    pub fn check_filter(&mut self, filter: &str, tenant: Option<&str>) {
        self.check_tenant_prefix(filter, tenant);
        let gets_system = matches!(self.kind, Kind::Sink | Kind::Bridge);
        let why = match is_system(filter) && !gets_system {
            true => Some("messages below $SYS are not passed on; remove that filter"),
            false => misspelling(filter),
        };
        self.add_unmatched(filter, why);
        if why.is_none() {
            self.add_unlikely(
                filter,
                foreign_prefix(filter).or_else(|| foreign_syntax(filter)),
            );
        }
    }

    fn check_subscription(&mut self, filter: &str, tenant: Option<&str>, settings: &Json) {
        self.check_filter(filter, tenant);
        if !filter.starts_with('$')
            && misspelling(filter)
                .or_else(|| foreign_syntax(filter))
                .is_none()
        {
            self.subscriptions.push(Subscription {
                filter: filter.to_owned(),
                tenant: tenant.map(str::to_owned),
            });
        }
        let levels = filter.split('/').filter(|level| *level != "#").count();
        let levels_max = settings["mqtt"]["limits"]["topic-levels"].as_u64();
        let is_of_one_tenant = tenant.is_some_and(|tenant| tenant != EVERY_TENANT);
        let is_bridge_state =
            || TopicFilter::trusted(filter).overlaps(TopicFilter::trusted(BRIDGE_STATES));
        let why = if levels_max.is_some_and(|max| max > 0 && levels as u64 > max) {
            Some("no topic has so many levels; raise mqtt.limits.topic-levels")
        } else if self.kind == Kind::Webhook {
            None
        } else if filter.starts_with(PRESENCE) && settings["events"]["topics"] != true {
            Some("the presence topics are off; set events.topics: true")
        } else if is_of_one_tenant && filter.starts_with(STATISTICS) && !is_bridge_state() {
            Some("the broker's statistics belong to no tenant; select them without tenant")
        } else {
            None
        };
        self.add_unmatched(filter, why);
    }

    fn check_tenant_prefix(&mut self, filter: &str, tenant: Option<&str>) {
        let Some(below) = filter.strip_prefix(ALL_TENANTS) else {
            if let Some((first, _)) = filter.split_once('/')
                && tenant == Some(first)
            {
                let text = format!(
                    "has the filter {}, which begins with the name of its tenant; the broker adds no such level, so remove it unless the clients write it",
                    Quoted(filter)
                );
                self.add(text, false);
            }
            return;
        };
        let why = if matches!(self.kind, Kind::Webhook | Kind::Kafka) {
            "topics are compared as their clients write them; remove $tenants/NAME/"
        } else if tenant != Some(EVERY_TENANT) {
            "only with tenant: \"*\" do topics begin with $tenants/; set that, or name the tenant in tenant and remove $tenants/NAME/"
        } else if qualify_across(filter).is_none() {
            "it names no topic of a tenant; write $tenants/NAME/#"
        } else {
            let name = below.split('/').next().filter(|name| is_name(name));
            self.tenants.extend(name.map(str::to_owned));
            return;
        };
        self.add_unmatched(filter, Some(why));
    }

    fn add_unmatched(&mut self, filter: &str, why: Option<&str>) {
        if let Some(why) = why {
            let filter = Quoted(filter);
            self.add_fault(&format!("gets nothing by its filter {filter}: {why}"));
        }
    }

    /// Clients could publish to such a topic, so this is no fault.
    fn add_unlikely(&mut self, filter: &str, why: Option<&str>) {
        if let Some(why) = why.filter(|_| misspelling(filter).is_none()) {
            let filter = Quoted(filter);
            self.add(
                format!("probably gets nothing by its filter {filter}: {why}"),
                false,
            );
        }
    }

    pub fn add_fault(&mut self, text: &str) {
        self.add(text.to_owned(), true);
    }

    fn add(&mut self, text: String, is_fault: bool) {
        let finding = Finding { text, is_fault };
        let alike = self.findings.iter().filter(|old| old.is_fault == is_fault);
        if alike.count() < FINDINGS_PER_SUBJECT_MAX && !self.findings.contains(&finding) {
            self.findings.push(finding);
        }
    }

    /// A whole sentence for each finding.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let findings = self.findings.iter();
        findings.map(|found| format!("{} {}", self.subject, found.text))
    }
}

/// What MQTT allows in a filter, but compares literally although its author has meant something else.
fn misspelling(filter: &str) -> Option<&'static str> {
    let has_level = |words: &[&str]| filter.split('/').any(|level| words.contains(&level));
    let first = filter.split('/').next().unwrap_or_default();
    let is_wrong_case = |word: &&str| first != *word && first.eq_ignore_ascii_case(word);
    Some(if filter.split('/').any(|level| level != level.trim()) {
        "a level begins or ends with white space, which a topic would need too; remove it"
    } else if filter.contains(", ") {
        "a comma does not separate filters; write each as an item of a list"
    } else if has_level(&["*", "**", ">"]) || filter.ends_with('*') {
        "* and > are no wildcards in MQTT; write + for one whole level, or # for all further ones"
    } else if has_level(&["%c", "%u"]) || filter.contains("${") {
        "placeholders and variables are not replaced here; write + or the value"
    } else if has_level(&[SHARE_PREFIX.trim_end_matches('/')]) {
        "topics have no $share/GROUP/; remove it"
    } else if ["$SYS", "$share", "$tenants"].iter().any(is_wrong_case) || first == "$tenant" {
        "its first level is misspelt; the broker knows $SYS, $share and $tenants"
    } else {
        return None;
    })
}

/// What other programs read as a pattern or as options, and MQTT as a part of the topic.
fn foreign_syntax(filter: &str) -> Option<&'static str> {
    // braces around a GUID, which has hyphens, do occur in topics
    let is_placeholder = |level: &str| {
        let name = level
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'));
        name.is_some_and(|name| name.chars().all(|c| c.is_ascii_alphabetic() || c == '_'))
    };
    let words = Vec::from_iter(filter.split_whitespace().skip(1));
    let is_options = |pair: &[&str]| matches!(pair, ["in" | "out" | "both", "0" | "1" | "2"]);
    Some(if filter.split('/').any(is_placeholder) {
        "a name in braces is no wildcard; write + for that level"
    } else if filter.contains(".*.") || filter.starts_with("*.") || filter.ends_with(".>") {
        "MQTT separates levels with /, and its wildcards are + and #; write a/+/b for a.*.b"
    } else if words.windows(2).any(is_options) {
        "the direction and the QoS are read as a part of the topic; a bridge's rule has the keys direction and qos for them"
    } else {
        return None;
    })
}

/// A first level that has a meaning at other brokers, and none at this one.
fn foreign_prefix(filter: &str) -> Option<&'static str> {
    match filter.split_once('/')?.0 {
        "$queue" => Some("$queue/ is a part of the topic here; remove it"),
        "$events" => Some(
            "this broker publishes nothing below $events; use a webhook's events, or events.topics and $SYS/brokers/#",
        ),
        _ => None,
    }
}

/// A bridge may subscribe as a member of a shared group.
fn without_group(filter: &str) -> &str {
    let shared = filter.strip_prefix(SHARE_PREFIX);
    (shared.and_then(|rest| rest.split_once('/'))).map_or(filter, |(_, rest)| rest)
}

/// A filter in quotes, so that white space shows.
pub struct Quoted<'a>(pub &'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.char_indices().nth(FILTER_CHARS_SHOWN_MAX) {
            Some((end, _)) => write!(f, "{:?}…", &self.0[..end]),
            None => write!(f, "{:?}", self.0),
        }
    }
}

fn items(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Json) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `block` is a sink, a webhook, or the direction of a bridge's rule.
    fn selector(block: &str, tenant: Option<&str>, filter: &str) -> Selector {
        let list = json!([{"name": "a", "tenant": tenant, "topics": [filter], "events": ["message.publish"]}]);
        let rules = json!([{"name": "a", "tenant": tenant, "topics": [{"filter": filter, "direction": block}]}]);
        let mut settings = json!({"mqtt": {"limits": {"topic-levels": 6}}, "events": {}});
        match block {
            "sink" => settings["sinks"] = list,
            "webhook" => settings["events"]["webhooks"] = list,
            _ => settings["mqtt"]["bridges"] = rules,
        }
        selectors(&settings).remove(0)
    }

    #[test]
    fn a_filter_that_selects_nothing_is_named_once_with_its_cause() {
        #[rustfmt::skip]
        let cases = [
            ("sink", None, "plant/temp ", "white space"),
            ("both", None, " plant/#", "white space"),
            ("sink", None, "plant/a, plant/b", "comma"),
            ("in", None, "plant/*", "no wildcards"),
            ("webhook", None, "plant.*", "no wildcards"),
            ("webhook", None, "plant/%c/#", "placeholders"),
            ("out", None, "plant/$share/g/#", "no $share"),
            ("sink", None, "$sys/#", "misspelt"),
            ("webhook", None, "$SYS/brokers/#", "below $SYS"),
            ("sink", None, "$SYS/brokers/#", "events.topics"),
            ("out", Some("acme"), "$SYS/broker/uptime", "no tenant"),
            ("webhook", Some("*"), "$tenants/acme/#", "as their clients write"),
            ("out", None, "$tenants/acme/#", "only with tenant"),
            ("in", Some("acme"), "$tenants/acme/#", "only with tenant"),
            ("sink", Some("*"), "$tenants/acme", "names no topic"),
            ("sink", None, "a/b/c/d/e/f/g", "topic-levels"),
            ("sink", Some("acme"), "acme/plant/#", "name of its tenant"),
        ];
        for (block, tenant, filter, cause) in cases {
            let found = selector(block, tenant, filter).findings;
            assert_eq!(found.len(), 1, "{filter}: {found:?}");
            assert!(found[0].text.contains(cause), "{filter}: {found:?}");
            assert_eq!(found[0].is_fault, cause != "name of its tenant");
        }
    }

    #[test]
    fn a_filter_that_can_match_raises_nothing() {
        #[rustfmt::skip]
        let cases = [
            ("sink", None, "/living room/+/a,b"),
            ("sink", None, "$SYS/broker/#"),
            ("sink", None, "a/b/c/d/e/f/#"),
            ("out", Some("acme"), "$SYS/broker/connection/#"),
            ("both", None, "$share/g/jobs/#"),
            ("in", None, "$SYS/brokers/#"),
            ("out", Some("*"), "$tenants/+/status"),
        ];
        for (block, tenant, filter) in cases {
            assert_eq!(selector(block, tenant, filter).findings, [], "{filter}");
        }
    }

    #[test]
    fn tenants_are_taken_from_the_key_and_from_filters() {
        let named = |tenant, filter| Vec::from_iter(selector("sink", tenant, filter).tenants);
        assert_eq!(named(Some("acme"), "#"), ["acme"]);
        assert_eq!(named(Some("*"), "$tenants/bolt/#"), ["bolt"]);
        assert!(named(Some("*"), "$tenants/+/#").is_empty());
    }
}
