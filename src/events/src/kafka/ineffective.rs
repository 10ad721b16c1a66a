// SPDX-License-Identifier: Apache-2.0
//! Finds the rules and routes of the bridge's file that no message can take.

use corqtt_settings::ineffective::{Kind, Quoted, Selector};

use super::routes::Route;

/// `rules` are those of `rules.topics`.
pub(super) fn check(rules: &[String], routes: &[Route]) -> Selector {
    let mut selector = Selector::new(Kind::Kafka, "the Kafka bridge".to_owned(), None);
    for rule in rules {
        selector.check_filter(rule, None);
    }
    for (place, Route { filter, .. }) in routes.iter().enumerate() {
        selector.check_filter(filter, None);
        let mut earlier = routes[..place].iter().map(|route| &route.filter);
        let why = if let Some(earlier) = earlier.find(|earlier| covers(earlier, filter)) {
            format!(
                "the route {} before it takes all its messages; move it above that one",
                Quoted(earlier)
            )
        } else if !rules.is_empty() && !rules.iter().any(|rule| admits_some(rule, filter)) {
            "rules.topics admits none of its messages; add its filter there".to_owned()
        } else {
            continue;
        };
        selector.add_fault(&format!("never uses its route {}: {why}", Quoted(filter)));
    }
    selector
}

/// Whether `wide` matches every topic that `narrow` matches.
fn covers(wide: &str, narrow: &str) -> bool {
    if wide.starts_with('$') != narrow.starts_with('$') {
        return false;
    }
    let (mut wide, mut narrow) = (wide.split('/'), narrow.split('/'));
    loop {
        match (wide.next(), narrow.next()) {
            (Some("#"), _) | (None, None) => return true,
            (Some("+"), Some(level)) if level != "#" => {}
            (Some(one), Some(other)) if one == other => {}
            _ => return false,
        }
    }
}

/// A rule also takes everything below its last level, and its wildcards match a leading `$`.
fn admits_some(rule: &str, filter: &str) -> bool {
    let mut levels = filter.split('/');
    for wanted in rule.split('/') {
        match (wanted, levels.next()) {
            ("#", _) | (_, Some("#")) => break,
            ("+", Some(_)) | (_, Some("+")) => {}
            (_, level) if level == Some(wanted) => {}
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use crate::kafka::Config;

    #[test]
    fn a_rule_or_route_that_no_message_takes_is_named() {
        #[rustfmt::skip]
        let cases = [
            ("[]", ["a/+", "a/b"], Some("the route \"a/+\" before it")),
            ("[]", ["a/#", "a"], Some("the route \"a/#\" before it")),
            ("[]", ["a/b", "a/+"], None),
            ("[]", ["a/+", "a/#"], None),
            ("[]", ["#", "$aws/#"], None),
            ("[a]", ["a/b/c", "b/#"], Some("\"b/#\": rules.topics admits none")),
            ("[+/b]", ["a/#", "$aws/b"], None),
            ("[a, $share/g/a]", ["a/b", "a/c"], Some("no $share")),
            ("[a, $SYS/#]", ["a/b", "a/c"], Some("below $SYS")),
            ("[]", ["a/b", "$tenants/acme/#"], Some("remove $tenants")),
        ];
        for (rules, [first, second], expected) in cases {
            let text = format!(
                "kafka-options: {{brokers: [k], topic: t}}\nrules: {{topics: {rules}}}\n\
                 routes: [{{filter: '{first}', topic: u}}, {{filter: '{second}', topic: v}}]"
            );
            let config = Config::parse(&text).expect("valid");
            let found = &config.selector().findings;
            assert_eq!(found.len(), usize::from(expected.is_some()), "{text}");
            if let Some(expected) = expected {
                assert!(found[0].text.contains(expected), "{found:?}");
            }
        }
    }
}
