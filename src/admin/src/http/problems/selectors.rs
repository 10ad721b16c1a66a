// SPDX-License-Identifier: Apache-2.0
//! The sinks, webhooks, bridges and listeners whose tenants or filters select nothing.

use corqtt_metrics::shard_queries::Phase;
use corqtt_settings::ineffective::{Kind, Selector, selectors};
use corqtt_shards::tenants::{TenantState, Tenants};

use super::near_misses;
use super::report::{Part, Report};
use crate::http::sources::Sources;

/// The search for a similar name reads all tenants, so only this many unknown ones get one.
const SUGGESTIONS_MAX: usize = 8;
const UNKNOWN_PER_SUBJECT_MAX: usize = 3;
const TYPO_EDITS_MAX: usize = 2;

/// Each with the texts about its tenants that do not exist.
pub(super) struct Selectors(Vec<(Selector, Vec<String>)>);

impl Selectors {
    pub(super) async fn of(sources: &Sources, names_topics: bool) -> Self {
        let mut all = selectors(&sources.settings.borrow());
        all.extend(
            sources
                .bridge
                .as_ref()
                .map(|kafka| kafka.selector().clone()),
        );
        near_misses::add(sources, &mut all, names_topics).await;
        // a node that has not joined does not know the tenants yet
        let is_known = sources.queries.phase() != Phase::Joining;
        let tenants = sources.api.tenants().filter(|_| is_known);
        let mut suggestions = 0..SUGGESTIONS_MAX;
        let with_unknown = |selector: Selector| {
            let unknown = selector.tenants.iter();
            let unknown =
                unknown.filter_map(|name| describe_unknown(tenants?, name, &mut suggestions));
            let unknown = unknown.take(UNKNOWN_PER_SUBJECT_MAX).collect();
            (selector, unknown)
        };
        Self(all.into_iter().map(with_unknown).collect())
    }
}

/// `None` if the tenant exists. A search for a similar name uses up one of `suggestions`.
fn describe_unknown(
    tenants: &Tenants,
    name: &str,
    suggestions: &mut std::ops::Range<usize>,
) -> Option<String> {
    let state = match tenants.record(name).map(|record| record.state) {
        None => "does not exist",
        Some(TenantState::Deleted) => "was deleted",
        Some(_) => return None,
    };
    let similar = suggestions.next().and_then(|_| most_similar(tenants, name));
    let similar = similar.map_or_else(String::new, |other| format!(", but {other} exists"));
    Some(format!(
        "names the tenant {name}, which {state}{similar}; correct its settings, or run corqtt ctl tenants add {name}"
    ))
}

fn most_similar(tenants: &Tenants, name: &str) -> Option<Box<str>> {
    let (name, mut best) = (name.to_ascii_lowercase(), None);
    let mut edits_max = TYPO_EDITS_MAX.min(name.len() / 3);
    tenants.for_each(|record, _| {
        if record.state == TenantState::Deleted
            || record.name.len().abs_diff(name.len()) > edits_max
        {
            return;
        }
        let edits = strsim::osa_distance(&name, &record.name.to_ascii_lowercase());
        if edits <= edits_max {
            (best, edits_max) = (Some(record.name.clone()), edits);
        }
    });
    best
}

impl Part for Selectors {
    fn report(&self, to: &mut Report<'_>) {
        for (selector, unknown_tenants) in &self.0 {
            let page = match selector.kind {
                Kind::Sink | Kind::Bridge => "bridges",
                Kind::Webhook => "webhooks",
                Kind::Kafka | Kind::Listener => "system",
            };
            to.about(&selector.subject, page);
            for text in unknown_tenants {
                to.warning(true, text);
            }
            for finding in &selector.findings {
                to.warning_or_note(finding.is_fault, &finding.text);
            }
        }
    }
}
