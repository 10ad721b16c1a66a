// SPDX-License-Identifier: Apache-2.0
//! Adds up sets of rules, such as those of a token's roles, into one set in which the longest filter decides.
//!
//! The sum allows an action only if one of the sets does, and none denies the topic. Where one set cannot express the exact sum,
//! it allows less.

use std::sync::Arc;

use corqtt_codec::namespace::ALL_TENANTS;
use corqtt_topics::acl::{Acl, Action, Matching, Names, Permission, Rule, Rules};

/// With these, a filter is judged for all clients at once.
const PLACEHOLDERS: Names<'static> = Names {
    client_id: "%c",
    username: "%u",
};

pub(super) fn add(sets: &[&Arc<Rules>], matching: Matching) -> Rules {
    let sets = Vec::from_iter(sets.iter().map(|&set| Acl::new(Vec::new(), set.clone())));
    let mut sum = Vec::new();
    for (at, set) in sets.iter().enumerate() {
        let others = || sets[..at].iter().chain(&sets[at + 1..]);
        for rule in set.source().rules() {
            if rule.permission() == Permission::Deny || rule.is_malformed() {
                sum.push(rule.clone());
                continue;
            }
            let allows = |action| {
                rule.permission().allows(action)
                    || others().any(|other| allows_all_of(other, action, rule))
            };
            let permission = match (allows(Action::Read), allows(Action::Write)) {
                (true, true) => Permission::ReadWrite,
                _ => rule.permission(),
            };
            sum.push(Rule::new(rule.filter(), permission));
            for other in others() {
                sum.extend(denies_against(other, rule, matching));
            }
        }
    }
    Rules::new(sum, matching)
}

/// Whether `set` allows `action` on every topic on which `rule` would outrank it.
fn allows_all_of(set: &Acl, action: Action, rule: &Rule) -> bool {
    let decision = set.judge(action, rule.filter(), PLACEHOLDERS);
    let Some(covering) = decision.rule.filter(|_| decision.allowed) else {
        return false;
    };
    let is_exception = |other: &Rule| {
        !other.permission().allows(action)
            && (covering.filter().len()..=rule.filter().len()).contains(&other.filter().len())
            && (other.is_malformed() || overlap(other, rule, set.source().matching()).is_some())
    };
    // a wildcard gives no access to other tenants
    let is_of_tenants = |rule: &Rule| rule.filter().starts_with(ALL_TENANTS);
    is_of_tenants(covering) == is_of_tenants(rule) && !set.source().rules().iter().any(is_exception)
}

/// The denies of `set` that `rule` would outrank, each made long enough to prevail.
fn denies_against(set: &Acl, rule: &Rule, matching: Matching) -> impl Iterator<Item = Rule> {
    // a set may make exceptions to its own denies
    let covering = set.judge(Action::Read, rule.filter(), PLACEHOLDERS).rule;
    let covering = covering.filter(|covering| !covering.is_malformed());
    let shortest = covering.map_or(0, |covering| covering.filter().len());
    let denies = set.source().rules().iter().filter(move |other| {
        other.permission() == Permission::Deny
            && !other.is_malformed()
            && (shortest..rule.filter().len()).contains(&other.filter().len())
    });
    denies.filter_map(move |deny| {
        let shared = overlap(deny, rule, matching)?;
        let filter = match shared.len() < rule.filter().len() {
            true => rule.filter(),
            false => &shared,
        };
        Some(Rule::new(filter, Permission::Deny))
    })
}

/// A filter that matches at least the topics that both rules match. `None` if there is no such topic.
fn overlap(one: &Rule, other: &Rule, matching: Matching) -> Option<String> {
    let has_name = |level: &str| level.contains("%u") || level.contains("%c");
    let end = (matching == Matching::LongestPrefix).then_some("#");
    let (mut ones, mut others) = (one.filter().split('/'), other.filter().split('/'));
    let mut shared = Vec::new();
    loop {
        let pair = match (ones.next(), others.next()) {
            (None, None) => break,
            (one, other) => (one.or(end), other.or(end)),
        };
        match pair {
            (Some("#"), level) => {
                shared.extend(level.into_iter().chain(others));
                break;
            }
            (level, Some("#")) => {
                shared.extend(level.into_iter().chain(ones));
                break;
            }
            (Some("+"), Some(level)) | (Some(level), Some("+")) => shared.push(level),
            (Some(one), Some(other)) if one == other || has_name(one) || has_name(other) => {
                shared.push(if one.len() > other.len() { one } else { other });
            }
            _ => return None,
        }
    }
    Some(shared.join("/"))
}
