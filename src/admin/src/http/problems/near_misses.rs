// SPDX-License-Identifier: Apache-2.0
//! Finds the filters of sinks, webhooks and bridges that match no published topic, but nearly match one.
//!
//! The topics are a sample of this node's, and a filter's own topics may be rare. So each finding is only a note.

use std::time::Duration;

use corqtt_codec::{TopicFilter, TopicName, namespace};
use corqtt_metrics::topic_fit::{Fit, fit};
use corqtt_settings::ineffective::{Finding, Quoted, Selector, Subscription};
use corqtt_settings::sources::EVERY_TENANT;
use corqtt_shards::Probe;
use tokio::time::timeout;

use crate::http::sources::Sources;

const PROBE_MAX: Duration = Duration::from_millis(700);
/// These bound the work of each request for the node's problems.
const FILTERS_MAX: usize = 32;
const TYPO_CANDIDATES_MAX: usize = 1024;

/// A topic as its client wrote it, behind that client's tenant.
type Published<'a> = (Option<&'a str>, &'a str);

pub(super) async fn add(sources: &Sources, selectors: &mut [Selector], names_topics: bool) {
    if selectors.iter().all(|one| one.subscriptions.is_empty()) {
        return;
    }
    let asked = sources.shards.ask_each(|to| Probe::Topics(false, to));
    // a shard that does not answer fails the node's statistics, and is named there
    let Ok(Ok(of_shards)) = timeout(PROBE_MAX, asked).await else {
        return;
    };
    let published = Vec::from_iter(of_shards.iter().flatten().map(|rate| {
        let (own, topic) = namespace::split_topic(&rate.topic);
        (own.map(namespace::tenant), topic)
    }));
    let mut filters_left = FILTERS_MAX;
    for selector in selectors {
        let checked = &selector.subscriptions[..selector.subscriptions.len().min(filters_left)];
        filters_left -= checked.len();
        let text = checked
            .iter()
            .find_map(|wanted| describe(wanted, &published, names_topics));
        let is_fault = false;
        selector
            .findings
            .extend(text.map(|text| Finding { text, is_fault }));
        tokio::task::yield_now().await;
    }
}

fn describe(
    wanted: &Subscription,
    published: &[Published<'_>],
    names_topics: bool,
) -> Option<String> {
    let (filter, tenant) = (
        TopicFilter::parse(&wanted.filter).ok()?,
        wanted.tenant.as_deref(),
    );
    let is_seen = |(own, _): &&Published<'_>| tenant == Some(EVERY_TENANT) || tenant == *own;
    let is_match = |(_, topic): &&Published<'_>| filter.matches(TopicName::trusted(topic));
    let seen = published.iter().filter(is_seen);
    if seen.clone().any(|one| is_match(&one)) {
        return None;
    }
    let is_typo =
        |(_, topic): &&Published<'_>| matches!(fit(&wanted.filter, topic), Some(Fit::NearMiss(_)));
    let hint = if let Some((_, topic)) = seen.take(TYPO_CANDIDATES_MAX).find(is_typo) {
        match names_topics {
            true => format!(
                "clients publish to {}; check the filter for a typing error",
                Quoted(topic)
            ),
            false => {
                "clients publish to a similar one; check the filter for a typing error".to_owned()
            }
        }
    } else {
        match published.iter().find(is_match)? {
            (Some(other), _) => format!("it would with tenant: {other}; set that if it is meant"),
            (None, _) => "it would without tenant; remove that key if it is not meant".to_owned(),
        }
    };
    Some(format!(
        "has seen no topic that matches its filter {}, but {hint}",
        Quoted(&wanted.filter)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_without_a_match_is_compared_with_similar_topics_and_other_tenants() {
        let published = [(None, "plant/1"), (Some("acme"), "pumps/1")];
        let cases = [
            ("plant/#", None, None),
            ("alarms/#", None, None),
            ("pumps/#", Some("*"), None),
            ("Plant/#", None, Some("clients publish to \"plant/1\"")),
            ("pumps/#", None, Some("with tenant: acme")),
            ("plant/#", Some("acme"), Some("without tenant")),
        ];
        for (filter, tenant, expected) in cases {
            let wanted = Subscription {
                filter: filter.to_owned(),
                tenant: tenant.map(str::to_owned),
            };
            let found = describe(&wanted, &published, true);
            assert_eq!(found.is_some(), expected.is_some(), "{filter}: {found:?}");
            assert!(
                found
                    .unwrap_or_default()
                    .contains(expected.unwrap_or_default())
            );
            let discreet = describe(&wanted, &published, false).unwrap_or_default();
            assert!(!discreet.contains("plant/1"));
        }
    }
}
